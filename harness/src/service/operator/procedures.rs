//! The procedures of the manual that stop hosts or empty directories. The operator follows one at a
//! time.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::host_engine::situation;
use almadia_host::{OpenError, Problem, State, Status};

use super::groups::Group;
use super::{Operator, Procedure};
use crate::service::cluster::{Console, OfflineTask, Presence, Signal};
use crate::service::code::Sort;
use crate::service::pairs::Home;
use crate::service::record::Record;
use crate::service::task::Task;
use crate::service::units::{FIRST, SECOND, Time, name};

/// Returns whether a host is to run with one of these directories.
fn has_old_host(console: &Console<'_, '_>, directories: &BTreeMap<usize, u64>) -> bool {
    let mut all = directories.iter();
    all.any(|(&at, &it)| console.starts_at(at).is_some() && console.directory(at) == it)
}

impl Operator {
    /// Returns the name of the current procedure.
    pub(crate) const fn procedure(&self) -> Option<&'static str> {
        match self.procedure {
            Some(Procedure::Recovery(_) | Procedure::Recovered(..)) => Some("recover cluster"),
            Some(Procedure::Restore(..) | Procedure::RestoreCluster(_)) => Some("restore cluster"),
            Some(Procedure::Replacement(..)) => Some("replace directories"),
            None => None,
        }
    }

    /// Returns whether the operator is recovering or restoring the cluster.
    pub(crate) const fn is_rebuilding(&self) -> bool {
        !matches!(self.procedure, None | Some(Procedure::Replacement(..)))
    }

    /// Returns the groups that the operator will know only after the current restore.
    pub(crate) fn groups_to_restore(&self) -> Vec<(Home, Sort)> {
        match &self.procedure {
            Some(Procedure::Restore(_, further)) => {
                further.values().map(|it| (Home::AllHosts, it.1)).collect()
            }
            Some(Procedure::RestoreCluster(restore)) => restore
                .placed_sorts()
                .map(|it| (Home::Placed, it))
                .collect(),
            Some(_) | None => Vec::new(),
        }
    }

    /// Returns whether a recovery has excluded the host on a machine, or is about to.
    pub(super) fn is_excluded(&self, console: &Console<'_, '_>, at: usize) -> bool {
        matches!(&self.procedure, Some(Procedure::Recovered(directories, _)) if directories.get(&at) == Some(&console.directory(at)))
    }

    /// Returns whether a machine may still have a directory that the current recovery excludes.
    pub(crate) fn has_excluded(&self, at: usize) -> bool {
        match &self.procedure {
            Some(Procedure::Recovery(recovery)) => recovery.excluded.contains(&at),
            Some(Procedure::Recovered(directories, _)) => directories.contains_key(&at),
            Some(_) | None => false,
        }
    }

    /// Returns whether the current recovery may stop the host with this directory. A recovery on a
    /// stopped host excludes all others.
    pub(crate) fn may_exclude(&self, at: usize, directory: u64) -> bool {
        match &self.procedure {
            Some(Procedure::Recovery(recovery)) if recovery.stopped.is_some() => true,
            Some(Procedure::Recovery(_) | Procedure::Recovered(..)) => {
                self.has_excluded(at) || self.not_in_inventory.contains(&directory)
            }
            Some(_) | None => false,
        }
    }

    pub(super) fn may_recover_groups_on(&self, console: &Console<'_, '_>, at: usize) -> bool {
        !matches!(self.procedure, Some(Procedure::Recovery(_))) && !self.is_excluded(console, at)
    }

    /// Often pauses the planner first, as for other maintenance.
    pub(super) fn replace_directories(&mut self, console: &mut Console<'_, '_>, at: usize) {
        self.procedure
            .get_or_insert(Procedure::Replacement(2, None));
        if self.placed.is_enabled && self.has_task(Task::Pause) && self.dice.chance(500) {
            Self::set_paused(console, at, true);
        }
    }

    /// Returns whether a pause of the planner stays until a group lacks replicas.
    pub(super) const fn is_maintaining(&self) -> bool {
        matches!(self.procedure, Some(Procedure::Replacement(..))) && self.placed.trusts_status
    }

    /// Begins a new cluster with the last backups. All hosts are lost.
    pub(crate) fn restore(&mut self, console: &mut Console<'_, '_>) {
        let at = self.dice.position(console.machines().end);
        console.note(format_args!("{} restores the backups", name(at)));
        console.machines().for_each(|it| console.erase(it));
        let groups = std::mem::take(&mut self.groups);
        self.backups
            .retain(|id, _| *id == FIRST || groups.contains_key(id));
        console.record(Record::Restoring(
            self.backups
                .iter()
                .map(|(id, it)| (*id, None, it.1))
                .collect(),
        ));
        let further = groups
            .iter()
            .filter_map(|(id, it)| Some((*id, (Some(self.backups.remove(id)?.0), it.sort))));
        self.procedure = Some(Procedure::Restore(at, further.collect()));
        (self.members, self.learners, self.deleted) =
            ([at].into(), BTreeSet::new(), BTreeMap::new());
        self.cluster_backup = None;
        self.placed.begin_again();
    }

    pub(super) fn continue_procedure(&mut self, console: &mut Console<'_, '_>) {
        self.notice_new_voters(console);
        self.notice_lost_adoptions(console);
        match &mut self.procedure {
            Some(Procedure::Recovery(_)) => self.continue_recovery(console),
            Some(Procedure::Recovered(directories, until))
                if console.now() >= *until || !has_old_host(console, directories) =>
            {
                let directories = std::mem::take(directories);
                self.empty_old_hosts(console, &directories);
            }
            Some(Procedure::RestoreCluster(_)) => self.continue_cluster_restore(console),
            &mut Some(Procedure::Restore(at, _)) => self.continue_restore(console, at),
            &mut Some(Procedure::Replacement(left, since)) => {
                self.continue_replacement(console, left, since)
            }
            Some(Procedure::Recovered(..)) => self.notice_endangered_hosts(console),
            None => {}
        }
    }

    fn continue_replacement(
        &mut self,
        console: &mut Console<'_, '_>,
        left: usize,
        since: Option<Time>,
    ) {
        let since = self
            .looks_complete(console)
            .then(|| since.unwrap_or(console.now()));
        // A status can be half a second old.
        if since.is_none_or(|it| console.now() < it + SECOND) {
            self.procedure = Some(Procedure::Replacement(left, since));
            return;
        }
        self.procedure = (left > 0).then(|| Procedure::Replacement(left - 1, None));
        if let Some(at) = self.any_member(console).filter(|_| left > 0) {
            console.record(Record::Replacing(at));
            console.totals().replaced += 1;
            // Reports show the loss only when the host has been replaced.
            self.placed.expire_report(console.now() + 3 * SECOND);
            // The checks first have to see the directory.
            console.signal(Operator::then(move |_, console| {
                console.empty_directory(at)
            }));
        }
    }

    /// Returns whether the manual allows to empty a further directory.
    fn looks_complete(&self, console: &Console<'_, '_>) -> bool {
        let is_healthy = |it: &Status| {
            // Only the end of an upgrade drops the entries that pile up, and the operator upgrades
            // nothing meanwhile.
            let is_harmless = |it| self.accepts(it) || matches!(it, &Problem::EntriesPileUp { .. });
            it.state == State::Running
                && it.leader.is_some()
                && it.problems.iter().all(is_harmless)
                && it.pending_changes.is_empty()
        };
        let statuses = self.statuses(|at, group| console.handle(at, group));
        let report = self.placed.current_report();
        let is_complete = report.is_some_and(|it| {
            it.is_at_rest && it.is_current && it.groups.iter().all(|it| it.missing == 0)
        });
        statuses.is_some_and(|it| it.iter().all(|it| is_healthy(&it.2)))
            && (!self.placed.is_enabled || self.placed.trusts_status || is_complete)
    }

    fn open_instead(at: usize, id: u64) -> Signal {
        situation("a failed restore has stored its backup", true);
        Operator::then(move |operator, console| {
            if let Some(Procedure::Restore(_, further)) = &mut operator.procedure {
                further.entry(id).and_modify(|it| it.0 = None);
            }
            console.set_presence(at, id, Presence::Closed(console.now()));
        })
    }

    /// Restores the first group, and then one further group after the other. Afterwards, adds a
    /// second member.
    fn continue_restore(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(Procedure::Restore(_, further)) = &mut self.procedure else {
            return;
        };
        if let Some((content, _)) = self.backups.remove(&FIRST) {
            self.rollout.install(console, &mut self.dice, at);
            return console.signal(Signal::OfflineTask(at, OfflineTask::Restore(content)));
        }
        let Some(host) = console
            .handle(at, FIRST)
            .cloned()
            .filter(|_| !console.is_calling("restore group"))
        else {
            return;
        };
        match further.first_key_value() {
            Some((&id, &(_, sort))) if console.handle(at, id).is_some() => {
                further.remove(&id);
                self.groups.insert(id, Group::new(sort));
            }
            Some((&id, (content, sort))) => {
                let (content, machine) = (content.clone(), console.state_machine(at, id, *sort));
                console.set_presence(at, id, Presence::Opening);
                console.call(at, ("restore group", id), async move {
                    let opened = match content {
                        Some(content) => host.restore_group(id, content, machine).await,
                        None => host.group(id, machine).await,
                    };
                    match opened {
                        Err(OpenError::GroupExists(_)) => Self::open_instead(at, id),
                        opened => Self::after_opening(at, id, opened),
                    }
                });
            }
            None => {
                console.totals().restored += 1;
                console.put_into_service(at);
                self.procedure = None;
                let next = console
                    .machines()
                    .cycle()
                    .nth(at + 1)
                    .filter(|&it| it != at);
                next.into_iter()
                    .for_each(|it| self.begin_change(console, Some(it), None));
            }
        }
    }
}
