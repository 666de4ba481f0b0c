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
//! **Invariant:** between the state that an evaluation has read and its entry, no other transaction
//! with one of its keys is applied. The fence excludes those of other periods. Within a period, a
//! transaction keeps its latches until an entry with its id is applied.
//!
//! An evaluation needs no read index. Its entry is applied only in the same period, which proves
//! that no other leader has written.
//!
//! A period ends with the term of the leader, and with each step of a split. The fence of an entry
//! names its period, and the replicas refuse the entry in any other one.

mod latches;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use almadia::LogIndex;
use bytes::Bytes;

use self::latches::Latches;
use super::reconciler::Reconciler;
use super::relay::RelayOutbox;
use super::server::send_results;
use super::transactional::{Evaluate, Evaluation, Keys};
use crate::error::MAX_WRITE_BYTES;
use crate::group::{Groups, GroupsView, RunningGroup};
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{
    Applied, Applier, Origin, Period, RequestId, TransactionRequest, WRITE_BYTES, applied_result,
    guarded,
};
use crate::transport::report_undecodable;
use crate::tuning::{EVALUATION_TIME, MAX_EVALUATION_TICKS, MAX_EVALUATIONS, MAX_FORWARDED_BYTES};

const UNREGISTERED: &str = "its program must register the kind with `transactional_kind`";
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

struct Transaction {
    request: TransactionRequest,
    /// The evaluation waits for this entry, because the caller may have seen it on another replica.
    after: LogIndex,
    /// `None` until the entry is on its way to the log.
    entry_bytes: Option<usize>,
}

/// The unfinished transactions of a leader in one period.
struct Table {
    period: Period,
    evaluate: Option<Evaluate>,
    open: BTreeMap<RequestId, Transaction>,
    latches: Latches<RequestId>,
    /// No caller waits for the requests with lower numbers.
    oldest: BTreeMap<Origin, u64>,
    job: Option<RunningEvaluation>,
    request_bytes: usize,
    entry_bytes: usize,
}

enum EvaluationOutcome {
    Done(Evaluation),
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
    attempts: Vec<(RequestId, EvaluationOutcome)>,
}

#[derive(Default)]
pub(crate) struct Transactions {
    tables: BTreeMap<GroupId, Table>,
    pub(crate) jobs: Jobs<Evaluated>,
}

/// Returns the term and the last step of a split in which this replica leads, or `None` if it does
/// not lead.
fn leading_period(group: &RunningGroup) -> Option<Period> {
    group
        .is_leader()
        .then(|| Period::new(group.term(), group.split()))
}

impl Transactions {
    /// Returns the open transactions of a group, or `None` if it has none. Drops a table that is
    /// empty, or that is from before a change of the leader or a step of a split. The replicas
    /// refuse the entries of such an outdated table, and the server makes the calling hosts retry.
    fn table(&mut self, id: GroupId, groups: &GroupsView) -> Option<&mut Table> {
        let Entry::Occupied(table) = self.tables.entry(id) else {
            return None;
        };
        if groups.get(id).and_then(leading_period) == Some(table.get().period)
            && !table.get().open.is_empty()
        {
            return Some(table.into_mut());
        }
        table.remove();
        None
    }

    /// Queues requests of transactions for a group that this host leads. Drops them if the disk is
    /// full or the memory limit is reached, and their hosts then retry. Returns `None` if no job
    /// was started, which is not an error.
    pub(crate) fn add(
        &mut self,
        id: GroupId,
        requests: Vec<Bytes>,
        reconciler: &Reconciler,
        groups: &mut Groups,
    ) -> Option<()> {
        // This only drops an outdated table, so that the requests get one of the current period.
        self.table(id, groups);
        let group = groups.get(id).filter(|it| !it.is_disk_full())?;
        let period = leading_period(group)?;
        let kind = reconciler.kind_of(reconciler.metadata_of(id)?)?;
        let table = self.tables.entry(id).or_insert_with(|| Table {
            period,
            evaluate: kind.evaluate,
            open: BTreeMap::new(),
            latches: Latches::new(),
            oldest: BTreeMap::new(),
            job: None,
            request_bytes: 0,
            entry_bytes: 0,
        });
        for request in requests {
            if table.add(request, group.committed()).is_none() {
                report_undecodable("transaction", None);
            }
        }
        self.advance(id, groups)
    }

    /// Ends the transactions whose entries are among the applied `writes`, and releases their
    /// latches. A transaction that this leader has not logged yet stays open. Its evaluation then
    /// finds that it is a duplicate.
    pub(crate) fn applied(&mut self, id: GroupId, writes: &[Applied]) {
        if let Some(table) = self.tables.get_mut(&id) {
            writes.iter().for_each(|it| table.finish(it.id));
        }
    }

    /// Begins the evaluations that are due. Call this after each change of the state or of the role
    /// of a replica. Returns `None` if no job was started.
    pub(crate) fn advance(&mut self, id: GroupId, groups: &mut Groups) -> Option<()> {
        let table = self.table(id, groups)?;
        // The leader must have applied an entry of its term, and no split may be stopping its
        // writes.
        let group = groups
            .get_mut(id)
            .filter(|it| it.is_current() && !it.is_frozen())?;
        let job = table.next_job(group)?;
        group.queries += 1;
        self.jobs.push(job);
        Some(())
    }

