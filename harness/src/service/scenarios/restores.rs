//! The scenarios about restores that are interrupted, lack a host, or only make a copy.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use almadia_host::{
    BackupError, BackupFile, BackupSummary, PlacementError, Policy, Problem, Restored,
};

use super::placement::{begin_with_group, create_with_data, set_paused, use_group};
use crate::service::checks::running_replicas;
use crate::service::cluster::{PlacedHandle, backup_reader};
use crate::service::code::{COPY, Defect, FailureMode, Hook, Sort, Wrapped};
use crate::service::faults::Fault;
use crate::service::operator::{Group, Operator};
use crate::service::record::Record;
use crate::service::units::{FIRST, FOREVER, MILLISECOND, SECOND};
use crate::service::world::{World, begin_restore};

fn begin(world: &mut World<'_>, hosts: usize, groups: usize) -> Vec<u64> {
    world.prepare_placement(hosts, hosts, 3..=3);
    world.begin_placement(hosts);
    (0..groups).map(|_| create_with_data(world)).collect()
}

fn back_up(world: &mut World<'_>) -> Rc<BackupFile> {
    world.operator.cluster_backup = None;
    let limit = world.now() + 30 * SECOND;
    loop {
        assert!(world.now() < limit, "no backup succeeds");
        world.operate(|operator, console| operator.back_up_cluster(console, 0));
        world.wait_for_calls("back up cluster");
        if let Some(backup) = &world.operator.cluster_backup {
            return Rc::clone(&backup.file);
        }
    }
}

/// Makes a backup, and deletes all placed groups. Returns their names.
pub(super) fn lose_groups(world: &mut World<'_>) -> (Rc<BackupFile>, Vec<String>) {
    let (file, known) = (back_up(world), world.operator.placed.known.clone());
    for (&id, it) in &known {
        world.operate(|operator, console| operator.delete_placed(console, 0, id, it.name.clone()));
    }
    world.wait_for_calls("delete");
    world.wait_until_healthy();
    world.operate(Operator::expect_placed_again);
    (file, known.into_values().map(|it| it.name).collect())
}

/// Repeats the call if the disk of a simulated state machine is full.
pub(super) fn restore(world: &mut World<'_>, at: usize, file: &Rc<BackupFile>) -> Restored {
    let limit = world.now() + 30 * SECOND;
    loop {
        let file = Rc::clone(file);
        match world.complete_on(at, |it| async move {
            it.admin().restore(&file).skip_existing().run().await
        }) {
            Err(BackupError::Restore(_)) if world.has_disk() && world.now() < limit => {}
            result => return result.expect("a majority runs"),
        }
    }
}

fn find(world: &mut World<'_>, at: usize, name: &str) -> Result<PlacedHandle, PlacementError> {
    let (name, sort) = (name.to_owned(), world.cluster.config.first);
    world.complete(at, |it| async move {
        PlacedHandle::find(&it, &name, sort).await
    })
}

pub(super) fn check_restored(world: &mut World<'_>, at: usize, names: &[String]) {
    let groups = names.iter().map(|it| (it.clone(), 3)).collect();
    world.check(|checks, view| checks.process(view, Record::Restored(groups)));
    for name in names {
        let (group, sort) = (
            find(world, at, name).expect("the group is restored"),
            world.cluster.config.first,
        );
        world.operate(|operator, console| operator.remember(console, &group, sort));
        use_group(world, at, group.id());
    }
}

/// Begins a restore on machine 0, which stops soon after it has opened the first new replica.
fn interrupt(world: &mut World<'_>, file: &Rc<BackupFile>, delay: u64) {
    begin_cluster_restore(world, file);
    world.pass(delay);
    world.stop_for_long(0);
}

/// Returns the place for the result of a restore on machine 0, which has opened its first new
/// replica.
fn begin_cluster_restore(
    world: &mut World<'_>,
    file: &Rc<BackupFile>,
) -> Rc<Cell<Option<Result<Restored, BackupError>>>> {
    let (file, count) = (
        Rc::clone(file),
        running_replicas(&world.cluster, None).len(),
    );
    let result = world.call_on(0, "restore", |it| async move {
        it.admin().restore(&file).skip_existing().run().await
    });
    let limit = world.now() + 10 * SECOND;
    while running_replicas(&world.cluster, None).len() == count {
        assert!(world.step(limit), "the restore does not begin");
    }
    result
}

fn is_unfinished(world: &World<'_>, at: usize) -> bool {
    world.has_problem(at, |it| matches!(it, Problem::RestoreUnfinished { .. }))
}

