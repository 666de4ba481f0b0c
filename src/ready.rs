//! The work that a node returns: messages to send, state to persist, entries to apply.
//!
//! Owns [`Ready`] and the meaning of its parts. `raft/output.rs` creates it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::buffer::{KEPT, empty};
use crate::entry::{Entries, Snapshot};
use crate::error::{ReadDropped, TransferOutcome};
use crate::message::{Body, Heartbeat, HeartbeatResponse, Message, Token};
use crate::types::{HardState, LogIndex};

/// One batch of work. [`parts`](Self::parts) lets the compiler check that you handle every part.
///
/// A program that waits for each write need not process a `Ready` itself. It can call
/// [`RawNode::drive`](crate::RawNode::drive), which does all of this work in the right order.
///
/// # The write
///
/// Persist [`snapshot`](Self::snapshot), [`entries`](Self::entries) and
/// [`hard_state`](Self::hard_state) as one atomic write. After a crash, the disk must contain all
/// of the write or nothing. If [`must_sync`](Self::must_sync) is set, end the write with an fsync.
///
/// Each `Ready` has a higher [`number`](Self::number) than the previous one. The data of all
/// `Ready`s must reach the disk in the order of these numbers. Otherwise, a crash could lose an
/// earlier write, but keep a later one.
///
/// # Work that must wait for the write
///
/// This work waits until all writes with `must_sync` are durable, of this `Ready` and of all
/// earlier ones. So it can have to wait even if this `Ready` contains no write.
///
/// | work | reason |
/// |---|---|
/// | Send [`messages_after_persist`](Self::messages_after_persist). | They promise a vote or entries, which a crash must not undo. |
/// | Call [`persisted`](crate::RawNode::persisted) or [`advance`](crate::RawNode::advance). | The node then counts its own vote and its own copy of the entries. It also expects to find the entries in the [`Storage`](crate::Storage). |
/// | Restore the state machine from `snapshot`. | The log must already contain it durably. Otherwise a crash can leave a state machine that is ahead of its log, and the node does not start. |
///
/// # Work that need not wait
///
/// This work waits for no write, neither of this `Ready` nor of an earlier one. It is safe to do it
/// later. But with background writes, waiting adds the time of an fsync or more to each request.
///
/// | work | reason |
/// |---|---|
/// | Send [`messages`](Self::messages). | They promise nothing that is not durable. A leader can send entries while it writes them, because it counts its own copy only afterwards. |
/// | Apply [`committed_entries`](Self::committed_entries), answer their clients, and call [`applied`](crate::RawNode::applied). | They are durable on a quorum. The node withholds each entry until its own disk has what a restart needs: see below. |
/// | Pass the membership changes among them to [`apply_conf_change`](crate::RawNode::apply_conf_change). | The node withholds a change until a commit index that covers it is durable. |
/// | Answer [`read_states`](Self::read_states). | The node withholds each read until you have reported its index as applied. |
/// | Process [`transfer_outcomes`](Self::transfer_outcomes). | They only report a result. |
/// | Create the snapshot for [`snapshot_wanted`](Self::snapshot_wanted). | It contains only applied entries. This does not allow you to compact the log: see below. |
///
/// The state machine still works in the order of the `Ready`s. Restore a snapshot only after the
/// entries of earlier `Ready`s, and report it with `applied` only after `persisted`. The node
/// returns no further entries to apply until you have reported the snapshot.
///
/// # Restarts
///
/// The state machine can become durable before the write of the same `Ready`. A crash then leaves
/// it ahead of the stored commit index. This is safe: the node has withheld each entry until the
/// entry and the term of its commit were durable. At the next start, the node takes the commit
/// index from [`Config::applied`](crate::Config::applied).
///
/// With [`Config::max_apply_unpersisted_entries`](crate::Config::max_apply_unpersisted_entries),
/// the node also returns entries that are not durable on this node, but never such a membership
/// change. The rules above stay the same. But a crash can leave the state machine ahead of the log,
/// and the node then starts only if the setting is still above 0.
///
/// A node does not start from a log that begins after the stored commit index. So an applied entry
/// is not always ready for compaction: see [`needed_log_start`](crate::RawNode::needed_log_start).
///
/// A crash between the write of a snapshot and its restore leaves the state machine behind the
/// start of the log. Restore that snapshot before you start the node, or `ready` stops it.
///
/// # Run loops
///
/// A loop that waits for each write does all work of one `Ready`, and then returns it with
/// `advance`. If it drops a `Ready` with a write or with entries, for example through `?`, the next
/// `advance` stops the node.
///
/// A loop that writes in the background passes each `Ready` to
/// [`take_write`](crate::RawNode::take_write), which removes all that has to wait:
///
/// ```
/// # use almadia::{Applied, MemStorage, Message, Payload, PendingWrite, RawNode, Ready, Snapshot};
/// # use almadia::Ticket;
/// # fn send(_: &mut Vec<Message>) {}
/// # fn begin_write(_: PendingWrite) {}
/// # fn restore(_: &Snapshot) {}
/// # fn apply(_: &almadia::Entry, _: &Applied) {}
/// # fn process_results(_: &mut Ready) {}
/// /// Call this after inputs, and after each fsync with the tickets of its writes.
/// fn work(
///     node: &mut RawNode<MemStorage>,
///     applied: &mut Applied,
///     durable: Vec<Ticket>,
/// ) -> Result<(), Box<dyn std::error::Error>> {
///     for ticket in durable {
///         let mut messages = Vec::new();
///         if let Some(snapshot) = node.written(ticket, &mut messages)? {
///             restore(&snapshot);
///             *applied = snapshot.applied();
///             node.applied(applied.index())?;
///         }
///         send(&mut messages);
///     }
///     while let Some(mut ready) = node.ready()? {
///         node.take_write(&mut ready)?.map(begin_write);
///         send(&mut ready.messages);
///         for entry in ready.committed_entries.iter().flatten() {
///             applied.advance(entry)?;
///             if let Payload::Change(change) = &entry.payload {
///                 match node.apply_conf_change(change) {
///                     // All nodes refuse an impossible change, so its entry has no effect.
///                     Ok(_) | Err(almadia::ChangeError::Membership(_)) => {}
///                     Err(error) => return Err(error.into()),
///                 }
///             }
///             apply(entry, applied); // Stores `applied` together with the state.
///             node.applied(entry.index())?;
///         }
///         process_results(&mut ready); // `read_states`, `transfer_outcomes`, `snapshot_wanted`
///         node.recycle(ready);
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
#[must_use = "a `Ready` contains work that you must do; if you drop it, the node stops"]
pub struct Ready {
    /// The number of this batch. [`RawNode::persisted`](crate::RawNode::persisted) uses it to
    /// acknowledge this batch and all earlier ones.
    pub number: u64,
    /// Messages to send immediately, in this order.
    pub messages: Vec<Message>,
    /// A snapshot from the leader. Replaces the stored log and the state of the state machine.
    /// Restore that state only when this write is durable.
    pub snapshot: Option<Box<Snapshot>>,
    /// Entries to write to the log, as runs of consecutive entries. They replace the existing
    /// entries from the first new index on.
    pub entries: Vec<Entries>,
    /// The hard state to store, if it has changed. Before a membership change is applied, the node
    /// can also repeat it with [`must_sync`](Self::must_sync).
    pub hard_state: Option<HardState>,
    /// Whether the write needs an fsync.
    ///
    /// If `false`, the write changes at most the commit index. A crash is allowed to undo such a
    /// write, unless a later write is durable.
    ///
    /// Even if no fsync is needed, keep the old hard state on the disk until the new one is
    /// durable. The hard state also contains the vote, which must survive every crash.
    pub must_sync: bool,
    /// Messages to send when the writes of this `Ready` and of all earlier ones are durable.
    ///
    /// Until you first call `persisted`, the node cannot tell a write in progress from a dropped one.
    /// So it returns a message that waits for an earlier write in `messages` of a later `Ready`.
    pub messages_after_persist: Vec<Message>,
    /// Entries to apply in order, as runs of consecutive entries. They need not wait for any write.
    /// Empty if there is a `snapshot`.
    pub committed_entries: Vec<Entries>,
    /// The results of reads that were requested by
    /// [`RawNode::read_index`](crate::RawNode::read_index) or
    /// [`RawNode::lease_read`](crate::RawNode::lease_read), in the order in which they became
    /// available. You can answer them at once.
    pub read_states: Vec<ReadState>,
    /// The results of transfers that were requested by
    /// [`RawNode::transfer_leader`](crate::RawNode::transfer_leader).
    pub transfer_outcomes: Vec<TransferOutcome>,
    /// A peer needs a snapshot that contains at least the entry at this index, and
    /// [`Storage::snapshot`](crate::Storage::snapshot) has none.
    ///
    /// Create it with [`Applied::snapshot`](crate::Applied::snapshot), and make it available through
    /// that method. The node
    /// asks the storage again when the peer answers a heartbeat. So you can ignore the request
    /// while the stored log lacks the last applied entry, or while you write a received snapshot.
    pub snapshot_wanted: Option<LogIndex>,
    /// The index that the state machine reaches when `committed_entries` are applied or `snapshot`
    /// is restored. `None` if this batch contains neither.
    pub(crate) applies_to: Option<LogIndex>,
    /// Whether the embedder had unfinished work from earlier batches when this batch was created.
    pub(crate) is_ahead: bool,
    /// With `is_ahead`, the last entry to apply in the earlier batches.
    pub(crate) applies_after: LogIndex,
    /// The node that created this batch.
    pub(crate) origin: Origin,
}

