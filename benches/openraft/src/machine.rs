//! The same state machine as in the hosts: the last values of 10,000 keys in memory, and snapshots
//! in a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;

use crate::Types;

const KEYS: u64 = 10_000;

pub(crate) type Snapshot = SnapshotOf<Types, Vec<u8>>;

#[derive(Clone, Default)]
pub(crate) struct Values {
    values: BTreeMap<u64, Vec<u8>>,
    position: SnapshotMetaOf<Types>,
    file: PathBuf,
    saved: Arc<Mutex<Option<Snapshot>>>,
}

impl Values {
    pub(crate) fn new(directory: &str) -> Self {
        Self {
            file: Path::new(directory).join("snapshot"),
            ..Self::default()
        }
    }

    fn save(&self) -> io::Result<Snapshot> {
        let (meta, snapshot) = (self.position.clone(), serde_json::to_vec(&self.values)?);
        let incomplete = self.file.with_extension("incomplete");
        let mut file = File::create(&incomplete)?;
        file.write_all(&snapshot)?;
        file.sync_data()?;
        fs::rename(incomplete, &self.file)?;
        Ok(self
            .saved
            .lock()
            .insert(Snapshot { meta, snapshot })
            .clone())
    }
}

impl RaftSnapshotBuilder<Types> for Values {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let copy = std::mem::take(self);
        tokio::task::spawn_blocking(move || copy.save()).await?
    }
}

impl RaftStateMachine<Types> for Values {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((
            self.position.last_log_id,
            self.position.last_membership.clone(),
        ))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry.log_id;
            self.position.last_log_id = Some(id);
            match entry.payload {
                EntryPayload::Normal(write) => {
                    drop(self.values.insert(id.index % KEYS, write.0.to_vec()))
                }
                EntryPayload::Membership(members) => {
                    self.position.last_membership =
                        StoredMembershipOf::<Types>::new(Some(id), members);
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: Vec<u8>,
    ) -> io::Result<()> {
        (self.values, self.position) = (serde_json::from_slice(&snapshot)?, meta.clone());
        self.save().map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.saved.lock().clone())
    }
}
