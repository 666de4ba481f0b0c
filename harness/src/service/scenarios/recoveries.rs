//! The scenarios about recoveries and backups. Each shows a rule that other safeguards hide in
//! random runs.

use std::collections::BTreeSet;

use almadia_host::{Policy, RecoveryPlan};

use super::damage::snapshot;
use super::placement::{
    begin_with_group, begin_with_small_logs, leader_and_followers, recover_placed, restart,
    set_paused, use_group,
};
use crate::service::checks::running_replicas;
use crate::service::cluster::Signal;
use crate::service::faults::Fault;
use crate::service::operator::{CATALOG, Operator};
use crate::service::record::Record;
use crate::service::units::{FIRST, FOREVER, MILLISECOND, SECOND, name};
use crate::service::world::{World, delay};

/// The term of the first recovery of a group.
pub(super) const RECOVERED_TERM: u64 = 1_000_000_000;

fn term_of(world: &World<'_>, at: usize, id: u64) -> u64 {
    let replicas = running_replicas(&world.cluster, Some(id));
    let own = replicas.iter().find(|it| it.0 == at);
    own.map_or(0, |it| it.1.hard_state.current_term.0)
}

/// Returns a group and its hosts. Only the last one still runs.
fn lose_two_replicas(world: &mut World<'_>) -> (u64, [usize; 3]) {
    let id = begin_with_group(world, 4);
    let hosts = leader_and_followers(world, id);
    world.pass(SECOND / 2);
    hosts[..2].iter().for_each(|&at| world.stop_for_long(at));
    world.pass(5 * SECOND);
    (id, hosts)
}

fn plan_recovery(world: &mut World<'_>, at: usize, lost: &[usize]) -> RecoveryPlan {
    let names = Vec::from_iter(lost.iter().copied().map(name));
    let plan = world.complete_on(at, |it| async move { it.plan_recovery(names).await });
    plan.unwrap_or_else(|error| panic!("no recovery is planned: {error}"))
}

/// The recovery may already have chosen another replica. An election with a lost one would then
/// give the group two leaders.
pub(super) fn a_held_replica_waits_for_its_recovery(world: &mut World<'_>) {
    let (id, [first, second, frozen]) = lose_two_replicas(world);
    let group = world.operator.placed.known[&id].name.clone();
    let host = world.cluster.handle(0, FIRST).expect("the host runs");
    let (placement, lost) = (host.placement(), [first, second].map(name));
    world.operator.placed.lost = lost.clone().into();
    world.check(|checks, view| checks.process(view, Record::RecoveringGroup(id)));
    world.cluster.call(0, ("complete", 0), async move {
        drop(placement.recover(&group, lost).await);
        Signal::Nothing
    });
    let limit = world.now() + 30 * SECOND;
    while term_of(world, frozen, id) < RECOVERED_TERM {
        assert!(world.step(limit), "the recovery does not begin");
    }
    world.stop_for_long(0);
    world.start(first);
    world.pass(4 * SECOND);
    let terms = [first, frozen].map(|at| term_of(world, at, id));
    assert_eq!(
        terms[1], RECOVERED_TERM,
        "a held replica has begun an election"
    );
    assert!(
        terms[0] < RECOVERED_TERM,
        "a lost replica has learned the new term"
    );
    world.stop_for_long(first);
    world.start(0);
    world.pass(3 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[first, second]), Ok(()));
    use_group(world, 0, id);
}

/// The chosen replica can fail too, before new ones have its data.
pub(super) fn a_recovery_keeps_the_other_copies(world: &mut World<'_>) {
    world.prepare_placement(5, 5, 5..=5);
    world.begin_placement(5);
    world.heal();
    let sort = world.cluster.config.first;
    world.operate(|_, console| Operator::create_placed(console, 0, sort, Policy::replicas(5)));
    world.wait_for_calls("create");
    let known = world.operator.placed.known.keys().next_back();
    let id = *known.expect("the group is created");
    use_group(world, 0, id);
    world.heal();
    let replicas = |world: &World<'_>| {
        let running = running_replicas(&world.cluster, Some(id));
        BTreeSet::from_iter(running.iter().map(|it| it.1.replica))
    };
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, 2..5);
    let remaining = replicas(world);
    world.operate(|operator, console| operator.recover(console, (2..5).collect(), false));
    world.heal();
    assert!(
        remaining.len() == 2 && remaining.is_subset(&replicas(world)),
        "a remaining copy is gone"
    );
}

