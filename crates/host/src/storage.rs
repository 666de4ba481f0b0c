//! The directory of a host: what is written to the log, and when the log is cleaned.
//!
//! The modules `log` and `snapshots` of the crate define the formats of the files. [`Storage`]
//! decides when the jobs in `writer` run, and reports what has become durable.
//!
//! All changes of one round of the engine form one batch. `room` limits the writes of users.
//!
//! The reserve is disk space that the log has allocated in advance, and uses when the disk is full.
//! Cleaning removes old files of the log.

pub(crate) mod chunks;
pub(crate) mod extent;
mod fetches;
mod freeze;
pub(crate) mod group;
mod host;
mod room;
mod writer;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use almadia::{LogId, LogIndex};
use metrics::{counter, gauge, histogram};

pub(crate) use self::extent::{EntryId, LogExtent, entries_from, take_over};
pub(crate) use self::freeze::{RecoveryFreeze, read_recovery_freeze, write_recovery_freeze};
pub(crate) use self::group::{
    GroupStorage, PLACED, has_state, is_placed, is_temporary, is_to_recover, read_diverged,
    read_first_voters, read_on_disk, read_version, snapshot_id, write_diverged, write_durable,
    write_emptied, write_first_voters, write_on_disk, write_snapshot, write_to_recover,
    write_version,
};
use self::host::PeerRecordWriter;
pub(crate) use self::host::{
    HostDirectory, HostMetadata, Random, RestoreStage, read_acted_index, read_host_metadata,
    write_acted_index, write_fence, write_outdated,
};
pub(crate) use self::writer::{LogJob, LogReport, LogWriter};
use self::writer::{LogOutcome, LogState};
use crate::clock::Tick;
use crate::event_log::{HostEventLog, LogLine};
use crate::files::AnyFiles;
use crate::flow::DiskPace;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::{Batch, Cleaning, FileId, GroupId, GroupLog, Log, LogError, NeededEntries};
use crate::membership::{CATALOG, FIRST_GROUP, Features, HostId, ReplicaKey, Starts};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::snapshots::Snapshots;
use crate::status::problem::Problem;
use crate::tuning::LOGGED_WRITE;
use crate::tuning::{
    CLEAN_TICKS, DAMAGED_COPY_TICKS, ELECTION_TICKS, HANGING_TICKS, INLINE_WRITE_BYTES,
    INLINE_WRITE_TIME, LOG_CHECK_TICKS, WRITE_RETRY_TICKS,
};

/// The snapshots to which the log of a group no longer refers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ReplacedSnapshots {
    /// They end before this entry.
    pub(crate) before: LogId,
    /// Whether they include one at the current position of the group. The next snapshot could get
    /// its name, and has to wait.
    pub(crate) blocks_saves: bool,
}

/// Something that waits until a batch is durable.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Written {
    /// The `Ready` with this number.
    Ready(ReplicaKey, u64),
    /// Entries were removed, so files may be unneeded.
    Compaction(GroupId, Option<ReplacedSnapshots>),
    /// The identity of this host, while the cluster forms.
    Identity,
    /// A higher number of starts, with which this group can be opened again.
    Start(GroupId, u32),
    /// The removal of a deleted group.
    Removal(GroupId),
    /// A step in the life of a placed replica.
    Incarnation(GroupId),
    /// A step of the request of a recovery with this number.
    Recovery(RequestNumber),
    /// A change of [`HostMetadata`] for which a caller waits.
    HostMetadata,
    /// No work waits, but the batch has to be written.
    Nothing,
}

/// The number under which this host serves a request of a recovery or of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestNumber(pub(crate) u64);

/// What the engine has to do after a [`LogReport`].
pub(crate) enum StorageEvent {
    Written(Vec<Written>),
    Cleaned {
        /// The groups that keep the oldest file in the log.
        blocking: Vec<NeededEntries>,
        /// The groups that have entries in kept files.
        kept: Vec<NeededEntries>,
    },
    /// A file of the log no longer exists.
    Lost(LogError),
    Nothing,
}

