//! The latency towards which a window is steered: the latency without a queue, plus a tolerated
//! queueing delay.
//!
//! The flows of a group wait in the same queue. The one with the largest share of the resource that
//! it needs most tolerates only a short queue, which suits the shortest timeout of all flows. A
//! flow with a smaller share tolerates more, up to what its own timeout allows. So the largest
//! flows yield until the shares are equal (dominant resource fairness), and a flow that needs less
//! never yields. The congestion controls Swift and Poseidon scale their targets in a similar way.
//!
//! These targets rest on estimates. If calls miss their timeouts nevertheless, the largest flows
//! lower their targets further, even below their estimated latency without a queue.
//!
//! The *slack* of a call is its timeout minus its latency without a queue. The *share* of a flow is
//! the part that it takes of the busiest resource that it uses.
//!
//! Calls can also be late for another reason. So the backoff for a smaller flow ends when the
//! shares are similar, when another flow has a far larger share, or when the bottleneck has room.

use std::time::Duration;

use super::costs::{CallCost, CallShape, MIN_WORK, ReportedCosts};
use crate::flow::report::{CallKind, LinkShares, Rivals};

/// The part of the slack of the calls that the unit of the queueing delay may take.
const SLACK_SHARE: f64 = 0.6;
/// The timeouts of other flows count as at least this slack.
const MIN_SLACK: Duration = Duration::from_millis(150);
/// The smallest window of a flow has the calls for this time.
const MIN_WINDOW_TIME: Duration = Duration::from_millis(50);
/// The longest time between two calls of a paced flow, as a multiple of their latency. So no window
/// is smaller than one call divided by this number.
pub(super) const LONGEST_PAUSE: u64 = 8;
/// A transaction passes the queue of the state machine twice, but that of a link only once.
const TRANSACTION_PASSES: f64 = 1.75;
/// A resource is the bottleneck at this load, and has room at four fifths of it.
const FULL_LOAD: f64 = 0.95;
/// A flow knows only the sum of the shares of other groups. It takes this part for the largest one.
const LARGEST_OF_OTHERS: f64 = 0.3;
/// The part of its target that a flow gives up at most, because calls miss their timeouts.
const MAX_BACKOFF: f64 = 0.4;
/// Flows back off fully only while calls use this part of their bottleneck, and not at all below
/// half of it. The commits of a database can take the rest.
const AMPLE_CALL_LOAD: f64 = 0.4;

// The tolerated queueing delays, as multiples of a unit that follows from the slack.
/// For the largest flow, if the flows use all of their resource, and if they use only half of it.
const OF_BUSY_GROUP: f64 = 0.35;
const OF_IDLE_GROUP: f64 = 0.65;
/// For a flow with at most `SMALL_SHARE` times the largest share.
const OF_SMALL_FLOW: f64 = 0.95;
const SMALL_SHARE: f64 = 0.35;
/// For a flow with at most `TINY_PART` of that. It could not shorten the queue by yielding.
const OF_TINY_FLOW: f64 = 1.25;
const TINY_PART: f64 = 0.15;
/// For a hot key that starves another flow.
const OF_HARMFUL_KEY: f64 = 0.2;
/// For a flow that knows no shares.
const OF_UNKNOWN_SHARE: f64 = 0.75;
/// For a pool with all of a resource, and for one with an eighth of it.
const OF_LARGE_POOL: f64 = 0.95;
const OF_SMALL_POOL: f64 = 1.6;
/// For the commands that finish earlier work. They yield to no flow.
const OF_COMPLETIONS: f64 = 1.25;

/// Returns `at_one` for a share of 1 or more, and `at_small` for a share of `small` or less.
/// Between them, each halving of the share makes an equal step.
fn scale(share: f64, small: f64, (at_one, at_small): (f64, f64)) -> f64 {
    at_one + (at_small - at_one) * share.clamp(small, 1.0).log(small)
}

pub(super) struct TargetRules {
    /// The smallest window of a link.
    pub(super) unit_bytes: u64,
    pub(super) election_timeout: Duration,
    /// The latency of a write that waits in no queue, but needs the most distant host and the
    /// slowest disk. It holds until the leader has reported.
    pub(super) default_latency: Duration,
}

impl TargetRules {
    pub(super) const fn new(unit_bytes: u64, election_timeout: Duration) -> Self {
        Self {
            unit_bytes,
            election_timeout,
            default_latency: Duration::ZERO,
        }
    }

    /// Returns the unit of the queueing delay if no timeout lowers it. Reads wait for the same
    /// queues, so it is short.
    pub(super) fn queue_time(&self) -> Duration {
        self.election_timeout.max(Duration::from_secs(1))
    }
}

