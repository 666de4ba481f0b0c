//! The output of a node, collected from several `Ready`s until the script processes it.
//!
//! Owns the combination of several `Ready`s into the one `Ready` that a node of etcd/raft would
//! have created, and the text of that `Ready`. Must not depend on how the output is processed.

use almadia::{
    Body, Entry, HardState, LogIndex, MemStorage, Message, NodeId, Payload, ReadState, Ready,
    RoleKind, Snapshot, Term,
};

use super::describe;
use super::mail::{Mail, OwnAnswer, waits_for_disk};
use crate::checker::is_covered;

/// The content of several `Ready`s, combined into one.
#[derive(Clone, Debug, Default)]
pub(super) struct Output {
    /// Messages that may be sent immediately.
    pub(super) at_once: Vec<Message>,
    /// Messages that must wait until all data in this output is durable. They are for other nodes,
    /// or for the node itself.
    pub(super) after_persist: Vec<Mail>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) entries: Vec<Entry>,
    /// The latest hard state that must be written, if there is one.
    pub(super) hard_state: Option<HardState>,
    /// Whether a node of etcd/raft would request an fsync for these writes.
    must_sync: bool,
    /// Whether the node requests an fsync of only its commit index, which no membership change
    /// explains yet.
    syncs_commit: bool,
    /// The texts of messages that the node wants to send immediately, although they depend on data
    /// that is not durable yet. This would be a bug in almadia, so the script shows these messages.
    too_early: Vec<String>,
    pub(super) committed: Vec<Entry>,
    /// The index for the next call of `RawNode::applied`. That call reports that the snapshot and
    /// all committed entries in this output are applied.
    pub(super) applies_to: Option<LogIndex>,
    pub(super) read_states: Vec<ReadState>,
    /// The numbers of the combined `Ready`s, in order.
    pub(super) numbers: Vec<u64>,
}

/// The part of a node's state that a script shows only after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) leader: Option<NodeId>,
    pub(super) role: RoleKind,
}

impl Output {
    /// Adds a `Ready` of `node`. `leads_in` is the term of the node if it is the leader, and
    /// otherwise `None`. `durable` is the content of the node's disk.
    pub(super) fn add(
        &mut self,
        ready: Box<Ready>,
        node: NodeId,
        leads_in: Option<Term>,
        durable: &MemStorage,
    ) {
        let number = ready.number;
        let has_voted = has_voted(&ready, self.hard_state.unwrap_or(durable.hard_state()));
        if has_voted || ready.snapshot.is_some() || !ready.entries.is_empty() {
            self.must_sync |= asks_for_sync(&ready, has_voted);
        } else {
            self.syncs_commit |= ready.must_sync;
        }
        self.hard_state = ready.hard_state.or(self.hard_state);
        let messages = ready.messages.iter();
        let too_early = messages.filter(|it| !is_covered(durable, durable.hard_state(), it));
        self.too_early
            .extend(too_early.map(|it| Mail::Message(it.clone()).describe()));
        self.numbers.push(number);
        self.applies_to = ready.applies_to().or(self.applies_to);
        self.read_states.extend(ready.read_states);
        if let Some(snapshot) = ready.snapshot.map(|snapshot| *snapshot) {
            // The snapshot replaces all earlier entries that were not written or applied yet.
            self.entries.clear();
            self.committed.clear();
            self.snapshot = Some(snapshot);
        }
        let entries = || ready.entries.iter().flatten();
        if let Some(first) = entries().next() {
            self.entries.retain(|entry| entry.index() < first.index());
        }
        self.entries.extend(entries().cloned());
        let committed = ready.committed_entries.iter().flatten();
        self.committed.extend(committed.cloned());
        if let (Some(term), Some(last)) = (leads_in, entries().last()) {
            self.after_persist.push(Mail::Own(OwnAnswer {
                node,
                kind: "MsgAppResp",
                term,
                index: last.index(),
                number,
            }));
        }
        for message in ready.messages {
            if waits_for_disk(&message.body) {
                self.after_persist.push(Mail::Message(message));
            } else {
                self.at_once.push(message);
            }
        }
        for message in ready.messages_after_persist {
            if matches!(message.body, Body::RequestVote(_)) {
                self.at_once.push(message);
            } else {
                self.after_persist.push(Mail::Message(message));
            }
        }
    }

    pub(super) const fn needs_sync(&self) -> bool {
        self.must_sync || self.syncs_commit
    }

