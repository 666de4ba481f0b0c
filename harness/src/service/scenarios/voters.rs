//! The scenarios about the number and the zones of voters, and about drains and removals that would
//! leave too few.

use almadia_host::{Policy, Problem};

use super::placement::{create_with_data, set_paused, use_group};
use super::unhealthy_hosts::hosts_of;
use crate::service::units::{FIRST, SECOND, name};
use crate::service::world::World;

fn learners(world: &World<'_>, at: usize) -> Vec<usize> {
    let (status, all) = (world.status(at, FIRST), 0..world.cluster.machines.len());
    let is_learner = |at: &usize| status.learners.contains(&name(*at));
    all.filter(|it| is_learner(it) && !status.members.contains_key(&name(*it)))
        .collect()
}

fn lacks_voters(world: &World<'_>) -> bool {
    world.has_problem(0, |it| matches!(it, Problem::TooFewVoters { .. }))
}

/// The machines 0 and 3, 1 and 4, and 2 and 5 share their zones.
pub(super) fn the_cluster_keeps_its_voters_in_different_zones(world: &mut World<'_>) {
    world.prepare_placement(6, 6, 3..=3);
    world.begin_placement(6);
    let id = create_with_data(world);
    let keep = |world: &mut World<'_>, count| {
        let result = world.complete_on(0, |it| async move { it.keep_voters(count).await });
        result.expect("all members know the call");
    };
    keep(world, Some(3));
    world.wait_until("too many members vote", 60 * SECOND, |it| {
        learners(it, 0).len() == 3
    });
    let mut zones = Vec::from_iter(learners(world, 0).iter().map(|it| it % 3));
    zones.sort_unstable();
    assert_eq!(zones, [0, 1, 2]);

    // Without replacements, the second failure would cost the majority.
    let lost = [1, 2].map(|zone| {
        if learners(world, 0).contains(&zone) {
            zone + 3
        } else {
            zone
        }
    });
    for at in lost {
        world.stop_for_long(at);
        world.wait_until("a lost voter stays", 60 * SECOND, |it| {
            learners(it, 0).contains(&at)
        });
        assert!(
            !learners(world, 0).contains(&((at + 3) % 6)),
            "a zone has no voter"
        );
        world.pass(2 * SECOND);
    }
    [FIRST, id]
        .into_iter()
        .for_each(|group| use_group(world, 0, group));
    keep(world, None);
    world.operator.learners = learners(world, 0).into_iter().collect();
}

pub(super) fn a_drained_voter_is_missed_and_then_replaced(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=3);
    world.begin_placement(3);
    create_with_data(world);
    world.heal();
    assert!(!lacks_voters(world));
    world.begin_change(None, Some(2));
    world.wait_for_roles();
    world.wait_until("two voters are no problem", 5 * SECOND, lacks_voters);
    let result = world.complete_on(0, |it| async move { it.keep_voters(Some(3)).await });
    assert_eq!(result, Ok(()));
    world.wait_until("no learner takes over", 20 * SECOND, |it| {
        it.status(0, FIRST).members.len() == 3 && !lacks_voters(it)
    });
    world.operator.learners.clear();
}

/// Both calls pass their checks, because neither knows the other.
pub(super) fn a_removal_ends_although_a_policy_rises(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 2..=2);
    world.begin_placement(3);
    let id = create_with_data(world);
    world.heal();
    let at = hosts_of(world, id)[1];
    world.change_policy(0, id, Policy::replicas(3));
    world.begin_change(None, Some(at));
    world.wait_until("the removal does not end", 60 * SECOND, |it| {
        it.operator.changes.is_empty()
    });
}

/// The group has no replica on that host yet. Without it, the loss of the first host would leave
/// two replicas for good.
pub(super) fn the_only_receiver_of_a_drain_cannot_be_removed(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=3);
    world.begin_placement(4);
    let id = create_with_data(world);
    world.heal();
    set_paused(world, true);
    let hosts = hosts_of(world, id);
    let spare = (0..4)
        .find(|it| !hosts.contains(it))
        .expect("one host has no replica");
    for at in [hosts[0], spare] {
        world.begin_change(None, Some(at));
        world.pass(3 * SECOND);
    }
    world.heal();
    assert!(world.operator.members.contains(&spare) && !world.operator.members.contains(&hosts[0]));
}

/// The planner is paused, so the group has no replica on that host yet.
pub(super) fn a_host_that_a_raised_policy_needs_cannot_be_removed(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=4);
    world.begin_placement(4);
    let id = create_with_data(world);
    world.heal();
    set_paused(world, true);
    world.change_policy(0, id, Policy::replicas(4));
    world.wait_for_calls("policy");
    world.pass(SECOND);
    let hosts = hosts_of(world, id);
    assert_eq!(hosts.len(), 3);
    world.begin_change(None, (0..4).find(|it| !hosts.contains(it)));
    world.pass(3 * SECOND);
    world.heal();
    assert_eq!(hosts_of(world, id).len(), 4);
}

/// Three of four voters bear no further failure, although the policy asks for only three.
pub(super) fn a_lost_surplus_voter_counts_as_missing(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=4);
    world.begin_placement(3);
    let id = create_with_data(world);
    world.heal();
    world.change_policy(0, id, Policy::replicas(4));
    world.heal();
    set_paused(world, true);
    world.change_policy(0, id, Policy::replicas(3));
    world.wait_for_calls("policy");
    assert_eq!(world.report(0).groups[0].replicas.len(), 4);
    assert_eq!(world.report(0).groups[0].missing, 0);
    world.stop_for_long(3);
    world.pass(3 * SECOND);
    assert_eq!(world.report(0).groups[0].missing, 1);
}
