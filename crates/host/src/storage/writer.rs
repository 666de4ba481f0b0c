//! The jobs that write and clean the log.
//!
//! A write combines all waiting batches, so that they share one fsync. `storage.rs` decides when
//! these jobs run.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

use super::host::read_acted_index;
use crate::files::AnyFiles;
use crate::log::{Batch, Cleaning, Log, LogError, NeededEntries};
use crate::membership::CATALOG;
use crate::snapshots::{DiskSpace, Snapshots};
use crate::tuning::LOW_SPACE_BYTES;

pub(crate) enum LogJob {
    /// Write the waiting batches.
    Write,
    /// Remove old files.
    Clean(Box<Cleaning<AnyFiles>>),
    /// Write a kept file. Only this job runs beside the others.
    Copy(Box<Cleaning<AnyFiles>>),
    /// Check that the files of the log still exist, and that the disk works. Record where the log
    /// ends.
    Check,
    /// Write the remaining batches, and record where the log ends.
    Close,
}

/// The result of a [`LogJob`].
pub(crate) struct LogReport {
    pub(crate) outcome: LogOutcome,
    /// `None` if the job has not used the log.
    pub(crate) state: Option<LogState>,
}

pub(crate) enum LogOutcome {
    /// This number of batches is durable.
    Written(usize),
    WriteFailed(LogError),
    Copied(Box<Cleaning<AnyFiles>>),
    Cleaned {
        /// The groups that keep the oldest file in the log.
        blocking: Vec<NeededEntries>,
        failure: Option<LogError>,
        /// The groups with entries in kept files.
        kept: Vec<NeededEntries>,
        /// The cleaning, if it continues after a copy.
        rest: Option<Box<Cleaning<AnyFiles>>>,
        scarce_bytes: Option<u64>,
    },
    Checked {
        files: Result<(), LogError>,
        probe: Result<(), LogError>,
        scarce_bytes: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LogState {
    pub(crate) size_bytes: u64,
    pub(crate) max_bytes: u64,
    pub(crate) reserve_bytes: u64,
    /// See [`Log::left_bytes`].
    pub(crate) left_bytes: u64,
    pub(crate) is_disk_full: bool,
}

impl LogState {
    pub(crate) fn of(log: &Log<AnyFiles>) -> Self {
        Self {
            size_bytes: log.size_bytes(),
            max_bytes: log.least_max_bytes(),
            reserve_bytes: log.reserve_bytes(),
            left_bytes: log.left_bytes(),
            is_disk_full: log.is_disk_full(),
        }
    }
}

/// The log, and the batches that wait to be written to it.
pub(crate) struct LogWriter {
    log: Mutex<Log<AnyFiles>>,
    waiting: Mutex<VecDeque<Batch>>,
    snapshots: Snapshots<AnyFiles>,
}

impl LogWriter {
    pub(crate) fn new(log: Log<AnyFiles>, snapshots: Snapshots<AnyFiles>) -> Self {
        Self {
            log: Mutex::new(log),
            waiting: Mutex::default(),
            snapshots,
        }
    }

    /// Queues a batch for the next `Write` or `Close` job.
    pub(crate) fn add(&self, batch: Batch) {
        self.waiting.lock().push_back(batch);
    }

    /// Writes a batch durably on the calling thread, before the waiting ones. These must not
    /// concern the same group.
    pub(crate) fn write_now(&self, batch: &Batch) -> Result<(), LogError> {
        self.log.lock().write(batch)
    }

    /// Waits until no job uses the log. All writes wait while the caller has it.
    pub(crate) fn log(&self) -> MutexGuard<'_, Log<AnyFiles>> {
        self.log.lock()
    }

    /// Runs a job, which can block. Returns `None` after `Close`, and after a `Write` that has
    /// found no waiting batch.
    pub(crate) fn run(&self, job: LogJob) -> Option<LogReport> {
        match job {
            LogJob::Write => self.with_log(|log| self.write(log)),
            LogJob::Clean(cleaning) => self.with_log(|log| Some(self.clean(log, cleaning))),
            LogJob::Copy(mut cleaning) => {
                cleaning.copy();
                Some(LogReport {
                    outcome: LogOutcome::Copied(cleaning),
                    state: None,
                })
            }
            LogJob::Check => self.with_log(|log| {
                let probe = log.probe();
                // A log that is no longer busy deletes the old files that it has retained for
                // reuse.
                log.review_reuse();
                let files = log.check_files();
                Some(LogOutcome::Checked {
                    files,
                    probe,
                    scarce_bytes: self.review_space(log),
                })
            }),
            LogJob::Close => self.with_log(|log| {
                while let Some(LogOutcome::Written(_)) = self.write(log) {}
                // With this record, the next start notices if the end of the log is missing. An
                // error is ignored.
                drop(log.record_end());
                log.remove_unused_files();
                None
            }),
        }
    }

    /// Runs `work` with the locked log, and adds the resulting state of the log to its outcome.
    fn with_log(
        &self,
        work: impl FnOnce(&mut Log<AnyFiles>) -> Option<LogOutcome>,
    ) -> Option<LogReport> {
        let mut log = self.log.lock();
        Some(LogReport {
            outcome: work(&mut log)?,
            state: Some(LogState::of(&log)),
        })
    }

    /// Writes the oldest waiting batches with one fsync. After an error, they stay in the queue for
    /// another attempt. Returns `None` if an earlier job has already written all batches.
    fn write(&self, log: &mut Log<AnyFiles>) -> Option<LogOutcome> {
        let max_bytes = log.max_write_bytes();
        let mut waiting = self.waiting.lock();
        let mut bytes = 0;
        let fits = |batch: &&Batch| {
            let has_room = bytes < max_bytes;
            bytes += batch.size_bytes();
            has_room
        };
        let count = waiting.iter().take_while(fits).count();
        let batches: Vec<Batch> = waiting.drain(..count).collect();
        drop(waiting);
        let written = match &batches[..] {
            [] => return None,
            [batch] => log.write(batch),
            batches => {
                let mut all = Batch::default();
                batches.iter().for_each(|batch| all.append_batch(batch));
                log.write(&all)
            }
        };
        planted!(BatchDropped => return Some(LogOutcome::Written(count)));
        let Err(error) = written else {
            return Some(LogOutcome::Written(count));
        };
        let mut waiting = self.waiting.lock();
        for batch in batches.into_iter().rev() {
            waiting.push_front(batch);
        }
        Some(LogOutcome::WriteFailed(error))
    }

    /// Measures the free space, and returns it only if the disk can fill soon. In this case, also
    /// reserves space for a snapshot of the catalog, which could otherwise miss the deletions that
    /// free the disk.
    fn review_space(&self, log: &Log<AnyFiles>) -> Option<u64> {
        let DiskSpace {
            free_bytes: free,
            size_bytes: size,
        } = self.snapshots.space()?;
        metrics::gauge!("almadia_disk_free_bytes").set(free as f64);
        metrics::gauge!("almadia_disk_size_bytes").set(size as f64);
        // The disk can fill soon if its free space is below `LOW_SPACE_BYTES` plus twice the limit
        // of the log.
        if free.saturating_sub(LOW_SPACE_BYTES) / 2 >= log.max_bytes() {
            return None;
        }
        // `read_acted_index` has a value only on a host with placement, and so with a catalog.
        if !log.is_disk_full() && read_acted_index(&log.group(CATALOG)).is_some() {
            self.snapshots.reserve(log.reserve_bytes() / 4);
        }
        // The spare file only keeps space for later snapshots, so its size counts as free.
        Some(free + self.snapshots.spare_bytes())
    }

    /// Cleans the log to its target size, or to twice its reserve on a full disk. Then tries to
    /// restore the reserve.
    fn clean(&self, log: &mut Log<AnyFiles>, mut cleaning: Box<Cleaning<AnyFiles>>) -> LogOutcome {
        log.grown_bytes = cleaning.grown_bytes;
        log.plan_reuse();
        let max_bytes = if log.is_disk_full() {
            // Every file that can go helps. Moving entries into kept files would free nothing.
            cleaning.stuck.clear();
            cleaning.damaged.clear();
            2 * log.reserve_bytes()
        } else {
            cleaning.target_bytes
        };
        let (blocking, failure) = match log.clean_to(max_bytes, &mut cleaning) {
            Ok(blocking) => (blocking, None),
            Err(error) => (log.blocking_after(&error, &cleaning), Some(error)),
        };
        // A snapshot frees more space than it takes, but only when it is complete.
        if !self.snapshots.is_writing() {
            log.reserve();
        }
        log.extend_on_full_disk();
        LogOutcome::Cleaned {
            scarce_bytes: self.review_space(log),
            blocking,
            failure,
            kept: log.kept_needs(),
            rest: Some(cleaning).filter(|it| it.is_interrupted()),
        }
    }
}
