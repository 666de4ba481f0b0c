//! What other parts can learn about the Raft node of a group. Only `group` has the node itself.

use std::ops::Range;

use almadia::{LogId, LogIndex, Membership, NodeId, Progress, Term};

use super::RunningGroup;
use crate::membership::{HostId, Liveness, ReplicaId, Split, Target};

/// The leader and the log.
impl RunningGroup {
    pub(crate) fn term(&self) -> Term {
        self.raft.node().current_term()
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft.node().leader()
    }

    pub(crate) fn committed(&self) -> LogIndex {
        self.raft.node().commit_index()
    }

    /// Returns whether this leader has taken writes of other hosts that are not in its log yet.
    pub(crate) fn has_forwarded_writes(&self) -> bool {
        self.raft.has_forwarded_writes()
    }

    pub(crate) fn last_entry(&self) -> LogId {
        self.raft.node().last_log()
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.raft.node().term(index).ok().flatten()
    }

    /// Returns the last entry that another replica has acknowledged. Only the leader knows this.
    pub(crate) fn stored_by(&self, replica: NodeId) -> Option<LogIndex> {
        self.raft
            .node()
            .progress(replica)
            .map(Progress::match_index)
    }

    /// Returns whether this leader knows that another replica lacks at most the commits of the last
    /// few ticks.
    pub(crate) fn has_caught_up(&self, replica: NodeId) -> bool {
        self.stored_by(replica).is_some_and(|it| {
            it >= self.committed() || !self.raft.is_asleep() && self.raft.has_caught_up(it)
        })
    }

    /// Returns the range of request numbers from the oldest unfinished write of this host to the
    /// newest one. Returns `None` if the replica refuses writes, because it is removed or paused,
    /// or its disk is full.
    pub(crate) fn write_numbers(&self) -> Option<Range<u64>> {
        (!self.is_removed() && !self.is_paused() && !self.raft.is_disk_full())
            .then(|| self.raft.write_numbers())
    }

    /// Returns a number that changes whenever the unfinished writes of this host are sent again.
    pub(crate) const fn write_attempt(&self) -> u32 {
        self.raft.write_attempt()
    }

    /// Returns whether this host can stop without an election, and the status shows this. It
    /// can also stop if no replica could take over.
    pub(crate) fn has_handed_over(&self, hosts: &Liveness) -> bool {
        self.raft.is_led_elsewhere() && self.shows_leader() || self.raft.lacks_successor(hosts)
    }

    /// Returns whether this replica still has the members from before the last recovery.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.raft.is_frozen_by_recovery()
    }

    /// Returns the number of ticks since the group was opened.
    pub(crate) const fn age(&self) -> u64 {
        self.raft.now()
    }

    /// Describes the Raft node for the report of a failed simulation.
    pub(crate) fn describe(&self) -> String {
        format!(
            "{:?}, {:?}",
            self.raft.node().basic_status(),
            self.members()
        )
    }
}

/// The members.
impl RunningGroup {
    /// Returns the id of the replica on this host.
    pub(crate) fn replica(&self) -> NodeId {
        self.raft.node().id()
    }

    /// Like [`replica`](Self::replica), in the form that the catalog and the messages of hosts use.
    pub(crate) fn replica_id(&self) -> ReplicaId {
        ReplicaId::of(self.replica())
    }

    /// Returns the id of this host, which it takes from the id of the local replica.
    ///
    /// Call this only for a group on all hosts, such as the first group, where both ids are equal.
    /// The id of a placed replica also contains an incarnation, so use `host_of` for it.
    pub(crate) fn member_host(&self) -> HostId {
        HostId::of_member(self.replica())
    }

    pub(crate) fn members(&self) -> &Membership {
        self.raft.node().membership()
    }

    /// Returns the last entry whose changes [`members`](Self::members) contains. The Raft node
    /// applies a membership change when the entry is handed to the state machine, or when a
    /// snapshot arrives.
    pub(crate) fn members_index(&self) -> LogIndex {
        self.handed.max(self.raft.restored())
    }

    /// Returns the incoming and the outgoing voters.
    pub(crate) fn voter_sets(&self) -> [Vec<ReplicaId>; 2] {
        [self.members().incoming(), self.members().outgoing()]
            .map(|it| it.iter().copied().map(ReplicaId::of).collect())
    }

    /// Returns the initial voters of the group.
    pub(crate) fn founders(&self) -> Vec<NodeId> {
        self.founders.to_vec()
    }

    /// Returns the name of the host of a replica.
    pub(crate) fn name(&self, of: NodeId) -> Option<String> {
        self.raft.name(of)
    }

    pub(crate) fn host_name(&self, host: HostId) -> Option<String> {
        self.raft.name_of(host.member())
    }

    /// Returns the name and the replica of each voter.
    pub(crate) fn voters(&self) -> impl Iterator<Item = (String, u64)> {
        self.raft.voters()
    }

    /// Returns whether a replica votes, or follows as a member that is not meant to vote.
    pub(crate) fn takes_part(&self, replica: NodeId) -> bool {
        self.raft.takes_part(replica)
    }

    /// Returns whether no change of the members is left to do.
    pub(crate) fn is_complete(&self) -> bool {
        self.raft.is_complete()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.raft.is_member()
    }

    /// Returns whether this replica is or was a member, as far as it knows.
    pub(crate) fn was_member(&self) -> bool {
        self.raft.was_member()
    }

    pub(crate) const fn is_removed(&self) -> bool {
        self.raft.is_removed()
    }

    /// Returns whether this replica of a group on all hosts has to ask for membership, because it
    /// is no member or knows no leader.
    pub(crate) fn asks_for_admission(&self) -> bool {
        self.raft.asks_for_admission()
    }
}

/// Moves and splits.
impl RunningGroup {
    pub(crate) const fn is_placed(&self) -> bool {
        self.raft.is_placed()
    }

    /// Returns the host of a replica of this group.
    pub(crate) fn host_of(&self, replica: NodeId) -> HostId {
        self.raft.host_of(replica)
    }

    /// Returns whether this replica would know even after a crash that the group has reached a
    /// target.
    pub(crate) fn has_reached(&self, target: &Target) -> bool {
        self.raft.has_reached(target)
    }

    /// Returns the last split that this replica has applied.
    pub(crate) fn split(&self) -> Option<Split> {
        self.raft.split()
    }

    /// Returns whether the group accepts no writes because of an unfinished split.
    pub(crate) fn is_frozen(&self) -> bool {
        self.raft.frozen().is_some()
    }
}
