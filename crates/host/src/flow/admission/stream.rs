//! The writes, or the reads, of this host to one group. Their flows share one series of numbers.
//!
//! Each result frees the share of its own call, in any order. A call whose caller has left still
//! occupies the leader, so it keeps its share too. But no retry follows if it is lost. So it
//! expires when a later call has a result, when the others are sent again, or after a long silence.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::Delay;
use super::call::{Admissible, CallSink, GroupState, Resolved};
use super::costs::ReportedCosts;
use super::flow::{Flow, SentCall, Shedding, WaitingCall, bytes_of};
use super::key_order::KeyOrder;
use super::pool::{Pool, Pools};
use super::target::TargetRules;
use crate::error::WriteError;
use crate::flow::report::{CallKind, FlowId, ReportRequest};
use crate::membership::HostId;
use crate::small::{SortedMap, grow_queue};

/// A stream is silent after this multiple of `queue_time` without a result. The time doubles when
/// an expired call gets a result after all, up to `MAX_DOUBLINGS` times.
const SILENCE_TIMEOUTS: u32 = 2;
const MAX_DOUBLINGS: u32 = 5;
/// Further quick results of one batch would tell the windows nothing new. They only count for the
/// rates, because a busy host would spend a twentieth of its time on them.
const MAX_QUICK_SAMPLES: usize = 32;

/// Everything beyond a stream that sending or shedding its calls needs.
pub(super) struct Surroundings<'a, K, S> {
    key: K,
    pool: &'a mut Pool<K>,
    sink: &'a mut S,
    rules: &'a TargetRules,
    now: Instant,
}

impl<'a, K, S> Surroundings<'a, K, S> {
    pub(super) const fn new(
        key: K,
        pool: &'a mut Pool<K>,
        sink: &'a mut S,
        rules: &'a TargetRules,
        now: Instant,
    ) -> Self {
        Self {
            key,
            pool,
            sink,
            rules,
            now,
        }
    }
}

/// The calls in flight, in the order of their numbers.
#[derive(Default)]
struct InFlight {
    /// `None` replaces a call that has ended before an earlier one.
    calls: VecDeque<(u64, Option<SentCall>)>,
    /// The bytes that count in the pool.
    pooled: u64,
    /// The number of the last transaction with each key. It may have ended.
    keys: BTreeMap<u64, u64>,
}

impl InFlight {
    fn position(&self, number: u64) -> Option<usize> {
        match self.calls.front() {
            Some(&(first, _)) if first == number => Some(0),
            Some(_) | None => self.calls.binary_search_by_key(&number, |it| it.0).ok(),
        }
    }

    fn contains(&self, number: u64) -> bool {
        self.position(number)
            .is_some_and(|at| self.calls[at].1.is_some())
    }

    fn oldest(&self) -> Option<&SentCall> {
        self.calls.front()?.1.as_ref()
    }

    fn set_pooled<K>(&mut self, bytes: u64, pool: &mut Pool<K>) {
        pool.in_flight = pool.in_flight + bytes - self.pooled;
        pool.streams = pool.streams + u64::from(bytes > 0) - u64::from(self.pooled > 0);
        self.pooled = bytes;
    }

    /// Removes a call, and frees its share of the pool.
    fn take<K>(&mut self, number: u64, pool: &mut Pool<K>) -> Option<SentCall> {
        let at = self.position(number)?;
        let call = self.calls[at].1.take()?;
        while self.calls.front().is_some_and(|(_, call)| call.is_none()) {
            self.calls.pop_front();
        }
        if call.is_pooled {
            self.set_pooled(self.pooled - call.bytes, pool);
        }
        Some(call)
    }

    fn leave<K>(&mut self, pool: &mut Pool<K>) {
        for call in self.calls.iter_mut().filter_map(|(_, call)| call.as_mut()) {
            call.is_pooled = false;
        }
        self.set_pooled(0, pool);
    }
}

