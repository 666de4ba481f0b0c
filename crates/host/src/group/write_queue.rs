//! The writes of other hosts that wait on their leader.
//!
//! **Invariant:** the queue drops no write for which a caller waits. Its host would only notice
//! that after a long timeout, and its later writes would overtake it. The admission control of each
//! host limits these writes. The queue drops those whose callers have given up, as soon as they
//! take much memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::machine::{Decoded, RequestId, is_transaction_entry};
use crate::small::grow_queue;
use crate::tuning::ABANDONED_BYTES;

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    commands: VecDeque<(RequestId, Bytes)>,
    /// Hosts retry the writes that wait for long. The duplicates would make all later writes wait
    /// even longer. This can lack the first command, which is usually the only one.
    ids: BTreeSet<RequestId>,
    bytes: usize,
    /// The least size of the queue since it has last dropped abandoned writes.
    least_bytes: usize,
}

impl WriteQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn front(&self) -> Option<&(RequestId, Bytes)> {
        self.commands.front()
    }

    /// Queues a write, unless a duplicate of it is queued already.
    pub(crate) fn push(&mut self, id: RequestId, command: Bytes) {
        let first = self.commands.front().map(|&(id, _)| id);
        if first.is_none_or(|it| it != id && self.ids.insert(id)) {
            self.bytes += command.len();
            grow_queue(&mut self.commands).push_back((id, command));
            if self.bytes > 2 * self.least_bytes + ABANDONED_BYTES {
                self.drop_abandoned();
            }
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        let (id, command) = self.commands.pop_front()?;
        self.bytes -= command.len();
        self.least_bytes = self.least_bytes.min(self.bytes);
        self.ids.remove(&id);
        Some(command)
    }

    /// Drops the writes before the oldest unfinished one of their host, which each write names. The
    /// entry of a transaction stays, because its latches are only released when it is applied.
    fn drop_abandoned(&mut self) {
        let mut oldest = BTreeMap::<u64, (u32, u64)>::new();
        for it in self.commands.iter().filter_map(|(_, it)| Decoded::of(it)) {
            let known = oldest.entry(it.id.origin.replica).or_default();
            *known = (it.id.origin.start, it.oldest).max(*known);
        }
        self.commands.retain(|(id, command)| {
            let is_wanted = oldest.get(&id.origin.replica) <= Some(&(id.origin.start, id.number));
            let stays = is_wanted || is_transaction_entry(command);
            if !stays {
                self.bytes -= command.len();
                self.ids.remove(id);
            }
            stays
        });
        self.least_bytes = self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::machine::{LogCommand, Origin};

    fn push(queue: &mut WriteQueue, replica: u64, number: u64, oldest: u64) {
        let origin = Origin { replica, start: 1 };
        let (id, data) = (RequestId { origin, number }, vec![0; ABANDONED_BYTES / 4]);
        let command = LogCommand::write_in(None, &mut BytesMut::new(), id, oldest, &data);
        queue.push(id, command);
    }

    #[test]
    fn a_write_waits_only_once() {
        let mut queue = WriteQueue::default();
        let mut add = |numbers: &[u64]| {
            numbers.iter().for_each(|&it| push(&mut queue, 1, it, 0));
            let waiting = Vec::from_iter(queue.commands.iter().map(|it| it.0.number));
            queue.pop();
            waiting
        };
        assert_eq!(add(&[1, 1, 2, 1, 2]), [1, 2]);
        assert_eq!(add(&[2, 1]), [2, 1]);
    }

    #[test]
    fn abandoned_writes_go_and_the_others_stay_in_order() {
        let mut queue = WriteQueue::default();
        for number in 0..40 {
            push(&mut queue, 1, number, number);
            if number % 10 == 0 {
                (0..2).for_each(|_| push(&mut queue, 2, number, 0));
            }
            assert!(queue.bytes < 4 * ABANDONED_BYTES);
        }
        let of = |replica| {
            let ids = queue.commands.iter().map(|it| it.0);
            Vec::from_iter(ids.filter_map(|it| (it.origin.replica == replica).then_some(it.number)))
        };
        assert_eq!(of(2), [0, 10, 20, 30]);
        assert_eq!(of(1).last(), Some(&39));
    }
}
