//! The records that `TracingObserver` makes.
//!
//! Owns their levels, target and fields, for every event that there is.

use std::fmt::{self, Write};
use std::sync::{Arc, Mutex};

use almadia::{
    CampaignError, Config, Event, Halted, LogId, LogIndex, MemStorage, Membership, MessageKind,
    NodeId, Observer, RawNode, RoleKind, StepError, StorageError, Term, TracingObserver,
    TransferFailure, TransferOutcome,
};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Metadata, Subscriber};

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

/// Collects each record as a line: target, level, then the fields by name.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    /// The lines that are recorded while this runs.
    fn of(run: impl FnOnce()) -> Vec<String> {
        let lines = Self::default();
        tracing::subscriber::with_default(lines.clone(), run);
        let lines = lines.0.lock().expect("no test panics while it holds it");
        lines.clone()
    }
}

impl Subscriber for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let metadata = event.metadata();
        let mut line = Line(format!("{} {}", metadata.target(), metadata.level()));
        event.record(&mut line);
        let mut lines = self.0.lock().expect("no test panics while it holds it");
        lines.push(line.0);
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        write!(self.0, " {field}={value:?}").expect("memory");
    }
}

/// Asserts that an event of node 1 becomes this one record.
#[track_caller]
fn assert_record(event: &Event<'_>, expected: &str) {
    let lines = Lines::of(|| TracingObserver::new().on_event(id(1), event));
    assert_eq!(lines, [format!("almadia {expected}")]);
}

// The tests of events contain every variant of `Event`.

#[test]
fn changes_of_the_node_are_records() {
    let term = Term(3);
    let role = RoleKind::Leader;
    assert_record(
        &Event::RoleChanged { role, term },
        "INFO message=became leader node=1 term=3",
    );
    assert_record(
        &Event::LogTruncated { kept: LogIndex(9) },
        "INFO message=truncated the log node=1 last_index=9",
    );
    let last_included = LogId::new(3, 17);
    assert_record(
        &Event::SnapshotAccepted { last_included },
        "INFO message=accepted a snapshot node=1 snapshot=3/17",
    );
    let membership = Membership::default();
    assert_record(
        &Event::MembershipChanged(&membership),
        &format!("INFO message=changed the membership: {membership} node=1"),
    );
    let reason = CampaignError::AlreadyLeader;
    assert_record(
        &Event::CampaignRefused(&reason),
        &format!("INFO message=did not campaign: {reason} node=1"),
    );
    assert_record(
        &Event::QuorumLost { term },
        "WARN message=lost contact with a quorum node=1 term=3",
    );
    let error = StorageError::Compacted;
    let halted = Halted { error };
    assert_record(
        &Event::Halted(&halted),
        &format!("ERROR message=stopped: {halted} node=1"),
    );
}

#[test]
fn neglected_duties_are_records() {
    assert_record(
        &Event::ChangeOverdue { index: LogIndex(9) },
        "WARN message=apply_conf_change was not called for an applied entry node=1 index=9",
    );
    assert_record(
        &Event::AcknowledgedEntryLost {
            peer: id(2),
            acknowledged: LogIndex(9),
        },
        "WARN message=a peer rejects an entry that it had acknowledged; check its disk node=1 peer=2 \
         index=9",
    );
    assert_record(
        &Event::SnapshotNotReported { peer: id(2) },
        "WARN message=report_snapshot was not called for a snapshot node=1 peer=2",
    );
}

#[test]
fn events_with_a_peer_are_records_that_name_it() {
    let (peer, term) = (id(2), Term(3));
    assert_record(
        &Event::LeaderFound { leader: peer, term },
        "INFO message=found a leader node=1 term=3 peer=2",
    );
    let last_included = LogId::new(3, 17);
    assert_record(
        &Event::SnapshotSent {
            peer,
            last_included,
        },
        "INFO message=sent a snapshot node=1 peer=2 snapshot=3/17",
    );
    let mut outcome = TransferOutcome {
        transferee: peer,
        result: Ok(()),
    };
    assert_record(
        &Event::TransferEnded(&outcome),
        "INFO message=transferred leadership node=1 peer=2",
    );
    let failure = TransferFailure::NotAVoter;
    outcome.result = Err(failure);
    assert_record(
        &Event::TransferEnded(&outcome),
        &format!("INFO message=did not transfer leadership: {failure} node=1 peer=2"),
    );
    assert_record(
        &Event::HandedOver { successor: peer },
        "INFO message=handed leadership over node=1 peer=2",
    );
    let error = StepError::NotForThisNode { to: id(3) };
    assert_record(
        &Event::MessageRefused {
            from: peer,
            kind: MessageKind::Heartbeat,
            error: &error,
        },
        &format!("WARN message=rejected Heartbeat: {error} node=1 peer=2"),
    );
}

#[test]
fn a_node_reports_to_the_current_subscriber() {
    let lines = Lines::of(|| {
        let storage = MemStorage::with_voters([id(1)]);
        let observer = Arc::new(TracingObserver::new());
        let mut node =
            RawNode::with_observer(Config::new(id(1)), storage, observer).expect("a new disk");
        node.campaign().expect("a voter");
    });
    let expected = "almadia INFO message=became candidate node=1 term=1";
    assert!(lines.iter().any(|line| line == expected), "{lines:?}");
}
