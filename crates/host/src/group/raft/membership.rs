//! The members of a group on one host.
//!
//! Collects the information from which `membership` chooses the next change, and proposes this
//! change.
//!
//! The wanted members are the names of the hosts that the cluster should have. A placed group gets
//! its voters from the catalog instead.

use std::sync::Arc;

use almadia::{MemberChange, NodeId, Progress, RoleKind, Term};

use super::Group;
use crate::log::Files;
use crate::membership::{
    Goal, HostId, LeaderView, Liveness, Member, Members, NO_ROLES, ReplicaId, Roles, Step, Wanted,
    known_host, naming,
};
use crate::tuning::RECENT_TICKS;

/// The members that the group should have, and those that it has had.
#[derive(Debug)]
pub(super) struct Roster {
    /// The wanted members of the cluster, and the names of its replicas.
    pub(super) members: Arc<Members>,
    /// The replicas that have ever been members of this group, including removed ones.
    pub(super) past: Arc<Members>,
    /// The term of the entry or the snapshot from which the Raft node last got all its members.
    pub(super) members_term: Term,
    /// Whether the leader has reported that this replica was removed. Becomes false when the
    /// replica hears from a leader again.
    pub(super) is_removed: bool,
    /// A member can be replaced after it has sent nothing for this number of ticks.
    replace_after: u64,
    /// The name and the address that this replica has to record for itself.
    renamed: Option<Box<Member>>,
    roles: Option<Arc<Roles>>,
    /// Whether a step towards the wanted members can have become possible since the last tick.
    pub(super) has_news: bool,
    /// The last term in which such a step was a transfer of the leadership.
    transfer_term: Term,
    /// The number of the last `Ready` that has committed the reset of a recovery, until its commit
    /// index is durable.
    pub(super) unstored_reset: Option<u64>,
}

impl Roster {
    pub(super) fn new(members: Arc<Members>, members_term: Term, replace_after: u64) -> Self {
        Self {
            past: Arc::clone(&members),
            members,
            members_term,
            is_removed: false,
            replace_after,
            renamed: None,
            roles: None,
            has_news: false,
            transfer_term: Term(0),
            unstored_reset: None,
        }
    }
}

impl<F: Files> Group<F> {
    /// Replaces the wanted members of the cluster and the names of its replicas.
    pub(crate) fn set_members(&mut self, members: &Arc<Members>) {
        if !Arc::ptr_eq(&self.roster.members, members) {
            self.roster.members = Arc::clone(members);
            if !self.is_placed() {
                self.roster.has_news = true;
                self.wake();
            }
        }
    }

    /// Like `set_members`, and also stores which members are meant to stay learners.
    pub(crate) fn set_wanted(&mut self, wanted: &Wanted) {
        self.set_members(&wanted.members);
        self.roster.roles.clone_from(&wanted.roles);
    }

    fn roles(&self) -> &Roles {
        self.roster.roles.as_deref().unwrap_or(&NO_ROLES)
    }

    /// Returns whether a replica votes, or follows the group as a member that is not meant to vote.
    pub(crate) fn takes_part(&self, id: NodeId) -> bool {
        let members = self.node.membership();
        members.is_voter(id) || members.contains(id) && self.is_learner_member(id)
    }

    /// Returns whether the cluster has given the host of a replica the role of a permanent learner.
    fn is_learner_member(&self, id: NodeId) -> bool {
        let name = self.name(id);
        name.is_some_and(|it| self.roles().learners.contains(&it))
    }

    /// Returns whether a replica should not vote in this group.
    pub(super) fn is_to_learn(&self, id: NodeId) -> bool {
        !self.is_placed() && self.is_learner_member(id)
    }

    /// Records that the replica on a host is running and asks to be a member of the group.
    ///
    /// Returns true if the group has removed this replica for good. The caller must then report the
    /// removal to the replica, because the members no longer send it messages. Only the leader
    /// returns true.
    ///
    /// A removed replica may return if its name is still wanted, and no member that answers has
    /// this name. The result is then false, as for a new replica or a current member.
    pub(crate) fn candidate(&mut self, replica: HostId, member: Member) -> bool {
        let name = member.name.clone();
        self.peers.candidate(replica, member, self.now);
        self.roster.has_news = true;
        // The group drops a silent replacement, but takes it back while the lost voter does not
        // answer.
        let may_return = || self.has_place(&name, &|id| self.answers(id));
        planted!(ReplacementRemoved => return self.has_removed(replica, &name));
        self.has_removed(replica, &name) && !may_return()
    }

