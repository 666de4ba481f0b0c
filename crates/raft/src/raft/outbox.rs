//! The messages and the snapshot that the next `Ready` contains.
//!
//! A leader of raft 0.7 creates its messages in each call. The `almadia` node creates them only for
//! a `Ready`, which saves most of them. So the field `msgs` is computed when the application uses
//! it. To read it, this module asks for a preview of the next `Ready`. To change it, it takes the
//! output of the `almadia` node early.

use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use super::Raft;
use crate::basics::{INVALID_ID, StateRole};
use crate::convert;
use crate::disk::Borrowed;
use crate::eraftpb::{Message, Snapshot};
use crate::read_only::ReadState;
use crate::storage::Storage;

/// The field `msgs` of [`Raft`], which is computed when you use it. This takes about as long as
/// [`RawNode::ready`](crate::RawNode::ready), and can read the disk.
///
/// Reading it does not show the probe directly after `become_probe`. `drain` and the next `Ready`
/// return that message.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Outbox {
    /// The messages that the next `Ready` contains. You can add and remove messages. A node that is
    /// not the leader must store that `Ready` before it sends them.
    ///
    /// A message with a snapshot appears only when you change the list, because the storage may
    /// return each snapshot only once.
    pub msgs: Vec<Message>,
    /// A copy of [`Raft::read_states`], only behind a shared reference. `raft.read_states` names
    /// the original.
    pub read_states: Vec<ReadState>,
    /// A copy of [`Raft::pending_request_snapshot`].
    pub pending_request_snapshot: u64,
}

#[derive(Default)]
pub(crate) struct Outgoing {
    /// The output that no longer is in the `almadia` node, or that this crate has created.
    pub(crate) outbox: Outbox,
    /// Whether a message in `outbox` has to wait for the writes of the next `Ready`.
    pub(crate) waits: bool,
    pub(super) view: OnceLock<Box<View>>,
}

/// The values that the application has read since the last call.
#[derive(Default)]
pub(super) struct View {
    outbox: OnceLock<Outbox>,
    snapshot: OnceLock<Snapshot>,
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
        let snapshot = self.raft_log.unstored_snapshot()?;
        let converted = || convert::snapshot(snapshot.clone());
        Some(self.view().snapshot.get_or_init(converted))
    }

    /// Notes that the application has written the last `Ready`. A later snapshot may be held.
    #[inline]
    pub(crate) fn forget_stored_snapshot(&mut self) {
        if self.raft_log.taken_snapshot.is_some() {
            let held = self.held.ready.as_ref();
            self.raft_log.taken_snapshot = held.and_then(|it| it.snapshot.clone());
        }
    }

    fn view(&self) -> &View {
        self.outgoing.view.get_or_init(Box::default)
    }

    fn preview(&self) -> Outbox {
        let (node, mut msgs) = (&self.raft_log.node, self.outgoing.outbox.msgs.clone());
        // If the storage fails, the next `Ready` panics.
        let preview = || node.preview(Borrowed::of(self.store())).ok().flatten();
        let next = node.has_ready().then(preview).flatten();
        for ready in self.held.ready.iter().chain(&next) {
            let messages = ready.messages.iter().chain(&ready.messages_after_persist);
            msgs.extend(messages.cloned().map(convert::message));
        }
        Outbox {
            msgs,
            read_states: self.read_states.clone(),
            pending_request_snapshot: self.pending_request_snapshot,
        }
    }
}

impl<T: Storage> Deref for Raft<T> {
    type Target = Outbox;

    fn deref(&self) -> &Outbox {
        self.view().outbox.get_or_init(|| self.preview())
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
            // A program that takes all messages itself may never ask for a `Ready` without work.
            let is_done = |it: &mut Box<almadia::Ready>| {
                !crate::held::has_writes(it) && it.committed_entries.is_empty()
            };
            self.held.ready.take_if(is_done);
        }
        self.outgoing.outbox.pending_request_snapshot = self.pending_request_snapshot;
        &mut self.outgoing.outbox
    }
}
