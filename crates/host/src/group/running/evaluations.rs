//! Whether the failed evaluations of transactions are the fault of this replica.
//!
//! An error does not show whether the request or the storage engine has caused it. Only another
//! replica can show that. So a leader whose evaluations all fail becomes *suspect*: it passes the
//! leadership on, and declines it for a time that doubles with each repetition. Meanwhile it
//! watches the log. If the last leader logs the same error, the requests are at fault, and this
//! error does not make the replica suspect again.
//!
//! So a broken engine loses the leadership each time, and a wrong request moves it at most once for
//! each replica. Safety never depends on this.

use almadia::Term;
use bytes::Bytes;

use super::RunningGroup;
use crate::clock::Tick;
use crate::machine::{Applied, RequestId, fenced_output};
use crate::small::SortedMap;
use crate::status::problem::{Operation, Problem};
use crate::tuning::{FAILING_EVALUATIONS, FAILING_TICKS, MAX_SUSPICION_FACTOR};

/// An error or a panic of `evaluate`.
pub(crate) struct FailedEvaluation {
    pub(crate) id: RequestId,
    pub(crate) error: String,
    /// The response for the caller, which the log contains too.
    pub(crate) response: Bytes,
    /// The checksum of the request.
    pub(crate) request: u32,
}

/// The evaluations that have failed since the last success.
struct FailureRun {
    since: Tick,
    count: u32,
    last: FailedEvaluation,
    last_at: Tick,
    has_several_requests: bool,
}

impl FailureRun {
    fn is_long(&self) -> bool {
        self.count >= FAILING_EVALUATIONS && self.last_at - self.since >= FAILING_TICKS
    }
}

/// The last time that this replica has become suspect.
struct Suspicion {
    cause: FailedEvaluation,
    ticks: u64,
    until: Tick,
    /// The term in which it has begun, or a later one of another leader that has logged writes.
    term: Term,
    /// Whether another leader has logged the same error in that term.
    is_shared: bool,
}

#[derive(Default)]
pub(super) struct EvaluationHealth {
    run: Option<FailureRun>,
    suspicion: Option<Suspicion>,
    /// The latest request of each host that has failed here. If the next leader gets such a request
    /// again, its result is still the error of this replica.
    last_failed: SortedMap<u64, RequestId>,
}

impl EvaluationHealth {
    /// Notes a failure in this term. `first_ticks` is the time of a first suspicion.
    fn failed(&mut self, failure: FailedEvaluation, term: Term, first_ticks: u64, now: Tick) {
        let last = (self.last_failed.entry(failure.id.origin.replica)).or_insert(failure.id);
        *last = failure.id.max(*last);
        let max_ticks = MAX_SUSPICION_FACTOR * first_ticks;
        let (since, count, has_several_requests) = self.run.take().map_or((now, 0, false), |it| {
            let is_other = it.last.request != failure.request;
            (it.since, it.count, it.has_several_requests || is_other)
        });
        let run = FailureRun {
            since,
            count: count.saturating_add(1),
            last: failure,
            last_at: now,
            has_several_requests,
        };
        // Engines can break later with the error that requests have once caused.
        self.suspicion
            .take_if(|it| now.saturating_since(it.until) > 2 * max_ticks);
        let is_explained = |it: &Suspicion| {
            now < it.until || it.is_shared && it.cause.response == run.last.response
        };
        if !run.is_long() || self.suspicion.as_ref().is_some_and(is_explained) {
            self.run = Some(run);
            return;
        }
        let doubled = |it: &Suspicion| max_ticks.min(2 * it.ticks);
        let earlier = self.suspicion.as_ref();
        let ticks = earlier.map_or(first_ticks, doubled);
        self.suspicion = Some(Suspicion {
            cause: run.last,
            ticks,
            until: now + ticks,
            term,
            is_shared: false,
        });
    }

    /// Takes the results of writes that another leader has logged in this term.
    fn observe(&mut self, writes: &[Applied], term: Term) {
        // A run that has not led to a suspicion says nothing about the next term of this replica.
        self.run = None;
        let Some(suspicion) = self.suspicion.as_mut().filter(|_| !writes.is_empty()) else {
            return;
        };
        if suspicion.term < term {
            (suspicion.term, suspicion.is_shared) = (term, false);
        }
        let is_new = |it: &&Applied| self.last_failed.get(&it.id.origin.replica) < Some(&it.id);
        let results = writes
            .iter()
            .filter(is_new)
            .filter_map(|it| it.result.clone());
        let mut responses = results.filter_map(fenced_output);
        suspicion.is_shared |= responses.any(|it| it == suspicion.cause.response);
    }

    fn current_suspicion(&self, now: Tick) -> Option<&Suspicion> {
        self.suspicion.as_ref().filter(|it| now < it.until)
    }

    /// Returns the error to report: that of a suspicion which no other leader shares, or that of
    /// various requests which all fail.
    fn error(&self, now: Tick) -> Option<&str> {
        let suspicion = self.current_suspicion(now).filter(|it| !it.is_shared);
        let run = self.run.as_ref().filter(|it| {
            it.is_long()
                && it.has_several_requests
                && now.saturating_since(it.last_at) <= FAILING_TICKS
        });
        let failure = run.map(|it| &it.last).or(suspicion.map(|it| &it.cause))?;
        Some(&failure.error)
    }
}

