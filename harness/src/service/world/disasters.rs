//! The last parts of a random run: a permanent fault, and the loss of hosts or data. Each begins
//! with a cluster that has healed.

use almadia_host::Problem;

use super::World;
use super::phases::{all_groups, can_bear_loss, draw_majority, is_stable, load, run_fault_phase};
use crate::service::checks::{self, running_replicas};
use crate::service::cluster::{EQUAL_TIMERS, Machine};
use crate::service::code::{Observed, ProgramBug, Sort};
use crate::service::faults::{Fault, Hit};
use crate::service::operator::{Operator, Rollout};
use crate::service::task::Task;
use crate::service::units::{FIRST, SECOND, Time, name};

/// Draws a disaster, or none. Returns whether one has happened.
pub(super) fn cause_one(world: &mut World<'_>) -> bool {
    if world.plan.has_recovery {
        return lose_majority(world);
    }
    let disasters = [
        (Fault::LostMajority, 9),
        (Fault::LostCluster, 4),
        (Fault::LostReplicas, 6),
        (
            Fault::Divergence,
            if world.plan.sorts[0] == Sort::Service {
                6
            } else {
                2
            },
        ),
        (Fault::StuckTimer, 2),
    ];
    let enabled = disasters
        .into_iter()
        .filter(|it| world.faults.is_enabled(it.0));
    let shares: Vec<Fault> = enabled
        .flat_map(|(fault, weight)| [fault].repeat(weight))
        .collect();
    match shares.get(world.dice.position(shares.len() + 7)) {
        Some(Fault::LostMajority) => lose_majority(world),
        Some(Fault::LostCluster) => lose_cluster(world),
        Some(Fault::LostReplicas) => lose_replicas(world),
        Some(Fault::Divergence) => diverge(world),
        Some(Fault::StuckTimer) => world.plan.sorts[0] == Sort::Service && stick_timers(world),
        Some(_) | None => false,
    }
}

/// Breaks one machine for good. The cluster first has to work around this without help. Then the
/// operator replaces or repairs the host.
pub(super) fn suffer_permanent_fault(world: &mut World<'_>, fault: Fault) {
    let groups = all_groups(world);
    let hit = world.faults.aim(&world.cluster, fault, &groups);
    // Otherwise, the first group and the catalog would lose their majority.
    let is_bearable =
        |it: &Hit| world.operator.voters() > 2 || world.operator.learners.contains(&it.at);
    let Some(hit) = hit
        .filter(is_bearable)
        .filter(|_| world.view().has_copies())
    else {
        return;
    };
    let may_replace = world.checks.replicas.can_bear_loss(world.view());
    begin_moves(world, 100);
    load(world, SECOND / 5);
    world.faults.break_for_good(&mut world.cluster, hit);
    run_fault_phase(world, 2 * SECOND);
    world.faults.end_passing(&mut world.cluster);
    world.end_operator_delays();
    let others: Vec<usize> = world
        .operator
        .members
        .iter()
        .copied()
        .filter(|&it| it != hit.at)
        .collect();
    for padding in [4 << 10, 0] {
        for group in all_groups(world) {
            let at = others[world.dice.position(others.len())];
            (0..3).for_each(|_| world.write(at, group, padding));
            world.read(at, group);
        }
        world.pass(2 * SECOND);
        world.wait_for_end("the cluster does not work around a permanent fault", |it| {
            checks::shortfall(it.view(), &it.checks.replicas, &[hit])
        });
    }
    let spare = world
        .cluster
        .machines
        .iter()
        .position(|it| it.starts_at.is_none());
    let is_of_host = hit.group.is_none() && fault != Fault::PartialPartition;
    if may_replace
        && is_of_host
        && spare.is_some()
        && world.operator.has_task(Task::ChangeMembers)
        && world.dice.chance(500)
    {
        world.operator.broken = Some(hit.at);
        world.operate(|operator, console| operator.begin_change(console, spare, Some(hit.at)));
        world.wait_until("a broken host cannot be replaced", 120 * SECOND, |it| {
            it.operator.changes.is_empty()
        });
        world.operator.broken = None;
    }
    world.heal();
}

/// Begins some moves and splits. `chance` is that of each of ten attempts, in thousandths.
fn begin_moves(world: &mut World<'_>, chance: u64) {
    for _ in 0..10 {
        let task = [Task::Move, Task::Split, Task::SetPolicy][world.dice.position(3)];
        if world.operator.has_task(task) && world.dice.chance(chance) {
            world.operate(|operator, console| operator.begin(console, task));
        }
    }
}

/// Lets the logs of the hosts differ, because one of them hears nothing for a moment.
fn let_logs_differ(world: &mut World<'_>, behind: usize, writer: usize) {
    let until = world.now() + SECOND / 2;
    world
        .cluster
        .network
        .partitioned_until
        .iter_mut()
        .for_each(|it| it[behind] = until);
    for _ in 0..10 {
        let groups = all_groups(world);
        let (group, pause) = (
            groups[world.dice.position(groups.len())],
            world.dice.below(SECOND / 20),
        );
        world.write(writer, group, 100);
        world.pass(pause);
    }
}

