//! Reads, by the rules of raft 0.7.
//!
//! A leader confirms each read with the `almadia` node, and keeps it as long as it leads. It
//! answers any node, with the entries of the request. No node repeats a lost read, or takes a read
//! into another role.
//!
//! A follower sends the context of a read as the data of an entry. Applications read and change
//! this data on the leader, and can answer the request themselves. Contexts need not be unique, so
//! the field `context` of the entry has a token. The follower accepts one answer for each of its
//! tokens.
//!
//! An answer without a token comes from the application, or from a leader with an earlier version
//! of almadia. The follower cannot distinguish these, and accepts each such answer, like raft 0.7.

#![allow(
    clippy::useless_conversion,
    reason = "the fields of the messages depend on the features"
)]

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::mem::take;

use almadia::NodeId;
use bytes::Bytes;

use super::Raft;
use crate::basics::{INVALID_ID, StateRole};
use crate::convert;
use crate::eraftpb::{Entry, Message, MessageType};
use crate::errors::{Error, Result};
use crate::read_only::ReadState;
use crate::storage::Storage;

/// The number of election timeouts after which a forwarded read counts as lost, if a later one is
/// answered.
const LOST_AFTER_TIMEOUTS: usize = 16;

/// Begins each token, so that no bytes of the application look like one. `almadia-proto` knows it
/// too.
const MARK: &[u8] = b"\0almadia";

pub(super) struct Reads {
    id: u64,
    /// The random number that each token adds to the number of its read. So no token of an earlier
    /// start is valid.
    offset: u64,
    last_number: u64,
    /// The context and the time of each forwarded read without an answer, by its number.
    forwarded: BTreeMap<u64, (Bytes, usize)>,
    contexts: HashMap<Bytes, Context>,
}

/// The forwarded reads that share a context.
#[derive(Default)]
struct Context {
    waiting: usize,
    /// The highest index in their answers. The application cannot distinguish the answers, so a
    /// late one must not be lower.
    index: u64,
}

impl Reads {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id,
            offset: RandomState::new().hash_one(id),
            last_number: 0,
            forwarded: BTreeMap::new(),
            contexts: HashMap::new(),
        }
    }

    fn token(&self, number: u64) -> Vec<u8> {
        let parts = [self.id, number.wrapping_add(self.offset)];
        [MARK, parts.map(u64::to_be_bytes).as_flattened()].concat()
    }

    /// Returns the number in these bytes, if they have the form of a token of this node.
    fn number(&self, token: &[u8]) -> Option<u64> {
        let number = token
            .strip_prefix(MARK)?
            .strip_prefix(&self.id.to_be_bytes())?;
        Some(u64::from_be_bytes(number.try_into().ok()?).wrapping_sub(self.offset))
    }

    fn add(&mut self, context: Bytes, now: usize) -> u64 {
        self.last_number += 1;
        self.contexts.entry(context.clone()).or_default().waiting += 1;
        self.forwarded.insert(self.last_number, (context, now));
        self.last_number
    }

    /// Notes the index in an answer with this context, and returns the index for the application.
    fn answer(&mut self, context: &[u8], index: u64) -> u64 {
        self.contexts.get_mut(context).map_or(index, |shared| {
            shared.index = shared.index.max(index);
            shared.index
        })
    }

    /// Removes a read for which an answer has this index. Returns the index for the application.
    fn remove(&mut self, number: u64, index: u64) -> Option<u64> {
        let (context, _) = self.forwarded.remove(&number)?;
        let index = self.answer(&context, index);
        let shared = self.contexts.get_mut(&context)?;
        shared.waiting -= 1;
        if shared.waiting == 0 {
            self.contexts.remove(&context);
        }
        Some(index)
    }

    /// Removes the reads before this number that have waited for more than `ticks`.
    fn forget_lost(&mut self, before: u64, now: usize, ticks: usize) {
        while let Some((&number, &(_, since))) = self.forwarded.first_key_value() {
            if number >= before || now.wrapping_sub(since) <= ticks {
                break;
            }
            self.remove(number, 0);
        }
    }
}

