//! The registration of the metrics that the parts of a host report. The tables in `METRICS.md`
//! are also the source of their help texts.

use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use crate::placement::MoveReason;

/// Returns the name, the type and the meaning of each metric.
fn table() -> impl Iterator<Item = [&'static str; 3]> {
    let rows = include_str!("../../METRICS.md")
        .lines()
        .filter(|it| it.starts_with("| `almadia_"));
    rows.filter_map(|row| {
        let mut cells = row.split('|').skip(1).map(str::trim);
        Some([
            cells.next()?.trim_matches('`'),
            cells.next()?,
            cells.next()?,
        ])
    })
}

const BY_OUTCOME: [(&str, &[&str]); 5] = [
    ("almadia_effects", &["ok", "failed"]),
    ("almadia_reads", &["ok", "failed"]),
    ("almadia_snapshots_saved", &["ok", "failed"]),
    ("almadia_snapshots_sent", &["ok", "failed"]),
    ("almadia_writes", &["ok", "refused", "unknown"]),
];

/// Registers the counters, the histograms and the help texts of a host with the recorder of the
/// crate `metrics`. Prometheus misses the first event of an unregistered counter.
///
/// A host does this when it starts. Call it only if you install your recorder later.
pub fn register_counters() {
    use MoveReason::{Balance, Drain, Load, Operator, Policy, Repair, Size, Space, Zones};
    for [name, kind, help] in table() {
        // The table names a label as ", by `label`". A metric with labels must not be registered
        // without them.
        let has_labels = name.starts_with("almadia_peer_") || help.contains(", by `");
        match kind {
            "counter" => describe_counter!(name, help),
            "gauge" => describe_gauge!(name, help),
            _ => describe_histogram!(name, help),
        }
        match kind {
            "counter" if !has_labels => counter!(name).increment(0),
            "histogram" if !has_labels => drop(histogram!(name)),
            _ => {}
        }
    }
    // Adding zero registers a series with its labels, and leaves its value unchanged.
    gauge!("almadia_problems_by_kind", "kind" => "unreachable").increment(0);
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