/// Each backup is delayed at another step on the way to one leader. Meanwhile, a client writes to
/// two groups in turns.
pub(super) fn a_backup_with_a_late_host_shows_one_moment(world: &mut World<'_>) {
    (world.cluster.config.job_time, world.cluster.network.latency) = (MILLISECOND, 2 * MILLISECOND);
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    for delay in 0..30 {
        let mut partition_at = world.now() + 2 * delay * MILLISECOND;
        world.operate(|operator, console| operator.back_up_cluster(console, 0));
        let (mut turns, limit) = ([(0, FIRST), (leader, id)], world.now() + 60 * SECOND);
        while world.is_calling("back up cluster") {
            if !world.is_calling("write") {
                world.write(turns[0].0, turns[0].1, 0);
                turns.reverse();
            }
            if world.now() >= partition_at {
                world.cluster.network.partitioned_until[0][leader] = world.now() + 4 * MILLISECOND;
                partition_at = FOREVER;
            }
            assert!(world.step(limit), "a backup does not end");
        }
        world.pass(SECOND / 4);
    }
    assert_eq!(world.totals().cluster_backups, 30);
}

/// Two hosts cannot reach each other, and each one gives the other one up. With leases, both calls
/// pause, so they overlap.
pub(super) fn only_one_of_two_rival_recoveries_succeeds(world: &mut World<'_>) {
    world.cluster.config.has_leases = true;
    let id = begin_with_group(world, 4);
    let [lost, first, second] = leader_and_followers(world, id);
    world.pass(SECOND);
    world.stop_for_long(lost);
    let rivals = [(first, second), (second, first)];
    for (at, other) in rivals {
        world.cluster.network.partitioned_until[at][other] = FOREVER;
    }
    world.pass(6 * SECOND);
    world.check(|checks, view| checks.process(view, Record::RecoveringGroup(id)));
    let calls = rivals.map(|(at, other)| {
        let group = world.operator.placed.known[&id].name.clone();
        world.call_on(at, "complete", |it| async move {
            it.placement()
                .recover(&group, [lost, other].map(name))
                .await
        })
    });
    world.wait_for_calls("complete");
    let results = calls.map(|it| it.take());
    assert_eq!(results.iter().flatten().flatten().count(), 1, "{results:?}");
}

/// Two of the three first voters of the catalog apply its creation only after a recovery. They must
/// not elect their own leader.
pub(super) fn a_recovery_holds_the_late_voters_of_a_new_catalog(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    let replicas = world.operator.placed.replicas.take();
    world.wait_until_healthy();
    (1..3).for_each(|at| delay(world, at, FIRST, 10 * SECOND));
    world.operator.placed.replicas = replicas;
    world.wait_until("no catalog begins", 3 * SECOND, |world| {
        let mut hosts = world.cluster.running();
        hosts.any(|it| it.1.engine.logged_groups().contains(&CATALOG))
    });
    delay(world, 0, FIRST, 6 * SECOND);
    // No host applies the creation of this group. So the recovery drops it, and continues the first
    // group and the catalog.
    world.create_group();
    world.pass(SECOND / 2);
    world.operate(|operator, console| operator.recover(console, BTreeSet::new(), false));
    world.pass(8 * SECOND);
    assert!(
        world.status(0, FIRST).term > RECOVERED_TERM,
        "nothing is recovered"
    );
    world.stop_for_long(1);
    world.start(1);
    world.pass(SECOND / 10);
    let listed = world.cluster.handle(1, FIRST).expect("it runs").groups();
    assert!(!listed.contains(&CATALOG), "a user can open the catalog");
    // The late hosts open the catalog while its only voter is down.
    world.stop_for_long(0);
    world.pass(10 * SECOND);
    world.start(0);
}

