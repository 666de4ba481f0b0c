//! The writes and reads of callers in a group.
//!
//! Decides to which node a write is sent, and which commands the leader appends while its log has
//! little room.
//!
//! The leader of a service puts its time and its version into an entry as a timestamp, so that all
//! replicas apply it alike.

use std::mem;
use std::time::{Duration, Instant};

use almadia::{LogIndex, NodeId, RawNode, RoleKind, Term};
use bytes::{Bytes, BytesMut};

use super::Group;
use crate::clock::Tick;
use crate::flow::Unapplied;
use crate::group::pipeline::Work;
use crate::group::{WriteQueue, Writes};
use crate::log::{Files, GroupId};
use crate::machine::{
    Decoded, Guard, LogCommand, Origin, RequestId, Timestamp, is_routed, is_split_completion,
    is_write,
};
use crate::membership::{ClusterChange, Features, NamesChange};
use crate::storage::GroupStorage;
use crate::transport::report_undecodable;

/// Writes of callers on other hosts that the leader has not appended yet.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    commands: WriteQueue,
    /// Whether these writes come before those of this host. This alternates, so that both get a
    /// share of the room.
    goes_first: bool,
}

impl Forwarded {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}

/// The timestamp that the leader of a service puts on its next write.
#[derive(Debug, Default)]
pub(super) struct Timestamping {
    /// Whether writes wait, because the timestamp is not known.
    waits: bool,
    /// Only a leader has these.
    leader: Option<Box<LeaderTimestamps>>,
}

#[derive(Debug, Default)]
struct LeaderTimestamps {
    next: Option<Timestamp>,
    /// The state that the first timestamp of this leader has to carry, and the term in which one
    /// has carried it.
    first_state: Option<Bytes>,
    carried: Option<Term>,
    counted: Option<CountedTime>,
}

/// The instant up to which the appended timestamps of a leader have counted the time.
#[derive(Clone, Copy, Debug)]
struct CountedTime {
    term: Term,
    until: Instant,
    /// The last applied entry, and the time that was counted since it was applied.
    applied: LogIndex,
    unapplied: Duration,
}

impl CountedTime {
    /// Returns the milliseconds for the next timestamp. `limit` has the time that may be counted
    /// after an applied entry, and the last such entry. The time beyond it never counts.
    fn next(&mut self, now: Instant, limit: Option<(Duration, LogIndex)>) -> u64 {
        let mut passed = now.saturating_duration_since(self.until);
        if let Some((max, applied)) = limit {
            if mem::replace(&mut self.applied, applied) != applied {
                self.unapplied = Duration::ZERO;
            }
            let skipped = passed.saturating_sub(max.saturating_sub(self.unapplied));
            self.until += skipped;
            passed -= skipped;
        }
        passed.as_millis() as u64
    }

    fn append(&mut self, timestamp: Timestamp) {
        let passed = Duration::from_millis(timestamp.passed);
        self.until += passed;
        self.unapplied += passed;
    }
}

impl Timestamping {
    /// Lets the next timestamp carry the initial state of the service again. The replicas may have
    /// skipped the write that has carried it, because a split had frozen the group.
    pub(super) fn begin_again(&mut self) {
        self.leader.iter_mut().for_each(|it| it.carried = None);
    }

    /// Proposes a command, and returns false if the node refuses it. For a service, the pending
    /// timestamp goes into the context of the next write.
    pub(super) fn append<F: Files>(
        &mut self,
        node: &mut RawNode<GroupStorage<F>>,
        command: &Bytes,
    ) -> bool {
        let Some(leader) = &mut self.leader else {
            return node.propose(Bytes::new(), command.clone()).is_ok();
        };
        let timestamp = if is_write(command) || is_split_completion(command) {
            leader.next
        } else {
            None
        };
        let first_state = leader.first_state.as_deref().unwrap_or_default();
        let context = timestamp
            .map(|it| it.encode(first_state))
            .unwrap_or_default();
        let is_appended = node.propose(context, command.clone()).is_ok();
        if !is_appended {
            return false;
        }
        if let Some(timestamp) = timestamp {
            leader.next = None;
            if leader.first_state.take().is_some() {
                leader.carried = Some(node.current_term());
            }
            if let Some(counted) = &mut leader.counted {
                counted.append(timestamp);
            }
        }
        true
    }
}

