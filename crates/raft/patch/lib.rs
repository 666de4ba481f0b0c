//! The crate `almadia-raft` under the name `raft`. It replaces raft 0.7 also where another crate
//! depends on it.

pub use implementation::*;
