//! Collisions: short runs in which one chosen fault begins in the middle of one chosen operation.
//!
//! A fault phase seldom hits a short procedure, and destroys data only while the operator has no
//! other work. Collisions cover these pairs. The cluster has to heal afterwards, unless the fault
//! has destroyed data while the operator was still repairing an earlier disaster. All other checks
//! apply also then.

use std::sync::atomic::Ordering::Relaxed;

use super::World;
use super::disasters::{self, follow_procedure};
use super::phases::{all_groups, load};
use crate::service::checks::running_replicas;
use crate::service::code::ProgramBug;
use crate::service::faults::{Fault, put_back};
use crate::service::operator::{Operator, Rollout};
use crate::service::pairs::Aim;
use crate::service::task::Task;
use crate::service::units::{FIRST, MILLISECOND, SECOND, name};
use crate::storage::SimDisk;

/// A machine with the number and a copy of its directory.
type OldCopy = (usize, u64, SimDisk);

pub(crate) fn collide(world: &mut World<'_>, aim: Aim) {
    let Aim {
        fault, operation, ..
    } = aim;
    world.cluster.note(format_args!(
        "{fault} during \"{operation}\": {}",
        world.plan
    ));
    prepare(world, aim);
    let mut old_copy = (fault == Fault::OldCopy).then(|| copy_directory(world));
    if reach(world, operation) {
        let longest = [10 * MILLISECOND, 100 * MILLISECOND, SECOND][world.dice.position(3)];
        let end = world.now() + world.dice.below(longest);
        while aim.is_delayed && world.is_under_way(operation) && world.step(end) {}
        // A restored cluster gets the files and the replicas that a fault needs only after some
        // time.
        while !strike(world, fault, &mut old_copy)
            && world.is_under_way(operation)
            && world.now() < end + 20 * SECOND
        {
            world.pass(10 * MILLISECOND);
        }
        world.settle();
    }
    load(world, 2 * SECOND);
    if is_second_disaster(aim) {
        return load(world, 4 * SECOND);
    }
    if fault == Fault::Divergence {
        disasters::wait_for_correction(world);
    }
    world.faults.end_all(&mut world.cluster);
    if world.operator.rollout.is_undecided() && fault == Fault::LostReplicas {
        world.operator.rollout = Rollout::Forward;
    }
    follow_procedure(world);
    world.heal();
}

/// Returns whether the fault can destroy the only copy with which a recovery or a restore
/// continues.
fn is_second_disaster(aim: Aim) -> bool {
    let repairs = [
        "recover group",
        "recover cluster",
        "restore group",
        "restore cluster",
    ];
    aim.fault.is_loss() && repairs.contains(&aim.operation)
}

/// Forms a cluster with groups of each home, and with the backups that the run needs.
fn prepare(
    world: &mut World<'_>,
    Aim {
        fault, operation, ..
    }: Aim,
) {
    world.clients.is_varied = true;
    // Placed groups do not outlive that restore.
    world.operator.placed.to_create = if operation == "restore group" { 0 } else { 2 };
    if operation == "enable" {
        world.operator.placed.replicas = None;
    }
    world.operate(|operator, console| operator.create_group(console, false));
    world.heal();
    // A log gets its first snapshot when it is full.
    load(
        world,
        if fault == Fault::DamagedSnapshot {
            4
        } else {
            1
        } * SECOND,
    );
    if fault == Fault::LostCluster || operation.starts_with("restore ") {
        set_timers(world, fault);
        let is_whole = operation != "restore group";
        world.operate(|operator, console| {
            if is_whole {
                operator.back_up_cluster(console, 0);
            }
            for group in operator.group_ids() {
                operator.back_up(console, 0, group);
            }
        });
    }
    world.heal();
    set_timers(world, fault);
}

/// If the fault concerns timers, writes until each group has one that fires only after some
/// seconds.
fn set_timers(world: &mut World<'_>, fault: Fault) {
    let mut groups = all_groups(world);
    while fault == Fault::StuckTimer && !groups.is_empty() {
        groups.retain(|&group| {
            let timer = next_timer(world, group);
            if timer.is_none() {
                world.write(0, group, 0);
            }
            timer.is_none_or(|it| it < world.cluster.true_time() + 10_000)
        });
        world.wait_until("a write does not end", 30 * SECOND, |it| {
            !it.is_calling("write")
        });
        world.pass(50 * MILLISECOND);
    }
}

