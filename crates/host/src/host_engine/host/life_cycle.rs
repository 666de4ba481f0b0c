//! The life of the groups on this host.
//!
//! ```text
//! closed -> opening -> running -> handing over -> releasing -> closed
//!                         |                          ^    |
//!                         +--------> failed ---------+    +--> removed, if the cluster has deleted the group
//! ```
//!
//! Opening asks the first group for the first voters, unless the log has them, and then restores the state in a job. Releasing
//! waits for the jobs of the state machine, and then drops it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use almadia::{ConfState, LogIndex};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::Sender;

use super::Engine;
use super::cluster::HAND_OVER_TICKS;
use super::members::{Caller, OwnRequest};
use crate::error::{OpenError, WriteError};
use crate::files::AnyFiles;
use crate::host_engine::apply::{Applier, MachineReport};
use crate::host_engine::callers::{Callers, reply};
use crate::host_engine::event::{OpenRequest, Opened, Outcome, Queue};
use crate::host_engine::hosted::Hosted;
use crate::host_engine::key::ReplicaKey;
use crate::host_engine::opening::{Beginning, Opening};
use crate::host_engine::settings::FIRST_GROUP;
use crate::host_engine::shared::{AnyReplica, GroupLists, Summary};
use crate::host_engine::storage::Written;
use crate::host_engine::wire::Features;
use crate::log::GroupId;
use crate::parts::Owner;
use crate::parts::group::Group;
use crate::parts::members::Members;
use crate::parts::replica::first_voters;
use crate::parts::requests::Origin;
use crate::parts::storage::{read_first_voters, write_first_voters};
use crate::problem::Problem;
use crate::status::{State, Status};

/// The maximum number of groups whose state is restored at the same time.
const MAX_OPENING: usize = 4;

/// A group that is being opened.
struct Attempt {
    replica: Arc<dyn AnyReplica>,
    /// `None` as soon as a job has it, or the caller has given up.
    beginning: Option<Beginning>,
    caller: Sender<Result<Opened, OpenError>>,
    start: u32,
    voters: Bytes,
}

/// A group that no longer runs, but still has its state machine.
struct Ended {
    applier: Arc<Applier>,
    status: Arc<Mutex<Status>>,
    is_released: bool,
}

#[derive(Default)]
pub(super) struct LifeCycle {
    attempts: BTreeMap<GroupId, Attempt>,
    /// The attempts that wait for a job, and the number of running jobs.
    ready: VecDeque<GroupId>,
    jobs: usize,
    /// Requests that wait until their group is closed, or until a cancelled attempt has ended.
    deferred: Vec<OpenRequest>,
    /// The groups that were open in this process.
    used: BTreeSet<GroupId>,
    /// The groups that have to be closed: the tick of the request, and the callers.
    closing: BTreeMap<GroupId, (u64, Vec<Caller>)>,
    ended: BTreeMap<GroupId, Ended>,
    lists: GroupLists,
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

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.ended.iter().filter_map(|(id, ended)| {
            let state = ended.status.lock().state.clone();
            let error = match state {
                State::Failed(error) => error,
                State::Outdated => crate::error::OUTDATED.to_owned(),
                State::Waiting(_) | State::Running | State::Removed | State::Closed => return None,
            };
            Some(Problem::GroupFailed { group: id.0, error })
        })
    }
}

impl Engine {
    fn opening(
        &mut self,
        key: ReplicaKey,
        beginning: Beginning,
        voters: ConfState,
        members: Members,
    ) -> Opening {
        Opening {
            beginning,
            voters,
            members,
            owner: Owner {
                cluster: self.links.cluster.map_or(0, |it| it.0),
                group: key.group.0,
            },
            former_clusters: self.about.former_clusters.clone(),
            origin: self.origin(key),
            log: self.log.other(key.group),
            snapshots: self.snapshots.clone(),
            writer: Arc::clone(&self.storage.writer),
            has_leases: self.settings.has_leases,
            replace_after: self
                .settings
                .replace_after
                .div_duration_f64(self.settings.tick()) as u64,
            max_message_bytes: self.settings.max_message_bytes(),
            seed: self.random.id(),
        }
    }

