//! Adds, moves and removes the replicas of a group.
//!
//! Owns the steps that a leader takes for this. A new replica is a learner until it has caught up.
//! One joint change then gives it its vote, and removes the old replica. Each step follows from the
//! current members, so a repeated call continues where an earlier leader has stopped.

use alloc::collections::btree_map::Entry;

use super::engine::{Engine, Failure};
use super::ids::{GroupId, MachineId};
use super::log::SharedLog;
use super::replica::Replica;
use super::{Groups, Shared};
use crate::error::ProposeError;
use crate::membership::{MemberChange, MembershipChange};
use crate::storage::Storage;
use crate::types::LogIndex;

pub(super) struct Move<C> {
    from: Option<MachineId>,
    to: Option<MachineId>,
    caller: C,
    /// The end of the log at the last tick. A learner that has reached it has caught up.
    goal: LogIndex,
    /// The index of the last change that this call has proposed.
    proposed: Option<LogIndex>,
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Moves the replica of a group from one machine to another, on the leader. The group has its
    /// full number of voters at all times. If `from` has no replica or `to` has a voter, the call
    /// fails with [`Failure::Misplaced`], unless the move is complete.
    ///
    /// The caller comes back in [`Engine::finish`]. The call waits while the new machine is down or
    /// behind, until a later change of this group replaces it. After [`Failure::Unknown`], repeat
    /// it on the current leader, or remove the new replica.
    pub fn move_replica(
        &mut self,
        group: GroupId,
        from: MachineId,
        to: MachineId,
        caller: E::Caller,
    ) {
        self.change_replicas(group, Some(from).filter(|&it| it != to), Some(to), caller);
    }

    /// Like [`move_replica`](Self::move_replica), but only adds a voter.
    pub fn add_replica(&mut self, group: GroupId, machine: MachineId, caller: E::Caller) {
        self.change_replicas(group, None, Some(machine), caller);
    }

    /// Like [`move_replica`](Self::move_replica), but only removes a replica. The call waits until a
    /// majority of the remaining voters is up.
    pub fn remove_replica(&mut self, group: GroupId, machine: MachineId, caller: E::Caller) {
        self.change_replicas(group, Some(machine), None, caller);
    }

    fn change_replicas(
        &mut self,
        group: GroupId,
        from: Option<MachineId>,
        to: Option<MachineId>,
        caller: E::Caller,
    ) {
        match self.leading(group) {
            Ok((replica, shared)) => {
                replica.end_move(shared);
                let goal = replica.node.last_log().index;
                shared.moves.insert(
                    group,
                    Move {
                        from,
                        to,
                        caller,
                        goal,
                        proposed: None,
                    },
                );
                replica.wake(shared);
                replica.continue_move(shared);
            }
            Err(failure) => self.shared.engine.finish(caller, Err(failure)),
        }
    }
}

impl<C, S: Storage> Replica<C, S> {
    /// Proposes the next step of the move of this leader, or ends it.
    pub(super) fn continue_move<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        let Some(current) = shared.moves.get_mut(&self.group) else {
            return;
        };
        let goal = core::mem::replace(&mut current.goal, self.node.last_log().index);
        let (from, to, proposed) = (current.from, current.to, current.proposed);
        // A new leader has a pending change until it has applied its whole log.
        if self.node.has_pending_conf_change() || self.node.membership().is_joint() {
            return;
        }
        if proposed.is_some() && self.has_moved(from, to) {
            return self.end_move(shared);
        }
        let step = self.next_step(from, to, goal);
        let result = step.and_then(|it| it.map_or(Ok(None), |it| self.propose_step(it, shared)));
        match (result, shared.moves.entry(self.group)) {
            (Ok(index), Entry::Occupied(mut it)) => it.get_mut().proposed = index.or(proposed),
            (Err(failure), Entry::Occupied(it)) => {
                shared.engine.finish(it.remove().caller, Err(failure))
            }
            (_, Entry::Vacant(_)) => {}
        }
    }

    /// Proposes a change, and returns its index. Returns `None` if it has to wait.
    fn propose_step<E: Engine>(
        &mut self,
        change: MembershipChange,
        shared: &Shared<E>,
    ) -> Result<Option<LogIndex>, Failure> {
        let after = self.node.membership().changed(&change);
        let after = after.map_err(|it| Failure::Propose(it.into()))?;
        if !after.has_quorum(|it| shared.links.reaches(it)) {
            return Ok(None);
        }
        self.node.set_skip_commit_broadcast(false);
        // The remaining refusals pass, or end the leadership.
        Ok(self
            .node
            .propose_conf_change("", change)
            .ok()
            .map(|it| it.index))
    }

    fn has_voter_on(&self, machine: MachineId) -> bool {
        self.member_on(machine)
            .is_some_and(|it| self.node.membership().is_voter(it))
    }

    fn has_moved(&self, from: Option<MachineId>, to: Option<MachineId>) -> bool {
        !self.node.membership().is_joint()
            && from.is_none_or(|it| self.member_on(it).is_none())
            && to.is_none_or(|it| self.has_voter_on(it))
    }

    /// Returns the next change, or `None` while the learner is behind.
    fn next_step(
        &self,
        from: Option<MachineId>,
        to: Option<MachineId>,
        goal: LogIndex,
    ) -> Result<Option<MembershipChange>, Failure> {
        if self.has_moved(from, to) {
            // Only a commit shows that no later leader has changed the members.
            return Ok(Some(MembershipChange::of([MemberChange::Nothing])));
        }
        let is_misplaced = |(from, to)| self.member_on(from).is_none() || self.has_voter_on(to);
        if from.zip(to).is_some_and(is_misplaced) {
            return Err(Failure::Misplaced);
        }
        let mut promotion = None;
        if let Some(machine) = to {
            let Some(id) = self.member_on(machine) else {
                let id = machine.replica(self.node.last_log().index.next());
                let learner = MemberChange::AddLearner(
                    id.ok_or(Failure::Propose(ProposeError::NoIndexLeft))?,
                );
                return Ok(Some(MembershipChange::of([learner])));
            };
            if self
                .node
                .progress(id)
                .is_some_and(|it| it.match_index() < goal)
            {
                return Ok(None);
            }
            promotion =
                (!self.node.membership().is_voter(id)).then_some(MemberChange::AddVoter(id));
        }
        let removal = from
            .and_then(|it| self.member_on(it))
            .map(MemberChange::Remove);
        Ok(Some(MembershipChange::of(
            promotion.into_iter().chain(removal),
        )))
    }

    /// Answers the caller of the move, if there is one. The members count only from its last change
    /// on, because an earlier entry can still alter them.
    pub(super) fn end_move<E: Engine<Caller = C>>(&self, shared: &mut Shared<E>) {
        if let Some(it) = shared.moves.remove(&self.group) {
            let is_current = it
                .proposed
                .is_some_and(|index| index <= self.applied.index());
            let is_done = is_current && self.has_moved(it.from, it.to);
            shared
                .engine
                .finish(it.caller, is_done.then_some(()).ok_or(Failure::Unknown));
        }
    }
}
