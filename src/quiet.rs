//! Facts that let an idle node skip unnecessary work.
//!
//! Owns two facts: for how many ticks the node only has to advance its clock, and whether `ready`
//! and `drive` would find any work. `raw_node.rs` calculates them.

use core::fmt;
use core::hash::{Hash, Hasher};

/// Facts about an idle node. They follow from the other state of the node, so comparisons of nodes
/// ignore them, and the debug output does not show them.
#[derive(Clone, Copy)]
pub(crate) struct Quiet {
    /// Until the clock reaches this value, a tick advances the clock and does nothing else.
    pub(crate) until: u32,
    /// Whether it is certain that no peer needs a message.
    pub(crate) peers_served: bool,
    /// Whether it is certain that `ready` and `drive` would find no work.
    pub(crate) has_no_ready: bool,
    /// Whether the node was idle at the last tick, and has received no other input since then.
    pub(crate) since_last_tick: bool,
}

impl Quiet {
    /// No fact is known, so the node must check for work.
    pub(crate) const NONE: Self = Self {
        until: 0,
        peers_served: false,
        has_no_ready: false,
        since_last_tick: false,
    };

    /// Returns the facts after an input that caused no work. Keeps `peers_served` and
    /// `has_no_ready`, because they are still valid. Resets `until` and `since_last_tick`, so the
    /// next tick checks for work again.
    pub(crate) const fn interrupted(self) -> Self {
        Self {
            until: 0,
            since_last_tick: false,
            ..self
        }
    }
}

impl fmt::Debug for Quiet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("-")
    }
}

impl PartialEq for Quiet {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Quiet {}

impl Hash for Quiet {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
