//! The admission of calls to groups that answer only when the test says so.

use std::collections::BTreeSet;

use super::costs::CallShape;
use super::target::CallTimes;
use super::*;
use crate::error::WriteError;
use crate::flow::report::{CallKind, FlowId, LinkShares, Rivals};
use crate::flow::window::ByteTime;

const UNIT: u64 = 64 << 10;
const FIRST: u8 = 0;
const LEADER: Option<HostId> = Some(HostId(1));

#[derive(Clone, Copy)]
struct Command {
    kind: CallKind,
    size_bytes: u64,
    key: Option<u64>,
    timeout_millis: u64,
    is_abandoned: bool,
}

/// Four of these fill a new pool.
const LARGE: Command = Command {
    kind: CallKind::Write,
    size_bytes: 2 * UNIT - 1024,
    key: None,
    timeout_millis: 0,
    is_abandoned: false,
};
const SMALL: Command = Command {
    size_bytes: 0,
    ..LARGE
};

impl Admissible for Command {
    fn kind(&self) -> CallKind {
        self.kind
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn keys(&self) -> Vec<u64> {
        Vec::from_iter(self.key)
    }

    fn deadline(&self) -> Deadline {
        let timeout = Some(Duration::from_millis(self.timeout_millis));
        Deadline::new([timeout.filter(|it| !it.is_zero()), None], OnOverload::Wait)
    }

    fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }
}

struct Groups {
    /// The state of each group, and the number of its sent calls.
    all: [(GroupState, u64); 8],
    /// The sizes of the sent calls.
    sizes: Vec<u64>,
    /// The timeouts of the calls that were shed, with their errors.
    refused: Vec<(u64, WriteError)>,
}

impl CallSink<u8, Command> for Groups {
    fn goes_first(&self, key: u8) -> bool {
        key == FIRST
    }

    fn state(&self, key: u8) -> Option<GroupState> {
        Some(self.all[usize::from(key)].0)
    }

    fn send(&mut self, key: u8, call: Command) -> Option<u64> {
        self.sizes.push(call.size_bytes);
        let sent = &mut self.all[usize::from(key)].1;
        *sent += 1;
        Some(*sent - 1)
    }

    fn refuse(&mut self, _: u8, call: Command, error: WriteError) {
        self.refused.push((call.timeout_millis, error));
    }
}

/// Returns the report for the only flow of an idle group, whose writes need this time.
fn idle_report(latency_millis: u64) -> FlowReport {
    FlowReport {
        flow: FlowId {
            kind: CallKind::Write,
            hot_key: None,
        },
        rivals: Rivals {
            exist: false,
            waiting: 0,
            shortest_slack: Duration::MAX,
            largest_share: Duration::ZERO,
            total_share: Duration::ZERO,
            smallest_waiting_share: Duration::MAX,
            smallest_starving_share: Duration::MAX,
        },
        latency: Duration::from_millis(latency_millis),
        ..FlowReport::sample()
    }
}

/// Returns the report for writes that need 200 ms in a full state machine. A tiny flow misses its
/// timeouts there.
fn report_of_starvation() -> FlowReport {
    FlowReport {
        rivals: Rivals {
            shortest_slack: Duration::from_secs(1),
            ..FlowReport::sample().rivals
        },
        machine_time: Duration::from_millis(200),
        loads: [1, 0, 0].map(Duration::from_secs),
        ..idle_report(200)
    }
}

/// Returns the expected times of a call on the host of the leader.
fn times_of(report: FlowReport, size_bytes: u64, timeout: Option<Duration>) -> CallTimes {
    let call = CallShape {
        flow: report.flow,
        timeout,
        size_bytes,
        reply_bytes: 0,
    };
    let link = PathTimes::default();
    let costs = ReportedCosts { report, link };
    CallTimes::new(call, Some(&costs), &Host::new().admission.rules)
}

/// Returns whether a flow with this rate of calls of 1 MiB aims below its latency without a queue.
fn backs_off(report: FlowReport, calls_per_second: f64) -> bool {
    let times = times_of(report, 1 << 20, None);
    times.flow_target(calls_per_second, 0.0) < times.target_without_queue()
}

