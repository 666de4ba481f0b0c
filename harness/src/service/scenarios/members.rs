//! The scenarios about changes of the members.

use almadia_host::{Obstacle, PlacementError, Problem, State, WriteError};

use crate::service::cluster::{Presence, SMALL_LOG_BYTES, Signal};
use crate::service::code::{Defect, FailureMode, Hook, Sort};
use crate::service::units::{FIRST, FOREVER, SECOND, Time, name};
use crate::service::world::World;

pub(super) fn a_removal_waits_for_closed_groups(world: &mut World<'_>) {
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    world.close_for_long(0, group);
    world.close_for_long(1, group);
    world.begin_change(None, Some(1));
    world.pass(3 * SECOND);
    assert!(
        !world.operator.changes.is_empty(),
        "a member was removed although a closed group needs it"
    );
    world.wait_until("no host names the closed group", 3 * SECOND, |world| {
        let mut changes = (0..2).flat_map(|at| world.status(at, FIRST).pending_changes);
        changes.any(|it| it.obstacle == Obstacle::ClosedGroups(vec![group]))
    });
    world.set_presence(1, group, Presence::Closed(0));
    world.pass(2 * SECOND);
    assert_ne!(
        world.status(1, FIRST).state,
        State::Removed,
        "a host counts as removed although a group needs it"
    );
}

/// The other host has a slow disk, and crashes before it has stored that the removal is committed.
pub(super) fn a_removed_host_stays_while_it_is_needed(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let leaves = if world.dice.chance(500) {
        leader
    } else {
        1 - leader
    };
    // With a single member, the operator calls that host.
    let other = world.dice.position(2);
    world.operator.members.remove(&other);
    world.begin_change(None, Some(leaves));
    world.look();
    world.operator.members.insert(other);
    for _ in 0..40 {
        let end = world.cluster.now + SECOND / 3;
        world.cluster.machines[1 - leaves].hangs_until = end;
        while !world.operator.changes.is_empty() && world.step(end) {}
    }
    world.cluster.crash(1 - leaves);
}

/// The last keepalive that the removed host receives reports a full disk.
pub(super) fn a_removed_host_passes_its_groups_on(world: &mut World<'_>) {
    let group = world.second_group();
    let leaves = usize::from(world.status(1, group).is_leader);
    world.cluster.machines[1 - leaves].fill_disk(FOREVER);
    world.cluster.machines[1 - leaves].add_defect(Defect::new(
        Hook::Snapshot,
        FailureMode::Fails,
        FOREVER,
    ));
    (0..12).for_each(|_| world.write(leaves, group, SMALL_LOG_BYTES / 16));
    world.pass(SECOND);
    world.begin_change(None, Some(leaves));
    world.pass(3 * SECOND);
}

pub(super) fn lost_members_can_be_removed(world: &mut World<'_>) {
    world.wait_until_healthy();
    (3..5).for_each(|at| world.cluster.retire(at));
    world.pass(3 * SECOND);
    assert!(
        world.has_problem(0, |it| matches!(it, Problem::Unreachable { .. })),
        "a lost member is not reported"
    );
    for at in 3..5 {
        world.begin_change(None, Some(at));
        world.wait_until("a lost member cannot be removed", 10 * SECOND, |world| {
            world.operator.changes.is_empty()
        });
    }
}

pub(super) fn names_stay_consistent(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.cluster.machines[0].adjust = |it| it.name("z");
    world.cluster.end_process(0, false);
    let error = world.error_of_start(0);
    assert!(
        matches!(error, Some(almadia_host::OpenError::OtherName { .. })),
        "a host runs under another name"
    );
    world.cluster.machines[0].adjust = std::convert::identity;
    a_replacement_is_refused_only_with_current_members(world);
}

