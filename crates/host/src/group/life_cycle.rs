//! The life of the groups on this host. It is the same for groups on all hosts, for the catalog and
//! for placed replicas.
//!
//! ```text
//! closed -> opening -> running -> handing over -> releasing -> closed
//!                         |                          ^    |
//!                         +--------> failed ---------+    +--> removed
//! ```
//!
//! `attempts` opens groups, and `removal` removes their data. Releasing waits for the jobs of the
//! state machine, and then drops it.
//!
//! Calls and results only mark their group as due. [`LifeCycle::settle`] then takes the next step
//! with each such group.
//!
//! A group is pinned while a job outside its own queue uses its state machine or its files.

mod attempts;
mod removal;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use almadia::NodeId;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use self::attempts::Attempts;
pub(crate) use self::attempts::{OpenRequest, Opened};
use self::removal::{Removals, RemoveData};
use super::groups::{Groups, GroupsView};
use super::opener::OpenResult;
use super::running::RunningGroup;
use crate::clock::Tick;
use crate::error::OUTDATED;
use crate::event_log::LogLine;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{AnyReplica, Applier, GroupListChanges, StateSummary, Waiter};
use crate::membership::{CATALOG, FIRST_GROUP, RESERVED, ReplicaKey};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::status::State;
use crate::status::problem::Problem;
use crate::status::published::{GroupStatus, Published};
use crate::storage::{Storage, Written, read_recovery_freeze};
use crate::transport::Transport;
use crate::tuning::{HAND_OVER_TICKS, LOADING_TICKS};

/// Something that other parts have to learn.
pub(crate) enum LifeEvent {
    /// The first group runs, with this state, or could not be opened. Call [`LifeCycle::begin`].
    FirstOpened(Option<StateSummary>),
    /// Ask the first group for the first voters of this group, and pass them to
    /// [`LifeCycle::created`].
    NeedsVoters(GroupId),
    /// A group no longer runs. These other replicas may rely on it while they sleep.
    Ended(GroupId, Vec<NodeId>),
    /// The result of [`LifeCycle::remove_files`].
    FilesRemoved(GroupId, Result<(), String>),
}

/// The result of a job.
pub(crate) enum LifeDone {
    Opened(ReplicaKey, OpenResult),
    /// The state machines of refused openings were dropped.
    Refused(Vec<GroupId>),
    /// The state machine of a group that has ended was dropped.
    Released(GroupId),
    /// The files of these groups were removed, or could not be removed. Placed replicas still have
    /// their own data.
    FilesRemoved(Vec<(GroupId, Option<RemoveData>)>, Result<(), String>),
    DataRemoved(GroupId, Result<(), String>),
}

/// A group that no longer runs, but still has its state machine.
struct Ended {
    applier: Arc<Applier>,
    status: Arc<Mutex<GroupStatus>>,
    is_released: bool,
    /// The tick from which the state machine counts as hanging, unless it was dropped.
    hangs_from: Tick,
}

/// The callers that wait until a group is closed, and the tick of the first call.
struct CloseRequest {
    since: Tick,
    callers: Vec<Waiter>,
}

pub(crate) struct LifeCycle {
    settings: Arc<Settings>,
    published: Arc<Published>,
    first_replica: Arc<dyn AnyReplica>,
    attempts: Attempts,
    closing: SortedMap<GroupId, CloseRequest>,
    ended: SortedMap<GroupId, Ended>,
    removals: Removals,
    /// The existing groups that were created before this replica has joined.
    earlier: BTreeSet<GroupId>,
    /// The groups that the first group has left to the catalog, and the groups with a placed
    /// replica on this host.
    adopted: BTreeSet<GroupId>,
    placed: BTreeSet<GroupId>,
    /// The first voters of groups that need this host after its removal.
    needed: SortedMap<GroupId, Bytes>,
    /// The reason why no group can run on this host.
    failure: Option<State>,
    due: BTreeSet<GroupId>,
    /// Whether no opening may begin, because a recovery changes the logs of closed groups.
    pub(crate) is_suspended: bool,
    pub(crate) events: VecDeque<LifeEvent>,
    pub(crate) jobs: Jobs<LifeDone>,
}