pub(super) fn another_host_continues_a_restore(world: &mut World<'_>) {
    begin(world, 4, 4);
    let (file, names) = lose_groups(world);
    let delay = world.dice.below(100 * MILLISECOND);
    interrupt(world, &file, delay);
    let result = restore(world, 1, &file);
    check_restored(world, 1, &names);
    assert!(!result.restored.is_empty(), "nothing was interrupted");
    world.heal();
    let again = world.complete_on(0, |it| async move { it.admin().restore(&file).run().await });
    assert!(
        matches!(again, Err(BackupError::Refused(_))),
        "groups with later writes count as restored: {again:?}"
    );
}

pub(super) fn only_its_own_backup_continues_a_restore(world: &mut World<'_>) {
    begin(world, 4, 4);
    let older = back_up(world);
    let (file, names) = lose_groups(world);
    let continue_with = |world: &mut World<'_>, file: &Rc<BackupFile>| {
        let file = Rc::clone(file);
        world.complete_on(1, |it| async move {
            it.admin().restore(&file).only_continue().run().await
        })
    };
    let check_refusal = |world: &mut World<'_>, file: &Rc<BackupFile>, text: &str| {
        let result = continue_with(world, file);
        assert!(
            matches!(&result, Err(BackupError::Refused(it)) if it.contains(text)),
            "{result:?}"
        );
    };
    check_refusal(world, &file, "no unfinished restore");
    interrupt(world, &file, 0);
    check_refusal(world, &older, "needs that backup");
    let result = continue_with(world, &file).expect("a majority runs");
    assert_eq!(result.restored.len(), names.len());
    check_restored(world, 1, &names);
    check_refusal(world, &file, "no unfinished restore");
}

pub(super) fn a_restore_needs_only_a_majority(world: &mut World<'_>) {
    begin(world, 3, 3);
    let (file, names) = lose_groups(world);
    world.stop_for_long(2);
    restore(world, 0, &file);
    check_restored(world, 1, &names);
}

pub(super) fn a_restore_avoids_a_disk_that_has_just_filled(world: &mut World<'_>) {
    begin(world, 3, 2);
    let (file, names) = lose_groups(world);
    // The host can still write into its log files, but stores no snapshot.
    world.break_database(2, FOREVER);
    world.cluster.machines[2].fill_nearly(FOREVER);
    restore(world, 0, &file);
    check_restored(world, 1, &names);
}

pub(super) fn a_restore_reports_no_group_that_was_lost_meanwhile(world: &mut World<'_>) {
    begin(world, 5, 1);
    let (file, names) = lose_groups(world);
    restore(world, 0, &file);
    world.wait_until_healthy();
    let hosts = Vec::from_iter(running_replicas(&world.cluster, None).iter().map(|it| it.0));
    hosts[1..].iter().for_each(|&it| world.stop_for_long(it));
    world.pass(3 * SECOND);
    let again = world.complete_on(hosts[0], |it| async move {
        it.admin().restore(&file).skip_existing().run().await
    });
    assert!(
        matches!(&again, Err(BackupError::Restore(it)) if it.contains(&names[0])),
        "{again:?}"
    );
}

pub(super) fn a_restore_reports_no_group_that_was_deleted_meanwhile(world: &mut World<'_>) {
    begin(world, 5, 2);
    let (file, names) = lose_groups(world);
    let (one, first) = (Rc::clone(&file), names[0].clone());
    let restored = world.complete_on(0, |it| async move {
        it.admin().restore(&one).group(&first).run().await
    });
    restored.expect("all hosts run");
    world.wait_until_healthy();
    // The next restore waits for this group after it has completed the other one.
    let hosts = running_replicas(&world.cluster, None)
        .into_iter()
        .map(|it| it.0);
    let absent = Vec::from_iter(hosts.filter(|&it| it != 0).take(2));
    absent.iter().for_each(|&it| world.stop_for_long(it));
    world.pass(3 * SECOND);
    let result = begin_cluster_restore(world, &file);
    world.pass(5 * SECOND);
    let id = find(world, 0, &names[1])
        .expect("the group is complete")
        .id();
    world.operate(|operator, console| operator.delete_placed(console, 0, id, names[1].clone()));
    world.wait_for_calls("delete");
    world.heal();
    let result = result.take();
    assert!(
        matches!(&result, Some(Err(BackupError::Restore(it))) if it.contains(&names[1])),
        "{result:?}"
    );
}

/// The hosts that remain can have any part of the groups and of their reservations.
pub(super) fn a_restore_continues_after_a_recovery(world: &mut World<'_>) {
    begin(world, 3, 3);
    let (file, names) = lose_groups(world);
    begin_cluster_restore(world, &file);
    let (delay, left) = (world.dice.below(SECOND), world.dice.position(3));
    world.pass(delay);
    let lost = BTreeSet::from_iter((0..3).filter(|&it| it != left));
    world.faults.lose_machines(
        &mut world.cluster,
        Fault::LostMajority,
        lost.iter().copied(),
    );
    world.operate(|operator, console| operator.recover(console, lost, false));
    world.wait_until("the recovery does not end", 120 * SECOND, |it| {
        it.operator.procedure().is_none()
    });
    world.pass(20 * SECOND);
    restore(world, left, &file);
    check_restored(world, left, &names);
}

