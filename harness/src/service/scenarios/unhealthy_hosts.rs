//! The scenarios about hosts that still answer, but cannot do their work.

use almadia_host::{Policy, Problem};

use super::placement::{
    begin_with_group, begin_with_small_logs, create_with_data, leader_and_followers, leader_of,
    restart, set_paused, use_group,
};
use crate::service::checks::{describe, running_replicas};
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::{Fault, Hit};
use crate::service::operator::Operator;
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::World;

pub(super) fn hosts_of(world: &World<'_>, id: u64) -> Vec<usize> {
    let replicas = running_replicas(&world.cluster, Some(id));
    replicas.into_iter().map(|it| it.0).collect()
}

pub(super) fn hang(world: &mut World<'_>, at: usize, hook: Hook, group: u64) {
    world.cluster.machines[at].add_defect(Defect {
        group: Some(group),
        ..Defect::new(hook, FailureMode::Hangs, FOREVER)
    });
}

pub(super) fn leads_catalog(world: &World<'_>, at: usize) -> bool {
    let host = world.cluster.machines[at].running.as_ref();
    let catalog = host.and_then(|it| it.engine.describe_catalog());
    catalog.is_some_and(|it| it.contains("role: Leader"))
}

fn lacks_replicas(world: &World<'_>) -> bool {
    world.has_problem(0, |it| {
        matches!(it, Problem::ReplicasMissing { count: 1, .. })
    })
}

/// The planner is paused at first, so the report and the status have to show the gap.
pub(super) fn a_replica_without_progress_is_missing_and_then_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let code = [Hook::Apply, Hook::Open].map(|it| Fault::Code(it, FailureMode::Hangs));
    for fault in [Fault::HangingDisk, Fault::FailingDisk]
        .into_iter()
        .chain(code)
    {
        set_paused(world, true);
        let at = hosts_of(world, id).into_iter().max().expect("it runs");
        let (other, group) = (at, matches!(fault, Fault::Code(..)).then_some(id));
        let hit = Hit {
            fault,
            at,
            other,
            group,
        };
        world.faults.break_for_good(&mut world.cluster, hit);
        if fault == Fault::Code(Hook::Open, FailureMode::Hangs) {
            restart(world, at);
        }
        (0..12).for_each(|_| use_group(world, 0, id));
        world.pass(8 * SECOND);
        assert_eq!(world.report(0).groups[0].missing, 1, "{fault}");
        world.wait_until("the status hides a gap", 60 * SECOND, lacks_replicas);
        set_paused(world, false);
        world.wait_until("a sick replica stays", 60 * SECOND, |it| {
            !lacks_replicas(it)
        });
        assert!(
            !world.report(0).groups[0].replicas.contains(&name(at)),
            "{fault}"
        );
        world.heal();
    }
}

/// The group has no write that would show the problem. Its leader could never carry out a repair,
/// because its catalog stays behind.
pub(super) fn an_idle_leader_leaves_a_hanging_disk(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    world.pass(5 * SECOND);
    let at = leader_of(world, id).expect("the group has a leader");
    let hit = Hit {
        fault: Fault::HangingDisk,
        at,
        other: at,
        group: None,
    };
    world.faults.break_for_good(&mut world.cluster, hit);
    world.wait_until("the leader stays on a hanging disk", 15 * SECOND, |it| {
        leader_of(it, id).is_some_and(|leader| leader != at)
    });
    world.heal();
}

