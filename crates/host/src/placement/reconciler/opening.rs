//! How a placed replica is opened, and from where a new one gets its first state.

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

/// A backup whose group the catalog has not created yet.
pub(super) struct WaitingBackup {
    backup: Backup,
    /// Receives the reason if the backup cannot be restored.
    restorer: Sender<String>,
}

/// How a founding replica without entries begins.
enum FounderStart {
    /// It reads its state from a frozen parent or from a backup.
    Copy(Backup),
    /// It starts empty, and gets any state from its leader.
    Empty,
    /// It must not start now.
    Wait,
}

pub(super) struct PendingOpen {
    result: Receiver<Result<Opened, OpenError>>,
    /// The group whose state is being copied.
    parent: Option<GroupId>,
    /// The caller whose backup is being restored.
    restorer: Option<Sender<String>>,
}

/// Describes an error without the advice for a whole host, because the cluster replaces a single
/// replica by itself.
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
    /// Keeps a backup for the group that the catalog creates with this token. `restorer` receives
    /// the reason if it cannot be restored.
    pub(crate) fn keep_backup(
        &mut self,
        token: BackupToken,
        backup: Backup,
        restorer: Sender<String>,
    ) {
        self.backups
            .retain(|_, waiting| !waiting.restorer.is_closed());
        self.backups
            .insert(token, WaitingBackup { backup, restorer });
    }

    /// Begins to open a replica, unless it has to wait for its first state.
    pub(super) fn open(&mut self, id: GroupId, record: &Record, local: &mut ReconcilerContext<'_>) {
        let incarnation = &self.incarnations[&id];
        let metadata = &incarnation.metadata;
        let has_leftovers = incarnation.has_leftovers;
        let group = metadata.info(id);
        let own = metadata.replica;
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
        let start = if is_founder {
            self.founder_start(id, record, &mut attempt, local)
        } else {
            FounderStart::Empty
        };
        let copy = match start {
            FounderStart::Copy(state) => Some(state),
            FounderStart::Empty => None,
            FounderStart::Wait => return,
        };
        let (replica, open) = (kind.instance)(group.clone());
        // The last attempt may have found data of the state machine that belongs to no replica. It
        // is then removed before the opening.
        let leftovers = GroupInfo {
            replica: 0,
            ..group
        };
        let create: Create = if has_leftovers {
            Box::new(move || (kind.remove)(&leftovers).and_then(|()| open()))
        } else {
            open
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

    /// Chooses the first state of a founding replica that has no entries. Proposes to delete a
    /// group that can never get it.
    fn founder_start(
        &mut self,
        id: GroupId,
        record: &Record,
        attempt: &mut PendingOpen,
        local: &mut ReconcilerContext<'_>,
    ) -> FounderStart {
        let offered = if record.begins_on(local.storage.me()) {
            self.incarnations[&id].parent
        } else {
            None
        };
        let parent = record.parent().or(offered);
        let parent = parent.and_then(|it| local.groups.get(it));
        let split = parent.and_then(|it| it.split().filter(|it| it.child == id));
        let stage = split.map(|it| it.stage);
        if let Some(parent) =
            parent.filter(|it| stage == Some(SplitStage::Frozen) && may_copy(it, local.storage))
        {
            let replica = Arc::clone(&parent.applier.replica);
            let parent = parent.id();
            attempt.parent = Some(parent);
            // The state machine of the parent must stay until the copy has ended. `poll_opening`
            // releases it.
            local.groups.pin(parent);
            return FounderStart::Copy(Box::new(move || {
                let (_, content) = replica
                    .local_copy()
                    .map_err(|it| OpenError::State(it.into()))?;
                Ok(content as Box<dyn Read>)
            }));
        }
        match record.initial_source.as_deref() {
            Some(InitialSource::Backup(token)) => {
                let Some(WaitingBackup { backup, restorer }) = self.backups.remove(token) else {
                    // The backup has failed, or this host has restarted.
                    local.catalog.propose_for(id, GroupChange::Delete);
                    return FounderStart::Wait;
                };
                attempt.restorer = Some(restorer);
                FounderStart::Copy(backup)
            }
            // If the group has a first state, a majority has it. So no replica without it can be
            // elected.
            None | Some(InitialSource::Split(None, _)) => FounderStart::Empty,
            Some(InitialSource::Split(Some(_), _)) => {
                // A parent that must not be copied waits for this replica, with a command that is
                // committed already.
                let is_awaited =
                    stage == Some(SplitStage::Frozen) && parent.is_some_and(|it| it.awaits_child());
                situation("a frozen parent waits for its child", is_awaited);
                if stage == Some(SplitStage::Done) || is_awaited {
                    FounderStart::Empty
                } else {
                    FounderStart::Wait
                }
            }
            Some(InitialSource::LostSplit) => {
                // This child has only the data that it once copied. If its parent has ended the
                // split after all, the child is deleted. A recovery can miss that, because it
                // cannot see what a closed state machine has applied.
                let is_over = |it: Split| it.child == id && it.stage != SplitStage::Frozen;
                let has_parent_continued =
                    local.groups.all().filter_map(|it| it.split()).any(is_over);
                if has_parent_continued && record.recovery_term() == 0 {
                    local.catalog.propose_for(id, GroupChange::Delete);
                }
                FounderStart::Wait
            }
        }
    }

    /// Checks whether the opening of a replica has ended, and makes it running or closed. If an
    /// empty replica finds data of another directory, that is no failure: the next attempt removes
    /// this data first.
    pub(super) fn poll_opening(&mut self, id: GroupId, local: &mut ReconcilerContext<'_>) {
        let Some(incarnation) = self.incarnations.get_mut(&id) else {
            return;
        };
        let ReplicaStage::Opening(attempt) = &mut incarnation.stage else {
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
        let parent = attempt.parent;
        let restorer = attempt.restorer.take();
        incarnation.stage = match error {
            None => ReplicaStage::Running,
            Some(_) => ReplicaStage::Closed,
        };
        incarnation.lacks_state =
            matches!(&error, Some(OpenError::State(it)) if it.is_lost_state());
        // The data names this cluster and this group. It is from a lost directory, or from an
        // interrupted copy.
        let is_other = matches!(
            error,
            Some(OpenError::State(ReplicaError::OtherDirectory(_)))
        );
        let has_leftovers = is_other && !local.storage.has_entries(id);
        incarnation.has_leftovers = has_leftovers;
        match error {
            None => self.note_opening(id, true, local),
            Some(_) if has_leftovers => {}
            Some(error) => {
                self.note_opening(id, false, local);
                if let Some(restorer) = restorer {
                    reply(restorer, cause(&error));
                }
                self.fail(id, Some(cause(&error)), local.groups.now());
            }
        }
        if let Some(parent) = parent {
            local.groups.unpin(parent);
        }
    }
}
