//! When the calls on this host are sent.
//!
//! ```text
//! writes -------> flow --+
//! transactions -> flow --+-- stream --+
//! a hot key ----> flow --+            +-- pool of the leading host --> leader
//! queries ------> flow ----- stream --+
//! ```
//!
//! Two windows limit the calls without a result. That of a `flow` is for one sort of calls to one
//! group. That of a `pool` is for all groups with the same leading host, which share its links, its
//! disk and its threads. Each window follows the latency of its calls towards a `target`. The pool
//! has the higher one, so it closes only if its flows are too many or too short-lived to adapt.
//! They then take turns. A `stream` matches the results of a group to the calls in flight.
//!
//! A stream that only waits for a turn is `parked`. Each tick visits only a limited number of
//! these, because the calls of 100,000 groups would otherwise leave no time to complete any.
//!
//! **Invariant:** the calls of a flow are sent in the order of their arrival, and so are
//! transactions with a common key. A call that is shed was never sent. Each call in flight counts
//! in its flow until it has a result or has expired.

mod call;
mod costs;
mod flow;
mod key_order;
mod parked;
mod pool;
mod recent;
mod stream;
mod target;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(crate) use self::call::{Admissible, CallSink, Deadline, GroupState, OnOverload, Resolved};
use self::costs::ReportedCosts;
pub(crate) use self::key_order::WHOLE_GROUP;
use self::pool::Pools;
use self::stream::{Stream, Surroundings};
use self::target::TargetRules;
use super::report::{FlowReport, PathTimes, ReportRequest};
use crate::membership::HostId;

/// A group whose calls have waited for long, or were shed.
pub(crate) struct Delay<K> {
    pub(crate) key: K,
    pub(crate) leader: Option<HostId>,
    pub(crate) waiting_calls: usize,
    pub(crate) shed_calls: u32,
}

/// What the host has to do after a tick of its admission control.
pub(crate) struct AdmissionNeeds<K> {
    /// The hosts whose leaders complete calls, but for which further calls wait. These are possible
    /// bottlenecks.
    pub(crate) busy_hosts: Vec<HostId>,
    /// The requests to send, each with the host of its leader.
    pub(crate) requests: Vec<(K, HostId, ReportRequest)>,
}

/// A key `K` names the writes or the reads of one group.
pub(crate) struct AdmissionControl<K, C> {
    rules: TargetRules,
    streams: BTreeMap<K, Box<Stream<C>>>,
    /// The streams that get each tick, because they may have calls and are not parked.
    active: Vec<K>,
    pools: Pools<K>,
}

impl<K: Copy + Ord, C: Admissible> AdmissionControl<K, C> {
    /// `unit_bytes` is the smallest window of a link, from which the other windows are derived.
    pub(crate) fn new(unit_bytes: u64, election_timeout: Duration) -> Self {
        Self {
            rules: TargetRules::new(unit_bytes, election_timeout),
            streams: BTreeMap::new(),
            active: Vec::new(),
            pools: Pools::new(unit_bytes),
        }
    }

    /// Sends a new call if the windows have room, and otherwise queues or refuses it.
    pub(crate) fn add(&mut self, key: K, call: C, sink: &mut impl CallSink<K, C>, now: Instant) {
        let new = || Box::new(Stream::new(now));
        let stream = self.streams.entry(key).or_insert_with(new);
        if stream.is_idle() {
            let Some(state) = sink.state(key) else {
                sink.send(key, call);
                return;
            };
            stream.follow(state, &mut self.pools, now);
        }
        let pool = self.pools.of(stream.leader, now);
        stream.activate(key, pool, &mut self.active);
        stream.add(
            call,
            &mut Surroundings::new(key, pool, sink, &self.rules, now),
        );
    }

    /// Frees the shares of these calls, even if their callers have left, and adapts the windows.
    /// Then sends the waiting calls of this group, and of the others in its pool. Returns the time
    /// that the recent calls of this pool have needed.
    pub(crate) fn finished(
        &mut self,
        key: K,
        calls: &[Resolved],
        sink: &mut impl CallSink<K, C>,
        now: Instant,
    ) -> Duration {
        let Some(stream) = self.streams.get_mut(&key) else {
            return Duration::ZERO;
        };
        let leader = stream.leader;
        let pool = self.pools.of(leader, now);
        stream.activate(key, pool, &mut self.active);
        stream.finish(
            calls,
            &mut Surroundings::new(key, pool, sink, &self.rules, now),
        );
        let needed = pool.recent.needed();
        self.give_turns(leader, sink, now);
        needed
    }

    /// Takes the report of a leader. `link` has the times of the path from this host to it.
    pub(crate) fn take_report(
        &mut self,
        key: K,
        (leader, link): (HostId, PathTimes),
        &report: &FlowReport,
    ) {
        let stream = self.streams.get_mut(&key);
        if let Some(stream) = stream.filter(|it| it.leader == Some(leader)) {
            stream.take_report(ReportedCosts { report, link });
        }
    }

