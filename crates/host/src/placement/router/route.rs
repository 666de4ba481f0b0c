//! The unfinished calls of one host to one placed group.
//!
//! They wait outside of any replica, so they outlast moves. When the leader is in doubt, the route
//! asks all replicas, and then sends everything again to the one that leads.
//!
//! A read request whose answer will take long, such as a watch, becomes a long poll on the leader.
//! Then the route needs no ticks. It renews its long polls, so that the leader can drop those of a
//! host that has stopped. A renewal neither repeats other calls nor delays their timeout.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};

use super::received::ReceivedResults;
use crate::clock::Tick;
use crate::error::WriteError;
use crate::flow::{GroupState, reliable_delay_ticks};
use crate::group::Writes;
use crate::jobs::reply;
use crate::machine::{Caller, Guard, LogCommand};
use crate::membership::{HostId, ReplicaId};
use crate::placement::relay::{ReadRequest, Relay, RpcId};
use crate::placement::request::AnswerSender;
use crate::tuning::{
    CALL_WAITING_TICKS, ELECTION_TICKS, MAX_ROUTE_TIMEOUT_TICKS, MAX_SEARCH_PAUSE, RENEWAL_TICKS,
    ROUTE_IDLE_TICKS,
};

/// A leader that answers fewer sleeping groups than this in a tick is probably not only busy.
const SLOWEST_RATE: u64 = 64;

/// The callers of finished writes, each with the host of its leader, and their results.
pub(super) type FinishedWrites = Vec<((Caller, HostId), Option<Bytes>)>;

/// The id of a read request of this host. It travels as the number of a `RpcId`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadNumber(pub(super) u64);

/// The limits for the messages of a route, in bytes.
pub(super) struct SendLimits {
    pub(super) message_bytes: u64,
    /// The bytes that the send queue to the leader still takes.
    pub(super) lane_bytes: u64,
    /// The part of the budget for the commands, and the size of all calls. Read requests do not
    /// wait for the budget, because they would wait behind the commands.
    pub(super) allowance: u64,
    pub(super) spent: u64,
}

struct PendingRead {
    request: ReadRequest,
    caller: AnswerSender,
}

/// The oldest unfinished write or read of a route.
#[derive(Clone, Copy)]
struct OldestCall {
    number: Option<u64>,
    /// The tick since which it has been the oldest.
    since: Tick,
}

impl OldestCall {
    const fn none(now: Tick) -> Self {
        Self {
            number: None,
            since: now,
        }
    }

    /// Restarts the waiting time if another call has become the oldest, or if none is left.
    fn update(&mut self, number: Option<u64>, now: Tick) {
        if number.is_none() || self.number != number {
            *self = Self { number, since: now };
        }
    }
}

pub(super) struct Route {
    /// The replica that receives the calls. `None` during a search.
    pub(super) leader: Option<ReplicaId>,
    /// The last tick that the route has begun with a leader.
    led_at: Tick,
    /// The earliest tick for the next search for the leader, and the backoff between searches. An
    /// answer resets the backoff.
    next_search: Tick,
    search_backoff: u64,
    pub(super) writes: Writes<(Bytes, Caller)>,
    received: ReceivedResults,
    /// Whether any write has left this route.
    has_sent: bool,
    /// Whether the last writes have ended with an error.
    pub(super) has_failed: bool,
    reads: BTreeMap<ReadNumber, PendingRead>,
    /// The requests from this number on have not been sent to the current leader.
    first_unsent_read: ReadNumber,
    /// The reads that the leader keeps open, and the tick of their beginning or their last renewal.
    long_polls: BTreeMap<ReadNumber, PendingRead>,
    polled_since: Tick,
    /// The long polls whose renewal the leader has not confirmed, and the first one that was not
    /// sent.
    renewals: BTreeSet<ReadNumber>,
    first_unsent_renewal: ReadNumber,
    /// Whether a caller may have given up a read request, and the numbers of such requests that the
    /// leader still has.
    pub(super) has_abandoned_reads: bool,
    cancelled: Vec<ReadNumber>,
    /// The numbers after the last write and the last read that were sent, and then given up.
    abandoned_writes_end: u64,
    abandoned_reads_end: u64,
    /// These two decide how long the route has waited.
    oldest_write: OldestCall,
    oldest_read: OldestCall,
    /// The tick from which the leader has had time for the calls.
    sent_at: Tick,
    /// Whether the route gets ticks, and the tick at which it has last looked for callers that have
    /// given up.
    pub(super) is_active: bool,
    swept_at: Tick,
    /// The last tick with calls.
    pub(super) used: Tick,
}

