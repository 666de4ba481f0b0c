//! A queue that passes jobs to another thread.
//!
//! The channel of the standard library would be slower, because it holds a lock while it wakes the receiving thread. That thread
//! needs the same lock, so it would have to wait and be woken a second time. This queue releases its lock first.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

struct Shared<T> {
    /// The jobs, and whether the sender was dropped.
    waiting: Mutex<(Vec<T>, bool)>,
    is_changed: Condvar,
}

/// The sending end of the queue. When it is dropped, the other thread receives the remaining jobs and then ends.
pub(super) struct Sender<T>(Arc<Shared<T>>);

pub(super) struct Receiver<T>(Arc<Shared<T>>);

pub(super) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        waiting: Mutex::new((Vec::new(), false)),
        is_changed: Condvar::new(),
    });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Sender<T> {
    pub(super) fn send(&self, job: T) {
        self.0.waiting.lock().0.push(job);
        self.0.is_changed.notify_one();
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.waiting.lock().1 = true;
        self.0.is_changed.notify_one();
    }
}

impl<T> Receiver<T> {
    /// Waits until there are jobs, and returns all of them in order. Returns `None` if the queue is empty and the [`Sender`] was
    /// dropped.
    pub(super) fn receive(&self) -> Option<Vec<T>> {
        let mut waiting = self.0.waiting.lock();
        self.0
            .is_changed
            .wait_while(&mut waiting, |(jobs, is_closed)| {
                jobs.is_empty() && !*is_closed
            });
        Some(std::mem::take(&mut waiting.0)).filter(|jobs| !jobs.is_empty())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_work_is_taken_in_order() {
        let (sender, receiver) = super::channel();
        let receiving = std::thread::spawn(move || {
            std::iter::from_fn(|| receiver.receive())
                .flatten()
                .collect::<Vec<_>>()
        });
        (0..1000).for_each(|job| sender.send(job));
        drop(sender);
        assert_eq!(
            receiving.join().expect("it ends"),
            (0..1000).collect::<Vec<_>>()
        );
    }
}
