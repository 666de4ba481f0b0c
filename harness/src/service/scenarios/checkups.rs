//! The scenarios about cuts between hosts, the number of voters, and the answers for operators.

use almadia_host::{Policy, Problem, State, StopCheck};

use super::placement::{
    begin_with_group, create_with_data, leader_and_followers, leader_of, restart, set_paused,
    use_group,
};
use super::unhealthy_hosts::{hang, hosts_of};
use crate::service::cluster::{FIRST, FOREVER, SECOND, name};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::world::World;

/// Nothing arrives from the first machine at the second one. With some seeds, the other direction fails too.
fn partition(world: &mut World<'_>, from: usize, to: usize) {
    world.cluster.network.partitioned_until[from][to] = FOREVER;
    if world.dice.chance(500) {
        world.cluster.network.partitioned_until[to][from] = FOREVER;
    }
}

fn can_stop(world: &mut World<'_>, at: usize, members: &[usize]) -> StopCheck {
    let names = members.iter().copied().map(name).collect();
    let check = world.complete_on(at, |it| async move { it.can_stop(names).await });
    check.expect("all members are known")
}

/// Returns those of the machines 1 to 3 that can be stopped.
fn stoppable(world: &mut World<'_>) -> Vec<usize> {
    (1..=3)
        .filter(|&at| can_stop(world, 0, &[at]).is_safe())
        .collect()
}

fn learners(world: &World<'_>, at: usize) -> Vec<usize> {
    let (status, all) = (world.status(at, FIRST), 0..world.cluster.machines.len());
    let is_learner = |at: &usize| status.learners.contains(&name(*at));
    all.filter(|it| is_learner(it) && !status.members.contains_key(&name(*it)))
        .collect()
}

fn lacks_voters(world: &World<'_>) -> bool {
    world.has_problem(0, |it| matches!(it, Problem::TooFewVoters { .. }))
}

pub(super) fn leaders_avoid_a_cut(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = world.wait_until_healthy();
    let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
    partition(world, leader, follower);
    world.pass(10 * SECOND);
    for group in [FIRST, group] {
        assert!(world.status(third, group).is_leader, "group {group}");
        [leader, follower]
            .into_iter()
            .for_each(|at| use_group(world, at, group));
    }
    assert!(
        !can_stop(world, third, &[third]).is_safe(),
        "the others reach each other"
    );
    assert!(can_stop(world, third, &[leader]).is_safe());
}

pub(super) fn an_idle_leader_at_a_cut_waits_for_its_successor(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = (0..3)
        .find(|&at| world.status(at, group).is_leader)
        .expect("the group works");
    let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
    // A voter would wake the group with its campaigns.
    world.operate(|operator, console| operator.begin_role(console, follower, true));
    world.wait_for_roles();
    world.complete_on(third, |it| async move { it.hand_over().await });
    world.cluster.network.partitioned_until[leader][follower] = FOREVER;
    world.cluster.network.partitioned_until[follower][leader] = FOREVER;
    world.pass(20 * SECOND);
    assert!(
        !world.status(third, group).is_leader,
        "a stopping host leads"
    );
    world.write(leader, group, 0);
    world.pass(SECOND / 2);
    restart(world, third);
    world.wait_until("the leader stays at the cut", 15 * SECOND, |it| {
        !it.status(leader, group).is_leader
    });
}

/// The only voter that the leader reaches needs a snapshot, which the leader cannot read.
fn stall_at_a_partition(world: &mut World<'_>, group: u64, [leader, behind, third]: [usize; 3]) {
    world.stop_for_long(behind);
    world.fill_log(leader, group);
    world.cluster.machines[leader].fail_reads(FOREVER);
    partition(world, leader, third);
    world.start(behind);
    world.write(leader, group, 0);
}

