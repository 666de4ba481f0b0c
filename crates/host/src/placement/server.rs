//! The server answers the calls that reach a placed replica from the router of any host, including
//! its own.
//!
//! Only the leader serves them. It keeps nothing that matters: whenever it drops calls, it informs
//! their hosts, which send them again. Watches and verifications stay open as long polls until they
//! have an answer.

mod cancellations;
mod verifications;
mod watches;

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::mem;
use std::sync::Arc;

use almadia::Term;
use bytes::Bytes;
use litemap::LiteMap;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use self::cancellations::Cancellations;
use self::verifications::Verifications;
pub(crate) use self::verifications::decode_verification;
use self::watches::{ChangedAnswer, ClientRpc, Review, WatchedQuery, Watches};
use super::kinds::Kind;
use super::reconciler::Reconciler;
use super::relay::{CHECKS_CHUNKS, ReadRequest, Relay, RelayOutbox, RpcId};
use crate::clock::Tick;

use crate::error::{MAX_WRITE_BYTES, ReadError};
use crate::flow::MachineWork;
use crate::group::{Groups, GroupsView, RunningGroup};
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{Applied, Delivery};
use crate::membership::{HostId, ROUTE, ReplicaId};
use crate::small::{IdMap, SortedMap, grow_map};
use crate::transport::in_parts;
use crate::tuning::{CLIENT_IDLE_TICKS, ELECTION_TICKS, SLICE_TIME};

/// A larger result does not fit into a frame, and counts as lost.
const MAX_RESULT_BYTES: usize = 3 * MAX_WRITE_BYTES;

/// The sender and the receiver of a [`Relay::Calls`].
#[derive(Clone, Copy)]
pub(crate) struct CallAddress {
    pub(crate) from: HostId,
    pub(crate) group: GroupId,
    /// The replica that the sender takes for the leader.
    pub(crate) replica: ReplicaId,
}

/// Read requests of one host that wait until the group grants their linearizable read.
struct WaitingQueries {
    read: Receiver<Result<Delivery, ReadError>>,
    queries: Queries,
}

struct Queries {
    from: HostId,
    requests: Vec<(RpcId, ReadRequest)>,
    kind: Arc<Kind>,
}

impl Queries {
    /// Returns whether no request asks for a chunk of a backup. Only then does the job count as a
    /// query, which makes the leader hand over if it hangs. The first chunk of a large state can
    /// take long on each replica.
    fn has_only_queries(&self) -> bool {
        let mut requests = self.requests.iter();
        requests.all(|(_, request)| !matches!(request, ReadRequest::Chunk(..)))
    }
}

/// The id that the caller of a backup has chosen for its copy, as in `ReadRequest::Chunk`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CopyId(u64);

/// A copy of the state that a backup fetches chunk by chunk.
#[derive(Default)]
struct BackupCopy {
    reader: Option<Box<dyn Read + Send>>,
    /// The last chunk, because its request can be retried.
    last: Option<SentChunk>,
}

struct SentChunk {
    number: u64,
    bytes: Bytes,
}

#[derive(Clone, Default)]
struct BackupSlot {
    copy: Arc<Mutex<BackupCopy>>,
    last_used: Tick,
}

/// The hosts that call one replica, and their open requests.
#[derive(Default)]
struct ReplicaClients {
    replica: ReplicaId,
    /// The term in which the hosts take this replica for the leader.
    term: Option<Term>,
    /// The hosts that have called, each with the tick of its last use.
    hosts: LiteMap<HostId, Tick>,
    copies: SortedMap<CopyId, BackupSlot>,
    waiting: Vec<WaitingQueries>,
    watches: Option<Box<Watches>>,
}

/// A result of a job.
pub(crate) struct Answered {
    group: GroupId,
    result: ServerJobResult,
    /// Whether this is the last result of a job that `RunningGroup::queries` counts.
    ends_query_job: bool,
}

enum ServerJobResult {
    Reply(HostId, Relay),
    WatchReply(HostId, Relay),
    /// A replica that has led in this term has found the answer that the watcher has.
    Unchanged {
        replica: ReplicaId,
        term: Term,
        client: ClientRpc,
        watched: WatchedQuery,
    },
    Reviewed(Review),
    /// A replica that has led in this term had no time for these requests.
    Unanswered(ReplicaId, Term, Queries),
}

