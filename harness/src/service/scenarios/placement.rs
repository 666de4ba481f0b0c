//! The scenarios about placed groups, for the races that random faults would hide or seldom reach.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use almadia::NodeId;
use almadia_host::log::Files;
use almadia_host::{PlacementError, Policy, Problem, WriteError};

use super::steps::NEXT_COMMAND_PANICS;
use crate::service::checks::running_replicas;
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::Fault;
use crate::service::operator::Operator;
use crate::service::record::Record;
use crate::service::units::{FIRST, FOREVER, MILLISECOND, SECOND, name};
use crate::service::world::World;

/// Begins with a paused planner, and with one group on the machines 1 to 3. Only machine 0 votes in
/// the catalog.
pub(super) fn begin_with_group(world: &mut World<'_>, hosts: usize) -> u64 {
    world.prepare_placement(hosts, hosts, 3..=3);
    world.cluster.config.zones = 1;
    for at in (0..hosts).filter(|it| !(1..=3).contains(it)) {
        world.cluster.machines[at].fill_nearly(FOREVER);
    }
    world.begin_placement(1);
    set_paused(world, true);
    let id = create_with_data(world);
    world
        .cluster
        .machines
        .iter_mut()
        .for_each(|it| it.nearly_full_until = 0);
    world.wait_for_roles();
    while world.report(0).hosts.iter().any(|it| it.is_nearly_full) {
        world.pass(SECOND / 2);
    }
    id
}

pub(super) fn create_with_data(world: &mut World<'_>) -> u64 {
    create_with_replicas(world, 3)
}

pub(super) fn create_with_replicas(world: &mut World<'_>, replicas: usize) -> u64 {
    let (sort, policy) = (world.cluster.config.first, Policy::replicas(replicas));
    world.operate(|_, console| Operator::create_placed(console, 0, sort, policy));
    world.wait_for_calls("create");
    let id = *world
        .operator
        .placed
        .known
        .keys()
        .next_back()
        .expect("the group is created");
    use_group(world, 0, id);
    id
}

/// Returns a group with a replica on each of three hosts, whose logs have a low limit.
pub(super) fn begin_with_small_logs(world: &mut World<'_>) -> u64 {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    create_with_data(world)
}

pub(super) fn set_paused(world: &mut World<'_>, is_paused: bool) {
    world
        .complete(0, |it| async move {
            if is_paused {
                it.pause().await
            } else {
                it.resume().await
            }
        })
        .expect("the catalog works");
}

pub(super) fn use_group(world: &mut World<'_>, at: usize, id: u64) {
    let before = (world.totals().writes, world.totals().reads);
    world.write(at, id, 100);
    world.wait_for_calls("write");
    world.read(at, id);
    world.wait_for_calls("read");
    assert!(
        world.totals().writes > before.0 && world.totals().reads > before.1,
        "a call has failed"
    );
}

pub(super) fn move_now(world: &mut World<'_>, id: u64, from: usize, to: usize) {
    let moves = world.totals().manual_moves;
    world.move_placed(0, id, from, to);
    world.wait_for_calls("move");
    assert!(world.totals().manual_moves > moves, "a move has failed");
}

/// Returns the id of the child.
pub(super) fn split_now(world: &mut World<'_>, id: u64) -> u64 {
    world.split_placed(0, id);
    world.wait_for_calls("split");
    let last = world.operator.placed.known.keys().next_back().copied();
    last.filter(|&it| it != id).expect("a split has failed")
}

pub(super) fn leader_of(world: &World<'_>, id: u64) -> Option<usize> {
    running_replicas(&world.cluster, Some(id))
        .iter()
        .find(|it| it.1.is_leader)
        .map(|it| it.0)
}

/// Returns the machines of the first group of a scenario. The first one leads.
pub(super) fn leader_and_followers(world: &mut World<'_>, id: u64) -> [usize; 3] {
    while !world.report(0).is_at_rest {
        world.pass(SECOND / 4);
    }
    let mut all = [1, 2, 3];
    all.sort_by_key(|&it| Some(it) != leader_of(world, id));
    all
}

pub(super) fn restart(world: &mut World<'_>, at: usize) {
    world.cluster.crash(at);
    world.start(at);
}

