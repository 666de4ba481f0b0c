//! The comparison of the replicas of a region, while clients write.
//!
//! Each replica computes a checksum of its keys and values at the same position in the log, and tells it through the first group. It also
//! checks its files.
//!
//! `Admin::verify_all` cannot replace this. It compares whole snapshots, and those of equal regions differ between nodes after a split.
//! It also returns neither the checksum of each replica nor the damage of its files, which are the result of `cluster.verify`.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use almadia_store_front::keys::{ServiceError, invalid};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::requests::{PATIENCE, no_leader};
use super::{Database, OWN_REQUEST, group_in};
use crate::command::{Command, Digest, Message};
use crate::kv::END;
use crate::region::RegionId;
use crate::state::{Export, Notice};

/// The time limit for the fastest replica.
const READING: Duration = Duration::from_secs(55);

const SILENT: &str = "no answer; `cli health` on that node shows why";

/// The comparisons for which this node waits, by their ids.
#[derive(Default)]
pub(super) struct Comparisons(Mutex<HashMap<u64, UnboundedSender<(u64, Digest)>>>);

fn checksum(data: &mut Export) -> io::Result<u32> {
    let mut hasher = crc32fast::Hasher::new();
    loop {
        match &*data.next_piece()? {
            [] => return Ok(hasher.finalize()),
            piece => hasher.update(piece),
        }
    }
}

impl Database {
    /// Does the work that commands leave to this node, as long as it runs.
    pub(crate) async fn follow(self: Arc<Self>, mut notices: UnboundedReceiver<Notice>) {
        while let Some(notice) = notices.recv().await {
            match notice {
                Notice::Compare(comparison, id, data) => drop(tokio::spawn(
                    Arc::clone(&self).tell_digest(comparison, id, data),
                )),
                Notice::Told(Message::Digest {
                    comparison,
                    node,
                    digest,
                }) => drop(
                    self.comparisons
                        .0
                        .lock()
                        .get(&comparison)
                        .map(|it| it.send((node, digest))),
                ),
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

    /// Reads the records of a region from the disk. The checksum alone would come from memory, and miss what a restart finds.
    fn check_files(&self, id: RegionId) -> io::Result<()> {
        let mut placed = self.placing.files.all();
        placed.retain(|it| it.0 == id);
        // The other records of the shared file need only one check, but a node may lack the first region.
        if id == RegionId::FIRST || !placed.is_empty() {
            self.state.kv.drop_system_cache();
            self.state.check_other_records()?;
        }
        self.state.check_data(id)?;
        placed.iter().try_for_each(|(_, file)| {
            file.kv.drop_system_cache();
            file.kv.check(&[], END)
        })
    }

    async fn tell_digest(self: Arc<Self>, comparison: u64, id: RegionId, mut data: Box<Export>) {
        let database = Arc::clone(&self);
        let digest = move || {
            let digest = database.check_files(id).and_then(|()| checksum(&mut data));
            digest.map_err(|it| it.to_string())
        };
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

    /// Returns the checksum of each replica of a region, by the ids of their nodes.
    pub(crate) async fn verify(&self, id: RegionId) -> Result<BTreeMap<u64, Digest>, ServiceError> {
        let route = self.routes().values().find(|it| it.id == id).cloned();
        let route = route.ok_or_else(|| invalid("this node does not know the region, or it does not answer; `cluster.status` lists the regions"))?;
        let (status, report) = (
            route.shared().unwrap_or(&self.first).status(),
            self.placing.report(),
        );
        if status.leader.is_none() {
            return Err(ServiceError::Unavailable(
                "this node knows no leader".to_owned(),
            ));
        }
        let names = match route.placed() {
            Some(group) => report
                .as_ref()
                .and_then(|it| group_in(it, group.name()))
                .map(|it| it.replicas.clone()),
            None => Some(status.members.keys().cloned().collect()),
        };
        let mut names =
            names.ok_or_else(|| ServiceError::Unavailable("the region is new".to_owned()))?;
        let silent = |name: &String| (name.parse().unwrap_or(0), Err(SILENT.to_owned()));
        let mut digests: BTreeMap<u64, Digest> = names.iter().map(silent).collect();
        names.retain(|name| {
            status
                .replicas
                .values()
                .any(|it| it.name == *name && it.is_reachable)
        });
        let ((sender, mut answers), comparison, start) =
            (unbounded_channel(), rand::random(), Instant::now());
        self.comparisons.0.lock().retain(|_, it| !it.is_closed());
        self.comparisons.0.lock().insert(comparison, sender);
        let written = timeout(PATIENCE, route.write(Command::Compare(comparison).encode())).await;
        written
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| ServiceError::Unavailable(no_leader(&route)))?;
        let mut deadline = start + READING;
        while !names.is_empty()
            && let Ok(Some((node, digest))) = timeout_at(deadline, answers.recv()).await
        {
            // A node that has failed, or has an older version, never answers.
            deadline = Instant::now() + start.elapsed() + PATIENCE;
            names.retain(|it| *it != node.to_string());
            digests.insert(node, digest);
        }
        Ok(digests)
    }
}
