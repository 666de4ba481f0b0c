//! Reads, by the rules of raft 0.7.
//!
//! A read waits as long as the term lasts. The `almadia` node drops a read after some time, so this module requests it again. A
//! later index is also correct for it. A follower forwards the reads of other nodes, and a leader also answers those of strangers.

use std::hash::{BuildHasher, RandomState};
use std::mem::take;

use almadia::{NodeId, ReadError};
use bytes::Bytes;

use super::{INVALID_ID, Raft, StateRole};
use crate::eraftpb::{Message, MessageType};
use crate::read_only::ReadState;
use crate::storage::Storage;

#[derive(Default)]
pub(super) struct Reads {
    /// The term of the latest request.
    term: u64,
    /// The contexts of the reads that wait until the `almadia` node knows a leader.
    pub(super) parked: Vec<Bytes>,
    /// The requests of nodes that are not members. The leader makes a read of its own for each, with this random context.
    of_strangers: Vec<(Bytes, Message)>,
}

impl Reads {
    /// Returns the result of a read, if the application has requested this read and it has succeeded.
    pub(super) fn result(&self, read: &almadia::ReadState) -> Option<ReadState> {
        let is_own = self.of_strangers.iter().all(|it| it.0 != read.context);
        let index = read.outcome.ok().filter(|_| is_own)?;
        Some(ReadState {
            index: index.0,
            request_ctx: read.context.to_vec(),
        })
    }
}

impl<T: Storage> Raft<T> {
    pub(crate) fn read_index(&mut self, context: Bytes) {
        // Otherwise raft 0.7 drops the read, and its caller tries again.
        if self.leader_id != INVALID_ID {
            self.request_read(context);
        }
    }

    fn request_read(&mut self, context: Bytes) {
        if self.reads.term != self.term {
            self.reads.term = self.term;
            self.reads.parked.clear();
        }
        let result = self.call(|node| node.read_index(context.clone()));
        if result == Err(ReadError::NoLeader) {
            self.reads.parked.push(context);
            self.elections.is_special = true;
        }
    }

    /// Requests the parked reads, if there is a leader now. Drops those of an earlier term.
    pub(super) fn release_reads(&mut self) {
        if self.reads.term != self.raft_log.node.current_term().0 {
            self.reads.parked.clear();
        }
        if self.raft_log.node.leader().is_some() {
            for context in take(&mut self.reads.parked) {
                drop(self.peek(|node| node.read_index(context)));
            }
        }
    }

    /// Processes a request of another node, unless the `almadia` node has to do this. Returns whether it has.
    pub(crate) fn step_foreign_read(&mut self, request: &mut Message) -> bool {
        let members = self.raft_log.node.membership();
        if self.state != StateRole::Leader {
            self.send_to_leader(take(request));
        } else if NodeId::new(request.from).is_some_and(|it| members.contains(it)) {
            return false;
        } else {
            let random = [0, 1].map(|it| RandomState::new().hash_one(it).to_le_bytes());
            let context = Bytes::from(random.concat());
            self.reads
                .of_strangers
                .push((context.clone(), take(request)));
            self.request_read(context);
        }
        true
    }

    /// Processes the results of reads from the `almadia` node.
    #[inline(never)]
    pub(crate) fn end_reads(&mut self, reads: &mut Vec<almadia::ReadState>) {
        for read in reads.drain(..) {
            if read.outcome.is_err() && self.reads.term == self.term {
                self.request_read(read.context);
                continue;
            }
            self.outgoing
                .outbox
                .read_states
                .extend(self.reads.result(&read));
            if let Some(answer) = self.answer_to_stranger(&read) {
                self.send(answer);
            }
            self.reads.of_strangers.retain(|it| it.0 != read.context);
        }
    }

    /// Returns the message with the result of a read, if this leader has made the read for a node that is not a member.
    pub(super) fn answer_to_stranger(&self, read: &almadia::ReadState) -> Option<Message> {
        let (_, request) = self
            .reads
            .of_strangers
            .iter()
            .find(|it| it.0 == read.context)?;
        let index = read
            .outcome
            .ok()
            .filter(|_| self.state == StateRole::Leader)?;
        let mut answer = self.message(MessageType::MsgReadIndexResp);
        (answer.to, answer.index) = (request.from, index.0);
        answer.set_entries(request.entries.clone());
        Some(answer)
    }
}
