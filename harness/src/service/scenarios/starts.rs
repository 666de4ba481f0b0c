//! The scenarios about the start of a host, and about wrong settings and directories.

use std::collections::BTreeMap;
use std::convert::identity;
use std::time::Duration;

use almadia_host::host_engine::formation::{ClusterId, Member, Plan, ReplicaId};
use almadia_host::{OpenError, Problem, RecoveryError, State, host_engine};

use super::steps::wait_for_problem;
use crate::service::cluster::wrapped;
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::{Tool, World, recover, restore};

fn wait_for_reason(world: &mut World<'_>, words: &str) {
    let failure = format!("no host says \"{words}\"");
    world.wait_until(&failure, 5 * SECOND, |world| {
        let mut states =
            (0..3).filter_map(|at| Some(world.cluster.handle(at, FIRST)?.status().state));
        states.any(|it| matches!(it, State::Waiting(reason) if reason.contains(words)))
    });
}

pub(super) fn wrong_settings_form_no_cluster(world: &mut World<'_>) {
    world.cluster.config.has_names = true;
    world.cluster.machines[0].expired_until = FOREVER;
    world.cluster.machines[2].adjust = |it| it.name("a");
    wait_for_reason(world, "the certificate has expired");
    world.cluster.machines[0].expired_until = 0;
    wait_for_reason(world, "several hosts are named a");
    (0..3).for_each(|at| world.cluster.end_process(at, false));
    world.cluster.machines[1].adjust = |it| it.cluster(["a.invalid:7000", "b.invalid:7000"]);
    wait_for_reason(world, "a different list");
    for at in 0..3 {
        world.cluster.end_process(at, false);
        world.cluster.machines[at].adjust = identity;
    }
}

/// A host without a list forms a cluster alone. It can change its name, and gets a second member
/// without any list.
pub(super) fn a_single_host_grows(world: &mut World<'_>) {
    world.cluster.machines[0].adjust = |it| it.cluster::<String>([]).name("z");
    world.wait_until("a single host has no leader", 5 * SECOND, |it| {
        it.cluster.leader().is_some()
    });
    world.write(0, FIRST, 0);
    world.pass(SECOND);
    world.cluster.end_process(0, false);
    world.cluster.machines[0].adjust =
        |it| it.cluster(["a.invalid:7000", "b.invalid:7000"]).name("z");
    let error = world.error_of_start(0);
    assert!(
        matches!(error, Some(OpenError::Alone(_))),
        "a single host ignores a new list"
    );
    world.cluster.machines[0].adjust = |it| it.cluster::<String>([]);
    world.prepare_growth();
    world.cluster.machines[1].adjust = |it| it.cluster::<String>([]);
    world.begin_change(Some(1), None);
    world.pass(SECOND);
    let address = world.cluster.address(1);
    let added = world.complete_on(0, |it| async move {
        let admin = it.admin();
        admin.calling(Some(&address), admin.add_member("b")).await
    });
    assert_eq!(added, Ok(()));
    world.wait_until_healthy();
    world.cluster.end_process(0, false);
    world.cluster.machines[0].adjust = identity;
    assert!(
        world.error_of_start(0).is_none(),
        "a host that has grown refuses a list"
    );
}

/// The operator changes the settings of the first host only because of a refusal. That host then
/// starts with an empty directory while the others are cut off.
pub(super) fn the_first_host_loses_its_disk(world: &mut World<'_>) {
    world.wait_until_healthy();
    for at in [1, 2] {
        world.begin_change(Some(at), None);
        world.wait_until_healthy();
    }
    world.cluster.wipe(0);
    world.cluster.network.isolate(0, world.now() + 10 * SECOND);
    world.pass(9 * SECOND);
    assert_eq!(world.status(0, FIRST).cluster, None);
    world.wait_until_healthy();
}