#[derive(Default)]
pub(crate) struct Server {
    clients: IdMap<GroupId, ReplicaClients>,
    verifications: Verifications,
    cancellations: Cancellations,
    /// The groups whose reviews of watches leave time to their commands.
    pausing: BTreeSet<GroupId>,
    /// The answers to watches. They have their own turns on a link, so that they delay no queries.
    pub(crate) watch_answers: RelayOutbox,
    pub(crate) jobs: Jobs<Answered>,
}

impl BackupCopy {
    /// Returns the chunk `number` of a backup, with up to `size` bytes. A marker byte follows them:
    /// 1 for the last chunk, and otherwise `CHECKS_CHUNKS`. Chunk 0 calls `take_copy`, and a retry
    /// gets the previous chunk again.
    ///
    /// The result is empty if the request does not continue this copy. The caller must then start
    /// its download again.
    fn chunk(
        &mut self,
        take_copy: impl FnOnce() -> io::Result<Box<dyn Read + Send>>,
        number: u64,
        size: u64,
    ) -> io::Result<Bytes> {
        match &self.last {
            Some(last) if last.number == number => return Ok(last.bytes.clone()),
            Some(last) if number == ReadRequest::next_chunk(last.number, &last.bytes) => {}
            None if number == 0 => self.reader = Some(take_copy()?),
            Some(_) | None => return Ok(Bytes::new()),
        }
        let Some(mut reader) = self.reader.take() else {
            return Ok(Bytes::new());
        };
        let mut chunk = Vec::new();
        let is_last = (reader.by_ref().take(size).read_to_end(&mut chunk)? as u64) < size;
        chunk.push(if is_last { 1 } else { CHECKS_CHUNKS });
        self.reader = (!is_last).then_some(reader);
        let bytes = Bytes::from(chunk);
        self.last = Some(SentChunk {
            number,
            bytes: bytes.clone(),
        });
        Ok(bytes)
    }
}

/// Returns the message with an answer. If `answer` is `None`, the replica has ended, and the
/// message makes the caller's host retry.
fn reply_of(replica: ReplicaId, rpc_id: RpcId, answer: Option<Result<Bytes, String>>) -> Relay {
    answer.map_or(Relay::Dropped(replica), |it| Relay::Answer(rpc_id, it))
}

/// Returns what a job reports about the answer to a request. The leader has read it in `term`.
fn result_of(
    request: &ReadRequest,
    answer: Option<Result<Bytes, String>>,
    client: ClientRpc,
    (replica, term): (ReplicaId, Term),
) -> ServerJobResult {
    let ReadRequest::Watch(query, digest) = request else {
        return ServerJobResult::Reply(client.host, reply_of(replica, client.rpc_id, answer));
    };
    match *digest {
        Some(digest) if watches::is_unchanged(&answer, digest) => {
            let query = query.clone();
            ServerJobResult::Unchanged {
                replica,
                term,
                client,
                watched: WatchedQuery { query, digest },
            }
        }
        Some(_) | None => {
            ServerJobResult::WatchReply(client.host, reply_of(replica, client.rpc_id, answer))
        }
    }
}

/// Returns the current term of a group if its replica on this host leads.
fn leading_term(id: GroupId, groups: &GroupsView) -> Option<Term> {
    let leader = groups.get(id).filter(|it| it.is_leader())?;
    Some(leader.term())
}

/// Sends the results of routed writes to their hosts, if this replica leads. `writes` were just
/// applied. Those that no router has sent are skipped, and a result that is too large is sent as
/// lost.
pub(crate) fn send_results(
    id: GroupId,
    writes: &[Applied],
    groups: &GroupsView,
    outbox: &mut RelayOutbox,
) {
    let runs = writes.chunk_by(|first, second| first.id.origin == second.id.origin);
    for run in runs {
        let origin = run[0].id.origin;
        if !origin.is_route() || leading_term(id, groups).is_none() {
            continue;
        }
        let results = run.iter().map(|Applied { id, result }| {
            let result = result.clone().filter(|it| it.len() <= MAX_RESULT_BYTES);
            (RpcId::from(*id), result)
        });
        let to = origin.replica_id().host();
        let max_bytes = groups.settings.max_message_bytes();
        for part in in_parts(results, max_bytes, |(_, result)| {
            result.as_ref().map_or(0, Bytes::len)
        }) {
            outbox.push_back((to, id, Relay::Results(part)));
        }
    }
}

