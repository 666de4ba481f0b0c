//! The scenarios about opening and closing groups.

use almadia_host::{Divergence, OpenError, Problem, State, WriteError};

use super::placement::{restart, use_group};
use super::steps::NEXT_COMMAND_PANICS;
use crate::service::cluster::{Call, Presence, SMALL_LOG_BYTES, Signal};
use crate::service::code::{Defect, FailureMode, Hook, PANIC, ProgramBug};
use crate::service::faults::Fault;
use crate::service::operator::{Group, Operator};
use crate::service::units::{FIRST, FOREVER, SECOND};
use crate::service::world::World;

/// A group that the operator never creates.
const UNKNOWN: u64 = u64::MAX;

pub(super) fn a_cancelled_opening_ends(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(1);
    world.create_group();
    world.wait_until("a group is not opened", SECOND, |world| {
        world.is_calling("open")
    });
    world.pass(SECOND / 10);
    if let Some(running) = &mut world.cluster.machines[0].running {
        running.calls.clear();
        running.application.groups.clear();
    }
    world.pass(SECOND);
    world.create_group();
    let group = world.operator.group_ids()[2];
    world.operator.reacts_slowly = true;
    world.set_presence(0, group, Presence::Closed(FOREVER));
    // The second call waits behind the first attempt.
    for _ in 0..2 {
        let host = world
            .cluster
            .handle(0, FIRST)
            .cloned()
            .expect("the host runs");
        let (closer, state) = (host.clone(), world.state_machine(0, group));
        world.cluster.call(0, ("open in vain", group), async move {
            let error = host.group(group, state).await.err();
            assert!(
                matches!(error, Some(OpenError::GroupClosed(_))),
                "{error:?}"
            );
            Signal::Nothing
        });
        world.pass(SECOND / 10);
        world.cluster.call(0, ("close", group), async move {
            closer.close_group(group).await.expect("the host runs");
            Signal::Nothing
        });
        world.wait_until("closing waits for an opening", SECOND, |world| {
            !world.is_calling("close") && !world.is_calling("open in vain")
        });
    }
}

fn opening(world: &mut World<'_>, group: u64) -> Call {
    let host = world
        .cluster
        .handle(0, FIRST)
        .cloned()
        .expect("the host runs");
    let machine = world.state_machine(0, group);
    Box::pin(async move { Operator::after_opening(0, group, host.group(group, machine).await) })
}

fn drop_neglected(world: &mut World<'_>) {
    let running = world.cluster.machines[0]
        .running
        .as_mut()
        .expect("the host runs");
    running.application.neglected.clear();
    world.cluster.wake_now(0);
}

fn close_and_wait(world: &mut World<'_>, group: u64) {
    world.operate(|_, console| Operator::call_close(console, 0, group, Some(FOREVER)));
    world.wait_until("a group does not close", 10 * SECOND, |it| {
        !it.is_calling("close")
    });
}

pub(super) fn an_opening_can_be_given_up_at_any_time(world: &mut World<'_>) {
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    world.close_for_long(0, group);
    // The operator would drop the futures too.
    world.next_look = FOREVER;
    for time in [0, SECOND / 200, SECOND / 50, SECOND] {
        let call = opening(world, group);
        world.operate(|_, console| console.neglect(0, call));
        world.pass(time);
        drop_neglected(world);
        world.wait_until(
            "a group stays open without its caller",
            5 * SECOND,
            |world| !world.cluster.machines[0].injector.has_machine(group),
        );
    }
    // The group has opened for a caller that gives up only after the next opening.
    let call = opening(world, group);
    world.operate(|_, console| console.neglect(0, call));
    world.pass(SECOND);
    close_and_wait(world, group);
    let call = opening(world, group);
    world.cluster.call(0, ("open", group), call);
    world.pass(SECOND);
    drop_neglected(world);
    world.pass(3 * SECOND);
    let state = world.cluster.handle(0, group).map(|it| it.status().state);
    assert_ne!(
        state,
        Some(State::Closed),
        "an old caller closes a later opening"
    );
    world.next_look = world.cluster.now;
    closing_waits_for_all_state_machines(world, group);
}

/// A second call to open the group is refused, and its state machine takes a long time to be
/// dropped.
fn closing_waits_for_all_state_machines(world: &mut World<'_>, group: u64) {
    world.wait_until_healthy();
    world.operator.reacts_slowly = true;
    world.cluster.machines[0].hanging_jobs = world.cluster.counter..u64::MAX;
    open_in_vain(world, group, None, |it| {
        matches!(it, OpenError::GroupInUse(_))
    });
    world.close_group(0, group, None);
    world.pass(3 * SECOND);
}

fn open_in_vain(
    world: &mut World<'_>,
    group: u64,
    backup: Option<Vec<u8>>,
    is_expected: fn(&OpenError) -> bool,
) {
    let host = world
        .cluster
        .handle(0, FIRST)
        .cloned()
        .expect("the host runs");
    let machine = world
        .cluster
        .spare_machine(group, world.cluster.config.first, Some(0));
    world.cluster.call(0, ("open in vain", group), async move {
        let opened = match backup {
            Some(backup) => host.restore_group(group, backup, machine).await,
            None => host.group(group, machine).await,
        };
        let error = opened.err();
        assert!(
            error.as_ref().is_some_and(is_expected),
            "a wrong opening returns {error:?}"
        );
        Signal::Nothing
    });
}

