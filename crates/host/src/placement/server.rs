//! The server answers the calls that reach a placed replica from the router of any host, including its own.
//!
//! Only the leader serves them. It keeps nothing that matters: whenever it drops calls, it informs their hosts, which send them again.
//! It holds `watches` and `verifications` until they have an answer.
//!
//! A *question* is a read request, and a `RpcId` is its id. The *guests* of a replica are the hosts that have called it. Its *mark* is
//! the stored identity of the local replica: its id, and the name and the kind of its group. `group.queries` counts the running jobs for
//! queries. The group stays awake for them, and notices a state machine that hangs in one.

mod verifications;
mod watches;

use std::io::{self, Read};
use std::mem;
use std::sync::Arc;

use almadia::Term;
use bytes::Bytes;
use litemap::LiteMap;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use self::verifications::Verifications;
pub(crate) use self::verifications::decode_verification;
use self::watches::{Asked, Changes, WatchedQuery, Watches};
use super::kinds::Kind;
use super::reconciler::Reconciler;
use super::relay::{CHECKS_CHUNKS, ReadRequest, Relay, RelayOutbox, RpcId};
use crate::clock::Tick;

use crate::error::{MAX_WRITE_BYTES, ReadError};
use crate::group::{Groups, GroupsView, RunningGroup};
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{Applied, Delivery, is_transaction_request};
use crate::membership::{HostId, ReplicaId};
use crate::small::{IdMap, SortedMap, grow_map};
use crate::transport::in_parts;
use crate::tuning::{CLIENT_IDLE_TICKS, ELECTION_TICKS};

/// A larger result does not fit into a frame, and counts as lost.
const MAX_RESULT_BYTES: usize = 3 * MAX_WRITE_BYTES;

/// Questions of a host that wait for a read.
struct WaitingQueries {
    read: Receiver<Result<Delivery, ReadError>>,
    from: HostId,
    questions: Vec<(RpcId, ReadRequest)>,
    kind: Arc<Kind>,
}

impl WaitingQueries {
    /// Returns whether no request asks for a chunk of a backup. Only then does the job count as a query, which makes the leader hand over
    /// if it hangs. The first chunk of a large state can take long on each replica.
    fn has_only_queries(&self) -> bool {
        let mut questions = self.questions.iter();
        questions.all(|it| !matches!(it.1, ReadRequest::Chunk(..)))
    }
}

/// The id that the caller of a backup has chosen for its copy, as in `ReadRequest::Chunk`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CopyId(u64);

/// A copy of the state that a backup fetches piece by piece.
#[derive(Default)]
struct BackupCopy {
    reader: Option<Box<dyn Read + Send>>,
    /// The last piece and its number, because the question can be repeated.
    last: Option<(u64, Bytes)>,
}

/// The callers of one replica.
#[derive(Default)]
struct ReplicaClients {
    replica: ReplicaId,
    /// The term in which the hosts take this replica for the leader.
    term: Option<Term>,
    /// The hosts that have called, and the copies, each with the tick of its last use.
    hosts: LiteMap<HostId, Tick>,
    copies: SortedMap<CopyId, (Arc<Mutex<BackupCopy>>, Tick)>,
    waiting: Vec<WaitingQueries>,
    watches: Option<Box<Watches>>,
}

/// A result of a job, and whether it is the last one of a job with queries.
pub(crate) struct Answered(GroupId, ServerJobResult, bool);

enum ServerJobResult {
    Reply(HostId, Relay),
    /// A replica that has led in this term has found the answer that the watcher has.
    Unchanged((ReplicaId, Term), Asked, WatchedQuery),
    Reviewed(Changes),
}

#[derive(Default)]
pub(crate) struct Server {
    clients: IdMap<GroupId, ReplicaClients>,
    verifications: Verifications,
    pub(crate) jobs: Jobs<Answered>,
}

