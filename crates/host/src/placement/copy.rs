//! The copy of the catalog on this host, and the commands that this host sends to the catalog.
//!
//! After a restart, the catalog applies old commands again. They would bring destroyed replicas
//! back, and destroy new ones. So the host stores the index on which it acts, and does nothing
//! before the copy has reached this index again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::catalog::{Adoption, Catalog, CatalogChange, GroupChange, Head};
use super::error::PlacementError;
use super::machine::{CatalogMachine, Updates, decode_result, encode};
use super::orders::Order;
use super::record::{Description, Record, hosts_of};
use super::request::{OrderSender, WatchContext, Watcher};
use super::steps::log_change;
use super::view::ClusterView;
use super::weight::Weight;
use crate::clock::Tick;
use crate::cluster::PlacedGroups;
use crate::error::OpenError;
use crate::event_log::HostEventLog;
use crate::group::{
    Groups, GroupsView, LifeCycle, OpenRequest, Opened, OwnCommand, Proposals, RunningGroup,
    WriteResult,
};
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{SharedReplica, StateSource};
use crate::membership::{CATALOG, Features, HostId, Members, NamesChange, ReplicaId};
use crate::status::problem::Problem;
use crate::status::published::Published;
use crate::storage::{Storage, Written, read_acted_index, write_acted_index};
use crate::tuning::{ELECTION_TICKS, FEW_WATCHERS};

/// The part of the engine that sends a command. It decides again only when all its commands have
/// their results.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proposer {
    Planner,
    Profile,
    Meter,
    Replica(GroupId),
}

struct Proposal {
    change: CatalogChange,
    /// Only the last command of a plan has a proposer.
    proposer: Option<Proposer>,
    caller: Option<OrderSender>,
}

pub(crate) struct CatalogCopy {
    pub(super) view: ClusterView,
    /// The version of each kind of services. Until all members report their programs, this is the
    /// highest one of a replica on this host.
    pub(crate) versions: BTreeMap<String, u32>,
    published: Arc<Published>,
    /// Whether the replica of the catalog runs, and whether it has stopped for good.
    is_running: bool,
    is_lost: bool,
    /// Whether this copy stays behind that of another host. The health check finds this out.
    pub(crate) is_outdated: bool,
    /// The highest index of the catalog on which this host has acted.
    acted_index: u64,
    event_log: HostEventLog,
    updates: Arc<Mutex<Updates>>,
    opening: Option<Receiver<Result<Opened, OpenError>>>,
    next_opening: Tick,
    error: Option<String>,
    proposals: Proposals<Proposal>,
    pub(super) proposers: BTreeSet<Proposer>,
    /// Each watcher, with the tick at which it has begun.
    watchers: Vec<(Watcher, Tick)>,
    /// The groups whose records have changed since the engine has last taken this list.
    pub(crate) changed: Vec<GroupId>,
    /// Whether the orders of splits wait for a backup.
    pub(crate) delays_splits: bool,
    /// The number of the snapshots with which the running replica has skipped commands. It misses
    /// the splits that these have given up.
    pub(crate) snapshots: u64,
}

/// Returns the hosts of the group that a command adds to the catalog, if it adds one.
fn hosts_of_new_group(change: &CatalogChange) -> Option<&[HostId]> {
    if let CatalogChange::Create(_, hosts, _)
    | CatalogChange::Restore(_, hosts, ..)
    | CatalogChange::Adopt(_, _, Adoption { target: hosts, .. }) = change
    {
        return Some(hosts);
    }
    None
}