impl Server {
    /// Remembers a host that has called the local replica of a group, so that `make_clients_retry`
    /// informs it.
    fn note_client(&mut self, address: CallAddress, groups: &GroupsView) {
        let clients = self
            .clients
            .get_or_insert_with(address.group, || ReplicaClients {
                term: leading_term(address.group, groups),
                ..ReplicaClients::default()
            });
        clients.replica = address.replica;
        grow_map(&mut clients.hosts, address.from).insert(address.from, groups.now());
    }

    /// Drops the calls of a host to a leader that must not serve yet. When it may,
    /// `make_clients_retry` makes that host send them again. Returns false if the replica does not
    /// lead, so that `serve` has to refuse the calls.
    pub(crate) fn delay(
        &mut self,
        address: CallAddress,
        reconciler: &Reconciler,
        groups: &GroupsView,
    ) -> bool {
        let metadata = reconciler.metadata_of(address.group);
        let is_own = metadata.is_some_and(|it| it.replica == address.replica);
        let leads = is_own && leading_term(address.group, groups).is_some();
        if leads {
            self.note_client(address, groups);
        }
        leads
    }

    /// Serves a [`Relay::Calls`]. Returns its commands if the replica leads, because they have to
    /// pass the latches of the transactions.
    ///
    /// A message without calls only asks for the leader. A replica that does not lead answers any
    /// other message with `Dropped`. The leader starts one linearizable
    /// read for all `requests`, which `answer` continues.
    pub(crate) fn serve(
        &mut self,
        address: CallAddress,
        commands: Vec<Bytes>,
        mut requests: Vec<(RpcId, ReadRequest)>,
        reconciler: &Reconciler,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) -> Option<Vec<Bytes>> {
        let CallAddress {
            from,
            group: id,
            replica,
        } = address;
        let metadata = reconciler
            .metadata_of(id)
            .filter(|it| it.replica == replica);
        let leads = metadata.is_some() && leading_term(id, groups).is_some();
        if metadata.is_some() {
            self.note_client(address, groups);
        }
        if commands.is_empty() && requests.is_empty() {
            if leads {
                outbox.push_back((from, id, Relay::Leads(replica)));
            }
            return None;
        }
        if !leads {
            // The group may still wait to be woken for its first election. A caller makes that more
            // urgent.
            groups.prioritize_wake(id);
            outbox.push_back((from, id, Relay::Dropped(replica)));
            return None;
        }
        let clients = self.clients.get_mut(&id)?;
        clients.renew_watches(address, &mut requests, groups.now(), outbox);
        // Renewals alone must not wake a sleeping group.
        if commands.is_empty() && requests.is_empty() {
            return None;
        }
        let group = groups.touch_target(Some(groups.get(id)?.key()))?;
        requests.retain(|&(rpc_id, ref request)| {
            let is_verification = matches!(request, ReadRequest::Verify);
            if is_verification {
                self.verifications
                    .begin(ClientRpc { host: from, rpc_id }, group);
                outbox.push_back((from, id, Relay::LongPolling(replica, rpc_id)));
            }
            !is_verification
        });
        if !requests.is_empty() {
            let (reader, read) = oneshot::channel();
            let kind = reconciler.kind_of(metadata?)?;
            let needs_majority = requests.iter().any(|(_, request)| request.needs_majority());
            // The engine needs granted reads at once, so the group must not deliver them through
            // another thread.
            group.serves_remote_reads = true;
            group.read(needs_majority, reader);
            clients.waiting.push(WaitingQueries {
                read,
                queries: Queries {
                    from,
                    requests,
                    kind,
                },
            });
        }
        Some(commands)
    }

    /// Drops the long polls whose callers on `host` have given up, and spares the state machine
    /// their other requests.
    pub(crate) fn cancel(&mut self, host: HostId, id: GroupId, rpc_ids: &[RpcId], now: Tick) {
        for &rpc_id in rpc_ids {
            let client = ClientRpc { host, rpc_id };
            self.cancellations.add(client, now);
            if let Some(watches) = self.watches(id) {
                watches.release(client);
            }
            self.verifications.release(id, client);
        }
    }