    /// Returns whether this leader's group has removed a replica, and does not want it back.
    pub(crate) fn has_removed(&self, host: HostId, name: &str) -> bool {
        let Some(id) = host.member_node() else {
            return false;
        };
        let is_member = self.node.membership().contains(id);
        let was_member = self.roster.past.known.contains_key(&host);
        let is_gone = was_member && !is_member;
        self.node.role() == RoleKind::Leader && is_gone && !self.has_place(name, &|_| true)
    }

    /// Returns whether this replica is or was a member of the group, as far as it knows.
    pub(crate) fn was_member(&self) -> bool {
        let me = HostId::of_member(self.node.id());
        self.is_member() || self.roster.past.known.contains_key(&me)
    }

    /// Returns whether there is a vacancy for a replica with this name: the cluster wants the name,
    /// and no voter or permanent learner has it. Replicas for which `counts` returns false are
    /// ignored, so that the caller can treat a silent member as absent.
    fn has_place(&self, name: &str, counts: &dyn Fn(NodeId) -> bool) -> bool {
        let has_name = |id| self.takes_part(id) && self.name(id).is_some_and(|it| it == name);
        let mut members = self.node.membership().members().into_iter();
        self.roster.members.wanted.contains(name) && !members.any(|id| has_name(id) && counts(id))
    }

    /// Returns whether this leader has just heard a member, or sleeps together with it.
    fn answers(&self, id: NodeId) -> bool {
        if id == self.node.id() {
            true
        } else if self.is_asleep() {
            self.sleeping_followers().contains(&id)
        } else {
            self.peers.is_there(id, self.now, RECENT_TICKS)
        }
    }

    /// Records that the group has removed this replica. Drops all unfinished writes and reads,
    /// because this replica no longer receives their results.
    pub(crate) fn removed(&mut self) {
        self.roster.is_removed = true;
        self.give_up();
    }

    /// Returns whether the leader has reported that this replica was removed.
    #[must_use]
    pub(crate) const fn is_removed(&self) -> bool {
        self.roster.is_removed
    }

    /// Returns whether this replica is a member of the group, as far as it knows.
    #[must_use]
    pub(crate) fn is_member(&self) -> bool {
        !self.roster.is_removed && self.node.membership().contains(self.node.id())
    }

    /// Returns whether this replica has to ask the group to make it a member.
    ///
    /// A replica asks if it is not a member. It also asks if it knows no leader, because the group
    /// has possibly removed it. A removed member learns about its removal only from the answer.
    #[must_use]
    pub(crate) fn asks_for_admission(&self) -> bool {
        !self.is_placed() && (!self.is_member() || self.node.leader().is_none())
    }

    /// Returns the name and the replica id of each voter.
    pub(crate) fn voters(&self) -> impl Iterator<Item = (String, u64)> {
        let voters = self.node.membership().voters().into_iter();
        voters.filter_map(|id| Some((self.name(id)?, id.get())))
    }

    /// Returns the name of the host to which a replica belongs, if the name is known.
    #[must_use]
    pub(crate) fn name(&self, of: NodeId) -> Option<String> {
        self.name_of(ReplicaId::of(of))
    }

    /// Returns the name of the host of a replica. `known_host` strips the incarnation from the id,
    /// unless the whole id is that of a known host.
    pub(crate) fn name_of(&self, replica: ReplicaId) -> Option<String> {
        let known = &self.roster.members.known;
        let host = known_host(replica, |it| known.contains_key(it));
        known.get(&host).map(|member| member.name.clone())
    }

    /// Returns whether the voters of the group are exactly the wanted members, so that no change is
    /// left to do.
    #[must_use]
    pub(crate) fn is_complete(&self) -> bool {
        if let Some(placed) = &self.placed {
            return self.is_in_place(placed);
        }
        let replicas = self.node.membership().to_conf_state();
        self.roster
            .members
            .is_complete_with(&replicas, &self.roles().learners)
    }

    /// Like `is_complete` for the usual cluster, which has no learners. It allocates nothing,
    /// because each tick of a leader asks.
    fn has_only_wanted_voters(&self) -> bool {
        let members = self.node.membership();
        self.roles().learners.is_empty()
            && members.learners().is_empty()
            && !members.is_joint()
            && self.roster.members.are_wanted(members.incoming())
    }

    /// Starts the next step that is needed to reach the wanted members: a membership change, or a
    /// transfer of leadership. The leader calls this at each tick, so it also advances the records
    /// about the peers.
    pub(super) fn change_members(&mut self) {
        self.peers
            .tick(self.node.membership(), self.node.commit_index(), self.now);
        self.roster.has_news = false;
        self.take_member_step(true);
    }

