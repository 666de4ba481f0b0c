//! How an existing state becomes the initial state of a new group, or of a new cluster.

use std::sync::Arc;

use almadia::{ConfState, LogId};

use super::Replica;
use crate::error::replica::ReplicaError;
use crate::log::GroupId;
use crate::machine::Machine;
use crate::machine::group_list::GroupList;
use crate::machine::results::Requests;
use crate::membership::{Members, Plan};

impl<M: Machine> Replica<M> {
    /// Prepares the data from a backup for a new cluster. Removes the members and the list of
    /// groups of the old cluster. Keeps the state machine and the results of writes.
    pub fn forget_cluster(&mut self) {
        self.state.members = Arc::default();
        self.state.groups = GroupList::default();
        self.state.roles = None;
        self.machine.leave_cluster();
    }

    /// Prepares the data from a backup for another group. A host counts the writes of each group
    /// from 0, so they would look like duplicates.
    pub(crate) fn forget_results(&mut self) {
        self.state.requests = Requests::default();
        self.machine.leave_cluster();
    }

    /// Adds a group to the list of a new cluster. [`continue_in`](Self::continue_in) gives it its
    /// first voters.
    pub(crate) fn list_group(&mut self, group: GroupId) {
        self.state.create_group(group);
    }

    /// Makes this state the initial state of a new cluster, whose first members are in `plan`.
    pub fn continue_in(&mut self, plan: &Plan) {
        let members = Arc::make_mut(&mut self.state.members);
        members.known.extend(plan.members.clone());
        let names = plan.members.values().map(|member| member.name.clone());
        members.wanted.extend(names);
        // The first members are voters, even if the old cluster had them as learners or was
        // removing them.
        if let Some(roles) = self.state.roles.as_mut().map(Arc::make_mut) {
            for member in plan.members.values() {
                roles.learners.remove(&member.name);
                roles.draining.remove(&member.name);
            }
        }
        let replicas = plan.conf_state();
        let voters = Arc::from(&*replicas.voters);
        // All listed groups get the same first voters as this one.
        for first_voters in self.state.groups.rewrite().values_mut() {
            first_voters.clone_from(&voters);
        }
        self.continue_with(replicas);
    }

    /// Returns whether the group has to begin with the state that its state machine already
    /// contains. Call this only while the log of the group is empty.
    ///
    /// The result depends on the position that the state machine has stored on its own disk:
    ///
    /// * No position: the result is `has_state`. The caller sets `has_state` to true if the state
    ///   machine already contains the initial state of the group.
    /// * The first position of the group: the result is true. The host crashed after it stored this
    ///   position, but before it wrote the log. So it has to repeat both steps.
    /// * Any other position: the result is false.
    ///
    /// # Errors
    ///
    /// If the position cannot be read.
    pub fn begins(&self, has_state: bool) -> Result<bool, ReplicaError> {
        let Some(position) = self.stored_position()? else {
            return Ok(has_state);
        };
        Ok(position.last_included == self.last_applied())
    }

    /// Makes a state machine with its own disk store its first position. The group then begins with
    /// the state that the state machine already contains. Does nothing for a state machine in
    /// memory.
    ///
    /// # Errors
    ///
    /// If the state machine cannot store its position.
    pub(crate) fn begin(&mut self) -> Result<(), ReplicaError> {
        if M::HAS_DISK {
            self.store_position()?;
            self.machine.make_durable().map_err(ReplicaError::Disk)?;
        }
        Ok(())
    }

    /// Replaces the wanted members and the names of the replicas.
    pub fn set_members(&mut self, members: Members) {
        self.state.members = Arc::new(members);
    }

    /// Changes the members of the Raft group to `replicas`, and increases the log position of this
    /// state by one.
    ///
    /// The increase matters for a state machine with its own disk, because this disk may still
    /// contain the old members. Suppose that the caller stores this state in a snapshot. At the
    /// next start, the host compares the position of the snapshot with the position on that disk.
    /// It restores the snapshot, and with it the new members, only if the snapshot has the higher
    /// position.
    pub fn continue_with(&mut self, replicas: ConfState) {
        self.state.replicas = replicas;
        if let Some(directed) = &mut self.state.directed {
            // The voters that placement had assigned to this group no longer apply.
            Arc::make_mut(directed).target = None;
        }
        let LogId { term, index } = self.state.last_applied;
        // No entry has the term 0.
        self.state.last_applied = LogId::new(term.0.max(1), index.0 + 1);
    }
}
