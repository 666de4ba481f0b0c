//! The unfinished requests of the callers on one host: writes, changes of the members, and the creation of groups.
//!
//! Gives each request its number, and decides when a request is sent again. This code accesses neither the Raft node nor the
//! callers.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::machine::{MAX_UNFINISHED, Origin, RequestId, is_write};
use crate::node::tuning::{FIRST_PATIENCE, MAX_PATIENCE};
use crate::small::grow_queue;

/// Writes that have no result yet.
#[derive(Debug)]
pub(crate) struct Writes {
    origin: Origin,
    /// The number of the oldest unfinished write.
    oldest: u64,
    /// The encoded commands of the writes from number `oldest` on, in order. When a write gets its result, `None` replaces its
    /// command. For example, if `oldest` is 5 and only write 6 has a result, the second element is `None`.
    commands: VecDeque<Option<Bytes>>,
    /// The number of the first write that was not sent to the current leader yet.
    next: u64,
    /// All requests before this number that are no writes were sent, even if earlier writes have to wait.
    overtaken: u64,
    /// The tick at which the oldest write began to wait. The waiting time begins again when the write is sent again, or when
    /// another write becomes the oldest.
    since: u64,
    patience: u64,
}

impl Writes {
    pub(crate) const fn new(origin: Origin) -> Self {
        Self {
            origin,
            oldest: 0,
            commands: VecDeque::new(),
            next: 0,
            overtaken: 0,
            since: 0,
            patience: FIRST_PATIENCE,
        }
    }

    /// Adds a request, and returns its number. Returns `None` if too many requests are unfinished.
    ///
    /// `encode` creates the command. Its arguments are the id of this request, and the number of the oldest unfinished request.
    pub(crate) fn add(
        &mut self,
        encode: impl FnOnce(RequestId, u64) -> Bytes,
        now: u64,
    ) -> Option<u64> {
        if self.commands.len() as u64 >= MAX_UNFINISHED {
            return None;
        }
        if self.commands.is_empty() {
            self.since = now;
        }
        let number = self.oldest + self.commands.len() as u64;
        let id = RequestId {
            origin: self.origin,
            number,
        };
        let mut oldest = self.oldest;
        planted!(OldestWrite => oldest = number);
        let command = encode(id, oldest);
        grow_queue(&mut self.commands).push_back(Some(command));
        Some(number)
    }

    /// Records that a write has a result. Returns whether the write belongs to this host and had no result before.
    pub(crate) fn finish(&mut self, id: RequestId, now: u64) -> bool {
        let position = match id.number.checked_sub(self.oldest) {
            Some(position) if id.origin == self.origin => position as usize,
            Some(_) | None => return false,
        };
        let command = self.commands.get_mut(position).and_then(Option::take);
        while self.commands.front().is_some_and(Option::is_none) {
            self.commands.pop_front();
            self.oldest += 1;
            self.since = now;
            self.patience = FIRST_PATIENCE;
        }
        self.next = self.next.max(self.oldest);
        command.is_some()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.commands.shrink_to_fit();
    }

    /// Returns whether all writes have their results.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Makes the next call of [`send`](Self::send) send all unfinished writes again, because there is a new leader. The waiting
    /// time for an answer begins again.
    pub(crate) const fn begin_again(&mut self, now: u64) {
        self.next = self.oldest;
        self.overtaken = 0;
        self.since = now;
        self.patience = FIRST_PATIENCE;
    }

    /// Drops all writes, because no caller waits for them any more.
    pub(crate) fn give_up(&mut self) {
        self.oldest += self.commands.len() as u64;
        self.commands.clear();
        self.next = self.oldest;
    }

    /// Checks how long the oldest write has waited. If this is too long, the next call of [`send`](Self::send) sends all
    /// unfinished writes again.
    pub(crate) fn tick(&mut self, now: u64) {
        if !self.commands.is_empty() && now - self.since >= self.patience {
            self.since = now;
            self.patience = (self.patience * 2).min(MAX_PATIENCE);
            self.next = self.oldest;
        }
    }

    /// Passes to the function `send` each command that was not sent to the current leader yet, in order.
    ///
    /// Stops if `send` returns false. The next call then continues with the same command.
    pub(crate) fn send(&mut self, mut send: impl FnMut(&Bytes) -> bool) {
        let first = (self.next - self.oldest) as usize;
        for command in self.commands.range(first..) {
            if command.as_ref().is_some_and(|command| !send(command)) {
                return;
            }
            self.next += 1;
        }
    }

    /// Passes the waiting requests that are no writes to `send`, so that they do not wait for writes that have no room.
    /// [`send`](Self::send) may repeat them later, which has no effect.
    pub(super) fn overtake(&mut self, mut send: impl FnMut(&Bytes) -> bool) {
        self.overtaken = self.overtaken.max(self.next);
        let first = (self.overtaken - self.oldest) as usize;
        for command in self.commands.range(first..) {
            if command
                .as_ref()
                .is_some_and(|it| !is_write(it) && !send(it))
            {
                return;
            }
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
        LogCommand::write(&mut BytesMut::new(), id, oldest, b"x")
    }

    fn sent(writes: &mut Writes) -> Vec<u64> {
        let mut numbers = Vec::new();
        writes.send(|command| {
            numbers.push(LogCommand::decode(command.clone()).unwrap().id.number);
            true
        });
        numbers
    }

    #[test]
    fn unfinished_writes_are_sent_again() {
        let mut writes = Writes::new(ORIGIN);
        for number in 0..4 {
            assert_eq!(writes.add(write, 0), Some(number));
        }
        assert_eq!(sent(&mut writes), [0, 1, 2, 3]);
        assert!(sent(&mut writes).is_empty());
        assert!(writes.finish(id(1), 0));
        assert!(!writes.finish(id(1), 0), "it has its result");
        writes.begin_again(0);
        assert_eq!(sent(&mut writes), [0, 2, 3]);
        assert!(writes.finish(id(0), 0));
        assert_eq!(writes.oldest, 2);
    }

    #[test]
    fn a_write_that_was_lost_is_sent_again() {
        let mut writes = Writes::new(ORIGIN);
        writes.add(write, 100);
        assert_eq!(sent(&mut writes), [0]);
        let times: Vec<u64> = (100..1000)
            .filter(|&now| {
                writes.tick(now);
                !sent(&mut writes).is_empty()
            })
            .collect();
        assert_eq!(times, [150, 250, 450, 850]);
    }

    #[test]
    fn too_many_writes_must_wait() {
        let mut writes = Writes::new(ORIGIN);
        for _ in 0..MAX_UNFINISHED {
            writes.add(write, 0).unwrap();
        }
        assert_eq!(writes.add(write, 0), None);
        writes.finish(id(0), 0);
        assert_eq!(writes.add(write, 0), Some(MAX_UNFINISHED));
    }
}
