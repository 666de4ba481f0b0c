//! The scenarios about the comparison of state machines that choose the data to compare.

use std::collections::BTreeMap;

use almadia_host::{ChecksumFault, State, UnreadyGroup, Verification};

use super::new_groups::split_slowly;
use super::placement::{begin_with_group, leader_and_followers};
use super::unhealthy_hosts::hang;
use crate::service::cluster::PlacedHandle;
use crate::service::code::{Defect, FailureMode, Hook, Sort};
use crate::service::operator::{Listing, compare_all};
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::World;

fn choose(world: &World<'_>, at: usize, verify_suffix: Option<u8>) {
    *world.cluster.machines[at].injector.verify_suffix() = verify_suffix;
}

/// Gives the replicas of a host other data to verify than the others.
fn differ(world: &mut World<'_>, at: usize) {
    world.checks.hosts.expects_alarms = true;
    choose(world, at, Some(1));
}

/// Lets a stopped host begin again without the replicas that have differed.
fn repair(world: &mut World<'_>, at: usize) {
    world.cluster.wipe(at);
    choose(world, at, Some(0));
}

fn verify_on(world: &mut World<'_>, at: usize, group: u64) -> Verification {
    let handle = world.cluster.handle(at, group).expect("it is open").clone();
    let found = world.complete_on(at, |_| async move { handle.verify().await });
    found.expect("the replicas are compared")
}

/// Gives one replica after the other each fault. The first of them compares.
fn check_faults(
    world: &mut World<'_>,
    group: u64,
    replicas: &[usize],
    verify: impl Fn(&mut World<'_>) -> Verification,
) {
    let (count, last) = (replicas.len(), replicas[replicas.len() - 1]);
    let confirm = |world: &mut World<'_>| {
        for &at in replicas {
            choose(world, at, Some(0));
            world.cluster.machines[at].injector.defects().clear();
        }
        world.pass(10 * SECOND);
        let found = verify(world);
        assert!(
            found.is_confirmed() && found.checksums.len() == count,
            "{found:?}"
        );
    };
    confirm(world);
    for &at in replicas {
        for (failure_mode, text) in [
            (FailureMode::Fails, "out of order"),
            (FailureMode::Panics, "panicked"),
        ] {
            world.cluster.machines[at].add_defect(Defect::new(
                Hook::Snapshot,
                failure_mode,
                FOREVER,
            ));
            let found = verify(world);
            assert!(
                !found.is_confirmed() && !found.same.contains(&name(at)),
                "{found:?}"
            );
            assert!(found.failures[&name(at)].contains(text));
            assert_eq!(found.checksums.len(), count - 1);
            confirm(world);
        }
        hang(world, at, Hook::Snapshot, group);
        let found = verify(world);
        assert!(
            !found.is_confirmed() && !found.checksums.contains_key(&name(at)),
            "{found:?}"
        );
        confirm(world);
    }
    if count == 1 {
        return;
    }
    // One program still compares its snapshot.
    for at in [replicas[0], last] {
        choose(world, at, None);
        let found = verify(world);
        assert!(
            found.different.is_empty() && found.unknown.contains(&name(last)),
            "{found:?}"
        );
        confirm(world);
    }
    differ(world, last);
    let found = verify(world);
    assert_eq!(found.different, [name(last)]);
    assert_ne!(
        found.checksums[&name(last)],
        found.checksums[&name(replicas[0])]
    );
    world.stop_for_long(last);
    repair(world, last);
    let found = verify(world);
    assert_eq!(
        (found.unknown, found.checksums.len()),
        (vec![name(last)], count - 1)
    );
}

pub(super) fn checksums_name_each_faulty_replica(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let leader = world.wait_until_healthy();
    let replicas = [1, 0, 2].map(|it| (leader + it) % 3);
    let second = world.second_group();
    for group in [FIRST, second] {
        check_faults(world, group, &replicas, |it| {
            verify_on(it, replicas[0], group)
        });
        world.wait_until_healthy();
    }
    let call = |at| world.call_on(at, "verify", |it| async move { it.verify().await });
    let calls = [0, 0, 0, 1, 1, 2].map(call);
    world.wait_for_calls("verify");
    for found in calls.map(|it| it.take()) {
        assert!(
            matches!(&found, Some(Ok(it)) if it.is_confirmed()),
            "{found:?}"
        );
    }
}

/// No one calls `verify`. The victim can be the leader.
pub(super) fn a_replica_with_other_data_stops_by_default(world: &mut World<'_>) {
    (0..3).for_each(|at| choose(world, at, Some(0)));
    let (group, victim) = (world.second_group(), world.dice.position(3));
    world.wait_until_healthy();
    let is_paused = |world: &World<'_>, at| {
        let state = world.cluster.handle(at, group).map(|it| it.status().state);
        matches!(state, Some(State::Paused(_)))
    };
    world.write(victim, group, 0);
    world.pass(20 * SECOND);
    differ(world, victim);
    world.write(victim, group, 0);
    world.wait_until("a difference is not noticed", 25 * SECOND, |it| {
        is_paused(it, victim)
    });
    world.cluster.totals.divergences += 1;
    world.pass(5 * SECOND);
    assert_eq!(
        Vec::from_iter((0..3).filter(|&at| is_paused(world, at))),
        [victim]
    );
    world.stop_for_long(victim);
    repair(world, victim);
}

