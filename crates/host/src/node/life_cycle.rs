//! The life of the groups on this host.
//!
//! ```text
//! closed -> opening -> running -> handing over -> releasing -> closed
//!                         |                          ^    |
//!                         +--------> failed ---------+    +--> removed, if the cluster has deleted the group
//! ```
//!
//! `attempts` opens groups. Releasing waits for the jobs of the state machine, and then drops it.

mod attempts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use almadia::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, Sender};

use super::Engine;
use super::cluster::HAND_OVER_TICKS;
use super::event::{OpenRequest, Opened, Outcome};
use super::members::{Caller, OwnRequest};
use crate::api::error::{OpenError, WriteError};
use crate::api::problem::Problem;
use crate::api::status::State;
use crate::api::status::published::GroupStatus;
use crate::jobs::{Queue, reply};
use crate::machine::applier::{Applier, MachineReport};
use crate::machine::group_list::GroupNews;
use crate::machine::opening::Beginning;
use crate::machine::shared::AnyReplica;
use crate::membership::features::Features;
use crate::membership::identity::ReplicaId;
use crate::membership::key::{FIRST_GROUP, ReplicaKey};
use crate::membership::members::Members;
use crate::storage::Written;
use crate::storage::group::read_first_voters;
use crate::storage::log::GroupId;
use crate::transport::wire::Frame;

/// A group that is being opened.
struct Attempt {
    replica: Arc<dyn AnyReplica>,
    /// `None` as soon as a job has it, or the caller has given up.
    beginning: Option<Beginning>,
    caller: Sender<Result<Opened, OpenError>>,
    start: u32,
    /// Zero until a job has it.
    weight: usize,
    voters: Bytes,
}

/// A group that no longer runs, but still has its state machine.
struct Ended {
    applier: Arc<Applier>,
    status: Arc<Mutex<GroupStatus>>,
    is_released: bool,
}

#[derive(Default)]
pub(super) struct LifeCycle {
    attempts: BTreeMap<GroupId, Attempt>,
    /// The attempts that wait for a job, and the summed weight of those in jobs.
    ready: VecDeque<GroupId>,
    weight: usize,
    /// The members with which the last group was opened. Most groups have the same ones.
    first_members: Arc<Members>,
    /// Requests that wait until their group is closed, or until a cancelled attempt has ended.
    deferred: Vec<OpenRequest>,
    /// The number of refused openings whose state machines jobs are dropping, and the callers of `close` that wait for this.
    refusing: BTreeMap<GroupId, (usize, Vec<Caller>)>,
    /// The group of each job that reads a copy of a state for a comparison.
    pub(super) reading: Vec<GroupId>,
    /// The groups that were open in this process.
    used: BTreeSet<GroupId>,
    /// The groups that have to be closed: the tick of the request, and the callers.
    closing: BTreeMap<GroupId, (u64, Vec<Caller>)>,
    ended: BTreeMap<GroupId, Ended>,
    /// The existing groups that were created before this replica has joined.
    earlier: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// The first voters of groups that need this host after its removal.
    needed: BTreeMap<GroupId, Bytes>,
    /// The deleted groups whose data may still be in the directory, and the callers that wait for its removal.
    removing: BTreeMap<GroupId, Vec<Caller>>,
    /// The deleted groups that have left the log, and whose snapshots have to be removed.
    with_snapshots: Vec<GroupId>,
    /// The reason why no group can run on this host.
    pub(super) failure: Option<State>,
}

impl LifeCycle {
    pub(super) fn release_all(&self) {
        let ended = self.ended.values().map(|it| &it.applier.replica);
        let waiting = self
            .attempts
            .values()
            .map(|it| &it.replica)
            .chain(self.deferred.iter().map(|it| &it.replica));
        ended.chain(waiting).for_each(|it| it.release());
    }

