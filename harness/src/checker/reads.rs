//! The check of linearizable reads (Thesis 6.4): a read must see everything that was committed
//! before the request, and every read must get a result.
//!
//! Owns the reads of each node that have no result yet. Must not know whether a leader answers a
//! read with a round of messages or with its lease, because both must give the same guarantee.
//!
//! Each result contains the context of its request. If several waiting requests have the same
//! context, the checker cannot know to which of them the result belongs. It assigns the result to
//! the latest request for which the index in the result is high enough.
//!
//! For example, request A needs an index of at least 5, and the later request B needs at least 8:
//!
//! * A result with index 6 is enough only for A. So the checker assigns it to A.
//! * A result with index 9 is enough for both. So the checker assigns it to B, although it may be
//!   the result of A. In that case, the real result of B comes later, and the checker assigns it to
//!   A. It is enough for A, because its index is at least 8.
//!
//! This works because an earlier request never needs a higher index than a later one. So the
//! checker never reports a violation by a correct node. If all contexts are different, it also
//! finds every stale result.

use almadia::{Bytes, LogIndex, NodeId, ReadState};

use super::Checked;
use crate::output::Batch;
use crate::violation::ViolationKind;

/// A read that has no result yet.
#[derive(Clone, Debug)]
struct Question {
    context: Bytes,
    /// The last index that any leader had committed when the read was requested. The result must
    /// not be lower.
    committed: LogIndex,
    /// If a lease may answer this read, this is true until the node has returned its next `Ready`.
    /// If that `Ready` contains the result, the read counts as answered by a lease.
    is_fresh_lease_read: bool,
}

/// The reads of one node that have no result yet, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<Question>,
    /// Whether the node may drop a read without a report, or answer it twice. Nodes of raft-rs do
    /// this. In this case, a second request with the same context replaces the first one, and
    /// unexpected results are ignored.
    is_silent: bool,
}

/// The number of reads on all nodes, by result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadCounts {
    pub(super) answered: u64,
    pub(super) dropped: u64,
    /// The number of reads that a lease has answered. A lease read counts if the first `Ready`
    /// after the request contained its result.
    pub(super) by_lease: u64,
}

impl Reads {
    /// Creates an empty list of reads for a node. `is_silent` is true if the node may drop reads
    /// without a report.
    pub(super) const fn new(is_silent: bool) -> Self {
        Self {
            waiting: Vec::new(),
            is_silent,
        }
    }

    /// Notes a read request. `committed` is the last index that any leader has committed.
    pub(super) fn asked(&mut self, context: Bytes, committed: LogIndex, may_use_lease: bool) {
        if self.is_silent {
            self.waiting.retain(|question| question.context != context);
        }
        self.waiting.push(Question {
            context,
            committed,
            is_fresh_lease_read: may_use_lease,
        });
    }

    /// Forgets the last requested read, because the node rejected it.
    pub(super) fn refused(&mut self) {
        self.waiting.pop();
    }

    pub(super) fn on_ready(
        &mut self,
        node: NodeId,
        batch: &Batch,
        counts: &mut ReadCounts,
    ) -> Checked {
        for state in &batch.read_states {
            self.end(node, state, counts)?;
        }
        for question in &mut self.waiting {
            question.is_fresh_lease_read = false;
        }
        Ok(())
    }

    fn end(&mut self, node: NodeId, state: &ReadState, counts: &mut ReadCounts) -> Checked {
        let is_asked = |question: &Question| question.context == state.context;
        let Some(oldest) = self.waiting.iter().find(|question| is_asked(question)) else {
            if self.is_silent {
                return Ok(());
            }
            let what = format!("the read {:?}", state.context);
            return Err(ViolationKind::EndedTwice { node, what });
        };
        let committed = oldest.committed;
        // A dropped read has no index, so the report may belong to any read with this context.
        let reaches = state.outcome.unwrap_or(LogIndex(u64::MAX));
        let position = self
            .waiting
            .iter()
            .rposition(|question| is_asked(question) && question.committed <= reaches);
        match (state.outcome, position) {
            (Ok(read_index), None) => {
                return Err(ViolationKind::StaleRead {
                    node,
                    read_index,
                    committed,
                });
            }
            (Ok(_), Some(position)) => {
                counts.answered += 1;
                let question = self.waiting.remove(position);
                counts.by_lease += u64::from(question.is_fresh_lease_read);
            }
            (Err(_), position) => {
                counts.dropped += 1;
                position.map(|position| self.waiting.remove(position));
            }
        }
        Ok(())
    }

    /// Returns a description of the oldest read that has no result yet, or `None` if no result is
    /// missing.
    pub(super) fn without_end(&self) -> Option<String> {
        let question = self.waiting.first().filter(|_| !self.is_silent)?;
        Some(format!("the read {:?}", question.context))
    }
}