/// The expected times of one call, in seconds.
pub(super) struct CallTimes {
    /// The latency without the queue that the flow steers by, and that without any queue.
    pub(super) base: f64,
    empty_base: f64,
    /// The time that the call can spend in a queue before it misses its timeout.
    slack: f64,
    /// The unit of the queueing delay if no timeout lowers it.
    longest_unit: f64,
    /// No target is higher, so that a wrong report cannot make all calls late.
    limit: f64,
    /// `None` until the leader has reported.
    cost: Option<CallCost>,
    /// The time for which a transaction holds the latch of its hot key.
    latch: Option<f64>,
    /// `None` if they are unknown, or if some of them ignore their shares.
    rivals: Option<Rivals>,
    on_links: LinkShares,
    kind: CallKind,
}

impl CallTimes {
    pub(super) fn new(call: CallShape, costs: Option<&ReportedCosts>, rules: &TargetRules) -> Self {
        let timeout = call.timeout.map_or(f64::INFINITY, |it| it.as_secs_f64());
        let cost = costs.map(|it| it.of(call));
        let default_latency = rules.default_latency.as_secs_f64().min(timeout / 2.0);
        let empty_base = cost.map_or(default_latency, |it| it.latency);
        // The transactions of a hot key are steered by their wait for the latch. The queue of the
        // log is part of their time with the latch.
        let latched = costs.filter(|_| call.flow.hot_key.is_some());
        let latch = latched.map(|it| it.report.latch_time.max(it.report.latency).as_secs_f64());
        let base = latched.zip(latch).map_or(empty_base, |(it, latch)| {
            empty_base.max(it.link.latency.as_secs_f64() + latch)
        });
        // Slow groups tolerate a longer queue. It must not depend on the host of the caller.
        let on_leader = base - cost.map_or(0.0, |it| it.on_link);
        // If even a call without a queue were late, the window of an idle group would close.
        let least_limit = if empty_base < timeout {
            f64::midpoint(empty_base, timeout)
        } else {
            0.0
        };
        Self {
            base,
            empty_base,
            slack: (timeout - base).max(timeout / 10.0),
            longest_unit: rules.queue_time().as_secs_f64().max(2.0 * on_leader),
            limit: least_limit.max(0.9 * timeout),
            cost,
            latch,
            rivals: costs.map(|it| it.report.rivals),
            on_links: costs.map(|it| it.report.on_links).unwrap_or_default(),
            kind: call.flow.kind,
        }
    }

    /// Returns whether other flows can help such a call by backing off. They cannot if its timeout
    /// is too short even without a queue, and that is unknown before the first report.
    pub(super) fn can_be_helped(&self, timeout: Duration) -> bool {
        self.cost.is_some() && self.base < timeout.as_secs_f64()
    }

    /// Returns the slack that the other flows have to respect.
    pub(super) fn shared_slack(&self) -> f64 {
        // A transaction waits before its evaluation, and again with its entry.
        match self.kind {
            CallKind::Transaction => self.slack / 1.5,
            CallKind::Write | CallKind::Completion | CallKind::Query | CallKind::Watch => {
                self.slack
            }
        }
    }

    /// Returns the queueing delay of this call, as a multiple of that of a write. A hot key steers
    /// by the queue of its latch, which it passes once.
    fn passes(&self) -> f64 {
        if self.kind == CallKind::Transaction && self.latch.is_none() {
            TRANSACTION_PASSES
        } else {
            1.0
        }
    }

    /// Returns the shares that this rate of such calls has in the resource that they need most,
    /// in their latch, and in a link.
    pub(super) fn shares(&self, calls_per_second: f64) -> [f64; 3] {
        let work = self.cost.map(|it| it.work);
        let transfer = self.cost.map(|it| it.longest_transfer);
        [work, self.latch, transfer].map(|time| time.unwrap_or(0.0) * calls_per_second)
    }

    /// Returns the time that counts for the share of the flow in the queue that it steers by.
    fn work(&self) -> Option<f64> {
        self.latch.or(self.cost.map(|it| it.work))
    }

    /// Returns the time by which one more such call delays the next one.
    fn longest_step(&self) -> Option<f64> {
        self.latch.or(self.cost.map(|it| it.longest_step))
    }

    fn unit(&self, slack: f64) -> f64 {
        self.longest_unit.min(SLACK_SHARE * slack)
    }

    /// Returns the unit that suits the own timeout.
    fn own_unit(&self) -> f64 {
        self.passes() * self.unit(self.slack / self.passes())
    }