/// The part of a stream that its flows share.
struct StreamState {
    in_flight: InFlight,
    key_order: KeyOrder,
    /// The flows whose first call has had to wait for an earlier transaction, by the place of that
    /// call. They may have nothing in flight, so no result of their own would let them continue.
    blocked: BTreeMap<u64, FlowId>,
    /// Whether the pool has progress, but this stream has none. It then stays out of the pool, so
    /// that it cannot stop other groups. If all streams could do so after an outage, nothing would
    /// limit their sum.
    is_stalled: bool,
    /// The time of the last result, of the first call after a pause, or of the last silence.
    progressed: Instant,
    /// The number of the calls that were shed since the last review.
    shed_calls: u32,
    has_leader: bool,
}

pub(super) struct Stream<C> {
    pub(super) leader: Option<HostId>,
    /// Whether the stream gets each tick. Otherwise it is idle, or parked in its pool.
    pub(super) is_active: bool,
    flows: SortedMap<FlowId, Flow<C>>,
    state: StreamState,
    attempt: u32,
    /// The latency of the calls before this number includes a loss or an election.
    measured_from: u64,
    /// The number after that of the newest call with a result.
    answered: u64,
    /// Whether a silence has followed the last result.
    is_silent: bool,
    /// The number after that of the last expired call, and how often such calls were only slow.
    expired: u64,
    doublings: u32,
}

impl StreamState {
    fn shedding<K, S>(&self, around: &Surroundings<'_, K, S>) -> Shedding {
        Shedding {
            has_leader: self.has_leader,
            needed_in_pool: around.pool.recent.needed(),
            election_timeout: around.rules.election_timeout,
            now: around.now,
        }
    }

    fn refuse<K: Copy, C, S: CallSink<K, C>>(
        &mut self,
        call: C,
        error: WriteError,
        around: &mut Surroundings<'_, K, S>,
    ) {
        self.shed_calls = self.shed_calls.saturating_add(1);
        around.sink.refuse(around.key, call, error);
    }

    fn shed<K: Copy, C: Admissible, S: CallSink<K, C>>(
        &mut self,
        waiting: WaitingCall<C>,
        error: WriteError,
        around: &mut Surroundings<'_, K, S>,
    ) {
        self.key_order.remove(&waiting.call.keys(), waiting.place);
        self.refuse(waiting.call, error, around);
    }

    /// Returns whether a flow may send a call with these bytes without a turn in the pool.
    fn needs_no_turn<K: Copy + Ord, C: Admissible, S: CallSink<K, C>>(
        &self,
        (id, flow): (FlowId, &Flow<C>),
        bytes: u64,
        around: &Surroundings<'_, K, S>,
    ) -> bool {
        // Hot keys can be very many, so they have no shares of their own.
        let in_flight = match id.hot_key {
            Some(_) => self.in_flight.pooled,
            None => flow.in_flight,
        };
        around.pool.has_room_for(in_flight + bytes)
            || self.is_stalled
            || id.kind == CallKind::Completion
            || flow.in_flight == 0 && around.sink.goes_first(around.key)
    }

    /// Sends a call, and counts it in both windows.
    fn send<K: Copy, C: Admissible, S: CallSink<K, C>>(
        &mut self,
        (id, flow): (FlowId, &mut Flow<C>),
        call: C,
        around: &mut Surroundings<'_, K, S>,
    ) {
        let bytes = bytes_of(&call);
        let timeout = call.deadline().timeout();
        let keys = call.keys();
        let Some(number) = around.sink.send(around.key, call) else {
            return;
        };
        let (in_flight, pool, now) = (&mut self.in_flight, &mut *around.pool, around.now);
        if in_flight.calls.is_empty() {
            self.progressed = now;
        }
        if pool.in_flight == 0 {
            pool.progressed = now;
        }
        if !self.is_stalled {
            pool.call_bytes = bytes;
            in_flight.set_pooled(in_flight.pooled + bytes, pool);
        }
        for key in keys {
            in_flight.keys.insert(key, number);
        }
        let call = SentCall {
            number,
            flow: id,
            at: now,
            bytes,
            in_flow: flow.count(bytes, now),
            in_pool: pool.in_flight,
            timeout,
            is_pooled: !self.is_stalled,
        };
        grow_queue(&mut in_flight.calls).push_back((number, Some(call)));
    }

