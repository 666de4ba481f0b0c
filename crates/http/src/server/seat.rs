//! What one connection is doing, and when it has to end. This file reads no clock.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::config::Limits;

/// A spare connection has this time for the beginning of its request.
pub(super) const SPARE_TIME: Duration = Duration::from_secs(2);
/// A spare connection keeps its place at least this long, if it has sent nothing, and otherwise.
const TENURE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Silent,
    /// The head of a request is arriving.
    Head,
    Busy,
    Idle,
}

struct State {
    stage: Stage,
    since: Instant,
    /// The time since which the other side has accepted no byte.
    blocked_since: Option<Instant>,
    /// Whether the last request is that of a probe or of an operator.
    is_favored: bool,
    /// Whether a client that reads nothing counts as idle.
    may_pause: bool,
    /// Whether the last response can have come before the end of its request.
    is_early: bool,
}

/// The place of a connection in the budget.
pub(super) struct Seat {
    /// Whether the limit for callers was reached when the connection arrived.
    pub(super) is_spare: bool,
    /// Asks a spare connection to give way to a newer one.
    pub(super) eviction: Notify,
    arrival: Instant,
    state: Mutex<State>,
}

impl Seat {
    pub(super) fn new(is_spare: bool, now: Instant) -> Self {
        Self {
            is_spare,
            eviction: Notify::new(),
            arrival: now,
            state: Mutex::new(State {
                stage: Stage::Silent,
                since: now,
                blocked_since: None,
                is_favored: false,
                may_pause: false,
                is_early: false,
            }),
        }
    }

    pub(super) fn note_read(&self, now: Instant) {
        let mut state = self.state.lock();
        match state.stage {
            Stage::Silent => state.stage = Stage::Head,
            Stage::Idle => (state.stage, state.since) = (Stage::Head, now),
            Stage::Head | Stage::Busy => {}
        }
    }

    pub(super) fn note_write(&self, is_blocked: bool, now: Instant) {
        let mut state = self.state.lock();
        state.blocked_since = is_blocked.then(|| state.blocked_since.unwrap_or(now));
        // The end of a large response can still be in the buffer.
        if state.stage == Stage::Idle {
            state.since = now;
        }
    }

    pub(super) fn begin_request(&self) {
        let mut state = self.state.lock();
        (state.stage, state.is_favored) = (Stage::Busy, false);
    }

    /// Treats the connection as idle before its first request, and while its client reads nothing.
    pub(super) fn allow_pauses(&self) {
        let mut state = self.state.lock();
        (state.stage, state.may_pause) = (Stage::Idle, true);
    }

    pub(super) fn favor(&self) {
        self.state.lock().is_favored = true;
    }

    pub(super) fn begin_response(&self, is_early: bool) {
        self.state.lock().is_early = is_early;
    }

    /// Returns whether the other side may still be sending a request.
    pub(super) fn expects_bytes(&self) -> bool {
        let state = self.state.lock();
        state.is_early || state.stage != Stage::Idle
    }

    pub(super) fn end_response(&self, now: Instant) {
        let mut state = self.state.lock();
        (state.stage, state.since) = (Stage::Idle, now);
    }

    pub(super) fn may_be_evicted(&self, now: Instant) -> bool {
        let state = self.state.lock();
        let is_working = state.stage == Stage::Busy || state.blocked_since.is_some();
        let tenure = TENURE[usize::from(state.stage != Stage::Silent)];
        !(state.is_favored && is_working) && now >= self.arrival + tenure
    }

    /// Returns when to ask again. The connection has to end if that is not after `now`. Most
    /// calls need no look at the clock.
    pub(super) fn deadline(
        &self,
        limits: &Limits,
        is_full: impl Fn() -> bool,
        now: impl Fn() -> Instant,
    ) -> Option<Instant> {
        let state = self.state.lock();
        let while_idle = |since: Instant| {
            let (soon, now) = (since.checked_add(limits.timeout)?, now());
            if now >= soon && is_full() {
                return Some(now);
            }
            let next = if now < soon {
                soon
            } else {
                now + limits.timeout
            };
            let last = since.checked_add(limits.idle_timeout);
            Some(last.map_or(next, |it| it.min(next)))
        };
        match (state.blocked_since, state.stage) {
            // An operator can send a backup into a slow pipe.
            (Some(since), _) if state.is_favored => since.checked_add(limits.idle_timeout),
            (Some(since), _) if state.may_pause => while_idle(since),
            (Some(since), _) => since.checked_add(limits.timeout),
            (None, Stage::Busy) => None,
            (None, Stage::Silent | Stage::Head) => state.since.checked_add(limits.timeout),
            (None, Stage::Idle) => while_idle(state.since),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which the connection ends.
    fn end(seat: &Seat, full_from: u64) -> Option<u64> {
        let mut now = seat.arrival;
        loop {
            let seconds = (now - seat.arrival).as_secs();
            match seat.deadline(&Limits::default(), || seconds >= full_from, || now)? {
                next if next > now => now = next,
                _ => return Some(seconds),
            }
        }
    }

    #[test]
    fn each_stage_has_its_time() {
        let start = Instant::now();
        let (seat, at) = (Seat::new(false, start), |it| {
            start + Duration::from_secs(it)
        });
        seat.note_read(at(9));
        assert_eq!(end(&seat, 0), Some(10));
        seat.begin_request();
        assert_eq!(end(&seat, 0), None);
        seat.note_write(true, at(20));
        seat.note_write(true, at(25));
        assert_eq!(end(&seat, u64::MAX), Some(30));
        seat.favor();
        assert_eq!(end(&seat, 0), Some(640));
        seat.note_write(false, at(26));
        seat.end_response(at(30));
        assert_eq!(end(&seat, u64::MAX), Some(650));
        assert_eq!([end(&seat, 0), end(&seat, 95)], [Some(40), Some(100)]);
        seat.note_read(at(200));
        seat.note_read(at(205));
        assert_eq!(end(&seat, u64::MAX), Some(210));
    }

    #[test]
    fn a_pause_ends_at_the_limit_of_connections() {
        let start = Instant::now();
        let seat = Seat::new(false, start);
        seat.allow_pauses();
        assert_eq!([end(&seat, 0), end(&seat, u64::MAX)], [Some(10), Some(620)]);
        seat.begin_request();
        seat.note_write(true, start + Duration::from_secs(5));
        assert_eq!([end(&seat, 0), end(&seat, u64::MAX)], [Some(15), Some(625)]);
    }

    #[test]
    fn only_the_work_for_probes_and_operators_keeps_a_spare_seat() {
        let start = Instant::now();
        let (seat, later) = (Seat::new(true, start), start + TENURE[1]);
        assert!(!seat.may_be_evicted(start));
        seat.begin_request();
        assert!(seat.may_be_evicted(later));
        seat.favor();
        assert!(!seat.may_be_evicted(later));
        seat.end_response(later);
        assert!(seat.may_be_evicted(later));
    }
}
