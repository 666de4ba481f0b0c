//! The scenarios about links, disks and state machines with a finite speed. Nine seeds cover all
//! clusters of `callers`.

mod callers;
pub(super) mod repairs;

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{Bottleneck, Problem};

use self::callers::{Attempt, Callers, TIMEOUT, WRITE_BYTES};
use crate::service::units::{FOREVER, MILLISECOND, SECOND, Time};
use crate::service::world::World;

/// The bytes that a link or a disk carries in a second, and their number of writes.
const BANDWIDTH: u64 = 2 << 20;
const CAPACITY: u64 = BANDWIDTH / WRITE_BYTES;
const COMMAND_TIME: Time = 20 * MILLISECOND;

fn with_limited_links<'w, 'a>(world: &'w mut World<'a>) -> Callers<'w, 'a> {
    let callers = Callers::new(world);
    callers.world.cluster.network.bandwidth = Some(BANDWIDTH);
    callers
}

fn median_millis(attempts: &[Attempt]) -> u64 {
    let mut latencies = Vec::from_iter(attempts.iter().map(|it| it.latency().unwrap_or(TIMEOUT)));
    latencies.sort_unstable();
    latencies[latencies.len() / 2] / MILLISECOND
}

/// Offers a rate, and returns the successes for 100 seconds.
fn goodput(callers: &mut Callers<'_, '_>, rate: u64, warm_up: Time) -> u64 {
    let (start, time) = (callers.world.now() + warm_up, 8 * SECOND);
    let attempts = callers.run(rate, warm_up + time);
    let ends = attempts
        .iter()
        .filter_map(|it| Some(it.began + it.latency()?));
    100 * ends.filter(|&it| it >= start).count() as u64 * SECOND / time
}

/// Offers twice and ten times the capacity. Each measurement begins when an unlimited queue would
/// let no write succeed.
fn overload(mut callers: Callers<'_, '_>, capacity: u64, bottleneck: Bottleneck) {
    let terms = callers.terms();
    for (factor, warm_up) in [(2, 10 * SECOND), (10, 6 * SECOND)] {
        let (stored, written) = (callers.stored(0), callers.world.totals().writes);
        let goodput = goodput(&mut callers, factor * capacity, warm_up);
        callers.expect(
            goodput / capacity,
            80..,
            &format!("% of the capacity at {factor} times the load"),
        );
        let unfinished =
            (callers.stored(0) - stored).saturating_sub(callers.world.totals().writes - written);
        callers.expect(
            unfinished,
            ..=capacity * TIMEOUT / SECOND,
            "entries without a success",
        );
        let is_named = |it: &_| matches!(it, Problem::Overloaded { bottleneck: named, .. } if *named == bottleneck);
        assert!(
            (0..3).any(|at| callers.world.has_problem(at, is_named)),
            "no status names the bottleneck"
        );
        let readiness = callers
            .world
            .complete_on(1, |it| async move { it.can_serve().await });
        assert!(
            readiness.is_ok(),
            "overload makes a host unready: {readiness:?}"
        );
        callers.pass(TIMEOUT + SECOND);
    }
    assert_eq!(callers.terms(), terms, "overload causes elections");
    // Small batches fill a new log file with zeros first, so half of the capacity could still
    // occupy a disk.
    let attempts = callers.run(capacity / 4, 2 * SECOND);
    callers.pass(SECOND);
    callers.expect(
        median_millis(&attempts),
        ..=2 * callers.round_trip / MILLISECOND + 100,
        "ms for a write after the overload",
    );
}

pub(super) fn a_full_link_keeps_its_goodput(world: &mut World<'_>) {
    overload(with_limited_links(world), CAPACITY, Bottleneck::Link);
}

/// Opening a group again counts as a start, but the placed calls keep their number of it.
pub(super) fn results_free_their_share_after_a_group_is_reopened(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    let config = &mut world.cluster.config;
    (config.is_loaded, config.max_log_bytes) = (true, Some(256 << 20));
    let mut callers = Callers::form(world, 1, MILLISECOND);
    let group = callers.world.second_group();
    for at in 0..3 {
        callers.world.close_group(at, group, Some(0));
        callers.world.wait_until_healthy();
    }
    assert_eq!(callers.world.totals().groups_reopened, 3);
    let attempts = callers.run(200, 2 * SECOND);
    callers.pass(SECOND);
    callers.expect(median_millis(&attempts), ..=20, "ms for a write");
}

