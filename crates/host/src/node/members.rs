//! The calls that change the members, and the other requests that the engine itself sends to the first group.
//!
//! A call first changes the list of wanted members. The leaders of all groups then follow this list on their own. The call ends
//! when its own change is visible in every group, or when a later call has reversed it.

mod pending;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use almadia::LogIndex;
use bytes::Bytes;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver, Sender};

use super::Engine;
use super::tuning::ELECTION_TICKS;
use crate::api::error::{ReadError, WriteError};
use crate::api::problem::Obstacle;
use crate::api::status::State;
use crate::group::running::{Line, RunningGroup};
use crate::jobs::reply;
use crate::machine::Output;
use crate::membership::features::Features;
use crate::membership::identity::Member;
use crate::membership::key::FIRST_GROUP;
use crate::membership::members::NamesChange;
use crate::membership::placed::CATALOG;
use crate::membership::roles::{ClusterChange, RoleChange};
use crate::placement::PlacementError;
use crate::storage::log::GroupId;

/// A call on a removed host ends with an error if it has no news of a group for this number of ticks.
const BLIND_TICKS: u64 = 5 * ELECTION_TICKS;
/// The number of requests of the engine that wait for their results at the same time.
const MAX_SENT: usize = 1024;
/// The number of results of such requests that may stay in the state, and so in each transaction.
const FEW_RESULTS: usize = 8;

pub(super) type Caller = Sender<Result<(), WriteError>>;

/// A request of the engine to the first group.
pub(super) enum OwnRequest {
    /// Changes the wanted members. Without a caller, this host changes its own name.
    Change(NamesChange, Option<Caller>),
    /// An empty change, after which this host knows whether it has to refuse this one.
    Recheck(NamesChange, Caller),
    Create(GroupId),
    /// Repeats a creation. The replicas drop the results of a host only at its next request.
    DropResults(GroupId),
    Delete(GroupId, Caller),
    Role(RoleChange, Caller),
    Enable(Sender<Result<(), PlacementError>>),
    Cluster(ClusterChange),
}

/// A call whose change is in the list of wanted members.
struct Waiter {
    change: NamesChange,
    /// Whether the added member does not vote.
    is_learner: bool,
    caller: Caller,
    /// A read of each group. Before it is answered (`None`), this host may still see the members of an earlier time.
    reads: BTreeMap<GroupId, Option<Receiver<Result<(), ReadError>>>>,
    /// The last entry of the first group when it had completed the change. Groups that are created later have the new members.
    completed_at: Option<LogIndex>,
    /// The number of ticks for which this host has been removed, and has had no news of an incomplete group.
    blind_ticks: u64,
    obstacle: Option<Obstacle>,
}

#[derive(Default, PartialEq)]
enum Naming {
    #[default]
    Unchecked,
    Changing,
    Correct,
}

#[derive(Default)]
pub(super) struct Changes {
    unsent: VecDeque<OwnRequest>,
    /// The requests that wait for their results, by their numbers.
    sent: BTreeMap<u64, OwnRequest>,
    /// A group whose creation was sent together with many other requests.
    one_of_many: Option<GroupId>,
    waiters: Vec<Waiter>,
    /// The changes of [`Engine::request_once`] that have no result yet.
    unfinished: BTreeSet<ClusterChange>,
    naming: Naming,
}

/// Returns whether a group has completed a change, as far as this host knows.
fn is_complete(
    hosted: &RunningGroup,
    Waiter {
        change, is_learner, ..
    }: &Waiter,
) -> bool {
    let (group, members) = (&hosted.group, hosted.group.node().membership());
    if group.is_removed() {
        return change.remove.is_some() && group.name(group.node().id()) == change.remove;
    }
    let is_added = |name: &String| {
        let replicas = if *is_learner {
            members.learners()
        } else {
            members.incoming()
        };
        replicas
            .iter()
            .any(|&id| group.name(id).as_ref() == Some(name))
    };
    let is_gone = |name: &String| {
        members
            .members()
            .into_iter()
            .all(|id| group.name(id).is_some_and(|it| it != *name))
    };
    let is_final = !members.is_joint() && group.has_stored_members();
    is_final && change.add.iter().all(is_added) && change.remove.iter().all(is_gone)
}

impl Engine {
    pub(super) fn request(&mut self, request: OwnRequest) {
        self.changes.unsent.push_back(request);
    }

    pub(super) fn request_once(&mut self, change: ClusterChange) {
        if self.changes.unfinished.insert(change.clone()) {
            self.request(OwnRequest::Cluster(change));
        }
    }

