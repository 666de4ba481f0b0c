//! The leader's part of transactions.
//!
//! ```text
//! request --> latches --> evaluation, in a job --> entry with fence and response --> applied --> latches released
//! ```
//!
//! A request travels like a write, and has the id of one. So the router retries it, the first entry
//! with its id decides, and the replicas store its result. An evaluation without a command is
//! logged too. Otherwise a duplicate could carry out a refused request.
//!
//! **Invariant:** between the state that an evaluation has read and its entry, no plain write and no
//! other transaction with one of its keys is applied. The fence excludes those of other periods.
//! Within a period, a transaction keeps its latches until an entry with its id is applied, and the
//! [plain writes](plain_writes) share a latch that excludes all transactions.
//!
//! An evaluation needs no read index. Its entry is applied only in the same period, which proves
//! that no other leader has written.
//!
//! A period ends with the term of the leader, and with each step of a split. The fence of an entry
//! names its period, and the replicas refuse the entry in any other one.
//!
//! The leader drops requests while its queue is full. When half of the queue is free again, it asks
//! their hosts to retry.

mod latches;
mod plain_writes;
mod slow_requests;
mod turned_away;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use almadia::LogIndex;
use bytes::Bytes;
use metrics::counter;

use self::latches::Latches;
use self::plain_writes::PlainWrites;
use self::slow_requests::{SlowRequests, SlowVerdict};
use self::turned_away::Gaps;
use super::reconciler::Reconciler;
use super::relay::{Relay, RelayOutbox, RpcId};
use super::server::send_results;
use super::transactional::{Evaluate, Evaluation, Keys, shorten};
use crate::error::MAX_WRITE_BYTES;
use crate::event_log::{HostEventLog, LogLine};
use crate::flow::MachineWork;
use crate::group::{FailedEvaluation, Groups, GroupsView, RunningGroup};
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{
    Applied, Applier, Origin, Period, RequestId, TransactionRequest, WRITE_BYTES, applied_result,
    guarded, is_transaction_request, is_write,
};
use crate::membership::{HostId, Liveness};
use crate::situations::situation;
use crate::transport::report_undecodable;
use crate::tuning::{EVALUATION_TIME, MAX_EVALUATION_TICKS, MAX_EVALUATIONS, RESERVED_QUEUE_PARTS};

const UNREGISTERED: &str = "its program must register the kind with `transactional_kind`";
const LEADER_LOST: &str = "it takes longer than four election timeouts on a former leader, or that leader has failed meanwhile";
const TOO_SLOW: &str = "it takes longer than four election timeouts. Use smaller transactions";

/// A job that has not reported yet.
struct RunningEvaluation {
    requests: Vec<RequestId>,
    /// The number of the evaluations that it has begun.
    begun: Arc<AtomicUsize>,
    /// The ticks since the first one has begun.
    ticks: u64,
    /// The request that has failed because it has taken too long.
    expired: Option<RequestId>,
}

impl RunningEvaluation {
    /// Returns `None` until the job has begun.
    fn current(&self) -> Option<RequestId> {
        Some(self.requests[self.begun.load(Relaxed).checked_sub(1)?])
    }
}

struct Transaction {
    request: TransactionRequest,
    /// The evaluation waits for this entry, because the caller may have seen it on another replica.
    after: LogIndex,
    /// `None` until the entry is on its way to the log.
    entry_bytes: Option<usize>,
    /// The time at which it has got its latches.
    began: Option<Instant>,
}

/// What a leader knows about the router of one host.
#[derive(Default)]
struct RequestSource {
    /// No caller waits for the requests with lower numbers.
    oldest: u64,
    request_bytes: usize,
}

/// The unfinished transactions of a leader in one period.
struct Table {
    period: Period,
    evaluate: Option<Evaluate>,
    open: BTreeMap<RequestId, Transaction>,
    /// The number of these that have no entry yet.
    unlogged: usize,
    latches: Latches<RequestId>,
    plain_writes: PlainWrites,
    sources: BTreeMap<Origin, RequestSource>,
    job: Option<RunningEvaluation>,
    request_bytes: usize,
    entry_bytes: usize,
}

