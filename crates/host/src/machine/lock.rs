//! The lock around a state machine: one thread changes the state, and threads and futures read it.
//!
//! A future must not block its thread, so it registers itself and is woken after the current
//! change. The next change then waits a moment for these readers. Without this, a backlog of
//! commands would keep them out. The wait has a limit, because a future may never be polled again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock, RwLockReadGuard};
use tokio::sync::oneshot;

/// The maximum time for which a change waits for readers that were woken.
const TURN: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct StateLock<T> {
    state: RwLock<T>,
    readers: Mutex<Readers>,
    /// Whether a reader waits for a disk, which can take very long.
    has_slow_reader: AtomicBool,
}

#[derive(Debug, Default)]
struct Readers {
    waiting: Vec<oneshot::Sender<Arc<Turn>>>,
    /// The turn of the readers that the last change has woken.
    woken: Option<Arc<TurnEnd>>,
}

/// The woken readers share this value. The next change can begin when the last of them has dropped
/// it.
#[derive(Debug)]
struct Turn(Arc<TurnEnd>);

#[derive(Debug, Default)]
struct TurnEnd {
    has_ended: Mutex<bool>,
    ends: Condvar,
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.0.has_ended.lock() = true;
        self.0.ends.notify_all();
    }
}

/// Calls its function when it is dropped, also by a panic.
struct Finally<F: FnMut()>(F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl<T> StateLock<T> {
    pub(crate) fn new(state: T) -> Self {
        Self {
            state: RwLock::new(state),
            readers: Mutex::default(),
            has_slow_reader: AtomicBool::new(false),
        }
    }

    /// Locks the state for reading. Usually, a reader lets a waiting change go first. But that
    /// change cannot begin during [`read_long`](Self::read_long), so readers then go first.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        if self.has_slow_reader.load(Ordering::Relaxed) {
            self.state.read_recursive()
        } else {
            self.state.read()
        }
    }

    /// Like `read`, but returns `None` instead of waiting.
    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        if self.has_slow_reader.load(Ordering::Relaxed) {
            self.state.try_read_recursive()
        } else {
            self.state.try_read()
        }
    }

    /// Calls `read` with the state. Never blocks the thread while the state is locked.
    pub(crate) async fn read_async<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        let mut turn = None;
        loop {
            if let Some(state) = self.try_read() {
                return read(&state);
            }
            // Otherwise the next change would wait for this reader, which waits for that change.
            drop(turn);
            let (reader, woken) = oneshot::channel();
            self.readers.lock().waiting.push(reader);
            // The change may have ended before this reader was in the list.
            if let Some(state) = self.try_read() {
                return read(&state);
            }
            turn = woken.await.ok();
        }
    }

    /// Calls `read` with the state, for work that may hang. Other readers do not wait for it.
    pub(crate) fn read_long<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        self.has_slow_reader.store(true, Ordering::Relaxed);
        let _end = Finally(|| self.has_slow_reader.store(false, Ordering::Relaxed));
        read(&self.read())
    }

    /// Calls `change` with the state, and then wakes the futures that wait for it. First waits at
    /// most `TURN` for the readers that the previous change has woken.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let woken = self.readers.lock().woken.take();
        if let Some(end) = woken {
            end.ends
                .wait_while_for(&mut end.has_ended.lock(), |has_ended| !*has_ended, TURN);
        }
        let _wake = Finally(|| self.wake());
        change(&mut self.state.write())
    }

    /// Wakes the futures that wait to read. They share a new `Turn`, for which the next change
    /// waits.
    fn wake(&self) {
        let mut readers = self.readers.lock();
        if readers.waiting.is_empty() {
            return;
        }
        let turn = Arc::new(Turn(Arc::clone(readers.woken.insert(Arc::default()))));
        let waiting = std::mem::take(&mut readers.waiting);
        drop(readers);
        for reader in waiting {
            drop(reader.send(Arc::clone(&turn)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::task::{Context, Waker};
    use std::thread;

    use super::*;

    #[test]
    fn readers_do_not_wait_for_a_disk_that_hangs() {
        let lock = &StateLock::new(7);
        let ((flushing, is_flushing), (go_on, goes_on)) = (channel(), channel::<()>());
        thread::scope(|threads| {
            threads.spawn(move || lock.read_long(|_| flushing.send(()).map(|()| goes_on.recv())));
            is_flushing.recv().expect("the flush has begun");
            threads.spawn(|| lock.change(|state| *state += 1));
            // The change waits until the flush ends.
            thread::sleep(Duration::from_millis(50));
            let (done, is_done) = channel();
            threads.spawn(move || {
                let first = *lock.read();
                done.send((first, pollster::block_on(lock.read_async(|it| *it))))
            });
            let read = is_done.recv_timeout(Duration::from_secs(10));
            drop(go_on);
            assert_eq!(read, Ok((7, 7)));
        });
    }

    #[test]
    fn a_forgotten_future_does_not_stop_changes() {
        let lock = StateLock::new(0);
        let mut read = Box::pin(lock.read_async(|it| *it));
        let mut poll = || read.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        lock.change(|_| assert!(poll().is_pending()));
        lock.change(|state| *state = 5);
        assert_eq!(poll(), 5.into());
    }
}
