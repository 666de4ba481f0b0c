//! Runs with a fixed course, for the promises and races that random faults would hide or seldom reach.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::log::Files;
use almadia_host::{PlacementError, Policy, Problem, WriteError};

use super::workshop::PLAIN;
use crate::service::network::{MILLISECOND, SECOND};
use crate::service::world::promises::FOREVER;
use crate::service::world::{FIRST, World, name};

impl<const DISK: bool> World<'_, DISK> {
    pub(in crate::service) fn check_promise_of_placement(&mut self, number: usize) {
        let promises: [fn(&mut Self); 17] = [
            Self::a_host_returns_to_a_group,
            Self::groups_work_without_the_catalog,
            Self::old_replicas_stay_until_all_voters_know,
            Self::an_old_plan_is_refused,
            Self::idle_followers_notice_a_failed_replica,
            Self::a_lagging_parent_splits,
            Self::a_split_without_its_child_is_aborted,
            Self::a_granted_read_outlasts_its_replica,
            Self::a_group_is_recovered,
            Self::a_cluster_is_recovered,
            Self::a_nearly_full_host_receives_nothing,
            Self::late_jobs_miss_the_next_stay,
            Self::a_lost_host_is_replaced,
            Self::the_operator_chooses_the_leader,
            Self::a_move_leaves_no_second_copy,
            Self::impossible_requests_change_nothing,
            Self::the_log_is_cut_right_after_a_restart,
        ];
        self.climate.snapshot_padding = self.climate.snapshot_padding.min(3 << 10);
        promises[number % promises.len()](self);
        self.come_to_rest();
    }

    /// Begins with a paused planner, and with one group on the machines 1 to 3. Only machine 0 votes in the catalog.
    fn begin_course(&mut self, hosts: usize) -> u64 {
        self.prepare_placement(hosts, hosts, 3..=3);
        self.placing.zones = 1;
        for at in (0..hosts).filter(|it| !(1..=3).contains(it)) {
            self.machines[at]
                .breakdown
                .is_nearly_full
                .store(true, Relaxed);
            self.machines[at].broken_until = FOREVER;
        }
        self.begin_placement(1);
        self.set_paused(true);
        let id = self.create_with_data();
        self.machines.iter_mut().for_each(|it| it.broken_until = 0);
        self.wait_for_calls("demote");
        while self.report(0).hosts.iter().any(|it| it.is_nearly_full) {
            self.pass(SECOND / 2);
        }
        id
    }

    fn create_with_data(&mut self) -> u64 {
        self.create_placed(0, PLAIN, Policy::replicas(3));
        self.wait_for_calls("create");
        let id = *self
            .placing
            .known
            .keys()
            .next_back()
            .expect("the group is created");
        self.use_group(0, id);
        id
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.complete(0, |it| async move {
            if is_paused {
                it.pause().await
            } else {
                it.resume().await
            }
        })
        .expect("the catalog works");
    }

    fn use_group(&mut self, at: usize, id: u64) {
        let before = (self.totals.writes, self.totals.reads);
        self.write_placed(at, id, 100);
        self.wait_for_calls("write");
        self.query_placed(at, id);
        self.wait_for_calls("read");
        assert!(
            self.totals.writes > before.0 && self.totals.reads > before.1,
            "a call has failed"
        );
    }

    fn move_now(&mut self, id: u64, from: usize, to: usize) {
        let moves = self.totals.manual_moves;
        self.move_placed(0, id, from, to);
        self.wait_for_calls("move");
        assert!(self.totals.manual_moves > moves, "a move has failed");
    }

    fn leader_of(&self, id: u64) -> Option<usize> {
        self.replicas(Some(id))
            .iter()
            .find(|it| it.1.is_leader)
            .map(|it| it.0)
    }

    /// Returns the machines of the group of a course. The first one leads.
    fn cast(&mut self, id: u64) -> [usize; 3] {
        while !self.report(0).is_at_rest {
            self.pass(SECOND / 4);
        }
        let mut all = [1, 2, 3];
        all.sort_by_key(|&it| Some(it) != self.leader_of(id));
        all
    }

    fn restart(&mut self, at: usize) {
        self.crash(at);
        self.start(at);
    }

    fn break_kinds(&mut self, at: usize) {
        self.machines[at].breakdown.kinds.store(true, Relaxed);
        self.machines[at].broken_until = FOREVER;
    }

    /// The restarts apply all earlier records of the group again.
    fn a_host_returns_to_a_group(&mut self) {
        let id = self.begin_course(4);
        self.move_now(id, 1, 0);
        self.move_now(id, 2, 1);
        self.pass(SECOND / 2);
        for at in [1, 2] {
            self.restart(at);
            self.use_group(at, id);
        }
    }

    fn groups_work_without_the_catalog(&mut self) {
        let id = self.begin_course(5);
        let second = self.create_with_data();
        self.pass(SECOND / 2);
        self.stop_for_long(0);
        (1..5).for_each(|at| self.restart(at));
        for at in 1..5 {
            [id, second]
                .into_iter()
                .for_each(|it| self.use_group(at, it));
        }
        assert!(!self.report(4).is_current);
        assert_eq!(
            self.complete(4, |it| async move { it.names().await })
                .map(|it| it.len()),
            Ok(2)
        );
    }

    fn old_replicas_stay_until_all_voters_know(&mut self) {
        let id = self.begin_course(4);
        let [leader, old, ignorant] = self.cast(id);
        self.break_kinds(0);
        self.move_placed(0, id, old, 0);
        self.pass(2 * SECOND);
        let voters = |world: &Self| {
            world
                .replicas(Some(id))
                .into_iter()
                .find(|it| it.0 == leader)
                .map(|it| it.1.members.voters)
        };
        let before = voters(self);
        assert!(
            self.replicas(Some(id))
                .iter()
                .all(|it| it.1.members.learners.len() == 1),
            "a replica that does not run has got a vote"
        );
        self.network.cut_until[leader][ignorant] = FOREVER;
        self.machines[0].broken_until = self.now;
        self.wait_until("the members do not change", 30 * SECOND, |world| {
            voters(world) != before
        });
        self.pass(2 * SECOND);
        self.stop_for_long(leader);
        self.use_group(ignorant, id);
    }

    /// The plan would remove two healthy replicas.
    fn an_old_plan_is_refused(&mut self) {
        let id = self.begin_course(4);
        self.change_policy(0, id, Policy::replicas(1));
        self.wait_for_calls("policy");
        self.machines[0].hanging_jobs = self.counter..u64::MAX;
        self.set_paused(false);
        self.pass(SECOND / 2);
        self.change_policy(0, id, Policy::replicas(3));
        self.wait_for_calls("policy");
        // The next plan must not correct the old one.
        self.machines[0].hanging_jobs = self.counter..u64::MAX;
        self.pass(3 * SECOND);
    }

    fn idle_followers_notice_a_failed_replica(&mut self) {
        let id = self.begin_course(4);
        let [leader, ..] = self.cast(id);
        self.pass(4 * SECOND);
        self.break_kinds(leader);
        self.restart(leader);
        self.wait_until(
            "an idle group stays without a leader",
            15 * SECOND,
            |world| world.leader_of(id).is_some(),
        );
        self.set_paused(false);
        self.wait_until("a broken replica is not replaced", 30 * SECOND, |world| {
            world.replicas(Some(id)).len() == 3
        });
    }

    /// The host gets the first entry of the split in time, but copies its parent only after the last one.
    fn a_lagging_parent_splits(&mut self) {
        let id = self.begin_course(4);
        let [_, other, late] = self.cast(id);
        match self.dice.chance(700) {
            true => self.machines[late].hanging_jobs = self.counter..u64::MAX,
            false => self.stop_for_long(late),
        }
        self.split_placed(0, id);
        self.wait_for_calls("split");
        let child = *self
            .placing
            .known
            .keys()
            .next_back()
            .expect("there are groups");
        assert_ne!(child, id, "a split needs more than a majority");
        [id, child].into_iter().for_each(|it| self.use_group(0, it));
        let from = if self.dice.chance(300) { late } else { other };
        self.move_placed(0, child, from, 0);
        self.pass(SECOND);
    }

    fn a_split_without_its_child_is_aborted(&mut self) {
        let id = self.begin_course(4);
        let [leader, first, second] = self.cast(id);
        // In the second case, the child has a majority, but the leader of the parent does not see this.
        let broken = if self.dice.chance(400) {
            vec![first, second]
        } else {
            vec![leader]
        };
        broken.iter().for_each(|&at| self.break_kinds(at));
        self.split_placed(leader, id);
        self.wait_until("a split does not begin", 10 * SECOND, |world| {
            world.replicas(None).len() > 3
        });
        if broken.len() > 1 && self.dice.chance(500) {
            let child = self.placing.splits[0].name.clone();
            self.placing.doomed.insert(child.clone());
            assert_eq!(
                self.complete(0, |it| async move { it.delete(&child).await }),
                Ok(())
            );
        }
        self.stop_for_long(0);
        self.use_group(first, id);
        self.machines[0].starts_at = Some(self.now);
        self.wait_for_calls("split");
        assert_eq!(self.totals.splits_aborted, 1);
    }

    /// The state machine panics after the read was granted, but before it is answered.
    fn a_granted_read_outlasts_its_replica(&mut self) {
        let id = self.begin_course(4);
        let [leader, ..] = self.cast(id);
        let machine = &mut self.machines[leader];
        machine.breakdown.apply_panic.store(true, Relaxed);
        (machine.broken_until, machine.slow_until) = (FOREVER, self.now + SECOND);
        self.write_placed(0, id, 0);
        for _ in 0..10 {
            self.query_placed(0, id);
            self.pass(MILLISECOND + self.network.latency / 2);
        }
        self.wait_for_calls("read");
    }

    fn recover_placed(&mut self, at: usize, id: u64, lost: &[usize]) -> Result<(), PlacementError> {
        let (group, lost): (_, Vec<_>) = (
            self.placing.known[&id].name.clone(),
            lost.iter().copied().map(name).collect(),
        );
        self.placing.watch.recovered.insert(id);
        let result = self.complete(at, |it| async move { it.recover(&group, lost).await });
        self.totals.groups_recovered += u64::from(result.is_ok());
        result
    }

    /// The remaining replica has the last write, but may not know that it is committed. The lost hosts come back afterwards.
    fn a_group_is_recovered(&mut self) {
        let id = self.begin_course(4);
        let [leader, first, remaining] = self.cast(id);
        assert!(matches!(
            self.recover_placed(0, id, &[]),
            Err(PlacementError::Group(..))
        ));
        self.stop_for_long(first);
        let writes = self.totals.writes;
        self.write_placed(leader, id, 0);
        while self.totals.writes == writes {
            self.step(FOREVER);
        }
        self.stop_for_long(leader);
        self.write_placed(remaining, id, 0);
        self.pass(2 * SECOND);
        assert!(matches!(
            self.recover_placed(0, id, &[first]),
            Err(PlacementError::Member(..))
        ));
        assert_eq!(self.recover_placed(0, id, &[first, leader]), Ok(()));
        self.use_group(0, id);
    }

    fn a_cluster_is_recovered(&mut self) {
        self.prepare_placement(3, 3, 3..=3);
        self.begin_placement(3);
        let id = self.create_with_data();
        self.come_to_rest();
        self.lose_majority();
        self.wait_until(
            "a group without a majority is not reported",
            60 * SECOND,
            |world| {
                let mut problems = world
                    .handle(0, FIRST)
                    .into_iter()
                    .flat_map(|it| it.status().problems);
                world.is_whole() && problems.any(|it| matches!(it, Problem::MajorityLost { .. }))
            },
        );
        self.pass(SECOND);
        assert_eq!(self.recover_placed(0, id, &[]), Ok(()));
        self.use_group(1, id);
    }

    fn a_nearly_full_host_receives_nothing(&mut self) {
        self.prepare_placement(4, 4, 3..=3);
        self.machines[3]
            .breakdown
            .is_nearly_full
            .store(true, Relaxed);
        self.machines[3].broken_until = FOREVER;
        self.begin_placement(3);
        // `enable` does not wait for a host that is silent for the moment. The one that stops must have reported its kinds.
        while self
            .report(0)
            .hosts
            .iter()
            .filter(|it| !it.zone.is_empty())
            .count()
            < 4
        {
            self.pass(SECOND / 4);
        }
        (0..3).for_each(|_| self.create_placed(3, PLAIN, Policy::replicas(3)));
        // After a long election, the stopped host would count as lost, and the calls would be refused.
        self.wait_for_calls("create");
        self.stop_for_long(1);
        self.pass(7 * SECOND);
        assert!(
            self.placing.known.len() == 3 && self.replicas(None).iter().all(|it| it.0 != 3),
            "a nearly full host has a replica"
        );
    }

    /// The jobs of the old replica end only when the catalog has given the host a new one.
    fn late_jobs_miss_the_next_stay(&mut self) {
        self.climate.max_log_bytes = Some(32 << 10);
        let id = self.begin_course(4);
        let [_, other, late] = self.cast(id);
        self.machines[late].hanging_jobs = self.counter..u64::MAX;
        (0..9).for_each(|_| self.write_placed(0, id, 4 << 10));
        self.wait_for_calls("write");
        self.pass(SECOND);
        self.machines[late].hanging_jobs.end = self.counter;
        self.move_now(id, late, 0);
        self.move_placed(0, id, other, late);
        self.pass(3 * SECOND);
    }

    fn the_operator_chooses_the_leader(&mut self) {
        let id = self.begin_course(4);
        let [_, first, second] = self.cast(id);
        for to in [first, 0, second] {
            let group = self.placing.known[&id].name.clone();
            let result =
                self.complete(
                    0,
                    |it| async move { it.request_leader(&group, &name(to)).await },
                );
            assert_eq!(result.is_ok(), to != 0, "{result:?}");
            self.use_group(to, id);
            self.wait_until("the chosen replica does not lead", 30 * SECOND, |world| {
                to == 0 || world.leader_of(id) == Some(to)
            });
        }
    }

    /// Moves a replica from machine 1 to machine 0. The group is split off from another one, so this needs a snapshot.
    fn move_by_snapshot(&mut self) -> u64 {
        let parent = self.begin_course(4);
        self.split_placed(0, parent);
        self.wait_for_calls("split");
        let id = *self
            .placing
            .known
            .keys()
            .next_back()
            .expect("there are groups");
        self.move_now(id, 1, 0);
        id
    }

    fn wait_for_removal_of_snapshots(&mut self, id: u64, at: usize) {
        let has_none = |world: &Self| {
            Files::names(&world.machines[at].disk).is_ok_and(|names| {
                names
                    .iter()
                    .all(|it| !it.starts_with(&format!("{id:016x}-")))
            })
        };
        self.wait_until("the snapshot of a move stays", 90 * SECOND, |world| {
            !DISK || has_none(world)
        });
    }

    fn a_move_leaves_no_second_copy(&mut self) {
        let id = self.move_by_snapshot();
        (0..4).for_each(|at| self.wait_for_removal_of_snapshots(id, at));
        self.restart(0);
        self.move_now(id, 2, 1);
        self.use_group(0, id);
    }

    /// The state machine is ahead of the stored commit index, and no leader changes the hard state.
    fn the_log_is_cut_right_after_a_restart(&mut self) {
        let id = self.move_by_snapshot();
        (0..20).for_each(|_| self.write_placed(0, id, 0));
        self.wait_for_calls("write");
        self.pass(SECOND / 2);
        (1..4).for_each(|at| self.stop_for_long(at));
        self.restart(0);
        self.pass(12 * SECOND);
        self.restart(0);
        self.wait_until("a replica does not start again", 30 * SECOND, |world| {
            !world.replicas(Some(id)).is_empty()
        });
    }

    fn impossible_requests_change_nothing(&mut self) {
        self.prepare_placement(3, 3, 3..=3);
        self.begin_placement(3);
        let id = self.create_with_data();
        let host = self.handle(0, FIRST).expect("the host runs").clone();
        let removed = self.complete(0, |_| async move { host.remove_member(name(2)).await });
        assert_eq!(removed, Err(WriteError::TooFewHosts));
        let group = self.placing.known[&id].name.clone();
        let changed = self.complete(1, |it| async move {
            it.set_policy(&group, Policy::replicas(4)).await
        });
        assert!(
            matches!(changed, Err(PlacementError::Replicas { .. })),
            "{changed:?}"
        );
        self.use_group(2, id);
    }

    fn a_lost_host_is_replaced(&mut self) {
        self.prepare_placement(9, 9, 3..=3);
        self.begin_placement(5);
        let ids = [(); 3].map(|()| self.create_with_data());
        self.wait_for_calls("demote");
        let (lost, created) = (1 + self.dice.position(8), self.totals.replicas_created);
        self.shut_down(lost, FOREVER);
        self.pass(2 * SECOND);
        assert_eq!(
            self.totals.replicas_created, created,
            "a host is repaired before `repair_after`"
        );
        self.wait_for_repair();
        ids.into_iter().for_each(|it| self.use_group(0, it));
        self.begin_change(None, Some(lost));
        self.retire(lost);
    }
}
