//! The order in which the output of a Raft node is processed.
//!
//! Decides which output has to wait for writes to the disk. A message that confirms data waits
//! until this data is durable. A snapshot from the leader is restored only after it is durable.
//! This code accesses neither the Raft node nor the disk. The group passes the output of the node
//! to this code, and reports when writes are durable.

use std::collections::VecDeque;

use almadia::{HardState, LogIndex, Message, NodeId, Ready};
use bytes::Bytes;

use crate::clock::Tick;
use crate::log::{Batch, GroupId};
use crate::machine::Task;
use crate::small::{append, grow_queue};
use crate::storage::group::write;
use crate::tuning::HANGING_TICKS;

const MAX_UNWRITTEN: usize = 1024;

/// The work that a host has to do for a group, in addition to writing the changes of the log.
#[derive(Debug, Default)]
pub struct Work {
    /// Messages to send now, in this order.
    pub messages: Vec<Message>,
    /// Commands of callers on this host, and the leader to which they have to be sent. The leader
    /// passes them to [`Group::propose`](crate::group::raft::Group::propose).
    pub forwarded: Vec<(NodeId, Vec<Bytes>)>,
    /// Tasks for the state machine. Carry them out in this order, after all tasks from earlier
    /// calls.
    pub tasks: Vec<Task>,
    /// The numbers of the reads that can be answered from the state machine now.
    pub reads: Vec<u64>,
    /// The number to pass to [`Group::written`](crate::group::raft::Group::written) when the
    /// changes of the log are durable. `None` if no other work waits for these changes.
    pub written: Option<u64>,
    /// Whether the host has to create a snapshot of the state machine, because another replica
    /// needs one.
    pub wants_snapshot: bool,
}

/// The queue for the output of a Raft node. Each `Ready` stays in the queue until its writes are
/// durable.
#[derive(Debug)]
pub(crate) struct Pipeline {
    unwritten: VecDeque<Unwritten>,
    /// A hard state in which only the commit index is new. It needs no fsync of its own, so it is
    /// written together with the next data.
    deferred: Option<HardState>,
}

#[derive(Debug)]
struct Unwritten {
    ready: Box<Ready>,
    /// The tick at which the write began.
    since: Tick,
    /// The tasks for the state machine that have to wait until the snapshot in this `Ready` is
    /// restored. Empty if this `Ready` contains no snapshot.
    then: Vec<Task>,
}

impl Pipeline {
    /// Creates an empty queue. A state machine on a disk can be ahead of the commit index in
    /// `stored`. The node then starts with a higher `commit_index`, which has to be stored before
    /// the log is compacted.
    pub(crate) fn new(stored: HardState, commit_index: LogIndex) -> Self {
        let is_behind = stored.commit_index < commit_index;
        planted!(PlacedCommitRaised => let is_behind = false);
        Self {
            unwritten: VecDeque::new(),
            deferred: is_behind.then_some(HardState {
                commit_index,
                ..stored
            }),
        }
    }

    /// Adds the writes of a `Ready` to `batch`. Adds to `work` the output that need not wait for
    /// these writes.
    ///
    /// To get the rest of the output, call [`written`](Self::written). If this method returns true,
    /// first wait until the writes of this `Ready` and of all earlier ones are durable. If it
    /// returns false, call `written` immediately.
    pub(crate) fn begin(
        &mut self,
        mut ready: Box<Ready>,
        now: Tick,
        (group, batch): (GroupId, &mut Batch),
        work: &mut Work,
    ) -> bool {
        append(&mut work.messages, &mut ready.messages);
        planted!(EarlyMessage => work.messages.append(&mut ready.messages_after_persist));
        work.wants_snapshot |= ready.snapshot_wanted.is_some();
        if ready.applies_to().is_some() && ready.snapshot.is_none() {
            let mut runs = Vec::new();
            append(&mut runs, &mut ready.committed_entries);
            let task = Task::Apply(runs);
            let mut unwritten = self.unwritten.iter_mut().rev();
            match unwritten.find(|it| it.ready.snapshot.is_some()) {
                Some(restoring) => restoring.then.push(task),
                None => work.tasks.push(task),
            }
        }
        self.defer_commit_index(&mut ready);
        let snapshot = ready.snapshot.as_deref();
        let has_writes = write(batch, group, snapshot, &ready.entries, ready.hard_state);
        let has_to_wait = has_writes || !self.unwritten.is_empty();
        grow_queue(&mut self.unwritten).push_back(Unwritten {
            ready,
            since: now,
            then: Vec::new(),
        });
        has_to_wait
    }

    /// Removes the hard state from a `Ready` if only the commit index is new. The next write that
    /// needs an fsync then contains this hard state.
    fn defer_commit_index(&mut self, ready: &mut Ready) {
        let deferred = self.deferred.take();
        planted!(OldVote => ready.hard_state = deferred.or(ready.hard_state));
        let hard_state = ready.hard_state.take().or(deferred);
        if ready.must_sync {
            ready.hard_state = hard_state
        } else {
            self.deferred = hard_state
        }
    }

    /// Returns whether this node has received a snapshot from the leader that is not durable yet.
    pub(super) fn has_snapshot(&self) -> bool {
        self.unwritten.iter().any(|it| it.ready.snapshot.is_some())
    }

    /// Returns the last index of the newest snapshot from the leader that is not durable yet.
    pub(super) fn snapshot_index(&self) -> Option<LogIndex> {
        let snapshots = self
            .unwritten
            .iter()
            .filter_map(|it| it.ready.snapshot.as_ref());
        snapshots.map(|it| it.last_included.index).max()
    }

    /// Removes and returns the hard state that waits for the next write, if there is one.
    pub(super) const fn take_deferred(&mut self) -> Option<HardState> {
        self.deferred.take()
    }

    /// Removes and returns the oldest `Ready`, if its writes are durable. Adds to `work` the output
    /// that had to wait for these writes.
    ///
    /// `number` is the number of the last `Ready` whose writes are durable.
    pub(crate) fn written(&mut self, number: u64, work: &mut Work) -> Option<Box<Ready>> {
        let is_durable = self.unwritten.front()?.ready.number <= number;
        planted!(LaterWrite => let is_durable = true);
        if !is_durable {
            return None;
        }
        let mut done = self.unwritten.pop_front()?;
        let ready = &mut done.ready;
        append(&mut work.messages, &mut ready.messages_after_persist);
        work.tasks.extend(ready.snapshot.take().map(Task::Restore));
        work.tasks.extend(done.then);
        Some(done.ready)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.unwritten.shrink_to_fit();
    }

    /// Returns whether all writes are durable.
    pub(crate) fn is_empty(&self) -> bool {
        self.unwritten.is_empty()
    }

    /// Returns whether so much output has waited for so long that the disk may never answer.
    pub(crate) fn is_clogged(&self, now: Tick) -> bool {
        self.unwritten.len() >= MAX_UNWRITTEN
            && self
                .waits_since()
                .is_some_and(|it| now - it > HANGING_TICKS)
    }

    /// Returns the tick at which the oldest unfinished write began, if there is one.
    pub(crate) fn waits_since(&self) -> Option<Tick> {
        self.unwritten.front().map(|it| it.since)
    }
}
