//! What a crash leaves on the disk of a program, and how the program starts from it.

use super::super::raft::prelude::*;
use super::super::storage::{Disk, Machine};
use super::{Error, Program, is_change, open};
use crate::generated::choices::Storing;
use crate::generated::world::{Crash, Process};

/// One of the separate writes of a `Ready`.
#[derive(Clone, Copy)]
enum Part {
    /// The state in a snapshot, without the log and the members.
    State,
    Snapshot,
    Entries,
    HardState,
}

impl Program {
    /// Stores only some parts of this `Ready` and restarts, if a crash is due. Returns whether it
    /// was.
    pub(super) fn crashes_in(&mut self, ready: &Ready) -> bool {
        use Part::{Entries, HardState, Snapshot, State};

        let choices = self.choices;
        let mut parts = match choices.storing {
            Storing::Atomic => return false,
            // raft 0.7 does not start with a commit index or a state that is ahead of its log.
            _ if !choices.is_unrepaired => vec![Snapshot, Entries, HardState],
            Storing::HardStateFirst => vec![HardState, State, Snapshot, Entries],
            Storing::HardStateAfterSnapshot => vec![State, Snapshot, HardState, Entries],
            Storing::HardStateLast => vec![State, Snapshot, Entries, HardState],
        };
        let (snapshot, has_snapshot) = (ready.snapshot(), !ready.snapshot().is_empty());
        parts.retain(|part| match part {
            State => has_snapshot && choices.stores_applied && !choices.trusts_applied,
            Snapshot => has_snapshot,
            Entries => !ready.entries().is_empty(),
            HardState => ready.hs().is_some(),
        });
        let changes = ready.entries().iter().filter(|it| is_change(it));
        let is_due = |it: &mut Crash| parts.len() > 1 && changes.count() >= it.changes;
        let Some(Crash { writes, .. }) = self.crash.take_if(is_due) else {
            return false;
        };
        // The disk completes the earlier writes first.
        (self.unpersisted, self.synced_commit) = (None, u64::MAX);
        let disk = self.node.mut_store();
        parts.truncate(writes.min(parts.len() - 1));
        for part in &parts {
            match part {
                State => {
                    disk.machine = Machine {
                        members: disk.machine.members.clone(),
                        ..Machine::of(snapshot)
                    }
                }
                Snapshot => disk.restore(snapshot),
                Entries => disk.append(ready.entries()),
                HardState => disk.log.hard_state = ready.hs().unwrap().clone(),
            }
        }
        self.start_again(matches!(parts.last(), Some(State)).then_some(snapshot));
        true
    }

    /// Starts after a loss of power. If the node refuses this, the operator follows the remedy in
    /// the error.
    pub(super) fn start_again(&mut self, unfinished: Option<&Snapshot>) {
        let mut disk = self.node.store().clone();
        if let Some((.., durable)) = self.unpersisted.take() {
            disk.log = durable;
        }
        self.unapplied.clear();
        self.callbacks.clear();
        self.restored = None;
        let state = &mut disk.log.hard_state;
        if self.choices.is_unrepaired {
            state.commit = state.commit.min(self.synced_commit);
        }
        // raft 0.7 does not start with a commit index below the applied entries.
        if state.term > 0 && !self.choices.is_unrepaired {
            state.commit = state.commit.max(disk.machine.applied);
        } else if state.term > 0 && self.choices.forgets_term {
            state.commit = state.commit.max(disk.log.snapshot.get_metadata().index);
        }
        if let Err(error) = self.start_from(disk.clone()) {
            let may_be_outdated = error.to_string().contains("may be outdated");
            assert!(
                self.choices.is_unrepaired && (may_be_outdated || unfinished.is_some()),
                "{error}"
            );
            match unfinished {
                Some(snapshot) => disk.restore(snapshot),
                None => disk.log.hard_state.commit = disk.machine.applied,
            }
            self.start_from(disk).unwrap();
        }
        self.synced_commit = self.node.store().log.hard_state.commit;
        let is_missing = self.synced_commit > self.node.store().last_index().unwrap();
        self.missing_commit = if is_missing { self.synced_commit } else { 0 };
    }

    fn start_from(&mut self, mut disk: Disk) -> Result<(), Error> {
        let mut saved = Machine::of(&disk.log.snapshot);
        if disk.log.snapshot.is_empty() {
            saved.members = self.first.clone();
        }
        if !self.choices.stores_members {
            disk.machine.members = saved.members;
        }
        if !self.choices.stores_applied {
            (disk.machine.applied, disk.machine.commands) = (saved.applied, saved.commands);
        }
        let mut entries = disk.log.entries.clone();
        entries.retain(|it| {
            saved.applied < it.index
                && it.index <= disk.machine.applied
                && !self.choices.stores_members
        });
        let applied = match self.choices.trusts_applied && self.choices.stores_members {
            true => self.node.raft.raft_log.applied.max(saved.applied),
            false => disk.machine.applied,
        };
        self.node = open(self.node.raft.id, self.choices, disk, applied)?;
        self.call("new", |_| ());
        let commit = self.node.raft.raft_log.committed;
        let term = self.node.store().term(commit).ok();
        self.applied.extend(
            term.filter(|_| commit > 0 && self.choices.is_unrepaired)
                .map(|it| (commit, it)),
        );
        self.apply_first_members();
        entries.iter().for_each(|it| self.apply_change(it));
        if self.choices.catches_up_at_start {
            self.catch_up();
        }
        Ok(())
    }

    /// Applies the committed entries without a `Ready`, and removes them.
    fn catch_up(&mut self) {
        let committed = self.node.raft.raft_log.committed;
        let mut entries = self.node.store().log.entries.clone();
        entries.retain(|it| it.index <= committed);
        self.apply(entries);
        self.compact();
        // Without a report, raft 0.7 would look for the removed entries in its next election.
        if !self.choices.forgets_term {
            self.call("advance_apply", |it| it.advance_apply_to(committed));
        }
    }
}
