//! The runtime of a host: it wakes the engine, and runs its jobs.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use almadia_host::host_engine::{
    Action, Event, Job, JobContext, Mailbox, NetEvent, Process, Queue,
};

use super::console::Signal;
use super::network::ProcessId;
use super::process::{JobQueue, Work};
use super::{Cluster, ScheduledEvent};
use crate::service::code::{Crashing, FaultInjector, Hook};
use crate::service::record::Record;
use crate::service::units::{MILLISECOND, SECOND, Time, name};
use crate::storage::Place;

/// The system adds this time to each sleep.
const SLEEP_DELAY: Time = 50;
/// The time for which a rival keeps the processor.
const TIME_SLICE: Time = 4 * MILLISECOND;

/// The surroundings of a job. The clock advances between its calls, as if the job took some time.
struct Context<'a> {
    clock: Cell<Instant>,
    step: Duration,
    mailbox: &'a Mailbox,
    injector: &'a FaultInjector,
    withheld: RefCell<Vec<Event>>,
    /// The events that follow slow work, with the time of that work.
    late: RefCell<Vec<(Time, Option<Event>)>>,
}

impl JobContext for Context<'_> {
    fn now(&self) -> Instant {
        self.clock.replace(self.clock.get() + self.step) + Duration::from_micros(self.spent())
    }

    fn send(&self, event: Event) {
        match self.injector.hung().is_some() {
            true => self.withheld.borrow_mut().push(event),
            false if self.spent() > 0 => self.late.borrow_mut().push((self.spent(), Some(event))),
            false => drop(self.mailbox.sender.send(event)),
        }
    }
}

impl Context<'_> {
    fn spent(&self) -> Time {
        self.injector.speed.spent.load(Relaxed)
    }

    /// Returns the rest of the work, if it is slow or hangs. Slow work begins at `busy_until`, and
    /// moves this time.
    fn run(self, work: Work, busy_until: &mut Time) -> Vec<Work> {
        *self.injector.hung() = None;
        self.injector.speed.spent.store(0, Relaxed);
        match work {
            Work::Job(job) => (job.run)(&self),
            Work::Hung(_, events) => events.into_iter().for_each(|it| self.send(it)),
            Work::Slow(_, event) => event.into_iter().for_each(|it| self.send(it)),
        }
        let end = (self.spent() > 0).then(|| (self.spent(), None));
        let late = self.late.take().into_iter().chain(end);
        let mut rest =
            Vec::from_iter(late.map(|(time, event)| Work::Slow(*busy_until + time, event)));
        *busy_until += self.injector.speed.spent.swap(0, Relaxed);
        rest.extend(
            self.injector
                .hung()
                .take()
                .map(|call| Work::Hung(call, self.withheld.take())),
        );
        rest
    }
}

