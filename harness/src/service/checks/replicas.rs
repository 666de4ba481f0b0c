//! The checks of single placed replicas. They look at the Raft nodes and the kinds, and do not
//! trust the catalog.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{ConfState, HardState, NodeId};
use almadia_host::host_engine::{PlacedReplica, situation};

use super::moves::{Moves, Step};
use super::{View, describe};
use crate::service::cluster::Cluster;
use crate::service::code::Sort;
use crate::service::history::KindCall;
use crate::service::totals::Totals;
use crate::service::units::name;

/// A group and one of its replicas.
type Key = (u64, u64);

#[derive(Default)]
pub(crate) struct Replicas {
    names: BTreeMap<u64, String>,
    /// The machine and the directory of each replica that was ever opened.
    homes: BTreeMap<Key, (usize, u64)>,
    /// The last replica of each group in each directory.
    incarnations: BTreeMap<(u64, u64), u64>,
    destroyed: BTreeSet<Key>,
    /// Those of them that a program without their kind has destroyed.
    vanished: BTreeSet<Key>,
    /// What each replica has made durable.
    stored: BTreeMap<Key, HardState>,
    /// The newest members of each group that any replica has applied, and their index.
    newest: BTreeMap<u64, (u64, ConfState)>,
    pub(super) moves: Moves,
}

fn voters(members: &ConfState) -> impl Iterator<Item = u64> {
    members
        .voters
        .iter()
        .chain(&members.voters_outgoing)
        .map(|it| it.get())
}

fn is_recovering(view: View<'_, '_>, group: u64) -> bool {
    view.cluster.history.lock().group(group).is_recovering()
}

/// Returns the running replicas of one group or of all groups, with their machines.
pub(crate) fn running_replicas(
    cluster: &Cluster<'_>,
    of: Option<u64>,
) -> Vec<(usize, PlacedReplica)> {
    cluster
        .running()
        .flat_map(|(at, host)| host.engine.placed_replicas(of).map(move |it| (at, it)))
        .collect()
}

impl Replicas {
    pub(super) fn name(&self, group: u64) -> Option<&String> {
        self.names.get(&group)
    }

    pub(super) fn note_planner(&mut self, view: View<'_, '_>, at: usize) {
        self.moves
            .note_planner(view, at, self.names.keys().copied());
    }

    pub(super) fn id_of(&self, name: &str) -> Option<u64> {
        self.names.iter().rfind(|it| it.1 == name).map(|it| *it.0)
    }

    /// Returns the number of replicas that have stored the state of the last group with this name,
    /// and the number of its voters.
    pub(super) fn holders(&self, name: &str) -> (usize, usize) {
        let group = self.id_of(name).unwrap_or(0);
        let stored = self.stored.range((group, 0)..(group + 1, 0));
        (
            stored.filter(|it| it.1.commit_index.0 > 0).count(),
            self.newest.get(&group).map_or(0, |it| it.1.voters.len()),
        )
    }

    /// Ends the exceptions for recovered groups in a healed cluster. Their indexes may have gone
    /// back.
    pub(crate) fn end_recoveries(&mut self, view: View<'_, '_>) {
        self.newest.retain(|&group, _| !is_recovering(view, group));
        let mut facts = view.cluster.history.lock();
        for &group in view
            .operator
            .placed
            .known
            .keys()
            .chain(&view.operator.group_ids())
        {
            facts.group(group).heal();
        }
        drop(facts);
        self.check_all(view);
    }

    pub(super) fn forget(&mut self, group: u64) {
        self.names.remove(&group);
        self.newest.remove(&group);
        self.homes.retain(|it, _| it.0 != group);
        self.incarnations.retain(|it, _| it.0 != group);
        self.destroyed.retain(|it| it.0 != group);
        self.stored.retain(|it, _| it.0 != group);
    }

    /// Returns the machine of a replica whose data exists.
    pub(crate) fn home(&self, view: View<'_, '_>, key: Key) -> Option<usize> {
        let &(at, directory) = self.homes.get(&key)?;
        (view.cluster.machines[at].directory == directory && !self.destroyed.contains(&key))
            .then_some(at)
    }

    pub(super) fn was_opened(&self, key: Key) -> bool {
        self.homes.contains_key(&key)
    }

    /// Returns each group and machine for which the data of a state machine exists.
    pub(super) fn existing_data(&self, view: View<'_, '_>) -> BTreeSet<(u64, usize)> {
        let all = self.incarnations.iter();
        all.filter_map(|(&(group, _), &replica)| Some((group, self.home(view, (group, replica))?)))
            .collect()
    }

    /// Returns false if a group may be deleted, recovered, or not begun.
    fn must_last(&self, view: View<'_, '_>, group: u64) -> bool {
        let (placed, mut facts) = (&view.operator.placed, view.cluster.history.lock());
        let order = facts.group(group);
        let is_born = placed.known.contains_key(&group)
            || !order.is_copy
            || order.inherited.is_some_and(|it| order.len() > it)
                && self
                    .name(group)
                    .is_none_or(|it| !placed.restored.contains(it));
        // A later group can take the name only after the deletion of this one.
        let mut later = placed.known.range(group + 1..);
        let has_lost_name = !placed.known.contains_key(&group)
            && self
                .name(group)
                .is_some_and(|name| later.any(|it| it.1.name == *name));
        is_born
            && !has_lost_name
            && !order.is_recovering()
            && !view.operator.is_deleting(group)
            && self
                .name(group)
                .is_some_and(|it| !placed.doomed.contains(it))
    }

