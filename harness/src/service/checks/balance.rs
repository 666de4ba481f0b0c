//! The checks that the catalog learns the sizes and the loads, and that a planner at rest has left
//! no clear imbalance.

use almadia_host::{GroupReport, HostReport, PlacementReport};

use super::View;

/// Returns the size that the planner should see. The simulated sizes differ so much that their
/// coarse values are exact.
fn weight(group: &GroupReport) -> u64 {
    group.size_bytes.filter(|&it| it >= 1 << 20).unwrap_or(0)
}

fn groups_of<'a>(
    report: &'a PlacementReport,
    host: &'a HostReport,
) -> impl Iterator<Item = &'a GroupReport> {
    report
        .groups
        .iter()
        .filter(|it| it.replicas.contains(&host.name))
}

/// Returns a host whose values in the catalog are not those of a cluster without calls.
pub(super) fn outdated(view: View<'_, '_>, report: &PlacementReport) -> Option<String> {
    view.cluster.config.has_weights.then_some(())?;
    let host = report.hosts.iter().find(|it| {
        it.calls_per_second > 0 || it.size_bytes != groups_of(report, it).map(weight).sum::<u64>()
    })?;
    Some(format!("the catalog has outdated weights: {host:?}"))
}

/// Compares the hosts of each zone, because a move between them never harms the spread over the
/// zones.
pub(super) fn check_balance(view: View<'_, '_>, report: &PlacementReport) {
    let hosts = || {
        report
            .hosts
            .iter()
            .filter(|it| it.is_reachable && report.is_balancing)
    };
    let has_sizes = hosts().any(|it| it.size_bytes > 0);
    let pairs = hosts().flat_map(|from| hosts().map(move |to| (from, to)));
    for (from, to) in pairs.filter(|(from, to)| from.zone == to.zone) {
        let has_more = from.replicas > to.replicas + 1;
        let would_help = |it: &GroupReport| match weight(it) {
            0 => has_more,
            bytes => {
                to.size_bytes + (bytes + bytes / 3).max(from.size_bytes / 10) < from.size_bytes
            }
        };
        let can_move =
            |it: &&GroupReport| !it.replicas.contains(&to.name) && !view.is_barred(it.id, &to.name);
        let is_uneven = match has_sizes {
            true => groups_of(report, from).filter(can_move).any(would_help),
            false => has_more,
        };
        assert!(!is_uneven, "the hosts of a zone are not balanced\n{report}");
    }
}
