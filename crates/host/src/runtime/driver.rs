//! The loop that passes events to a process, and carries out its actions.
//!
//! The tasks of the connections share the thread with this loop, so they run only while it awaits.
//! A return from `drive` for an inline job can therefore leave the connections without a turn.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::thread;
use std::time::Instant;

use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep_until};

use super::network::Sockets;
use super::pool::ThreadPool;
use crate::host_engine::event::{Action, Event, Job, Process};
use crate::tuning::LONG_JOB_PERIOD;

/// The maximum number of events that the engine receives before it is polled again.
const MAX_EVENTS: usize = 4096;
/// The connections get a turn at the latest after they were passed over this number of times.
const MAX_SKIPPED_TURNS: u8 = 4;

/// Yields to Tokio twice, so that the tasks of the connections can read and write. Tokio finds the
/// connections with events in the first turn, and runs their tasks in the second. If Tokio used
/// another order, only the latency would rise.
async fn serve_connections() {
    yield_now().await;
    yield_now().await;
}

/// Work for the thread of the engine, for which [`Driver::drive`] returns.
pub(super) enum InlineWork<T> {
    Claimed(T),
    /// The short jobs that wait in the pool of the appliers.
    ShortJobs,
}

pub(super) struct Driver<'a> {
    process: &'a mut dyn Process,
    events: &'a mut UnboundedReceiver<Event>,
    network: &'a Sockets,
    /// A new timer for each wait would cost two system calls.
    timer: Pin<Box<Sleep>>,
    /// How often `drive` has returned for a job since the connections had their last turn.
    skipped_turns: u8,
    next_pool_check: Instant,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        process: &'a mut dyn Process,
        events: &'a mut UnboundedReceiver<Event>,
        network: &'a Sockets,
        runtime: &Runtime,
    ) -> Self {
        let _entered = runtime.enter();
        let timer = Box::pin(sleep_until(process.next_deadline().into()));
        Self {
            process,
            events,
            network,
            timer,
            skipped_turns: 0,
            next_pool_check: Instant::now(),
        }
    }

    /// Drives the process until it is finished. `start` gets its jobs, and interrupts this call by
    /// returning a value. `appliers` is the pool of threads that apply commands, if the process has
    /// one. Their short jobs interrupt this call too, if `may_leave` returns true. Returns `None`
    /// when the process is finished.
    pub(super) async fn drive<T>(
        &mut self,
        start: impl Fn(Job) -> Option<T>,
        appliers: Option<&ThreadPool<Job>>,
        may_leave: impl Fn() -> bool,
    ) -> Option<InlineWork<T>> {
        if self.skipped_turns >= MAX_SKIPPED_TURNS {
            self.skipped_turns = 0;
            serve_connections().await;
        }
        let mut first = self.events.try_recv().ok();
        loop {
            self.handle(first);
            let now = Instant::now();
            if now >= self.next_pool_check {
                self.next_pool_check = now + LONG_JOB_PERIOD;
                appliers.inspect(|it| it.replace_busy_threads());
            }
            while let Some(action) = self.process.poll(now) {
                match action {
                    Action::Net(action) => self.network.carry_out(action),
                    Action::Run(job) => {
                        if let Some(value) = start(job) {
                            self.skipped_turns += 1;
                            return Some(InlineWork::Claimed(value));
                        }
                    }
                }
            }
            if appliers.is_some_and(ThreadPool::has_short_jobs) && may_leave() {
                self.skipped_turns += 1;
                return Some(InlineWork::ShortJobs);
            }
            // `start` has only queued their jobs, so that the threads are woken once for all of
            // them.
            appliers.inspect(|it| it.wake());
            if self.process.is_finished() {
                return None;
            }
            first = self.wait().await;
        }
    }

    /// Refuses further events, and drops the queued ones.
    /// A call that is being sent now would otherwise stay in the channel, and never end.
    pub(super) fn close(self) {
        self.events.close();
        while self.events.blocking_recv().is_some() {}
    }

    /// Passes the event `next` and the queued events to the process. The process can then ask for a
    /// short pause, to batch further events. In that case, this method sleeps for the pause, or
    /// spins until `awake_until`. It repeats these steps if a further event has arrived meanwhile.
    fn handle(&mut self, mut next: Option<Event>) {
        while let Some(first) = next {
            let now = Instant::now();
            self.process.handle(now, first);
            let more = std::iter::from_fn(|| self.events.try_recv().ok());
            more.take(MAX_EVENTS)
                .for_each(|event| self.process.handle(now, event));
            let Some(pause) = self.process.pause() else {
                return;
            };
            next = match self.process.awake_until() {
                Some(end) => self.stay_awake(end),
                None => {
                    // The pause is too short for a timer of Tokio.
                    thread::sleep(pause);
                    self.events.try_recv().ok()
                }
            };
        }
    }

    /// Returns the next event that arrives until `end`. Other threads can use the processor
    /// meanwhile.
    fn stay_awake(&mut self, end: Instant) -> Option<Event> {
        while self.events.is_empty() && Instant::now() < end {
            thread::yield_now();
        }
        self.events.try_recv().ok()
    }

    /// Returns the next event, or `None` at the deadline of the process or at the end of its
    /// polling. While the process asks to stay awake (`awake_until`), this polls instead of
    /// sleeping. The connections get a turn even if events are waiting.
    async fn wait(&mut self) -> Option<Event> {
        self.skipped_turns = 0;
        if !self.events.is_empty() {
            serve_connections().await;
        }
        if let Some(end) = self.process.awake_until() {
            while self.events.is_empty() && Instant::now() < end {
                thread::yield_now();
                serve_connections().await;
            }
            return self.events.try_recv().ok();
        }
        let deadline = self.process.next_deadline().into();
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        let next = poll_fn(|context| match self.events.poll_recv(context) {
            Poll::Ready(event) => Poll::Ready(event),
            Poll::Pending => self.timer.as_mut().poll(context).map(|()| None),
        });
        next.await
    }
}
