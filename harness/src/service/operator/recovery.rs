//! The recovery of a cluster that has lost a majority: with a plan on a running host, or with
//! `HostBuilder::recover` on a stopped one.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::host_engine::situation;
use almadia_host::{
    OpenError, RecoveredGroup, RecoveryError, RecoveryOutcome, RecoveryPlan, State,
};

use super::groups::Group;
use super::{CATALOG, Operator, Procedure, Rollout, has_outside_cause};
use crate::service::cluster::{Console, OfflineTask, Signal};
use crate::service::record::Record;
use crate::service::task::Task;
use crate::service::units::{FIRST, SECOND, Time, name};

/// The time for which excluded hosts run with their old directories, if the operator makes this
/// mistake.
const OLD_HOSTS_TIME: Time = 10 * SECOND;

pub(super) struct Recovery {
    /// The machines that the operator lists as lost, and all that it has ever listed.
    lost: BTreeSet<usize>,
    pub(super) excluded: BTreeSet<usize>,
    /// The machines that it has listed at the beginning.
    suspected: BTreeSet<usize>,
    /// The stopped machine on which the operator calls `HostBuilder::recover`.
    pub(super) stopped: Option<usize>,
    /// The directory of each machine at the beginning of that call.
    at_call: Vec<u64>,
    /// The time of the next attempt. `None` while a stopped host recovers.
    due: Option<Time>,
    /// The directory of each member at the beginning.
    directories: BTreeMap<usize, Option<u64>>,
    /// Whether an attempt may have changed something.
    has_begun: bool,
    /// The last plan that was carried out.
    result: Option<(usize, RecoveryPlan)>,
}

fn machine(console: &Console<'_, '_>, host: &str) -> Option<usize> {
    console.machines().find(|&it| name(it) == host)
}

fn is_waiting(console: &Console<'_, '_>, at: usize) -> bool {
    let state = console.handle(at, FIRST).map(|it| it.status().state);
    matches!(state, Some(State::Waiting(_)))
}

impl Operator {
    /// Returns whether the tasks of the run allow a recovery without these machines.
    pub(crate) fn may_recover(&self, lost: &BTreeSet<usize>) -> bool {
        !self.members.is_subset(lost)
            // Groups without a copy have to be deleted.
            && (!self.placed.is_enabled || self.has_task(Task::RecoverGroup))
            && !self.rollout.is_undecided()
    }

    /// Begins the recovery of a cluster that has lost these machines.
    pub(crate) fn recover(
        &mut self,
        console: &Console<'_, '_>,
        lost: BTreeSet<usize>,
        is_offline: bool,
    ) {
        let remaining = Vec::from_iter(self.members.difference(&lost).copied());
        // The cluster knows only the former directory of a host that waits to join.
        let is_joining = |at: usize| self.has_begun_recovery && is_waiting(console, at);
        let directory = |&at: &usize| (at, (!is_joining(at)).then(|| console.directory(at)));
        let directories = self.members.iter().map(directory).collect();
        self.has_begun_recovery = true;
        self.changes
            .iter_mut()
            .for_each(|it| it.has_met_recovery = true);
        self.procedure = Some(Procedure::Recovery(Box::new(Recovery {
            stopped: Some(remaining[self.dice.position(remaining.len())]).filter(|_| is_offline),
            due: Some(console.now() + self.dice.below(3 * SECOND)),
            directories,
            excluded: BTreeSet::new(),
            has_begun: false,
            result: None,
            at_call: Vec::new(),
            suspected: lost.clone(),
            lost,
        })));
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
        if self.may_recover(&lost) && !self.is_busy() {
            let is_offline = self.dice.chance(300);
            self.recover(console, lost, is_offline);
        }
    }

    /// Follows the remedy of `Problem::AwaitsRecovery`.
    pub(super) fn repeat_recovery(&mut self, console: &Console<'_, '_>, group: u64) {
        let is_running = console.callers(("recover group", group)).next().is_some();
        if !self.is_busy() && !is_running && self.dice.chance(100) {
            self.recover(console, BTreeSet::new(), false);
        }
    }

