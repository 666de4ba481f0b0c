//! The order in which a few threads serve many queues. The jobs of one queue run in their order,
//! and the queues take turns.
//!
//! A job that hangs blocks only its own queue: its thread stops counting, so another one takes its
//! place.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use rustc_hash::{FxBuildHasher, FxHashMap};

pub(crate) struct JobSchedule<T> {
    /// The number of threads that work at the same time.
    threads: usize,
    /// The limit that includes the threads with long jobs.
    max_threads: usize,
    /// The jobs that can begin now, with their queues.
    ready: VecDeque<(u64, T)>,
    /// Jobs that could begin now, but are kept for the thread that has added them.
    short: VecDeque<(u64, T)>,
    /// The further jobs of each queue that has a ready, a short or a running job.
    later: FxHashMap<u64, VecDeque<T>>,
    /// The number of calls of [`age`](Self::age), and the numbers of running jobs that have seen
    /// none, one, and more of them.
    period: u64,
    by_age: [usize; 3],
}

/// A job that a thread is running.
pub(crate) struct RunningJob {
    queue: u64,
    since: u64,
}

impl<T> JobSchedule<T> {
    pub(crate) const fn new((threads, max_threads): (usize, usize)) -> Self {
        Self {
            threads,
            max_threads,
            ready: VecDeque::new(),
            short: VecDeque::new(),
            later: FxHashMap::with_hasher(FxBuildHasher),
            period: 0,
            by_age: [0; 3],
        }
    }

    /// Returns the number of jobs that can begin now, up to the number of threads that work at the
    /// same time.
    pub(crate) fn ready_jobs(&self) -> usize {
        self.ready.len().min(self.threads)
    }

    /// Returns the usual number of threads plus one for each long job, up to the limit.
    pub(crate) fn wanted_threads(&self) -> usize {
        (self.threads + self.by_age[2]).min(self.max_threads)
    }

    /// Call this regularly. A job counts as long if it has been running since before the last call.
    pub(crate) const fn age(&mut self) {
        let [new, old, long] = self.by_age;
        self.period += 1;
        self.by_age = [0, new, old + long];
    }

    /// Adds a job. It is ready at once if its queue is idle, and otherwise waits for the earlier
    /// jobs of that queue.
    pub(crate) fn add(&mut self, queue: u64, job: T) {
        if let Some(job) = self.wait_unless_idle(queue, job) {
            self.ready.push_back((queue, job));
        }
    }

    /// Like `add`, but keeps the job for `take_short` if its queue is idle.
    pub(crate) fn add_short(&mut self, queue: u64, job: T) {
        if let Some(job) = self.wait_unless_idle(queue, job) {
            self.short.push_back((queue, job));
        }
    }

    /// Puts a job behind the earlier ones of its queue. If there are none, reserves the queue, and
    /// returns the job.
    fn wait_unless_idle(&mut self, queue: u64, job: T) -> Option<T> {
        match self.later.entry(queue) {
            Entry::Occupied(later) => {
                later.into_mut().push_back(job);
                None
            }
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                Some(job)
            }
        }
    }

    pub(crate) fn has_short(&self) -> bool {
        !self.short.is_empty()
    }

    /// Takes the oldest short job, with its queue. Later jobs of the queue wait until `release`.
    pub(crate) fn take_short(&mut self) -> Option<(u64, T)> {
        self.short.pop_front()
    }

    /// Makes the remaining short jobs ready for all threads.
    pub(crate) fn share_short(&mut self) {
        self.ready.append(&mut self.short);
    }

    /// Reserves an idle queue, so that the caller can run a job itself. Later jobs of the queue
    /// wait until `release`. Returns false if the queue is in use, or if other jobs wait for a
    /// thread.
    pub(crate) fn claim(&mut self, queue: u64) -> bool {
        let is_free = self.ready.is_empty() && !self.later.contains_key(&queue);
        if is_free {
            self.later.insert(queue, VecDeque::new());
        }
        is_free
    }

    /// Makes the next job of a queue ready, after the previous job or a `claim` has ended.
    pub(crate) fn release(&mut self, queue: u64) {
        match self.later.get_mut(&queue).and_then(VecDeque::pop_front) {
            Some(next) => self.ready.push_back((queue, next)),
            None => drop(self.later.remove(&queue)),
        }
    }

    /// Takes the oldest ready job for a thread. Pass the returned `RunningJob` to `end` afterwards.
    pub(crate) fn begin(&mut self) -> Option<(RunningJob, T)> {
        let (queue, job) = self.ready.pop_front()?;
        let since = self.period;
        self.by_age[0] += 1;
        Some((RunningJob { queue, since }, job))
    }

    /// Records the end of a job, and lets its queue continue. After a panic, the queue stays
    /// blocked, because later jobs rely on earlier ones.
    pub(crate) fn end(&mut self, job: &RunningJob, has_panicked: bool) {
        self.by_age[(self.period - job.since).min(2) as usize] -= 1;
        if !has_panicked {
            self.release(job.queue);
        }
    }
}
