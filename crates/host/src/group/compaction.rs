//! Which groups save their state so that the log can shrink, and whose writes wait meanwhile.
//!
//! Cleaning reports the groups that keep the oldest file in the log. Each of them removes these
//! entries, after saving its state if necessary. A group that has not done so after two election
//! timeouts counts as stuck, whatever the cause is: it may be closed, slow or broken. The log then
//! moves its entries into kept files, so that the other groups continue. The kept entries still
//! count against the room of the stuck group itself. The log waits for a large snapshot that makes
//! progress, until other groups need the room.
//!
//! A leader also retains the entries after a snapshot while another replica catches up. These are
//! kept too, but do not count against its room. `repairs` slows the writers if that replica would
//! never finish.
//!
//! `saves` runs the jobs that save states, and `room` decides which writes the log accepts. `large`
//! adapts both to large states. For services, `trials` finds faulty encodings early, and
//! `histories` keeps the entries that no snapshot may replace yet.

mod comparisons;
mod histories;
mod large;
mod repairs;
mod room;
mod saves;
#[cfg(test)]
mod tests;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use almadia::{Body, LogId, LogIndex, Message, SnapshotStatus};

use self::comparisons::Comparisons;
use self::histories::Histories;
use self::large::LargeStates;
use self::repairs::Repairs;
use self::room::RoomWaiters;
use self::saves::Saves;
use self::trials::Trials;
use super::groups::{GroupOutput, Groups, GroupsView};
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::{GroupId, NO_GROUP, NeededEntries};
use crate::machine::{SaveReason, SaveReport, TrialEncoding};
use crate::membership::Features;
use crate::membership::{ReplicaKey, Split};
use crate::settings::Settings;
use crate::situations::situation;
use crate::small::SortedMap;
use crate::snapshots::DiskSpace;
use crate::status::problem::Problem;
use crate::storage::group::PLACEHOLDER;
use crate::storage::{ReplacedSnapshots, Storage, Written};
use crate::transport::{StreamHead, Transport};
use crate::tuning::{SNAPSHOT_CHECK_TICKS, STUCK_TICKS};

/// The result of a job.
pub(crate) enum CompactionDone {
    Save(ReplicaKey, SaveReport),
    /// These snapshots have no files.
    Missing(Vec<(GroupId, LogId)>),
    /// The replaced snapshots of a placed replica were removed. The flag says whether its saves
    /// have waited for this.
    ReplacedSnapshotsRemoved(GroupId, bool),
    /// The results of trial encodings, their queue, and their time.
    Tried(Vec<TrialEncoding>, Queue, Duration),
    Space(Option<DiskSpace>),
}

/// Entries of a group that have to leave the log.
#[derive(Clone, Copy)]
struct Demand {
    /// The group has made progress when it has removed this entry.
    first_goal: LogIndex,
    since: Tick,
    kept_bytes: u64,
    /// The part of `kept_bytes` that was retained for other replicas.
    retained_bytes: u64,
    /// Whether the group does not run, and the log is too full to wait for it.
    is_urgent: bool,
}

impl Demand {
    /// Returns whether the log no longer waits for the group to remove these entries itself.
    fn is_stuck(&self, now: Tick) -> bool {
        self.is_urgent || now - self.since >= STUCK_TICKS
    }
}

pub(crate) struct Compaction {
    settings: Arc<Settings>,
    demands: SortedMap<GroupId, Demand>,
    /// The groups that retain entries for other replicas.
    retaining: BTreeSet<GroupId>,
    saves: Saves,
    room: RoomWaiters,
    repairs: Repairs,
    large: LargeStates,
    histories: Histories,
    trials: Trials,
    comparisons: Comparisons,
    pub(crate) jobs: Jobs<CompactionDone>,
}