impl LifeCycle {
    /// Creates the life cycle without an open group, and publishes the further groups that have
    /// data in the log.
    pub(crate) fn new(
        settings: Arc<Settings>,
        published: Arc<Published>,
        first_replica: Arc<dyn AnyReplica>,
        storage: &Storage,
    ) -> Self {
        let logged = storage.logged_groups().into_iter();
        let stored = logged.filter(|&id| id > FIRST_GROUP);
        // A recovery can freeze the catalog on a host that does not know of placement yet. A user
        // must not open it as a group.
        let is_only_frozen = |id: GroupId| {
            id == CATALOG
                && !storage.has_entries(id)
                && read_recovery_freeze(&storage.log(id)).is_some()
        };
        let stored = Vec::from_iter(stored.filter(|&id| !is_only_frozen(id)));
        planted!(GroupsUnlisted => let stored = Vec::new());
        published.groups.lock().extend(stored);
        Self {
            attempts: Attempts::new(storage, settings.limits.listed_groups),
            settings,
            published,
            first_replica,
            closing: SortedMap::new(),
            ended: SortedMap::new(),
            removals: Removals::default(),
            earlier: BTreeSet::new(),
            adopted: BTreeSet::new(),
            placed: BTreeSet::new(),
            needed: SortedMap::new(),
            failure: None,
            due: BTreeSet::new(),
            is_suspended: false,
            events: VecDeque::new(),
            jobs: Jobs::new(),
        }
    }

    pub(crate) const fn failure(&self) -> Option<&State> {
        self.failure.as_ref()
    }

    /// Returns the groups on all hosts that are in the directory or in the list of the cluster:
    /// with the catalog, but without the first one.
    pub(crate) fn listed(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.published.groups.lock()
    }

    /// Returns at most `limit` of the groups on all hosts that the application has created. The
    /// first group and the groups that belong to the catalog are left out.
    pub(crate) fn further_groups(&self, limit: usize) -> Vec<GroupId> {
        let listed = self.listed();
        let ids = listed.iter().copied();
        ids.filter(|&it| !self.belongs_to_catalog(it))
            .take(limit)
            .collect()
    }

    /// Adds a group to the published list of the groups on all hosts, unless this host has a placed
    /// replica of it. Old entries of the first group, and other hosts, can still name a group that
    /// is placed by now.
    fn list(&self, id: GroupId) {
        if !self.placed.contains(&id) {
            self.listed().insert(id);
        }
    }

    /// Returns the groups that were created before this replica has joined the cluster.
    pub(crate) const fn earlier_groups(&self) -> &BTreeSet<GroupId> {
        &self.earlier
    }

    /// Returns whether a group has stopped running, but its state machine is not dropped yet.
    pub(crate) fn has_ended(&self, id: GroupId) -> bool {
        self.ended.contains_key(&id)
    }

    /// Returns whether a group has ended, or the whole host has failed.
    pub(crate) fn has_stopped(&self, id: GroupId) -> bool {
        self.failure().is_some() || self.has_ended(id)
    }

    /// Returns the last state of a group that has ended, and still has its state machine.
    pub(crate) fn end_of(&self, id: GroupId) -> Option<State> {
        Some(self.ended.get(&id)?.status.lock().state.clone())
    }

    /// Returns whether a group runs, or still has a state machine or a job.
    pub(crate) fn is_using(&self, id: GroupId, groups: &Groups) -> bool {
        let has_machine = groups.contains(id) || self.has_ended(id) || self.attempts.is_using(id);
        has_machine || groups.is_pinned(id)
    }

    /// Returns whether placed groups are enabled on this host.
    pub(crate) fn has_placement(&self) -> bool {
        self.published.has_placement()
    }

    /// Returns whether a job is reading the log of a group, to open it.
    pub(crate) fn is_opening(&self, id: GroupId) -> bool {
        self.attempts.has_job(id)
    }

    /// Returns whether a group has to be opened, but has no job for this yet.
    pub(crate) fn is_queued(&self, id: GroupId) -> bool {
        self.attempts.contains(id) && !self.is_opening(id)
    }

