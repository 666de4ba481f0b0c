//! Which groups save their state so that the log can shrink, and whose writes wait meanwhile.
//!
//! Cleaning reports the groups that keep the oldest file in the log. Each of them removes these entries, after saving its state if
//! necessary. A group that has not done so after two election timeouts counts as stuck, whatever the cause is: it may be closed,
//! slow or broken. The log then moves its entries into kept files, so that the other groups continue. The kept entries still count
//! against the room of the stuck group itself. The log waits for a large snapshot that makes progress, until other groups need the room.
//!
//! A large snapshot would take the whole disk, and the writes of the log would wait behind it. So it pauses after each fsync, as long as
//! the log is in use and has room.
//!
//! A leader also holds the entries after a snapshot while another replica catches up. These are kept too, but do not count against
//! its room.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use almadia::{LogId, LogIndex, NodeId, SnapshotStatus};
use metrics::counter;

use super::event::Outcome;
use super::tuning::ELECTION_TICKS;
use super::{Engine, job};
use crate::api::problem::{Operation, Problem};
use crate::group::running::{HANGING_TICKS, RunningGroup};
use crate::jobs::Queue;
use crate::machine::applier::{Applier, Purpose, Saved};
use crate::machine::saving::Saving;
use crate::membership::features::Features;
use crate::membership::key::ReplicaKey;
use crate::storage::Written;
use crate::storage::log::{GroupId, Need};

/// A group counts as stuck if it keeps the same entries for this number of ticks.
const STUCK_TICKS: u64 = 2 * ELECTION_TICKS;
/// One state is saved at a time. Saves that take longer than [`STUCK_TICKS`] do not count, up to this total number.
const MAX_SAVES: usize = 4;
/// Saves that hang do not count at all, up to this total number. Each of them occupies a thread.
const MAX_HANGING_SAVES: usize = 64;
/// A pause takes this many times as long as the work since the last one.
const PAUSE_FACTOR: f64 = 3.0;
/// A slow state machine does not occupy the disk, so longer pauses would not help.
const MAX_PAUSE_TICKS: u32 = 2;
/// The number of ticks between two checks that the snapshot files still exist.
const CHECK_TICKS: u64 = 5 * ELECTION_TICKS;

/// The room that a probe leaves for each group, in bytes: for its votes, and for its values at the beginning of each new file.
const GROUP_BYTES: u64 = 512;

/// Entries of a group that have to leave the log.
#[derive(Clone, Copy)]
struct Demand {
    /// The group has made progress when it has removed this entry.
    first_goal: LogIndex,
    since: u64,
    kept_bytes: u64,
    /// The part of `kept_bytes` that was held for other replicas.
    retained_bytes: u64,
}

struct Save {
    applier: Arc<Applier>,
    purpose: Purpose,
    since: u64,
    /// The tick at which the last step has ended.
    progressed: u64,
    /// The number of fsyncs of the file, and the time of the steps since the last one.
    syncs: u64,
    work: Duration,
}

impl Save {
    const fn is_hanging(&self, now: u64) -> bool {
        now - self.progressed > HANGING_TICKS
    }
}

#[derive(Default)]
pub(super) struct Compaction {
    demands: BTreeMap<GroupId, Demand>,
    /// The groups that hold entries for other replicas.
    held: BTreeSet<GroupId>,
    /// Whether the log may use kept files. With them, a host cannot go back to the first release.
    may_keep: bool,
    /// The groups whose state has to be saved, in the order of their requests.
    order: VecDeque<GroupId>,
    wanted: BTreeMap<GroupId, Purpose>,
    saves: BTreeMap<GroupId, Save>,
    /// The groups whose writes wait for room in the log, in the order in which they get it.
    queued: VecDeque<GroupId>,
    /// The groups that may append one write without room. See [`Engine::may_probe`].
    pub(super) probes: BTreeSet<GroupId>,
    /// The ticks at which writes began to wait for room, and at which they last had to.
    waits: Option<(u64, u64)>,
}

impl Compaction {
    /// Requests that a group saves its state, unless it pauses after a failure.
    pub(super) fn want(&mut self, hosted: &RunningGroup, purpose: Purpose) {
        let id = hosted.key().group;
        let is_running = self.saves.get(&id).is_some_and(|it| it.purpose >= purpose);
        if hosted.may_save() && !is_running {
            let wanted = self.wanted.entry(id).or_insert_with(|| {
                self.order.push_back(id);
                purpose
            });
            *wanted = purpose.max(*wanted);
        }
    }

