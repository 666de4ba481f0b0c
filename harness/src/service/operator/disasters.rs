//! The loss of a whole cluster: backups and their restoration, and the recovery from the remaining hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Read};

use almadia_host::OpenError;
use almadia_host::ReplicaError;
use almadia_host::host_engine::Replica;
use almadia_host::host_engine::{self, Backup};

use super::clients::Outcome;
use super::operator::Presence;
use super::process::Tool;
use super::{FIRST, World, name};
use crate::service::network::SECOND;
use crate::service::observed::Observed;

/// The last backup of each group, and the number of commands in it.
#[derive(Default)]
pub(super) struct Backups(pub(super) BTreeMap<u64, (Vec<u8>, u64)>);

pub(super) fn reader(content: Vec<u8>) -> Backup {
    Box::new(|| Ok(Box::new(Cursor::new(content))))
}

/// Returns whether the simulated disk of a state machine was full for a moment.
const fn is_temporary(error: &OpenError) -> bool {
    matches!(error, OpenError::State(ReplicaError::Disk(_)))
}

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn back_up(&mut self, at: usize, group: u64) {
        let Some(handle) = self.handle(at, group).cloned() else {
            return;
        };
        let seen = self.history.lock().group(group).seen;
        self.call(at, ("backup", group), async move {
            let mut content = Vec::new();
            let read = handle
                .backup_content()
                .await
                .and_then(|mut it| it.read_to_end(&mut content));
            Outcome::Backup {
                group,
                seen,
                result: read.map(|_| content),
            }
        });
    }

    /// Restores a backup into a new state machine, and checks it like a read.
    pub(super) fn backed_up(&mut self, group: u64, seen: u64, content: Vec<u8>) {
        let disk = self.machine_disks.len() as u64;
        self.machine_disks.insert((u64::MAX, disk), disk);
        let (padding, history) = (self.climate.snapshot_padding, self.history.clone());
        let machine = Observed::<DISK>::new(
            (self.service.new)(disk),
            group,
            padding,
            history,
            Default::default(),
        );
        let mut copy = Replica::new(machine);
        match copy.restore_backup(&content[..]) {
            Ok(()) => {}
            Err(ReplicaError::Disk(_)) => return,
            Err(error) => panic!("a host cannot read a backup: {error}"),
        }
        let count = copy.machine().count;
        self.history.lock().group(group).check_read(count, seen);
        self.backups.0.insert(group, (content, count));
        self.totals.backups += 1;
    }

    /// Forgets the old cluster. The machine `at` has the new one, and the machines in `members` join it with empty directories.
    fn begin_new_cluster(&mut self, at: usize, members: BTreeSet<usize>) {
        (0..self.machines.len())
            .filter(|&it| it != at)
            .for_each(|it| self.retire(it));
        for &member in &members {
            self.machines[member].starts_at = Some(self.now);
        }
        self.machines.iter_mut().for_each(|it| it.may_form = false);
        (self.members, self.cluster, self.backups) = (members, None, Backups::default());
    }

    /// Loses all hosts, and starts a new cluster with the last backups.
    pub(super) fn restore_backups(&mut self) {
        let Some((content, count)) = self.backups.0.remove(&FIRST) else {
            return;
        };
        let (at, backups) = (
            self.dice.position(self.machines.len()),
            std::mem::take(&mut self.backups.0),
        );
        self.note(format_args!(
            "the cluster is lost, and {} restores a backup",
            name(at)
        ));
        self.retire(at);
        self.begin_new_cluster(at, BTreeSet::new());
        self.history.lock().group(FIRST).continue_after(count);
        let started = loop {
            let (settings, files, first) = (
                self.settings(at),
                self.files(at),
                (reader(content.clone()), self.state_machine(at, FIRST)),
            );
            match host_engine::restore(settings, files, first, &mut Tool(self, at)) {
                Err(error) if is_temporary(&error) => {}
                started => break started.expect("a backup can be restored"),
            }
        };
        self.launch(at, started);
        (self.members, self.machines[at].starts_at) = ([at].into(), Some(self.now));
        let groups: Vec<u64> = std::mem::take(&mut self.groups).into_keys().collect();
        self.deleted.clear();
        for (group, (content, count)) in backups.into_iter().filter(|it| groups.contains(&it.0)) {
            self.history.lock().group(group).continue_after(count);
            self.restore_group(at, group, &content);
        }
        self.totals.restored += 1;
        self.begin_change(Some((at + 1) % self.machines.len()), None);
    }

    fn restore_group(&mut self, at: usize, group: u64, content: &[u8]) {
        while let Some(host) = self
            .handle(at, FIRST)
            .filter(|_| self.handle(at, group).is_none())
            .cloned()
        {
            let (backup, machine) = (reader(content.to_vec()), self.state_machine(at, group));
            self.set_presence(at, group, Presence::Opening);
            self.call(at, ("restore", group), async move {
                Outcome::Opened(group, host.restore_group_from(group, backup, machine).await)
            });
            self.wait_until("a group is not restored", 20 * SECOND, |world| {
                !world.is_calling("restore")
            });
            if self
                .handle(at, FIRST)
                .is_some_and(|it| it.groups().contains(&group))
                && !DISK
            {
                break;
            }
        }
        self.groups.insert(group, Default::default());
    }

    /// Loses a majority of the members under load, and recovers the cluster on one of the others.
    pub(super) fn lose_majority(&mut self) {
        let members: Vec<usize> = self.members.iter().copied().collect();
        let (remaining, lost) = members.split_at(members.len() / 2);
        let Some(&first) = remaining
            .first()
            .filter(|_| members.iter().all(|&it| !self.machines[it].is_damaged))
        else {
            return;
        };
        // The logs of the remaining hosts should differ.
        for other in 0..self.machines.len() {
            self.network.cut_until[other][first] = self.now + SECOND / 2;
        }
        for _ in 0..10 {
            let group = self.any_group();
            self.write(lost[0], group, 100);
            let pause = self.dice.below(SECOND / 20);
            self.pass(pause);
        }
        lost.iter().for_each(|&at| self.retire(at));
        self.network
            .directions_to(first)
            .into_iter()
            .for_each(|(stream, _)| self.network.reset(stream));
        self.wait_until("a minority keeps its leader", 20 * SECOND, |world| {
            remaining
                .iter()
                .all(|&at| world.handle(at, FIRST).is_some_and(|it| !it.has_leader()))
        });
        self.pass(SECOND);
        for group in self.group_ids() {
            let counts = remaining
                .iter()
                .filter_map(|&at| self.handle(at, group)?.read_stale(|it| it.count).ok());
            self.history
                .lock()
                .group(group)
                .continue_after(counts.max().unwrap_or(0));
        }
        let lost = lost.iter().copied().map(name).collect();
        // If a host cannot take over the entries of another one, the operator recovers that one.
        if let Some(&at) = remaining.iter().find(|&&at| self.recover(at, &lost)) {
            self.totals.recovered += 1;
            self.begin_new_cluster(at, members.into_iter().collect());
        } else {
            panic!("no remaining host can recover the cluster");
        }
    }

    fn recover(&mut self, at: usize, lost: &BTreeSet<String>) -> bool {
        self.note(format_args!("{} recovers the cluster", name(at)));
        self.end_process(at, false);
        self.machines[at].starts_at = None;
        loop {
            let (settings, files, machine) = (
                self.settings(at),
                self.files(at),
                self.state_machine(at, FIRST),
            );
            match host_engine::recover(
                settings,
                files,
                (lost.clone(), machine),
                &mut Tool(self, at),
            ) {
                Ok(groups) => {
                    self.groups
                        .retain(|id, _| groups.iter().any(|it| it.id == *id && it.last_entry > 0));
                    return true;
                }
                Err(error) if is_temporary(&error) => {}
                Err(OpenError::LaterLog(_)) => {
                    self.machines[at].starts_at = Some(self.now);
                    self.pass(SECOND);
                    return false;
                }
                Err(error) => panic!("the recovery has failed: {error}"),
            }
        }
    }
}
