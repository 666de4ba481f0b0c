//! The procedures of the manual that stop hosts or empty directories. The operator follows one at a time.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::{OpenError, RecoveredGroup, State, Status};

use super::groups::Group;
use super::{CATALOG, Operator, Task, has_outside_cause};
use crate::service::checks::Record;
use crate::service::cluster::{Console, Errand, FIRST, Presence, SECOND, Signal, Time, name};
use crate::service::code::Sort;

/// The time for which the hosts of the old cluster run on, if the operator makes this mistake.
const OLD_HOSTS_TIME: Time = 10 * SECOND;

pub(super) enum Procedure {
    /// "A majority of the nodes is permanently lost."
    Recovery(Recovery),
    /// The host on this machine is recovered. The others get empty directories at this time.
    Recovered(usize, Time),
    /// "You want a new cluster with the data of a backup", on this machine. These further groups still have to be restored.
    Restore(usize, BTreeMap<u64, (Vec<u8>, Sort)>),
    /// "Replace a lost directory", for this number of further hosts. The cluster has looked complete since this time.
    Replacement(usize, Option<Time>),
}

pub(super) struct Recovery {
    lost: BTreeSet<usize>,
    /// The machine on which the operator calls `recover`.
    at: usize,
    /// The time of the next attempt, even if a host still has a leader. `None` during an attempt.
    due: Option<Time>,
    /// Whether no host is really lost. The operator then believes the first refusal.
    is_needless: bool,
}