/// Disks and state machines are as slow as the manual allows, at random places and often without a
/// break. The simulated database is left out, because it also fails now and then.
pub(super) fn slow_disks_and_state_machines_cause_no_repair(world: &mut World<'_>) {
    world.cluster.config.repair_after = SECOND;
    // The simulator also charges this time for jobs that find nothing to do. A row of them would
    // exceed the limit for one operation.
    world.cluster.config.job_time = SECOND / 1000;
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES).filter(|_| world.dice.chance(500));
    world.prepare_placement(4, 4, 3..=3);
    world.begin_placement(3);
    let groups = [(); 4].map(|()| create_with_data(world));
    world.heal();
    let (created, end) = (world.totals().replicas_created, world.now() + 25 * SECOND);
    let hooks = [
        Hook::Apply,
        Hook::Answer,
        Hook::Snapshot,
        Hook::Restore,
        Hook::Flush,
    ];
    let check = |world: &World<'_>| {
        assert!(
            world.totals().replicas_created == created,
            "a slow replica was replaced{}",
            describe(world.view())
        );
    };
    let (chance, mut code_until) = ([30, 200, 1000][world.dice.position(3)], [0; 4]);
    while world.now() < end {
        for (at, until) in code_until.iter_mut().enumerate() {
            let (now, dice) = (world.now(), &mut world.dice);
            let machine = &mut world.cluster.machines[at];
            if machine.hangs_until + SECOND / 10 < now && dice.chance(chance) {
                machine.hangs_until = now + dice.below(SECOND);
            }
            // The simulator notices the end of a defect up to half a second later.
            if *until + SECOND * 3 / 5 < now && dice.chance(chance) {
                *until = now + dice.below(5 * SECOND);
                if dice.chance(300) {
                    // The last slow call must end before the next one hangs. Otherwise it would
                    // exceed the limit.
                    (machine.slow_until, *until) = (*until, *until + SECOND);
                } else {
                    machine.add_defect(Defect::new(
                        hooks[dice.position(5)],
                        FailureMode::Hangs,
                        *until,
                    ));
                }
            }
        }
        let (at, group) = (world.dice.position(4), groups[world.dice.position(4)]);
        world.write(at, group, 1 << 10);
        world.read(at, group);
        world.pass(SECOND / 10);
        check(world);
    }
    world.heal();
    check(world);
}

pub(super) fn an_opening_that_hangs_spares_other_groups(world: &mut World<'_>) {
    world.cluster.config.limits.openings = 2;
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let [first, second, third, good] = [(); 4].map(|()| create_with_data(world));
    for id in [first, second, third] {
        hang(world, 2, Hook::Open, id);
    }
    restart(world, 2);
    world.wait_until("a group does not open", 25 * SECOND, |world| {
        hosts_of(world, good).contains(&2)
    });
    let is_first =
        |it: &Problem| matches!(it, Problem::MachineHanging { group, .. } if *group == first);
    world.wait_until("no problem names the group", 10 * SECOND, |it| {
        it.has_problem(2, is_first)
    });
}

/// The planner sends the group back to the host on which its old replica never ends.
pub(super) fn a_removal_that_hangs_spares_other_groups(world: &mut World<'_>) {
    let bad = begin_with_group(world, 5);
    let good = create_with_data(world);
    let at = hosts_of(world, bad)
        .into_iter()
        .find(|it| hosts_of(world, good).contains(it));
    let at = at.expect("two groups share one of five hosts");
    hang(world, at, Hook::Remove, bad);
    for id in [bad, good] {
        let to = (0..5).find(|it| !hosts_of(world, id).contains(it));
        world.move_placed(0, id, at, to.expect("a host is spare"));
        world.wait_for_calls("move");
    }
    world.pass(3 * SECOND);
    for id in [good, bad] {
        world.move_placed(0, id, hosts_of(world, id)[0], at);
        set_paused(world, id == good);
        world.wait_for_calls("move");
    }
    assert!(hosts_of(world, good).contains(&at), "a removal has waited");
}

pub(super) fn reports_do_not_wait_for_a_state_machine(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    hang(world, leader, Hook::Apply, id);
    for _ in 0..20 {
        assert_eq!(world.report(0).groups[0].leader, Some(name(leader)));
    }
    let running = world.cluster.machines[leader].running.as_ref();
    assert!(
        running.is_some_and(|it| it.job_count() < 5),
        "each report takes a thread"
    );
}

pub(super) fn a_caller_reaches_the_leader_through_another_host(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, ..] = leader_and_followers(world, id);
    world.cluster.network.separate(4, leader, FOREVER);
    use_group(world, 4, id);
}

pub(super) fn a_group_is_created_while_one_of_three_hosts_is_lost(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    world.heal();
    world.stop_for_long(2);
    world.pass(15 * SECOND);
    create_with_data(world);
    world.wait_until("the status hides a gap", 5 * SECOND, lacks_replicas);
}