pub(super) fn a_stalled_leader_makes_room_for_a_voter_behind_a_cut(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    stall_at_a_partition(world, FIRST, [0, 1, 2].map(|it| (leader + it) % 3));
    world.wait_until("a stalled leader stays", 20 * SECOND, |it| {
        it.cluster.leader().is_some_and(|it| it != leader)
    });
}

pub(super) fn a_stalled_leader_of_a_placed_group_makes_room(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let replicas = leader_and_followers(world, id);
    stall_at_a_partition(world, id, replicas);
    world.wait_until("a stalled leader stays", 20 * SECOND, |it| {
        leader_of(it, id).is_some_and(|it| it != replicas[0])
    });
}

pub(super) fn a_move_ends_although_its_leader_cannot_reach_the_receiver(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, leaving, _] = leader_and_followers(world, id);
    partition(world, leader, 4);
    world.move_placed(0, id, leaving, 4);
    world.wait_for_calls("move");
    assert!(hosts_of(world, id).contains(&4), "the move was given up");
    [leader, 4]
        .into_iter()
        .for_each(|at| use_group(world, at, id));
    leader_and_followers(world, id);
}

pub(super) fn a_single_replica_is_drained_past_a_cut(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    set_paused(world, false);
    world.operator.placed.replicas = Some((1, 1));
    world.cluster.machines[0].fill_nearly(FOREVER);
    world.change_policy(0, id, Policy::replicas(1));
    world.wait_until("the group does not shrink", 60 * SECOND, |it| {
        hosts_of(it, id).len() == 1
    });
    set_paused(world, true);
    let from = hosts_of(world, id)[0];
    partition(world, from, from % 3 + 1);
    world.move_placed(0, id, from, from % 3 + 1);
    world.pass(SECOND / 2);
    set_paused(world, false);
    world.wait_for_calls("move");
    world.begin_change(None, Some(from));
    world.wait_for_roles();
    use_group(world, 0, id);
}

pub(super) fn a_host_can_stop_only_while_the_other_replicas_work(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, unhealthy, _] = leader_and_followers(world, id);
    world.pass(5 * SECOND);
    assert_eq!(stoppable(world), [1, 2, 3]);
    assert!(!can_stop(world, 1, &[0]).is_safe(), "it is the only voter");
    let both = can_stop(world, 0, &[1, 2]);
    let named = world.operator.placed.known[&id].name.clone();
    assert_eq!(both.groups[0].group_name, Some(named));
    assert_eq!(both.groups[0].remaining, [name(3)]);

    // The host answers, and its leader remembers that it has the whole log.
    hang(world, unhealthy, Hook::Open, id);
    restart(world, unhealthy);
    world.pass(2 * SECOND);
    assert_eq!(stoppable(world), [unhealthy], "a replica is not open");
    world.heal();
    assert_eq!(stoppable(world), [1, 2, 3]);

    let [_, unhealthy, _] = leader_and_followers(world, id);
    hang(world, unhealthy, Hook::Apply, id);
    use_group(world, 0, id);
    world.pass(7 * SECOND);
    assert_eq!(stoppable(world), [unhealthy], "a state machine hangs");
}

pub(super) fn a_host_with_a_dead_group_is_neither_ready_nor_verified(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let [good, bad] = [(); 2].map(|()| create_with_data(world));
    set_paused(world, true);
    let verify = |world: &mut World<'_>| {
        let found = world.complete_on(2, |it| async move { it.verify_all().await });
        found.expect("the replicas are compared")
    };
    let found = verify(world);
    let compared = Vec::from_iter(found.compared.iter().map(|it| it.group));
    assert!(
        found.is_confirmed() && compared.ends_with(&[good, bad]),
        "{found}"
    );

    world.cluster.machines[2].add_defect(Defect {
        group: Some(bad),
        ..Defect::new(Hook::Open, FailureMode::Fails, FOREVER)
    });
    restart(world, 2);
    world.call_on(2, "ready", |it| async move { it.ready_all().await });
    let (found, named) = (
        verify(world),
        world.operator.placed.known[&bad].name.clone(),
    );
    assert!(
        world.is_calling("ready"),
        "a host with a dead group is ready"
    );
    let unready = Vec::from_iter(found.unready.iter().map(|it| it.group));
    assert!(!found.is_confirmed() && unready == [bad], "{found}");
    let texts = [found.to_string(), world.status(2, FIRST).to_string()];
    let is_named =
        |it: &String| it.contains(&format!("group {named:?}")) && !it.contains(&bad.to_string());
    assert!(texts.iter().all(is_named), "{texts:?}");
    let locals = world.complete(2, |it| async move { it.local_replicas().await });
    let failed = locals
        .iter()
        .filter(|it| matches!(it.status().state, State::Failed(_)));
    assert!(failed.map(|it| it.group.id).eq([bad]));
}