fn a_replacement_is_refused_only_with_current_members(world: &mut World<'_>) {
    world.wait_until_healthy();
    (1..3).for_each(|at| world.stop_for_long(at));
    let host = world
        .cluster
        .handle(0, FIRST)
        .cloned()
        .expect("the host runs");
    world.cluster.call(0, ("replace", FIRST), async move {
        let result = host.replace_member(name(1), name(2)).await;
        assert_eq!(result, Err(WriteError::AlreadyMember));
        Signal::Nothing
    });
    world.pass(SECOND);
    assert!(
        world.is_calling("replace"),
        "a host refuses a change although its members may be outdated"
    );
}

/// A host misses that an addition is cancelled, and is asked to replace a member by the same name.
pub(super) fn an_outdated_list_refuses_no_replacement(world: &mut World<'_>) {
    world.wait_until_healthy();
    let [first, second] = [0, 1].map(|at| {
        world
            .cluster
            .handle(at, FIRST)
            .cloned()
            .expect("the host runs")
    });
    let is_wanted =
        |world: &World<'_>, at| world.status(at, FIRST).wanted_members.contains(&name(4));
    world.cluster.call(0, ("add", FIRST), async move {
        let _any = first.add_member(name(4)).await;
        Signal::Nothing
    });
    world.wait_until("a member is not wanted", 5 * SECOND, |it| {
        is_wanted(it, 0) && is_wanted(it, 1)
    });
    world.cluster.network.isolate(0, FOREVER);
    world.cluster.call(1, ("cancel", FIRST), async move {
        let _any = second.remove_member(name(4)).await;
        Signal::Nothing
    });
    world.wait_until("an addition is not cancelled", 20 * SECOND, |it| {
        !is_wanted(it, 1)
    });
    // The operator calls only members.
    let others = std::mem::replace(&mut world.operator.members, [0].into());
    world.begin_change(Some(4), Some(2));
    world.look();
    world.operator.members.extend(others);
}

/// The new leader has not watched the lost voter for `replace_after` yet.
pub(super) fn a_replacement_outlasts_a_change_of_the_leader(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let [next, replaced] = [1, 2].map(|it| (leader + it) % 3);
    world.cluster.wipe(replaced);
    world.start(replaced);
    world.pass(SECOND);
    // So the new replica stays a learner.
    world.cluster.machines[replaced].hangs_until = FOREVER;
    let has_learner = |world: &World<'_>| world.status(next, FIRST).replicas.len() == 4;
    world.wait_until("no replacement begins", 10 * SECOND, has_learner);
    let host = world
        .cluster
        .handle(leader, FIRST)
        .expect("it runs")
        .clone();
    let result = world.complete(
        leader,
        |_| async move { host.transfer_leader(name(next)).await },
    );
    assert_eq!(result, Ok(()));
    world.pass(SECOND);
    assert!(
        has_learner(world),
        "the new leader has removed the replacement"
    );
}

/// The leader drops the new replica while it is cut off. The lost voter is still a member when that
/// replica asks again.
pub(super) fn a_silent_replacement_is_not_removed(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let replaced = (leader + 1) % 3;
    world.cluster.wipe(replaced);
    world.start(replaced);
    world.pass(SECOND);
    // So the new replica stays a learner.
    world.cluster.machines[replaced].hangs_until = world.now() + 4 * SECOND;
    let replicas = |world: &World<'_>| world.status(leader, FIRST).replicas.len();
    world.wait_until("no replacement begins", 3 * SECOND, |it| replicas(it) == 4);
    world
        .cluster
        .network
        .isolate(replaced, world.now() + 13 * SECOND);
    // The leader forgets the earlier requests of that replica meanwhile.
    world.pass(12 * SECOND);
    assert_eq!(replicas(world), 3, "a silent learner stays");
    let host = world
        .cluster
        .handle(replaced, FIRST)
        .expect("it runs")
        .clone();
    // This call reads the first group.
    let result = world.complete(leader, |_| async move { host.placement().refresh().await });
    assert_eq!(result, Err(PlacementError::NotEnabled));
}

