//! A large cluster that loses a whole zone.

use almadia_host::{PlacementReport, Policy};

use super::workshop::PLAIN;
use crate::service::network::{MILLISECOND, SECOND};
use crate::service::world::World;

impl<const DISK: bool> World<'_, DISK> {
    pub(in crate::service) fn run_large(&mut self, hosts: usize, groups: usize) {
        self.prepare_placement(hosts, hosts, 3..=3);
        (
            self.climate.max_log_bytes,
            self.climate.snapshot_padding,
            self.climate.has_leases,
        ) = (Some(16 << 20), 0, false);
        (
            self.climate.job_time,
            self.network.latency,
            self.placing.repair_after,
        ) = (MILLISECOND, MILLISECOND, 10 * SECOND);
        self.begin_placement(5);
        self.wait_for_calls("demote");
        for count in [groups / 100, groups / 10, groups] {
            self.grow_to(count);
        }
        let ids: Vec<u64> = self.placing.known.keys().copied().collect();
        ids.iter()
            .for_each(|&id| self.write_placed(id as usize % hosts, id, 0));
        self.wait_for_calls("write");

        let (start, created) = (self.now, self.totals.replicas_created);
        (1..hosts).step_by(3).for_each(|at| self.retire(at));
        let report = self.wait_for_repair();
        let running = || report.hosts.iter().filter(|it| it.is_reachable);
        let span = |of: fn(&almadia_host::HostReport) -> usize| {
            running().map(of).min().unwrap_or(0)..=running().map(of).max().unwrap_or(0)
        };
        eprintln!(
            "without one zone: at rest after {} s and {} new replicas; each host has {:?} replicas and {:?} leaders",
            (self.now - start) / SECOND,
            self.totals.replicas_created - created,
            span(|it| it.replicas),
            span(|it| it.leaders),
        );
        ids.iter()
            .for_each(|&id| self.query_placed(id as usize % hosts / 3 * 3, id));
        self.wait_for_calls("read");
        assert_eq!([self.totals.writes, self.totals.reads], [groups as u64; 2]);
    }

    pub(super) fn wait_for_repair(&mut self) -> PlacementReport {
        let limit = self.now + 600 * SECOND;
        loop {
            self.pass(2 * SECOND);
            let at = self.any_member().expect("a member runs");
            let report = self.report(at);
            if report.is_at_rest && report.groups.iter().all(|it| it.missing == 0) {
                self.check_rest(&report);
                return report;
            }
            assert!(
                self.now < limit,
                "the cluster does not repair itself\n{}",
                self.describe()
            );
        }
    }

    /// Creates groups, and prints what they cost.
    fn grow_to(&mut self, groups: usize) {
        let (hosts, new, bytes) = (
            self.machines.len() as u64,
            groups - self.placing.known.len(),
            self.network.delivered_bytes,
        );
        (0..new).for_each(|_| self.create_placed(0, PLAIN, Policy::replicas(3)));
        self.wait_for_calls("create");
        let creation = (self.network.delivered_bytes - bytes) / hosts / new.max(1) as u64;
        self.wait_for_repair();
        self.pass(3 * SECOND);
        let before = (self.network.packets, self.network.delivered_bytes);
        self.pass(4 * SECOND);
        let [packets, bytes] = [
            self.network.packets - before.0,
            self.network.delivered_bytes - before.1,
        ]
        .map(|it| it / hosts / 4);
        let size = self.machines[0]
            .running
            .as_ref()
            .map_or(0, |it| it.engine.catalog_bytes());
        eprintln!(
            "{groups} groups: the catalog has {size} bytes; a creation sends {creation} bytes to each host; an idle host sends {packets} messages and {bytes} bytes a second"
        );
    }
}