    pub(super) fn hold(&mut self, hosted: &mut RunningGroup, to: NodeId, after: LogIndex) {
        if self.may_keep {
            hosted.retain_for(to, after);
            self.held.insert(hosted.key().group);
        }
    }

    /// Adds a leader whose writes wait for room to the queue.
    pub(super) fn queue(&mut self, hosted: &mut RunningGroup) {
        if !std::mem::replace(&mut hosted.is_queued, true) {
            self.queued.push_back(hosted.key().group);
        }
    }

    pub(super) fn is_saving(&self, id: GroupId) -> bool {
        self.saves.contains_key(&id)
    }

    /// Returns the size of the kept entries that count against the room of a group.
    fn charged_bytes(&self, id: GroupId) -> u64 {
        self.demands
            .get(&id)
            .map_or(0, |it| it.kept_bytes.saturating_sub(it.retained_bytes))
    }

    /// Returns whether a group writes a large snapshot that makes progress. Moving its entries instead would delay all writers.
    fn is_worth_waiting(&self, id: GroupId, now: u64) -> bool {
        self.saves
            .get(&id)
            .is_some_and(|it| it.syncs > 0 && now - it.progressed < STUCK_TICKS)
    }

    /// Returns the groups whose entries the log has to move into kept files. `can_wait` is false if other groups need the room.
    pub(super) fn stuck(&self, now: u64, can_wait: bool) -> BTreeSet<GroupId> {
        let is_awaited = |&id| can_wait && self.is_worth_waiting(id, now);
        let stuck = self
            .demands
            .iter()
            .filter(|(id, it)| now - it.since >= STUCK_TICKS && !is_awaited(*id));
        let all = stuck.map(|(id, _)| id).chain(&self.held);
        all.copied().filter(|_| self.may_keep).collect()
    }

    fn note_wait(&mut self, now: u64) {
        self.waits = Some((self.waits.map_or(now, |it| it.0), now));
    }

    pub(super) fn is_hanging(&self, id: GroupId, now: u64) -> bool {
        self.saves.get(&id).is_some_and(|it| it.is_hanging(now))
    }

    pub(super) fn problems(&self, now: u64) -> impl Iterator<Item = Problem> {
        let groups = || self.demands.keys().take(16).map(|it| it.0).collect();
        let full = self
            .waits
            .filter(|it| now - it.0 > ELECTION_TICKS)
            .map(|_| Problem::LogFull { groups: groups() });
        let hanging = self.saves.iter().filter(move |it| it.1.is_hanging(now));
        full.into_iter()
            .chain(hanging.map(|(id, _)| Problem::MachineHanging { group: id.0 }))
    }
}

impl Engine {
    /// Returns the number of bytes that the log still accepts for the writes of this group.
    pub(super) fn room_of(&self, id: GroupId) -> u64 {
        let stuck = self
            .compaction
            .demands
            .get(&id)
            .filter(|it| self.ticks - it.since >= STUCK_TICKS);
        self.storage
            .room()
            .saturating_sub(stuck.map_or(0, |_| self.compaction.charged_bytes(id)))
    }

    /// Returns whether a leader may append one write although it has no room. Each failed attempt to save its state allows one,
    /// until its entries are close to twice the limit. A command can remove the cause of the failure, for example by deleting data.
    pub(super) fn may_probe(&self, id: GroupId) -> bool {
        self.compaction.probes.contains(&id)
            && self.storage.used_bytes()
                + self.compaction.charged_bytes(id)
                + self.groups.len() as u64 * GROUP_BYTES
                < self.storage.state.max_bytes.saturating_mul(15) / 8
    }

    /// Decides whether a follower takes entries with users' writes from its leader.
    pub(super) fn accept_entries(&mut self, id: GroupId, bytes: u64) -> bool {
        let Some(group) = self.groups.get(&id).map(|it| &it.group) else {
            return false;
        };
        // A group that has only uncommitted entries needs further ones to commit them. Its leader limits their size.
        let room = match group.node().commit_index().0 > group.log_start() {
            true => self.room_of(id),
            false => self.storage.room(),
        };
        match room {
            0 => self.compaction.note_wait(self.ticks),
            _ => self.storage.accept(bytes),
        }
        room > 0
    }

