//! The calls that change the members, and the other commands that the engine itself sends to the
//! first group.
//!
//! A call first changes the list of wanted members. The leaders of all groups then follow this list
//! on their own. The call ends when its own change is visible in every group, or when a later call
//! has reversed it: see `completion`. Until then, `pending` says what it waits for. `naming` checks
//! the name of this host.

mod completion;
mod naming;
mod pending;

use std::collections::BTreeSet;
use std::mem;

use self::completion::MemberCall;
use self::naming::Naming;
use crate::error::WriteError;
use crate::group::{
    Groups, GroupsView, LifeCycle, OwnCommand, Proposals, RunningGroup, WriteNumber, WriteResult,
};
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{Output, Waiter};
use crate::membership::{ClusterChange, FIRST_GROUP, Members, NamesChange, RoleChange, Wanted};
use crate::situations::situation;
use crate::tuning::{FEW_RESULTS, MAX_OWN_REQUESTS};

/// What a change of the members has to know about placed groups.
pub(crate) trait PlacedGroups {
    /// Returns whether a group on the member `name` would lack hosts among the `remaining` members.
    fn needs(&self, name: &str, remaining: &BTreeSet<&String>) -> bool;

    /// Returns the number of groups that may need the member with this name, in any of its
    /// directories.
    fn replicas_of(&self, name: &str, members: &Members) -> usize;

    /// Returns whether placed groups no longer delay a membership change: the catalog knows the
    /// added host, and the removed one has no replicas. Also true without a usable catalog. Called
    /// after the groups on all hosts have completed the change.
    fn is_ready_for(&self, change: &NamesChange, members: &Members) -> bool;
}

/// A request of the engine to the first group.
pub(crate) enum OwnRequest {
    /// Changes the wanted members. Without a caller, this host changes its own name.
    Change(NamesChange, Option<Waiter>),
    /// An empty change, after which this host knows whether it has to refuse this one.
    Recheck(NamesChange, Waiter),
    /// Takes back a removal that is impossible together with an earlier one.
    Withdraw(RoleChange, Waiter),
    Create(GroupId),
    /// Repeats a creation. The replicas drop the results of a host only at its next request.
    DropResults(GroupId),
    Delete(GroupId, Waiter),
    Role(RoleChange, Waiter),
    KeepVoters(Option<usize>, Waiter),
    /// The function receives whether placement is enabled.
    Enable(Box<dyn FnOnce(bool) + Send>),
    Cluster(ClusterChange),
}

impl OwnRequest {
    /// Proposes this request as a command of the first group. Returns the number of the write, by
    /// which its result is recognized.
    fn send_to(&self, first: &mut RunningGroup) -> Option<WriteNumber> {
        match self {
            Self::Change(change, _) => first.propose(OwnCommand::Names(change)),
            Self::Recheck(..) => first.propose(OwnCommand::Names(&NamesChange::default())),
            Self::Create(group) | Self::DropResults(group) => {
                first.propose(OwnCommand::Create(*group))
            }
            Self::Delete(group, _) => first.propose(OwnCommand::Delete(*group)),
            Self::Role(change, _) | Self::Withdraw(change, _) => {
                first.propose(OwnCommand::Cluster(&ClusterChange::Role(change.clone())))
            }
            Self::KeepVoters(count, _) => {
                first.propose(OwnCommand::Cluster(&ClusterChange::KeepVoters(*count)))
            }
            Self::Enable(_) => first.propose(OwnCommand::Cluster(&ClusterChange::EnablePlacement)),
            Self::Cluster(change) => first.propose(OwnCommand::Cluster(change)),
        }
    }
}

pub(crate) struct MemberChanges {
    requests: Proposals<OwnRequest>,
    /// A group whose creation was requested together with many other requests.
    one_of_many: Option<GroupId>,
    /// The changes of [`Self::request_once`] that have no result yet.
    unfinished: BTreeSet<ClusterChange>,
    calls: Vec<MemberCall>,
    naming: Naming,
}

/// Returns why a change is impossible with these members.
fn refusal(change: &NamesChange, wanted: &Wanted, placed: &dyn PlacedGroups) -> Option<WriteError> {
    let old = change.remove.as_ref().filter(|it| wanted.stays(it))?;
    match &change.add {
        Some(new) => (new != old && wanted.stays(new)).then_some(WriteError::AlreadyMember),
        None => {
            let remaining = wanted.staying().filter(|it| *it != old).collect();
            placed
                .needs(old, &remaining)
                .then_some(WriteError::TooFewHosts)
        }
    }
}

/// Returns the error for a change that the first group has refused. This is `Cancelled` if the
/// change would be possible now, because a later entry has brought the member back. Otherwise it is
/// `NoSuchMember`.
fn error_of_refused(change: NamesChange, wanted: &Wanted) -> WriteError {
    // If the change succeeds on copies of the current lists, a later entry has brought the member
    // back.
    let mut roles = wanted.roles().clone();
    let mut members = roles.remaining(&wanted.members);
    let is_possible = roles.change_names(&mut members, change, 0);
    situation("a refused change has become possible", is_possible);
    if is_possible {
        WriteError::Cancelled
    } else {
        WriteError::NoSuchMember
    }
}

