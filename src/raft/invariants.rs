//! Assertions about the state of a node. They also run in release builds.
//!
//! Owns the assertions that concern several modules. A failed assertion is a bug in this crate, and
//! the node must stop before it causes damage. No input from a peer, an embedder or a `Storage` may
//! make an assertion fail.

use super::{Raft, Role};
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    #[inline(always)]
    pub(super) fn check_invariants(&self) {
        let core = &self.core;
        let last = core.log.last();
        assert!(
            core.log.commit_index() <= last.index,
            "the commit index must be in the log"
        );
        assert!(
            last.term <= core.current_term,
            "the last entry must not have a later term than the node"
        );
        assert!(
            core.durability.log() <= last.index,
            "the last persisted index must be in the log"
        );
        assert!(
            core.log.last_applied() <= core.log.applying(),
            "entries must be returned before they are applied"
        );
        match &self.role {
            Role::Follower(follower) => {
                assert!(
                    follower.leader != Some(core.id()),
                    "a node must not follow itself"
                );
            }
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => {
                assert!(
                    core.voted_for == Some(core.id()),
                    "a candidate must vote for itself"
                );
            }
            Role::Leader(leader) => {
                assert!(
                    core.voted_for == Some(core.id()),
                    "a leader must have voted for itself"
                );
                assert!(
                    core.vote_is_durable(),
                    "a leader's own vote must be durable"
                );
                assert!(
                    core.election_elapsed < core.config.election_timeout_ticks,
                    "a leader must check its quorum in time"
                );
                for (_, progress) in &leader.peers {
                    assert!(
                        progress.match_index < progress.next_index,
                        "the match index must be less than the next index"
                    );
                    assert!(
                        progress.match_index <= last.index,
                        "a peer's match index must be in the leader's log"
                    );
                }
            }
        }
    }
}
