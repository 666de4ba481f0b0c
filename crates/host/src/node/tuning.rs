//! The tuning constants of the engine and its parts.

/// The number of ticks in one election timeout.
pub(crate) const ELECTION_TICKS: u64 = 20;