impl Route {
    pub(super) fn new(
        writes: Writes<(Bytes, Caller)>,
        leader: Option<ReplicaId>,
        now: Tick,
    ) -> Self {
        Self {
            leader,
            led_at: now,
            next_search: now,
            search_backoff: 0,
            writes,
            received: ReceivedResults::default(),
            has_sent: false,
            has_failed: false,
            reads: BTreeMap::new(),
            first_unsent_read: ReadNumber(0),
            long_polls: BTreeMap::new(),
            polled_since: now,
            renewals: BTreeSet::new(),
            first_unsent_renewal: ReadNumber(0),
            has_abandoned_reads: false,
            cancelled: Vec::new(),
            abandoned_writes_end: 0,
            abandoned_reads_end: 0,
            oldest_write: OldestCall::none(now),
            oldest_read: OldestCall::none(now),
            sent_at: now,
            is_active: false,
            swept_at: now,
            used: now,
        }
    }

    /// Marks the route as active, and restarts its waiting time if it has no calls. Call this
    /// before a new call. Returns true if it was inactive, so that the router has to schedule it
    /// for ticks.
    pub(super) fn resume(&mut self, now: Tick) -> bool {
        if self.is_empty() {
            self.restart_waiting_time(now);
        }
        !std::mem::replace(&mut self.is_active, true)
    }

    /// Forgets how long the earlier calls have waited.
    fn restart_waiting_time(&mut self, now: Tick) {
        self.oldest_write = OldestCall::none(now);
        self.oldest_read = OldestCall::none(now);
    }

    /// Postpones the timeout, because the leader may first serve the groups of the other active
    /// `routes`. Retries would only delay it.
    pub(super) fn queue_behind(&mut self, routes: usize, now: Tick) {
        self.sent_at = now + (routes as u64 / SLOWEST_RATE).min(MAX_ROUTE_TIMEOUT_TICKS);
    }

    /// Queues a read request for the next `send`.
    pub(super) fn ask(&mut self, number: ReadNumber, request: ReadRequest, caller: AnswerSender) {
        self.reads.insert(number, PendingRead { request, caller });
    }

    /// Returns whether no call is unfinished, apart from the long polls.
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    /// Returns whether a call has a timeout, or a renewal waits for room in the send queue.
    pub(super) fn needs_ticks(&self) -> bool {
        let mut unsent = self.renewals.range(self.first_unsent_renewal..);
        !self.is_empty() || unsent.any(|it| self.long_polls.contains_key(it))
    }

    /// Describes the writes for admission control.
    pub(super) fn state_of_writes(&self) -> GroupState {
        GroupState {
            leader: self.leader.and_then(|it| it.host().non_zero()),
            oldest: self.writes.numbers().start,
            abandoned_end: self.abandoned_writes_end,
            attempt: self.writes.attempt(),
        }
    }

    pub(super) fn state_of_reads(&self) -> GroupState {
        GroupState {
            oldest: self.reads.keys().next().map_or(u64::MAX, |number| number.0),
            abandoned_end: self.abandoned_reads_end,
            ..self.state_of_writes()
        }
    }

    pub(super) fn waiting_reads(&self) -> usize {
        self.reads.len()
    }

    /// Returns whether `send` can have work: unfinished calls, long polls that may need a new
    /// leader, or cancellations.
    pub(super) fn may_send(&self) -> bool {
        !self.is_empty() || self.has_long_polls() || !self.cancelled.is_empty()
    }

    pub(super) fn has_long_polls(&self) -> bool {
        !self.long_polls.is_empty()
    }

    /// Records that the leader keeps a request for a later answer, so that it is not retried. If
    /// its caller has given up, the next `send` cancels it. Ignores the messages of other replicas.
    pub(super) fn begin_long_poll(&mut self, replica: ReplicaId, number: ReadNumber, now: Tick) {
        if self.leader != Some(replica) {
            return;
        }
        if self.long_polls.contains_key(&number) {
            self.renewals.remove(&number);
            return;
        }
        if !self.has_long_polls() {
            self.polled_since = now;
        }
        match self.reads.remove(&number) {
            Some(read) if !read.caller.is_closed() => drop(self.long_polls.insert(number, read)),
            Some(_) | None => self.cancelled.push(number),
        }
        self.search_backoff = 0;
    }

