//! Adds, moves and removes the replicas of a group.
//!
//! Owns the steps that a leader takes for this. A new replica is a learner until it has caught up.
//! One joint change then gives it its vote, and removes the old replica. Each step follows from the
//! current members, so a repeated call continues where an earlier leader has stopped.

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
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Moves the replica of a group from one machine to another, on the leader. The group has its
    /// full number of voters at all times.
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
        let (from, to) = (current.from, current.to);
        // A new leader has a pending change until it has applied its whole log.
        if self.node.has_pending_conf_change() || self.node.membership().is_joint() {
            return;
        }
        if self.has_moved(from, to) {
            return self.end_move(shared);
        }
        let result = self.next_step(from, to, goal).and_then(|change| {
            let Some(change) = change else { return Ok(()) };
            let after = self.node.membership().changed(&change)?;
            if after.has_quorum(|it| shared.links.reaches(it)) {
                self.node.set_skip_commit_broadcast(false);
                self.node.propose_conf_change("", change)?;
            }
            Ok(())
        });
        // The other refusals pass, or end the leadership.
        if let Err(error @ (ProposeError::Membership(_) | ProposeError::NoIndexLeft)) = result {
            if let Some(Move { caller, .. }) = shared.moves.remove(&self.group) {
                shared.engine.finish(caller, Err(Failure::Propose(error)));
            }
        }
    }

    fn has_moved(&self, from: Option<MachineId>, to: Option<MachineId>) -> bool {
        let members = self.node.membership();
        !members.is_joint()
            && from.is_none_or(|it| self.member_on(it).is_none())
            && to.is_none_or(|it| self.member_on(it).is_some_and(|it| members.is_voter(it)))
    }

    /// Returns the next change, or `None` while the learner is behind.
    fn next_step(
        &self,
        from: Option<MachineId>,
        to: Option<MachineId>,
        goal: LogIndex,
    ) -> Result<Option<MembershipChange>, ProposeError> {
        let mut promotion = None;
        if let Some(machine) = to {
            let Some(id) = self.member_on(machine) else {
                let id = machine.replica(self.node.last_log().index.next());
                let learner = MemberChange::AddLearner(id.ok_or(ProposeError::NoIndexLeft)?);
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

    /// Answers the caller of the move, if there is one, by the current members.
    pub(super) fn end_move<E: Engine<Caller = C>>(&self, shared: &mut Shared<E>) {
        if let Some(Move {
            from, to, caller, ..
        }) = shared.moves.remove(&self.group)
        {
            let result = self
                .has_moved(from, to)
                .then_some(())
                .ok_or(Failure::Unknown);
            shared.engine.finish(caller, result);
        }
    }
}
