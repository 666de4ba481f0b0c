//! The inputs and the outputs of the engine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::Sender;

use crate::api::error::{OpenError, ReadError, WriteError};
use crate::api::status::Verification;
use crate::api::status::published::GroupStatus;
use crate::group::running::RunningGroup;
use crate::jobs::Queue;
use crate::machine::applier::MachineReport;
use crate::machine::callers::Caller;
use crate::machine::items::Items;
use crate::machine::opening::Beginning;
use crate::machine::shared::{AnyReplica, Summary};
use crate::membership::key::ReplicaKey;
use crate::membership::members::NamesChange;
use crate::membership::roles::RoleChange;
use crate::placement::request::{PlacementOutcome, PlacementRequest};
use crate::service::consistency::CheckResult;
use crate::storage::log::GroupId;
use crate::storage::writer::LogReport;
use crate::transport::TransportResult;
use crate::transport::net::{NetEffect, NetEvent};

/// A state machine that the runtime or the simulator drives: the engine of a host, or a step before its start.
///
/// Pass each event to [`handle`](Self::handle). Then call [`poll`](Self::poll) until it returns `None`, and carry out the effects.
/// Also call `poll` at the [deadline](Self::next_deadline).
pub trait Process: Send {
    /// Processes an event.
    fn handle(&mut self, now: Instant, event: Event);
    /// Returns the next effect.
    fn poll(&mut self, now: Instant) -> Option<Effect>;
    /// Returns the time at which `poll` has work without any event.
    fn next_deadline(&self) -> Instant;
    /// Returns a pause before the next `poll`, in which further events will probably arrive. It only saves work.
    fn pause(&self) -> Option<Duration> {
        None
    }
    /// Returns the moment until which the thread should look for events instead of sleeping. Call `poll` then.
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
pub enum Effect {
    /// Work for the network.
    Net(NetEffect),
    /// Work that can block.
    Run(Job),
}

/// Work that uses the disk or a state machine.
pub struct Job {
    /// Where the job runs.
    pub queue: Queue,
    /// The work. It sends its results as events.
    pub run: Work,
    /// Whether the job will probably end soon, and the engine can wait for it. If its queue is empty, the thread of the engine may then run it,
    /// which saves waking two threads.
    pub is_brief: bool,
}

impl Job {
    /// The engine continues after this time, even if a brief job has not ended.
    pub const MAX_DELAY: Duration = Duration::from_millis(10);
}

type Work = Box<dyn FnOnce(&dyn JobContext) + Send>;

/// What a job needs from its surroundings.
pub trait JobContext {
    /// Returns the current time.
    fn now(&self) -> Instant;
    /// Passes an event to the engine.
    fn send(&self, event: Event);
}

/// The result of a job.
pub struct Done(pub(crate) Outcome);

pub(crate) enum Outcome {
    /// A job of the log has ended after this time.
    Log(Box<LogReport>, Duration),
    Machine(ReplicaKey, Box<MachineReport>),
    Link(Box<TransportResult>),
    Opened(
        ReplicaKey,
        Box<Result<(Box<RunningGroup>, Summary), OpenError>>,
    ),
    /// The snapshots of these deleted groups were removed (true), or could not be removed.
    Removed(Vec<GroupId>, bool),
    /// The state machines of openings of these groups were dropped.
    Refused(Vec<GroupId>),
    Judged(ReplicaKey, CheckResult),
    /// The state at this index was read for a comparison, or could not be read.
    State(ReplicaKey, u64, Option<Items>),
    /// These snapshots have no files.
    Missing(Vec<(GroupId, almadia::LogId)>),
    /// The replaced snapshots of a placed replica were removed.
    Tidied(GroupId),
    Placement(Box<PlacementOutcome>),
}

impl Outcome {
    pub(crate) fn machine(key: ReplicaKey, report: MachineReport) -> Self {
        Self::Machine(key, Box::new(report))
    }
}

impl From<PlacementOutcome> for Outcome {
    fn from(outcome: PlacementOutcome) -> Self {
        Self::Placement(Box::new(outcome))
    }
}

impl From<Outcome> for Event {
    fn from(outcome: Outcome) -> Self {
        Self::Done(Done(outcome))
    }
}

/// A request of a handle. If the engine drops the sender of a request, the host or the group has stopped.
pub struct Call(pub(crate) Request);

/// The run of a group to which a handle belongs. The first group has only one run.
pub(crate) type Target = Option<ReplicaKey>;

/// The key, the status and the room for writes of a group that was opened.
pub(crate) type Opened = (ReplicaKey, Arc<Mutex<GroupStatus>>, Arc<Semaphore>);

pub(crate) enum Request {
    Write(Target, Bytes, Caller),
    /// Answer when the state is recent enough for a linearizable read. If the flag is true, a majority must confirm the read.
    Read(Target, bool, Sender<Result<(), ReadError>>),
    /// Transfer leadership to the member with this name.
    Transfer(Target, String, Sender<Result<(), WriteError>>),
    Verify(Target, Sender<Result<Verification, WriteError>>),
    ChangeMembers(NamesChange, Sender<Result<(), WriteError>>),
    /// Ask the host at this address for its greeting. A new host learns an address of the cluster from this.
    CallHost(String),
    ChangeRole(RoleChange, Sender<Result<(), WriteError>>),
    Place(Box<PlacementRequest>),
    Open(Box<OpenRequest>),
    Close(GroupId, Sender<Result<(), WriteError>>),
    /// Closes this run of a group, whose caller has given up before it took the handle.
    Abandon(ReplicaKey, Sender<Result<(), WriteError>>),
    Delete(GroupId, Sender<Result<(), WriteError>>),
    /// Transfer leadership of all groups to other hosts. Answer when this is done, or when it takes too long.
    HandOver(Sender<()>),
    /// End the engine. If the flag is true, hand over first.
    Stop(bool),
}

pub(crate) struct OpenRequest {
    pub(crate) group: GroupId,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) beginning: Beginning,
    pub(crate) caller: Sender<Result<Opened, OpenError>>,
}
