//! How far a state machine has come in its log, for the cursors of its feed.

use super::Replica;
use crate::machine::Machine;
use crate::membership::{Directive, Split, SplitStage};

/// The place of a state machine in its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The term and the index of the last applied entry.
    pub(crate) term: u64,
    pub(crate) applied: u64,
    /// The state machine has applied the commands below this index.
    pub(crate) next: u64,
    /// The last split. No other one that began at `unsplit_from` or later was completed.
    pub(crate) split: Option<Split>,
    pub(crate) unsplit_from: u64,
}

/// [`Progress::unsplit_from`] for the split with this index. The state stores only its last split,
/// so a replica knows this only if it has applied that split itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unsplit {
    split_index: u64,
    from: u64,
}

impl<M: Machine> Replica<M> {
    pub(crate) fn progress(&self) -> Progress {
        let last = self.state.last_applied;
        // After a failure of its disk, the state machine lacks commands of the applied entries.
        let first_pending = self.pending_commands().map(|(first, _)| first);
        let split = self.state.split();
        Progress {
            term: last.term.0,
            applied: last.index.0,
            next: first_pending.unwrap_or(last.index.next()).0,
            split,
            unsplit_from: split.map_or(0, |it| self.unsplit_from(it)),
        }
    }

    const fn unsplit_from(&self, split: Split) -> u64 {
        if self.unsplit.split_index == split.index {
            self.unsplit.from
        } else {
            split.index
        }
    }

    /// Applies the directive at `index`, and remembers the split that it replaces.
    pub(super) fn apply_directive(&mut self, directive: Directive, index: u64) {
        let from = self.state.split().map_or(0, |it| match it.stage {
            SplitStage::Done => it.index + 1,
            SplitStage::Frozen | SplitStage::Aborted => self.unsplit_from(it),
        });
        self.state.directed_mut().apply(directive, index);
        if self.state.split().is_some_and(|it| it.index == index) {
            self.unsplit = Unsplit {
                split_index: index,
                from,
            };
        }
    }
}
