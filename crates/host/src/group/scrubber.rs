//! Finds damaged files before they are needed, and has them replaced.
//!
//! One job at a time reads a part of the stored files: see `walk`. A pause follows that keeps the
//! rate. The groups take no part in this, so they stay asleep.
//!
//! | damaged file | what replaces it |
//! |---|---|
//! | snapshot | a new snapshot, as soon as the replica runs and has a complete state that is at least as recent |
//! | log file, kept file | cleaning: it copies the intact entries, and lets the groups of the others save their states |
//! | `end`, `groups` | the job itself, from memory |
//!
//! Until then, the file is a [`Problem`].
//!
//! A file is damaged if it is missing, too short or unreadable, has a wrong checksum, or is a
//! snapshot of another group or entry. Where possible, the job first drops the file from the cache
//! of the system, so that its reads reach the disk. It skips the files that no start needs.
//!
//! A full disk prevents a replacement. So does a group that is closed, has diverged, cannot save
//! its state, or keeps its history. During an upgrade, the new program writes the replacement in
//! its own format, which can prevent a rollback on this host.

mod walk;

use std::sync::Arc;

use almadia::LogId;
use metrics::counter;

use self::walk::{ScrubWalk, Stop, StoredFile};
use super::groups::{Groups, GroupsView};
use super::running::RunningGroup;
use crate::clock::Tick;
use crate::jobs::{Jobs, TypedJob};
use crate::machine::GroupFile;
use crate::membership::ReplicaKey;
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::status::problem::Problem;
use crate::storage::{Storage, is_placed, snapshot_id};
use crate::tuning::{
    ELECTION_TICKS, LOADING_TICKS, MAX_GROUP_PROBLEMS, MAX_SCRUB_BYTES, SCRUB_PASS_STEPS,
    SCRUB_REVIEW_TICKS,
};

/// The result of a job.
pub(crate) struct Scrubbed(Box<ScrubWalk>, walk::ScrubReport);

/// A file that was found damaged, and is still needed.
struct Damage {
    error: String,
    /// The last pass that has found it.
    pass: u64,
    /// The replica that was running when a snapshot was found.
    replica: Option<SnapshotOwner>,
}

struct SnapshotOwner {
    key: ReplicaKey,
    /// Whether the replica was asked for a new snapshot.
    is_asked: bool,
}

pub(crate) struct Scrubber {
    /// The rate, and the least work of a job.
    bytes_per_tick: f64,
    step_bytes: u64,
    /// `None` while a job runs, and if the check is turned off.
    walk: Option<Box<ScrubWalk>>,
    /// The tick of the next job, or of the running one.
    next: Tick,
    /// The number of the current pass over all files, and the tick at which it has begun.
    pass: u64,
    pass_began: Tick,
    damaged: SortedMap<StoredFile, Damage>,
    /// The error of the last job, if it could read no file at all.
    failure: Option<String>,
    pub(crate) jobs: Jobs<Scrubbed>,
}

impl Scrubber {
    /// Creates the scrubber, and schedules its first pass. A rate of 0 turns it off.
    pub(crate) fn new(settings: &Settings, storage: &Storage, group_file: Arc<GroupFile>) -> Self {
        let rate = settings.scrub_bytes_per_second;
        let step_bytes = settings.limits.scrub_bytes;
        let mut scrubber = Self {
            bytes_per_tick: rate as f64 * settings.tick().as_secs_f64(),
            step_bytes,
            walk: (rate > 0).then(|| Box::new(ScrubWalk::new(storage, group_file, step_bytes))),
            next: Tick::NEVER,
            pass: 0,
            pass_began: Tick::START,
            damaged: SortedMap::new(),
            failure: None,
            jobs: Jobs::new(),
        };
        if rate > 0 {
            // The start has just read the files.
            scrubber.begin_pass(Tick::START);
        }
        scrubber
    }

    /// Returns the number of ticks that reading `bytes` may take at the configured rate.
    fn ticks_for(&self, bytes: u64) -> u64 {
        (bytes as f64 / self.bytes_per_tick).ceil() as u64
    }

    /// Schedules the next pass over all files. Passes have a minimum distance, so that a host with
    /// little data does not read it constantly.
    fn begin_pass(&mut self, not_before: Tick) {
        let shortest = self.ticks_for(SCRUB_PASS_STEPS * self.step_bytes);
        self.next = not_before.max(self.pass_began.saturating_add(shortest));
        self.pass += 1;
        self.pass_began = self.next;
    }

    /// Regularly retries the replacement of damaged files, and starts the next job when its pause
    /// has ended.
    pub(crate) fn tick(&mut self, groups: &mut Groups, storage: &mut Storage) {
        let now = groups.now();
        if now % SCRUB_REVIEW_TICKS == 0 && !self.damaged.is_empty() {
            self.review(groups, storage);
        }
        if let Some(mut walk) = self.walk.take_if(|_| now >= self.next) {
            let bytes = (self.bytes_per_tick as u64).min(MAX_SCRUB_BYTES);
            let bytes = bytes.max(self.step_bytes);
            self.next = now;
            self.jobs.push(TypedJob::background(move || {
                let report = walk.step(bytes);
                Some(Scrubbed(walk, report))
            }));
        }
    }

