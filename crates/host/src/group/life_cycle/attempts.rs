//! The attempts to open groups.
//!
//! An attempt asks the first group for the first voters, unless the log has them, and then restores
//! the state in a job.
//!
//! The first voters are the initial configuration of a group. A start number distinguishes the runs
//! of a group on this host. Each job has a weight, and a limit on the sum bounds the openings that
//! run at once.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use almadia::ConfState;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, Sender};

use super::{LifeCycle, LifeDone, LifeEvent};
use crate::clock::Tick;
use crate::error::OpenError;
use crate::group::groups::{Groups, GroupsView};
use crate::group::opener::{OpenResult, Opener};
use crate::jobs::{Queue, TypedJob, reply};
use crate::log::GroupId;
use crate::machine::{
    AnyReplica, GroupFile, Opening, Origin, Owner, StateSource, Waiter, first_voters,
};
use crate::membership::{FIRST_GROUP, HostId, Members, Plan, ReplicaKey};
use crate::settings::Divergence;
use crate::small::{IdSet, SortedMap};
use crate::status::State;
use crate::status::published::GroupStatus;
use crate::storage::{Random, Storage, Written, has_state, read_first_voters, write_first_voters};
use crate::tuning::{HANGING_TICKS, HEAVY_OPENING, MAX_HANGING_CALLS};

/// The key, the status and the room for writes of a group that was opened.
pub(crate) type Opened = (ReplicaKey, Arc<Mutex<GroupStatus>>, Arc<Semaphore>);

type OpenCaller = Sender<Result<Opened, OpenError>>;

pub(crate) struct OpenRequest {
    pub(crate) group: GroupId,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) beginning: StateSource,
    pub(crate) caller: Sender<Result<Opened, OpenError>>,
}

/// A group that is being opened.
struct OpenAttempt {
    replica: Arc<dyn AnyReplica>,
    /// `None` as soon as a job has it, or the caller has given up.
    beginning: Option<StateSource>,
    caller: OpenCaller,
    start: u32,
    voters: Bytes,
}

/// An attempt that a job has.
struct OpenJob {
    /// Zero if the attempt hangs, and has made room for others.
    weight: usize,
    /// The tick at which the job was last seen to read or write a state. `None` before the first
    /// tick.
    progressed: Option<Tick>,
}

/// An opening that ends with an error.
type RefusedOpening = (GroupId, Arc<dyn AnyReplica>, OpenCaller, OpenError);

pub(super) struct Attempts {
    all: SortedMap<GroupId, OpenAttempt>,
    /// The attempts that wait for a job, those in jobs, and their summed weight.
    ready: VecDeque<GroupId>,
    work: SortedMap<GroupId, OpenJob>,
    weight: usize,
    /// Requests that wait for the first group, until their group is closed, or until a cancelled
    /// attempt has ended.
    deferred: SortedMap<GroupId, Vec<OpenRequest>>,
    /// Whether the first group was opened.
    has_begun: bool,
    /// The number of refused openings whose state machines jobs are dropping, and the callers of
    /// `close` that wait for this.
    refusing: SortedMap<GroupId, (usize, Vec<Waiter>)>,
    /// The groups that were open in this process. A recovery can bring a deleted one back.
    used: IdSet,
    /// The members with which the last group was opened. Most groups have the same ones.
    first_members: Arc<Members>,
    group_file: Arc<GroupFile>,
}

impl Attempts {
    pub(super) fn new(storage: &Storage, listed_groups: usize) -> Self {
        Self {
            all: SortedMap::new(),
            ready: VecDeque::new(),
            work: SortedMap::new(),
            weight: 0,
            deferred: SortedMap::new(),
            has_begun: false,
            refusing: SortedMap::new(),
            used: IdSet::default(),
            first_members: Arc::default(),
            group_file: Arc::new(GroupFile::new(
                storage.snapshots.files().clone(),
                listed_groups,
            )),
        }
    }