/// A cluster can have grown with 0.1.4, and settings can change.
pub(super) fn a_member_that_could_form_a_cluster_is_a_problem(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.cluster.end_process(0, false);
    world.cluster.machines[0].adjust = |it| it.cluster::<String>([]);
    world.start(0);
    for at in 0..3 {
        wait_for_problem(
            world,
            at,
            |it| matches!(it, Problem::MayFormCluster { name, .. } if name == "a"),
        );
    }
    let added = world.complete_on(1, |it| async move { it.add_member(name(3)).await });
    assert_eq!(added, Err(almadia_host::WriteError::MayFormCluster));
    world.cluster.end_process(0, false);
    world.cluster.machines[0].adjust = identity;
    world.wait_until_healthy();
}

pub(super) fn hosts_with_a_state_found_a_cluster(world: &mut World<'_>) {
    let member = |at| Member {
        name: name(at),
        address: world.cluster.address(at),
    };
    let members = (0..3).map(|at| (ReplicaId(at as u64 + 1), member(at)));
    let plan = Plan {
        cluster: ClusterId(7),
        members: members.collect(),
    };
    for (at, replica) in [(0, 4), (0, 1), (1, 2), (2, 3), (2, 3)] {
        world.cluster.end_process(at, false);
        let started = loop {
            let ((settings, files, machine), now) =
                (world.cluster.start_arguments(at), world.cluster.clock(at));
            let founder = (plan.clone(), ReplicaId(replica));
            match wrapped!(machine, it => host_engine::found(settings, files, (founder.0, founder.1, it), now))
            {
                // The disk of the state machine is sometimes full.
                Err(OpenError::State(_)) if world.has_disk() => {}
                started => break started.ok(),
            }
        };
        assert_eq!(
            started.is_some(),
            replica != 4,
            "only a member can found a cluster"
        );
        started
            .into_iter()
            .for_each(|it| world.cluster.launch(at, it));
    }
    world.write(0, FIRST, 0);
    world.wait_until_healthy();
    for (replica, cluster) in [(1, Some(7)), (2, None)] {
        let (listed, known) = (
            [world.cluster.address(1)],
            BTreeMap::from([(replica, world.cluster.address(0))]),
        );
        let found = host_engine::find_cluster(&listed, &known, &mut Tool(world, 3));
        assert_eq!(found.ok(), Some(cluster));
    }
}

/// A cluster of one host takes the address of a member.
pub(super) fn another_cluster_is_reported(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(2);
    // This host asks to be admitted.
    world.start(3);
    world.pass(SECOND);
    let (disk, directory) = (
        std::mem::take(&mut world.cluster.machines[2].disk),
        world.cluster.next_number(),
    );
    let directory = std::mem::replace(&mut world.cluster.machines[2].directory, directory);
    world.cluster.machines[2].adjust = |it| it.cluster::<String>([]);
    // The operator would complain about the second cluster.
    world.next_look = FOREVER;
    world.start(2);
    world.wait_until("another cluster is not reported", 10 * SECOND, |world| {
        (0..2).any(|at| world.has_problem(at, |it| matches!(it, Problem::Refused { .. })))
    });
    world.wait_until("a new host misses another cluster", 10 * SECOND, |world| {
        world.has_problem(3, |it| matches!(it, Problem::OtherCluster { .. }))
    });
    world.cluster.retire(3);
    world.cluster.end_process(2, false);
    let machine = &mut world.cluster.machines[2];
    (machine.disk, machine.directory, machine.adjust) = (disk, directory, identity);
    world.next_look = world.cluster.now;
}

fn error_of_recovery(world: &mut World<'_>, lost: &[&str]) -> Option<OpenError> {
    recover(world, 0, lost.iter().map(|&it| it.to_owned()).collect()).err()
}

pub(super) fn a_living_cluster_is_not_recovered(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(0);
    let error = restore(world, 0, Vec::new()).err();
    assert!(
        matches!(error, Some(OpenError::NotEmpty(_))),
        "a backup replaces a directory"
    );
    let error = error_of_recovery(world, &["b", "z"]);
    assert!(
        matches!(error, Some(OpenError::UnknownMember(_))),
        "{error:?}"
    );
    let error = error_of_recovery(world, &["b", "c"]);
    assert!(
        matches!(error, Some(OpenError::StillRuns(_))),
        "running hosts count as lost"
    );
    world.stop_for_long(2);
    world.pass(5 * SECOND);
    let error = error_of_recovery(world, &[]);
    assert!(
        matches!(error, Some(OpenError::DoesNotAnswer(_))),
        "a silent host counts as lost"
    );
    let error = error_of_recovery(world, &["c"]);
    assert!(
        matches!(error, Some(OpenError::StillRuns(_))),
        "a majority is recovered"
    );
}

