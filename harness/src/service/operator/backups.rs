//! The backup of the whole cluster.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::rc::Rc;

use almadia_host::host_engine::{Archive, Source};
use almadia_host::{BackupFile, BackupSummary, GroupBackup, ReplicaError};

use super::Operator;
use crate::service::cluster::Console;
use crate::service::code::Sort;
use crate::service::history::Point;
use crate::service::record::{CallId, Record};
use crate::service::units::{FIRST, name};

/// A complete backup, with the sort and the state of each group.
pub(crate) struct ClusterBackup {
    pub(crate) file: Rc<BackupFile>,
    pub(super) summary: BackupSummary,
    pub(crate) groups: BTreeMap<u64, (Sort, Point)>,
}

impl Operator {
    pub(super) fn forget_backups(&mut self) {
        (self.backups, self.cluster_backup) = (BTreeMap::new(), None);
        self.scheduled_backup.clear();
    }

    pub(crate) fn back_up_cluster(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let is_partial = self.dice.chance(250);
        self.back_up_on_schedule(console, at, is_partial);
    }

    /// Makes a backup into the file that all backups share, whatever the state of the cluster is.
    pub(crate) fn back_up_on_schedule(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        is_partial: bool,
    ) {
        let may_begin = console.callers(("back up cluster", 0)).count() < 2;
        let Some(host) = console.handle(at, FIRST).cloned().filter(|_| may_begin) else {
            return;
        };
        let ids = self
            .group_ids()
            .into_iter()
            .chain(self.placed.known.keys().copied());
        let calls = Vec::from_iter(ids.map(|group| CallId {
            number: console.next_number(),
            at,
            group,
        }));
        calls
            .iter()
            .for_each(|&it| console.record(Record::Began(it)));
        console.note(format_args!("{} backs up the cluster", name(at)));
        console.call(at, ("back up cluster", 0), async move {
            let mut content = Vec::new();
            let result = host.back_up_cluster(&mut content, is_partial).await;
            Operator::then(move |operator, console| match result {
                Ok(summary) => operator.cluster_backed_up(console, &calls, summary, content),
                Err(error) => console.record(Record::BackupFailed(at, error)),
            })
        });
    }

    /// Replaces the file of the scheduled backups, unless it is protected. Returns the groups that it
    /// has had before such a replacement.
    fn replace_scheduled_backup(&mut self, summary: &BackupSummary, content: &[u8]) -> Vec<u64> {
        let protection = summary.protection_of(&self.scheduled_backup[..]);
        if protection.expect("it is in memory").is_some() {
            return Vec::new();
        }
        let old = std::mem::replace(&mut self.scheduled_backup, content.to_vec());
        let old = BackupSummary::check(&old[..]).into_iter();
        old.flat_map(|it| it.groups).map(|it| it.id).collect()
    }

    /// Restores each group into a new state machine.
    fn cluster_backed_up(
        &mut self,
        console: &mut Console<'_, '_>,
        calls: &[CallId],
        summary: BackupSummary,
        content: Vec<u8>,
    ) {
        console.note(format_args!("the backup of the cluster has {summary:?}"));
        let replaced = self.replace_scheduled_backup(&summary, &content);
        let archive =
            match Archive::new(
                move || Ok(Box::new(Cursor::new(content.clone())) as Box<dyn Source>),
            ) {
                Ok(archive) => archive,
                Err(error) => return console.record(Record::UnreadableBackup(error.to_string())),
            };
        let mut groups = BTreeMap::new();
        for GroupBackup { id, kind, .. } in &summary.groups {
            let Some(sort) = kind.as_deref().map_or(self.sort_of(*id), Sort::of_kind) else {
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
        for &call in calls {
            match groups.get(&call.group) {
                Some(&(_, point)) => console.record(Record::BackedUp(call, point)),
                None if (summary.missing.is_empty() || replaced.contains(&call.group))
                    && summary.groups.iter().all(|it| it.id != call.group) =>
                {
                    console.record(Record::LeftOut(call));
                }
                None => {}
            }
        }
        console.record(Record::ClusterBackedUp(
            groups.iter().map(|(&id, it)| (id, it.1)).collect(),
        ));
        console.totals().cluster_backups += 1;
        if groups.len() == summary.groups.len()
            && groups.contains_key(&FIRST)
            && self.procedure.is_none()
        {
            self.cluster_backup = Some(ClusterBackup {
                file: Rc::new(archive.into()),
                summary,
                groups,
            });
        }
    }
}
