//! The callers on this host that wait for the results of their writes.
//!
//! Owns the mapping from writes to callers. The thread that applies a write also sends the result to the caller. So the
//! result does not have to pass through another thread.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::error::WriteError;
use crate::parts::replica::Applied;
use crate::parts::requests::{MAX_UNFINISHED, Origin};
use crate::small::grow_queue;

/// The memory that the host counts for an unfinished write in addition to its command, in bytes. So the number of unfinished
/// writes is limited, even if the commands are empty.
pub(crate) const WRITE_BYTES: usize = 1024;
/// The maximum memory for all unfinished writes of a group on this host, in bytes. Further writes have to wait.
pub(crate) const QUEUE_BYTES: usize = MAX_UNFINISHED as usize * WRITE_BYTES;

/// A caller that waits for the result of a request.
#[derive(Debug)]
pub(crate) struct Caller {
    /// Sends the result to the caller, or `Ok(None)` if the result is lost.
    pub(crate) result: oneshot::Sender<Result<Option<Bytes>, WriteError>>,
    /// The memory that is reserved for this request. When the permit is dropped, other writes can use that memory.
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// The callers on this host that wait for one group.
#[derive(Debug)]
pub(super) struct Callers {
    pub(super) origin: Origin,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The number of the write to which the first caller in the list belongs.
    first: u64,
    /// The callers of the writes from number `first` on, in order. `None` for a caller that already has its result.
    callers: VecDeque<Option<Caller>>,
}

impl Callers {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            origin,
            waiting: Mutex::default(),
        }
    }

    pub(super) fn add(&self, number: u64, caller: Caller) {
        let mut waiting = self.waiting.lock();
        if waiting.callers.is_empty() {
            waiting.first = number;
        }
        // The requests of the engine itself have numbers too, but no callers.
        let position = (number - waiting.first) as usize;
        waiting.callers.resize_with(position, || None);
        grow_queue(&mut waiting.callers).push_back(Some(caller));
    }

    pub(super) fn shrink_to_fit(&self) {
        self.waiting.lock().callers.shrink_to_fit();
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.lock().callers.iter().flatten().count()
    }

    /// Removes the callers of these applied writes from `waiting`. Returns each removed caller with its result. Pass
    /// these pairs to [`answer`].
    pub(super) fn take(&self, writes: &[Applied]) -> Vec<(Caller, Option<Bytes>)> {
        let mut taken = Vec::with_capacity(writes.len());
        let mut waiting = self.waiting.lock();
        for write in writes {
            let Some(position) = write.id.number.checked_sub(waiting.first) else {
                continue;
            };
            let caller = waiting.callers.get_mut(position as usize);
            if let Some(caller) = caller.and_then(Option::take) {
                taken.push((caller, write.result.clone()));
            }
            while let Some(None) = waiting.callers.front() {
                waiting.callers.pop_front();
                waiting.first += 1;
            }
        }
        taken
    }

    /// Sends this error to all waiting callers. Their writes may still be applied later.
    pub(super) fn fail(&self, error: WriteError) {
        for caller in self.waiting.lock().callers.drain(..).flatten() {
            reply(caller.result, Err(error));
        }
    }
}

/// Sends each result to its caller.
pub(super) fn answer(taken: Vec<(Caller, Option<Bytes>)>) {
    for (caller, result) in taken {
        reply(caller.result, Ok(result));
    }
}

/// Sends a result to a caller, unless the caller has stopped waiting.
pub(super) fn reply<T>(caller: oneshot::Sender<T>, result: T) {
    drop(caller.send(result));
}