    /// Removes and returns the next group whose writes have waited for room, if the log has room again.
    pub(super) fn next_with_room(&mut self) -> Option<GroupId> {
        if self.compaction.queued.is_empty() {
            return None;
        }
        let position = (self.storage.room() > 0).then(|| {
            self.compaction
                .queued
                .iter()
                .position(|&id| self.room_of(id) > 0)
        });
        let Some(id) = position
            .flatten()
            .and_then(|at| self.compaction.queued.remove(at))
        else {
            self.compaction.note_wait(self.ticks);
            return None;
        };
        if let Some(hosted) = self.groups.get_mut(&id) {
            hosted.is_queued = false;
        }
        Some(id)
    }

    /// Looks for the snapshot files that the groups need for their next start.
    fn check_snapshots(&mut self) {
        let in_memory = self
            .groups
            .values()
            .filter(|it| !it.applier.replica.has_disk());
        let mut needed: Vec<_> = in_memory
            .filter_map(|it| Some((it.key().group, it.last_snapshot()?)))
            .collect();
        if !needed.is_empty() {
            let snapshots = self.snapshots.clone();
            self.run(Queue::Background, move || {
                snapshots.retain_missing(&mut needed).ok()?;
                (!needed.is_empty()).then_some(Outcome::Missing(needed))
            });
        }
    }

    /// Lets placed replicas on a disk make their data durable after a transfer. Its file would otherwise double their size.
    fn release_snapshots(&mut self) {
        if !self.placement.is_enabled {
            return;
        }
        let in_use: BTreeSet<u64> = self.transport.transfers().map(|it| it.group).collect();
        for (id, hosted) in self
            .groups
            .iter()
            .filter(|it| it.1.group.is_placed() && it.1.applier.replica.has_disk())
        {
            let is_applied = hosted
                .last_snapshot()
                .is_some_and(|it| it.index <= hosted.applied);
            if is_applied
                && !hosted.is_retaining()
                && !hosted.is_machine_stuck()
                && !in_use.contains(&id.0)
            {
                self.compaction.want(hosted, Purpose::Log);
            }
        }
    }

    /// Makes groups write their snapshot again, unless they have replaced the missing file meanwhile.
    pub(super) fn snapshots_missing(&mut self, missing: Vec<(GroupId, LogId)>) {
        for (id, last) in missing {
            if let Some(hosted) = self
                .groups
                .get_mut(&id)
                .filter(|it| it.last_snapshot() == Some(last))
            {
                tracing::warn!(group = %id, "the snapshot file is missing, so the host writes a new one");
                hosted.has_bad_snapshot = true;
                self.timetable.wake(id, hosted);
            }
        }
    }

    /// This is never taken back. Otherwise a new member with unknown features, or a failure of the first group, would lift the limit.
    pub(super) fn allow_kept_files(&mut self) {
        self.compaction.may_keep |= self.all_members_have(Features::KEPT_FILES);
        if self.compaction.may_keep {
            self.group_file
                .allow_above(self.settings.limits.listed_groups);
        }
    }

    pub(super) fn tick_compaction(&mut self) {
        if self.is_time_for_all(CHECK_TICKS) && !self.storage.is_hanging() {
            self.check_snapshots();
            self.release_snapshots();
        }
        self.allow_kept_files();
        let Compaction { waits, queued, .. } = &mut self.compaction;
        waits.take_if(|it| self.ticks - it.1 > ELECTION_TICKS / 2);
        queued.retain(|id| {
            let hosted = self.groups.get_mut(id);
            hosted.is_some_and(|hosted| {
                hosted.is_queued &= hosted.is_leader() && hosted.group.has_writes();
                hosted.is_queued
            })
        });
        self.storage.brakes = false;
        if !self.compaction.held.is_empty() {
            self.tick_holds();
        }
    }

