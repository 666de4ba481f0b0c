//! The reuse of log files that are no longer needed.
//!
//! A new file is filled with zeros first, so each of its bytes is written twice. A reused file
//! still contains its old frames. They have lower sequence numbers than all new ones, so the log
//! ends at them as it does at zeros.

use std::sync::Arc;

use super::{Log, NEW, name_of};
use crate::files::Files;

/// The file extension of a file that waits for its reuse.
const UNUSED: &str = ".unused";
/// The disk must have room for this number of further logs, so that unused files take no space from
/// snapshots.
const FREE_LOGS: u64 = 16;
/// The unused files are removed after this number of calls of `review_reuse` with few writes
/// between them.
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

/// Returns whether this is the name of a file that waits for its reuse.
pub(super) fn is_unused(name: &str) -> bool {
    name.strip_suffix(UNUSED)
        .is_some_and(|it| it.len() == 16 && u64::from_str_radix(it, 16).is_ok())
}

impl<F: Files> Log<F> {
    /// Lets cleaning leave files for their reuse if the log is busy and the disk has much space.
    /// Otherwise removes them.
    #[doc(hidden)]
    pub fn plan_reuse(&mut self) {
        let has_space = |(free_bytes, _total_bytes)| free_bytes / FREE_LOGS >= self.max_bytes();
        self.reuse.is_allowed = self.reuse.quiet_reviews < QUIET_REVIEWS
            && !self.is_disk_full()
            && self.files.space_bytes().is_some_and(has_space);
        if !self.reuse.is_allowed {
            self.remove_unused_files();
        }
    }

    /// Counts the consecutive calls between which the log has written less than 1/64 of a file.
    /// Then decides again whether files are reused. Call this regularly.
    #[doc(hidden)]
    pub fn review_reuse(&mut self) {
        let is_quiet =
            std::mem::take(&mut self.reuse.written_bytes) < self.options.segment_bytes / 64;
        self.reuse.quiet_reviews = if is_quiet {
            self.reuse.quiet_reviews.saturating_add(1)
        } else {
            0
        };
        self.plan_reuse();
    }

    /// Removes all files that wait for their reuse, and ignores errors.
    #[doc(hidden)]
    pub fn remove_unused_files(&mut self) {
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

    /// Renames a log file that is about to be removed, so that a later log file can reuse its
    /// space. Does nothing if reuse is not allowed, or if the file is smaller than half a segment
    /// or larger than a whole one.
    pub(super) fn retain_for_reuse(&mut self, number: u64) {
        let full = self.options.segment_bytes;
        let size = self.sizes.get(&number).copied();
        let size = size.filter(|it| (full / 2..=full).contains(it));
        let is_wanted = self.reuse.is_allowed && self.has_room_for_unused();
        let (Some(size_bytes), Some(file), true) = (size, self.shared.file(number), is_wanted)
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

    /// Makes an unused file the next log file. Returns it with its size. The file gets the
    /// temporary name `NEW`. Removes each file that is still in use, exceeds the size limit, or
    /// cannot be renamed.
    pub(super) fn take_unused(&mut self) -> Option<(F::File, u64)> {
        loop {
            let has_room = self.has_room_for_unused();
            let unused = self.reuse.files.pop()?;
            // A reader may still use the file. So does the log, until the removal of the old name
            // is durable.
            match Arc::into_inner(unused.file) {
                Some(file) if has_room && self.files.rename(&unused.name, NEW).is_ok() => {
                    return Some((file, unused.size_bytes));
                }
                Some(_) | None => drop(self.files.remove(&unused.name)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use almadia::{Entry, LogId, LogIndex, Payload};
    use bytes::Bytes;

    use super::*;
    use crate::files::File;
    use crate::log::{Batch, Directory, GroupId, Options};

    const GROUP: GroupId = GroupId(2);

    fn open(files: &Directory) -> Log {
        let options = Options {
            segment_bytes: 64 << 10,
            max_bytes: 256 << 10,
            allocation_bytes: 4 << 10,
            salt: 7,
        };
        Log::open(files.clone(), options).unwrap()
    }

    /// Replaces the only entry by further ones, until the log has begun the file with this number.
    fn write_until(log: &mut Log, number: u64) -> LogIndex {
        while log.next_number <= number {
            let (last, mut batch) = (log.group(GROUP).last_index().0, Batch::default());
            let entry = Entry {
                id: LogId::new(1, last + 1),
                payload: Payload::Data(vec![7; 5000].into()),
                context: Bytes::new(),
            };
            batch.cut(GROUP, LogId::new(1, last));
            batch.append(GROUP, &[entry].into());
            log.write(&batch).unwrap();
        }
        log.plan_reuse();
        log.clean().unwrap();
        log.group(GROUP).last_index()
    }

    fn unused(files: &Directory) -> usize {
        files
            .names()
            .unwrap()
            .iter()
            .filter(|it| is_unused(it))
            .count()
    }

    #[test]
    fn the_old_frames_of_a_reused_file_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let files = Directory::open(directory.path()).unwrap();
        let mut log = open(&files);
        write_until(&mut log, 8);
        assert!(log.has_room_for_unused() && unused(&files) > 2);
        let last = write_until(&mut log, 9);
        assert!(log.size_bytes() > 32 << 10, "the file is new");
        drop(log);
        assert_eq!(open(&files).group(GROUP).last_index(), last);
        assert_eq!(unused(&files), 0);
    }

    #[test]
    fn a_file_is_not_reused_while_it_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(&Directory::open(directory.path()).unwrap());
        write_until(&mut log, 1);
        let file = Arc::clone(&log.shared.segments.read()[&1]);
        let read = || {
            let mut bytes = [0; 200];
            File::read_at(&*file, &mut bytes, 0).unwrap();
            bytes
        };
        let before = read();
        write_until(&mut log, 2);
        assert_eq!(log.reuse.files.len(), 1);
        write_until(&mut log, 3);
        assert_eq!(read(), before);
    }
}
