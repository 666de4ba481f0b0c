//! The detection of hosts that run with an old copy of their directory, for example from a backup.
//!
//! Such a copy lacks votes and entries that the host had already confirmed to the other hosts. So
//! the host must not take part.
//!
//! To detect this, each host stores two numbers about every other host: how often it was started,
//! and its last durable write to the log. When a host starts again, it reports both numbers. The
//! number of starts must then be higher than the stored one, and the number of the last write must
//! not be lower. Otherwise the directory of this host is an old copy.
//!
//! Each start raises both numbers, so a copy would look new after enough starts. A host therefore
//! also reports the first of its starts that no peer has admitted, and that one has to pass too.
//!
//! The numbers cannot reveal the copy of an idle host: see `transport::succession`.
//!
//! This code uses no connections.

use serde::{Deserialize, Serialize};

use super::ids::HostId;
use crate::small::SortedMap;

/// A host knows the number of the last log write of every other host. The numbers on its disk can
/// be older than those in memory. When one of them is behind by at least this constant, the host
/// stores all numbers again. For example, if the disk contains 250, the host stores the numbers
/// again at 350.
const WRITES: u64 = 100;

/// The description of one start of a replica, which the replica sends to the other hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The number of starts of the replica, including this one.
    pub count: u32,
    /// A random number for this start. It differs if two copies of the same directory are started.
    pub random: u64,
    /// The number of the last write in the replica's log when the replica started.
    pub last_write: u64,
    /// The first start since a peer has last admitted the directory, which can be this one. 0.1.4
    /// neither sends nor stores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_attempt: Option<StartAttempt>,
}

/// The numbers of a start that may not have reached any peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartAttempt {
    pub(crate) count: u32,
    pub(crate) random: u64,
    pub(crate) last_write: u64,
}

impl Start {
    /// Returns whether both describe the same process, even if 0.1.4 has stored one of them.
    fn is_same(self, other: Self) -> bool {
        (self.count, self.random, self.last_write) == (other.count, other.random, other.last_write)
    }
}

/// The last known start of each other replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Starts(SortedMap<HostId, Known>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    start: Start,
    /// The number of the last write that the replica has reported as durable.
    last_write: u64,
    /// The value of `last_write` that is stored on the disk of this host.
    #[serde(skip)]
    stored: u64,
}

/// The decision whether a replica can take part after a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This start is known already, and the replica can take part.
    Known,
    /// The replica was started again, and can take part. Store the changed [`Starts`] on the disk.
    New,
    /// The directory of the replica is an old copy, so the replica must not take part.
    Outdated,
}

impl Starts {
    /// Decides whether a replica can take part after this start. Returns `Known` for the start that
    /// is already recorded, and `New` after recording a later one. Returns `Outdated` for an
    /// earlier start or an old copy of the directory, which must not take part.
    pub(crate) fn admit(&mut self, replica: HostId, start: Start) -> Verdict {
        if self.is_last(replica, start) {
            return Verdict::Known;
        }
        if self.is_outdated(replica, start) {
            return Verdict::Outdated;
        }
        let known = Known {
            start,
            last_write: start.last_write,
            stored: start.last_write,
        };
        self.0.insert(replica, known);
        Verdict::New
    }

    /// Returns whether this is an earlier start than the known one, or that of an old copy of the
    /// directory.
    pub(crate) fn is_outdated(&self, replica: HostId, start: Start) -> bool {
        let Some(known) = self.0.get(&replica).filter(|it| !it.start.is_same(start)) else {
            return false;
        };
        let attempts = start.first_attempt.zip(known.start.first_attempt);
        planted!(CopyLooksNew => let attempts = attempts.filter(|_| false));
        let (count, last_write) = match attempts {
            Some((first, of_known)) if first != of_known => (first.count, first.last_write),
            // The known start can itself be one of the attempts.
            Some(_) | None => (start.count, start.last_write),
        };
        count <= known.start.count || last_write < known.last_write
    }

