//! Checks of a single node: the changes that are allowed in one call, and the actions that a leader
//! must not omit.
//!
//! Owns the properties that involve only one node. Some numbers must never decrease, a vote must
//! not change, and a leader must commit every entry that it can commit. The checks must not depend
//! on which method of the node was called, or on other machines.

use almadia::{LogIndex, MemStorage, NodeId, RawNode, RoleKind, Term};

use super::{Machine, has_quorum};
use crate::violation::ViolationKind;

type Checked = Result<(), ViolationKind>;

/// The state of a node before or after a call. The numbers must never decrease. The vote must not
/// change within a term.
#[derive(Clone, Copy)]
pub(super) struct Seen {
    pub(super) term: Term,
    pub(super) commit: LogIndex,
    pub(super) leads: bool,
    applied: LogIndex,
    vote: Option<NodeId>,
}

impl Seen {
    pub(super) fn of(node: &RawNode<MemStorage>) -> Self {
        Self {
            term: node.current_term(),
            commit: node.commit_index(),
            leads: node.role() == RoleKind::Leader,
            applied: node.last_applied(),
            vote: node.hard_state().voted_for,
        }
    }

    /// Compares the state before a call (`self`) with the state `after` it.
    pub(super) fn check(&self, after: &Self, node: NodeId) -> Checked {
        let numbers = [
            ("current term", self.term.0, after.term.0),
            ("commit index", self.commit.0, after.commit.0),
            ("last applied", self.applied.0, after.applied.0),
        ];
        for (what, before, after) in numbers {
            check_grows(node, what, before, after)?;
        }
        match (self.vote, after.vote) {
            (Some(first), second) if self.term == after.term && second != Some(first) => {
                Err(match second {
                    Some(second) => ViolationKind::VotedTwice {
                        voter: node,
                        term: after.term,
                        first,
                        second,
                    },
                    None => ViolationKind::WentBack {
                        node,
                        what: "vote within the term",
                        before: first.get(),
                        after: 0,
                    },
                })
            }
            (Some(_) | None, _) => Ok(()),
        }
    }
}

fn check_grows(node: NodeId, what: &'static str, before: u64, after: u64) -> Checked {
    if after < before {
        return Err(ViolationKind::WentBack {
            node,
            what,
            before,
            after,
        });
    }
    Ok(())
}

/// Checks that the match index of a peer does not decrease while the node is the leader.
pub(super) fn check_matches(
    leader: NodeId,
    before: &[(NodeId, LogIndex)],
    after: &Machine,
) -> Checked {
    let Some(node) = after.node().filter(|_| after.leads()) else {
        return Ok(());
    };
    for &(peer, before) in before {
        if let Some(progress) = node.progress(peer) {
            let after = progress.match_index();
            check_grows(leader, "match index of a peer", before.0, after.0)?;
        }
    }
    Ok(())
}

/// Checks that a leader commits every entry that a quorum has acknowledged, and leaves a joint
/// configuration automatically if required. Without this check, a cluster that never makes progress
/// would pass.
pub(super) fn check_diligence(machine: &Machine) -> Checked {
    let Some(node) = machine.node().filter(|_| machine.leads()) else {
        return Ok(());
    };
    let status = node.basic_status();
    let omitted = |what| ViolationKind::Omitted {
        leader: machine.id,
        what,
    };
    let membership = node.membership();
    for place in machine.log.iter().rev() {
        if place.id.term < status.current_term || place.id.index <= status.commit_index {
            break;
        }
        let has_acknowledged = |voter| {
            let acknowledged = if voter == machine.id {
                status.persisted_index
            } else {
                let progress = node.progress(voter);
                progress.map_or(LogIndex::ZERO, almadia::Progress::match_index)
            };
            acknowledged >= place.id.index
        };
        if has_quorum(membership, has_acknowledged) {
            return Err(omitted(format!("commit {}", place.id)));
        }
    }
    let rests = status.last_applied == status.last_log.index && status.transferee.is_none();
    if rests && membership.is_joint() && membership.auto_leave() {
        return Err(omitted("leave the joint configuration".into()));
    }
    Ok(())
}