    /// A recovery closes a group on all hosts of which it finds no data. The operator opens it
    /// again afterwards.
    pub(super) fn may_be_forgotten(&self, group: u64) -> bool {
        let is_wanted = self.groups.get(&group).is_some_and(|it| !it.is_to_delete);
        self.has_begun_recovery
            && self.procedure.is_none()
            && is_wanted
            && !self.placed.adopting.contains(&group)
    }

    /// A recovery takes back an adoption that only the lost hosts knew. New members then ask for
    /// the group, so the operator opens it again.
    pub(super) fn notice_lost_adoptions(&mut self, console: &Console<'_, '_>) {
        if !self.has_begun_recovery || self.reacts_slowly || self.placed.closed.is_empty() {
            return;
        }
        let hosts = self
            .members
            .iter()
            .filter_map(|&at| console.handle(at, FIRST));
        for change in hosts.flat_map(|it| it.status().pending_changes) {
            if let almadia_host::Obstacle::ClosedGroups(ids) = change.obstacle {
                situation(
                    "a recovery has lost an adoption",
                    ids.iter().any(|it| self.placed.closed.contains_key(it)),
                );
                self.groups.extend(
                    ids.iter()
                        .filter_map(|id| self.placed.closed.remove_entry(id)),
                );
            }
        }
    }

    /// A learner becomes a voter if the first group continues with its copy.
    pub(super) fn notice_new_voters(&mut self, console: &Console<'_, '_>) {
        if !self.has_begun_recovery || self.learners.is_empty() || !self.changes.is_empty() {
            return;
        }
        let statuses = self
            .members
            .iter()
            .filter_map(|&at| Some(console.handle(at, FIRST)?.status()));
        // A follower can apply a change of a role before the leader does.
        let newest = statuses.max_by_key(|it| (it.term, it.last_applied, it.is_leader));
        situation(
            "a follower is ahead after a recovery",
            newest
                .as_ref()
                .is_some_and(|it| !it.is_leader && it.leader.is_some()),
        );
        if let Some(status) = newest.filter(|it| it.is_leader) {
            self.learners.retain(|&it| {
                status.learners.contains(&name(it)) || !status.members.contains_key(&name(it))
            });
        }
    }

    /// An excluded host that runs on can reach an emptied one before a remaining host does. The new
    /// directory is then excluded too.
    pub(super) fn notice_endangered_hosts(&mut self, console: &Console<'_, '_>) {
        let runs_on = |at| {
            self.is_excluded(console, at)
                && console
                    .handle(at, FIRST)
                    .is_some_and(|it| it.status().state == State::Running)
        };
        if console.machines().any(runs_on) {
            let new = console.machines().filter(|&at| {
                situation(
                    "an excluded host runs beside an emptied one",
                    is_waiting(console, at),
                )
            });
            self.not_in_inventory
                .extend(new.map(|it| console.directory(it)));
        }
    }

    const fn recovery(&mut self) -> Option<&mut Recovery> {
        match &mut self.procedure {
            Some(Procedure::Recovery(recovery)) => Some(recovery),
            Some(_) | None => None,
        }
    }

