//! The library that a simulated node runs.

/// The Raft implementation that a machine runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The core of almadia.
    #[default]
    Almadia,
    /// raft-rs 0.7.0. This requires the feature `raft-rs`.
    RaftRs(Embedding),
}

impl Kind {
    /// Returns the other implementation. If the result is raft-rs, its run loop works as
    /// `embedding` defines.
    pub(crate) const fn other(self, embedding: Embedding) -> Self {
        match self {
            Self::Almadia => Self::RaftRs(embedding),
            Self::RaftRs(_) => Self::Almadia,
        }
    }
}

/// The way in which the run loop treats the known defects of raft-rs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Embedding {
    /// The run loop avoids the known defects of raft-rs.
    #[default]
    Careful,
    /// The run loop does only what the documentation of raft-rs requires. So the known defects of
    /// raft-rs can cause violations.
    Trusting,
}