    pub(super) fn contains(&self, id: GroupId) -> bool {
        self.all.contains_key(&id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.all.keys().copied()
    }

    pub(super) fn has_job(&self, id: GroupId) -> bool {
        self.work.contains_key(&id)
    }

    /// Returns the number of ticks for which the job of an attempt has shown no progress.
    pub(super) fn stalled_ticks(&self, id: GroupId, now: Tick) -> u64 {
        let progressed = self.work.get(&id).and_then(|it| it.progressed);
        progressed.map_or(0, |it| now - it)
    }

    /// Returns the groups whose job has shown no progress for more than `HANGING_TICKS`.
    pub(super) fn hanging(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let ids = self.work.keys().copied();
        ids.filter(move |&it| self.stalled_ticks(it, now) > HANGING_TICKS)
    }

    /// Records that the job of an attempt has made progress. The next `tick` fills in the time.
    pub(super) fn note_progress(&mut self, id: GroupId) {
        self.work.entry(id).and_modify(|it| it.progressed = None);
    }

    /// Lets other attempts take the place of those that hang. A hanging job keeps running, but its
    /// weight no longer counts. This applies to at most `MAX_HANGING_CALLS` jobs at a time.
    pub(super) fn tick(&mut self, now: Tick) {
        let mut count = self.work.values().filter(|it| it.weight == 0).count();
        for work in self.work.values_mut() {
            let hangs = now - *work.progressed.get_or_insert(now) > HANGING_TICKS;
            if hangs && work.weight > 0 && count < MAX_HANGING_CALLS {
                self.weight -= mem::take(&mut work.weight);
                count += 1;
            }
        }
    }

    /// Returns whether an attempt, or a refused opening, still has a state machine of this group.
    pub(super) fn is_using(&self, id: GroupId) -> bool {
        self.contains(id) || self.refusing.contains_key(&id)
    }

    /// Returns the state machines of all attempts and deferred requests.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &Arc<dyn AnyReplica>> {
        let deferred = self.deferred.values().flatten().map(|it| &it.replica);
        self.all.values().map(|it| &it.replica).chain(deferred)
    }

    /// Answers a call of `close`, but only after the state machines of refused openings of this
    /// group are dropped.
    pub(super) fn answer_closer(&mut self, id: GroupId, caller: Waiter) {
        match self.refusing.get_mut(&id) {
            Some((_, callers)) => callers.push(caller),
            None => reply(caller, Ok(())),
        }
    }

    /// Records that the state machine of a refused opening was dropped. After the last one, answers
    /// the waiting calls of `close`.
    pub(super) fn refused(&mut self, id: GroupId) {
        if let Some((unfinished, closers)) = self.refusing.get_mut(&id) {
            *unfinished -= 1;
            if *unfinished == 0 {
                closers.drain(..).for_each(|it| reply(it, Ok(())));
                self.refusing.remove(&id);
            }
        }
    }
}

impl OpenAttempt {
    /// Cancels this attempt to open a group, and returns the refusal for its caller. Returns `None`
    /// if a job is already opening the group, or if the attempt was cancelled before. The attempt
    /// itself stays registered until its pending requests are answered.
    fn cancel(&mut self, id: GroupId) -> Option<RefusedOpening> {
        self.beginning.take()?;
        let caller = mem::replace(&mut self.caller, oneshot::channel().0);
        let replica = Arc::clone(&self.replica);
        Some((id, replica, caller, OpenError::GroupClosed(id.0)))
    }
}

impl OpenRequest {
    /// Turns a deferred request into a refusal, for `LifeCycle::refuse`.
    fn cancel(self) -> RefusedOpening {
        let id = self.group;
        (id, self.replica, self.caller, OpenError::GroupClosed(id.0))
    }
}

impl LifeCycle {
    pub(crate) fn group_file(&self) -> Arc<GroupFile> {
        Arc::clone(&self.attempts.group_file)
    }

    /// Collects everything that a job needs to open a group.
    fn opener(
        &self,
        key: ReplicaKey,
        replica: Arc<dyn AnyReplica>,
        (beginning, voters, members): (StateSource, ConfState, Arc<Members>),
        storage: &Storage,
        random: &mut Random,
    ) -> Opener {
        let cluster = storage.cluster();
        let group = key.group;

        // The comparison of replicas grows with the square of their number, and the catalog has one
        // on each host.
        let is_catalog = matches!(beginning, StateSource::Catalog);
        let opening = Opening {
            beginning,
            voters,
            members,
            owner: Owner { cluster, group },
            former_clusters: storage.metadata.former_clusters.clone(),
            origin: Origin {
                replica: storage.me().0,
                start: key.start,
            },
            log: storage.log(key.group),
            snapshots: Arc::clone(&storage.snapshots),
            writer: Arc::clone(&storage.writer),
            group_file: Arc::clone(&self.attempts.group_file),
            is_disk_full: storage.is_disk_full(),
            build: self.settings.build,
            divergence: is_catalog
                .then_some(Divergence::Ignore)
                .or(self.settings.divergence),
        };
        Opener {
            key,
            replica,
            opening,
            seed: random.id(),
        }
    }