    /// Moves a long poll back among the ordinary reads, which have a timeout. An idle route restarts
    /// its waiting time.
    fn end_long_poll(&mut self, number: ReadNumber, now: Tick) {
        if let Some(read) = self.long_polls.remove(&number) {
            if self.is_empty() {
                self.restart_waiting_time(now);
            }
            self.reads.insert(number, read);
        }
    }

    /// Ends all long polls, because the next leader does not have them.
    fn requeue_long_polls(&mut self, now: Tick) {
        self.renewals.clear();
        while let Some(&number) = self.long_polls.keys().next() {
            self.end_long_poll(number, now);
        }
    }

    /// Renews the long polls if that is due. It is always due if another host relays the calls:
    /// nothing else would reveal that the leader has failed, or that an answer was lost. A long poll
    /// whose last renewal is still unconfirmed becomes an ordinary read instead.
    ///
    /// Call this every `ROUTE_IDLE_TICKS`. Returns whether `send` has work.
    pub(super) fn renew(&mut self, now: Tick, is_relayed: bool) -> bool {
        if !self.has_long_polls() {
            return false;
        }
        let has_unconfirmed = !self.renewals.is_empty();
        // Without its long polls, this route would be dropped, and a new one has no backoff.
        if self.is_empty() && !has_unconfirmed && now - self.used >= ROUTE_IDLE_TICKS {
            self.writes.reset_retry_timeout();
        }
        for number in std::mem::take(&mut self.renewals) {
            self.end_long_poll(number, now);
        }
        let is_due = is_relayed || now - self.polled_since >= RENEWAL_TICKS;
        if is_due {
            self.renewals.extend(self.long_polls.keys());
            self.first_unsent_renewal = ReadNumber(0);
            self.polled_since = now;
        }
        is_due || has_unconfirmed
    }

    /// Returns the number of ticks for which the oldest call has waited.
    pub(super) fn waited(&self, now: Tick) -> u64 {
        now - self.oldest_write.since.min(self.oldest_read.since)
    }

    /// Makes a replica the receiver of the calls. If it is a new one, all unfinished calls are sent
    /// again.
    pub(super) fn follow(&mut self, leader: ReplicaId, now: Tick) {
        if self.leader.replace(leader) != Some(leader) {
            self.requeue_long_polls(now);
            self.writes.rewind();
            // If this leader fails too, the next search waits at most for the current backoff.
            self.next_search = self.next_search.min(now + self.search_backoff);
            self.first_unsent_read = ReadNumber(0);
            self.sent_at = self.sent_at.max(now);
        }
    }

    /// Ends a write, and returns its caller.
    fn take(&mut self, number: u64) -> Option<Caller> {
        self.writes
            .finish(self.writes.id(number), self.used)
            .map(|(_, caller)| caller)
    }

    /// Ends the writes with these numbers, and adds their callers and results to `finished`.
    /// Ignores duplicates.
    pub(super) fn finish(
        &mut self,
        results: impl Iterator<Item = (u64, Option<Bytes>)>,
        finished: &mut FinishedWrites,
    ) {
        self.search_backoff = 0;
        self.has_failed = false;
        let leader = self.leader.map_or(HostId::NONE, ReplicaId::host);
        finished.extend(results.filter_map(|(number, result)| {
            let caller = self.take(number)?;
            let is_transaction = matches!(caller.guard.as_deref(), Some(Guard::Latches));
            let may_stay = is_transaction || number > self.writes.numbers().start;
            if let Some(result) = result.as_ref().filter(|_| may_stay) {
                self.received.add(number, result);
            }
            Some(((caller, leader), result))
        }));
        if self.writes.is_empty() {
            self.received.clear();
        }
    }

    /// Returns the leader and the command that releases the received results, if they have more
    /// than `limit` bytes.
    pub(super) fn release(&mut self, limit: usize) -> Option<(ReplicaId, Bytes)> {
        let (leader, oldest) = (self.leader?, self.writes.id(self.writes.numbers().start));
        Some((leader, self.received.release(oldest, limit)?))
    }

