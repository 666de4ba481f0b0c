//! The work that follows from the output of a Raft node, and its writes that are not durable yet.
//!
//! The node keeps what waits for a write. The host also needs to know how long its disk takes.

use std::collections::VecDeque;

use almadia::{LogIndex, Message, NodeId, Ticket};
use bytes::Bytes;

use crate::clock::Tick;
use crate::machine::Task;
use crate::small::{append, grow_queue};
use crate::tuning::HANGING_TICKS;

/// The number of writes that may wait for a disk that hangs.
const MAX_UNWRITTEN: usize = 1024;

/// The work that a host has to do for a group, in addition to writing the changes of the log.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Messages to send now, in this order.
    pub messages: Vec<Message>,
    /// Commands of callers on this host, and the leader to which they have to be sent. The leader
    /// passes them to `Group::forward`.
    pub forwarded: Vec<(NodeId, Vec<Bytes>)>,
    /// Tasks for the state machine. Carry them out in this order, after all tasks from earlier
    /// calls.
    pub tasks: Vec<Task>,
    /// The numbers of the reads that can be answered from the state machine now.
    pub reads: Vec<u64>,
    /// The number to pass to `Group::finish_write` when the
    /// changes of the log are durable. `None` if no other work waits for these changes.
    pub written: Option<u64>,
    /// Whether the host has to create a snapshot of the state machine, because another replica
    /// needs one.
    pub wants_snapshot: bool,
}

impl Work {
    /// Moves the messages and the tasks of `other` behind those of this work.
    pub(super) fn append(&mut self, other: &mut Self) {
        append(&mut self.messages, &mut other.messages);
        append(&mut self.tasks, &mut other.tasks);
    }

    pub(super) fn has_messages_or_tasks(&self) -> bool {
        !self.messages.is_empty() || !self.tasks.is_empty()
    }
}

/// The writes of a group that are not durable yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Pipeline(VecDeque<Unwritten>);

#[derive(Debug)]
struct Unwritten {
    /// The number of its `Ready`.
    number: u64,
    /// The tick at which the write began.
    since: Tick,
    ticket: Ticket,
}

impl Pipeline {
    pub(crate) fn begin(&mut self, number: u64, ticket: Ticket, since: Tick) {
        grow_queue(&mut self.0).push_back(Unwritten {
            number,
            since,
            ticket,
        });
    }

    /// Removes the next ticket, if the writes up to the `Ready` with this number include it.
    pub(crate) fn take_written(&mut self, number: u64) -> Option<Ticket> {
        planted!(LaterWrite => let number = u64::MAX);
        self.0.front().filter(|it| it.number <= number)?;
        self.0.pop_front().map(|it| it.ticket)
    }

    /// Returns whether this node has received a snapshot from the leader that is not durable yet.
    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot_index().is_some()
    }

    /// Returns the last index of the newest snapshot from the leader that is not durable yet.
    pub(super) fn snapshot_index(&self) -> Option<LogIndex> {
        let snapshots = self.0.iter().filter_map(|it| it.ticket.snapshot());
        snapshots.map(|it| it.last_included.index).max()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Returns whether all writes are durable.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the queue is full and old. The disk may then never answer.
    pub(crate) fn is_clogged(&self, now: Tick) -> bool {
        self.0.len() >= MAX_UNWRITTEN
            && self
                .waits_since()
                .is_some_and(|it| now - it > HANGING_TICKS)
    }

    /// Returns the tick at which the oldest unfinished write began, if there is one.
    pub(crate) fn waits_since(&self) -> Option<Tick> {
        self.0.front().map(|it| it.since)
    }
}