/// A value that identifies the node that created a `Ready`. Clones of a node have the same value.
///
/// The node id is not sufficient: on a host with many groups, the nodes of all groups may have the
/// same id.
///
/// The value does not affect the behavior of a node. So comparisons of nodes must ignore it, and
/// `==` returns `true` for any two values. To check whether two values belong to the same node, use
/// [`is_same`](Self::is_same).
#[derive(Clone, Copy)]
pub(crate) struct Origin(usize);

impl Origin {
    /// Creates a value that no other running node of this process has.
    pub(crate) fn new() -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns whether both values belong to the same node, or to clones of it.
    pub(crate) const fn is_same(self, other: Self) -> bool {
        self.0 == other.0
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("-")
    }
}

impl PartialEq for Origin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Origin {}

impl Hash for Origin {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The memory of unused [`Ready`]s, which the nodes of one thread can share.
///
/// Each working node otherwise keeps a `Ready` with its buffers. With thousands of nodes, these are
/// rarely in the cache of the processor. See
/// [`RawNode::borrow_buffers`](crate::RawNode::borrow_buffers). Take the parts out of each `Ready`,
/// and [`recycle`](crate::RawNode::recycle) it at once. [`Groups`](crate::multi::Groups) does this.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "the nodes take and return the boxes")]
pub struct ReadyPool(Vec<Box<Ready>>);

/// All parts of a [`Ready`], as [`Ready::parts`] returns them. You can move the parts out, or
/// change them in place.
///
/// This struct has no private fields. If a later release adds a part, a pattern that names every
/// field does not compile any more, so you cannot overlook the new part.
#[derive(Debug)]
#[allow(
    missing_docs,
    reason = "each is documented at the field of `Ready` of the same name"
)]
pub struct ReadyParts<'a> {
    pub number: u64,
    pub messages: &'a mut Vec<Message>,
    pub snapshot: &'a mut Option<Box<Snapshot>>,
    pub entries: &'a mut Vec<Entries>,
    pub hard_state: Option<HardState>,
    pub must_sync: bool,
    pub messages_after_persist: &'a mut Vec<Message>,
    pub committed_entries: &'a mut Vec<Entries>,
    pub read_states: &'a mut Vec<ReadState>,
    pub transfer_outcomes: &'a mut Vec<TransferOutcome>,
    pub snapshot_wanted: Option<LogIndex>,
    /// The index to report when this batch is applied. `None` if there is nothing to apply. See
    /// [`Ready::applies_to`].
    pub applies_to: Option<LogIndex>,
}