fn next_timer(world: &World<'_>, group: u64) -> Option<u64> {
    let machines = world.cluster.machines.iter();
    let schedules = machines.filter_map(|it| it.injector.schedules().get(&group).cloned());
    Some(schedules.max_by_key(|it| it.time)?.timer?.0)
}

/// Copies a directory, and lets the other hosts see a later start of its host.
fn copy_directory(world: &mut World<'_>) -> OldCopy {
    let at = world.dice.position(world.operator.members.len());
    world.cluster.crash(at);
    let machine = &world.cluster.machines[at];
    let copy = (at, machine.directory, machine.copy_of_disk());
    world.heal();
    load(world, SECOND);
    copy
}

/// Begins an operation, and returns as soon as it is under way. Returns false if the operator has
/// seen no reason for it.
fn reach(world: &mut World<'_>, operation: &str) -> bool {
    begin(world, operation);
    let limit = world.now() + 15 * SECOND;
    while !world.is_under_way(operation) && world.step(limit) {}
    if operation.starts_with("restore ") {
        // The operator starts the restoring host again after a fault.
        while world.cluster.running().next().is_none() && world.step(limit) {}
        let running = Vec::from_iter(world.cluster.running().map(|it| it.0));
        world.operate(|_, console| running.iter().for_each(|&at| console.put_into_service(at)));
    }
    world.is_under_way(operation)
}

fn begin(world: &mut World<'_>, operation: &str) {
    let spare = world.operator.members.len();
    let (at, groups) = (world.dice.position(spare), all_groups(world));
    let further = world.operator.group_ids()[1];
    match operation {
        "write" => groups.iter().for_each(|&it| world.write(at, it, 100)),
        "read" => groups.iter().for_each(|&it| world.read(at, it)),
        "backup" => world.operate(|operator, console| {
            groups
                .iter()
                .for_each(|&it| operator.back_up(console, at, it));
            operator.begin(console, Task::Copy);
        }),
        "verify" => world.operate(|_, console| {
            groups
                .iter()
                .for_each(|&it| Operator::verify(console, at, it))
        }),
        "transfer" => {
            for group in [FIRST, further] {
                let to = world.dice.position(spare);
                world.operate(|_, console| Operator::transfer(console, at, group, to));
            }
        }
        "open" => world.operate(|operator, console| operator.create_group(console, false)),
        "close" => {
            world.operate(|operator, console| operator.close_group(console, at, further, None))
        }
        "delete group" => world.operator.delete_group(further),
        "report" => world.operate(|operator, console| operator.ask_for_report(console, at)),
        "enable" => world.operator.placed.replicas = world.plan.replicas,
        "add member" | "remove member" | "replace member" => {
            let add = (operation != "remove member").then_some(spare);
            let remove = (operation != "add member").then_some(at);
            world.operate(|operator, console| operator.begin_change(console, add, remove));
        }
        "upgrade" => world.operator.rollout = Rollout::Forward,
        "rollback" => {
            world.operator.rollout = Rollout::Forward;
            world.wait_until("no host is upgraded", 30 * SECOND, |it| {
                it.cluster.machines[1].is_new
            });
            world.operator.rollout = Rollout::Back(spare - 1);
        }
        "recover group" => drop(lose_replicas(world)),
        "recover cluster" => drop(lose_majority(world)),
        "restore cluster" | "restore group" => drop(disasters::begin_restore(world)),
        _ => world.operate(|operator, console| operator.begin(console, task_for(operation))),
    }
}

fn task_for(operation: &str) -> Task {
    match operation {
        "back up cluster" => Task::BackUpCluster,
        "adopt" => Task::Adopt,
        "create" => Task::Create,
        "delete" => Task::Delete,
        "split" => Task::Split,
        "restore" => Task::Copy,
        "move" => Task::Move,
        "policy" => Task::SetPolicy,
        "request leader" => Task::RequestLeader,
        "pause" => Task::Pause,
        "inspect" => Task::Inspect,
        "change role" => Task::ChangeRole,
        "add ghost" => Task::AddGhost,
        "hand over" | "shutdown" => Task::HandOver,
        "replace directories" => Task::ReplaceDirectories,
        _ => unreachable!("no task begins \"{operation}\""),
    }
}

