//! The restores from the backup of a cluster: into a new cluster, and of one group as a copy.
//!
//! During the restore of a cluster, clients and scheduled jobs already reach its hosts. The
//! operator can continue it on another host.

use std::collections::BTreeMap;
use std::rc::Rc;

use almadia_host::{GroupBackup, PlacementError, PlacementReport, Policy};

use super::backups::ClusterBackup;
use super::groups::Group;
use super::knowledge::Known;
use super::placed::on_success;
use super::{Operator, Procedure, Rollout};
use crate::service::cluster::{Console, Handle, OfflineTask, PlacedHandle, Signal};
use crate::service::code::{COPY, Sort, Wrapped};
use crate::service::record::{Attempt, Record};
use crate::service::task::Task;
use crate::service::units::{FIRST, name};

/// The restore of a backup on a machine.
pub(super) struct Restore {
    at: usize,
    backup: ClusterBackup,
    has_directory: bool,
}

impl Restore {
    pub(super) fn placed_sorts(&self) -> impl Iterator<Item = Sort> {
        let groups = self.backup.summary.groups.iter();
        groups.filter_map(|it| Sort::of_kind(it.kind.as_deref()?))
    }
}

/// The kind of the calls that meet a restore.
const CALL_DURING_RESTORE: &str = "visit";

fn policies(groups: &[GroupBackup]) -> Vec<(String, usize)> {
    groups
        .iter()
        .filter_map(|it| Some((it.name.clone()?, it.policy.as_ref()?.replicas)))
        .collect()
}

impl Operator {
    /// Begins a new cluster of another size with the last backup of the cluster. All hosts are
    /// lost.
    pub(crate) fn restore_cluster(&mut self, console: &mut Console<'_, '_>) {
        let Some(backup) = self.cluster_backup.take() else {
            return;
        };
        let policies = backup
            .summary
            .groups
            .iter()
            .filter_map(|it| it.policy.as_ref());
        let least = policies
            .map(|it| it.replicas)
            .chain(self.placed.replicas.map(|it| it.0))
            .max()
            .unwrap_or(1);
        let size = (least + self.dice.position(3)).min(console.machines().end);
        let at = self.dice.position(size);
        console.note(format_args!(
            "{} restores the backup of the cluster on {size} hosts",
            name(at)
        ));
        console.machines().for_each(|it| console.erase(it));
        let point = |it: &GroupBackup| (it.id, it.name.clone(), backup.groups[&it.id].1);
        console.record(Record::Restoring(
            backup.summary.groups.iter().map(point).collect(),
        ));
        let further = backup
            .summary
            .groups
            .iter()
            .filter(|it| it.id != FIRST && it.name.is_none());
        self.groups = further
            .map(|it| (it.id, Group::new(backup.groups[&it.id].0)))
            .collect();
        self.members = (0..size).collect();
        self.learners = (0..size)
            .filter(|&it| it != at && self.dice.chance(250))
            .collect();
        (self.deleted, self.rollout) = (BTreeMap::new(), Rollout::Forward);
        self.forget_backups();
        self.placed.begin_again();
        self.procedure = Some(Procedure::RestoreCluster(Box::new(Restore {
            at,
            backup,
            has_directory: false,
        })));
    }

    /// Prepares the restore of the placed groups of the last backup, after their deletion.
    pub(crate) fn expect_placed_again(&mut self, console: &mut Console<'_, '_>) {
        let backup = self.cluster_backup.as_ref().expect("there is a backup");
        let placed = backup.summary.groups.iter().filter(|it| it.name.is_some());
        console.record(Record::RestoringPlaced(
            placed
                .map(|it| (it.id, it.name.clone(), backup.groups[&it.id].1))
                .collect(),
        ));
        (self.placed.doomed, self.placed.deleted) = Default::default();
    }

