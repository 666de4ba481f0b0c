//! The calls that a client repeats on any host and at any time, although their keys expire. The
//! service panics if it gets one twice.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use almadia_host::host_engine::Bounds;
use bytes::Bytes;

use crate::Dice;

/// The number of calls that can be repeated.
const CALLS: usize = 8;

#[derive(Default)]
pub(super) struct Retries {
    bounds: Bounds,
    /// The group, the bytes, the description and the time of the first attempt of each call.
    calls: VecDeque<(u64, Bytes, String, Instant)>,
    /// The results that `bounds` has not seen yet, with their groups.
    pub(super) results: Rc<RefCell<Vec<(u64, Bytes)>>>,
}

impl Retries {
    /// Returns an earlier call of this group or the new one, with its bound.
    pub(super) fn attempt(
        &mut self,
        group: u64,
        (bytes, text): (Bytes, String),
        now: Instant,
        dice: &mut Dice,
    ) -> (Bytes, String) {
        for (group, result) in self.results.take() {
            self.bounds.needs_retry(&result, group, [now; 2]);
        }
        if let Some((_, bytes, text, first)) = self
            .calls
            .get(dice.position(2 * CALLS))
            .filter(|it| it.0 == group)
        {
            return (
                self.bounds.add_to(bytes, group, *first),
                format!("{text}, again with its key"),
            );
        }
        self.calls.truncate(CALLS - 1);
        self.calls
            .push_front((group, bytes.clone(), text.clone(), now));
        (self.bounds.add_to(&bytes, group, now), text)
    }
}