pub(super) fn a_group_is_deleted_while_all_disks_are_full(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let id = create_with_data(world);
    world
        .cluster
        .machines
        .iter_mut()
        .for_each(|it| it.fill_disk(FOREVER));
    let is_full = |it: &Problem| *it == Problem::DiskFull;
    while (0..3).filter(|&at| world.has_problem(at, is_full)).count() < 2 {
        assert!(world.now() < 600 * SECOND, "the disks do not fill");
        world.write(0, id, 1 << 10);
        world.pass(SECOND / 10);
    }
    delete_now(world, id);
}

fn delete_now(world: &mut World<'_>, id: u64) {
    world.operate(|operator, console| {
        let group = operator.placed.known[&id].name.clone();
        operator.delete_placed(console, 0, id, group);
    });
    world.wait_for_calls("delete");
    assert_eq!(world.totals().groups_deleted, 1);
}

/// The disks fill when the logs have reached their limit, so these cannot shrink.
pub(super) fn a_group_is_deleted_while_all_logs_are_full(world: &mut World<'_>) {
    let id = begin_with_small_logs(world);
    world.heal();
    for machine in &mut world.cluster.machines {
        machine.add_defect(Defect::new(Hook::Snapshot, FailureMode::Fails, FOREVER));
    }
    (0..100).for_each(|_| world.write(0, id, 1 << 10));
    let limit = world.now() + 10 * SECOND;
    while world.cluster.machines.iter().any(|it| it.full_until == 0) && world.step(limit) {
        let machines = world.cluster.machines.iter_mut();
        machines
            .filter(|it| it.full_until == 0 && it.log_bytes() >= SMALL_LOG_BYTES * 3 / 2)
            .for_each(|it| it.fill_disk(FOREVER));
    }
    world.pass(3 * SECOND);
    delete_now(world, id);
}

pub(super) fn the_catalog_leaves_a_full_disk(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let id = create_with_data(world);
    world.heal();
    let leader = (0..3)
        .find(|&at| leads_catalog(world, at))
        .expect("it has one");
    world.cluster.machines[leader].fill_disk(FOREVER);
    while !world.has_problem(leader, |it| *it == Problem::DiskFull) {
        assert!(world.now() < 600 * SECOND, "the disk does not fill");
        world.write((leader + 1) % 3, id, 1 << 10);
        world.pass(SECOND / 10);
    }
    world.wait_until("the catalog keeps its leader", 5 * SECOND, |it| {
        !leads_catalog(it, leader)
    });
}

/// The catalog lists two working voters, but the group has already given one of the two votes to
/// the lost host.
pub(super) fn a_majority_that_is_lost_in_a_move_is_reported(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    world.operator.placed.replicas = Some((2, 3));
    world.change_policy(0, id, Policy::replicas(2));
    set_paused(world, false);
    world.wait_for_repair();
    set_paused(world, true);
    let old = hosts_of(world, id);
    let new = (1..4).find(|it| !old.contains(it)).expect("one is spare");
    let leader = running_replicas(&world.cluster, Some(id))
        .into_iter()
        .find(|it| it.1.is_leader);
    let stays = leader.expect("the group is at rest").0;
    world.move_placed(0, id, old[usize::from(old[0] == stays)], new);
    let limit = world.now() + 30 * SECOND;
    while running_replicas(&world.cluster, Some(id))
        .iter()
        .all(|it| it.1.members.voters_outgoing.is_empty())
    {
        assert!(world.step(limit), "a move does not begin");
    }
    world.stop_for_long(new);
    world.wait_until("no problem names the group", 30 * SECOND, |it| {
        it.has_problem(stays, |it| matches!(it, Problem::MajorityLost { .. }))
    });
    assert!(
        world.report(0).groups[0].missing > 0,
        "the report hides a gap"
    );
}

/// The groups need three of the four hosts.
pub(super) fn only_one_of_two_removals_succeeds(world: &mut World<'_>) {
    world.prepare_placement(4, 4, 3..=3);
    world.begin_placement(3);
    (0..4).for_each(|_| _ = create_with_data(world));
    world.heal();
    [2, 3]
        .into_iter()
        .for_each(|at| world.begin_change(None, Some(at)));
    world.wait_for_roles();
    assert_eq!(world.status(0, FIRST).wanted_members.len(), 3);
}