    /// Prepares the opening of the first group. `plan` lists the founding members of the cluster,
    /// which are its first voters.
    fn first_opener(&self, plan: &Plan, storage: &Storage, random: &mut Random) -> Opener {
        let group = FIRST_GROUP;
        let start = storage.start();
        let members = Members::new(plan);
        let key = ReplicaKey { group, start };
        let first = (StateSource::Empty, plan.conf_state(), Arc::new(members));
        self.opener(key, Arc::clone(&self.first_replica), first, storage, random)
    }

    /// Opens the first group without a job, so that the caller receives its errors.
    pub(crate) fn open_first_now(
        &mut self,
        plan: &Plan,
        groups: &mut Groups,
        storage: &mut Storage,
        random: &mut Random,
    ) -> Result<(), OpenError> {
        let opened = self
            .first_opener(plan, storage, random)
            .open(&self.settings, GroupStatus::new(groups.instant))?;
        self.first_opened(Ok(opened), groups, storage);
        Ok(())
    }

    /// Opens the first group in a job. Its result arrives in `first_opened`.
    pub(crate) fn open_first(
        &mut self,
        plan: &Plan,
        now: Instant,
        storage: &Storage,
        random: &mut Random,
    ) {
        let opener = self.first_opener(plan, storage, random);
        self.run_openers(Queue::Background, vec![opener], now);
    }

    /// Starts the first group with the result of its opening. After an error, the whole host stops,
    /// because all groups depend on this one.
    pub(super) fn first_opened(
        &mut self,
        opened: OpenResult,
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        let summary = match opened {
            Ok((mut group, mut summary)) => {
                group.status = Arc::clone(&self.published.first);
                groups.insert(group, &mut summary, storage);
                Some(summary)
            }
            Err(error) => {
                self.fail_all(&State::Failed(error.to_string()), groups);
                None
            }
        };
        self.events.push_back(LifeEvent::FirstOpened(summary));
    }

    /// Continues with the requests that have waited for the first group.
    pub(crate) fn begin(&mut self) {
        self.attempts.has_begun = true;
        self.due.extend(self.attempts.deferred.keys());
    }

    /// Queues one job that opens these groups one after another, and reports each result as soon as
    /// it has it.
    fn run_openers(&mut self, queue: Queue, openers: Vec<Opener>, now: Instant) {
        let settings = Arc::clone(&self.settings);
        let status = self.published.first.lock().of_new_group(now);
        self.jobs.push(TypedJob::new(queue, move |worker| {
            for opener in openers {
                let key = opener.key;
                let opened = opener.open(&settings, status.clone());
                (worker.report)(LifeDone::Opened(key, opened));
            }
        }));
    }

    /// Begins to open a group, or refuses the request. The request is deferred until the first
    /// group is open, and while this group is closing or a cancelled attempt is ending.
    pub(crate) fn open(
        &mut self,
        request: OpenRequest,
        groups: &GroupsView,
        storage: &mut Storage,
    ) {
        let id = request.group;
        let beginning = &request.beginning;
        let attempt = self.attempts.all.get(&id);
        let is_cancelled = attempt.is_some_and(|it| it.caller.is_closed());
        let is_of_catalog = matches!(beginning, StateSource::Catalog | StateSource::Placed(_));
        let error = if id < FIRST_GROUP {
            OpenError::GroupId
        } else if self.failure.is_some() {
            OpenError::Stopped
        } else if self.is_deleted(id) {
            OpenError::GroupDeleted(id.0)
        } else if self.belongs_to_catalog(id) && !is_of_catalog {
            OpenError::GroupPlaced(id.0)
        } else if !self.attempts.has_begun || is_cancelled || self.closing.contains_key(&id) {
            return self.attempts.deferred.entry(id).or_default().push(request);
        } else if id == FIRST_GROUP
            || groups.contains(id)
            || attempt.is_some()
            || self.has_ended(id)
        {
            OpenError::GroupInUse(id.0)
        } else if matches!(beginning, StateSource::Backup(_)) && storage.has_entries(id) {
            OpenError::GroupExists(id.0)
        } else {
            return self.begin_attempt(request, groups, storage);
        };
        self.refuse(vec![(id, request.replica, request.caller, error)]);
    }

    /// Passes the deferred requests for a group to `open` again, which may defer them once more.
    pub(super) fn open_deferred(
        &mut self,
        id: GroupId,
        groups: &GroupsView,
        storage: &mut Storage,
    ) {
        for request in self.attempts.deferred.remove(&id).into_iter().flatten() {
            self.open(request, groups, storage);
        }
    }