pub(super) fn break_kinds(world: &mut World<'_>, at: usize) {
    for hook in [Hook::Open, Hook::Remove] {
        world.cluster.machines[at].add_defect(Defect::new(hook, FailureMode::Fails, FOREVER));
    }
}

pub(super) fn recover_placed(
    world: &mut World<'_>,
    at: usize,
    id: u64,
    lost: &[usize],
) -> Result<(), PlacementError> {
    let result = begin_recovery(world, at, id, lost);
    end_recovery(world, at, id, &result)
}

/// The place for the result of a running recovery.
pub(super) type RecoveryResult = Rc<Cell<Option<Result<(), PlacementError>>>>;

pub(super) fn begin_recovery(
    world: &mut World<'_>,
    at: usize,
    id: u64,
    lost: &[usize],
) -> RecoveryResult {
    let group = world.operator.placed.known[&id].name.clone();
    let lost: BTreeSet<String> = lost.iter().copied().map(name).collect();
    world.operator.placed.lost.clone_from(&lost);
    world.operator.placed.listed.clone_from(&lost);
    world.check(|checks, view| checks.process(view, Record::RecoveringGroup(id)));
    world.call_on(at, "complete", |it| async move {
        it.placement().recover(&group, lost).await
    })
}

/// Lets the time pass until the call from [`begin_recovery`] returns.
pub(super) fn end_recovery(
    world: &mut World<'_>,
    at: usize,
    id: u64,
    result: &Cell<Option<Result<(), PlacementError>>>,
) -> Result<(), PlacementError> {
    let result = world.wait_for_result(result);
    world
        .check(|checks, view| checks.process(view, Record::RecoveredGroup(at, id, result.clone())));
    world.cluster.totals.groups_recovered += u64::from(result.is_ok());
    result
}

/// The restarts apply all earlier records of the group again.
pub(super) fn a_host_returns_to_a_group(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    move_now(world, id, 1, 0);
    move_now(world, id, 2, 1);
    world.pass(SECOND / 2);
    for at in [1, 2] {
        restart(world, at);
        use_group(world, at, id);
    }
}

pub(super) fn groups_work_without_the_catalog(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let second = create_with_data(world);
    world.pass(SECOND / 2);
    world.stop_for_long(0);
    (1..5).for_each(|at| restart(world, at));
    for at in 1..5 {
        [id, second]
            .into_iter()
            .for_each(|it| use_group(world, at, it));
    }
    assert!(!world.report(4).is_current);
    assert_eq!(
        world
            .complete(4, |it| async move { it.names().await })
            .map(|it| it.len()),
        Ok(2)
    );
}

/// Both other hosts make their first call to one group after the other, so that one of these calls
/// begins in the tick in which they notice the loss.
pub(super) fn a_first_call_does_not_wait_for_a_lost_leader(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let mut groups = Vec::from_iter((0..30).map(|_| create_with_data(world)));
    // Idle routes end.
    world.pass(5 * SECOND);
    groups.retain(|&id| leader_of(world, id) == Some(2));
    assert!(groups.len() >= 8, "the leaders are not spread");
    world.stop_for_long(2);
    world.pass(750 * MILLISECOND);
    let writes = world.totals().writes + 2 * groups.len() as u64;
    for &id in &groups {
        (0..2).for_each(|at| world.write(at, id, 0));
        world.pass(50 * MILLISECOND);
    }
    world.wait_until("a group has no new leader", 15 * SECOND, |world| {
        groups.iter().all(|&id| leader_of(world, id).is_some())
    });
    world.wait_until("a call waits for the lost host", SECOND, |world| {
        world.totals().writes >= writes
    });
}

pub(super) fn old_replicas_stay_until_all_voters_know(world: &mut World<'_>) {
    // Otherwise the planner ends the move, whose new replica cannot be opened at first.
    world.cluster.config.repair_after = 10 * SECOND;
    let id = begin_with_group(world, 4);
    let [leader, old, ignorant] = leader_and_followers(world, id);
    break_kinds(world, 0);
    world.move_placed(0, id, old, 0);
    world.pass(2 * SECOND);
    let voters = |world: &World<'_>| {
        running_replicas(&world.cluster, Some(id))
            .into_iter()
            .find(|it| it.0 == leader)
            .map(|it| it.1.members.voters)
    };
    let before = voters(world);
    assert!(
        running_replicas(&world.cluster, Some(id))
            .iter()
            .all(|it| it.1.members.learners.len() == 1),
        "a replica that does not run has got a vote"
    );
    world.cluster.network.partitioned_until[leader][ignorant] = FOREVER;
    world.cluster.machines[0].broken_until = world.cluster.now;
    world.wait_until("the members do not change", 30 * SECOND, |world| {
        voters(world) != before
    });
    world.pass(2 * SECOND);
    world.stop_for_long(leader);
    use_group(world, ignorant, id);
}