    /// Returns the unit that suits the timeouts of all flows.
    fn shared_unit(&self) -> f64 {
        let of_rivals = self.rivals.map_or(Duration::MAX, |it| it.shortest_slack);
        self.unit(self.slack.min(of_rivals.max(MIN_SLACK).as_secs_f64()))
    }

    fn target(&self, delay: f64) -> Duration {
        Duration::from_secs_f64(self.limit.min(self.base + delay))
    }

    /// Returns the target that tolerates no queue. Only a flow that backs off has a lower one.
    pub(super) fn target_without_queue(&self) -> Duration {
        self.target(0.0)
    }

    /// Returns the target of a flow with this rate, whose calls miss their timeout in this part.
    pub(super) fn flow_target(&self, calls_per_second: f64, missed_part: f64) -> Duration {
        let own_unit = self.own_unit();
        if self.kind == CallKind::Completion {
            return self.target(OF_COMPLETIONS * own_unit);
        }
        let Some(rivals) = self.rivals else {
            return self.target(OF_UNKNOWN_SHARE * own_unit);
        };
        if self.is_harmful_key(calls_per_second, rivals) {
            // Its base latency contains the queue of the log, which it causes itself.
            return self.target(self.empty_base - self.base + OF_HARMFUL_KEY * self.shared_unit());
        }
        let share = self.work().unwrap_or(0.0) * calls_per_second;
        let total = self.total_share(calls_per_second).unwrap_or(share);
        let shared_unit = own_unit.min(self.passes() * self.shared_unit());
        let of_largest = scale(total, 0.5, (OF_BUSY_GROUP, OF_IDLE_GROUP))
            * self.yield_factor(share, rivals)
            * shared_unit;
        let largest_in_group = rivals.largest_share.as_secs_f64().max(1e-6);
        let relative = share / largest_in_group.max(self.largest_of_other_groups(total));
        let of_small = scale(
            relative / SMALL_SHARE,
            TINY_PART,
            (OF_SMALL_FLOW, OF_TINY_FLOW),
        );
        // A flow with a small share can still cause the queue in which its rivals wait: among many
        // equal flows, each one is small. But it does not if another one on its link is far larger.
        let on_link = share / self.largest_on_link(total).max(1e-6);
        let causes_queue = scale(share / largest_in_group, SMALL_SHARE, (1.0, 0.0))
            * scale(on_link / (2.0 * SMALL_SHARE), 0.5, (1.0, 0.0));
        let unit = own_unit + causes_queue * (shared_unit - own_unit);
        let delay = scale(relative, SMALL_SHARE, (of_largest, of_small * unit));

        // Backing off helps no call if the flow is small, or if its resources are half idle.
        let load = self.highest_load().max(total) / FULL_LOAD;
        let blame = scale(relative, SMALL_SHARE, (1.0, 0.0)) * scale(load, 0.5, (1.0, 0.0));
        let for_others = causes_queue * self.urgency(share, rivals) * self.room_to_back_off(total);
        let delay = delay * (1.0 - for_others) - MAX_BACKOFF * self.base * for_others;
        self.target(delay)
            .mul_f64(1.0 - blame * missed_part.min(MAX_BACKOFF))
    }

    fn highest_load(&self) -> f64 {
        self.cost.map_or(0.0, |it| it.highest_load)
    }

    /// Estimates the largest share of a flow of another group. `total` is the sum of the shares in
    /// this group. Other groups cause the rest of the load, unless the queue is that of a latch.
    fn largest_of_other_groups(&self, total: f64) -> f64 {
        match self.latch {
            Some(_) => 0.0,
            None => (self.highest_load() - total) * LARGEST_OF_OTHERS,
        }
    }

    /// Returns the largest share in a link of the leader, as far as it fits into the load that
    /// other groups put on the links of this flow.
    fn largest_on_link(&self, total: f64) -> f64 {
        let load = self.cost.map_or(0.0, |it| it.link_load);
        self.on_links.largest.as_secs_f64().min(load - total)
    }

    /// Returns whether this is a hot key with much work, behind which the calls of a far smaller
    /// flow miss their timeout.
    fn is_harmful_key(&self, calls_per_second: f64, rivals: Rivals) -> bool {
        let limit = (4.0 * rivals.smallest_starving_share.as_secs_f64()).max(0.1);
        self.latch.is_some() && self.shares(calls_per_second)[0] > limit
    }

