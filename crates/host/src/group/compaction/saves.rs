//! The jobs that save the states of groups.
//!
//! A large snapshot would take the whole disk, and the writes of the log would wait behind it. So
//! it pauses after each fsync, as long as the log is in use and has room.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, mem};

use almadia::LogId;
use metrics::{counter, histogram};

use super::{Compaction, CompactionDone};
use crate::clock::Tick;
use crate::error::replica::ReplicaError;
use crate::event_log::LogLine;
use crate::group::groups::Groups;
use crate::group::running::RunningGroup;
use crate::group::watchdog::Watchdog;
use crate::jobs::{Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{
    Applier, EncodingFlaw, EncodingMonitor, SaveReason, Saved, Saving, SnapshotPacer, pause_after,
};
use crate::membership::ReplicaKey;
use crate::small::SortedMap;
use crate::status::problem::Operation;
use crate::storage::{ReplacedSnapshots, Storage, Written};
use crate::tuning::{MAX_HANGING_SAVES, MAX_SAVES, STUCK_TICKS};

struct Save {
    applier: Arc<Applier>,
    purpose: SaveReason,
    /// The place of its steps, except for those after a pause.
    queue: Queue,
    since: Tick,
    watchdog: Watchdog,
    /// The number of fsyncs of the file, and the time of the steps since the last one.
    syncs: u64,
    began: Instant,
    work: Duration,
}

#[derive(Default)]
pub(super) struct Saves {
    /// The groups whose state has to be saved, in the order of their requests.
    order: VecDeque<GroupId>,
    wanted: SortedMap<GroupId, SaveReason>,
    running: SortedMap<GroupId, Save>,
    /// The groups that wait for the removal of their snapshots: see
    /// [`ReplacedSnapshots::blocks_saves`].
    pub(super) blocked: BTreeSet<GroupId>,
}

impl Saves {
    pub(super) fn has_waiting(&self) -> bool {
        !self.wanted.is_empty()
    }

    pub(super) fn is_under_way(&self, id: GroupId) -> bool {
        self.running.contains_key(&id) || self.wanted.contains_key(&id)
    }

    /// Returns the sizes of the unfinished snapshots of states in memory.
    pub(super) fn progress(&self) -> Vec<(GroupId, u64)> {
        let in_memory = self
            .running
            .iter()
            .filter(|(_, save)| !save.applier.replica.has_disk());
        in_memory
            .map(|(&id, it)| (id, it.watchdog.monitor.written_bytes()))
            .collect()
    }

    /// Returns whether a save that works occupies [`Queue::Save`].
    pub(super) fn uses_thread(&self, now: Tick) -> bool {
        self.working(now)
            .any(|id| self.running[&id].queue == Queue::Save)
    }

    /// Returns the groups whose saves are running, and do not hang.
    pub(super) fn working(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let working = self
            .running
            .iter()
            .filter(move |(_, save)| !save.watchdog.is_hanging(now));
        working.map(|(&id, _)| id)
    }

    /// Returns the groups whose saves have run for more than a tick and do not hang, each with the
    /// elapsed ticks.
    pub(super) fn lasting(&self, now: Tick) -> impl Iterator<Item = (GroupId, u64)> {
        let all = self
            .working(now)
            .map(move |id| (id, now - self.running[&id].since));
        all.filter(|&(_, ticks)| ticks > 1)
    }

    pub(super) fn hanging(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let hanging = self
            .running
            .iter()
            .filter(move |(_, save)| save.watchdog.is_hanging(now));
        hanging.map(|(&id, _)| id)
    }

    /// Removes and returns the first queued group that may begin to save, or `None` if all must
    /// wait.
    ///
    /// Normally, one save runs at a time. A further one begins only when all running saves have
    /// taken `STUCK_TICKS`, so that a slow save cannot block the other groups. `MAX_SAVES` limits
    /// the working saves, and `MAX_HANGING_SAVES` all saves including those that hang.
    fn next(&mut self, now: Tick) -> Option<GroupId> {
        let running = &self.running;
        let position = self
            .order
            .iter()
            .position(|id| !running.contains_key(id) && !self.blocked.contains(id))?;
        let may_begin = running.len() < MAX_HANGING_SAVES
            && running.len() - self.hanging(now).count() < MAX_SAVES
            && running.values().all(|it| now - it.since >= STUCK_TICKS);
        if may_begin {
            self.order.remove(position)
        } else {
            None
        }
    }

    pub(super) fn check_invariants(&self, groups: &Groups) {
        let queued = BTreeSet::from_iter(&self.order);
        let are_queued = self.wanted.keys().all(|id| queued.contains(id));
        assert!(are_queued, "a request to save is lost");
        let are_pinned = self.running.keys().all(|&id| groups.is_pinned(id));
        assert!(are_pinned, "a state machine can be dropped during a save");
    }
}

/// Records the metrics of a finished save, and logs it if it has stored a state. `saved` is `None`
/// after a failure.
fn report(save: Option<&Save>, saved: Option<&Saved>, groups: &Groups) {
    let outcome = if saved.is_some() { "ok" } else { "failed" };
    counter!("almadia_snapshots_saved", "outcome" => outcome).increment(1);
    let (Some(save), Some(Saved::File(_) | Saved::OnDisk(_))) = (save, saved) else {
        return;
    };
    let took = groups.instant - save.began;
    histogram!("almadia_snapshot_seconds").record(took);
    let reason = match save.purpose {
        SaveReason::Log => "it replaces entries of the log",
        SaveReason::Host => "a file is needed",
    };
    let line = LogLine::info("a snapshot was saved")
        .group(save.applier.key.group)
        .because(reason);
    groups
        .settings
        .event_log
        .record_with(line, &format_args!("in {took:.0?}"));
}

impl Compaction {
    /// Updates for each running save whether it must pause for the writes of the log, and checks
    /// its progress.
    pub(super) fn tick_saves(&mut self, now: Tick, storage: &Storage) {
        for (&id, save) in &self.saves.running {
            // The job reads this flag through the shared `monitor`.
            let yields = self.yields(id, storage);
            save.watchdog
                .monitor
                .yields
                .store(yields, Ordering::Relaxed);
        }
        for save in self.saves.running.values_mut() {
            save.watchdog.check_progress(now);
        }
    }

    /// Returns the queue for a job that clones a service: the dedicated thread if it is free, and
    /// otherwise any background thread.
    pub(super) fn queue_for_copy(&self) -> Queue {
        let is_thread_busy = self.trials.thread_since.is_some()
            || self
                .saves
                .running
                .values()
                .any(|save| save.queue == Queue::Save);
        if is_thread_busy {
            Queue::Background
        } else {
            Queue::Save
        }
    }

    /// Returns whether the snapshot of a group has to pause for the writes of the log.
    fn yields(&self, id: GroupId, storage: &Storage) -> bool {
        // It pauses only while the log is being written and has room to spare. Otherwise nothing
        // competes with it, or the log needs it soon.
        storage.is_in_use()
            && !storage.is_disk_full()
            && storage.has_spare_room(self.charged_bytes(id))
    }

    /// Returns whether the log should wait for the save of a group, instead of moving its entries
    /// into kept files. Moving them would delay all writers. Waiting is better if a large save
    /// makes progress, or is postponed until another replica has saved.
    pub(super) fn is_worth_waiting(&self, id: GroupId, now: Tick) -> bool {
        let Some(save) = self.saves.running.get(&id) else {
            return self.large.is_waiting(id);
        };
        if self.is_large(id) {
            !save.watchdog.is_hanging(now)
        } else {
            // The size is not known yet. An fsync, or an encoding over several ticks, shows that
            // the state is large.
            (save.syncs > 0 || save.watchdog.encoding_ticks > 1)
                && now - save.watchdog.progressed < STUCK_TICKS
        }
    }

    pub(crate) fn is_hanging(&self, id: GroupId, now: Tick) -> bool {
        let save = self.saves.running.get(&id);
        save.is_some_and(|it| it.watchdog.is_hanging(now))
    }

    /// Requests that a group saves its state, unless it pauses after a failure. A running or queued
    /// request with the same or a stronger purpose absorbs it. `Host` is stronger than `Log`,
    /// because it needs a file.
    pub(crate) fn request_save(&mut self, group: &RunningGroup, purpose: SaveReason) {
        let id = group.id();
        let saves = &mut self.saves;
        let is_running = saves
            .running
            .get(&id)
            .is_some_and(|it| it.purpose >= purpose);
        if group.may_save() && !is_running {
            let wanted = saves.wanted.entry(id).or_insert_with(|| {
                saves.order.push_back(id);
                purpose
            });
            *wanted = purpose.max(*wanted);
        }
    }

    /// Starts a job for each queued save that may begin now. The pin keeps the state machine until
    /// `saved`, even if the group ends.
    pub(crate) fn start_saves(&mut self, groups: &mut Groups) {
        let now = groups.now();
        while let Some(id) = self.saves.next(now) {
            if let Some((purpose, group)) = self.saves.wanted.remove(&id).zip(groups.get_mut(id)) {
                let applier = Arc::clone(&group.applier);
                let reasons = self.replacement_reasons(group);
                // The job reports its progress through the monitor. A state above this size is
                // streamed instead of being encoded in memory. One that was large last time need
                // not find that out again.
                let monitor = EncodingMonitor::streaming(match self.is_large(id) {
                    true => 0,
                    false => self.settings.limits.large_state_bytes,
                });
                // The save also tests the encoding, so the state needs no separate trial.
                group.saving.is_untried = false;
                let queue = match group.service() {
                    Some(_) => self.queue_for_copy(),
                    None => Queue::Background,
                };
                let save = Save {
                    applier: Arc::clone(&applier),
                    purpose,
                    queue,
                    since: now,
                    watchdog: Watchdog::new(Arc::clone(&monitor), now),
                    syncs: 0,
                    began: groups.instant,
                    work: Duration::ZERO,
                };
                self.saves.running.insert(id, save);
                groups.pin(id);
                self.jobs.push(TypedJob::new(queue, move |worker| {
                    let report = applier.save(purpose, reasons, monitor);
                    (worker.report)(CompactionDone::Save(applier.key, report));
                }));
            }
        }
    }

    /// Starts the job that writes the next part of a snapshot. `took` is the duration of the
    /// previous step. If the save has to yield to the writes of the log, the job pauses after each
    /// fsync.
    pub(super) fn continue_save(
        &mut self,
        key: ReplicaKey,
        (saving, took): (Box<Saving>, Duration),
        now: Tick,
        storage: &Storage,
    ) {
        let yields = self.yields(key.group, storage);
        let Some(save) = self.saves.running.get_mut(&key.group) else {
            return;
        };
        save.watchdog.progressed = now;
        save.work += took;
        let tick = self.settings.tick();
        let mut queue = save.queue;
        // The file gets an fsync after each `step_bytes`. The pause after it is proportional to the
        // work since the previous one.
        let syncs = save.watchdog.monitor.written_bytes() / self.settings.limits.step_bytes;
        if mem::replace(&mut save.syncs, syncs) < syncs {
            let pause = pause_after(mem::take(&mut save.work), tick);
            if yields {
                queue = Queue::After(pause);
            }
        }
        let applier = Arc::clone(&save.applier);
        self.jobs.push(TypedJob::new(queue, move |worker| {
            let now = worker.now;
            let pause = worker.pause;
            if let Queue::After(time) = queue {
                pause(time);
            }
            let report = applier.write(saving, &SnapshotPacer { tick, now, pause });
            (worker.report)(CompactionDone::Save(key, report));
        }));
    }

    /// Forgets a finished job, and records the size and the flaws of the state. `saved` is `None`
    /// after a failure. Returns the purpose of the save, and whether the state cannot be encoded.
    fn end_save(
        &mut self,
        key: ReplicaKey,
        saved: Option<&Saved>,
        groups: &mut Groups,
        storage: &Storage,
    ) -> (SaveReason, bool) {
        let id = key.group;
        let save = self.saves.running.remove(&id);
        report(save.as_ref(), saved, groups);
        if let Some(save) = &save {
            if saved.is_some() && !save.applier.replica.has_disk() {
                let ticks = Some((save.since, groups.now()));
                self.note_size(id, save.watchdog.monitor.written_bytes(), ticks, storage);
            }
        }
        let purpose = save.as_ref().map_or(SaveReason::Log, |save| save.purpose);
        let flaw = save.and_then(|save| save.watchdog.monitor.flaw());
        let is_unsavable = matches!(flaw, Some(EncodingFlaw::Unsavable));
        if saved.is_some() {
            self.trials.note(key, flaw, groups);
        }
        groups.unpin(id);
        (purpose, is_unsavable)
    }

    /// Processes the end of a save. After a success, it removes the entries that the saved state
    /// replaces. After an error, it plans a retry and admits one write, because a command can
    /// remove the cause.
    pub(super) fn saved(
        &mut self,
        key: ReplicaKey,
        saved: &Result<Saved, (Operation, io::Error)>,
        groups: &mut Groups,
        storage: &mut Storage,
    ) {
        let id = key.group;
        let (purpose, is_unsavable) = self.end_save(key, saved.as_ref().ok(), groups, storage);

        let Some(group) = groups.get_mut(id).filter(|it| it.key() == key) else {
            return;
        };
        group.saving.is_unsavable = is_unsavable;
        let batch = &mut storage.batch;
        // The snapshot files that end before `before` become obsolete. With `blocks_saves`, the
        // next save waits for their removal, because its file could get the same name.
        let (compacted, before, blocks_saves) = match saved {
            // A provisional file replaces no entries, because the replica keeps them during an
            // upgrade.
            Ok(Saved::Provisional) => {
                self.room.probes.remove(&id);
                return group.save_postponed();
            }
            Ok(Saved::File(file)) => {
                // The file also serves the requests that came meanwhile.
                self.saves.wanted.remove(&id);
                let compacted = group.raft.compact(batch, file, purpose == SaveReason::Log);
                (compacted, file.last_included, false)
            }
            Ok(Saved::OnDisk(position)) => {
                let is_placed = group.raft.is_placed();
                let before = if is_placed {
                    // The data also replaces a snapshot with the same position.
                    LogId::new(0, position.last_included.index.0 + 1)
                } else {
                    position.last_included
                };
                (
                    group.raft.compact_durable(batch, position),
                    before,
                    is_placed,
                )
            }
            Err((operation, error)) => {
                let cause = error.get_ref().and_then(|it| it.downcast_ref());
                if let Some(panic @ ReplicaError::Panicked { .. }) = cause {
                    return groups.fail(id, panic);
                }
                group.save_failed(purpose, *operation, error.to_string());
                self.room.probes.insert(id);
                self.request_save(group, purpose);
                groups.touch(id);
                return groups.wake(id);
            }
        };
        self.room.probes.remove(&id);
        group.save_succeeded(matches!(saved, Ok(Saved::File(_))));
        if groups.check(id, compacted) == Some(true) {
            if blocks_saves {
                self.saves.blocked.insert(id);
            }
            storage.report(Written::Compaction(
                id,
                Some(ReplacedSnapshots {
                    before,
                    blocks_saves,
                }),
            ));
        }
    }
}
