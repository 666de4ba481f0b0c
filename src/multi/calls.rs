//! The calls of clients: proposals, reads, splits and transfers.
//!
//! Owns their way into a node. Each caller comes back through the [`Engine`].

use bytes::Bytes;

use super::engine::{Engine, Failure};
use super::ids::{GroupId, MachineId};
use super::life::SPLIT;
use super::log::SharedLog;
use super::replica::Replica;
use super::{Groups, ReplicaOf, Shared};
use crate::error::ReadError;
use crate::storage::Storage;
use crate::types::LogIndex;

/// A replica that takes a call, and what it shares with the others.
type Called<'a, E, L> = (&'a mut ReplicaOf<E, L>, &'a mut Shared<E>);

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Proposes a command on the leader of a group. The caller comes back in [`Engine::apply`], or
    /// in [`Engine::finish`] with the reason.
    pub fn propose(&mut self, group: GroupId, command: impl Into<Bytes>, caller: E::Caller) {
        self.append(group, Bytes::new(), command.into(), caller);
    }

    /// Proposes to split a group, on its leader. `command` says where, for example with a key. Each
    /// replica passes it to [`Engine::split`], which also gets the id of the new group.
    pub fn split(&mut self, group: GroupId, command: impl Into<Bytes>, caller: E::Caller) {
        if let Some(replica) = self.running.get_mut(&group) {
            // The new group can elect a leader only when its followers have split too.
            replica.node.set_skip_commit_broadcast(false);
        }
        self.append(group, Bytes::from_static(SPLIT), command.into(), caller);
    }

    fn append(&mut self, group: GroupId, context: Bytes, command: Bytes, caller: E::Caller) {
        let failure = match self.leading(group) {
            Ok((replica, _)) => match replica.node.propose(context, command) {
                Ok(id) => return replica.replies.add_proposal(id, caller),
                Err(error) => Failure::Propose(error),
            },
            Err(failure) => failure,
        };
        self.shared.engine.finish(caller, Err(failure));
    }

    /// Requests a linearizable read, on any replica of a group. The caller comes back in
    /// [`Engine::read`], or in [`Engine::finish`] with the reason.
    pub fn read(&mut self, group: GroupId, caller: E::Caller) {
        let (caller, failure) = match self.called(group) {
            Ok((Replica { replies, node, .. }, _)) => {
                match replies.add_read(caller, |context| node.read_index(context)) {
                    Ok(()) => return,
                    Err((caller, ReadError::NoLeader)) => (caller, Failure::NotLeader(None)),
                    Err((caller, error)) => (caller, Failure::Read(error)),
                }
            }
            Err(failure) => (caller, failure),
        };
        self.shared.engine.finish(caller, Err(failure));
    }

    /// Asks the leader of a group to hand over to the replica on another machine.
    /// [`leader`](Self::leader) shows whether this has succeeded.
    ///
    /// # Errors
    ///
    /// If this replica does not lead, or if that machine has no voter.
    pub fn transfer_leader(&mut self, group: GroupId, to: MachineId) -> Result<(), Failure> {
        let (replica, shared) = self.leading(group)?;
        // The node refuses the id that stands for a machine without a replica.
        let successor = replica.member_on(to).or(to.replica(LogIndex::ZERO));
        let successor = successor.ok_or(Failure::NoReplica)?;
        replica.wake(shared);
        replica
            .node
            .transfer_leader(successor)
            .map_err(Failure::Transfer)
    }

    /// Returns a replica for a call, and makes the next `work` visit it.
    fn called(&mut self, group: GroupId) -> Result<Called<'_, E, L>, Failure> {
        let shared = &mut self.shared;
        let replica = self.running.get_mut(&group);
        let replica = replica.filter(|it| it.has_state() && shared.halted.is_none());
        let replica = replica.ok_or(Failure::NoReplica)?;
        if shared.is_log_hanging() {
            return Err(Failure::LogHangs);
        }
        replica.touch(shared);
        if !replica.is_leader()
            && replica.sleep.is_asleep()
            && replica.live_leader(shared).is_none()
        {
            // A group with callers does not wait for its turn to elect a leader.
            replica.stir(shared);
        }
        Ok((replica, shared))
    }

    /// Like `called`, for a call that needs the leader.
    pub(super) fn leading(&mut self, group: GroupId) -> Result<Called<'_, E, L>, Failure> {
        let (replica, shared) = self.called(group)?;
        match replica.is_leader() {
            true => Ok((replica, shared)),
            false => Err(Failure::NotLeader(replica.live_leader(shared))),
        }
    }
}

impl<C, S: Storage> Replica<C, S> {
    /// Makes the next `work` collect the output of this replica.
    pub(super) fn touch<E: Engine>(&mut self, shared: &mut Shared<E>) {
        if !core::mem::replace(&mut self.is_touched, true) {
            shared.touched.push(self.group);
        }
    }
}