    /// Sheds the late calls of a flow, and sends the others while the windows have room. If only
    /// the pool is in the way, the flow waits for a turn. With `has_turn`, it has one for one call.
    fn drain<K: Copy + Ord, C: Admissible, S: CallSink<K, C>>(
        &mut self,
        (id, flow): (FlowId, &mut Flow<C>),
        mut has_turn: bool,
        around: &mut Surroundings<'_, K, S>,
    ) {
        while !flow.waiting().is_empty() {
            let rule = self.shedding(around);
            flow.shed(&rule, |call, error| self.shed(call, error, around));
            let Some(next) = flow.waiting().front() else {
                break;
            };
            let bytes = bytes_of(&next.call);
            if !flow.has_room_for(bytes, around.now) {
                break;
            }
            let keys = next.call.keys();
            if self.key_order.has_earlier(&keys, next.place) {
                self.blocked.insert(next.place, id);
                break;
            }
            if std::mem::take(&mut has_turn) {
                flow.is_queued = false;
                around.pool.turns.charge((around.key, id), bytes);
            } else if !self.needs_no_turn((id, flow), bytes, around) {
                if !std::mem::replace(&mut flow.is_queued, true) {
                    around.pool.turns.push((around.key, id));
                }
                break;
            }
            if let Some(next) = flow.dequeue() {
                self.key_order.remove(&keys, next.place);
                self.send((id, flow), next.call, around);
            }
        }
        flow.is_queued &= !has_turn;
    }
}