    /// Takes the next step of a move, or of a change of the members, without waiting for a tick.
    ///
    /// This is safe, because a step has the same conditions as at a tick. Only the first transfer
    /// of a term begins here, because writes must get their turn after one that has failed.
    pub(crate) fn hasten_member_change(&mut self, hosts: &Liveness) {
        let is_changing = self.is_moving() || self.roster.has_news && !self.is_placed();
        // A new name shows only when it is applied, so its step would be repeated.
        if is_changing && self.node.role() == RoleKind::Leader && self.roster.renamed.is_none() {
            self.peers.list(self.node.membership(), self.now);
            self.note_ineligible_hosts(hosts);
            self.take_member_step(self.roster.transfer_term != self.node.current_term());
        }
    }

    fn take_member_step(&mut self, may_transfer: bool) {
        // A new leader only waits to learn which members run, and knows that as soon as all have
        // answered. Without a move or a shutdown, the wait keeps leaders from changing too often.
        let is_urgent = || self.is_moving() || self.eligibility.is_leaving;
        if !self.peers.are_known() && is_urgent() && self.have_all_answered() {
            self.peers.end_wait(self.node.commit_index());
        }
        match self.next_member_step() {
            // If this is refused, the next tick tries it again.
            Some(Step::Change(change)) => drop(self.node.propose_conf_change("", change)),
            Some(Step::Transfer(to)) if may_transfer => {
                self.roster.transfer_term = self.node.current_term();
                let reason = match self.is_placed() {
                    true => "the placement wants the peer to lead",
                    false => "it is going to lose its vote",
                };
                self.hand_over(to, reason);
            }
            Some(Step::Transfer(_)) | None => {}
        }
    }

    fn is_moving(&self) -> bool {
        (self.placed.as_deref()).is_some_and(|it| !self.is_in_place(it))
    }

    /// Returns whether all members have acknowledged the whole log of this leader.
    fn have_all_answered(&self) -> bool {
        let last = self.node.last_log().index;
        let has_all = |id| {
            self.node
                .progress(id)
                .is_some_and(|it| it.match_index() >= last)
        };
        let mut members = self.node.membership().members().into_iter();
        self.node.commit_index() >= last && members.all(|id| id == self.node.id() || has_all(id))
    }

    /// Returns `None` until the last change has ended, and this leader knows which members run.
    fn next_member_step(&mut self) -> Option<Step> {
        if self.node.has_pending_conf_change() || !self.peers.are_known() {
            return None;
        }
        let candidates = self.peers.candidates(self.now);
        let me = self.node.id();
        let renamed = self.roster.renamed.as_deref();
        match renamed.filter(|it| self.name(me).as_ref() != Some(&it.name)) {
            Some(new) if self.roster.members.wanted.contains(&new.name) => {
                // This leader is a voter already. The change only carries its new name and address.
                naming(MemberChange::AddVoter, me, new)
            }
            Some(_) => None,
            None if self.is_placed() => self.next_placed_step(),
            None if candidates.is_empty() && self.has_only_wanted_voters() => None,
            None => {
                let is_silent = |id| {
                    id != me
                        && self
                            .peers
                            .is_silent(id, self.now, self.roster.replace_after)
                };
                let has_just_answered =
                    |id| id == me || self.peers.is_there(id, self.now, RECENT_TICKS);
                let members = self.node.membership();
                let goal = self.roster.members.goal(
                    &self.roles().learners,
                    members,
                    &candidates,
                    &is_silent,
                    &has_just_answered,
                );
                goal.and_then(|it| self.step_towards(&it, 0))
            }
        }
    }

    /// Returns the next membership change or leadership transfer towards `goal`, or `None` if there
    /// is nothing to do now. A replica counts as caught up only if it has also stored the entries
    /// up to the index `needed`. Pass 0 for no such condition.
    pub(super) fn step_towards(&self, goal: &Goal, needed: u64) -> Option<Step> {
        let leader = self.node.id();
        let has_log = |id| {
            let stored = self.node.progress(id).map(Progress::match_index);
            stored.is_some_and(|it| it.0 >= needed && self.peers.has_caught_up(it))
        };
        // The planner can replace a replica that answers but does not work. An operator has asked
        // for exactly these members.
        let is_eligible = |id| goal.is_requested || self.can_lead(id) && has_log(id);
        let mover = LeaderView {
            leader,
            members: self.node.membership(),
            works: &|id| {
                id == leader || self.peers.is_there(id, self.now, RECENT_TICKS) && is_eligible(id)
            },
            has_log: &has_log,
            can_lead: &|id| self.can_lead(id),
        };
        mover.next_step(goal)
    }

    /// Makes this replica record a new name for itself as soon as it leads, and as soon as the name
    /// is wanted. Until then, it proposes no other membership change.
    pub(crate) fn rename(&mut self, member: Member) {
        self.roster.renamed = Some(Box::new(member));
    }
}
