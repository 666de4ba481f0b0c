//! The part of a random run in which several faults are permanent. It begins with a cluster that
//! has healed.

use std::collections::BTreeSet;

use super::World;
use super::phases::{all_groups, run_fault_phase};
use crate::service::checks;
use crate::service::faults::{Fault, Hit};
use crate::service::units::SECOND;

/// Begins one fault after the other, often before the cluster has worked around the last one. No
/// operator helps.
pub(super) fn suffer_permanent_faults(world: &mut World<'_>, faults: &[Fault]) {
    for (number, &fault) in (1..).zip(faults) {
        if let Some(hit) = aim(world, fault) {
            world.faults.break_for_good(&mut world.cluster, hit);
            let duration = world.dice.below(2 * SECOND);
            run_fault_phase(world, duration);
        }
        if !world.faults.permanent().is_empty()
            && (number == faults.len() || world.dice.chance(500))
        {
            work_around(world);
        }
    }
    world.heal();
}

/// Chooses a place for a further fault, at which the first group and the catalog keep their
/// majority.
fn aim(world: &mut World<'_>, fault: Fault) -> Option<Hit> {
    let (groups, has_copies) = (all_groups(world), world.view().has_copies());
    let (operator, faults) = (&world.operator, &mut world.faults);
    let broken: BTreeSet<usize> = faults.permanent().iter().map(|it| it.at).collect();
    let is_bearable = |hit: &Hit| {
        let all = &broken | &BTreeSet::from([hit.at]);
        has_copies && 2 * all.difference(&operator.learners).count() < operator.voters()
    };
    let hits = (0..8).filter_map(|_| faults.aim(&world.cluster, fault, &groups));
    // In most clusters, only the same machine can have a further fault.
    hits.filter(is_bearable)
        .min_by_key(|it| broken.contains(&it.at))
}

fn work_around(world: &mut World<'_>) {
    world.faults.end_passing(&mut world.cluster);
    world.end_operator_delays();
    let mut others = Vec::from_iter(world.operator.members.iter().copied());
    others.retain(|&at| world.faults.permanent().iter().all(|it| it.at != at));
    for group in all_groups(world) {
        let at = others[world.dice.position(others.len())];
        (0..3).for_each(|_| world.write(at, group, 4 << 10));
        world.read(at, group);
    }
    world.pass(2 * SECOND);
    world.wait_for_end("the cluster does not work around permanent faults", |it| {
        checks::shortfall(it.view(), &it.checks.replicas, it.faults.permanent())
    });
}
