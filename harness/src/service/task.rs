//! The tasks that the operator can get, and their frequencies.

/// Something that the operator does in a run, or a way in which it does other things.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    CreateGroup,
    CloseGroup,
    DeleteGroup,
    TransferLeader,
    BackUp,
    BackUpCluster,
    Verify,
    HandOver,
    /// Adds a member whose host never runs.
    AddGhost,
    ChangeMembers,
    ChangeRole,
    /// Removes two members at once.
    RemoveTwo,
    /// Restarts a host, so that it gets other software.
    Reinstall,
    Create,
    Split,
    Copy,
    Delete,
    SetPolicy,
    Pause,
    Adopt,
    Move,
    RequestLeader,
    Inspect,
    ReplaceDirectories,
    /// Drops a call before it has returned.
    Interrupt,
    RecoverWithoutNeed,
    /// Makes a call again that has succeeded.
    Repeat,
    /// Does not wait for some groups to open.
    GiveUpOpenings,
    /// Goes back to the old software while the manual allows this.
    Rollback,
    /// Calls `Placement::recover` when a host reports `Problem::MajorityLost`.
    RecoverGroup,

    /// Lets the excluded hosts run with their old directories for some time after a recovery.
    KeepOldHosts,
}

impl Task {
    /// Each task with its chance in each step of a fault phase, in thousandths.
    pub(crate) const ALL: [(Self, u64); 31] = [
        (Self::CreateGroup, 10),
        (Self::CloseGroup, 10),
        (Self::DeleteGroup, 5),
        (Self::TransferLeader, 6),
        (Self::BackUp, 25),
        (Self::BackUpCluster, 15),
        (Self::Verify, 50),
        (Self::HandOver, 2),
        (Self::AddGhost, 3),
        (Self::ChangeMembers, 70),
        (Self::ChangeRole, 20),
        (Self::RemoveTwo, 15),
        (Self::Reinstall, 60),
        (Self::Create, 12),
        (Self::Split, 18),
        (Self::Copy, 7),
        (Self::Delete, 6),
        (Self::SetPolicy, 18),
        (Self::Pause, 3),
        (Self::Adopt, 20),
        (Self::Move, 34),
        (Self::RequestLeader, 6),
        (Self::Inspect, 8),
        (Self::ReplaceDirectories, 10),
        (Self::Interrupt, 15),
        (Self::RecoverWithoutNeed, 3),
        (Self::Repeat, 0),
        (Self::GiveUpOpenings, 0),
        (Self::Rollback, 0),
        (Self::RecoverGroup, 0),
        (Self::KeepOldHosts, 0),
    ];
}