    /// Repeats the call after each crash and each error.
    pub(super) fn continue_cluster_restore(&mut self, console: &mut Console<'_, '_>) {
        let Some(Procedure::RestoreCluster(restore)) = &mut self.procedure else {
            return;
        };
        let (at, archive) = (restore.at, Rc::clone(&restore.backup.file));
        if !std::mem::replace(&mut restore.has_directory, true) {
            self.rollout.install(console, &mut self.dice, at);
            return console.signal(Signal::OfflineTask(
                at,
                OfflineTask::RestoreCluster(archive),
            ));
        }
        let has_placement = restore.backup.summary.has_placement;
        self.members
            .iter()
            .for_each(|&it| console.put_into_service(it));
        self.disturb_restore(console, at);
        let Some(host) = console
            .handle(at, FIRST)
            .cloned()
            .filter(|_| console.callers(("restore cluster", 0)).all(|it| it != at))
        else {
            return;
        };
        let others = self.members.iter().filter(|&&it| it != at);
        let members = Vec::from_iter(others.map(|it| (name(*it), self.learners.contains(it))));
        console.call(at, ("restore cluster", 0), async move {
            let report = match host
                .admin()
                .complete_restore(&archive, &members, Box::new(drop))
                .await
            {
                Ok(()) if has_placement => host.placement().report().await.map(Some),
                Ok(()) => Ok(None),
                Err(error) => {
                    return Operator::then(move |_, console| {
                        console.note(format_args!("the restore fails: {error}"));
                        console.record(Record::RestoreFailed(at, error));
                    });
                }
            };
            Operator::then(move |operator, console| match report {
                Ok(report) if report.as_ref().is_none_or(|it| it.is_current) => {
                    operator.cluster_restored(console, report)
                }
                Ok(_) => {}
                Err(error) => console.note(format_args!("the report fails: {error}")),
            })
        });
    }

    /// Lets a client, a program that creates groups, or a scheduled backup use a host that has
    /// joined the `first` one.
    fn disturb_restore(&mut self, console: &mut Console<'_, '_>, first: usize) {
        let Some(Procedure::RestoreCluster(restore)) = &self.procedure else {
            return;
        };
        let (file, placed) = (
            Rc::clone(&restore.backup.file),
            policies(&restore.backup.summary.groups),
        );
        let Some(at) = (!placed.is_empty())
            .then(|| self.any_member(console))
            .flatten()
            .filter(|&it| it != first)
        else {
            return;
        };
        let group = placed[self.dice.position(placed.len())].0.clone();
        let sort = file
            .summary()
            .group(&group)
            .and_then(|it| Sort::of_kind(it.kind.as_deref()?));
        let Some((host, sort)) = console.handle(at, FIRST).cloned().zip(sort) else {
            return;
        };
        if console.handle(first, FIRST).is_none() || self.dice.chance(100) {
            self.take_over_restore(console, at);
        }
        // A host with an old directory still finds the groups of the lost cluster.
        if host.status().cluster != Some(file.summary().cluster) {
            self.call_during_restore(console, at, host, (group, sort));
        }
    }

    fn call_during_restore(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        host: Handle,
        (group, sort): (String, Sort),
    ) {
        let (way, open_calls) = (
            self.dice.below(5),
            console.callers((CALL_DURING_RESTORE, 0)).count(),
        );
        if open_calls > 3 {
            return;
        }
        console.call(at, (CALL_DURING_RESTORE, 0), async move {
            let placement = host.placement();
            let is_missing = || async {
                matches!(
                    PlacedHandle::find(&placement, &group, sort).await,
                    Err(PlacementError::Restoring(_))
                )
            };
            let record = match way {
                0 => match host.back_up_cluster(&mut Vec::new(), false).await {
                    Ok(summary) => Record::MetRestore(
                        group.clone(),
                        summary
                            .group(&group)
                            .is_none()
                            .then_some("is missing in a complete backup"),
                    ),
                    Err(error) => Record::BackupFailed(at, error),
                },
                1 => {
                    let created = placement
                        .create::<Wrapped<false>>(Sort::Memory.kind(), &group, Policy::replicas(1))
                        .await;
                    Record::MetRestore(
                        group,
                        created.ok().map(|_| "has lost its name to a new group"),
                    )
                }
                2 if host.can_serve().await.is_ok() => Record::MetRestore(
                    group.clone(),
                    is_missing().await.then_some("is missing on a ready host"),
                ),
                // This call lasts as long as the restore, so it must leave room for the other
                // calls.
                3 if open_calls < 2 && host.ready_all().await.is_ok() => Record::MetRestore(
                    group.clone(),
                    is_missing()
                        .await
                        .then_some("is missing on a host that has caught up"),
                ),
                _ => match PlacedHandle::find(&placement, &group, sort).await {
                    Ok(found) => {
                        return Operator::then(move |operator, console| {
                            operator.remember(console, &found, sort)
                        });
                    }
                    Err(error) => {
                        Record::Refused(Attempt::new("find in restore", at, &group), error)
                    }
                },
            };
            Signal::Record(record)
        });
    }

    /// Continues the restore of the cluster on another host.
    fn take_over_restore(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let (Some(Procedure::RestoreCluster(restore)), Some(host)) =
            (&self.procedure, console.handle(at, FIRST))
        else {
            return;
        };
        let (admin, file, skips) = (
            host.admin(),
            Rc::clone(&restore.backup.file),
            self.dice.chance(500),
        );
        if console.callers(("restore cluster", 0)).any(|it| it == at) {
            return;
        }
        console.note(format_args!("{} continues the restore", name(at)));
        console.record(Record::ContinuingRestore(at));
        console.call(at, ("restore cluster", 0), async move {
            let restore = match at % 2 {
                0 => admin.restore(&file),
                _ => admin.restore(&file).only_continue(),
            };
            Signal::Record(
                match if skips {
                    restore.skip_existing()
                } else {
                    restore
                }
                .run()
                .await
                {
                    Ok(_) => Record::Restored(policies(&file.summary().groups)),
                    Err(error) => Record::RestoreFailed(at, error),
                },
            )
        });
    }