/// The writes on their way into the log.
#[derive(Debug)]
pub(in crate::group) struct WriteState {
    pub(super) writes: Writes,
    pub(super) forwarded: Option<Box<Forwarded>>,
    pub(super) unapplied: Unapplied<Origin>,
    /// Whether this follower learns of each lost command.
    pub(in crate::group) has_reliable_leader: bool,
    /// A block of memory for the encoded commands of the next writes.
    pub(super) chunk: BytesMut,
    /// The leader to which the writes were sent last, and its term.
    pub(super) sent_to: Option<(NodeId, Term)>,
    /// Until this tick, the leader sends each new commit index immediately, because callers on
    /// other hosts may wait for it. Afterwards, it sends the commit index only with entries or
    /// heartbeats, which saves half of all messages.
    pub(super) broadcasts_commits_until: Tick,
    pub(super) timestamping: Timestamping,
}

impl WriteState {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            writes: Writes::new(origin, 0),
            forwarded: None,
            unapplied: Unapplied::Empty,
            has_reliable_leader: false,
            chunk: BytesMut::new(),
            sent_to: None,
            broadcasts_commits_until: Tick::START,
            timestamping: Timestamping::default(),
        }
    }
}

impl<F: Files> Group<F> {
    /// Sets the timestamp for the writes that the next call of [`ready_loop`](Self::ready_loop)
    /// appends. With `None`, they wait. `first_state` is the initial state of the service, which
    /// only one timestamp in a term carries. This also fills in the milliseconds since the last
    /// appended timestamp, within the `limit` of [`CountedTime::next`].
    pub(crate) fn set_timestamp(
        &mut self,
        timestamp: Option<Timestamp>,
        first_state: Option<Bytes>,
        now: Instant,
        limit: Option<(Duration, LogIndex)>,
    ) {
        let term = self.node.current_term();
        self.writing.timestamping.waits = timestamp.is_none();
        let leader = self.writing.timestamping.leader.get_or_insert_default();
        // Other leaders have counted the time before this election.
        let mut counted = leader.counted.filter(|counted| counted.term == term);
        if counted.is_none() && timestamp.is_some() {
            counted = Some(CountedTime {
                term,
                until: now,
                applied: LogIndex::ZERO,
                unapplied: Duration::ZERO,
            });
        }
        let passed = counted.as_mut().map_or(0, |it| it.next(now, limit));
        let is_carried = leader.carried == Some(term);
        **leader = LeaderTimestamps {
            next: timestamp.map(|it| Timestamp { passed, ..it }),
            first_state: if is_carried { None } else { first_state },
            carried: leader.carried,
            counted,
        };
    }

    /// Returns whether the leader of a service needs a new timestamp: it has commands to append, or
    /// has had no timestamp in this term.
    pub(crate) fn needs_timestamp(&self) -> bool {
        let counted = || {
            self.writing
                .timestamping
                .leader
                .as_ref()?
                .counted
                .map(|counted| counted.term)
        };
        self.has_waiting_commands()
            || self.writing.timestamping.waits
            || counted() != Some(self.node.current_term())
    }

    /// Lets the writes wait for a timestamp, in case this replica becomes the leader. Returns
    /// whether it has led until now.
    pub(crate) fn stop_timestamping(&mut self) -> bool {
        self.writing.timestamping.waits = true;
        self.writing.timestamping.leader.take().is_some()
    }

    /// Adds a request to compare the states, and returns its number. The result is the index of its
    /// entry.
    pub(crate) fn verify(&mut self) -> Option<u64> {
        self.wake();
        self.broadcast_commits();
        self.writing.writes.add(LogCommand::verify, self.now)
    }

    /// Like `verify`, for a comparison in the background.
    pub(crate) fn compare(&mut self) -> Option<u64> {
        self.wake();
        self.writing.writes.add(LogCommand::compare, self.now)
    }

    /// Appends the record that ends an upgrade, if this is possible now. It is never forwarded,
    /// because a member can be downgraded meanwhile. `formats` are the stored formats that may be
    /// used from this record on. Returns whether it was appended.
    pub(crate) fn begin_formats(&mut self, formats: Features) -> bool {
        self.wake();
        self.broadcast_commits();
        self.writing
            .timestamping
            .append(&mut self.node, &LogCommand::begin_formats(formats))
    }

    /// Returns the command that lets the replicas drop the results that this one has received.
    pub(crate) fn release_command(&self) -> Bytes {
        let oldest = self.writing.writes.id(self.writing.writes.numbers().start);
        LogCommand::release(oldest.origin, oldest.number)
    }

    /// Drops all unfinished writes and reads of this host.
    pub(crate) fn give_up(&mut self) {
        self.writing.writes.give_up();
        self.reads.retain(|_| false);
    }

    /// Drops the writes that wait for long, and for whose numbers and commands `is_dropped` returns
    /// true.
    pub(crate) fn drop_late_writes(&mut self, is_dropped: impl Fn(u64, &[u8]) -> bool) {
        self.writing.writes.drop_late(self.now, is_dropped);
    }