    /// Returns the number of ticks for which the opening of a group has shown no progress, or 0.
    pub(crate) fn stalled_ticks(&self, id: GroupId, now: Tick) -> u64 {
        self.attempts.stalled_ticks(id, now)
    }

    /// Records that a group is reading or writing a whole state. Its opening or its state machine
    /// then does not count as hanging.
    pub(crate) fn note_progress(&mut self, id: GroupId, groups: &mut Groups) {
        self.attempts.note_progress(id);
        if let Some(group) = groups.get_mut(id) {
            group.note_progress();
        }
    }

    /// Returns the groups on all hosts that exist or are being opened, as far as this host knows.
    pub(crate) fn known_groups(&self) -> Vec<GroupId> {
        let mut ids: BTreeSet<GroupId> = self.listed().iter().copied().collect();
        ids.extend(
            self.attempts
                .ids()
                .filter(|&it| !self.belongs_to_catalog(it)),
        );
        ids.into_iter().filter(|&it| !self.is_deleted(it)).collect()
    }

    /// Returns whether a former group on all hosts was handed to the catalog, to become a placed
    /// group.
    pub(crate) fn is_adopted(&self, id: GroupId) -> bool {
        self.adopted.contains(&id)
    }

    /// Returns whether only the catalog may open, close and delete this group.
    pub(crate) fn belongs_to_catalog(&self, id: GroupId) -> bool {
        // `RESERVED` contains the ids of the catalog and of the groups that it creates.
        let is_reserved = self.has_placement() && RESERVED.contains(&id);
        is_reserved || self.placed.contains(&id) || self.is_adopted(id)
    }

    /// Records whether this host has a placed replica of a group. In both cases, the group leaves
    /// the list of the groups on all hosts. A reserved id needs no record, because it shows the
    /// owner by itself.
    pub(crate) fn set_placed(&mut self, id: GroupId, is_placed: bool) {
        self.listed().remove(&id);
        if is_placed && !RESERVED.contains(&id) {
            self.placed.insert(id)
        } else {
            self.placed.remove(&id)
        };
    }

    /// Updates this host's lists of groups after the first group has applied changes. Created
    /// groups are listed, and deleted ones get their data removed. Adopted groups belong to the
    /// catalog from now on. Forgotten ones are only unlisted, because a recovery has found no data
    /// of them.
    pub(crate) fn learn(&mut self, news: GroupListChanges) {
        for id in news.forgotten {
            self.listed().remove(&id);
            self.earlier.remove(&id);
        }
        for (id, is_earlier) in news.created {
            // A recovery takes back an adoption that the catalog has lost.
            self.adopted.remove(&id);
            self.list(id);
            if is_earlier {
                self.earlier.insert(id);
            }
        }
        for id in news.deleted {
            self.learn_deleted(id);
        }
        for id in news.adopted {
            self.earlier.remove(&id);
            self.adopted.insert(id);
        }
    }

    /// Records that a group still needs this host, which the first group has removed. `voters` are
    /// the encoded first voters of that group, with which this host can still open it.
    pub(crate) fn learn_needed(&mut self, id: GroupId, voters: Bytes) {
        if id > FIRST_GROUP && !self.is_deleted(id) {
            self.needed.insert(id, voters);
            self.list(id);
        }
    }

    /// Returns the first voters of a group without a request to the first group, if this host knows
    /// them.
    pub(crate) fn known_first_voters(&self, id: GroupId) -> Option<Bytes> {
        let reported = || self.needed.get(&id).cloned();
        self.first_replica.first_voters(id).or_else(reported)
    }

    /// Stops a running group. Its state machine stays until the group is closed.
    fn end(&mut self, id: GroupId, state: State, groups: &mut Groups) {
        if let Some(group) = groups.remove(id) {
            let node = group.raft.node();
            let mut others = node.membership().members();
            // The event names the replicas that may sleep and rely on this one. The first group
            // never sleeps.
            others.retain(|&it| id != FIRST_GROUP && it != node.id());
            self.events.push_back(LifeEvent::Ended(id, others));
            let ended = Ended {
                status: Arc::clone(&group.status),
                hangs_from: if group.is_machine_hanging() {
                    Tick::START
                } else {
                    Tick::NEVER
                },
                applier: group.end(state),
                is_released: false,
            };
            self.ended.insert(id, ended);
        }
    }

