//! Runs with a fixed course. Each checks a promise that holds only while there are no other faults.

use super::{FIRST, World};
use crate::service::network::{MACHINES, SECOND, Time};

impl<const DISK: bool> World<'_, DISK> {
    /// Waits until the cluster is complete and healthy, and returns the leader of the first group.
    pub(super) fn calm(&mut self) -> usize {
        self.heal();
        self.pass(SECOND);
        self.leader().expect("a healthy cluster has a leader")
    }

    /// Makes the disk of the leader hang during a write. Returns the time until another host leads, in tenths of the election
    /// timeout.
    pub(in crate::service) fn time_until_leadership_moves(&mut self) -> Option<usize> {
        let leader = self.calm();
        self.machines[leader].hangs_until = Time::MAX;
        self.write(leader, FIRST, 0);
        (0..1000).position(|_| {
            self.pass(SECOND / 10);
            self.leader().is_some_and(|it| it != leader)
        })
    }

    /// Makes all disks full for good, and crashes the leader. Returns whether a read is answered after the crash.
    pub(in crate::service) fn reads_with_full_disks(&mut self) -> bool {
        let leader = self.calm();
        (0..MACHINES).for_each(|at| self.fill_disk(at, Time::MAX - SECOND));
        (0..MACHINES).for_each(|at| self.write(at, FIRST, 0));
        self.pass(5 * SECOND);
        self.crash(leader);
        self.pass(10 * SECOND);
        let before = self.totals.reads;
        self.read(leader, FIRST);
        self.pass(5 * SECOND);
        self.totals.reads > before
    }

    /// Replaces a member, and then crashes and separates all members. Returns whether they still know the change.
    pub(in crate::service) fn remembers_change(&mut self) -> bool {
        self.calm();
        self.begin_change(Some(3), Some(0));
        self.calm();
        self.network.cut_until = [[Time::MAX; MACHINES]; MACHINES];
        (1..=3).for_each(|at| self.crash(at));
        self.pass(3 * SECOND);
        (1..=3).all(|at| {
            let replicas = self
                .handle(at, FIRST)
                .map(|it| it.status().replicas)
                .unwrap_or_default();
            replicas.len() == 3 && replicas.values().all(|it| it.is_voter && it.name != "a")
        })
    }
}
