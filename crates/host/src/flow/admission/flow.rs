//! One sort of calls of this host to one group: those that wait, and the window for those in
//! flight.
//!
//! A window need not hold a whole number of calls. The call that only partly fits is paced, so that
//! the window is met on average. So several hosts can share a group whose single commands take a
//! large part of the timeout.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::call::{Admissible, OnOverload};
use super::costs::{CallShape, ReportedCosts};
use super::recent::{QUICK_LATENCY, RecentCalls};
use super::target::{CallTimes, LONGEST_PAUSE, TargetRules};
use crate::error::WriteError;
use crate::flow::report::{FlowId, ReportRequest};
use crate::flow::window::{LatencySample, Window};
use crate::small::grow_queue;

/// A call counts with these bytes in addition to its own, because even an empty one takes time.
const CALL_BYTES: u64 = 1024;
/// An idle flow or pool keeps its window for this multiple of `queue_time`, which is a minute.
pub(super) const IDLE_TIMEOUTS: u32 = 60;
/// The same for a hot key that has shed calls. The pauses between its calls can be that long.
const PAUSED_TIMEOUTS: u32 = 10;
/// A window that has had late calls grows from at most this multiple of the mean bytes in flight.
const PROVEN_MARGIN: f64 = 1.15;
/// After this number of calls without a late one, a window grows as fast as at the start.
const CALM_CALLS: u32 = 8;
/// While more calls arrive than can be sent, a call needs this multiple of the usual time.
const EXCESS_MARGIN: f64 = 1.5;
/// The weight of one result in the part of the calls that miss their timeout.
const MISS_WEIGHT: f64 = 0.1;

/// Returns the bytes with which a call counts in the windows.
pub(super) fn bytes_of(call: &impl Admissible) -> u64 {
    CALL_BYTES + call.size_bytes()
}

/// A call without a result.
#[derive(Clone, Copy)]
pub(super) struct SentCall {
    pub(super) number: u64,
    pub(super) flow: FlowId,
    pub(super) at: Instant,
    /// The bytes with which it counts in the windows.
    pub(super) bytes: u64,
    /// The used parts of the windows when it was sent, including its own bytes.
    pub(super) in_flow: u64,
    pub(super) in_pool: u64,
    pub(super) timeout: Option<Duration>,
    pub(super) is_pooled: bool,
}

/// A call that was not sent.
pub(super) struct WaitingCall<C> {
    pub(super) arrival: Instant,
    /// Its place in the order of arrival, among all flows of its stream.
    pub(super) place: u64,
    pub(super) call: C,
}

/// What a flow tells its leader, and when.
#[derive(Default)]
struct Asking {
    /// Whether a call has waited or has shown a queue since the last request.
    is_due: bool,
    last: Option<Instant>,
    /// The shortest slack of the calls since the last request, in seconds.
    slack: Option<f64>,
    shares: [f64; 3],
    /// Whether a call has missed its timeout since the last request.
    is_starving: bool,
}

pub(super) struct Flow<C> {
    id: FlowId,
    window: Window,
    pub(super) in_flight: u64,
    waiting: VecDeque<WaitingCall<C>>,
    waiting_bytes: u64,
    /// Whether any call had to wait.
    has_waited: bool,
    /// Whether a waiting call can be due before the one in front of it.
    is_unordered: bool,
    /// Whether the flow waits for a turn in its pool.
    pub(super) is_queued: bool,
    /// A report is large, and most flows never get one.
    costs: Option<Box<ReportedCosts>>,
    asking: Asking,
    pub(super) recent: RecentCalls,
    /// The last target, which limits the pauses.
    target: Duration,
    /// The time of the last late call, and the number of results since then.
    last_late: Option<(Instant, u32)>,
    /// The part of the recent calls that were sent, and have missed their timeout.
    missed_part: f64,
    /// The last time at which a call was shed because it would have been late.
    last_shed: Option<Instant>,
    /// The time and the bytes of the last call that was sent.
    last_sent: (Instant, u64),
    /// The mean size of the results.
    reply_bytes: u64,
    /// The number after that of the newest call with a result.
    answered: u64,
}

impl<C: Admissible> Flow<C> {
    pub(super) fn new(id: FlowId, rules: &TargetRules, now: Instant) -> Self {
        // The first calls can be slow, and cannot be taken back. Those of a hot key run one after
        // the other.
        let first_divisor = if id.hot_key.is_some() { 16 } else { 4 };
        Self {
            id,
            window: Window::new(rules.unit_bytes / first_divisor, 0),
            has_waited: false,
            in_flight: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            is_unordered: false,
            is_queued: false,
            costs: None,
            asking: Asking::default(),
            recent: RecentCalls::default(),
            target: rules.queue_time(),
            last_late: None,
            missed_part: 0.0,
            last_shed: None,
            last_sent: (now, 0),
            reply_bytes: 0,
            answered: 0,
        }
    }