    /// Starts to check the open watches of a group, because it has applied commands that may change
    /// their answers.
    pub(crate) fn applied(&mut self, id: GroupId, reconciler: &Reconciler, groups: &mut Groups) {
        if let Some(watches) = self.watches(id) {
            watches.note_change();
            self.review(id, reconciler, groups);
        }
    }

    fn watches(&mut self, id: GroupId) -> Option<&mut Watches> {
        self.clients.get_mut(&id)?.watches.as_deref_mut()
    }

    /// Lets a job look for the watches whose answers have changed, if that is due. It is due if the
    /// state has changed and no such job is running. The result only shows whether a job was
    /// started.
    fn review(&mut self, id: GroupId, reconciler: &Reconciler, groups: &mut Groups) -> Option<()> {
        let kind = reconciler.kind_of(reconciler.metadata_of(id)?)?;
        let watches = self.watches(id)?;
        if watches.pauses(groups.instant) {
            self.pausing.insert(id);
            return None;
        }
        let replica = &groups.get(id)?.applier.replica;
        let (watches, replica) = (watches.begin_review()?, Arc::clone(replica));
        groups.begin_query_job(id);
        self.jobs
            .push(TypedJob::new(Queue::Apply(id.0), move |worker| {
                let review = watches::review(watches, &kind, &*replica, worker.now);
                (worker.report)(Answered {
                    group: id,
                    result: ServerJobResult::Reviewed(review),
                    ends_query_job: true,
                });
            }));
        Some(())
    }

    /// Handles the result of a job: sends an answer, keeps a watch open whose answer is unchanged,
    /// or answers the changed watches and starts the next check. The results of jobs and of
    /// commands arrive in the order in which they have seen the state.
    ///
    /// Returns `None` if the job is outdated, for example because the replica or its term has
    /// changed.
    pub(crate) fn done(
        &mut self,
        answered: Answered,
        reconciler: &Reconciler,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) -> Option<()> {
        let id = answered.group;
        if answered.ends_query_job {
            if let Some(group) = groups.get_mut(id) {
                group.note_query_job_ended();
            }
        }
        match answered.result {
            ServerJobResult::Reply(to, relay) => outbox.push_back((to, id, relay)),
            ServerJobResult::WatchReply(to, relay) => self.watch_answers.push_back((to, id, relay)),
            ServerJobResult::Unchanged {
                replica,
                term,
                client,
                watched,
            } => {
                let clients = self.clients.get_mut(&id)?;
                // If the replica or its term has changed since the job began, `make_clients_retry`
                // has already informed the host.
                if clients.replica != replica || clients.term != Some(term) {
                    return None;
                }
                let watches = clients.watches.get_or_insert_default();
                watches.begin_long_poll(client, watched, groups.now());
                outbox.push_back((client.host, id, Relay::LongPolling(replica, client.rpc_id)));
            }
            ServerJobResult::Unanswered(replica, term, queries) => {
                let clients = self.clients.get(&id)?;
                if clients.replica != replica || clients.term != Some(term) {
                    return None;
                }
                self.begin_answers(id, queries, groups)?;
            }
            ServerJobResult::Reviewed(review) => {
                let changes = self.watches(id)?.end_review(review);
                let own = self.clients.get(&id)?.replica;
                for ChangedAnswer { client, answer } in changes {
                    let relay = reply_of(own, client.rpc_id, answer);
                    self.watch_answers.push_back((client.host, id, relay));
                }
                self.review(id, reconciler, groups);
            }
        }
        Some(())
    }

    /// Runs after a group has produced output. If its leadership has changed, the calling hosts
    /// have to retry. Otherwise, if reads were granted (`has_reads`), their requests are answered.
    pub(crate) fn handle_output(
        &mut self,
        id: GroupId,
        has_reads: bool,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) {
        match self.clients.get(&id) {
            Some(clients) if clients.term != leading_term(id, groups) => {
                self.make_clients_retry(id, groups, outbox)
            }
            Some(_) if has_reads => self.answer(id, groups),
            Some(_) | None => {}
        }
    }