/// The host that has lost its directory does not open a group again.
pub(super) fn an_incomplete_replacement_is_reported(world: &mut World<'_>) {
    let group = world.second_group();
    world.pass(SECOND);
    world.operator.reacts_slowly = true;
    world.cluster.wipe(2);
    world.start(2);
    world.set_presence(2, group, Presence::Closed(FOREVER));
    let obstacles = [
        Obstacle::Groups(vec![group]),
        Obstacle::ClosedGroups(vec![group]),
    ];
    world.wait_until("a group silently lacks a replica", 20 * SECOND, |world| {
        let reports = |(at, obstacle)| {
            world
                .status(at, FIRST)
                .pending_changes
                .iter()
                .any(|it| it.obstacle == obstacle)
        };
        [0, 2].into_iter().zip(obstacles.clone()).all(reports)
    });
}

/// The removed member no longer learns that the creation of the group is committed, but the group
/// needs its vote.
pub(super) fn a_removed_member_opens_a_group_that_it_has_forgotten(_: &mut World<'_>) {
    // Only some delays lead to this, and each needs a new cluster.
    let has_forgotten = |&seed: &u64| {
        forgets_group(
            &mut super::quiet_world(seed, 2, Sort::Memory, |_| {}),
            seed * SECOND / 25,
        )
    };
    assert!((0..30).filter(has_forgotten).count() > 0);
}

/// Removes a member, and creates a group after `delay`. Returns whether the member has forgotten
/// the group.
fn forgets_group(world: &mut World<'_>, delay: u64) -> bool {
    let leaving = 1 - world.wait_until_healthy();
    // The creation and the removal should be on their way at the same time.
    world.cluster.network.latency = SECOND / 5;
    world.begin_change(None, Some(leaving));
    world.pass(delay);
    world.create_group();
    let group = world.operator.group_ids()[1];
    world.set_presence(leaving, group, Presence::Closed(FOREVER));
    world.operator.reacts_slowly = true;
    // The leader has the acknowledgement by then, but its commit index is still on the way.
    world.pass(SECOND / 2);
    (world.cluster.network).isolate(leaving, world.cluster.now + 3 * SECOND);
    world.pass(5 * SECOND / 2);
    if world.operator.changes.is_empty() {
        // The group was created after the removal.
        return false;
    }
    let is_removed = world.status(1 - leaving, FIRST).replicas.len() == 1;
    world.cluster.crash(leaving);
    world
        .cluster
        .network
        .partition_all(world.cluster.now + SECOND);
    world.start(leaving);
    world.pass(SECOND / 2);
    let has_forgotten = world
        .cluster
        .handle(leaving, FIRST)
        .is_some_and(|it| !it.groups().contains(&group));
    world.heal();
    is_removed && has_forgotten
}

/// Replaces a member, and then crashes and separates all members. Returns whether they still know
/// the change.
pub(super) fn remembers_change(world: &mut World<'_>) -> bool {
    world.wait_until_healthy();
    world.begin_change(Some(3), Some(0));
    world.wait_until_healthy();
    world.cluster.network.partition_all(Time::MAX);
    (1..=3).for_each(|at| world.cluster.crash(at));
    world.pass(3 * SECOND);
    (1..=3).all(|at| {
        let replicas = world
            .cluster
            .handle(at, FIRST)
            .map(|it| it.status().replicas)
            .unwrap_or_default();
        replicas.len() == 3 && replicas.values().all(|it| it.is_voter && it.name != "a")
    })
}

/// The host of the caller applies both entries at once. After a recovery, this happens without a
/// second caller.
pub(super) fn a_removal_that_a_later_entry_takes_back_is_cancelled(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    // The operator would remove this member again.
    world.next_look = world.now() + 2 * SECOND;
    let removal = world.call_on(follower, "remove", |it| async move {
        it.remove_member("ghost".to_owned()).await
    });
    world.pass(1);
    world.cluster.machines[follower].paused_until = world.now() + SECOND / 2;
    world.pass(SECOND / 10);
    world.call_on(leader, "add", |it| async move {
        it.add_member("ghost".to_owned()).await
    });
    world.wait_for_calls("remove");
    assert_eq!(removal.take(), Some(Err(WriteError::Cancelled)));
}