pub(super) fn a_host_that_keeps_restarting_is_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    set_paused(world, false);
    for restarts in [2, 20] {
        assert!(!hosts_of(world, id).contains(&0), "a repair is too early");
        for _ in 0..restarts {
            restart(world, 3);
            world.pass(SECOND * 3 / 4);
        }
        world.pass(10 * SECOND);
    }
    assert!(hosts_of(world, id).contains(&0), "the replica stays");
}

pub(super) fn a_query_that_hangs_goes_to_another_replica(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    hang(world, leader, Hook::Answer, id);
    let reads = world.totals().reads;
    world.read(0, id);
    world.wait_until("a query stays with its replica", 15 * SECOND, |world| {
        world.totals().reads > reads
    });
}

/// The unhealthy host needs more snapshots than a host sends at once.
pub(super) fn transfers_to_a_hanging_disk_delay_no_other_host(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    world.prepare_placement(3, 4, 3..=3);
    world.begin_placement(3);
    let groups = [(); 12].map(|()| create_with_data(world));
    world.cluster.machines[2].hangs_until = FOREVER;
    groups.into_iter().for_each(|it| world.fill_log(0, it));
    world.cluster.network.reset_all(2);
    world.pass(5 * SECOND);
    world.operator.broken = Some(2);
    world.begin_change(Some(3), Some(2));
    world.wait_for_roles();
    world.operator.broken = None;
}

/// The replica works until its host needs the room in the log. Then only a snapshot from its leader
/// would help.
pub(super) fn a_replica_that_cannot_save_catches_up_or_is_replaced(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    let id = begin_with_group(world, 4);
    let failure_mode = [FailureMode::Panics, FailureMode::Fails][world.dice.position(2)];
    for hook in [Hook::Snapshot, Hook::Flush] {
        world.cluster.machines[3].add_defect(Defect {
            group: Some(id),
            ..Defect::new(hook, failure_mode, FOREVER)
        });
    }
    set_paused(world, false);
    for _ in 0..10 + world.dice.below(30) {
        world.write(0, id, 4 << 10);
        world.wait_for_calls("write");
    }
    world.wait_until("a replica stays behind", 60 * SECOND, |it| {
        hosts_of(it, id).contains(&0)
            || it.view().progress(3, id) == it.view().progress(1, id).max(it.view().progress(2, id))
    });
}

/// The first leader campaigns at each start, before the others notice its absence.
pub(super) fn a_host_that_keeps_restarting_stops_leading(world: &mut World<'_>) {
    let first = world.wait_until_healthy();
    let terms = [30, 10].map(|restarts| {
        for _ in 0..restarts {
            restart(world, first);
            world.pass(SECOND / 2);
        }
        world.status((first + 1) % 3, FIRST).term
    });
    assert_eq!(terms[0], terms[1], "each start causes an election");
}

pub(super) fn a_host_still_reports_a_hanging_replica_that_was_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [.., unhealthy] = leader_and_followers(world, id);
    hang(world, unhealthy, Hook::Apply, id);
    use_group(world, 0, id);
    set_paused(world, false);
    world.wait_until("a sick replica stays", 60 * SECOND, |it| {
        !hosts_of(it, id).contains(&unhealthy)
    });
    world.pass(2 * SECOND);
    let hangs = |it: &Problem| matches!(it, Problem::MachineHanging { group, .. } if *group == id);
    assert!(
        world.has_problem(unhealthy, hangs),
        "a host hides a call that hangs"
    );
}

pub(super) fn verify_does_not_wait_for_a_hanging_replica(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let [unhealthy, other] = [1, 2].map(|it| (leader + it) % 3);
    hang(world, unhealthy, Hook::Apply, FIRST);
    world.write(leader, FIRST, 0);
    world.wait_for_calls("write");
    let result = world.verify_now(leader, FIRST);
    assert_eq!(
        (result.same, result.unknown),
        (vec![name(other)], vec![name(unhealthy)])
    );
}

