//! Machines that have discarded their state, and get no snapshot.
//!
//! Owns the situations in which their program starts the node again, as the documentation of
//! `RawNode::request_snapshot` advises. In all other situations, the group must recover by itself.

use super::Cluster;
use crate::embedder::Embedder;
use crate::node::Node;

/// The number of ticks for which a program waits for its snapshot.
const TIMEOUT_TICKS: u64 = 100;

impl<E: Embedder> Cluster<E> {
    /// Advances all clocks by one tick. Restarts the machines that have waited too long for a
    /// snapshot, so that they build their state from their own log.
    pub(super) fn tick_programs(&mut self) {
        self.tick_all();
        for at in 0..self.hosts.len() {
            let host = &mut self.hosts[at];
            host.ticks_without_state += u64::from(host.lacks_state());
            let is_overdue = host.lacks_state() && host.ticks_without_state > TIMEOUT_TICKS;
            if is_overdue && self.may_block_group(at) {
                self.crash_at(at, 0, false);
                self.start(at);
            }
        }
    }

    /// Returns whether this node without a state may be unable to find a successor.
    fn may_block_group(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        let Some(node) = &host.node else {
            return false;
        };
        let changes = |index| self.checker.changes_through(index);
        let has_unapplied_change = changes(node.commit_index()) > changes(node.last_applied());
        let others = self.hosts.iter().filter(|it| it.id != host.id);
        let running = others.filter(|it| it.node.is_some() && !it.is_witness);
        let mut voters = running.filter(|it| node.membership().is_voter(it.id));
        let needs_snapshot = |peer: &Node<E::Store>| {
            peer.commit_index() < host.disk.compacted() || peer.membership().is_empty()
        };
        // A leader keeps the request of a peer, even if that peer has restarted since.
        let raft = node.as_almadia();
        let is_asked = |id| raft.is_some_and(|it| it.snapshot_requested_by(id).is_some());
        let is_alone = voters.clone().next().is_none();
        has_unapplied_change
            || is_alone
            || voters.clone().any(|it| is_asked(it.id))
            || voters.any(|it| it.lacks_state() || it.node.as_ref().is_some_and(needs_snapshot))
    }
}