/// One of the two remaining hosts has later entries, but cannot read them.
pub(super) fn a_recovery_needs_the_logs_of_all_remaining_hosts(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(0);
    world.write(1, FIRST, 0);
    world.wait_until("a write does not end", 10 * SECOND, |it| {
        !it.is_calling("write")
    });
    (2..4).for_each(|at| world.stop_for_long(at));
    world.pass(5 * SECOND);
    world.cluster.machines[1].fail_reads(FOREVER);
    let error = error_of_recovery(world, &["c", "d"]);
    assert!(
        matches!(error, Some(OpenError::Recovery(RecoveryError::Host(..)))),
        "a recovery loses entries: {error:?}"
    );
}

/// The connections need more ticks than Raft has.
pub(super) fn long_timeouts_work(world: &mut World<'_>) {
    for machine in &mut world.cluster.machines {
        machine.adjust = |it| {
            let timeout = Duration::from_secs(8);
            it.election_timeout(timeout).replace_after(timeout)
        };
    }
    let leader = world.wait_until_healthy();
    let term = world.status(leader, FIRST).term;
    for direction in world.cluster.network.directions_to(leader) {
        world.cluster.network.stall(direction, u64::MAX);
    }
    world.write(leader, FIRST, 0);
    world.wait_until("dead connections stay", 6 * SECOND, |it| {
        !it.is_calling("write")
    });
    assert_eq!(world.status(leader, FIRST).term, term);
}

/// The third host still has the old socket address behind the name of the second one, and reaches
/// the first host there.
pub(super) fn a_cluster_does_not_form_without_a_host_whose_address_another_one_has_taken(
    world: &mut World<'_>,
) {
    world.cluster.config.has_names = true;
    world.cluster.machines[3].starts_at = Some(2 * SECOND);
    world.pass(SECOND);
    (0..2).for_each(|at| world.cluster.end_process(at, false));
    world.cluster.machines[1].starts_at = Some(6 * SECOND);
    let [first, second, ..] = &mut world.cluster.machines[..] else {
        unreachable!("there are five machines");
    };
    std::mem::swap(&mut first.socket, &mut second.socket);
    world.start(0);
    world.pass(5 * SECOND);
}

pub(super) fn a_cluster_that_does_not_form_is_a_problem(world: &mut World<'_>) {
    world.stop_for_long(2);
    wait_for_problem(
        world,
        0,
        |it| matches!(it, Problem::NotJoined { reason, .. } if reason.contains("no host answers")),
    );
    world.wait_until_healthy();
    // No call adds this host.
    world.start(3);
    wait_for_problem(world, 3, |it| matches!(it, Problem::NotJoined { .. }));
    world.cluster.retire(3);
}

/// The three founders list only each other, and lose their directories.
pub(super) fn empty_founders_notice_the_survivors(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.begin_change(Some(3), None);
    world.wait_until_healthy();
    // The operator would complain about the second cluster.
    world.next_look = FOREVER;
    (0..3).for_each(|at| world.cluster.wipe(at));
    for at in 0..3 {
        world.cluster.machines[at].may_form = true;
        world.start(at);
        world.pass(3 * SECOND);
    }
    wait_for_problem(
        world,
        0,
        |it| matches!(it, Problem::NotJoined { reason, .. } if reason.contains("an existing cluster")),
    );
    assert!(
        (0..3).all(|at| world.status(at, FIRST).cluster.is_none()),
        "a second cluster has formed"
    );

    world.cluster.network.isolate(3, FOREVER);
    world.wait_until(
        "a silent host prevents a new cluster",
        20 * SECOND,
        |world| (0..3).all(|at| world.status(at, FIRST).leader.is_some()),
    );
    world.cluster.network.isolate(3, 0);
    for at in 0..3 {
        wait_for_problem(world, at, |it| matches!(it, Problem::OtherCluster { .. }));
    }
}