    /// Lets the flows that wait for a pool send, while its window has room.
    fn give_turns(&mut self, leader: Option<HostId>, sink: &mut impl CallSink<K, C>, now: Instant) {
        while let Some((key, flow)) = self.pools.of(leader, now).next_turn() {
            let Some(stream) = self.streams.get_mut(&key).filter(|it| it.leader == leader) else {
                continue;
            };
            if !stream.is_active {
                stream.activate(key, self.pools.of(leader, now), &mut self.active);
                // With a new leader, it has to wait for the window of that one.
                if let Some(state) = sink.state(key) {
                    stream.follow(state, &mut self.pools, now);
                }
            }
            let pool = self.pools.of(stream.leader, now);
            stream.take_turn(
                flow,
                &mut Surroundings::new(key, pool, sink, &self.rules, now),
            );
        }
    }

    /// Sets the estimated latency without a queue, for calls without a report.
    pub(crate) const fn set_default_latency(&mut self, latency: Duration) {
        self.rules.default_latency = latency;
    }

    /// Visits each active stream, and about `most_parked` of the parked ones.
    pub(crate) fn tick(
        &mut self,
        most_parked: usize,
        sink: &mut impl CallSink<K, C>,
        now: Instant,
    ) -> AdmissionNeeds<K> {
        let mut needs = AdmissionNeeds {
            busy_hosts: Vec::new(),
            requests: Vec::new(),
        };
        for key in self.pools.take_due(most_parked) {
            if let Some(stream) = self.streams.get_mut(&key) {
                stream.activate(key, self.pools.of(stream.leader, now), &mut self.active);
            }
        }
        let mut active = std::mem::take(&mut self.active);
        active.retain(|&key| self.visit(key, &mut needs, sink, now));
        self.active = active;
        for leader in self.pools.leaders() {
            self.give_turns(leader, sink, now);
        }
        needs
    }

    /// Follows the leader of a stream, frees the shares of calls that will get no result, sheds
    /// late calls, and sends waiting ones. Returns whether the stream stays active.
    fn visit(
        &mut self,
        key: K,
        needs: &mut AdmissionNeeds<K>,
        sink: &mut impl CallSink<K, C>,
        now: Instant,
    ) -> bool {
        let Some(stream) = self.streams.get_mut(&key) else {
            return false;
        };
        if !stream.is_idle() {
            let Some(state) = sink.state(key) else {
                // The group ends all calls with an error, so the waiting ones need not wait.
                let pool = self.pools.of(stream.leader, now);
                stream.end(&mut Surroundings::new(key, pool, sink, &self.rules, now));
                self.streams.remove(&key);
                return false;
            };
            stream.follow(state, &mut self.pools, now);
            let pool = self.pools.of(stream.leader, now);
            let around = &mut Surroundings::new(key, pool, sink, &self.rules, now);
            stream.tick(state, around);
            let busy = stream.leader.filter(|_| stream.is_held_back(around));
            let busy = busy.filter(|host| !needs.busy_hosts.contains(host));
            needs.busy_hosts.extend(busy);
        }
        stream.ask_for_reports(&self.rules, now, |leader, request| {
            needs.requests.push((key, leader, request));
        });
        if stream.only_waits_for_turn() {
            self.pools.of(stream.leader, now).parked.insert(key);
            stream.is_active = false;
        } else {
            // `review` has to see the calls that were shed.
            stream.is_active = !stream.is_idle() || stream.has_shed_calls();
        }
        stream.is_active
    }

    /// Returns the groups whose oldest waiting call is late, or that have shed calls since the last
    /// review.
    pub(crate) fn review(&mut self, now: Instant) -> Vec<Delay<K>> {
        let mut delays = Vec::new();
        for &key in self.active.iter().chain(self.pools.parked()) {
            if let Some(stream) = self.streams.get_mut(&key) {
                delays.extend(stream.take_delay(key, &self.rules, now));
                stream.look_for_abandoned_calls();
            }
        }
        delays
    }

    /// Forgets the flows and the pools that have been idle for long, if it `is_time_for` a visit to
    /// this number of streams.
    pub(crate) fn forget_idle(&mut self, now: Instant, is_time_for: impl FnOnce(usize) -> bool) {
        if !is_time_for(self.streams.len()) {
            return;
        }
        let rules = &self.rules;
        (self.streams).retain(|_, it| it.forget_idle_flows(rules, now) || it.is_active);
        self.pools.forget_idle(rules, now);
    }

    /// Returns the numbers of the writes and of the reads that wait.
    pub(crate) fn waiting_calls(&self) -> (usize, usize) {
        let keys = self.active.iter().chain(self.pools.parked());
        let streams = keys.filter_map(|key| self.streams.get(key));
        streams.fold((0, 0), |(writes, reads), it| {
            (
                writes + it.waiting_calls(false),
                reads + it.waiting_calls(true),
            )
        })
    }

    /// Asserts that each window counts exactly the bytes of its calls, and that each call gets
    /// ticks.
    pub(crate) fn check_invariants(&self) {
        let mut pooled = BTreeMap::<Option<HostId>, u64>::new();
        let mut parked = 0;
        for (&key, stream) in &self.streams {
            let is_parked = self.pools.is_parked(key, stream.leader);
            parked += usize::from(is_parked);
            *pooled.entry(stream.leader).or_default() += stream.check_invariants(is_parked);
        }
        assert_eq!(
            self.pools.parked().count(),
            parked,
            "a stream is parked in another pool"
        );
        self.pools.check_invariants(&pooled);
    }
}

#[cfg(test)]
mod tests;
