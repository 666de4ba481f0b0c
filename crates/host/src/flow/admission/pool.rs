//! The window that all flows to one leading host share, and their turns in it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::flow::{IDLE_TIMEOUTS, SentCall};
use super::parked::Parked;
use super::recent::RecentCalls;
use super::target::{CallTimes, TargetRules};
use crate::flow::fair_queue::FairQueue;
use crate::flow::report::FlowId;
use crate::flow::window::{LatencySample, Window};
use crate::membership::HostId;

pub(super) struct Pool<K> {
    window: Window,
    pub(super) in_flight: u64,
    /// The number of streams with bytes in this pool.
    pub(super) streams: u64,
    pub(super) recent: RecentCalls,
    /// The mean ratio of the latency to the target.
    lateness: f64,
    /// The bytes of the last call that was sent.
    pub(super) call_bytes: u64,
    /// The time of the last result, or of the first call after a pause.
    pub(super) progressed: Instant,
    /// The time at which the newest call with a result was sent.
    pub(super) answered: Option<Instant>,
    pub(super) turns: FairQueue<(K, FlowId)>,
    pub(super) parked: Parked<K>,
}

impl<K: Copy + Ord> Pool<K> {
    /// Returns whether a further call like the last one would exceed the window. If each host
    /// exceeded it by one large call, all calls would be late.
    fn is_full(&self) -> bool {
        self.in_flight > 0 && self.in_flight + self.call_bytes > self.window.bytes
    }

    /// Returns whether the recent calls were quick, and the window was at most half full.
    pub(super) fn has_spare_room(&self, call: &SentCall) -> bool {
        2 * call.in_pool <= self.window.bytes && self.recent.is_quick()
    }

    /// Returns whether a quick result would change nothing, because the window is far from full.
    pub(super) fn is_underused(&self, call: &SentCall) -> bool {
        4 * call.in_pool <= self.window.bytes && self.recent.is_quick()
    }

    /// Returns whether a flow that would then have these bytes in flight may send without a turn.
    /// It may if no flow waits, or if it stays below an equal share of the window.
    pub(super) fn has_room_for(&self, flow_bytes: u64) -> bool {
        !self.is_full() && self.turns.is_empty()
            || flow_bytes * (self.streams + 1) <= self.window.bytes
    }

    /// Returns the next waiting flow, if the window has room.
    pub(super) fn next_turn(&mut self) -> Option<(K, FlowId)> {
        if self.is_full() {
            return None;
        }
        self.turns.pop()
    }

    /// Adapts the window to the latency of a call that has got its result.
    pub(super) fn observe(
        &mut self,
        call: &SentCall,
        (times, took): (&CallTimes, Duration),
        rules: &TargetRules,
        now: Instant,
    ) {
        self.recent.add(call.bytes, (times, took), now);
        let mut in_flight = self
            .recent
            .used_bytes(call.in_pool.max(call.bytes), self.window.bytes);
        let (took, mut target) = times.in_pool(took, self.recent.calls_per_second(call.bytes));
        self.lateness += (took.div_duration_f64(target).min(2.0) - self.lateness) / 4.0;
        if took <= target && call.in_pool + call.bytes > self.window.bytes {
            // The rest of the window was too small for a call. It has to grow nevertheless.
            in_flight = in_flight.max(self.window.bytes);
        }
        if took <= times.calm_latency() {
            target = target.max(2 * took);
        } else if took <= target {
            // The groups take turns on the link, so some calls are quick even in a long queue.
            target = target.min(took.div_f64(self.lateness.clamp(0.25, 1.0)));
        }
        self.window
            .limit_shrinking(times.min_window_bytes(call.bytes, rules));
        let sample = LatencySample {
            bytes: call.bytes,
            in_flight,
            took,
        };
        self.window.adjust(sample, target);
    }
}

/// The pool of each leading host. The groups without a known leader share that of `None`.
pub(super) struct Pools<K> {
    unit_bytes: u64,
    all: BTreeMap<Option<HostId>, Pool<K>>,
}

impl<K: Copy + Ord> Pools<K> {
    pub(super) const fn new(unit_bytes: u64) -> Self {
        Self {
            unit_bytes,
            all: BTreeMap::new(),
        }
    }

    pub(super) fn of(&mut self, leader: Option<HostId>, now: Instant) -> &mut Pool<K> {
        self.all.entry(leader).or_insert_with(|| Pool {
            window: Window::new(8 * self.unit_bytes, self.unit_bytes),
            in_flight: 0,
            streams: 0,
            recent: RecentCalls::default(),
            lateness: 0.0,
            call_bytes: 0,
            progressed: now,
            answered: None,
            turns: FairQueue::new(),
            parked: Parked::new(),
        })
    }

    /// Returns the hosts for whose pools flows wait.
    pub(super) fn leaders(&self) -> Vec<Option<HostId>> {
        let wanted = self.all.iter().filter(|(_, pool)| !pool.turns.is_empty());
        wanted.map(|(&leader, _)| leader).collect()
    }

    /// Returns the parked streams of all pools.
    pub(super) fn parked(&self) -> impl Iterator<Item = &K> {
        self.all.values().flat_map(|pool| pool.parked.keys())
    }

    /// Returns about `most` parked streams. The pools share this number equally, and each gets at
    /// least one, so that each tick shows for each leader whether it holds calls back.
    pub(super) fn take_due(&mut self, most: usize) -> Vec<K> {
        let all = self.all.values_mut().map(|pool| &mut pool.parked);
        let mut all = Vec::from_iter(all.filter(|it| !it.keys().is_empty()));
        // The small pools go first, and leave the rest of their parts to the others.
        all.sort_by_key(|it| Reverse(it.keys().len()));
        let mut due = Vec::new();
        while let Some(parked) = all.pop() {
            let part = most.saturating_sub(due.len()) / (all.len() + 1);
            due.extend(parked.take_due(part.max(1)));
        }
        due
    }

    /// Returns whether a stream is parked in the pool of this leader.
    pub(super) fn is_parked(&self, key: K, leader: Option<HostId>) -> bool {
        (self.all.get(&leader)).is_some_and(|pool| pool.parked.keys().contains(&key))
    }

    pub(super) fn forget_idle(&mut self, rules: &TargetRules, now: Instant) {
        self.all.retain(|_, pool| {
            pool.turns.trim();
            pool.in_flight > 0
                || !pool.turns.is_empty()
                || now < pool.progressed + IDLE_TIMEOUTS * rules.queue_time()
        });
    }

    /// Asserts that each pool counts exactly these bytes, and has turns for its parked streams.
    pub(super) fn check_invariants(&self, pooled: &BTreeMap<Option<HostId>, u64>) {
        let has_turns = |it: &Pool<K>| it.parked.keys().len() <= it.turns.len();
        assert!(
            self.all.values().all(has_turns),
            "a parked stream gets no turn"
        );
        for leader in pooled.keys().chain(self.all.keys()) {
            assert_eq!(
                self.all.get(leader).map_or(0, |pool| pool.in_flight),
                pooled.get(leader).copied().unwrap_or(0),
                "a part of a window never returns"
            );
        }
    }
}
