//! The reuse of log files that are no longer needed.
//!
//! A new file is filled with zeros first, so each of its bytes is written twice. A reused file still contains its old frames. They have
//! lower sequence numbers than all new ones, so the log ends at them as it does at zeros.

use std::sync::Arc;

use super::{Log, NEW, name_of};
use crate::files::{File, Files};

/// The file extension of a file that waits for its reuse.
const UNUSED: &str = ".unused";
/// The disk must have room for this number of further logs, so that unused files take no space from snapshots.
const FREE_LOGS: u64 = 16;
/// The unused files are removed after this number of reviews with few writes between them.
const QUIET_REVIEWS: u8 = 3;

pub(super) struct Reuse<F> {
    is_allowed: bool,
    files: Vec<Unused<F>>,
    /// The size of the writes since the last review.
    pub(super) written_bytes: u64,
    quiet_reviews: u8,
}

struct Unused<F> {
    name: String,
    file: Arc<F>,
    size_bytes: u64,
}

impl<F> Reuse<F> {
    pub(super) const fn new() -> Self {
        Self {
            is_allowed: false,
            files: Vec::new(),
            written_bytes: 0,
            quiet_reviews: 0,
        }
    }
}

pub(super) fn is_unused(name: &str) -> bool {
    name.strip_suffix(UNUSED)
        .is_some_and(|it| it.len() == 16 && u64::from_str_radix(it, 16).is_ok())
}

impl<F: Files> Log<F> {
    /// Lets cleaning leave files for their reuse if the log is busy and the disk has much space. Otherwise removes them.
    pub(crate) fn plan_reuse(&mut self) {
        let has_space = |(free, _)| free / FREE_LOGS >= self.max_bytes();
        self.reuse.is_allowed = self.reuse.quiet_reviews < QUIET_REVIEWS
            && !self.is_disk_full()
            && self.files.space_bytes().is_some_and(has_space);
        if !self.reuse.is_allowed {
            self.remove_unused();
        }
    }

    /// Notices that the log is no longer busy. Call this regularly.
    pub(crate) fn review_reuse(&mut self) {
        let is_quiet =
            std::mem::take(&mut self.reuse.written_bytes) < self.options.segment_bytes / 64;
        self.reuse.quiet_reviews = if is_quiet {
            self.reuse.quiet_reviews.saturating_add(1)
        } else {
            0
        };
        self.plan_reuse();
    }

    pub(crate) fn remove_unused(&mut self) {
        for unused in self.reuse.files.drain(..) {
            // The next start tries it again.
            drop(self.files.remove(&unused.name));
        }
    }

    /// Returns whether the log and the unused files together exceed the limit by at most one file.
    fn has_room_for_unused(&self) -> bool {
        let unused: u64 = self.reuse.files.iter().map(|it| it.size_bytes).sum();
        self.size_bytes() + unused <= self.max_bytes().saturating_add(self.options.segment_bytes)
    }

    /// Gives a log file another name, if it is worth reusing.
    pub(super) fn set_aside(&mut self, number: u64) {
        let full = self.options.segment_bytes;
        let size = self
            .sizes
            .get(&number)
            .filter(|it| (full / 2..=full).contains(it));
        let file = self.shared.segments.read().get(&number).map(Arc::clone);
        let Some((&size_bytes, file)) = size
            .zip(file)
            .filter(|_| self.reuse.is_allowed && self.has_room_for_unused())
        else {
            return;
        };
        let name = format!("{number:016x}{UNUSED}");
        if self.files.rename(&name_of(number), &name).is_ok() {
            self.reuse.files.push(Unused {
                name,
                file,
                size_bytes,
            });
        }
    }

    /// Makes an unused file the next log file. Returns it with its size.
    pub(super) fn take_unused(&mut self) -> Option<(F::File, u64)> {
        loop {
            let has_room = self.has_room_for_unused();
            let Unused {
                name,
                file,
                size_bytes,
            } = self.reuse.files.pop()?;
            // A reader may still use the file. So does the log, until the removal of the old name is durable.
            match Arc::into_inner(file)
                .filter(|it| has_room && it.size_bytes().is_ok_and(|it| it == size_bytes))
            {
                Some(file) if self.files.rename(&name, NEW).is_ok() => {
                    return Some((file, size_bytes));
                }
                Some(_) | None => drop(self.files.remove(&name)),
            }
        }
    }
}
