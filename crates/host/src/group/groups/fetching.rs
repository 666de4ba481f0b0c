//! The job that reads entries from the log for the Raft nodes: for a replica that catches up, or to
//! apply them after a start.
//!
//! One job at a time serves all groups, so a disk that hangs occupies one thread.

use std::collections::VecDeque;
use std::mem;

use almadia::{Entries, EntriesRequest, Purpose, StorageError};

use super::{GroupDone, Groups};
use crate::files::AnyFiles;
use crate::group::running::RunningGroup;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupLog;
use crate::membership::ReplicaKey;
use crate::storage::{Storage, is_temporary};
use crate::transport::Transport;

#[derive(Default)]
pub(super) struct Fetching {
    waiting: Vec<(ReplicaKey, GroupLog<AnyFiles>, EntriesRequest)>,
    /// The part of the budget of its receiver that each unfinished request keeps.
    reserved: VecDeque<u64>,
    /// The number of results that the running job still has to report.
    running: usize,
}

impl Fetching {
    /// Queues the log reads that the Raft node of a group has requested. Entries for a peer reserve
    /// their size in the budget of its link.
    pub(super) fn collect(
        &mut self,
        group: &RunningGroup,
        storage: &mut Storage,
        transport: &mut Transport,
        jobs: &mut Jobs<GroupDone>,
    ) {
        let add = |request: EntriesRequest| {
            let log = storage.log(group.id());
            if let Purpose::Send(to) = request.purpose {
                let bytes = log.size_of(&request);
                transport.replica_budget(to).reserve(bytes);
                self.reserved.push_back(bytes);
            }
            self.waiting.push((group.key(), log, request));
        };
        // The storage also drops the fetched entries that the node no longer needs.
        group.raft.node().storage().take_fetches(group.applied, add);

        self.start(storage, jobs);
    }

    /// Starts one job for all waiting reads, unless a job is running. `storage` records since when
    /// it reads.
    fn start(&mut self, storage: &mut Storage, jobs: &mut Jobs<GroupDone>) {
        if self.running > 0 || self.waiting.is_empty() {
            return;
        }
        let requests = mem::take(&mut self.waiting);
        self.running = requests.len();
        storage.set_reading(true);
        jobs.push(TypedJob::new(Queue::Read, move |worker| {
            for (key, log, request) in requests {
                (worker.report)(GroupDone::Fetched(key, request, log.entries(&request)));
            }
        }));
    }
}

impl Groups {
    /// Passes the result of a log read to its Raft node, and starts the next job if this was the
    /// last result. A temporary error is retried later. A permanent one stops the group, unless the
    /// entries were compacted meanwhile.
    pub(super) fn fetched(
        &mut self,
        (key, request): (ReplicaKey, EntriesRequest),
        result: Result<Entries, StorageError>,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        if let Purpose::Send(to) = request.purpose {
            transport
                .replica_budget(to)
                .release(self.fetching.reserved.pop_front().unwrap_or(0));
            if let (Ok(entries), true) = (&result, self.contains(key.group)) {
                self.budgets
                    .note_fetched(key.group, to, entries.size_bytes());
            }
        }
        self.fetching.running -= 1;
        storage.set_reading(self.fetching.running > 0);
        self.fetching.start(storage, &mut self.jobs);
        let Some(group) = self.touch_run(key) else {
            return;
        };
        match result {
            Ok(entries) => group.raft.fetched(request, Some(entries)),
            Err(StorageError::Other(error)) if is_temporary(&*error) => {
                group.raft.fetch_failed(request);
                group.read_failed(error.to_string());
            }
            Err(error @ StorageError::Other(_)) if request.first.0 > group.raft.log_start() => {
                self.fail(key.group, &error)
            }
            // The log has changed meanwhile.
            Err(_) => group.raft.fetched(request, None),
        }
    }
}
