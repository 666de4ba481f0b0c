//! A replica of a placed group: how its leader carries out the decisions of the catalog.
//!
//! The copy of the catalog on a host can be old. So the leader first appends a target to the log of
//! the group, and changes the members only for the newest target in that log. Once the members
//! equal this target, they stay so until the next one.
//!
//! A directive is a command that the leader appends by itself, to assign a target or to begin or
//! abort a split.

use std::sync::Arc;

use almadia::{LogId, NodeId, RoleKind};
use bytes::Bytes;

use super::Group;
use crate::clock::Tick;
use crate::log::{Files, GroupId, NO_GROUP};
use crate::machine::LogCommand;
use crate::membership::{
    Directed, Directive, Goal, HostId, Liveness, ReplicaId, Split, Step, Target,
};
use crate::tuning::TRANSFER_TICKS;

#[derive(Debug, Default)]
pub(super) struct PlacedState {
    directed: Arc<Directed>,
    /// The target of the current move and the wanted leader, as this host has them from the
    /// catalog.
    target: Option<Box<Target>>,
    leader: ReplicaId,
    /// Whether the wanted leader reaches fewer replicas than this one, has a clearly slower disk,
    /// or its host has to catch up first or is on probation.
    leader_waits: bool,
    last_directive: LogId,
    next_transfer: Tick,
    /// The command that completes a split. It waits for the timestamp of a service.
    split_completion: Option<Box<Bytes>>,
    /// Whether a job evaluates transactions, and the transfer that waits for it, with its reason.
    is_evaluating: bool,
    delayed_transfer: Option<Box<(NodeId, &'static str)>>,
}

impl PlacedState {
    /// Returns the target from the catalog, if the log of the group does not contain it yet.
    fn unassigned(&self) -> Option<&Target> {
        let target = self.target.as_deref();
        target.filter(|it| self.directed.is_older_than(it))
    }
}

impl<F: Files> Group<F> {
    pub(crate) const fn is_placed(&self) -> bool {
        self.placed.is_some()
    }

    /// Stores the replicas and the leader that the catalog wants for this group. Returns whether
    /// they have changed.
    pub(crate) fn set_goal(&mut self, target: Option<&Target>, leader: ReplicaId) -> bool {
        let placed = self.placed.get_or_insert_default();
        let is_new = (placed.target.as_deref(), placed.leader) != (target, leader);
        if is_new {
            placed.target = target.cloned().map(Box::new);
            placed.leader = leader;
        }
        is_new
    }

    /// Stores the newest target and the last split that the state machine has applied. Returns
    /// whether the split has changed or reached another stage. In this case, the unfinished writes
    /// are sent again.
    pub(crate) fn set_directed(&mut self, directed: Arc<Directed>) -> bool {
        let has_changed = self.split() != directed.split;
        self.placed.get_or_insert_default().directed = directed;
        if has_changed {
            self.node.storage_mut().last_split = self.node.commit_index();
            // A frozen group skips writes.
            self.send_again();
            // The skipped write may have carried the initial state of a service, so the next one
            // carries it again.
            self.writing.timestamping.begin_again();
        }
        has_changed
    }

    /// Records whether a job evaluates transactions. Its end begins the transfer that has waited.
    pub(crate) fn set_evaluating(&mut self, is_evaluating: bool) {
        let placed = self.placed.get_or_insert_default();
        placed.is_evaluating = is_evaluating;
        if let Some((to, reason)) = placed.delayed_transfer.take().map(|it| *it) {
            if self.node.role() == RoleKind::Leader {
                self.try_hand_over(to, reason);
            }
        }
    }

    /// Lets a transfer wait for the running evaluation, unless this leader cannot work. Returns
    /// whether it waits.
    ///
    /// The evaluation may never return, and the successor would begin it again. This leader logs
    /// its failure first, and hands over when its state machine counts as hanging.
    pub(super) fn delays_transfer(&mut self, to: NodeId, reason: &'static str) -> bool {
        let may_wait = self.node.role() == RoleKind::Leader && !self.has_to_yield();
        let placed = self.placed.as_deref_mut();
        let Some(placed) = placed.filter(|it| it.is_evaluating) else {
            return false;
        };
        placed.delayed_transfer = may_wait.then(|| Box::new((to, reason)));
        may_wait
    }

