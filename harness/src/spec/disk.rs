//! The actions behind the writes of a node, and behind the work of its state machine.

use std::collections::BTreeMap;

use almadia::{
    ConfState, Entry, LogIndex, Membership, MembershipChange, NodeId, Payload, Snapshot,
};

use super::lines::{entries, hard_state, list, members, snapshot};
use super::{NodeTrace, Role};
use crate::disk::Write;

impl NodeTrace<'_> {
    pub(crate) fn begin_write(&mut self, write: &Write) {
        if !has_data(write) {
            return;
        }
        // Within `drive`, only the writes show what the node has done.
        if let Some(state) = write.hard_state {
            self.follow_term(state);
            self.commit(state.committed());
        }
        self.append(write.entries.iter().flatten());
        let state = list(write.hard_state.into_iter().map(hard_state));
        let snapshot = list(write.snapshot.iter().map(snapshot));
        let first = write
            .entries
            .iter()
            .flatten()
            .next()
            .map(Entry::index)
            .unwrap_or_default();
        self.act(&format!(
            "beginWrite {state} {snapshot} {first} {}",
            entries(write.entries.iter().flatten())
        ));
    }

    pub(crate) fn complete_write(&mut self, write: &Write) {
        self.known.unsynced += usize::from(has_data(write));
        if write.must_sync {
            self.sync();
        }
    }

    /// Notes that the state machine gets a snapshot, if there is one.
    pub(crate) fn restore(&mut self, snapshot: Option<&Snapshot>) {
        if let Some(snapshot) = snapshot {
            let index = snapshot.last_included.index;
            self.known.applied = self.known.applied.min(index);
            self.act(&format!("restore {index}"));
        }
    }

    pub(crate) fn compact(&mut self, through: LogIndex) {
        self.act(&format!("compact {through}"));
    }

    pub(crate) fn sync(&mut self) {
        for _ in 0..std::mem::take(&mut self.known.unsynced) {
            self.act("completeWrite");
        }
    }

    pub(crate) fn hand_out<'a>(&mut self, committed: impl Iterator<Item = &'a Entry> + Clone) {
        let Some(last) = committed.clone().last() else {
            return;
        };
        let changes = committed
            .clone()
            .filter(|it| matches!(it.payload, Payload::Change(_)));
        self.known.changes.extend(changes.cloned());
        self.known.handed_out = last.index();
        self.act(&format!(
            "handOut {} {} {} {}",
            last.index(),
            self.known.early_entries,
            u8::from(self.known.awaits_commit),
            entries(committed)
        ));
    }

    /// Notes a call of `apply_conf_change`. Only the call for the next change may have an effect.
    pub(crate) fn apply_change(&mut self, called: &MembershipChange) {
        let is_called = |it: &&Entry| matches!(&it.payload, Payload::Change(it) if **it == *called);
        if let Some(entry) = self.known.changes.front().filter(is_called) {
            self.apply(entry.index());
        }
    }

    pub(crate) fn apply(&mut self, index: LogIndex) {
        // The membership of a snapshot never takes effect if a later one has arrived.
        let is_superseded = self.known.handed_out < index && index < self.known.installed;
        if index > self.known.applied && !is_superseded {
            self.known.applied = index;
            self.known.changes.retain(|it| it.index() > index);
            self.act(&format!("apply {index}"));
            self.confirm_reads();
        }
    }

    /// Adds the membership that `drive` has passed to the state machine.
    pub(crate) fn show_members(&mut self, state: &ConfState) {
        self.insert(None, &format!("has {}", members(state)));
    }

    /// Names the commit of a leader in `drive` before it applies entries. No callback shows this
    /// commit until the next write. `matches` are the real match indexes, and `limit` is the next
    /// commit index that the node shows.
    pub(crate) fn commit_after_write(
        &mut self,
        membership: &Membership,
        matches: &BTreeMap<NodeId, LogIndex>,
        limit: LogIndex,
    ) {
        if self.known.role == Role::Leader {
            let stored = |voter| match voter == self.id {
                true => self.known.last_index,
                false => matches.get(&voter).copied().unwrap_or_default(),
            };
            let index = membership.quorum_index(stored).min(limit);
            if self.known.led.last().is_some_and(|it| index >= it.0) {
                self.commit(index);
            }
        }
    }
}

fn has_data(write: &Write) -> bool {
    write.hard_state.is_some() || write.snapshot.is_some() || !write.entries.is_empty()
}