pub(super) fn giving_up_keeps_the_complete_groups(world: &mut World<'_>) {
    begin(world, 4, 3);
    let (file, names) = lose_groups(world);
    let (one, first) = (Rc::clone(&file), names[0].clone());
    let restored = world.complete_on(0, |it| async move {
        it.admin().restore(&one).group(&first).run().await
    });
    assert_eq!(restored.expect("all hosts run").restored, names[..1]);
    world.pass(3 * SECOND);
    interrupt(world, &file, 0);
    world.pass(4 * SECOND);

    assert!(
        (1..4).all(|it| is_unfinished(world, it)),
        "a host does not report the restore"
    );
    let (name, reserved) = (
        names[1].clone(),
        Some(PlacementError::Restoring(names[1].clone())),
    );
    assert_eq!(find(world, 2, &name).err(), reserved);
    let created = world.complete(2, |it| async move {
        it.create::<Wrapped<false>>(Sort::Memory.kind(), &name, Policy::replicas(1))
            .await
    });
    assert_eq!(created.err(), reserved);
    let [complete, partial] = [false, true].map(|is_partial| {
        world.complete_on(2, |it| async move {
            it.back_up_cluster(&mut Vec::new(), is_partial).await
        })
    });
    assert!(
        matches!(complete, Err(BackupError::Restoring(_))),
        "{complete:?}"
    );
    let partial = partial.expect("one group works");
    assert!(
        partial.missing.len() == 2 && is_protected(&file, &partial),
        "{partial}"
    );
    assert!(can_serve(world, 2), "a working cluster is turned off");

    assert_eq!(
        world.complete_on(3, |it| async move { it.admin().abandon_restore().await }),
        Ok(2)
    );
    assert_eq!(
        find(world, 2, &names[1]).err(),
        Some(PlacementError::NoSuchGroup(names[1].clone()))
    );
    check_restored(world, 1, &names[..1]);
}

fn is_protected(old: &BackupFile, new: &BackupSummary) -> bool {
    let mut content = Vec::new();
    let found = old
        .copy_to(None, &mut content)
        .and_then(|()| new.protection_of(&content[..]));
    found.expect("the backup is in memory").is_some()
}

fn can_serve(world: &mut World<'_>, at: usize) -> bool {
    world.complete_on(at, |it| async move { it.can_serve().await.is_ok() })
}

pub(super) fn a_new_cluster_serves_only_after_its_restore(world: &mut World<'_>) {
    begin(world, 3, 2);
    let old = back_up(world);
    assert!(!is_protected(&old, back_up(world).summary()));
    world.operate(Operator::restore_cluster);
    // The absent host has to be a minority of the voters too.
    world.operator.learners.clear();
    world.wait_until("the restore does not begin", 10 * SECOND, |it| {
        it.is_calling("restore cluster")
    });
    let first = world
        .operate(|_, console| console.callers(("restore cluster", 0)).next())
        .expect("a host restores");
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    world.stop_for_long(third);
    world.wait_until("a host does not learn of the restore", 10 * SECOND, |it| {
        it.cluster.handle(second, FIRST).is_some() && is_unfinished(it, second)
    });
    assert!(
        !can_serve(world, second) || !is_unfinished(world, second),
        "a host without its groups is ready"
    );
    world.wait_until("the restore waits for a minority", 30 * SECOND, |it| {
        it.operator.procedure().is_none()
    });
    world.pass(SECOND);
    assert!(world.cluster.handle(third, FIRST).is_none() && can_serve(world, second));
    world.heal();
    assert!(is_protected(&old, back_up(world).summary()));
}

/// Restarts all hosts, and returns the numbers of the commands of a group and of all effects.
fn activity_of(world: &mut World<'_>, id: u64) -> (u64, usize) {
    world.pass(5 * SECOND);
    (0..3).for_each(|it| super::placement::restart(world, it));
    world.pass(10 * SECOND);
    let progress = world.view().progress(0, id).expect("the replica is open");
    (progress, world.cluster.history.lock().effects.len())
}