    const fn origin(&self, key: ReplicaKey) -> Origin {
        Origin {
            replica: self.about.identity.replica.0,
            start: key.start,
        }
    }

    fn first_opening(&mut self) -> Result<(ReplicaKey, Opening), OpenError> {
        let plan = self
            .about
            .identity
            .plan
            .clone()
            .ok_or(OpenError::Identity)?;
        self.links.cluster = Some(plan.cluster);
        self.published.first.lock().cluster = Some(plan.cluster.0);
        let key = ReplicaKey {
            group: FIRST_GROUP,
            start: self.about.starts,
        };
        Ok((
            key,
            self.opening(
                key,
                Beginning::Empty,
                plan.conf_state(),
                Members::new(&plan),
            ),
        ))
    }

    pub(super) fn open_first_now(&mut self) -> Result<(), OpenError> {
        let (key, opening) = self.first_opening()?;
        let opened = self.first_replica.open(opening)?;
        self.opened(key, Ok(opened));
        Ok(())
    }

    pub(super) fn open_first(&mut self) {
        if let Ok((key, opening)) = self.first_opening() {
            self.run_opening(key, Arc::clone(&self.first_replica), opening);
        }
    }

    fn run_opening(&mut self, key: ReplicaKey, replica: Arc<dyn AnyReplica>, opening: Opening) {
        self.run(Queue::Background, move || {
            Some(Outcome::Opened(key, Box::new(replica.open(opening))))
        });
    }

    pub(super) fn open(&mut self, request: OpenRequest) {
        let (id, life) = (request.group, &mut self.life_cycle);
        let is_cancelled = life
            .attempts
            .get(&id)
            .is_some_and(|it| it.caller.is_closed());
        let error = if id < FIRST_GROUP {
            OpenError::GroupId
        } else if life.failure.is_some() {
            OpenError::Stopped
        } else if life.lists.deleted.contains(&id.0) {
            OpenError::GroupDeleted(id.0)
        } else if is_cancelled || life.closing.contains_key(&id) {
            return life.deferred.push(request);
        } else if id == FIRST_GROUP
            || self.groups.contains_key(&id)
            || life.attempts.contains_key(&id)
            || life.ended.contains_key(&id)
        {
            OpenError::GroupInUse(id.0)
        } else if matches!(request.beginning, Beginning::Backup(_))
            && self.log.other(id).last_index() > LogIndex(0)
        {
            OpenError::GroupExists(id.0)
        } else {
            return self.begin_attempt(request);
        };
        self.refuse(request.replica, request.caller, error);
    }

    /// Drops a state machine, and then answers. The caller may open its data again as soon as it has the error.
    fn refuse(
        &mut self,
        replica: Arc<dyn AnyReplica>,
        caller: Sender<Result<Opened, OpenError>>,
        error: OpenError,
    ) {
        self.run(Queue::Background, move || {
            replica.release();
            reply(caller, Err(error));
            None
        });
    }

    /// Drops the state machines whose callers have given up. Without a leader, their requests could wait for a long time.
    fn drop_cancelled(&mut self) {
        let deferred = std::mem::take(&mut self.life_cycle.deferred).into_iter();
        let (cancelled, waiting): (Vec<_>, _) = deferred.partition(|it| it.caller.is_closed());
        self.life_cycle.deferred = waiting;
        let cancelled = cancelled
            .into_iter()
            .chain(self.cluster.take_openings(|it| it.caller.is_closed()));
        let mut replicas: Vec<_> = cancelled.map(|it| it.replica).collect();
        for attempt in self.life_cycle.attempts.values_mut() {
            // The attempt itself stays until its requests are answered.
            if attempt.caller.is_closed() && attempt.beginning.take().is_some() {
                replicas.push(Arc::clone(&attempt.replica));
            }
        }
        if !replicas.is_empty() {
            self.run(Queue::Background, move || {
                replicas.iter().for_each(|it| it.release());
                None
            });
        }
    }