/// The unhealthy host never learns of the new one, and so sends it no keepalives. It still answers
/// the groups that the new one leads.
pub(super) fn a_new_host_notices_one_that_was_already_sick(world: &mut World<'_>) {
    world.prepare_placement(3, 4, 3..=3);
    world.begin_placement(3);
    create_with_data(world);
    world.heal();
    world.cluster.machines[2].hangs_until = FOREVER;
    world.operator.broken = Some(2);
    world.begin_change(Some(3), None);
    world.wait_for_roles();
    let lead = world.complete_on(3, |it| async move { it.transfer_leader(name(3)).await });
    assert_eq!(lead, Ok(()));
    world.pass(5 * SECOND);
    let hosts = world.report(3).hosts;
    let unhealthy = hosts
        .iter()
        .find(|it| it.name == name(2))
        .expect("it is a member");
    assert!(
        !unhealthy.is_reachable || unhealthy.is_sick,
        "{unhealthy:?}"
    );
    world.operator.broken = None;
}

pub(super) fn the_log_of_a_hanging_disk_does_not_grow_with_restarts_of_others(
    world: &mut World<'_>,
) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    world.prepare_placement(5, 5, 3..=3);
    world.begin_placement(5);
    world.heal();
    world.cluster.machines[2].hangs_until = FOREVER;
    for _ in 0..150 {
        restart(world, 4);
        world.pass(SECOND / 4);
    }
}

/// Such a host learns of no change of the members, so it could not carry one out in the catalog.
pub(super) fn the_catalog_leaves_a_host_whose_first_group_takes_no_entries(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    world.heal();
    let leader = (0..3)
        .find(|&at| leads_catalog(world, at))
        .expect("it has one");
    for hook in [Hook::Snapshot, Hook::Flush] {
        world.cluster.machines[leader].add_defect(Defect {
            group: Some(FIRST),
            ..Defect::new(hook, FailureMode::Fails, FOREVER)
        });
    }
    let other = (leader + 1) % 3;
    // Further writes would let a snapshot of the leader end the refusals.
    while world.view().progress(leader, FIRST) == world.view().progress(other, FIRST) {
        assert!(world.now() < 90 * SECOND, "the host takes all entries");
        world.write(other, FIRST, 1 << 10);
        world.wait_for_calls("write");
        world.pass(SECOND / 5);
    }
    world.wait_until("the catalog keeps its leader", 15 * SECOND, |it| {
        !leads_catalog(it, leader)
    });
}

pub(super) fn verify_does_not_wait_for_a_hanging_snapshot(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let [unhealthy, other] = [1, 2].map(|it| (leader + it) % 3);
    hang(world, unhealthy, Hook::Snapshot, FIRST);
    let result = world.verify_now(leader, FIRST);
    assert_eq!(
        (result.same, result.unknown),
        (vec![name(other)], vec![name(unhealthy)])
    );
    assert_eq!(world.verify_now(unhealthy, FIRST).unknown.len(), 2);
}

/// The writes of the first group fill the connection, and never get their results.
pub(super) fn unanswered_writes_do_not_displace_those_of_other_groups(world: &mut World<'_>) {
    world.prepare_placement(2, 2, 1..=1);
    world.cluster.config.limits.queued_bytes = 8 << 10;
    world.cluster.machines[0].fill_nearly(FOREVER);
    world.begin_placement(1);
    let [first, second] = [(); 2].map(|()| {
        let sort = world.cluster.config.first;
        world.operate(|_, console| Operator::create_placed(console, 0, sort, Policy::replicas(1)));
        world.wait_for_calls("create");
        *world
            .operator
            .placed
            .known
            .keys()
            .next_back()
            .expect("it is created")
    });
    use_group(world, 0, first);
    use_group(world, 0, second);
    hang(world, 1, Hook::Apply, first);
    let writes = world.totals().writes;
    (0..3).for_each(|_| world.write(0, first, 4 << 10));
    (0..2).for_each(|_| world.write(0, second, 100));
    world.wait_until("a write waits for another group", 10 * SECOND, |it| {
        it.totals().writes == writes + 2
    });
}
