//! The replicas that a recovery has replaced. Their old majority can have acknowledged writes until
//! it has learned of this. So such a replica is set aside at once, and is not destroyed before this
//! has succeeded.

use std::io;
use std::sync::{Arc, OnceLock};

use almadia::LogId;

use super::{Reconciler, ReconcilerContext, ReplicaStage};
use crate::clock::Tick;
use crate::log::GroupId;
use crate::machine::Replaced;
use crate::placement::error::PlacementError;
use crate::status::notice::Notice;
use crate::storage::read_on_disk;
use crate::tuning::MAX_GROUP_PROBLEMS;

impl Reconciler {
    /// Starts a job that saves a replica to a file, if it may have writes that a recovery has
    /// dropped. Returns `None` if there is nothing to save, or if the next attempt is not due.
    pub(super) fn begin_setting_aside(
        &mut self,
        id: GroupId,
        local: &mut ReconcilerContext<'_>,
    ) -> Option<()> {
        planted!(ReplacedDestroyed => return None);
        if !self.may_retry(id, local.groups.now()) {
            return None;
        }
        let metadata = &self
            .incarnations
            .get(&id)
            .filter(|it| !it.is_set_aside)?
            .metadata;
        let log = local.storage.log(id);
        let last = LogId::new(
            log.term(log.last_index()).map_or(0, |it| it.0),
            log.last_index().0,
        );
        // `kept` is the last entry that the recovered group is known to have. Without later
        // entries, there is nothing to save.
        let replica = Replaced {
            kept: local
                .catalog
                .record(id)?
                .dropped_after(last, local.storage.recovery_freeze(id))?,
            replica: metadata.replica,
            is_inert: metadata.is_inert,
            snapshots: Arc::clone(&local.storage.snapshots),
            log,
        };
        let group = metadata.info(id);
        let kind = self.kind_of(metadata);
        let kind_name = metadata.kind.clone();
        let file = Arc::new(OnceLock::new());
        let stage = ReplicaStage::SettingAside {
            file: Arc::clone(&file),
            is_removal_pending: self.is_leaving(id),
        };
        self.enter(id, stage);
        let work = move || {
            // If the state machine has its own disk, only its kind can read that.
            let written = replica.set_aside(|| match kind {
                Some(kind) => (kind.salvage)(&group, &replica),
                None if read_on_disk(&replica.log).is_none() => replica.stored_snapshot(),
                None => Err(io::Error::other(PlacementError::UnknownKind(kind_name))),
            })?;
            if let Some(written) = written {
                file.get_or_init(|| written);
            }
            Ok(())
        };
        local
            .life_cycle
            .prepare_removal(id, Box::new(work), local.groups.now());
        Some(())
    }

    /// Takes the result of the job from `begin_setting_aside`, reports the file in a notice, and
    /// returns the replica to its earlier stage. Returns `None` if the replica is not being set
    /// aside, so that the result belongs to another job.
    pub(super) fn end_setting_aside(
        &mut self,
        id: GroupId,
        result: &Result<(), String>,
        now: Tick,
    ) -> Option<()> {
        let incarnation = self.incarnations.get_mut(&id)?;
        let ReplicaStage::SettingAside {
            file,
            is_removal_pending,
        } = &incarnation.stage
        else {
            return None;
        };
        if let Some(file) = file.get().cloned() {
            let notice = Notice::WritesSetAside {
                group: id.0,
                name: incarnation.metadata.name.clone(),
                file,
            };
            tracing::warn!("{notice}");
            self.set_aside.insert(0, notice);
            self.set_aside.truncate(MAX_GROUP_PROBLEMS);
        }
        let stage = if *is_removal_pending {
            ReplicaStage::RemovalPending
        } else {
            ReplicaStage::Closed
        };
        incarnation.stage = stage;
        incarnation.is_set_aside = result.is_ok();
        self.due.insert(id);
        if let Err(error) = result {
            let error = format!(
                "a recovery has replaced it, and its last writes cannot be set aside: {error}"
            );
            self.fail(id, Some(error), now);
        } else {
            self.failures.remove(&id);
        }
        Some(())
    }
}