pub(super) fn a_host_is_ready_only_when_its_groups_have_caught_up(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, at, _] = leader_and_followers(world, id);
    world.stop_for_long(at);
    (0..10).for_each(|_| use_group(world, 0, id));
    let count = world.view().progress(hosts_of(world, id)[0], id);
    world.cluster.machines[at].slow_until = FOREVER;
    world.start(at);
    let ready = |world: &mut World<'_>| {
        let result = world.complete_on(at, |it| async move { it.ready_all().await });
        result.expect("the host runs")
    };
    ready(world);
    assert!(world.view().progress(at, id) >= count, "a replica lags");
    world.cluster.machines[at].slow_until = 0;

    world.pass(10 * SECOND);
    ready(world);
    world.pass(SECOND / 10);
    let locals = world.complete(at, |it| async move { it.local_replicas().await });
    assert!(
        world.cluster.config.is_compared || locals[0].status().is_idle,
        "a group has woken"
    );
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

pub(super) fn an_isolated_host_calls_no_group_lost(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    create_with_data(world);
    world.cluster.network.isolate(2, FOREVER);
    world.pass(20 * SECOND);
    assert!(world.has_problem(2, |it| *it == Problem::Isolated));
    assert!(!world.has_problem(2, |it| matches!(it, Problem::MajorityLost { .. })));
    assert!(!world.has_problem(0, |it| *it == Problem::Isolated));
    assert!(!can_stop(world, 2, &[0]).is_safe());
}

pub(super) fn a_fault_of_the_program_is_reported_and_moves_nothing(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    set_paused(world, false);
    leader_and_followers(world, id);
    let created = world.totals().replicas_created;
    (0..5).for_each(|at| hang(world, at, Hook::Apply, id));
    world.write(0, id, 100);
    world.wait_until("the program is not blamed", 60 * SECOND, |world| {
        world.has_problem(0, |it| {
            matches!(
                it,
                Problem::MajorityLost {
                    have_all_failed: true,
                    ..
                }
            )
        })
    });
    world.pass(20 * SECOND);
    assert_eq!(world.totals().replicas_created, created);
}

pub(super) fn a_new_host_names_the_member_that_it_may_replace(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(2);
    world.operate(|_, console| console.put_into_service(3));
    world.wait_until("a new host gives no advice", 20 * SECOND, |world| {
        let state = world.cluster.handle(3, FIRST).map(|it| it.status().state);
        state.is_some_and(|it| it.to_string().contains("member replace c d"))
    });
    world.begin_change(Some(3), Some(2));
}

/// The caller would never hear the new leader, which would hand over because of the cut.
pub(super) fn a_transfer_across_a_cut_causes_no_series_of_elections(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (caller, chosen) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.network.partitioned_until[chosen][caller] = FOREVER;
    world.pass(5 * SECOND);
    let term = world.status(leader, FIRST).term;
    world.call_on(caller, "transfer", move |it| async move {
        it.transfer_leader(name(chosen)).await
    });
    world.pass(20 * SECOND);
    assert!(world.status(leader, FIRST).term <= term + 4);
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

/// The group has no replica on that host yet. Without it, the loss of the first host would leave two replicas for good.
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
