//! The order in which the output of a Raft node is processed.
//!
//! Decides which output has to wait for writes to the disk. A message that confirms data waits
//! until this data is durable. A snapshot from the leader is restored only after it is durable.
//! This code accesses neither the Raft node nor the disk. The group passes the output of the node
//! to this code, and reports when writes are durable.

use std::collections::VecDeque;

use almadia::{HardState, LogIndex, Message, NodeId, Ready, Snapshot};
use bytes::Bytes;

use crate::clock::Tick;
use crate::log::{Batch, GroupId};
use crate::machine::Task;
use crate::small::{append, grow_queue};
use crate::storage::group::write;
use crate::tuning::HANGING_TICKS;

/// The number of `Ready`s whose output may wait for a disk that hangs.
const MAX_UNWRITTEN: u64 = 1024;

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

/// The queue for the output of a Raft node that waits for a write.
#[derive(Debug)]
pub(crate) struct Pipeline {
    /// Each `Ready` that waits has at least one element. Their numbers never fall.
    unwritten: VecDeque<Unwritten>,
    /// A hard state in which only the commit index is new. It needs no fsync of its own, so it is
    /// written together with the next data.
    deferred: Option<HardState>,
}

#[derive(Debug)]
struct Unwritten {
    /// The number of the `Ready` whose write has to be durable.
    number: u64,
    /// The tick at which the write began.
    since: Tick,
    output: Withheld,
}

#[derive(Debug)]
enum Withheld {
    Nothing,
    Message(Message),
    /// The restore of a snapshot, or a task that has to follow one.
    Task(Task),
}

impl Unwritten {
    fn snapshot(&self) -> Option<&Snapshot> {
        match &self.output {
            Withheld::Task(Task::Restore(snapshot)) => Some(snapshot),
            Withheld::Nothing | Withheld::Message(_) | Withheld::Task(Task::Apply(_)) => None,
        }
    }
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

    /// Takes the output from a `Ready`. Adds its writes to `batch`, and the output that need not
    /// wait for a write to `work`.
    ///
    /// Returns true if something waits. In this case, call [`written`](Self::written) when the
    /// writes of this `Ready` and of all earlier ones are durable.
    pub(crate) fn begin(
        &mut self,
        ready: &mut Ready,
        now: Tick,
        (group, batch): (GroupId, &mut Batch),
        work: &mut Work,
    ) -> bool {
        work.messages.append(&mut ready.messages);
        planted!(EarlyMessage => work.messages.append(&mut ready.messages_after_persist));
        work.wants_snapshot |= ready.snapshot_wanted.is_some();
        if ready.applies_to().is_some() && ready.snapshot.is_none() {
            let mut runs = Vec::new();
            append(&mut runs, &mut ready.committed_entries);
            self.add_task(Task::Apply(runs), work);
        }
        self.defer_commit_index(ready);
        let snapshot = ready.snapshot.as_deref();
        let has_writes = write(batch, group, snapshot, &ready.entries, ready.hard_state);
        let needs_earlier_writes = ready.must_sync || !ready.messages_after_persist.is_empty();
        let has_to_wait = has_writes || needs_earlier_writes && !self.unwritten.is_empty();
        if has_to_wait {
            self.withhold(ready, now);
        } else {
            work.messages.append(&mut ready.messages_after_persist);
        }
        has_to_wait
    }

    /// Adds a task to `work`, unless it has to follow the restore of a snapshot that is not durable
    /// yet.
    fn add_task(&mut self, task: Task, work: &mut Work) {
        let restore = self.unwritten.iter().rfind(|it| it.snapshot().is_some());
        let Some(&Unwritten { number, since, .. }) = restore else {
            return work.tasks.push(task);
        };
        let end = self.unwritten.partition_point(|it| it.number <= number);
        let waiting = Unwritten {
            number,
            since,
            output: Withheld::Task(task),
        };
        self.unwritten.insert(end, waiting);
    }

    /// Queues the messages and the snapshot of a `Ready` until its write is durable.
    fn withhold(&mut self, ready: &mut Ready, since: Tick) {
        let number = ready.number;
        let mut push = |output| {
            grow_queue(&mut self.unwritten).push_back(Unwritten {
                number,
                since,
                output,
            });
        };
        if ready.messages_after_persist.is_empty() && ready.snapshot.is_none() {
            return push(Withheld::Nothing);
        }
        for message in ready.messages_after_persist.drain(..) {
            push(Withheld::Message(message));
        }
        if let Some(snapshot) = ready.snapshot.take() {
            push(Withheld::Task(Task::Restore(snapshot)));
        }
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
        self.unwritten.iter().any(|it| it.snapshot().is_some())
    }

    /// Returns the last index of the newest snapshot from the leader that is not durable yet.
    pub(super) fn snapshot_index(&self) -> Option<LogIndex> {
        let snapshots = self.unwritten.iter().filter_map(Unwritten::snapshot);
        snapshots.map(|it| it.last_included.index).max()
    }

    /// Removes and returns the hard state that waits for the next write, if there is one.
    pub(super) const fn take_deferred(&mut self) -> Option<HardState> {
        self.deferred.take()
    }

    /// Adds the output to `work` that has waited for the writes up to the `Ready` with this number.
    pub(crate) fn written(&mut self, number: u64, work: &mut Work) {
        planted!(LaterWrite => let number = u64::MAX);
        while self.unwritten.front().is_some_and(|it| it.number <= number) {
            match self.unwritten.pop_front().map(|it| it.output) {
                Some(Withheld::Message(message)) => work.messages.push(message),
                Some(Withheld::Task(task)) => work.tasks.push(task),
                Some(Withheld::Nothing) | None => {}
            }
        }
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
        let ends = self.unwritten.front().zip(self.unwritten.back());
        ends.is_some_and(|(first, last)| {
            last.number - first.number + 1 >= MAX_UNWRITTEN && now - first.since > HANGING_TICKS
        })
    }

    /// Returns the tick at which the oldest unfinished write began, if there is one.
    pub(crate) fn waits_since(&self) -> Option<Tick> {
        self.unwritten.front().map(|it| it.since)
    }
}
