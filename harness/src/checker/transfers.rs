//! The check of leadership transfers (Thesis 3.10). The node must report the result of each
//! accepted transfer. It must never report a success that did not happen.
//!
//! Owns the transfers of each node that have no result yet. Must not know how a transfer is carried
//! out.
//!
//! A node carries out only one transfer at a time. If the same transfer is requested again in the
//! same term, both requests share one result. A request for any other transfer ends the current
//! transfer. So results are reported in the order of the requests.

use std::collections::VecDeque;

use almadia::{NodeId, Term, TransferOutcome};

use super::Checked;
use crate::output::Batch;
use crate::violation::ViolationKind;

/// An accepted transfer whose result has not been reported yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Request {
    transferee: NodeId,
    /// The term of the node at the time of the request.
    term: Term,
}

/// The transfers of one node that have no result yet, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfers {
    waiting: VecDeque<Request>,
}

/// The number of transfers on all nodes, by result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TransferCounts {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
}

impl Transfers {
    /// Notes a transfer that the node has accepted in `term`. `untold` is the number of earlier
    /// transfers that have already ended, but whose results were not reported yet. The next `Ready`
    /// will report them.
    pub(super) fn asked(&mut self, transferee: NodeId, term: Term, untold: usize) {
        let request = Request { transferee, term };
        let awaited = self.waiting.iter().skip(untold).next_back();
        if awaited != Some(&request) {
            self.waiting.push_back(request);
        }
    }

    /// Checks the transfer results in a `Ready`. After a successful transfer, the transferee must
    /// have been the leader in a later term than the term of the request. `led_after` returns
    /// whether a node has been the leader in any term after the given term.
    pub(super) fn on_ready(
        &mut self,
        node: NodeId,
        batch: &Batch,
        led_after: impl Fn(NodeId, Term) -> bool,
        counts: &mut TransferCounts,
    ) -> Checked {
        for &TransferOutcome { transferee, result } in &batch.transfer_outcomes {
            let request = self.waiting.pop_front();
            let Some(Request { term, .. }) = request.filter(|it| it.transferee == transferee)
            else {
                let what = format!("a transfer to {transferee}");
                return Err(ViolationKind::EndedTwice { node, what });
            };
            if result.is_err() {
                counts.failed += 1;
                continue;
            }
            counts.succeeded += 1;
            if !led_after(transferee, term) {
                return Err(ViolationKind::TransferUntrue {
                    node,
                    transferee,
                    term,
                });
            }
        }
        Ok(())
    }

    /// Returns a description of the oldest transfer that has no result yet, or `None` if no result
    /// is missing.
    pub(super) fn without_end(&self) -> Option<String> {
        let request = self.waiting.front()?;
        Some(format!("the transfer to {}", request.transferee))
    }
}
