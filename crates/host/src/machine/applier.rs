//! The jobs of a state machine: applying entries, restoring snapshots, and saving the state.
//!
//! The engine adds tasks to an [`Applier`], and starts a job for them. The job usually sends the
//! results directly to the callers. If the disk of the state machine fails, the task stays in the
//! queue until the engine starts another attempt.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use almadia::{Entries, Payload};
use parking_lot::Mutex;
use twox_hash::XxHash64;

use super::callers::{Caller, Callers, answer};
use super::command::{child_in, is_split_completion, is_verify, work_source};
use super::replica::{Applied, Task};
use super::saving::{SaveStep, Saved, Saving};
use super::service::StepCounter;
use super::shared::{AnyReplica, StateSummary, guarded};
use super::streaming::SnapshotPacer;
use super::{EncodingFlaw, EncodingMonitor, ReplacementReasons};
use crate::error::replica::ReplicaError;
use crate::files::AnyFiles;
use crate::flow::WorkTimes;
use crate::log::GroupId;
use crate::membership::ReplicaKey;
use crate::small::grow_queue;
use crate::snapshots::Snapshots;
use crate::status::problem::Operation;
use crate::tuning::{INLINE_APPLY_TIME, MAX_COMMIT_TIME, MAX_NEEDED_FAST_TASKS, SLICE_TIME};

/// Waiting entries share a commit until they have this size. A lower limit would cap the bytes that
/// a database with slow commits can take in a second.
const MAX_MERGED_BYTES: u64 = 4 << 20;

/// The result of a job of a state machine.
pub(crate) enum MachineReport {
    /// A task is done. The flag is true if it has restored a snapshot.
    Applied(Vec<Applied>, StateSummary, bool),
    /// The job has used up its time, so the remaining tasks need another one.
    Unfinished,
    /// The disk of the state machine fails, so its tasks wait.
    Stuck(Operation, io::Error),
    /// The state machine cannot continue.
    Failed(ReplicaError),
}

/// The tasks that a job of a state machine carries out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplyScope {
    /// Those that fit into `SLICE_TIME`, and at least one. Queries and other groups then get their
    /// turn.
    Slice,
    /// All of them, because the next job of the group relies on that.
    All,
    /// All of them, after a failure of the disk.
    Retry,
}

/// Who sends the results of a job to the callers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answerer {
    Job,
    /// The engine sends them together with those of other groups.
    Engine,
}

/// The result of a job that saves a state.
pub(crate) enum SaveReport {
    /// A copy of the state needs a further step. The last one has taken this time.
    Saving(Box<Saving>, Duration),
    /// The state was saved, or could not be saved.
    Saved(Result<Saved, (Operation, io::Error)>),
}

/// The result of a trial encoding.
pub(crate) struct TrialEncoding {
    pub(crate) key: ReplicaKey,
    /// Whether the state is so large that only a snapshot can try it.
    pub(crate) result: io::Result<bool>,
    pub(crate) flaw: Option<EncodingFlaw>,
}

/// The reason why the state of a group has to be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SaveReason {
    /// The log of this host has to become smaller.
    Log,
    /// Another host needs the state as a file. The file also makes the log smaller.
    Host,
}

pub(crate) struct Applier {
    pub(crate) key: ReplicaKey,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) callers: Callers,
    /// Counts each command, because a task with many slow ones can take long.
    pub(crate) steps: StepCounter,
    pub(crate) times: Mutex<WorkTimes>,
    snapshots: Arc<Snapshots<AnyFiles>>,
    tasks: Mutex<VecDeque<Task>>,
    /// Whether a job exists that has not taken the tasks yet.
    has_pending_job: AtomicBool,
    progress: Mutex<ApplyProgress>,
    is_stopped: AtomicBool,
    /// Whether the replica applies nothing any more. It can still save its state.
    is_paused: AtomicBool,
    /// The number of further tasks that have to be fast, before jobs run inline on the thread of
    /// the engine again.
    needed_fast_tasks: AtomicU8,
    /// The children of the last split whose command had to wait, and of the last one whose command
    /// may be applied.
    awaited_child: AtomicU64,
    released_child: AtomicU64,
    /// Whether the state has to be set aside before that command.
    keeps_state: AtomicBool,
    /// Whether a trial encoding is running.
    is_trial_running: AtomicBool,
}