/// The result of a read (Thesis 6.4).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadState {
    /// The context that was passed to [`RawNode::read_index`](crate::RawNode::read_index) or
    /// [`RawNode::lease_read`](crate::RawNode::lease_read).
    pub context: Bytes,
    /// The index of the read, which the state machine has applied, or the reason why the read was
    /// dropped.
    pub outcome: Result<LogIndex, ReadDropped>,
}

impl Ready {
    /// Returns the index to report to [`RawNode::applied`](crate::RawNode::applied) when this batch
    /// is applied. `None` if there is nothing to apply.
    #[must_use]
    pub const fn applies_to(&self) -> Option<LogIndex> {
        self.applies_to
    }

    /// Returns all parts. A pattern that names every part lets the compiler check that you handle
    /// all of them:
    ///
    /// ```
    /// # use almadia::{Config, MemStorage, NodeId, RawNode, ReadyParts};
    /// # let id = NodeId::new(1).unwrap();
    /// # let mut node = RawNode::new(Config::new(id), MemStorage::with_voters([id])).unwrap();
    /// # node.campaign().unwrap();
    /// let mut ready = node.ready()?.expect("a vote to persist");
    /// let ReadyParts {
    ///     number,
    ///     messages,
    ///     snapshot,
    ///     entries,
    ///     hard_state,
    ///     must_sync,
    ///     messages_after_persist,
    ///     committed_entries,
    ///     read_states,
    ///     transfer_outcomes,
    ///     snapshot_wanted,
    ///     applies_to,
    /// } = ready.parts();
    /// # let _ = (messages, snapshot, entries, must_sync, messages_after_persist, committed_entries);
    /// # let _ = (read_states, transfer_outcomes, snapshot_wanted, applies_to);
    /// # node.storage_mut().set_hard_state(hard_state.unwrap());
    /// // Pass the parts to the threads that do the work. When the write is durable:
    /// node.persisted(number)?;
    /// // Once the parts are taken out, the node can use the memory again.
    /// node.recycle(ready);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub const fn parts(&mut self) -> ReadyParts<'_> {
        ReadyParts {
            number: self.number,
            messages: &mut self.messages,
            snapshot: &mut self.snapshot,
            entries: &mut self.entries,
            hard_state: self.hard_state,
            must_sync: self.must_sync,
            messages_after_persist: &mut self.messages_after_persist,
            committed_entries: &mut self.committed_entries,
            read_states: &mut self.read_states,
            transfer_outcomes: &mut self.transfer_outcomes,
            snapshot_wanted: self.snapshot_wanted,
            applies_to: self.applies_to,
        }
    }

    pub(crate) const fn empty(origin: Origin) -> Self {
        Self {
            number: 0,
            messages: Vec::new(),
            snapshot: None,
            entries: Vec::new(),
            hard_state: None,
            must_sync: false,
            messages_after_persist: Vec::new(),
            committed_entries: Vec::new(),
            read_states: Vec::new(),
            transfer_outcomes: Vec::new(),
            snapshot_wanted: None,
            applies_to: None,
            is_ahead: false,
            applies_after: LogIndex::ZERO,
            origin,
        }
    }

    fn made(origin: Origin) -> Box<Self> {
        Box::new(Self::empty(origin))
    }

    /// Returns whether this `Ready` contains messages, results of reads or transfers, or a request
    /// for a snapshot. The node can add this content before the embedder requests the `Ready`.
    fn holds_anything(&self) -> bool {
        // Usually all of them are empty. Then a single comparison is enough.
        let lengths = self.messages.len()
            | self.messages_after_persist.len()
            | self.read_states.len()
            | self.transfer_outcomes.len()
            | usize::from(self.snapshot_wanted.is_some());
        lengths > 0
    }

    /// Removes the vote requests and pre-vote requests of earlier elections.
    ///
    /// Otherwise, a node that receives many ticks at once would send the requests of every election
    /// that has timed out in the meantime.
    pub(crate) fn withdraw_vote_requests(&mut self) {
        let stays =
            |message: &Message| !matches!(message.body, Body::PreVote(_) | Body::RequestVote(_));
        self.messages.retain(stays);
        self.messages_after_persist.retain(stays);
    }

    /// Returns whether there is nothing to write and nothing to apply.
    pub(crate) const fn is_without_work(&self) -> bool {
        !self.must_sync && self.hard_state.is_none() && self.applies_to.is_none()
    }

    /// Removes all content that the embedder has not taken out, so that the node can use this batch
    /// again.
    #[inline]
    fn clear(&mut self) {
        self.must_sync = false;
        self.hard_state = None;
        self.applies_to = None;
        if self.entries.len() | self.committed_entries.len() > 0 {
            self.entries.clear();
            self.committed_entries.clear();
        }
        // Usually the embedder has already taken these out.
        if self.holds_anything() {
            self.messages.clear();
            self.messages_after_persist.clear();
            self.read_states.clear();
            self.transfer_outcomes.clear();
            self.snapshot_wanted = None;
        }
        // The result is at least as large as the largest capacity. Usually all capacities are
        // small. Then a single comparison is enough.
        let capacities = self.messages.capacity()
            | self.messages_after_persist.capacity()
            | self.entries.capacity()
            | self.committed_entries.capacity()
            | self.read_states.capacity()
            | self.transfer_outcomes.capacity();
        if capacities > KEPT {
            self.give_back();
        }
        self.snapshot = None;
    }

    fn give_back(&mut self) {
        empty(&mut self.messages);
        empty(&mut self.messages_after_persist);
        empty(&mut self.entries);
        empty(&mut self.committed_entries);
        empty(&mut self.read_states);
        empty(&mut self.transfer_outcomes);
    }
}