enum EvaluationOutcome {
    Done(Evaluation),
    /// The code of the user has returned an error, or has panicked.
    Failed(FailedEvaluation),
    Duplicate,
    NeedsAllLatches,
    /// The state machine cannot be read before it has applied this entry.
    Unreadable(LogIndex),
    /// The job has used up its time or its memory.
    Skipped,
}

/// The result of a job.
pub(crate) struct Evaluated {
    group: GroupId,
    period: Period,
    began: Instant,
    attempts: Vec<(RequestId, EvaluationOutcome)>,
}

pub(crate) struct Transactions {
    tables: BTreeMap<GroupId, Table>,
    /// These outlast a table, which ends with its last transaction.
    turned_away: BTreeMap<GroupId, Gaps>,
    slow: SlowRequests,
    event_log: HostEventLog,
    pub(crate) jobs: Jobs<Evaluated>,
}

/// Returns the term and the last step of a split in which this replica leads, or `None` if it does
/// not lead.
fn leading_period(group: &RunningGroup) -> Option<Period> {
    group
        .is_leader()
        .then(|| Period::new(group.term(), group.split()))
}

/// Returns the memory that a request counts for. `WRITE_BYTES` also limits the empty ones.
fn charge(request: &TransactionRequest) -> usize {
    WRITE_BYTES + request.content().len()
}

/// Removes the commands that meet a condition, and returns them.
fn take_if(commands: &mut Vec<Bytes>, condition: fn(&[u8]) -> bool) -> Vec<Bytes> {
    let mut taken = Vec::new();
    commands.retain(|it| {
        let is_taken = condition(it);
        taken.extend(is_taken.then(|| it.clone()));
        !is_taken
    });
    taken
}

/// Counts and logs a request that ends with `CallError::Evaluation`.
fn report_failure(id: GroupId, reason: &str, event_log: &HostEventLog) {
    counter!("almadia_failed_evaluations").increment(1);
    let line = LogLine::warn("the evaluation of a transaction has failed").group(id);
    event_log.record_with(line, &reason);
}

impl Transactions {
    pub(crate) fn new(event_log: HostEventLog) -> Self {
        Self {
            tables: BTreeMap::new(),
            turned_away: BTreeMap::new(),
            slow: SlowRequests::default(),
            event_log,
            jobs: Jobs::new(),
        }
    }

    /// Returns the open transactions of a group, or `None` if it has none. Drops a table that is
    /// empty, or that is from before a change of the leader or a step of a split. The replicas
    /// refuse the entries of such an outdated table, and the server makes the calling hosts retry.
    fn table(&mut self, id: GroupId, groups: &GroupsView) -> Option<&mut Table> {
        let Entry::Occupied(table) = self.tables.entry(id) else {
            return None;
        };
        if groups.get(id).and_then(leading_period) == Some(table.get().period)
            && (!table.get().open.is_empty() || table.get().plain_writes.are_waiting())
        {
            return Some(table.into_mut());
        }
        table.remove();
        None
    }

    /// Takes the routed commands for a group that this host leads. Plain writes wait behind its open
    /// transactions.
    pub(crate) fn submit(
        &mut self,
        id: GroupId,
        mut commands: Vec<Bytes>,
        reconciler: &Reconciler,
        groups: &mut Groups,
    ) {
        let requests = take_if(&mut commands, is_transaction_request);
        if let Some(table) = self.table(id, groups) {
            let writes = take_if(&mut commands, is_write);
            writes.into_iter().for_each(|it| table.plain_writes.add(it));
            self.advance(id, groups);
        }
        if !commands.is_empty() {
            if let Some(group) = groups.get_mut(id) {
                group.forward(commands);
            }
        }
        if !requests.is_empty() {
            self.add(id, requests, reconciler, groups);
        }
    }

