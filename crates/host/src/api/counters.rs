//! The list of the counters that the parts of a host report.

use metrics::counter;

use crate::placement::MoveReason;

const PLAIN: [&str; 10] = [
    "almadia_damaged_files",
    "almadia_keys_dropped_early",
    "almadia_leader_changes",
    "almadia_log_bytes",
    "almadia_scrub_bytes",
    "almadia_scrub_passes",
    "almadia_shed_writes",
    "almadia_snapshot_bytes_sent",
    "almadia_snapshots_restored",
    "almadia_undecodable_messages",
];

const BY_OUTCOME: [(&str, &[&str]); 5] = [
    ("almadia_effects", &["ok", "failed"]),
    ("almadia_reads", &["ok", "failed"]),
    ("almadia_snapshots_saved", &["ok", "failed"]),
    ("almadia_snapshots_sent", &["ok", "failed"]),
    ("almadia_writes", &["ok", "refused", "unknown"]),
];

/// Registers all counters of a host with the recorder of the crate `metrics`. Prometheus misses the first event of an unregistered one.
///
/// A host does this when it starts. Call it only if you install your recorder later.
pub fn register_counters() {
    use MoveReason::{Balance, Drain, Load, Operator, Policy, Repair, Size, Space, Zones};
    for name in PLAIN {
        counter!(name).increment(0);
    }
    for (name, outcomes) in BY_OUTCOME {
        for &outcome in outcomes {
            counter!(name, "outcome" => outcome).increment(0);
        }
    }
    for reason in [
        Repair, Drain, Policy, Zones, Balance, Operator, Space, Size, Load,
    ] {
        counter!("almadia_moves_planned", "reason" => reason.to_string()).increment(0);
    }
}
