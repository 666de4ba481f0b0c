//! The errors of calls that concern placed groups.

use thiserror::Error;

use crate::error::ReadError;
use crate::error::recovery::RecoveryError;

/// The maximum size of the name of a group, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 255;
/// The maximum size of each command of a split, in bytes. The catalog stores them on all hosts.
pub(super) const MAX_SPLIT_BYTES: usize = 256 << 10;

/// Returns as much of a name as any valid one has.
fn shown(name: &str) -> String {
    name.chars().take(MAX_NAME_BYTES).collect()
}

/// Why a call of [`Placement`](crate::Placement) or [`Placed`](crate::Placed) has failed.
///
/// The call has changed nothing, except possibly after [`Stopped`](Self::Stopped),
/// [`TimedOut`](Self::TimedOut), [`Recovery`](Self::Recovery) and [`Superseded`](Self::Superseded).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The cluster does not use placement. A host that has only just started or joined may not know
    /// yet that it does. In that case, retry.
    #[error("placement is not enabled. Call `Placement::enable` first")]
    NotEnabled,
    /// A member does not understand a request of this host, because their releases differ.
    #[error("not all members run a release with this call. Upgrade them, and try again")]
    NeedsUpgrade,
    /// The cluster has used ids that placement needs.
    #[error(
        "placement needs the 2^32 group ids from 2^52 on, and replica ids below 2^54. Restore backups in a new cluster"
    )]
    IdsInUse,
    /// This host has no kind with this name.
    #[error(
        "this host does not know the kind {name:?}. Correct the name, or install a program that registers this kind", name = shown(.0)
    )]
    UnknownKind(String),
    /// The kind with this name has another type than the handle.
    #[error("the kind {0:?} has state machines of the type {1}. Use this type for the handle")]
    OtherType(String, &'static str),
    /// The name of a group is empty, or has more than 255 bytes. Choose another name.
    #[error("the name of a group must have 1 to {MAX_NAME_BYTES} bytes")]
    Name,
    /// A group with this name exists.
    #[error("the group {0:?} already exists. Get it with `Placement::group`, or use another name")]
    Exists(String),
    /// The group with this name does not exist, or was deleted. Check the name, or create the
    /// group.
    #[error("the group {name:?} does not exist, or was deleted. `Placement::names` lists the groups", name = shown(.0))]
    NoSuchGroup(String),
    /// The policy has no replicas, or more than the cluster can store.
    #[error(
        "{wanted} replicas are not possible: a group needs at least 1, and {usable} hosts can take one. Such a host knows the kind and its version, has free space, and is neither lost nor being removed. Add hosts, or choose another number of replicas"
    )]
    #[non_exhaustive]
    Replicas {
        /// The number in the policy.
        wanted: usize,
        /// The number of hosts that can take a replica.
        usable: usize,
    },
    /// No host is in the zone that the policy names.
    #[error("no host is in the zone {name:?}. Correct the policy, or set `zone` on a host", name = shown(.0))]
    UnknownZone(String),
    /// The member with this name cannot take part in the call, for this reason. Remove the cause,
    /// and try again.
    #[error("the member {name:?} {1}. `Placement::report` shows the hosts and their replicas", name = shown(.0))]
    Member(String, &'static str),
    /// The group with this name cannot take part in the call, for this reason. Remove the cause,
    /// and try again.
    #[error("the group {0:?} {1}")]
    Group(String, &'static str),
    /// The group with this name cannot be recovered, because no replica is left.
    #[error(
        "the group {0:?} has no data on a remaining host. If one of its hosts can be repaired, start it. Otherwise delete the group, and restore a backup"
    )]
    NoData(String),
    /// A command of a split has more than 256 KiB. Make the command smaller.
    #[error("each command of a split can have at most {MAX_SPLIT_BYTES} bytes")]
    TooLarge,
    /// A split was given up, and neither of its commands was applied.
    #[error(
        "the split was given up, because the new group did not start in time, or because an upgrade is not complete. Check the status of its hosts, and try again"
    )]
    SplitAborted,
    /// A move got another target before it was complete, or the outcome of a split is unknown: its
    /// new group is gone, or a recovery has continued it without its parent. A host that catches up
    /// from a snapshot of the catalog also returns this for a split that was given up. Check
    /// [`Placement::report`](crate::Placement::report), and the state of a group that was being
    /// split.
    #[error(
        "the move got another target, for example because a host was lost, or the outcome of the split is unknown. `Placement::report` shows the result"
    )]
    Superseded,
    /// A value cannot be encoded or decoded, or the state machine has failed to answer. Remove the
    /// cause that the message names.
    #[error("the call has failed: {0}")]
    Machine(String),
    /// A backup cannot be written or restored. Remove the cause that the message names.
    #[error("cannot write or restore the backup: {0}")]
    Backup(String),
    /// This host takes no part in the catalog.
    #[error(
        "this host has stopped, was removed, or cannot follow the catalog. Check its status, or use another host"
    )]
    Stopped,
    /// The timeout of the handle has passed. The call may have had an effect. Check
    /// [`Placement::report`](crate::Placement::report), and the state of a group that was being
    /// split.
    #[error(
        "the time limit has passed. `status` and `Placement::report` show what the call waits for"
    )]
    TimedOut,
    /// [`Placement::recover`](crate::Placement::recover) was interrupted for this reason. The group
    /// waits until you retry the call.
    #[error(transparent)]
    Recovery(RecoveryError),
    /// A [`Watch`](crate::Watch) of a group that is not placed, or a fenced split, cannot read its
    /// replica. Use another host.
    #[error(transparent)]
    Read(ReadError),
    /// The name belongs to a group that a restore has not completed. If no restore runs, resume or
    /// abandon it.
    #[error(
        "the group {0:?} is being restored from a backup. Try again when the restore is complete"
    )]
    Restoring(String),
    /// One group cannot be [recovered](crate::Admin::recover_group), because this host reaches no
    /// leader of the cluster itself.
    #[error(
        "the cluster itself has no leader, or this host cannot reach it. Try another host. If the majority is lost forever, recover all groups (`almadiactl recover`, without --group)"
    )]
    NoMajority,
    /// The [`Fence`](crate::Fence) of a split is outdated, or comes from another group or another
    /// host.
    #[error(
        "not split: the group has had another split or another leader since the read, or this host does not lead it. Read its bounds again on the leader"
    )]
    Fenced,
    /// The name has belonged to a deleted group, which hosts that do not answer may still serve.
    #[error(
        "the deleted group {name:?} may still serve calls on the members {hosts:?}, which have not confirmed its end. Reconnect, replace or remove them, and try again. If they are switched off, you can call `Placement::force_unsafe_reuse`"
    )]
    #[non_exhaustive]
    MayStillServe {
        /// The name of the group.
        name: String,
        /// The names of the members.
        hosts: Vec<String>,
    },
}

#[cfg(test)]
#[test]
fn an_error_repeats_only_the_start_of_a_long_name() {
    let name = || "ü".repeat(1 << 20);
    for error in [
        PlacementError::UnknownKind(name()),
        PlacementError::NoSuchGroup(name()),
        PlacementError::UnknownZone(name()),
        PlacementError::Member(name(), "is unknown"),
    ] {
        assert!(error.to_string().len() < 1000);
    }
}
