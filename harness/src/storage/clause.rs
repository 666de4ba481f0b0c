//! The rules for a log store. A failed test names the rule that was violated.
//!
//! Owns the list of rules. Their texts are copied from the documentation of `Storage`,
//! `Ready`, `SharedLog` and their types, and a test compares both. Must not depend on how violations are
//! found.

use std::fmt;

/// A rule that a log store must follow, so that a node can use it. [`words`](Self::words) returns
/// the text of the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Clause {
    /// The log contains all entries between its first and its last index.
    NoHole,
    /// In an empty log, the last index is one lower than the first index.
    EmptyLog,
    /// Reads reflect all acknowledged writes.
    ReflectsWrites,
    /// All data that a node can read when it starts is durable, also the commit index.
    DurableAtStart,
    /// Only the embedder changes the stored data.
    OnlyTheEmbedder,
    /// New entries replace the existing entries from the first new index on.
    Replaces,
    /// Only applied entries may be compacted. A durable snapshot must contain them, and the durable
    /// commit index must include them.
    Compaction,
    /// Methods return errors and do not panic.
    NoPanic,
    /// All errors count as failures of the storage. The exceptions are errors for compacted or
    /// temporarily unavailable data.
    Fails,
    /// A store can be opened, and a node can read its initial state.
    Starts,
    /// The initial state contains the last hard state that was persisted.
    HardState,
    /// The initial state contains the first members, or those of the snapshot that has replaced the
    /// log. The members of the last saved snapshot are also correct.
    ConfState,
    /// `entries` returns the requested entries, or at least the first of them.
    Entries,
    /// `entries` does not exceed the size limit, unless the first entry alone is larger.
    MaxBytes,
    /// `entries` returns `StorageError::Compacted` for compacted entries.
    EntriesCompacted,
    /// `term` returns the term of the entry at an index.
    Term,
    /// `term` returns `StorageError::Compacted` for an index below `first_index - 1`.
    TermCompacted,
    /// `term` returns `StorageError::Unavailable` for an index after the log.
    TermUnavailable,
    /// `first_index` returns the index of the first entry in the log.
    FirstIndex,
    /// `last_index` returns the index of the last entry in the log.
    LastIndex,
    /// `snapshot` returns a snapshot that contains at least the requested entry.
    Snapshot,
    /// A snapshot contains the membership as of its last entry.
    SnapshotMembership,
    /// `snapshot` returns `StorageError::TemporarilyUnavailable` if no snapshot is new enough.
    SnapshotUnavailable,
    /// After a crash, the disk contains a whole write, or nothing of it.
    Atomic,
    /// A write with `must_sync` is durable when it is complete.
    MustSync,
    /// An installed snapshot replaces the stored log.
    Installs,
    /// A shared log returns a higher number at each start.
    Start,
    /// Each group belongs to exactly one of the sets that share a log.
    Owns,
    /// A shared log returns the last record of each group of a set, and no others.
    Records,
    /// A batch of a set is atomic, and durable when it is complete.
    Batch,
}

impl Clause {
    /// All rules.
    pub const ALL: [Self; 30] = [
        Self::NoHole,
        Self::EmptyLog,
        Self::ReflectsWrites,
        Self::DurableAtStart,
        Self::OnlyTheEmbedder,
        Self::Replaces,
        Self::Compaction,
        Self::NoPanic,
        Self::Fails,
        Self::Starts,
        Self::HardState,
        Self::ConfState,
        Self::Entries,
        Self::MaxBytes,
        Self::EntriesCompacted,
        Self::Term,
        Self::TermCompacted,
        Self::TermUnavailable,
        Self::FirstIndex,
        Self::LastIndex,
        Self::Snapshot,
        Self::SnapshotMembership,
        Self::SnapshotUnavailable,
        Self::Atomic,
        Self::MustSync,
        Self::Installs,
        Self::Start,
        Self::Owns,
        Self::Records,
        Self::Batch,
    ];

