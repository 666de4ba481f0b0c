//! The scenarios about hosts that a recovery takes for lost, although they still run and later
//! return.

use almadia_host::Notice;

use super::placement::{
    RecoveryResult, begin_recovery, begin_with_group, end_recovery, leader_and_followers,
    recover_placed, set_paused, use_group,
};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::operator::CATALOG;
use crate::service::units::{FIRST, FOREVER, SECOND};
use crate::service::world::{World, check_set_aside, cut_off};

/// Some of the writes leave the log before the hosts return, and one host restarts.
pub(super) fn a_replaced_majority_sets_its_writes_aside(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(32 << 10);
    let id = begin_with_group(world, 4);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(3 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[leader, follower]), Ok(()));
    use_group(world, 0, id);
    let before = world.totals().writes;
    world.fill_log(leader, id);
    use_group(world, follower, id);
    let dropped = world.totals().writes - before;
    world.stop_for_long(follower);
    world.cluster.network.partition_all(0);
    world.wait_until(
        "the report waits for the repair of the group",
        15 * SECOND,
        |world| {
            let notices = world.status(leader, FIRST).notices;
            notices
                .iter()
                .any(|it| matches!(it, Notice::WritesSetAside { .. }))
        },
    );
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
    assert_eq!(world.totals().writes_set_aside, dropped);
}

/// The lost hosts only elect a leader.
pub(super) fn a_replaced_replica_without_further_writes_leaves_no_file(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, first, second] = leader_and_followers(world, id);
    world.pass(SECOND);
    cut_off(world, &[first, second].into());
    world.pass(5 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[first, second]), Ok(()));
    set_paused(world, false);
    world.heal();
    let mut files = world.cluster.machines.iter().flat_map(|it| it.file_names());
    assert_eq!(files.find(|it| it.ends_with(".set-aside")), None);
}

fn wait_for_amendment(world: &mut World<'_>, id: u64) {
    world.wait_until("the catalog lacks the recovery", 30 * SECOND, |world| {
        let mut copies = world
            .cluster
            .running()
            .filter_map(|it| it.1.engine.listed_group(id));
        copies.any(|it| it.recovery_term.0 > 0)
    });
}

/// The lost hosts have long been silent, so the call does not wait for them.
pub(super) fn a_recovery_returns_when_the_members_have_confirmed_it(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(5 * SECOND);
    let recovered = begin_recovery(world, 0, id, &[leader, follower]);
    wait_for_amendment(world, id);
    let limit = world.now() + SECOND;
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    assert!(world.now() < limit, "the call has waited for its timeout");
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
}

/// The member with this number has no replica, and is the only remaining host that reaches the lost
/// ones.
const LATE: usize = 4;

/// Begins the recovery of a group on the first machine. The late member learns of it a second after
/// the catalog.
fn recover_beside_late_member(world: &mut World<'_>) -> (u64, RecoveryResult) {
    let id = begin_with_group(world, 5);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    for at in [leader, follower] {
        let partitions = &mut world.cluster.network.partitioned_until;
        (partitions[at][LATE], partitions[LATE][at]) = (0, 0);
    }
    world.pass(5 * SECOND);
    world.read(LATE, id);
    world.wait_for_calls("read");
    let defect = Defect::new(Hook::Apply, FailureMode::Hangs, FOREVER);
    world.cluster.machines[LATE].add_defect(Defect {
        group: Some(CATALOG),
        ..defect
    });
    let recovered = begin_recovery(world, 0, id, &[leader, follower]);
    wait_for_amendment(world, id);
    world.cluster.machines[LATE].broken_until = world.now() + SECOND;
    (id, recovered)
}

fn check_that_no_lost_leader_has_a_write(world: &mut World<'_>) {
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
    assert_eq!(
        world.totals().writes_set_aside,
        0,
        "a lost leader has got a write"
    );
}

pub(super) fn a_recovery_waits_for_a_late_member(world: &mut World<'_>) {
    let (id, recovered) = recover_beside_late_member(world);
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    use_group(world, LATE, id);
    check_that_no_lost_leader_has_a_write(world);
}

/// The clients do not wait for the call of the operator. They continue as soon as the group has
/// answered once.
pub(super) fn a_recovered_group_waits_for_a_late_member(world: &mut World<'_>) {
    let (id, recovered) = recover_beside_late_member(world);
    world.write(0, id, 0);
    let limit = world.now() + 30 * SECOND;
    while world.is_calling("write") {
        assert!(world.step(limit), "the recovered group does not answer");
    }
    use_group(world, LATE, id);
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    check_that_no_lost_leader_has_a_write(world);
}

/// The lost hosts reach the survivor again, but not the catalog. So their old replicas run on
/// beside the recovered group.
pub(super) fn a_replaced_replica_is_compared_with_no_other(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, follower, survivor] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(3 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[leader, follower]), Ok(()));
    for at in [leader, follower] {
        let partitions = &mut world.cluster.network.partitioned_until;
        (
            partitions[at][survivor],
            partitions[survivor][at],
            partitions[at][0],
        ) = (0, 0, 0);
    }
    set_paused(world, false);
    for at in [leader, survivor].repeat(40) {
        world.write(at, id, 0);
        world.pass(SECOND / 8);
    }
    world.heal();
    check_set_aside(world);
}