/// Returns the change that cancels the removal in `change`, if this removal and the earlier ones
/// together leave too few hosts for a placed group. Otherwise returns `None`. [`refusal`] cannot
/// prevent this case, because concurrent calls all pass it before any of their removals is applied.
fn withdrawal(
    change: &NamesChange,
    wanted: &Wanted,
    placed: &dyn PlacedGroups,
) -> Option<RoleChange> {
    let (None, Some(name)) = (&change.add, &change.remove) else {
        return None;
    };
    let roles = wanted.roles();
    // `draining` has the log index of each removal that still waits for placed replicas to move.
    // Later removals do not count here.
    let own = roles.draining.get(name)?;
    let remains = |it: &&String| roles.draining.get(*it).is_none_or(|it| it > own);
    let remaining = wanted.members.wanted.iter().filter(remains).collect();
    placed
        .needs(name, &remaining)
        .then(|| roles.readmission(name))
}

impl MemberChanges {
    pub(crate) const fn new() -> Self {
        Self {
            requests: Proposals::new(),
            one_of_many: None,
            unfinished: BTreeSet::new(),
            calls: Vec::new(),
            naming: Naming::Unchecked,
        }
    }

    /// Queues a command for the first group. Remembers a creation among many requests, so that
    /// `send` later makes the replicas drop their results.
    pub(crate) fn request(&mut self, request: OwnRequest) {
        if let (OwnRequest::Create(group), FEW_RESULTS..) = (&request, self.requests.len()) {
            self.one_of_many = Some(*group);
        }
        self.requests.add(request);
    }

    /// Queues a change for the first group, unless the same change still waits for its result.
    pub(crate) fn request_once(&mut self, change: ClusterChange) {
        if self.unfinished.insert(change.clone()) {
            self.request(OwnRequest::Cluster(change));
        }
    }

    /// Lets the first group record that all members know fenced writes. A host with 0.1.4 needs
    /// this record if it joins while a member is lost.
    pub(crate) fn enable_fenced_writes(&mut self, groups: &GroupsView) {
        if !groups.wanted().roles().has_fenced_writes {
            self.request_once(ClusterChange::EnableFencedWrites);
        }
    }

    /// Begins a call that adds, removes or replaces a member. A change that seems impossible is
    /// checked again with a current list before it is refused.
    pub(crate) fn change_names(
        &mut self,
        change: NamesChange,
        caller: Waiter,
        wanted: &Wanted,
        placed: &dyn PlacedGroups,
    ) {
        if change.add.as_ref().is_some_and(String::is_empty) {
            return reply(caller, Err(WriteError::NoSuchMember));
        }
        // The list of this host can be outdated, for example while it applies its log after a
        // start.
        self.request(match refusal(&change, wanted, placed) {
            Some(_) => OwnRequest::Recheck(change, caller),
            None => OwnRequest::Change(change, Some(caller)),
        });
    }

    /// Begins a call that makes a member a voter or a learner.
    pub(crate) fn change_role(&mut self, change: RoleChange, caller: Waiter) {
        if change.name.is_empty() {
            reply(caller, Err(WriteError::NoSuchMember));
        } else {
            self.request(OwnRequest::Role(change, caller));
        }
    }

    /// Begins a call that sets the number of voters that the cluster maintains automatically.
    /// `None` turns this off.
    pub(crate) fn keep_voters(&mut self, count: Option<usize>, caller: Waiter) {
        if count == Some(0) {
            reply(caller, Err(WriteError::NoSuchMember));
        } else {
            self.request(OwnRequest::KeepVoters(count, caller));
        }
    }

    /// Passes the waiting requests to the first group. Ends them if this host no longer takes part
    /// in it.
    pub(crate) fn send(&mut self, groups: &mut Groups, life_cycle: &mut LifeCycle) {
        if self.requests.len() == 0 {
            match self.one_of_many.take() {
                Some(group) => self.request(OwnRequest::DropResults(group)),
                None => return,
            }
        }
        let first = groups.get(FIRST_GROUP);
        if first.is_some_and(|it| !it.is_removed() && !it.is_paused()) {
            let send = |it: &OwnRequest| it.send_to(groups.touch(FIRST_GROUP)?);
            return self.requests.send(MAX_OWN_REQUESTS, send);
        }
        // Only a first group that has applied all it has knows that this host has not destroyed its
        // replica of a group.
        let removed = first.filter(|it| !it.is_paused());
        if removed.is_some_and(|it| it.applied < it.committed() && !it.is_machine_stuck()) {
            return;
        }
        let is_current = removed.is_some_and(|it| !it.is_machine_stuck());
        planted!(DeletedReopens => let is_current = true);
        self.unfinished.clear();
        self.one_of_many = None;
        for request in self.requests.give_up() {
            if let OwnRequest::Create(id) = request {
                // A group may still need a removed host, to remove it too. Without its initial
                // voters, its opening fails with `Stopped`.
                let voters = if is_current {
                    life_cycle.known_first_voters(id)
                } else {
                    None
                };
                life_cycle.created(id, voters, groups);
            }
        }
    }

