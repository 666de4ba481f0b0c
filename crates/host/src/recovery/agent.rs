//! The part of a running host that serves the requests of recoveries and backups, and sends those
//! of its own procedures.
//!
//! Jobs read the files. A change of an open replica goes through its Raft node. That of a closed
//! one waits until its earlier writes are durable, and no group is opened meanwhile.

mod changing;
mod in_memory;
mod pausing;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use almadia::LogIndex;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::Sender;

use self::changing::ReplicaChanges;
pub(crate) use self::in_memory::describe_cluster;
use self::pausing::Pauses;
use super::copies::ServedCopy;
use super::inventory::Disk;
use super::protocol::{
    AddressedRequest, CopyRequest, Failure, Inventory, Outcome, PauseRequest, Positions,
    RecoveryRequest, RecoveryStep, Reply, SessionId, decode_outcome, encode, failed,
};
use crate::clock::Tick;
use crate::cluster::scatter_gather::{RpcId, ScatterGather};
use crate::group::{Groups, GroupsView, LifeCycle};
use crate::jobs::{Jobs, TypedJob, reply};
use crate::log::{Batch, GroupId};
use crate::membership::{CATALOG, FIRST_GROUP, HostFence, Liveness, Member};
use crate::placement::Reconciler;
use crate::service::own_types::decode_own;
use crate::small::SortedMap;
use crate::status::State;
use crate::storage::{RequestNumber, Storage};
use crate::transport::{Link, Transport, report_undecodable};
use crate::tuning::REQUEST_TICKS;

/// A call of the procedure that runs on this host.
pub(crate) enum RecoveryCall {
    Ask(Vec<AddressedRequest>, Sender<Vec<Outcome>>),
    Pause(u64, Sender<()>),
}

/// The replicas of this host, which a recovery describes and changes.
pub(crate) struct LocalReplicas<'a> {
    pub(crate) groups: &'a mut Groups,
    pub(crate) life_cycle: &'a mut LifeCycle,
    pub(crate) storage: &'a mut Storage,
    pub(crate) reconciler: &'a Reconciler,
}

/// A request that needs other parts of the engine. The engine passes it back to [`Agent`], together
/// with these parts.
pub(crate) enum DelegatedRequest {
    Inventory(Option<GroupId>),
    Positions(PauseRequest),
    Change(Option<HostFence>, Vec<RecoveryStep>),
}

/// The result of a job for the request with this number.
pub(crate) struct AgentDone {
    number: RequestNumber,
    result: AgentJobResult,
}

enum AgentJobResult {
    Read(Outcome),
    /// The changes for closed replicas.
    Prepared(Vec<(RecoveryStep, Result<Batch, Failure>)>),
}

type SharedFetch = Arc<Mutex<Option<ServedCopy>>>;

enum Requester {
    Other(Link),
    Own(RpcId),
}

pub(crate) struct Agent {
    inbox: VecDeque<(Requester, RecoveryRequest)>,
    outbox: Vec<(Link, Outcome)>,
    /// The requests that this host serves, by their numbers.
    requesters: SortedMap<RequestNumber, Requester>,
    changes: SortedMap<RequestNumber, ReplicaChanges>,
    requests: u64,
    /// The requests that this host has sent, and their links.
    calls: ScatterGather<(Option<Member>, RecoveryRequest), Outcome, Sender<Vec<Outcome>>>,
    sent: SortedMap<Link, RpcId>,
    /// Each pause, with the tick at which it ends.
    pauses: Vec<(Tick, Sender<()>)>,
    /// The state that each caller is fetching, by its session, and the tick at which it is given
    /// up.
    fetches: SortedMap<SessionId, (SharedFetch, Tick)>,
    pub(crate) backups: Pauses,
    /// The index from which the catalog is usable again, after a change has emptied its copy.
    pub(crate) emptied_catalog: Option<u64>,
    pub(crate) jobs: Jobs<AgentDone>,
}

impl LocalReplicas<'_> {
    /// Returns a handle with which a job reads the files of this host. The log of the first group
    /// gives access to those of all others.
    fn disk(&self) -> Disk {
        Disk {
            me: self.storage.me(),
            log: self.storage.log(FIRST_GROUP),
            snapshots: Arc::clone(&self.storage.snapshots),
        }
    }

    /// Returns whether the data of a group is being removed from this host.
    fn is_leaving(&self, id: GroupId) -> bool {
        self.life_cycle.is_deleted(id) || self.reconciler.is_leaving(id)
    }
}