impl Operator {
    /// Returns the name of the current procedure.
    pub(crate) const fn procedure(&self) -> Option<&'static str> {
        match self.procedure {
            Some(Procedure::Recovery(_) | Procedure::Recovered(..)) => Some("recover cluster"),
            Some(Procedure::Restore(..)) => Some("restore cluster"),
            Some(Procedure::Replacement(..)) => Some("replace directories"),
            None => None,
        }
    }

    /// Returns the only host of a new cluster, while those of the old one may still run.
    pub(super) const fn only_host(&self) -> Option<usize> {
        match self.procedure {
            Some(Procedure::Recovered(at, _)) => Some(at),
            Some(Procedure::Recovery(_) | Procedure::Restore(..) | Procedure::Replacement(..))
            | None => None,
        }
    }

    pub(super) fn may_recover_groups_on(&self, at: usize) -> bool {
        !matches!(self.procedure, Some(Procedure::Recovery(_)))
            && self.only_host().is_none_or(|it| it == at)
    }

    /// Returns whether the tasks of the run allow a recovery without these machines.
    pub(crate) fn may_recover(&self, lost: &BTreeSet<usize>) -> bool {
        let remaining = self.members.difference(lost).count();
        (1..=if self.has_task(Task::RecoverWithOthers) { usize::MAX } else { 1 }).contains(&remaining)
            && (self.learners.is_subset(lost) || self.has_task(Task::RecoverWithLearners))
            && (!self.placed.is_enabled || self.has_task(Task::RecoverGroup))
            // The new cluster would get the version of its first host.
            && !self.rollout.is_undecided()
    }

    /// Begins the recovery of a cluster that has lost these machines.
    pub(crate) fn recover(&mut self, console: &Console<'_, '_>, lost: BTreeSet<usize>) {
        let remaining = self.members.difference(&lost);
        let at = remaining.min_by_key(|it| (self.learners.contains(it), self.dice.below(100)));
        let at = *at.expect("a host remains");
        let due = Some(console.now() + 5 * SECOND);
        self.procedure = Some(Procedure::Recovery(Recovery {
            lost,
            at,
            due,
            is_needless: false,
        }));
    }

    /// Takes the hosts for lost that do not answer at the moment, or recovers a group that works.
    pub(super) fn recover_without_need(&mut self, console: &mut Console<'_, '_>, at: usize) {
        if let Some((&id, known)) = self
            .placed
            .known
            .first_key_value()
            .filter(|_| self.dice.chance(600))
        {
            return self.recover_group(console, at, id, &known.name.clone());
        }
        let replicas = console
            .handle(at, FIRST)
            .map(|it| it.status().replicas)
            .unwrap_or_default();
        let is_silent = |&it: &usize| {
            it != at
                && replicas
                    .values()
                    .any(|replica| replica.name == name(it) && !replica.is_reachable)
        };
        let lost = self.members.iter().copied().filter(is_silent).collect();
        if self.may_recover(&lost) && !self.is_busy() && !self.learners.contains(&at) {
            let due = Some(console.now());
            self.procedure = Some(Procedure::Recovery(Recovery {
                lost,
                at,
                due,
                is_needless: true,
            }));
        }
    }

    /// Often pauses the planner first, as for other maintenance.
    pub(super) fn replace_directories(&mut self, console: &mut Console<'_, '_>, at: usize) {
        self.procedure
            .get_or_insert(Procedure::Replacement(2, None));
        if self.placed.is_enabled && self.has_task(Task::Pause) && self.dice.chance(500) {
            Self::set_paused(console, at, true);
        }
    }

    /// Returns whether a pause of the planner has to stay. A report would show that the maintenance needs the planner.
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
            self.backups.iter().map(|(id, it)| (*id, it.1)).collect(),
        ));
        let further = groups
            .iter()
            .filter_map(|(id, it)| Some((*id, (self.backups.remove(id)?.0, it.sort))));
        self.procedure = Some(Procedure::Restore(at, further.collect()));
        (self.members, self.learners, self.deleted) =
            ([at].into(), BTreeSet::new(), BTreeSet::new());
        self.placed.begin_again();
    }

    pub(super) fn continue_procedure(&mut self, console: &mut Console<'_, '_>) {
        match &mut self.procedure {
            Some(Procedure::Recovery(Recovery { lost, at, due, .. })) => {
                let has_noticed = |&it: &usize| {
                    it == *at || console.handle(it, FIRST).is_some_and(|it| !it.has_leader())
                };
                if due
                    .take_if(|due| {
                        *due <= console.now() || self.members.difference(lost).all(has_noticed)
                    })
                    .is_some()
                {
                    console.note(format_args!(
                        "{} recovers the cluster without {:?}",
                        name(*at),
                        Vec::from_iter(lost.iter().map(|&it| name(it)))
                    ));
                    console.switch_off(*at);
                    console.synchronize_clocks();
                    console.signal(Signal::Errand(*at, Errand::Recover(lost.clone())));
                }
            }
            &mut Some(Procedure::Recovered(at, until)) if console.now() >= until => {
                self.empty_old_hosts(console, at)
            }
            &mut Some(Procedure::Restore(at, _)) => self.continue_restore(console, at),
            &mut Some(Procedure::Replacement(left, since)) => {
                self.continue_replacement(console, left, since)
            }
            Some(Procedure::Recovered(..)) | None => {}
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
            console.signal(Signal::then(move |_, console| console.empty_directory(at)));
        }
    }

    /// Returns whether the manual allows to empty a further directory.
    fn looks_complete(&self, console: &Console<'_, '_>) -> bool {
        let is_healthy = |it: &Status| {
            it.state == State::Running
                && it.leader.is_some()
                && it.problems.is_empty()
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

    /// Processes the result of `HostBuilder::recover`.
    pub(crate) fn recovery_returned(
        &mut self,
        console: &mut Console<'_, '_>,
        result: Result<Vec<RecoveredGroup>, OpenError>,
    ) {
        let Some(Procedure::Recovery(recovery)) = &mut self.procedure else {
            return;
        };
        let at = recovery.at;
        let error = match result {
            Ok(groups) => return self.recovered(console, at, &groups),
            Err(error) => error,
        };
        console.note(format_args!("the recovery fails: {error}"));
        recovery.due = Some(console.now() + SECOND);
        if has_outside_cause(&error.to_string()) {
            return;
        }
        if let OpenError::LaterLog(other) = &error {
            console.put_into_service(at);
            recovery.at = console
                .machines()
                .find(|&it| name(it) == *other)
                .unwrap_or(at);
        } else if !matches!(error, OpenError::StillRuns(_) | OpenError::DoesNotAnswer(_)) {
            Self::cannot_open(console, at, error);
        }
        if recovery.is_needless {
            console.put_into_service(at);
            self.procedure = None;
        }
    }

    fn recovered(&mut self, console: &mut Console<'_, '_>, at: usize, groups: &[RecoveredGroup]) {
        let has_data = |id: u64| groups.iter().any(|it| it.id == id && it.last_entry > 0);
        console.totals().recovered += 1;
        self.groups.retain(|&id, _| has_data(id));
        // Only the lost hosts knew these deletions.
        let undeleted = self.deleted.iter().filter(|&&id| has_data(id));
        self.groups.extend(undeleted.map(|&id| {
            (
                id,
                Group {
                    is_to_delete: true,
                    ..Group::new(Sort::Memory)
                },
            )
        }));
        self.deleted.retain(|&id| !has_data(id));
        self.backups.clear();
        let placed = &mut self.placed;
        // The catalog may lack the last changes. The operator repeats no deletion, and no longer uses groups without local data.
        placed
            .known
            .retain(|&id, _| has_data(id) && has_data(CATALOG));
        placed.report = None;
        placed.expire_report(console.now());
        placed.deleted.clear();
        placed.is_enabled &= has_data(CATALOG);
        placed.lost = self
            .members
            .iter()
            .filter(|&&it| it != at)
            .map(|&it| name(it))
            .collect();
        console.put_into_service(at);
        if self.has_task(Task::KeepOldHosts) {
            console.note("the hosts of the old cluster run on");
            self.members
                .iter()
                .for_each(|&it| console.put_into_service(it));
            self.procedure = Some(Procedure::Recovered(at, console.now() + OLD_HOSTS_TIME));
        } else {
            self.empty_old_hosts(console, at);
        }
    }

    /// Lets the other members join the recovered host with empty directories.
    fn empty_old_hosts(&mut self, console: &mut Console<'_, '_>, at: usize) {
        for other in console.machines().filter(|&it| it != at) {
            console.erase(other);
            if self.members.contains(&other) {
                console.put_into_service(other);
            }
        }
        self.procedure = None;
    }

    /// Restores the first group, and then one further group after the other. Afterwards, adds a second member.
    fn continue_restore(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(Procedure::Restore(_, further)) = &mut self.procedure else {
            return;
        };
        if let Some((content, _)) = self.backups.remove(&FIRST) {
            self.rollout.install(console, &mut self.dice, at);
            return console.signal(Signal::Errand(at, Errand::Restore(content)));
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
                    Self::after_opening(at, id, host.restore_group(id, content, machine).await)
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
