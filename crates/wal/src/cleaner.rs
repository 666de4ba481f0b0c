//! Decides when the log is cleaned, and which groups it waits for.
//!
//! Above its *target*, which is three quarters of the limit, the log asks the groups with entries in
//! its oldest file to compact. Above the limit, it no longer waits for them, and copies their entries
//! into a kept file. Another thread does this copy, so that the writes continue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use almadia::LogIndex;

use crate::WalError;
use crate::files::AnyFiles;
use crate::log::cleaning::Cleaning;
use crate::log::{Log, NeededEntries};
use crate::writer::Reports;

/// The shortest time between two regular cleanings: of a small log, and of one above its target.
const SLOW: Duration = Duration::from_secs(1);
const FAST: Duration = Duration::from_millis(100);
/// A cleaning visits all groups. Regular ones take at most this fraction of the writer's time.
const TIME_SHARE: u32 = 20;
/// How often an idle writer looks whether a copy has ended.
const POLL: Duration = Duration::from_millis(5);

pub(crate) struct Cleaner {
    reports: Arc<Reports>,
    /// The thread that writes a kept file.
    copy: Option<JoinHandle<Cleaning<AnyFiles>>>,
    /// Whether another cleaning can have another result.
    has_changed: bool,
    /// The size of the log after the last cleaning, or zero if that one has left work.
    cleaned_bytes: u64,
    /// When the last cleaning has ended, and how long it has taken.
    ended: Instant,
    duration: Duration,
}

fn target_bytes(log: &Log<AnyFiles>) -> u64 {
    let target = log.max_bytes() / 4 * 3;
    match log.is_disk_full() {
        // Every file that can go helps.
        true => target.min(2 * log.reserve_bytes()),
        false => target,
    }
}

/// Returns whether the log no longer waits for compactions. On a full disk, a copy frees nothing.
fn must_keep(log: &Log<AnyFiles>) -> bool {
    log.size_bytes() > log.max_bytes() && !log.is_disk_full()
}

/// Begins a cleaning that writes at most one kept file.
fn begin(log: &Log<AnyFiles>) -> Cleaning<AnyFiles> {
    let stuck = match must_keep(log) {
        true => log.users_of_oldest().iter().map(|it| it.group).collect(),
        false => BTreeSet::new(),
    };
    Cleaning::new(stuck, 1)
}

impl Cleaner {
    pub(crate) fn new(reports: Arc<Reports>) -> Self {
        Self {
            reports,
            copy: None,
            has_changed: true,
            cleaned_bytes: 0,
            ended: Instant::now(),
            duration: Duration::ZERO,
        }
    }

    pub(crate) const fn note_write(&mut self) {
        self.has_changed = true;
    }

    /// Returns the longest time until the next call of `tend`.
    pub(crate) const fn pause(&self) -> Duration {
        match (&self.copy, self.has_changed) {
            (Some(_), _) => POLL,
            (None, true) => FAST,
            (None, false) => SLOW,
        }
    }

    /// Does the cleaning that is due.
    pub(crate) fn tend(&mut self, log: &mut Log<AnyFiles>) {
        // The writes must not outrun the copies.
        let must_wait = log.size_bytes() / 3 > log.max_bytes() / 2;
        if must_wait || self.copy.as_ref().is_some_and(JoinHandle::is_finished) {
            drop(self.end_copy(log));
        }
        if self.copy.is_none() && self.is_due(log) {
            drop(self.step(log, begin(log)));
        }
    }

    fn is_due(&self, log: &Log<AnyFiles>) -> bool {
        let (size, target) = (log.size_bytes(), target_bytes(log));
        let has_crossed = size > target && self.cleaned_bytes <= target;
        if has_crossed || must_keep(log) && size > self.cleaned_bytes {
            return true;
        }
        let interval = if size > target { FAST } else { SLOW };
        (self.has_changed || log.is_disk_full())
            && self.ended.elapsed() >= interval.max(self.duration * TIME_SHARE)
    }

    /// Cleans until the log is within its limit, or no file can go. Leaves no work for later.
    pub(crate) fn clean_fully(&mut self, log: &mut Log<AnyFiles>) -> Result<(), WalError> {
        self.end_copy(log)?;
        loop {
            let size = log.size_bytes();
            self.step(log, begin(log))?;
            self.end_copy(log)?;
            if !must_keep(log) || log.size_bytes() >= size {
                break;
            }
        }
        (self.has_changed, self.cleaned_bytes) = (false, log.size_bytes());
        // The old record stays true.
        drop(log.record_end());
        Ok(())
    }

    /// Waits for the copy, and continues its cleaning.
    fn end_copy(&mut self, log: &mut Log<AnyFiles>) -> Result<(), WalError> {
        while let Some(copy) = self.copy.take() {
            self.step(log, copy.join().map_err(|_| WalError::Stopped)?)?;
            // The next file can have other users.
            (self.has_changed, self.cleaned_bytes) = (true, 0);
        }
        Ok(())
    }

    /// Waits for the copy, and drops it. The next start removes its file.
    pub(crate) fn abandon(&mut self) {
        drop(self.copy.take().map(JoinHandle::join));
    }

    /// Continues a cleaning until it ends or needs a copy, and reports the result.
    fn step(
        &mut self,
        log: &mut Log<AnyFiles>,
        mut cleaning: Cleaning<AnyFiles>,
    ) -> Result<(), WalError> {
        let began = Instant::now();
        log.plan_reuse();
        let (blocking, mut result) = match log.clean_to(target_bytes(log), &mut cleaning) {
            Ok(blocking) => (blocking, Ok(())),
            Err(error) => (log.blocking_after(&error, &cleaning), Err(error.into())),
        };
        log.reserve();
        log.extend_on_full_disk();
        log.shrink_indexes();
        if cleaning.is_interrupted() {
            let builder = thread::Builder::new().name("almadia-wal-copy".into());
            match builder.spawn(move || {
                cleaning.copy();
                cleaning
            }) {
                Ok(copy) => self.copy = Some(copy),
                Err(error) => result = Err(WalError::Thread(Arc::new(error))),
            }
        }
        self.publish(blocking.into_iter().chain(log.kept_needs()));
        self.reports.status.lock().cleaning_failure = result.clone().err();
        (self.has_changed, self.cleaned_bytes) = (result.is_err(), log.size_bytes());
        self.ended = Instant::now();
        self.duration = self.ended - began;
        result
    }

    fn publish(&self, needs: impl Iterator<Item = NeededEntries>) {
        let mut groups = BTreeMap::new();
        for need in needs {
            let last = groups.entry(need.group).or_insert(LogIndex::ZERO);
            *last = need.last.max(*last);
        }
        let groups = groups.into_iter().collect();
        let mut crowded = self.reports.crowded.lock();
        *crowded = (crowded.0 + 1, groups);
    }
}
