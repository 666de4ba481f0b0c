//! The thread that owns the log.
//!
//! It handles jobs in their order. After the first failed write, it writes nothing more.

use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use almadia::LogIndex;
use almadia::multi::GroupId;
use parking_lot::Mutex;
use rustc_hash::FxHashSet;

use crate::cleaner::Cleaner;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupLog, Log};
use crate::{Status, WalError};

/// The time between two checks of the files.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Groups that should be compacted, each up to an index.
pub(crate) type Crowded = Arc<[(GroupId, LogIndex)]>;

/// What the writer tells the handles.
#[derive(Default)]
pub(crate) struct Reports {
    /// The number of the last cleaning, and its result.
    pub(crate) crowded: Mutex<(u64, Crowded)>,
    pub(crate) status: Mutex<Status>,
}

type Callback = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// Calls a callback exactly once, even if the writer has panicked.
pub(crate) struct Done(Option<Callback>);

impl Done {
    pub(crate) fn new(callback: impl FnOnce(Result<(), WalError>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    fn call(&mut self, result: Result<(), WalError>) {
        if let Some(callback) = self.0.take() {
            // The panic of one user must not stop the writes of the others.
            drop(catch_unwind(AssertUnwindSafe(|| callback(result))));
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        self.call(Err(WalError::Stopped));
    }
}

/// Adds changes that depend on the present state of a group.
pub(crate) type Edit = Box<dyn FnOnce(&mut Batch, &GroupLog<AnyFiles>) + Send>;

pub(crate) enum Job {
    /// The changes of any number of groups.
    Changes(Batch),
    /// The changes of only this group.
    Node(GroupId, Batch),
    Edit(GroupId, Edit),
    Clean,
}

/// The jobs of the next write.
#[derive(Default)]
struct Round {
    batch: Batch,
    waiting: Vec<Done>,
    /// The groups that the batch is known to change, and whether it can change others.
    groups: FxHashSet<GroupId>,
    has_other_groups: bool,
}

pub(crate) struct Writer {
    log: Log<AnyFiles>,
    cleaner: Cleaner,
    reports: Arc<Reports>,
    round: Round,
    failure: Option<WalError>,
    next_review: Instant,
    /// Whether the log was written since the last review.
    is_busy: bool,
}

impl Writer {
    pub(crate) fn new(log: Log<AnyFiles>, reports: Arc<Reports>) -> Self {
        let writer = Self {
            log,
            cleaner: Cleaner::new(Arc::clone(&reports)),
            reports,
            round: Round::default(),
            failure: None,
            next_review: Instant::now() + REVIEW_INTERVAL,
            is_busy: false,
        };
        writer.report(0);
        writer
    }

    /// Works until all senders are gone, and all their jobs are done.
    pub(crate) fn run(mut self, jobs: &Receiver<(Job, Done)>) {
        let max_bytes = self.log.max_write_bytes();
        loop {
            match jobs.recv_timeout(self.cleaner.pause()) {
                Ok(first) => {
                    for (job, done) in iter::once(first).chain(jobs.try_iter()) {
                        let has_written = self.add(job, done);
                        if has_written || self.round.batch.size_bytes() >= max_bytes {
                            break;
                        }
                    }
                    self.write();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            if self.failure.is_none() {
                self.cleaner.tend(&mut self.log);
                self.review();
                self.report(0);
            } else {
                self.cleaner.abandon();
            }
        }
        self.cleaner.abandon();
        if self.failure.is_none() {
            self.log.remove_unused_files();
            // The old record stays true.
            drop(self.log.record_end());
        }
    }

    /// Adds a job to the round. Returns whether the earlier jobs had to be written first.
    fn add(&mut self, job: Job, mut done: Done) -> bool {
        let round = &self.round;
        let must_write = match &job {
            Job::Changes(_) | Job::Node(..) => false,
            Job::Edit(group, _) => round.has_other_groups || round.groups.contains(group),
            Job::Clean => true,
        };
        if must_write {
            self.write();
        }
        let round = &mut self.round;
        match job {
            Job::Changes(batch) => {
                round.has_other_groups = true;
                round.batch.join(batch);
            }
            Job::Node(group, batch) => {
                round.groups.insert(group);
                round.batch.join(batch);
            }
            Job::Edit(group, edit) => {
                round.groups.insert(group);
                edit(&mut round.batch, &self.log.group(group));
            }
            Job::Clean => {
                let result = self.result();
                let result = result.and_then(|()| self.cleaner.clean_fully(&mut self.log));
                self.report(0);
                done.call(result);
                return true;
            }
        }
        round.waiting.push(done);
        must_write
    }

    /// Writes the round with one fsync, and calls its callbacks.
    fn write(&mut self) {
        let batch = std::mem::take(&mut self.round.batch);
        if self.failure.is_none() && !batch.is_empty() {
            self.failure = self.log.write(&batch).err().map(WalError::from);
            self.is_busy = true;
            self.cleaner.note_write();
            self.report(self.failure.is_none().into());
        }
        let result = self.result();
        for mut done in self.round.waiting.drain(..) {
            done.call(result.clone());
        }
        self.round.groups.clear();
        self.round.has_other_groups = false;
    }

    fn result(&self) -> Result<(), WalError> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Once in a while, checks that a busy log still has its files, and lets an idle one record its
    /// end and free its buffer.
    fn review(&mut self) {
        let now = Instant::now();
        if now < self.next_review {
            return;
        }
        self.next_review = now + REVIEW_INTERVAL;
        self.log.review_reuse();
        if std::mem::take(&mut self.is_busy) {
            self.failure = self.log.check_files().err().map(WalError::from);
        } else {
            self.log.free_buffer();
            drop(self.log.record_end());
        }
    }

    fn report(&self, new_writes: u64) {
        let mut status = self.reports.status.lock();
        status.writes += new_writes;
        status.size_bytes = self.log.size_bytes();
        status.kept_files = self.log.kept_files();
        status.is_disk_full = self.log.is_disk_full();
        status.failure.clone_from(&self.failure);
    }
}