impl Agent {
    pub(crate) fn new(start: u32) -> Self {
        Self {
            inbox: VecDeque::new(),
            outbox: Vec::new(),
            requesters: SortedMap::new(),
            changes: SortedMap::new(),
            requests: 0,
            calls: ScatterGather::new(start),
            sent: SortedMap::new(),
            pauses: Vec::new(),
            fetches: SortedMap::new(),
            backups: Pauses::default(),
            emptied_catalog: None,
            jobs: Jobs::new(),
        }
    }

    /// Starts a call of a recovery or backup that runs on this host: a sleep of some ticks, or
    /// requests to several hosts. Requests to this host go into its own inbox. The caller gets all
    /// outcomes together.
    pub(crate) fn call(
        &mut self,
        call: RecoveryCall,
        now: Tick,
        storage: &Storage,
        transport: &mut Transport,
    ) {
        let (requests, caller) = match call {
            RecoveryCall::Ask(requests, caller) => (requests, caller),
            RecoveryCall::Pause(ticks, caller) => {
                return self.pauses.push((now + ticks, caller));
            }
        };
        let requests = requests
            .into_iter()
            .map(|it| (it.to, (it.member, it.request)));
        self.calls.begin(requests, caller);
        while let Some((to, rpc_id, (member, request))) = self.calls.next_request() {
            match to.non_zero() {
                Some(peer) if to != storage.me() => {
                    // The requests of a backup change no stored data, so `ask_again` may reuse a
                    // link. The others need a new handshake, which checks the fences. `member` has
                    // the address of a host that this one may not know.
                    let is_of_backup = member.is_none()
                        && matches!(
                            request,
                            RecoveryRequest::Positions(_)
                                | RecoveryRequest::Copies(..)
                                | RecoveryRequest::State(..)
                        );
                    let link = if is_of_backup {
                        transport.ask_again(peer, &encode(&request))
                    } else {
                        transport.ask(peer, member, &encode(&request))
                    };
                    self.sent.insert(link, rpc_id);
                }
                Some(_) | None => self.inbox.push_back((Requester::Own(rpc_id), request)),
            }
        }
        self.answer_callers();
    }

    /// Handles another host's reply to a request of this host, or the lack of a reply.
    pub(crate) fn replied(&mut self, link: Link, reply: Option<Bytes>) {
        if let Some(rpc_id) = self.sent.remove(&link) {
            self.collect(rpc_id, decode_outcome(reply));
        }
    }

    /// Records the outcome of one request of this host, and answers its caller if that was the last
    /// one.
    fn collect(&mut self, rpc_id: RpcId, outcome: Outcome) {
        self.calls.receive(rpc_id, outcome, |_| true);
        self.answer_callers();
    }

    /// Delivers the outcomes of each call whose requests have all ended.
    fn answer_callers(&mut self) {
        while let Some((caller, responses)) = self.calls.next_result() {
            reply(
                caller,
                responses.into_iter().flat_map(|it| it.parts).collect(),
            );
        }
    }

    /// Queues a request from another host. A request that cannot be decoded may be from a newer
    /// release, so it gets `OldRelease`.
    pub(crate) fn asked(&mut self, link: Link, request: &[u8]) {
        match decode_own(request) {
            Ok(request) => self.inbox.push_back((Requester::Other(link), request)),
            Err(_) => {
                report_undecodable("request", None);
                self.outbox.push((link, Err(Failure::OldRelease)));
            }
        }
    }

    /// Serves the queued requests until one needs other parts of the engine, and returns that one
    /// with its number. Returns `None` when the queue is empty. A host without a cluster, or with
    /// an outdated directory, answers as if it were silent.
    pub(crate) fn next_delegated(
        &mut self,
        has_cluster: bool,
        host: &LocalReplicas<'_>,
    ) -> Option<(RequestNumber, DelegatedRequest)> {
        loop {
            let (requester, request) = self.inbox.pop_front()?;
            self.requests += 1;
            let number = RequestNumber(self.requests);
            self.requesters.insert(number, requester);
            if !has_cluster || host.life_cycle.failure() == Some(&State::Outdated) {
                self.answer(number, Err(Failure::Silence));
            } else if let Some(delegated) = self.serve(number, request, host) {
                return Some((number, delegated));
            }
        }
    }

