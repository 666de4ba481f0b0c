//! The inputs and the outputs of the engine.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot::Sender;

use crate::error::WriteError;
use crate::group::{CompactionDone, GroupDone, LifeDone, OpenRequest, Scrubbed};
use crate::health::HealthRequest;
use crate::jobs::{Queue, TypedJob, Worker};
use crate::log::GroupId;
use crate::machine::{Caller, Reader, Waiter};
use crate::membership::{CallTarget, FIRST_GROUP, NamesChange, ReplicaKey, RoleChange};
use crate::placement::{
    Answered, CollectorDone, CoordinatorDone, Evaluated, Listener, LocalRead, Measured,
    PlacementRequest,
};
use crate::recovery::{AgentDone, RecoveryCall};
use crate::status::Verification;
use crate::storage::{HostMetadata, LogReport, RestoreStage};
use crate::transport::{NetAction, NetEvent, TransportResult};

/// A state machine that the runtime or the simulator drives: the engine of a host, or a step before
/// its start.
///
/// Pass each event to [`handle`](Self::handle). Then call [`poll`](Self::poll) until it returns
/// `None`, and carry out the actions. Also call `poll` at the [deadline](Self::next_deadline).
pub trait Process: Send {
    /// Processes an event.
    fn handle(&mut self, now: Instant, event: Event);
    /// Returns the next action.
    fn poll(&mut self, now: Instant) -> Option<Action>;
    /// Returns the time at which `poll` has work without any event.
    fn next_deadline(&self) -> Instant;
    /// Returns a pause before the next `poll`, in which further events will probably arrive. It
    /// only saves work.
    fn pause(&self) -> Option<Duration> {
        None
    }
    /// Returns the moment until which the thread should look for events instead of sleeping. Call
    /// `poll` then.
    fn awake_until(&self) -> Option<Instant> {
        None
    }
    /// Returns whether the process has ended. Run its remaining jobs, and then drop it.
    fn is_finished(&self) -> bool;
}

/// An input of the engine. Each write is an event, so large contents have boxes.
pub enum Event {
    /// A report of the network.
    Net(NetEvent),
    /// A request of a handle.
    Call(Call),
    /// The result of a job.
    Done(Done),
}

/// An output of the engine.
pub enum Action {
    /// Work for the network.
    Net(NetAction),
    /// Work that can block.
    Run(Job),
}

/// Work that uses the disk or a state machine.
pub struct Job {
    /// Where the job runs.
    pub queue: Queue,
    /// The work. It sends its results as events.
    pub run: ErasedWork,
    /// Whether the job will probably end soon, and the engine can wait for it. If its queue is
    /// empty, the thread of the engine may then run it, which saves waking two threads.
    pub is_inline: bool,
    /// Whether the job will probably end soon, even if its round has further jobs. The thread of
    /// the engine may run such jobs in a row, after it has started the others.
    pub is_short: bool,
}

impl Job {
    /// The engine continues after this time, even if an inline job has not ended.
    pub const MAX_DELAY: Duration = Duration::from_millis(10);

    /// Lets the results of the job of a part return as events. `wrap` is the variant of
    /// `JobOutcome` that leads each result back to that part.
    pub(super) fn of<R: 'static>(job: TypedJob<R>, wrap: fn(Box<R>) -> JobOutcome) -> Self {
        let run = move |context: &dyn JobContext| {
            let report = |it| context.send(Event::Done(Done(wrap(Box::new(it)))));
            (job.work)(Worker {
                now: &|| context.now(),
                pause: &|it| context.pause(it),
                report: &report,
            });
        };
        Self {
            queue: job.queue,
            run: Box::new(run),
            is_inline: job.is_inline,
            is_short: job.is_inline,
        }
    }
}

type ErasedWork = Box<dyn FnOnce(&dyn JobContext) + Send>;

/// What a job needs from its surroundings.
pub trait JobContext {
    /// Returns the current time.
    fn now(&self) -> Instant;
    /// Returns after this time.
    fn pause(&self, _time: Duration) {}
    /// Passes an event to the engine.
    fn send(&self, event: Event);
}

/// The result of a job.
pub struct Done(pub(super) JobOutcome);

pub(super) enum JobOutcome {
    Log(Box<(LogReport, Duration)>),
    Transport(Box<TransportResult>),
    Group(Box<GroupDone>),
    LifeCycle(Box<LifeDone>),
    Compaction(Box<CompactionDone>),
    Scrubber(Box<Scrubbed>),
    Coordinator(Box<CoordinatorDone>),
    Answer(Box<Answered>),
    Evaluation(Box<Evaluated>),
    Collector(Box<CollectorDone>),
    Meter(Box<Measured>),
    Agent(Box<AgentDone>),
}

/// A request of a handle. If the engine drops the sender of a request, the host or the group has
/// stopped.
pub struct Call(pub(crate) CallerRequest);

/// The group that receives a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    /// A group on all hosts, through the replica on this one.
    Local(CallTarget),
    /// A placed group, through the router.
    Placed(GroupId),
}

impl Destination {
    /// Returns the id of the group. A local destination without a target means the first group.
    pub(super) fn group(self) -> GroupId {
        match self {
            Self::Placed(id) => id,
            Self::Local(target) => target.map_or(FIRST_GROUP, |it| it.group),
        }
    }
}

pub(crate) enum CallerRequest {
    Write(Destination, Bytes, Caller),
    /// Answer when the state is recent enough for a linearizable read. If the flag is true, a
    /// majority must confirm the read.
    Read(CallTarget, bool, Reader),
    /// Transfer leadership to the member with this name.
    Transfer(CallTarget, String, Waiter),
    Verify(CallTarget, Sender<Result<Verification, WriteError>>),
    ChangeMembers(NamesChange, Waiter),
    /// Ask the host at this address for its greeting. A new host learns an address of the cluster
    /// from this.
    CallHost(String),
    ChangeRole(RoleChange, Waiter),
    KeepVoters(Option<usize>, Waiter),
    HealthCheck(Box<HealthRequest>),
    Place(Box<PlacementRequest>),
    ReadLocal(Box<LocalRead>),
    Listen(Listener),
    Recover(Box<RecoveryCall>),
    /// Changes what the host stores about itself. Answer when this is durable.
    Store(Box<dyn FnOnce(&mut HostMetadata) + Send>, Sender<()>),
    RestoreStage(Sender<RestoreStage>),
    Open(Box<OpenRequest>),
    Close(GroupId, Waiter),
    /// Closes this run of a group, whose caller has given up before it took the handle.
    Abandon(ReplicaKey, Waiter),
    Delete(GroupId, Waiter),
    /// Transfer leadership of all groups to other hosts. Answer when this is done, or when it takes
    /// too long.
    HandOver(Sender<()>),
    /// End the engine. If the flag is true, hand over first.
    Stop(bool),
}

impl CallerRequest {
    /// Returns whether this is a read or a write whose caller has given up.
    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Read(_, _, reader) if reader.is_closed())
            || matches!(self, Self::Write(_, _, caller) if caller.result.is_closed())
    }
}