struct Host {
    admission: AdmissionControl<u8, Command>,
    groups: Groups,
    now: Instant,
}

impl Host {
    fn new() -> Self {
        let state = GroupState {
            leader: LEADER,
            oldest: 0,
            abandoned_end: u64::MAX,
            attempt: 0,
        };
        Self {
            admission: AdmissionControl::new(UNIT, Duration::from_secs(1)),
            groups: Groups {
                all: [(state, 0); 8],
                sizes: Vec::new(),
                refused: Vec::new(),
            },
            now: Instant::now(),
        }
    }

    /// The groups 1 to 4 fill their windows, and that of their pool.
    fn full() -> Self {
        let mut host = Self::new();
        (1..=4).for_each(|key| host.call(key, LARGE));
        host
    }

    fn call(&mut self, key: u8, call: Command) {
        self.admission.add(key, call, &mut self.groups, self.now);
    }

    fn finish(&mut self, key: u8, number: u64) {
        let resolved = Resolved {
            number,
            reply_bytes: None,
        };
        (self.admission).finished(key, &[resolved], &mut self.groups, self.now);
    }

    /// Runs a tick after this time, which visits this number of parked streams.
    fn tick(&mut self, millis: u64, most_parked: usize) -> AdmissionNeeds<u8> {
        self.now += Duration::from_millis(millis);
        let needs = self.admission.tick(most_parked, &mut self.groups, self.now);
        self.admission.check_invariants();
        needs
    }

    /// Returns the groups that ask for reports.
    fn pass(&mut self, millis: u64) -> BTreeSet<u8> {
        let requests = self.tick(millis, usize::MAX).requests;
        requests.iter().map(|&(key, ..)| key).collect()
    }

    /// Makes a call to the group 1 that takes this time. Returns the time until it was sent.
    fn complete(&mut self, call: Command, millis: u64) -> Duration {
        let (number, start) = (self.sent(1), self.now);
        self.call(1, call);
        while self.sent(1) == number {
            self.pass(50);
        }
        let waited = self.now - start;
        self.now += Duration::from_millis(millis);
        self.finish(1, number);
        waited
    }

    /// Returns a host whose writes to the group 1 have got the `report_of_starvation`.
    fn beside_a_starving_flow() -> Self {
        let mut host = Self::new();
        host.complete(SMALL, 200);
        host.pass(50);
        let report = report_of_starvation();
        (host.admission).take_report(1, (HostId(1), PathTimes::default()), &report);
        host
    }

    fn state(&mut self, key: u8) -> &mut GroupState {
        &mut self.groups.all[usize::from(key)].0
    }

    fn sent(&self, key: u8) -> u64 {
        self.groups.all[usize::from(key)].1
    }
}

#[test]
fn a_tick_visits_a_limited_number_of_parked_streams_in_turn() {
    let mut host = Host::full();
    for key in 5..=7 {
        let timeout_millis = key.into();
        host.call(
            key,
            Command {
                timeout_millis,
                ..LARGE
            },
        );
    }
    host.pass(0);
    assert_eq!(host.admission.waiting_calls(), (3, 0));
    let shed_after_each_tick = [(); 2].map(|()| {
        host.tick(50, 2);
        Vec::from_iter(host.groups.refused.iter().map(|it| it.0))
    });
    assert_eq!(shed_after_each_tick, [&[5, 6][..], &[5, 6, 7]]);
}

#[test]
fn parked_streams_hide_no_other_busy_leader() {
    let mut host = Host::new();
    (5..=7).for_each(|key| host.state(key).leader = Some(HostId(2)));
    // One call fills a pool.
    let size_bytes = 8 * UNIT;
    (1..=6).for_each(|key| {
        host.call(
            key,
            Command {
                size_bytes,
                ..LARGE
            },
        )
    });
    host.pass(0);
    assert_eq!(host.admission.pools.parked().count(), 4);
    for _ in 0..4 {
        let mut busy = host.tick(50, 1).busy_hosts;
        busy.sort();
        assert_eq!(busy, [HostId(1), HostId(2)]);
    }
    assert_eq!(host.admission.pools.take_due(4).len(), 4);
}

