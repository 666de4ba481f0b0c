//! The scenarios about the upgrade of services: when the version rises, and which data the programs
//! keep for each other.

use almadia_host::{Notice, Policy};

use super::placement::{
    begin_with_group, break_kinds, leader_and_followers, move_now, restart, split_now, use_group,
};
use crate::service::checks::running_replicas;
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::code::{Defect, FailureMode, Hook, Sort};
use crate::service::operator::{Operator, Rollout};
use crate::service::units::{FIRST, FOREVER, SECOND};
use crate::service::world::World;

pub(super) fn begin(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    world.operator.rollout = Rollout::Manual;
}

fn start_with(world: &mut World<'_>, at: usize, is_new: bool) {
    world.cluster.end_process(at, false);
    world.operate(|_, console| console.install(at, is_new));
    world.start(at);
}

pub(super) fn install(world: &mut World<'_>, at: usize, is_new: bool) {
    start_with(world, at, is_new);
    world.pass(3 * SECOND);
}

fn version(world: &World<'_>, at: usize, group: u64) -> Option<u32> {
    Some(
        world.cluster.machines[at]
            .injector
            .schedules()
            .get(&group)?
            .version,
    )
}

fn has_notice(world: &World<'_>, at: usize, is_it: impl Fn(&Notice) -> bool) -> bool {
    world.status(at, FIRST).notices.iter().any(is_it)
}

pub(super) fn finish(world: &mut World<'_>) {
    world.operator.rollout = Rollout::Forward;
    world.heal();
}

/// Only the new program sees the added field. A new member and the restarts need the entries that
/// contain it.
pub(super) fn ignored_values_outlast_snapshots(world: &mut World<'_>) {
    begin(world);
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    install(world, 0, true);
    (0..3).for_each(|_| world.fill_log(0, FIRST));
    assert!(has_notice(world, 1, |it| matches!(
        it,
        Notice::Ignores { .. }
    )));
    assert!(has_notice(
        world,
        0,
        |it| matches!(it, Notice::VersionWaits { members, .. } if members.len() == 2)
    ));
    let restores = world.cluster.history.lock().restores;
    restart(world, 1);
    assert_eq!(
        world.cluster.history.lock().restores,
        restores + 2,
        "a start uses no provisional snapshot"
    );
    world.begin_change(Some(3), None);
    world.wait_until_healthy();
    finish(world);
}

/// Otherwise the old programs would keep their entries forever.
pub(super) fn an_undone_upgrade_sets_its_values_aside(world: &mut World<'_>) {
    begin(world);
    world.wait_until_healthy();
    install(world, 0, true);
    (0..2).for_each(|_| world.fill_log(0, FIRST));
    install(world, 0, false);
    let count = world.view().progress(1, FIRST);
    world.pass(590 * SECOND);
    assert!(
        world.cluster.machines[1].has_kept_files(),
        "a second attempt would lack the values"
    );
    world.pass(40 * SECOND);
    for at in 0..3 {
        assert!(!world.cluster.machines[at].has_kept_files(), "entries stay");
        let content = world.cluster.machines[at]
            .set_aside("before-upgrade")
            .expect("the entries are set aside");
        let restored =
            world.operate(|_, console| console.test_backup(FIRST, Sort::Service, &content));
        assert!(restored.ok().map(|it| it.count) >= count);
    }
    finish(world);
}

pub(super) fn a_backup_contains_ignored_values(world: &mut World<'_>) {
    begin(world);
    world.wait_until_healthy();
    install(world, 0, true);
    world.fill_log(0, FIRST);
    world.pass(SECOND);
    let handle = world.cluster.handle(1, FIRST).cloned().expect("it runs");
    let mut reader = world
        .complete(1, |_| async move { handle.backup_content().await })
        .expect("the state can be saved");
    let mut content = Vec::new();
    reader
        .read_to_end(&mut content)
        .expect("the files can be read");
    let has_values = content.windows(5).any(|it| it == b"bonus");
    assert!(
        has_values,
        "the backup of an old program lacks the values that it has ignored"
    );
}

/// One host needs a long time for its log, so it might still find a command that it cannot read.
pub(super) fn a_version_waits_until_all_logs_are_read(world: &mut World<'_>) {
    world.operator.rollout = Rollout::Manual;
    world.wait_until_healthy();
    (0..3).for_each(|_| world.write(0, FIRST, 0));
    world.pass(SECOND);
    (0..2).for_each(|at| start_with(world, at, true));
    world.cluster.machines[2].add_defect(Defect::new(Hook::Apply, FailureMode::Hangs, FOREVER));
    install(world, 2, true);
    world.pass(SECOND);
    assert_eq!(
        version(world, 0, FIRST),
        Some(1),
        "the version rises too early"
    );
    world.cluster.machines[2].broken_until = world.cluster.now;
    finish(world);
}