/// The first repair cannot end without the second voter. The group must not give that one up,
/// because a host is spare.
pub(super) fn a_voter_that_is_lost_in_a_repair_is_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 7);
    world.change_policy(0, id, Policy::replicas(5));
    world.wait_for_calls("policy");
    set_paused(world, false);
    world.heal();
    world.stop_for_long(1);
    world.pass(SECOND + SECOND / 2);
    world.stop_for_long(2);
    world.wait_until("the group is not repaired", 60 * SECOND, |world| {
        let replicas = running_replicas(&world.cluster, Some(id));
        let is_voter = |id: &NodeId| replicas.iter().any(|(_, it)| it.replica == id.get());
        replicas
            .iter()
            .all(|(_, it)| it.members.voters.iter().filter(|id| is_voter(id)).count() == 5)
    });
    use_group(world, 0, id);
}

/// The plan would remove two healthy replicas.
pub(super) fn an_old_plan_is_refused(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    world.change_policy(0, id, Policy::replicas(1));
    world.wait_for_calls("policy");
    world.cluster.machines[0].hanging_jobs = world.cluster.counter..u64::MAX;
    set_paused(world, false);
    world.pass(SECOND / 2);
    world.change_policy(0, id, Policy::replicas(3));
    world.wait_for_calls("policy");
    // The next plan must not correct the old one.
    world.cluster.machines[0].hanging_jobs = world.cluster.counter..u64::MAX;
    world.pass(3 * SECOND);
}

pub(super) fn idle_followers_notice_a_failed_replica(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    world.pass(4 * SECOND);
    break_kinds(world, leader);
    restart(world, leader);
    world.wait_until(
        "an idle group stays without a leader",
        15 * SECOND,
        |world| leader_of(world, id).is_some(),
    );
    set_paused(world, false);
    world.wait_until("a broken replica is not replaced", 30 * SECOND, |world| {
        running_replicas(&world.cluster, Some(id)).len() == 3
    });
}

/// The state machine panics after the read was granted, but before it is answered.
pub(super) fn a_granted_read_outlasts_its_replica(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    let machine = &mut world.cluster.machines[leader];
    machine.add_defect(NEXT_COMMAND_PANICS);
    machine.slow_until = world.cluster.now + SECOND;
    world.write(0, id, 0);
    for _ in 0..10 {
        world.read(0, id);
        world.pass(MILLISECOND + world.cluster.network.latency / 2);
    }
    world.wait_for_calls("read");
}

/// The remaining replica has the last write, but may not know that it is committed. The lost hosts
/// come back afterwards.
pub(super) fn a_group_is_recovered(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, first, remaining] = leader_and_followers(world, id);
    assert!(matches!(
        recover_placed(world, 0, id, &[]),
        Err(PlacementError::Group(..))
    ));
    world.stop_for_long(first);
    let writes = world.totals().writes;
    world.write(leader, id, 0);
    while world.totals().writes == writes {
        world.step(FOREVER);
    }
    world.stop_for_long(leader);
    world.write(remaining, id, 0);
    world.pass(2 * SECOND);
    assert!(matches!(
        recover_placed(world, 0, id, &[first]),
        Err(PlacementError::Member(..))
    ));
    assert_eq!(recover_placed(world, 0, id, &[first, leader]), Ok(()));
    use_group(world, 0, id);
}

pub(super) fn a_cluster_is_recovered(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let id = create_with_data(world);
    world.heal();
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, 1..3);
    world.operate(|operator, console| operator.recover(console, [1, 2].into(), true));
    world.heal();
    // The manual of earlier releases asks for this call.
    assert_eq!(recover_placed(world, 0, id, &[]), Ok(()));
    use_group(world, 1, id);
}

