//! The changes of the members. The operator repeats each call until it has succeeded.

use std::collections::BTreeMap;

use almadia_host::host_engine::ListedGroup;
use almadia_host::{State, Status, WriteError};

use super::{Operator, Procedure};
use crate::service::cluster::{Console, Handle, Signal};
use crate::service::record::Record;
use crate::service::task::Task;
use crate::service::units::{FIRST, name};

/// The name of a member whose host never runs.
const GHOST: &str = "ghost";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    /// Tells the calls of concurrent changes apart.
    number: u64,
    pub(super) add: Option<usize>,
    pub(crate) remove: Option<usize>,
    /// Whether the added machine does not vote, and whether it is a member already, so that only
    /// its role changes.
    is_learner: bool,
    is_member: bool,
    /// The host that has had an earlier call. Its request may still be on its way, and must not
    /// overtake a later change.
    via: Option<usize>,
    is_to_repeat: bool,
    /// Whether a recovery has run while the change was unfinished.
    pub(super) has_met_recovery: bool,
}

impl Change {
    pub(super) const fn kind(&self) -> &'static str {
        match (self.add, self.remove) {
            (Some(_), Some(_)) => "replace member",
            (Some(_), None) if self.is_member => "change role",
            (Some(_), None) => "add member",
            (None, _) => "remove member",
        }
    }

    pub(crate) const fn adds_host(&self) -> bool {
        self.add.is_some() && !self.is_member
    }

    pub(crate) const fn only_removes(&self) -> bool {
        self.add.is_none()
    }

    /// A recovery that continues on a host takes back its removal, or the loss of its vote.
    const fn may_be_undone_with(&self, result: Result<(), WriteError>) -> bool {
        self.has_met_recovery
            && match result {
                Err(WriteError::AlreadyMember) => self.remove.is_some(),
                Err(WriteError::Cancelled) => {
                    self.remove.is_some() || self.is_member && self.is_learner
                }
                _ => false,
            }
    }

    pub(super) fn stay_with(&mut self, at: usize) {
        self.via.get_or_insert(at);
    }

    async fn call(self, host: Handle) -> Result<(), WriteError> {
        match (self.add.map(name), self.remove.map(name)) {
            (Some(new), Some(old)) => host.replace_member(old, new).await,
            (Some(it), None) if self.is_member && self.is_learner => host.demote_member(it).await,
            (Some(it), None) if self.is_member => host.promote_member(it).await,
            (Some(new), None) if self.is_learner => host.add_learner(new).await,
            (Some(new), None) => host.add_member(new).await,
            (None, old) => host.remove_member(old.unwrap_or_default()).await,
        }
    }
}