    /// Returns whether no recent call was late, so that the window is probably below the capacity.
    fn is_starting(&self, now: Instant) -> bool {
        self.last_late
            .is_none_or(|(late, since)| since >= CALM_CALLS && now > late + 4 * self.target)
    }

    /// Returns whether the window may be smaller than one call. That helps only other flows.
    fn may_pause(&self, now: Instant) -> bool {
        let rivals = self.costs.as_ref().map(|it| &it.report.rivals);
        rivals.is_some_and(|it| it.exist || it.has_starving()) && !self.is_starting(now)
    }

    pub(super) fn take_report(&mut self, costs: ReportedCosts) {
        self.costs = Some(Box::new(costs));
    }

    /// Returns whether the window takes a call with these bytes now.
    pub(super) fn has_room_for(&self, bytes: u64, now: Instant) -> bool {
        if self.in_flight + bytes <= self.window.bytes {
            return true;
        }
        if self.in_flight == 0 && !self.may_pause(now) {
            return true;
        }
        let (sent, sent_bytes) = self.last_sent;
        let latency = self.recent.mean().min(self.target.as_secs_f64());
        // The last call can be far larger than those for which the window has shrunk.
        let windows = sent_bytes as f64 / self.window.bytes.max(1) as f64;
        let interval = latency * windows.min(LONGEST_PAUSE as f64);
        self.in_flight < self.window.bytes
            && now.saturating_duration_since(sent).as_secs_f64() >= interval
    }

    /// Counts a call that is sent. Returns the part of the window that is used now.
    pub(super) fn count(&mut self, bytes: u64, now: Instant) -> u64 {
        if self.in_flight == 0 && !self.may_pause(now) {
            self.window.bytes = self.window.bytes.max(bytes);
        }
        self.in_flight += bytes;
        self.last_sent = (now, bytes);
        self.asking.is_due |= !self.waiting.is_empty();
        self.in_flight.min(self.window.bytes)
    }

    /// Records the result of a call. Returns false if a later call has overtaken it. It has then
    /// waited for a latch or for a large reply, and says nothing about the queue of the others.
    pub(super) fn note_result(&mut self, number: u64, reply_bytes: Option<u64>) -> bool {
        self.reply_bytes = match (self.reply_bytes, reply_bytes) {
            (mean, None) => mean,
            (0, Some(new)) => new,
            (mean, Some(new)) => (3 * mean + new) / 4,
        };
        let is_in_order = number >= self.answered;
        self.answered = self.answered.max(number + 1);
        is_in_order
    }

    /// Returns whether a later call of this flow has got its result.
    pub(super) const fn has_overtaken(&self, number: u64) -> bool {
        number < self.answered
    }

    pub(super) fn times_of(&self, call: &SentCall, rules: &TargetRules) -> CallTimes {
        let shape = CallShape {
            flow: self.id,
            size_bytes: call.bytes - CALL_BYTES,
            reply_bytes: self.reply_bytes,
            timeout: call.timeout,
        };
        CallTimes::new(shape, self.costs.as_deref(), rules)
    }

    /// Returns whether a result was quick, and the window was at most half full.
    pub(super) fn has_spare_room(&self, call: &SentCall, took: Duration) -> bool {
        took <= QUICK_LATENCY
            && 2 * call.in_flow <= self.window.bytes
            && call.timeout.is_none_or(|it| it >= 20 * QUICK_LATENCY)
            && self.recent.is_quick()
    }

    /// Returns whether a result would change nothing, because it was quick and the window was far
    /// from full. Most results of a host without overload are like that.
    pub(super) fn is_underused(&self, call: &SentCall, took: Duration) -> bool {
        self.has_spare_room(call, took)
            && 4 * call.in_flow <= self.window.bytes
            && self.costs.is_none()
    }

