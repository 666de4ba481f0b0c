//! Which groups are reading or writing a whole state. That is the only progress that a long opening
//! or restore shows.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::mem;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::log::GroupId;

#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressTracker(Arc<AssertUnwindSafe<Mutex<BTreeSet<GroupId>>>>);

/// A reader that shows the progress of its group.
pub(crate) struct ProgressReader<R> {
    reader: R,
    group: GroupId,
    tracker: ProgressTracker,
}

impl ProgressTracker {
    /// Wraps a reader, so that each successful read records progress of `group`.
    pub(crate) fn watch<R>(&self, group: GroupId, reader: R) -> ProgressReader<R> {
        ProgressReader {
            reader,
            group,
            tracker: self.clone(),
        }
    }

    /// Returns the groups that have read something since the last call.
    pub(crate) fn take(&self) -> BTreeSet<GroupId> {
        mem::take(&mut *self.0.lock())
    }
}

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        self.tracker.0.lock().insert(self.group);
        Ok(length)
    }
}