    /// Starts a background job for a request that only reads data, and returns `None`.
    /// Returns any other request, which the engine has to serve.
    fn serve(
        &mut self,
        number: RequestNumber,
        request: RecoveryRequest,
        host: &LocalReplicas<'_>,
    ) -> Option<DelegatedRequest> {
        let disk = host.disk();
        let open = |id| {
            host.groups
                .get(id)
                .map(|it| Arc::clone(&it.applier.replica))
        };
        let read: Box<dyn FnOnce() -> Outcome + Send> = match request {
            RecoveryRequest::Catalog => {
                let catalog = open(CATALOG);
                Box::new(move || disk.catalog(catalog.as_ref()))
            }
            RecoveryRequest::Entries(id, after) => {
                Box::new(move || disk.entries(id, LogIndex(after)))
            }
            RecoveryRequest::File(name, offset) => {
                Box::new(move || disk.chunk_of_file(&name, offset))
            }
            RecoveryRequest::State(session, id, chunk) => {
                let fetch = self.fetch(session, host.groups);
                let replica = open(id);
                Box::new(move || disk.chunk_of_state(&mut fetch.lock(), id, chunk, replica))
            }
            RecoveryRequest::Copies(session, wanted) => {
                // The read of a state would wait for a state machine that hangs.
                let working = |it: &CopyRequest| {
                    host.groups
                        .get(it.group)
                        .filter(|group| it.entries.is_some() || !group.is_machine_stuck())
                };
                let wanted = Vec::from_iter(
                    wanted
                        .into_iter()
                        .map(|it| (it, working(&it).and_then(|it| open(it.id())))),
                );
                let fetch = self.fetch(session, host.groups);
                Box::new(move || Ok(Reply::Copies(disk.copies(&mut fetch.lock(), wanted))))
            }
            RecoveryRequest::Inventory(only) => return Some(DelegatedRequest::Inventory(only)),
            RecoveryRequest::Positions(pausing) => {
                return Some(DelegatedRequest::Positions(pausing));
            }
            RecoveryRequest::Change(fence, steps) => {
                return Some(DelegatedRequest::Change(fence, steps));
            }
        };
        self.read(number, read);
        None
    }

    /// Runs `read` in a background job. Its outcome answers the request `number`.
    fn read(&mut self, number: RequestNumber, read: Box<dyn FnOnce() -> Outcome + Send>) {
        self.jobs.push(TypedJob::background(move || {
            let result = AgentJobResult::Read(read());
            Some(AgentDone { number, result })
        }));
    }

    /// Answers a request for the inventory: a job adds the stored replicas to `cluster`, which is
    /// what this host knows about the other hosts.
    pub(crate) fn report_inventory(
        &mut self,
        number: RequestNumber,
        only: Option<GroupId>,
        cluster: Inventory,
        host: &LocalReplicas<'_>,
    ) {
        let in_memory = host.in_memory(cluster, only);
        let disk = host.disk();
        self.read(
            number,
            Box::new(move || Ok(Reply::Inventory(Box::new(disk.inventory(in_memory, only)?)))),
        );
    }

    /// Answers a backup's request for the running members and the log positions, and begins or ends
    /// the pause that it demands. `nonce` is a random number for the reply.
    pub(crate) fn positions(
        &mut self,
        number: RequestNumber,
        pausing: PauseRequest,
        nonce: u64,
        hosts: &Liveness,
        host: &LocalReplicas<'_>,
    ) {
        let positions = Positions {
            nonce,
            cluster: host.storage.cluster(),
            members: pausing::running_members(host.groups, hosts),
            replicas: self.backups.answer(pausing, host.groups),
        };
        self.answer(number, Ok(Reply::Positions(positions)));
    }

    /// Begins a recovery's request to change replicas: installs its fence, and starts its steps.
    /// The answer follows when all is durable, or at once if the fence is refused.
    pub(crate) fn change(
        &mut self,
        number: RequestNumber,
        (fence, steps): (Option<HostFence>, Vec<RecoveryStep>),
        hosts: &Liveness,
        transport: &mut Transport,
        host: &mut LocalReplicas<'_>,
    ) {
        match fence.map_or(Ok(()), |it| host.accept(it, hosts, transport)) {
            Ok(()) => drop(
                self.changes
                    .insert(number, ReplicaChanges::new(steps, host.groups.now())),
            ),
            Err(failure) => self.answer(number, Err(failure)),
        }
        self.advance(number, host);
    }