    /// Takes the entries up to `commit_index` from the `next` output. They have waited for this
    /// write.
    pub(super) fn take_released(&mut self, next: &mut Self, commit_index: LogIndex) {
        let count = next
            .committed
            .partition_point(|entry| entry.index() <= commit_index);
        for entry in next.committed.drain(..count) {
            self.syncs_commit &= !matches!(entry.payload, Payload::Change(_));
            self.applies_to = Some(entry.index());
            self.committed.push(entry);
        }
        next.applies_to = next.applies_to.filter(|&index| index > commit_index);
    }

    /// Returns all messages to other nodes. Messages that would wait for the disk in etcd/raft come
    /// last.
    pub(super) fn messages(&self) -> Vec<Mail> {
        let after_persist = self.after_persist.iter().filter_map(|mail| match mail {
            Mail::Message(message) => Some(message),
            Mail::Own(_) | Mail::Appended(_) | Mail::Applied { .. } => None,
        });
        let mut messages: Vec<Message> =
            self.at_once.iter().chain(after_persist).cloned().collect();
        messages.sort_by_key(|message| waits_for_disk(&message.body));
        messages.into_iter().map(Mail::Message).collect()
    }

    /// Returns whether the output is empty. Ignores data that a node of etcd/raft would not return,
    /// for example the numbers of the `Ready`s.
    pub(super) fn is_empty(&self) -> bool {
        self.at_once.is_empty()
            && self.after_persist.is_empty()
            && self.snapshot.is_none()
            && self.entries.is_empty()
            && self.hard_state.is_none()
            && self.committed.is_empty()
            && self.read_states.is_empty()
    }

    /// Returns the text that the script shows for this output. `messages` contains the texts of the
    /// messages. `before` is the state that the script showed last, and `now` is the current state.
    pub(super) fn describe(&self, before: &Seen, now: &Seen, messages: &[String]) -> String {
        let mut lines = Vec::new();
        if (before.leader, before.role) != (now.leader, now.role) {
            lines.push(describe::soft_state(now.leader, now.role));
        }
        if let Some(hard_state) = &self.hard_state {
            lines.push(format!("HardState {}", describe::hard_state(hard_state)));
        }
        if !self.read_states.is_empty() {
            let states = describe::read_states(&self.read_states);
            lines.push(format!("ReadStates {states}"));
        }
        section(&mut lines, "Entries:", &describe::entries(&self.entries));
        if let Some(snapshot) = &self.snapshot {
            lines.push(format!("Snapshot {}", describe::snapshot(snapshot)));
        }
        let committed = describe::entries(&self.committed);
        section(&mut lines, "CommittedEntries:", &committed);
        section(&mut lines, "Messages:", messages);
        let too_early = self.too_early.iter();
        lines.extend(too_early.map(|message| format!("before it is durable: {message}")));
        if lines.is_empty() {
            return "<empty Ready>".to_owned();
        }
        format!(
            "Ready MustSync={}:\n{}\n",
            self.needs_sync(),
            lines.join("\n")
        )
    }
}

/// Returns whether a node of etcd/raft would request an fsync for this `Ready`.
///
/// Usually, the result is `ready.must_sync`. There is one exception: a `Ready` with a snapshot, but
/// without entries and without a new term or vote. For such a `Ready`, almadia must request an
/// fsync, but etcd/raft does not request one. So the result is the opposite of `ready.must_sync`:
///
/// * If `ready.must_sync` is `true`, almadia is correct. The result is `false`, as in etcd/raft.
/// * If `ready.must_sync` is `false`, almadia has a bug. The result is `true`, so that the script
///   fails.
fn asks_for_sync(ready: &Ready, has_voted: bool) -> bool {
    let is_snapshot_alone = ready.snapshot.is_some() && ready.entries.is_empty() && !has_voted;
    ready.must_sync != is_snapshot_alone
}

/// Returns whether this `Ready` has another term or vote than the hard state `before`.
fn has_voted(ready: &Ready, before: HardState) -> bool {
    let vote = |hard_state: &HardState| (hard_state.current_term, hard_state.voted_for);
    ready
        .hard_state
        .is_some_and(|after| vote(&after) != vote(&before))
}

fn section(lines: &mut Vec<String>, title: &str, content: &[String]) {
    if !content.is_empty() {
        lines.push(title.to_owned());
        lines.extend_from_slice(content);
    }
}