    fn take_deferred(&mut self, is_taken: impl Fn(&OpenRequest) -> bool) -> Vec<OpenRequest> {
        let deferred = std::mem::take(&mut self.deferred).into_iter();
        let (taken, others) = deferred.partition(is_taken);
        self.deferred = others;
        taken
    }

    fn answer_closer(&mut self, id: GroupId, caller: Caller) {
        match self.refusing.get_mut(&id) {
            Some((_, callers)) => callers.push(caller),
            None => reply(caller, Ok(())),
        }
    }

    /// Returns the groups that were created before this replica has joined the cluster.
    pub(super) fn earlier_groups(&self) -> impl Iterator<Item = u64> {
        self.earlier.iter().copied()
    }

    pub(super) fn has_ended(&self, id: GroupId) -> bool {
        self.ended.contains_key(&id)
    }

    /// Returns whether a group that does not run still has a state machine or a job.
    pub(super) fn is_using(&self, id: GroupId) -> bool {
        self.has_ended(id)
            || self.attempts.contains_key(&id)
            || self.refusing.contains_key(&id)
            || self.reading.contains(&id)
    }

    pub(super) fn is_deleted(&self, id: GroupId) -> bool {
        self.deleted.contains(&id.0)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.ended.iter().filter_map(|(id, ended)| {
            let state = ended.status.lock().state.clone();
            let error = match state {
                State::Failed(error) => error,
                State::Outdated => crate::api::error::OUTDATED.to_owned(),
                State::Waiting(_)
                | State::Paused(_)
                | State::Running
                | State::Removed
                | State::Closed => return None,
            };
            Some(Problem::GroupFailed { group: id.0, error })
        })
    }
}

impl Engine {
    /// Stops a running group. Its state machine stays until the group is closed.
    fn end(&mut self, id: GroupId, state: State) {
        if let Some(hosted) = self.groups.remove(&id) {
            self.transport.cancel_snapshots(id);
            self.timetable.forget(id);
            if id != FIRST_GROUP && !self.is_stopped {
                self.announce_end(&hosted);
                self.dismiss_guests(id);
            }
            let status = Arc::clone(&hosted.status);
            self.life_cycle.ended.insert(
                id,
                Ended {
                    applier: hosted.end(state),
                    status,
                    is_released: false,
                },
            );
        }
    }

    /// Stops a group that cannot continue. Its status then shows the reason, and its callers receive errors.
    pub(super) fn fail(&mut self, id: GroupId, state: State) {
        tracing::error!(group = %id, %state, "the group has stopped on this host");
        self.stay_failed(id, state.to_string());
        self.end(id, state);
        self.settle(id);
    }

    /// Stops all groups for good, because the directory cannot be used.
    pub(super) fn fail_all(&mut self, state: &State) {
        tracing::error!(%state, "this host has stopped");
        self.life_cycle.failure = Some(state.clone());
        self.published.first.lock().end(state.clone());
        while let Some(&id) = self.groups.keys().next() {
            self.end(id, state.clone());
            self.settle(id);
        }
    }

    pub(super) fn end_all_groups(&mut self, state: &State) {
        while let Some(&id) = self.groups.keys().next() {
            self.end(id, state.clone());
        }
    }

    pub(super) fn close(&mut self, id: GroupId, caller: Caller) {
        if id <= FIRST_GROUP {
            return reply(caller, Err(WriteError::NoSuchGroup));
        }
        self.cancel_openings(id);
        let life = &mut self.life_cycle;
        let is_opening = life.attempts.get(&id).is_some_and(|it| it.weight > 0);
        match is_opening || self.groups.contains_key(&id) || life.ended.contains_key(&id) {
            true => self.begin_closing(id, caller),
            false => life.answer_closer(id, caller),
        }
    }

    /// Closes a group without handing over.
    pub(super) fn close_at_once(&mut self, id: GroupId) {
        self.end(id, State::Closed);
        self.close(id, oneshot::channel().0);
    }

