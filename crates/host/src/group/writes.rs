//! The unfinished writes of one host to one group. A local replica and the router of placed groups
//! both use this.
//!
//! Gives each write its number, and decides when it is sent again. A group applies each number only
//! once. This code accesses neither the Raft node nor the callers.
//!
//! `Replies` of the core cannot match these writes to their results. It needs the index of an
//! entry, which a follower does not learn, and which changes with each retry.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use crate::clock::Tick;
use crate::flow::reliable_delay_ticks;
use crate::machine::{MAX_UNFINISHED, Origin, RequestId, is_write, written_data};
use crate::small::grow_queue;
use crate::tuning::{ELECTION_TICKS, FIRST_RETRY_TIMEOUT_TICKS, MAX_RETRY_TIMEOUT_TICKS};

/// Writes that have no result yet.
#[derive(Debug)]
pub(crate) struct Writes<T = Bytes> {
    origin: Origin,
    /// The number of the oldest unfinished write.
    oldest: u64,
    /// The writes from number `oldest` on, in order. When a write gets its result, `None` replaces
    /// it. For example, if `oldest` is 5 and only write 6 has a result, the second element is
    /// `None`.
    commands: VecDeque<Option<T>>,
    /// The number of the first write that was not sent to the current leader yet.
    next: u64,
    /// All requests before this number that are no writes were sent, even if earlier writes have to
    /// wait.
    overtaken: u64,
    /// The tick at which the oldest write began to wait. The waiting time begins again when the
    /// write is sent again, or when another write becomes the oldest.
    since: Tick,
    /// In ticks.
    retry_timeout: u64,
    /// How often all unfinished writes were sent again.
    attempt: u32,
}

impl<T> Writes<T> {
    /// `first` must be higher than the numbers of all earlier writes with this origin.
    pub(crate) const fn new(origin: Origin, first: u64) -> Self {
        Self {
            origin,
            oldest: first,
            commands: VecDeque::new(),
            next: first,
            overtaken: 0,
            since: Tick::START,
            retry_timeout: FIRST_RETRY_TIMEOUT_TICKS,
            attempt: 0,
        }
    }

    /// Returns the numbers from that of the oldest unfinished write to that of the newest one.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.oldest..self.oldest + self.commands.len() as u64
    }

    pub(crate) const fn id(&self, number: u64) -> RequestId {
        RequestId {
            origin: self.origin,
            number,
        }
    }

    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        self.commands
            .get(number.checked_sub(self.oldest)? as usize)?
            .as_ref()
    }

    /// Returns whether the current leader was sent this write.
    pub(crate) const fn is_sent(&self, number: u64) -> bool {
        number < self.next
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.next < self.numbers().end
    }

    /// Adds a write with the next number, without a limit. If no other write is unfinished, the
    /// retry timeout begins now.
    pub(crate) fn push(&mut self, write: T, now: Tick) {
        if self.commands.is_empty() {
            self.since = now;
        }
        grow_queue(&mut self.commands).push_back(Some(write));
    }

    /// Records that a write has a result. Returns the write if it belongs to this host and had no
    /// result before. If it was the oldest one, the retry timeout begins again at `now` for the
    /// next.
    pub(crate) fn finish(&mut self, id: RequestId, now: Tick) -> Option<T> {
        if id.origin != self.origin {
            return None;
        }
        let position = id.number.checked_sub(self.oldest)?;
        let command = self.commands.get_mut(position as usize)?.take();
        while self.commands.front().is_some_and(Option::is_none) {
            self.commands.pop_front();
            self.oldest += 1;
            self.since = now;
            self.reset_retry_timeout();
        }
        self.next = self.next.max(self.oldest);
        command
    }

    /// Takes back the doublings of the retry timeout.
    pub(crate) const fn reset_retry_timeout(&mut self) {
        self.retry_timeout = FIRST_RETRY_TIMEOUT_TICKS;
    }

    /// Returns whether all writes have their results.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Makes the next call of [`send`](Self::send) send all unfinished writes again.
    pub(crate) const fn rewind(&mut self) {
        self.next = self.oldest;
        self.attempt = self.attempt.wrapping_add(1);
    }

    /// Returns a number that changes with each [`rewind`](Self::rewind).
    pub(crate) const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns whether `waited` ticks have reached the retry timeout. If so, this doubles the
    /// timeout, up to `max` ticks.
    pub(crate) fn is_overdue(&mut self, waited: u64, max: u64) -> bool {
        let is_overdue = waited >= self.retry_timeout;
        self.retry_timeout = max.min(self.retry_timeout << u8::from(is_overdue));
        is_overdue
    }

    /// Passes to the function `send` each write that was not sent to the current leader yet, in
    /// order. A group keeps the results of only [`MAX_UNFINISHED`] writes, so later ones wait.
    ///
    /// Stops if `send` returns false. The next call then continues with the same write.
    pub(crate) fn send(&mut self, mut send: impl FnMut(RequestId, &T) -> bool) {
        let first = (self.next - self.oldest) as usize;
        for command in self
            .commands
            .range(first..)
            .take(MAX_UNFINISHED as usize - first)
        {
            if command
                .as_ref()
                .is_some_and(|it| !send(self.id(self.next), it))
            {
                return;
            }
            self.next += 1;
        }
    }
}