impl BackupCopy {
    /// Returns the chunk with this number, with up to `size` bytes and a final marker byte. Chunk 0 takes the copy, and a retry gets the
    /// last chunk again. The result is empty if the request does not continue this copy.
    fn chunk(
        &mut self,
        take_copy: impl FnOnce() -> io::Result<Box<dyn Read + Send>>,
        number: u64,
        size: u64,
    ) -> io::Result<Bytes> {
        match &self.last {
            Some((last, chunk)) if *last == number => return Ok(chunk.clone()),
            Some((last, chunk)) if ReadRequest::continues(number, *last, chunk) => {}
            None if number == 0 => self.reader = Some(take_copy()?),
            Some(_) | None => return Ok(Bytes::new()),
        }
        let (Some(mut reader), mut chunk) = (self.reader.take(), Vec::new()) else {
            return Ok(Bytes::new());
        };
        let is_last = (reader.by_ref().take(size).read_to_end(&mut chunk)? as u64) < size;
        chunk.push(if is_last { 1 } else { CHECKS_CHUNKS });
        self.reader = (!is_last).then_some(reader);
        Ok(self.last.insert((number, chunk.into())).1.clone())
    }
}

/// Returns the message with an answer. Without one, the replica has ended, and the message makes the caller's host retry.
fn reply_of(replica: ReplicaId, rpc_id: RpcId, answer: Option<Result<Bytes, String>>) -> Relay {
    answer.map_or(Relay::Dropped(replica), |it| Relay::Answer(rpc_id, it))
}

/// Removes the requests of transactions from `commands`, and returns them. Returns `None` if there are none.
fn take_transactions(commands: &mut Vec<Bytes>) -> Option<Vec<Bytes>> {
    commands.iter().find(|it| is_transaction_request(it))?;
    let (requests, others) = commands
        .drain(..)
        .partition(|it| is_transaction_request(it));
    *commands = others;
    Some(requests)
}

/// Returns the current term of a group if its replica on this host leads.
fn leading_term(id: GroupId, groups: &GroupsView) -> Option<Term> {
    let leader = groups.get(id).filter(|it| it.is_leader())?;
    Some(leader.term())
}

/// Sends the results of routed writes to their hosts, if this replica leads.
/// `writes` were just applied. Those that no router has sent are skipped, and a result that is too large is sent as lost.
pub(crate) fn send_results(
    id: GroupId,
    writes: &[Applied],
    groups: &GroupsView,
    outbox: &mut RelayOutbox,
) {
    let runs = writes.chunk_by(|first, second| first.id.origin == second.id.origin);
    for run in runs.filter(|it| it[0].id.origin.is_route() && leading_term(id, groups).is_some()) {
        let results = run.iter().map(|Applied { id, result }| {
            let result = result.clone().filter(|it| it.len() <= MAX_RESULT_BYTES);
            let rpc_id = RpcId {
                start: id.origin.start,
                number: id.number,
            };
            (rpc_id, result)
        });
        let to = run[0].id.origin.replica_id().host();
        let max_bytes = groups.settings.max_message_bytes();
        for part in in_parts(results, max_bytes, |it| it.1.as_ref().map_or(0, Bytes::len)) {
            outbox.push_back((to, id, Relay::Results(part)));
        }
    }
}

impl Server {
    /// Remembers a host that has called the local replica of a group, so that `make_clients_retry` informs it.
    fn note_client(
        &mut self,
        (from, id, replica): (HostId, GroupId, ReplicaId),
        groups: &GroupsView,
    ) {
        let clients = self.clients.get_or_insert_with(id, || ReplicaClients {
            term: leading_term(id, groups),
            ..ReplicaClients::default()
        });
        clients.replica = replica;
        grow_map(&mut clients.hosts, from).insert(from, groups.now());
    }

    /// Drops the calls of the host `from` to a leader that must not serve yet. When it may, `make_clients_retry` makes that host send them again.
    /// Returns false if the replica does not lead, so that `serve` has to refuse the calls.
    pub(crate) fn delay(
        &mut self,
        (from, id, replica): (HostId, GroupId, ReplicaId),
        reconciler: &Reconciler,
        groups: &GroupsView,
    ) -> bool {
        let is_own = reconciler
            .metadata_of(id)
            .is_some_and(|it| it.replica == replica);
        let leads = is_own && leading_term(id, groups).is_some();
        if leads {
            self.note_client((from, id, replica), groups);
        }
        leads
    }