pub(super) fn checksums_name_a_faulty_single_replica(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    world.wait_until_healthy();
    check_faults(world, FIRST, &[0], |it| verify_on(it, 0, FIRST));
}

pub(super) fn checksums_name_each_faulty_placed_replica(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let id = begin_with_group(world, 4);
    let replicas = leader_and_followers(world, id);
    check_faults(world, id, &replicas, |world| {
        let group = world.operator.placed.known[&id].name.clone();
        let found = world.complete(0, |it| async move {
            PlacedHandle::find(&it, &group, Sort::Disk)
                .await?
                .verify()
                .await
        });
        found.expect("the replicas are compared")
    });
}

fn checksums(
    world: &mut World<'_>,
    at: usize,
    group: u64,
) -> Result<BTreeMap<String, Result<u32, String>>, UnreadyGroup> {
    world.complete_on(at, |it| async move { it.admin().checksums(group).await })
}

/// Asks host 0, while the second and the third replica fail one after the other.
fn check_failing_group(
    world: &mut World<'_>,
    group: u64,
    replicas: [usize; 3],
    fail: impl Fn(&mut World<'_>, usize),
) {
    let error = checksums(world, 0, group).expect_err("the replicas compare their snapshots");
    assert!(error.reason.contains("no data to verify"), "{error}");
    let compare = |world: &mut World<'_>| {
        world.complete_on(0, |it| compare_all(it.admin(), Listing::Fixed(vec![group])))
    };
    replicas.iter().for_each(|&at| choose(world, at, Some(0)));
    let found = compare(world);
    assert!(found.is_confirmed(), "{found:?}");
    differ(world, replicas[2]);
    let (found, third) = (compare(world), name(replicas[2]));
    assert!(
        matches!(&found.faults[&group][..], [ChecksumFault::Differs(it)] if it.len() == 2 && it.contains(&vec![third.clone()])),
        "{found:?}"
    );
    fail(world, replicas[2]);
    let found = compare(world);
    assert!(
        matches!(&found.faults[&group][..], [ChecksumFault::Replica(it, _)] if *it == third),
        "{found:?}"
    );
    fail(world, replicas[1]);
    let start = world.cluster.now;
    let error = checksums(world, 0, group).expect_err("the group has no majority");
    assert!(
        error.reason.contains("no leader") || error.reason.contains("no majority"),
        "{error}"
    );
    assert!(world.cluster.now < start + 10 * SECOND);
    world.stop_for_long(replicas[2]);
    repair(world, replicas[2]);
}

pub(super) fn an_operator_gets_checksums_or_their_obstacle(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let group = world.second_group();
    world.wait_until_healthy();
    let error = checksums(world, 0, group + 1).expect_err("no group has this id");
    assert!(error.reason.contains("does not exist"), "{error}");
    world.operator.reacts_slowly = true;
    check_failing_group(world, group, [0, 1, 2], |world, at| {
        world.close_for_long(at, group);
        world.pass(3 * SECOND);
    });
}

pub(super) fn an_operator_gets_the_checksums_of_a_group_on_other_hosts(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let id = begin_with_group(world, 5);
    let replicas = leader_and_followers(world, id);
    check_failing_group(world, id, replicas, |world, at| {
        world.stop_for_long(at);
        world.pass(5 * SECOND);
    });
}

pub(super) fn a_comparison_hides_neither_a_split_nor_damage(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let id = begin_with_group(world, 4);
    (0..4).for_each(|at| choose(world, at, Some(0)));
    let compare = |world: &mut World<'_>| {
        world.complete_on(0, |it| {
            compare_all(it.admin(), Listing::Catalog(it.placement()))
        })
    };
    // Each defect ends with its first call. Only the error counts as damage.
    for (failure_mode, is_confirmed) in [(FailureMode::Fails, false), (FailureMode::Panics, true)] {
        let [_, at, _] = leader_and_followers(world, id);
        world.cluster.machines[at].add_defect(Defect {
            group: Some(id),
            is_single: true,
            ..Defect::new(Hook::Snapshot, failure_mode, FOREVER)
        });
        let found = compare(world);
        assert_eq!(found.is_confirmed(), is_confirmed, "{found:?}");
    }
    split_slowly(world, id, id + 1, 12 * SECOND);
    world.pass(SECOND);
    let found = compare(world);
    assert!(!found.is_confirmed() && !found.has_all_groups, "{found:?}");
    world.wait_for_calls("split");
    leader_and_followers(world, id + 1);
    let found = compare(world);
    assert!(found.is_confirmed() && found.equal.len() == 2, "{found:?}");
}