impl<C: Admissible> Stream<C> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            leader: None,
            is_active: false,
            flows: SortedMap::new(),
            state: StreamState {
                in_flight: InFlight::default(),
                key_order: KeyOrder::default(),
                blocked: BTreeMap::new(),
                is_stalled: false,
                progressed: now,
                shed_calls: 0,
                has_leader: false,
            },
            attempt: 0,
            measured_from: 0,
            answered: 0,
            is_silent: false,
            expired: 0,
            doublings: 0,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.in_flight.calls.is_empty() && self.flows.values().all(Flow::is_idle)
    }

    /// Returns whether the stream has calls, and each waits for a turn in the pool, or for an
    /// earlier call that does.
    pub(super) fn only_waits_for_turn(&self) -> bool {
        let is_blocked =
            |it: &WaitingCall<C>| self.state.key_order.has_earlier(&it.call.keys(), it.place);
        let waits = |it: &Flow<C>| it.is_queued || it.waiting().front().is_none_or(is_blocked);
        !self.is_idle() && self.state.in_flight.calls.is_empty() && self.flows.values().all(waits)
    }

    /// Lets the stream get each tick, by adding it to the list of the `active` ones.
    pub(super) fn activate<K: Copy + Ord>(
        &mut self,
        key: K,
        pool: &mut Pool<K>,
        active: &mut Vec<K>,
    ) {
        if !std::mem::replace(&mut self.is_active, true) {
            pool.parked.remove(key);
            active.push(key);
        }
    }

    /// Returns the flow for a new call. A transaction joins that of the first of its keys that has
    /// a flow, or is in flight, or waits.
    fn flow_of(&self, kind: CallKind, keys: &[u64]) -> FlowId {
        let in_flight = &self.state.in_flight;
        let is_hot = |&key: &u64| {
            let hot_key = Some(key);
            self.flows.contains_key(&FlowId { kind, hot_key })
                || (in_flight.keys.get(&key)).is_some_and(|&number| in_flight.contains(number))
                || self.state.key_order.has_earlier_with(key, u64::MAX)
        };
        let hot_key = keys.iter().copied().find(is_hot);
        FlowId { kind, hot_key }
    }

    pub(super) fn add<K: Copy + Ord, S: CallSink<K, C>>(
        &mut self,
        call: C,
        around: &mut Surroundings<'_, K, S>,
    ) {
        let keys = call.keys();
        let (id, now) = (self.flow_of(call.kind(), &keys), around.now);
        let new = || Flow::new(id, around.rules, now);
        let flow = self.flows.entry(id).or_insert_with(new);
        let state = &mut self.state;
        let bytes = bytes_of(&call);
        // A call that has already waited goes through the queue, where it can be shed.
        if flow.waiting().is_empty()
            && call.deadline().waited_millis == 0
            && flow.has_room_for(bytes, now)
            && !state.key_order.has_earlier(&keys, u64::MAX)
            && state.needs_no_turn((id, flow), bytes, around)
        {
            state.send((id, flow), call, around);
        } else if state.has_leader && flow.rejects(&call, around.rules, now) {
            state.refuse(call, WriteError::Busy, around);
        } else {
            flow.enqueue(WaitingCall {
                arrival: now,
                place: state.key_order.add(&keys),
                call,
            });
            state.drain((id, flow), false, around);
        }
    }

    pub(super) fn take_turn<K: Copy + Ord, S: CallSink<K, C>>(
        &mut self,
        id: FlowId,
        around: &mut Surroundings<'_, K, S>,
    ) {
        if let Some(flow) = self.flows.get_mut(&id).filter(|flow| flow.is_queued) {
            self.state.drain((id, flow), true, around);
        }
    }

    /// Takes the results of calls, and sends the calls that have waited for them.
    pub(super) fn finish<K: Copy + Ord, S: CallSink<K, C>>(
        &mut self,
        calls: &[Resolved],
        around: &mut Surroundings<'_, K, S>,
    ) {
        let (pool, rules, now) = (&mut *around.pool, around.rules, around.now);
        let mut with_waiting = Vec::new();
        for (at, resolved) in calls.iter().enumerate() {
            let Some(call) = self.state.in_flight.take(resolved.number, pool) else {
                if (self.answered..self.expired).contains(&resolved.number) {
                    self.answered = self.expired;
                    self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
                }
                continue;
            };
            self.answered = self.answered.max(call.number + 1);
            self.is_silent = false;
            self.doublings = 0;
            self.state.is_stalled = false;
            self.state.progressed = now;
            pool.progressed = now;
            pool.answered = pool.answered.max(Some(call.at));
            let Some(flow) = self.flows.get_mut(&call.flow) else {
                continue;
            };
            flow.in_flight -= call.bytes;
            let took = now.saturating_duration_since(call.at);
            if flow.note_result(call.number, resolved.reply_bytes)
                && call.number >= self.measured_from
                && !(flow.is_underused(&call, took) && pool.is_underused(&call))
            {
                if at >= MAX_QUICK_SAMPLES
                    && flow.has_spare_room(&call, took)
                    && pool.has_spare_room(&call)
                {
                    flow.recent.add_bytes(call.bytes);
                    pool.recent.add_bytes(call.bytes);
                } else {
                    let times = flow.times_of(&call, rules);
                    flow.observe(&call, (&times, took), rules, now);
                    pool.observe(&call, (&times, took), rules, now);
                }
            }
            if !flow.waiting().is_empty() && with_waiting.last() != Some(&call.flow) {
                with_waiting.push(call.flow);
            }
        }
        for id in with_waiting {
            if let Some(flow) = self.flows.get_mut(&id) {
                self.state.drain((id, flow), false, around);
            }
        }
        self.drain_blocked(around);
    }

    /// Lets the blocked flows send in the order of their calls, up to the first that still has to
    /// wait for an earlier transaction.
    fn drain_blocked<K: Copy + Ord, S: CallSink<K, C>>(
        &mut self,
        around: &mut Surroundings<'_, K, S>,
    ) {
        while let Some((place, id)) = self.state.blocked.pop_first() {
            if let Some(flow) = self.flows.get_mut(&id) {
                self.state.drain((id, flow), false, around);
            }
            if self.state.blocked.contains_key(&place) {
                break;
            }
        }
    }

    /// Frees the shares of the calls before the number `end`, which will probably get no result.
    /// `inspect` sees each of them with its flow.
    fn expire<K>(
        &mut self,
        end: u64,
        pool: &mut Pool<K>,
        mut inspect: impl FnMut(&mut Flow<C>, &SentCall),
    ) {
        let in_flight = &mut self.state.in_flight;
        while let Some(&call) = in_flight.oldest().filter(|call| call.number < end) {
            in_flight.take(call.number, pool);
            self.expired = call.number + 1;
            if let Some(flow) = self.flows.get_mut(&call.flow) {
                flow.in_flight -= call.bytes;
                inspect(flow, &call);
            }
        }
    }

    /// Notices if the calls were sent again, and moves them to the pool of a new leader.
    pub(super) fn follow<K: Copy + Ord>(
        &mut self,
        group: GroupState,
        pools: &mut Pools<K>,
        now: Instant,
    ) {
        if group.leader.is_some() && (group.leader, group.attempt) == (self.leader, self.attempt) {
            return;
        }
        let pool = pools.of(self.leader, now);
        self.expire(group.oldest, pool, |_, _| {});
        let in_flight = &mut self.state.in_flight;
        self.measured_from = in_flight.calls.back().map_or(0, |(number, _)| number + 1);
        self.attempt = group.attempt;
        if group.leader != self.leader {
            let pooled = in_flight.pooled;
            in_flight.set_pooled(0, pool);
            in_flight.set_pooled(pooled, pools.of(group.leader, now));
            self.leader = group.leader;
            self.state.has_leader = group.leader.is_some();
            for flow in self.flows.values_mut() {
                flow.is_queued = false;
            }
        }
    }

    /// Takes the calls out of the pool if none has had a result for long, so that a stuck group
    /// cannot block the other groups of its leader.
    fn check_silence<K: Copy + Ord, S>(
        &mut self,
        oldest: u64,
        around: &mut Surroundings<'_, K, S>,
    ) {
        let queue_time = around.rules.queue_time();
        // If all groups of the leader are slow, their calls have to stay in the pool.
        let limit =
            (queue_time * (SILENCE_TIMEOUTS << self.doublings)).max(around.pool.recent.needed());
        let Some(&first) = self.state.in_flight.oldest() else {
            return;
        };
        if around.now <= self.state.progressed + limit {
            return;
        }
        let is_overtaken = around.pool.answered > Some(first.at + queue_time);
        self.state.is_stalled |= is_overtaken;
        self.state.progressed = around.now;
        self.state.in_flight.leave(around.pool);
        self.expire_as_late(oldest, around);
        self.is_silent = true;
    }

    /// Lets calls expire. Those that are late by now also shrink their windows.
    fn expire_as_late<K, S>(&mut self, end: u64, around: &mut Surroundings<'_, K, S>) {
        let (rules, now, measured_from) = (around.rules, around.now, self.measured_from);
        self.expire(end, around.pool, |flow, call| {
            let times = flow.times_of(call, rules);
            let took = now.saturating_duration_since(call.at);
            let is_sample = !flow.has_overtaken(call.number) && call.number >= measured_from;
            if is_sample && took > times.flow_target(0.0, 0.0) {
                flow.observe(call, (&times, took), rules, now);
            }
        });
    }

    /// Lets lost calls expire, sheds the late ones, and sends those whose pause has ended.
    pub(super) fn tick<K: Copy + Ord, S: CallSink<K, C>>(
        &mut self,
        group: GroupState,
        around: &mut Surroundings<'_, K, S>,
    ) {
        let first = self.state.in_flight.oldest();
        let may_run = first.is_some_and(|it| it.number < group.abandoned_end);
        let end = if may_run {
            group.oldest.min(self.answered)
        } else {
            group.oldest
        };
        self.expire_as_late(end, around);
        self.check_silence(group.oldest, around);
        let state = &mut self.state;
        let mut keys = std::mem::take(&mut state.in_flight.keys);
        keys.retain(|_, &mut number| state.in_flight.contains(number));
        state.in_flight.keys = keys;
        for (&id, flow) in self.flows.iter_mut() {
            let rule = state.shedding(around);
            flow.shed_all(&rule, |call, error| state.shed(call, error, around));
            state.drain((id, flow), false, around);
        }
        self.drain_blocked(around);
    }

    /// Frees all shares, and passes all waiting calls on to a group that refuses them.
    pub(super) fn end<K: Copy, S: CallSink<K, C>>(&mut self, around: &mut Surroundings<'_, K, S>) {
        self.state.in_flight.leave(around.pool);
        let flows = self.flows.values_mut();
        let mut waiting =
            Vec::from_iter(flows.flat_map(|flow| std::iter::from_fn(|| flow.dequeue())));
        waiting.sort_by_key(|it| it.place);
        for it in waiting {
            around.sink.send(around.key, it.call);
        }
    }

    /// Returns whether calls wait although the leader works. A hot key does not count, because it
    /// is no resource of a host.
    pub(super) fn is_held_back<K, S>(&self, around: &Surroundings<'_, K, S>) -> bool {
        let pool = &around.pool;
        let longest_pause = around.rules.queue_time().max(pool.recent.needed());
        let waits =
            |(id, flow): (&FlowId, &Flow<C>)| id.hot_key.is_none() && !flow.waiting().is_empty();
        !self.is_silent
            && around.now < pool.progressed + longest_pause
            && self.flows.iter().any(waits)
    }

    /// Passes the due requests for reports to `ask`.
    pub(super) fn ask_for_reports(
        &mut self,
        rules: &TargetRules,
        now: Instant,
        mut ask: impl FnMut(HostId, ReportRequest),
    ) {
        let Some(leader) = self.leader else {
            return;
        };
        let flows = self.flows.values_mut();
        for request in flows.filter_map(|flow| flow.takes_request(rules, now)) {
            ask(leader, request);
        }
    }

    pub(super) fn take_report(&mut self, costs: ReportedCosts) {
        if let Some(flow) = self.flows.get_mut(&costs.report.flow) {
            flow.take_report(costs);
        }
    }

    pub(super) const fn has_shed_calls(&self) -> bool {
        self.state.shed_calls > 0
    }

    /// Describes the calls that have waited for long, or were shed since the last review.
    pub(super) fn take_delay<K>(
        &mut self,
        key: K,
        rules: &TargetRules,
        now: Instant,
    ) -> Option<Delay<K>> {
        let limit: Duration = rules.queue_time().max(rules.default_latency * 3 / 2);
        let is_late = |flow: &Flow<C>| {
            flow.waiting()
                .front()
                .is_some_and(|it| now > it.arrival + limit)
        };
        let shed_calls = std::mem::take(&mut self.state.shed_calls);
        (shed_calls > 0 || self.flows.values().any(is_late)).then(|| Delay {
            key,
            leader: self.leader,
            waiting_calls: self.flows.values().map(|flow| flow.waiting().len()).sum(),
            shed_calls,
        })
    }

    pub(super) fn look_for_abandoned_calls(&mut self) {
        (self.flows.values_mut()).for_each(Flow::look_for_abandoned_calls);
    }

    /// Returns whether any flow remains.
    pub(super) fn forget_idle_flows(&mut self, rules: &TargetRules, now: Instant) -> bool {
        self.flows.retain(|_, flow| !flow.has_expired(rules, now));
        !self.flows.is_empty()
    }

    /// Returns the number of the waiting reads, or of the waiting writes.
    pub(super) fn waiting_calls(&self, reads: bool) -> usize {
        let flows = self
            .flows
            .iter()
            .filter(|(id, _)| id.kind.is_read() == reads);
        flows.map(|(_, flow)| flow.waiting().len()).sum()
    }

    /// Asserts that the flows count exactly the calls in flight, and that each call gets ticks.
    /// Returns the bytes in the pool.
    pub(super) fn check_invariants(&self, is_parked: bool) -> u64 {
        let in_flight = &self.state.in_flight;
        let calls = in_flight.calls.iter().filter_map(|(_, call)| *call);
        let bytes: u64 = calls.clone().map(|call| call.bytes).sum();
        let pooled = calls.filter(|call| call.is_pooled).map(|call| call.bytes);
        let in_flows = self.flows.values().map(|flow| flow.in_flight);
        assert_eq!(
            (in_flows.sum(), in_flight.pooled),
            (bytes, pooled.sum()),
            "a part of a window never returns"
        );
        let keys = &self.state.key_order;
        assert!(keys.is_empty() || !self.is_idle(), "a key waits forever");
        assert!(
            self.is_active || self.is_idle() || is_parked,
            "a call gets no ticks"
        );
        assert!(
            !is_parked || !self.is_active && self.only_waits_for_turn(),
            "a parked stream has work"
        );
        in_flight.pooled
    }
}