    fn begin_attempt(
        &mut self,
        OpenRequest {
            group,
            replica,
            beginning,
            caller,
        }: OpenRequest,
    ) {
        let attempt = Attempt {
            replica,
            beginning: Some(beginning),
            caller,
            start: 0,
            voters: Bytes::new(),
        };
        self.life_cycle.attempts.insert(group, attempt);
        if !self.life_cycle.used.contains(&group) {
            return self.find_voters(group, self.links.start_count());
        }
        // The new run counts its writes and reads from zero. Without a new start, they would get the results of the old ones.
        // This write also ends only after all writes of the old run.
        self.about.starts += 1;
        self.about.write(&mut self.storage.batch);
        self.storage
            .report(Written::Start(group, self.about.starts));
    }

    pub(super) fn find_voters(&mut self, id: GroupId, start: u32) {
        let Some(attempt) = self.life_cycle.attempts.get_mut(&id) else {
            return;
        };
        attempt.start = start;
        // A backup may be restored only if the current members allow it, and the request makes sure that they are current.
        let is_backup = matches!(attempt.beginning, Some(Beginning::Backup(_)));
        match read_first_voters(&self.log.other(id)).filter(|_| !is_backup) {
            Some(voters) => self.created(id, Some(voters)),
            None => self.request(OwnRequest::Create(id)),
        }
    }

    /// Continues to open a group with its first voters. `None` if the first group has stopped.
    pub(super) fn created(&mut self, id: GroupId, voters: Option<Bytes>) {
        let me = self.about.identity.replica.0;
        let is_alone = |ids: &[almadia::NodeId]| ids.iter().all(|id| id.get() == me);
        let members = self.member_ids();
        let Some(attempt) = self.life_cycle.attempts.get_mut(&id) else {
            return;
        };
        let is_backup = matches!(attempt.beginning, Some(Beginning::Backup(_)));
        let error = match voters {
            None => OpenError::Stopped,
            Some(_) if attempt.caller.is_closed() => OpenError::Stopped,
            Some(voters) if voters.is_empty() => OpenError::GroupDeleted(id.0),
            Some(voters)
                if is_backup
                    && !(is_alone(&members) && is_alone(&first_voters(&voters).voters)) =>
            {
                OpenError::NotAlone
            }
            Some(voters) => {
                attempt.voters = voters;
                self.life_cycle.ready.push_back(id);
                return self.start_openings();
            }
        };
        self.end_attempt(id, error);
    }

    fn end_attempt(&mut self, id: GroupId, error: OpenError) {
        if let Some(Attempt {
            replica, caller, ..
        }) = self.life_cycle.attempts.remove(&id)
        {
            self.refuse(replica, caller, error);
        }
        self.settle(id);
    }

    fn start_openings(&mut self) {
        while self.life_cycle.jobs < MAX_OPENING {
            let Some(group) = self.life_cycle.ready.pop_front() else {
                return;
            };
            let Some(attempt) = self.life_cycle.attempts.get_mut(&group) else {
                continue;
            };
            let (key, replica) = (
                ReplicaKey {
                    group,
                    start: attempt.start,
                },
                Arc::clone(&attempt.replica),
            );
            let (voters, Some(beginning)) =
                (first_voters(&attempt.voters), attempt.beginning.take())
            else {
                self.end_attempt(group, OpenError::Stopped);
                continue;
            };
            let members = Members::of_group(&voters);
            let opening = self.opening(key, beginning, voters, members);
            self.life_cycle.jobs += 1;
            self.run_opening(key, replica, opening);
        }
    }

    pub(super) fn opened(
        &mut self,
        key: ReplicaKey,
        opened: Result<(Group<AnyFiles>, Summary), OpenError>,
    ) {
        let id = key.group;
        if id == FIRST_GROUP {
            match opened {
                Ok((group, summary)) => {
                    self.start(
                        key,
                        group,
                        Arc::clone(&self.first_replica),
                        Arc::clone(&self.published.first),
                    );
                    self.learn(summary);
                }
                Err(error) => self.fail_all(&State::Failed(error.to_string())),
            }
            return self.take_backlog();
        }
        self.life_cycle.jobs -= 1;
        self.start_openings();
        let group = match opened {
            _ if self.life_cycle.lists.deleted.contains(&id.0) => {
                return self.end_attempt(id, OpenError::GroupDeleted(id.0));
            }
            _ if self.life_cycle.failure.is_some() => {
                return self.end_attempt(id, OpenError::Stopped);
            }
            Ok((group, _)) => group,
            Err(error) => return self.end_attempt(id, error),
        };
        let Some(Attempt {
            replica,
            caller,
            voters,
            ..
        }) = self.life_cycle.attempts.remove(&id)
        else {
            return;
        };
        if read_first_voters(&self.log.other(id)).is_none() {
            write_first_voters(&mut self.storage.batch, id, &voters);
            self.storage.report(Written::Nothing);
        }
        self.published.groups.lock().insert(id.0);
        let status = Arc::new(Mutex::new(
            self.published.first.lock().of_new_group(self.now),
        ));
        self.start(key, group, replica, Arc::clone(&status));
        if caller.send(Ok((key, status))).is_err() {
            // No handle exists, and the next call must be able to open the group.
            self.life_cycle
                .closing
                .entry(id)
                .or_insert((self.ticks, Vec::new()));
            self.end(id, State::Closed);
        }
        self.settle(id);
    }

