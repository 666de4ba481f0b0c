//! How a placed replica is opened, and from where a new one gets its first state.

use std::io::Read;
use std::sync::Arc;

use almadia::{ConfState, LogIndex, NodeId};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::incarnations::{Attempt, Stage};
use crate::api::error::OpenError;
use crate::api::error::replica::ReplicaError;
use crate::jobs::reply;
use crate::machine::opening::{Backup, Beginning, Create, PlacedBeginning};
use crate::membership::placed::SplitStage;
use crate::node::Engine;
use crate::node::event::OpenRequest;
use crate::placement::catalog::GroupChange;
use crate::placement::record::{Record, Seed};
use crate::placement::{GroupInfo, PlacementError};
use crate::storage::log::GroupId;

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

impl Engine {
    fn is_log_empty(&self, id: GroupId) -> bool {
        self.log.other(id).last_index() == LogIndex::ZERO
    }

    /// Begins to open a replica, unless it has to wait for its first state.
    pub(super) fn open_stay(&mut self, id: GroupId, record: &Record) {
        let stay = &self.placement.stays.all[&id];
        let (group, has_leftovers) = (stay.mark.info(id), stay.has_leftovers);
        let Some(kind) = self.placement.kinds.0.get(&stay.mark.kind).cloned() else {
            return self.stay_failed(
                id,
                PlacementError::UnknownKind(stay.mark.kind.clone()).to_string(),
            );
        };
        let (caller, result) = oneshot::channel();
        let mut attempt = Box::new(Attempt {
            result,
            parent: None,
            restorer: None,
        });
        let seed = record
            .seed
            .as_deref()
            .filter(|_| record.founders.contains(&group.replica) && self.is_log_empty(id));
        let Some(copy) = seed.map_or(Some(None), |it| self.first_state(id, it, &mut attempt))
        else {
            return;
        };
        let ((replica, open), own) = ((kind.instance)(group.clone()), group.replica);
        let create: Create = match has_leftovers {
            true => Box::new(move || {
                (kind.remove)(&GroupInfo {
                    replica: 0,
                    ..group
                })
                .and_then(|()| open())
            }),
            false => open,
        };
        let beginning = Beginning::Placed(Box::new(PlacedBeginning {
            replica: own,
            founders: ConfState::of_voters(record.founders.iter().copied().filter_map(NodeId::new)),
            create,
            copy,
            is_child: attempt.parent.is_some(),
            campaigns: record.leader == self.me(),
        }));
        self.placement.stays.enter(id, Stage::Opening(attempt));
        self.open(OpenRequest {
            group: id,
            replica,
            beginning,
            caller,
        });
    }

    /// Returns `None` if the replica must not start now. Without a copy, it gets its state from the leader.
    fn first_state(
        &mut self,
        id: GroupId,
        seed: &Seed,
        attempt: &mut Attempt,
    ) -> Option<Option<Backup>> {
        match *seed {
            Seed::Backup(ticket) => {
                let Some((backup, restorer)) = self.placement.following.backups.remove(&ticket)
                else {
                    // The backup has failed, or this host has restarted.
                    self.propose_for(id, GroupChange::Delete);
                    return None;
                };
                attempt.restorer = Some(restorer);
                Some(Some(backup))
            }
            // A majority has the first state, so no replica without it can be elected.
            Seed::Split(None, _) => Some(None),
            Seed::Split(Some(parent), _) => {
                let hosted = self.groups.get(&GroupId(parent))?;
                let stage = hosted.group.split().filter(|it| it.child == id.0)?.stage;
                if stage != SplitStage::Frozen {
                    return (stage == SplitStage::Done).then_some(None);
                }
                let replica = Arc::clone(&hosted.applier.replica);
                attempt.parent = Some(GroupId(parent));
                self.life_cycle.reading.push(GroupId(parent));
                Some(Some(Box::new(move || {
                    Ok(
                        replica.copy().map_err(|it| OpenError::State(it.into()))?.1
                            as Box<dyn Read>,
                    )
                })))
            }
        }
    }

    pub(super) fn poll_opening(&mut self, id: GroupId) {
        let is_empty = self.is_log_empty(id);
        let Some(stay) = self.placement.stays.all.get_mut(&id) else {
            return;
        };
        let Stage::Opening(attempt) = &mut stay.stage else {
            return;
        };
        let error = match attempt.result.try_recv() {
            Err(TryRecvError::Empty) => return,
            opened => opened.unwrap_or(Err(OpenError::Stopped)).err(),
        };
        let (parent, restorer) = (attempt.parent, attempt.restorer.take());
        stay.stage = if error.is_some() {
            Stage::Closed
        } else {
            Stage::Running
        };
        // The data names this cluster and this group. It is from a lost directory, or from an interrupted copy.
        stay.has_leftovers = is_empty
            && matches!(
                error,
                Some(OpenError::State(ReplicaError::OtherDirectory(_)))
            );
        if let Some(error) = error.filter(|_| !stay.has_leftovers) {
            restorer.into_iter().for_each(|it| reply(it, cause(&error)));
            self.stay_failed(id, cause(&error));
        }
        parent.into_iter().for_each(|it| self.copy_was_read(it));
    }
}