    /// Returns the groups that must last, with their newest voters.
    pub(crate) fn lasting(&self, view: View<'_, '_>) -> impl Iterator<Item = (u64, BTreeSet<u64>)> {
        let lasting = self
            .newest
            .iter()
            .filter(move |it| self.must_last(view, *it.0));
        lasting.map(|(&group, it)| (group, voters(&it.1).collect()))
    }

    /// Returns the sets of voters of which a group needs a majority. A joint membership has two.
    ///
    /// A leader can stop right after it has committed the end of a joint membership. The running
    /// replicas then still need the former voters.
    pub(super) fn quorums(
        &self,
        view: View<'_, '_>,
        group: u64,
    ) -> impl Iterator<Item = Vec<NodeId>> {
        let running = running_replicas(view.cluster, Some(group)).into_iter();
        let known = running.map(|it| it.1).max_by_key(|it| it.handed);
        let members = self.newest.get(&group);
        let has_ended = |joint: &ConfState| members.is_some_and(|it| it.1.voters == joint.voters);
        let joint = known.map(|it| it.members).filter(has_ended);
        let joint = joint.map(|it| it.voters_outgoing);
        let sets = members
            .into_iter()
            .flat_map(|it| [it.1.voters.clone(), it.1.voters_outgoing.clone()])
            .chain(joint);
        sets.filter(|it| !it.is_empty())
    }

    pub(super) fn check_kind_call(
        &mut self,
        view: View<'_, '_>,
        kind_call: &KindCall,
        totals: &mut Totals,
    ) {
        let KindCall {
            machine,
            directory,
            group,
            is_removal,
        } = kind_call;
        // This call removes the data of an earlier directory.
        if group.replica == 0 {
            return;
        }
        let first = self
            .names
            .entry(group.id)
            .or_insert_with(|| group.name.clone());
        // A recovered catalog can lack the name.
        if group.name != format!("recovered-{}", group.id) {
            assert_eq!(*first, group.name, "two groups have the same id");
        }
        let key = (group.id, group.replica);
        if *is_removal {
            totals.replicas_destroyed += u64::from(self.destroyed.insert(key));
            return self.check_removal(view, kind_call);
        }
        // An old copy of a directory opens its replicas before the other hosts reject it.
        assert!(
            !self.destroyed.contains(&key) || view.cluster.machines[*machine].is_old_copy,
            "a destroyed replica comes back on {}: {group:?}",
            name(*machine)
        );
        // A copy that the operator has started has the replicas of its original, and no others.
        let original = view.cluster.machines[*machine].copy_of;
        if original.is_some() && self.homes.get(&key).map(|it| it.0) == original {
            return;
        }
        let home = self.homes.insert(key, (*machine, *directory));
        assert!(
            home.is_none_or(|it| it.1 == *directory),
            "two directories have the same replica: {group:?}"
        );
        totals.replicas_created += u64::from(home.is_none());
        let earlier = self
            .incarnations
            .insert((group.id, *directory), group.replica);
        if let Some(earlier) = earlier.filter(|&it| it != group.replica) {
            let is_gone =
                self.destroyed.contains(&(group.id, earlier)) || is_recovering(view, group.id);
            // Such a copy has replaced the directory with the later replica.
            let is_gone = is_gone || view.cluster.machines[*machine].is_old_copy;
            assert!(is_gone, "a host has two replicas of {group:?}");
            situation(
                "a group returns after its kind",
                self.vanished.contains(&(group.id, earlier)),
            );
            totals.returns += 1;
        }
    }

    /// A program without the kind destroys a replica without a call, unless its state machine has a
    /// disk. Only the directory shows this.
    pub(super) fn note_silent_removals(&mut self, view: View<'_, '_>, at: usize) {
        let machine = &view.cluster.machines[at];
        let Some(host) = &machine.running else {
            return;
        };
        let own = self
            .incarnations
            .iter()
            .filter(|it| it.0.1 == machine.directory);
        let is_gone = |&(group, replica): &Key| {
            view.operator.sort_of(group) != Some(Sort::Disk)
                && host.engine.stored_replica(group) != Some(replica)
        };
        let gone = own.map(|it| (it.0.0, *it.1)).filter(is_gone);
        self.vanished
            .extend(gone.filter(|&it| self.destroyed.insert(it)));
    }

