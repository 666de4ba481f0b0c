//! The callers on this host that wait for a group: for reads, for transfers of leadership, and for
//! room among its unfinished writes.

use std::collections::{BTreeMap, VecDeque};

use almadia::{NoLeader, NodeId};
use bytes::Bytes;

use super::RunningGroup;
use super::services::Verifying;
use crate::clock::Tick;
use crate::error::{ReadError, WriteError};
use crate::jobs::reply;
use crate::machine::{Caller, Delivery, Reader, Waiter, answer};
use crate::membership::PartialPartitions;
use crate::small::LazyBox;
use crate::tuning::ELECTION_TICKS;

/// A caller of a linearizable read.
pub(super) struct WaitingReader {
    pub(super) reader: Reader,
    pub(super) since: Tick,
}

/// A caller that waits until the member with the name `to` is the leader.
pub(super) struct LeaderTransfer {
    pub(super) to: String,
    pub(super) caller: Waiter,
    pub(super) since: Tick,
}

/// A write that the group cannot accept yet, because too many earlier ones are unfinished.
pub(super) struct DeferredWrite {
    pub(super) command: Bytes,
    pub(super) caller: Caller,
}

/// The numbers of the callers that wait for a group.
pub(in crate::group) struct CallerCounts {
    pub(in crate::group) writes: usize,
    pub(in crate::group) reads: usize,
}

#[derive(Default)]
pub(super) struct WaitingCalls {
    /// The tick at which the group has last served a caller of this host, or has had none.
    pub(super) served: Tick,
    /// By the numbers of their reads.
    pub(super) readers: LazyBox<BTreeMap<u64, WaitingReader>>,
    pub(super) transfers: LazyBox<Vec<LeaderTransfer>>,
    pub(super) deferred: LazyBox<VecDeque<DeferredWrite>>,
    pub(super) verifying: LazyBox<Vec<Verifying>>,
}

impl RunningGroup {
    pub(in crate::group) fn waiting_callers(&self) -> CallerCounts {
        let writes = if self.raft.has_writes() {
            self.applier.callers.count()
        } else {
            0
        };
        CallerCounts {
            writes: writes + self.calls.deferred.len(),
            reads: self.calls.readers.len(),
        }
    }

    /// Proposes the write of a caller, or refuses it if the replica is paused or its disk is full.
    /// A removed replica drops the caller. Returns the number of the write, if it has got one.
    pub(crate) fn write(&mut self, command: Bytes, caller: Caller) -> Option<u64> {
        if self.raft.is_removed() {
            return None;
        }
        if self.refuses_callers() {
            reply(caller.result, Err(WriteError::Paused));
            return None;
        }
        if self.raft.is_disk_full() {
            reply(caller.result, Err(WriteError::DiskFull));
            return None;
        }
        let number = self.raft.write_in(caller.guard.as_deref(), &command);
        match number {
            Some(number) => self.applier.callers.add(number, caller),
            // One unfinished write can block the numbers of many later ones that are finished.
            None => (self.calls.deferred).push_back(DeferredWrite { command, caller }),
        }
        number
    }

    /// Starts a linearizable read. With `needs_majority`, a majority confirms the leader even if it
    /// has a lease.
    pub(crate) fn read(&mut self, needs_majority: bool, reader: Reader) {
        if self.raft.is_removed() {
            return;
        }
        if self.refuses_callers() {
            return reply(reader, Err(ReadError::PAUSED));
        }
        let number = if needs_majority {
            self.raft.read_confirmed()
        } else {
            self.raft.read()
        };
        let since = self.raft.current_tick();
        self.calls
            .readers
            .insert(number, WaitingReader { reader, since });
    }

    /// Lets the callers of these read numbers proceed, because the state machine has reached their
    /// read index.
    pub(in crate::group) fn answer_reads(&mut self, reads: &[u64]) {
        if reads.is_empty() {
            return;
        }
        let mut taken = Vec::with_capacity(reads.len());
        for WaitingReader { reader, .. } in reads
            .iter()
            .filter_map(|read| self.calls.readers.remove(read))
        {
            self.calls.served = self.raft.current_tick();
            if self.serves_remote_reads {
                reply(reader, Ok(Delivery::default()))
            } else {
                taken.push((reader, None))
            }
        }
        // `answer` lets the first woken caller send the other results, which saves switches between
        // threads.
        answer(taken, |reader, delivery| reply(reader, Ok(delivery)));
    }

