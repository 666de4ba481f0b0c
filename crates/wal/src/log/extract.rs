//! The entries that some groups have in one file, as the source of a copy.
//!
//! An extract has an index of its own. So it stays the same while the log is written.

use std::sync::Arc;

use almadia::{EntriesRequest, LogIndex, Purpose};

use super::record::{Batch, RUN_BYTES};
use super::{GroupId, GroupLog, Log, LogError, SharedIndex};
use crate::files::Files;

/// Entries that are copied out of an old file are written whenever they reach this size, in bytes.
const MOVED_BYTES: usize = 1024 * 1024;

pub(super) struct Extract<F: Files> {
    /// The number under which the index refers to the file.
    pub(super) from: u64,
    shared: Arc<SharedIndex<F::File>>,
    /// Adjacent runs are joined only up to this size.
    max_run_bytes: u64,
}

impl<F: Files> Log<F> {
    /// Captures the positions of the entries that these groups have in the file `from`, so that
    /// they can be copied later.
    pub(super) fn extract(
        &self,
        from: u64,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Extract<F> {
        let file = Arc::clone(&self.shared.segments.read()[&from]);
        let shared = Arc::new(SharedIndex::new([(from, file)].into()));
        for id in groups {
            let index = self.shared.group(id);
            shared.group(id).write().runs = index.read().runs_in(from).copied().collect();
        }
        let max_run_bytes = (self.options.segment_bytes / 64).min(RUN_BYTES as u64);
        Extract {
            from,
            shared,
            max_run_bytes,
        }
    }
}

impl<F: Files> Extract<F> {
    /// Returns the groups, each with its last entry.
    pub(super) fn groups(&self) -> impl Iterator<Item = (GroupId, LogIndex)> {
        let with_last = |id| (id, self.shared.group(id).read().last_index());
        self.shared.groups().into_iter().map(with_last)
    }

    /// Reads the entries, and passes them to `write` as batches of moved entries.
    pub(super) fn copy(
        &self,
        mut write: impl FnMut(&Batch) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let mut batch = Batch::default();
        for id in self.shared.groups() {
            let reader = GroupLog::<F>::new(id, Arc::clone(&self.shared));
            for request in self.requests(id) {
                batch.move_entries(id, &reader.read(&request)?);
                if batch.size_bytes() >= MOVED_BYTES {
                    write(&batch)?;
                    batch.clear();
                }
            }
        }
        if batch.is_empty() {
            Ok(())
        } else {
            write(&batch)
        }
    }

    /// Returns the reads that cover all entries of a group. Joins small adjacent runs, because each
    /// moved run shifts the earlier ones in the index. The time would otherwise grow with the
    /// square of their number.
    fn requests(&self, id: GroupId) -> Vec<EntriesRequest> {
        let mut requests = Vec::<EntriesRequest>::new();
        let mut bytes = 0;
        for run in &self.shared.group(id).read().runs {
            bytes += u64::from(run.length);
            let previous = requests.last_mut().filter(|it| it.last.next() == run.first);
            match previous {
                Some(previous) if bytes <= self.max_run_bytes => previous.last = run.last(),
                Some(_) | None => {
                    bytes = run.length.into();
                    let request =
                        EntriesRequest::new(run.first, run.last(), u64::MAX, Purpose::Scan);
                    requests.push(request);
                }
            }
        }
        requests
    }
}