    /// Drops state machines, and then answers. A caller may open its data again as soon as it has
    /// the error.
    fn refuse(&mut self, refusals: Vec<RefusedOpening>) {
        if refusals.is_empty() {
            return;
        }
        for (id, ..) in &refusals {
            let (unfinished, _) = self.attempts.refusing.entry(*id).or_default();
            *unfinished += 1;
        }
        self.jobs.push(TypedJob::background(move || {
            let ids = refusals.into_iter().map(|(id, replica, caller, error)| {
                replica.release();
                reply(caller, Err(error));
                id
            });
            Some(LifeDone::Refused(ids.collect()))
        }));
    }

    /// Drops the state machines whose callers have given up. Without a leader, their requests could
    /// wait for a long time.
    pub(super) fn drop_cancelled(&mut self, now: Tick) {
        let Attempts { all, deferred, .. } = &mut self.attempts;
        // The search runs at each tick, or less often if there are very many attempts.
        if !self.settings.limits.is_time_for(all.len(), 1, now) {
            return;
        }
        let mut refusals = Vec::new();
        deferred.retain(|_, requests| {
            let (given_up, others): (Vec<_>, _) =
                requests.drain(..).partition(|it| it.caller.is_closed());
            refusals.extend(given_up.into_iter().map(OpenRequest::cancel));
            *requests = others;
            !requests.is_empty()
        });
        let given_up = all.iter_mut().filter(|(_, it)| it.caller.is_closed());
        refusals.extend(given_up.filter_map(|(&id, it)| it.cancel(id)));
        self.refuse(refusals);
    }

    /// Refuses the calls that wait to open a group, which can take until the cluster has a leader.
    pub(super) fn cancel_openings(&mut self, id: GroupId) {
        let requests = self.attempts.deferred.remove(&id).into_iter().flatten();
        let attempt = self.attempts.all.get_mut(&id).and_then(|it| it.cancel(id));
        self.refuse(requests.map(OpenRequest::cancel).chain(attempt).collect());
    }

    /// Registers an accepted request to open a group. If the group was open before in this process,
    /// a new start number is persisted first.
    fn begin_attempt(&mut self, request: OpenRequest, groups: &GroupsView, storage: &mut Storage) {
        let id = request.group;
        let attempt = OpenAttempt {
            replica: request.replica,
            beginning: Some(request.beginning),
            caller: request.caller,
            start: 0,
            voters: Bytes::new(),
        };
        self.attempts.all.insert(id, attempt);
        let was_open = self.attempts.used.contains(id);
        planted!(NumbersReused => let was_open = false);
        if !was_open {
            return self.find_voters(id, storage.start(), groups, storage);
        }
        // The new run counts its writes and reads from zero. Without a new start, they would get
        // the results of the old ones. This write also ends only after all writes of the old run.
        // When the new number is durable, the engine calls `find_voters` with it.
        storage.count_reopening(id);
    }

    /// Continues to open a group as soon as its start number is durable. Takes the initial voters
    /// from the log, or else asks the first group for them. A placed replica already has them.
    pub(crate) fn find_voters(
        &mut self,
        id: GroupId,
        start: u32,
        groups: &GroupsView,
        storage: &Storage,
    ) {
        let Some(attempt) = self.attempts.all.get_mut(&id) else {
            return;
        };
        attempt.start = start;
        let voters = match attempt.beginning {
            Some(StateSource::Placed(_)) => return self.attempts.ready.push_back(id),
            // A backup may be restored only if the current members allow it, and the request makes
            // sure that they are current.
            Some(StateSource::Backup(_)) => None,
            Some(StateSource::Empty | StateSource::Derived(_) | StateSource::Catalog) | None => {
                read_first_voters(&storage.log(id))
            }
        };
        match voters {
            Some(_) => self.created(id, voters, groups),
            None => self.events.push_back(LifeEvent::NeedsVoters(id)),
        }
    }

