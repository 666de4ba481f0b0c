//! The calls that influence which node leads: elections, transfers, and their settings.
//!
//! Owns this part of the public API. The decisions are in `raft.rs` and in the folder `raft/`.

use super::RawNode;
use crate::error::{CampaignError, TransferError};
use crate::storage::Storage;
use crate::types::{NodeId, Term};

/// How [`RawNode::campaign_as`] begins an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ElectionKind {
    /// The node asks for pre-votes first (Thesis 9.6).
    PreVote,
    /// The node enters a new term, and asks for votes (Raft 5.2).
    Vote,
    /// The node campaigns like a chosen successor (Thesis 3.10). The voters answer even if they
    /// have recently heard from a leader, and they ignore priorities. The winner still needs an
    /// up-to-date log and a quorum.
    ///
    /// Use this only if you know that the leader has failed. It deposes a healthy leader even if
    /// this node loses. Never use it if any node of the group has
    /// [`Config::lease_reads`](crate::Config::lease_reads).
    Forced,
}

impl<S: Storage> RawNode<S> {
    /// Starts an election immediately, without waiting for the election timeout. If pre-votes are
    /// enabled, the node asks for them first.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node is not allowed to campaign.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.campaign_as(self.raft.usual_election())
    }

    /// Like [`campaign`](Self::campaign), but `kind` decides how the election begins, and not
    /// [`Config::pre_vote`](crate::Config::pre_vote).
    ///
    /// # Errors
    ///
    /// Returns the reason if the node is not allowed to campaign.
    pub fn campaign_as(&mut self, kind: ElectionKind) -> Result<(), CampaignError> {
        self.active().campaign_as(kind)
    }

    /// Requests that the voter `transferee` becomes the leader (Thesis 3.10). You can call this
    /// method on any node that knows the current leader.
    ///
    /// During the transfer, the leader rejects proposals and serves no lease reads. It gives up the
    /// transfer after an election timeout. [`drive`](Self::drive) passes the result to
    /// [`Duties::end_transfer`](crate::Duties::end_transfer), and [`ready`](Self::ready) returns it
    /// in [`Ready::transfer_outcomes`](crate::Ready::transfer_outcomes).
    ///
    /// # Errors
    ///
    /// Returns the reason if the transfer was not started.
    pub fn transfer_leader(&mut self, transferee: NodeId) -> Result<(), TransferError> {
        self.active().transfer_leader(transferee)
    }

    /// Ends the requested transfer of this leader, which then accepts proposals again. Returns
    /// whether there was such a transfer.
    ///
    /// With [`Config::lead_until_replaced`](crate::Config::lead_until_replaced), the leader may
    /// already have asked its successor to take over. The successor can then still do so, and the
    /// leader does not get its lease back.
    pub fn cancel_transfer(&mut self) -> bool {
        self.active().cancel_transfer()
    }

    /// Makes this follower forget its leader. Call this method if you know from another source that
    /// the leader has failed.
    ///
    /// After this call, the node can vote for another candidate immediately, and need not wait for
    /// an election timeout. The leader itself is not affected: it continues to lead until a
    /// majority has elected another node.
    ///
    /// Returns whether the node has forgotten a leader. With
    /// [`Config::lease_reads`](crate::Config::lease_reads), the node keeps its leader while the
    /// lease of that leader may be valid, and returns `false`.
    pub fn forget_leader(&mut self) -> bool {
        self.active().forget_leader()
    }

    /// Makes this node a follower that knows no leader. If `term` is later than the current term,
    /// the node also enters this term.
    ///
    /// If this node was the leader, the group has no leader until an election timeout has passed.
    /// Prefer [`transfer_leader`](Self::transfer_leader).
    pub fn step_down(&mut self, term: Term) {
        self.active().step_down(term);
    }

    /// Changes [`Config::pre_vote`](crate::Config::pre_vote) until the next start.
    pub fn set_pre_vote(&mut self, is_enabled: bool) {
        self.active().core.config.pre_vote = is_enabled;
    }

    /// Changes [`Config::check_quorum`](crate::Config::check_quorum) until the next start. The
    /// check stays enabled with [`Config::lease_reads`](crate::Config::lease_reads), because leases
    /// require it.
    pub fn set_check_quorum(&mut self, is_enabled: bool) {
        let config = &mut self.active().core.config;
        config.check_quorum = is_enabled || config.lease_reads;
    }

    /// Replaces the ticks that have elapsed without a leader, and the random election timeout. The
    /// timeout lasts until the node chooses the next one, for example in an election. This also
    /// cancels the early election that the node has planned after a split vote.
    ///
    /// Returns `false` and changes nothing on a leader, and with
    /// [`Config::lease_reads`](crate::Config::lease_reads).
    pub fn set_election_clock(&mut self, elapsed_ticks: u32, timeout_ticks: u32) -> bool {
        self.active()
            .set_election_clock(elapsed_ticks, timeout_ticks)
    }
}
