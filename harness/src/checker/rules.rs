//! The local rules on which safe elections and membership changes depend.
//!
//! Owns the checks of these rules. A broken rule causes damage only in rare schedules, but is
//! itself frequent. The model checker uses the free functions too. `promises.rs` has the rules for
//! messages.

use almadia::{Entry, HardState, LogIndex, NodeId, Payload, RoleKind, Term};

use super::{Checked, Checker};
use crate::embedder::{Embedder, Store};
use crate::host::Host;
use crate::kind::Kind;
use crate::node::Node;
use crate::violation::ViolationKind;

pub(super) fn broken(node: NodeId, what: String) -> Checked {
    Err(ViolationKind::RuleBroken { node, what })
}

/// Checks that a log has at most one membership change beyond its commit index.
pub(crate) fn check_uncommitted_changes(
    node: NodeId,
    mut changes: impl Iterator<Item = LogIndex>,
) -> Checked {
    match (changes.next(), changes.next()) {
        (Some(first), Some(second)) => broken(
            node,
            format!("has the membership changes {first} and {second} beyond its commit index"),
        ),
        _ => Ok(()),
    }
}

/// Checks that a membership change is applied only after its commit is durable.
pub(crate) fn check_applied_change(node: NodeId, entry: &Entry, durable: HardState) -> Checked {
    let (index, commit) = (entry.index(), durable.committed());
    if matches!(entry.payload, Payload::Change(_)) && index > commit {
        let what = format!(
            "applied the membership change {index}, but its durable commit index is {commit}"
        );
        return broken(node, what);
    }
    Ok(())
}

/// Checks that a node that joins without a membership begins its log with a snapshot.
pub(super) fn check_first_entry<E: Embedder>(host: &Host<E>, entry: &Entry) -> Checked {
    let needs_snapshot = host.has_joined && !host.replays_members && host.kind == Kind::Almadia;
    if needs_snapshot && entry.index() == LogIndex(1) {
        return broken(host.id, "took entries before it had a membership".into());
    }
    Ok(())
}

impl Checker {
    /// Checks the rules for the commit index of a node whose log is known. Nodes of raft-rs break
    /// them, and pass the results on.
    pub(super) fn check_commit_rules<E: Embedder>(&self, host: &Host<E>, at: usize) -> Checked {
        if !self.checks.durability || self.has_seen_raft_rs || self.has_lost_commits {
            return Ok(());
        }
        let (term, commit) = (self.seen[at].term, self.seen[at].commit);
        let mut earlier = self.commit_of_term.range(..=term).rev();
        if commit > LogIndex::ZERO && !earlier.any(|(_, &index)| index >= commit) {
            let what =
                format!("is in term {term}, but has the commit index {commit} of a later term");
            return broken(host.id, what);
        }
        let log = &self.logs[at];
        let uncommitted = (commit.0 + 1..).map_while(|index| log.at(LogIndex(index)));
        let changes = uncommitted.filter(|&id| self.known(id).is_some_and(|it| it.is_change));
        check_uncommitted_changes(host.id, changes.map(|id| id.index))
    }

    pub(crate) fn check_apply_rule<E: Embedder>(&self, host: &Host<E>, entry: &Entry) -> Checked {
        if !self.checks.durability || host.kind != Kind::Almadia {
            return Ok(());
        }
        if !host.sync_commit_of_changes {
            return match matches!(entry.payload, Payload::Change(_)) && !host.disk.holds(entry.id) {
                true => broken(
                    host.id,
                    format!(
                        "applied the membership change {} before it was durable",
                        entry.id
                    ),
                ),
                false => Ok(()),
            };
        }
        check_applied_change(host.id, entry, host.disk.durable.hard_state())
    }

    /// Returns the role and the term of a node, if an election waits until its vote is durable.
    pub(crate) fn voting<E: Embedder>(&self, host: &Host<E>) -> Option<(RoleKind, Term)> {
        let node = host.node.as_ref().and_then(Node::as_almadia)?;
        let (own, durable) = (node.hard_state(), host.disk.durable.hard_state());
        let is_writing = own.voted_for.is_some()
            && (own.current_term, own.voted_for) != (durable.current_term, durable.voted_for);
        let is_voting = self.checks.durability && is_writing && node.leader().is_none();
        let is_voting = is_voting && node.role() != RoleKind::PreCandidate;
        is_voting.then(|| (node.role(), own.current_term))
    }

    /// Checks that ticks have started no election on such a node.
    pub(crate) fn check_still_voting<E: Embedder>(
        &self,
        host: &Host<E>,
        before: Option<(RoleKind, Term)>,
    ) -> Checked {
        match before {
            Some((_, term)) if self.voting(host) != before => broken(
                host.id,
                format!("campaigned while it stored its vote of term {term}"),
            ),
            Some(_) | None => Ok(()),
        }
    }
}