    pub(super) fn abandon(&mut self, key: ReplicaKey, caller: Caller) {
        let running = self.groups.get(&key.group).map(|it| it.key());
        let ended = self.life_cycle.ended.get(&key.group);
        if running.or(ended.map(|it| it.applier.key)) == Some(key) {
            self.begin_closing(key.group, caller);
        }
    }

    fn begin_closing(&mut self, id: GroupId, caller: Caller) {
        self.life_cycle
            .closing
            .entry(id)
            .or_insert((self.ticks, Vec::new()))
            .1
            .push(caller);
        if let Some(hosted) = self.touch(id) {
            hosted.group.leave();
        }
        self.settle(id);
    }

    /// Takes the next step with a group that has to be closed or removed, and with the requests that wait for this.
    pub(super) fn settle(&mut self, id: GroupId) {
        if self.life_cycle.attempts.contains_key(&id) {
            return;
        }
        let is_removed = self.life_cycle.removing.contains_key(&id);
        let since = self.life_cycle.closing.get(&id).map(|it| it.0);
        if is_removed || since.is_some() {
            let has_waited =
                is_removed || since.is_some_and(|since| self.ticks - since > HAND_OVER_TICKS);
            if self
                .groups
                .get(&id)
                .is_some_and(|it| !has_waited && !it.group.is_led_elsewhere())
            {
                return;
            }
            self.end(id, State::Closed);
            if self.life_cycle.ended.contains_key(&id) {
                return self.release(id);
            }
            let callers = self.life_cycle.closing.remove(&id).map(|it| it.1);
            for caller in callers.into_iter().flatten() {
                self.life_cycle.answer_closer(id, caller);
            }
        }
        if is_removed {
            // The user may now remove the data of the state machine.
            self.published.groups.lock().remove(&id.0);
            self.storage.batch.remove(id);
            self.storage.report(Written::Removal(id));
        }
        for request in self.life_cycle.take_deferred(|it| it.group == id) {
            self.open(request);
        }
    }

    /// Drops the state machine of a group that has ended, after its other jobs.
    fn release(&mut self, id: GroupId) {
        let is_used = self.compaction.is_saving(id) || self.life_cycle.reading.contains(&id);
        let ended = self
            .life_cycle
            .ended
            .get_mut(&id)
            .filter(|it| !it.is_released);
        let Some(ended) = ended.filter(|_| !is_used) else {
            return;
        };
        ended.is_released = true;
        ended.status.lock().end(State::Closed);
        let applier = Arc::clone(&ended.applier);
        self.run(Queue::Apply(id.0), move || {
            applier.replica.release();
            Some(Outcome::machine(applier.key, MachineReport::Released))
        });
    }

    pub(super) fn copy_was_read(&mut self, id: GroupId) {
        let reading = &mut self.life_cycle.reading;
        if let Some(position) = reading.iter().position(|&it| it == id) {
            reading.swap_remove(position);
        }
        if self.life_cycle.ended.contains_key(&id) {
            self.settle(id);
        }
    }

    pub(super) fn released(&mut self, id: GroupId) {
        self.life_cycle.ended.remove(&id);
        self.settle(id);
    }

    pub(super) fn delete(&mut self, id: GroupId, caller: Caller) {
        if id <= FIRST_GROUP {
            reply(caller, Err(WriteError::NoSuchGroup));
        } else if self.all_members_have(Features::DELETION) {
            self.request(OwnRequest::Delete(id, caller));
        } else if self.groups.contains_key(&FIRST_GROUP) {
            reply(caller, Err(WriteError::NeedsUpgrade));
        }
    }