    /// Records the damage that a job has found, and schedules the next job so that the configured
    /// rate is kept.
    pub(crate) fn done(&mut self, done: Scrubbed, groups: &mut Groups, storage: &mut Storage) {
        let Scrubbed(walk, report) = done;
        counter!("almadia_scrub_bytes").increment(report.read_bytes);
        self.next = self.next.saturating_add(self.ticks_for(report.cost_bytes));
        self.walk = Some(walk);
        self.failure = None;
        for (subject, error) in report.damaged {
            if is_needed(subject, groups, storage) {
                self.note(subject, error, groups);
            }
        }
        match report.stop {
            Stop::Limit => {}
            Stop::End => {
                counter!("almadia_scrub_passes").increment(1);
                // The operator may have put a file back.
                self.damaged.retain(|_, it| it.pass == self.pass);
                self.begin_pass(self.next);
            }
            Stop::Error(failure) => {
                self.failure = failure;
                self.next = self.next.max(groups.now() + ELECTION_TICKS);
            }
        }
        self.review(groups, storage);
    }

    /// Records a damaged file, or that the current pass has found it again.
    fn note(&mut self, subject: StoredFile, error: String, groups: &mut Groups) {
        let replica = match subject {
            StoredFile::Snapshot(id, _) => groups.get(id).map(|group| SnapshotOwner {
                key: group.key(),
                is_asked: false,
            }),
            StoredFile::End | StoredFile::Groups | StoredFile::Log(_) => None,
        };
        let damage = self.damaged.entry(subject).or_insert_with(|| {
            counter!("almadia_damaged_files").increment(1);
            groups.has_new_problem = true;
            Damage {
                error,
                pass: 0,
                replica,
            }
        });
        damage.pass = self.pass;
    }

    /// Forgets the files that were replaced, and requests the replacement of the others.
    fn review(&mut self, groups: &mut Groups, storage: &mut Storage) {
        self.damaged.retain(|subject, damage| match *subject {
            _ if !is_needed(*subject, groups, storage) => false,
            StoredFile::End | StoredFile::Groups | StoredFile::Log(_) => true,
            StoredFile::Snapshot(id, last) => {
                let Some(group) = groups.get_mut(id) else {
                    return true;
                };
                // Another run of the replica has read the file, or does not need it yet.
                let own = damage
                    .replica
                    .as_mut()
                    .filter(|owner| owner.key == group.key());
                let Some(SnapshotOwner { is_asked, .. }) = own else {
                    return false;
                };
                let asks = !*is_asked && can_replace(group, last);
                planted!(DamagedSnapshotStays => let asks = false);
                if asks {
                    // This flag makes the group save a new snapshot at its next tick. It is cleared
                    // when the file is written.
                    *is_asked = true;
                    group.saving.has_bad_snapshot = true;
                    groups.wake(id);
                    return true;
                }
                // The new snapshot can have the name of the old one.
                !*is_asked || group.saving.has_bad_snapshot
            }
        });
        let files = self.damaged.keys().filter_map(|it| match *it {
            StoredFile::Log(file) => Some(file),
            StoredFile::End | StoredFile::Groups | StoredFile::Snapshot(..) => None,
        });
        // The storage cleans the log until these files are gone.
        storage.replace_files(files.collect());
    }

    /// Returns the first damaged files, and the error of a job that could read no file. Reports a
    /// hanging job as a hanging disk, unless the storage has noticed that itself.
    pub(crate) fn problems(&self, now: Tick, storage: &Storage) -> impl Iterator<Item = Problem> {
        let first = self.damaged.iter().take(MAX_GROUP_PROBLEMS);
        let damaged = first.map(|(subject, it)| Problem::DamagedFile {
            file: subject.name(),
            error: it.error.clone(),
        });
        let hangs = self.walk.is_none() && now.saturating_since(self.next) > LOADING_TICKS;
        let hanging = (hangs && !storage.is_hanging()).then_some(Problem::DiskHanging);
        let failure = self.failure.clone().map(|error| Problem::Log { error });
        damaged.chain(hanging).chain(failure)
    }
}

/// Returns whether a replica can write a replacement for its damaged snapshot at `last`. It must
/// have applied that entry. A state that lacks values during an upgrade would make this replica
/// differ from the others, which still have these values.
fn can_replace(group: &RunningGroup, last: LogId) -> bool {
    let lacks_values = group.loss_summary().is_some_and(|it| it.is_incomplete());
    planted!(DamagedHistoryReplaced => let lacks_values = false);
    group.applied >= last.index && !lacks_values
}

/// Returns whether the host still uses a file, so that its damage matters.
fn is_needed(subject: StoredFile, groups: &GroupsView, storage: &Storage) -> bool {
    match subject {
        StoredFile::End | StoredFile::Groups => true,
        StoredFile::Log(file) => storage.has_file(file),
        StoredFile::Snapshot(id, last) => {
            // A placed replica that does not run reports its own failure, or is being removed. Its
            // files go before its log.
            let log = storage.log(id);
            snapshot_id(&log) == Some(last) && (groups.contains(id) || !is_placed(&log))
        }
    }
}
