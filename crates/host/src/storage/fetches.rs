//! The entries that a job reads from the disk for the Raft node of one group, so that the engine
//! never waits for the disk.
//!
//! The node asks, and learns that the entries are not available yet. When they have arrived, it
//! asks again.

use almadia::{Entries, EntriesRequest, LogIndex, Purpose, StorageError};

use crate::log::{Files, GroupLog};
use crate::small::LazyBox;

/// The node searches the whole range in one call. It cannot campaign while more unapplied entries
/// than this, in bytes, are not in memory.
const SCAN_BYTES: u64 = 16 << 20;

/// Has at most one fetch for each purpose.
#[derive(Debug, Default)]
pub(super) struct Fetches(LazyBox<Vec<(Purpose, EntriesFetch)>>);

#[derive(Debug)]
enum EntriesFetch {
    Wanted(EntriesRequest),
    Running,
    Arrived(Entries),
}

impl Fetches {
    /// Returns the requested entries if a job has read them. Otherwise notes the request for
    /// `review`, and returns `TemporarilyUnavailable`.
    pub(super) fn entries<F: Files>(
        &mut self,
        log: &GroupLog<F>,
        mut request: EntriesRequest,
    ) -> Result<Entries, StorageError> {
        if request.first < log.first_index() {
            return Err(StorageError::Compacted);
        }
        if request.first > log.last_index() {
            return Err(StorageError::Unavailable);
        }
        if let Some(entries) = self
            .0
            .iter()
            .find_map(|(_, fetch)| fetch.part(log, &request))
        {
            return Ok(entries);
        }
        let is_running = |(purpose, fetch): &(Purpose, EntriesFetch)| {
            *purpose == request.purpose && matches!(fetch, EntriesFetch::Running)
        };
        if !self.0.iter().any(is_running) {
            if request.purpose == Purpose::Scan {
                request.max_bytes = SCAN_BYTES;
            }
            self.set(request.purpose, Some(EntriesFetch::Wanted(request)));
        }
        Err(StorageError::TemporarilyUnavailable)
    }

    /// Replaces the fetch for a purpose. `None` removes it.
    fn set(&mut self, purpose: Purpose, fetch: Option<EntriesFetch>) {
        self.0.retain(|(other, _)| *other != purpose);
        self.0.extend(fetch.map(|it| (purpose, it)));
    }

    /// Ends a fetch. Without entries, the next request begins another one.
    pub(super) fn finish(&mut self, purpose: Purpose, entries: Option<Entries>) {
        self.set(purpose, entries.map(EntriesFetch::Arrived));
    }

    /// Passes the new read requests to `start`, and drops the fetched entries, which the Raft node
    /// has had the chance to take. Entries for a scan stay until the state machine has applied
    /// them, because the node repeats its scans.
    pub(super) fn review(&mut self, applied: LogIndex, mut start: impl FnMut(EntriesRequest)) {
        let stays = |(purpose, fetch): &mut (Purpose, EntriesFetch)| match fetch {
            EntriesFetch::Wanted(request) => {
                start(*request);
                *fetch = EntriesFetch::Running;
                true
            }
            EntriesFetch::Running => true,
            EntriesFetch::Arrived(entries) => {
                *purpose == Purpose::Scan && entries.last_id().is_some_and(|it| it.index > applied)
            }
        };
        // `reduce` also frees the list if it is empty afterwards.
        self.0.reduce(|all| all.retain_mut(stays));
    }
}

impl EntriesFetch {
    /// Returns the beginning of the requested entries, if this fetch has it and the log has not
    /// replaced it.
    fn part<F: Files>(&self, log: &GroupLog<F>, request: &EntriesRequest) -> Option<Entries> {
        let Self::Arrived(entries) = self else {
            return None;
        };
        let first = entries.first_id()?.index.0;
        let start = request.first.0.checked_sub(first)?;
        let end = (request.last.next().0.checked_sub(first)?).min(entries.len() as u64);
        if start >= end {
            return None;
        }
        let part = entries.slice(start as usize, end as usize);
        let part = part.prefix_within(request.max_bytes);
        // The log can have changed in the middle of the read, so each term counts.
        let terms = part.chunk_by(|a, b| a.id.term == b.id.term);
        let mut ends = terms.filter_map(<[_]>::last);
        let is_current = ends.all(|it| log.term(it.id.index) == Ok(it.id.term));
        is_current.then_some(part)
    }
}

#[cfg(test)]
mod tests {
    use almadia::{Entry, LogId, Payload};
    use bytes::Bytes;

    use super::*;
    use crate::log::{Batch, Directory, GroupId, Log, Options};

    #[test]
    fn entries_that_were_replaced_during_their_fetch_are_read_again() {
        let entries = |ids: &[(u64, u64)]| -> Entries {
            let entry = |&(term, index)| Entry {
                id: LogId::new(term, index),
                payload: Payload::Data(Bytes::new()),
                context: Bytes::new(),
            };
            ids.iter().map(entry).collect()
        };
        let directory = tempfile::tempdir().unwrap();
        let files = Directory::open(directory.path()).unwrap();
        let (mut log, mut batch) = (
            Log::open(files, Options::default()).unwrap(),
            Batch::default(),
        );
        let current = entries(&[(1, 1), (3, 2), (3, 3)]);
        batch.append(GroupId(1), &current);
        log.write(&batch).unwrap();
        let (log, mut fetches) = (log.group(GroupId(1)), Fetches::default());
        let request = EntriesRequest::new(LogIndex(1), LogIndex(3), u64::MAX, Purpose::Apply);
        for read in [entries(&[(1, 1), (2, 2), (3, 3)]), current.clone()] {
            let waits = Err(StorageError::TemporarilyUnavailable);
            assert_eq!(fetches.entries(&log, request), waits);
            let mut started = Vec::new();
            fetches.review(LogIndex(0), |it| started.push(it));
            assert_eq!(started, [request]);
            fetches.finish(Purpose::Apply, Some(read));
        }
        assert_eq!(fetches.entries(&log, request), Ok(current));
    }
}