/// A batch that the writer has received and not written yet.
struct UnwrittenBatch {
    size_bytes: u64,
    reports: Vec<Written>,
}

struct WriteFailure {
    error: LogError,
    retry_at: Tick,
}

pub(crate) struct Storage {
    /// The data that this host stores about itself.
    pub(crate) metadata: HostMetadata,
    start: u32,
    log: GroupLog<AnyFiles>,
    pub(crate) snapshots: Arc<Snapshots<AnyFiles>>,
    pub(crate) writer: Arc<LogWriter>,
    /// The changes of the current round.
    pub(crate) batch: Batch,
    reports: Vec<Written>,
    /// The freezes that are not durable yet.
    freezes: SortedMap<GroupId, RecoveryFreeze>,
    unwritten: VecDeque<UnwrittenBatch>,
    unwritten_bytes: u64,
    /// The size of the entries that followers have accepted in this round, and that are not in the
    /// batch yet.
    accepted_bytes: u64,
    /// The size of all batches of earlier rounds.
    appended_bytes: u64,
    state: LogState,
    /// The space for further files, if the disk can fill soon.
    scarce_bytes: Option<u64>,
    /// A higher limit because of large snapshots, and whether cleaning begins before the limit.
    grown_bytes: u64,
    cleans_early: bool,
    peer_records: PeerRecordWriter,
    jobs: Vec<LogJob>,
    now: Tick,
    write_failure: Option<WriteFailure>,
    clean_failure: Option<LogError>,
    /// The error of the last probe. An idle host has no other sign of a broken disk.
    probe_failure: Option<LogError>,
    /// The tick at which the last job has ended, or at which the writer was last without work.
    progressed: Tick,
    /// The tick at which the running read of entries has begun.
    reading_since: Option<Tick>,
    /// The last tick at which the log was not [failing](Self::is_failing).
    worked_at: Tick,
    /// The tick at which the last batch has become durable.
    written_at: Tick,
    /// See [`Limits::kept_bytes`](crate::settings::Limits::kept_bytes).
    kept_bytes: u64,
    is_cleaning: bool,
    is_checking: bool,
    /// Whether cleaning may achieve something, even if the log is small.
    may_have_garbage: bool,
    /// Whether the last cleaning has reached the limit. The next one then begins as soon as the log
    /// is above it again.
    has_cleaned: bool,
    /// Whether a log with kept files is cleaned only every [`CLEAN_TICKS`]. That slows down writers
    /// that outrun a snapshot transfer.
    pub(crate) throttles_cleaning: bool,
    /// The files that cleaning has to replace, and the tick from which it tries to copy their
    /// entries again.
    damaged: BTreeSet<FileId>,
    next_damaged_copy: Tick,
    /// The ticks from which the next cleaning and the next check are due.
    next_clean: Tick,
    next_check: Tick,
    pub(crate) event_log: HostEventLog,
    /// The time that the last write has taken.
    write_time: Duration,
    pub(crate) pace: DiskPace,
}

impl Storage {
    pub(crate) fn new(
        log: Log<AnyFiles>,
        snapshots: Snapshots<AnyFiles>,
        metadata: HostMetadata,
        settings: &Settings,
    ) -> Self {
        let size_bytes = log.size_bytes();
        Self {
            start: metadata.starts,
            metadata,
            log: log.group(FIRST_GROUP),
            snapshots: Arc::new(snapshots.clone()),
            state: LogState::of(&log),
            scarce_bytes: None,
            writer: Arc::new(LogWriter::new(log, snapshots)),
            // The last run may have had a higher limit.
            grown_bytes: u64::from(settings.may_log_grow) * (size_bytes / 10 * 9),
            cleans_early: false,
            appended_bytes: 0,
            kept_bytes: settings.limits.kept_bytes,
            batch: Batch::default(),
            reports: Vec::new(),
            freezes: SortedMap::new(),
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            accepted_bytes: 0,
            peer_records: PeerRecordWriter::default(),
            jobs: Vec::new(),
            now: Tick::START,
            write_failure: None,
            clean_failure: None,
            probe_failure: None,
            progressed: Tick::START,
            reading_since: None,
            worked_at: Tick::START,
            written_at: Tick::START,
            is_cleaning: false,
            is_checking: false,
            may_have_garbage: true,
            has_cleaned: false,
            throttles_cleaning: false,
            damaged: BTreeSet::new(),
            next_damaged_copy: Tick::START,
            next_clean: Tick::START,
            next_check: Tick::after_start(LOG_CHECK_TICKS),
            event_log: settings.event_log.clone(),
            write_time: Duration::ZERO,
            pace: DiskPace::new(settings.limits.window_bytes, settings.tick()),
        }
    }

