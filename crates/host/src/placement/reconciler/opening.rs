//! How a placed replica is opened, and from where a new one gets its first state.
//!
//! The founders are the first voters of a group. Its seed names the source of their first state: a backup, or the parent of a split.

use std::io::Read;
use std::sync::Arc;

use almadia::ConfState;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver, Sender};

use super::children::may_copy;
use super::{Reconciler, ReconcilerContext, ReplicaStage};
use crate::error::OpenError;
use crate::error::replica::ReplicaError;
use crate::group::{OpenRequest, Opened};
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{Backup, Create, PlacedSource, StateSource};
use crate::membership::{ReplicaId, Split, SplitStage};
use crate::placement::GroupInfo;
use crate::placement::catalog::GroupChange;
use crate::placement::error::PlacementError;
use crate::placement::record::{BackupToken, InitialSource, Record};
use crate::situations::situation;
use crate::tuning::HANGING_TICKS;

pub(super) struct PendingOpen {
    result: Receiver<Result<Opened, OpenError>>,
    /// The group whose state is being copied.
    parent: Option<GroupId>,
    /// The caller whose backup is being restored.
    restorer: Option<Sender<String>>,
}

/// Describes an error without the advice for a whole host, because the cluster replaces a single replica by itself.
fn cause(error: &OpenError) -> String {
    if let OpenError::State(ReplicaError::Disk(error) | ReplicaError::Io(error))
    | OpenError::Directory { error, .. } = error
    {
        error.to_string()
    } else if let OpenError::State(ReplicaError::OtherDirectory(_)) = error {
        "the data of its state machine is missing, or does not fit its log".to_owned()
    } else {
        error.to_string()
    }
}

impl Reconciler {
    /// Keeps a backup for the group that the catalog creates with this ticket. `restorer` receives the reason if it cannot be restored.
    pub(crate) fn keep_backup(
        &mut self,
        token: BackupToken,
        backup: Backup,
        restorer: Sender<String>,
    ) {
        self.backups.retain(|_, it| !it.1.is_closed());
        self.backups.insert(token, (backup, restorer));
    }

    /// Begins to open a replica, unless it has to wait for its first state.
    pub(super) fn open(&mut self, id: GroupId, record: &Record, local: &mut ReconcilerContext<'_>) {
        let incarnation = &self.incarnations[&id];
        let (metadata, has_leftovers) = (&incarnation.metadata, incarnation.has_leftovers);
        let (group, own) = (metadata.info(id), metadata.replica);
        let Some(kind) = self.kind_of(metadata) else {
            let error = PlacementError::UnknownKind(metadata.kind.clone());
            return self.fail(id, Some(error.to_string()), local.groups.now());
        };
        let (caller, result) = oneshot::channel();
        let mut attempt = Box::new(PendingOpen {
            result,
            parent: None,
            restorer: None,
        });
        let is_founder = record.founders.contains(&own) && !local.storage.has_entries(id);
        let first_state = is_founder.then(|| self.first_state(id, record, &mut attempt, local));
        let Some(copy) = first_state.unwrap_or(Some(None)) else {
            return;
        };
        let (replica, open) = (kind.instance)(group.clone());
        // The last attempt may have found data of the state machine that belongs to no replica. It is then removed before the opening.
        let leftovers = GroupInfo {
            replica: 0,
            ..group
        };
        let create: Create = match has_leftovers {
            true => Box::new(move || (kind.remove)(&leftovers).and_then(|()| open())),
            false => open,
        };
        let beginning = StateSource::Placed(Box::new(PlacedSource {
            replica: own,
            founders: ConfState::of_voters(
                record.founders.iter().copied().filter_map(ReplicaId::node),
            ),
            create,
            copy,
            is_child: attempt.parent.is_some(),
            is_inert: local.catalog.catalog().is_inert(record),
            campaigns: record.leader == local.storage.me(),
        }));
        self.enter(id, ReplicaStage::Opening(attempt));
        let request = OpenRequest {
            group: id,
            replica,
            beginning,
            caller,
        };
        local.life_cycle.open(request, local.groups, local.storage);
    }

