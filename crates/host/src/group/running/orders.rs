//! What other parts can ask of the Raft node of a group. Get the group through `Groups::touch`, or
//! its output is not collected.

use almadia::Term;
use bytes::Bytes;

use super::RunningGroup;
use crate::group::proposals::WriteNumber;
use crate::log::GroupId;
use crate::machine::RequestId;
use crate::membership::{
    ClusterChange, Directive, Features, HostId, Member, NamesChange, ReplicaId, Target,
};
use crate::transport::{Frame, Transport};
use crate::tuning::ELECTION_TICKS;

/// A command of the engine itself.
pub(crate) enum OwnCommand<'a> {
    Write(&'a [u8]),
    Names(&'a NamesChange),
    Cluster(&'a ClusterChange),
    Create(GroupId),
    Delete(GroupId),
}

impl RunningGroup {
    /// Sends a command of the engine through the log, with retries like a caller's write. Returns
    /// the number of the write, or `None` if too many earlier ones are unfinished.
    pub(crate) fn propose(&mut self, command: OwnCommand<'_>) -> Option<WriteNumber> {
        if (self.raft).is_for_engine(matches!(command, OwnCommand::Write(_))) {
            self.raft.broadcast_commits();
        }
        let number = match command {
            OwnCommand::Write(data) => self.raft.write(data),
            OwnCommand::Names(change) => self.raft.change_names(change),
            OwnCommand::Cluster(change) => self.raft.change_cluster(change),
            OwnCommand::Create(group) => self.raft.create_group(group),
            OwnCommand::Delete(group) => self.raft.delete_group(group),
        };
        number.map(WriteNumber)
    }

    /// Takes commands from another host, which retries them if necessary.
    pub(crate) fn forward(&mut self, commands: Vec<Bytes>) {
        self.raft.forward(commands);
    }

    /// Queues the entry of a transaction on this leader. Even if its caller gives up, it is dropped
    /// only if the leadership ends.
    pub(crate) fn log_transaction(&mut self, id: RequestId, entry: Bytes) {
        self.raft.log_transaction(id, entry);
    }

    /// Lets the group drop the results of writes that it stores for retries, at most once in an
    /// election timeout. `origins` are the senders of the writes with large results. Only a sender
    /// knows which results it has received, so each must release its own.
    ///
    /// If this replica is among `origins`, it sends its release command now, instead of waiting for
    /// its next write. On a leader, this returns the hosts whose routers are among `origins`. The
    /// caller must ask these hosts to release their results.
    pub(crate) fn release_results(
        &mut self,
        origins: &[ReplicaId],
        transport: &mut Transport,
    ) -> Vec<HostId> {
        if self.age() < self.next_release {
            return Vec::new();
        }
        self.next_release = self.age() + ELECTION_TICKS;
        if origins.contains(&self.replica_id()) {
            let commands = vec![self.raft.release_command()];
            match self.other_leader() {
                Some(leader) => {
                    transport.send_to_replica(leader, Frame::Commands(self.id(), commands))
                }
                None => self.forward(commands),
            }
        }
        // A route id stands for the router of a host.
        origins
            .iter()
            .filter(|&&it| self.is_leader() && it.is_route())
            .map(|&it| it.host())
            .collect()
    }

    /// Appends the record that ends an upgrade, and permits these stored formats. Returns false if
    /// the Raft node refuses it, for example as a follower.
    pub(crate) fn begin_formats(&mut self, formats: Features) -> bool {
        self.raft.begin_formats(formats)
    }

    /// Appends a directive if this is possible now. Repeat the call until the state shows its
    /// effect. A directive assigns new voters to a placed group, or begins or aborts its split.
    pub(crate) fn direct(&mut self, directive: &Directive) {
        self.raft.direct(directive);
    }

    /// Like [`direct`](Self::direct), for the command with which a frozen group completes its
    /// split.
    pub(crate) fn complete_split(&mut self, child: GroupId, command: &[u8]) {
        self.raft.complete_split(child, command);
    }

    /// Passes on the move and the leader that the catalog wants. Returns whether the group needs
    /// ticks for them.
    pub(crate) fn set_goal(&mut self, target: Option<&Target>, leader: ReplicaId) -> bool {
        let has_work = self.raft.set_goal(target, leader) && self.is_leader();
        if has_work {
            self.raft.wake();
        }
        has_work
    }

    /// Records that the replica on `host` asks to be a member. Returns true if this replica leads,
    /// and the group has removed the other one for good. The caller must then report the removal to
    /// that host.
    pub(crate) fn candidate(&mut self, host: HostId, member: Member) -> bool {
        self.raft.candidate(host, member)
    }

    /// Returns whether the group has removed the replica of this host, and does not want it back.
    /// Only the leader returns true.
    pub(crate) fn has_removed(&self, host: HostId, name: &str) -> bool {
        self.raft.has_removed(host, name)
    }

    /// Records that the replica on a host is unhealthy or stopping, so that this leader does not
    /// choose it as a successor for some ticks.
    pub(crate) fn note_ineligible(&mut self, host: HostId) {
        self.raft.note_ineligible(self.raft.replica_on(host));
    }

    /// Records that the replica on a host has many entries to apply.
    pub(crate) fn note_apply_lag(&mut self, host: HostId) {
        self.raft.note_apply_lag(host);
    }

    /// Asks the leader once to transfer its leadership to this replica. Repeat the call until it
    /// leads.
    pub(crate) fn ask_to_lead(&mut self) {
        self.raft.transfer_leader(self.replica());
    }

    /// Makes this replica record a new name for itself as soon as it leads.
    pub(crate) fn rename(&mut self, member: Member) {
        self.raft.rename(member);
    }

    /// Makes this replica wait for the recovery with this term. It enters that term, and starts no
    /// election until it has the voters that the recovery has chosen.
    pub(crate) fn await_recovery(&mut self, term: Term) {
        self.raft.freeze_for_recovery(term);
    }

    #[cfg(test)]
    pub(crate) fn set_directed(&mut self, directed: std::sync::Arc<crate::membership::Directed>) {
        self.raft.set_directed(directed);
    }
}