#[test]
fn parked_streams_respect_the_window_of_their_new_leader() {
    let mut host = Host::full();
    (5..=7).for_each(|key| host.call(key, LARGE));
    host.pass(0);
    (1..=7).for_each(|key| host.state(key).leader = Some(HostId(2)));
    // A new pool does not know the size of its calls, so it takes one beyond its window.
    for _ in 0..2 {
        host.tick(50, 1);
        assert_eq!([5, 6, 7].map(|key| host.sent(key)), [1, 0, 0]);
    }
    (1..=4).for_each(|key| host.finish(key, 0));
    assert_eq!(host.admission.waiting_calls(), (0, 0));
}

#[test]
fn a_transaction_behind_a_waiting_one_is_parked_with_it() {
    let mut host = Host::full();
    let (kind, key) = (CallKind::Transaction, Some(9));
    (0..2).for_each(|_| host.call(5, Command { kind, key, ..LARGE }));
    host.pass(0);
    assert!(host.admission.pools.is_parked(5, LEADER));
    (1..=4).for_each(|key| host.finish(key, 0));
    host.pass(50);
    assert_eq!(host.sent(5), 2);
}

#[test]
fn a_parked_stream_takes_its_turn_without_a_tick() {
    let mut host = Host::full();
    host.call(5, LARGE);
    host.pass(0);
    assert_eq!(host.sent(5), 0);
    host.finish(1, 0);
    host.admission.check_invariants();
    assert_eq!(host.sent(5), 1);
}

#[test]
fn a_short_timeout_is_shed_behind_a_long_one() {
    let mut host = Host::full();
    for timeout_millis in [0, 9000, 500, 9000] {
        host.call(
            1,
            Command {
                timeout_millis,
                ..LARGE
            },
        );
    }
    host.pass(1000);
    assert_eq!(host.groups.refused, [(500, WriteError::Busy)]);
}

#[test]
fn the_first_group_completions_and_small_flows_need_no_turn() {
    let mut host = Host::full();
    host.call(5, LARGE);
    host.call(FIRST, LARGE);
    host.call(
        6,
        Command {
            kind: CallKind::Completion,
            ..LARGE
        },
    );
    host.call(7, SMALL);
    assert_eq!([5, FIRST, 6, 7].map(|key| host.sent(key)), [0, 1, 1, 1]);
}

#[test]
fn groups_without_results_leave_a_pool_that_works() {
    let mut host = Host::full();
    host.call(5, LARGE);
    host.pass(1500);
    host.call(FIRST, SMALL);
    assert_eq!(host.sent(5), 0);
    host.finish(FIRST, 0);
    host.pass(1000);
    assert_eq!(host.sent(5), 1);
}

#[test]
fn groups_that_lose_their_leaders_in_an_outage_stay_in_a_pool() {
    let mut host = Host::full();
    for key in 1..=7 {
        *host.state(key) = GroupState {
            leader: None,
            oldest: 0,
            abandoned_end: u64::MAX,
            attempt: 0,
        };
    }
    host.pass(3000);
    // The callers give up, and new ones come.
    (1..=4).for_each(|key| host.state(key).oldest = 1);
    host.pass(50);
    (1..=7).for_each(|key| host.call(key, LARGE));
    assert_eq!(host.admission.waiting_calls(), (3, 0));
}

#[test]
fn a_write_counts_after_its_caller_has_left_until_it_is_resolved_or_lost() {
    let mut host = Host::new();
    (0..3).for_each(|_| host.call(1, LARGE));
    host.state(1).oldest = 1;
    host.pass(1000);
    assert_eq!(host.sent(1), 1);
    host.finish(1, 0);
    assert_eq!(host.sent(1), 2);
    // The second write is not sent again with the others.
    *host.state(1) = GroupState {
        leader: LEADER,
        oldest: 2,
        abandoned_end: u64::MAX,
        attempt: 1,
    };
    host.pass(50);
    assert_eq!(host.sent(1), 3);
}