    /// Adapts the window to the latency of a call.
    pub(super) fn observe(
        &mut self,
        call: &SentCall,
        (times, took): (&CallTimes, Duration),
        rules: &TargetRules,
        now: Instant,
    ) {
        self.recent.add(call.bytes, (times, took), now);
        self.asking.is_due |= took > times.calm_latency();
        let is_missed = (call.timeout).is_some_and(|it| took > it && times.can_be_helped(it));
        self.asking.is_starving |= is_missed;
        self.missed_part += (f64::from(is_missed) - self.missed_part) * MISS_WEIGHT;
        let rate = self.recent.calls_per_second(call.bytes);
        let slack = self.asking.slack.get_or_insert(f64::INFINITY);
        *slack = slack.min(times.shared_slack());
        self.asking.shares = times.shares(rate);
        self.target = times.flow_target(rate, self.missed_part);
        let sample = LatencySample {
            bytes: call.bytes,
            in_flight: self.recent.used_bytes(call.in_flow, self.window.bytes),
            took,
        };
        let (sample, target) = if took > self.target {
            // The target can be below the latency without a queue, until a new report raises it.
            self.asking.is_due = true;
            self.last_late = Some((now, 0));
            (sample, self.target)
        } else {
            self.prepare_growth(sample, times, rules, now)
        };
        // The usual minimum windows of many flows together are a queue that is too long for a flow
        // for which they back off.
        let is_backing_off = self.target < times.target_without_queue();
        self.window.limit_shrinking(if is_backing_off {
            call.bytes / LONGEST_PAUSE
        } else {
            times.min_window_bytes(call.bytes, rules)
        });
        self.window.adjust(sample, target);
        if let Some(calls) = times.serial_calls(self.target) {
            let calls = calls.max(1.0 / LONGEST_PAUSE as f64);
            let bytes = calls * call.bytes.max(self.last_sent.1) as f64;
            self.window.bytes = self.window.bytes.min(bytes as u64);
        }
    }

    /// Counts a call that was in time. Returns the sample and the target by which the window grows.
    fn prepare_growth(
        &mut self,
        mut call: LatencySample,
        times: &CallTimes,
        rules: &TargetRules,
        now: Instant,
    ) -> (LatencySample, Duration) {
        let is_starting = self.is_starting(now);
        if !is_starting {
            // A call can overlap with many others only for a moment. That proves no capacity.
            let proven = (PROVEN_MARGIN * self.recent.usual_bytes()) as u64;
            call.in_flight = call.in_flight.min(proven.max(call.bytes));
        } else if call.took <= times.calm_latency() {
            let harmless = (call.bytes as f64 * times.harmless_calls(call.took)) as u64;
            self.window.bytes = self.window.bytes.max(harmless.min(2 * rules.unit_bytes));
        }
        if let Some((_, since)) = &mut self.last_late {
            *since = since.saturating_add(1);
        }
        (call, self.growth_target(call, times, is_starting))
    }

    /// Returns the target for a call that was in time. The window grows by its ratio to the
    /// latency.
    fn growth_target(&self, call: LatencySample, times: &CallTimes, is_starting: bool) -> Duration {
        if call.took > times.calm_latency() {
            if is_starting {
                return self.target;
            }
            // The other flows need time to yield.
            return self.target.min(call.took.mul_f64(1.5));
        }
        let rate = self.recent.calls_per_second(call.bytes);
        if !is_starting && times.total_share(rate) >= Some(0.5) {
            return self.target;
        }
        // Otherwise a window would grow slowly if the base latency is most of the target.
        let calls = call.in_flight as f64 / call.bytes as f64;
        let growth = times.harmless_growth(calls, self.target - call.took);
        let most = if is_starting { 4.0 } else { 2.0 };
        self.target.max(call.took.mul_f64(growth.min(most)))
    }

    /// Returns the request for a report, if one is due. A flow without a queue needs none.
    pub(super) fn takes_request(
        &mut self,
        rules: &TargetRules,
        now: Instant,
    ) -> Option<ReportRequest> {
        let asking = &mut self.asking;
        let pause = rules.election_timeout / 4;
        if !asking.is_due || asking.last.is_some_and(|last| now < last + pause) {
            return None;
        }
        let time = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        let slack = time(asking.slack.take()?);
        let [share, latch_share, link_share] = asking.shares.map(time);
        asking.is_due = false;
        asking.last = Some(now);
        Some(ReportRequest {
            flow: self.id,
            is_waiting: !self.waiting.is_empty(),
            is_starving: std::mem::take(&mut asking.is_starving),
            slack,
            share,
            latch_share,
            link_share,
        })
    }

    /// Returns whether a new call fails at once: its caller prefers an error, and others have
    /// waited for long.
    pub(super) fn rejects(&self, call: &C, rules: &TargetRules, now: Instant) -> bool {
        let limit = self.target.max(rules.queue_time() * 3 / 4);
        call.deadline().on_overload == OnOverload::Reject
            && (self.waiting.front()).is_some_and(|it| now > it.arrival + limit)
    }

    /// Adds a call to the queue. If it can time out before its predecessor, `shed_all` later checks
    /// the whole queue.
    pub(super) fn enqueue(&mut self, waiting: WaitingCall<C>) {
        self.has_waited = true;
        let new = waiting.call.deadline();
        self.is_unordered |= new.timeout().is_some()
            && self.waiting.back().is_some_and(|last| {
                let last = last.call.deadline();
                last.timeout_millis != new.timeout_millis || last.waited_millis < new.waited_millis
            });
        self.waiting_bytes += bytes_of(&waiting.call);
        grow_queue(&mut self.waiting).push_back(waiting);
    }

