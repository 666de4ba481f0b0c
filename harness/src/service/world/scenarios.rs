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
        self.network.cut_all(Time::MAX);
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

#[cfg(test)]
mod tests {
    use super::super::operator::Presence;
    use super::*;
    use crate::service::CHAIN;

    /// The removed member no longer learns that the creation of the group is committed, but the group needs its vote.
    #[test]
    fn a_removed_member_opens_a_group_that_it_has_forgotten() {
        let has_forgotten = |&seed: &u64| {
            let mut world = World::<false>::new(seed, 2, CHAIN);
            let leaving = 1 - world.calm();
            // The creation and the removal should be on their way at the same time.
            world.network.latency = SECOND / 5;
            world.begin_change(None, Some(leaving));
            world.pass(seed * SECOND / 25);
            world.create_group();
            let group = *world.groups.keys().last().unwrap();
            world.set_presence(leaving, group, Presence::Closed(Time::MAX));
            world.is_patient = true;
            world.pass(3 * SECOND);
            if world.change.is_none() {
                // The group was created after the removal.
                return false;
            }
            world.crash(leaving);
            world.network.cut_all(world.now + SECOND);
            world.start(leaving);
            world.pass(SECOND / 2);
            let knows = |at: usize| Some(world.handle(at, FIRST)?.groups().contains(&group));
            let has_forgotten = knows(leaving) == Some(false);
            world.heal();
            has_forgotten
        };
        assert!((0..30).filter(has_forgotten).count() > 0);
    }

    /// The third host still has the old socket address behind the name of the second one, and reaches the first host there.
    #[test]
    fn a_cluster_does_not_form_without_a_host_whose_address_another_one_has_taken() {
        for seed in 0..20 {
            let mut world = World::<false>::new(seed, 4, CHAIN);
            world.climate.has_names = true;
            world.machines[3].starts_at = Some(2 * SECOND);
            world.pass(SECOND);
            (0..2).for_each(|at| world.end_process(at, false));
            world.machines[1].starts_at = Some(6 * SECOND);
            let [first, second, ..] = &mut world.machines[..] else {
                unreachable!("there are five machines");
            };
            std::mem::swap(&mut first.socket, &mut second.socket);
            world.start(0);
            world.pass(5 * SECOND);
            world.heal();
        }
    }
}
