//! The bounds of calls with keys. With them, the replicas decide whether a call is too late, however long it has waited.
//!
//! A *bound* is a reading of the clock by which the keys of a group age, and is not later than the first attempt of its call. So each
//! attempt that was applied has added its key at the bound or later. The replicas refuse an unknown key if they have dropped such a one.
//!
//! A host need not have a replica, so it learns this clock only from refusals. It tries its last reading first. The clock runs no faster
//! than real time, so any reading gives a bound, after subtracting the time between the first attempt and the arrival of that reading.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use super::envelope::{self, KeyTime};

/// The number of groups whose readings a host keeps. A missing one costs a further write.
const MAX_GROUPS: usize = 200_000;

/// The last reading of each group, and the time of its arrival.
#[derive(Debug, Default)]
pub struct Bounds(BTreeMap<u64, (KeyTime, Instant)>);

/// Returns a time on the key clock of a group that is not later than `first`, the first attempt of a call. Subtracts the time between
/// `first` and the arrival of the reading.
fn bound((reading, arrival): (KeyTime, Instant), first: Instant) -> KeyTime {
    // The margins are for rounding, and for a leader whose clock is faster.
    let age = arrival
        .checked_duration_since(first)
        .map_or(0, |it| it.as_millis() as u64 * 9 / 8 + 2);
    KeyTime {
        passed: reading.passed.saturating_sub(age),
        ..reading
    }
}

impl Bounds {
    /// Adds a bound to a call that was first made at the time `first`.
    #[must_use]
    pub fn add_to(&self, call: &[u8], group: u64, first: Instant) -> Bytes {
        // Without a reading, the bound is 0. A group that has dropped keys then refuses the call, and so supplies a reading.
        let bound = self.0.get(&group).map(|&it| bound(it, first));
        envelope::with_bound(bound.unwrap_or_default(), call)
    }

    /// Returns whether a call has to be retried, because the group has refused it only for an outdated bound. Stores the clock reading
    /// that a refusal contains. `first` is the time of the first attempt.
    pub fn needs_retry(&mut self, result: &[u8], group: u64, [first, now]: [Instant; 2]) -> bool {
        // `horizon` is the lowest bound that the group accepts.
        let Some((reading, horizon)) = envelope::decode_forgotten(result) else {
            return false;
        };
        if self.0.len() >= MAX_GROUPS {
            self.0.pop_first();
        }
        self.0.insert(group, (reading, now));
        bound((reading, now), first).passed >= horizon
    }
}