    /// Passes an answer to the caller of a long poll or another read request, and resets the
    /// backoff of the search. Ignores duplicates.
    pub(super) fn answer(&mut self, number: ReadNumber, answer: Result<Bytes, String>) {
        let long_poll = self.long_polls.remove(&number);
        if let Some(read) = long_poll.or_else(|| self.reads.remove(&number)) {
            self.search_backoff = 0;
            reply(read.caller, Some(answer));
        }
    }

    /// Ends all unfinished writes with this error. The route counts as failed until the next
    /// results arrive.
    pub(super) fn fail_writes(&mut self, error: WriteError) {
        self.has_failed = true;
        for caller in self.writes.numbers().filter_map(|it| self.take(it)) {
            reply(caller.result, Err(error));
        }
    }

    /// Drops the watches after a long search for the leader, which closes the channels of their
    /// callers. Unlike other callers, a watcher cannot use a timeout, because it expects silence.
    pub(super) fn end_lost_watches(&mut self, now: Tick) {
        if self.leader.is_none() && self.waited(now).min(now - self.led_at) > CALL_WAITING_TICKS {
            self.reads
                .retain(|_, read| !matches!(read.request, ReadRequest::Watch(..)));
        }
    }

    /// Ends all calls, because the group no longer exists. The error of the writes shows whether
    /// any write has left this host.
    pub(super) fn deleted(mut self) {
        self.fail_writes(if self.has_sent {
            WriteError::GroupDeleted
        } else {
            WriteError::NoSuchGroup
        });
        for read in self
            .reads
            .into_values()
            .chain(self.long_polls.into_values())
        {
            reply(read.caller, None);
        }
    }

    /// Drops the calls whose callers have given up. Forgets a leader that does not answer in time,
    /// so that `send` searches again. With `is_reliable`, the connection reports its losses, so
    /// writes get a longer timeout.
    pub(super) fn tick(&mut self, now: Tick, is_reliable: bool) {
        if self.leader.is_some() {
            self.led_at = now;
        }
        let is_sweep_due = now - self.swept_at >= ELECTION_TICKS;
        if std::mem::take(&mut self.has_abandoned_reads) {
            self.long_polls.retain(|&number, read| {
                let is_closed = read.caller.is_closed();
                self.cancelled.extend(is_closed.then_some(number));
                !is_closed
            });
            self.drop_abandoned_reads(is_reliable);
        } else if is_sweep_due {
            self.drop_abandoned_reads(is_reliable);
        }
        if is_sweep_due {
            self.swept_at = now;
            for number in self.writes.numbers() {
                let write = self.writes.get(number);
                if write.is_some_and(|(_, caller)| caller.result.is_closed()) {
                    if self.writes.is_sent(number) {
                        self.abandoned_writes_end = self.abandoned_writes_end.max(number + 1);
                    }
                    self.take(number);
                    // The next write inherits the waiting time.
                    // Otherwise, callers with short timeouts would keep the long timer from firing.
                    if is_reliable && self.oldest_write.number == Some(number) {
                        self.oldest_write.number = self.writes.numbers().next();
                    }
                }
            }
        }
        self.oldest_write.update(self.writes.numbers().next(), now);
        // A former long poll has a lower number, but must not restart the time of a waiting read.
        let is_waiting = |&number: &u64| self.reads.contains_key(&ReadNumber(number));
        let waiting = self.oldest_read.number.filter(is_waiting);
        let first = self.reads.keys().next().map(|number| number.0);
        self.oldest_read.update(waiting.or(first), now);
        let delay = match self.writes.get(self.writes.numbers().start) {
            Some((command, _)) if is_reliable => reliable_delay_ticks(command.len()),
            Some(_) | None => 0,
        };
        let waited = self
            .waited(now)
            .min(now.saturating_since(self.sent_at))
            .saturating_sub(delay);
        // Each expiry also doubles the timeout, up to `MAX_ROUTE_TIMEOUT_TICKS`.
        if self.leader.is_some() && self.writes.is_overdue(waited, MAX_ROUTE_TIMEOUT_TICKS) {
            self.leader = None;
        }
    }