    /// Queues requests of transactions for a group that this host leads. Drops them if the queue is
    /// full, and `tick` asks for them when there is room. Returns `None` if no job was started,
    /// which is not an error.
    fn add(
        &mut self,
        id: GroupId,
        requests: Vec<Bytes>,
        reconciler: &Reconciler,
        groups: &mut Groups,
    ) -> Option<()> {
        // This only drops an outdated table, so that the requests get one of the current period.
        self.table(id, groups);
        let group = groups.get(id)?;
        let period = leading_period(group)?;
        let kind = reconciler.kind_of(reconciler.metadata_of(id)?)?;
        let table = self
            .tables
            .entry(id)
            .or_insert_with(|| Table::new(period, kind.evaluate));
        let limit = groups.settings.limits.request_bytes;
        for request in requests {
            let request = TransactionRequest::decode(request);
            let keys = (request.as_ref()).and_then(|it| Keys::take_from(&mut it.content()));
            let Some((request, keys)) = request.zip(keys) else {
                report_undecodable("transaction", None);
                continue;
            };
            // The queue stays closed until `tick` opens it. Otherwise the hosts that keep sending
            // would take all room from those that wait.
            let gaps = self.turned_away.get_mut(&id);
            let is_closed = gaps.as_ref().is_some_and(|it| it.await_room());
            let is_full = table.request_bytes >= limit || is_closed;
            let share = is_full.then_some(limit / RESERVED_QUEUE_PARTS);
            let request_id = request.id;
            let is_in_order = gaps.is_none_or(|it| it.admit(request_id, request.oldest));
            if !(is_in_order && table.add(request, keys, group.committed(), share)) {
                situation("a full queue drops a transaction", true);
                let gaps = self.turned_away.entry(id).or_default();
                gaps.note_dropped(request_id);
            }
        }
        self.advance(id, groups)
    }

    /// Ends the transactions whose entries are among the applied `writes`, and releases their
    /// latches. A transaction that this leader has not logged yet stays open. Its evaluation then
    /// finds that it is a duplicate.
    pub(crate) fn applied(&mut self, id: GroupId, writes: &[Applied], groups: &mut Groups) {
        let now = groups.instant;
        let mut group = groups.get_mut(id);
        if let Some(group) = &mut group {
            group.compare_evaluations(writes);
        }
        let Some(table) = self.tables.get_mut(&id) else {
            return;
        };
        for write in writes {
            if let Some((began, group)) = table.finish(write.id).zip(group.as_ref()) {
                let source = (write.id.origin.replica, MachineWork::Latch);
                group.applier.times.lock().record_call(source, began..now);
            }
        }
    }

    /// Begins the evaluations that are due. Call this after each change of the state or of the role
    /// of a replica. Returns `None` if no job was started.
    pub(crate) fn advance(&mut self, id: GroupId, groups: &mut Groups) -> Option<()> {
        let now = groups.instant;
        let verdicts = self.slow.verdicts(id, groups.now());
        let table = self.table(id, groups)?;
        table.drop_abandoned();
        if table.plain_writes.are_waiting() && table.unlogged == table.plain_writes.later.len() {
            // The group is scheduled, so that the engine collects the new entries.
            for (request, keys) in table.plain_writes.take_turn(groups.touch(id)?) {
                table.latches.request(request, keys);
            }
        }
        // The leader must have applied an entry of its term, and neither a split nor a transfer may
        // be stopping its writes.
        let group = groups
            .get_mut(id)
            .filter(|it| it.is_current() && !it.is_frozen() && !it.is_handing_over())?;
        let job = table.next_job(group, verdicts, now)?;
        groups.begin_query_job(id)?.set_evaluating(true);
        self.jobs.push(job);
        self.slow.job_begins(id, now);
        Some(())
    }

