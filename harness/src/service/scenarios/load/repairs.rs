//! The scenarios about replicas that are behind while the overload lasts. Twelve seeds cover all
//! numbers of groups, with all sizes of writes.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::callers::{Callers, TIMEOUT};
use crate::service::code::speed::Speed;
use crate::service::units::{FOREVER, MILLISECOND, SECOND, Time};
use crate::service::world::World;

/// The bytes that the bottleneck handles in a second.
const RATE: u64 = 512 << 10;
/// The bytes that the simulated hosts send of their snapshots in a second.
const SNAPSHOT_RATE: u64 = 200 << 10;
const LARGE_LOG_BYTES: u64 = 256 << 20;

/// A cluster whose machine 0 leads all groups.
struct Load<'w, 'a> {
    callers: Callers<'w, 'a>,
    write_bytes: u64,
    /// The offered load, in percent of `RATE`.
    percent: u64,
}

impl<'w, 'a> Load<'w, 'a> {
    /// The seed chooses one of the numbers in `groups`. They share `state_bytes`.
    fn new(
        world: &'w mut World<'a>,
        (hosts, groups): (usize, [usize; 4]),
        (max_log_bytes, state_bytes): (u64, u64),
    ) -> Self {
        let variant = world.plan.load_variant as usize;
        let count = groups[variant % groups.len()];
        let (write_bytes, round_trip) =
            [(32 << 10, 50), (8 << 10, 2), (64 << 10, 150)][variant % 3];
        world.prepare_placement(hosts, hosts, 3..=3);
        let config = &mut world.cluster.config;
        (config.is_loaded, config.max_log_bytes) = (true, Some(max_log_bytes));
        (config.zones, config.snapshot_padding) = (hosts, state_bytes / count as u64);
        let mut callers = Callers::form(world, count, round_trip * MILLISECOND);
        callers.machines = vec![0];
        Self {
            callers,
            write_bytes,
            percent: 200,
        }
    }

    /// Returns four hosts, of which each group uses three.
    fn with_spare_host(world: &'w mut World<'a>, max_log_bytes: u64, state_bytes: u64) -> Self {
        Self::new(world, (4, [1, 2, 5, 12]), (max_log_bytes, state_bytes))
    }

    fn limit_links(&mut self) {
        self.callers.world.cluster.network.bandwidth = Some(RATE);
    }

    fn limit_machines(&self, resource: fn(&Speed) -> &AtomicU64, time: Time) {
        for machine in &self.callers.world.cluster.machines {
            resource(&machine.injector.speed).store(time, Relaxed);
        }
    }

    /// Writes to all groups in turn. Returns the successes of this time in percent of `RATE`.
    fn run(&mut self, time: Time) -> u64 {
        let before = self.callers.world.totals().writes;
        let pause = SECOND * self.write_bytes * 100 / (RATE * self.percent);
        for _ in 0..time / pause {
            self.callers.groups.rotate_left(1);
            self.callers.write(self.callers.groups[0], self.write_bytes);
            self.callers.pass(pause);
        }
        let bytes = (self.callers.world.totals().writes - before) * self.write_bytes;
        100 * bytes * SECOND / (time * RATE)
    }

    /// Returns the ids of the replicas on a machine, with their groups.
    fn replicas(&self, at: usize) -> Vec<(u64, u64)> {
        let running = self.callers.world.cluster.machines[at].running.iter();
        let replicas = running.flat_map(|it| it.engine.placed_replicas(None));
        replicas.map(|it| (it.group, it.replica)).collect()
    }

    /// Returns the other machines with the fewest and with the most replicas.
    fn spare_and_victim(&self) -> (usize, usize) {
        let mut others = [1, 2, 3];
        others.sort_by_key(|&at| self.replicas(at).len());
        (others[0], others[2])
    }

    /// Stops a host under the load, and returns its replicas.
    fn lose_host(&mut self) -> Vec<(u64, u64)> {
        let (_, victim) = self.spare_and_victim();
        let lost = self.replicas(victim);
        self.run(4 * SECOND);
        self.callers.world.stop_for_long(victim);
        lost
    }

    fn has_voter_among(&self, replicas: &[(u64, u64)]) -> bool {
        let running = self.callers.world.cluster.machines[0].running.iter();
        let mut own = running.flat_map(|it| it.engine.placed_replicas(None));
        own.any(|it| {
            let mut voters = it.members.voters.iter();
            voters.any(|id| replicas.contains(&(it.group, id.get())))
        })
    }