    pub(super) fn continue_recovery(&mut self, console: &mut Console<'_, '_>) {
        let (is_twice, position) = (
            self.dice.chance(150),
            self.dice.position(console.machines().end),
        );
        let members = self.members.clone();
        let Some(recovery) = self
            .recovery()
            .filter(|it| it.due.is_some_and(|it| it <= console.now()))
        else {
            return;
        };
        if console.is_calling("recover cluster") && (!is_twice || recovery.result.is_some()) {
            return;
        }
        if let Some((at, plan)) = recovery.result.take() {
            return self.planned_recovery_ended(console, at, &plan);
        }
        let remaining = Vec::from_iter(members.difference(&recovery.lost).copied());
        let (at, lost) = (
            recovery
                .stopped
                .unwrap_or(remaining[position % remaining.len()]),
            recovery.lost.clone(),
        );
        let names = Vec::from_iter(lost.iter().copied().map(name));
        let listed = names.clone();
        if !console.is_calling("recover cluster") {
            console.record(Record::TakingInventory);
        }
        if recovery.stopped.is_some() {
            console.note(format_args!(
                "{} recovers the cluster without {names:?}",
                name(at)
            ));
            (recovery.due, recovery.excluded) = (None, &recovery.excluded | &lost);
            recovery.at_call = console.machines().map(|it| console.directory(it)).collect();
            let added = self.changes.iter().filter_map(|it| it.add);
            self.not_in_inventory
                .extend(added.map(|it| console.directory(it)));
            console.switch_off(at);
            // An old program may refuse the data, and then asks for this.
            if self.rollout == Rollout::Forward {
                console.install(at, true);
            }
            console.synchronize_clocks();
            console.signal(Signal::OfflineTask(at, OfflineTask::Recover(lost)));
        } else if let Some(host) = console.handle(at, FIRST).cloned() {
            console.note(format_args!(
                "{} plans a recovery without {names:?}",
                name(at)
            ));
            console.call(at, ("recover cluster", 0), async move {
                let plan = host.plan_recovery(names).await;
                Operator::then(move |operator, console| operator.planned(console, at, lost, plan))
            });
        }
        self.placed.listed.extend(listed);
    }