    /// Returns when [`announce_slow_jobs`](Self::announce_slow_jobs) has work.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.slow.deadline()
    }

    /// Tells the other replicas about the evaluations that have just become slow. Returns whether
    /// any job was due.
    pub(crate) fn announce_slow_jobs(
        &mut self,
        groups: &GroupsView,
        out: &mut RelayOutbox,
    ) -> bool {
        let mut is_due = false;
        while let Some(id) = self.slow.take_due(groups.instant) {
            is_due = true;
            let job = self.tables.get(&id).and_then(|it| it.job.as_ref());
            if let Some(request) = job.and_then(RunningEvaluation::current) {
                self.slow.add_own((id, request), groups, out);
            }
        }
        is_due
    }

    /// Takes a [`Relay::Evaluating`] of another host.
    pub(crate) fn hear(
        &mut self,
        (id, from): (GroupId, HostId),
        request: Option<(u64, RpcId)>,
        groups: &mut Groups,
    ) {
        let request = request.map(|(replica, RpcId { start, number })| RequestId {
            origin: Origin { replica, start },
            number,
        });
        self.slow.hear(id, from, request, groups.now());
        self.advance(id, groups);
    }

    /// Fails the evaluations that take too long, continues after a transfer that has failed, and
    /// asks for the requests that a full queue has dropped.
    pub(crate) fn tick(&mut self, hosts: &Liveness, groups: &mut Groups, outbox: &mut RelayOutbox) {
        self.slow.tick(hosts, groups, outbox);
        self.review_running_jobs(groups, outbox);
        for id in Vec::from_iter(self.tables.keys().copied()) {
            self.advance(id, groups);
        }
        let limit = groups.settings.limits.request_bytes;
        self.turned_away.retain(|&id, gaps| {
            // The server informs the hosts of another leader.
            let Some(group) = groups.get(id).filter(|it| it.is_leader()) else {
                return false;
            };
            let bytes = self.tables.get(&id).map_or(0, |it| it.request_bytes);
            for host in gaps.ask((bytes, limit), groups.now()) {
                outbox.push_back((host, id, Relay::Dropped(group.replica_id())));
                outbox.push_back((host, id, Relay::Leads(group.replica_id())));
            }
            !gaps.is_empty()
        });
    }

    /// Announces the slow evaluations whose jobs have begun late. Logs a failure as the result of
    /// each evaluation that has just reached its time limit.
    fn review_running_jobs(&mut self, groups: &mut Groups, outbox: &mut RelayOutbox) {
        for (&id, table) in &mut self.tables {
            let slow = table.job.as_ref().filter(|it| it.ticks > 0);
            if let Some(request) = slow.and_then(RunningEvaluation::current) {
                self.slow.add_own((id, request), groups, outbox);
            }
            let Some(request) = table.expire() else {
                continue;
            };
            if let Some(group) = groups
                .touch(id)
                .filter(|it| leading_period(it) == Some(table.period))
            {
                report_failure(id, TOO_SLOW, &self.event_log);
                table.log(request, &Evaluation::failure(TOO_SLOW), group);
            }
        }
    }

    /// Takes the results of a job: logs the finished evaluations, queues the others again, and
    /// starts the next job. Returns `None` if no further job was started.
    pub(crate) fn done(
        &mut self,
        done: Evaluated,
        groups: &mut Groups,
        outbox: &mut RelayOutbox,
    ) -> Option<()> {
        self.slow.job_ends(done.group, done.began, outbox);
        // The group is scheduled, so that the engine collects the new entries.
        let group = groups.touch(done.group)?;
        group.note_query_job_ended();
        group.set_evaluating(false);
        let event_log = self.event_log.clone();
        let suspicion_ticks = groups.settings.limits.suspicion_ticks;
        let table = self
            .table(done.group, groups)
            .filter(|it| it.period == done.period)?;
        let expired = table.job.take()?.expired;
        let group = groups.get_mut(done.group)?;
        let mut again = Vec::new();
        // Only the fault `RefusalUnlogged` fills this list, and uses `outbox`.
        let mut unlogged = Vec::new();
        for (id, attempt) in done.attempts {
            // `tick` has already logged a failure for this request.
            if Some(id) == expired {
                continue;
            }
            let transaction = table.open.get_mut(&id).expect("it has no entry yet");
            match attempt {
                EvaluationOutcome::Done(evaluation) => {
                    match evaluation.reason_of_failure() {
                        Some(reason) => report_failure(done.group, reason, &event_log),
                        None => group.evaluation_succeeded(),
                    }
                    planted!(RefusalUnlogged => if evaluation.command.is_none() {
                        table.remove(id);
                        let result = Some(applied_result(&evaluation.response));
                        unlogged.push(Applied { id, result });
                        continue;
                    });
                    table.log(id, &evaluation, group);
                    planted!(LatchReleasedEarly => table.latches.release(id));
                }
                EvaluationOutcome::Failed(failure) => {
                    report_failure(done.group, &failure.error, &event_log);
                    table.log(id, &Evaluation::failure(&failure.error), group);
                    group.evaluation_failed(failure, suspicion_ticks);
                }
                // The entry of a duplicate only makes the leader send the first result again.
                EvaluationOutcome::Duplicate => {
                    table.log(id, &Evaluation::failure("it is a duplicate"), group);
                }
                EvaluationOutcome::NeedsAllLatches => {
                    // The caller has named other keys than this program finds. So the request waits
                    // again, now for the whole group.
                    transaction.began = None;
                    table.latches.release(id);
                    table.latches.request(id, Keys::all());
                }
                EvaluationOutcome::Unreadable(after) => {
                    transaction.after = after;
                    again.push(id);
                }
                EvaluationOutcome::Skipped => again.push(id),
            }
        }
        for id in again.into_iter().rev() {
            table.latches.granted.push_front(id);
        }
        planted!(RefusalUnlogged => send_results(done.group, &unlogged, groups, outbox));
        self.advance(done.group, groups)
    }
}

