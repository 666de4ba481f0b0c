//! The record of which parts of this node's state are durable.
//!
//! Owns the writes that the embedder has received but not acknowledged yet, and the state that each
//! of them makes durable. Also keeps the messages that wait for them, unless the embedder does. The
//! table in `lib.rs` shows which actions wait.
//!
//! The embedder acknowledges writes in order. While a write is pending, the node can replace an
//! entry of this write. The acknowledgement of the write does not count for the new entry, even if
//! both entries are equal (A-B-A). For example:
//!
//! * Write 1 contains entry A at index 5.
//! * While write 1 is pending, the node replaces A with B (write 2), and then B with A (write 3).
//! * Write 1 is acknowledged. But write 2 will still replace A with B on the disk. So the entry at
//!   index 5 is durable only after write 3.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::buffer::{give_back, give_back_all, make_room_behind, pop_front_if};
use crate::config::Config;
use crate::error::AcknowledgeError;
use crate::message::Message;
use crate::types::{LogIndex, NodeId, Term};

/// The limit for held messages, which pile up while a write hangs. Raft tolerates the loss of the
/// oldest ones, and a later acknowledgement covers the earlier ones.
const MAX_HELD_MESSAGES: usize = 1024;

/// The term, and the vote in this term. Safety depends on this part of the hard state.
pub(crate) type Vote = (Term, Option<NodeId>);

/// A write that a `Ready` requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    /// The number of the `Ready`.
    pub(crate) number: u64,
    /// The index up to which the log is durable after this write. Zero if the write does not change
    /// the log.
    pub(crate) log_through: LogIndex,
    /// The last index of the snapshot in this write, if there is one.
    pub(crate) snapshot: Option<LogIndex>,
    /// The term and vote that are durable after this write.
    pub(crate) vote: Vote,
    /// The commit index that is durable after this write.
    pub(crate) commit_index: LogIndex,
}

/// The number of writes with entries that the storage still looks for. Comparisons of nodes ignore
/// it, because it makes no difference with a correct run loop.
#[derive(Clone, Copy, Debug, Eq)]
pub(super) struct Samples(u8);

impl Samples {
    /// A loop that reports its writes too early can be lucky a few times, but not this often.
    pub(super) const AT_START: Self = Self(32);

    /// Returns whether the storage is to look for the entries that were just reported as durable.
    #[inline]
    pub(super) const fn take(&mut self) -> bool {
        let is_left = self.0 > 0;
        if is_left {
            self.0 -= 1;
        }
        is_left
    }
}

impl PartialEq for Samples {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Hash for Samples {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// What waits for a write. Boxed to save memory, because an idle node has nothing of it.
#[derive(Clone, Default, Eq)]
struct Waiting(Option<Box<Waiters>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Waiters {
    /// Messages that wait for the write of the `Ready` with this number.
    messages: VecDeque<(u64, Message)>,
    /// The index of the last membership change that has waited for a write.
    change: LogIndex,
}

impl Waiting {
    /// Returns the content, unless the box is only kept for its memory.
    fn content(&self) -> Option<&Waiters> {
        let is_used = |it: &&Waiters| !it.messages.is_empty() || it.change != LogIndex::ZERO;
        self.0.as_deref().filter(is_used)
    }
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content().fmt(f)
    }
}

impl PartialEq for Waiting {
    fn eq(&self, other: &Self) -> bool {
        self.content() == other.content()
    }
}

impl Hash for Waiting {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.content().hash(state);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Durability {
    writes: VecDeque<Write>,
    waiting: Waiting,
    last_number: u64,
    /// The current log is durable up to this index.
    log: LogIndex,
    vote: Vote,
    /// After a crash, the stored commit index is at least this value.
    commit_index: LogIndex,
}

impl Durability {
    /// Creates the record for a node that starts. All data that the node has read from its storage
    /// is durable.
    pub(crate) const fn at_start(log: LogIndex, vote: Vote, commit_index: LogIndex) -> Self {
        Self {
            writes: VecDeque::new(),
            waiting: Waiting(None),
            last_number: 0,
            log,
            vote,
            commit_index,
        }
    }

    /// Returns the number of the last `Ready`.
    pub(crate) const fn last_ready(&self) -> u64 {
        self.last_number
    }

    /// Returns the index up to which the log is durable.
    pub(crate) const fn log(&self) -> LogIndex {
        self.log
    }

    /// Returns the durable term and vote.
    pub(crate) const fn vote(&self) -> Vote {
        self.vote
    }