impl CatalogCopy {
    /// Creates an empty copy of the catalog. Enables placement at once if the WAL shows that it was
    /// enabled before the restart. The first group may be unable to supply this fact until it has a
    /// leader.
    pub(crate) fn new(storage: &Storage, published: Arc<Published>) -> Self {
        let acted = read_acted_index(&storage.log(CATALOG));
        if acted.is_some() {
            published.enable_placement();
        }
        Self {
            view: ClusterView {
                records_retirements: storage.metadata.formats.has(Features::RETIREMENTS),
                has_safe_defaults: storage.metadata.formats.has(Features::SAFE_DEFAULTS),
                ..ClusterView::default()
            },
            versions: BTreeMap::new(),
            published,
            is_running: false,
            is_lost: false,
            is_outdated: false,
            acted_index: acted.unwrap_or(0),
            updates: Arc::default(),
            opening: None,
            event_log: storage.event_log.clone(),
            next_opening: Tick::START,
            error: None,
            proposals: Proposals::new(),
            proposers: BTreeSet::new(),
            watchers: Vec::new(),
            changed: Vec::new(),
            delays_splits: false,
            snapshots: 0,
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.published.has_placement()
    }

    pub(crate) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns whether the replica of the catalog has stopped, cannot be opened, or is broken. A
    /// short lack of room in the log is no failure.
    pub(crate) fn has_failed(&self, groups: &GroupsView) -> bool {
        let is_stalled = self.is_running
            && groups
                .get(CATALOG)
                .is_some_and(|it| it.is_broken() || !it.makes_progress() && it.cannot_save());
        self.is_lost || self.error.is_some() || is_stalled
    }

    /// Returns whether this host may act on its copy: the replica runs, and has again reached the
    /// index on which the host has last acted.
    pub(super) fn is_usable(&self) -> bool {
        planted!(PlacedReplay => return self.is_running);
        self.is_running && self.view.catalog.head.index >= self.acted_index
    }

    /// Returns whether the local copy keeps up with the catalog: it is usable, and neither lost nor
    /// outdated. Only then can this host find the groups that the other hosts find.
    pub(crate) fn is_followed(&self) -> bool {
        self.is_usable() && !self.is_lost && !self.is_outdated
    }

    pub(crate) fn has_replicas_on(&self, host: HostId) -> bool {
        self.view.catalog.loads.of(host).stored > 0
    }

    /// Returns the running members that have replicas.
    pub(crate) fn storing_hosts(&self) -> impl Iterator<Item = HostId> {
        self.member_ids()
            .filter(|&it| self.view.is_running(it) && self.has_replicas_on(it))
    }

    pub(crate) const fn catalog(&self) -> &Catalog {
        &self.view.catalog
    }

    /// Describes the replica of the catalog, for the report of a failed simulation.
    pub(crate) fn describe(&self, groups: &GroupsView) -> Option<String> {
        let replica = groups.get(CATALOG)?.describe();
        Some(format!("{replica}, {:?}", self.view.health))
    }

    pub(crate) fn member_ids(&self) -> impl Iterator<Item = HostId> {
        self.view.catalog.members().keys().copied()
    }

    /// Lets the host act again from this index on, after a recovery has emptied its damaged copy.
    pub(crate) const fn begin_again(&mut self, index: u64) {
        self.acted_index = index;
    }

    pub(crate) fn record(&self, id: GroupId) -> Option<&Record> {
        self.view.catalog.get(id).map(Arc::as_ref)
    }

    /// Enables placement on this host. The stored index shows after a restart that it is enabled.
    pub(crate) fn enable(&mut self, storage: &mut Storage) {
        if !self.is_enabled() {
            self.published.enable_placement();
            self.store_acted(Written::Nothing, storage);
        }
    }

    /// Sets whether deletions and recoveries begin a retirement in the catalog. `formats` are the
    /// stored formats that the cluster has begun to use.
    pub(crate) const fn use_formats(&mut self, formats: Features) {
        self.view.records_retirements = formats.has(Features::RETIREMENTS);
        self.view.has_safe_defaults = formats.has(Features::SAFE_DEFAULTS);
    }

    /// Writes the current index of the catalog to the WAL, so that this host never acts on an older
    /// catalog after a restart. `written` is the event that reports when this is durable.
    pub(super) fn store_acted(&mut self, written: Written, storage: &mut Storage) {
        self.acted_index = self.view.catalog.head.index;
        write_acted_index(storage.report(written), self.acted_index);
    }

    /// Persists the current index of the catalog, if the copy has reached one of these `indexes`
    /// and has not stored it yet. Returns the durable index: even after a restart, this host never
    /// acts on an older catalog.
    pub(super) fn persist_index(
        &mut self,
        mut indexes: impl Iterator<Item = u64>,
        storage: &mut Storage,
    ) -> u64 {
        if self.is_usable()
            && indexes.any(|it| it > self.acted_index && it <= self.catalog().index())
        {
            self.store_acted(Written::Nothing, storage);
        }
        read_acted_index(&storage.log(CATALOG)).unwrap_or(0)
    }

    /// Notes whether the replica of the catalog runs, and whether it is lost: removed, paused, or
    /// ended. When the replica begins to run, the copy takes its state.
    pub(crate) fn observe(&mut self, groups: &GroupsView, life_cycle: &LifeCycle) {
        if self.is_enabled() {
            let is_out = groups
                .get(CATALOG)
                .map(|it| it.is_removed() || it.is_paused());
            let was_running = mem::replace(&mut self.is_running, is_out.is_some());
            if !was_running {
                // A read can already succeed, so the view needs the state from the snapshot.
                self.follow(Vec::new());
            }
            self.is_lost = is_out.unwrap_or_else(|| life_cycle.has_stopped(CATALOG));
        }
    }

    /// Returns the request that opens the replica of the catalog, if an attempt is due. Also takes
    /// the result of the last attempt, and schedules a retry one election timeout after a failure.
    pub(crate) fn next_opening(&mut self, now: Tick) -> Option<OpenRequest> {
        match self.opening.as_mut().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => {}
            Some(opened) => {
                let error = opened.unwrap_or(Err(OpenError::Stopped)).err();
                self.next_opening = error.as_ref().map_or(Tick::NEVER, |_| now + ELECTION_TICKS);
                self.opening = None;
                self.error = error.map(|it| it.to_string());
            }
            None if now >= self.next_opening => {
                let machine = CatalogMachine::default();
                let (caller, opening) = oneshot::channel();
                self.updates = Arc::clone(&machine.updates);
                self.opening = Some(opening);
                let replica = Arc::new(SharedReplica::new(machine));
                return Some(OpenRequest {
                    group: CATALOG,
                    replica,
                    beginning: StateSource::Catalog,
                    caller,
                });
            }
            None => {}
        }
        None
    }