impl Table {
    fn new(period: Period, evaluate: Option<Evaluate>) -> Self {
        Self {
            period,
            evaluate,
            open: BTreeMap::new(),
            unlogged: 0,
            latches: Latches::new(),
            plain_writes: PlainWrites::new(),
            sources: BTreeMap::new(),
            job: None,
            request_bytes: 0,
            entry_bytes: 0,
        }
    }

    /// Queues a request for its latches. It is evaluated only when the entry `after` is applied.
    /// Drops a duplicate. Returns false if the request is dropped because its host would have more
    /// than `share` bytes in the queue.
    fn add(
        &mut self,
        request: TransactionRequest,
        keys: Keys,
        after: LogIndex,
        share: Option<usize>,
    ) -> bool {
        // Each request names the oldest one for which its host still waits. `drop_abandoned` drops
        // those before it.
        let source = self.sources.entry(request.id.origin).or_default();
        source.oldest = request.oldest.max(source.oldest);
        let Entry::Vacant(new) = self.open.entry(request.id) else {
            return true;
        };
        let bytes = charge(&request);
        if share.is_some_and(|it| source.request_bytes + bytes > it) {
            return false;
        }
        source.request_bytes += bytes;
        self.request_bytes += bytes;
        self.unlogged += 1;
        if self.plain_writes.are_waiting() {
            self.plain_writes.later.push((request.id, keys));
        } else {
            self.latches.request(request.id, keys);
        }
        new.insert(Transaction {
            request,
            after,
            entry_bytes: None,
            began: None,
        });
        true
    }

    /// Proposes the entry with the command and the response of a transaction. It keeps its latches
    /// until the entry is applied.
    fn log(&mut self, id: RequestId, evaluation: &Evaluation, group: &mut RunningGroup) {
        let transaction = self.open.get_mut(&id).expect("it has no entry yet");
        let Evaluation { command, response } = evaluation;
        let entry = transaction
            .request
            .to_entry(self.period, response, command.as_deref());
        transaction.entry_bytes = Some(entry.len());
        self.unlogged -= 1;
        self.entry_bytes += entry.len();
        group.log_transaction(id, entry);
    }