impl Operator {
    /// Returns whether all members know each other as the only replicas of all groups, with the
    /// right votes.
    pub(crate) fn are_members_complete(&self, statuses: &[(usize, u64, Status)]) -> bool {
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
                // The catalog can still lack the successor of a lost directory.
                && !it.pending_changes.iter().any(|it| it.is_addition && members.contains_key(&it.name))
                && it.wanted_members.iter().eq(members.keys())
        };
        self.changes.is_empty() && statuses.iter().all(|(_, _, status)| is_complete(status))
    }

    /// Returns a host for a call that concerns the whole cluster. The member that is added may be
    /// the only one that is left.
    pub(super) fn any_host(&mut self, console: &Console<'_, '_>) -> Option<(usize, Handle)> {
        let runs = |&at: &usize| {
            console
                .handle(at, FIRST)
                .is_some_and(|it| it.status().state == State::Running)
        };
        let at = self
            .any_member(console)
            .or_else(|| self.changes.iter().filter_map(|it| it.add).find(runs))?;
        Some((at, console.handle(at, FIRST)?.clone()))
    }

    pub(super) fn add_ghost(console: &mut Console<'_, '_>, at: usize) {
        if let Some(host) = console.handle(at, FIRST).cloned() {
            console.note(format_args!("{} adds a member that never runs", name(at)));
            console.call(at, ("add ghost", 0), async move {
                Signal::Record(Record::AddedGhost(host.add_member(GHOST.to_owned()).await))
            });
        }
    }

    /// Returns whether the cluster can do without this member.
    fn may_remove(&self, at: usize) -> bool {
        let most = self.placed.replicas.map_or(1, |it| it.1);
        self.members.len() > most && (self.learners.contains(&at) || self.voters() > 1)
    }

    /// Adds a member, or removes or replaces the one on this machine.
    pub(super) fn change_members(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let unused: Vec<usize> = console
            .machines()
            .filter(|&at| console.starts_at(at).is_none())
            .collect();
        let add = unused
            .get(self.dice.position(unused.len()))
            .copied()
            .filter(|_| self.dice.chance(650));
        let may_leave = !self.rollout.needs(at) && (add.is_some() || self.may_remove(at));
        match (add, Some(at).filter(|_| may_leave && self.dice.chance(600))) {
            (None, None) => {}
            (Some(new), None) if self.has_task(Task::ChangeRole) && self.dice.chance(300) => {
                self.begin_role(console, new, true);
            }
            (add, remove) => self.begin_change(console, add, remove),
        }
    }

    pub(super) fn change_role(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let is_learner = self.learners.contains(&at);
        if is_learner || self.voters() > 1 {
            console.totals().roles_changed += 1;
            self.begin_role(console, at, !is_learner);
        }
    }

    /// The cluster has to refuse one of the two removals if a placed group would lack hosts.
    pub(super) fn remove_two(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(other) = self
            .any_member(console)
            .filter(|&it| it != at && self.may_remove(at))
        else {
            return;
        };
        let keeps_voter = self
            .members
            .difference(&self.learners)
            .any(|it| ![at, other].contains(it));
        if keeps_voter && !self.rollout.needs(at) && !self.rollout.needs(other) {
            self.begin_change(console, None, Some(at));
            self.begin_change(console, None, Some(other));
        }
    }

    /// Adds a member in a role, or changes the role of a member.
    pub(crate) fn begin_role(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        is_learner: bool,
    ) {
        self.push_change(console, (Some(at), None), is_learner);
    }

    pub(crate) fn begin_change(
        &mut self,
        console: &mut Console<'_, '_>,
        add: Option<usize>,
        remove: Option<usize>,
    ) {
        let is_learner = remove.is_some_and(|it| self.learners.contains(&it));
        self.push_change(console, (add, remove), is_learner);
    }

    fn push_change(
        &mut self,
        console: &mut Console<'_, '_>,
        (add, remove): (Option<usize>, Option<usize>),
        is_learner: bool,
    ) {
        let change = Change {
            number: console.next_number(),
            add,
            remove,
            is_learner,
            is_member: add.is_some_and(|it| self.members.contains(&it)),
            via: None,
            has_met_recovery: matches!(self.procedure, Some(Procedure::Recovery(_))),
            is_to_repeat: self.has_task(Task::Repeat) && self.dice.chance(200),
        };
        let names: Vec<String> = remove.into_iter().chain(add).map(name).collect();
        console.note(format_args!(
            "the operator begins to {}: {}, learner: {is_learner}",
            change.kind(),
            names.join(" by ")
        ));
        console.totals().changed += 1;
        // The majority of a smaller cluster could consist of the host with the wrong clock.
        console.synchronize_clocks();
        if let Some(at) = add.filter(|_| !change.is_member) {
            console.put_into_service(at);
        }
        self.removed_lately.extend(remove);
        self.changes.push(change);
    }

    /// Repeats the calls that have not succeeded yet, and cancels additions of the member that
    /// never runs.
    pub(super) fn continue_changes(&mut self, console: &mut Console<'_, '_>) {
        let Some((at, host)) = self.any_host(console) else {
            return;
        };
        // A call on a host that has broken since then never returns.
        let mut callers = console.callers(("remove ghost", 0));
        let is_removing = callers.any(|it| Some(it) != self.broken);
        drop(callers);
        if host.status().wanted_members.contains(GHOST) && !is_removing {
            console.call(at, ("remove ghost", 0), async move {
                let _any = host.remove_member(GHOST.to_owned()).await;
                Signal::Nothing
            });
        }
        for change in self.changes.clone() {
            let what = (change.kind(), change.number);
            let runs = |&at: &usize| {
                console
                    .handle(at, FIRST)
                    .is_some_and(|it| it.status().state == State::Running)
            };
            let at = change.via.filter(runs).unwrap_or(at);
            let is_waiting = console.callers(what).next().is_some();
            if let Some(host) = console.handle(at, FIRST).cloned().filter(|_| !is_waiting) {
                if let Some(old) = change.remove.filter(|_| change.only_removes()) {
                    console.record(Record::Removing([at, old]));
                }
                console.call(at, what, async move {
                    let result = change.call(host).await;
                    Operator::then(move |operator, console| {
                        operator.change_returned(console, at, change.number, result)
                    })
                });
            }
        }
    }

    fn change_returned(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        number: u64,
        result: Result<(), WriteError>,
    ) {
        console.note(format_args!(
            "the change returns {result:?} on {}",
            name(at)
        ));
        let change = self.changes.iter().find(|it| it.number == number);
        // A group that lacks a replica can take the new host of a replacement. The old one then has
        // to stay.
        let needs_both = |pair: (usize, usize), group: ListedGroup| {
            let has = |at| group.target.contains(&name(at));
            group.replicas > self.members.len() && has(pair.0) && has(pair.1)
        };
        let pair = change.and_then(|it| it.add.zip(it.remove));
        let mut groups = self
            .placed
            .known
            .keys()
            .flat_map(|&id| console.listings(id));
        let is_kept = result == Err(WriteError::Cancelled)
            && pair.is_some_and(|pair| groups.any(|it| needs_both(pair, it)));
        drop(groups);
        let is_undone = change.is_some_and(|it| it.may_be_undone_with(result));
        console.record(Record::Changed(at, result, is_undone || is_kept));
        let Some(position) = self.changes.iter().position(|it| it.number == number) else {
            return;
        };
        let change = &mut self.changes[position];
        let Change {
            add,
            remove,
            is_learner,
            ..
        } = *change;
        match result {
            Ok(()) if std::mem::take(&mut change.is_to_repeat) => return change.stay_with(at),
            Ok(()) => {
                let added = self.changes.remove(position).add;
                let ends_upgrade = self.rollout.goal() == Some(true);
                self.late_members.extend(added.filter(|_| ends_upgrade));
            }
            Err(WriteError::TooFewHosts) => {
                self.changes.remove(position);
                add.into_iter().for_each(|it| Self::retire(console, it));
                return remove
                    .into_iter()
                    .for_each(|it| console.put_into_service(it));
            }
            Err(WriteError::MayFormCluster) => return console.restart_with_join(),
            Err(WriteError::AlreadyMember) => return self.members.extend(change.add.take()),
            Err(_) if is_kept && !is_undone => {
                self.learners.extend(add.filter(|_| is_learner));
                return self.members.extend(change.add.take());
            }
            Err(_) => return,
        }
        self.learners
            .retain(|&it| Some(it) != add && Some(it) != remove);
        self.learners.extend(add.filter(|_| is_learner));
        self.members.extend(add);
        if let Some(at) = remove {
            self.members.remove(&at);
            console.record(Record::Drained(at));
            // The checks first have to see the directory.
            console.signal(Operator::then(move |_, console| Self::retire(console, at)));
        }
    }

    fn retire(console: &mut Console<'_, '_>, at: usize) {
        console.switch_off(at);
        console.empty_directory(at);
    }
}