    /// Returns the last split in which this group has taken part, as the parent or as the child.
    pub(crate) fn split(&self) -> Option<Split> {
        self.placed.as_ref()?.directed.split
    }

    /// Returns the unfinished split for which this group accepts no writes.
    pub(crate) fn frozen(&self) -> Option<Split> {
        self.placed.as_ref()?.directed.frozen()
    }

    /// Returns the highest id that a child can have whose data this replica has dropped, or 0.
    pub(crate) fn last_child(&self) -> GroupId {
        self.split().map_or(NO_GROUP, Split::last_child)
    }

    /// Returns the host of a replica of this group. In a group on all hosts, both have the same id,
    /// which can use all 64 bits.
    pub(crate) fn host_of(&self, replica: NodeId) -> HostId {
        if self.is_placed() {
            HostId::of_node(replica)
        } else {
            HostId::of_member(replica)
        }
    }

    /// Returns the id of the replica that this group has on a host. If a placed group has several
    /// there, this is the leader or else the lowest id. If it has none, this is the id of the host
    /// itself.
    pub(crate) fn replica_on(&self, host: HostId) -> NodeId {
        let member = host.member_node().expect("no host has the id 0");
        if !self.is_placed() {
            return member;
        }
        let members = self.node.membership();
        let is_there = |it: &NodeId| HostId::of_node(*it) == host;
        let all = [members.incoming(), members.outgoing(), members.learners()];
        let first = || all.into_iter().flatten().copied().filter(is_there).min();
        self.node
            .leader()
            .filter(is_there)
            .or_else(first)
            .unwrap_or(member)
    }

    /// Returns whether the members are exactly the voters of a target, without learners or a joint
    /// configuration.
    fn has_only(&self, target: &Target) -> bool {
        let members = self.node.membership();
        let voters = members.incoming();
        !members.is_joint()
            && members.learners().is_empty()
            && voters.len() == target.voters.len()
            && voters
                .iter()
                .all(|&it| target.voters.contains(&ReplicaId::of(it)))
    }

    /// Returns whether this replica would know even after a crash that the group has reached a
    /// target.
    pub(crate) fn has_reached(&self, target: &Target) -> bool {
        let has_its_voters = self.has_only(target);
        planted!(PlacedEarlyConfirm => let has_its_voters = true);
        let placed = self.placed.as_ref();
        placed.is_some_and(|placed| !placed.directed.is_older_than(target))
            && has_its_voters
            // The members may come from a recovery or from a snapshot that is not durable yet.
            && self.roster.unstored_reset.is_none()
            && !self.pipeline.has_snapshot()
    }

    /// Returns whether no move is pending: the log contains the target from the catalog, and the
    /// members equal the target in the log.
    pub(super) fn is_in_place(&self, placed: &PlacedState) -> bool {
        placed.unassigned().is_none() && self.unreached(placed).is_none()
    }

