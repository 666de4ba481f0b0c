//! The checks of single replicas. They look at the Raft nodes and the kinds, and do not trust the catalog.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{ConfState, HardState};
use almadia_host::host_engine::PlacedReplica;

use super::workshop::Visit;
use crate::service::world::{World, name};

/// A group and one of its replicas.
type Key = (u64, u64);

#[derive(Default)]
pub(super) struct Watch {
    pub(super) names: BTreeMap<u64, String>,
    /// The machine and the directory of each replica that was ever opened.
    homes: BTreeMap<Key, (usize, u64)>,
    /// The last replica of each group in each directory.
    stays: BTreeMap<(u64, u64), u64>,
    destroyed: BTreeSet<Key>,
    /// What each replica has made durable.
    stored: BTreeMap<Key, HardState>,
    /// The newest members of each group that any replica has applied, and their index.
    newest: BTreeMap<u64, (u64, ConfState)>,
    /// The groups whose members a recovery has replaced.
    pub(super) recovered: BTreeSet<u64>,
}

fn voters(members: &ConfState) -> impl Iterator<Item = u64> {
    members
        .voters
        .iter()
        .chain(&members.voters_outgoing)
        .map(|it| it.get())
}

impl<const DISK: bool> World<'_, DISK> {
    /// Returns the running replicas of one group or of all groups, with their machines.
    pub(super) fn replicas(&self, of: Option<u64>) -> Vec<(usize, PlacedReplica)> {
        let running = self.machines.iter().filter_map(|it| it.running.as_ref());
        running
            .flat_map(|host| {
                host.engine
                    .placed_replicas(of)
                    .map(|it| (host.id.machine, it))
            })
            .collect()
    }

    /// Returns the machine of a replica whose data exists.
    fn home(&self, key: Key) -> Option<usize> {
        let &(at, directory) = self.placing.watch.homes.get(&key)?;
        (self.machines[at].directory == directory && !self.placing.watch.destroyed.contains(&key))
            .then_some(at)
    }

    /// Returns each group and machine for which the data of a state machine exists.
    pub(super) fn existing_data(&self) -> BTreeSet<(u64, usize)> {
        self.placing
            .watch
            .stays
            .iter()
            .filter_map(|(&(group, _), &replica)| Some((group, self.home((group, replica))?)))
            .collect()
    }

    /// Returns false if a group may be deleted, recovered, or not begun.
    fn must_last(&self, group: u64) -> bool {
        let is_born = self.placing.known.contains_key(&group) || {
            let mut facts = self.history.lock();
            let order = facts.group(group);
            !order.is_copy || order.inherited.is_some_and(|it| order.len() > it)
        };
        is_born
            && !self
                .placing
                .doomed
                .contains(&self.placing.watch.names[&group])
            && !self.placing.watch.recovered.contains(&group)
    }

    pub(in crate::service::world) fn check_workshop(&mut self) {
        let visits = self
            .placing
            .shared
            .as_ref()
            .map(|it| std::mem::take(&mut *it.visits.lock().expect("it never panics")));
        for visit in visits
            .into_iter()
            .flatten()
            .filter(|it| it.group.replica != 0)
        {
            let first = self
                .placing
                .watch
                .names
                .entry(visit.group.id)
                .or_insert_with(|| visit.group.name.clone());
            assert_eq!(*first, visit.group.name, "two groups have the same id");
            // The operator no longer opens a group that is adopted.
            self.groups.remove(&visit.group.id);
            match visit.is_removal {
                true => self.check_removal(&visit),
                false => self.check_opening(&visit),
            }
        }
    }

    fn check_opening(
        &mut self,
        Visit {
            machine,
            directory,
            group,
            ..
        }: &Visit,
    ) {
        let (watch, key) = (&mut self.placing.watch, (group.id, group.replica));
        assert!(
            !watch.destroyed.contains(&key),
            "a destroyed replica comes back on {}: {group:?}",
            name(*machine)
        );
        let home = watch.homes.insert(key, (*machine, *directory));
        assert!(
            home.is_none_or(|it| it.1 == *directory),
            "two directories have the same replica: {group:?}"
        );
        self.totals.replicas_created += u64::from(home.is_none());
        if let Some(earlier) = watch
            .stays
            .insert((group.id, *directory), group.replica)
            .filter(|&it| it != group.replica)
        {
            assert!(
                watch.destroyed.contains(&(group.id, earlier))
                    || watch.recovered.contains(&group.id),
                "a host has two replicas of {group:?}"
            );
            self.totals.returns += 1;
        }
    }

    fn check_removal(&mut self, Visit { machine, group, .. }: &Visit) {
        self.note(format_args!("{} destroys {group:?}", name(*machine)));
        self.totals.replicas_destroyed += u64::from(
            self.placing
                .watch
                .destroyed
                .insert((group.id, group.replica)),
        );
        let replicas = self.replicas(Some(group.id));
        replicas.iter().for_each(|it| self.check_replica(&it.1));
        let Some((_, newest)) = self
            .placing
            .watch
            .newest
            .get(&group.id)
            .filter(|_| self.must_last(group.id))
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
            voters(&it.members)
                .filter(|&id| id == it.replica || id == group.replica)
                .collect::<BTreeSet<_>>()
                .len()
                == 2
        };
        assert!(
            !remaining.any(needs),
            "a replica is destroyed while a voter needs it: {group:?}\n{}",
            self.describe()
        );
        assert!(
            !has(newest, group.replica),
            "a voter is destroyed: {group:?}\n{}",
            self.describe()
        );
    }

    pub(in crate::service::world) fn check_replicas(&mut self) {
        self.replicas(None)
            .iter()
            .for_each(|it| self.check_replica(&it.1));
    }

    /// Checks a replica that has received committed entries. So no change of the members is missed.
    pub(in crate::service::world) fn check_replica_on(&mut self, at: usize, group: u64) {
        let running = self.machines[at]
            .running
            .as_ref()
            .filter(|_| self.placing.watch.names.contains_key(&group));
        if let Some(replica) = running.and_then(|it| it.engine.placed_replicas(Some(group)).next())
        {
            self.check_replica(&replica);
        }
    }

    fn check_replica(&mut self, replica: &PlacedReplica) {
        let (watch, now) = (&mut self.placing.watch, replica.hard_state);
        if let Some(before) = watch.stored.insert((replica.group, replica.replica), now) {
            let keeps_vote = now.current_term > before.current_term
                || now.current_term == before.current_term
                    && before.voted_for.is_none_or(|it| Some(it) == now.voted_for);
            assert!(
                keeps_vote && replica.last_index >= before.commit_index.0,
                "a replica has forgotten {before:?}: {replica:?}"
            );
        }
        if watch
            .newest
            .get(&replica.group)
            .is_none_or(|it| it.0 < replica.handed)
        {
            let before = watch
                .newest
                .insert(replica.group, (replica.handed, replica.members.clone()));
            if let Some((_, before)) = before
                .filter(|it| it.1.voters != replica.members.voters && self.must_last(replica.group))
            {
                self.check_step(replica.group, &before, &replica.members);
            }
        }
    }

    /// Checks that a change has not reduced the number of complete voters below the policy.
    fn check_step(&self, group: u64, before: &ConfState, after: &ConfState) {
        // An adopted group applies its earlier changes again when it is opened.
        if group <= u32::MAX.into() && self.placing.adopting == Some(group) {
            return;
        }
        for (_, it) in self.replicas(Some(group)) {
            let is_new = voters(after).any(|id| id == it.replica)
                && voters(before).all(|id| id != it.replica);
            assert!(
                !is_new || it.last_index > 0,
                "a replica votes without any data: {it:?}"
            );
        }
        let is_sound = |at: usize| self.machines[at].works_from() == 0 && self.change.is_none();
        let sound = before
            .voters
            .iter()
            .filter(|it| self.home((group, it.get())).is_some_and(is_sound))
            .count();
        assert!(
            after.voters.len() >= sound.min(self.placing.replicas.0),
            "a move has reduced the voters of group {group} from {before:?} to {after:?}"
        );
    }

    pub(in crate::service::world) fn check_drained(&mut self, at: usize) {
        self.check_replicas();
        for (&group, (_, members)) in self
            .placing
            .watch
            .newest
            .iter()
            .filter(|it| self.must_last(*it.0))
        {
            assert!(
                voters(members).all(|it| self.home((group, it)) != Some(at)),
                "`remove_member` has returned, but group {group} needs {}",
                name(at)
            );
        }
    }

    /// Returns whether all groups keep their majority if any one host is lost.
    pub(super) fn can_bear_loss(&self) -> bool {
        let is_sound = |it: &PlacedReplica| {
            it.members.voters.len() > 2
                && voters(&it.members).all(|id| self.home((it.group, id)).is_some())
        };
        let is_restoring = self.is_calling("restore") || self.is_calling("create");
        let is_first = self
            .machines
            .iter()
            .enumerate()
            .all(|(at, it)| it.works_from() == 0 && it.directory == at as u64);
        self.placing.replicas.0 > 2
            && is_first
            && !is_restoring
            && self.replicas(None).iter().all(|it| is_sound(&it.1))
    }

    pub(in crate::service::world) fn describe_placement(&self) -> impl Iterator<Item = String> {
        let replicas = self
            .replicas(None)
            .into_iter()
            .take(100)
            .map(|(at, it)| format!("{} {it:?}", name(at)));
        replicas.chain(self.placing.last_report.as_ref().map(ToString::to_string))
    }
}