impl<T: Storage> Raft<T> {
    pub(crate) fn read_index(&mut self, context: Bytes) {
        let (mut request, mut entry) = (Message::default(), Entry::default());
        request.set_msg_type(MessageType::MsgReadIndex);
        entry.set_data(context.into());
        self.begin_read(request, entry);
    }

    /// Starts a read of this node. `request` has no entries.
    fn begin_read(&mut self, mut request: Message, mut entry: Entry) {
        self.adopt_fields();
        if self.state == StateRole::Leader && self.commit_to_current_term() {
            self.confirm_read(self.raft_log.node.id(), entry.take_data().into());
        } else if self.state == StateRole::Follower && self.leader_id != INVALID_ID {
            if entry.context.is_empty() {
                let number = self.reads.add(entry.data.clone().into(), self.now);
                entry.set_context(self.reads.token(number).into());
            }
            (request.from, request.term) = (self.id, 0);
            request.mut_entries().push(entry);
            self.send_to_leader(request);
        }
        // Otherwise raft 0.7 drops the read, and its caller tries again.
    }

    fn confirm_read(&mut self, from: NodeId, token: Bytes) {
        // Only a node that still has to win its election refuses the read. It has committed no
        // entry of its term.
        drop(self.call(|node| node.read_index_for(from, token)));
    }

    /// Processes the request for a read, from any node or from the application.
    pub(crate) fn step_read(&mut self, request: &mut Message) -> Result<()> {
        let Some(from) = NodeId::new(request.from).filter(|it| it.get() != self.id) else {
            for entry in request.take_entries() {
                // With a token, a former leader has returned the request. It may be a duplicate, or
                // from an earlier role.
                if self.reads.number(&entry.context).is_none() {
                    self.begin_read(request.clone(), entry);
                }
            }
            return Ok(());
        };
        if self.state != StateRole::Leader {
            request.term = 0;
            self.send_to_leader(take(request));
        } else if request.entries.is_empty() {
            return Err(Error::other(
                "the request for a read must contain an entry, but contains none",
            ));
        } else {
            self.confirm_read(from, convert::token_of_request(request)?);
        }
        Ok(())
    }

    /// Processes the answer to a read. If the application has created it, it can lack its sender
    /// and its term.
    pub(crate) fn step_read_answer(&mut self, answer: &mut Message) -> Result<()> {
        if answer.entries.len() != 1 {
            return Ok(());
        }
        self.adopt_fields();
        let is_from_peer = ![INVALID_ID, self.id].contains(&answer.from);
        if !is_from_peer && answer.term > self.term {
            self.become_follower(answer.term, INVALID_ID);
        }
        if !is_from_peer {
            answer.from = self.leader_id;
        }
        // The `almadia` node learns the term and the commit index.
        if answer.term != 0 && ![INVALID_ID, self.id].contains(&answer.from) {
            self.step_native(&mut answer.clone())?;
        }
        if self.state == StateRole::Follower && [0, self.term].contains(&answer.term) {
            let result = self.result_of(&answer.entries[0], answer.index);
            self.read_states.extend(result);
        }
        Ok(())
    }

    /// Returns what the application receives for an answer with this entry and this index.
    fn result_of(&mut self, entry: &Entry, index: u64) -> Option<ReadState> {
        let (reads, request_ctx) = (&mut self.reads, entry.data.to_vec());
        let (number, index) = match reads.number(&entry.context) {
            Some(number) => (number, reads.remove(number, index)?),
            None => (u64::MAX, reads.answer(&request_ctx, index)),
        };
        let ticks = self.election_tick.saturating_mul(LOST_AFTER_TIMEOUTS);
        reads.forget_lost(number, self.now, ticks);
        Some(ReadState { index, request_ctx })
    }

    /// Moves the results of reads from the `almadia` node to `read_states`.
    #[cold]
    pub(super) fn collect_reads(&mut self) {
        let mut reads = self.peek(almadia::RawNode::take_completed_reads);
        self.end_reads(&mut reads);
    }

    /// Moves these results to `read_states`.
    #[inline(never)]
    pub(crate) fn end_reads(&mut self, reads: &mut Vec<almadia::ReadState>) {
        self.read_states.extend(reads.drain(..).filter_map(|read| {
            Some(ReadState {
                index: read.outcome.ok()?.0,
                request_ctx: read.context.into(),
            })
        }));
    }
}