impl Compaction {
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            demands: SortedMap::new(),
            retaining: BTreeSet::new(),
            saves: Saves::default(),
            room: RoomWaiters::default(),
            repairs: Repairs::default(),
            large: LargeStates::default(),
            histories: Histories::default(),
            trials: Trials::default(),
            comparisons: Comparisons::default(),
            jobs: Jobs::new(),
        }
    }

    /// Returns the size of the kept entries that count against the room of a group.
    fn charged_bytes(&self, id: GroupId) -> u64 {
        let demand = self.demands.get(&id);
        demand.map_or(0, |it| it.kept_bytes.saturating_sub(it.retained_bytes))
    }

    /// Returns the groups whose entries the log has to move into kept files, so that it can delete
    /// its old files. These groups have not removed their entries in time, or keep them on purpose.
    ///
    /// With `can_wait`, a group is left out while its large save is worth waiting for. Pass false
    /// if other groups need the room.
    pub(crate) fn stuck(&self, now: Tick, can_wait: bool) -> BTreeSet<GroupId> {
        let is_awaited = |id| can_wait && self.is_worth_waiting(id, now);
        let stuck = self.demands.iter().filter(|(_, it)| it.is_stuck(now));
        let moved = stuck.map(|(id, _)| id).filter(|&&id| !is_awaited(id));
        let all = moved
            .chain(&self.retaining)
            .chain(self.histories.keeping.keys());
        all.copied().collect()
    }

    /// Acts on the output of a group: requests a snapshot that a peer needs, queues a leader that
    /// is out of log space, and starts snapshot transfers.
    pub(crate) fn review(
        &mut self,
        id: GroupId,
        output: GroupOutput,
        groups: &mut Groups,
        transport: &mut Transport,
    ) {
        let has_news =
            output.wants_snapshot || output.is_out_of_room || !output.snapshots.is_empty();
        if !has_news {
            return;
        }
        let Some(group) = groups.get_mut(id) else {
            return;
        };
        if output.wants_snapshot {
            let keeps_entries = self.keeps_entries(group);
            // If no new snapshot may replace the entries, new replicas get the last one, although
            // it is older than their addition.
            group.raft.set_final_snapshot(keeps_entries);
            if !keeps_entries {
                self.request_save(group, SaveReason::Host);
            }
        }
        // A group that waits for a repair continues at a tick.
        if output.is_out_of_room && self.repairs.room_of(id) != Some(0) {
            self.room.wait(group);
        }
        for message in output.snapshots {
            self.send_snapshot(id, message, groups, transport);
        }
    }

    /// Starts the transfer for an `InstallSnapshot` message, and keeps the later entries for its
    /// receiver. A snapshot with placeholder data has no file, so its state is
    /// streamed from the state machine.
    fn send_snapshot(
        &mut self,
        id: GroupId,
        message: Message,
        groups: &mut Groups,
        transport: &mut Transport,
    ) {
        let (Some(group), Body::InstallSnapshot(snapshot)) = (groups.get_mut(id), &message.body)
        else {
            return;
        };
        group.retain_for(message.to, snapshot.last_included.index);
        self.retaining.insert(id);
        if snapshot.data != PLACEHOLDER {
            return transport.send_snapshot(group.key(), message, group.raft.last_child());
        }
        let replica = Arc::clone(&group.applier.replica);
        let capture = Box::new(move || {
            let (snapshot, content) = replica.copy()?;
            // The receiver learns up to which child group the splits may have removed data from
            // this state.
            let last_child = replica.split().map_or(NO_GROUP, Split::last_child);
            Ok((
                StreamHead {
                    snapshot,
                    last_child,
                },
                content,
            ))
        });
        let leads = group.is_leader() && group.term() == message.term;
        if leads && transport.stream_snapshot(group.key(), message, capture) {
            // The stream reads the state machine, which must stay even if the group ends.
            groups.pin(id);
            // The state must have the entry that has added the receiver.
            groups.apply_all(id);
        }
    }

    /// Runs the periodic work of compaction: checks the snapshot files, and advances the waiting
    /// writers, the saves and the trial encodings. Throttles the writers if the kept entries grow
    /// too large.
    pub(crate) fn tick(
        &mut self,
        groups: &mut Groups,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        // These checks visit all groups, so their period grows with the number of groups.
        if groups.is_time_for_all(SNAPSHOT_CHECK_TICKS) && !storage.is_hanging() {
            self.review_sizes(groups, storage);
            self.check_snapshots(groups, storage);
            self.release_snapshots(groups, transport);
        }
        // If the disk can fill soon, its free space limits the incoming snapshots.
        transport.set_scarce_bytes(storage.scarce_bytes());
        self.room.tick(groups);
        self.tick_saves(groups.now(), storage);
        self.tick_large(groups, storage, transport);
        self.tick_histories(groups);
        self.tick_trials(groups);
        let is_finalized = storage.metadata.formats.has(Features::SAFE_DEFAULTS);
        self.comparisons
            .tick(groups, self.settings.tick(), is_finalized);
        self.tick_repairs(groups, storage, transport);
        // Cleaning a log with kept files less often slows down the writers.
        storage.throttles_cleaning = !self.retaining.is_empty()
            && self.tick_retentions(groups, storage.max_bytes(), transport)
            || self.is_over_limit();
    }

    /// Looks for the snapshot files that the groups need for their next start.
    fn check_snapshots(&mut self, groups: &GroupsView, storage: &Storage) {
        let in_memory = groups.all().filter(|it| !it.has_disk);
        let mut needed: Vec<_> = in_memory
            .filter_map(|it| Some((it.id(), it.last_snapshot()?)))
            .collect();
        if !needed.is_empty() {
            let snapshots = Arc::clone(&storage.snapshots);
            self.jobs.push(TypedJob::background(move || {
                snapshots.retain_missing(&mut needed).ok()?;
                (!needed.is_empty()).then_some(CompactionDone::Missing(needed))
            }));
        }
    }

    /// Requests a save for each placed on-disk replica that has applied its snapshot file, and no
    /// longer uses it. The save lets the host delete that file, which would otherwise double the
    /// size of the replica.
    fn release_snapshots(&mut self, groups: &GroupsView, transport: &Transport) {
        let in_use: BTreeSet<u64> = transport.transfers().map(|it| it.group).collect();
        let placed = groups.all().filter(|it| it.raft.is_placed());
        for group in placed.filter(|it| it.has_disk) {
            let is_applied = group
                .last_snapshot()
                .is_some_and(|it| it.index <= group.applied);
            let is_busy = group.is_retaining() || group.is_machine_stuck();
            if is_applied && !is_busy && !in_use.contains(&group.id().0) {
                self.request_save(group, SaveReason::Log);
            }
        }
    }

    /// Reviews and paces the entries that leaders keep for followers that catch up from a snapshot.
    /// Returns whether to throttle the writers, because these entries grow so large that another
    /// snapshot may become necessary.
    fn tick_retentions(
        &mut self,
        groups: &mut Groups,
        max_bytes: u64,
        transport: &Transport,
    ) -> bool {
        let mut has_progress = false;
        let mut is_costly = false;
        let now = groups.now();
        // The waiting transfers come last.
        for transfer in transport.transfers().filter(|it| it.is_sending) {
            if let Some(group) = groups.get_mut(GroupId(transfer.group)) {
                has_progress |= group.note_transfer(&transfer, has_progress);
            }
        }
        self.retaining.retain(|&id| {
            let Some(group) = groups.get_mut(id) else {
                return false;
            };
            let kept_bytes = self.demands.get(&id).map_or(0, |it| it.kept_bytes);
            group.review_retentions(kept_bytes, max_bytes, |to| self.repairs.awaits(id, to));
            is_costly |= group.has_costly_retention(kept_bytes, max_bytes);
            let is_retaining = group.is_retaining();
            if group.pace_retentions(kept_bytes, max_bytes, &self.settings) {
                groups.touch(id);
            }
            // The time for compaction begins when a retention ends. One that ends at once must not
            // put it off: its transfer is retried.
            if is_retaining {
                if let Some(demand) = self.demands.get_mut(&id) {
                    demand.since = now;
                    demand.retained_bytes = kept_bytes;
                }
            }
            is_retaining
        });
        is_costly
    }

    /// Asks groups to compact their logs after a cleaning of the shared log. `blocking` lists the
    /// entries that prevent the removal of its oldest file, and `kept` those in kept files. A group
    /// that has not met its earlier demand keeps its waiting time, and so becomes stuck.
    pub(crate) fn cleaned(
        &mut self,
        blocking: &[NeededEntries],
        kept: &[NeededEntries],
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        let earlier = mem::take(&mut self.demands);
        let now = groups.now();
        // Votes and changes of the members never wait for room, and each restart of the host begins
        // the waiting time again. So a log above 1.75 times its limit does not wait for a group
        // that does not run.
        let is_overfull = storage.used_bytes() / 7 > storage.max_bytes() / 4;
        let mut goals = SortedMap::new();
        let all = kept.iter().map(|it| (it, it.bytes));
        for (&NeededEntries { group, last, .. }, kept_bytes) in
            all.chain(blocking.iter().map(|it| (it, 0)))
        {
            let demand = self.demands.entry(group).or_insert_with(|| {
                let start = storage.log(group).begins_after().index;
                let unmet = earlier.get(&group).filter(|it| start < it.first_goal);
                Demand {
                    first_goal: unmet.map_or(last, |it| it.first_goal),
                    since: unmet.map_or(now, |it| it.since),
                    kept_bytes: 0,
                    retained_bytes: unmet.map_or(0, |it| it.retained_bytes),
                    is_urgent: situation(
                        "a stopped group fills the log",
                        is_overfull && !groups.contains(group),
                    ),
                }
            });
            demand.kept_bytes += kept_bytes;
            let goal = goals.entry(group).or_insert(last);
            *goal = last.max(*goal);
        }
        self.review_histories(groups);
        goals.retain(|id, _| !self.histories.keeping.contains_key(id));
        for (id, goal) in goals {
            self.compact_to(id, goal, groups, storage);
        }
    }

    /// Makes a group remove its entries up to `goal`, as far as they are applied, and not
    /// retained for another replica.
    fn compact_to(
        &mut self,
        id: GroupId,
        goal: LogIndex,
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        let now = groups.now();
        let Some(group) = groups.get_mut(id) else {
            return;
        };
        let goal = goal.min(group.retained_after().unwrap_or(goal).min(group.applied));
        if goal.0 > group.raft.log_start() {
            // `false` means that the state has to be saved first. After `true`, `compacted` runs
            // when the batch is durable. An error ends the group.
            match group.raft.compact_to(&mut storage.batch, goal) {
                Ok(true) => drop(storage.report(Written::Compaction(id, None))),
                Ok(false) => self.request_staggered_save(group, now),
                failed @ Err(_) => drop(groups.check(id, failed)),
            }
        }
    }

    /// Processes the result of a job of this module. For a missing snapshot file, it wakes the
    /// group, whose tick then requests a new one.
    pub(crate) fn done(
        &mut self,
        done: CompactionDone,
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        match done {
            CompactionDone::Save(key, SaveReport::Saving(saving, took)) => {
                self.continue_save(key, (saving, took), groups.now(), storage)
            }
            CompactionDone::Save(key, SaveReport::Saved(saved)) => {
                self.saved(key, &saved, groups, storage)
            }
            CompactionDone::ReplacedSnapshotsRemoved(id, has_blocked_saves) => {
                if has_blocked_saves {
                    self.saves.blocked.remove(&id);
                }
                groups.unpin(id);
            }
            CompactionDone::Tried(results, queue, took) => {
                if queue == Queue::Save {
                    self.trials.thread_since = None;
                }
                self.tried(results, took, groups, storage)
            }
            CompactionDone::Space(space) => self.large.measured(space, groups.now()),
            CompactionDone::Missing(missing) => {
                for (id, last) in missing {
                    // The group may have replaced the missing file meanwhile.
                    let group = groups.get_mut(id);
                    if let Some(group) = group.filter(|it| it.last_snapshot() == Some(last)) {
                        storage.event_log.record(
                            LogLine::warn(
                                "the snapshot file is missing, so the host writes a new one",
                            )
                            .group(id),
                        );
                        group.saving.has_bad_snapshot = true;
                        groups.wake(id);
                    }
                }
            }
        }
    }

    /// Cleans up after a compaction is durable. If it has replaced snapshots, this cancels their
    /// transfers and deletes their files in a job.
    pub(crate) fn compacted(
        &mut self,
        (id, is_placed): (GroupId, bool),
        replaced: Option<ReplacedSnapshots>,
        groups: &mut Groups,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        groups.publish(id);
        // Cleaning looks at all groups, so it waits for the saves that follow.
        storage.note_entries_removed(!self.saves.has_waiting());
        let Some(ReplacedSnapshots {
            before,
            blocks_saves,
        }) = replaced
        else {
            return;
        };
        for (key, to) in transport.withdraw_snapshots(id, before) {
            // The Raft node then offers the new one.
            if let Some(group) = groups.touch_run(key) {
                group.raft.snapshot_sent(to, SnapshotStatus::Failed);
            }
        }
        if is_placed || blocks_saves {
            // A late job would remove the files of the next incarnation.
            groups.pin(id);
        }
        let snapshots = Arc::clone(&storage.snapshots);
        // After an error, the next snapshot removes these files.
        self.jobs.push(TypedJob::background(move || {
            drop(snapshots.remove_replaced(id, before));
            (is_placed || blocks_saves)
                .then_some(CompactionDone::ReplacedSnapshotsRemoved(id, blocks_saves))
        }));
    }

    /// Returns the problems of compaction: a full log, too many kept entries, faulty encodings, and
    /// saves that hang. A full log names at most 16 of the groups that have to remove entries.
    pub(crate) fn problems(&self, now: Tick) -> impl Iterator<Item = Problem> {
        let groups = || self.demands.keys().take(16).map(|it| it.0).collect();
        let is_full = self.room.is_lacking(now);
        let full = is_full.then(|| Problem::LogFull {
            groups: groups(),
            group_names: BTreeMap::new(),
        });
        let hanging = self.saves.hanging(now);
        full.into_iter()
            .chain(self.problem_of_histories())
            .chain(self.trials.problems())
            .chain(hanging.map(|id| Problem::MachineHanging {
                group: id.0,
                group_name: None,
            }))
    }

    /// Asserts that each request to save waits in the queue, and that the log keeps what leaders
    /// retain.
    pub(crate) fn check_invariants(&self, groups: &Groups) {
        self.saves.check_invariants(groups);
        for group in groups.all().filter(|it| it.is_retaining()) {
            let is_kept = self.retaining.contains(&group.id());
            assert!(is_kept, "a group retains entries in the shared log");
        }
    }
}