    /// Stops a group that cannot continue. Its status then shows the reason, and its callers
    /// receive errors.
    pub(crate) fn fail(&mut self, id: GroupId, state: State, groups: &mut Groups) {
        groups.settings.event_log.record_with(
            LogLine::error("the group has stopped on this host").group(id),
            &state,
        );
        self.end(id, state, groups);
        self.due.insert(id);
    }

    /// Stops all groups for good, because the directory cannot be used.
    pub(crate) fn fail_all(&mut self, state: &State, groups: &mut Groups) {
        tracing::error!(%state, "this host has stopped");
        self.failure = Some(state.clone());
        self.end_all(state, groups);
    }

    /// Stops all running groups, and publishes `state` as the reason.
    pub(crate) fn end_all(&mut self, state: &State, groups: &mut Groups) {
        self.published.first.lock().end(state.clone());
        for id in Vec::from_iter(groups.all().map(RunningGroup::id)) {
            self.end(id, state.clone(), groups);
            self.due.insert(id);
        }
    }

    /// Begins to close a group, and cancels pending calls to open it. A leader first tries to hand
    /// over. The caller gets its answer when the state machine is dropped.
    pub(crate) fn close(&mut self, id: GroupId, caller: Waiter, groups: &mut Groups) {
        self.cancel_openings(id);
        if self.attempts.has_job(id) || groups.contains(id) || self.has_ended(id) {
            self.begin_closing(id, caller, groups)
        } else {
            self.attempts.answer_closer(id, caller)
        }
    }

    /// Closes a group without handing over.
    pub(crate) fn close_at_once(&mut self, id: GroupId, groups: &mut Groups) {
        self.end(id, State::Closed, groups);
        // No caller waits, so the answer goes into a channel without a receiver.
        self.close(id, oneshot::channel().0, groups);
    }

    /// Closes this run of a group, whose caller has given up before it took the handle.
    pub(crate) fn abandon(&mut self, key: ReplicaKey, caller: Waiter, groups: &mut Groups) {
        let ended = self.ended.get(&key.group).map(|it| it.applier.key);
        if groups.get(key.group).map(RunningGroup::key).or(ended) == Some(key) {
            self.begin_closing(key.group, caller, groups);
        }
    }

    /// Registers a caller that waits until a group is closed, and makes a running replica hand its
    /// leadership over.
    fn begin_closing(&mut self, id: GroupId, caller: Waiter, groups: &mut Groups) {
        let new = CloseRequest {
            since: groups.now(),
            callers: Vec::new(),
        };
        self.closing.entry(id).or_insert(new).callers.push(caller);
        if let Some(group) = groups.touch(id) {
            group.raft.leave();
        }
        self.due.insert(id);
    }

    /// Continues closing, removing or reopening each group that a call or a job has marked as due.
    pub(crate) fn settle(&mut self, groups: &mut Groups, storage: &mut Storage) {
        self.due.extend(groups.unpinned.drain(..));
        while let Some(id) = self.due.pop_first() {
            if self.attempts.contains(id) || !self.continue_closing(id, groups) {
                continue;
            }
            if self.removals.contains(id) {
                // The user may now remove the data of the state machine.
                self.listed().remove(&id);
                // When the removal from the log is durable, the engine calls `remove_files` for its
                // snapshots.
                storage.report(Written::Removal(id)).remove(id);
            }
            self.open_deferred(id, groups, storage);
        }
    }