    /// Makes the calling hosts send their calls again, because the leader or a split has changed,
    /// or the replica has ended. Drops their waiting reads, watches and verifications. A replica
    /// that leads announces this, and keeps the copies for backups.
    pub(crate) fn make_clients_retry(
        &mut self,
        id: GroupId,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        if let Some(clients) = self.clients.get_mut(&id) {
            clients.term = leading_term(id, groups);
            clients.waiting.clear();
            if let Some(watches) = &mut clients.watches {
                watches.release_all();
            }
            self.verifications.release_all(id);
            let leads = clients.term.is_some();
            if !leads {
                clients.copies.clear();
            }
            for &host in clients.hosts.keys() {
                outbox.push_back((host, id, Relay::Dropped(clients.replica)));
                if leads {
                    outbox.push_back((host, id, Relay::Leads(clients.replica)));
                }
            }
        }
    }

    /// Starts a job that answers the requests of each granted read. Drops the requests of a failed
    /// read, which their host then retries.
    fn answer(&mut self, id: GroupId, groups: &mut Groups) {
        let Some((group, clients)) = groups.get(id).zip(self.clients.get_mut(&id)) else {
            return;
        };
        // The new group of an unfinished split answers nothing.
        // Its parent may still abort the split, and its state would then be outdated.
        let is_tentative_child = group.is_tentative_child();
        let mut granted = Vec::new();
        for mut waiting in mem::take(&mut clients.waiting) {
            match waiting.read.try_recv() {
                Err(TryRecvError::Empty) => clients.waiting.push(waiting),
                Ok(Ok(_)) if !is_tentative_child => granted.push(waiting.queries),
                Ok(_) | Err(TryRecvError::Closed) => {}
            }
        }
        for queries in granted {
            self.begin_answers(id, queries, groups);
        }
    }

    /// Starts a job that answers requests whose read was granted. Any later state may answer them.
    fn begin_answers(&mut self, id: GroupId, queries: Queries, groups: &mut Groups) -> Option<()> {
        let is_query_job = queries.has_only_queries();
        let (clients, cancellations) = (self.clients.get_mut(&id)?, self.cancellations.clone());
        let job = clients.answer_job(queries, cancellations, groups.get(id)?, groups);
        self.jobs.push(job);
        if is_query_job {
            groups.begin_query_job(id);
        }
        Some(())
    }

    /// Sends the results of the verifications of a group that have ended.
    pub(crate) fn send_verifications(
        &mut self,
        id: GroupId,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        self.verifications.send_results(id, groups, outbox);
    }

    /// Continues the reviews that have paused, and sends the results of verifications. Forgets the
    /// watches, calling hosts and backup copies that were not used for some time.
    pub(crate) fn tick(
        &mut self,
        reconciler: &Reconciler,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) {
        for id in mem::take(&mut self.pausing) {
            self.watches(id).into_iter().for_each(Watches::tick_pause);
            if self.review(id, reconciler, groups).is_some() {
                // The group may have fallen asleep, but needs ticks while its job runs.
                groups.touch(id);
            }
        }
        // This frees the memory of a burst. It keeps room for one message from each of the groups
        // that can wake at once (`turns`).
        outbox.shrink_to(groups.settings.limits.turns);
        self.watch_answers.shrink_to(groups.settings.limits.turns);
        self.verifications.tick(groups, outbox);
        let now = groups.now();
        self.cancellations.tick(now);
        let limits = &groups.settings.limits;
        // The cleanup runs once in an election timeout, and less often with very many groups.
        if limits.is_time_for(self.clients.len(), ELECTION_TICKS, now) {
            self.clients.retain(|&id, clients| {
                clients.watches.take_if(|it| it.expire(now));
                clients.hosts.retain(|&host, used| {
                    now - *used < CLIENT_IDLE_TICKS
                        || clients.watches.as_ref().is_some_and(|it| it.has_host(host))
                        || self.verifications.has_host(id, host)
                });
                clients
                    .copies
                    .retain(|_, slot| now - slot.last_used < CLIENT_IDLE_TICKS);
                !clients.hosts.is_empty()
            });
        }
    }
}

