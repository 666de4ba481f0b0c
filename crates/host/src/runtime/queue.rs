//! A queue that passes jobs to another thread.
//!
//! The channel of the standard library would be slower, because it holds a lock while it wakes the receiving thread. That thread
//! needs the same lock, so it would have to wait and be woken a second time. This queue releases its lock first.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

struct Shared<T> {
    /// The jobs, and whether the sender was dropped.
    waiting: Mutex<(Vec<T>, bool)>,
    is_changed: Condvar,
    /// Is locked while jobs run. Contains false after a panic, because later jobs rely on the results of earlier ones.
    turn: Mutex<bool>,
}

/// The sending end of the queue. When it is dropped, the other thread receives the remaining jobs and then ends.
pub(super) struct Sender<T>(Arc<Shared<T>>);

pub(super) struct Receiver<T>(Arc<Shared<T>>);

/// The right to run the next jobs of a queue.
pub(super) struct Turn<'a>(MutexGuard<'a, bool>);

impl Turn<'_> {
    pub(super) fn run(mut self, jobs: impl FnOnce()) {
        if std::mem::take(&mut *self.0) {
            jobs();
            *self.0 = true;
        }
    }
}

pub(super) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        waiting: Mutex::new((Vec::new(), false)),
        is_changed: Condvar::new(),
        turn: Mutex::new(true),
    });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Sender<T> {
    /// If all earlier jobs have ended, returns a guard that holds back all later ones.
    pub(super) fn claim(&self) -> Option<Turn<'_>> {
        let turn = Turn(self.0.turn.try_lock()?);
        self.0.waiting.lock().0.is_empty().then_some(turn)
    }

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
    /// Runs all jobs in order, until the [`Sender`] is dropped.
    pub(super) fn serve(self, mut run: impl FnMut(T)) {
        loop {
            let is_idle = |(jobs, is_closed): &mut (Vec<T>, bool)| jobs.is_empty() && !*is_closed;
            self.0
                .is_changed
                .wait_while(&mut self.0.waiting.lock(), is_idle);
            let turn = Turn(self.0.turn.lock());
            let jobs = std::mem::take(&mut self.0.waiting.lock().0);
            if jobs.is_empty() {
                return;
            }
            turn.run(|| jobs.into_iter().for_each(&mut run));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_job_runs_after_a_panic() {
        let (sender, receiver) = super::channel();
        let job = || sender.claim().unwrap().run(|| panic!("the job fails"));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).is_err());
        sender.send(());
        drop(sender);
        receiver.serve(|()| panic!("a later job runs"));
    }

    #[test]
    fn all_work_is_taken_in_order() {
        let (sender, receiver) = super::channel();
        let (done, order) = std::sync::mpsc::channel();
        let other = done.clone();
        std::thread::spawn(move || receiver.serve(|job| other.send(job).unwrap()));
        for job in (0..10_000).step_by(2) {
            let claim = sender.claim();
            if claim.is_none() {
                sender.send(job);
            }
            sender.send(job + 1);
            std::thread::yield_now();
            if claim.is_some() {
                done.send(job).unwrap();
            }
        }
        drop((sender, done));
        assert!(order.iter().eq(0..10_000));
    }
}
