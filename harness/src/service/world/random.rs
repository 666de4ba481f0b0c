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

use super::phases::{load, lose_in_turn, run_fault_phase};
use super::{
    World, disasters, late_hosts, network_paths, permanent_faults, readiness, returning_hosts,
};
use crate::service::checks;
use crate::service::code::Upgrade;
use crate::service::faults::Fault;
use crate::service::operator::Rollout;
use crate::service::units::SECOND;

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