    /// Chooses the first state of a founding replica that has no entries. `Some(Some(_))` reads it from a frozen parent or a backup. With
    /// `Some(None)`, the replica starts empty, and gets any state from its leader. With `None`, it must not start now.
    fn first_state(
        &mut self,
        id: GroupId,
        record: &Record,
        attempt: &mut PendingOpen,
        local: &mut ReconcilerContext<'_>,
    ) -> Option<Option<Backup>> {
        let offered = self.incarnations[&id].parent;
        let offered = offered.filter(|_| record.begins_on(local.storage.me()));
        let parent = record.parent().or(offered);
        let parent = parent.and_then(|it| local.groups.get(it));
        let split = parent.and_then(|it| it.split().filter(|it| it.child == id));
        let stage = split.map(|it| it.stage);
        if let Some(parent) =
            parent.filter(|it| stage == Some(SplitStage::Frozen) && may_copy(it, local.storage))
        {
            let (parent, replica) = (parent.id(), Arc::clone(&parent.applier.replica));
            attempt.parent = Some(parent);
            // The state machine of the parent must stay until the copy has ended. `poll_opening` releases it.
            local.groups.pin(parent);
            return Some(Some(Box::new(move || {
                let (_, content) = replica
                    .local_copy()
                    .map_err(|it| OpenError::State(it.into()))?;
                Ok(content as Box<dyn Read>)
            })));
        }
        match record.initial_source.as_deref() {
            Some(InitialSource::Backup(token)) => {
                let Some((backup, restorer)) = self.backups.remove(token) else {
                    // The backup has failed, or this host has restarted.
                    local.catalog.propose_for(id, GroupChange::Delete);
                    return None;
                };
                attempt.restorer = Some(restorer);
                Some(Some(backup))
            }
            // If the group has a first state, a majority has it. So no replica without it can be elected.
            None | Some(InitialSource::Split(None, _)) => Some(None),
            Some(InitialSource::Split(Some(_), _)) => {
                // A parent that must not be copied waits for this replica, with a command that is committed already.
                let is_awaited =
                    stage == Some(SplitStage::Frozen) && parent.is_some_and(|it| it.awaits_child());
                situation("a frozen parent waits for its child", is_awaited);
                (stage == Some(SplitStage::Done) || is_awaited).then_some(None)
            }
            Some(InitialSource::LostSplit) => {
                // This child has only the data that it once copied. If its parent has ended the split after all, the child is deleted.
                // A recovery can miss that, because it cannot see what a closed state machine has applied.
                let is_over = |it: Split| it.child == id && it.stage != SplitStage::Frozen;
                let has_parent_continued =
                    local.groups.all().filter_map(|it| it.split()).any(is_over);
                if has_parent_continued && record.recovery_term() == 0 {
                    local.catalog.propose_for(id, GroupChange::Delete);
                }
                None
            }
        }
    }

    /// Checks whether the opening of a replica has ended, and makes it running or closed. If an empty replica finds data of another
    /// directory, that is no failure: the next attempt removes this data first.
    pub(super) fn poll_opening(&mut self, id: GroupId, local: &mut ReconcilerContext<'_>) {
        let Some(incarnation) = self.incarnations.get_mut(&id) else {
            return;
        };
        let (stage, has_leftovers) = (&mut incarnation.stage, &mut incarnation.has_leftovers);
        let ReplicaStage::Opening(attempt) = stage else {
            return;
        };
        let error = match attempt.result.try_recv() {
            Err(TryRecvError::Empty) => {
                // An opening that hangs can also show that the kind does not work on this host.
                if local.life_cycle.stalled_ticks(id, local.groups.now()) > HANGING_TICKS {
                    self.note_opening(id, false, local);
                }
                return;
            }
            opened => opened.unwrap_or(Err(OpenError::Stopped)).err(),
        };
        let (parent, restorer) = (attempt.parent, attempt.restorer.take());
        *stage = error
            .as_ref()
            .map_or(ReplicaStage::Running, |_| ReplicaStage::Closed);
        incarnation.lacks_state =
            matches!(&error, Some(OpenError::State(it)) if it.is_lost_state());
        // The data names this cluster and this group. It is from a lost directory, or from an interrupted copy.
        let is_other = matches!(
            error,
            Some(OpenError::State(ReplicaError::OtherDirectory(_)))
        );
        *has_leftovers = is_other && !local.storage.has_entries(id);
        if error.is_none() {
            self.note_opening(id, true, local);
        } else if let Some(error) = error.filter(|_| !*has_leftovers) {
            self.note_opening(id, false, local);
            restorer.into_iter().for_each(|it| reply(it, cause(&error)));
            self.fail(id, Some(cause(&error)), local.groups.now());
        }
        parent.into_iter().for_each(|it| local.groups.unpin(it));
    }
}