    /// Serves [`Relay::Calls`] of the host `from` for a replica of a group. Returns the requests of transactions, if it leads.
    /// A message without calls only asks for the leader. A replica that does not lead answers any other message with `Dropped`. The
    /// leader proposes the commands, and starts one linearizable read for the questions, which `answer` continues.
    pub(crate) fn serve(
        &mut self,
        (from, id, replica): (HostId, GroupId, ReplicaId),
        (mut commands, mut questions): (Vec<Bytes>, Vec<(RpcId, ReadRequest)>),
        reconciler: &Reconciler,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) -> Option<Vec<Bytes>> {
        let metadata = reconciler
            .metadata_of(id)
            .filter(|it| it.replica == replica);
        let term = metadata.and_then(|_| leading_term(id, groups));
        if metadata.is_some() {
            self.note_client((from, id, replica), groups);
        }
        if commands.is_empty() && questions.is_empty() {
            outbox.extend(term.map(|_| (from, id, Relay::Leads(replica))));
            return None;
        }
        if term.is_none() {
            // The group may still wait to be woken for its first election. A caller makes that more urgent.
            groups.prioritize_wake(id);
            outbox.push_back((from, id, Relay::Dropped(replica)));
            return None;
        }
        let (clients, now) = (self.clients.get_mut(&id)?, groups.now());
        let mut held = |rpc_id| outbox.push_back((from, id, Relay::LongPolling(replica, rpc_id)));
        // A watch that is already held is only renewed, and confirmed again.
        if let Some(watches) = &mut clients.watches {
            let mut renew = |rpc_id| watches.renew((from, rpc_id), now).then(|| held(rpc_id));
            questions.retain(|it| renew(it.0).is_none());
        }
        (commands.len() + questions.len() > 0).then_some(())?;
        // This schedules the group, so that the engine collects its output. A sleeping group is queued for waking.
        let group = groups.touch_target(Some(groups.get(id)?.key()))?;
        for (rpc_id, _) in questions
            .iter()
            .filter(|it| matches!(it.1, ReadRequest::Verify))
        {
            self.verifications.begin((from, *rpc_id), group);
            held(*rpc_id);
        }
        questions.retain(|it| !matches!(it.1, ReadRequest::Verify));
        let requests = take_transactions(&mut commands);
        if !commands.is_empty() {
            group.forward(commands);
        }
        if !questions.is_empty() {
            let ((reader, read), kind) = (oneshot::channel(), reconciler.kind_of(metadata?)?);
            let needs_majority = questions.iter().any(|it| it.1.needs_majority());
            // The engine needs granted reads at once, so the group must not deliver them through another thread.
            group.serves_remote_reads = true;
            group.read(needs_majority, reader);
            clients.waiting.push(WaitingQueries {
                read,
                from,
                questions,
                kind,
            });
        }
        requests
    }

    /// Drops the held questions whose callers have given up.
    pub(crate) fn cancel(&mut self, (from, id): (HostId, GroupId), rpc_ids: &[RpcId]) {
        let mut watches = self.clients.get_mut(&id).and_then(|it| it.watches.as_mut());
        for &rpc_id in rpc_ids {
            watches.iter_mut().for_each(|it| it.release((from, rpc_id)));
            self.verifications.release(id, (from, rpc_id));
        }
    }

    /// Starts to check the held watches of a group, because it has applied commands that may change their answers.
    pub(crate) fn applied(&mut self, id: GroupId, reconciler: &Reconciler, groups: &mut Groups) {
        if let Some(watches) = self.watches(id) {
            watches.note_change();
            self.review(id, reconciler, groups);
        }
    }

