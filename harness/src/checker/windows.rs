//! The check of a leader's limits: the amount of data in flight to each peer, and the amount of
//! uncommitted data.
//!
//! Owns separate counts of the sent and proposed data. Must not ask the node how much data it has
//! sent or proposed, because the node's own counts may be wrong.

use std::collections::BTreeMap;

use almadia::{Body, LogId, LogIndex, Message, NodeId, ProgressState, Storage, Term, Window};

use crate::recorder::Recorded;
use crate::violation::ViolationKind;

/// An append message that contained entries.
#[derive(Clone, Copy, Debug)]
struct Sent {
    last: LogIndex,
    bytes: u64,
}

/// The unacknowledged appends and the uncommitted proposals of one node, in the term that it leads.
#[derive(Clone, Debug, Default)]
pub(super) struct Windows {
    term: Term,
    /// The appends to each peer that may still be in flight, oldest first.
    sent: BTreeMap<NodeId, Vec<Sent>>,
    /// The accepted proposals and their sizes in bytes, oldest first.
    taken: Vec<(LogId, u64)>,
}

impl Windows {
    /// Checks that an append message does not exceed the window, which is the limit for
    /// unacknowledged appends to one peer. `node` is the leader that sends the message. Must be
    /// called before the state of the leader changes again, because the check reads the progress of
    /// the peer from the leader.
    pub(super) fn on_send<S: Storage>(
        &mut self,
        node: &Recorded<S>,
        message: &Message,
    ) -> Result<(), ViolationKind> {
        let Body::AppendEntries(append) = &message.body else {
            return Ok(());
        };
        let Some(last) = append.entries.last_id() else {
            return Ok(());
        };
        if self.term != message.term {
            self.term = message.term;
            self.sent.clear();
        }
        let progress = node.progress(message.to);
        // A window exists only while the leader sends appends to the peer without waiting for each
        // response.
        let Some(progress) =
            progress.filter(|it| matches!(it.state(), ProgressState::Replicate { .. }))
        else {
            self.sent.remove(&message.to);
            return Ok(());
        };
        let sent = self.sent.entry(message.to).or_default();
        // Before a leader sends entries again, it gives up the earlier append with these entries
        // and all later appends.
        let before = append.prev_log.index;
        sent.retain(|it| it.last > progress.match_index() && it.last <= before);
        let allowed = progress.window(node.config());
        let bytes: u64 = sent.iter().map(|it| it.bytes).sum();
        // A single message is always allowed. The last message may exceed the limit by a part of an
        // entry.
        let is_full = sent.len() >= allowed.messages || bytes >= allowed.bytes;
        if !sent.is_empty() && is_full {
            return Err(exceeded(
                message,
                sent,
                append.entries.size_bytes(),
                allowed,
            ));
        }
        sent.push(Sent {
            last: last.index,
            bytes: append.entries.size_bytes(),
        });
        Ok(())
    }

    /// Checks that a proposal of `bytes` bytes does not exceed the limit for uncommitted entries.
    /// There is one exception: a node without uncommitted entries accepts a proposal of any size.
    /// `committed` is the commit index at the time when the node accepted the proposal.
    pub(super) fn on_proposal<S: Storage>(
        &mut self,
        node: &Recorded<S>,
        id: LogId,
        bytes: u64,
        committed: LogIndex,
    ) -> Result<(), ViolationKind> {
        let is_uncommitted = |it: &LogId| it.term == id.term && it.index > committed;
        self.taken.retain(|(taken, _)| is_uncommitted(taken));
        let is_alone = self.taken.is_empty();
        self.taken.push((id, bytes));
        let sum = self.taken.iter().map(|(_, bytes)| bytes).sum();
        let allowed = node.config().max_uncommitted_bytes();
        if is_alone || sum <= allowed {
            return Ok(());
        }
        Err(ViolationKind::TooManyUncommitted {
            leader: node.id(),
            bytes: sum,
            allowed,
        })
    }
}

fn exceeded(message: &Message, sent: &[Sent], bytes: u64, allowed: Window) -> ViolationKind {
    ViolationKind::WindowExceeded {
        leader: message.from,
        peer: message.to,
        messages: sent.len() + 1,
        bytes: sent.iter().map(|it| it.bytes).sum::<u64>() + bytes,
        allowed,
    }
}
