//! The duties of a run loop that a simulated machine can omit.
//!
//! Owns the list of duties, and defines which part of the system must detect each omission.
//! `cluster/omission.rs` omits the duties.

/// A duty of the run loop around a node. [`MachineAction::Omit`](crate::MachineAction::Omit) makes
/// a machine omit a duty from then on.
///
/// If a machine omits a duty, the node or its storage must report this before an acknowledged entry
/// is lost. This rule does not apply to [`SendAfterWrite`](Self::SendAfterWrite), because a node
/// does not know when its messages are sent. Only an observer of the network can detect this
/// omission. The rule also does not apply to [`ApplyChangeFirst`](Self::ApplyChangeFirst), because
/// this omission is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Duty {
    /// Append the entries of a `Ready` to the log.
    AppendEntries,
    /// Store the hard state of a `Ready`.
    StoreHardState,
    /// Install the snapshot of a `Ready` in the log.
    InstallSnapshot,
    /// Call `apply_conf_change` for each committed membership change.
    ApplyChange,
    /// Call `apply_conf_change` before the entry of the membership change is reported as applied. A
    /// machine that omits this duty first reports the entry, and calls `apply_conf_change` at the
    /// next tick. Nodes accept this order, so the omission is harmless.
    ApplyChangeFirst,
    /// Process every `Ready`. A machine that omits this duty ignores each `Ready` that contains a
    /// write and whose number is a multiple of four. But it still processes every `Ready` with
    /// committed entries.
    ProcessReady,
    /// Complete the write before it is acknowledged.
    AcknowledgeAfterWrite,
    /// Complete the write before `messages_after_persist` are sent.
    SendAfterWrite,
    /// Process every `Ready` with committed entries. A machine that omits this duty ignores each
    /// such `Ready` whose number is a multiple of four.
    ProcessCommitted,
}

impl Duty {
    /// All duties.
    pub const ALL: &'static [Self] = &[
        Self::AppendEntries,
        Self::StoreHardState,
        Self::InstallSnapshot,
        Self::ApplyChange,
        Self::ApplyChangeFirst,
        Self::ProcessReady,
        Self::ProcessCommitted,
        Self::AcknowledgeAfterWrite,
        Self::SendAfterWrite,
    ];
}
