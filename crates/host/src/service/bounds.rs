//! The bounds of calls with idempotency keys. With them, the replicas decide whether a call is too
//! late, however long it has waited.
//!
//! The bound is a reading of the clock by which the keys of a group age, and is not later than the
//! first attempt of its call. So each attempt that was applied has added its key at the bound or
//! later. The replicas refuse an unknown key if they have dropped such a one.
//!
//! A host need not have a replica, so it learns this clock only from refusals. It tries its last
//! reading first. The clock runs no faster than real time, so any reading gives a bound, after
//! subtracting the time between the first attempt and the arrival of that reading.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use super::envelope::{self, KeyTime};

/// The number of groups whose readings a host keeps. A missing one costs a further write.
const MAX_GROUPS: usize = 200_000;

/// The last reading of each group, and the time of its arrival.
#[derive(Debug, Default)]
pub struct Bounds {
    readings: BTreeMap<u64, KeyClockReading>,
}

#[derive(Clone, Copy, Debug)]
struct KeyClockReading {
    time: KeyTime,
    arrival: Instant,
}

impl KeyClockReading {
    /// Returns a time on the key clock of a group that is not later than `first`, the first attempt
    /// of a call. Subtracts the time between `first` and the arrival of the reading.
    fn bound(self, first: Instant) -> KeyTime {
        // The margins are for rounding, and for a leader whose clock is faster.
        let age = self.arrival.checked_duration_since(first);
        let age = age.map_or(0, |age| age.as_millis() as u64 * 9 / 8 + 2);
        KeyTime {
            passed: self.time.passed.saturating_sub(age),
            ..self.time
        }
    }
}

impl Bounds {
    /// Adds a bound to a call that was first made at the time `first`.
    #[must_use]
    pub fn add_to(&self, call: &[u8], group: u64, first: Instant) -> Bytes {
        // Without a reading, the bound is 0. A group that has dropped keys then refuses the call,
        // and so supplies a reading.
        let bound = self
            .readings
            .get(&group)
            .map(|reading| reading.bound(first));
        envelope::with_bound(bound.unwrap_or_default(), call)
    }

    /// Returns whether a call has to be retried, because the group has refused it only for an
    /// outdated bound. Stores the clock reading that a refusal contains. `first` is the time of the
    /// first attempt.
    pub fn needs_retry(&mut self, result: &[u8], group: u64, [first, now]: [Instant; 2]) -> bool {
        // `horizon` is the lowest bound that the group accepts.
        let Some((time, horizon)) = envelope::decode_forgotten(result) else {
            return false;
        };
        if self.readings.len() >= MAX_GROUPS {
            self.readings.pop_first();
        }
        let reading = KeyClockReading { time, arrival: now };
        self.readings.insert(group, reading);
        reading.bound(first).passed >= horizon
    }
}