    fn tick_holds(&mut self) {
        let mut has_progress = false;
        // The waiting transfers come last.
        for transfer in self.transport.transfers().filter(|it| it.is_sending) {
            if let Some(hosted) = self.groups.get_mut(&GroupId(transfer.group)) {
                has_progress |= hosted.note_transfer(&transfer, has_progress);
            }
        }
        let Compaction { demands, held, .. } = &mut self.compaction;
        let max_bytes = self.storage.state.max_bytes;
        held.retain(|id| {
            let Some(hosted) = self.groups.get_mut(id) else {
                return false;
            };
            let kept_bytes = demands.get(id).map_or(0, |it| it.kept_bytes);
            hosted.review_retentions(kept_bytes, max_bytes);
            self.storage.brakes |= hosted.has_costly_retention(kept_bytes, max_bytes);
            if hosted.pace_retentions(kept_bytes, max_bytes, &self.settings) {
                self.touched.insert(*id);
            }
            if let Some(demand) = demands.get_mut(id) {
                // The time for compaction begins when the hold ends.
                demand.since = self.ticks;
                if hosted.is_retaining() {
                    demand.retained_bytes = kept_bytes;
                }
            }
            hosted.is_retaining()
        });
    }

    /// Asks the groups to remove the entries that keep the oldest log file, or that are in kept files.
    pub(super) fn cleaned(&mut self, blocking: &[Need], kept: &[Need]) {
        let earlier = std::mem::take(&mut self.compaction.demands);
        let mut goals = BTreeMap::new();
        let all = kept
            .iter()
            .map(|it| (it, it.bytes))
            .chain(blocking.iter().map(|it| (it, 0)));
        for (&Need { group, last, .. }, kept_bytes) in all {
            let demand = self.compaction.demands.entry(group).or_insert_with(|| {
                let start = self.log.other(group).begins_after().index;
                let unmet = earlier.get(&group).filter(|it| start < it.first_goal);
                let new = Demand {
                    first_goal: last,
                    since: self.ticks,
                    kept_bytes: 0,
                    retained_bytes: 0,
                };
                unmet.map_or(new, |&it| Demand {
                    kept_bytes: 0,
                    ..it
                })
            });
            demand.kept_bytes += kept_bytes;
            let goal = goals.entry(group).or_insert(last);
            *goal = last.max(*goal);
        }
        let is_stuck =
            |need: &Need| self.ticks - self.compaction.demands[&need.group].since >= STUCK_TICKS;
        self.storage.is_limited = self.compaction.may_keep || !blocking.iter().any(is_stuck);
        for (group, goal) in goals {
            self.cut(group, goal);
        }
    }

    /// Makes a group remove its entries up to `goal`, as far as they are applied.
    fn cut(&mut self, id: GroupId, goal: LogIndex) {
        let Some(hosted) = self.groups.get_mut(&id).filter(|it| !it.is_retaining()) else {
            return;
        };
        let goal = goal.min(hosted.applied);
        if goal.0 <= hosted.group.log_start() {
            return;
        }
        let cut = hosted.group.cut(&mut self.storage.batch, goal);
        match cut {
            Ok(true) => self.storage.report(Written::Cut(id)),
            Ok(false) => self.compaction.want(hosted, Purpose::Log),
            Err(_) => self.check(id, Some(cut.map(drop))),
        }
    }

    pub(super) fn start_saves(&mut self) {
        let Compaction {
            order,
            wanted,
            saves,
            ..
        } = &mut self.compaction;
        while !order.is_empty()
            && saves.len() < MAX_HANGING_SAVES
            && saves
                .values()
                .filter(|it| !it.is_hanging(self.ticks))
                .count()
                < MAX_SAVES
            && saves
                .values()
                .all(|it| self.ticks - it.since >= STUCK_TICKS)
        {
            let Some(id) = order
                .iter()
                .position(|id| !saves.contains_key(id))
                .and_then(|at| order.remove(at))
            else {
                return;
            };
            let Some((purpose, hosted)) = wanted.remove(&id).zip(self.groups.get(&id)) else {
                continue;
            };
            let applier = Arc::clone(&hosted.applier);
            saves.insert(
                id,
                Save {
                    applier: Arc::clone(&applier),
                    purpose,
                    since: self.ticks,
                    syncs: 0,
                    work: Duration::ZERO,
                    progressed: self.ticks,
                },
            );
            return self.run(Queue::Background, move || {
                Some(Outcome::machine(applier.key, applier.save(purpose)))
            });
        }
    }

