//! The messages and the results of reads that the next `Ready` contains, as fields of [`Raft`].
//!
//! A leader of raft 0.7 creates its messages in each call. The `almadia` node creates them only for a `Ready`, which saves most of
//! them. So the fields are computed when the application uses them. To read them, this module asks for a preview of the next
//! `Ready`. To change them, it takes the output of the `almadia` node early.

use std::mem::take;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use super::{INVALID_ID, INVALID_INDEX, Raft, StateRole};
use crate::convert;
use crate::disk::Borrowed;
use crate::eraftpb::{Message, Snapshot};
use crate::read_only::ReadState;
use crate::storage::Storage;

/// The fields of [`Raft`] that are computed when you use them. This takes about as long as [`RawNode::ready`](crate::RawNode::ready).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Outbox {
    /// The messages that the next `Ready` contains. You can add and remove messages. A node that is not the leader must store that
    /// `Ready` before it sends them.
    ///
    /// A message with a snapshot appears only when you change the list, because the storage may return each snapshot only once.
    pub msgs: Vec<Message>,
    /// The results of reads that the next `Ready` contains. You can add and remove results.
    pub read_states: Vec<ReadState>,
    /// The index that the [requested snapshot](Raft::request_snapshot) must contain, or 0 if this node waits for none. A change of
    /// this field has no effect.
    pub pending_request_snapshot: u64,
}

#[derive(Default)]
pub(crate) struct Outgoing {
    /// The output that no longer is in the `almadia` node, or that this crate has created.
    pub(crate) outbox: Outbox,
    /// Whether a message in `outbox` has to wait for the writes of the next `Ready`.
    pub(crate) waits: bool,
    /// The snapshot in the last `Ready`, until the application has stored it.
    pub(crate) snapshot: Option<Box<almadia::Snapshot>>,
    /// All output, and the snapshot that is not stored yet, until the next call.
    pub(super) view: OnceLock<Box<(Outbox, Option<Snapshot>)>>,
}

impl<T: Storage> Raft<T> {
    /// Adds a message to the next `Ready`.
    pub(crate) fn send(&mut self, message: Message) {
        self.outgoing.view.take();
        self.outgoing.outbox.msgs.push(message);
    }

    /// Sends a request to the leader, if this node follows one.
    pub(super) fn send_to_leader(&mut self, mut request: Message) {
        if self.state == StateRole::Follower && self.leader_id != INVALID_ID {
            request.to = self.leader_id;
            self.send(request);
        }
    }

    /// Returns the received snapshot that the application has not stored yet, if there is one.
    #[must_use]
    pub fn snap(&self) -> Option<&Snapshot> {
        self.view().1.as_ref()
    }

    fn requested_snapshot(&self) -> u64 {
        let index = self.raft_log.node.requested_snapshot();
        index.map_or(INVALID_INDEX, |it| it.0)
    }

    fn view(&self) -> &(Outbox, Option<Snapshot>) {
        self.outgoing.view.get_or_init(|| {
            let (node, mut outbox) = (&self.raft_log.node, self.outgoing.outbox.clone());
            outbox.pending_request_snapshot = self.requested_snapshot();
            // If the storage fails, the next `Ready` panics.
            let preview = || node.preview(Borrowed::of(self.store())).ok().flatten();
            let next = node.has_ready().then(preview).flatten();
            let mut snapshot = self.outgoing.snapshot.as_deref();
            for ready in self.held.ready.iter().chain(&next) {
                let messages = ready.messages.iter().chain(&ready.messages_after_persist);
                outbox.msgs.extend(messages.cloned().map(convert::message));
                let reads = ready.read_states.iter();
                outbox
                    .msgs
                    .extend(reads.clone().filter_map(|it| self.answer_to_stranger(it)));
                outbox
                    .read_states
                    .extend(reads.filter_map(|it| self.reads.result(it)));
                snapshot = ready.snapshot.as_deref().or(snapshot);
            }
            Box::new((outbox, snapshot.cloned().map(convert::snapshot)))
        })
    }
}

impl<T: Storage> Deref for Raft<T> {
    type Target = Outbox;

    fn deref(&self) -> &Outbox {
        &self.view().0
    }
}

impl<T: Storage> DerefMut for Raft<T> {
    fn deref_mut(&mut self) -> &mut Outbox {
        self.hold_output();
        if let Some(ready) = &mut self.held.ready {
            let outgoing = &mut self.outgoing;
            outgoing.waits |= !ready.messages_after_persist.is_empty();
            ready.messages.append(&mut ready.messages_after_persist);
            outgoing
                .outbox
                .msgs
                .extend(convert::messages(&mut ready.messages));
            let mut reads = take(&mut ready.read_states);
            // A program that takes all messages itself may never ask for a `Ready` without work.
            let is_done = |it: &mut Box<almadia::Ready>| {
                !crate::output::has_writes(it) && it.committed_entries.is_empty()
            };
            self.held.ready.take_if(is_done);
            self.end_reads(&mut reads);
        }
        self.outgoing.outbox.pending_request_snapshot = self.requested_snapshot();
        &mut self.outgoing.outbox
    }
}
