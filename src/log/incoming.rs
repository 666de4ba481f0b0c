//! A snapshot from the leader that has replaced the log of this node, but is not durable yet.
//!
//! Records whether the embedder has received the snapshot. Also decides which indexes the embedder
//! must not report as applied before the snapshot is durable. Knows nothing of the log that the
//! snapshot replaces.

use alloc::boxed::Box;

use crate::entry::Snapshot;
use crate::types::LogIndex;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Incoming {
    snapshot: Snapshot,
    handed_out: bool,
    /// The indexes that the embedder must not report as applied yet. Usually, this is the guard of
    /// `snapshot`. There is one exception: the embedder was still persisting an earlier snapshot
    /// when `snapshot` arrived. Then this is the guard of the earlier snapshot, until that snapshot
    /// is durable.
    guard: Guard,
}

/// The indexes that the embedder must not report as applied until a snapshot is durable: the last
/// index of the snapshot, and all later ones. The state at these indexes depends on the snapshot.
///
/// There is one exception: entries that the embedder had already received to apply when the
/// snapshot arrived. They do not depend on the snapshot, so the embedder can report them as applied
/// at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Guard {
    index: LogIndex,
    /// The last index that the embedder had received to apply before the snapshot arrived.
    applying_before: LogIndex,
}

impl Incoming {
    /// Creates the state of `snapshot`, which has just arrived. `earlier` is the state of the
    /// snapshot that arrived before it, if that one is not durable yet. `applying` is the last
    /// index that the embedder has received to apply.
    pub(crate) fn new(snapshot: Snapshot, earlier: Option<&Self>, applying: LogIndex) -> Self {
        let guard = Guard {
            index: snapshot.last_included.index,
            applying_before: applying,
        };
        let earlier = earlier.filter(|earlier| earlier.is_being_persisted());
        Self {
            snapshot,
            handed_out: false,
            guard: earlier.map_or(guard, |earlier| earlier.guard),
        }
    }

    /// Returns whether the embedder is persisting this snapshot, or the earlier one to which
    /// `guard` belongs.
    fn is_being_persisted(&self) -> bool {
        self.handed_out || self.guard.index != self.snapshot.last_included.index
    }

    pub(crate) const fn is_handed_out(&self) -> bool {
        self.handed_out
    }

    /// Returns the snapshot, unless the embedder has received it.
    pub(crate) fn waiting(&self) -> Option<&Snapshot> {
        (!self.handed_out).then_some(&self.snapshot)
    }

    /// Returns the snapshot that the embedder must persist, or `None` if an earlier call has
    /// already returned it.
    pub(crate) fn hand_out(&mut self) -> Option<Box<Snapshot>> {
        if self.handed_out {
            return None;
        }
        self.handed_out = true;
        Some(Box::new(self.snapshot.clone()))
    }

    /// Returns whether the embedder must not report `index` as applied yet, because the state at
    /// this index depends on a snapshot that is not durable.
    pub(crate) fn forbids(&self, index: LogIndex) -> bool {
        index >= self.guard.index && index > self.guard.applying_before
    }

    /// Notes that a snapshot with the last index `index` is durable. This can be an earlier
    /// snapshot than the one in this struct. Returns whether the snapshot in this struct is durable
    /// now.
    pub(crate) fn persisted(&mut self, index: LogIndex) -> bool {
        let own = self.snapshot.last_included.index;
        if index >= self.guard.index {
            self.guard = Guard {
                index: own,
                applying_before: index,
            };
        }
        index >= own
    }
}