    /// Drops the read requests without a caller. With `may_cancel`, the leader learns of those that
    /// it has, and does not compute their answers.
    fn drop_abandoned_reads(&mut self, may_cancel: bool) {
        self.reads.retain(|&number, read| {
            let is_closed = read.caller.is_closed();
            if is_closed && may_cancel && number < self.first_unsent_read {
                self.cancelled.push(number);
                self.abandoned_reads_end = self.abandoned_reads_end.max(number.0 + 1);
            }
            !is_closed
        });
    }

    /// Passes the messages that are due to `send`, each with the replica that receives it. With a
    /// leader among `replicas`, these are the cancellations and the unsent calls that fit into
    /// `room`. Otherwise, after a backoff, each replica gets an empty `Calls` message, which only
    /// the leader answers.
    pub(super) fn send(
        &mut self,
        replicas: &[ReplicaId],
        room: &mut SendLimits,
        now: Tick,
        mut send: impl FnMut(ReplicaId, Relay),
    ) {
        self.leader.take_if(|it| !replicas.contains(it));
        let cancelled = std::mem::take(&mut self.cancelled).into_iter();
        match self.leader {
            None => self.requeue_long_polls(now),
            Some(_) if cancelled.len() == 0 => {}
            Some(leader) => send(
                leader,
                Relay::Cancel(cancelled.map(|it| self.rpc_id(it)).collect()),
            ),
        }
        if !self.is_empty() {
            self.used = now;
        } else if self.renewals.is_empty() {
            return;
        }
        if let Some(leader) = self.leader {
            while let Some(calls) = self.next_calls(leader, room) {
                send(leader, calls);
            }
        } else if now >= self.next_search {
            self.search_backoff = (2 * self.search_backoff).clamp(1, MAX_SEARCH_PAUSE);
            // `sent_at` is in the future if many other routes are active. The next search then
            // waits longer too.
            self.next_search = now + self.search_backoff + self.sent_at.saturating_since(now) / 4;
            for &replica in replicas {
                send(replica, Relay::Calls(replica, Vec::new(), Vec::new()));
            }
        }
    }

    /// Returns the id of a read request in messages: its number, and the start of this host that
    /// the ids of the writes contain too.
    fn rpc_id(&self, ReadNumber(number): ReadNumber) -> RpcId {
        RpcId {
            start: self.writes.id(number).origin.start,
            number,
        }
    }

    /// Builds the next message with unsent writes, renewals and reads, and charges it to `room`.
    /// Returns `None` if nothing is left, or nothing fits.
    fn next_calls(&mut self, leader: ReplicaId, room: &mut SendLimits) -> Option<Relay> {
        let max_bytes = room.message_bytes.min(room.lane_bytes);
        let mut commands = Vec::new();
        let mut reads: Vec<(RpcId, ReadRequest)> = Vec::new();
        let mut bytes = 0;
        let mut buffer = BytesMut::new();
        let oldest = self.writes.numbers().start;
        // Each command carries `oldest`, so that the replicas can drop the earlier results. A guard
        // makes it a fenced write or a transaction. Returning false leaves the write unsent.
        self.writes.send(|id, (command, caller)| {
            let has_room = bytes < max_bytes && room.spent < room.allowance;
            if has_room {
                let guard = caller.guard.as_deref();
                commands.push(LogCommand::write_in(
                    guard,
                    &mut buffer,
                    id,
                    oldest,
                    command,
                ));
                bytes += command.len() as u64;
                room.spent += commands.last().map_or(0, Bytes::len) as u64;
            }
            has_room
        });
        let renewals = self.renewals.range(self.first_unsent_renewal..);
        let renewals = renewals.filter_map(|it| self.long_polls.get_key_value(it));
        let unsent = renewals.chain(self.reads.range(self.first_unsent_read..));
        for (&number, PendingRead { request, .. }) in unsent {
            if bytes >= max_bytes {
                break;
            }
            bytes += request.size_bytes();
            room.spent += request.size_bytes();
            reads.push((self.rpc_id(number), request.clone()));
            if self.long_polls.contains_key(&number) {
                self.first_unsent_renewal = ReadNumber(number.0 + 1);
            } else {
                self.first_unsent_read = ReadNumber(number.0 + 1);
            }
        }
        self.has_sent |= !commands.is_empty();
        room.lane_bytes = room.lane_bytes.saturating_sub(bytes);
        (commands.len() + reads.len() > 0).then_some(Relay::Calls(leader, commands, reads))
    }
}

#[cfg(test)]
mod tests;