    /// Fails the evaluations that take too long, by logging a failure as their result.
    pub(crate) fn tick(&mut self, groups: &mut Groups) {
        for (&id, table) in &mut self.tables {
            let Some(request) = table.expire() else {
                continue;
            };
            if let Some(group) = groups
                .touch(id)
                .filter(|it| leading_period(it) == Some(table.period))
            {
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
        // The group is scheduled, so that the engine collects the new entries.
        groups.touch(done.group)?.note_query_job_ended();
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
                    planted!(RefusalUnlogged => if evaluation.command.is_none() {
                        table.remove(id);
                        let result = Some(applied_result(&evaluation.response));
                        unlogged.push(Applied { id, result });
                        continue;
                    });
                    table.log(id, &evaluation, group);
                    planted!(LatchReleasedEarly => table.latches.release(id));
                }
                EvaluationOutcome::NeedsAllLatches => {
                    // The caller has named other keys than this program finds. So the request waits
                    // again, now for the whole group.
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
    /// Queues a request for its latches. It is evaluated only when the entry `after` is applied.
    /// Drops a duplicate, and any request above the memory limit. Returns `None` if the request is
    /// invalid.
    fn add(&mut self, request: Bytes, after: LogIndex) -> Option<()> {
        let request = TransactionRequest::decode(request)?;
        let keys = Keys::take_from(&mut request.content())?;
        // Each request names the oldest one for which its host still waits. `drop_abandoned` drops
        // those before it.
        let oldest = self.oldest.entry(request.id.origin).or_default();
        *oldest = request.oldest.max(*oldest);
        if self.request_bytes >= MAX_FORWARDED_BYTES {
            return Some(());
        }
        if let Entry::Vacant(new) = self.open.entry(request.id) {
            // `WRITE_BYTES` is a flat charge for each request, which also limits the number of
            // empty ones.
            self.request_bytes += WRITE_BYTES + request.content().len();
            self.latches.request(request.id, keys);
            new.insert(Transaction {
                request,
                after,
                entry_bytes: None,
            });
        }
        Some(())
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
        self.entry_bytes += entry.len();
        group.log_transaction(id, entry);
    }

    /// Counts a tick for the running job, once it has begun to evaluate. At the timeout, returns
    /// the request that it is evaluating. This happens at most once for each job.
    fn expire(&mut self) -> Option<RequestId> {
        let job = self.job.as_mut().filter(|it| it.expired.is_none())?;
        let current = job.begun.load(Relaxed).checked_sub(1)?;
        job.ticks += 1;
        job.expired = (job.ticks >= MAX_EVALUATION_TICKS).then(|| job.requests[current]);
        job.expired
    }

    /// Ends a transaction because an entry with its id was applied, unless this leader has not
    /// logged it yet.
    fn finish(&mut self, id: RequestId) {
        if let Entry::Occupied(open) = self.open.entry(id) {
            if open.get().entry_bytes.is_some() {
                let transaction = open.remove();
                self.release(id, &transaction);
            }
        }
    }

    /// Ends a transaction that has its latches, without logging an entry for it.
    fn remove(&mut self, id: RequestId) {
        let transaction = self.open.remove(&id).expect("it has its latches");
        self.release(id, &transaction);
    }

    /// Frees the memory and the latches of a transaction that has ended.
    fn release(&mut self, id: RequestId, transaction: &Transaction) {
        self.entry_bytes -= transaction.entry_bytes.unwrap_or(0);
        self.request_bytes -= WRITE_BYTES + transaction.request.content().len();
        self.latches.release(id);
    }

    /// Drops the next requests while their callers have given up. Their hosts have admitted others
    /// instead, so a queue for one key could otherwise grow until every call times out.
    fn drop_abandoned(&mut self) {
        while let Some(&id) = self
            .latches
            .granted
            .front()
            .filter(|it| it.number < self.oldest[&it.origin])
        {
            self.latches.granted.pop_front();
            self.remove(id);
        }
    }

    /// Returns a job that evaluates the next requests that have their latches. Returns `None` if
    /// none is due, a job is running, or too many bytes of entries are not applied yet.
    fn next_job(&mut self, group: &RunningGroup) -> Option<TypedJob<Evaluated>> {
        self.drop_abandoned();
        // Commands can be much larger than their requests, by which the callers are admitted.
        if self.job.is_some() || self.entry_bytes >= MAX_WRITE_BYTES {
            return None;
        }
        let granted = self
            .latches
            .granted
            .iter()
            .take(MAX_EVALUATIONS)
            .map(|it| &self.open[it]);
        let due = Vec::from_iter(
            granted
                .take_while(|it| it.after <= group.applied)
                .map(|it| it.request.clone()),
        );
        if due.is_empty() {
            return None;
        }
        self.latches.granted.drain(..due.len());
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
        };
        let group = group.id();
        let period = self.period;
        Some(TypedJob::new(Queue::Apply(group.0), move |worker| {
            let end = (worker.now)() + EVALUATION_TIME;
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
                if bytes >= MAX_WRITE_BYTES || (worker.now)() >= end {
                    break;
                }
            }
            (worker.report)(Evaluated {
                group,
                period,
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
}

impl Evaluator {
    /// Evaluates one request on the state machine. An error or a panic becomes a failure response.
    fn attempt(&self, request: &TransactionRequest) -> EvaluationOutcome {
        if self.applier.replica.has_result(request.id) {
            // The entry of a duplicate only makes the leader send the first result again.
            return EvaluationOutcome::Done(Evaluation::failure("it is a duplicate"));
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
                attempt = match guarded(|| {
                    evaluate(machine, request.content(), self.has_all_latches)
                }) {
                    Ok(evaluation) => evaluation
                        .map_or(EvaluationOutcome::NeedsAllLatches, EvaluationOutcome::Done),
                    Err(error) => EvaluationOutcome::Done(Evaluation::failure(&error.to_string())),
                }
            });
        attempt
    }
}
