//! Keeps the requests of a host in order after a full queue has dropped one of them.
//!
//! **Invariant:** after such a gap, the queue takes no request of that host until the host begins to
//! send its requests again. It sends them in order, so a number that does not rise shows this.

use std::collections::BTreeMap;

use crate::log::GroupId;
use crate::machine::{Origin, RequestId};

#[derive(Default)]
pub(super) struct Gaps {
    last_dropped: BTreeMap<(GroupId, Origin), u64>,
}

impl Gaps {
    /// Calls `add`, unless the request would overtake a dropped one. Returns whether it was added.
    pub(super) fn add_in_order(
        &mut self,
        group: GroupId,
        request: RequestId,
        add: impl FnOnce() -> bool,
    ) -> bool {
        let source = (group, request.origin);
        let last = self.last_dropped.remove(&source);
        let is_added = last.is_none_or(|it| request.number <= it) && add();
        if !is_added {
            self.last_dropped.insert(source, request.number);
        }
        is_added
    }

    pub(super) fn retain(&mut self, leads: impl Fn(GroupId) -> bool) {
        self.last_dropped.retain(|&(group, _), _| leads(group));
    }
}

#[cfg(test)]
#[test]
fn no_request_overtakes_a_dropped_one() {
    let mut gaps = Gaps::default();
    let mut add = |replica, number, fits| {
        let origin = Origin { replica, start: 1 };
        gaps.add_in_order(GroupId(2), RequestId { origin, number }, || fits)
    };
    assert!(add(1, 0, true) && !add(1, 1, false));
    assert!(!add(1, 2, true) && !add(1, 3, true));
    assert!(add(2, 4, true), "another host has no gap");
    // The caller of the first dropped request has left.
    assert!((2..=5).all(|number| add(1, number, true)));
}
