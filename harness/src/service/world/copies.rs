//! The operator starts copies of the directories of running hosts, as for a staging cluster.

use almadia_host::{OpenError, State};

use super::World;
use crate::service::units::{FIRST, FOREVER, SECOND, name};

/// Gives the machine `to` a copy of the directory and of the settings of `from`, apart from the
/// address.
pub(crate) fn copy_machine(world: &mut World<'_>, from: usize, to: usize) {
    let cluster = &mut world.cluster;
    cluster.note(format_args!(
        "{} becomes a copy of {}",
        name(to),
        name(from)
    ));
    cluster.retire(to);
    let original = &cluster.machines[from];
    let (disk, is_new) = (original.copy_of_disk(), original.is_new);
    let copy = &mut cluster.machines[to];
    (copy.disk, copy.is_new, copy.copy_of) = (disk, is_new, Some(from));
    (copy.is_old_copy, copy.is_damaged) = (true, true);
    cluster.totals.old_copies += 1;
}

/// Starts the copies on these machines, and retires them when the cluster has refused them. The
/// checks fail if an original stops, because its directory is intact.
pub(crate) fn run_copies(world: &mut World<'_>, copies: &[usize]) {
    // The operator would give the copies empty directories, and keep them running.
    world.next_look = FOREVER;
    for &at in copies {
        match world.cluster.open(at) {
            Ok(started) => world.cluster.launch(at, started),
            // The copy lacks the data of a state machine on a disk.
            Err(error) => assert!(matches!(error, OpenError::State(_)), "{error}"),
        }
    }
    world.wait_until("a copy keeps running", 20 * SECOND, |world| {
        let mut hosts = copies
            .iter()
            .filter_map(|&at| world.cluster.handle(at, FIRST));
        hosts.all(|it| it.status().state == State::Outdated)
    });
    world.pass(SECOND);
    copies.iter().for_each(|&at| world.cluster.retire(at));
    world.next_look = world.now();
}

/// Starts a copy of any member of a healed cluster on a spare machine, if there is one.
pub(super) fn start_any_copy(world: &mut World<'_>) {
    let machines = &world.cluster.machines;
    let spare = machines
        .iter()
        .position(|it| it.starts_at.is_none() && it.running.is_none());
    // A cluster of one host has no peer that would refuse its copy.
    let original = world
        .any_member()
        .filter(|_| world.operator.members.len() > 1);
    if let Some((original, spare)) = original.zip(spare) {
        copy_machine(world, original, spare);
        run_copies(world, &[spare]);
    }
}
