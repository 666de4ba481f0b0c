//! Machines that lose their disk, and the new machines that replace them.
//!
//! Owns the safe procedure: a machine that has lost its disk never starts again under its old id.
//! It is removed from the membership, and a new machine with a new id and an empty disk is added.
//! Must not choose when a disk is lost, because the run does that.

use almadia::{ConfState, HardState, MemberChange, MembershipChange, NodeId, RoleKind, Transition};

use super::partition::has_quorum;
use super::{Cluster, RECOVERY_TICKS};
use crate::disk::Disk;
use crate::embedder::{Embedder, Store};
use crate::trace::What;
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    /// Stops this machine forever and deletes its disk. Before that, checks that the other machines
    /// can form a quorum in every configuration that may still be in use. If they cannot, this
    /// method has no effect.
    pub(super) fn lose_disk_at(&mut self, at: usize) {
        if self.hosts[at].is_lost || !self.can_lose(at) {
            return;
        }
        self.crash_at(at, 0, false);
        self.hosts[at].is_lost = true;
        let text = "its disk is lost, and it never starts again".into();
        self.tell(at, || What::Note { text });
    }

    /// Restarts a machine without data, so that it builds its membership from the log.
    pub(super) fn forget_members_at(&mut self, at: usize) {
        let host = &self.hosts[at];
        if host.disk.durable.hard_state() != HardState::default() || !host.disk.pending.is_empty() {
            return;
        }
        self.crash_at(at, 0, false);
        let host = &mut self.hosts[at];
        (host.disk, host.replays_members) = (Disk::new(&ConfState::default()), true);
        self.start(at);
    }

    /// Starts a new machine with this id, an empty disk and the settings of the machine `like`.
    pub(super) fn join(&mut self, node: u64, like: u64) {
        let Some(like) = self.find(like) else { return };
        while (self.hosts.len() as u64) < node {
            let Some(id) = NodeId::new(self.hosts.len() as u64 + 1) else {
                return;
            };
            let mut host = self.hosts[like].successor(id);
            // An id that was skipped belongs to no machine.
            host.is_lost = id.get() < node;
            self.hosts.push(host);
            self.checker.add_node();
            let at = self.hosts.len() - 1;
            self.record_node(at);
            self.start(at);
        }
    }

    /// Returns whether the other machines can form a quorum in every configuration that may still
    /// be in use.
    fn can_lose(&self, lost: usize) -> bool {
        let lost = self.hosts[lost].id;
        let remains = |voter: NodeId| voter != lost && self.has_disk(voter);
        let configurations = self.possible_configurations();
        configurations.iter().all(|it| has_quorum(it, remains))
    }

    fn has_disk(&self, id: NodeId) -> bool {
        self.hosts.iter().any(|host| host.id == id && !host.is_lost)
    }

    /// Returns every configuration that a node may still use to count votes or acknowledgements.
    fn possible_configurations(&self) -> Vec<ConfState> {
        let mut configurations = Vec::new();
        let mut earliest = self.checker.last_applied();
        for host in self.hosts.iter().filter(|host| !host.is_lost) {
            // Before a node campaigns, it applies all entries that it knows to be committed.
            let committed = host
                .disk
                .durable
                .hard_state()
                .committed()
                .max(host.disk.lost_commit);
            let known = committed.max(host.disk.machine.applied_index());
            let own = self.checker.configuration_at(known);
            let own = own.unwrap_or_else(|| host.disk.machine.conf_state());
            let has_vote = [&own.voters, &own.voters_outgoing]
                .iter()
                .any(|half| half.contains(&host.id));
            if has_vote {
                earliest = earliest.min(known);
                configurations.push(own.clone());
            }
        }
        configurations.extend(self.checker.configurations_after(earliest).cloned());
        let last = self.checker.last_applied();
        let proposed = self.proposed_configurations.iter();
        let may_commit = proposed.filter(|(index, _)| *index > last);
        configurations.extend(may_commit.map(|(_, configuration)| configuration.clone()));
        configurations
    }

    /// Returns whether the members that still have their disk form a quorum after a membership
    /// change. Also returns false if a member has no machine. This can happen in a shortened run
    /// that no longer contains the action that starts the machine.
    pub(super) fn keeps_quorum(&self, at: usize, change: &MembershipChange) -> bool {
        let node = self.hosts[at].node.as_ref();
        let node = node.filter(|node| node.role() == RoleKind::Leader);
        let next = node.and_then(|node| node.membership().changed(change).ok());
        next.is_none_or(|next| {
            let is_known = |member: NodeId| self.hosts.iter().any(|host| host.id == member);
            next.members().into_iter().all(is_known)
                && has_quorum(&next.to_conf_state(), |it| self.has_disk(it))
        })
    }

    /// Returns the next membership change that replaces lost machines with new machines, or `None`
    /// if no change is necessary or possible now. If `at_once` is true, one change removes a lost
    /// machine and adds a new one. Otherwise, these are separate changes, and the removal comes
    /// first.
    pub(crate) fn next_replacement(&self, at_once: bool) -> Option<MembershipChange> {
        let leader = self.leader()?;
        let membership = self.running(leader).membership();
        if membership.is_joint() {
            return (!membership.auto_leave()).then(MembershipChange::leave_joint);
        }
        let mut members = membership.members().into_iter();
        let lost = members.find(|&member| !self.has_disk(member));
        let mut joined = self.hosts.iter().filter(|host| host.has_joined);
        let new = joined.find(|host| !host.is_lost && !membership.is_voter(host.id));
        let removal = lost.map(MemberChange::Remove);
        let addition = new.map(|host| MemberChange::AddVoter(host.id));
        if at_once && removal.is_some() && addition.is_some() {
            let changes = removal.into_iter().chain(addition);
            return Some(MembershipChange {
                transition: Transition::Implicit,
                ..MembershipChange::of(changes)
            });
        }
        Some(MembershipChange::of([removal.or(addition)?]))
    }

    /// Replaces all lost machines, and waits until the new ones have caught up.
    pub(super) fn replace_lost(&mut self) -> Result<(), ViolationKind> {
        if !self.hosts.iter().any(|host| host.is_lost) {
            return Ok(());
        }
        for _ in 0..RECOVERY_TICKS {
            self.tick_programs();
            self.deliver_all();
            if self.violation.is_some() {
                return Ok(());
            }
            let next = self.next_replacement(false);
            if next.is_none() && self.unsettled().is_none() {
                return Ok(());
            }
            let leader = self.leader().map(|leader| self.position(leader));
            if let (Some(change), Some(at)) = (next, leader) {
                self.change_at(at, change);
            }
        }
        Err(self.what_is_missing())
    }
}
