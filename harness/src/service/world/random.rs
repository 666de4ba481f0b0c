//! The stages of a random run.
//!
//! 1. The cluster forms, often without faults, and gets its learners and its first groups.
//! 2. In the fault phase, clients call, faults come and go, and the operator works on its tasks.
//! 3. The operator completes an upgrade or goes back. The faults end, and everything has to heal.
//! 4. In some runs, machines then get up to three permanent faults, around which the cluster has to
//!    work. Hosts can also learn late of an adoption or a deletion.
//! 5. Most runs end with a disaster: hosts or data are lost. The operator follows the manual, and
//!    everything has to heal again.
//! 6. The other runs can end with hosts that only seem to work: they have a wrong MTU, or return
//!    after the recovery of their groups.
//! 7. The readiness of each member is compared with the results of its calls.
//! 8. The hosts have to forget the problems of their connections.
//!
//! This module uses the truth about the cluster to decide what happens next. It lets a loss or a
//! risky task begin only while the cluster can bear it, so that each run can heal.

use std::sync::atomic::Ordering::Relaxed;

use super::{
    World, disasters, late_hosts, network_paths, permanent_faults, readiness, returning_hosts,
};
use crate::service::checks;
use crate::service::cluster::{MILLISECOND, SECOND, Time};
use crate::service::code::Upgrade;
use crate::service::faults::Fault;
use crate::service::operator::{Rollout, Task};

pub(crate) fn run(world: &mut World<'_>) {
    run_stages(world);
    world.wait_for_end("a problem stays after its fault", |it| {
        checks::remembered_problem(it.view())
    });
}

fn run_stages(world: &mut World<'_>) {
    world.cluster.note(format_args!("{}", world.plan));
    world.clients.is_varied = true;
    world.clients.has_timeouts = world.plan.has_timeouts;
    begin(world);
    if world.whole_since.is_some() {
        world.end_excuses();
    }
    if world.plan.has_restore {
        run_fault_phase(world, SECOND);
        complete_rollout(world);
        world.heal();
        return disasters::restore_under_faults(world);
    }
    run_fault_phase(
        world,
        if world.operator.rollout.is_undecided() {
            4
        } else {
            6
        } * SECOND,
    );
    complete_rollout(world);
    world.heal();
    if world.cluster.config.is_compared {
        verify(world);
    }
    match world.plan.permanent.clone()[..] {
        [] => {}
        [fault] => disasters::suffer_permanent_fault(world, fault),
        ref faults => permanent_faults::suffer_permanent_faults(world, faults),
    }
    if world.plan.ends_with_permanent {
        return;
    }
    if world.plan.has_late_hosts {
        late_hosts::cause_one(world);
    }
    if disasters::cause_one(world) {
        return;
    }
    if world
        .dice
        .chance(if world.plan.is_placed() { 400 } else { 850 })
    {
        lose_in_turn(world);
    }
    if world.plan.has_broken_path {
        network_paths::break_path(world);
    }
    if world.plan.has_returning_hosts {
        match world.plan.has_late_hosts {
            true => returning_hosts::heal_after_recovery(world),
            false => returning_hosts::return_after_recovery(world),
        }
    }
    readiness::probe(world);
}

fn begin(world: &mut World<'_>) {
    let plan = &world.plan;
    let learners = plan.voters.min(plan.config.listed)..plan.config.listed;
    if let Some((least, _)) = plan.replicas {
        world.operator.placed.to_create = (1 + world.dice.position(3)).max(3 / least);
    }
    if !plan.is_placed()
        && learners.is_empty()
        && !world.operator.rollout.is_undecided()
        && world.dice.chance(300)
    {
        return;
    }
    // The cluster forms without faults, and gets some data. Losses and changes of the members are
    // then possible at once.
    let groups = world.dice.below(if world.plan.is_placed() { 2 } else { 3 });
    (0..groups)
        .for_each(|_| world.operate(|operator, console| operator.create_group(console, false)));
    if !learners.is_empty() {
        world.wait_until("the cluster does not form", 30 * SECOND, |it| {
            it.cluster.leader().is_some()
        });
        learners.for_each(|at| {
            world.operate(|operator, console| operator.begin_role(console, at, true))
        });
    }
    load(world, SECOND);
    world.wait_until(
        "the cluster does not get its learners and its placed groups",
        60 * SECOND,
        |it| {
            it.operator.changes.is_empty()
                && it.operator.placed.to_create == 0
                && !it.is_calling("create")
        },
    );
    load(world, SECOND / 2);
}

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

/// Returns whether no directory is about to be emptied, and no fault is permanent.
pub(super) fn is_stable(world: &World<'_>) -> bool {
    world.operator.procedure().is_none()
        && world.faults.permanent().is_empty()
        && world.cluster.machines.iter().all(|it| !it.is_damaged)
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
fn lose_in_turn(world: &mut World<'_>) {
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

/// Lets all hosts go back, or lets the mixed cluster heal, where the software allows this. Then
/// upgrades all hosts.
fn complete_rollout(world: &mut World<'_>) {
    let config = &world.cluster.config;
    let needs_new = world.plan.is_placed() && config.without_kinds.is_some();
    if let Rollout::Trial(old_host, may_go_back) = world.operator.rollout {
        if config.upgrade != Upgrade::Undeclared && !needs_new {
            if may_go_back && world.dice.chance(400) {
                world.operator.rollout = Rollout::Back(old_host);
                run_fault_phase(world, SECOND);
            }
            world.heal();
            if world.faults.is_enabled(Fault::LostMajority)
                && world.operator.rollout.goal().is_none()
                && world.dice.chance(150)
            {
                // The disaster comes in the middle of the upgrade.
                world.operator.rollout = Rollout::Forward;
                disasters::lose_majority(world);
            }
        }
    } else if !needs_new {
        return;
    }
    world.operator.rollout = Rollout::Forward;
    let limit = world.now() + 6 * SECOND;
    while world.now() < limit
        && world
            .operator
            .members
            .iter()
            .any(|&at| !world.cluster.machines[at].is_new)
    {
        run_fault_phase(world, SECOND / 2);
    }
    run_fault_phase(world, 2 * SECOND);
}

/// Ends the first part of a run with a comparison that has to include all members.
fn verify(world: &mut World<'_>) {
    let groups = world.operator.group_ids();
    let (Some(at), group) = (
        world.any_member(),
        groups[world.dice.position(groups.len())],
    ) else {
        return;
    };
    for attempt in 0..4 {
        // A replica that has just restored a snapshot can miss a comparison. The group also heals
        // while two followers have yet to replace a dead connection.
        world.pass(if attempt == 3 { 5 * SECOND } else { 0 });
        if world
            .try_to_verify(at, group)
            .is_some_and(|it| it.is_confirmed())
        {
            return;
        }
    }
    panic!(
        "`verify` does not compare all members{}",
        checks::describe(world.view())
    );
}