    pub(crate) fn send_replies(&mut self, transport: &mut Transport) {
        for (link, outcome) in self.outbox.drain(..) {
            transport.reply(link, &encode(&outcome));
        }
    }

    /// Returns the slot for the state that a session downloads in chunks. Creates the slot if
    /// necessary, and postpones its expiry.
    fn fetch(&mut self, session: SessionId, groups: &GroupsView) -> SharedFetch {
        let (fetch, until) = self.fetches.entry(session).or_default();
        // `tick` drops a download that its caller has not continued for this long.
        *until = groups.now() + 10 * REQUEST_TICKS;
        Arc::clone(fetch)
    }

    /// Routes the outcome of a served request to the host that has sent it, which can be this one.
    /// Ignores a second outcome.
    fn answer(&mut self, number: RequestNumber, outcome: Outcome) {
        match self.requesters.remove(&number) {
            Some(Requester::Other(link)) => self.outbox.push((link, outcome)),
            Some(Requester::Own(rpc_id)) => self.collect(rpc_id, outcome),
            None => {}
        }
    }

    /// Continues a request that changes replicas, and answers it if it is complete.
    /// Suspends the opening of groups while any such request changes logs.
    fn advance(&mut self, number: RequestNumber, host: &mut LocalReplicas<'_>) {
        let outcome = self
            .changes
            .get_mut(&number)
            .and_then(|it| it.advance(number, host, &mut self.jobs));
        if let Some(outcome) = outcome {
            self.changes.remove(&number);
            self.answer(number, outcome);
        }
        host.life_cycle.is_suspended = self
            .changes
            .values()
            .any(ReplicaChanges::needs_closed_groups);
    }

    /// Continues a request whose changes have become durable.
    pub(crate) fn written(&mut self, number: RequestNumber, host: &mut LocalReplicas<'_>) {
        self.changes.get_mut(&number).map(ReplicaChanges::written);
        self.advance(number, host);
    }

    /// Handles the result of a job: answers a read, or queues the prepared changes of closed
    /// replicas for the log.
    pub(crate) fn done(
        &mut self,
        AgentDone { number, result }: AgentDone,
        host: &mut LocalReplicas<'_>,
    ) {
        match (result, self.changes.get_mut(&number)) {
            (AgentJobResult::Read(outcome), _) => self.answer(number, outcome),
            (AgentJobResult::Prepared(batches), Some(changes)) => {
                self.emptied_catalog = changes.prepared(number, batches, host)
            }
            (AgentJobResult::Prepared(_), None) => {}
        }
    }

    /// Ends the due sleeps and pauses, drops one expired download in a job, and continues the
    /// requests that change replicas. Such a request fails if it is late while the storage is
    /// failing.
    pub(crate) fn tick(&mut self, host: &mut LocalReplicas<'_>) {
        let now = host.groups.now();
        let (ended, running): (Vec<_>, _) = mem::take(&mut self.pauses)
            .into_iter()
            .partition(|(until, _)| *until <= now);
        self.pauses = running;
        for (_, caller) in ended {
            reply(caller, ());
        }
        self.backups.tick(host.groups);
        let expired = self.fetches.iter().find(|(_, (_, until))| *until <= now);
        let expired = expired.map(|(&session, _)| session);
        if let Some(fetch) = expired.and_then(|it| self.fetches.remove(&it)) {
            self.jobs.push(TypedJob::background(move || {
                drop(fetch);
                None
            }));
        }
        for number in Vec::from_iter(self.changes.keys().copied()) {
            if self.changes[&number].is_late(now) && host.storage.is_failing() {
                // The change stays, because its batches may still be written.
                self.answer(number, Err(failed("its log cannot be written")));
            }
            self.advance(number, host);
        }
    }

    /// Asserts that groups can be opened unless a change needs them closed.
    pub(crate) fn check_invariants(&self, life_cycle: &LifeCycle) {
        assert!(
            !life_cycle.is_suspended || !self.changes.is_empty(),
            "no group is ever opened again"
        );
    }
}
