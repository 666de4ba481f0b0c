//! The part of a random run in which the network paths of one machine work only in part. It begins
//! with a cluster that has healed.

use super::phases::{is_stable, load, run_fault_phase};
use super::{World, disasters};
use crate::service::faults::Fault;
use crate::service::units::SECOND;

/// Gives one machine a wrong MTU or a blocked port: for good, or for a time that ends anywhere in
/// the tests of the hosts.
pub(super) fn break_path(world: &mut World<'_>) {
    let fault = [Fault::WrongMtu, Fault::BlockedPort][world.dice.position(2)];
    // Damage that shows only at the next start would be a second lasting fault.
    if world.dice.chance(600) && is_stable(world) {
        return disasters::suffer_permanent_fault(world, fault);
    }
    if let Some(hit) = world.faults.aim(&world.cluster, fault, &[]) {
        let duration = world.dice.below(12 * SECOND);
        let until = world.now() + duration + 2 * SECOND;
        world.faults.inflict(&mut world.cluster, hit, until);
        load(world, SECOND);
        world.pass(duration);
        run_fault_phase(world, 2 * SECOND);
        world.heal();
    }
}
