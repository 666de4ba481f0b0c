//! The hosts whose requests a full queue has dropped. The leader asks them to retry when it has room.
//!
//! **Invariant:** after such a gap, the queue takes no request of that host until the host begins to
//! send its requests again. It sends them in order, so a number that does not rise shows this. A gap
//! also ends when no caller waits for its requests.

use std::collections::BTreeMap;

use crate::clock::Tick;
use crate::machine::{Origin, RequestId};
use crate::membership::HostId;
use crate::tuning::{ELECTION_TICKS, MAX_RETRY_TIMEOUT_TICKS};

struct Gap {
    /// The number of the last dropped request.
    last: u64,
    asked: Asked,
}

/// Whether the host of a gap was asked to retry.
#[derive(Clone, Copy, PartialEq)]
enum Asked {
    Never,
    /// No request was dropped since.
    Last(AskPause),
    /// Requests in flight are dropped too, but the retry contains them. Only a host whose callers
    /// have all left has nothing to retry, and has to be asked again for its next request.
    BeforeDrop(AskPause),
}

/// The time in which a host is not asked again.
#[derive(Clone, Copy, PartialEq)]
struct AskPause {
    start: Tick,
    ticks: u64,
}

impl Gap {
    /// Returns whether the host has to be asked now.
    fn ask(&mut self, now: Tick) -> bool {
        let ticks = match self.asked {
            Asked::Never => ELECTION_TICKS,
            Asked::BeforeDrop(it) if now - it.start >= it.ticks => 2 * it.ticks,
            Asked::BeforeDrop(_) | Asked::Last(_) => return false,
        };
        self.asked = Asked::Last(AskPause {
            start: now,
            ticks: ticks.min(MAX_RETRY_TIMEOUT_TICKS),
        });
        true
    }
}

/// The gaps of one group.
#[derive(Default)]
pub(super) struct Gaps(BTreeMap<Origin, Gap>);

impl Gaps {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a host still waits until the queue has room.
    pub(super) fn await_room(&self) -> bool {
        self.0.values().any(|it| it.asked == Asked::Never)
    }

    /// Returns whether a request overtakes no dropped one. It then ends the gap of its host. No
    /// caller waits for the requests before `oldest`.
    pub(super) fn admit(&mut self, request: RequestId, oldest: u64) -> bool {
        let gap = self.0.get(&request.origin);
        let is_in_order = gap.is_none_or(|it| request.number <= it.last || it.last < oldest);
        if is_in_order {
            self.0.remove(&request.origin);
        }
        is_in_order
    }

    pub(super) fn note_dropped(&mut self, request: RequestId) {
        let asked = match self.0.get(&request.origin).map(|it| it.asked) {
            None | Some(Asked::Never) => Asked::Never,
            Some(Asked::Last(pause) | Asked::BeforeDrop(pause)) => Asked::BeforeDrop(pause),
        };
        let last = request.number;
        self.0.insert(request.origin, Gap { last, asked });
    }

    /// Returns the hosts that have to be asked for a retry now. The queue has `bytes` of its `limit`.
    pub(super) fn ask(&mut self, (bytes, limit): (usize, usize), now: Tick) -> Vec<HostId> {
        // After the first retry, requests are dropped for their order, and the queue is open.
        let has_room = |gap: &Gap| bytes <= limit / 2 || gap.asked != Asked::Never && bytes < limit;
        let mut hosts = Vec::new();
        for (origin, gap) in &mut self.0 {
            if has_room(gap) && gap.ask(now) {
                hosts.push(origin.replica_id().host());
            }
        }
        hosts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn request(replica: u64, number: u64) -> RequestId {
        let origin = Origin { replica, start: 1 };
        RequestId { origin, number }
    }

    /// Offers a request to a queue with room.
    fn offer(gaps: &mut Gaps, request: RequestId) -> bool {
        let is_added = gaps.admit(request, 0);
        if !is_added {
            gaps.note_dropped(request);
        }
        is_added
    }

    #[test]
    fn no_request_overtakes_a_dropped_one() {
        let gaps = &mut Gaps::default();
        gaps.note_dropped(request(1, 1));
        assert!(!offer(gaps, request(1, 2)) && !offer(gaps, request(1, 3)));
        assert!(offer(gaps, request(2, 4)), "another host has no gap");
        // The caller of the first dropped request has left.
        assert!((2..=5).all(|number| offer(gaps, request(1, number))));
        assert!(gaps.is_empty());
    }

    #[test]
    fn a_host_whose_callers_have_left_does_not_wait_for_half_of_the_queue() {
        let gaps = &mut Gaps::default();
        gaps.note_dropped(request(1, 1));
        assert_eq!(gaps.ask((70, 100), Tick::START), []);
        assert_eq!(gaps.ask((50, 100), Tick::START).len(), 1);
        assert!(!offer(gaps, request(1, 2)));
        let later = Tick::after_start(ELECTION_TICKS);
        assert_eq!(gaps.ask((70, 100), later).len(), 1);
        assert!(gaps.admit(request(1, 3), 3) && gaps.is_empty());
    }

    #[test]
    fn requests_in_flight_cause_no_further_retry() {
        let gaps = &mut Gaps::default();
        gaps.note_dropped(request(1, 0));
        assert!(gaps.await_room());
        let asks = |&tick: &u64| {
            assert!(!offer(gaps, request(1, tick + 1)));
            !gaps.ask((0, 100), Tick::after_start(tick)).is_empty()
        };
        let asked = Vec::from_iter((0..2 * ELECTION_TICKS).filter(asks));
        assert_eq!(asked, [0, ELECTION_TICKS]);
        assert!(!gaps.await_room());
    }
}