pub(super) fn a_group_grows_and_shrinks_with_its_cluster(world: &mut World<'_>) {
    world.prepare_placement(1, 4, 1..=1);
    world.begin_placement(1);
    world.prepare_growth();
    let (sort, policy) = (world.cluster.config.first, Policy::up_to(3));
    world.operate(|_, console| Operator::create_placed(console, 0, sort, policy));
    world.wait_for_calls("create");
    let expect = |world: &mut World<'_>, replicas| {
        world.wait_until_healthy();
        let group = world.wait_for_repair().groups.remove(0);
        assert_eq!(group.replicas.len(), replicas, "{group:?}");
        use_group(world, 0, group.id);
    };
    expect(world, 1);
    for (at, replicas) in [(1, 2), (2, 3), (3, 3)] {
        world.begin_change(Some(at), None);
        expect(world, replicas);
    }
    world.begin_change(None, Some(3));
    expect(world, 3);
    world.stop_for_long(2);
    world.pass(60 * SECOND);
    assert_eq!(world.report(0).groups[0].missing, 1, "a lost host counts");
    world.wait_until_healthy();
    for at in [2, 1] {
        world.begin_change(None, Some(at));
        expect(world, at);
    }
}

pub(super) fn a_nearly_full_host_receives_nothing(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=3);
    world.cluster.machines[3].fill_nearly(FOREVER);
    world.begin_placement(3);
    // `enable` does not wait for a host that is silent for the moment. The one that stops must have
    // reported its kinds.
    while world
        .report(0)
        .hosts
        .iter()
        .filter(|it| !it.zone.is_empty())
        .count()
        < 4
    {
        world.pass(SECOND / 4);
    }
    (0..3).for_each(|_| world.create_placed(3));
    world.wait_for_calls("create");
    world.stop_for_long(1);
    world.pass(7 * SECOND);
    assert!(
        world.operator.placed.known.len() == 3
            && running_replicas(&world.cluster, None)
                .iter()
                .all(|it| it.0 != 3),
        "a nearly full host has a replica"
    );
}

/// The jobs of the old replica end only when the catalog has given the host a new one.
pub(super) fn late_jobs_miss_the_next_incarnation(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(32 << 10);
    let id = begin_with_group(world, 4);
    let [_, other, late] = leader_and_followers(world, id);
    world.cluster.machines[late].hanging_jobs = world.cluster.counter..u64::MAX;
    (0..9).for_each(|_| world.write(0, id, 4 << 10));
    world.wait_for_calls("write");
    world.pass(SECOND);
    world.cluster.machines[late].hanging_jobs.end = world.cluster.counter;
    move_now(world, id, late, 0);
    world.move_placed(0, id, other, late);
    world.pass(3 * SECOND);
}

pub(super) fn the_operator_chooses_the_leader(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, first, second] = leader_and_followers(world, id);
    for to in [first, 0, second] {
        let group = world.operator.placed.known[&id].name.clone();
        let result = world.complete(
            0,
            |it| async move { it.request_leader(&group, &name(to)).await },
        );
        assert_eq!(result.is_ok(), to != 0, "{result:?}");
        use_group(world, to, id);
        world.wait_until("the chosen replica does not lead", 30 * SECOND, |world| {
            to == 0 || leader_of(world, id) == Some(to)
        });
    }
}

/// Moves a replica from machine 1 to machine 0. The group is split off from another one, so this
/// needs a snapshot.
fn move_by_snapshot(world: &mut World<'_>) -> u64 {
    let parent = begin_with_group(world, 4);
    let id = split_now(world, parent);
    move_now(world, id, 1, 0);
    id
}

fn wait_for_removal_of_snapshots(world: &mut World<'_>, id: u64, at: usize) {
    let has_none = |world: &World<'_>| {
        Files::names(&world.cluster.machines[at].disk).is_ok_and(|names| {
            names
                .iter()
                .all(|it| !it.starts_with(&format!("{id:016x}-")))
        })
    };
    world.wait_until("the snapshot of a move stays", 90 * SECOND, |world| {
        !world.has_disk() || has_none(world)
    });
}