    /// Takes the changes of the catalog, and the results of the commands of this host.
    pub(crate) fn follow(&mut self, results: Vec<WriteResult>) {
        if !self.is_running {
            return;
        }
        let updates = mem::take(&mut *self.updates.lock());
        // After a restart, the catalog applies old commands again.
        if self.is_usable() && self.view.catalog.head.index > 0 {
            for (&id, record) in &updates.records {
                log_change(id, record.as_deref(), &self.view, &self.event_log);
            }
        }
        updates.apply_to(&mut self.view.catalog);
        // Only the state machine needs the changed reservations. The engine takes the changed
        // groups.
        self.view.catalog.changed_names.clear();
        self.changed.append(&mut self.view.catalog.changed);
        for WriteResult { number, result } in results {
            if let Some(proposal) = self.proposals.finish(number) {
                let result = result.as_deref().map(decode_result);
                self.conclude(proposal, result.ok_or(PlacementError::Stopped));
            }
        }
    }

    /// Lets further decisions see a group that is being created. Otherwise many creations at once
    /// would choose the same hosts. `sign` is 1 when the command is proposed, and -1 when it has
    /// ended.
    fn count_planned(&mut self, change: &CatalogChange, sign: isize) {
        if let Some(hosts) = hosts_of_new_group(change) {
            self.view
                .planned
                .count_hosts(hosts, Weight::default(), sign);
        }
    }

    /// Returns whether a command would place a new group on a host that may be down, because this
    /// host has just started and has not heard from it. Nothing repairs a group that never starts.
    fn trusts_unheard_host(&self, change: &CatalogChange) -> bool {
        let judged = &self.view.health.judged;
        hosts_of_new_group(change).is_some_and(|hosts| !hosts.iter().all(|it| judged.contains(it)))
    }

    /// Queues a command for `send`.
    fn add(
        &mut self,
        change: CatalogChange,
        proposer: Option<Proposer>,
        caller: Option<OrderSender>,
    ) {
        self.count_planned(&change, 1);
        self.proposals.add(Proposal {
            change,
            proposer,
            caller,
        });
    }

