//! The scenarios about leaders, leases and the status.

use std::time::Duration;

use almadia_host::{Notice, Problem};

use super::placement::use_group;
use crate::service::cluster::{SMALL_LOG_BYTES, Signal};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::operator::Operator;
use crate::service::units::{FIRST, FOREVER, SECOND, Time, name};
use crate::service::world::World;

pub(super) fn broken_leaders_hand_over(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let other = (leader + 1) % 3;
    match world.has_disk() {
        true => world.break_database(leader, FOREVER),
        false => world.cluster.machines[leader].add_defect(Defect::new(
            Hook::Snapshot,
            FailureMode::Fails,
            FOREVER,
        )),
    }
    (0..18).for_each(|_| world.write(other, FIRST, SMALL_LOG_BYTES / 16));
    world.wait_until("a broken leader does not hand over", 4 * SECOND, |world| {
        world.cluster.leader().is_some_and(|it| it != leader)
    });
    world.wait_until(
        "a broken state machine is not reported",
        2 * SECOND,
        |world| world.has_problem(leader, |it| matches!(it, Problem::Machine { .. })),
    );
    world.pass(SECOND);
    let term = world.status(other, FIRST).term;
    let host = world
        .cluster
        .handle(other, FIRST)
        .cloned()
        .expect("the host runs");
    world.cluster.call(other, ("transfer", FIRST), async move {
        let _any = host.transfer_leader(name(leader)).await;
        Signal::Nothing
    });
    world.pass(SECOND);
    assert_eq!(
        world.status(other, FIRST).term,
        term,
        "a broken replica was chosen as the leader"
    );
}

/// The log of this leader is full, so its group has no write that could hang.
pub(super) fn an_idle_leader_with_a_hanging_disk_hands_over(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = (0..3).find(|&at| world.status(at, group).is_leader);
    let leader = leader.expect("the group has a leader");
    let other = (leader + 1) % 3;
    world.cluster.machines[leader].hangs_until = FOREVER;
    world.fill_log(other, FIRST);
    world.write(other, group, 0);
    world.wait_until("a write waits for a hanging disk", 5 * SECOND, |world| {
        !world.is_calling("write")
    });
}