    fn start(
        &mut self,
        key: ReplicaKey,
        mut group: Group<AnyFiles>,
        replica: Arc<dyn AnyReplica>,
        status: Arc<Mutex<Status>>,
    ) {
        group.set_members(&self.cluster.members);
        if self.cluster.is_leaving || self.life_cycle.closing.contains_key(&key.group) {
            group.leave();
        }
        let applier = Applier::new(
            key,
            replica,
            Callers::new(self.origin(key)),
            self.snapshots.clone(),
        );
        let mut hosted = Hosted::new(group, applier, status);
        hosted.set_disk_full(self.storage.state.is_disk_full);
        self.groups.insert(key.group, hosted);
        self.touched.insert(key.group);
        self.life_cycle.used.insert(key.group);
    }

    /// Stops a running group. Its state machine stays until the group is closed.
    fn end(&mut self, id: GroupId, state: State) {
        if let Some(hosted) = self.groups.remove(&id) {
            self.links.cancel_snapshots(id);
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
            callers
                .into_iter()
                .flatten()
                .for_each(|caller| reply(caller, Ok(())));
        }
        if is_removed {
            // The user may now remove the data of the state machine.
            self.published.groups.lock().remove(&id.0);
            self.storage.batch.remove(id);
            self.storage.report(Written::Removal(id));
        }
        let (waiting, others) = std::mem::take(&mut self.life_cycle.deferred)
            .into_iter()
            .partition(|it| it.group == id);
        self.life_cycle.deferred = others;
        Vec::into_iter(waiting).for_each(|request| self.open(request));
    }

    /// Drops the state machine of a group that has ended, after its other jobs.
    fn release(&mut self, id: GroupId) {
        let ended = self
            .life_cycle
            .ended
            .get_mut(&id)
            .filter(|it| !it.is_released);
        let Some(ended) = ended.filter(|_| !self.compaction.is_saving(id)) else {
            return;
        };
        ended.is_released = true;
        ended.status.lock().end(State::Closed);
        let applier = Arc::clone(&ended.applier);
        self.run(Queue::Apply(id.0), move || {
            applier.replica.release();
            Some(Outcome::Machine(applier.key, MachineReport::Released))
        });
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

    pub(super) fn learn_groups(&mut self, lists: GroupLists) {
        let earlier = std::mem::replace(&mut self.life_cycle.lists, lists);
        let lists = &self.life_cycle.lists;
        let deleted: Vec<u64> = lists
            .deleted
            .difference(&earlier.deleted)
            .copied()
            .collect();
        self.published
            .groups
            .lock()
            .extend(lists.existing.difference(&earlier.existing));
        for id in deleted.into_iter().map(GroupId) {
            let was_known = self.published.groups.lock().contains(&id.0);
            self.life_cycle.removing.entry(id).or_default();
            match was_known || self.life_cycle.attempts.contains_key(&id) {
                true => self.settle(id),
                // A crash may have left snapshots behind.
                false => self.life_cycle.with_snapshots.push(id),
            }
        }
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
        self.drop_cancelled();
        for id in self.life_cycle.closing.keys().copied().collect::<Vec<_>>() {
            self.settle(id);
        }
        // A snapshot that is arriving could get its name after the removal.
        let is_arriving = |id: &GroupId| self.links.transfers().any(|it| it.group == id.0);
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
