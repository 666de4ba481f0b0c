//! The probe for load balancers. `health/serving.rs` has its rules.
//!
//! In each step, the engine checks this host, and starts test reads on some groups. It remembers
//! the group that has answered, and the next probe tries that one first. A host also needs a
//! current copy of the catalog to route calls.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use super::timeout::{race, within};
use super::{Admin, Host};
use crate::health::HealthRequest;
use crate::health::local::{NotReady, UnreadyGroup};
use crate::health::serving::{ProbeCall, ProbedGroups, unready};
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::tuning::{SAMPLE_TICKS, SERVING_TICKS};

/// The calls of one probe, and their results.
#[derive(Default)]
struct ProbeCalls {
    running: Vec<(GroupId, ProbeCall)>,
    has_catalog: bool,
    responder: Option<GroupId>,
}

impl ProbeCalls {
    /// Polls the running probe calls, and records a success of the catalog, or the first other
    /// group that has answered (`responder`). Is ready whenever a call has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let count = self.running.len();
        self.running.retain_mut(|(id, call)| {
            // `Passed` stands for a recent write. For a routed read, even an error from the leader
            // counts as an answer.
            let is_answered = match call {
                ProbeCall::Passed => Poll::Ready(true),
                ProbeCall::Local(it) => {
                    Pin::new(it).poll(context).map(|it| matches!(it, Ok(Ok(_))))
                }
                ProbeCall::Routed(it) => Pin::new(it)
                    .poll(context)
                    .map(|it| matches!(it, Ok(Some(_)))),
            };
            match is_answered {
                Poll::Ready(true) if *id == CATALOG => self.has_catalog = true,
                Poll::Ready(true) => self.responder = self.responder.or(Some(*id)),
                Poll::Ready(false) | Poll::Pending => {}
            }
            is_answered.is_pending()
        });
        if self.running.len() < count {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

/// Checks that this host can serve: it reports no obstacle, some group answers a call through it,
/// and its catalog is current. Tries further groups every `SAMPLE_TICKS`, and returns the last
/// obstacle after `SERVING_TICKS`.
async fn probe(host: &Host) -> Result<(), UnreadyGroup> {
    let mut calls = ProbeCalls::default();
    let mut sample = ProbedGroups::LastResponder;
    let mut since = None;
    let mut samples = 1;
    loop {
        let ticked = host.published.ticked.notified();
        let state = host.published.first.lock().state.clone();
        if state.has_ended() {
            return Err(unready(FIRST_GROUP, state.to_string()));
        }
        let request = |caller| HealthRequest::ProbeStep(sample, calls.responder, caller);
        let step = host
            .ask(|caller| CallerRequest::HealthCheck(Box::new(request(caller))))
            .await;
        let step = step.map_err(|_| unready(FIRST_GROUP, "this host has stopped"))??;
        let obstacle = match (step.obstacle, calls.responder) {
            (Some(obstacle), _) => obstacle,
            (None, None) => unready(
                FIRST_GROUP,
                "calls through this host reach no working group",
            ),
            (None, Some(_)) if step.has_catalog || calls.has_catalog => return Ok(()),
            (None, Some(_)) => unready(CATALOG, "this host has not caught up with it"),
        };
        let waited = step.now - *since.get_or_insert(step.now);
        if waited >= SERVING_TICKS {
            return Err(obstacle);
        }
        // Between two samples, a step starts no reads.
        sample = match calls.responder {
            _ if waited < samples * SAMPLE_TICKS => ProbedGroups::None,
            Some(_) => ProbedGroups::LastResponder,
            None => ProbedGroups::Next,
        };
        samples += u64::from(sample != ProbedGroups::None);
        calls.running.extend(step.calls);
        race(poll_fn(|it| calls.poll(it)), ticked).await;
    }
}

impl Admin {
    /// Checks that calls through this host succeed. Use it for the probe of a load balancer.
    ///
    /// The call returns within two election timeouts. On a working host, it reads one group. Single
    /// failed groups do not count, and neither does a lost majority of the first group or of the
    /// catalog. [`ready_all`](Self::ready_all) is the stricter check for restarts.
    ///
    /// # Errors
    ///
    /// The error has one of these reasons:
    ///
    /// * This host has not joined its cluster yet, or stops.
    /// * Its cluster is new, and its [restore](Self::restore) is unfinished.
    /// * It is cut off: it hears no majority of the members, and the majorities of fewer than half
    ///   of the placed groups.
    /// * It cannot follow the catalog that another host has.
    /// * It has placed replicas, and none of them is open.
    /// * It reaches no group. The first group counts only beside at most one other. Groups on all
    ///   hosts need the disk of this host.
    #[doc(alias = "readiness")]
    pub async fn can_serve(&self) -> Result<(), NotReady> {
        let late = unready(FIRST_GROUP, "the time limit has passed");
        let verdict = within(self.client.timeout, pin!(probe(&self.client.host)), late).await;
        verdict.map_err(|it| NotReady { groups: vec![it] })
    }
}
