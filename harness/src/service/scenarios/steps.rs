//! The steps that many scenarios share.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use almadia_host::{OpenError, Placement, PlacementReport, Policy, Problem, Status, Verification};

use crate::service::checks::{check_rest, describe};
use crate::service::cluster::{Handle, Presence, SMALL_LOG_BYTES, Signal};
use crate::service::code::{Defect, FailureMode, Hook, Observed, Sort};
use crate::service::operator::Operator;
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;

pub(super) const NEXT_COMMAND_PANICS: Defect = Defect {
    is_single: true,
    ..Defect::new(Hook::Apply, FailureMode::Panics, FOREVER)
};

impl World<'_> {
    pub(super) fn has_disk(&self) -> bool {
        self.cluster.config.first == Sort::Disk
    }

    /// Waits until the cluster is complete and healthy, and returns the leader of the first group.
    pub(super) fn wait_until_healthy(&mut self) -> usize {
        self.heal();
        self.pass(SECOND);
        self.cluster
            .leader()
            .expect("a healthy cluster has a leader")
    }

    /// Waits until the replicas of about ten changed services have compared their states.
    pub(super) fn wait_for_comparisons(&mut self) {
        self.pass(25 * SECOND);
    }

    pub(super) fn status(&self, at: usize, group: u64) -> Status {
        self.cluster
            .handle(at, group)
            .expect("the group is open")
            .status()
    }

    pub(super) fn has_problem(&self, at: usize, is_it: impl Fn(&Problem) -> bool) -> bool {
        self.status(at, FIRST).problems.iter().any(is_it)
    }

    pub(super) fn are_all_open(&self) -> bool {
        self.operator
            .statuses(|at, group| self.cluster.handle(at, group))
            .is_some()
    }

    pub(super) fn start(&mut self, at: usize) {
        self.operate(|operator, console| operator.start(console, at));
    }

    pub(super) fn error_of_start(&mut self, at: usize) -> Option<OpenError> {
        self.cluster.open(at).err()
    }

    pub(super) fn stop_for_long(&mut self, at: usize) {
        self.cluster.end_process(at, false);
        self.cluster.machines[at].starts_at = Some(FOREVER);
    }

    /// Lets transactions and flushes fail. For a state machine in memory, only `restore` fails.
    pub(super) fn break_database(&mut self, at: usize, until: Time) {
        for hook in [Hook::Apply, Hook::Flush, Hook::Restore] {
            self.cluster.machines[at].add_defect(Defect::new(hook, FailureMode::Fails, until));
        }
    }

    pub(super) fn state_machine(&mut self, at: usize, group: u64) -> Observed {
        self.cluster
            .state_machine(at, group, self.cluster.config.first)
    }

    /// Writes twice the limit of the log, and waits for each result.
    pub(super) fn fill_log(&mut self, at: usize, group: u64) {
        for _ in 0..8 {
            (0..4).for_each(|_| self.write(at, group, SMALL_LOG_BYTES / 16));
            self.wait_until("a write does not end", 10 * SECOND, |world| {
                !world.is_calling("write")
            });
        }
    }

    /// Compares the states through a call, and returns its result.
    pub(super) fn verify_now(&mut self, at: usize, group: u64) -> Verification {
        self.try_to_verify(at, group).expect("`verify` has failed")
    }

    pub(super) fn create_group(&mut self) {
        let may_derive = self.view().is_whole();
        self.operate(|operator, console| operator.create_group(console, may_derive));
    }

    /// Creates a group, and waits until all members have opened it.
    pub(super) fn second_group(&mut self) -> u64 {
        self.create_group();
        self.wait_until_healthy();
        self.operator.group_ids()[1]
    }

    pub(super) fn set_presence(&mut self, at: usize, group: u64, presence: Presence) {
        self.operate(|_, console| console.set_presence(at, group, presence));
    }

    pub(super) fn close_group(&mut self, at: usize, group: u64, until: Option<Time>) {
        self.operate(|operator, console| operator.close_group(console, at, group, until));
    }

    /// Closes a group on a machine until the faults end.
    pub(super) fn close_for_long(&mut self, at: usize, group: u64) {
        self.close_group(at, group, Some(FOREVER));
        self.wait_until("a group does not close", 5 * SECOND, |world| {
            !world.is_calling("close")
        });
    }

    /// Lets a single host form its cluster, and restarts it with `join`, so that it can grow later.
    pub(super) fn prepare_growth(&mut self) {
        self.wait_until_healthy();
        self.cluster.end_process(0, false);
        self.cluster.machines[0].may_form = false;
        self.wait_until_healthy();
    }

    pub(super) fn begin_change(&mut self, add: Option<usize>, remove: Option<usize>) {
        self.operate(|operator, console| operator.begin_change(console, add, remove));
    }

    /// Replaces the machines of a new world. The first `hosts` ones will form the cluster.
    pub(super) fn prepare_placement(
        &mut self,
        hosts: usize,
        machines: usize,
        replicas: RangeInclusive<usize>,
    ) {
        let config = &mut self.cluster.config;
        (config.listed, config.has_kinds) = (hosts, true);
        config.snapshot_padding = config.snapshot_padding.min(3 << 10);
        self.cluster.set_machines(machines);
        (self.operator.members, self.operator.placed.replicas) =
            ((0..hosts).collect(), Some(replicas.into_inner()));
    }

    /// Forms the cluster, and enables placement. All members after the first `voters` become
    /// learners.
    pub(super) fn begin_placement(&mut self, voters: usize) {
        self.wait_until("placement is not enabled", 60 * SECOND, |world| {
            world.operator.placed.is_enabled
        });
        for at in voters..self.operator.members.len() {
            self.operate(|operator, console| operator.begin_role(console, at, true));
        }
    }

    pub(super) fn wait_for_roles(&mut self) {
        self.wait_until("a voter is not demoted", 120 * SECOND, |world| {
            world.operator.changes.is_empty()
        });
    }

    /// Begins a call on a running host. Returns the place of its result.
    pub(super) fn call_on<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        at: usize,
        kind: &'static str,
        call: impl FnOnce(Handle) -> F,
    ) -> Rc<Cell<Option<T>>> {
        let result = Rc::new(Cell::new(None));
        let host = self.cluster.handle(at, FIRST).expect("the host runs");
        let (slot, call) = (Rc::clone(&result), call(host.clone()));
        self.cluster.call(at, (kind, 0), async move {
            slot.set(Some(call.await));
            Signal::Nothing
        });
        result
    }

    /// Like [`complete_on`](Self::complete_on), for a call of placement.
    pub(crate) fn complete<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        at: usize,
        call: impl FnOnce(Placement) -> F,
    ) -> T {
        self.complete_on(at, |it| call(it.placement()))
    }

    /// Makes a call on a running host, and lets the time pass until it returns.
    pub(super) fn complete_on<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        at: usize,
        call: impl FnOnce(Handle) -> F,
    ) -> T {
        let result = self.call_on(at, "complete", call);
        self.wait_for_result(&result)
    }

    /// Lets the time pass until a call from [`call_on`](Self::call_on) returns.
    pub(super) fn wait_for_result<T>(&mut self, result: &Cell<Option<T>>) -> T {
        let limit = self.now() + 120 * SECOND;
        loop {
            match result.take() {
                Some(result) => return result,
                None => assert!(
                    self.step(limit),
                    "a call does not return{}",
                    describe(self.view())
                ),
            }
        }
    }

    pub(super) fn report(&mut self, at: usize) -> PlacementReport {
        let report = self.complete(at, |it| async move { it.report().await });
        report.expect("a running member has a report")
    }

    pub(super) fn wait_for_repair(&mut self) -> PlacementReport {
        let limit = self.now() + 600 * SECOND;
        loop {
            self.pass(2 * SECOND);
            let at = self.any_member().expect("a member runs");
            let report = self.report(at);
            if report.is_at_rest && report.groups.iter().all(|it| it.missing == 0) {
                self.check(|checks, view| check_rest(view, checks, &report));
                return report;
            }
            assert!(
                self.now() < limit,
                "the cluster does not repair itself{}\n{report}",
                describe(self.view())
            );
        }
    }

    /// Begins to create a group with three replicas.
    pub(super) fn create_placed(&mut self, at: usize) {
        let sort = self.cluster.config.first;
        self.operate(|_, console| Operator::create_placed(console, at, sort, Policy::replicas(3)));
    }

    pub(super) fn move_placed(&mut self, at: usize, id: u64, from: usize, to: usize) {
        self.operate(|operator, console| operator.move_placed(console, at, id, [from, to]));
    }

    pub(super) fn change_policy(&mut self, at: usize, id: u64, policy: Policy) {
        self.operate(|operator, console| operator.change_policy(console, at, id, policy));
    }

    pub(super) fn split_placed(&mut self, at: usize, id: u64) {
        self.operate(|operator, console| operator.split_placed(console, at, id));
    }
}

pub(super) fn wait_for_problem(world: &mut World<'_>, at: usize, is_it: fn(&Problem) -> bool) {
    world.wait_until("a problem is not reported", 15 * SECOND, |world| {
        world.cluster.handle(at, FIRST).is_some() && world.has_problem(at, is_it)
    });
}