    /// Returns the name of the item in the crate `almadia` whose documentation contains the rule.
    #[must_use]
    pub const fn place(self) -> &'static str {
        match self {
            Self::NoHole
            | Self::EmptyLog
            | Self::ReflectsWrites
            | Self::DurableAtStart
            | Self::OnlyTheEmbedder
            | Self::Replaces
            | Self::Compaction
            | Self::NoPanic
            | Self::Fails => "Storage",
            Self::Starts => "Storage::initial_state",
            Self::HardState => "InitialState::hard_state",
            Self::ConfState => "InitialState::conf_state",
            Self::Entries | Self::EntriesCompacted => "Storage::entries",
            Self::MaxBytes => "EntriesRequest::max_bytes",
            Self::Term | Self::TermCompacted | Self::TermUnavailable => "Storage::term",
            Self::FirstIndex => "Storage::first_index",
            Self::LastIndex => "Storage::last_index",
            Self::Snapshot | Self::SnapshotMembership | Self::SnapshotUnavailable => {
                "Storage::snapshot"
            }
            Self::Atomic => "Ready",
            Self::MustSync => "Ready::must_sync",
            Self::Installs => "Ready::snapshot",
            Self::Start => "multi::SharedLog::start",
            Self::Owns => "multi::SharedLog::owns",
            Self::Records => "multi::SharedLog::records",
            Self::Batch => "multi::Writes",
        }
    }

    /// Returns the text of the rule as in the documentation of `almadia`, but without links.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "it is a table")]
    pub const fn words(self) -> &'static str {
        match self {
            Self::NoHole => {
                "The log is a run of entries from first_index to last_index without a hole"
            }
            Self::EmptyLog => "An empty log has last_index == first_index - 1.",
            Self::ReflectsWrites => "An answer reflects every write that was acknowledged",
            Self::DurableAtStart => {
                "All data returned at startup is durable, also the commit index."
            }
            Self::OnlyTheEmbedder => "Only the embedder changes the storage.",
            Self::Replaces => "they replace the existing entries from the first new index on",
            Self::Compaction => {
                "You may compact the log up to an entry if three conditions are met: the entry is \
                 applied, a durable snapshot contains it, and the durable commit index is not \
                 before it."
            }
            Self::NoPanic => "Methods return errors; they do not panic.",
            Self::Fails => {
                "Two errors do not count as failures: StorageError::Compacted for positions that \
                 compaction has removed, and StorageError::TemporarilyUnavailable from methods \
                 that allow it."
            }
            Self::Starts => {
                "Returns an error if the state cannot be read. The node does not start."
            }
            Self::HardState => {
                "The last hard state that was persisted, or the default value if no hard state was \
                 persisted yet."
            }
            Self::ConfState => {
                "The members with which this node has first started, or those of the snapshot that \
                 has replaced its log."
            }
            Self::Entries => "Returns the requested entries, or at least the first of them.",
            Self::MaxBytes => {
                "The answer stops before the total Entry::size_bytes of its entries exceeds this \
                 limit, but contains at least one entry."
            }
            Self::EntriesCompacted => "StorageError::Compacted if first is below first_index",
            Self::Term => {
                "Returns the term of the entry at index, which is between first_index - 1 and last_index."
            }
            Self::TermCompacted => "StorageError::Compacted for an index below first_index - 1",
            Self::TermUnavailable => "StorageError::Unavailable for an index beyond last_index",
            Self::FirstIndex => {
                "Returns the index of the first entry in the log. If the log is empty, returns the \
                 index that its next entry will have."
            }
            Self::LastIndex => {
                "Returns the index of the last entry, or first_index - 1 if the log is empty."
            }
            Self::Snapshot => {
                "Returns a snapshot of an applied state, for the peer to. The snapshot contains at \
                 least the entry at request_index."
            }
            Self::SnapshotMembership => {
                "The snapshot contains the membership as of its last entry."
            }
            Self::SnapshotUnavailable => {
                "StorageError::TemporarilyUnavailable while the snapshot is being created"
            }
            Self::Atomic => {
                "as one atomic write. After a crash, the disk must contain all of the write or nothing."
            }
            Self::MustSync => "Whether the write needs an fsync.",
            Self::Installs => "Replaces the stored log and the state of the state machine.",
            Self::Start => "higher than at each earlier start, also after a crash",
            Self::Owns => "each group belongs to one of them, by GroupId::shard",
            Self::Records => "Returns the last Change::Record of each group of this set.",
            Self::Batch => "Store the changes in their order, as one atomic write with an fsync",
        }
    }
}

impl fmt::Display for Clause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: \"{}\"", self.place(), self.words())
    }
}
