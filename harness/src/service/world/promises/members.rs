//! The promises about changes of the members.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{Obstacle, Problem, State, WriteError};

use super::FOREVER;
use crate::service::network::SECOND;
use crate::service::world::clients::Outcome;
use crate::service::world::operator::Presence;
use crate::service::world::{FIRST, SMALL_LOG_BYTES, World, name};

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn a_removal_waits_for_closed_groups(&mut self) {
        let group = self.second_group();
        self.is_patient = true;
        self.close_for_long(0, group);
        self.close_for_long(1, group);
        self.begin_change(None, Some(1));
        self.pass(3 * SECOND);
        assert!(
            self.change.is_some(),
            "a member was removed although a closed group needs it"
        );
        self.wait_until("no host names the closed group", 3 * SECOND, |world| {
            let mut changes = (0..2).flat_map(|at| world.status(at, FIRST).pending_changes);
            changes.any(|it| it.obstacle == Obstacle::ClosedGroups(vec![group]))
        });
        self.set_presence(1, group, Presence::Closed(0));
        self.pass(2 * SECOND);
        assert_ne!(
            self.status(1, FIRST).state,
            State::Removed,
            "a host counts as removed although a group needs it"
        );
    }

    /// The other host has a slow disk, and crashes before it has stored that the removal is committed.
    pub(super) fn a_removed_host_stays_while_it_is_needed(&mut self) {
        let leader = self.calm();
        let leaves = if self.dice.chance(500) {
            leader
        } else {
            1 - leader
        };
        // With a single member, the operator calls that host.
        let other = self.dice.position(2);
        self.members.remove(&other);
        self.begin_change(None, Some(leaves));
        self.look();
        self.members.insert(other);
        for _ in 0..40 {
            let end = self.now + SECOND / 3;
            self.machines[1 - leaves].hangs_until = end;
            while self.change.is_some() && self.step(end) {}
        }
        self.crash(1 - leaves);
    }

    /// The last keepalive that the removed host receives reports a full disk.
    pub(super) fn a_removed_host_passes_its_groups_on(&mut self) {
        let group = self.second_group();
        let leaves = usize::from(self.status(1, group).is_leader);
        self.fill_disk(1 - leaves, FOREVER);
        self.machines[1 - leaves].broken_until = FOREVER;
        self.machines[1 - leaves]
            .breakdown
            .snapshot_error
            .store(true, Relaxed);
        (0..12).for_each(|_| self.write(leaves, group, SMALL_LOG_BYTES / 16));
        self.pass(SECOND);
        self.begin_change(None, Some(leaves));
        self.pass(3 * SECOND);
    }

    pub(super) fn lost_members_can_be_removed(&mut self) {
        self.calm();
        (3..5).for_each(|at| self.retire(at));
        self.pass(3 * SECOND);
        assert!(
            self.has_problem(0, |it| matches!(it, Problem::Unreachable { .. })),
            "a lost member is not reported"
        );
        for at in 3..5 {
            self.begin_change(None, Some(at));
            self.wait_until("a lost member cannot be removed", 10 * SECOND, |world| {
                world.change.is_none()
            });
        }
    }

    pub(super) fn names_stay_consistent(&mut self) {
        self.calm();
        self.machines[0].adjust = |it| it.name("z");
        self.end_process(0, false);
        self.start(0);
        self.next_look = self.now + 5 * SECOND;
        self.wait_until("a host runs under another name", 4 * SECOND, |world| {
            matches!(world.status(0, FIRST).state, State::Failed(_))
        });
        self.machines[0].adjust = std::convert::identity;
        self.end_process(0, false);
        self.next_look = self.now;
        self.a_replacement_is_refused_only_with_current_members();
    }

    fn a_replacement_is_refused_only_with_current_members(&mut self) {
        self.calm();
        (1..3).for_each(|at| self.stop_for_long(at));
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        self.call(0, ("replace", FIRST), async move {
            let result = host.replace_member(name(1), name(2)).await;
            assert_eq!(result, Err(WriteError::AlreadyMember));
            Outcome::Nothing
        });
        self.pass(SECOND);
        assert!(
            self.is_calling("replace"),
            "a host refuses a change although its members may be outdated"
        );
    }

    /// A host misses that an addition is cancelled, and is asked to replace a member by the same name.
    pub(super) fn an_outdated_list_refuses_no_replacement(&mut self) {
        self.calm();
        let [first, second] =
            [0, 1].map(|at| self.handle(at, FIRST).cloned().expect("the host runs"));
        let is_wanted =
            |world: &Self, at| world.status(at, FIRST).wanted_members.contains(&name(4));
        self.call(0, ("add", FIRST), async move {
            let _any = first.add_member(name(4)).await;
            Outcome::Nothing
        });
        self.wait_until("a member is not wanted", 5 * SECOND, |it| {
            is_wanted(it, 0) && is_wanted(it, 1)
        });
        self.network.isolate(0, FOREVER);
        self.call(1, ("cancel", FIRST), async move {
            let _any = second.remove_member(name(4)).await;
            Outcome::Nothing
        });
        self.wait_until("an addition is not cancelled", 20 * SECOND, |it| {
            !is_wanted(it, 1)
        });
        // The operator calls only members.
        let others = std::mem::replace(&mut self.members, [0].into());
        self.begin_change(Some(4), Some(2));
        self.look();
        self.members.extend(others);
    }

    /// The host that has lost its directory does not open a group again.
    pub(super) fn an_incomplete_replacement_is_reported(&mut self) {
        let group = self.second_group();
        self.pass(SECOND);
        self.is_patient = true;
        self.wipe(2);
        self.start(2);
        self.set_presence(2, group, Presence::Closed(FOREVER));
        let obstacles = [
            Obstacle::Groups(vec![group]),
            Obstacle::ClosedGroups(vec![group]),
        ];
        self.wait_until("a group silently lacks a replica", 20 * SECOND, |world| {
            let reports = |(at, obstacle)| {
                world
                    .status(at, FIRST)
                    .pending_changes
                    .iter()
                    .any(|it| it.obstacle == obstacle)
            };
            [0, 2].into_iter().zip(obstacles.clone()).all(reports)
        });
    }
}
