//! The callers on this host that wait for the results of their calls.
//!
//! Owns the mapping from writes to callers. The thread that applies a write also sends the result
//! to the caller. So the result does not have to pass through another thread. Only short jobs of
//! many groups leave this to the engine.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::fence::Guard;
use super::replica::Applied;
use super::results::{MAX_UNFINISHED, Origin};
use crate::error::{ReadError, WriteError};
use crate::flow::Deadline;
use crate::jobs::reply;
use crate::membership::HostId;
use crate::small::grow_queue;

/// The memory that the host counts for an unfinished write in addition to its command, in bytes. So
/// the number of unfinished writes is limited, even if the commands are empty.
pub(crate) const WRITE_BYTES: usize = 1024;
/// The maximum memory for all unfinished writes of a group on this host, in bytes. Further writes
/// have to wait.
pub(crate) const QUEUE_BYTES: usize = MAX_UNFINISHED as usize * WRITE_BYTES;

/// A caller that waits until a change is complete.
pub(crate) type Waiter = oneshot::Sender<Result<(), WriteError>>;

/// A caller that waits for the result of a request.
pub(crate) struct Caller {
    pub(crate) result: oneshot::Sender<Result<Delivery, WriteError>>,
    /// The memory that is reserved for this request. When the permit is dropped, other writes can
    /// use that memory.
    pub(crate) _permit: OwnedSemaphorePermit,
    pub(crate) guard: Option<Box<Guard>>,
    pub(crate) deadline: Deadline,
}

impl Caller {
    /// Sends the result, and frees the memory that was reserved for the request.
    pub(crate) fn deliver(self, delivery: Delivery) {
        reply(self.result, Ok(delivery));
    }

    /// Like `deliver`, for a write that this host has routed to the leader of a placed group. Also
    /// names the host of the leader that has answered.
    pub(crate) fn deliver_from((caller, leader): (Self, HostId), delivery: Delivery) {
        caller.deliver(Delivery { leader, ..delivery });
    }
}

/// A caller that waits until the state is recent enough for a read.
pub(crate) type Reader = oneshot::Sender<Result<Delivery, ReadError>>;

/// The callers on this host that wait for one group.
pub(crate) struct Callers {
    pub(crate) origin: Origin,
    /// The memory that is left for unfinished writes. If the thread of a caller allocated it, it
    /// would lie between the short tasks of that thread, and keep their memory from being used
    /// again.
    pub(crate) room: Arc<Semaphore>,
    waiting: Mutex<WaitingCallers>,
}

#[derive(Default)]
struct WaitingCallers {
    /// The number of the write to which the first caller in the list belongs.
    first: u64,
    /// The callers of the writes from number `first` on, in order. `None` for a caller that already
    /// has its result.
    callers: VecDeque<Option<Caller>>,
}

impl WaitingCallers {
    /// Drops the empty slots at the front of the queue.
    fn trim(&mut self) {
        while let Some(None) = self.callers.front() {
            self.callers.pop_front();
            self.first += 1;
        }
    }
}

impl Callers {
    /// Creates an empty list. `origin` identifies this run of the host in the ids of its writes.
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            room: Arc::new(Semaphore::new(QUEUE_BYTES)),
            waiting: Mutex::default(),
        }
    }

    /// Registers the caller of the write with this number. The numbers must increase from call to
    /// call.
    pub(crate) fn add(&self, number: u64, caller: Caller) {
        let mut waiting = self.waiting.lock();
        if waiting.callers.is_empty() {
            waiting.first = number;
        }
        // The requests of the engine itself have numbers too, but no callers.
        let position = (number - waiting.first) as usize;
        waiting.callers.resize_with(position, || None);
        grow_queue(&mut waiting.callers).push_back(Some(caller));
    }

    pub(crate) fn shrink_to_fit(&self) {
        self.waiting.lock().callers.shrink_to_fit();
    }

    /// Asserts that each caller waits for a result that the replicas still keep. They keep results
    /// for at most `MAX_UNFINISHED` consecutive write numbers of a host.
    pub(crate) fn check_invariants(&self) {
        let span = self.waiting.lock().callers.len() as u64;
        assert!(
            span <= MAX_UNFINISHED,
            "a result can be forgotten too early"
        );
    }

    /// Returns the number of callers that have no result yet.
    pub(crate) fn count(&self) -> usize {
        self.waiting.lock().callers.iter().flatten().count()
    }

    /// Returns whether no caller waits for the write with this number any more. Frees the slot of a
    /// caller that has given up.
    pub(crate) fn release_abandoned(&self, number: u64) -> bool {
        let mut waiting = self.waiting.lock();
        let position = number.checked_sub(waiting.first);
        let Some(caller) = position.and_then(|it| waiting.callers.get_mut(it as usize)) else {
            return true;
        };
        caller.take_if(|it| it.result.is_closed());
        let is_abandoned = caller.is_none();
        waiting.trim();
        is_abandoned
    }

    /// Removes the callers of these applied writes from `waiting`. Adds each removed caller to
    /// `taken` with its result, which is `None` if the replicas no longer have it. Pass these pairs
    /// to [`answer`].
    pub(crate) fn take_into(&self, writes: &[Applied], taken: &mut Vec<(Caller, Option<Bytes>)>) {
        let mut waiting = self.waiting.lock();
        // The list also has the writes that any host has routed to this group, and their numbers
        // are independent.
        let is_own = |write: &&Applied| {
            planted!(OtherOrigin => return true);
            planted!(RoutedResult => return true);
            write.id.origin == self.origin
        };
        for write in writes.iter().filter(is_own) {
            let Some(position) = write.id.number.checked_sub(waiting.first) else {
                continue;
            };
            let caller = waiting.callers.get_mut(position as usize);
            if let Some(caller) = caller.and_then(Option::take) {
                if taken.is_empty() {
                    taken.reserve_exact(writes.len());
                }
                taken.push((caller, write.result.clone()));
            }
            waiting.trim();
        }
    }

    /// Sends this error to all waiting callers. Their writes may still be applied later.
    pub(crate) fn fail(&self, error: WriteError) {
        for caller in self.waiting.lock().callers.drain(..).flatten() {
            reply(caller.result, Err(error));
        }
    }
}

