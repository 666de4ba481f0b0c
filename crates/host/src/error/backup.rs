//! The errors of the backup of a cluster.

use std::io;

use thiserror::Error;

use super::OpenError;
use crate::escape::Escaped;

/// Why the [backup of a cluster](crate::Replicated::cluster_backup) cannot be written, checked or
/// restored.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// These groups have no leader with a majority, are closed, or do not finish a split. Or none
    /// of their replicas can copy its state. Check their status, or call
    /// [`allow_partial`](crate::ClusterBackup::allow_partial).
    #[error("these groups are unavailable: {}. Check their status. If other groups work, allow a partial backup", first_few(.0))]
    Unavailable(Vec<String>),
    /// The hosts have not answered within the time for which writes may wait, or have compacted
    /// their logs too fast.
    #[error(
        "the backup has found no common moment of all groups. Try again with less load, or raise `max_log_bytes`"
    )]
    Overloaded,
    /// The host with this name does not understand a request of the backup. Install the same
    /// release on all hosts.
    #[error("host {host} runs an older release. Upgrade it, and try again", host = Escaped(.0))]
    NeedsUpgrade(String),
    /// The backup cannot be written or read. Correct the path, or free space.
    #[error("cannot use the backup: {0}")]
    Io(#[from] io::Error),
    /// The backup has this fault.
    #[error("the backup is not usable: {reason}. Use another one", reason = Escaped(.0))]
    Damaged(String),
    /// The backup has no group with this id. Take the id from the summary of the backup.
    #[error("the backup contains no group with the id {0}. Its summary lists the groups")]
    NoSuchGroup(u64),
    /// The first host of the new cluster cannot start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A restore cannot add a member or a group, for this reason.
    #[error("the restore has failed: {reason}. Remove the cause, and repeat it with the same backup", reason = Escaped(.0))]
    Restore(String),
    /// This host has stopped, or belongs to no cluster yet.
    #[error("this host has stopped, or is not a member of a cluster. Use another host")]
    Stopped,
    /// The [timeout](crate::Replicated::with_timeout) of the handle has passed.
    #[error("the time limit has passed. Try again with a longer one")]
    TimedOut,
    /// A [restore](crate::Admin::restore) has not completed the groups with these names, so a
    /// backup would lack them. Complete or abandon the restore, or [allow a partial
    /// backup](crate::ClusterBackup::allow_partial).
    #[error("a restore is unfinished, so the backup would lack these groups: {}. Complete the restore, or give it up", first_few(.0))]
    Restoring(Vec<String>),
    /// The file has content that the new backup must not replace without
    /// [confirmation](crate::ClusterBackup::overwrite), for this reason. It may have the only copy
    /// of other data. Choose another file, or confirm the replacement.
    #[error("{reason}. Name another file, or confirm that it is overwritten", reason = Escaped(.0))]
    Protected(String),
    /// A [restore](crate::Admin::restore) has not begun, for this reason. It has changed no group.
    /// Remove the cause, and try again.
    #[error("nothing was restored: {reason}", reason = Escaped(.0))]
    Refused(String),
    /// The backup lacks these groups, so it starts a new cluster only if you [accept their
    /// loss](crate::ClusterRestore::accept_missing_groups).
    #[error("nothing was restored: the backup is partial, and lacks {}. Use a complete one, or accept this loss with `accept_missing_groups`", first_few(.0))]
    Partial(Vec<String>),
}

/// Joins the first ten names for a message, and counts the others.
fn first_few(names: &[String]) -> String {
    match names.split_at_checked(10) {
        Some((first, others @ [_, ..])) => {
            format!("{}, and {} more", Escaped(first.join(", ")), others.len())
        }
        Some(_) | None => Escaped(names.join(", ")).to_string(),
    }
}
