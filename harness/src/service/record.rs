//! What has happened in a run, as the checks receive it.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::{
    BackupError, ChecksumReport, OpenError, PlacementError, RecoveryError, Verification, WriteError,
};
use bytes::Bytes;

use super::history::Point;

/// A call whose result shows a state of a group: its number, its machine and its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallId {
    pub(crate) number: u64,
    pub(crate) at: usize,
    pub(crate) group: u64,
}

/// Something that has happened. A `usize` is a machine, and a `u64` is a group.
pub(crate) enum Record {
    /// An engine has returned its actions.
    Polled(usize),
    /// An engine has passed committed entries to a job.
    Applying(usize, u64),
    JobEnded,
    Wiped,
    /// A call of this kind has begun.
    Called(&'static str, u64),
    Began(CallId),
    /// The host may shed this write.
    Sheddable(CallId),
    /// The flag is true if the command is new, but an earlier one had its key.
    Wrote(CallId, Result<Bytes, WriteError>, bool),
    Read(CallId, Point),
    BackedUp(CallId, Point),
    UnreadableBackup(String),
    /// The states in a backup of the cluster.
    ClusterBackedUp(BTreeMap<u64, Point>),
    /// A backup of the cluster that calls itself complete lacks this group.
    LeftOut(CallId),
    BackupFailed(usize, BackupError),
    /// The backup from this call has become a placed group.
    Copied(CallId, u64),
    Splitting(usize, Split),
    /// A split has returned: the parent and the child, and the number of the command of the parent.
    Split([u64; 2], u64),
    /// The split into the group with this name has returned `SplitAborted`.
    SplitAborted(String),
    Verified(u64, Verification),
    /// The result with the most differences among those of all groups of a host.
    VerifiedAll(u64, Verification),
    Compared(ChecksumReport),
    Refused(Attempt, PlacementError),
    /// A call gives a group a policy with this number of replicas.
    SettingPolicy(u64, usize),
    /// A call on the first machine removes the second one.
    Removing([usize; 2]),
    /// A group has more replicas in its policy than there are members. It has that policy from one
    /// of these calls of `set_policy`.
    TooFewMembers(BTreeSet<(u64, usize)>),
    /// A machine does not know the outcome of its split. The number is that of the command for the
    /// parent, which has this name.
    SplitInDoubt(usize, u64, String),
    /// A transaction or a split has returned that it has no effect, perhaps with the state that it
    /// has read.
    Declined(CallId, Option<Point>),
    /// The name of a placed group has led to another id.
    OtherGroup(String),
    Closed(usize, u64),
    Deleted(usize, Result<(), WriteError>),
    /// The flag says whether a recovery explains the error.
    Changed(usize, Result<(), WriteError>, bool),
    /// A host has started, and its last process has had no kinds.
    RanWithoutKinds(usize),
    AddedGhost(Result<(), WriteError>),
    /// The removal of a member has returned.
    Drained(usize),
    /// A host or a group cannot open, and the operator will try again.
    CannotOpen(usize, OpenError),
    /// The operator is about to empty a directory because of this message.
    GivingUp(usize, String),
    /// The operator is about to empty a directory, because the status allows this.
    Replacing(usize),
    /// A recovery of the cluster begins to ask the hosts, and no other one runs.
    TakingInventory,
    /// `HostBuilder::recover` has failed because of the answer of the host with this name, which
    /// can be its own.
    Answered(usize, String),
    /// An attempt to recover the cluster without these machines begins. It concerns these groups,
    /// or all.
    Recovering(BTreeSet<usize>, Option<Vec<u64>>),
    RecoveryFailed(usize, RecoveryError),
    /// The recovery on a machine has ended. It has excluded these machines, and has kept these
    /// groups, but not those wanted ones.
    Recovered(usize, BTreeSet<usize>, BTreeSet<u64>, BTreeSet<u64>),
    /// No attempt has changed anything.
    NotRecovered,
    RecoveringGroup(u64),
    RecoveredGroup(usize, u64, Result<(), PlacementError>),
    /// All hosts are lost, and a new cluster begins with these states. Only a placed group has a
    /// name.
    Restoring(Vec<(u64, Option<String>, Point)>),
    /// The same for deleted groups of a running cluster.
    RestoringPlaced(Vec<(u64, Option<String>, Point)>),
    /// A further host continues the restore of the cluster.
    ContinuingRestore(usize),
    /// A restore has reported these groups, whose policies have these numbers of replicas.
    Restored(Vec<(String, usize)>),
    RestoreFailed(usize, BackupError),
    /// A call has met the restore of the group with this name, and may have done this to it.
    MetRestore(String, Option<&'static str>),
}

/// A split that was requested.
pub(crate) struct Split {
    pub(crate) parent: u64,
    /// The name of the child.
    pub(crate) name: String,
    /// The numbers of the two commands.
    pub(crate) numbers: [u64; 2],
    /// Whether its call has returned `SplitAborted`.
    pub(crate) is_aborted: bool,
}

/// A call of placement.
pub(crate) struct Attempt {
    pub(crate) kind: &'static str,
    /// The machine of the caller.
    pub(crate) at: usize,
    /// The name of the group, or an empty text.
    pub(crate) group: String,
}

impl Attempt {
    pub(crate) fn new(kind: &'static str, at: usize, group: &str) -> Self {
        let group = group.to_owned();
        Self { kind, at, group }
    }
}