    /// Begins to transfer leadership to the member with this name.
    pub(crate) fn transfer(&mut self, to: String, caller: Waiter) {
        if !self.raft.is_removed() {
            let since = self.raft.current_tick();
            self.calls
                .transfers
                .push(LeaderTransfer { to, caller, since });
            // The first attempt assumes no partial partition. `supervise` retries with the known
            // ones.
            self.continue_transfers(&PartialPartitions::default());
        }
    }

    /// Requests all unfinished transfers of leadership again, because the leader may have changed
    /// or given up. Answers the callers whose transfer has succeeded or has become impossible. No
    /// transfer is requested to a replica that this host cannot reach.
    pub(super) fn continue_transfers(&mut self, partitions: &PartialPartitions) {
        for LeaderTransfer { to, caller, since } in self.calls.transfers.take() {
            let voters: BTreeMap<String, u64> = self.raft.voters().collect();
            match voters.get(&to).copied().and_then(NodeId::new) {
                None => reply(caller, Err(WriteError::NoSuchMember)),
                Some(replica) if self.shows_leader() && self.leader() == Some(replica) => {
                    reply(caller, Ok(()))
                }
                Some(_) if caller.is_closed() => {}
                Some(replica) => {
                    // Across a partial partition, this host would never learn of its success, and
                    // the new leader would hand over again and again.
                    let own = self.raft.host_of(self.raft.node().id());
                    if partitions.misses(own, [self.raft.host_of(replica)]) == 0 {
                        self.raft.transfer_leader(replica);
                    }
                    self.calls
                        .transfers
                        .push(LeaderTransfer { to, caller, since });
                }
            }
        }
    }

    /// Passes the writes that the group could not accept to `write` again. Each is proposed,
    /// refused, or queued once more.
    pub(super) fn retry_waiting(&mut self) {
        for DeferredWrite { command, caller } in self.calls.deferred.take() {
            self.write(command, caller);
        }
    }

    /// Records that this replica is no longer a member of the group, and ends all calls.
    pub(crate) fn removed(&mut self) {
        self.raft.removed();
        self.applier.callers.fail(WriteError::Stopped);
        self.calls.deferred.clear();
        self.calls.readers.clear();
        self.calls.transfers.clear();
        self.leader_command = None;
        self.calls.verifying = LazyBox::default();
    }

    /// Drops the reads whose callers have given up. If the replica `lacks_entries`, this also fails
    /// those that have waited for two election timeouts.
    pub(super) fn end_hopeless_reads(&mut self, lacks_entries: bool) {
        let now = self.raft.current_tick();
        let is_hopeless = |read: &WaitingReader| {
            read.reader.is_closed() || lacks_entries && now - read.since >= 2 * ELECTION_TICKS
        };
        if self.calls.readers.is_empty() || !self.calls.readers.values().any(is_hopeless) {
            return;
        }
        let readers = self.calls.readers.take().into_iter();
        let (hopeless, others) = readers.partition(|(_, read)| is_hopeless(read));
        *self.calls.readers = others;
        for read in hopeless.into_values() {
            reply(read.reader, Err(ReadError::DISK_FULL));
        }
        self.raft
            .retain_reads(|number| self.calls.readers.contains_key(&number));
    }

    /// Returns the names of the other voters for which the callers of this host wait. For a leader,
    /// these are the voters that lag or are silent. For a candidate, they are those that have not
    /// granted their vote. A follower waits for its leader, or for all others if it knows none.
    pub(super) fn awaited_members(&self) -> Vec<String> {
        let node = self.raft.node();
        let is_awaited = |&id: &NodeId| match (node.progress(id), node.why_no_leader()) {
            (Some(progress), _) => {
                progress.match_index() < node.last_log().index || !progress.recently_active()
            }
            (None, Some(NoLeader::AsksForPreVotes(votes) | NoLeader::AsksForVotes(votes))) => {
                !votes.granted.contains(&id)
            }
            (None, _) => id != node.id() && node.leader().is_none_or(|leader| leader == id),
        };
        let awaited = node.membership().voters().into_iter().filter(is_awaited);
        awaited.filter_map(|id| self.raft.name(id)).collect()
    }
}