    /// Counts a tick for the running job, once it has begun to evaluate. At the timeout, returns
    /// the request that it is evaluating. This happens at most once for each job.
    fn expire(&mut self) -> Option<RequestId> {
        let job = self.job.as_mut().filter(|it| it.expired.is_none())?;
        let current = job.current()?;
        job.ticks += 1;
        job.expired = (job.ticks >= MAX_EVALUATION_TICKS).then_some(current);
        job.expired
    }

    /// Ends a transaction because an entry with its id was applied, unless this leader has not
    /// logged it yet. Returns the time at which it has got its latches.
    fn finish(&mut self, id: RequestId) -> Option<Instant> {
        self.open.get(&id)?.entry_bytes?;
        let transaction = self.open.remove(&id)?;
        self.release(id, &transaction);
        transaction.began
    }

    /// Ends a transaction that has its latches, without logging an entry for it.
    fn remove(&mut self, id: RequestId) {
        let transaction = self.open.remove(&id).expect("it has its latches");
        self.release(id, &transaction);
    }

    /// Frees the memory and the latches of a transaction that has ended.
    fn release(&mut self, id: RequestId, transaction: &Transaction) {
        self.entry_bytes -= transaction.entry_bytes.unwrap_or(0);
        self.unlogged -= usize::from(transaction.entry_bytes.is_none());
        let bytes = charge(&transaction.request);
        let source = self.sources.get_mut(&id.origin);
        source.expect("`add` has noted it").request_bytes -= bytes;
        self.request_bytes -= bytes;
        self.latches.release(id);
    }

    /// Drops the next requests while their callers have given up. Their hosts have admitted others
    /// instead, so a queue for one key could otherwise grow until every call times out.
    fn drop_abandoned(&mut self) {
        while let Some(&id) = self
            .latches
            .granted
            .front()
            .filter(|it| it.number < self.sources[&it.origin].oldest)
        {
            self.latches.granted.pop_front();
            self.remove(id);
        }
    }

    /// Notes the time for the requests that have just got their latches.
    fn note_grants(&mut self, now: Instant) {
        for id in self.latches.granted.iter().rev() {
            match self.open.get_mut(id) {
                Some(new) if new.began.is_none() => new.began = Some(now),
                Some(_) | None => break,
            }
        }
    }

    /// Removes the requests for the next job from those that have their latches. One that another
    /// host still evaluates keeps its place, and lets the others pass.
    fn take_due(&mut self, applied: LogIndex, verdicts: &[SlowVerdict]) -> Vec<TransactionRequest> {
        let (mut due, mut waiting) = (Vec::new(), Vec::new());
        let granted = &mut self.latches.granted;
        while let Some(next) = granted.front().map(|it| &self.open[it]) {
            if next.after > applied || due.len() == MAX_EVALUATIONS {
                break;
            }
            granted.pop_front();
            if verdicts.contains(&SlowVerdict::Wait(next.request.id)) {
                waiting.push(next.request.id);
            } else {
                due.push(next.request.clone());
            }
        }
        waiting
            .into_iter()
            .rev()
            .for_each(|it| granted.push_front(it));
        due
    }