    /// Takes the results of the engine's own requests from the results of the first group.
    pub(crate) fn finished(
        &mut self,
        results: Vec<WriteResult>,
        groups: &GroupsView,
        life_cycle: &mut LifeCycle,
        placed: &dyn PlacedGroups,
    ) {
        let wanted = groups.wanted();
        let roles = wanted.roles();
        for WriteResult { number, result } in results {
            let Some(request) = self.requests.finish(number) else {
                continue;
            };
            // The first group answers `false` to a command that it has applied without effect,
            // because the change was impossible.
            let is_refused = result.as_ref().and_then(bool::from_bytes) == Some(false);
            match request {
                // An earlier call may have requested the same change, which is possibly still in
                // progress.
                OwnRequest::Change(change, Some(caller))
                    if is_refused && !roles.remaining(&wanted.members).includes(&change) =>
                {
                    reply(caller, Err(error_of_refused(change, wanted)));
                }
                OwnRequest::Withdraw(_, caller) => reply(caller, Err(WriteError::TooFewHosts)),
                OwnRequest::Change(mut change, Some(caller)) => {
                    if let (Some(back), false) = (withdrawal(&change, wanted, placed), is_refused) {
                        self.request(OwnRequest::Withdraw(back, caller));
                        continue;
                    }
                    // A member that replaces itself never leaves, so the call must not wait for
                    // that.
                    if change.remove == change.add {
                        change.remove = None;
                    }
                    let is_learner = change.add.iter().any(|it| roles.learners.contains(it));
                    self.calls.push(MemberCall::new(change, is_learner, caller));
                }
                OwnRequest::Role(role, caller) if is_refused && role.is_new => {
                    reply(caller, Err(WriteError::AlreadyMember))
                }
                OwnRequest::Role(_, caller) if is_refused => {
                    reply(caller, Err(WriteError::NoSuchMember))
                }
                OwnRequest::Role(role, caller) => {
                    let (add, remove) = (Some(role.name), None);
                    let call =
                        MemberCall::new(NamesChange { add, remove }, role.is_learner, caller);
                    self.calls.push(call);
                }
                OwnRequest::KeepVoters(_, caller) => reply(caller, Ok(())),
                OwnRequest::Enable(answer) => answer(!is_refused),
                OwnRequest::Cluster(change) => drop(self.unfinished.remove(&change)),
                OwnRequest::Recheck(change, caller) => match refusal(&change, wanted, placed) {
                    Some(error) => reply(caller, Err(error)),
                    None if caller.is_closed() => {}
                    None => self.request(OwnRequest::Change(change, Some(caller))),
                },
                // The result contains the initial voters, with which the group can now be opened.
                OwnRequest::Create(id) => life_cycle.created(id, result, groups),
                OwnRequest::Delete(_, caller) if is_refused => {
                    reply(caller, Err(WriteError::NoSuchGroup))
                }
                OwnRequest::Delete(id, caller) => life_cycle.answer_when_removed(id, caller),
                OwnRequest::Change(_, None) | OwnRequest::DropResults(_) => {}
            }
        }
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Returns the calls that have ended, with their results. Only a review that `is_tick` counts
    /// for their timeouts.
    pub(crate) fn review(
        &mut self,
        groups: &mut Groups,
        life_cycle: &LifeCycle,
        placed: &dyn PlacedGroups,
        is_tick: bool,
    ) -> Vec<(Waiter, Result<(), WriteError>)> {
        let mut results = Vec::new();
        for mut call in mem::take(&mut self.calls) {
            match call.result(groups, life_cycle, placed, is_tick.into()) {
                Some(result) => results.push((call.caller, result)),
                None if call.caller.is_closed() => {}
                None if !is_tick => self.calls.push(call),
                None => match call.withdrawal(groups, placed) {
                    Some(back) => self.request(OwnRequest::Withdraw(back, call.caller)),
                    None => self.calls.push(call),
                },
            }
        }
        results
    }

    /// Asserts that no request is taken for unfinished after its end, and that the wanted members
    /// include a voter.
    pub(crate) fn check_invariants(&self, wanted: &Wanted) {
        let are_sent = self.unfinished.len() <= self.requests.len();
        assert!(are_sent, "a request is never repeated");
        let (names, learners) = (&wanted.members.wanted, &wanted.roles().learners);
        assert!(learners.is_subset(names), "a learner is no member");
        assert!(names.is_empty() || names != learners, "no member votes");
    }
}