impl RunningGroup {
    /// Records that `evaluate` has failed on this leader. A first suspicion lasts `first_ticks`.
    pub(crate) fn evaluation_failed(&mut self, failure: FailedEvaluation, first_ticks: u64) {
        let (term, now) = (self.term(), self.raft.current_tick());
        let health = self.evaluations.get_or_insert_default();
        health.failed(failure, term, first_ticks, now);
    }

    /// Records that `evaluate` has worked on this leader, which ends any suspicion.
    pub(crate) fn evaluation_succeeded(&mut self) {
        let now = self.raft.current_tick();
        if let Some(health) = &mut self.evaluations {
            health.run = None;
            if let Some(suspicion) = &mut health.suspicion {
                suspicion.until = suspicion.until.min(now);
            }
        }
    }

    /// Looks for the error of this replica among the results of another leader. Call this before
    /// `applied` includes these writes, so that none of them is from an earlier term.
    pub(crate) fn compare_evaluations(&mut self, writes: &[Applied]) {
        if self.evaluations.is_some() && !self.is_leader() && self.is_current() {
            let term = self.term();
            let health = self.evaluations.as_deref_mut();
            health.into_iter().for_each(|it| it.observe(writes, term));
        }
    }

    /// Returns whether this replica should not lead, because its storage engine may be broken.
    pub(in crate::group) fn is_suspect(&self) -> bool {
        let (health, now) = (self.evaluations.as_deref(), self.raft.current_tick());
        health.is_some_and(|it| it.current_suspicion(now).is_some())
    }

    /// Returns the error that the status reports. Meanwhile the group stays awake, because
    /// only a tick makes it hand over.
    pub(super) fn evaluation_error(&self) -> Option<&str> {
        self.evaluations.as_ref()?.error(self.raft.current_tick())
    }

    pub(super) fn problem_of_evaluations(&self) -> Option<Problem> {
        let error = self.evaluation_error()?;
        Some(Problem::Machine {
            group: self.id().0,
            group_name: None,
            operation: Operation::Evaluate,
            error: error.to_owned(),
        })
    }

    /// Records whether a job evaluates transactions. Transfers that are not urgent wait for it.
    pub(crate) fn set_evaluating(&mut self, is_evaluating: bool) {
        self.raft.set_evaluating(is_evaluating);
    }

    /// Returns whether this leader is passing its leadership on, and so appends nothing.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raft.node().basic_status().transferee.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Origin, applied_result};
    use crate::tuning::FIRST_SUSPICION_TICKS;

    const fn id(number: u64) -> RequestId {
        let origin = Origin {
            replica: 1,
            start: 1,
        };
        RequestId { origin, number }
    }

    /// Lets one request fail at each tick from `start` on. Returns the end of the suspicion.
    fn fail(health: &mut EvaluationHealth, term: u64, start: u64) -> Option<u64> {
        let end = start + FAILING_TICKS;
        for now in (start..=end).map(Tick::after_start) {
            let failure = FailedEvaluation {
                id: id(0),
                error: "damaged".to_owned(),
                response: "damaged".into(),
                request: 7,
            };
            health.failed(failure, Term(term), FIRST_SUSPICION_TICKS, now);
        }
        let suspicion = health.current_suspicion(Tick::after_start(end));
        suspicion.map(|it| it.until.since_start())
    }

    fn observe(health: &mut EvaluationHealth, term: u64, response: &str) {
        let write = Applied {
            id: id(1),
            result: Some(applied_result(response.as_bytes())),
        };
        health.observe(&[write], Term(term));
    }

    #[test]
    fn one_wrong_request_causes_one_suspicion_and_no_lasting_problem() {
        let mut health = EvaluationHealth::default();
        let end = fail(&mut health, 1, 0).unwrap();
        assert!(health.error(Tick::after_start(end - 1)).is_some());
        observe(&mut health, 2, "damaged");
        observe(&mut health, 2, "fine");
        assert_eq!(health.error(Tick::after_start(end - 1)), None);
        assert_eq!(fail(&mut health, 3, end), None);
        assert_eq!(health.error(Tick::after_start(end + FAILING_TICKS)), None);
    }

    #[test]
    fn a_duplicate_of_a_failed_request_excuses_no_replica() {
        let mut health = EvaluationHealth::default();
        let end = fail(&mut health, 1, 0).unwrap();
        let (id, result) = (id(0), Some(applied_result(b"damaged")));
        health.observe(&[Applied { id, result }], Term(2));
        assert!(health.error(Tick::after_start(end - 1)).is_some());
    }

    #[test]
    fn a_second_broken_engine_excuses_no_replica_while_a_third_one_works() {
        let (mut health, mut start) = (EvaluationHealth::default(), 0);
        for (round, factor) in (0..).zip([1, 2, 4, 8, 16, 32, 32]) {
            let end = fail(&mut health, 3 * round, start).unwrap();
            assert_eq!(end - start - FAILING_TICKS, factor * FIRST_SUSPICION_TICKS);
            observe(&mut health, 3 * round + 1, "damaged");
            observe(&mut health, 3 * round + 2, "fine");
            start = end;
        }
    }
}
