//! The events of a Raft node, as lines of the event log.

use almadia::{Event, NodeId, Observer};

use crate::event_log::{HostEventLog, LogLine};
use crate::log::GroupId;

/// The event log of one group.
#[derive(Debug)]
pub(crate) struct GroupEventLog {
    pub(super) id: GroupId,
    pub(super) event_log: HostEventLog,
}

impl GroupEventLog {
    pub(super) fn record(&self, line: LogLine) {
        self.event_log.record(line.group(self.id));
    }

    fn record_with(&self, line: LogLine, details: &dyn std::fmt::Display) {
        self.event_log.record_with(line.group(self.id), details);
    }
}

impl Observer for GroupEventLog {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the host reports the other events itself"
    )]
    fn on_event(&self, _: NodeId, event: &Event<'_>) {
        match *event {
            Event::RoleChanged { role, term } => self.record_with(
                LogLine::debug("this replica has a new role"),
                &format_args!("{role} in term {}", term.0),
            ),
            Event::CampaignRefused(reason) => {
                self.record_with(LogLine::debug("this replica starts no election"), reason)
            }
            Event::QuorumLost { .. } => self.record(
                LogLine::warn("this leader steps down")
                    .because("no majority has answered for an election timeout"),
            ),
            Event::LogTruncated { kept } => {
                let line = LogLine::info("this replica drops uncommitted entries")
                    .because("its new leader has other ones");
                self.record_with(line, &format_args!("after index {}", kept.0));
            }
            Event::SnapshotSent { peer, .. } => self.record(
                LogLine::info("a follower needs a snapshot")
                    .peer(peer)
                    .because("the log no longer has the entries that it lacks"),
            ),
            Event::AcknowledgedEntryLost { peer, acknowledged } => self.record_with(
                LogLine::debug("a follower rejects an entry that it has acknowledged").peer(peer),
                &acknowledged.0,
            ),
            Event::TransferEnded(outcome) => {
                if let Err(failure) = &outcome.result {
                    self.record_with(
                        LogLine::info("a hand-over has failed").peer(outcome.transferee),
                        failure,
                    );
                }
            }
            Event::MessageRefused { from, kind, error } => self.record_with(
                LogLine::debug("this replica rejects a message").peer(from),
                &format_args!("{kind}: {error}"),
            ),
            _ => {}
        }
    }
}