    pub(super) fn dequeue(&mut self) -> Option<WaitingCall<C>> {
        let first = self.waiting.pop_front()?;
        self.waiting_bytes -= bytes_of(&first.call);
        Some(first)
    }

    pub(super) const fn waiting(&self) -> &VecDeque<WaitingCall<C>> {
        &self.waiting
    }

    /// Lets the next `shed_all` check the whole queue, because callers can leave in any order.
    pub(super) const fn look_for_abandoned_calls(&mut self) {
        self.is_unordered = true;
    }

    /// Returns whether more calls arrive than can be sent. A call that has little time left can
    /// then be shed without a loss, because a later one takes its place.
    fn has_excess(&self, now: Instant) -> bool {
        self.waiting.len() > 1 && self.last_shed.is_some_and(|it| now < it + self.target)
    }

    /// Returns the error for a waiting call, if its result would come too late or is not wanted.
    fn refusal(&self, waiting: &WaitingCall<C>, rule: &Shedding) -> Option<WriteError> {
        let WaitingCall { arrival, call, .. } = waiting;
        let deadline = call.deadline();
        let waited = rule.now.saturating_duration_since(*arrival)
            + Duration::from_millis(deadline.waited_millis.into());
        if let Some(timeout) = deadline.timeout() {
            let mut needed = self.recent.needed();
            if self.is_queued {
                needed = needed.max(rule.needed_in_pool);
            }
            let has_excess = self.has_excess(rule.now);
            if has_excess {
                needed = needed.mul_f64(EXCESS_MARGIN);
            }
            // An old, high measurement could shed all calls, and no new one would replace it. So a
            // new call stays, unless enough others wait to fill the window.
            if !has_excess || self.waiting_bytes <= bytes_of(call) + self.window.bytes {
                needed = needed.min(timeout * 7 / 8);
            }
            if rule.has_leader && waited + needed >= timeout {
                return Some(WriteError::Busy);
            }
            // This is no overload, so another host may help.
            if waited >= timeout {
                return Some(WriteError::TimedOut);
            }
        }
        // A program may drop the future of a write that it still wants.
        let may_drop = self.id.kind.is_read() || waited >= rule.election_timeout;
        (may_drop && call.is_abandoned()).then_some(WriteError::TimedOut)
    }

    fn note_refusal(&mut self, error: &WriteError, now: Instant) {
        if matches!(error, WriteError::Busy) {
            self.last_shed = Some(now);
        }
    }

    /// Sheds calls until the first one can still succeed.
    pub(super) fn shed(
        &mut self,
        rule: &Shedding,
        mut refuse: impl FnMut(WaitingCall<C>, WriteError),
    ) {
        while let Some(error) = self.waiting.front().and_then(|it| self.refusal(it, rule)) {
            self.note_refusal(&error, rule.now);
            if let Some(waiting) = self.dequeue() {
                refuse(waiting, error);
            }
        }
    }

    /// Also sheds the calls behind the first one, if they can have shorter timeouts.
    pub(super) fn shed_all(
        &mut self,
        rule: &Shedding,
        mut refuse: impl FnMut(WaitingCall<C>, WriteError),
    ) {
        if !std::mem::take(&mut self.is_unordered) {
            return;
        }
        self.waiting_bytes = 0;
        for waiting in std::mem::take(&mut self.waiting) {
            match self.refusal(&waiting, rule) {
                Some(error) => {
                    self.note_refusal(&error, rule.now);
                    refuse(waiting, error);
                }
                None => self.enqueue(waiting),
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    /// Returns whether a new flow may replace this one. A window that has mattered is kept for
    /// longer. Keys can be very many, so theirs is kept only if it has shed calls, and not as long.
    pub(super) fn has_expired(&self, rules: &TargetRules, now: Instant) -> bool {
        let has_mattered = self.has_waited || self.last_late.is_some();
        let timeouts = if has_mattered && self.id.hot_key.is_none() {
            IDLE_TIMEOUTS
        } else if self.last_shed.is_some() {
            PAUSED_TIMEOUTS
        } else {
            2
        };
        let last_call = self
            .last_shed
            .map_or(self.last_sent.0, |it| it.max(self.last_sent.0));
        self.is_idle() && !self.is_queued && now > last_call + timeouts * rules.queue_time()
    }
}

/// What decides whether a waiting call is shed, apart from its flow.
pub(super) struct Shedding {
    pub(super) has_leader: bool,
    pub(super) needed_in_pool: Duration,
    pub(super) election_timeout: Duration,
    pub(super) now: Instant,
}
