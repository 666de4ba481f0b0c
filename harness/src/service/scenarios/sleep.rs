//! The scenarios about sleeping groups. No caller wakes these groups, so they have to notice each
//! failure themselves.

use crate::service::checks::describe;
use crate::service::cluster::Presence;
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;

/// The time to notice a failure, and for two elections.
const FAILOVER: Time = 8 * SECOND;

/// Waits until a group sleeps on all hosts. Returns its leader, and then the two followers.
fn asleep(world: &mut World<'_>, group: u64) -> [usize; 3] {
    world.wait_until_healthy();
    world.wait_until("a group does not fall asleep", 2 * SECOND, |world| {
        (0..3).all(|at| world.status(at, group).is_idle)
    });
    // The replicas still compare their results.
    world.pass(SECOND);
    world.operator.reacts_slowly = true;
    let leader = (0..3).find(|&at| world.status(at, group).is_leader);
    let leader = leader.expect("a sleeping group has a leader");
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn wait_for_leader(world: &mut World<'_>, failure: &str, group: u64, among: [usize; 2]) {
    world.wait_until(failure, FAILOVER, |world| {
        among.iter().any(|&at| world.status(at, group).is_leader)
    });
}

fn wait_for_step_down(world: &mut World<'_>, failure: &str, group: u64, leader: usize) {
    world.wait_until(failure, FAILOVER, |it| !it.status(leader, group).is_leader);
}

fn bytes_while_idle(world: &mut World<'_>) -> u64 {
    world.wait_until_healthy();
    world.wait_for_comparisons();
    let before = world.cluster.network.delivered_bytes;
    world.pass(5 * SECOND);
    world.cluster.network.delivered_bytes - before
}

pub(super) fn sleeping_groups_send_nothing(world: &mut World<'_>) {
    let group = world.second_group();
    let with_one = bytes_while_idle(world);
    (0..8).for_each(|_| world.create_group());
    world.wait_until_healthy();
    for group in world.operator.group_ids() {
        world.write(0, group, 0);
    }
    let with_many = bytes_while_idle(world);
    // The messages of the first group and the tests of the connections vary a little. One heartbeat
    // a second would need 7,000 bytes.
    assert!(
        with_many < with_one + 1500,
        "sleeping groups send messages: {with_many} bytes in place of {with_one}"
    );
    let age = world.cluster.clock(0) - world.status(0, group).updated;
    assert!(
        age.as_millis() < 200,
        "the status of a sleeping group is old"
    );

    // The results of these writes cannot be compared with the closed replicas.
    world.operator.reacts_slowly = true;
    let groups = world.operator.group_ids().split_off(1);
    groups
        .iter()
        .for_each(|&it| world.close_group(2, it, Some(FOREVER)));
    world.wait_until("a group does not close", 5 * SECOND, |it| {
        !it.is_calling("close")
    });
    groups.iter().for_each(|&it| world.write(0, it, 0));
    world.wait_until("a write does not end", 5 * SECOND, |it| {
        !it.is_calling("write")
    });
    world.pass(3 * SECOND);
    let before = world.cluster.network.delivered_bytes;
    world.pass(3 * SECOND);
    let bytes = world.cluster.network.delivered_bytes - before;
    assert!(
        bytes < with_one * 3 / 5 + 1500,
        "sleeping groups keep asking closed replicas: {bytes} bytes"
    );
}

/// This includes the comparison of its results, for which one round of standings would take too
/// many bytes.
pub(super) fn a_single_write_costs_few_messages(world: &mut World<'_>) {
    let group = world.second_group();
    let [leader, ..] = asleep(world, group);
    let idle = bytes_while_idle(world);
    let (before, writes) = (world.cluster.network.delivered_bytes, world.totals().writes);
    for _ in 0..5 {
        world.write(leader, group, 0);
        world.pass(SECOND);
    }
    assert_eq!(world.totals().writes, writes + 5);
    let bytes = (world.cluster.network.delivered_bytes - before).saturating_sub(idle) / 5;
    assert!(bytes < 1200, "a single write takes {bytes} bytes");
}

/// Writes in almost every tick for five seconds. Returns the replicas like [`asleep`], and the
/// bytes that the writes have caused.
fn write_steadily(world: &mut World<'_>, group: u64) -> ([usize; 3], u64) {
    let idle = bytes_while_idle(world);
    let hosts @ [leader, follower, _] = asleep(world, group);
    let (before, term) = (
        world.cluster.network.delivered_bytes,
        world.status(leader, group).term,
    );
    // A single write would not keep the group awake.
    world.write(leader, group, 0);
    for _ in 0..5 {
        let committed = world.status(leader, group).committed;
        for _ in 0..16 {
            world.write(leader, group, 0);
            world.pass(SECOND / 16);
        }
        let status = world.status(follower, group);
        assert!(status.last_applied > committed, "a follower applies late");
        assert_eq!(status.term, term, "a follower misses its leader");
    }
    (hosts, world.cluster.network.delivered_bytes - before - idle)
}

/// Only for state machines in memory. Those on a disk fail at random and then hand over, and the
/// commands of services vary in size.
pub(super) fn steady_groups_send_less_and_miss_no_failure(world: &mut World<'_>) {
    // With this limit, two awake groups are many.
    world.cluster.config.limits.turns = 1;
    world.cluster.config.has_leases = false;
    let group = world.second_group();
    // One measurement can include traffic that the writes have not caused.
    let samples = [(); 5].map(|()| write_steadily(world, group).1);
    let coalesced = samples.iter().sum::<u64>() / 5;

    let ([leader, first, second], _) = write_steadily(world, group);
    world.cluster.network.isolate(leader, FOREVER);
    wait_for_leader(world, "followers miss a cut", group, [first, second]);
    wait_for_step_down(world, "a leader misses a cut", group, leader);

    // A group with leases gets all its ticks. Its traffic differs by half from one start to the
    // next, so this is the mean of three.
    let mut usual = 0;
    for _ in 0..3 {
        world.wait_until_healthy();
        (0..3).for_each(|at| world.cluster.end_process(at, false));
        world.cluster.config.has_leases = true;
        (0..3).for_each(|at| world.start(at));
        usual += write_steadily(world, group).1 / 3;
    }
    assert!(
        coalesced < usual * 4 / 5,
        "a coalesced group sends {samples:?} bytes, and another one {usual}"
    );
}

pub(super) fn sleeping_groups_miss_no_failure(world: &mut World<'_>) {
    let group = world.second_group();
    let [leader, first, second] = asleep(world, group);
    world.stop_for_long(leader);
    wait_for_leader(world, "followers miss a crash", group, [first, second]);

    let [leader, first, second] = asleep(world, group);
    world.cluster.end_process(leader, false);
    world.start(leader);
    world.set_presence(leader, group, Presence::Closed(FOREVER));
    wait_for_leader(
        world,
        "followers miss a quick restart",
        group,
        [first, second],
    );

    let [leader, first, second] = asleep(world, group);
    world.close_for_long(first, group);
    world.close_for_long(second, group);
    wait_for_step_down(world, "a leader misses closed replicas", group, leader);

    let [leader, first, second] = asleep(world, group);
    for follower in [first, second] {
        world.cluster.network.partitioned_until[follower][leader] = world.cluster.now + SECOND / 2;
        world.close_for_long(follower, group);
    }
    for (stream, _) in world.cluster.network.directions_to(leader) {
        world.cluster.network.reset(stream);
    }
    wait_for_step_down(world, "a leader misses lost frames", group, leader);

    let [leader, first, second] = asleep(world, group);
    world.stop_for_long(first);
    world.stop_for_long(second);
    wait_for_step_down(world, "a leader misses lost hosts", group, leader);
}

/// With two hosts left, a second candidate would split the votes.
pub(super) fn sleeping_groups_fail_over_at_once(world: &mut World<'_>) {
    world.cluster.config.has_leases = false;
    (0..6).for_each(|_| world.create_group());
    let groups = world.operator.group_ids().split_off(1);
    let [leader, first, _] = asleep(world, groups[0]);
    world.pass(SECOND);
    let lost = world.status(leader, FIRST).replica;
    world.stop_for_long(leader);
    world.wait_until(
        "elections wait for a second timeout",
        SECOND * 17 / 10,
        |world| {
            let has_other = |&group: &u64| {
                world
                    .status(first, group)
                    .leader
                    .is_some_and(|it| it != lost)
            };
            groups.iter().all(has_other)
        },
    );
}

/// The group sleeps again while a host is away. That host then has to ask for what it has missed.
pub(super) fn a_returning_host_wakes_its_groups(world: &mut World<'_>) {
    let group = world.second_group();
    let [leader, away, _] = asleep(world, group);
    world.cluster.network.isolate(away, FOREVER);
    world.pass(3 * SECOND);
    world.write(leader, group, 0);
    world.pass(2 * SECOND);
    assert!(
        world.status(leader, group).is_idle,
        "a lost host keeps a group awake"
    );
}

pub(super) fn a_sleeping_leader_has_no_lease(world: &mut World<'_>) {
    world.cluster.config.has_leases = true;
    let group = world.second_group();
    let [leader, first, _] = asleep(world, group);
    world.cluster.machines[leader].paused_until = world.cluster.now + 8 * SECOND;
    (0..3).for_each(|other| world.cluster.network.partitioned_until[other][leader] = FOREVER);
    world.write(first, group, 0);
    world.pass(7 * SECOND);
    // The Raft node has had no tick since its last heartbeats were answered.
    world.read(leader, group);
    world.pass(2 * SECOND);
}

/// One host opens the groups earlier, so its requests for votes are lost.
pub(super) fn new_groups_wait_for_no_timeout(world: &mut World<'_>) {
    world.cluster.config.has_leases = false;
    world.wait_until_healthy();
    world.operator.reacts_slowly = true;
    (0..3).for_each(|_| world.operate(|operator, console| operator.create_group(console, false)));
    let groups: Vec<u64> = world
        .operator
        .group_ids()
        .into_iter()
        .filter(|&it| it != FIRST)
        .collect();
    for (at, &group) in [1, 2]
        .into_iter()
        .flat_map(|at| groups.iter().map(move |it| (at, it)))
    {
        world.set_presence(at, group, Presence::Closed(world.cluster.now + SECOND / 5));
    }
    world.next_look = world.cluster.now;
    world.pass(SECOND * 4 / 5);
    let has_leader = |&group: &u64| {
        world
            .cluster
            .handle(0, group)
            .is_some_and(|it| it.has_leader())
    };
    assert!(
        groups.iter().all(has_leader),
        "a new group waits for an election timeout\n{}",
        describe(world.view())
    );
}

/// The group is opened again, and falls asleep while its host cannot read the log.
pub(super) fn a_replica_without_its_entries_stays_awake(world: &mut World<'_>) {
    let group = world.second_group();
    world.write(0, group, 0);
    let [_, follower, _] = asleep(world, group);
    world.close_for_long(follower, group);
    world.cluster.machines[follower].fail_reads(FOREVER);
    world.set_presence(follower, group, Presence::Closed(0));
    world.pass(3 * SECOND);
}

/// The followers wait for the results of a closed replica. The heartbeats for a read end their
/// sleep, and then the leader fails.
pub(super) fn waiting_for_results_delays_no_election(world: &mut World<'_>) {
    world.cluster.config.has_leases = false;
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    world.close_for_long(4, group);
    world.write(0, group, 0);
    world.pass(20 * SECOND);
    let leads = |world: &World<'_>, at| {
        world
            .cluster
            .handle(at, group)
            .is_some_and(|it| it.is_leader())
    };
    let leader = (0..4)
        .find(|&at| leads(world, at))
        .expect("the group has a leader");
    world.read(leader, group);
    world.pass(SECOND / 30);
    world.stop_for_long(leader);
    world.wait_until("followers miss a crash", FAILOVER, |world| {
        (0..4).any(|at| leads(world, at))
    });
}
