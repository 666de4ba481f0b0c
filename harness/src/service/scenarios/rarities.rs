//! The scenarios for situations that only one of many thousand random runs reaches. `crates/host/tests/situations.rs` checks that they occur.

use almadia_host::WriteError;

use super::placement::{begin_with_group, leader_and_followers, restart, use_group};
use super::unhealthy_hosts::hang;
use crate::service::checks::running_replicas;
use crate::service::cluster::{FIRST, FOREVER, Presence, SECOND, SMALL_LOG_BYTES};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::Fault;
use crate::service::world::{World, begin_restore};

/// A transfer needs a successor with the whole log, and the heartbeats of the leader prevent an election.
pub(super) fn a_leader_whose_last_entry_reaches_no_successor_steps_down(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    world.cluster.network.narrow_until[leader] = [FOREVER; 2];
    world.write(leader, FIRST, 3000);
    world.pass(SECOND / 10);
    world.call_on(
        leader,
        "hand over",
        |it| async move { it.hand_over().await },
    );
    world.wait_until("a stalled leader stays", 3 * SECOND, |it| {
        it.cluster.leader() != Some(leader)
    });
    world.cluster.network.narrow_until[leader] = [0; 2];
    use_group(world, (leader + 1) % 3, FIRST);
}

/// The host of the caller applies both entries at once. After a recovery, this happens without a second caller.
pub(super) fn a_removal_that_a_later_entry_takes_back_is_cancelled(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    // The operator would remove this member again.
    world.next_look = world.now() + 2 * SECOND;
    let removal = world.call_on(follower, "remove", |it| async move {
        it.remove_member("ghost".to_owned()).await
    });
    world.pass(1);
    world.cluster.machines[follower].paused_until = world.now() + SECOND / 2;
    world.pass(SECOND / 10);
    world.call_on(leader, "add", |it| async move {
        it.add_member("ghost".to_owned()).await
    });
    world.wait_for_calls("remove");
    assert_eq!(removal.take(), Some(Err(WriteError::Cancelled)));
}

/// The recovery continues with a host that knows nothing of the adoption.
pub(super) fn a_group_whose_adoption_is_lost_continues_on_all_hosts(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 2..=2);
    world.begin_placement(3);
    let id = world.second_group();
    use_group(world, 2, id);
    world.stop_for_long(2);
    world.pass(3 * SECOND);
    world.operate(|operator, console| operator.adopt(console, 0));
    // The call ends before it returns.
    let limit = world.now() + 20 * SECOND;
    while running_replicas(&world.cluster, Some(id)).is_empty() {
        assert!(world.step(limit), "the adoption does not begin");
    }
    restart(world, 0);
    world.pass(4 * SECOND);
    world.operate(|operator, console| operator.ask_for_report(console, 1));
    world.wait_for_calls("report");
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, 0..2);
    world.start(2);
    world.operate(|operator, console| operator.recover(console, [0, 1].into(), false));
    world.heal();
    use_group(world, 0, id);
}

/// The state machine fails right after the host has stored the backup of its group.
pub(super) fn a_group_whose_restore_has_failed_late_opens_with_its_backup(world: &mut World<'_>) {
    world.wait_until_healthy();
    let id = world.second_group();
    use_group(world, 0, id);
    for group in [FIRST, id] {
        while !world.operator.backups.contains_key(&group) {
            world.operate(|operator, console| operator.back_up(console, 0, group));
            world.wait_for_calls("backup");
        }
    }
    assert!(begin_restore(world));
    // The first call reads the backup, and only hangs for a moment. The second one reads the stored snapshot.
    for failure_mode in [FailureMode::Hangs, FailureMode::Fails] {
        let defect = Defect {
            group: Some(id),
            is_single: true,
            ..Defect::new(Hook::Restore, failure_mode, FOREVER)
        };
        world
            .cluster
            .machines
            .iter_mut()
            .for_each(|it| it.add_defect(defect));
    }
    world.pass(10 * SECOND);
    world.heal();
    let at = world.any_member().expect("a member runs");
    use_group(world, at, id);
}

/// The group is idle, so the host refuses none of its entries.
pub(super) fn a_move_to_a_host_with_a_full_log_ends(world: &mut World<'_>) {
    let config = &mut world.cluster.config;
    (config.max_log_bytes, config.repair_after) = (Some(SMALL_LOG_BYTES), 40 * SECOND);
    let id = begin_with_group(world, 5);
    let [_, follower, _] = leader_and_followers(world, id);
    let opens_at = world.now() + 15 * SECOND;
    world.cluster.machines[4].add_defect(Defect::new(Hook::Open, FailureMode::Fails, opens_at));
    world.move_placed(0, id, follower, 4);
    world.pass(SECOND);
    hang(world, 4, Hook::Apply, FIRST);
    (0..2).for_each(|_| world.fill_log(0, FIRST));
    world.wait_for_calls("move");
    use_group(world, 0, id);
}

/// Only a cut-off host has asked for the group. For the operator, this looks like a group that the recovery has forgotten.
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