    /// Starts the next step of a snapshot. The last one has taken the time `took`.
    pub(super) fn continue_save(&mut self, key: ReplicaKey, saving: Box<Saving>, took: Duration) {
        let yields = self.storage.is_in_use()
            && self.storage.is_limited
            && !self.storage.state.is_disk_full
            && self
                .storage
                .has_spare_room(self.compaction.charged_bytes(key.group));
        let Some(save) = self.compaction.saves.get_mut(&key.group) else {
            return;
        };
        (save.progressed, save.work) = (self.ticks, save.work + took);
        let (tick, mut queue) = (self.settings.tick(), Queue::Background);
        let syncs = saving.written_bytes() / self.settings.limits.step_bytes;
        if std::mem::replace(&mut save.syncs, syncs) < syncs {
            let pause = std::mem::take(&mut save.work).mul_f64(PAUSE_FACTOR);
            if yields {
                queue = Queue::After(pause.min(MAX_PAUSE_TICKS * tick));
            }
        }
        let applier = Arc::clone(&save.applier);
        self.jobs.push(job(queue, move |context| {
            let report = applier.write(saving, tick, &|| context.now());
            context.send(Outcome::machine(key, report).into());
        }));
    }

    /// Removes old entries from the log after the state of a group was saved.
    pub(super) fn saved(&mut self, key: ReplicaKey, saved: Result<Saved, (Operation, io::Error)>) {
        let id = key.group;
        let purpose = self
            .compaction
            .saves
            .remove(&id)
            .map_or(Purpose::Log, |it| it.purpose);
        counter!("almadia_snapshots_saved", "outcome" => if saved.is_ok() { "ok" } else { "failed" }).increment(1);
        let Some(hosted) = self.groups.get_mut(&id).filter(|it| it.key() == key) else {
            return self.settle(id);
        };
        hosted.catch_up(self.ticks);
        let batch = &mut self.storage.batch;
        let (compacted, last) = match &saved {
            Ok(Saved::File(file)) => {
                // The file also serves the requests that came meanwhile.
                self.compaction.wanted.remove(&id);
                (
                    hosted.group.compact(batch, file, purpose == Purpose::Log),
                    file.last_included,
                )
            }
            // The data also replaces a snapshot with the same position.
            Ok(Saved::OnDisk(position)) if hosted.group.is_placed() => (
                hosted.group.compact_durable(batch, position),
                LogId::new(0, position.last_included.index.0 + 1),
            ),
            Ok(Saved::OnDisk(position)) => (
                hosted.group.compact_durable(batch, position),
                position.last_included,
            ),
            Err((operation, error)) => {
                hosted.save_failed(purpose, *operation, error.to_string());
                self.compaction.probes.insert(id);
                self.touched.insert(id);
                self.timetable.wake(id, hosted);
                return self.compaction.want(hosted, purpose);
            }
        };
        self.compaction.probes.remove(&id);
        hosted.save_succeeded(matches!(saved, Ok(Saved::File(_))));
        if matches!(compacted, Ok(true)) {
            self.storage.report(Written::Snapshot(id, last));
        }
        self.check(id, Some(compacted.map(drop)));
    }

    /// Cleans up after a compaction is durable. `snapshot` is the new snapshot of the group, which replaces its older ones.
    pub(super) fn compacted(&mut self, group: GroupId, snapshot: Option<LogId>) {
        self.publish(group);
        // Cleaning looks at all groups, so it waits for the saves that follow.
        self.storage.was_cut(self.compaction.wanted.is_empty());
        if let Some(last) = snapshot {
            for (key, to) in self.transport.withdraw_snapshots(group, last) {
                // The Raft node then offers the new one.
                if let Some(hosted) = self.touch_run(key) {
                    hosted.group.snapshot_sent(to, SnapshotStatus::Failed);
                }
            }
            let snapshots = self.snapshots.clone();
            // A late job would remove the files of the next stay.
            let is_placed = self.placement.owns(group);
            self.life_cycle.reading.extend(is_placed.then_some(group));
            // After an error, the next snapshot removes these files.
            self.run(Queue::Background, move || {
                drop(snapshots.remove_replaced(group, last));
                is_placed.then_some(Outcome::Tidied(group))
            });
        }
    }
}
