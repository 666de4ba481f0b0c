//! The operator: a person or a program that starts hosts, opens groups, and changes members.
//!
//! The operator knows only what the handles report, and trusts it. For example, it deletes the directory of a member as soon as
//! `remove_member` has returned.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::ReplicaError;
use almadia_host::host_engine::Features;
use almadia_host::{OpenError, State, Status, WriteError};

use super::clients::Outcome;
use super::{FIRST, Handle, World, name};
use crate::service::network::{SECOND, Time};
use crate::service::observed::PANIC;

/// The name of a member whose host never runs.
const GHOST: &str = "ghost";

/// A further group that the operator wants.
#[derive(Default)]
pub(super) struct Group {
    /// For a derived group, the directories whose hosts have its first state.
    pub(super) founders: Option<BTreeSet<u64>>,
    is_to_delete: bool,
}

/// The state of a further group in a process.
pub(super) enum Presence<const DISK: bool> {
    Opening,
    /// No caller waits for the opening. The operator closes the group at its next look.
    Neglected,
    Open(Handle<DISK>),
    Closing(Handle<DISK>),
    /// The operator opens the group again at this time.
    Closed(Time),
}

/// A change of the members. The operator repeats its call until it has succeeded.
#[derive(Clone, Copy)]
pub(super) struct Change {
    add: Option<usize>,
    remove: Option<usize>,
    /// Whether the added machine does not vote. If it is a member already, only its role changes.
    is_learner: bool,
}

