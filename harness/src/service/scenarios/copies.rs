//! The scenarios about hosts that start on copies of directories.

use almadia_host::{OpenError, State};

use crate::service::faults::put_back;
use crate::service::units::{FIRST, FOREVER, SECOND};
use crate::service::world::World;
use crate::service::world::copies::{copy_machine, run_copies};

/// The cluster is idle, so each copy looks like a restart. Two copies would be a majority.
pub(super) fn a_started_copy_leaves_the_original_running(world: &mut World<'_>) {
    world.wait_until_healthy();
    let replicas = |world: &World<'_>| [0, 1, 2].map(|at| world.status(at, FIRST).replica);
    let before = replicas(world);
    for copies in [&[3][..], &[3, 4]] {
        world.pass(5 * SECOND);
        copies
            .iter()
            .for_each(|&to| copy_machine(world, to - 3, to));
        run_copies(world, copies);
        world.wait_until_healthy();
    }
    assert_eq!(replicas(world), before);
}

/// The original accepts no connection, so it cannot answer the probe.
pub(super) fn a_copy_waits_while_the_original_is_heard(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.pass(5 * SECOND);
    copy_machine(world, 2, 3);
    world.cluster.network.port_blocked_until[2] = world.now() + 5 * SECOND;
    run_copies(world, &[3]);
    assert_eq!(world.status(2, FIRST).state, State::Running);
}

/// Each probe fails at once, long before the next frame of the original.
pub(super) fn a_copy_waits_while_the_original_refuses_connections(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.pass(5 * SECOND);
    copy_machine(world, 2, 3);
    let listener = world.cluster.network.listeners[2].take();
    world.next_look = FOREVER;
    let started = world.cluster.open(3).expect("the copy is complete");
    world.cluster.launch(3, started);
    world.pass(5 * SECOND);
    world.cluster.network.listeners[2] = listener;
    world.wait_until("a copy keeps running", 20 * SECOND, |it| {
        it.status(3, FIRST).state == State::Outdated
    });
    world.cluster.retire(3);
    world.next_look = world.now();
    world.wait_until_healthy();
    assert_eq!(world.status(2, FIRST).state, State::Running);
}

/// The original is down, so no probe could protect it.
pub(super) fn a_copy_under_another_name_contacts_no_host(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.pass(SECOND);
    world.stop_for_long(2);
    copy_machine(world, 2, 3);
    world.cluster.machines[3].copy_of = None;
    let error = world.error_of_start(3);
    assert!(
        matches!(error, Some(OpenError::OtherName { .. })),
        "{error:?}"
    );
    world.cluster.retire(3);
    world.cluster.machines[2].starts_at = Some(world.now());
    world.wait_until_healthy();
}

/// Each start raises the numbers by which the others recognize an old copy.
pub(super) fn an_old_copy_stays_old_after_many_starts(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.pass(SECOND);
    let copy = world.cluster.machines[2].copy_of_disk();
    world.cluster.end_process(2, false);
    world.wait_until_healthy();
    world.pass(SECOND);
    put_back(&mut world.cluster, 2, copy);
    for _ in 0..100 {
        assert!(world.error_of_start(2).is_none());
    }
    world.start(2);
    world.next_look = FOREVER;
    world.wait_until("an old copy is admitted", 15 * SECOND, |world| {
        world.status(2, FIRST).state == State::Outdated
    });
    world.next_look = world.now();
}