    /// Returns how far a flow has to back off for a smaller one that misses its timeouts, from 0
    /// to 1. This ends when their shares are similar.
    fn urgency(&self, share: f64, rivals: Rivals) -> f64 {
        if self.latch.is_some() {
            return 0.0;
        }
        let of_starving = rivals.smallest_starving_share.as_secs_f64() / share.max(1e-6);
        scale(of_starving / 0.8, 0.5, (0.0, 1.0))
    }

    /// Returns how far the flows of a group with these shares can back off, from 0 to 1. The misses
    /// of a rival may never end. So backing off ends when the time that the flows give up stays
    /// unused, or goes to other work than calls, such as commits or snapshots.
    fn room_to_back_off(&self, total: f64) -> f64 {
        let room = |load: f64, of_calls: f64| {
            scale(load / FULL_LOAD, 0.88, (1.0, 0.0))
                * scale(of_calls / AMPLE_CALL_LOAD, 0.5, (1.0, 0.0))
        };
        // The calls to other groups share the links, but not the state machine.
        let on_links = self.on_links.total.as_secs_f64().max(total);
        self.cost.map_or(0.0, |it| {
            room(it.machine_load, total).max(room(it.link_load, on_links))
        })
    }

    /// Returns the factor by which the largest flow shortens its queue for a flow that waits with a
    /// much smaller share. That flow may have a timeout that hardly allows any queue. If the
    /// resources have room, it waits for another reason, and the factor is 1.
    fn yield_factor(&self, share: f64, rivals: Rivals) -> f64 {
        let of_waiting = rivals.smallest_waiting_share.as_secs_f64() / share.max(1e-6);
        let at_full_load = scale(of_waiting, 0.25, (1.0, 0.1));
        scale(self.highest_load() / FULL_LOAD, 0.8, (at_full_load, 1.0))
    }

    /// Returns the sum of the shares of all flows in the same queue, if it is known.
    pub(super) fn total_share(&self, calls_per_second: f64) -> Option<f64> {
        let own = self.work()? * calls_per_second;
        Some(own + self.rivals?.total_share.as_secs_f64())
    }

    /// Returns the part of a latency that concerns the pool, and its target. The wait for a latch
    /// does not.
    pub(super) fn in_pool(&self, took: Duration, calls_per_second: f64) -> (Duration, Duration) {
        let [share, ..] = self.shares(calls_per_second);
        let tolerance = scale(share, 0.125, (OF_LARGE_POOL, OF_SMALL_POOL));
        let target = self.target(self.empty_base - self.base + tolerance * self.own_unit());
        match self.latch {
            Some(_) => (took.min(Duration::from_secs_f64(self.base)), target),
            None => (took, target),
        }
    }

    /// Returns the latency up to which a call shows no queue.
    pub(super) fn calm_latency(&self) -> Duration {
        self.target(OF_BUSY_GROUP / 2.0 * self.shared_unit())
    }

    /// Returns the number of such calls that cannot exceed the shortest target, even if they are
    /// sent at once. One of them has taken the time `took`.
    pub(super) fn harmless_calls(&self, took: Duration) -> f64 {
        let step = self.longest_step().unwrap_or(took.as_secs_f64());
        OF_BUSY_GROUP * self.shared_unit() / step.max(MIN_WORK)
    }

    /// Returns by which factor a number of such calls can grow before their queue takes `spare`.
    pub(super) fn harmless_growth(&self, calls: f64, spare: Duration) -> f64 {
        let step = self.longest_step().unwrap_or(0.0);
        1.0 + spare.as_secs_f64() / (calls * step).max(f64::EPSILON)
    }

    /// Returns the part of this host in the transactions of a hot key that can finish within
    /// `target`. They run one after the other, so a few quick ones must not open the window.
    pub(super) fn serial_calls(&self, target: Duration) -> Option<f64> {
        let hosts = 1.0 + f64::from(self.rivals.map_or(0, |it| it.waiting));
        Some((1.0 + target.as_secs_f64() / self.latch?.max(MIN_WORK)) / hosts)
    }

    /// Returns the smallest window for calls that count with these bytes. It is a time, so that
    /// the queue of a heavy flow cannot shrink a light one to a single call.
    pub(super) fn min_window_bytes(&self, call_bytes: u64, rules: &TargetRules) -> u64 {
        let time = MIN_WINDOW_TIME.as_secs_f64().min(self.shared_unit() / 10.0);
        let bytes = match self.longest_step() {
            Some(work) => ((call_bytes as f64 * time / work) as u64).min(rules.unit_bytes / 2),
            None => rules.unit_bytes / 16,
        };
        bytes.max(call_bytes / LONGEST_PAUSE)
    }
}