pub(super) fn busy_disks_keep_their_goodput(world: &mut World<'_>) {
    let callers = Callers::new(world);
    for machine in &callers.world.cluster.machines {
        machine
            .injector
            .speed
            .kibibyte_time
            .store(SECOND * 1024 / BANDWIDTH, Relaxed);
    }
    overload(callers, CAPACITY, Bottleneck::Disk);
}

pub(super) fn slow_state_machines_keep_their_goodput(world: &mut World<'_>) {
    let callers = Callers::new(world);
    for machine in &callers.world.cluster.machines {
        machine
            .injector
            .speed
            .command_time
            .store(COMMAND_TIME, Relaxed);
    }
    overload(callers, SECOND / COMMAND_TIME, Bottleneck::StateMachine);
}

pub(super) fn writes_succeed_soon_after_an_outage(world: &mut World<'_>) {
    let (mut callers, rate) = (with_limited_links(world), (CAPACITY * 7).div_ceil(10));
    callers.run(rate, 3 * SECOND);
    for seconds in [5, 60] {
        let end = callers.world.now() + seconds * SECOND;
        callers.world.cluster.network.partition_all(end);
        callers.run(rate, (seconds + 15) * SECOND);
        let attempts = callers.run(rate, 5 * SECOND);
        callers.run(rate, TIMEOUT);
        let successes = attempts.iter().filter_map(Attempt::latency).count();
        callers.expect(
            (100 * successes / attempts.len()) as u64,
            95..,
            &format!("% of the writes succeed after an outage of {seconds} s"),
        );
    }
}

pub(super) fn the_goodput_returns_after_an_outage_under_overload(world: &mut World<'_>) {
    let mut callers = with_limited_links(world);
    let end = callers.world.now() + 10 * SECOND;
    callers.world.cluster.network.partition_all(end);
    let goodput = goodput(&mut callers, 3 * CAPACITY, 25 * SECOND);
    callers.expect(
        goodput / CAPACITY,
        80..,
        "% of the capacity after an outage",
    );
}

pub(super) fn a_slow_minority_leaves_the_goodput_of_short_timeouts(world: &mut World<'_>) {
    let mut callers = with_limited_links(world);
    callers.machines = vec![0];
    callers.world.cluster.machines[2]
        .injector
        .speed
        .sync_time
        .store(900 * MILLISECOND, Relaxed);
    callers.run(2, 10 * SECOND);
    callers.timeout = 3 * SECOND / 2;
    let goodput = goodput(&mut callers, 2 * CAPACITY, 6 * SECOND);
    callers.expect(
        goodput / CAPACITY,
        80..,
        "% of the capacity beside a slow disk",
    );
}

pub(super) fn a_returning_host_gets_each_entry_once(world: &mut World<'_>) {
    let (mut callers, rate) = (with_limited_links(world), CAPACITY / 2);
    callers.machines.retain(|&it| it != 2);
    let (stored, received) = (
        callers.stored(2),
        callers.world.cluster.network.received_bytes[2],
    );
    callers.world.stop_for_long(2);
    callers.run(rate, 30 * SECOND);
    callers.world.start(2);
    let mut seconds = 0;
    while callers.stored(2) + rate / 2 < callers.stored(0) && seconds < 60 {
        callers.run(rate, SECOND);
        seconds += 1;
    }
    callers.expect(seconds, ..=50, "s to catch up");
    let received = callers.world.cluster.network.received_bytes[2] - received;
    callers.expect(
        100 * received / ((callers.stored(2) - stored) * WRITE_BYTES),
        ..=120,
        "% of the needed bytes",
    );
}

pub(super) fn an_import_leaves_room_for_other_groups(world: &mut World<'_>) {
    let mut callers = with_limited_links(world);
    let others = callers.groups.split_off(1);
    callers.run(2 * CAPACITY, 2 * SECOND);
    let mut attempts = Vec::new();
    for &group in others.iter().cycle().take(24) {
        attempts.push(callers.write(group, WRITE_BYTES / 2));
        callers.run(2 * CAPACITY, SECOND / 4);
    }
    callers.pass(TIMEOUT);
    callers.expect(
        median_millis(&attempts),
        ..=4 * callers.round_trip / MILLISECOND + 100,
        "ms for a write beside an import",
    );
}