    /// Passes the waiting requests to the first group. Ends them if this host no longer takes part in it.
    pub(super) fn send_own_requests(&mut self) {
        if self.changes.unsent.is_empty() && self.changes.sent.is_empty() {
            match self.changes.one_of_many.take() {
                Some(group) => self.request(OwnRequest::DropResults(group)),
                None => return,
            }
        }
        let Some(first) = self
            .groups
            .get_mut(&FIRST_GROUP)
            .filter(|it| !it.group.is_removed() && !it.is_paused())
        else {
            self.changes.unfinished.clear();
            self.changes.one_of_many = None;
            let sent = std::mem::take(&mut self.changes.sent).into_values();
            for request in std::mem::take(&mut self.changes.unsent)
                .into_iter()
                .chain(sent)
            {
                if let OwnRequest::Create(group) = request {
                    // A group may still need a removed host, to remove it too.
                    self.created(group, self.known_first_voters(group));
                }
            }
            return;
        };

        while self.changes.sent.len() < MAX_SENT {
            let Some(request) = self.changes.unsent.pop_front() else {
                return self.changes.unsent.shrink_to_fit();
            };
            let number = match &request {
                OwnRequest::Change(change, _) => first.group.change_names(change),
                OwnRequest::Recheck(..) => first.group.change_names(&NamesChange::default()),
                OwnRequest::Create(group) | OwnRequest::DropResults(group) => {
                    first.group.create_group(*group)
                }
                OwnRequest::Delete(group, _) => first.group.delete_group(*group),
                OwnRequest::Role(change, _) => first
                    .group
                    .change_cluster(&ClusterChange::Role(change.clone())),
                OwnRequest::Enable(_) => {
                    first.group.change_cluster(&ClusterChange::EnablePlacement)
                }
                OwnRequest::Cluster(change) => first.group.change_cluster(change),
            };
            let Some(number) = number else {
                return self.changes.unsent.push_front(request);
            };
            if let OwnRequest::Create(group) = request {
                if self.changes.sent.len() >= FEW_RESULTS {
                    self.changes.one_of_many = Some(group);
                }
            }
            self.changes.sent.insert(number, request);
            self.touched.insert(FIRST_GROUP);
        }
    }

    /// Takes the results of the engine's own requests from the results of the first group.
    pub(super) fn own_requests_finished(&mut self, results: Vec<(u64, Option<Bytes>)>) {
        for (number, result) in results {
            let is_refused = || result.as_ref().and_then(bool::from_bytes) == Some(false);
            match self.changes.sent.remove(&number) {
                // An earlier call may have requested the same change, which is possibly still in progress.
                Some(OwnRequest::Change(change, Some(caller)))
                    if is_refused()
                        && !self
                            .cluster
                            .roles()
                            .remaining(&self.cluster.members)
                            .includes(&change) =>
                {
                    reply(caller, Err(WriteError::NoSuchMember));
                }
                Some(OwnRequest::Change(mut change, Some(caller))) => {
                    change
                        .remove
                        .take_if(|name| Some(&*name) == change.add.as_ref());
                    let is_learner = change
                        .add
                        .as_ref()
                        .is_some_and(|it| self.cluster.roles().learners.contains(it));
                    self.await_change(change, is_learner, caller);
                }
                Some(OwnRequest::Role(change, caller)) if is_refused() => reply(
                    caller,
                    Err(if change.is_new {
                        WriteError::AlreadyMember
                    } else {
                        WriteError::NoSuchMember
                    }),
                ),
                Some(OwnRequest::Role(role, caller)) => {
                    let (add, remove) = (Some(role.name), None);
                    self.await_change(NamesChange { add, remove }, role.is_learner, caller);
                }
                Some(OwnRequest::Enable(caller)) => reply(
                    caller,
                    (!is_refused())
                        .then_some(())
                        .ok_or(PlacementError::IdsInUse),
                ),
                Some(OwnRequest::Cluster(change)) => drop(self.changes.unfinished.remove(&change)),
                Some(OwnRequest::Recheck(change, caller)) if self.replaces_by_member(&change) => {
                    reply(caller, Err(WriteError::AlreadyMember));
                }
                Some(OwnRequest::Recheck(change, caller)) if self.leaves_too_few(&change) => {
                    reply(caller, Err(WriteError::TooFewHosts))
                }
                Some(OwnRequest::Recheck(change, caller)) if !caller.is_closed() => {
                    self.request(OwnRequest::Change(change, Some(caller)));
                }
                Some(OwnRequest::Create(group)) => self.created(group, result),
                Some(OwnRequest::Delete(_, caller)) if is_refused() => {
                    reply(caller, Err(WriteError::NoSuchGroup))
                }
                Some(OwnRequest::Delete(group, caller)) => self.answer_when_removed(group, caller),
                Some(
                    OwnRequest::Change(_, None)
                    | OwnRequest::Recheck(..)
                    | OwnRequest::DropResults(_),
                )
                | None => {}
            }
        }
    }

