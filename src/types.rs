//! Basic values: node ids, terms, log positions and the hard state.
//!
//! Owns the plain values of Figure 2 of the Raft paper. Depends on no other module, so this file is
//! a good start if you read the code.

use core::fmt;
use core::num::{NonZeroU64, ParseIntError};
use core::ops::Add;
use core::str::FromStr;

/// The id of a node. It must be unique within the group, and must never be used again for another
/// node.
///
/// Zero is not a valid id. If there may be no node, as in *votedFor* of the paper, the type is
/// `Option<NodeId>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    pub(crate) const MIN: Self = Self(NonZeroU64::MIN);

    /// Returns the id with this number, or `None` for zero, which is not a valid id.
    #[must_use]
    pub const fn new(id: u64) -> Option<Self> {
        match NonZeroU64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the id as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl From<NonZeroU64> for NodeId {
    fn from(id: NonZeroU64) -> Self {
        Self(id)
    }
}

/// Parses a decimal number, the format that [`Display`](fmt::Display) writes. Zero is an error.
impl FromStr for NodeId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A term, which is the logical clock of Raft (Raft 5.1). Term zero means that no election has
/// taken place yet.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// The term before the first election.
    pub const ZERO: Self = Self(0);
    /// The largest term that a message can contain. It is only half of the largest `u64`, so that
    /// calculations with a term from the network cannot overflow.
    pub const MAX: Self = Self(u64::MAX >> 1);

    /// Returns the next term. If this term is the largest `u64`, returns the same term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A position in the log. The first entry has index 1. Zero is the position before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);
    /// The largest index that a message can contain: see [`Term::MAX`].
    pub const MAX: Self = Self(u64::MAX >> 1);

    /// Returns the next position. If this position is the largest `u64`, returns the same position.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous position, or zero if this position is zero.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the distance from `earlier` to this position. Returns zero if `earlier` is not
    /// before this position.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Returns the position that is `count` entries later. If this position would be too large for a
/// `u64`, returns the largest `u64`.
impl Add<u64> for LogIndex {
    type Output = Self;

    fn add(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

impl fmt::Debug for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The term and index of an entry. Together they identify one entry forever (Log Matching,
/// Raft 5.3).
///
/// Do not change the order of the fields: the derived `Ord` must compare `term` before `index`.
/// Then the log whose last entry has the greater id is the more up-to-date one (Raft 5.4.1).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The position of the entry.
    pub index: LogIndex,
}

impl LogId {
    /// The position before the first entry.
    pub const ZERO: Self = Self {
        term: Term::ZERO,
        index: LogIndex::ZERO,
    };

    /// Creates a log id from a term and an index.
    #[must_use]
    pub const fn new(term: u64, index: u64) -> Self {
        Self {
            term: Term(term),
            index: LogIndex(index),
        }
    }

    /// Returns whether this value is a valid position in a log.
    ///
    /// A valid position is either [`LogId::ZERO`], or a term and an index that are both above zero
    /// and do not exceed their maximum.
    #[must_use]
    pub const fn is_position(self) -> bool {
        (self.term.0 == 0) == (self.index.0 == 0)
            && self.term.0 <= Term::MAX.0
            && self.index.0 <= LogIndex::MAX.0
    }
}

impl fmt::Debug for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Writes `term/index`, the same format as in the log messages of etcd/raft.
impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// The state that a node must persist in addition to its log (Figure 2, persistent state).
///
/// The term and the vote must never be lost, because the node could then vote twice in one term.
///
/// The commit index is less important. It allows a restarted node to apply entries before it hears
/// from the leader. A crash is allowed to undo a write that contains only a new commit index,
/// unless a later write is durable.
///
/// If only the later write remained, the node could campaign with an outdated membership. For
/// example:
///
/// * Write 1 stores that an entry is committed. This entry makes the group enter a joint
///   configuration.
/// * Write 2 stores the next entry, which makes the group leave this configuration.
/// * A crash undoes write 1, but not write 2.
/// * After the restart, the node does not know that the first entry is committed. So it still uses
///   the membership before the change.
/// * The node could then win an election with the votes of nodes that are no longer voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term that the node has seen (*currentTerm*).
    pub current_term: Term,
    /// The node that received this node's vote in that term (*votedFor*).
    pub voted_for: Option<NodeId>,
    /// The highest index that is known to be committed (*commitIndex*).
    pub commit_index: LogIndex,
}