    /// Restores a group of the last backup under another name. Returns false if there is none.
    pub(super) fn restore_copy(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
    ) -> bool {
        let backup = self
            .cluster_backup
            .as_ref()
            .filter(|it| it.groups.contains_key(&id));
        let Some((file, host)) = backup
            .map(|it| Rc::clone(&it.file))
            .zip(console.handle(at, FIRST))
        else {
            return false;
        };
        let (
            admin,
            Known {
                name: original,
                sort,
            },
        ) = (host.admin(), self.placed.known[&id].clone());
        let Some(replicas) = file
            .summary()
            .group(&original)
            .and_then(|it| Some(it.policy.as_ref()?.replicas))
        else {
            return false;
        };
        let copy = format!("{COPY} {}", console.next_number());
        self.placed.restored.insert(copy.clone());
        self.placed.note_origin(&copy, id);
        console.note(format_args!("{} restores {original} as {copy}", name(at)));
        let members = self.members.len();
        console.call(at, ("restore", id), async move {
            let restored = admin
                .restore(&file)
                .group_as(&original, &copy)
                .replicas(replicas)
                .run()
                .await;
            let found = match restored {
                Ok(_) => PlacedHandle::find(&admin.placement(), &copy, sort).await,
                Err(error) => return Signal::Record(Record::RestoreFailed(at, error)),
            };
            Operator::then(move |operator, console| {
                operator.placed.expire_report(console.now());
                console.record(Record::Restored(vec![(
                    copy.clone(),
                    replicas.min(members),
                )]));
                console.totals().groups_restored += 1;
                match found {
                    Ok(group) => operator.remember_copy(console, at, &group, sort),
                    Err(error) => {
                        console.signal(Signal::refusal(Attempt::new("find", at, &copy), error))
                    }
                }
            })
        });
        true
    }

    /// Follows the remedy of `Problem::RestoreUnfinished` for a copy whose call has ended.
    pub(super) fn abandon_copy(&self, console: &mut Console<'_, '_>, at: usize) {
        let is_busy = self.procedure() == Some("restore cluster")
            || console.is_calling("restore")
            || console.callers(("abandon", 0)).any(|it| it == at);
        let Some(admin) = console
            .handle(at, FIRST)
            .map(|it| it.admin())
            .filter(|_| !is_busy && self.has_task(Task::Copy))
        else {
            return;
        };
        console.note(format_args!("{} gives up a restore", name(at)));
        console.call(at, ("abandon", 0), async move {
            on_success(
                Attempt::new("abandon", at, ""),
                admin.abandon_restore().await,
                |_, _, _| {},
            )
        });
    }

    /// Follows the remedy of `OpenError::IncompleteRestore`.
    pub(super) fn repeat_restore(&self, console: &mut Console<'_, '_>, at: usize) {
        let Some(Procedure::RestoreCluster(restore)) = &self.procedure else {
            panic!(
                "{} takes a restore that has returned for incomplete",
                name(at)
            );
        };
        let archive = Rc::clone(&restore.backup.file);
        console.signal(Signal::OfflineTask(at, OfflineTask::RepeatRestore(archive)));
    }

    fn cluster_restored(&mut self, console: &mut Console<'_, '_>, report: Option<PlacementReport>) {
        let Some(Procedure::RestoreCluster(restore)) = self.procedure.take() else {
            return;
        };
        console.totals().restored += 1;
        console.record(Record::Restored(policies(&restore.backup.summary.groups)));
        // A late call could meet later deletions.
        for at in console.machines() {
            while console.give_up(at, &["restore cluster", CALL_DURING_RESTORE]) {}
        }
        let groups = report.map(|it| it.groups).unwrap_or_default();
        for saved in restore.backup.summary.groups {
            let Some(name) = saved.name else {
                continue;
            };
            match groups
                .iter()
                .find(|it| it.name == name && Some(&it.policy) == saved.policy.as_ref())
            {
                Some(group) => drop(self.placed.known.insert(
                    group.id,
                    Known {
                        name,
                        sort: restore.backup.groups[&saved.id].0,
                    },
                )),
                None => console.record(Record::UnreadableBackup(format!(
                    "{name} is not restored with its policy"
                ))),
            }
        }
    }
}