pub(super) fn a_failed_successor_costs_no_election(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (successor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // The leader starts a transfer only to a replica that it has just heard.
    for _ in 0..4 {
        world.write(leader, FIRST, 0);
        world.pass(SECOND / 4);
    }
    let term = world.status(other, FIRST).term;
    world.stop_for_long(successor);
    let host = world
        .cluster
        .handle(leader, FIRST)
        .cloned()
        .expect("the host runs");
    world.cluster.call(leader, ("transfer", FIRST), async move {
        let _any = host.transfer_leader(name(successor)).await;
        Signal::Nothing
    });
    world.pass(SECOND / 10);
    let before = world.status(leader, FIRST);
    world.write(leader, FIRST, 0);
    world.pass(SECOND * 3 / 4);
    let after = world.status(leader, FIRST);
    assert!(
        after.last_applied > before.last_applied,
        "a write waits for a failed successor"
    );
    world.pass(3 * SECOND);
    assert_eq!(
        world.status(other, FIRST).term,
        term,
        "the leader was replaced"
    );
}

pub(super) fn a_status_is_as_recent_as_a_result(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let term = world.status(first, FIRST).term;
    world.stop_for_long(leader);
    for at in [first, second] {
        let host = world
            .cluster
            .handle(at, FIRST)
            .cloned()
            .expect("the host runs");
        world.cluster.call(at, ("read", FIRST), async move {
            host.read().await.expect("the host runs");
            assert!(host.status().term > term, "a read is ahead of the status");
            Signal::Nothing
        });
    }
    world.wait_until("a read does not end", 15 * SECOND, |it| {
        !it.is_calling("read")
    });
    let other = if world.cluster.leader() == Some(first) {
        second
    } else {
        first
    };
    let host = world
        .cluster
        .handle(other, FIRST)
        .cloned()
        .expect("the host runs");
    world.cluster.call(other, ("transfer", FIRST), async move {
        host.transfer_leader(name(other))
            .await
            .expect("the host runs");
        assert!(host.is_leader(), "a transfer is ahead of the status");
        Signal::Nothing
    });
    world.wait_until("a transfer does not end", 15 * SECOND, |it| {
        !it.is_calling("transfer")
    });
}

pub(super) fn leaving_hosts_are_not_chosen(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let stays = (leader + 1 + world.dice.position(4)) % 5;
    let term = world.status(stays, FIRST).term;
    for at in (0..5)
        .filter(|&it| it != stays && it != leader)
        .chain([leader])
    {
        let host = world
            .cluster
            .handle(at, FIRST)
            .cloned()
            .expect("the host runs");
        world.cluster.call(at, ("hand over", FIRST), async move {
            host.hand_over().await;
            Signal::Nothing
        });
        world.pass(SECOND / 50);
    }
    world.pass(SECOND);
    let status = world.status(stays, FIRST);
    assert!(
        status.is_leader && status.term == term + 1,
        "a leaving host was chosen as the leader"
    );
}

/// The answer to the first read is older than the write, and arrives after the second read has
/// begun.
pub(super) fn a_later_read_asks_again(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    world.cluster.network.partitioned_until[leader][follower] = world.cluster.now + SECOND / 2;
    world.cluster.machines[follower].slow_until = FOREVER;
    world.read(follower, FIRST);
    world.pass(SECOND / 10);
    world.write(leader, FIRST, 0);
    world.pass(SECOND / 10);
    world.read(follower, FIRST);
    world.pass(SECOND);
}

pub(super) fn a_lease_expires_during_a_pause(world: &mut World<'_>) {
    world.cluster.config.has_leases = true;
    let leader = world.wait_until_healthy();
    world.cluster.machines[leader].paused_until = world.cluster.now + 6 * SECOND;
    (0..3).for_each(|other| world.cluster.network.partitioned_until[other][leader] = FOREVER);
    world.write((leader + 1) % 3, FIRST, 0);
    world.pass(5 * SECOND);
    world.read(leader, FIRST);
    world.pass(2 * SECOND);
}

pub(super) fn waiting_calls_name_members(world: &mut World<'_>) {
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    (1..3).for_each(|at| world.close_for_long(at, group));
    world.write(0, group, 0);
    world.wait_until("a call waits without a reason", 4 * SECOND, |world| {
        world.has_problem(
            0,
            |it| matches!(it, Problem::CallsWait { members, .. } if !members.is_empty()),
        )
    });
}

/// The only host with the whole log has a state machine that is stuck before a membership change.
pub(super) fn a_stuck_host_leads_if_no_other_can(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (stuck, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    world.break_database(stuck, FOREVER);
    world.write(leader, FIRST, 0);
    world.begin_change(Some(3), None);
    world.wait_until("a member is not added", 10 * SECOND, |world| {
        world.status(leader, FIRST).members.len() == 4
    });
    world.pass(SECOND / 2);
    [behind, 3]
        .into_iter()
        .for_each(|at| world.cluster.network.partitioned_until[leader][at] = FOREVER);
    world.write(leader, FIRST, 0);
    world.pass(SECOND / 5);
    world.stop_for_long(leader);
    world.write(behind, FIRST, 0);
    world.wait_until(
        "no host leads although a majority runs",
        15 * SECOND,
        |world| !world.is_calling("write"),
    );
}

/// Makes the disk of the leader hang during a write. Returns the time until another host leads, in
/// tenths of the election timeout.
pub(super) fn time_until_leadership_moves(world: &mut World<'_>) -> Option<usize> {
    let leader = world.wait_until_healthy();
    world.cluster.machines[leader].hangs_until = Time::MAX;
    world.write(leader, FIRST, 0);
    (0..1000).position(|_| {
        world.pass(SECOND / 10);
        world.cluster.leader().is_some_and(|it| it != leader)
    })
}

/// A transfer needs a successor with the whole log, and the heartbeats of the leader prevent an
/// election.
pub(super) fn a_leader_whose_last_entry_reaches_no_successor_steps_down(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    world.cluster.network.narrow_until[leader] = [FOREVER; 2];
    world.write(leader, FIRST, 3000);
    world.pass(SECOND / 10);
    world.call_on(
        leader,
        "hand over",
        |it| async move { it.hand_over().await },
    );
    world.wait_until("a stalled leader stays", 3 * SECOND, |it| {
        it.cluster.leader() != Some(leader)
    });
    world.cluster.network.narrow_until[leader] = [0; 2];
    use_group(world, (leader + 1) % 3, FIRST);
}

pub(super) fn a_lease_is_not_used_beside_shorter_timeouts(world: &mut World<'_>) {
    world.cluster.config.has_leases = true;
    world.cluster.machines[0].adjust = |it| {
        it.election_timeout(Duration::from_secs(6))
            .replace_after(Duration::from_secs(6))
    };
    world.wait_until_healthy();
    world.operate(|_, console| Operator::transfer(console, 0, FIRST, 0));
    world.wait_for_calls("transfer");
    use_group(world, 0, FIRST);
    world.pass(SECOND);
    use_group(world, 0, FIRST);
    assert!(
        world
            .status(0, FIRST)
            .notices
            .iter()
            .any(|it| matches!(it, Notice::NoLeases { .. }))
    );
    world.cluster.network.isolate(0, FOREVER);
    use_group(world, 1, FIRST);
    world.read(0, FIRST);
    world.pass(SECOND);
}