    fn watches(&mut self, id: GroupId) -> Option<&mut Watches> {
        self.clients.get_mut(&id)?.watches.as_deref_mut()
    }

    /// Lets a job look for the watches whose answers have changed, if that is due.
    /// It is due if the state has changed and no such job is running. The result only shows whether a job was started.
    fn review(&mut self, id: GroupId, reconciler: &Reconciler, groups: &mut Groups) -> Option<()> {
        let (kind, group) = (
            reconciler.kind_of(reconciler.metadata_of(id)?)?,
            groups.get_mut(id)?,
        );
        let watches = self.watches(id)?.begin_review()?;
        let replica = Arc::clone(&group.applier.replica);
        group.queries += 1;
        self.jobs
            .push(TypedJob::new(Queue::Apply(id.0), move |worker| {
                let changes = watches::review(watches, &kind, &*replica);
                (worker.report)(Answered(id, ServerJobResult::Reviewed(changes), true));
            }));
        Some(())
    }

    /// Processes the result of a job. These results and those of the commands arrive in the order in which they have seen the state.
    /// It sends an answer, holds a watch whose answer is unchanged, or answers the watches that have changed and starts the next check.
    pub(crate) fn done(
        &mut self,
        Answered(id, finding, is_last): Answered,
        reconciler: &Reconciler,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) -> Option<()> {
        if let Some(group) = is_last.then(|| groups.get_mut(id)).flatten() {
            // This decrements `queries`, and counts as progress of the state machine.
            group.note_query_job_ended();
        }
        match finding {
            ServerJobResult::Reply(to, relay) => outbox.push_back((to, id, relay)),
            ServerJobResult::Unchanged((replica, term), asked, watched) => {
                let clients = self.clients.get_mut(&id);
                // If the replica or its term has changed since the job began, `make_clients_retry` has already made the host retry.
                let clients =
                    clients.filter(|it| (it.replica, it.term) == (replica, Some(term)))?;
                let watches = clients.watches.get_or_insert_default();
                watches.begin_long_poll(asked, watched, groups.now());
                outbox.push_back((asked.0, id, Relay::LongPolling(replica, asked.1)));
            }
            ServerJobResult::Reviewed(changes) => {
                self.watches(id)?.end_review(&changes);
                let own = self.clients.get(&id)?.replica;
                for ((to, rpc_id), answer) in changes {
                    outbox.push_back((to, id, reply_of(own, rpc_id, answer)));
                }
                self.review(id, reconciler, groups);
            }
        }
        Some(())
    }

    /// Runs after a group has produced output. If its leadership has changed, the calling hosts have to retry. Otherwise, if reads were
    /// granted (`has_reads`), their requests are answered.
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

    /// Makes the calling hosts send their calls again, because the leader or a split has changed, or the replica has ended.
    /// Drops their waiting reads, watches and verifications. A replica that leads announces this, and keeps the copies for backups.
    pub(crate) fn make_clients_retry(
        &mut self,
        id: GroupId,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        if let Some(clients) = self.clients.get_mut(&id) {
            clients.term = leading_term(id, groups);
            clients.waiting.clear();
            clients.watches.iter_mut().for_each(|it| it.release_all());
            self.verifications.release_all(id);
            clients.copies.retain(|_, _| clients.term.is_some());
            for &host in clients.hosts.keys() {
                outbox.push_back((host, id, Relay::Dropped(clients.replica)));
                let leads = (host, id, Relay::Leads(clients.replica));
                outbox.extend(clients.term.map(|_| leads));
            }
        }
    }

    /// Starts a job that answers the questions of each granted read. Drops the questions of a failed read, which their host then retries.
    fn answer(&mut self, id: GroupId, groups: &mut Groups) {
        let Some((group, clients)) = groups.get(id).zip(self.clients.get_mut(&id)) else {
            return;
        };
        // The new group of an unfinished split answers nothing.
        // Its parent may still abort the split, and its state would then be outdated.
        let is_unborn = group.is_tentative_child();
        let mut queries = 0;
        for mut waiting in mem::take(&mut clients.waiting) {
            match waiting.read.try_recv() {
                Err(TryRecvError::Empty) => clients.waiting.push(waiting),
                Ok(Ok(_)) if !is_unborn => {
                    queries += u32::from(waiting.has_only_queries());
                    self.jobs.push(clients.answer_job(waiting, group, groups))
                }
                Ok(_) | Err(TryRecvError::Closed) => {}
            }
        }
        if let Some(group) = groups.get_mut(id) {
            group.queries += queries;
        }
    }

