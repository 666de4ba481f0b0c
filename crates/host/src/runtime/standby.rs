//! Two threads that take turns at the engine.
//!
//! The active thread puts the engine aside while it runs an inline job. If the job takes long after
//! all, the other thread takes the engine. So neither a disk nor a state machine can stop the
//! heartbeats.

use parking_lot::{Condvar, Mutex};

use crate::host_engine::event::Job;

pub(super) struct Standby<T> {
    state: Mutex<StandbyState<T>>,
    is_changed: Condvar,
}

struct StandbyState<T> {
    aside: Option<T>,
    /// The number of jobs for which the value was put aside.
    jobs: u64,
    other: Other,
}

/// What the thread without the value does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Other {
    Works,
    /// It looks at the value regularly, so that no job has to wake it.
    Watches,
    Sleeps,
    Ends,
}

impl<T> Standby<T> {
    pub(super) const fn new() -> Self {
        let state = StandbyState {
            aside: None,
            jobs: 0,
            other: Other::Works,
        };
        Self {
            state: Mutex::new(state),
            is_changed: Condvar::new(),
        }
    }

    /// Returns whether the other thread waits. Only then may the owner of the value call
    /// [`during`](Self::during).
    pub(super) fn is_ready(&self) -> bool {
        self.state.lock().other != Other::Works
    }

    /// Puts the value aside during a job. Returns `None` if the other thread has taken it.
    pub(super) fn during(&self, value: T, job: impl FnOnce()) -> Option<T> {
        let mut state = self.state.lock();
        state.aside = Some(value);
        state.jobs += 1;
        let sleeps = state.other == Other::Sleeps;
        drop(state);
        if sleeps {
            self.is_changed.notify_one();
        }
        job();
        self.state.lock().aside.take()
    }

    /// Waits until a job takes too long, and returns the value. Returns `None` after
    /// [`end`](Self::end). A job takes too long if no further one has begun for half of
    /// `Job::MAX_DELAY`, and the value still lies aside.
    pub(super) fn wait(&self) -> Option<T> {
        let mut state = self.state.lock();
        let mut seen = None;
        while state.other != Other::Ends {
            if seen.replace(state.jobs) != Some(state.jobs) {
                state.other = Other::Watches;
                self.is_changed.wait_for(&mut state, Job::MAX_DELAY / 2);
            } else if state.aside.is_some() {
                state.other = Other::Works;
                return state.aside.take();
            } else {
                state.other = Other::Sleeps;
                self.is_changed.wait(&mut state);
            }
        }
        None
    }

    /// Makes `wait` return `None`, so that the waiting thread ends.
    pub(super) fn end(&self) {
        self.state.lock().other = Other::Ends;
        self.is_changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{scope, yield_now};

    use super::*;

    #[test]
    fn a_sleeping_thread_takes_over_from_a_job_that_hangs() {
        let standby = Standby::new();
        scope(|threads| {
            let other = threads.spawn(|| standby.wait());
            while standby.state.lock().other != Other::Sleeps {
                yield_now();
            }
            let job = || assert_eq!(other.join().unwrap(), Some(7));
            assert_eq!(standby.during(7, job), None);
        });
        assert!(!standby.is_ready());
        standby.end();
        assert_eq!(standby.wait(), None);
    }
}
