//! The work that commands leave to a node, and the messages that nodes send through the first
//! group.

use std::io::{self, Read};
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Database, OWN_REQUEST};
use crate::command::{Command, Message};
use crate::state::{CheckedData, Notice};

fn checksum(mut data: impl Read) -> io::Result<u32> {
    let (mut hasher, mut chunk) = (crc32fast::Hasher::new(), vec![0; 64 << 10]);
    loop {
        match data.read(&mut chunk) {
            Ok(0) => return Ok(hasher.finalize()),
            Ok(length) => hasher.update(&chunk[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

impl Database {
    /// Does the work that commands leave to this node, as long as it runs.
    pub(crate) async fn follow(self: Arc<Self>, mut notices: UnboundedReceiver<Notice>) {
        while let Some(notice) = notices.recv().await {
            match notice {
                Notice::Compare(comparison, data) => drop(tokio::spawn(
                    Arc::clone(&self).tell_digest(comparison, data),
                )),
                Notice::Told(Message::Digest { .. }) => {}
                Notice::Told(Message::Backups(ids)) => self.holders.hear_of(ids),
                Notice::Told(Message::StopDamaged) => {
                    drop(tokio::spawn(Arc::clone(&self).stop_own_damaged()))
                }
                Notice::Told(Message::Stopped { node, regions }) => {
                    drop(self.placing.stopped.lock().insert(node, regions))
                }
            }
        }
    }

    /// Answers a node of an earlier release that compares the replicas of a region.
    async fn tell_digest(self: Arc<Self>, comparison: u64, data: Box<CheckedData>) {
        let digest = move || checksum(data).map_err(|it| it.to_string());
        if let Ok(digest) = spawn_blocking(digest).await {
            self.tell(Message::Digest {
                comparison,
                node: self.node,
                digest,
            })
            .await;
        }
    }

    pub(super) async fn tell(&self, message: Message) {
        drop(
            timeout(
                OWN_REQUEST,
                self.first.write(Command::Tell(message).encode()),
            )
            .await,
        );
    }
}
