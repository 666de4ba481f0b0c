//! The election timeouts of the nodes in an interaction script.
//!
//! Owns the number of ticks since the election timer was last reset, and the timeout that a script
//! has set. Must not start an election itself: the caller does that.
//!
//! The nodes themselves have election timeouts that are too long to end during a script. Instead,
//! this module counts the ticks, and reports when the script's timeout has passed. The count
//! restarts when the node resets its own election timer.

use almadia::{RawNode, RoleKind, Storage, Term};

/// The minimum election timeout of the nodes in scripts, in ticks.
pub(super) const ELECTION_TICKS: u32 = 3;

/// The longest random election timeout in etcd/raft, in ticks. It is the default here. A script
/// that depends on another timeout sets it.
const LONGEST_TICKS: u32 = 2 * ELECTION_TICKS - 1;

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    elapsed: u32,
    /// The election timeout that the script has set, in ticks. It is valid until the role or the
    /// term of the node changes.
    timeout: Option<u32>,
    /// The role of the node at the last update of this clock. `term` and `ticks_left` are from the
    /// same update.
    role: RoleKind,
    term: Term,
    ticks_left: u32,
}

impl Clock {
    pub(super) fn new<S: Storage>(raft: &RawNode<S>) -> Self {
        Self {
            elapsed: 0,
            timeout: None,
            role: raft.role(),
            term: raft.current_term(),
            ticks_left: raft.ticks_until_action(),
        }
    }

    pub(super) fn set_timeout(&mut self, ticks: u32) {
        self.timeout = Some(ticks);
    }

    /// Updates this clock after a call to the node. `ticks` is the number of ticks that have passed
    /// during the call. If the node has reset its own election timer, the count of ticks restarts
    /// at zero.
    pub(super) fn observe<S: Storage>(&mut self, raft: &RawNode<S>, ticks: u32) {
        let now = Self::new(raft);
        let goes_on = now.ticks_left == self.ticks_left.saturating_sub(ticks);
        let elapsed = if goes_on { self.elapsed + ticks } else { 0 };
        // If a node becomes a pre-candidate, this does not count as a change of role.
        let has_changed =
            now.term != self.term || (now.role != self.role && now.role != RoleKind::PreCandidate);
        let timeout = self.timeout.filter(|_| !has_changed);
        *self = Self {
            elapsed,
            timeout,
            ..now
        };
    }

    /// Returns whether the node must start an election now, because its election timeout has
    /// passed. If so, restarts the count of ticks.
    pub(super) fn take_due(&mut self) -> bool {
        let timeout = self.timeout.unwrap_or(LONGEST_TICKS);
        let is_due = self.role != RoleKind::Leader && self.elapsed >= timeout;
        if is_due {
            self.elapsed = 0;
        }
        is_due
    }
}
