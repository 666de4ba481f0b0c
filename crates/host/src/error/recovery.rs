//! The errors of a recovery.

use thiserror::Error;

use crate::escape::Escaped;

/// Why a [recovery](crate::Replicated::plan_recovery) has failed.
///
/// Planning never changes anything. A failure while a plan is applied destroys no data, and any
/// remaining host can repeat the recovery.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// This name is listed as lost, but no other member has it. If the name is right, wait until
    /// the remaining hosts have restored their snapshots.
    #[error("no other member is named {0:?}. Correct the list of lost hosts")]
    UnknownMember(String),
    /// The host with this name is listed as lost, but runs.
    #[error("host {host} still answers. Remove it from the list of lost hosts, or switch it off", host = Escaped(.0))]
    StillAnswers(String),
    /// The host with this name is not listed as lost, and cannot be reached.
    #[error("host {host} does not answer. Start it. If it is lost, add its name to the list of lost hosts", host = Escaped(.0))]
    DoesNotAnswer(String),
    /// The host with this name runs a release that cannot take part in a recovery.
    #[error("host {host} runs an older release. Upgrade it, and try again. Only the remaining hosts need this", host = Escaped(.0))]
    NeedsUpgrade(String),
    /// The cluster has changed in this way since the plan was made.
    #[error("the plan is outdated, because {reason}. Make a new plan", reason = Escaped(.0))]
    OutdatedPlan(String),
    /// Another recovery has begun at the same time.
    #[error("another recovery is running. Wait for its end, and make a new plan")]
    Superseded,
    /// The host with this name cannot do its part, for this reason.
    #[error("host {host} cannot do its part: {reason}. Remove the cause, or switch the host off and list it as lost. Then try again", host = Escaped(.0), reason = Escaped(.1))]
    Host(String, String),
    /// This host has stopped, was excluded by another recovery, or belongs to no cluster yet.
    #[error("this host has stopped, or is not a member of a cluster. Use another remaining host")]
    Stopped,
    /// The [timeout](crate::Replicated::with_timeout) of the handle has passed.
    #[error("the time limit has passed. Try again with a longer one")]
    TimedOut,
}