    fn await_change(&mut self, change: NamesChange, is_learner: bool, caller: Caller) {
        self.changes.waiters.push(Waiter {
            change,
            is_learner,
            caller,
            reads: BTreeMap::new(),
            completed_at: None,
            blind_ticks: 0,
            obstacle: None,
        });
    }

    pub(super) fn change_role(&mut self, change: RoleChange, caller: Caller) {
        if change.name.is_empty() {
            reply(caller, Err(WriteError::NoSuchMember));
        } else if self.cluster.roles.is_some() || self.all_members_have(Features::PLACEMENT) {
            self.request(OwnRequest::Role(change, caller));
        } else if self.groups.contains_key(&FIRST_GROUP) {
            reply(caller, Err(WriteError::NeedsUpgrade));
        }
    }

    /// Returns whether a placed group wants more replicas than members would remain.
    fn leaves_too_few(&self, change: &NamesChange) -> bool {
        let mut remaining: BTreeSet<_> = self
            .cluster
            .members
            .wanted
            .iter()
            .filter(|it| self.cluster.stays(it))
            .collect();
        change.add.is_none()
            && change
                .remove
                .as_ref()
                .is_some_and(|it| remaining.remove(it) && self.placement.view.needs(it, &remaining))
    }

    pub(super) fn change_members(&mut self, change: NamesChange, caller: Caller) {
        if change.add.as_ref().is_some_and(String::is_empty) {
            return reply(caller, Err(WriteError::NoSuchMember));
        }
        // The list of this host can be outdated, for example while it applies its log after a start.
        self.request(
            match self.replaces_by_member(&change) || self.leaves_too_few(&change) {
                true => OwnRequest::Recheck(change, caller),
                false => OwnRequest::Change(change, Some(caller)),
            },
        );
    }

    fn replaces_by_member(&self, change: &NamesChange) -> bool {
        let both = change.add.as_ref().zip(change.remove.as_ref());
        both.is_some_and(|(new, old)| {
            new != old && self.cluster.stays(new) && self.cluster.stays(old)
        })
    }

    pub(super) fn tick_changes(&mut self) {
        let mut results = Vec::new();
        for mut waiter in std::mem::take(&mut self.changes.waiters) {
            match self.result_of(&mut waiter) {
                Some(result) => results.push((waiter.caller, result)),
                None if waiter.caller.is_closed() => {}
                None => self.changes.waiters.push(waiter),
            }
        }
        if !results.is_empty() {
            // The callers may look at the status next.
            self.groups.keys().for_each(|&id| self.publish(id));
            self.publish_hosts();
            self.publish_host();
        }
        results
            .into_iter()
            .for_each(|(caller, result)| reply(caller, result));
        if self.changes.naming != Naming::Correct {
            self.check_name();
        }
    }

    fn is_reversed(
        &self,
        Waiter {
            change, is_learner, ..
        }: &Waiter,
    ) -> bool {
        let has_role = |name: &String| {
            self.cluster.stays(name) && self.cluster.roles().learners.contains(name) == *is_learner
        };
        !change.add.iter().all(has_role) || change.remove.iter().any(|it| self.cluster.stays(it))
    }

    /// Returns whether placement is ready for a change that all groups on all hosts have completed.
    fn is_placed_for(&self, change: &NamesChange) -> bool {
        let head = &self.placement.view.catalog.head;
        let is_known = |name: &String| {
            head.roster
                .names
                .iter()
                .any(|it| it.1 == name && head.profiles.contains_key(it.0))
        };
        !self.placement.is_enabled
            || self.has_lost_catalog()
            || change.add.iter().all(is_known)
                && change.remove.iter().all(|it| self.replicas_of(it) == 0)
    }