pub(super) fn wrong_calls_change_nothing(world: &mut World<'_>) {
    world.cluster.machines[0].adjust = |it| it.on_divergence(Divergence::Ignore);
    let group = world.second_group();
    world.write(0, group, 0);
    world.wait_until_healthy();
    world.operator.reacts_slowly = true;
    world.close_for_long(0, group);
    let host = world
        .cluster
        .handle(0, FIRST)
        .cloned()
        .expect("the host runs");
    world.cluster.call(0, ("wrong calls", FIRST), async move {
        let no_group = Err(WriteError::NoSuchGroup);
        assert_eq!(host.close_group(FIRST).await, no_group);
        assert_eq!(host.delete_group(FIRST).await, no_group);
        assert_eq!(host.delete_group(UNKNOWN).await, no_group);
        assert_eq!(
            host.add_member(String::new()).await,
            Err(WriteError::NoSuchMember)
        );
        assert_eq!(host.verify().await.err(), Some(WriteError::NotCompared));
        Signal::Nothing
    });
    open_in_vain(world, 0, None, |it| matches!(it, OpenError::GroupId));
    open_in_vain(world, FIRST, None, |it| {
        matches!(it, OpenError::GroupInUse(_))
    });
    open_in_vain(world, group, Some(Vec::new()), |it| {
        matches!(it, OpenError::GroupExists(_))
    });
    world.wait_until("a wrong call does not end", 5 * SECOND, |world| {
        !world.is_calling("wrong calls") && !world.is_calling("open in vain")
    });
    open_in_vain(world, UNKNOWN, Some(Vec::new()), |it| {
        matches!(it, OpenError::NotAlone)
    });
    // The attempt has created the group.
    world
        .operator
        .groups
        .insert(UNKNOWN, Group::new(world.cluster.config.first));
    world.set_presence(0, UNKNOWN, Presence::Closed(FOREVER));
    world.wait_until("a wrong call does not end", 5 * SECOND, |it| {
        !it.is_calling("open in vain")
    });
    world.operator.delete_group(group);
    world.wait_until_healthy();
    open_in_vain(world, group, None, |it| {
        matches!(it, OpenError::GroupDeleted(_))
    });
}

pub(super) fn a_panic_stops_only_its_replica(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = (0..3).find(|&at| world.status(at, group).is_leader);
    let leader = leader.expect("the group has a leader");
    // The operator would open the group again.
    world.next_look = FOREVER;
    world.cluster.machines[leader].add_defect(NEXT_COMMAND_PANICS);
    for (at, group) in [(leader, group), ((leader + 1) % 3, group), (leader, FIRST)] {
        world.write(at, group, 0);
        world.wait_until("a panic stops other replicas", 8 * SECOND, |it| {
            !it.is_calling("write")
        });
    }
    world.wait_until("a panic is not reported", 2 * SECOND, |world| {
        world.has_problem(leader, |it| matches!(it, Problem::GroupFailed { .. }))
    });
    world.next_look = world.cluster.now;
}

pub(super) fn a_panic_at_a_position_is_reported(world: &mut World<'_>) {
    let group = world.second_group();
    (0..8).for_each(|_| world.write(0, group, SMALL_LOG_BYTES / 16));
    world.wait_until_healthy();
    // The entry of the next term has no command, so the state machine gets its position only when
    // the log is compacted.
    world.cluster.crash(0);
    world.wait_until_healthy();
    world.next_look = FOREVER;
    world.cluster.machines[0].add_defect(Defect {
        group: Some(group),
        ..Defect::new(Hook::Flush, FailureMode::Panics, FOREVER)
    });
    (0..32).for_each(|_| world.write(0, FIRST, SMALL_LOG_BYTES / 16));
    world.wait_until("the panic is not reported", 10 * SECOND, |world| {
        matches!(world.status(0, group).state, State::Failed(error) if error.contains(PANIC))
    });
    world.next_look = world.cluster.now;
}

/// Only a cut-off host has asked for the group. For the operator, this looks like a group that the
/// recovery has forgotten.
pub(super) fn a_deletion_waits_for_a_host_that_opens_its_group(world: &mut World<'_>) {
    world.wait_until_healthy();
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, 1..3);
    world.operate(|operator, console| operator.recover(console, [1, 2].into(), false));
    world.wait_until_healthy();
    world.cluster.network.isolate(2, FOREVER);
    world.operator.broken = Some(2);
    world.pass(3 * SECOND);
    world.operate(|operator, console| operator.create_group(console, false));
    let id = world.operator.group_ids()[1];
    (0..2).for_each(|at| world.set_presence(at, id, Presence::Opening));
    world.look();
    world.operator.delete_group(id);
    world.pass(2 * SECOND);
    (0..2).for_each(|at| world.set_presence(at, id, Presence::Closed(FOREVER)));
    world.operator.broken = None;
    world.heal();
    assert!(world.operator.deleted.contains_key(&id));
}

/// The old program pauses in the first group, before the deletion.
pub(super) fn a_deleted_group_does_not_open_after_a_rollback(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = None;
    let group = world.second_group();
    (0..20).for_each(|_| use_group(world, 0, FIRST));
    world.operator.delete_group(group);
    world.wait_until_healthy();
    world.checks.hosts.expects_alarms = true;
    *world.cluster.machines[0].injector.program_bug() = (ProgramBug::Old, Some(FIRST));
    restart(world, 0);
    let machine = world.state_machine(0, group);
    let opened = world.call_on(0, "complete", |it| async move {
        it.group(group, machine).await.is_ok()
    });
    world.pass(5 * SECOND);
    assert_ne!(opened.take(), Some(true), "a deleted group opens again");
    world.operate(|_, console| console.correct_program(0));
    restart(world, 0);
}