    fn check_removal(&mut self, view: View<'_, '_>, KindCall { machine, group, .. }: &KindCall) {
        let replicas = running_replicas(view.cluster, Some(group.id));
        replicas.iter().for_each(|it| self.check(view, &it.1));
        let Some((_, newest)) = self
            .newest
            .get(&group.id)
            .filter(|_| self.must_last(view, group.id))
        else {
            return;
        };
        let has = |members, replica| voters(members).any(|it| it == replica);
        // After a start, a replica applies its committed entries before it campaigns.
        let current = replicas
            .iter()
            .map(|it| &it.1)
            .filter(|it| it.handed >= it.hard_state.commit_index.0);
        let mut remaining = current.filter(|it| has(newest, it.replica));
        let needs = |it: &PlacedReplica| {
            let both = voters(&it.members).filter(|&id| id == it.replica || id == group.replica);
            both.collect::<BTreeSet<_>>().len() == 2
        };
        let host = name(*machine);
        assert!(
            !remaining.any(needs),
            "a replica is destroyed while a voter needs it: {group:?} on {host}{}",
            describe(view)
        );
        assert!(
            !has(newest, group.replica),
            "a voter is destroyed: {group:?} on {host}{}",
            describe(view)
        );
    }

    pub(super) fn check_all(&mut self, view: View<'_, '_>) {
        running_replicas(view.cluster, None)
            .iter()
            .for_each(|it| self.check(view, &it.1));
    }

    /// Checks a replica that has received committed entries. So no change of the members is missed.
    pub(super) fn check_on(&mut self, view: View<'_, '_>, at: usize, group: u64) {
        let running = view.cluster.machines[at]
            .running
            .as_ref()
            .filter(|_| self.names.contains_key(&group));
        if let Some(replica) = running.and_then(|it| it.engine.placed_replicas(Some(group)).next())
        {
            self.check(view, &replica);
        }
    }

    fn check(&mut self, view: View<'_, '_>, replica: &PlacedReplica) {
        let (group, now) = (replica.group, replica.hard_state);
        let is_intact = self
            .homes
            .get(&(group, replica.replica))
            .is_none_or(|it| !view.cluster.machines[it.0].is_damaged);
        if let Some(before) = self
            .stored
            .insert((group, replica.replica), now)
            .filter(|_| is_intact)
        {
            let keeps_vote = now.current_term > before.current_term
                || now.current_term == before.current_term
                    && before.voted_for.is_none_or(|it| Some(it) == now.voted_for);
            assert!(
                keeps_vote && replica.last_index >= before.commit_index.0,
                "a replica has forgotten {before:?}: {replica:?}"
            );
        }
        if self
            .newest
            .get(&group)
            .is_none_or(|it| it.0 < replica.handed)
        {
            let before = self
                .newest
                .insert(group, (replica.handed, replica.members.clone()));
            if let Some((_, before)) = before
                .filter(|it| it.1.voters != replica.members.voters && self.must_last(view, group))
            {
                self.check_step(view, group, &before, &replica.members);
            }
        }
    }

    /// Checks that a change has not reduced the number of complete voters below the policy.
    fn check_step(
        &mut self,
        view: View<'_, '_>,
        group: u64,
        before: &ConfState,
        after: &ConfState,
    ) {
        let (cluster, operator) = (view.cluster, view.operator);
        let name = self.names.get(&group).map_or("", String::as_str);
        // An adopted group applies its earlier changes again when it is first opened.
        if operator.placed.recent_calls("adopt", name) > 0 {
            return;
        }
        for (_, it) in running_replicas(cluster, Some(group)) {
            let is_new = voters(after).any(|id| id == it.replica)
                && voters(before).all(|id| id != it.replica);
            assert!(
                !is_new || it.last_index > 0,
                "a replica votes without any data: {it:?}"
            );
        }
        let replicas = self.homes.range((group, 0)..(group + 1, 0));
        let home = |id: &NodeId| self.home(view, (group, id.get()));
        let step = Step {
            group,
            homes: before.voters.iter().map(home).collect(),
            after,
            name,
            occupied: replicas
                .filter_map(|(&key, _)| self.home(view, key))
                .collect(),
        };
        self.moves.check_step(view, &step);
    }

    pub(super) fn check_drained(&mut self, view: View<'_, '_>, at: usize) {
        self.check_all(view);
        for (group, voters) in self.lasting(view) {
            let is_drained = voters
                .iter()
                .all(|&it| self.home(view, (group, it)) != Some(at));
            assert!(
                is_drained,
                "`remove_member` has returned, but group {group} needs {}",
                name(at)
            );
        }
    }

    /// Returns whether all placed groups keep their majority if any one host is lost.
    pub(crate) fn can_bear_loss(&self, view: View<'_, '_>) -> bool {
        let cluster = view.cluster;
        let is_sound = |(_, it): &(usize, PlacedReplica)| {
            it.members.voters.len() > 2
                && voters(&it.members).all(|id| {
                    self.home(view, (it.group, id))
                        .is_some_and(|at| view.progress(at, it.group).is_some())
                })
        };
        let is_beginning = ["backup", "restore", "create", "adopt"]
            .iter()
            .any(|it| cluster.is_calling(it));
        view.operator.placed.replicas.is_none_or(|it| {
            it.0 > 2 && !is_beginning && running_replicas(cluster, None).iter().all(is_sound)
        })
    }
}