    /// Returns the durable commit index.
    pub(crate) const fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// Returns the index up to which membership changes may be applied (Deviation D12).
    pub(crate) const fn change_limit(&self, config: &Config) -> LogIndex {
        match config.sync_commit_of_changes {
            true => self.commit_index,
            false => self.log,
        }
    }

    /// Notes that the change at this index waits until [`change_limit`](Self::change_limit) reaches
    /// it.
    pub(crate) fn withhold_change(&mut self, index: LogIndex) {
        self.waiting.0.get_or_insert_default().change = index;
    }

    /// Returns whether a change waits for a write.
    #[inline]
    pub(crate) fn withholds_change(&self, config: &Config) -> bool {
        let waiters = self.waiting.0.as_ref();
        waiters.is_some_and(|it| {
            self.commit_index < it.change && self.change_limit(config) < it.change
        })
    }

    pub(crate) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        give_back_all(&mut self.writes);
        if let Some(waiters) = &mut self.waiting.0 {
            give_back_all(&mut waiters.messages);
        }
        if self.waiting.content().is_none() {
            self.waiting.0 = None;
        }
    }

    /// Takes messages, and keeps them until all current writes are durable. There must be one.
    pub(crate) fn hold(&mut self, messages: &mut Vec<Message>) {
        let number = self.writes.back().map_or(0, |write| write.number);
        for message in messages.drain(..) {
            let held = &mut self.waiting.0.get_or_insert_default().messages;
            if held.len() == MAX_HELD_MESSAGES {
                held.pop_front();
            }
            make_room_behind(held);
            held.push_back((number, message));
        }
    }

    pub(crate) fn holds_messages(&self) -> bool {
        self.waiting
            .0
            .as_ref()
            .is_some_and(|it| !it.messages.is_empty())
    }

    /// Moves the messages that wait for the writes up to this number into `messages`.
    pub(crate) fn release(&mut self, number: u64, messages: &mut Vec<Message>) {
        if let Some(Waiters { messages: held, .. }) = self.waiting.0.as_deref_mut() {
            while let Some((_, message)) = pop_front_if(held, |it| it.0 <= number) {
                messages.push(message);
            }
            give_back(held);
        }
    }

    /// Creates the number for the next `Ready`.
    pub(crate) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Notes a write that the embedder has received, but has not acknowledged.
    #[inline]
    pub(crate) fn writing(&mut self, write: Write) {
        make_room_behind(&mut self.writes);
        self.writes.push_back(write);
    }

    /// Notes a write that `drive` has already completed. Now the given vote and commit index are
    /// durable. If the write has changed the log, the log is durable up to `log_through`. No other
    /// write may be pending.
    #[inline]
    pub(crate) fn written(
        &mut self,
        log_through: Option<LogIndex>,
        vote: Vote,
        commit_index: LogIndex,
    ) {
        self.log = self.log.max(log_through.unwrap_or_default());
        self.vote = vote;
        self.commit_index = commit_index;
    }

    /// Notes that all entries after `index` were removed from the log. The writes that are pending
    /// now can make the log durable only up to `index`.
    pub(crate) fn truncated_to(&mut self, index: LogIndex) {
        self.log = self.log.min(index);
        for write in &mut self.writes {
            write.log_through = write.log_through.min(index);
        }
    }

    /// Returns whether a `Ready` with a lower number contains a write that is not acknowledged.
    pub(crate) fn awaits_earlier(&self, number: u64) -> bool {
        self.writes
            .front()
            .is_some_and(|write| write.number < number)
    }

    /// Returns an error if this node has not created a `Ready` with this number.
    pub(crate) const fn check(&self, number: u64) -> Result<(), AcknowledgeError> {
        if number > self.last_number {
            return Err(AcknowledgeError::NoSuchReady(number));
        }
        Ok(())
    }

    /// Notes that the writes up to this number are durable. If they include snapshots, returns the
    /// last index of the latest one.
    #[inline]
    pub(crate) fn acknowledge(
        &mut self,
        number: u64,
    ) -> Result<Option<LogIndex>, AcknowledgeError> {
        self.check(number)?;
        let mut snapshot = None;
        while let Some(write) = pop_front_if(&mut self.writes, |write| write.number <= number) {
            self.log = self.log.max(write.log_through);
            self.vote = write.vote;
            self.commit_index = write.commit_index;
            snapshot = write.snapshot.or(snapshot);
        }
        give_back(&mut self.writes);
        Ok(snapshot)
    }
}
