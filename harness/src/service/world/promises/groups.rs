//! The promises about opening and closing groups.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{Divergence, OpenError, Problem, State, WriteError};

use super::FOREVER;
use crate::service::network::SECOND;
use crate::service::observed::Observed;
use crate::service::world::clients::{Call, Outcome};
use crate::service::world::disasters::reader;
use crate::service::world::operator::Presence;
use crate::service::world::{FIRST, World};

/// A group that the operator never creates.
const UNKNOWN: u64 = u64::MAX;

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn a_cancelled_opening_ends(&mut self) {
        self.calm();
        self.stop_for_long(1);
        self.create_group();
        self.wait_until("a group is not opened", SECOND, |world| {
            world.is_calling("open")
        });
        self.pass(SECOND / 10);
        if let Some(running) = &mut self.machines[0].running {
            running.calls.clear();
            running.groups.clear();
        }
        self.pass(SECOND);
        self.create_group();
        let group = self.group_ids()[2];
        self.is_patient = true;
        self.set_presence(0, group, Presence::Closed(FOREVER));
        // The second call waits behind the first attempt.
        for _ in 0..2 {
            let host = self.handle(0, FIRST).cloned().expect("the host runs");
            let (closer, state) = (host.clone(), self.state_machine(0, group));
            self.call(0, ("open in vain", group), async move {
                let error = host.group(group, state).await.err();
                assert!(
                    matches!(error, Some(OpenError::GroupClosed(_))),
                    "{error:?}"
                );
                Outcome::Nothing
            });
            self.pass(SECOND / 10);
            self.call(0, ("close", group), async move {
                closer.close_group(group).await.expect("the host runs");
                Outcome::Nothing
            });
            self.wait_until("closing waits for an opening", SECOND, |world| {
                !world.is_calling("close") && !world.is_calling("open in vain")
            });
        }
    }

    /// Returns a state machine whose disk no other one uses.
    fn spare_machine(&mut self, group: u64) -> Observed<DISK> {
        let directory = self.next_number();
        let own = std::mem::replace(&mut self.machines[0].directory, directory);
        let machine = self.state_machine(0, group);
        self.machines[0].directory = own;
        machine
    }

    fn opening(&mut self, group: u64) -> Call<DISK> {
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        let machine = self.state_machine(0, group);
        Box::pin(async move { Outcome::Opened(group, host.group(group, machine).await) })
    }

    fn drop_neglected(&mut self) {
        let running = self.machines[0].running.as_mut().expect("the host runs");
        running.neglected.clear();
        let id = running.id;
        self.wake_at(id, self.now);
    }

    fn close_and_wait(&mut self, group: u64) {
        self.call_close(0, group, Some(FOREVER));
        self.wait_until("a group does not close", 10 * SECOND, |it| {
            !it.is_calling("close")
        });
    }

    pub(super) fn an_opening_can_be_given_up_at_any_time(&mut self) {
        let group = self.second_group();
        self.is_patient = true;
        self.close_for_long(0, group);
        // The operator would drop the futures too.
        self.next_look = FOREVER;
        for time in [0, SECOND / 200, SECOND / 50, SECOND] {
            let opening = self.opening(group);
            self.neglect_opening(0, group, opening);
            self.pass(time);
            self.drop_neglected();
            self.wait_until(
                "a group stays open without its caller",
                5 * SECOND,
                |world| !world.machines[0].breakdown.has_machine(group),
            );
        }
        // The group has opened for a caller that gives up only after the next opening.
        let opening = self.opening(group);
        self.neglect_opening(0, group, opening);
        self.pass(SECOND);
        self.close_and_wait(group);
        let opening = self.opening(group);
        self.call(0, ("open", group), opening);
        self.pass(SECOND);
        self.drop_neglected();
        self.pass(3 * SECOND);
        let state = self.handle(0, group).map(|it| it.status().state);
        assert_ne!(
            state,
            Some(State::Closed),
            "an old caller closes a later opening"
        );
        self.next_look = self.now;
        self.closing_waits_for_all_state_machines(group);
    }

    /// A second call to open the group is refused, and its state machine takes a long time to be dropped.
    fn closing_waits_for_all_state_machines(&mut self, group: u64) {
        self.calm();
        self.is_patient = true;
        self.machines[0].hanging_jobs = self.counter..u64::MAX;
        self.open_in_vain(group, None, |it| matches!(it, OpenError::GroupInUse(_)));
        self.close_group(0, group, None);
        self.pass(3 * SECOND);
    }

    fn open_in_vain(
        &mut self,
        group: u64,
        backup: Option<Vec<u8>>,
        is_expected: fn(&OpenError) -> bool,
    ) {
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        let machine = self.spare_machine(group);
        self.call(0, ("open in vain", group), async move {
            let opened = match backup {
                Some(backup) => {
                    host.restore_group_from(group, reader(backup), machine)
                        .await
                }
                None => host.group(group, machine).await,
            };
            let error = opened.err();
            assert!(
                error.as_ref().is_some_and(is_expected),
                "a wrong opening returns {error:?}"
            );
            Outcome::Nothing
        });
    }

    pub(super) fn wrong_calls_change_nothing(&mut self) {
        self.machines[0].adjust = |it| it.on_divergence(Divergence::Ignore);
        let group = self.second_group();
        self.write(0, group, 0);
        self.calm();
        self.is_patient = true;
        self.close_for_long(0, group);
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        self.call(0, ("wrong calls", FIRST), async move {
            let no_group = Err(WriteError::NoSuchGroup);
            assert_eq!(host.close_group(FIRST).await, no_group);
            assert_eq!(host.delete_group(FIRST).await, no_group);
            assert_eq!(host.delete_group(UNKNOWN).await, no_group);
            assert_eq!(host.add_member("").await, Err(WriteError::NoSuchMember));
            assert_eq!(host.verify().await.err(), Some(WriteError::NotCompared));
            Outcome::Nothing
        });
        self.open_in_vain(0, None, |it| matches!(it, OpenError::GroupId));
        self.open_in_vain(FIRST, None, |it| matches!(it, OpenError::GroupInUse(_)));
        self.open_in_vain(group, Some(Vec::new()), |it| {
            matches!(it, OpenError::GroupExists(_))
        });
        self.wait_until("a wrong call does not end", 5 * SECOND, |world| {
            !world.is_calling("wrong calls") && !world.is_calling("open in vain")
        });
        self.open_in_vain(UNKNOWN, Some(Vec::new()), |it| {
            matches!(it, OpenError::NotAlone)
        });
        // The attempt has created the group.
        self.groups.insert(UNKNOWN, Default::default());
        self.set_presence(0, UNKNOWN, Presence::Closed(FOREVER));
        self.wait_until("a wrong call does not end", 5 * SECOND, |it| {
            !it.is_calling("open in vain")
        });
        self.delete_group(group);
        self.calm();
        self.open_in_vain(group, None, |it| matches!(it, OpenError::GroupDeleted(_)));
    }

    pub(super) fn a_panic_stops_only_its_replica(&mut self) {
        let group = self.second_group();
        let leader = (0..3).find(|&at| self.status(at, group).is_leader);
        let leader = leader.expect("the group has a leader");
        // The operator would open the group again.
        self.next_look = FOREVER;
        self.machines[leader]
            .breakdown
            .apply_panic
            .store(true, Relaxed);
        for (at, group) in [(leader, group), ((leader + 1) % 3, group), (leader, FIRST)] {
            self.write(at, group, 0);
            self.wait_until("a panic stops other replicas", 8 * SECOND, |it| {
                !it.is_calling("write")
            });
        }
        self.wait_until("a panic is not reported", 2 * SECOND, |world| {
            world.has_problem(leader, |it| matches!(it, Problem::GroupFailed { .. }))
        });
        self.next_look = self.now;
    }
}