    /// Returns a job that evaluates the next requests that have their latches. Returns `None` if
    /// none is due, plain writes have their turn, a job is running, or too many bytes of entries are not applied yet.
    fn next_job(
        &mut self,
        group: &RunningGroup,
        verdicts: Vec<SlowVerdict>,
        now: Instant,
    ) -> Option<TypedJob<Evaluated>> {
        if self.plain_writes.have_latch(group) {
            return None;
        }
        self.note_grants(now);
        // Commands can be much larger than their requests, by which the callers are admitted.
        if self.job.is_some() || self.entry_bytes >= MAX_WRITE_BYTES {
            return None;
        }
        let due = self.take_due(group.applied, &verdicts);
        if due.is_empty() {
            return None;
        }
        let begun = Arc::new(AtomicUsize::new(0));
        self.job = Some(RunningEvaluation {
            requests: due.iter().map(|it| it.id).collect(),
            begun: Arc::clone(&begun),
            ticks: 0,
            expired: None,
        });
        let evaluator = Evaluator {
            applier: Arc::clone(&group.applier),
            evaluate: self.evaluate,
            period: self.period,
            applied: group.applied,
            has_all_latches: self.latches.is_exclusive(),
            verdicts,
        };
        let group = group.id();
        let period = self.period;
        Some(TypedJob::new(Queue::Apply(group.0), move |worker| {
            let mut start = (worker.now)();
            let end = start + EVALUATION_TIME;
            let mut bytes = 0;
            // The job stops at its limit of time or bytes. The remaining requests stay `Skipped`,
            // and are queued again.
            let mut attempts =
                Vec::from_iter(due.iter().map(|it| (it.id, EvaluationOutcome::Skipped)));
            for (request, (_, attempt)) in due.iter().zip(&mut attempts) {
                begun.fetch_add(1, Relaxed);
                *attempt = evaluator.attempt(request);
                if let EvaluationOutcome::Done(it) = attempt {
                    bytes += it.response.len() + it.command.as_ref().map_or(0, Bytes::len);
                }
                let period = start..(worker.now)();
                start = period.end;
                let source = (request.id.origin.replica, MachineWork::Evaluation);
                evaluator.applier.times.lock().record_call(source, period);
                if bytes >= MAX_WRITE_BYTES || start >= end {
                    break;
                }
            }
            (worker.report)(Evaluated {
                group,
                period,
                began: now,
                attempts,
            });
        }))
    }
}

/// What a job needs to call the code of the user.
struct Evaluator {
    applier: Arc<Applier>,
    evaluate: Option<Evaluate>,
    period: Period,
    applied: LogIndex,
    has_all_latches: bool,
    verdicts: Vec<SlowVerdict>,
}

impl Evaluator {
    /// Evaluates one request on the state machine.
    fn attempt(&self, request: &TransactionRequest) -> EvaluationOutcome {
        if self.applier.replica.has_result(request.id) {
            return EvaluationOutcome::Duplicate;
        }
        if self.verdicts.contains(&SlowVerdict::Fail(request.id)) {
            return EvaluationOutcome::Done(Evaluation::failure(LEADER_LOST));
        }
        let Some(evaluate) = self.evaluate else {
            return EvaluationOutcome::Done(Evaluation::failure(UNREGISTERED));
        };
        // If the state is unreadable or in another period, the closure is not called, and the
        // request waits for the next entry.
        let mut attempt = EvaluationOutcome::Unreadable(self.applied.next());
        self.applier
            .replica
            .inspect_in(self.period, &mut |machine| {
                attempt =
                    match guarded(|| evaluate(machine, request.content(), self.has_all_latches)) {
                        Ok(evaluation) => evaluation
                            .map_or(EvaluationOutcome::NeedsAllLatches, EvaluationOutcome::Done),
                        Err(error) => {
                            let error = shorten(&error.to_string());
                            EvaluationOutcome::Failed(FailedEvaluation {
                                id: request.id,
                                response: Evaluation::failure(&error).response.into(),
                                request: crc32fast::hash(request.content()),
                                error,
                            })
                        }
                    }
            });
        attempt
    }
}

#[cfg(test)]
#[test]
fn a_full_queue_takes_a_small_share_from_each_host() {
    use crate::machine::{Guard, LogCommand};
    let mut table = Table::new(Period::new(almadia::Term(1), None), None);
    let mut add = |replica, number, share| {
        let origin = Origin { replica, start: 1 };
        let (id, chunk) = (RequestId { origin, number }, &mut bytes::BytesMut::new());
        let command = LogCommand::write_in(Some(&Guard::Latches), chunk, id, 0, &[]);
        let request = TransactionRequest::decode(command).unwrap();
        table.add(request, Keys::all(), LogIndex(0), share)
    };
    let share = Some(2 * WRITE_BYTES);
    assert!((0..10).all(|number| add(1, number, None)));
    assert!(add(1, 3, share), "a duplicate needs no retry");
    assert!(!add(1, 10, share));
    assert_eq!([0, 1, 2].map(|it| add(2, it, share)), [true, true, false]);
}