    /// Adds a write of a caller, and returns its number. Returns `None` if too many writes are
    /// unfinished.
    ///
    /// The group sends the write to the leader, and sends it again to each new leader until there
    /// is a result. [`applied`](Self::applied) returns the number together with the result.
    pub(crate) fn write(&mut self, data: &[u8]) -> Option<u64> {
        self.write_in(None, data)
    }

    /// Like [`write`](Self::write). With a guard, the write is fenced: the replicas refuse it if
    /// the term or the split has changed since the caller's read.
    pub(crate) fn write_in(&mut self, guard: Option<&Guard>, data: &[u8]) -> Option<u64> {
        self.wake_for_request();
        let chunk = &mut self.writing.chunk;
        let encode = |id, oldest| LogCommand::write_in(guard, chunk, id, oldest, data);
        self.writing.writes.add(encode, self.now)
    }

    /// Adds a request to add, remove or replace a member, and returns the number of the request.
    /// Returns `None` if too many requests are unfinished. The request is processed like a
    /// [`write`](Self::write).
    pub(crate) fn change_names(&mut self, change: &NamesChange) -> Option<u64> {
        let encode = |id, oldest| LogCommand::change_names(id, oldest, change);
        self.writing.writes.add(encode, self.now)
    }

    /// Adds a request to create another group, and returns its number. The request is processed
    /// like a [`write`](Self::write).
    ///
    /// The result contains the first voters of the other group, also if that group exists already.
    /// Decode it with `first_voters`.
    pub(crate) fn create_group(&mut self, group: GroupId) -> Option<u64> {
        let encode = |id, oldest| LogCommand::create_group(id, oldest, group);
        self.writing.writes.add(encode, self.now)
    }

    /// Drops the unfinished reads for which `has_caller` returns false, because no caller waits for
    /// them any more.
    pub(crate) fn retain_reads(&mut self, has_caller: impl Fn(u64) -> bool) {
        self.reads.retain(has_caller);
    }

    /// Adds a linearizable read of a caller, and returns its number. When the read can be answered,
    /// [`Work::reads`] contains this number.
    pub(crate) fn read(&mut self) -> u64 {
        self.wake_for_request();
        self.note_read();
        self.reads.add()
    }

    /// Adds a read like [`read`](Self::read), but without the use of leases: a majority always
    /// confirms that the leader still leads.
    pub(crate) fn read_confirmed(&mut self) -> u64 {
        self.wake_for_request();
        self.reads.add_confirmed()
    }

    /// Adds a request to delete another group, and returns its number. The result is false if there
    /// is no such group.
    pub(crate) fn delete_group(&mut self, group: GroupId) -> Option<u64> {
        let encode = |id, oldest| LogCommand::delete_group(id, oldest, group);
        self.writing.writes.add(encode, self.now)
    }

    /// Adds a request to change the metadata of the cluster, and returns its number. Returns `None`
    /// if too many requests are unfinished.
    pub(crate) fn change_cluster(&mut self, change: &ClusterChange) -> Option<u64> {
        let encode = |id, oldest| LogCommand::change_cluster(id, oldest, change);
        self.writing.writes.add(encode, self.now)
    }

    /// Sends all unfinished writes to the leader again, because they or their results were probably
    /// lost.
    pub(crate) const fn send_again(&mut self) {
        self.writing.writes.begin_again(self.now);
    }

    /// Takes the commands of callers on another host, if this node is the leader. The writes wait
    /// until [`ready_loop`](Self::ready_loop) has room for them. Other commands are appended at
    /// once.
    pub(crate) fn forward(&mut self, commands: Vec<Bytes>) {
        self.wake_for_request();
        // The leader itself sends the results of routed writes.
        if !commands.first().is_some_and(|it| is_routed(it)) {
            self.broadcast_commits();
        }
        if self.node.role() != RoleKind::Leader {
            return;
        }
        for command in commands {
            // A command of a later release would stop every replica.
            let Some(Decoded { id, .. }) = Decoded::of(&command) else {
                return report_undecodable("command", None);
            };
            if !is_write(&command) {
                drop(self.node.propose("", command));
            } else {
                let forwarded = self.writing.forwarded.get_or_insert_default();
                forwarded.commands.push(id, command);
            }
        }
    }

    /// Like [`forward`](Self::forward), for the entry of a transaction. The transaction has locked
    /// its keys until the entry is applied. So the entry is dropped only with the leadership.
    pub(crate) fn log_transaction(&mut self, id: RequestId, entry: Bytes) {
        self.wake_for_request();
        self.writing
            .forwarded
            .get_or_insert_default()
            .commands
            .push(id, entry);
    }