#[test]
fn a_key_in_flight_delays_no_other_key() {
    let mut host = Host::new();
    let with_key = |key| Command {
        kind: CallKind::Transaction,
        key: Some(key),
        ..SMALL
    };
    (0..1000).for_each(|_| host.call(1, with_key(0)));
    let hot = host.sent(1);
    assert!(hot < 10, "{hot}");
    for key in 1..=100 {
        host.call(1, with_key(key));
        assert_eq!(host.sent(1), hot + key);
        host.finish(1, hot + key - 1);
    }
}

#[test]
fn transactions_with_a_common_key_keep_their_order() {
    let mut host = Host::new();
    let transaction = |key, size_bytes| Command {
        kind: CallKind::Transaction,
        key: Some(key),
        size_bytes,
        ..SMALL
    };
    // The first one with the key waits behind others, and the later ones get a flow of their own.
    (1..=100).for_each(|key| host.call(1, transaction(key, 0)));
    (1..=3).for_each(|size_bytes| host.call(1, transaction(0, size_bytes)));
    for number in 0..103 {
        host.pass(1);
        host.finish(1, number);
    }
    host.groups.sizes.retain(|&it| it > 0);
    assert_eq!(host.groups.sizes, [1, 2, 3]);
}

#[test]
fn a_call_that_has_failed_blocks_no_later_one() {
    let mut host = Host::new();
    (0..2).for_each(|_| host.call(1, LARGE));
    (host.state(1).oldest, host.state(1).abandoned_end) = (1, 0);
    host.pass(50);
    assert_eq!(host.sent(1), 2);
}

#[test]
fn only_a_flow_with_a_queue_asks_for_reports() {
    let mut host = Host::new();
    (1..=2).for_each(|key| host.call(key, SMALL));
    host.pass(10);
    host.finish(1, 0);
    host.now += Duration::from_millis(500);
    host.finish(2, 0);
    assert_eq!(host.pass(50), [2].into());
}

#[test]
fn a_transaction_for_all_keys_keeps_its_place() {
    let transaction = |key, size_bytes| Command {
        kind: CallKind::Transaction,
        key: Some(key),
        size_bytes,
        ..SMALL
    };
    // Either the cold keys or the hot key have the longer queue.
    for (waiting, keys) in [(1..=100, [WHOLE_GROUP, 0]), (0..=0, [0, WHOLE_GROUP])] {
        let mut host = Host::new();
        (0..2).for_each(|_| host.call(1, transaction(0, 0)));
        (waiting.cycle().take(100)).for_each(|key| host.call(1, transaction(key, 0)));
        host.call(1, transaction(keys[0], 1));
        host.call(1, transaction(keys[1], 2));
        for number in 0..104 {
            host.pass(1);
            host.finish(1, number);
        }
        host.groups.sizes.retain(|&it| it > 0);
        assert_eq!(host.groups.sizes, [1, 2]);
    }
}

#[test]
fn a_large_call_stops_a_paced_flow_only_for_a_few_latencies() {
    let mut host = Host::beside_a_starving_flow();
    let pauses: Duration = (0..20).map(|_| host.complete(SMALL, 200)).sum();
    assert!(pauses > Duration::ZERO);
    host.complete(LARGE, 200);
    let pause = host.complete(SMALL, 200);
    assert!(pause < Duration::from_secs(4), "{pause:?}");
}

#[test]
fn a_flow_that_backs_off_asks_whether_it_still_has_to() {
    let mut host = Host::beside_a_starving_flow();
    host.complete(SMALL, 200);
    assert_eq!(host.pass(50), [1].into());
}

#[test]
fn a_small_call_does_not_displace_a_large_one() {
    let mut host = Host::new();
    let with_size = |size_bytes| Command {
        size_bytes,
        timeout_millis: 1000,
        ..SMALL
    };
    host.complete(with_size(UNIT), 500);
    (0..2).for_each(|_| host.call(1, with_size(UNIT)));
    host.pass(200);
    assert_eq!(host.groups.refused.len(), 1);
    host.call(1, with_size(4 * UNIT));
    host.call(1, with_size(0));
    assert_eq!(host.admission.waiting_calls(), (2, 0));
}

