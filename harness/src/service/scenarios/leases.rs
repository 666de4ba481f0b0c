//! The scenarios about the uptime of a service. The ledger itself checks that no lease ends early.

use crate::service::code::lease;
use crate::service::world::World;

use super::placement::restart;
use crate::service::record::CallId;
use crate::service::units::{FIRST, SECOND, Time};

/// Begins a lease, and waits until all hosts have applied it.
fn grant(world: &mut World<'_>, at: usize, duration: Time) {
    world.use_clients(|clients, operator, console| {
        let command = lease(console.next_number(), duration);
        let (number, command) = console.numbered(&command, 0, None);
        let call = CallId {
            number,
            at,
            group: FIRST,
        };
        clients.send(operator, console, call, (command, false));
    });
    world.wait_for_calls("write");
    world.pass(SECOND);
}

/// Returns the milliseconds that the first lease has left on the most advanced host.
fn remaining(world: &World<'_>) -> Option<u64> {
    let machines = world.cluster.machines.iter();
    let schedules = machines.filter_map(|it| it.injector.schedules().get(&FIRST).cloned());
    let latest = schedules.max_by_key(|it| it.passed)?;
    Some(latest.uptime_timer?.0.saturating_sub(latest.passed))
}

/// In the first two outages, the leader keeps its term, and its monotonic clock runs.
pub(super) fn a_lease_outlasts_each_sort_of_outage(world: &mut World<'_>) {
    let outages: [fn(&mut World<'_>, usize, Time); 4] = [
        |world, at, until| world.cluster.machines[at].paused_until = until,
        |world, at, until| world.cluster.machines[at].hangs_until = until,
        |world, at, until| world.cluster.network.isolate(at, until),
        |world, at, _| world.stop_for_long(at),
    ];
    for outage in outages {
        let leader = world.wait_until_healthy();
        grant(world, leader, 10 * SECOND);
        let until = world.now() + 30 * SECOND;
        (0..3).for_each(|at| outage(world, at, until));
        world.pass(30 * SECOND);
        world.faults.end_all(&mut world.cluster);
        world.wait_until("no host leads", 20 * SECOND, |it| {
            it.cluster.leader().is_some()
        });
        world.pass(SECOND);
        let left = remaining(world);
        assert!(left > Some(4000), "the holder has {left:?} ms to renew");
        world.wait_until("a lease does not end", 12 * SECOND, |it| {
            remaining(it).is_none()
        });
    }
}

pub(super) fn a_lease_ends_despite_elections_and_jumping_clocks(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    grant(world, leader, 60 * SECOND);
    let limit = world.now() + 300 * SECOND;
    while remaining(world).is_some() {
        assert!(world.now() < limit, "a lease does not end");
        if let Some(leader) = world.cluster.leader() {
            restart(world, leader);
        }
        world.cluster.jump(3600 * SECOND);
        world.pass(4 * SECOND);
    }
}

pub(super) fn a_long_lease_needs_few_entries_and_ends_in_time(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let commands = |world: &World<'_>| world.cluster.history.lock().group(FIRST).len();
    let before = commands(world);
    grant(world, leader, 200 * SECOND);
    world.wait_until("a lease ends late", 205 * SECOND, |it| {
        remaining(it).is_none()
    });
    let (after, end) = (commands(world), world.now() + 20 * SECOND);
    assert!(after - before < 60, "{} checkpoints", after - before);
    world.pass(end - world.now());
    assert_eq!(commands(world), after, "checkpoints outlast their timer");
}