/// The result of a call on its way to the caller.
#[derive(Default)]
pub(crate) struct Delivery {
    /// The host of the leader that has answered a routed write, or 0.
    pub(crate) leader: HostId,
    result: Option<Bytes>,
    /// Sends the results that [`answer`] has not taken yet.
    others: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Delivery {
    /// Returns the result, or `None` if it is lost. First sends the results of the other callers of
    /// the same batch: see [`answer`].
    pub(crate) fn accept(self) -> Option<Bytes> {
        if let Some(answer_others) = self.others {
            answer_others();
        }
        self.result
    }
}

/// Sends each result to its caller.
///
/// A woken thread often takes the processor from the one that has woken it. With many callers on
/// one thread, the two would take turns for each result. So the first caller sends the other
/// results if it runs first. Nothing depends on that, because it may never be polled.
pub(crate) fn answer<C: Send + 'static>(taken: Vec<(C, Option<Bytes>)>, deliver: fn(C, Delivery)) {
    let send = move |(caller, result), others| {
        deliver(
            caller,
            Delivery {
                leader: HostId::NONE,
                result,
                others,
            },
        )
    };
    let mut taken = taken.into_iter();
    let Some(first) = taken.next() else {
        return;
    };
    if taken.len() == 0 {
        return send(first, None);
    }
    let others = Mutex::new(taken);
    let answer_others = Arc::new(move || {
        let others = std::mem::take(&mut *others.lock());
        others.for_each(|it| send(it, None));
    });
    send(first, Some(answer_others.clone()));
    answer_others();
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Wake, Waker};

    use tokio::sync::Semaphore;

    use super::*;

    type Receiver = oneshot::Receiver<Result<Delivery, WriteError>>;

    fn callers() -> (Vec<(Caller, Option<Bytes>)>, Vec<Receiver>) {
        let caller = |number| {
            let (result, receiver) = oneshot::channel();
            let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            (
                (
                    Caller {
                        result,
                        _permit: permit,
                        deadline: Deadline::default(),
                        guard: None,
                    },
                    Some(vec![number].into()),
                ),
                receiver,
            )
        };
        (0..3).map(caller).unzip()
    }

    fn results(receivers: Vec<Receiver>) -> Vec<u8> {
        let result = |mut it: Receiver| it.try_recv().unwrap().unwrap().accept().unwrap()[0];
        receivers.into_iter().map(result).collect()
    }

    #[test]
    fn no_result_depends_on_the_first_caller() {
        for has_left in [false, true] {
            let (taken, mut receivers) = callers();
            let _first = Some(receivers.remove(0)).filter(|_| !has_left);
            answer(taken, Caller::deliver);
            assert_eq!(results(receivers), [1, 2]);
        }
    }

    #[test]
    fn a_thread_that_takes_the_processor_gets_all_results_at_once() {
        struct Thread(Mutex<Vec<Receiver>>);

        impl Wake for Thread {
            fn wake(self: Arc<Self>) {
                assert_eq!(results(std::mem::take(&mut self.0.lock())), [0, 1, 2]);
            }
        }

        let (taken, receivers) = callers();
        let thread = Arc::new(Thread(Mutex::new(receivers)));
        let waker = Waker::from(Arc::clone(&thread));
        let polled = Pin::new(&mut thread.0.lock()[0]).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        answer(taken, Caller::deliver);
        assert!(thread.0.lock().is_empty());
    }
}