/// Begins a fault, and counts the operations that it meets. Returns false if the cluster has no
/// place for it.
fn strike(world: &mut World<'_>, fault: Fault, old_copy: &mut Option<OldCopy>) -> bool {
    // The calls of a host end with it.
    let met = world.overlaps_with(fault);
    let mut running = Vec::from_iter(world.cluster.running().map(|it| it.0));
    running.retain(|it| world.operator.members.contains(it));
    let Some(&at) = running.get(world.dice.position(running.len())) else {
        return false;
    };
    let has_begun = match old_copy.take() {
        Some((at, directory, disk)) => {
            world.cluster.machines[at].directory = directory;
            put_back(&mut world.cluster, at, disk);
            world.operate(|_, console| console.put_into_service(at));
            true
        }
        None => inflict(world, fault, at),
    };
    if has_begun {
        world.pairs.include(met);
    }
    has_begun
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other faults are those of a storm"
)]
fn inflict(world: &mut World<'_>, fault: Fault, at: usize) -> bool {
    let (groups, is_led) = (all_groups(world), is_led_by_another(world, at));
    let (cluster, faults) = (&mut world.cluster, &mut world.faults);
    match fault {
        Fault::CrashInJob => cluster.crashes_in_jobs = true,
        Fault::ClockJump => cluster.jump(world.dice.below(600 * SECOND)),
        // Nothing corrects the clock of a single voter, so this one must not be ahead.
        Fault::WrongClock => {
            cluster.note(format_args!("the clock of {} is a day behind", name(at)));
            cluster.machines[at].clock_error.store(-86_400_000, Relaxed);
        }
        Fault::StuckTimer => {
            cluster.note("all timers stay due for some seconds");
            // No entry has such a time yet, so all hosts still compute the same states.
            let from = cluster.true_time() + 30_000;
            for machine in &cluster.machines {
                *machine.injector.program_bug() =
                    (ProgramBug::StuckTimer(from, from + 33_000), None);
            }
            cluster.jump(60 * SECOND);
        }
        // The results of a single voter are right by definition.
        Fault::Divergence if !is_led => return false,
        Fault::Divergence => {
            disasters::inject_program_bug(world, at);
            world.write(at, FIRST, 0);
        }
        Fault::LostDirectory => faults.lose(cluster, fault, at),
        Fault::DamagedLog | Fault::MissingFile | Fault::DamagedSnapshot => {
            faults.lose(cluster, fault, at);
            if fault == Fault::DamagedLog {
                cluster.shut_down(at, cluster.now);
            }
            return cluster.machines[at].is_damaged;
        }
        Fault::LostReplicas => return lose_replicas(world),
        Fault::LostMajority => return lose_majority(world),
        Fault::LostCluster => return disasters::begin_restore(world),
        _ => return faults.break_briefly(cluster, Some(fault), &groups),
    }
    true
}

/// Returns whether another host leads the first group, and no recovery can still choose the copy on
/// this machine.
fn is_led_by_another(world: &World<'_>, at: usize) -> bool {
    let is_undecided = world.operator.has_begun_recovery && world.cluster.totals.recovered == 0;
    !is_undecided
        && !world.operator.has_excluded(at)
        && world.cluster.leader().is_some_and(|it| it != at)
}

fn lose_replicas(world: &mut World<'_>) -> bool {
    let replicas = running_replicas(&world.cluster, None);
    let Some((_, chosen)) = replicas.get(world.dice.position(replicas.len())) else {
        return false;
    };
    let mut hosts = Vec::from_iter(
        replicas
            .iter()
            .filter(|it| it.1.group == chosen.group)
            .map(|it| it.0),
    );
    hosts.sort_by_cached_key(|_| world.dice.below(100));
    hosts.truncate(2);
    disasters::lose_directories(world, &hosts);
    true
}

fn lose_majority(world: &mut World<'_>) -> bool {
    if world.operator.is_rebuilding() {
        // The operator follows one procedure at a time, so it does not recover from this loss.
        let running = Vec::from_iter(world.cluster.running().map(|it| it.0));
        let lost = running.into_iter().step_by(2);
        world
            .faults
            .lose_machines(&mut world.cluster, Fault::LostMajority, lost);
        return true;
    }
    if world.operator.rollout.is_undecided() {
        world.operator.rollout = Rollout::Forward;
    }
    let Some(lost) = super::phases::draw_majority(world) else {
        return false;
    };
    world.faults.lose_machines(
        &mut world.cluster,
        Fault::LostMajority,
        lost.iter().copied(),
    );
    let is_offline = world.dice.chance(250);
    world.operate(|operator, console| operator.recover(console, lost, is_offline));
    true
}