/// Lets the operator complete its procedure, at first during a fault phase.
fn survive(world: &mut World<'_>) {
    if world.dice.chance(500) {
        run_fault_phase(world, 2 * SECOND);
        world.faults.end_all(&mut world.cluster);
    }
    follow_procedure(world);
    run_fault_phase(world, 2 * SECOND);
    world.heal();
    world.operator.placed.lost.clear();
}

/// Lets the clients call while the operator follows its procedure.
pub(super) fn follow_procedure(world: &mut World<'_>) {
    let limit = world.now() + 30 * SECOND;
    while world.operator.procedure().is_some() && world.now() < limit {
        load(world, SECOND / 4);
    }
}

/// Loses a majority under load.
pub(super) fn lose_majority(world: &mut World<'_>) -> bool {
    let outdated = (world.plan.has_late_hosts && is_stable(world) && world.whole_since.is_some())
        .then(|| super::late_hosts::outdate_last_copy(world))
        .flatten();
    let Some(lost) = outdated
        .or_else(|| draw_majority(world))
        .filter(|_| is_stable(world))
    else {
        return false;
    };
    let remaining: Vec<usize> = world.operator.members.difference(&lost).copied().collect();
    let behind = remaining[world.dice.position(remaining.len())];
    begin_moves(world, 200);
    let_logs_differ(world, behind, *lost.first().expect("a voter is lost"));
    world.faults.lose_machines(
        &mut world.cluster,
        Fault::LostMajority,
        lost.iter().copied(),
    );
    world.cluster.network.reset_all(behind);
    if remaining.len() > 1
        && world.faults.is_enabled(Fault::DamagedSnapshot)
        && world.dice.chance(250)
    {
        let at = remaining[world.dice.position(remaining.len())];
        world.faults.damage_placed(&mut world.cluster, at);
    }
    let is_offline = world.dice.chance(250);
    world.operate(|operator, console| operator.recover(console, lost, is_offline));
    survive(world);
    true
}

/// Loses all hosts. The operator starts a new cluster with the last backups.
pub(crate) fn begin_restore(world: &mut World<'_>) -> bool {
    let has_whole = world.operator.cluster_backup.is_some();
    if !has_whole && !world.operator.backups.contains_key(&FIRST) {
        return false;
    }
    let all = 0..world.cluster.machines.len();
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostCluster, all);
    world.operator.changes.clear();
    world.operate(if has_whole {
        Operator::restore_cluster
    } else {
        Operator::restore
    });
    true
}

/// Completes an upgrade, and makes a backup of the cluster unless there is one.
fn back_up(world: &mut World<'_>) {
    world.operator.rollout = Rollout::Forward;
    let limit = world.now() + 120 * SECOND;
    while world.operator.cluster_backup.is_none() {
        assert!(
            world.now() < limit,
            "no backup succeeds{}",
            checks::describe(world.view())
        );
        world.operate(|operator, console| operator.begin(console, Task::BackUpCluster));
        world.wait_for_calls("back up cluster");
        world.pass(SECOND / 4);
    }
}

/// The rest of a short run whose faults meet a restore.
pub(super) fn restore_under_faults(world: &mut World<'_>) {
    back_up(world);
    begin_restore(world);
    let delay = world.dice.below(SECOND);
    world.pass(delay);
    run_fault_phase(world, 3 * SECOND);
    world.faults.end_all(&mut world.cluster);
    wait_for_restore(world);
    load(world, SECOND / 2);
    world.heal();
}

fn wait_for_restore(world: &mut World<'_>) {
    world.wait_until("the backups are not restored", 60 * SECOND, |it| {
        it.operator.procedure().is_none()
    });
}

fn lose_cluster(world: &mut World<'_>) -> bool {
    let has_whole = world.operator.cluster_backup.is_some();
    if !begin_restore(world) {
        return false;
    }
    if has_whole && world.dice.chance(500) {
        world.pass(SECOND / 2);
        run_fault_phase(world, 2 * SECOND);
        world.faults.end_all(&mut world.cluster);
    }
    wait_for_restore(world);
    survive(world);
    true
}

/// Loses the directories of at least half of the replicas of a placed group, but not of the first
/// group.
fn lose_replicas(world: &mut World<'_>) -> bool {
    let known: Vec<u64> = world.operator.placed.known.keys().copied().collect();
    let Some(&group) = known
        .get(world.dice.position(known.len()))
        .filter(|_| world.operator.has_task(Task::RecoverGroup))
    else {
        return false;
    };
    let mut hosts: Vec<usize> = running_replicas(&world.cluster, Some(group))
        .iter()
        .map(|it| it.0)
        .collect();
    hosts.sort_by_cached_key(|it| (!world.operator.learners.contains(it), world.dice.below(100)));
    let (lost, remaining) = hosts.split_at(hosts.len().div_ceil(2));
    let lost_voters = lost
        .iter()
        .filter(|it| !world.operator.learners.contains(it))
        .count();
    if lost.is_empty()
        || 2 * lost_voters >= world.operator.voters()
        || !is_stable(world)
        || !world.view().has_copies()
    {
        return false;
    }
    if let Some(&behind) = remaining.first() {
        let_logs_differ(world, behind, lost[0]);
        world.cluster.network.reset_all(behind);
    }
    lose_directories(world, lost);
    survive(world);
    true
}