struct ApplyProgress {
    /// Whether the last attempt has failed, because the disk of the state machine does not work.
    is_stuck: bool,
    /// Whether the replica has taken entries whose commands the state machine still has to apply.
    is_incomplete: bool,
    /// Whether the last job has taken much longer than `SLICE_TIME`.
    was_long: bool,
    /// The maximum number of entries in one call of the state machine.
    slice: usize,
}

impl Applier {
    /// Creates an applier that does not count as fast yet. A state machine in memory begins with
    /// one entry in each call. One on a disk gets all entries, because each transaction has a fixed
    /// cost.
    pub(crate) fn new(
        key: ReplicaKey,
        replica: Arc<dyn AnyReplica>,
        callers: Callers,
        snapshots: Arc<Snapshots<AnyFiles>>,
    ) -> Self {
        let slice = if replica.has_disk() { usize::MAX } else { 1 };
        Self {
            key,
            replica,
            callers,
            steps: StepCounter::default(),
            snapshots,
            times: Mutex::default(),
            tasks: Mutex::default(),
            has_pending_job: AtomicBool::new(false),
            progress: Mutex::new(ApplyProgress {
                is_stuck: false,
                is_incomplete: false,
                was_long: false,
                slice,
            }),
            is_stopped: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            needed_fast_tasks: AtomicU8::new(1),
            awaited_child: AtomicU64::new(0),
            released_child: AtomicU64::new(0),
            keeps_state: AtomicBool::new(false),
            is_trial_running: AtomicBool::new(false),
        }
    }

    /// Queues tasks for the next job. Merges small adjacent batches of entries, so that they can
    /// share one transaction.
    pub(crate) fn add(&self, tasks: impl IntoIterator<Item = Task>) {
        let mut waiting = self.tasks.lock();
        for task in tasks {
            match (waiting.back_mut(), task) {
                (Some(Task::Apply(runs)), Task::Apply(more)) if are_few(runs) && are_few(&more) => {
                    runs.extend(more)
                }
                (_, task) => grow_queue(&mut waiting).push_back(task),
            }
        }
    }

    /// Returns whether the queued tasks need a new job, which the caller must then start. A group
    /// has only one pending job, because each further one would delay the queries behind it.
    pub(crate) fn takes_job(&self) -> bool {
        !self.has_pending_job.swap(true, Ordering::SeqCst)
    }

    /// Returns whether the state machine is in memory, and has been fast recently. The engine then
    /// runs its jobs inline.
    pub(crate) fn is_fast(&self) -> bool {
        self.needed_fast_tasks.load(Ordering::Relaxed) == 0
    }

