//! The recent events of a service, in its state.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use almadia::LogIndex;
use serde::{Deserialize, Serialize};

use super::EventStore;
use crate::service::{Context, Uptime, format};

/// The memory that an event needs in addition to its encoding.
const EVENT_BYTES: u64 = 64;
/// An event is recent within this fraction of each limit. One pause between two events counts as
/// at most this fraction of the age, so that no event goes from recent to dropped at once.
const RECENT_SHARE: u64 = 4;

/// The recent events of a [`Service`](crate::Service), for its [`Feed`](super::Feed). Keep it as a
/// field of the state.
///
/// By default, it keeps 16 MiB of events for an hour of [`Uptime`]. It drops events only in
/// [`push`](Self::push), and never those of the last command. A clone shares the events.
///
/// Two logs are equal if the shorter one is the end of the longer one. During an upgrade, the
/// programs can differ in the sizes of the events, and so in the number that they keep.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventLog<E> {
    limits: Extent,
    /// The end of the last event, and its uptime.
    end: Extent,
    uptime: Uptime,
    last_dropped: u64,
    events: VecDeque<Stored<E>>,
}

/// A number of bytes and of milliseconds. As a place, it counts them from the start of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Extent(u64, u64);

/// The index of an event, the place at which it begins, and the event.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Stored<E>(u64, Extent, Arc<E>);

impl<E> Default for EventLog<E> {
    fn default() -> Self {
        Self::new(16 << 20, Duration::from_secs(60 * 60))
    }
}

impl<E: PartialEq> PartialEq for EventLog<E> {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.events.iter().rev().zip(other.events.iter().rev());
        self.limits == other.limits
            && self.events.is_empty() == other.events.is_empty()
            && pairs.all(|(own, other)| own.0 == other.0 && own.2 == other.2)
    }
}

impl<E> EventLog<E> {
    /// Creates a log that drops the events beyond one of these limits. An event counts with its
    /// encoded size and 64 further bytes. After a long pause between events, the earlier ones stay
    /// longer than `max_age`.
    #[must_use]
    pub fn new(max_bytes: u64, max_age: Duration) -> Self {
        let mut log = Self {
            limits: Extent::default(),
            end: Extent::default(),
            uptime: Uptime::default(),
            last_dropped: 0,
            events: VecDeque::new(),
        };
        log.set_limits(max_bytes, max_age);
        log
    }

    /// Changes the limits of an existing group, whose state has the old ones. Call this in `apply`.
    pub fn set_limits(&mut self, max_bytes: u64, max_age: Duration) {
        let milliseconds = max_age.as_millis().try_into().unwrap_or(u64::MAX);
        self.limits = Extent(max_bytes, milliseconds);
    }

    /// Adds an event of the command that is being applied, and drops those beyond the limits.
    pub fn push(&mut self, event: E, context: &Context)
    where
        E: Serialize,
    {
        let index = context.index.0;
        // The state is a copy from a group with other indexes.
        if self.events.back().is_some_and(|it| it.0 > index) {
            self.events.clear();
            self.last_dropped = 0;
        }
        let pause = context.uptime.0.saturating_sub(self.uptime.0);
        self.uptime = context.uptime;
        self.end.1 += pause.min(self.limits.1.div_ceil(RECENT_SHARE));
        let start = self.end;
        self.end.0 += format::encoded_size(&event) as u64 + EVENT_BYTES;
        self.events.push_back(Stored(index, start, Arc::new(event)));
        while let Some(oldest) = self.events.front().filter(|it| it.0 < index) {
            if oldest.0 > self.last_dropped && self.is_within(oldest, 1) {
                break;
            }
            self.last_dropped = oldest.0;
            self.events.pop_front();
        }
    }

    /// Returns whether an event and the later ones need at most this fraction of each limit.
    const fn is_within(&self, Stored(_, start, _): &Stored<E>, share: u64) -> bool {
        self.end.0 - start.0 <= self.limits.0 / share
            && self.end.1 - start.1 < self.limits.1.div_ceil(share)
    }

    fn events_from(&self, first: LogIndex) -> impl Iterator<Item = &Stored<E>> {
        let start = self.events.partition_point(|it| it.0 < first.0);
        self.events.range(start..)
    }
}

impl<E> EventStore<E> for EventLog<E> {
    fn last_dropped(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(self.last_dropped))
    }

    fn scan(
        &self,
        first: LogIndex,
        visit: &mut dyn FnMut(LogIndex, &E) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let mut events = self.events_from(first);
        _ = events.try_for_each(|it| visit(LogIndex(it.0), &it.2));
        Ok(())
    }

    fn is_recent(&self, first: LogIndex) -> bool {
        let first = self.events_from(first).next();
        first.is_none_or(|it| self.is_within(it, RECENT_SHARE))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn push<E: Serialize>(log: &mut EventLog<E>, event: E, index: u64, minutes: u64) {
        let mut context = Context::new(LogIndex(index), SystemTime::UNIX_EPOCH, 1);
        context.uptime = Uptime(minutes * 60_000);
        log.push(event, &context);
    }

    fn indexes<E>(log: &EventLog<E>) -> Vec<u64> {
        log.events.iter().map(|it| it.0).collect()
    }

    #[test]
    fn the_size_drops_whole_commands_but_not_the_last_one() {
        let log = &mut EventLog::new(3 * (EVENT_BYTES + 1), HOUR);
        for index in [1, 1, 2, 3] {
            push(log, 0, index, 0);
        }
        assert_eq!((indexes(log), log.last_dropped), (vec![2, 3], 1));
        (0..5).for_each(|_| push(log, 0, 4, 0));
        assert_eq!((indexes(log), log.last_dropped), (vec![4; 5], 3));
    }

    #[test]
    fn an_event_stops_being_recent_long_before_its_age_drops_it() {
        let log = &mut EventLog::new(u64::MAX, HOUR);
        push(log, 0, 1, 0);
        assert!(log.is_recent(LogIndex(1)));
        push(log, 0, 2, 1000);
        assert!(!log.is_recent(LogIndex(1)) && log.is_recent(LogIndex(2)));
        (3..47).for_each(|index| push(log, 0, index, 998 + index));
        assert_eq!(log.last_dropped, 0);
        push(log, 0, 47, 1045);
        assert_eq!(log.last_dropped, 1);
    }

    #[test]
    fn logs_are_equal_if_one_has_only_dropped_more() {
        let mut all = EventLog::default();
        (1..4).for_each(|index| push(&mut all, index, index, 0));
        let (mut shorter, mut other) = (all.clone(), all.clone());
        shorter.events.pop_front();
        other.events[1].2 = Arc::new(9);
        assert!(all == shorter && all != other && all != EventLog::default());
    }

    #[test]
    fn the_events_of_another_group_end_with_the_first_own_one() {
        let log = &mut EventLog::new(0, HOUR);
        [50, 60, 2].into_iter().for_each(|it| push(log, 0, it, 0));
        assert_eq!((indexes(log), log.last_dropped), (vec![2], 0));
    }
}