    /// Ends a proposal: its proposer may decide again, and its caller receives the result.
    fn conclude(&mut self, proposal: Proposal, result: Result<Option<u64>, PlacementError>) {
        self.count_planned(&proposal.change, -1);
        if let Some(proposer) = proposal.proposer {
            self.proposers.remove(&proposer);
        }
        if let Some(caller) = proposal.caller {
            reply(caller, result);
        }
    }

    /// Queues `changes` for the catalog. Drops them if earlier commands of `proposer` have no
    /// results yet, because the local copy may not show the effect of those commands.
    pub(super) fn propose(&mut self, proposer: Proposer, mut changes: Vec<CatalogChange>) {
        let Some(last) = changes.pop() else {
            return;
        };
        if self.proposers.insert(proposer) {
            changes.into_iter().for_each(|it| self.add(it, None, None));
            self.add(last, Some(proposer), None);
        }
    }

    /// Proposes a change of a group for its local replica. Does nothing while an earlier change of
    /// that replica has no result.
    pub(super) fn propose_for(&mut self, id: GroupId, change: GroupChange) {
        self.propose(
            Proposer::Replica(id),
            vec![CatalogChange::Group(id, None, change)],
        );
    }

    /// Proposes a command that ends or prolongs a retirement.
    pub(super) fn propose_retirement(&mut self, change: CatalogChange) {
        self.add(change, None, None);
    }

    /// Turns the call of a user into a command, and proposes it. If the call has to wait, the
    /// caller receives `Ok(None)` and retries.
    pub(crate) fn order(&mut self, order: Order, caller: OrderSender) {
        match self.view.decide(order) {
            Ok(Some(CatalogChange::Group(.., GroupChange::Split(..)))) if self.delays_splits => {
                reply(caller, Ok(None))
            }
            Ok(Some(change)) if self.catalog().awaits_retirement(&change) => {
                reply(caller, Ok(None))
            }
            Ok(Some(change)) if self.trusts_unheard_host(&change) => reply(caller, Ok(None)),
            Ok(Some(change)) => self.add(change, None, Some(caller)),
            other => reply(caller, other.map(|_| None)),
        }
    }

    /// Proposes that a group on all hosts becomes a placed group, beginning with its current
    /// voters.
    pub(crate) fn adopt(
        &mut self,
        description: Description,
        group: &RunningGroup,
        caller: OrderSender,
    ) {
        let founders = group.founders().into_iter().map(ReplicaId::of).collect();
        let voters = group
            .members()
            .voters()
            .into_iter()
            .map(HostId::of_member)
            .collect();
        self.order(
            Order::Adopt(description, group.id(), founders, voters),
            caller,
        );
    }

    /// Notes the members that are still joining. Call this at each tick, and before each read of the
    /// catalog, with which a decision about a restore begins.
    pub(crate) fn note_joining(&mut self, groups: &GroupsView) {
        let listed = self.view.catalog.members();
        // Both lists are short, and nothing is allocated unless a member is joining.
        let is_joining = |name: &&String| !listed.values().any(|it| it == *name);
        let joining = groups.wanted().staying().filter(is_joining);
        self.view.joining = joining.cloned().collect();
    }

    /// Passes the waiting commands to the catalog. Ends them if this host no longer takes part in
    /// it.
    pub(crate) fn send(&mut self, groups: &mut Groups) {
        if self.is_lost {
            for proposal in self.proposals.give_up() {
                self.conclude(proposal, Err(PlacementError::Stopped));
            }
        }
        self.proposals.send(usize::MAX, |it| {
            groups
                .touch(CATALOG)?
                .propose(OwnCommand::Write(&encode(&it.change)))
        });
    }

    /// Runs a watcher that has begun at the tick `since`, and keeps it unless it is done. While
    /// placement is enabled, it runs only on a usable copy. A lost catalog drops it, which ends its
    /// call.
    pub(crate) fn watch(&mut self, mut watcher: Watcher, since: Tick, groups: &GroupsView) {
        let replica = groups.get(CATALOG);
        let context = WatchContext {
            view: &self.view,
            versions: &self.versions,
            is_enabled: self.is_enabled(),
            has_leader: replica.is_some_and(|it| it.leader().is_some()),
            waited: groups.now() - since,
        };
        let is_done = self.is_lost || (!self.is_enabled() || self.is_usable()) && watcher(&context);
        if !is_done {
            self.watchers.push((watcher, since));
        }
    }