impl Cluster<'_> {
    pub(crate) fn wake_now(&mut self, at: usize) {
        if let Some(id) = self.machines[at].running.as_ref().map(|it| it.id) {
            self.wake_at(id, self.now);
        }
    }

    fn wake_at(&mut self, id: ProcessId, time: Time) {
        let now = self.now;
        if let Some(running) = self.process(id).filter(|it| time < it.wakes_at) {
            running.wakes_at = time.max(now);
            self.schedule(time, ScheduledEvent::Wake(id));
        }
    }

    pub(super) fn receive(&mut self, id: ProcessId, event: NetEvent) {
        if let Some(running) = self.process(id) {
            drop(running.mailbox.sender.send(Event::Net(event)));
            self.wake_at(id, self.now);
        }
    }

    /// Passes the waiting events to an engine, and carries out its actions.
    pub(super) fn wake(&mut self, id: ProcessId) {
        let (now, clock, paused_until) = (
            self.now,
            self.clock(id.machine),
            self.machines[id.machine].paused_until,
        );
        let Some(running) = self.process(id).filter(|it| it.wakes_at <= now) else {
            return;
        };
        running.wakes_at = Time::MAX;
        // The end of an inline job wakes the engine earlier.
        let blocked_until = paused_until.max(running.inline_job.map_or(0, |it| it.1));
        if now < blocked_until {
            return self.wake_at(id, blocked_until);
        }
        let injector = Arc::clone(&self.machines[id.machine].injector);
        let read_bytes = injector.read_bytes.load(Relaxed);
        let _span =
            tracing::error_span!("host", name = %name(id.machine), millis = now / 1000).entered();
        if let Some(end) = self.pass_events(id) {
            self.poll_calls(id);
            return self.wake_at(id, end);
        }
        while let Some(action) = self.process(id).and_then(|it| it.engine.poll(clock)) {
            match action {
                Action::Net(action) => self.carry_out(id, action),
                Action::Run(job) => self.add_job(id, job),
            }
        }
        assert!(
            injector.read_bytes.load(Relaxed) == read_bytes,
            "the engine of {} waits for a read from the disk",
            name(id.machine)
        );
        self.signals
            .push_back(Signal::Record(Record::Polled(id.machine)));
        self.poll_calls(id);
        let Some(running) = self.process(id) else {
            return;
        };
        if !running.mailbox.events.is_empty() {
            // A call has taken its next step.
            self.wake_at(id, now + 1);
        } else if !running.engine.is_finished() {
            let awake_until = running.engine.awake_until();
            running.activity.polls += u64::from(awake_until.is_some());
            let deadline = awake_until.unwrap_or_else(|| running.engine.next_deadline());
            self.wake_at(id, self.time_of(id.machine, deadline));
            let machine = &mut self.machines[id.machine];
            if machine.has_rival && awake_until.is_some() {
                machine.paused_until = now + TIME_SLICE;
            }
        } else if running.jobs.is_empty() {
            self.note(format_args!("{} has stopped", name(id.machine)));
            self.end_process(id.machine, false);
        }
    }

    /// Returns the end of the pause that the engine makes after its events, if it makes one.
    fn pass_events(&mut self, id: ProcessId) -> Option<Time> {
        let (now, clock) = (self.now, self.clock(id.machine));
        let running = self.process(id)?;
        let pause = Some(running.lingers_until).filter(|&it| now < it);
        let is_asleep = pause.is_some() && running.engine.awake_until().is_none();
        if is_asleep || running.mailbox.events.is_empty() {
            return pause;
        }
        while let Ok(event) = running.mailbox.events.try_recv() {
            running.engine.handle(clock, event);
        }
        running.lingers_until = 0;
        let sleep = running.engine.pause()?.as_micros() as Time + SLEEP_DELAY;
        let polling = running.engine.awake_until().map(|it| it - clock);
        running.lingers_until = now + polling.map_or(sleep, |it| it.as_micros() as Time);
        running.activity.pauses += 1;
        Some(running.lingers_until)
    }

    fn add_job(&mut self, id: ProcessId, job: Job) {
        if let Queue::Apply(group) = job.queue {
            self.signals
                .push_back(Signal::Record(Record::Applying(id.machine, group)));
        }
        let (queue, pause) = match job.queue {
            Queue::Log | Queue::Copy | Queue::Read | Queue::Apply(_) => ((job.queue, 0), 0),
            Queue::Save | Queue::Background => ((Queue::Background, self.next_number()), 0),
            Queue::After(pause) => {
                self.totals.snapshot_pauses += 1;
                (
                    (Queue::Background, self.next_number()),
                    pause.as_micros() as Time,
                )
            }
        };
        let latest = self.now + Job::MAX_DELAY.as_micros() as Time;
        let Some(running) = self.process(id) else {
            return;
        };
        running.activity.log_jobs += u64::from(queue.0 == Queue::Log);
        let jobs = running.jobs.entry(queue).or_default();
        if job.is_inline && jobs.is_empty() {
            running.inline_job.get_or_insert((queue, latest));
        }
        jobs.push_back(Work::Job(job));
        if jobs.len() == 1 {
            self.schedule_job(id, queue, pause);
        }
    }

    fn schedule_job(&mut self, id: ProcessId, queue: JobQueue, pause: Time) {
        let is_slow = self.now < self.machines[id.machine].slow_until
            && matches!(queue.0, Queue::Apply(_) | Queue::Background);
        let longest = match queue.0 {
            _ if is_slow => SECOND,
            // Further commands are applied while a snapshot is written.
            Queue::Background if self.dice.chance(100) => 200 * MILLISECOND,
            // The log changes while its entries are copied.
            Queue::Copy if self.is_in_fault_phase && self.dice.chance(300) => SECOND,
            Queue::Log
            | Queue::Copy
            | Queue::Save
            | Queue::Read
            | Queue::Apply(_)
            | Queue::Background
            | Queue::After(_) => self.config.job_time,
        };
        let end = self.now + pause + 1 + self.dice.below(longest);
        self.schedule(end, ScheduledEvent::Job(id, queue));
    }

    /// Returns the time until which the next job of a queue cannot end.
    fn blocked_until(&self, id: ProcessId, queue: JobQueue) -> Time {
        let machine = &self.machines[id.machine];
        let next = machine
            .running
            .as_ref()
            .and_then(|it| it.jobs.get(&queue)?.front());
        let hangs = next.is_some_and(|next| match next {
            &Work::Hung((hook, group), _) => machine.injector.hangs(hook, group),
            Work::Slow(..) => false,
            Work::Job(job) => match job.queue {
                // A job that had begun would already answer the callers.
                Queue::Apply(group) => machine.injector.hangs(Hook::Apply, group),
                Queue::Save | Queue::Background | Queue::After(_) => {
                    machine.hanging_jobs.contains(&queue.1)
                }
                Queue::Copy => machine.has_hanging_copies,
                Queue::Read => machine.has_hanging_reads,
                Queue::Log => false,
            },
        });
        match queue.0 {
            _ if hangs => Time::MAX,
            Queue::Apply(_) => machine.paused_until,
            Queue::Log
            | Queue::Copy
            | Queue::Read
            | Queue::Save
            | Queue::Background
            | Queue::After(_) => machine.paused_until.max(machine.hangs_until),
        }
    }

    pub(super) fn run_job(&mut self, id: ProcessId, queue: JobQueue) {
        if self.process(id).is_none() {
            return;
        }
        let blocked_until = self.blocked_until(id, queue);
        if self.now < blocked_until {
            // The fault may end earlier.
            let time = blocked_until.min(self.now + 200 * MILLISECOND);
            return self.schedule(time, ScheduledEvent::Job(id, queue));
        }
        let (machine, is_apply) = (
            &self.machines[id.machine],
            matches!(queue.0, Queue::Apply(_)),
        );
        let chance = if matches!(queue.0, Queue::Background | Queue::Copy) {
            4
        } else {
            1
        };
        let crashes = self.crashes_in_jobs && !is_apply && self.dice.chance(chance);
        let injector = Arc::clone(&machine.injector);
        if crashes {
            machine.disk.begin();
            *injector.crashing() = Some(Crashing {
                disk: machine.disk.clone(),
                transactions: self.now % 4,
            });
        }
        let restores = self.history.lock().restores;
        self.work(id, queue, &injector);
        self.signals.push_back(Signal::Record(Record::JobEnded));
        if crashes {
            *injector.crashing() = None;
            return self.crash_within_action(id.machine);
        }
        // The engine may see the changed files before it receives the result.
        let delay = self.dice.below(300);
        self.wake_at(id, self.now + delay);
        if is_apply {
            self.totals.snapshots += self.history.lock().restores - restores;
            self.poll_calls(id);
        }
    }

    /// Runs the next job of a queue.
    fn work(&mut self, id: ProcessId, queue: JobQueue, injector: &FaultInjector) {
        let (now, clock) = (self.now, Cell::new(self.clock(id.machine)));
        let step = Duration::from_micros(self.dice.below(self.config.job_time));
        let has_apply_threads = self.config.has_apply_threads;
        let Some(running) = self.process(id) else {
            return;
        };
        running.inline_job.take_if(|it| it.0 == queue);
        let mut jobs = running.jobs.remove(&queue).unwrap_or_default();
        let context = Context {
            clock,
            step,
            mailbox: &running.mailbox,
            injector,
            withheld: RefCell::default(),
            late: RefCell::default(),
        };
        let busy_until = match matches!(queue.0, Queue::Apply(_)) {
            true if has_apply_threads => &mut 0,
            true => &mut running.processor_busy_until,
            false => &mut running.disk_busy_until,
        };
        *busy_until = now.max(*busy_until);
        let rest = jobs.pop_front().map(|it| context.run(it, busy_until));
        rest.into_iter()
            .flatten()
            .rev()
            .for_each(|it| jobs.push_front(it));
        if jobs.is_empty() {
            return;
        }
        match running.jobs.entry(queue).or_insert(jobs)[0] {
            Work::Slow(time, _) => self.schedule(time, ScheduledEvent::Job(id, queue)),
            Work::Job(_) | Work::Hung(..) => self.schedule_job(id, queue, 0),
        }
    }
}