    pub(crate) fn has_forwarded_writes(&self) -> bool {
        let forwarded = self.writing.forwarded.as_ref();
        forwarded.is_some_and(|it| !it.commands.is_empty())
    }

    /// Appends the writes from other hosts while `room` lasts, and subtracts their bytes. Drops
    /// retries that are still unapplied in the log.
    fn append_forwarded(&mut self, room: &mut u64) {
        while *room > 0 {
            let Some(forwarded) = &mut self.writing.forwarded else {
                return;
            };
            let Some((id, command)) = forwarded.commands.front() else {
                return;
            };
            if self
                .writing
                .unapplied
                .contains(id.origin, id.number, self.applied)
            {
                forwarded.commands.pop();
                continue;
            }
            let bytes = command.len();
            let is_routed = is_routed(command);
            if !self.writing.timestamping.append(&mut self.node, command) {
                return;
            }
            *room = room.saturating_sub(bytes as u64);
            forwarded.commands.pop();
            if !is_routed {
                self.broadcast_commits();
            }
        }
    }

    /// Appends the unsent writes of this host while `room` lasts, and subtracts their bytes.
    /// Without room, it still appends the requests that are not users' writes, such as changes of
    /// the members.
    fn append_own(&mut self, room: &mut u64) {
        let node = &mut self.node;
        self.writing.writes.send(|id, command| {
            if self
                .writing
                .unapplied
                .contains(id.origin, id.number, self.applied)
            {
                return true;
            }
            let is_appended = *room > 0 && self.writing.timestamping.append(node, command);
            if is_appended {
                *room = room.saturating_sub(command.len() as u64);
            }
            is_appended
        });
        if *room == 0 {
            self.writing
                .writes
                .overtake(|command| node.propose("", command.clone()).is_ok());
        }
    }

    /// Appends the waiting writes to the log if this node leads, or adds them to `work` for the
    /// leader. `room` is the number of bytes that the log or the connection to the leader still
    /// accepts. The last command can exceed it. After a change of the leader or the term, all
    /// unfinished writes are sent again.
    pub(super) fn send_writes(&mut self, work: &mut Work, room: &mut u64) {
        let leadership = self.node.leader().map(|it| (it, self.node.current_term()));
        if self.node.role() != RoleKind::Leader {
            // The other hosts send their writes to the next leader.
            self.writing.forwarded = None;
        }
        let Some((leader, _)) = leadership else {
            return;
        };
        if self.writing.sent_to != leadership {
            self.writing.sent_to = leadership;
            self.writing.writes.begin_again(self.now);
        }
        if leader == self.node.id() {
            // The command that completes a split needs a timestamp like a write. Unlike a write, it
            // is appended while the split has frozen the group.
            if !self.writing.timestamping.waits {
                self.append_split_completion();
            }
            let is_blocked =
                self.disks.is_full || self.writing.timestamping.waits || self.frozen().is_some();
            let room = if is_blocked { &mut 0 } else { room };
            let had_room = *room > 0;
            if self
                .writing
                .forwarded
                .as_ref()
                .is_some_and(|it| it.goes_first)
            {
                self.append_forwarded(room);
            }
            self.append_own(room);
            self.append_forwarded(room);
            if let Some(forwarded) = &mut self.writing.forwarded {
                forwarded.goes_first ^= had_room && *room == 0;
            }
            return;
        }
        // A new replica would get the results with its first snapshot, from a leader whose results
        // no majority may have confirmed.
        let is_log_empty = self.node.last_log().index.0 == 0;
        let mut commands = Vec::new();
        self.writing.writes.send(|_, command| {
            if is_log_empty && is_write(command) {
                return false;
            }
            let has_room = *room > 0;
            *room = room.saturating_sub(command.len() as u64);
            if has_room {
                commands.push(command.clone());
            }
            has_room
        });
        if !commands.is_empty() {
            work.forwarded.push((leader, commands));
        }
    }

    /// Returns whether commands wait to be appended, or to be sent to the leader.
    pub(super) fn has_waiting_commands(&self) -> bool {
        self.writing.writes.has_unsent()
            || self
                .writing
                .forwarded
                .as_ref()
                .is_some_and(|it| !it.is_empty())
            || self.has_split_completion()
    }

    /// Returns whether writes of this host or of other hosts have no result yet. Those of other
    /// hosts do not count while the disk is full, because their callers may have left long ago.
    pub(crate) fn has_writes(&self) -> bool {
        !self.writing.writes.is_empty() || self.has_forwarded_writes() && !self.disks.is_full
    }
}