    /// Loses a host, and keeps the load until its replicas are replaced. Checks the duration of the
    /// repair and its goodput, and returns that duration.
    fn repair(&mut self, max_seconds: u64, min_percent: u64) -> u64 {
        let lost = self.lose_host();
        let (mut seconds, mut percents) = (0, 0);
        while self.has_voter_among(&lost) && seconds <= max_seconds {
            percents += self.run(SECOND);
            seconds += 1;
        }
        let callers = &mut self.callers;
        callers.expect(seconds, ..=max_seconds, "s for the repair");
        callers.expect(percents / seconds, min_percent.., "% of the capacity");
        callers.pass(TIMEOUT);
        seconds
    }
}

pub(crate) fn a_repair_ends_beside_full_links(world: &mut World<'_>) {
    let mut load = Load::with_spare_host(world, 4 << 20, 1 << 20);
    load.limit_links();
    load.repair(70, 65);
}

pub(crate) fn a_repair_ends_beside_busy_disks(world: &mut World<'_>) {
    let mut load = Load::with_spare_host(world, LARGE_LOG_BYTES, 0);
    load.limit_machines(|it| &it.kibibyte_time, SECOND * 1024 / RATE);
    load.repair(90, 50);
}

/// Each step of a snapshot takes a job, so the saves limit the writes.
pub(crate) fn a_repair_ends_beside_full_logs(world: &mut World<'_>) {
    world.cluster.config.limits.step_bytes = 4 << 10;
    let mut load = Load::with_spare_host(world, 512 << 10, 512 << 10);
    load.repair(90, 15);
}

/// A replica stores entries faster than it applies them, until its log is full.
pub(crate) fn a_repair_ends_beside_busy_state_machines(world: &mut World<'_>) {
    let mut load = Load::with_spare_host(world, 1 << 20, 1 << 20);
    load.limit_machines(|it| &it.command_time, SECOND * load.write_bytes / RATE);
    load.repair(70, 60);
}

/// The writes during one transfer would be more than a leader retains.
pub(crate) fn a_repair_ends_with_a_low_rate_of_snapshots(world: &mut World<'_>) {
    let state_bytes = 5 << 18;
    let mut load = Load::new(world, (4, [1; 4]), (512 << 10, state_bytes));
    load.percent = 400;
    let seconds = load.repair(45, 50);
    let shortest = state_bytes / SNAPSHOT_RATE;
    load.callers.expect(seconds, shortest.., "s at this rate");
}

pub(crate) fn a_repair_ends_on_a_slower_host(world: &mut World<'_>) {
    let mut load = Load::new(world, (4, [1; 4]), (4 << 20, 256 << 10));
    let (spare, _) = load.spare_and_victim();
    load.limit_links();
    load.callers.world.cluster.network.slow_until[spare] = (RATE / 2, FOREVER);
    load.repair(90, 30);
}

pub(crate) fn a_repair_with_spare_capacity_slows_no_writer(world: &mut World<'_>) {
    let mut load = Load::with_spare_host(world, 4 << 20, 1 << 20);
    load.limit_links();
    load.percent = 75;
    load.repair(70, 71);
}

pub(crate) fn a_crawling_learner_slows_no_writer(world: &mut World<'_>) {
    let mut load = Load::new(world, (4, [1; 4]), (4 << 20, 0));
    let (spare, _) = load.spare_and_victim();
    load.limit_links();
    load.callers.world.cluster.network.slow_until[spare] = (RATE / 32, FOREVER);
    load.lose_host();
    let goodput = load.run(30 * SECOND);
    load.callers.expect(goodput, 80.., "% of the capacity");
    load.callers.pass(TIMEOUT);
}

/// The follower needs one snapshot after the other.
pub(crate) fn a_slower_follower_slows_no_writer(world: &mut World<'_>) {
    let mut load = Load::new(world, (3, [1, 2, 5, 12]), (2 << 20, 256 << 10));
    load.limit_links();
    load.callers.world.cluster.network.slow_until[2] = (RATE / 3, FOREVER);
    load.run(10 * SECOND);
    let goodput = load.run(30 * SECOND);
    load.callers.expect(goodput, 80.., "% of the capacity");
    load.callers.pass(TIMEOUT);
}

/// Each follower is slower for three seconds.
pub(crate) fn equal_followers_stay_close(world: &mut World<'_>) {
    let mut load = Load::new(world, (3, [8, 2, 3, 40]), (LARGE_LOG_BYTES, 0));
    load.limit_links();
    load.percent = 300;
    for at in [1, 2] {
        load.run(3 * SECOND);
        let end = load.callers.world.now() + 3 * SECOND;
        load.callers.world.cluster.network.slow_until[at] = (RATE / 4, end);
        load.run(3 * SECOND);
    }
    let goodput = load.run(40 * SECOND);
    let callers = &mut load.callers;
    let missing = callers.stored(0) - callers.stored(1).min(callers.stored(2));
    let seconds = missing * load.write_bytes / RATE;
    callers.expect(seconds, ..=8, "s of writes are missing on a follower");
    callers.expect(goodput, 80.., "% of the capacity");
    callers.pass(TIMEOUT);
}