pub(super) fn a_move_leaves_no_second_copy(world: &mut World<'_>) {
    let id = move_by_snapshot(world);
    (0..4).for_each(|at| wait_for_removal_of_snapshots(world, id, at));
    restart(world, 0);
    move_now(world, id, 2, 1);
    use_group(world, 0, id);
}

/// The state machine is ahead of the stored commit index, and no leader changes the hard state.
pub(super) fn the_log_is_cut_right_after_a_restart(world: &mut World<'_>) {
    let id = move_by_snapshot(world);
    (0..20).for_each(|_| world.write(0, id, 0));
    world.wait_for_calls("write");
    world.pass(SECOND / 2);
    (1..4).for_each(|at| world.stop_for_long(at));
    restart(world, 0);
    world.pass(12 * SECOND);
    restart(world, 0);
    world.wait_until("a replica does not start again", 30 * SECOND, |world| {
        !running_replicas(&world.cluster, Some(id)).is_empty()
    });
}

pub(super) fn impossible_requests_change_nothing(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let id = create_with_data(world);
    let host = world
        .cluster
        .handle(0, FIRST)
        .expect("the host runs")
        .clone();
    let removed = world.complete(0, |_| async move { host.remove_member(name(2)).await });
    assert_eq!(removed, Err(WriteError::TooFewHosts));
    let group = world.operator.placed.known[&id].name.clone();
    let changed = world.complete(1, |it| async move {
        it.set_policy(&group, Policy::replicas(4)).await
    });
    assert!(
        matches!(changed, Err(PlacementError::Replicas { .. })),
        "{changed:?}"
    );
    use_group(world, 2, id);
}

pub(super) fn a_member_is_removed_only_when_it_is_drained(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    world.begin_change(None, Some(1));
    // The planner is paused.
    world.pass(8 * SECOND);
    assert!(
        world.status(0, FIRST).learners.contains(&name(1)),
        "a host is removed although a group needs it"
    );
    use_group(world, 0, id);
}

/// Each removal is possible alone. Their host crashes before it learns that both are in the log.
pub(super) fn a_removal_without_a_caller_is_taken_back(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    for at in [1, 2] {
        world.call_on(
            3,
            "remove",
            |it| async move { it.remove_member(name(at)).await },
        );
    }
    world.pass(1);
    world.cluster.machines[3].paused_until = world.now() + 2 * SECOND;
    let staying = |world: &World<'_>| world.status(0, FIRST).wanted_members;
    world.wait_until("the removals do not begin", 2 * SECOND, |it| {
        staying(it).len() == 2
    });
    restart(world, 3);
    world.wait_until("no removal is taken back", 30 * SECOND, |it| {
        staying(it).len() > 2
    });
    assert_eq!(staying(world), [0, 2, 3].map(name).into());
    world.begin_change(None, Some(1));
    use_group(world, 0, id);
}

/// Twelve groups stand for a catalog that is examined only every 13 election timeouts.
pub(super) fn many_groups_do_not_delay_the_news_of_missing_replicas(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.cluster.config.limits.groups_for_period = 1;
    world.begin_placement(3);
    (0..12).for_each(|_| world.create_placed(0));
    world.wait_for_calls("create");
    let is_reported = |world: &World<'_>| {
        world.has_problem(0, |it| matches!(it, Problem::ReplicasMissing { .. }))
    };
    for at in [1, 2] {
        world.stop_for_long(at);
        world.wait_until("missing replicas are not reported", 3 * SECOND, |it| {
            is_reported(it)
        });
        world.start(at);
        world.wait_until("replicas stay missing", 30 * SECOND, |it| !is_reported(it));
    }
}

pub(super) fn a_lost_host_is_replaced(world: &mut World<'_>) {
    world.prepare_placement(9, 9, 3..=3);
    world.begin_placement(5);
    let ids = [(); 3].map(|()| create_with_data(world));
    world.wait_for_roles();
    let (lost, created) = (1 + world.dice.position(8), world.totals().replicas_created);
    world.cluster.shut_down(lost, FOREVER);
    world.pass(2 * SECOND);
    assert_eq!(
        world.totals().replicas_created,
        created,
        "a host is repaired before `repair_after`"
    );
    world.wait_for_repair();
    ids.into_iter().for_each(|it| use_group(world, 0, it));
    world.begin_change(None, Some(lost));
    world.cluster.retire(lost);
}