    pub(super) fn learn_groups(&mut self, news: GroupNews) {
        let life = &mut self.life_cycle;
        for (id, is_earlier) in news.created {
            self.published.groups.lock().insert(id);
            life.earlier.extend(is_earlier.then_some(id));
        }
        let deleted = news
            .deleted
            .into_iter()
            .filter(|&id| life.deleted.insert(id));
        for id in deleted.map(GroupId).collect::<Vec<_>>() {
            self.life_cycle.earlier.remove(&id.0);
            let was_known = self.published.groups.lock().contains(&id.0);
            self.life_cycle.removing.entry(id).or_default();
            match was_known || self.life_cycle.attempts.contains_key(&id) {
                true => self.settle(id),
                // A crash may have left snapshots behind.
                false => self.life_cycle.with_snapshots.push(id),
            }
        }
        for id in news.adopted {
            self.life_cycle.earlier.remove(&id);
            self.learn_adopted(GroupId(id));
        }
    }

    /// Names the groups that have no leader and still contain a removed replica. That replica no longer receives the log of the first
    /// group, so it may not know that they exist.
    pub(super) fn report_needed(&mut self, replica: ReplicaId) {
        let is_removed = |id: &NodeId| {
            self.cluster.members.known.contains_key(&replica) && !self.member_ids().contains(id)
        };
        let Some(to) = NodeId::new(replica.0).filter(is_removed) else {
            return;
        };
        for (&id, hosted) in &self.groups {
            let node = hosted.group.node();
            let is_needed = node.leader().is_none()
                && node.membership().contains(to)
                && !hosted.group.is_placed();
            if let Some(voters) = is_needed
                .then(|| read_first_voters(&self.log.other(id)))
                .flatten()
            {
                self.transport.send(to, Frame::Needed(id, voters));
            }
        }
    }

    pub(super) fn learn_needed(&mut self, id: GroupId, voters: Bytes) {
        if id > FIRST_GROUP && !self.life_cycle.is_deleted(id) {
            self.life_cycle.needed.insert(id, voters);
            self.published.groups.lock().insert(id.0);
        }
    }

    /// Returns the first voters of a group without a request to the first group, if this host knows them.
    pub(super) fn known_first_voters(&self, id: GroupId) -> Option<Bytes> {
        let reported = || self.life_cycle.needed.get(&id).cloned();
        self.first_replica.first_voters(id).or_else(reported)
    }

    pub(super) fn answer_when_removed(&mut self, id: GroupId, caller: Caller) {
        match self.life_cycle.removing.get_mut(&id) {
            Some(callers) => callers.push(caller),
            None => reply(caller, Ok(())),
        }
    }

    pub(super) fn removed_from_log(&mut self, id: GroupId) {
        self.storage.was_cut(false);
        self.life_cycle.with_snapshots.push(id);
    }

    pub(super) fn snapshots_removed(&mut self, groups: Vec<GroupId>, are_removed: bool) {
        if !are_removed {
            return self.life_cycle.with_snapshots.extend(groups);
        }
        let callers = groups
            .iter()
            .filter_map(|id| self.life_cycle.removing.remove(id));
        callers.flatten().for_each(|caller| reply(caller, Ok(())));
    }

    pub(super) fn tick_life_cycle(&mut self) {
        if self
            .settings
            .limits
            .is_time_for(self.life_cycle.attempts.len(), 1, self.ticks)
        {
            self.drop_cancelled();
        }
        for id in self.life_cycle.closing.keys().copied().collect::<Vec<_>>() {
            self.settle(id);
        }
        // A snapshot that is arriving could get its name after the removal.
        let is_arriving = |id: &GroupId| self.transport.transfers().any(|it| it.group == id.0);
        if !self.life_cycle.with_snapshots.is_empty()
            && !self.life_cycle.with_snapshots.iter().any(is_arriving)
        {
            let (groups, snapshots) = (
                std::mem::take(&mut self.life_cycle.with_snapshots),
                self.snapshots.clone(),
            );
            self.run(Queue::Background, move || {
                let all: BTreeSet<GroupId> = groups.iter().copied().collect();
                Some(Outcome::Removed(
                    groups,
                    snapshots.remove_groups(|id| all.contains(&id)).is_ok(),
                ))
            });
        }
    }
}