/// The hosts come back with empty directories after some time, and the operator takes their
/// replicas for lost.
pub(super) fn lose_directories(world: &mut World<'_>, lost: &[usize]) {
    for &at in lost {
        world
            .faults
            .lose(&mut world.cluster, Fault::LostReplicas, at);
        world.cluster.machines[at].starts_at = Some(world.now() + world.dice.below(8 * SECOND));
        world.operator.placed.lost.insert(name(at));
    }
    world.clients.forget_keys();
}

/// Gives one host a program with other results in the first group. The host has to report this, and
/// the operator follows the remedy.
fn diverge(world: &mut World<'_>) -> bool {
    world.pass(SECOND);
    let is_compared = world.cluster.config.is_compared;
    let Some(at) = world
        .any_member()
        .filter(|_| is_compared && can_bear_loss(world))
    else {
        return false;
    };
    inject_program_bug(world, at);
    wait_for_correction(world);
    run_fault_phase(world, SECOND);
    world.heal();
    true
}

pub(super) fn inject_program_bug(world: &mut World<'_>, at: usize) {
    world.cluster.note(format_args!(
        "the program on {} has other results",
        name(at)
    ));
    world
        .faults
        .record_active(Fault::Divergence, world.now() + 10 * SECOND);
    (
        world.checks.hosts.diverged,
        world.operator.corrects_programs,
    ) = (Some(FIRST), true);
    let machine = &mut world.cluster.machines[at];
    (*machine.injector.program_bug(), machine.is_damaged) =
        ((ProgramBug::Reply, Some(FIRST)), true);
}

/// Writes until the operator has corrected the wrong program.
pub(super) fn wait_for_correction(world: &mut World<'_>) {
    let limit = world.now() + 20 * SECOND;
    let is_wrong = |it: &Machine| {
        it.starts_at.is_some() && it.injector.program_bug_in(FIRST) == ProgramBug::Reply
    };
    while let Some(at) = world.cluster.machines.iter().position(is_wrong) {
        assert!(
            world.now() < limit,
            "a diverged replica does not report it{}",
            checks::describe(world.view())
        );
        // Without a majority that has compared the same entries, a replica that differs from its
        // leader only refuses its callers. Further entries must then come from another host.
        let is_late = world.now() + 10 * SECOND > limit;
        let caller = world.cluster.leader().filter(|_| is_late);
        world.write(caller.unwrap_or(at), FIRST, 0);
        world.pass(SECOND / 4);
    }
}

/// Gives all hosts a program whose timers stay due. Each host has to report this, and calls have to
/// continue. Nothing can heal afterwards.
pub(crate) fn stick_timers(world: &mut World<'_>) -> bool {
    let members = world.operator.members.clone();
    let Some(&at) = members.first() else {
        return false;
    };
    // The program must change at the same position on all hosts.
    let is_far = |world: &World<'_>, at| {
        let schedule = world
            .cluster
            .handle(at, FIRST)
            .and_then(|it| it.read_stale(Observed::schedule).ok());
        schedule
            .and_then(|it| it.timer)
            .is_some_and(|it| it.0 > world.cluster.true_time() + 10_000)
    };
    while !members.iter().all(|&at| is_far(world, at)) || world.is_calling("write") {
        world.write(at, FIRST, 0);
        world.pass(SECOND / 3);
    }
    world.cluster.note("the timers of the first group stay due");
    world.faults.record_active(Fault::StuckTimer, Time::MAX);
    world.cluster.machines.iter().for_each(|it| {
        *it.injector.program_bug() = (ProgramBug::StuckTimer(0, u64::MAX), Some(FIRST))
    });
    let (count, since) = (world.view().progress(at, FIRST).unwrap_or(0), world.now());
    world.cluster.jump(60 * SECOND);
    world.wait_until(
        "a timer that stays due is not reported",
        15 * SECOND,
        |world| {
            let commands = world.view().progress(at, FIRST).unwrap_or(0) - count;
            // A leader first takes it for many timers with the same time.
            assert!(
                commands <= 2 * EQUAL_TIMERS + (world.now() - since) * 21 / SECOND,
                "a timer floods the log"
            );
            let mut statuses = members
                .iter()
                .filter_map(|&at| Some(world.cluster.handle(at, FIRST)?.status()));
            statuses.all(|it| {
                it.problems
                    .iter()
                    .any(|it| matches!(it, Problem::Timer { .. }))
            })
        },
    );
    world.cluster.totals.stuck_timers += 1;
    members.iter().for_each(|&at| world.write(at, FIRST, 0));
    world.wait_until("a timer keeps calls waiting", SECOND, |it| {
        !it.is_calling("write")
    });
    true
}