    fn result_of(&mut self, waiter: &mut Waiter) -> Option<Result<(), WriteError>> {
        let (NamesChange { add, remove }, members) = (&waiter.change, &self.cluster.members);
        let first = self.groups.get(&FIRST_GROUP);
        if first
            .is_none_or(|it| it.is_paused() || it.group.is_removed() && !is_complete(it, waiter))
        {
            return Some(Err(WriteError::Stopped));
        }
        if self.is_reversed(waiter) {
            return Some(Err(WriteError::Cancelled));
        }
        // No group can have a replica whose name the cluster has never recorded.
        let concerns_groups = add.is_some()
            || members
                .known
                .values()
                .any(|it| Some(&it.name) == remove.as_ref());
        let others = self
            .published
            .groups
            .lock()
            .clone()
            .into_iter()
            .filter(|_| concerns_groups);
        let (mut closed, mut incomplete) = (Vec::new(), Vec::new());
        for id in [FIRST_GROUP].into_iter().chain(others.map(GroupId)) {
            let Some(hosted) = self.groups.get_mut(&id) else {
                waiter.reads.remove(&id);
                if !planted!(ClosedIgnored) {
                    closed.push(id.0);
                }
                continue;
            };
            hosted.catch_up(self.ticks);
            if !waiter.is_served_by(hosted) {
                self.timetable.line_up(id, hosted, Line::Host);
                incomplete.push(id.0);
            }
        }
        // A removed host does not learn that such a group was deleted, or that the other hosts have completed the change.
        let is_alone = |&id: &u64| {
            let node = self.groups[&GroupId(id)].group.node();
            node.leader().is_none() || node.membership().members() == [node.id()]
        };
        let is_blind = self.groups[&FIRST_GROUP].group.is_removed()
            && (!closed.is_empty() || incomplete.iter().any(is_alone));
        waiter.blind_ticks = if is_blind { waiter.blind_ticks + 1 } else { 0 };
        if waiter.blind_ticks > BLIND_TICKS {
            return Some(Err(WriteError::Stopped));
        }
        waiter.obstacle = match (closed.is_empty(), incomplete.is_empty()) {
            (true, true) if !self.is_placed_for(&waiter.change) => {
                Some(Obstacle::Groups(vec![CATALOG.0]))
            }
            (true, true) => return Some(Ok(())),
            (false, _) => Some(Obstacle::ClosedGroups(closed)),
            (true, false) => Some(Obstacle::Groups(incomplete)),
        };
        None
    }

    /// Compares the name in the settings with the name under which the cluster knows this replica.
    ///
    /// With two different names, the host could not replace a lost directory. The cluster takes over the new name if the host has
    /// had none, or if it is the only member. Otherwise the host stops.
    fn check_name(&mut self) {
        let Some(first) = self.groups.get_mut(&FIRST_GROUP) else {
            return;
        };
        let node = first.group.node();
        // Earlier entries may contain an earlier name.
        let is_current = node.leader().is_some()
            && node
                .term(first.applied)
                .is_ok_and(|it| it == Some(node.current_term()));
        let me = node.id();
        let Some(old) = first
            .group
            .name(me)
            .filter(|_| is_current && first.group.takes_part(me))
        else {
            return;
        };
        let address = self.transport.address(me).cloned().unwrap_or_default();
        let name = self.settings.name.clone().unwrap_or_else(|| {
            if old.is_empty() {
                address.clone()
            } else {
                old.clone()
            }
        });
        if name == old {
            self.changes.naming = Naming::Correct;
            return;
        }
        let is_taken = first.group.voters().any(|(voter, _)| voter == name);
        let has_begun = self.cluster.stays(&name) && !self.cluster.stays(&old);
        let is_alone = node.membership().members().len() == 1;
        if self.changes.naming == Naming::Changing {
            // Only a leader can record its name.
            first.group.transfer_leader(me);
        } else if !is_taken && (old.is_empty() || is_alone || has_begun) {
            self.changes.naming = Naming::Changing;
            first.group.rename(Member {
                name: name.clone(),
                address,
            });
            self.request(OwnRequest::Change(
                NamesChange {
                    add: Some(name),
                    remove: Some(old),
                },
                None,
            ));
        } else {
            self.fail_all(&State::Failed(format!(
                "the cluster knows this directory under the name \"{old}\", but the host was started as \"{name}\". Use the old \
                 name. To rename a member, start a host with an empty directory, and call `replace_member`"
            )));
        }
    }
}

impl Waiter {
    /// Returns whether a group has completed the change, and this host knows all that this depends on.
    fn is_served_by(&mut self, hosted: &mut RunningGroup) -> bool {
        // The others may still need the vote of this replica, until they too know that its removal is committed.
        let is_confirmed = hosted.group.is_member() || hosted.group.is_removed();
        let is_confirmed = is_confirmed || planted!(RemovalUnconfirmed);
        let is_complete = is_complete(hosted, self) && is_confirmed;
        if hosted.key().group != FIRST_GROUP {
            return (hosted.group.is_removed() || self.has_read(hosted)) && is_complete;
        }
        self.completed_at = is_complete.then(|| self.completed_at.unwrap_or(hosted.handed));
        self.completed_at
            .is_some_and(|index| hosted.applied >= index)
    }

    /// Returns whether a read of the group has ended since the change was requested. If there is no such read, begins one.
    fn has_read(&mut self, hosted: &mut RunningGroup) -> bool {
        let id = hosted.key().group;
        let result = self
            .reads
            .get_mut(&id)
            .map(|read| read.as_mut().map_or(Ok(Ok(())), Receiver::try_recv));
        match result {
            Some(Ok(Ok(()))) => return self.reads.insert(id, None).is_some(),
            Some(Err(TryRecvError::Empty)) => {}
            Some(Ok(Err(_)) | Err(TryRecvError::Closed)) | None => {
                let (reader, read) = oneshot::channel();
                hosted.read(true, reader);
                self.reads.insert(id, Some(read));
            }
        }
        false
    }
}