    /// Sends the results of verifications, and forgets the watches, calling hosts and backup copies that were not used for some time.
    pub(crate) fn tick(&mut self, groups: &GroupsView, outbox: &mut RelayOutbox) {
        // This frees the memory of a burst. It keeps room for one message from each of the groups that can wake at once (`turns`).
        outbox.shrink_to(groups.settings.limits.turns);
        self.verifications.tick(groups, outbox);
        let (now, limits) = (groups.now(), &groups.settings.limits);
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
                    .retain(|_, (_, used)| now - *used < CLIENT_IDLE_TICKS);
                !clients.hosts.is_empty()
            });
        }
    }
}

impl ReplicaClients {
    /// Returns the job that answers these requests on the apply thread of the group, after their read was granted. A watch whose answer
    /// is unchanged is reported as such, so that the server holds it.
    fn answer_job(
        &mut self,
        waiting: WaitingQueries,
        group: &RunningGroup,
        groups: &GroupsView,
    ) -> TypedJob<Answered> {
        // Each requested backup copy gets a slot before the job begins, and its expiry is postponed.
        for (_, question) in &waiting.questions {
            if let ReadRequest::Chunk(copy, _) = question {
                self.copies.entry(CopyId(*copy)).or_default().1 = groups.now();
            }
        }
        let (id, replica) = (group.id(), Arc::clone(&group.applier.replica));
        let (copies, own) = (self.copies.clone(), self.replica);
        let (size, term) = (groups.settings.max_message_bytes(), group.term());
        // The state machine is dropped in the same queue, and so only afterwards.
        TypedJob::new(Queue::Apply(id.0), move |worker| {
            // Only a job that was counted in `group.queries` flags its last result, which ends the count.
            let last = waiting
                .has_only_queries()
                .then_some(waiting.questions.len());
            for (number, (rpc_id, question)) in (1..).zip(waiting.questions) {
                let answer = match &question {
                    ReadRequest::Query(it)
                    | ReadRequest::Confirmed(it)
                    | ReadRequest::Watch(it, _) => waiting.kind.answer(&*replica, it),
                    &ReadRequest::Chunk(copy, number) => {
                        let chunk =
                            copies[&CopyId(copy)]
                                .0
                                .lock()
                                .chunk(|| replica.backup(), number, size);
                        Some(chunk.map_err(|it| it.to_string()))
                    }
                    &ReadRequest::KeySpan(limits) => {
                        let span = waiting.kind.key_span(&*replica, limits);
                        span.map(|it| Ok(Bytes::copy_from_slice(&it.to_le_bytes())))
                    }
                    ReadRequest::Ready | ReadRequest::Verify => Some(Ok(Bytes::new())),
                };
                let finding = match question {
                    ReadRequest::Watch(it, Some(seen)) if watches::is_unchanged(&answer, seen) => {
                        ServerJobResult::Unchanged(
                            (own, term),
                            (waiting.from, rpc_id),
                            WatchedQuery {
                                question: it,
                                digest: seen,
                            },
                        )
                    }
                    ReadRequest::Query(_)
                    | ReadRequest::Chunk(..)
                    | ReadRequest::Confirmed(_)
                    | ReadRequest::Watch(..)
                    | ReadRequest::Ready
                    | ReadRequest::KeySpan(_)
                    | ReadRequest::Verify => {
                        ServerJobResult::Reply(waiting.from, reply_of(own, rpc_id, answer))
                    }
                };
                (worker.report)(Answered(id, finding, Some(number) == last));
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
