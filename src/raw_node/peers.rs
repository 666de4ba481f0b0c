//! The calls with which the embedder describes the peers of a node, and reports on its transport.
//!
//! Owns only the calls. The rules are in `progress.rs`, `quorum.rs` and `raft/witness.rs`.

use core::num::NonZeroU64;

use super::{RawNode, SnapshotStatus};
use crate::progress::{ProgressState, Window};
use crate::raft::Role;
use crate::storage::Storage;
use crate::types::{LogIndex, NodeId};

impl<S: Storage> RawNode<S> {
    /// Changes the limits for unacknowledged messages to this peer. `None` restores the limits of
    /// [`Config`](crate::Config).
    ///
    /// The limits apply until the leader steps down. Returns `false` if this node is not the
    /// leader, or has no such peer.
    pub fn set_window(&mut self, peer: NodeId, window: Option<Window>) -> bool {
        self.active().set_window(peer, window)
    }

    /// Sets the size of the entries that the leader may still send to this peer. `None` removes the
    /// limit.
    ///
    /// Use this to share one link among many groups. Each append lowers the
    /// [budget](crate::Progress::budget), and its last entry can exceed it. With a budget of 0,
    /// further entries stay in the log until you call this again. The leader still sends
    /// heartbeats, snapshots and appends without entries.
    ///
    /// [`Groups`](crate::multi::Groups) does this for you. In your own loop, keep one budget for each
    /// peer process, of about 1.5 times the bandwidth-delay product:
    ///
    /// 1. Before `ready`, give a leader a part of the free budget, or 0 if other leaders wait.
    /// 2. Subtract the entries that you send. Queue a leader that has used up its part and has more.
    /// 3. When the peer acknowledges these bytes, or the connection breaks, add them again. Then give
    ///    the first waiting leader its turn.
    ///
    /// If heartbeats can overtake entries, also enable
    /// [`Config::empty_repeated_probes`](crate::Config::empty_repeated_probes).
    ///
    /// The budget applies until the leader steps down. Returns `false` if this node is not the
    /// leader, or has no such peer.
    pub fn set_budget(&mut self, peer: NodeId, bytes: Option<u64>) -> bool {
        self.active().set_budget(peer, bytes)
    }

    /// Gives each peer of a leader the budget that `of` returns.
    pub(crate) fn set_budgets(&mut self, of: impl Fn(NodeId) -> u64) {
        if let Role::Leader(leader) = &mut self.active().role {
            leader
                .peers
                .iter_mut()
                .for_each(|(peer, progress)| progress.budget = of(*peer));
        }
    }

    /// Returns the peers that would get further entries if they had a budget.
    pub(crate) fn starved_peers(&self) -> impl Iterator<Item = NodeId> {
        let last = self.last_log().index;
        let peers = self.raft.peers().iter().filter(move |(_, it)| {
            it.budget == 0
                && it.next_index <= last
                && matches!(it.state, ProgressState::Replicate { .. })
        });
        peers.map(|(peer, _)| *peer)
    }

    /// Returns whether a peer has not reported the commit index of this leader.
    pub(crate) fn has_unsent_commit(&self) -> bool {
        let mut peers = self.raft.peers().iter();
        peers.any(|(_, it)| it.commit_index < self.commit_index())
    }

    /// Returns whether this leader waits for heartbeats that confirm reads.
    pub(crate) fn is_confirming_reads(&self) -> bool {
        self.raft.is_confirming_reads()
    }

    /// Enables or disables group commit. It is disabled after each start.
    ///
    /// With group commit, a majority is not sufficient to commit an entry. Voters from at least two
    /// groups must also have persisted the entry. See
    /// [`quorum::grouped_index`](crate::quorum::grouped_index) for the special cases. Only the
    /// leader uses this setting. Set it on every node, because each node can become the leader.
    pub fn set_group_commit(&mut self, in_force: bool) {
        self.active()
            .change_groups(|groups| groups.are_in_force = in_force);
    }

    /// Assigns a member to a commit group, for example a zone, rack or region. `None` removes the
    /// member from its group. [`set_group_commit`](Self::set_group_commit) explains the groups.
    ///
    /// Repeat this call after each start. A witness always counts for the group of the leader.
    pub fn assign_commit_group(&mut self, member: NodeId, group: Option<NonZeroU64>) {
        self.active()
            .change_groups(|groups| groups.assign(member, group));
    }

    /// Reports whether a member is a witness: see [`Config::witness`](crate::Config::witness).
    ///
    /// Call this on every node for every witness, for example when the transport connects to the
    /// witness. A restart deletes this information. A leader sends an entry to a known witness only
    /// after the voters that store data have stored the entry. A leader never transfers its
    /// leadership to a known witness.
    ///
    /// No message shows that a peer is a witness. Without this call, a committed entry can have a
    /// single copy although all nodes run. If its node fails, the group has no leader until that
    /// node returns.
    pub fn set_witness(&mut self, member: NodeId, is_witness: bool) {
        self.active().set_witness(member, is_witness);
    }

    /// Returns whether voters of at least two commit groups have persisted all committed entries.
    ///
    /// Returns `None` if group commit is disabled, or if this node is not the leader. A new leader
    /// returns `None` until it has committed an entry of its term.
    #[must_use]
    pub fn is_commit_grouped(&self) -> Option<bool> {
        self.raft.is_commit_grouped()
    }

    /// Reports that the transport could not deliver messages to this peer. The leader then sends
    /// the unacknowledged entries again.
    ///
    /// If the transport has lost a snapshot, also call [`report_snapshot`](Self::report_snapshot).
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.active().report_unreachable(peer);
    }

    /// Makes a leader search for the end of this peer's log now, even if it waits for an answer or
    /// for a snapshot to arrive.
    ///
    /// The next message begins with the entry at `next_index`. The leader corrects this index if
    /// the peer has acknowledged the entry, or if the log ends earlier.
    pub fn probe(&mut self, peer: NodeId, next_index: LogIndex) {
        self.active().probe(peer, next_index);
    }

    /// Reports whether the snapshot that was sent to this peer has arrived.
    ///
    /// Call this for every snapshot. The leader sends no entries to this peer until this call, or
    /// until the peer acknowledges the snapshot itself. If the call is missing for long, the
    /// [observer](crate::Observer) receives an
    /// [`Event::SnapshotNotReported`](crate::Event::SnapshotNotReported).
    pub fn report_snapshot(&mut self, peer: NodeId, status: SnapshotStatus) {
        self.active()
            .report_snapshot(peer, status == SnapshotStatus::Delivered);
    }
}
