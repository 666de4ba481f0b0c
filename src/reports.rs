//! The calls with which the embedder reports its work.
//!
//! Owns what a node has learned about its run loop. A loop that only uses `advance` may drop a
//! `Ready`, which the node notices at the next `advance`. Until then, the node withholds the work
//! that would build on that `Ready`. A loop that reports its work in parts is not slowed down.

/// The calls that the embedder has used for writes, and for committed entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Reports {
    /// Whether `advance` has reported entries or a snapshot as applied.
    pub(crate) has_advanced_entries: bool,
    /// Whether the embedder has kept a write apart from its `Ready`.
    pub(crate) has_separate_writes: bool,
    /// Whether the embedder has kept committed entries apart from their `Ready`.
    pub(crate) has_separate_entries: bool,
    /// Whether `take_write` has kept back a commit index for the next write.
    pub(crate) has_deferred_commit: bool,
}

impl Reports {
    /// Returns whether only `advance` reports committed entries.
    pub(crate) const fn advances_entries(self) -> bool {
        self.has_advanced_entries && !self.has_separate_entries
    }
}