pub(super) fn an_inert_copy_runs_no_timers_and_no_effects(world: &mut World<'_>) {
    world.cluster.config.has_background_clients = true;
    let id = begin(world, 3, 1)[0];
    (0..100).for_each(|_| world.write(0, id, 0));
    world.wait_for_calls("write");
    let (file, name) = (
        back_up(world),
        world.operator.placed.known[&id].name.clone(),
    );
    let saved = world
        .operator
        .cluster_backup
        .as_ref()
        .map_or(0, |it| it.groups[&id].1.count);
    world.operate(|operator, console| operator.delete_placed(console, 0, id, name.clone()));
    world.wait_until_healthy();
    world.cluster.history.lock().effects.clear();
    let restored = world.complete_on(0, |it| async move {
        it.admin().restore(&file).group_as(&name, COPY).run().await
    });
    restored.expect("all hosts run");
    let id = find(world, 0, COPY).expect("the copy exists").id();
    assert_eq!(activity_of(world, id), (saved, 0));
    assert!(
        back_up(world)
            .summary()
            .group(COPY)
            .is_some_and(|it| it.is_inert),
        "a backup forgets that a copy is inert"
    );
    let activated = world.complete(0, |it| async move { it.activate(COPY).await });
    activated.expect("all hosts run");
    world.wait_until("an activated copy runs no effect", 10 * SECOND, |world| {
        !world.cluster.history.lock().effects.is_empty()
    });
    let (commands, effects) = activity_of(world, id);
    assert!(commands > saved + effects as u64, "the copy runs no timers");
}

pub(super) fn a_scheduled_backup_keeps_the_copy_of_a_lost_group(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 1..=1);
    world.begin_placement(3);
    let id = super::placement::create_with_replicas(world, 1);
    back_up(world);
    let complete = world.operator.scheduled_backup.clone();
    let lost = crate::service::checks::running_replicas(&world.cluster, Some(id))[0].0;
    world.stop_for_long(lost);
    let count = world.totals().cluster_backups;
    world.operate(|operator, console| operator.back_up_on_schedule(console, (lost + 1) % 3, true));
    world.wait_for_calls("back up cluster");
    assert_eq!(world.totals().cluster_backups, count + 1);
    assert!(
        world.operator.scheduled_backup == complete,
        "the complete backup is gone"
    );
    world.start(lost);
}

/// Each host tries from the first moment, so its catalog does not know the members yet. Only its
/// empty backup may end the call.
pub(super) fn a_restore_waits_for_the_hosts_of_a_new_catalog(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.wait_until("the hosts do not start", 10 * SECOND, |world| {
        (0..3).all(|at| world.cluster.handle(at, FIRST).is_some())
    });
    let calls = [0, 1, 2].map(|at| {
        world.call_on(at, "early restore", move |host| async move {
            let (placement, name) = (host.placement(), format!("{COPY}{at}"));
            loop {
                let empty = || backup_reader(Vec::new());
                let restored = placement.restore_from::<Wrapped<false>>(
                    Sort::Memory.kind(),
                    &name,
                    Policy::replicas(3),
                    empty,
                );
                match restored.await.err() {
                    Some(PlacementError::NotEnabled) => {}
                    error => return error,
                }
            }
        })
    });
    world.wait_for_calls("early restore");
    for error in calls.map(|it| it.take().flatten()) {
        assert!(
            matches!(error, Some(PlacementError::Backup(_))),
            "{error:?}"
        );
    }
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
    // The first call reads the backup, and only hangs for a moment. The second one reads the stored
    // snapshot.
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

pub(super) fn a_restored_group_applies_new_writes(world: &mut World<'_>) {
    let (original, id) = (world.second_group(), world.cluster.next_number());
    use_group(world, 0, original);
    world.operate(|operator, console| operator.back_up(console, 0, original));
    world.wait_for_calls("backup");
    world.cluster.history.lock().group(id).is_copy = true;
    let (backup, machine) = (
        world.operator.backups[&original].0.clone(),
        world.state_machine(0, id),
    );
    let restored = world.complete_on(0, |it| async move {
        it.restore_group(id, backup, machine).await
    });
    world
        .operator
        .groups
        .insert(id, Group::new(world.cluster.config.first));
    world.operate(|_, console| console.signal(Operator::after_opening(0, id, restored)));
    use_group(world, 0, id);
}

pub(super) fn a_restored_group_is_found_only_when_it_is_durable(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 40 << 10;
    let (id, sort) = (begin_with_group(world, 4), world.cluster.config.first);
    set_paused(world, false);
    let copy = format!("{COPY} {}", world.cluster.counter + 1);
    world.operate(|operator, console| operator.copy_placed(console, 0, id));
    let found = (0..10_000).find_map(|_| {
        let copy = copy.clone();
        world.pass(SECOND / 200);
        match world.complete(
            1,
            |it| async move { PlacedHandle::find(&it, &copy, sort).await },
        ) {
            Err(PlacementError::NoSuchGroup(_) | PlacementError::Restoring(_)) => None,
            found => Some(found.expect("the host works").id()),
        }
    });
    let replicas = running_replicas(&world.cluster, Some(found.expect("the restore ends")));
    assert!(
        replicas.iter().filter(|it| it.1.last_index > 0).count() > 1,
        "callers get a group with a single copy"
    );
}
