//! Polls the calls of a mix, and ends them at their deadlines.
//!
//! A simulated job does all its work at once, and only counts the time. So a call that a job wakes
//! is polled when the work up to that point would have ended.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use crate::service::cluster::Cluster;
use crate::service::code::FaultInjector;
use crate::service::units::Time;

pub(super) type Call = Pin<Box<dyn Future<Output = Result<(), String>>>>;
/// The numbers of the woken tasks, with their delays.
type Woken = Arc<Mutex<Vec<(u64, Time)>>>;

pub(super) enum Outcome {
    Succeeded {
        latency: Time,
    },
    Refused(String),
    TimedOut,
    /// The time of [`Tasks::set_timer`] has come.
    Due,
}

enum Due<T> {
    Poll(u64),
    Deadline(u64),
    Timer(T),
}

struct Task<T> {
    owner: T,
    host: usize,
    began: Time,
    call: Call,
    waker: Waker,
}

struct DelayedWaker {
    task: u64,
    injector: Arc<FaultInjector>,
    woken: Woken,
}

impl Wake for DelayedWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.woken.lock().unwrap_or_else(PoisonError::into_inner);
        woken.push((self.task, self.injector.speed.spent.load(Relaxed)));
    }
}

pub(super) struct Tasks<'a, T> {
    tasks: BTreeMap<u64, Task<T>>,
    due: BTreeMap<(Time, u64), Due<T>>,
    woken: Woken,
    pub(super) cluster: Cluster<'a>,
}

impl<'a, T> Tasks<'a, T> {
    pub(super) fn new(cluster: Cluster<'a>) -> Self {
        Self {
            tasks: BTreeMap::new(),
            due: BTreeMap::new(),
            woken: Woken::default(),
            cluster,
        }
    }

    fn schedule(&mut self, delay: Time, due: Due<T>) {
        let key = (self.cluster.now + delay, self.cluster.next_number());
        self.due.insert(key, due);
    }

    pub(super) fn set_timer(&mut self, owner: T, delay: Time) {
        self.schedule(delay, Due::Timer(owner));
    }

    pub(super) fn spawn(&mut self, owner: T, host: usize, timeout: Option<Time>, call: Call) {
        let number = self.cluster.next_number();
        let waker = Arc::new(DelayedWaker {
            task: number,
            injector: Arc::clone(&self.cluster.machines[host].injector),
            woken: Arc::clone(&self.woken),
        });
        let task = Task {
            owner,
            host,
            began: self.cluster.now,
            // The run may be inside a task of Tokio, whose budget must not stop this future.
            call: Box::pin(tokio::task::unconstrained(call)),
            waker: waker.into(),
        };
        self.tasks.insert(number, task);
        self.schedule(0, Due::Poll(number));
        if let Some(timeout) = timeout {
            self.schedule(timeout, Due::Deadline(number));
        }
    }

    /// Lets the time pass until a call ends or a timer is due. Returns `None` at the time `end`.
    pub(super) fn next(&mut self, end: Time) -> Option<(T, Outcome)> {
        loop {
            self.cluster.signals.clear();
            self.cluster.settle_network();
            let woken =
                std::mem::take(&mut *self.woken.lock().unwrap_or_else(PoisonError::into_inner));
            for (task, delay) in woken {
                self.schedule(delay, Due::Poll(task));
            }
            let first = self.due.keys().next().map_or(Time::MAX, |it| it.0);
            if self.cluster.step(first.min(end)) {
                continue;
            }
            let ended = match self.due.first_entry().filter(|_| first <= end)?.remove() {
                Due::Poll(number) => self.poll(number),
                Due::Deadline(number) => self.end(number, Outcome::TimedOut),
                Due::Timer(owner) => Some((owner, Outcome::Due)),
            };
            if ended.is_some() {
                return ended;
            }
        }
    }

    fn poll(&mut self, number: u64) -> Option<(T, Outcome)> {
        let task = self.tasks.get_mut(&number)?;
        let latency = self.cluster.now - task.began;
        self.cluster.wake_now(task.host);
        let mut context = Context::from_waker(&task.waker);
        match task.call.as_mut().poll(&mut context) {
            Poll::Ready(Ok(())) => self.end(number, Outcome::Succeeded { latency }),
            Poll::Ready(Err(error)) => self.end(number, Outcome::Refused(error)),
            Poll::Pending => None,
        }
    }

    fn end(&mut self, number: u64, outcome: Outcome) -> Option<(T, Outcome)> {
        let task = self.tasks.remove(&number)?;
        self.cluster.wake_now(task.host);
        Some((task.owner, outcome))
    }
}