    /// Runs the watchers after a change of the catalog. Many of them wait for the next tick instead,
    /// because they also cause many changes.
    pub(crate) fn run_few_watchers(&mut self, groups: &GroupsView) {
        if self.watchers.len() <= FEW_WATCHERS {
            self.run_watchers(groups);
        }
    }

    pub(crate) fn run_watchers(&mut self, groups: &GroupsView) {
        for (watcher, since) in mem::take(&mut self.watchers) {
            self.watch(watcher, since, groups);
        }
    }

    /// Returns a problem if the last attempt to open the replica of the catalog has failed.
    pub(crate) fn problem(&self) -> Option<Problem> {
        Some(Problem::GroupFailed {
            group: CATALOG.0,
            error: self.error.clone()?,
            group_name: None,
        })
    }

    /// Returns the problem about unfinished restores, unless the copy is still catching up.
    pub(crate) fn restore_problem(&self) -> Option<Problem> {
        if !self.is_usable() {
            return None;
        }
        self.view.restore_problem()
    }

    /// Returns the size of the records in a snapshot of the catalog, in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        encode(&self.view.catalog.records).len()
    }

    /// Asserts that no proposer waits for a command that has ended, and that each group has at most
    /// one replica on a host. Also asserts that each voter is a listed replica, and that only a
    /// restored group has a reserved name.
    pub(crate) fn check_invariants(&self) {
        let are_sent = self.proposers.len() <= self.proposals.len();
        assert!(are_sent, "an author never decides again");
        for (id, record) in self.view.catalog.groups() {
            let hosts = BTreeSet::from_iter(hosts_of(&record.replicas));
            let are_apart = hosts.len() == record.replicas.len();
            assert!(are_apart, "group {id} has two replicas on one host");
            let mut needed = record.voters.iter().chain(record.target());
            let are_kept = needed.all(|it| record.replicas.contains(it));
            assert!(are_kept, "group {id} lets a voter be destroyed");
            let reserved = self.view.catalog.reserved.get(&record.description.name);
            let is_own = reserved.is_none_or(|it| Some(it.origin) == record.description.origin);
            assert!(is_own, "group {id} has taken a reserved name");
        }
    }
}

impl PlacedGroups for CatalogCopy {
    /// Returns whether a group needs the member `name`, because too few of the `remaining` members
    /// could take its replicas.
    fn needs(&self, name: &str, remaining: &BTreeSet<&String>) -> bool {
        self.view.needs(name, remaining)
    }

    /// Counts the replicas on all hosts with this member name. Each unfinished adoption may also
    /// have a voter on any host, so the result is at least their number.
    fn replicas_of(&self, name: &str, members: &Members) -> usize {
        let catalog = &self.view.catalog;
        let hosts = members
            .known
            .iter()
            .filter(|(_, member)| member.name == name);
        let stored: isize = hosts.map(|(&id, _)| catalog.loads.of(id).stored).sum();
        let moving = catalog.moving.iter();
        let adoptions = moving.filter(|id| catalog.records[id].is_adopting);
        planted!(PlacedUndrained => return adoptions.count());
        stored.unsigned_abs().max(adoptions.count())
    }

    /// Returns whether placement lets a change of the members complete: each added member has
    /// reported its profile to the catalog, and each removed one has no replicas left. Without
    /// placement, or with a stopped catalog, there is nothing to wait for.
    fn is_ready_for(&self, change: &NamesChange, members: &Members) -> bool {
        let Head {
            member_list,
            profiles,
            ..
        } = &self.view.catalog.head;
        let registered = || {
            member_list
                .names
                .iter()
                .filter(|&(host, _)| profiles.contains_key(host))
        };
        let is_known = |name| registered().any(|(_, known)| known == name);
        let is_drained = |name: &String| self.replicas_of(name, members) == 0;
        let is_ready = change.add.iter().all(is_known) && change.remove.iter().all(is_drained);
        !self.is_enabled() || self.is_lost || is_ready
    }
}