/// The next `Ready`, to which the node adds content until the embedder requests it. When the
/// embedder returns a `Ready`, the node empties it and uses it again. So a steady load allocates no
/// memory for it.
///
/// Comparisons and the debug output of a node use only the content of the next `Ready`, not its
/// unused memory.
#[derive(Default)]
pub(crate) struct NextReady(Option<Box<Ready>>);

impl NextReady {
    /// Returns whether the next `Ready` has any content.
    pub(crate) fn is_due(&self) -> bool {
        self.0.as_ref().is_some_and(|ready| ready.holds_anything())
    }

    /// Returns whether the next `Ready` has other content than heartbeats and their answers, for
    /// which no read waits.
    pub(crate) fn has_more_than_heartbeats(&self) -> bool {
        let ([early, late], reads, transfers, snapshot_wanted) = self.content();
        let is_mere = |message: &Message| {
            matches!(
                &message.body,
                Body::Heartbeat(Heartbeat {
                    token: Token::None,
                    ..
                }) | Body::HeartbeatResponse(HeartbeatResponse {
                    token: Token::None,
                    ..
                })
            )
        };
        !early.iter().chain(late).all(is_mere)
            || !reads.is_empty()
            || !transfers.is_empty()
            || snapshot_wanted.is_some()
    }