    /// Returns the id of this host, which was created together with its directory.
    pub(crate) const fn me(&self) -> HostId {
        self.metadata.identity.replica
    }

    /// Returns the id of the cluster, or 0 before this host has one.
    pub(crate) fn cluster(&self) -> u64 {
        let plan = self.metadata.identity.plan.as_ref();
        plan.map_or(0, |it| it.cluster.0)
    }

    /// Returns the durable log of a group.
    pub(crate) fn log(&self, id: GroupId) -> GroupLog<AnyFiles> {
        self.log.other(id)
    }

    /// Returns whether the durable log of a group has got beyond index 0. Compacted entries count
    /// too.
    pub(crate) fn has_entries(&self, id: GroupId) -> bool {
        self.log(id).last_index() > LogIndex::ZERO
    }

    /// Returns the decision of the last recovery about a replica, even if it is not durable yet.
    pub(crate) fn recovery_freeze(&self, id: GroupId) -> Option<RecoveryFreeze> {
        self.freezes
            .get(&id)
            .cloned()
            .or_else(|| read_recovery_freeze(&self.log(id)))
    }

    /// Adds a freeze to the batch of this round, which the caller has to [`report`](Self::report).
    pub(crate) fn store_recovery_freeze(&mut self, id: GroupId, freeze: RecoveryFreeze) {
        write_recovery_freeze(&mut self.batch, id, &freeze);
        self.freezes.insert(id, freeze);
    }

    /// Returns the ids of all groups that have durable data in the log.
    pub(crate) fn logged_groups(&self) -> Vec<GroupId> {
        self.log.groups()
    }

    /// Returns the size of the log, as the last job has reported it.
    pub(crate) const fn size_bytes(&self) -> u64 {
        self.state.size_bytes
    }

    /// Returns the current limit of the log, which `grow` can have raised.
    pub(crate) fn max_bytes(&self) -> u64 {
        self.state.max_bytes.max(self.grown_bytes)
    }

    /// Returns the size above which the log is cleaned.
    fn target_bytes(&self) -> u64 {
        self.max_bytes() - u64::from(self.cleans_early) * (self.max_bytes() / 4)
    }

    /// Sets the limit of the log to `max_bytes`, where that exceeds the limit in the settings. Pass
    /// 0 for no growth. A raised limit falls again only as fast as the log shrinks, so that no
    /// write has to wait. With `cleans_early`, cleaning begins at three quarters of the limit.
    pub(crate) fn grow(&mut self, max_bytes: u64, cleans_early: bool) {
        // The earlier limit stays, but only up to nine tenths of the current size.
        let earlier = self.grown_bytes.min(self.state.size_bytes / 10 * 9);
        self.grown_bytes = max_bytes.max(earlier);
        self.cleans_early = cleans_early;
    }

