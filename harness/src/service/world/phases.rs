//! The load and the faults that the stages of a random run share.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use super::World;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::Fault;
use crate::service::task::Task;
use crate::service::units::{MILLISECOND, SECOND, Time, name};

fn call_something(world: &mut World<'_>) {
    let pause = world.dice.below(100 * MILLISECOND);
    world.pass(pause);
    world.use_clients(|clients, operator, console| clients.call_something(operator, console));
}

/// Lets the clients call for this time.
pub(super) fn load(world: &mut World<'_>, duration: Time) {
    let end = world.now() + duration;
    while world.now() < end {
        call_something(world);
    }
}

pub(super) fn all_groups(world: &World<'_>) -> Vec<u64> {
    world
        .operator
        .placed
        .known
        .keys()
        .copied()
        .chain(world.operator.group_ids())
        .collect()
}

pub(super) fn run_fault_phase(world: &mut World<'_>, duration: Time) {
    let end = world.now() + duration;
    (
        world.operator.reacts_slowly,
        world.operator.opens_groups_late,
        world.cluster.is_in_fault_phase,
    ) = (true, true, true);
    world.operator.placed.report_period = Some(SECOND);
    world.cluster.crashes_in_jobs = world.faults.is_enabled(Fault::CrashInJob);
    if world.cluster.crashes_in_jobs {
        world.faults.record_active(Fault::CrashInJob, end);
    }
    if world.plan.has_finite_resources {
        limit_resources(world);
    }
    // Few faults let the operator complete changes, and many faults overlap.
    let fault_chance = [30, 70, 170][world.dice.position(3)];
    while world.now() < end {
        call_something(world);
        if world.dice.chance(fault_chance) {
            let groups = all_groups(world);
            world.faults.break_something(&mut world.cluster, &groups);
            world.count_pairs();
        }
        let least = world.plan.replicas.map_or(3, |it| it.0);
        let is_outvoted = world.operator.voters() > 2
            && least > 2
            && world.whole_since.is_some()
            && !world.operator.is_busy()
            && !world.cluster.is_calling("restore");
        world.faults.disturb_clocks(&mut world.cluster, is_outvoted);
        give_tasks(world);
        if world.cluster.config.has_weights && world.plan.is_placed() {
            disturb_balance(world);
        }
        if world.whole_since.is_some() && world.dice.chance(100) {
            lose_something(world);
        }
    }
}

/// Lets the usual calls fill the links, the disks or the state machines, until the faults end.
fn limit_resources(world: &mut World<'_>) {
    let (cluster, dice) = (&mut world.cluster, &mut world.dice);
    cluster.network.bandwidth = Some(32 << 10 << dice.below(4));
    cluster.network.extra_latency = [0, 0, 25, 130][dice.position(4)] * MILLISECOND;
    for machine in &cluster.machines {
        let speed = &machine.injector.speed;
        for (time, millis) in [
            (&speed.command_time, 20),
            (&speed.sync_time, 40),
            (&speed.kibibyte_time, 4),
        ] {
            time.store(dice.below(2) * dice.below(millis * MILLISECOND), Relaxed);
        }
    }
}

/// Turns balancing on or off, or keeps a disk nearly full until its host has measured it.
fn disturb_balance(world: &mut World<'_>) {
    if world.operator.has_task(Task::Pause) && world.dice.chance(10) {
        world.operate(|operator, console| operator.switch_balancing(console));
    }
    let fault = Fault::NearlyFullDisk;
    if world.faults.is_enabled(fault) && world.dice.chance(8) {
        if let Some(hit) = world.faults.aim(&world.cluster, fault, &[]) {
            let until = world.now() + 2 * SECOND;
            world.faults.inflict(&mut world.cluster, hit, until);
        }
    }
}

/// Returns whether all groups keep their majority and their data if any one directory is lost now.
pub(super) fn can_bear_loss(world: &World<'_>) -> bool {
    let view = world.view();
    world.whole_since.is_some()
        && world.operator.voters() > 2
        && view.is_whole()
        && view.has_copies()
        && world.checks.replicas.can_bear_loss(view)
}

/// Returns whether no directory is about to be emptied, and no fault is permanent.
pub(super) fn is_stable(world: &World<'_>) -> bool {
    world.operator.procedure().is_none()
        && world.faults.permanent().is_empty()
        && world.cluster.machines.iter().all(|it| !it.is_damaged)
}

/// Lets a machine apply nothing of a group for some time.
pub(crate) fn delay(world: &mut World<'_>, at: usize, group: u64, duration: Time) {
    let until = world.now() + duration;
    world.cluster.note(format_args!(
        "{} is late in group {group} for {duration} µs",
        name(at)
    ));
    world
        .faults
        .record_active(Fault::Code(Hook::Apply, FailureMode::Hangs), until);
    world.cluster.machines[at].add_defect(Defect {
        group: Some(group),
        ..Defect::new(Hook::Apply, FailureMode::Hangs, until)
    });
}

