//! The methods that only read the state of a node.

use almadia::ProgressState;

use super::Raft;
use crate::basics::{SoftState, StateRole};
use crate::convert;
use crate::eraftpb::HardState;
use crate::storage::Storage;
use crate::tracker::ProgressTracker;

impl<T: Storage> Raft<T> {
    /// Returns the configured [`election_tick`](crate::Config::election_tick), in ticks.
    #[must_use]
    pub const fn election_timeout(&self) -> usize {
        self.election_tick
    }

    /// Returns the number of ticks between two heartbeats of the leader.
    #[must_use]
    pub fn heartbeat_timeout(&self) -> usize {
        self.raft_log.node.config().heartbeat_interval_ticks() as usize
    }

    /// Returns the members of the cluster, and the replication progress of each member. Only a
    /// leader knows the progress of the other members.
    #[must_use]
    pub fn prs(&self) -> &ProgressTracker {
        let new = || ProgressTracker::new(&self.raft_log.node, &self.groups, &self.activity);
        self.tracker.get_or_init(new)
    }

    /// Like [`prs`](Self::prs), for the methods that need a mutable reference.
    /// [`ProgressTracker::get_mut`] describes which changes have an effect.
    #[expect(clippy::missing_panics_doc, reason = "`prs` creates the value")]
    pub fn mut_prs(&mut self) -> &mut ProgressTracker {
        let _created = self.prs();
        self.tracker.get_mut().expect("`prs` has created it")
    }

    /// Returns the current leader, and the role of this node.
    #[must_use]
    pub const fn soft_state(&self) -> SoftState {
        SoftState {
            leader_id: self.leader_id,
            raft_state: self.state,
        }
    }

    /// Returns the hard state: the term, the vote and the commit index.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        let mut state = convert::hard_state(self.raft_log.node.hard_state());
        if let Some(term) = self.elections.shown_term {
            (state.term, state.vote) = (term.0, self.id);
        }
        state
    }

    /// Returns the storage.
    #[must_use]
    pub fn store(&self) -> &T {
        self.raft_log.store()
    }

    /// Returns the storage, to change it.
    pub fn mut_store(&mut self) -> &mut T {
        self.raft_log.mut_store()
    }

    /// Returns whether a membership change is in progress on this leader.
    #[must_use]
    pub fn has_pending_conf(&self) -> bool {
        (self.state == StateRole::Leader || self.elections.has_claim)
            && self.raft_log.node.has_pending_conf_change()
            || self.elections.has_claim && self.has_unapplied_change()
            || self.proposals.has_queued_change()
            || self.lead.changes_from > self.raft_log.applied
    }

    /// Returns whether a leader sends a new commit index immediately.
    #[must_use]
    pub fn should_bcast_commit(&self) -> bool {
        !self.skips_commit || self.has_pending_conf()
    }

    /// Returns whether an entry of the current term is committed.
    #[must_use]
    pub fn commit_to_current_term(&self) -> bool {
        let term = self.raft_log.term(self.raft_log.committed);
        term.is_ok_and(|term| term == self.term)
    }

    /// Returns whether an entry of the current term is applied.
    #[must_use]
    pub fn apply_to_current_term(&self) -> bool {
        let term = self.raft_log.term(self.raft_log.applied);
        term.is_ok_and(|term| term == self.term)
    }

    /// Returns whether this node is a voter, so that it can become the leader.
    #[must_use]
    pub fn promotable(&self) -> bool {
        let node = &self.raft_log.node;
        node.membership().is_voter(node.id())
    }

    /// Returns the number of reads for which this leader still needs the answers of a majority.
    /// Returns 0 on other nodes.
    #[must_use]
    pub fn pending_read_count(&self) -> usize {
        match self.state {
            StateRole::Leader => self.raft_log.node.pending_reads(),
            StateRole::Follower | StateRole::PreCandidate | StateRole::Candidate => 0,
        }
    }

    /// Returns the number of reads whose index is known. The next `Ready` contains them.
    #[must_use]
    pub fn ready_read_count(&self) -> usize {
        self.read_states.len()
    }

    /// Returns the number of ticks since this leader has sent its last regular heartbeats. Returns
    /// 0 on other nodes.
    #[must_use]
    pub fn heartbeat_elapsed(&self) -> usize {
        self.raft_log.node.timers().heartbeat_elapsed_ticks as usize
    }

    /// Returns whether this node is a leader that steps down if it loses its majority.
    #[must_use]
    pub fn in_lease(&self) -> bool {
        self.state == StateRole::Leader && self.check_quorum
    }

    /// Returns the approximate memory with which this leader tracks its unacknowledged messages, in
    /// bytes.
    #[must_use]
    pub fn inflight_buffers_size(&self) -> usize {
        let messages = |(_, peer): &(_, almadia::Progress)| match peer.state() {
            ProgressState::Replicate { inflight, .. } => inflight.messages(),
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => 0,
        };
        // The index and the size of each message.
        self.raft_log
            .node
            .status()
            .progress
            .iter()
            .map(messages)
            .sum::<usize>()
            * size_of::<[u64; 2]>()
    }
}