pub(super) fn a_held_version_lets_all_hosts_go_back(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    world.cluster.machines[0].adjust = |it| it.hold_version(1);
    (0..4).for_each(|at| install(world, at, true));
    world.fill_log(0, id);
    assert_eq!(
        [version(world, 1, FIRST), version(world, 1, id)],
        [Some(1); 2]
    );
    assert!(has_notice(
        world,
        1,
        |it| matches!(it, Notice::VersionWaits { of_kind: Some(_), members, .. } if members == &["a"])
    ));
    (0..4).for_each(|at| install(world, at, false));
    use_group(world, 0, id);
    world.cluster.machines[0].adjust = std::convert::identity;
    finish(world);
}

/// The group is only on upgraded hosts. Later, a group begins while a host is down.
pub(super) fn a_version_belongs_to_the_kind(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 5);
    (0..4).for_each(|at| install(world, at, true));
    use_group(world, 0, id);
    assert_eq!(
        version(world, 1, id),
        Some(1),
        "the version rises too early"
    );
    install(world, 4, true);
    world.pass(2 * SECOND);
    assert_eq!(version(world, 1, id), Some(2));
    world.stop_for_long(4);
    world.pass(2 * SECOND);
    world.operate(|_, console| {
        Operator::create_placed(console, 0, Sort::Service, Policy::replicas(4))
    });
    world.wait_for_calls("create");
    let new = *world
        .operator
        .placed
        .known
        .keys()
        .next_back()
        .expect("it exists");
    use_group(world, 0, new);
    world.pass(SECOND);
    assert_eq!(
        version(world, 0, new),
        Some(2),
        "a new group lacks the version of its kind"
    );
    finish(world);
}

/// The host that pins the version has no replica of the group, and restarts meanwhile.
pub(super) fn a_running_host_holds_the_version_of_a_kind(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    let pin = |world: &mut World<'_>, version| {
        let result = world.complete_on(0, |it| async move { it.hold_version(version).await });
        result.expect("the host runs");
    };
    pin(world, Some(1));
    (0..4).for_each(|at| install(world, at, true));
    for (pinned, expected) in [(Some(1), 1), (None, 2)] {
        pin(world, pinned);
        world.pass(5 * SECOND);
        use_group(world, 0, id);
        let versions = [FIRST, id].map(|it| version(world, 1, it));
        assert_eq!(versions, [Some(expected); 2], "with the hold {pinned:?}");
    }
    finish(world);
}

pub(super) fn a_host_without_a_kind_holds_its_version(world: &mut World<'_>) {
    begin(world);
    world.cluster.config.without_kinds = Some(4);
    let id = begin_with_group(world, 5);
    for (pinned, expected) in [(Some(1), 1), (None, 2)] {
        let result = world.complete_on(4, |it| async move { it.hold_version(pinned).await });
        result.expect("the host runs");
        (0..4).for_each(|at| install(world, at, true));
        world.pass(5 * SECOND);
        use_group(world, 0, id);
        assert_eq!(version(world, 1, id), Some(expected), "with {pinned:?}");
    }
    finish(world);
}

/// The child would begin with a snapshot of the new program, which the old one may be unable to
/// read.
pub(super) fn a_split_waits_for_the_end_of_an_upgrade(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    (1..4).for_each(|at| install(world, at, true));
    world.split_placed(0, id);
    world.wait_for_calls("split");
    assert_eq!(world.totals().splits_aborted, 1, "a rollback loses a half");

    // The hosts get the new program after the parent has frozen, and before they have copied it.
    (1..4).for_each(|at| install(world, at, false));
    for at in 1..4 {
        world.cluster.machines[at].add_defect(Defect::new(Hook::Open, FailureMode::Fails, FOREVER));
    }
    world.split_placed(0, id);
    world.pass(2 * SECOND);
    for at in 1..4 {
        world.cluster.machines[at].broken_until = world.cluster.now;
        start_with(world, at, true);
    }
    world.wait_for_calls("split");
    assert_eq!(world.totals().splits_aborted, 2, "a rollback loses a half");

    install(world, 0, true);
    world.wait_until("the version does not rise", 20 * SECOND, |world| {
        version(world, 1, id) == Some(2)
    });
    let child = split_now(world, id);
    use_group(world, 0, child);
    finish(world);
}