    /// Queues the job that opens a group with these encoded initial voters, or refuses the opening.
    ///
    /// `voters` is `None` if the first group has stopped. It is empty if the group was deleted or
    /// belongs to the catalog. A restore from a backup is also refused unless this host is the only
    /// member.
    pub(crate) fn created(&mut self, id: GroupId, voters: Option<Bytes>, groups: &GroupsView) {
        let is_placed = self.belongs_to_catalog(id);
        let Some(attempt) = self.attempts.all.get_mut(&id) else {
            return;
        };
        let is_backup = matches!(attempt.beginning, Some(StateSource::Backup(_)));
        let is_alone = |voters: &Bytes| {
            let me = self.published.hosts.lock().replica;
            let mut voters = first_voters(voters).voters.into_iter();
            groups.member_ids().iter().all(|&it| it == me)
                && voters.all(|it| HostId::of_member(it) == me)
        };
        let error = match voters {
            _ if attempt.caller.is_closed() => OpenError::Stopped,
            None => OpenError::Stopped,
            Some(voters) if voters.is_empty() && is_placed => OpenError::GroupPlaced(id.0),
            Some(voters) if voters.is_empty() => OpenError::GroupDeleted(id.0),
            Some(voters) if is_backup && !is_alone(&voters) => OpenError::NotAlone,
            Some(voters) => {
                attempt.voters = voters;
                return self.attempts.ready.push_back(id);
            }
        };
        self.end_attempt(id, error);
    }

    /// Refuses an attempt with `error`, and marks the group as due so that waiting calls to close
    /// or open it continue.
    fn end_attempt(&mut self, id: GroupId, error: OpenError) {
        if let Some(attempt) = self.attempts.all.remove(&id) {
            self.refuse(vec![(id, attempt.replica, attempt.caller, error)]);
        }
        self.due.insert(id);
    }

    /// Starts jobs for the attempts that are ready, up to a limit on their total weight. Groups
    /// without a stored state are cheap to open, and share one job unless they are placed.
    pub(crate) fn start_openings(&mut self, now: Instant, storage: &Storage, random: &mut Random) {
        let mut light = Vec::new();
        while self.attempts.weight < self.settings.limits.openings && !self.is_suspended {
            let attempts = &mut self.attempts;
            let Some(group) = attempts.ready.pop_front() else {
                break;
            };
            let Some(attempt) = attempts.all.get_mut(&group) else {
                continue;
            };
            let Some(beginning) = attempt.beginning.take() else {
                self.end_attempt(group, OpenError::Stopped);
                continue;
            };
            let replica = Arc::clone(&attempt.replica);
            let start = attempt.start;
            let is_light =
                beginning.is_empty() && !replica.has_disk() && !has_state(&storage.log(group));
            let weight = if is_light { 1 } else { HEAVY_OPENING };
            let progressed = None;
            attempts.work.insert(group, OpenJob { weight, progressed });
            attempts.weight += weight;
            let is_placed = beginning.placed().is_some();
            let voters = first_voters(&attempt.voters);
            let members = Members::of_group(&voters);
            if *attempts.first_members != members {
                attempts.first_members = Arc::new(members);
            }
            let first = (beginning, voters, Arc::clone(&attempts.first_members));
            let opener = self.opener(ReplicaKey { group, start }, replica, first, storage, random);
            if !is_light {
                self.run_openers(Queue::Background, vec![opener], now);
            } else if is_placed {
                // The function of its kind can hang.
                self.run_openers(Queue::Apply(group.0), vec![opener], now);
            } else {
                light.push(opener);
            }
        }
        if !light.is_empty() {
            self.run_openers(Queue::Background, light, now);
        }
    }

    /// Starts a group that a job has opened, and sends its handle to the caller. Refuses the
    /// opening after an error, or if the group was deleted or the host has failed meanwhile.
    pub(super) fn opened(
        &mut self,
        key: ReplicaKey,
        opened: OpenResult,
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        let id = key.group;
        self.attempts.weight -= self.attempts.work.remove(&id).map_or(0, |it| it.weight);
        let (mut group, mut summary) = match opened {
            _ if self.is_deleted(id) => return self.end_attempt(id, OpenError::GroupDeleted(id.0)),
            _ if self.failure.is_some() => return self.end_attempt(id, OpenError::Stopped),
            Ok(opened) => opened,
            Err(error) => return self.end_attempt(id, error),
        };
        let Some(OpenAttempt { caller, voters, .. }) = self.attempts.all.remove(&id) else {
            return;
        };
        if !group.raft.is_placed() {
            if read_first_voters(&storage.log(id)).is_none() {
                write_first_voters(storage.report(Written::Nothing), id, &voters);
            }
            self.list(id);
        }
        // A call of `close` has arrived during the job, so the replica must not keep a leadership.
        if self.closing.contains_key(&id) {
            group.raft.leave();
        }
        let room = Arc::clone(&group.applier.callers.room);
        let handle = (key, Arc::clone(&group.status), room);
        groups.insert(group, &mut summary, storage);
        self.attempts.used.insert(id);
        if caller.send(Ok(handle)).is_err() {
            // No handle exists, and the next call must be able to open the group.
            self.close_at_once(id, groups);
        }
        self.due.insert(id);
    }
}