impl Writes {
    /// Adds a request, and returns its number. Returns `None` if too many requests are unfinished.
    ///
    /// `encode` creates the command. Its arguments are the id of this request, and the number of
    /// the oldest unfinished request.
    pub(super) fn add(
        &mut self,
        encode: impl FnOnce(RequestId, u64) -> Bytes,
        now: Tick,
    ) -> Option<u64> {
        let Range { start: oldest, end } = self.numbers();
        if end - oldest >= MAX_UNFINISHED {
            return None;
        }
        planted!(OldestWrite => let oldest = end);
        self.push(encode(self.id(end), oldest), now);
        Some(end)
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.commands.shrink_to_fit();
    }

    /// Sends all unfinished writes again, because there is a new leader. The waiting time for an
    /// answer begins again.
    pub(super) const fn begin_again(&mut self, now: Tick) {
        self.rewind();
        self.overtaken = 0;
        self.since = now;
        self.retry_timeout = FIRST_RETRY_TIMEOUT_TICKS;
    }

    /// Drops all writes, because no caller waits for them any more.
    pub(super) fn give_up(&mut self) {
        self.oldest = self.numbers().end;
        self.commands.clear();
        self.rewind();
    }

    /// Drops the writes of users for which `is_dropped` returns true, if the oldest write has
    /// waited for an election timeout.
    pub(super) fn drop_late(&mut self, now: Tick, is_dropped: impl Fn(u64, &[u8]) -> bool) {
        if now - self.since < ELECTION_TICKS {
            return;
        }
        for number in self.numbers() {
            let write = self.get(number).filter(|it| is_write(it));
            if write.is_some_and(|it| is_dropped(number, written_data(it))) {
                // The remaining writes have waited just as long.
                self.finish(self.id(number), self.since);
            }
        }
    }

    /// Sends all unfinished writes again if the oldest one has waited for too long. `is_reliable`
    /// means that each loss would be reported, so the timeout is much longer.
    pub(super) fn tick(&mut self, now: Tick, is_reliable: bool) {
        let delay = self
            .get(self.oldest)
            .filter(|it| is_reliable && is_write(it))
            .map_or(0, |it| reliable_delay_ticks(it.len()));
        if !self.is_empty()
            && self.is_overdue(
                (now - self.since).saturating_sub(delay),
                MAX_RETRY_TIMEOUT_TICKS,
            )
        {
            self.since = now;
            self.rewind();
        }
    }

    /// Passes the waiting requests that are no writes to `send`, so that they do not wait for
    /// writes that have no room. [`send`](Self::send) may send them again later, which has no
    /// effect.
    pub(super) fn overtake(&mut self, mut send: impl FnMut(&Bytes) -> bool) {
        self.overtaken = self.overtaken.max(self.next);
        while self.overtaken < self.numbers().end
            && self
                .get(self.overtaken)
                .is_none_or(|it| is_write(it) || send(it))
        {
            self.overtaken += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::machine::command::LogCommand;

    const ORIGIN: Origin = Origin {
        replica: 1,
        start: 1,
    };

    fn id(number: u64) -> RequestId {
        RequestId {
            origin: ORIGIN,
            number,
        }
    }

    fn write(id: RequestId, oldest: u64) -> Bytes {
        LogCommand::write_in(None, &mut BytesMut::new(), id, oldest, b"x")
    }

    fn sent(writes: &mut Writes) -> Vec<u64> {
        let mut numbers = Vec::new();
        writes.send(|_, command| {
            numbers.push(
                crate::machine::command::Decoded::of(command)
                    .unwrap()
                    .id
                    .number,
            );
            true
        });
        numbers
    }

    #[test]
    fn unfinished_writes_are_sent_again() {
        let mut writes = Writes::new(ORIGIN, 0);
        for number in 0..4 {
            assert_eq!(writes.add(write, Tick::START), Some(number));
        }
        assert_eq!(sent(&mut writes), [0, 1, 2, 3]);
        assert!(sent(&mut writes).is_empty());
        assert!(writes.finish(id(1), Tick::START).is_some());
        assert!(
            writes.finish(id(1), Tick::START).is_none(),
            "it has its result"
        );
        writes.begin_again(Tick::START);
        assert_eq!(sent(&mut writes), [0, 2, 3]);
        assert!(writes.finish(id(0), Tick::START).is_some());
        assert_eq!(writes.oldest, 2);
    }

    #[test]
    fn a_write_that_was_lost_is_sent_again() {
        let mut writes = Writes::new(ORIGIN, 0);
        writes.add(write, Tick::after_start(100));
        assert_eq!(sent(&mut writes), [0]);
        let times: Vec<u64> = (100..1000)
            .filter(|&now| {
                writes.tick(Tick::after_start(now), false);
                !sent(&mut writes).is_empty()
            })
            .collect();
        assert_eq!(times, [150, 250, 450, 850]);
    }

    #[test]
    fn too_many_writes_must_wait() {
        let mut writes = Writes::new(ORIGIN, 0);
        for _ in 0..MAX_UNFINISHED {
            writes.add(write, Tick::START).unwrap();
        }
        assert_eq!(writes.add(write, Tick::START), None);
        writes.finish(id(0), Tick::START);
        assert_eq!(writes.add(write, Tick::START), Some(MAX_UNFINISHED));
    }
}
