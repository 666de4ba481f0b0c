//! The threads that carry out a [`JobSchedule`].
//!
//! The schedule runs the jobs of each queue one at a time and in order, and decides how many
//! threads the pool wants.

#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::named_thread;
use crate::jobs::JobSchedule;

/// Dropping this value waits until the threads have run the remaining jobs.
pub(super) struct ThreadPool<T>(Arc<SharedPool<T>>);

struct SharedPool<T> {
    name: &'static str,
    run: Box<dyn Fn(T) + Send + Sync>,
    state: Mutex<PoolState<T>>,
    is_changed: Condvar,
}

struct PoolState<T> {
    schedule: JobSchedule<T>,
    threads: usize,
    handles: Vec<JoinHandle<()>>,
    is_closed: bool,
}

impl<T> SharedPool<T> {
    /// Runs jobs on the current thread, until the pool has too many threads, or is closed and has
    /// no ready job.
    fn serve(&self) {
        let mut state = self.state.lock();
        while state.threads <= state.schedule.wanted_threads() {
            match state.schedule.begin() {
                Some((running, job)) => {
                    let run = AssertUnwindSafe(|| (self.run)(job));
                    let result = MutexGuard::unlocked(&mut state, || catch_unwind(run));
                    state.schedule.end(&running, result.is_err());
                }
                None if state.is_closed => break,
                None => self.is_changed.wait(&mut state),
            }
        }
        state.threads -= 1;
        // This thread may leave a job behind.
        self.is_changed.notify_one();
    }
}

impl<T: Send + 'static> ThreadPool<T> {
    /// Starts a pool whose threads pass each job to `run`. `sizes` has the number of threads that
    /// work at the same time, and the limit that includes those with long jobs.
    pub(super) fn start(
        name: &'static str,
        sizes: (usize, usize),
        run: impl Fn(T) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let state = PoolState {
            schedule: JobSchedule::new(sizes),
            threads: 0,
            handles: Vec::new(),
            is_closed: false,
        };
        let pool = Self(Arc::new(SharedPool {
            name,
            run: Box::new(run),
            state: Mutex::new(state),
            is_changed: Condvar::new(),
        }));
        pool.fill(&mut pool.0.state.lock())?;
        Ok(pool)
    }

    /// Spawns threads until the pool has as many as its schedule wants.
    fn fill(&self, state: &mut PoolState<T>) -> io::Result<()> {
        while state.threads < state.schedule.wanted_threads() {
            let shared = Arc::clone(&self.0);
            let handle = named_thread(self.0.name).spawn(move || shared.serve())?;
            state.handles.retain(|it| !it.is_finished());
            state.handles.push(handle);
            state.threads += 1;
        }
        Ok(())
    }

    /// Adds threads in place of those whose jobs take long, if other jobs wait. Call this
    /// regularly. If the system refuses a thread, the next call tries again.
    pub(super) fn replace_busy_threads(&self) {
        let mut state = self.0.state.lock();
        // A job counts as long if it has been running since before the previous call.
        state.schedule.age();
        if state.schedule.ready_jobs() > 0 {
            drop(self.fill(&mut state));
        }
    }

    /// Queues a job without waking a thread. Call `wake` after adding all jobs, because a woken
    /// thread often takes the processor.
    pub(super) fn add(&self, queue: u64, job: T) {
        self.0.state.lock().schedule.add(queue, job);
    }

    /// Like `add`, but keeps the job for [`run_short_jobs`](Self::run_short_jobs) until the next
    /// `wake`.
    pub(super) fn add_short(&self, queue: u64, job: T) {
        self.0.state.lock().schedule.add_short(queue, job);
    }

    pub(super) fn has_short_jobs(&self) -> bool {
        self.0.state.lock().schedule.has_short()
    }

    /// Wakes one idle thread for each job that can begin, including the short ones.
    pub(super) fn wake(&self) {
        let mut state = self.0.state.lock();
        state.schedule.share_short();
        self.wake_for_ready_jobs(state);
    }

    fn wake_for_ready_jobs(&self, state: MutexGuard<'_, PoolState<T>>) {
        let count = state.schedule.ready_jobs();
        drop(state);
        (0..count).for_each(|_| _ = self.0.is_changed.notify_one());
    }

    /// Runs short jobs on the calling thread while `goes_on` returns true, and leaves the rest to
    /// the pool. The jobs stay in the pool until their turn. So if one of them hangs or panics, a
    /// `wake` from another thread starts the others.
    pub(super) fn run_short_jobs(&self, mut goes_on: impl FnMut() -> bool) {
        self.wake_for_ready_jobs(self.0.state.lock());
        let mut state = self.0.state.lock();
        while let Some((queue, job)) = state.schedule.take_short() {
            MutexGuard::unlocked(&mut state, || (self.0.run)(job));
            state.schedule.release(queue);
            if !goes_on() {
                break;
            }
        }
        drop(state);
        self.wake();
    }

    /// Reserves a queue, and returns a function that runs the job on the calling thread and then
    /// releases the queue. Gives the job back if the queue is in use, or if other jobs wait for a
    /// thread.
    pub(super) fn claim(&self, queue: u64, job: T) -> Result<impl FnOnce(), T> {
        if !self.0.state.lock().schedule.claim(queue) {
            return Err(job);
        }
        Ok(move || {
            (self.0.run)(job);
            self.0.state.lock().schedule.release(queue);
            self.wake();
        })
    }
}

impl<T> Drop for ThreadPool<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.schedule.share_short();
        let handles = std::mem::take(&mut state.handles);
        drop(state);
        self.0.is_changed.notify_all();
        handles.into_iter().for_each(|it| drop(it.join()));
    }
}