/// The Raft node of the remaining host has added a member, but its state machine has not learned
/// the name yet.
pub(super) fn a_late_host_recovers_without_a_new_member(world: &mut World<'_>) {
    world.prepare_placement(3, 4, 3..=3);
    world.begin_placement(3);
    world.heal();
    // A late leader would not add the member in time.
    let late = (world.wait_until_healthy() + 1) % 3;
    delay(world, late, FIRST, 20 * SECOND);
    world.operate(|operator, console| operator.begin_change(console, Some(3), None));
    world.pass(5 * SECOND);
    let lost = Vec::from_iter((0..4).filter(|&at| at != late));
    lost.iter().for_each(|&at| world.stop_for_long(at));
    world.pass(3 * SECOND);
    let names = Vec::from_iter(lost.iter().copied().map(name));
    assert_eq!(plan_recovery(world, late, &lost).lost, names);
    lost.iter().for_each(|&at| world.start(at));
}

/// The log of the catalog on the remaining host begins after a received snapshot, but its state
/// machine still has an earlier state.
pub(super) fn a_recovery_reads_a_catalog_that_awaits_its_restore(world: &mut World<'_>) {
    let id = begin_with_small_logs(world);
    world.heal();
    world.cluster.network.isolate(1, FOREVER);
    world.pass(5 * SECOND);
    world.create_placed(0);
    world.wait_for_calls("create");
    let known = world.operator.placed.known.keys().next_back();
    let later = *known.filter(|&&it| it != id).expect("the group is created");
    let earlier = snapshot(world, 1, CATALOG);
    let mut snapshots = BTreeSet::new();
    while snapshots.len() < 3 {
        assert!(world.now() < 300 * SECOND, "the catalog has no snapshot");
        (0..16).for_each(|it| set_paused(world, it % 2 == 0));
        world.fill_log(0, id);
        snapshots.extend(snapshot(world, 0, CATALOG));
    }
    delay(world, 1, CATALOG, 20 * SECOND);
    world.cluster.network.isolate(1, 0);
    world.wait_until("no snapshot arrives", 10 * SECOND, |world| {
        snapshot(world, 1, CATALOG) != earlier
    });
    world.pass(SECOND);
    let lost = [0, 2];
    lost.into_iter().for_each(|at| world.stop_for_long(at));
    world.pass(3 * SECOND);
    let plan = plan_recovery(world, 1, &lost);
    let is_known = plan.groups.iter().any(|it| it.id == later);
    assert!(is_known, "the plan uses an outdated catalog: {plan:?}");
    assert_eq!(plan.lost, lost.map(name));
    lost.into_iter().for_each(|at| world.start(at));
}

/// The recovery continues with a host that knows nothing of the adoption.
pub(super) fn a_group_whose_adoption_is_lost_continues_on_all_hosts(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 2..=2);
    world.begin_placement(3);
    let id = world.second_group();
    use_group(world, 2, id);
    world.stop_for_long(2);
    world.pass(3 * SECOND);
    world.operate(|operator, console| operator.adopt(console, 0));
    // The call ends before it returns.
    let limit = world.now() + 20 * SECOND;
    while running_replicas(&world.cluster, Some(id)).is_empty() {
        assert!(world.step(limit), "the adoption does not begin");
    }
    restart(world, 0);
    world.pass(4 * SECOND);
    world.operate(|operator, console| operator.ask_for_report(console, 1));
    world.wait_for_calls("report");
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, 0..2);
    world.start(2);
    world.operate(|operator, console| operator.recover(console, [0, 1].into(), false));
    world.heal();
    use_group(world, 0, id);
}

pub(super) fn a_plan_names_the_hosts_that_came_back_empty(world: &mut World<'_>) {
    world.wait_until_healthy();
    (1..3).for_each(|at| world.cluster.wipe(at));
    world.pass(8 * SECOND);
    let reason = world.status(0, FIRST).no_leader.unwrap_or_default();
    assert!(
        reason.contains("yes [a]"),
        "an election shows ids: {reason}"
    );
    let plan = world.complete_on(0, |it| async move {
        it.plan_recovery(vec!["b".to_owned(), "c".to_owned()]).await
    });
    assert_eq!(plan.expect("the remaining host runs").lost, ["b", "c"]);
}