    /// Returns the target in the log of the group and its index, if the members still differ from
    /// it.
    fn unreached<'a>(&self, placed: &'a PlacedState) -> Option<&'a (Target, u64)> {
        let target = placed.directed.target.as_ref();
        target.filter(|(target, _)| !self.has_only(target))
    }

    /// Returns whether this replica may act on the placement: it leads, and has applied an entry of
    /// its term and its last directive.
    fn may_direct(&self) -> bool {
        let term = self.node.current_term();
        let index = self.applied;
        let is_applied = |it: &PlacedState| it.last_directive <= LogId { term, index };
        self.node.role() == RoleKind::Leader
            && self.node.term(index).is_ok_and(|it| it == Some(term))
            && self.placed.as_deref().is_some_and(is_applied)
    }

    /// Appends a directive if this is possible now. Repeat the call until the state shows its
    /// effect.
    pub(crate) fn direct(&mut self, directive: &Directive) {
        self.wake();
        self.append_directive(&LogCommand::directive(directive));
    }

    /// Like [`direct`](Self::direct), for the command with which a frozen group completes its
    /// split. The command is only stored here. The leader appends it with its next writes, because
    /// a service has to give it a timestamp first.
    pub(crate) fn complete_split(&mut self, child: GroupId, command: &[u8]) {
        self.wake();
        self.placed.get_or_insert_default().split_completion =
            Some(Box::new(LogCommand::complete_split(child, command)));
    }

    /// Returns whether the command that completes a split waits to be appended.
    pub(super) fn has_split_completion(&self) -> bool {
        self.placed
            .as_ref()
            .is_some_and(|it| it.split_completion.is_some())
    }

    /// Tries once to append the pending command that completes a split and unfreezes the group.
    pub(super) fn append_split_completion(&mut self) {
        if let Some(command) = self
            .placed
            .as_mut()
            .and_then(|it| it.split_completion.take())
        {
            self.append_directive(&command);
        }
    }

    /// Appends a command that concerns the placement, unless this replica does not lead or has not
    /// applied the previous one.
    fn append_directive(&mut self, command: &Bytes) {
        if self.may_direct() && self.writing.timestamping.append(&mut self.node, command) {
            self.placed.get_or_insert_default().last_directive = self.node.last_log();
            self.broadcast_commits();
        }
    }

    /// Returns whether a replica is in the newest target in the log of the group, if there is one.
    pub(super) fn is_in_target(&self, id: NodeId) -> bool {
        let target = self
            .placed
            .as_ref()
            .and_then(|it| it.directed.target.as_ref());
        target.is_none_or(|(target, _)| target.voters.contains(&ReplicaId::of(id)))
    }

    /// Decides whether to postpone the transfer to the leader that the catalog wants. It waits
    /// while that host catches up, is on probation, has a clearly slower disk, or reaches fewer
    /// replicas than this one.
    pub(super) fn postpone_worse_leader(&mut self, hosts: &Liveness) {
        let wanted = self.placed.as_ref().and_then(|it| it.leader.node());
        let waits = wanted.is_some_and(|it| {
            hosts.is_held_back(it)
                || hosts.is_slower(it)
                || self.unreachable_count(it, hosts) > self.unreachable_count(self.node.id(), hosts)
        });
        self.placed
            .iter_mut()
            .for_each(|it| it.leader_waits = waits);
    }

    /// Returns the other voter that the catalog wants as the leader, unless the transfer is
    /// postponed.
    fn wanted_leader(&self) -> Option<NodeId> {
        let wanted = self
            .placed
            .as_ref()
            .filter(|it| !it.leader_waits)?
            .leader
            .node()?;
        (wanted != self.node.id() && self.node.membership().is_voter(wanted)).then_some(wanted)
    }

    /// Returns whether this leader must stay awake, to pass its leadership to one of these
    /// replicas.
    pub(super) fn awaits_successor(&self, replicas: &[NodeId], hosts: &Liveness) -> bool {
        self.wanted_leader().is_some_and(|it| {
            replicas.contains(&it)
                && hosts
                    .unable_to_lead()
                    .all(|host| host != HostId::of_node(it))
        })
    }

    /// Returns the next step to the target, or else to the wanted leader. If the log lacks the
    /// target from the catalog, this appends it and returns no step. Transfers to the wanted leader
    /// are at least `TRANSFER_TICKS` apart.
    pub(super) fn next_placed_step(&mut self) -> Option<Step> {
        if !self.may_direct() {
            return None;
        }
        let placed = self.placed.as_deref()?;
        if let Some(target) = placed.unassigned() {
            self.direct(&Directive::Assign(target.clone()));
            return None;
        }
        if let Some((target, index)) = self.unreached(placed) {
            let voters = target.voters.iter().copied();
            let goal = Goal {
                voters: voters.filter_map(ReplicaId::node).collect(),
                leader: placed.leader,
                ..Goal::default()
            };
            return self.step_towards(&goal, *index);
        }
        let is_due = self.now >= placed.next_transfer;
        let successor = self.wanted_leader()?;
        if self.is_idle() && !self.peers.is_silent(successor, self.now, TRANSFER_TICKS) {
            // An idle leader receives too few messages to know which replicas run.
            self.wake();
        }
        if !is_due
            || self.peers.has_apply_lag(successor, self.now)
            || !self.can_pass_leadership(successor)
        {
            return None;
        }
        self.placed.as_mut()?.next_transfer = self.now + TRANSFER_TICKS;
        Some(Step::Transfer(successor))
    }
}