    /// Takes the next step to close a group: waits for its hand-over, stops it, and drops its state
    /// machine when no job uses it. Returns true if the group is not being closed or removed, or if
    /// its state machine is gone.
    fn continue_closing(&mut self, id: GroupId, groups: &mut Groups) -> bool {
        let has_waited = match self.closing.get(&id) {
            _ if self.removals.contains(id) => true,
            Some(request) => groups.now() - request.since > HAND_OVER_TICKS,
            None => return true,
        };
        if !has_waited && groups.get(id).is_some_and(|it| !it.raft.is_led_elsewhere()) {
            return false;
        }
        self.end(id, State::Closed, groups);
        let Some(ended) = self.ended.get_mut(&id) else {
            for caller in self
                .closing
                .remove(&id)
                .into_iter()
                .flat_map(|request| request.callers)
            {
                self.attempts.answer_closer(id, caller);
            }
            return true;
        };
        if !groups.is_pinned(id) && !mem::replace(&mut ended.is_released, true) {
            ended.status.lock().end(State::Closed);
            ended.hangs_from = ended.hangs_from.min(groups.now() + LOADING_TICKS);
            let applier = Arc::clone(&ended.applier);
            // This follows the other jobs of the state machine.
            self.jobs
                .push(TypedJob::new(Queue::Apply(id.0), move |worker| {
                    applier.replica.release();
                    (worker.report)(LifeDone::Released(id));
                }));
        }
        false
    }

    /// Continues with the group whose job has ended.
    pub(crate) fn done(&mut self, done: LifeDone, groups: &mut Groups, storage: &mut Storage) {
        match done {
            LifeDone::Opened(key, opened) if key.group == FIRST_GROUP => {
                self.first_opened(opened, groups, storage)
            }
            LifeDone::Opened(key, opened) => self.opened(key, opened, groups, storage),
            LifeDone::Refused(ids) => ids.into_iter().for_each(|id| self.attempts.refused(id)),
            LifeDone::Released(id) => {
                self.ended.remove(&id);
                self.due.insert(id);
            }
            LifeDone::FilesRemoved(all, result) => self.files_removed(all, &result, groups.now()),
            LifeDone::DataRemoved(id, result) => self.data_removed(id, result, groups.now()),
        }
    }

    /// Drops the openings whose callers have given up, replaces hanging ones, and starts waiting
    /// removals. Marks all closing groups as due, so that `settle` checks their hand-overs and
    /// timeouts.
    pub(crate) fn tick(&mut self, now: Tick, storage: &Storage, transport: &Transport) {
        self.drop_cancelled(now);
        self.attempts.tick(now);
        self.call_next_removal(now);
        self.due.extend(self.closing.keys());
        self.start_removals(storage, transport);
    }

    /// Drops all state machines, even if handles still exist. So the user can open their data
    /// again.
    pub(crate) fn release_all(&self) {
        let ended = self.ended.values().map(|it| &it.applier.replica);
        let all = ended.chain(self.attempts.replicas());
        self.first_replica.release();
        all.for_each(|it| it.release());
    }

    /// Returns the groups that no longer run, but whose state machines or removals hang.
    pub(crate) fn hanging_ends(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let ended = self
            .ended
            .iter()
            .filter(move |(_, ended)| now >= ended.hangs_from);
        ended.map(|(&id, _)| id).chain(self.removals.hanging(now))
    }

    /// Returns the groups that have stopped with an error, and those whose opening, state machine
    /// or removal hangs.
    pub(crate) fn problems(&self, now: Tick) -> impl Iterator<Item = Problem> {
        let hanging = self.attempts.hanging(now).chain(self.hanging_ends(now));
        let hanging = hanging.map(|it| Problem::MachineHanging {
            group: it.0,
            group_name: None,
        });
        let failed = self.ended.iter().filter_map(|(id, ended)| {
            let error = match &ended.status.lock().state {
                State::Failed(error) => error.clone(),
                State::Outdated => OUTDATED.to_owned(),
                State::Waiting(_)
                | State::Paused(_)
                | State::Running
                | State::Removed
                | State::Closed => return None,
            };
            Some(Problem::GroupFailed {
                group: id.0,
                error,
                group_name: None,
            })
        });
        failed.chain(hanging)
    }

    /// Asserts that a group has at most one state machine, and that no deleted group runs.
    pub(crate) fn check_invariants(&self, groups: &GroupsView) {
        for id in groups.all().map(RunningGroup::id) {
            let has_other = self.has_ended(id) || self.attempts.contains(id);
            assert!(!has_other, "group {id} is open twice");
            assert!(!self.is_deleted(id), "the deleted group {id} runs");
        }
        assert!(
            !self.ended.keys().any(|&id| self.attempts.contains(id)),
            "a group is opened before its last state machine is dropped"
        );
    }
}
