//! The messages that nodes send through the first group.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use super::{Database, OWN_REQUEST};
use crate::command::{Command, Message};

impl Database {
    /// Acts on the messages that this node applies, as long as it runs.
    pub(crate) async fn follow(self: Arc<Self>, mut notices: UnboundedReceiver<Message>) {
        while let Some(notice) = notices.recv().await {
            match notice {
                Message::Digest { .. } | Message::Backups(_) => {}
                Message::StopDamaged => drop(tokio::spawn(Arc::clone(&self).stop_own_damaged())),
                Message::Stopped { node, regions } => {
                    drop(self.placing.stopped.lock().insert(node, regions))
                }
            }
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
