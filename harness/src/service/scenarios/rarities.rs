//! The scenarios for situations that only one of many thousand random runs reaches. `crates/host/tests/situations.rs` checks that they occur.

use almadia_host::WriteError;

use super::placement::{restart, use_group};
use crate::service::checks::running_replicas;
use crate::service::cluster::{FIRST, FOREVER, SECOND};
use crate::service::code::{Defect, Hook, Mishap};
use crate::service::faults::Fault;
use crate::service::world::{World, begin_restore};

/// Only the leader has an entry, and only on its disk. So no successor can catch up for a transfer.
pub(super) fn a_leader_that_cannot_read_its_last_entry_steps_down(world: &mut World<'_>) {
    let leader = world.calm();
    let others = [1, 2].map(|it| (leader + it) % 3);
    others.into_iter().for_each(|at| world.stop_for_long(at));
    world.write(leader, FIRST, 0);
    world.pass(SECOND / 2);
    restart(world, leader);
    world.pass(SECOND);
    world.start(others[0]);
    let limit = world.now() + 20 * SECOND;
    while world.cluster.leader() != Some(leader) {
        assert!(world.step(limit), "the longest log is not elected");
    }
    world.cluster.machines[leader].fail_reads(FOREVER);
    world.start(others[1]);
    use_group(world, others[0], FIRST);
}

/// The host of the caller applies both entries at once. After a recovery, this happens without a second caller.
pub(super) fn a_removal_that_a_later_entry_takes_back_is_cancelled(world: &mut World<'_>) {
    let leader = world.calm();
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
    world.prepare_placement(3, 3, 3..=3);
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
    world.calm();
    let id = world.second_group();
    use_group(world, 0, id);
    for group in [FIRST, id] {
        while !world.operator.backups.contains_key(&group) {
            world.operate(|operator, console| operator.back_up(console, 0, group));
            world.wait_for_calls("backup");
        }
    }
    assert!(begin_restore(world));
    let limit = world.now() + 20 * SECOND;
    let is_stored = |name: &String| name.starts_with(&format!("{id:016x}-"));
    while !world
        .cluster
        .machines
        .iter()
        .any(|it| it.file_names().iter().any(is_stored))
    {
        assert!(world.step(limit), "the restore does not begin");
    }
    let defect = Defect::new(Hook::Restore, Mishap::Fails, world.now() + SECOND / 4);
    world
        .cluster
        .machines
        .iter_mut()
        .for_each(|it| it.add_defect(defect));
    world.pass(SECOND);
    world.heal();
    let at = world.any_member().expect("a member runs");
    use_group(world, at, id);
}