#[test]
fn an_abandoned_query_leaves_from_behind_a_waiting_one() {
    let mut host = Host::new();
    for is_abandoned in [false, false, true] {
        let kind = CallKind::Query;
        host.call(
            1,
            Command {
                kind,
                is_abandoned,
                ..LARGE
            },
        );
    }
    host.admission.review(host.now);
    host.pass(50);
    assert_eq!(host.admission.waiting_calls(), (0, 1));
}

#[test]
fn transactions_that_wait_for_each_other_need_no_ticks() {
    let transaction = |key| Command {
        kind: CallKind::Transaction,
        key: Some(key),
        ..SMALL
    };
    let mut host = Host::new();
    let keys = (0..100).flat_map(|key| [key, key, WHOLE_GROUP]);
    keys.for_each(|key| host.call(1, transaction(key)));
    for number in 0..300 {
        assert!(host.sent(1) > number, "call {number} waits for a tick");
        host.finish(1, number);
    }
}

#[test]
fn a_short_timeout_does_not_shrink_the_window_of_an_idle_group() {
    let call = Command {
        timeout_millis: 500,
        ..SMALL
    };
    let mut host = Host::new();
    host.complete(call, 460);
    host.pass(50);
    let report = FlowReport {
        machine_time: Duration::from_millis(10),
        ..idle_report(460)
    };
    (host.admission).take_report(1, (HostId(1), PathTimes::default()), &report);
    for round in 0..50 {
        let first = host.sent(1);
        (0..8).for_each(|_| host.call(1, call));
        assert_eq!(host.sent(1), first + 8, "in round {round}");
        host.pass(460);
        (first..first + 8).for_each(|number| host.finish(1, number));
    }
}

#[test]
fn missed_timeouts_lower_the_target_only_under_load() {
    let targets = |calls_per_second: u32| {
        let machine_time = Duration::from_millis(10);
        let report = FlowReport {
            machine_time,
            loads: [calls_per_second, 0, 0].map(|calls| calls * machine_time),
            ..idle_report(700)
        };
        let times = times_of(report, 0, Some(Duration::from_secs(1)));
        [0.0, 0.5].map(|missed_part| times.flow_target(calls_per_second.into(), missed_part))
    };
    let [usual, after_misses] = targets(10);
    assert_eq!(after_misses, usual);
    let [usual, after_misses] = targets(100);
    assert!(after_misses < usual);
}

#[test]
fn backing_off_ends_before_commits_take_all_the_time() {
    // The calls to other groups do not use this state machine.
    let mut report = report_of_starvation();
    report.on_links.total = Duration::from_secs(1);
    assert!(backs_off(report, 4.0));
    assert!(!backs_off(report, 1.0));
}

#[test]
fn no_flow_backs_off_for_a_slow_follower_or_for_a_larger_group() {
    let percent = |it: u64| Duration::from_millis(10 * it);
    let on_link = |quorum_load, largest| FlowReport {
        machine_time: Duration::ZERO,
        command_time: ByteTime {
            per_mebibyte: percent(10),
        },
        loads: [0, 100, 0].map(percent),
        quorum_load: percent(quorum_load),
        on_links: LinkShares {
            largest: percent(largest),
            total: percent(quorum_load),
        },
        ..report_of_starvation()
    };
    // The flow takes a fifth of the link. Other groups cause the rest of the load of the quorum.
    assert!(backs_off(on_link(100, 20), 2.0));
    assert!(!backs_off(on_link(60, 20), 2.0));
    assert!(!backs_off(on_link(100, 80), 2.0));
}

#[test]
fn a_flow_without_a_report_lets_no_other_one_back_off() {
    let call = Command {
        timeout_millis: 500,
        ..SMALL
    };
    let mut host = Host::new();
    let is_starving_after_a_miss = |host: &mut Host| {
        host.complete(call, 600);
        let needs = host.admission.tick(usize::MAX, &mut host.groups, host.now);
        needs.requests[0].2.is_starving
    };
    assert!(!is_starving_after_a_miss(&mut host));
    (host.admission).take_report(1, (HostId(1), PathTimes::default()), &idle_report(100));
    assert!(is_starving_after_a_miss(&mut host));
}
