//! The decisions that a program takes from the values that its node shows.
//!
//! The context of a proposal records these values, so each node can check them when it applies the
//! entry.

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::super::Codec as _;
use super::super::raft::prelude::*;
use super::{Disk, Error, Program, StateRole, is_change};

/// Returns a short checksum of these voters.
fn checksum(voters: &[u64]) -> u8 {
    voters.iter().fold(0, |sum, id| sum ^ (1 << (id % 8)))
}

/// Returns whether all nodes omit `apply_conf_change` for this entry.
pub(super) fn is_rejected(entry: &Entry) -> bool {
    entry.context.first() == Some(&1)
}

/// Checks that a successful call of `apply_conf_change` has done something.
pub(super) fn check_effect(entry: &Entry, members: &ConfState) {
    let mut change = ConfChange::default();
    if entry.get_entry_type() == EntryType::EntryConfChange {
        change.merge_from_bytes(&entry.data).unwrap();
    }
    let is_added = change.node_id != 0 && change.get_change_type() == ConfChangeType::AddNode;
    assert_eq!(
        members.voters.contains(&change.node_id),
        is_added,
        "a change has no effect"
    );
}

impl Program {
    /// Makes a proposal with a context, and returns whether the node has accepted it.
    pub(super) fn propose_with(
        &mut self,
        is_rejected: bool,
        propose: impl FnOnce(&mut RawNode<Disk>, Vec<u8>) -> Result<(), Error>,
    ) -> bool {
        let raft = &self.node.raft;
        let (leads, index, term) = (
            raft.state == StateRole::Leader,
            raft.raft_log.last_index() + 1,
            raft.term,
        );
        let voters = checksum(&raft.prs().conf().to_conf_state().voters);
        let context = vec![
            is_rejected.into(),
            leads.into(),
            index as u8,
            term as u8,
            voters,
        ];
        let is_accepted = self
            .call("propose", |it| propose(it, context.clone()))
            .is_ok();
        if is_accepted && leads {
            self.callbacks.insert((index, term), context);
        }
        is_accepted
    }

    /// Compares an entry with the values that the leader has shown before its proposal.
    pub(super) fn check_proposal(&mut self, entry: &Entry) {
        if let Some(context) = self.callbacks.remove(&(entry.index, entry.term)) {
            let is_dropped = entry.data.is_empty() && !is_change(entry);
            assert!(
                is_dropped || entry.context[..] == context[..],
                "a callback gets another entry"
            );
        }
        let [_, 1, index, term, voters] = entry.context[..] else {
            return;
        };
        assert_eq!(
            (entry.index as u8, entry.term as u8),
            (index, term),
            "an entry misses its callback"
        );
        let known = &self.node.store().machine.members.voters;
        if is_change(entry)
            && self.choices.knows_members()
            && !self.choices.repeats_changes()
            && !known.is_empty()
        {
            assert_eq!(
                checksum(known),
                voters,
                "a change applies to other members than were checked"
            );
        }
    }

    /// A synchronous run loop without a limit has applied all committed entries after each pass.
    /// `shown` is the commit index after `advance`, because a change that is applied later can
    /// raise it.
    pub(super) fn check_commit_index(&self, shown: u64) {
        let disk = self.node.store();
        if self.choices.settings.max_committed_size_per_ready == u64::MAX {
            assert!(
                shown <= disk.machine.applied,
                "a snapshot at the commit index would lose commands"
            );
            let is_stored = self.choices.stores_light_commit && disk.log.hard_state.term > 0;
            assert!(
                !is_stored || disk.log.hard_state.commit == shown.max(self.missing_commit),
                "a restart at the commit index would repeat commands"
            );
        }
    }

    pub(super) fn check_members_of_snapshot(&self) {
        if let Some(snapshot) = self.node.snap() {
            let shown = self.node.raft.prs().conf().to_conf_state();
            let voters = &snapshot.get_metadata().get_conf_state().voters;
            assert_eq!(
                checksum(&shown.voters),
                checksum(voters),
                "the node hides the members of its snapshot"
            );
        }
    }
}
