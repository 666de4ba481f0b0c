//! A large cluster that loses a whole zone.

use crate::service::units::{MILLISECOND, SECOND};
use crate::service::world::World;

pub(super) fn run_large(world: &mut World<'_>, hosts: usize, groups: usize) {
    world.prepare_placement(hosts, hosts, 3..=3);
    (
        world.cluster.config.max_log_bytes,
        world.cluster.config.snapshot_padding,
        world.cluster.config.has_leases,
    ) = (Some(16 << 20), 0, false);
    (
        world.cluster.config.job_time,
        world.cluster.network.latency,
        world.cluster.config.repair_after,
    ) = (MILLISECOND, MILLISECOND, 10 * SECOND);
    world.begin_placement(5);
    world.wait_for_roles();
    for count in [groups / 100, groups / 10, groups] {
        grow_to(world, count);
    }
    let ids: Vec<u64> = world.operator.placed.known.keys().copied().collect();
    ids.iter()
        .for_each(|&id| world.write(id as usize % hosts, id, 0));
    world.wait_for_calls("write");

    let (start, created) = (world.cluster.now, world.totals().replicas_created);
    (1..hosts)
        .step_by(3)
        .for_each(|at| world.cluster.retire(at));
    let report = world.wait_for_repair();
    let running = || report.hosts.iter().filter(|it| it.is_reachable);
    let span = |of: fn(&almadia_host::HostReport) -> usize| {
        running().map(of).min().unwrap_or(0)..=running().map(of).max().unwrap_or(0)
    };
    eprintln!(
        "without one zone: at rest after {} s and {} new replicas; each host has {:?} replicas and {:?} leaders",
        (world.cluster.now - start) / SECOND,
        world.totals().replicas_created - created,
        span(|it| it.replicas),
        span(|it| it.leaders),
    );
    ids.iter()
        .for_each(|&id| world.read(id as usize % hosts / 3 * 3, id));
    world.wait_for_calls("read");
    assert_eq!(
        [world.totals().writes, world.totals().reads],
        [groups as u64; 2]
    );
}

/// Creates groups, and prints what they cost.
fn grow_to(world: &mut World<'_>, groups: usize) {
    let (hosts, new, bytes) = (
        world.cluster.machines.len() as u64,
        groups - world.operator.placed.known.len(),
        world.cluster.network.delivered_bytes,
    );
    (0..new).for_each(|_| world.create_placed(0));
    world.wait_for_calls("create");
    let creation = (world.cluster.network.delivered_bytes - bytes) / hosts / new.max(1) as u64;
    world.wait_for_repair();
    world.pass(3 * SECOND);
    let before = (
        world.cluster.network.packets,
        world.cluster.network.delivered_bytes,
    );
    world.pass(4 * SECOND);
    let [packets, bytes] = [
        world.cluster.network.packets - before.0,
        world.cluster.network.delivered_bytes - before.1,
    ]
    .map(|it| it / hosts / 4);
    let size = world.cluster.machines[0]
        .running
        .as_ref()
        .map_or(0, |it| it.engine.catalog_bytes());
    eprintln!(
        "{groups} groups: the catalog has {size} bytes; a creation sends {creation} bytes to each host; an idle host sends {packets} messages and {bytes} bytes a second"
    );
}