    /// Makes all jobs end soon, without their remaining work.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Makes all jobs drop their tasks. This is permanent: the replica has diverged, or its program
    /// needs an upgrade. The state can still be saved.
    pub(crate) fn pause(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    /// Returns whether the next entry completes the split with this child, and waits for
    /// [`release_child`](Self::release_child).
    pub(crate) fn awaits_child(&self, child: GroupId) -> bool {
        self.awaited_child.load(Ordering::Relaxed) == child.0
            && self.released_child.load(Ordering::Acquire) < child.0
    }

    /// Allows the entry that completes the split with `child`. That entry makes this group drop the
    /// data of the child. Returns true if the entry was not allowed before. The caller must then
    /// start a job, because the last one may have stopped before the entry. Later children have
    /// higher ids, so only the highest id is stored.
    pub(crate) fn release_child(&self, child: GroupId) -> bool {
        self.released_child.fetch_max(child.0, Ordering::Release) < child.0
    }

    /// Requests a backup of the whole state before the waiting entry completes a split. That entry
    /// drops the data of the child, which possibly no other replica has. `set_state_aside` writes
    /// the backup.
    pub(crate) fn set_state_aside_first(&self) {
        self.keeps_state.store(true, Ordering::Relaxed);
    }

    /// Writes a backup of the whole state into the directory, if `set_state_aside_first` has
    /// requested one.
    fn set_state_aside(&self) -> io::Result<()> {
        if self.keeps_state.load(Ordering::Relaxed) {
            let group = self.key.group;
            let child = self.released_child.load(Ordering::Acquire);
            let name = format!("before-split-{group}-{child}");
            self.snapshots
                .write_state_aside(&name, &mut self.replica.backup()?, &|| ())?;
            tracing::warn!(%group, name, "a split drops data that no other replica may have. The whole state is set aside");
            self.keeps_state.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether the job has to stop before the next entry. This is so if the entry completes
    /// a split of this group, and `release_child` has not allowed it yet. The entry would drop the
    /// data of the child from this group. Records the child, so that `awaits_child` reports the
    /// wait.
    fn stops_for_child(&self, tasks: &VecDeque<Task>) -> bool {
        let Some(Task::Apply(runs)) = tasks.front() else {
            return false;
        };
        let child = match runs.iter().flatten().next().map(|it| &it.payload) {
            Some(Payload::Data(data)) => child_in(data),
            Some(Payload::Change(_)) | None => None,
        };
        let is_parent = |&child: &GroupId| {
            child != self.key.group
                && self
                    .replica
                    .split()
                    .is_some_and(|it| it.is_frozen_for(child))
        };
        child.filter(is_parent).is_some_and(|child| {
            self.awaited_child.store(child.0, Ordering::Relaxed);
            planted!(PlacedUncopiedChild => return false);
            self.awaits_child(child)
        })
    }

    /// Puts unfinished tasks before those that were added meanwhile.
    fn put_back(&self, mut unfinished: VecDeque<Task>) {
        let mut waiting = self.tasks.lock();
        unfinished.append(&mut waiting);
        *waiting = unfinished;
    }

    /// Carries out the tasks that are waiting now. While the state machine is stuck, only a retry
    /// does anything.
    pub(crate) fn run(
        &self,
        scope: ApplyScope,
        answerer: Answerer,
        clock: &dyn Fn() -> Instant,
        report: &dyn Fn(MachineReport),
    ) {
        let mut progress = self.progress.lock();
        if scope == ApplyScope::Slice {
            self.has_pending_job.store(false, Ordering::SeqCst);
        }
        if progress.is_stuck && scope != ApplyScope::Retry {
            return;
        }
        // The reads that have waited for a long job get their turn before the next one. They can be
        // queued only after the engine has got its report, and so behind this job.
        if std::mem::take(&mut progress.was_long) && scope == ApplyScope::Slice {
            return report(MachineReport::Unfinished);
        }
        let mut spent = Duration::ZERO;
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        while !self.is_stopped.load(Ordering::Relaxed)
            && !self.is_paused.load(Ordering::Relaxed)
            && (progress.is_incomplete || !tasks.is_empty())
        {
            if scope == ApplyScope::Slice && spent >= SLICE_TIME {
                self.put_back(tasks);
                return report(MachineReport::Unfinished);
            }
            if !progress.is_incomplete && self.stops_for_child(&tasks) {
                return self.put_back(tasks);
            }
            if let Err(error) = self.set_state_aside() {
                progress.is_stuck = true;
                self.put_back(tasks);
                return report(MachineReport::Stuck(Operation::Snapshot, error));
            }
            let task = if progress.is_incomplete {
                None
            } else {
                self.next_task(&mut tasks, progress.slice)
            };
            let start = clock();
            match self.perform(task.as_ref(), answerer, report) {
                Ok(()) => {
                    progress.is_stuck = false;
                    progress.is_incomplete = false;
                }
                Err(ReplicaError::Disk(error)) => {
                    // A restore is repeated as a whole. Failed commands stay in the replica, and
                    // `perform(None)` retries them.
                    let restore = task.filter(|task| matches!(task, Task::Restore(_)));
                    let operation = match restore {
                        Some(_) => Operation::Restore,
                        None => Operation::Apply,
                    };
                    progress.is_stuck = true;
                    progress.is_incomplete = restore.is_none();
                    self.put_back(restore.into_iter().chain(tasks).collect());
                    return report(MachineReport::Stuck(operation, error));
                }
                Err(error) => {
                    self.stop();
                    return report(MachineReport::Failed(error));
                }
            }
            let took = clock() - start;
            spent += took;
            progress.was_long = spent >= 2 * SLICE_TIME;
            if let Some(Task::Apply(runs)) = task {
                self.measure(&mut progress, &runs, start..start + took);
            }
        }
    }

    /// Records the time of a batch. Also adapts the size of the next one.
    fn measure(&self, progress: &mut ApplyProgress, runs: &[Entries], period: Range<Instant>) {
        let took = period.end - period.start;
        metrics::histogram!("almadia_apply_seconds").record(took);
        let commands = runs.iter().flatten().filter_map(|it| match &it.payload {
            Payload::Data(data) => work_source(data),
            Payload::Change(_) => None,
        });
        let mut times = self.times.lock();
        times.record_batch(commands, period, self.replica.has_disk());
        let count = runs.iter().map(Entries::len).sum();
        if self.replica.has_disk() {
            let commits = (times.commit_time(), times.shortest_batch());
            progress.slice = next_commit_size(progress.slice, (count, took), commits);
        } else {
            self.adapt_to_speed(progress, count, took);
        }
    }

    /// Adapts the size of the next batch, and whether jobs run inline, to the time that `count`
    /// entries have taken.
    fn adapt_to_speed(&self, progress: &mut ApplyProgress, count: usize, took: Duration) {
        // Each `INLINE_APPLY_TIME` that this task took demands one fast task before the jobs run
        // inline again.
        let new = (took.div_duration_f64(INLINE_APPLY_TIME) as u8).min(MAX_NEEDED_FAST_TASKS);
        let old = self
            .needed_fast_tasks
            .load(Ordering::Relaxed)
            .saturating_sub(1);
        self.needed_fast_tasks
            .store(old.max(new), Ordering::Relaxed);
        // The next batch gets as many entries as fit into `SLICE_TIME`, but grows at most to twice
        // the size of this one.
        let fitting = count as f64 * SLICE_TIME.div_duration_f64(took);
        progress.slice = (fitting as usize).clamp(1, progress.slice.max(2 * count));
    }

    /// Like [`next_task`], but ends the task at an entry at which the replicas compare their
    /// states, and before one that completes a split.
    fn next_task(&self, tasks: &mut VecDeque<Task>, slice: usize) -> Option<Task> {
        let length = match tasks.front()? {
            Task::Apply(runs) => {
                let mut entries = runs.iter().flatten().take(slice).enumerate();
                entries.find_map(|(at, it)| match &it.payload {
                    Payload::Data(data) if is_verify(data) => Some(at + 1),
                    Payload::Data(data) if is_split_completion(data) && at > 0 => Some(at),
                    Payload::Data(_) | Payload::Change(_) => None,
                })
            }
            Task::Restore(_) => None,
        };
        next_task(tasks, length.unwrap_or(slice))
    }

    /// Runs one task on the replica, reports its outcome to the engine, and answers the callers of
    /// its writes. `None` retries the commands that a disk error has left unapplied. Pauses the
    /// replica at a command or a snapshot that the program does not know.
    fn perform(
        &self,
        task: Option<&Task>,
        answerer: Answerer,
        report: &dyn Fn(MachineReport),
    ) -> Result<(), ReplicaError> {
        let group = self.key.group;
        let snapshots = &*self.snapshots;
        let origin = self.callers.origin;
        let mut writes = Vec::new();
        // `writes` receives the outcomes of the writes that this run of the host has sent, and of
        // all writes routed from any host.
        let own = (origin, &mut writes);
        let summary = self
            .replica
            .perform(task, (group, snapshots), own, &self.steps)?;
        let findings = summary.findings.as_ref();
        let is_unknown = findings.is_some_and(|it| it.unknown.is_some());
        if is_unknown {
            self.pause();
        }
        let restored = match task {
            Some(Task::Restore(snapshot)) if !is_unknown => Some(snapshot),
            Some(Task::Restore(_) | Task::Apply(_)) | None => None,
        };
        if let Some(snapshot) = restored {
            // The snapshot may contain writes of this host. Retrying them would make the log grow,
            // and so need the next snapshot.
            writes.extend(self.replica.results_of(origin));
            // An error does no harm, because the next snapshot also removes these files.
            drop(snapshots.remove_replaced(group, snapshot.last_included));
        }
        let mut taken = Vec::new();
        if answerer == Answerer::Job {
            self.callers.take_into(&writes, &mut taken);
        }
        let has_restored = restored.is_some();
        // The engine gets its report before any later call of these callers.
        report(MachineReport::Applied(writes, summary, has_restored));
        answer(taken, Caller::deliver);
        Ok(())
    }

    /// Begins to save the state. For [`SaveReason::Log`], a state machine with its own disk only
    /// makes its data durable. Otherwise takes a copy of the state, which `write` then stores in
    /// steps. `reasons` contains the reasons for which a service may replace its old snapshot
    /// during an upgrade. `monitor` receives the progress and the errors of the encoding.
    pub(crate) fn save(
        &self,
        purpose: SaveReason,
        reasons: ReplacementReasons,
        monitor: Arc<EncodingMonitor>,
    ) -> SaveReport {
        if purpose == SaveReason::Log && self.replica.has_disk() {
            match self.replica.flush() {
                Ok(Some(position)) => return SaveReport::Saved(Ok(Saved::OnDisk(position))),
                Ok(None) => {}
                Err(error) => return SaveReport::Saved(Err((Operation::Flush, error))),
            }
        }
        match self.replica.capture(Arc::clone(&monitor)) {
            Ok((copy, service)) => {
                SaveReport::Saving(Saving::new(copy, service, reasons, monitor), Duration::ZERO)
            }
            Err(error) => SaveReport::Saved(Err((Operation::Snapshot, error))),
        }
    }

    /// Encodes the state and discards the bytes, to find encoding errors before a snapshot is
    /// needed. Returns `None` if the group is stopping, or if an earlier attempt still runs.
    pub(crate) fn try_to_encode(&self) -> Option<TrialEncoding> {
        if self.is_stopped.load(Ordering::Relaxed)
            || self.is_trial_running.swap(true, Ordering::Relaxed)
        {
            return None;
        }
        let monitor = EncodingMonitor::streaming(self.snapshots.large_bytes);
        let captured = self.replica.capture(Arc::clone(&monitor));
        let result = captured.and_then(|((_, mut content), _)| {
            let Err(error) = io::copy(&mut content, &mut io::sink()) else {
                return Ok(false);
            };
            // For a state above `large_bytes`, the reader fails and leaves a stream, which only a
            // real snapshot runs. Dropping the stream can run code of the user, so `guarded`
            // catches a panic.
            let stream = monitor.take_stream().ok_or(error)?;
            guarded(|| {
                drop(stream);
                Ok(true)
            })
        });
        self.is_trial_running.store(false, Ordering::Relaxed);
        Some(TrialEncoding {
            key: self.key,
            result,
            flaw: monitor.flaw(),
        })
    }

    fn check_running(&self) -> io::Result<()> {
        if self.is_stopped.load(Ordering::Relaxed) {
            return Err(io::Error::other("the group is stopping"));
        }
        Ok(())
    }

    /// Returns the CRC-32 and the [second hash](super::items::Hashes) of the copy of a state. Fails
    /// when the group stops. Counts each read in `steps`, so that another thread can distinguish a
    /// slow copy from one that hangs.
    pub(crate) fn hash_copy(
        &self,
        mut copy: Box<dyn Read + Send>,
        steps: &StepCounter,
    ) -> io::Result<(u32, u64)> {
        let mut first = crc32fast::Hasher::new();
        let mut second = XxHash64::with_seed(0);
        let mut chunk = vec![0; 64 << 10];
        loop {
            self.check_running()?;
            steps.add();
            match copy.read(&mut chunk) {
                Ok(0) => return Ok((first.finalize(), second.finish())),
                Ok(length) => {
                    first.update(&chunk[..length]);
                    second.write(&chunk[..length]);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes the next step of a copy, while further commands are applied. `pace` provides the
    /// clock and the pauses. An unfinished copy is returned with the duration of this step, and a
    /// panic becomes an error.
    pub(crate) fn write(&self, saving: Box<Saving>, pace: &SnapshotPacer<'_>) -> SaveReport {
        let clock = pace.now;
        let to = (self.key.group, &*self.snapshots);
        let start = clock();
        let step = guarded(|| saving.step(to, pace, &|| self.check_running()));
        match step {
            Ok(SaveStep::Unfinished(saving)) => SaveReport::Saving(saving, clock() - start),
            Ok(SaveStep::Finished(saved)) => SaveReport::Saved(Ok(saved)),
            Err(error) => SaveReport::Saved(Err((Operation::Snapshot, error))),
        }
    }
}

/// Returns the most entries for the next commit of a state machine with a disk, after `count` of
/// them have taken the time `took` with the limit `slice`. `fixed` is the estimated time of a
/// commit without commands.
///
/// A commit may take several times as long as the `shortest` one, so that its fixed cost is small.
/// It must stay below `MAX_COMMIT_TIME` even if it has no fixed cost, because it would look like a
/// hang.
fn next_commit_size(
    slice: usize,
    (count, took): (usize, Duration),
    (fixed, shortest): (Duration, Duration),
) -> usize {
    let usual = (8 * shortest).max(5 * SLICE_TIME);
    let limit = usual.min(MAX_COMMIT_TIME.max(2 * shortest));
    let fitting = |fixed: Duration| {
        let ratio = (limit - fixed).div_duration_f64(took.saturating_sub(fixed));
        (count as f64 * ratio) as usize
    };
    // The estimate can be wrong, so it only keeps a small batch from lowering the size.
    let kept = slice.min(fitting(fixed.min(shortest)));
    fitting(Duration::ZERO).max(kept).max(1)
}

/// Returns whether these entries can share their transaction with further ones.
fn are_few(runs: &[Entries]) -> bool {
    runs.len() < 256 && runs.iter().map(Entries::size_bytes).sum::<u64>() < MAX_MERGED_BYTES
}

/// Removes the next task from the queue. Takes at most `slice` entries, and leaves the rest there.
fn next_task(tasks: &mut VecDeque<Task>, slice: usize) -> Option<Task> {
    let mut task = tasks.pop_front()?;
    if let Task::Apply(runs) = &mut task {
        let mut room = slice;
        let mut whole_runs = 0;
        while whole_runs < runs.len() && runs[whole_runs].len() <= room {
            room -= runs[whole_runs].len();
            whole_runs += 1;
        }
        if whole_runs < runs.len() {
            let mut rest = runs.split_off(whole_runs);
            if room > 0 {
                runs.push(rest[0].slice(0, room));
            }
            rest[0] = rest[0].slice(room, rest[0].len());
            tasks.push_front(Task::Apply(rest));
        }
    }
    Some(task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_of_the_commands_limits_a_commit() {
        let commit = Duration::from_millis(200);
        let size = |slice, batch, fixed| next_commit_size(slice, batch, (fixed, commit));
        assert_eq!(size(100, (1, commit), commit), 100);
        assert_eq!(size(100, (100, commit), commit), 800);
        assert_eq!(size(160, (160, 16 * commit), commit), 80);
        assert!((14..=15).contains(&size(usize::MAX, (1, commit), commit / 2)));
    }
}