/// Chooses at least half of the voters, and some learners, without which the operator can recover
/// the cluster.
pub(super) fn draw_majority(world: &mut World<'_>) -> Option<BTreeSet<usize>> {
    let (operator, dice) = (&world.operator, &mut world.dice);
    let mut draw = || {
        let lost: BTreeSet<usize> = operator
            .members
            .iter()
            .copied()
            .filter(|_| dice.chance(600))
            .collect();
        let lost_voters = lost.difference(&operator.learners).count();
        (2 * lost_voters >= operator.voters() && operator.may_recover(&lost)).then_some(lost)
    };
    (0..50).find_map(|_| draw())
}

fn give_tasks(world: &mut World<'_>) {
    for (task, chance) in Task::ALL {
        // The hosts of a new cluster have no groups to work on yet.
        if !world.operator.has_task(task)
            || !world.dice.chance(chance)
            || world.operator.procedure() == Some("restore cluster")
        {
            continue;
        }
        let is_whole = || world.whole_since.is_some() && world.view().is_whole();
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the other tasks are always safe"
        )]
        match task {
            Task::CreateGroup if world.operator.groups.len() < 2 && is_whole() => {
                world.operate(|operator, console| operator.create_group(console, true))
            }
            Task::ChangeMembers | Task::ChangeRole | Task::RemoveTwo if is_whole() => {
                change_members(world, task)
            }
            Task::ChangeMembers | Task::ChangeRole | Task::RemoveTwo => {}
            Task::ReplaceDirectories if !can_bear_loss(world) => {}
            // A copy begins with a single replica. A recovery needs the hosts that a fault keeps
            // from working.
            Task::Copy | Task::RecoverWithoutNeed if !is_stable(world) => {}
            _ => world.operate(|operator, console| operator.begin(console, task)),
        }
    }
}

fn change_members(world: &mut World<'_>, task: Task) {
    // Often a member is removed because it is lost.
    let is_lost = world.faults.is_enabled(Fault::LostDirectory)
        && world.dice.chance(300)
        && can_bear_loss(world);
    world.operate(|operator, console| operator.begin(console, task));
    let [change] = world.operator.changes[..] else {
        return world.faults.drop_old_copy();
    };
    world.faults.drop_old_copy();
    world.clients.forget_keys();
    if let Some(at) = change.remove.filter(|_| is_lost) {
        world
            .faults
            .record_active(Fault::LostDirectory, world.now() + 2 * SECOND);
        world.cluster.retire(at);
    }
}

fn lose_something(world: &mut World<'_>) {
    let is_settled = world
        .whole_since
        .is_some_and(|since| world.now() - since > SECOND / 2);
    let Some((at, loss)) = world
        .any_member()
        .zip(world.faults.any_loss())
        .filter(|_| is_settled && can_bear_loss(world))
    else {
        return;
    };
    world.whole_since = None;
    if loss == Fault::DamagedLog {
        let crashes_in_jobs = std::mem::take(&mut world.cluster.crashes_in_jobs);
        world.cluster.shut_down(at, world.now() + 4 * SECOND);
        let limit = world.now() + 3 * SECOND;
        while world.cluster.machines[at].running.is_some() && world.step(limit) {}
        world.cluster.crashes_in_jobs = crashes_in_jobs;
        let machine = &mut world.cluster.machines[at];
        if machine.running.is_some() {
            return;
        }
        machine.starts_at = Some(world.cluster.now);
    }
    world.faults.lose(&mut world.cluster, loss, at);
    world.count_pairs();
    world.settle();
}

/// Causes one loss after the other, each with other faults. In a fault phase, the cluster is seldom
/// whole for long enough.
pub(super) fn lose_in_turn(world: &mut World<'_>) {
    for _ in 0..if world.plan.is_placed() { 1 } else { 3 } {
        world.pass(SECOND);
        if !can_bear_loss(world) {
            // A host can have noticed an earlier loss only now.
            if !world.view().is_whole() {
                world.heal();
            }
            break;
        }
        if world.faults.is_enabled(Fault::OldCopy) && world.dice.chance(200) {
            world.heal();
            super::copies::start_any_copy(world);
            world.heal();
        }
        if world.faults.is_enabled(Fault::OldCopy) && world.dice.chance(200) {
            // The next loss puts the copy back.
            world.faults.drop_old_copy();
            world
                .any_member()
                .inspect(|&at| world.faults.lose(&mut world.cluster, Fault::OldCopy, at));
            world.heal();
            world.pass(SECOND);
        }
        if world.operator.has_task(Task::ReplaceDirectories)
            && world
                .dice
                .chance(if world.plan.is_placed() { 400 } else { 100 })
            && can_bear_loss(world)
        {
            world.operate(|operator, console| operator.begin(console, Task::ReplaceDirectories));
        }
        lose_something(world);
        run_fault_phase(world, SECOND);
        world.heal();
    }
}
