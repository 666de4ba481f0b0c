//! The promises about sleeping groups. No caller wakes these groups, so they have to notice each failure themselves.

use std::sync::atomic::Ordering::Relaxed;

use super::FOREVER;
use crate::service::network::{SECOND, Time};
use crate::service::world::operator::Presence;
use crate::service::world::{FIRST, World};

/// The time to notice a failure, and for two elections.
const FAILOVER: Time = 8 * SECOND;

impl<const DISK: bool> World<'_, DISK> {
    /// Waits until a group sleeps on all hosts. Returns its leader, and then the two followers.
    fn asleep(&mut self, group: u64) -> [usize; 3] {
        self.calm();
        self.wait_until("a group does not fall asleep", 2 * SECOND, |world| {
            (0..3).all(|at| world.status(at, group).is_idle)
        });
        // The replicas still compare their results.
        self.pass(SECOND);
        self.is_patient = true;
        let leader = (0..3).find(|&at| self.status(at, group).is_leader);
        let leader = leader.expect("a sleeping group has a leader");
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    fn wait_for_leader(&mut self, failure: &str, group: u64, among: [usize; 2]) {
        self.wait_until(failure, FAILOVER, |world| {
            among.iter().any(|&at| world.status(at, group).is_leader)
        });
    }

    fn wait_for_step_down(&mut self, failure: &str, group: u64, leader: usize) {
        self.wait_until(failure, FAILOVER, |it| !it.status(leader, group).is_leader);
    }

    fn bytes_while_idle(&mut self) -> u64 {
        self.calm();
        self.pass(2 * SECOND);
        let before = self.network.delivered_bytes;
        self.pass(5 * SECOND);
        self.network.delivered_bytes - before
    }

    pub(super) fn sleeping_groups_send_nothing(&mut self) {
        let group = self.second_group();
        let with_one = self.bytes_while_idle();
        (0..8).for_each(|_| self.create_group());
        self.calm();
        for group in self.group_ids() {
            self.write(0, group, 0);
        }
        let with_many = self.bytes_while_idle();
        // The messages of the first group and the tests of the connections vary a little. One heartbeat a second would need 7,000 bytes.
        assert!(
            with_many < with_one + 1500,
            "sleeping groups send messages: {with_many} bytes in place of {with_one}"
        );
        let age = self.clock(0) - self.status(0, group).updated;
        assert!(
            age.as_millis() < 200,
            "the status of a sleeping group is old"
        );

        // The results of these writes cannot be compared with the closed replicas.
        self.is_patient = true;
        let groups = self.group_ids().split_off(1);
        groups
            .iter()
            .for_each(|&it| self.close_group(2, it, Some(FOREVER)));
        self.wait_until("a group does not close", 5 * SECOND, |it| {
            !it.is_calling("close")
        });
        groups.iter().for_each(|&it| self.write(0, it, 0));
        self.wait_until("a write does not end", 5 * SECOND, |it| {
            !it.is_calling("write")
        });
        self.pass(3 * SECOND);
        let before = self.network.delivered_bytes;
        self.pass(3 * SECOND);
        let bytes = self.network.delivered_bytes - before;
        assert!(
            bytes < with_one * 3 / 5 + 1500,
            "sleeping groups keep asking closed replicas: {bytes} bytes"
        );
    }

    pub(super) fn sleeping_groups_miss_no_failure(&mut self) {
        let group = self.second_group();
        let [leader, first, second] = self.asleep(group);
        self.stop_for_long(leader);
        self.wait_for_leader("followers miss a crash", group, [first, second]);

        let [leader, first, second] = self.asleep(group);
        self.end_process(leader, false);
        self.start(leader);
        self.set_presence(leader, group, Presence::Closed(FOREVER));
        self.wait_for_leader("followers miss a quick restart", group, [first, second]);

        let [leader, first, second] = self.asleep(group);
        self.close_for_long(first, group);
        self.close_for_long(second, group);
        self.wait_for_step_down("a leader misses closed replicas", group, leader);

        let [leader, first, second] = self.asleep(group);
        for follower in [first, second] {
            self.network.cut_until[follower][leader] = self.now + SECOND / 2;
            self.close_for_long(follower, group);
        }
        for (stream, _) in self.network.directions_to(leader) {
            self.network.reset(stream);
        }
        self.wait_for_step_down("a leader misses lost frames", group, leader);

        let [leader, first, second] = self.asleep(group);
        self.stop_for_long(first);
        self.stop_for_long(second);
        self.wait_for_step_down("a leader misses lost hosts", group, leader);
    }

    /// With two hosts left, a second candidate would split the votes.
    pub(super) fn sleeping_groups_fail_over_at_once(&mut self) {
        self.climate.has_leases = false;
        (0..6).for_each(|_| self.create_group());
        let groups = self.group_ids().split_off(1);
        let [leader, first, _] = self.asleep(groups[0]);
        self.pass(SECOND);
        let lost = self.status(leader, FIRST).replica;
        self.stop_for_long(leader);
        self.wait_until(
            "elections wait for a second timeout",
            SECOND * 17 / 10,
            |world| {
                let has_other = |&group: &u64| {
                    world
                        .status(first, group)
                        .leader
                        .is_some_and(|it| it != lost)
                };
                groups.iter().all(has_other)
            },
        );
    }

    /// The group sleeps again while a host is away. That host then has to ask for what it has missed.
    pub(super) fn a_returning_host_wakes_its_groups(&mut self) {
        let group = self.second_group();
        let [leader, away, _] = self.asleep(group);
        self.network.isolate(away, FOREVER);
        self.pass(3 * SECOND);
        self.write(leader, group, 0);
        self.pass(2 * SECOND);
        assert!(
            self.status(leader, group).is_idle,
            "a lost host keeps a group awake"
        );
    }

    pub(super) fn a_sleeping_leader_has_no_lease(&mut self) {
        self.climate.has_leases = true;
        let group = self.second_group();
        let [leader, first, _] = self.asleep(group);
        self.machines[leader].paused_until = self.now + 8 * SECOND;
        (0..3).for_each(|other| self.network.cut_until[other][leader] = FOREVER);
        self.write(first, group, 0);
        self.pass(7 * SECOND);
        // The Raft node has had no tick since its last heartbeats were answered.
        self.read(leader, group);
        self.pass(2 * SECOND);
    }

    /// One host opens the groups earlier, so its requests for votes are lost.
    pub(super) fn new_groups_wait_for_no_timeout(&mut self) {
        self.climate.has_leases = false;
        self.calm();
        self.is_patient = true;
        (0..3).for_each(|_| self.create_group());
        self.groups.values_mut().for_each(|it| it.founders = None);
        let groups: Vec<u64> = self
            .group_ids()
            .into_iter()
            .filter(|&it| it != FIRST)
            .collect();
        for (at, &group) in [1, 2]
            .into_iter()
            .flat_map(|at| groups.iter().map(move |it| (at, it)))
        {
            self.set_presence(at, group, Presence::Closed(self.now + SECOND / 5));
        }
        self.next_look = self.now;
        self.pass(SECOND * 4 / 5);
        let has_leader = |&group: &u64| self.handle(0, group).is_some_and(|it| it.has_leader());
        assert!(
            groups.iter().all(has_leader),
            "a new group waits for an election timeout\n{}",
            self.describe()
        );
    }

    /// The group is opened again, and falls asleep while its host cannot read the log.
    pub(super) fn a_replica_without_its_entries_stays_awake(&mut self) {
        let group = self.second_group();
        self.write(0, group, 0);
        let [_, follower, _] = self.asleep(group);
        self.close_for_long(follower, group);
        self.machines[follower].broken_until = FOREVER;
        self.machines[follower].breakdown.reads.store(true, Relaxed);
        self.set_presence(follower, group, Presence::Closed(0));
        self.pass(3 * SECOND);
    }

    /// The followers wait for the results of a closed replica. The heartbeats for a read end their sleep, and then the leader fails.
    pub(super) fn waiting_for_results_delays_no_election(&mut self) {
        self.climate.has_leases = false;
        let group = self.second_group();
        self.is_patient = true;
        self.close_for_long(4, group);
        self.write(0, group, 0);
        self.pass(20 * SECOND);
        let leads = |world: &Self, at| world.handle(at, group).is_some_and(|it| it.is_leader());
        let leader = (0..4)
            .find(|&at| leads(self, at))
            .expect("the group has a leader");
        self.read(leader, group);
        self.pass(SECOND / 30);
        self.stop_for_long(leader);
        self.wait_until("followers miss a crash", FAILOVER, |world| {
            (0..4).any(|at| leads(world, at))
        });
    }
}
