//! The backup of the whole cluster, and the start of a new cluster from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Read};
use std::rc::Rc;

use almadia_host::host_engine::{Archive, Source};
use almadia_host::{BackupSummary, GroupBackup, PlacementReport, ReplicaError};

use super::groups::Group;
use super::placed::Known;
use super::procedures::Procedure;
use super::{Operator, Rollout};
use crate::service::checks::{Record, Ticket};
use crate::service::cluster::{Console, Errand, FIRST, Signal, name};
use crate::service::code::Sort;
use crate::service::history::Point;

/// A complete backup, with the sort and the state of each group.
pub(crate) struct ClusterBackup {
    archive: Rc<Archive>,
    summary: BackupSummary,
    groups: BTreeMap<u64, (Sort, Point)>,
}

/// The restore of a backup on a machine.
pub(super) struct Restore {
    at: usize,
    backup: ClusterBackup,
    has_directory: bool,
}

impl Restore {
    pub(super) fn placed_sorts(&self) -> impl Iterator<Item = Sort> {
        let groups = self.backup.summary.groups.iter();
        groups.filter_map(|it| sort_of_kind(it.kind.as_deref()?))
    }
}

fn sort_of_kind(kind: &str) -> Option<Sort> {
    [Sort::Memory, Sort::Disk, Sort::Service]
        .into_iter()
        .find(|it| it.kind() == kind)
}

impl Operator {
    pub(super) fn forget_backups(&mut self) {
        (self.backups, self.cluster_backup) = (BTreeMap::new(), None);
    }

    pub(crate) fn back_up_cluster(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let may_begin = self.has_current_release(console)
            && console.callers(("back up cluster", 0)).count() < 2;
        let Some(host) = console.handle(at, FIRST).cloned().filter(|_| may_begin) else {
            return;
        };
        let ids = self
            .group_ids()
            .into_iter()
            .chain(self.placed.known.keys().copied());
        let tickets = Vec::from_iter(ids.map(|group| Ticket {
            number: console.next_number(),
            at,
            group,
        }));
        tickets
            .iter()
            .for_each(|&it| console.record(Record::Began(it)));
        let is_partial = self.dice.chance(250);
        console.note(format_args!("{} backs up the cluster", name(at)));
        console.call(at, ("back up cluster", 0), async move {
            let mut content = Vec::new();
            let result = host.back_up_cluster(&mut content, is_partial).await;
            Signal::then(move |operator, console| match result {
                Ok(summary) => operator.cluster_backed_up(console, &tickets, summary, content),
                Err(error) => console.record(Record::BackupFailed(error)),
            })
        });
    }

    /// Restores each group into a new state machine.
    fn cluster_backed_up(
        &mut self,
        console: &mut Console<'_, '_>,
        tickets: &[Ticket],
        summary: BackupSummary,
        content: Vec<u8>,
    ) {
        console.note(format_args!("the backup of the cluster has {summary:?}"));
        let archive =
            match Archive::new(
                move || Ok(Box::new(Cursor::new(content.clone())) as Box<dyn Source>),
            ) {
                Ok(archive) => Rc::new(archive),
                Err(error) => return console.record(Record::UnreadableBackup(error.to_string())),
            };
        let mut groups = BTreeMap::new();
        for GroupBackup { id, kind, .. } in &summary.groups {
            let Some(sort) = kind.as_deref().map_or(self.sort_of(*id), sort_of_kind) else {
                continue;
            };
            let (open, mut content) = (archive.backup(*id).expect("it is listed"), Vec::new());
            open()
                .expect("it is in memory")
                .read_to_end(&mut content)
                .expect("it is checked");
            match console.test_backup(*id, sort, &content) {
                Ok(point) => drop(groups.insert(*id, (sort, point))),
                // The disk of a simulated state machine is sometimes full.
                Err(ReplicaError::Disk(_)) => {}
                Err(error) => console.record(Record::UnreadableBackup(error.to_string())),
            }
        }
        for &ticket in tickets {
            match groups.get(&ticket.group) {
                Some(&(_, point)) => console.record(Record::BackedUp(ticket, point)),
                None if summary.missing.is_empty()
                    && summary.groups.iter().all(|it| it.id != ticket.group) =>
                {
                    console.record(Record::LeftOut(ticket));
                }
                None => {}
            }
        }
        console.record(Record::Moment(
            groups.iter().map(|(&id, it)| (id, it.1)).collect(),
        ));
        console.totals().cluster_backups += 1;
        if groups.len() == summary.groups.len()
            && groups.contains_key(&FIRST)
            && self.procedure.is_none()
        {
            self.cluster_backup = Some(ClusterBackup {
                archive,
                summary,
                groups,
            });
        }
    }

    /// Begins a new cluster of another size with the last backup of the cluster. All hosts are lost.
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
        (self.deleted, self.rollout) = (BTreeSet::new(), Rollout::Forward);
        self.forget_backups();
        self.placed.begin_again();
        self.procedure = Some(Procedure::RestoreCluster(Box::new(Restore {
            at,
            backup,
            has_directory: false,
        })));
    }

    /// Repeats the call after each crash and each error.
    pub(super) fn continue_cluster_restore(&mut self, console: &mut Console<'_, '_>) {
        let Some(Procedure::RestoreCluster(restore)) = &mut self.procedure else {
            return;
        };
        let (at, archive) = (restore.at, Rc::clone(&restore.backup.archive));
        if !std::mem::replace(&mut restore.has_directory, true) {
            self.rollout.install(console, &mut self.dice, at);
            return console.signal(Signal::Errand(at, Errand::RestoreCluster(archive)));
        }
        let has_placement = restore.backup.summary.has_placement;
        self.members
            .iter()
            .for_each(|&it| console.put_into_service(it));
        let Some(host) = console
            .handle(at, FIRST)
            .cloned()
            .filter(|_| !console.is_calling("restore cluster"))
        else {
            return;
        };
        let others = self.members.iter().filter(|&&it| it != at);
        let members = Vec::from_iter(others.map(|it| (name(*it), self.learners.contains(it))));
        console.call(at, ("restore cluster", 0), async move {
            let report = match host.complete_restore(&archive, &members).await {
                Ok(()) if has_placement => host
                    .placement()
                    .report()
                    .await
                    .map(Some)
                    .map_err(|it| it.to_string()),
                result => result.map(|()| None).map_err(|it| it.to_string()),
            };
            Signal::then(move |operator, console| match report {
                Ok(report) if report.as_ref().is_none_or(|it| it.is_current) => {
                    operator.cluster_restored(console, report)
                }
                Ok(_) => {}
                Err(error) => console.note(format_args!("the restore fails: {error}")),
            })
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
        let archive = Rc::clone(&restore.backup.archive);
        console.signal(Signal::Errand(at, Errand::RepeatRestore(archive)));
    }

    fn cluster_restored(&mut self, console: &mut Console<'_, '_>, report: Option<PlacementReport>) {
        let Some(Procedure::RestoreCluster(restore)) = self.procedure.take() else {
            return;
        };
        console.totals().restored += 1;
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