    /// Returns the size of all changes since the start.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes + self.batch.size_bytes() as u64
    }

    pub(crate) const fn is_disk_full(&self) -> bool {
        self.state.is_disk_full
    }

    /// Returns the batch of this round. Makes sure that it is written, and that `written` is
    /// reported afterwards.
    pub(crate) fn report(&mut self, written: Written) -> &mut Batch {
        self.reports.push(written);
        &mut self.batch
    }

    /// Adds the data of this host to the batch of this round, and reports `written` when it is
    /// durable.
    pub(crate) fn store_metadata(&mut self, written: Written) {
        self.metadata.write(&mut self.batch);
        self.report(written);
    }

    /// Returns the number with which this process has started. It is durable, so no other process
    /// of this host has it in the ids of its requests.
    pub(crate) const fn start(&self) -> u32 {
        self.start
    }

    /// Takes a new start number for a group that is opened again, and reports it as
    /// [`Written::Start`] when it is durable. Until then, a crash would give the next process the
    /// same number.
    pub(crate) fn count_reopening(&mut self, id: GroupId) {
        self.metadata.starts += 1;
        self.store_metadata(Written::Start(id, self.metadata.starts));
    }

    /// Queues the known starts and last writes of the other hosts, for the job that closes the log.
    /// With these records, this host later notices if a peer starts from an old copy of its
    /// directory. Does nothing on a full disk.
    pub(crate) fn store_last_starts(&self, starts: &Starts) {
        if !self.is_disk_full() {
            let mut batch = Batch::default();
            host::write_starts(&mut batch, starts);
            self.writer.add(batch);
        }
    }

    /// Adds the last starts and the features of the other hosts to the batch of this round.
    /// Postpones this while the disk hangs or fails: see `has_unstored_peer_records`.
    pub(crate) fn store_peer_records(
        &mut self,
        starts: &Starts,
        features: &SortedMap<HostId, Features>,
    ) {
        // Otherwise each restart of another host would add to the writes that wait for an unhealthy
        // disk.
        if self.is_hanging() || self.write_failure.is_some() {
            self.peer_records.is_due = true;
            return;
        }
        self.peer_records
            .write((&mut self.batch, self.now), starts, features);
        self.report(Written::Nothing);
    }

    /// Returns whether [`store_peer_records`](Self::store_peer_records) has to be called again.
    pub(crate) const fn has_unstored_peer_records(&self) -> bool {
        self.peer_records.is_due
    }

    /// Wraps work on the log as a job, whose result also contains the time that it has taken. The
    /// jobs of the log run one after the other, and only a copy runs beside them.
    pub(crate) fn job(&self, job: LogJob) -> TypedJob<(LogReport, Duration)> {
        let writer = Arc::clone(&self.writer);
        let is_copy = matches!(job, LogJob::Copy(_));
        let queue = if is_copy { Queue::Copy } else { Queue::Log };
        TypedJob::new(queue, move |worker| {
            let start = (worker.now)();
            if let Some(report) = writer.run(job) {
                (worker.report)((report, (worker.now)() - start));
            }
        })
    }

    /// Returns whether a group is the catalog of placement. The id is not enough: without
    /// placement, a group of the user can have it.
    pub(crate) fn is_catalog(&self, id: GroupId) -> bool {
        // Only a host with placement stores the value that `read_acted_index` returns.
        id == CATALOG && read_acted_index(&self.log(CATALOG)).is_some()
    }

    /// Returns whether this round ends with a write that is probably short enough for an inline
    /// job. The thread of the engine runs such a job itself.
    pub(crate) fn has_inline_write(&self) -> bool {
        !self.reports.is_empty()
            && self.batch.size_bytes() <= INLINE_WRITE_BYTES
            && self.write_time <= INLINE_WRITE_TIME
            && self.is_idle()
    }

    /// Ends a round of the engine: passes its batch to the writer, and begins a cleaning if one is
    /// due. Returns the jobs to run. `stuck` returns the groups that cannot be compacted, whose
    /// entries the cleaning may move into kept files.
    pub(crate) fn jobs(
        &mut self,
        stuck: impl FnOnce() -> BTreeSet<GroupId>,
    ) -> Jobs<(LogReport, Duration)> {
        self.accepted_bytes = 0;
        if !self.reports.is_empty() {
            let bytes = self.batch.size_bytes() as u64;
            self.unwritten_bytes += bytes;
            self.appended_bytes += bytes;
            self.unwritten.push_back(UnwrittenBatch {
                size_bytes: bytes,
                reports: mem::take(&mut self.reports),
            });
            self.writer.add(self.batch.take());
            // After a failure, `tick` starts the next attempt.
            if self.write_failure.is_none() {
                self.jobs.push(LogJob::Write);
            }
        }
        let is_large = self.state.size_bytes > self.target_bytes();
        let needs_cleaning = self.may_have_garbage || self.state.is_disk_full || is_large;
        let is_due =
            self.now >= self.next_clean || is_large && self.has_cleaned && !self.throttles_cleaning;
        if needs_cleaning && !self.is_cleaning && is_due {
            self.is_cleaning = true;
            self.may_have_garbage = false;
            self.next_clean = self.now + CLEAN_TICKS;
            let mut cleaning = Cleaning::new(stuck(), self.kept_bytes);
            (cleaning.grown_bytes, cleaning.target_bytes) = (self.grown_bytes, self.target_bytes());
            cleaning.damaged.clone_from(&self.damaged);
            cleaning.copies_damaged = self.now >= self.next_damaged_copy;
            self.jobs.push(LogJob::Clean(Box::new(cleaning)));
        }
        let jobs = mem::take(&mut self.jobs).into_iter();
        jobs.map(|it| self.job(it)).collect()
    }

    /// Returns whether the log has been written since the last tick, or is being written.
    pub(crate) fn is_in_use(&self) -> bool {
        self.now - self.written_at <= 1 || !self.unwritten.is_empty()
    }

    /// Returns whether no write, cleaning or check is queued or running.
    fn is_idle(&self) -> bool {
        self.unwritten.is_empty() && !self.is_cleaning && !self.is_checking
    }

    /// Records that entries were removed from the log. If `is_urgent`, the log is cleaned in the
    /// next round.
    pub(crate) const fn note_entries_removed(&mut self, is_urgent: bool) {
        self.may_have_garbage = true;
        if is_urgent {
            self.next_clean = Tick::START;
        }
    }

    /// Requests a cleaning if the disk can fill soon, because each cleaning measures the free space
    /// again.
    pub(crate) const fn review_space(&mut self) {
        self.may_have_garbage |= self.scarce_bytes.is_some();
    }

    pub(crate) fn record_metrics(&self) {
        gauge!("almadia_log_queue_bytes").set(self.unwritten_bytes as f64);
    }

    pub(crate) fn has_file(&self, id: FileId) -> bool {
        self.log.has_file(id)
    }

    /// Sets the files that are damaged. The log is cleaned until they are gone.
    pub(crate) fn replace_files(&mut self, damaged: BTreeSet<FileId>) {
        planted!(DamagedLogStays => return);
        self.may_have_garbage |= !damaged.is_empty();
        self.damaged = damaged;
    }

    /// Advances the clock by one tick, and retries a failed write when that is due. `is_voter` is
    /// true if other hosts rely on this log. Only then does a job regularly check that its files
    /// exist and that the disk accepts writes.
    pub(crate) fn tick(&mut self, is_voter: bool) {
        self.now += 1;
        if self.is_idle() {
            self.progressed = self.now;
        }
        if !self.is_failing() {
            self.worked_at = self.now;
        }
        if let Some(failure) = self
            .write_failure
            .as_mut()
            .filter(|it| self.now >= it.retry_at)
        {
            // Only one attempt runs at a time. If it fails, `finished` sets the next tick.
            failure.retry_at = Tick::NEVER;
            self.jobs.push(LogJob::Write);
        }
        if !is_voter {
            self.probe_failure = None;
            self.next_check = self.now + LOG_CHECK_TICKS;
        } else if self.now >= self.next_check && !self.is_checking {
            self.is_checking = true;
            self.next_check = self.now + LOG_CHECK_TICKS;
            self.jobs.push(LogJob::Check);
        }
    }

    /// Processes the result of a job that has taken the time `took`.
    pub(crate) fn finished(&mut self, report: LogReport, took: Duration) -> StorageEvent {
        if let Some(state) = report.state {
            self.state = state;
            self.progressed = self.now;
        }
        let event = match report.outcome {
            LogOutcome::Written(count) => self.written(count, took),
            LogOutcome::WriteFailed(error) => {
                let retry_at = self.now + WRITE_RETRY_TICKS;
                self.write_failure = Some(WriteFailure { error, retry_at });
                StorageEvent::Nothing
            }
            LogOutcome::Copied(cleaning) => {
                self.jobs.push(LogJob::Clean(cleaning));
                StorageEvent::Nothing
            }
            LogOutcome::Cleaned {
                blocking,
                failure,
                kept,
                rest,
                scarce_bytes,
            } => {
                self.scarce_bytes = scarce_bytes;
                // A cleaning pauses while a separate job copies entries into a kept file, and
                // continues after `Copied`.
                self.is_cleaning = rest.is_some();
                self.jobs.extend(rest.map(LogJob::Copy));
                self.cleaned(failure, !kept.is_empty());
                StorageEvent::Cleaned { blocking, kept }
            }
            LogOutcome::Checked {
                files,
                probe,
                scarce_bytes,
            } => {
                self.is_checking = false;
                self.scarce_bytes = scarce_bytes;
                // The log notices a full disk from its reserve.
                self.probe_failure = probe.err().filter(|it| !it.is_disk_full());
                if self.probe_failure.is_some() {
                    self.next_check = self.now + WRITE_RETRY_TICKS;
                } else {
                    // The probe is a small durable write, so it measures the sync time of an idle
                    // disk.
                    self.pace.written(0, took);
                }
                files.map_or_else(StorageEvent::Lost, |()| StorageEvent::Nothing)
            }
        };
        if let Some(WriteFailure { error, .. }) = &self.write_failure {
            self.state.is_disk_full |= error.is_disk_full();
        }
        event
    }

    /// Records that the oldest `count` batches have become durable in the time `took`. Returns
    /// everything that has waited for them.
    fn written(&mut self, count: usize, took: Duration) -> StorageEvent {
        self.written_at = self.now;
        // An empty batch does not reach the disk.
        if let bytes @ 1.. = self
            .unwritten
            .range(..count)
            .map(|batch| batch.size_bytes)
            .sum::<u64>()
        {
            self.pace.written(bytes, took);
            if took >= LOGGED_WRITE {
                self.event_log.record_with(
                    LogLine::warn("the disk is slow"),
                    &format_args!("{took:.0?} to write and sync {bytes} bytes"),
                );
            }
        }
        let mut all = Vec::new();
        for UnwrittenBatch {
            size_bytes,
            reports,
        } in self.unwritten.drain(..count)
        {
            self.unwritten_bytes -= size_bytes;
            counter!("almadia_log_bytes").increment(size_bytes);
            if all.is_empty() {
                all = reports;
            } else {
                all.extend(reports);
            }
        }
        // Forgets each freeze that the log now contains, and all of them if no batch is pending.
        let is_unwritten = |id: GroupId, freeze: &RecoveryFreeze| {
            read_recovery_freeze(&self.log.other(id)).is_none_or(|it| it != *freeze)
        };
        self.freezes.retain(|&id, freeze| {
            is_unwritten(id, freeze) && !(self.unwritten.is_empty() && self.reports.is_empty())
        });
        histogram!("almadia_log_write_seconds").record(took);
        self.write_time = took;
        if self.write_failure.take().is_some() {
            // The batches that have arrived since the failure have no jobs.
            self.jobs
                .extend(self.unwritten.iter().map(|_| LogJob::Write));
        }
        StorageEvent::Written(all)
    }

    /// Records the outcome of a cleaning, and decides how soon the next one is needed. `has_kept`
    /// is true if groups have entries in kept files.
    fn cleaned(&mut self, mut failure: Option<LogError>, has_kept: bool) {
        self.may_have_garbage |= failure.is_some() || has_kept || !self.damaged.is_empty();
        if failure.is_some() && !self.damaged.is_empty() {
            self.next_damaged_copy = self.now + DAMAGED_COPY_TICKS;
            // The log still works, as long as it need not shrink.
            failure.take_if(|_| self.state.size_bytes <= self.max_bytes());
        }
        self.has_cleaned = self.state.size_bytes <= self.target_bytes()
            && !self.state.is_disk_full
            && failure.is_none();
        // Nothing is left to do, so the next cleaning may begin as soon as there is a reason for
        // it.
        if self.has_cleaned && !self.may_have_garbage {
            self.next_clean = Tick::START;
        }
        if !self.is_cleaning {
            self.clean_failure = failure;
        }
    }

    /// Records that a read of entries begins, or that the last one has ended.
    pub(crate) fn set_reading(&mut self, is_reading: bool) {
        self.reading_since = is_reading.then_some(self.now);
    }

    /// Returns whether a job or a read has taken an election timeout longer than the speed of the
    /// disk explains. The allowed time depends on the size of the oldest unwritten batch, and is at
    /// most `HANGING_TICKS`.
    pub(crate) fn is_hanging(&self) -> bool {
        let since = self.reading_since.unwrap_or(self.now).min(self.progressed);
        let waited = self.now - since;
        waited > ELECTION_TICKS
            && waited
                > self
                    .pace
                    .hang_timeout_ticks(self.unwritten.front().map_or(0, |batch| batch.size_bytes))
    }

    /// Returns whether writes become durable, however long their queue is.
    pub(crate) fn makes_progress(&self) -> bool {
        self.write_failure.is_none() && !self.is_hanging()
    }

    /// Returns whether the log cannot be written at the moment, or cannot be cleaned although the
    /// disk has space.
    pub(crate) fn is_failing(&self) -> bool {
        let cannot_clean = self
            .clean_failure
            .as_ref()
            .is_some_and(|it| !it.is_disk_full());
        let cannot_write = self.write_failure.is_some() || self.probe_failure.is_some();
        self.is_hanging() || cannot_write || cannot_clean || self.lacks_space()
    }

    /// Returns whether the log takes no entries and has no space to shrink, although its reserve is
    /// intact.
    fn lacks_space(&self) -> bool {
        let failure = self.clean_failure.as_ref();
        failure.is_some_and(LogError::is_disk_full) && !self.state.is_disk_full && self.room() == 0
    }

    /// Returns whether the failing log is full, or whether its writes have failed or hung for more
    /// than `HANGING_TICKS`. Even groups without writes should then get other leaders, because
    /// moving a group needs new entries.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_failing() && (self.room() == 0 || self.now - self.worked_at > HANGING_TICKS)
    }

    /// Asserts that the room counts each unwritten batch once.
    pub(crate) fn check_invariants(&self) {
        let bytes: u64 = self.unwritten.iter().map(|batch| batch.size_bytes).sum();
        assert_eq!(self.unwritten_bytes, bytes, "the room of the log is wrong");
    }

    /// Returns the problems of the log for the status. An error that means a full disk is not
    /// listed as `Problem::Log`.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let write_failure = self.write_failure.as_ref().map(|failure| &failure.error);
        let write_failure = write_failure.or(self.probe_failure.as_ref());
        let errors = write_failure.into_iter().chain(&self.clean_failure);
        let errors = errors.filter(|error| !error.is_disk_full());
        let errors = errors.map(|error| Problem::Log {
            error: error.to_string(),
        });
        let full = (self.state.is_disk_full || self.lacks_space()).then_some(Problem::DiskFull);
        let hanging = self.is_hanging().then_some(Problem::DiskHanging);
        errors.chain(full).chain(hanging)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use crate::log::GroupId;
    use crate::testing::Parts;

    #[test]
    fn a_crash_during_a_reopening_does_not_repeat_the_start_of_a_process() {
        let folder = TempDir::new().unwrap();
        let mut crashing = Parts::new(&folder);
        crashing.storage.count_reopening(GroupId(2));
        let used = crashing.storage.start();
        drop(crashing);
        assert!(Parts::new(&folder).storage.start() > used);
    }
}