    /// Returns the results of reads that the next `Ready` contains.
    pub(crate) fn read_states(&self) -> &[ReadState] {
        self.0.as_ref().map_or(&[], |ready| &ready.read_states)
    }

    /// Returns the next `Ready` of this node, so that the caller can add content to it.
    #[inline]
    pub(crate) fn open(&mut self, origin: Origin) -> &mut Ready {
        self.0.get_or_insert_with(|| Ready::made(origin))
    }

    #[inline]
    pub(crate) fn take(&mut self, origin: Origin) -> Box<Ready> {
        self.0.take().unwrap_or_else(|| Ready::made(origin))
    }

    /// Reuses the memory of a returned `Ready`.
    #[inline]
    pub(crate) fn recycle(&mut self, mut ready: Box<Ready>) {
        ready.clear();
        if let Some(open) = &mut self.0 {
            // The node has added content in the meantime, and has allocated new memory for it.
            ready.messages.append(&mut open.messages);
            ready
                .messages_after_persist
                .append(&mut open.messages_after_persist);
            ready.read_states.append(&mut open.read_states);
            ready.transfer_outcomes.append(&mut open.transfer_outcomes);
            ready.snapshot_wanted = open.snapshot_wanted;
        }
        self.0 = Some(ready);
    }

    /// Takes the memory for the next `Ready` from the pool, unless this node has some.
    pub(crate) fn borrow_from(&mut self, pool: &mut ReadyPool, origin: Origin) {
        if self.0.is_none() {
            self.0 = pool.0.pop();
            self.0.iter_mut().for_each(|ready| ready.origin = origin);
        }
    }

    /// Moves the memory to the pool if there is no content.
    pub(crate) fn return_to(&mut self, pool: &mut ReadyPool) {
        // A duty that has failed leaves its entries here, and no other group may get them.
        let has_entries = |it: &Ready| it.entries.len() | it.committed_entries.len() > 0;
        let unused = self
            .0
            .take_if(|it| !it.holds_anything() && !has_entries(it));
        pool.0.extend(unused.filter(|_| pool.0.len() < KEPT));
    }

    /// Frees the memory if there is no content.
    pub(crate) fn give_back(&mut self) {
        if !self.is_due() {
            self.0 = None;
        }
    }

    fn content(&self) -> Content<'_> {
        self.0.as_ref().map_or_else(Content::default, |ready| {
            let messages = [&*ready.messages, &*ready.messages_after_persist];
            (
                messages,
                &ready.read_states,
                &ready.transfer_outcomes,
                ready.snapshot_wanted,
            )
        })
    }
}

/// The parts of the next `Ready` that the node can fill before the embedder requests it: messages,
/// results of reads and transfers, and the request for a snapshot.
type Content<'a> = (
    [&'a [Message]; 2],
    &'a [ReadState],
    &'a [TransferOutcome],
    Option<LogIndex>,
);

impl Clone for NextReady {
    fn clone(&self) -> Self {
        let due = self.0.as_ref().filter(|_| self.is_due());
        Self(due.map(|ready| {
            Box::new(Ready {
                messages: ready.messages.clone(),
                messages_after_persist: ready.messages_after_persist.clone(),
                read_states: ready.read_states.clone(),
                transfer_outcomes: ready.transfer_outcomes.clone(),
                snapshot_wanted: ready.snapshot_wanted,
                ..Ready::empty(ready.origin)
            })
        }))
    }
}

impl fmt::Debug for NextReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.content(), f)
    }
}

impl PartialEq for NextReady {
    fn eq(&self, other: &Self) -> bool {
        self.content() == other.content()
    }
}

impl Eq for NextReady {}

impl Hash for NextReady {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.content().hash(state);
    }
}