/// The group would begin with a snapshot of the new program.
pub(super) fn a_restore_waits_for_the_end_of_an_upgrade(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    let copy_on = |world: &mut World<'_>, at| {
        world.operate(|operator, console| operator.copy_placed(console, at, id));
        world.wait_for_calls("backup");
        world.wait_for_calls("restore");
        world.totals().groups_restored
    };
    install(world, 0, true);
    assert_eq!(copy_on(world, 0), 0, "a rollback loses the group");
    assert_eq!(copy_on(world, 1), 1, "the old program restores nothing");
    (1..3).for_each(|at| install(world, at, true));
    // The version rises during the call.
    start_with(world, 3, true);
    assert_eq!(copy_on(world, 0), 2, "the new program restores nothing");
    finish(world);
}

/// Only a host without a replica has the new program. Some of its random commands need the new
/// version.
pub(super) fn a_split_needs_the_version_of_its_commands(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    install(world, 0, true);
    while world.totals().splits_aborted == 0 {
        assert!(world.totals().splits < 100, "no split is given up");
        world.split_placed(0, id);
        world.wait_for_calls("split");
    }
    finish(world);
}

/// Its own copy would be a snapshot of the new program.
pub(super) fn an_upgraded_host_receives_the_child_that_it_has_missed(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    let [_, _, late] = leader_and_followers(world, id);
    // Only in some attempts, the host sees the frozen parent before it opens the child.
    for _ in 0..4 {
        install(world, late, false);
        world.stop_for_long(late);
        let child = split_now(world, id);
        install(world, late, true);
        world.wait_until("the child does not arrive", 20 * SECOND, |world| {
            world.view().progress(late, child) > Some(0)
        });
        let snapshot = world.cluster.machines[late].set_aside(&format!("{child:016x}-"));
        let is_new = snapshot.map(|bytes| bytes.windows(5).any(|it| it == b"bonus"));
        assert_eq!(is_new, Some(false), "a rollback may lose the child");
    }
    finish(world);
}

/// The upgraded host must not copy its parent, and its catalog does not show the end of the split.
pub(super) fn a_parent_and_its_child_do_not_wait_for_each_other(world: &mut World<'_>) {
    begin(world);
    let id = begin_with_group(world, 4);
    let [leader, other, late] = leader_and_followers(world, id);
    [other, late]
        .into_iter()
        .for_each(|at| break_kinds(world, at));
    world.split_placed(0, id);
    world.pass(2 * SECOND);
    world.cluster.network.partitioned_until[0][late] = FOREVER;
    world.cluster.machines[other].broken_until = world.now();
    world.wait_for_calls("split");
    assert_eq!(world.totals().splits, 1);
    world.cluster.machines[late].broken_until = world.now();
    world.cluster.repair();
    install(world, late, true);
    let wanted = world.view().progress(leader, id);
    world.wait_until("a parent waits in vain", 4 * SECOND, |it| {
        it.view().progress(late, id) >= wanted
    });
    finish(world);
}

/// The group shrinks to the upgraded hosts.
pub(super) fn an_adopted_service_waits_for_the_version_of_its_kind(world: &mut World<'_>) {
    begin(world);
    world.prepare_placement(3, 3, 2..=2);
    world.begin_placement(3);
    let id = world.second_group();
    use_group(world, 0, id);
    world.cluster.machines[2].fill_nearly(FOREVER);
    (0..2).for_each(|at| install(world, at, true));
    world.operate(|operator, console| operator.adopt(console, 0));
    world.wait_for_calls("adopt");
    world.wait_until("the group does not shrink", 30 * SECOND, |world| {
        running_replicas(&world.cluster, Some(id))
            .iter()
            .map(|it| it.0)
            .eq(0..2)
    });
    use_group(world, 0, id);
    world.pass(3 * SECOND);
    assert_eq!(
        version(world, 0, id),
        Some(1),
        "the version rises too early"
    );
    finish(world);
}

/// The host destroys its replica while its program lacks the kind.
pub(super) fn a_group_returns_to_a_host_that_has_lacked_its_kind(world: &mut World<'_>) {
    begin(world);
    world.cluster.config.without_kinds = Some(4);
    world.cluster.config.repair_after = 60 * SECOND;
    let id = begin_with_group(world, 5);
    for (has_kind, from, to) in [(true, 1, 4), (false, 4, 1), (true, 2, 4)] {
        install(world, 4, has_kind);
        move_now(world, id, from, to);
        world.pass(3 * SECOND);
    }
    use_group(world, 4, id);
    finish(world);
}