impl<const DISK: bool> World<'_, DISK> {
    /// Looks at all machines, and does what is due.
    pub(super) fn look(&mut self) {
        self.repair();
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            if machine.running.is_some() {
                self.look_at_host(at);
            } else if machine.starts_at.is_some_and(|it| it <= self.now) {
                if machine.features != Features::ALL && self.now > 0 && self.dice.chance(600) {
                    machine.features = Features::ALL;
                    self.totals.upgrades += 1;
                }
                self.choose_program(at);
                self.start(at);
            }
        }
        self.check_replicas();
        self.continue_changes();
        self.whole_since = self
            .is_whole()
            .then(|| self.whole_since.unwrap_or(self.now));
    }

    fn look_at_host(&mut self, at: usize) {
        self.check_log_size(at);
        self.end_neglected(at);
        for group in self.group_ids() {
            let Some(status) = self.handle(at, group).map(Handle::status) else {
                self.open_when_due(at, group);
                continue;
            };
            let has_panicked = matches!(&status.state, State::Failed(it) if it.contains(PANIC));
            if has_panicked && !self.machines[at].is_damaged {
                self.restart_after_panic(at, group);
                continue;
            }
            if matches!(status.state, State::Failed(_) | State::Outdated) {
                return self.has_failed(at, &status.state.to_string());
            }
            self.check_service(at, group, &status);
            if group == FIRST && status.leader.is_some() {
                let cluster = status.cluster.expect("a host with a leader has a cluster");
                assert_eq!(
                    *self.cluster.get_or_insert(cluster),
                    cluster,
                    "the hosts have formed two clusters"
                );
            }
        }
    }

    fn restart_after_panic(&mut self, at: usize, group: u64) {
        match group {
            _ if self.is_patient && self.dice.chance(700) => {}
            FIRST => drop(self.shut_down(at, self.now)),
            _ => self.close_group(at, group, None),
        }
    }

    fn has_failed(&mut self, at: usize, reason: &str) {
        assert!(
            self.machines[at].is_damaged,
            "{} has stopped without a cause: {reason}",
            name(at)
        );
        self.note(format_args!("{} reports: {reason}", name(at)));
        self.totals.damaged += 1;
        self.totals.replaced += 1;
        self.wipe(at);
    }

    /// Decides whether an error of opening a host or a group is justified. If so, the operator tries again later.
    pub(super) fn cannot_open(&mut self, at: usize, error: &OpenError) {
        // The error may have waited behind slow jobs. An error that stays is found at a later attempt.
        let works_from = self.machines[at].works_from();
        let is_temporary = works_from > 0 && self.now.saturating_sub(works_from) < 4 * SECOND
            || matches!(error, OpenError::State(ReplicaError::Disk(_)))
            || self.may_refuse(at, error);
        match is_temporary && !self.machines[at].is_damaged {
            true => self.note(format_args!("{} cannot open: {error}", name(at))),
            false => self.has_failed(at, &error.to_string()),
        }
    }

    fn open_when_due(&mut self, at: usize, group: u64) {
        let (machine, Some(wanted)) = (&self.machines[at], self.groups.get(&group)) else {
            return;
        };
        let Some(running) = machine
            .running
            .as_ref()
            .filter(|it| !it.is_leaving && !wanted.is_to_delete)
        else {
            return;
        };
        match running.groups.get(&group) {
            Some(&Presence::Closed(until)) if self.now >= until || !self.is_patient => {
                self.totals.groups_reopened += 1
            }
            None if !self.is_stormy || self.dice.chance(700) => {}
            Some(_) | None => return,
        }
        let (host, has_state) = (
            running.first.clone(),
            wanted
                .founders
                .as_ref()
                .map(|it| it.contains(&machine.directory)),
        );
        let state = self.state_machine(at, group);
        let opening = async move {
            let opened = match has_state {
                Some(has_state) => host.derived_group(group, state, has_state).await,
                None => host.group(group, state).await,
            };
            Outcome::Opened(group, opened)
        };
        if self.climate.is_cramped && self.is_stormy && self.dice.chance(300) {
            self.note(format_args!("{} gives up opening group {group}", name(at)));
            self.totals.openings_given_up += 1;
            self.set_presence(at, group, Presence::Neglected);
            self.neglect_opening(at, group, Box::pin(opening));
        } else {
            self.set_presence(at, group, Presence::Opening);
            self.call(at, ("open", group), opening);
        }
    }

    pub(super) fn set_presence(&mut self, at: usize, group: u64, presence: Presence<DISK>) {
        if let Some(running) = &mut self.machines[at].running {
            running.groups.insert(group, presence);
        }
    }

    pub(super) fn opened(
        &mut self,
        at: usize,
        group: u64,
        result: Result<Handle<DISK>, OpenError>,
    ) {
        let presence = match result {
            Ok(handle) => Presence::Open(handle),
            Err(OpenError::GroupDeleted(_))
                if self.groups.get(&group).is_none_or(|it| it.is_to_delete) =>
            {
                Presence::Closed(Time::MAX)
            }
            Err(OpenError::GroupPlaced(_) | OpenError::GroupClosed(_))
                if self.placing.adopting == Some(group) =>
            {
                Presence::Closed(Time::MAX)
            }
            Err(OpenError::Stopped) => Presence::Closed(self.now + SECOND),
            Err(error) => {
                self.cannot_open(at, &error);
                Presence::Closed(self.now + SECOND / 2)
            }
        };
        self.set_presence(at, group, presence);
    }

    /// Returns the status of each group on each member, if all of them are open.
    pub(super) fn statuses(&self) -> Option<Vec<(usize, u64, Status)>> {
        let groups = self.group_ids();
        let all = self
            .members
            .iter()
            .flat_map(|&at| groups.iter().map(move |&group| (at, group)));
        all.map(|(at, group)| Some((at, group, self.handle(at, group)?.status())))
            .collect()
    }

    /// Returns whether all members know each other as the only voters of all groups.
    pub(super) fn are_members_complete(&self, statuses: &[(usize, u64, Status)]) -> bool {
        let members: BTreeMap<String, u64> = statuses
            .iter()
            .map(|(at, _, it)| (name(*at), it.replica))
            .collect();
        let mut voters = members.clone();
        for &at in &self.learners {
            voters.remove(&name(at));
        }
        let is_complete = |it: &Status| {
            let are_reachable = it.replicas.len() == members.len()
                && it.replicas.values().all(|it| it.is_reachable);
            it.state == State::Running
                && it.leader.is_some()
                && it.members == voters
                && members.values().all(|id| it.replicas.contains_key(id))
                && are_reachable
                && it.wanted_members.iter().eq(members.keys())
        };
        self.change.is_none() && statuses.iter().all(|(_, _, status)| is_complete(status))
    }

    /// Returns whether the members are complete, and have had the time to store this.
    pub(super) fn is_whole(&self) -> bool {
        let is_well = |&at: &usize| {
            let machine = &self.machines[at];
            let since = machine
                .running
                .as_ref()
                .filter(|it| !it.is_leaving)
                .map(|it| it.started);
            let since = since.map(|it| {
                it.max(machine.works_from())
                    .max(machine.hangs_until)
                    .max(machine.paused_until)
            });
            !machine.is_damaged
                && since.is_some_and(|since| self.now.saturating_sub(since) > SECOND / 4)
        };
        self.change.is_none()
            && self.members.iter().all(is_well)
            && self
                .statuses()
                .is_some_and(|it| self.are_members_complete(&it))
    }

    /// Returns whether a majority has the first state of each derived group. Until then, the group depends on its founders.
    pub(super) fn has_copies(&self) -> bool {
        let mut derived = self.groups.iter().filter(|it| it.1.founders.is_some());
        derived.all(|(&group, _)| {
            let has_state = |&&at: &&usize| {
                self.handle(at, group)
                    .is_some_and(|it| it.status().last_entry > 0)
            };
            self.members.iter().filter(has_state).count() > self.members.len() / 2
        })
    }

    /// Begins a random task.
    pub(super) fn operate(&mut self) {
        let (Some(at), group) = (self.any_member(), self.any_group()) else {
            return;
        };
        match self.dice.below(16) {
            0..4 if self.groups.len() < 2 => self.create_group(),
            4..7 if group != FIRST => self.close_group(at, group, None),
            7 | 11
                if self.climate.is_upgraded
                    && group != FIRST
                    && self.handle(at, group).is_some() =>
            {
                self.delete_group(group);
            }
            8 | 9 => self.transfer_leader(at, group),
            10 => self.add_ghost(at),
            _ => self.begin_random_change(),
        }
    }

    pub(super) fn create_group(&mut self) {
        let id = self.next_number();
        let is_derived = self.is_whole() && self.dice.chance(300);
        let founders = self
            .members
            .iter()
            .enumerate()
            .filter(|(position, _)| *position == 0 || self.dice.chance(500));
        let founders: BTreeSet<u64> = founders
            .map(|(_, &at)| self.machines[at].directory)
            .collect();
        self.note(format_args!("group {id} is created, derived: {is_derived}"));
        self.groups.insert(
            id,
            Group {
                founders: is_derived.then_some(founders),
                is_to_delete: false,
            },
        );
        self.totals.groups_created += 1;
    }

    /// The operator opens the group again at the time `until`, or else after a random time.
    pub(super) fn close_group(&mut self, at: usize, group: u64, until: Option<Time>) {
        let presence = self.machines[at]
            .running
            .as_ref()
            .and_then(|it| it.groups.get(&group));
        let Some(Presence::Open(handle)) = presence else {
            return;
        };
        let handle = handle.clone();
        self.note(format_args!("{} closes group {group}", name(at)));
        self.set_presence(at, group, Presence::Closing(handle.clone()));
        self.totals.groups_closed += 1;
        self.call_close(at, group, until);
    }

    pub(super) fn call_close(&mut self, at: usize, group: u64, until: Option<Time>) {
        let host = self.handle(at, FIRST).cloned().expect("the host runs");
        self.call(at, ("close", group), async move {
            match host.close_group(group).await {
                Ok(()) => Outcome::Dropped(group, until),
                Err(_) => Outcome::Closed(group, until),
            }
        });
    }

    /// Gives up the openings that no caller waits for, and closes their groups. Some futures are dropped only after a later opening.
    fn end_neglected(&mut self, at: usize) {
        let Some(running) = &mut self.machines[at].running else {
            return;
        };
        running
            .neglected
            .retain(|_| self.is_patient && self.dice.chance(700));
        let is_neglected =
            |it: (&u64, &Presence<DISK>)| matches!(it.1, Presence::Neglected).then_some(*it.0);
        for group in running
            .groups
            .iter()
            .filter_map(is_neglected)
            .collect::<Vec<_>>()
        {
            self.set_presence(at, group, Presence::Opening);
            self.call_close(at, group, Some(self.now));
        }
    }

    fn transfer_leader(&mut self, at: usize, group: u64) {
        let to = self.any_member().filter(|_| !self.is_calling("transfer"));
        if let Some((handle, to)) = self.handle(at, group).cloned().zip(to) {
            self.note(format_args!(
                "{} asks that {} leads group {group}",
                name(at),
                name(to)
            ));
            self.call(at, ("transfer", group), async move {
                let _any = handle.transfer_leader(name(to)).await;
                Outcome::Nothing
            });
        }
    }

    pub(super) fn delete_group(&mut self, group: u64) {
        self.groups
            .entry(group)
            .and_modify(|it| it.is_to_delete = true);
    }

    pub(super) fn deletion_returned(&mut self, group: u64, result: Result<(), WriteError>) {
        self.note(format_args!(
            "the deletion of group {group} returns {result:?}"
        ));
        match result {
            Ok(()) => {
                self.groups.remove(&group);
                self.totals.groups_deleted += u64::from(self.deleted.insert(group));
            }
            Err(error) => assert!(
                matches!(error, WriteError::Stopped | WriteError::NeedsUpgrade),
                "{error}"
            ),
        }
    }

    fn add_ghost(&mut self, at: usize) {
        let Some(host) = self.handle(at, FIRST).cloned() else {
            return;
        };
        self.note(format_args!("{} adds a member that never runs", name(at)));
        self.call(at, ("add ghost", FIRST), async move {
            Outcome::AddedGhost(host.add_member(GHOST).await)
        });
    }

    pub(super) fn begin_random_change(&mut self) {
        let unused = (0..self.machines.len())
            .filter(|&at| self.machines[at].starts_at.is_none())
            .collect::<Vec<_>>();
        let add = unused
            .get(self.dice.position(unused.len()))
            .copied()
            .filter(|_| self.dice.chance(650));
        let remove = self.any_member().filter(|_| {
            self.members.len() + usize::from(add.is_some()) > 1 && self.dice.chance(600)
        });
        if self.whole_since.is_none()
            || !self.is_whole()
            || self.is_pinned()
            || add.is_none() && remove.is_none()
        {
            return;
        }
        // Often a member is removed because it is lost.
        let is_lost = self.members.len() > 2 && self.dice.chance(300);
        self.begin_change(add, remove);
        if let Some(at) = remove.filter(|_| is_lost && self.has_copies()) {
            self.retire(at);
        }
    }

    /// Adds a member in a role, or changes the role of a member.
    pub(super) fn begin_role(&mut self, at: usize, is_learner: bool) {
        self.note(format_args!(
            "{} is to be a learner: {is_learner}",
            name(at)
        ));
        self.begin_change(Some(at), None);
        self.change = self.change.map(|it| Change { is_learner, ..it });
    }

    pub(super) fn begin_change(&mut self, add: Option<usize>, remove: Option<usize>) {
        let is_learner = remove.is_some_and(|it| self.learners.contains(&it));
        self.note(format_args!(
            "the operator adds {:?} and removes {:?}",
            add.map(name),
            remove.map(name)
        ));
        self.totals.changed += 1;
        self.reset_clocks_and_keys();
        (self.change, self.whole_since, self.old_copy) = (
            Some(Change {
                add,
                remove,
                is_learner,
            }),
            None,
            None,
        );
        if let Some(at) = add {
            (self.machines[at].starts_at, self.machines[at].may_form) = (Some(self.now), false);
        }
    }

    /// Takes a machine out of service.
    pub(super) fn retire(&mut self, at: usize) {
        self.wipe(at);
        self.machines[at].starts_at = None;
    }

    /// Repeats the calls that have not succeeded yet, and cancels additions of the member that never runs.
    fn continue_changes(&mut self) {
        let deleted = self
            .groups
            .iter()
            .find(|it| it.1.is_to_delete)
            .map(|it| *it.0)
            .filter(|_| !self.is_calling("delete"));
        let change = self.change.filter(|_| !self.is_calling("change"));
        // The member that is added may be the only one that is left.
        let new = self.change.and_then(|it| it.add).filter(|&at| {
            self.handle(at, FIRST)
                .is_some_and(|it| it.status().state == State::Running)
        });
        let Some((at, host)) = self
            .any_member()
            .or(new)
            .and_then(|at| Some((at, self.handle(at, FIRST)?.clone())))
        else {
            return;
        };
        if host.status().wanted_members.contains(GHOST) && !self.is_calling("remove ghost") {
            let host = host.clone();
            self.call(at, ("remove ghost", FIRST), async move {
                let _any = host.remove_member(GHOST).await;
                Outcome::Nothing
            });
        }
        if let Some(group) = deleted {
            let host = host.clone();
            self.call(at, ("delete", group), async move {
                Outcome::Deleted(group, host.delete_group(group).await)
            });
        }
        if let Some(Change {
            add,
            remove,
            is_learner,
        }) = change
        {
            let is_member =
                add.is_some_and(|it| self.members.contains(&it)) && self.placing.is_on();
            self.call(at, ("change", FIRST), async move {
                Outcome::Changed(match (add.map(name), remove.map(name)) {
                    (Some(new), Some(old)) => host.replace_member(old, new).await,
                    (Some(it), None) if is_member && is_learner => host.demote_member(it).await,
                    (Some(it), None) if is_member => host.promote_member(it).await,
                    (Some(new), None) if is_learner => host.add_learner(new).await,
                    (Some(new), None) => host.add_member(new).await,
                    (None, old) => host.remove_member(old.unwrap_or_default()).await,
                })
            });
        }
    }

    pub(super) fn change_returned(&mut self, at: usize, result: Result<(), WriteError>) {
        self.note(format_args!(
            "the change returns {result:?} on {}",
            name(at)
        ));
        assert!(
            matches!(result, Ok(()) | Err(WriteError::Stopped)),
            "a change of the members has failed: {result:?}"
        );
        let Some(Change {
            add,
            remove,
            is_learner,
        }) = self.change.take_if(|_| result.is_ok())
        else {
            return;
        };
        self.learners
            .retain(|&it| Some(it) != add && Some(it) != remove);
        self.learners.extend(add.filter(|_| is_learner));
        self.members.extend(add);
        if let Some(at) = remove {
            self.check_drained(at);
            self.members.remove(&at);
            self.retire(at);
        }
    }
}
