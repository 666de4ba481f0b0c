//! The lines of the event log for the steps of moves, splits, restores and recoveries. Each host
//! derives them from the catalog.

use std::fmt;

use super::MoveReason;
use super::record::Record;
use super::view::ClusterView;
use crate::event_log::{HostEventLog, LogLine};
use crate::log::GroupId;
use crate::membership::ReplicaId;

/// The names of the hosts of some replicas.
struct HostNames<'a>(&'a ClusterView, &'a [ReplicaId]);

impl fmt::Display for HostNames<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(view, replicas) = self;
        f.write_str(&Vec::from_iter(replicas.iter().map(|&it| view.name(it.host()))).join(", "))
    }
}

const fn explain(reason: MoveReason) -> &'static str {
    match reason {
        MoveReason::Repair => "a replica is lost",
        MoveReason::Drain => "a host is being drained",
        MoveReason::Policy => "its policy wants other replicas",
        MoveReason::Zones => "its replicas can spread over more zones",
        MoveReason::Balance => "the hosts have different numbers of replicas",
        MoveReason::Operator => "an operator has requested it",
        MoveReason::Space => "a disk is nearly full",
        MoveReason::Size => "the hosts store different amounts",
        MoveReason::Load => "the hosts have different loads",
    }
}

/// Logs how the `new` record of a group differs from the old one. Call this while `view` still has
/// the old record.
pub(super) fn log_change(
    id: GroupId,
    new: Option<&Record>,
    view: &ClusterView,
    event_log: &HostEventLog,
) {
    let log =
        |line: LogLine, details: &dyn fmt::Display| event_log.record_with(line.group(id), details);
    let old = view.catalog.get(id).filter(|it| !it.is_deleted());
    let (old, new) = match (old, new.filter(|it| !it.is_deleted())) {
        (None, None) => return,
        (Some(old), None) => {
            return log(LogLine::info("the group is deleted"), &old.description.name);
        }
        (None, Some(new)) => {
            return log(
                LogLine::info("the group is created"),
                &format_args!("on {}", HostNames(view, new.target())),
            );
        }
        (Some(old), Some(new)) => (old, new),
    };
    let [voters, target, broken] =
        [&*new.voters, new.target(), &new.broken].map(|it| HostNames(view, it));
    if new.recovery_term() > old.recovery_term() {
        log(
            LogLine::warn("the group continues after a recovery"),
            &format_args!("on {voters}"),
        );
    }
    if new.broken.len() > old.broken.len() {
        log(
            LogLine::warn("a replica is given up as broken"),
            &format_args!("on {broken}"),
        );
    }
    match &new.moving {
        Some(it) if old.moving.is_none() || old.target() != new.target() => log(
            LogLine::info("a move begins").because(explain(it.reason)),
            &format_args!("from {voters} to {target}"),
        ),
        None if old.moving.is_some() || old.voters != new.voters => log(
            LogLine::info("a move has ended"),
            &format_args!("on {voters}"),
        ),
        Some(_) | None => {}
    }
    // If the child has changed, the old split has ended, or a new one begins, or both.
    if old.child != new.child {
        if let Some(child) = old.child {
            log(
                LogLine::info("a split has ended"),
                &format_args!("into group {child}"),
            );
        }
        if let Some(child) = new.child {
            log(
                LogLine::info("a split begins"),
                &format_args!("into group {child}"),
            );
        }
    }
    if old.initial_source.is_some() && new.initial_source.is_none() {
        log(
            LogLine::info("the group has its first state"),
            &format_args!("on {voters}"),
        );
    }
}