pub(super) fn leaders_stay_on_equally_slow_disks(world: &mut World<'_>) {
    let mut callers = Callers::new(world);
    for machine in &callers.world.cluster.machines {
        machine
            .injector
            .speed
            .sync_time
            .store(600 * MILLISECOND, Relaxed);
    }
    callers.run(4, 25 * SECOND);
    let terms = callers.terms();
    callers.run(4, 20 * SECOND);
    callers.expect(callers.terms() - terms, ..=0, "elections on slow disks");
}

pub(super) fn leaders_leave_a_slow_disk_and_stay_away(world: &mut World<'_>) {
    let mut callers = Callers::new(world);
    callers.groups.truncate(3);
    callers.world.cluster.machines[0]
        .injector
        .speed
        .sync_time
        .store(300 * MILLISECOND, Relaxed);
    callers.run(10, 15 * SECOND);
    let terms = callers.terms();
    let attempts = callers.run(10, 5 * SECOND);
    callers.pass(15 * SECOND);
    callers.expect(
        median_millis(&attempts),
        ..=2 * callers.round_trip / MILLISECOND + 100,
        "ms for a write beside a slow disk",
    );
    callers.expect(callers.terms() - terms, ..=0, "further hand-overs");
}

pub(super) fn leaders_return_after_the_backlog_is_applied(world: &mut World<'_>) {
    let mut callers = Callers::new(world);
    callers.groups.truncate(1);
    callers.machines = vec![1];
    callers.world.stop_for_long(0);
    callers.pass(5 * SECOND);
    (0..500).for_each(|_| drop(callers.write(callers.groups[0], 0)));
    callers.pass(TIMEOUT);
    callers.world.cluster.machines[0]
        .injector
        .speed
        .command_time
        .store(COMMAND_TIME, Relaxed);
    callers.world.start(0);
    let attempts = callers.run(5, 20 * SECOND);
    callers.pass(TIMEOUT);
    let slowest = attempts
        .iter()
        .map(|it| it.latency().unwrap_or(TIMEOUT))
        .max();
    callers.expect(
        slowest.unwrap_or(0) / MILLISECOND,
        ..=2500,
        "ms for the slowest write",
    );
}

/// The entries until its cut share the link with the writes, so a late cut makes the backup long.
pub(super) fn a_backup_ends_beside_a_full_link(world: &mut World<'_>) {
    let mut callers = with_limited_links(world);
    callers.run(2 * CAPACITY, 5 * SECOND);
    let start = callers.world.now();
    let backup = callers
        .world
        .call_on(1, "backup beside writes", |it| async move {
            it.back_up_cluster(&mut Vec::new(), false).await
        });
    let mut result = None;
    while result.is_none() && callers.world.now() < start + 120 * SECOND {
        callers.run(2 * CAPACITY, SECOND);
        result = backup.take();
    }
    callers.expect(
        (callers.world.now() - start) / SECOND,
        ..=8,
        "s for a backup",
    );
    assert!(matches!(result, Some(Ok(_))), "{result:?}");
    callers.pass(TIMEOUT + SECOND);
}

pub(super) fn a_backup_works_across_regions(world: &mut World<'_>) {
    let callers = Callers::new(world);
    callers.world.cluster.network.latency = 150 * MILLISECOND;
    let backup = callers.world.complete_on(1, |it| async move {
        it.back_up_cluster(&mut Vec::new(), false).await
    });
    assert!(backup.is_ok(), "{backup:?}");
    callers.world.cluster.network.latency = callers.round_trip / 2;
}

pub(super) fn groups_sleep_beside_a_full_disk(world: &mut World<'_>) {
    let mut callers = Callers::new(world);
    let idle_bytes = |callers: &mut Callers<'_, '_>| {
        callers.pass(15 * SECOND);
        let before = callers.world.cluster.network.delivered_bytes;
        callers.pass(10 * SECOND);
        callers.world.cluster.network.delivered_bytes - before
    };
    let usual = idle_bytes(&mut callers);
    callers.world.cluster.machines[2].fill_disk(FOREVER);
    callers.run(CAPACITY, 2 * SECOND);
    callers
        .groups
        .clone()
        .into_iter()
        .for_each(|it| drop(callers.write(it, 0)));
    let sent = idle_bytes(&mut callers);
    callers.expect(100 * sent / usual, ..=150, "% of the idle traffic");
}