    /// Returns whether another start of this replica is recorded.
    pub(crate) fn has_other(&self, replica: HostId, start: Start) -> bool {
        self.0.contains_key(&replica) && !self.is_last(replica, start)
    }

    /// Returns the number of starts that a replica has reported, or 0.
    pub(crate) fn count(&self, host: HostId) -> u32 {
        self.0.get(&host).map_or(0, |it| it.start.count)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether this is the latest known start of the replica. If not, the replica or
    /// another copy of its directory was started later.
    #[must_use]
    pub(crate) fn is_last(&self, replica: HostId, start: Start) -> bool {
        let known = self.0.get(&replica);
        known.is_some_and(|known| known.start.is_same(start))
    }

    /// Records the number of the last durable write that a replica has reported.
    pub(crate) fn reported(&mut self, replica: HostId, last_write: u64) {
        if let Some(known) = self.0.get_mut(&replica) {
            known.last_write = last_write;
        }
    }

    /// Returns whether the host has to store these [`Starts`] on its disk again. This is the case
    /// if a replica has made at least `WRITES` writes since its number was last stored. After the
    /// result true, the host must store them immediately, because the next call counts from the new
    /// numbers.
    pub(crate) fn is_to_store(&mut self) -> bool {
        self.is_behind_by(WRITES)
    }

    /// Like [`is_to_store`](Self::is_to_store), with another number of writes. If it returns true,
    /// it also counts all numbers as stored, so the caller must store them.
    pub(crate) fn is_behind_by(&mut self, writes: u64) -> bool {
        let is_to_store = self
            .0
            .values()
            .any(|known| known.last_write >= known.stored + writes);
        if is_to_store {
            for known in self.0.values_mut() {
                known.stored = known.last_write;
            }
        }
        is_to_store
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: HostId = HostId(7);

    const fn start(count: u32, random: u64, last_write: u64) -> Start {
        Start {
            count,
            random,
            last_write,
            first_attempt: None,
        }
    }

    #[test]
    fn an_old_copy_is_noticed() {
        let mut starts = Starts::default();
        assert_eq!(starts.admit(REPLICA, start(3, 1, 10)), Verdict::New);
        assert_eq!(starts.admit(REPLICA, start(3, 1, 10)), Verdict::Known);
        starts.reported(REPLICA, 20);
        let old = [
            (start(2, 2, 20), "it was started before"),
            (start(3, 2, 20), "another copy runs"),
            (start(4, 2, 19), "its log lacks a write"),
        ];
        for (start, reason) in old {
            assert_eq!(starts.admit(REPLICA, start), Verdict::Outdated, "{reason}");
        }
        assert_eq!(starts.admit(REPLICA, start(4, 2, 20)), Verdict::New);
        assert!(!starts.is_last(REPLICA, start(3, 1, 10)));
        assert!(starts.is_last(REPLICA, start(4, 2, 20)));
    }

    #[test]
    fn further_starts_do_not_make_a_copy_new() {
        let after = |(count, random, last_write), start| Start {
            first_attempt: Some(StartAttempt {
                count,
                random,
                last_write,
            }),
            ..start
        };
        let mut starts = Starts::default();
        starts.admit(REPLICA, after((3, 1, 10), start(3, 1, 10)));
        starts.reported(REPLICA, 20);
        assert!(starts.is_outdated(REPLICA, after((3, 2, 20), start(9, 3, 90))));
        assert!(starts.is_outdated(REPLICA, after((4, 2, 19), start(9, 3, 90))));
        assert!(!starts.is_outdated(REPLICA, after((4, 2, 20), start(9, 3, 90))));
        // The host has crashed before it has stored its admission.
        assert!(!starts.is_outdated(REPLICA, after((3, 1, 10), start(4, 3, 20))));
    }

    #[test]
    fn reports_are_stored_from_time_to_time() {
        let mut starts = Starts::default();
        starts.admit(REPLICA, start(1, 1, 0));
        let writes = (1..=1000).filter(|&last_write| {
            starts.reported(REPLICA, last_write);
            starts.is_to_store()
        });
        assert_eq!(writes.count(), 10);
    }
}