impl ReplicaClients {
    /// Removes the watches that are already open from `requests`, because they only renew them.
    /// Confirms each one again.
    fn renew_watches(
        &mut self,
        address: CallAddress,
        requests: &mut Vec<(RpcId, ReadRequest)>,
        now: Tick,
        outbox: &mut RelayOutbox,
    ) {
        let Some(watches) = &mut self.watches else {
            return;
        };
        let host = address.from;
        requests.retain(|&(rpc_id, _)| {
            let is_open = watches.renew(ClientRpc { host, rpc_id }, now);
            if is_open {
                outbox.push_back((
                    host,
                    address.group,
                    Relay::LongPolling(address.replica, rpc_id),
                ));
            }
            !is_open
        });
    }

    /// Returns the job that answers these requests on the apply thread of the group, after their
    /// read was granted. A watch whose answer is unchanged is reported as such, so that the server
    /// keeps it open. After `SLICE_TIME`, the job returns the other requests, so that commands get
    /// their turn.
    fn answer_job(
        &mut self,
        mut waiting: Queries,
        cancellations: Cancellations,
        group: &RunningGroup,
        groups: &GroupsView,
    ) -> TypedJob<Answered> {
        // The job cannot change `copies`, so each requested backup gets its slot now.
        for (_, request) in &waiting.requests {
            if let ReadRequest::Chunk(copy, _) = request {
                self.copies.entry(CopyId(*copy)).or_default().last_used = groups.now();
            }
        }
        let id = group.id();
        let term = group.term();
        let own = self.replica;
        let applier = Arc::clone(&group.applier);
        let copies = self.copies.clone();
        let chunk_bytes = groups.settings.max_message_bytes();
        // The state machine is dropped in the same queue, and so only afterwards.
        TypedJob::new(Queue::Apply(id.0), move |worker| {
            let is_query_job = waiting.has_only_queries();
            let end = (worker.now)() + SLICE_TIME;
            let count = waiting.requests.len();
            let (host, replica) = (waiting.from, &applier.replica);
            let timed = |work, query| {
                let start = (worker.now)();
                let answer = waiting.kind.answer(&**replica, query);
                let source = (host.replica(ROUTE).0, work);
                (applier.times.lock()).record_call(source, start..(worker.now)());
                applier.steps.add();
                answer
            };
            let mut position = 0;
            for &(rpc_id, ref request) in &waiting.requests {
                if position > 0 && (worker.now)() >= end {
                    break;
                }
                position += 1;
                let client = ClientRpc { host, rpc_id };
                let answer = match request {
                    // The empty answer frees the share of the request on its host.
                    _ if cancellations.contains(client) => Some(Err(String::new())),
                    ReadRequest::Query(query) | ReadRequest::Confirmed(query) => {
                        timed(MachineWork::Query, query)
                    }
                    ReadRequest::Watch(query, _) => timed(MachineWork::Watch, query),
                    &ReadRequest::Chunk(copy, number) => {
                        let mut copy = copies[&CopyId(copy)].copy.lock();
                        let chunk = copy.chunk(|| replica.backup(), number, chunk_bytes);
                        Some(chunk.map_err(|error| error.to_string()))
                    }
                    &ReadRequest::KeySpan(limits) => {
                        let span = waiting.kind.key_span(&**replica, limits);
                        span.map(|millis| Ok(Bytes::copy_from_slice(&millis.to_le_bytes())))
                    }
                    ReadRequest::Ready | ReadRequest::Verify => Some(Ok(Bytes::new())),
                };
                let result = result_of(request, answer, client, (own, term));
                (worker.report)(Answered {
                    group: id,
                    result,
                    ends_query_job: is_query_job && position == count,
                });
            }
            if position < count {
                waiting.requests.drain(..position);
                (worker.report)(Answered {
                    group: id,
                    result: ServerJobResult::Unanswered(own, term, waiting),
                    ends_query_job: is_query_job,
                });
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_does_not_continue_with_another_copy() {
        let begin = |content: &'static [u8]| {
            let mut fetch = BackupCopy::default();
            let first = fetch.chunk(|| Ok(Box::new(content)), 0, 2).unwrap();
            (fetch, ReadRequest::next_chunk(0, &first))
        };
        let ((mut own, next), (mut other, _)) = (begin(b"abc"), begin(b"xyz"));
        assert_eq!(other.chunk(|| unreachable!(), next, 2).unwrap(), b""[..]);
        assert_eq!(own.chunk(|| unreachable!(), next, 2).unwrap(), b"c\x01"[..]);
    }
}