    fn planned(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        lost: BTreeSet<usize>,
        plan: Result<RecoveryPlan, RecoveryError>,
    ) {
        let (Some(recovery), Some(host)) = (self.recovery(), console.handle(at, FIRST).cloned())
        else {
            return;
        };
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) => return self.recovery_failed(console, at, &error),
        };
        console.note(format_args!("{} has the plan: {plan}", name(at)));
        if !plan.is_needed() {
            recovery.result.get_or_insert((at, plan));
            return;
        }
        let lost = &lost
            | &plan
                .lost
                .iter()
                .filter(|it| !plan.remaining.contains(it))
                .filter_map(|it| machine(console, it))
                .collect();
        (recovery.has_begun, recovery.excluded) = (true, &recovery.excluded | &lost);
        let affected = plan
            .groups
            .iter()
            .filter(|it| it.outcome != RecoveryOutcome::Unaffected);
        let mut affected = Vec::from_iter(affected.map(|it| it.id));
        if affected.contains(&CATALOG) {
            // The child of a split can appear although the plan does not list it.
            let is_unlisted = |id: &u64| plan.groups.iter().all(|it| it.id != *id);
            affected.extend(self.placed.known.keys().copied().filter(is_unlisted));
        }
        console.record(Record::Recovering(lost, Some(affected)));
        let others = console
            .machines()
            .filter(|&it| !plan.remaining.contains(&name(it)));
        self.not_in_inventory
            .extend(others.map(|it| console.directory(it)));
        console.synchronize_clocks();
        console.call(at, ("recover cluster", 0), async move {
            let result = host.apply_recovery(plan).await;
            Operator::then(move |operator, console| match result {
                Ok(done) => {
                    console.note(format_args!("{} has applied the plan: {done}", name(at)));
                    operator
                        .recovery()
                        .into_iter()
                        .for_each(|it| it.result = Some((at, done.clone())));
                }
                Err(error) => operator.recovery_failed(console, at, &error),
            })
        });
    }

    /// Follows the advice in an error.
    fn recovery_failed(&mut self, console: &mut Console<'_, '_>, at: usize, error: &RecoveryError) {
        console.note(format_args!("the recovery fails: {error}"));
        console.record(Record::RecoveryFailed(at, error.clone()));
        let Some(recovery) = self.recovery() else {
            return;
        };
        // An attempt that has failed may have stopped the groups of an earlier one again.
        (recovery.due, recovery.result) = (Some(console.now() + SECOND / 2), None);
        if *error == RecoveryError::Stopped {
            // That host may wait to join. Another one makes a plan.
            if let Some(at) = recovery.stopped.take() {
                console.put_into_service(at);
            }
        } else if let RecoveryError::StillAnswers(host) | RecoveryError::UnknownMember(host) = error
        {
            recovery.lost.retain(|&it| name(it) != *host);
        } else if let RecoveryError::DoesNotAnswer(host) = error {
            let was_emptied =
                |at: &usize| recovery.directories.get(at) != Some(&Some(console.directory(*at)));
            // A host that has paused can have heard a lost one only just now.
            let is_lost = |at: &usize| {
                was_emptied(at) || is_waiting(console, *at) || recovery.suspected.contains(at)
            };
            let silent = machine(console, host).filter(is_lost);
            recovery.lost.extend(silent);
        }
    }

    /// Processes the result of `HostBuilder::recover`.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors have one remedy"
    )]
    pub(crate) fn recovery_returned(
        &mut self,
        console: &mut Console<'_, '_>,
        result: Result<Vec<RecoveredGroup>, OpenError>,
    ) {
        let Some((at, recovery)) = self.recovery().and_then(|it| Some((it.stopped?, it))) else {
            return;
        };
        let error = match result {
            Ok(groups) => {
                // A host that has got a new directory meanwhile keeps it.
                let is_old =
                    |&it: &usize| it != at && recovery.at_call[it] == console.directory(it);
                let (others, new): (_, BTreeSet<_>) = console.machines().partition(is_old);
                let new = new.into_iter().filter(|&it| it != at);
                self.not_in_inventory
                    .extend(new.map(|it| console.directory(it)));
                let kept = groups
                    .iter()
                    .filter(|it| it.last_entry > 0)
                    .map(|it| it.id)
                    .collect();
                console.put_into_service(at);
                return self.recovered(console, at, others, &kept);
            }
            Err(error) => error,
        };
        recovery.due = Some(console.now() + SECOND);
        let is_listed = |host: &String| recovery.lost.iter().any(|&it| name(it) == *host);
        let was_emptied = console.directory(at) != at as u64;
        match error {
            OpenError::StillRuns(host) if is_listed(&host) => {
                self.recovery_failed(console, at, &RecoveryError::StillAnswers(host))
            }
            // The host has not joined yet.
            OpenError::Identity if was_emptied => {
                self.recovery_failed(console, at, &RecoveryError::Stopped)
            }
            OpenError::StillRuns(_) | OpenError::LaterLog(_) | OpenError::Outdated(_) => {
                console.note(format_args!("the recovery fails: {error}"));
                if let OpenError::StillRuns(host) | OpenError::LaterLog(host) = error {
                    console.record(Record::Answered(at, host));
                }
                console.put_into_service(at);
                recovery.stopped = None;
            }
            OpenError::DoesNotAnswer(host) => {
                recovery.has_begun = true;
                self.recovery_failed(console, at, &RecoveryError::DoesNotAnswer(host));
            }
            OpenError::UnknownMember(host) => {
                self.recovery_failed(console, at, &RecoveryError::UnknownMember(host))
            }
            OpenError::Recovery(error) => {
                recovery.has_begun = true;
                self.recovery_failed(console, at, &error);
            }
            error => {
                recovery.has_begun = true;
                console.note(format_args!("the recovery fails: {error}"));
                if !has_outside_cause(&error.to_string()) {
                    recovery.stopped = None;
                    console.put_into_service(at);
                    Self::cannot_open(console, at, error);
                }
            }
        }
    }

    fn planned_recovery_ended(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        plan: &RecoveryPlan,
    ) {
        let Some(Procedure::Recovery(recovery)) = self.procedure.take() else {
            return;
        };
        // A split that the catalog has lost gets another name.
        for group in plan.groups.iter().filter(|_| recovery.has_begun) {
            if let Some((known, name)) = self
                .placed
                .known
                .get_mut(&group.id)
                .zip(group.name.as_ref())
            {
                known.name.clone_from(name);
            }
        }
        let has_copy = plan
            .groups
            .iter()
            .filter(|it| it.outcome != RecoveryOutcome::NoCopy);
        let mut lost = recovery.excluded;
        lost.extend(recovery.lost);
        // A host that has got a new directory meanwhile keeps it.
        let is_old = |at: usize| {
            recovery
                .directories
                .get(&at)
                .is_none_or(|&it| it == Some(console.directory(at)))
        };
        lost.retain(|&it| !plan.remaining.contains(&name(it)) && is_old(it));
        match recovery.has_begun || lost.iter().any(|&it| console.starts_at(it).is_none()) {
            true => self.recovered(console, at, lost, &has_copy.map(|it| it.id).collect()),
            false => console.record(Record::NotRecovered),
        }
    }

    /// `lost` are the machines that can no longer use their directories, and `kept` the groups that
    /// have data.
    fn recovered(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        lost: BTreeSet<usize>,
        kept: &BTreeSet<u64>,
    ) {
        console.totals().recovered += 1;
        let wanted = self
            .groups
            .iter()
            .filter(|it| !it.1.is_to_delete && !self.placed.adopting.contains(it.0));
        let placed = self
            .placed
            .known
            .iter()
            .filter(|it| !self.placed.doomed.contains(&it.1.name));
        let dropped = wanted
            .map(|it| *it.0)
            .chain(placed.map(|it| *it.0))
            .filter(|it| !kept.contains(it));
        console.record(Record::Recovered(
            at,
            lost.clone(),
            kept.clone(),
            dropped.collect(),
        ));
        let has_data = |id: u64| kept.contains(&id);
        // A group without data begins again. A derived one would wait for its founders.
        for (_, group) in self.groups.iter_mut().filter(|it| !has_data(*it.0)) {
            group.is_to_delete |= group.founders.is_some();
        }
        // Only the lost hosts knew these deletions.
        let undeleted = self.deleted.iter().filter(|it| has_data(*it.0));
        self.groups.extend(undeleted.map(|(&id, &sort)| {
            (
                id,
                Group {
                    is_to_delete: true,
                    ..Group::new(sort)
                },
            )
        }));
        self.deleted.retain(|&id, _| !has_data(id));
        self.forget_backups();
        let placed = &mut self.placed;
        // The catalog may lack the last changes. The operator repeats no deletion, and no longer
        // uses groups without data.
        placed
            .known
            .retain(|&id, _| has_data(id) && has_data(CATALOG));
        placed.report = None;
        placed.expire_report(console.now());
        placed.deleted.clear();
        placed.is_enabled &= has_data(CATALOG);
        placed.lost = lost
            .intersection(&self.members)
            .copied()
            .map(name)
            .collect();
        let mut until = console.now();
        if self.has_task(Task::KeepOldHosts) {
            console.note("the excluded hosts run on");
            lost.intersection(&self.members)
                .for_each(|&it| console.put_into_service(it));
            until += OLD_HOSTS_TIME;
        }
        let directories = lost.into_iter().map(|it| (it, console.directory(it)));
        // The next step waits, because the checks first have to see these directories.
        self.procedure = Some(Procedure::Recovered(directories.collect(), until));
    }

    /// Lets the excluded members join with empty directories, unless their hosts have already asked
    /// for them.
    pub(super) fn empty_old_hosts(
        &mut self,
        console: &mut Console<'_, '_>,
        directories: &BTreeMap<usize, u64>,
    ) {
        let status = |console: &Console<'_, '_>, at| Some(console.handle(at, FIRST)?.status());
        let remaining = self
            .members
            .iter()
            .filter(|it| !directories.contains_key(it));
        let remaining = Vec::from_iter(remaining.filter_map(|&it| status(console, it)));
        for (&other, &directory) in directories {
            // A recovery does not exclude a host that waits to join.
            let has_joined = status(console, other).is_some_and(|own| {
                own.state == State::Running
                    && own.leader.is_some()
                    && remaining
                        .iter()
                        .any(|it| (it.term, it.leader) == (own.term, own.leader))
            });
            // The checks first have to see what the host has just reported.
            console.signal(Operator::then(move |_, console| {
                if console.directory(other) == directory && !has_joined {
                    console.erase(other);
                }
            }));
            if self.members.contains(&other) {
                console.put_into_service(other);
            }
        }
        self.procedure = None;
    }
}
