//! The checks of the backups of a whole cluster.

use std::collections::BTreeMap;

use super::View;
use crate::service::history::Point;
use crate::service::record::CallId;

/// Knows which writes had returned before which other ones began. Calls get rising numbers when
/// they begin.
#[derive(Default)]
pub(super) struct WriteOrder {
    last_begun: u64,
    /// Each write that has returned, with the number of the last call that had begun by then.
    returned: Vec<(CallId, u64)>,
}

impl WriteOrder {
    /// Call this for each call, and for the commands of a split.
    pub(super) fn begin(&mut self, number: u64) {
        self.last_begun = self.last_begun.max(number);
    }

    pub(super) fn wrote(&mut self, call: CallId) {
        self.returned.push((call, self.last_begun));
    }

    /// Checks that a backup with these states contains each write that had returned before one of
    /// its writes began.
    pub(super) fn check(&self, view: View<'_, '_>, states: &BTreeMap<u64, Point>) {
        let mut facts = view.cluster.history.lock();
        // Until the cluster has healed, it is not known which writes a recovery has dropped.
        let mut states = states.clone();
        states.retain(|&it, _| !facts.group(it).is_recovering());
        let mut latest = (0, 0);
        for (&group, point) in &states {
            let included = facts
                .group(group)
                .steps()
                .1
                .iter()
                .filter(|it| it.after.count <= point.count);
            latest = included.map(|it| (it.number, group)).fold(latest, Ord::max);
        }
        for (CallId { number, group, .. }, _) in self.returned.iter().filter(|it| it.1 < latest.0) {
            let order = facts.group(*group);
            let is_kept = order.has_applied(*number, order.is_recovered());
            assert!(
                !is_kept
                    || states
                        .get(group)
                        .is_none_or(|&it| order.contains(it, *number)),
                "a backup shows no single moment: it has write {} of group {}, but lacks the earlier write {number} of group {group}",
                latest.0,
                latest.1
            );
        }
    }
}

/// `had_data` is true if a call had seen a command of the group before the backup began.
pub(super) fn check_left_out(view: View<'_, '_>, group: u64, had_data: bool) {
    let operator = view.operator;
    let is_placed = operator
        .placed
        .known
        .get(&group)
        .is_some_and(|it| !operator.placed.doomed.contains(&it.name));
    let is_further = operator
        .groups
        .get(&group)
        .is_some_and(|it| !it.is_to_delete);
    let mut facts = view.cluster.history.lock();
    let order = facts.group(group);
    // A group on all hosts exists only when a host has opened it.
    let has_data = is_placed || is_further && had_data;
    assert!(
        !has_data || order.may_lack_copy(),
        "a backup lacks group {group}, but is complete or has replaced one with this group"
    );
}
