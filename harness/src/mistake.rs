//! The mistakes that the program of a simulated machine can make in its calls on a node.
//!
//! Owns their list. `cluster/mistakes.rs` makes them. `duty.rs` lists the omissions of a run loop,
//! which end a run.

/// A mistake of the program around a node. [`MachineAction::Make`](crate::MachineAction::Make)
/// makes it.
///
/// The node must refuse the call, stop, or produce the right result. The run then continues with
/// all checks. [`Stats`](crate::Stats) counts the mistakes and the refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mistake {
    /// Let the next write of `RawNode::drive` fail, and still return the memory of the node to a
    /// `ReadyPool`. From then on, all nodes with `drive` share this pool.
    SharePoolAfterFailure,
    /// Restart with an empty state machine and a compacted log, and call `RawNode::ready`.
    StartBehindLog,
    /// Restart without `Config::applied`.
    StartWithoutApplied,
    /// Restart through `Applied::from_parts`, with the membership of an earlier position. Has an
    /// effect only if the log is not compacted, because otherwise it may lack the evidence.
    StartWithOlderMembers,
    /// The same with the membership of a later position.
    StartWithNewerMembers,
    /// At each membership change until the next recovery, save a snapshot of the earlier state with
    /// the current members of the node.
    SnapshotWithCurrentMembers,
    /// Until the next recovery, pass each membership change to `apply_conf_change` as soon as it is
    /// proposed.
    ApplyChangeWhenProposed,
    /// Propose a command without bytes.
    ProposeEmptyCommand,
    /// Discard the state with `request_snapshot`, and then request a read and an election.
    UseDiscardedState,
    /// Restart with the id of the node as its seed.
    UseIdAsSeed,
    /// Call `RawNode::drive` while the entries of a `Ready` are being written.
    DriveDuringWrite,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: &'static [Self] = &[
        Self::SharePoolAfterFailure,
        Self::StartBehindLog,
        Self::StartWithoutApplied,
        Self::StartWithOlderMembers,
        Self::StartWithNewerMembers,
        Self::SnapshotWithCurrentMembers,
        Self::ApplyChangeWhenProposed,
        Self::ProposeEmptyCommand,
        Self::UseDiscardedState,
        Self::UseIdAsSeed,
        Self::DriveDuringWrite,
    ];
}

/// The mistakes of one machine that have a later effect.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mistakes {
    /// Whether the running node may stop because of a mistake.
    pub(crate) awaits_refusal: bool,
    pub(crate) omits_applied: bool,
    pub(crate) takes_current_members: bool,
    pub(crate) applies_proposed_changes: bool,
    /// Whether the simulator leaves the check of acknowledged writes to the log store.
    pub(crate) trusts_writes: bool,
    /// Whether the disk has lost acknowledged entries on purpose.
    pub(crate) has_lost_entries: bool,
}
