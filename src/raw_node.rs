//! The public API of a node.
//!
//! Owns the calls and their order: inputs ([`RawNode::tick`], [`RawNode::step`]), commands
//! ([`RawNode::propose`], [`RawNode::read_index`] and others), the output ([`RawNode::ready`]) and
//! its acknowledgement. Also determines whether the node is idle, so that later calls need not
//! search for work. All other decisions are in `raft.rs` and in the folder `raft/`.

mod adapter;
mod leadership;
mod members;
mod peers;
mod queries;
mod tickets;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::mem::forget;

use bytes::Bytes;

pub use self::leadership::ElectionKind;
use crate::config::Config;
use crate::duties::Duties;
use crate::entry::Payload;
use crate::error::{
    AcknowledgeError, DriveError, Halted, ProposeError, ReadError, RequestSnapshotError,
    StartError, StepError,
};
use crate::event::{Observer, ObserverHandle};
use crate::message::Message;
use crate::quiet::Quiet;
use crate::raft::{FastPath, Raft};
use crate::ready::{Ready, ReadyPool};
use crate::storage::{Purpose, Storage};
use crate::types::{LogId, LogIndex};

/// One node of a Raft group. It receives messages and ticks, and returns the work to do.
///
/// A node does no I/O. The same calls on equal nodes have equal results, so you can clone, compare,
/// hash and replay nodes. No argument makes a method panic. A failed assertion is a bug in this
/// crate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RawNode<S> {
    raft: Raft<S>,
    quiet: Quiet,
}

/// Whether a snapshot has arrived at its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SnapshotStatus {
    /// The transport has delivered the snapshot.
    Delivered,
    /// The snapshot was lost or dropped.
    Failed,
}

impl<S: Storage> RawNode<S> {
    /// Starts a node as a follower, from the data in its storage.
    ///
    /// The safety of the group depends on these duties, which no node can check:
    ///
    /// * All first members begin with the same membership, and with an empty log or the same
    ///   snapshot. Any other node begins with the same, or with no membership and no log.
    /// * [`Config::applied`] is the value that was stored in the same write as the state machine.
    /// * An id belongs to one disk. Replace a node that has lost its disk by one with a new id.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage cannot be read, if its data is incomplete or inconsistent,
    /// or if the log has entries and [`Config::applied`] is not set. See [`StartError`] for the remedies.
    pub fn new(config: Config, storage: S) -> Result<Self, StartError> {
        Self::open(config, storage, ObserverHandle::default())
    }

    // The node is large. Without a change after its creation, it is built in its final place.
    #[inline(always)]
    fn open(config: Config, storage: S, observer: ObserverHandle) -> Result<Self, StartError> {
        Ok(Self {
            raft: Raft::open(config, storage, observer)?,
            quiet: Quiet::NONE,
        })
    }

    /// Starts a node like [`new`](Self::new), with an observer that receives its events.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`new`](Self::new).
    pub fn with_observer(
        config: Config,
        storage: S,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, StartError> {
        Self::open(config, storage, ObserverHandle::by(observer))
    }

    /// Starts a node like [`new`](Self::new), with a logger that receives its events. (Feature
    /// `slog`.)
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`new`](Self::new).
    #[cfg(feature = "slog")]
    pub fn with_logger(
        config: Config,
        storage: S,
        logger: &slog::Logger,
    ) -> Result<Self, StartError> {
        let observer = crate::event::SlogObserver::new(logger);
        Self::with_observer(config, storage, Arc::new(observer))
    }

    /// Returns the inner node for a call that can cause work. Also clears `quiet`, which contains
    /// facts about an idle node. After such a call, these facts may no longer be true.
    const fn active(&mut self) -> &mut Raft<S> {
        self.quiet = Quiet::NONE;
        &mut self.raft
    }

    // --- Inputs ---

    /// Advances the clock by one tick. Call this at regular intervals.
    ///
    /// # Errors
    ///
    /// Returns [`Halted`] if the storage fails or has failed before.
    pub fn tick(&mut self) -> Result<(), Halted> {
        let core = &mut self.raft.core;
        if core.election_elapsed < self.quiet.until {
            core.move_clock(1);
            return Ok(());
        }
        self.tick_in_full()
    }

    /// Does the same as `tick`, but without the shortcut for idle nodes. Exists for tests that
    /// compare both methods.
    #[doc(hidden)]
    #[inline(never)]
    pub fn tick_in_full(&mut self) -> Result<(), Halted> {
        let was_quiet = self.quiet.since_last_tick;
        self.active().tick()?;
        self.look_ahead(was_quiet);
        Ok(())
    }

    /// Calculates for how many ticks the node has no work, if it receives no input during this
    /// time.
    ///
    /// Frees the buffers of the node if it had no work for a whole tick. A node that receives a
    /// heartbeat in every tick keeps its buffers, because it needs them again.
    fn look_ahead(&mut self, was_quiet: bool) {
        let ticks = self.raft.ticks_until_action().saturating_sub(1);
        let is_quiet = ticks > 0
            && !self.raft.has_ready()
            && !self.raft.core.is_driving
            && !self.raft.core.unapplied.awaits_snapshot_of_log();
        if is_quiet && was_quiet {
            self.raft.give_back_buffers();
        }
        let counts_alone = was_quiet && self.raft.only_the_clock_counts();
        let until = self.raft.core.election_elapsed.saturating_add(ticks);
        self.quiet = Quiet {
            until: if counts_alone { until } else { 0 },
            peers_served: is_quiet,
            has_no_ready: is_quiet,
            since_last_tick: is_quiet,
        };
    }

    /// Advances the clock by `ticks`. Has the same effect as this number of calls of
    /// [`tick`](Self::tick), but ticks without work cost nothing.
    ///
    /// # Errors
    ///
    /// Returns [`Halted`] if the storage fails or has failed before.
    pub fn tick_many(&mut self, ticks: u32) -> Result<(), Halted> {
        let clock = self.raft.core.election_elapsed;
        if ticks <= self.quiet.until.saturating_sub(clock) {
            self.raft.core.move_clock(ticks);
            return Ok(());
        }
        let was_quiet = self.quiet.since_last_tick;
        self.active().tick_many(ticks)?;
        self.look_ahead(was_quiet);
        Ok(())
    }

    /// Returns the number of ticks until this node next has work. The result is at least 1, or
    /// [`u32::MAX`] if the node needs no ticks.
    ///
    /// A program with many groups can skip the calls of `tick` during this time. Before you call
    /// any other method that changes the node, call [`tick_many`](Self::tick_many) with the number
    /// of skipped ticks. Afterwards ask again, because each message and each call can change the
    /// result.
    ///
    /// A node frees its unused buffers in the second consecutive tick without work. So call `tick`
    /// twice before you skip many ticks of an idle node.
    #[must_use]
    pub fn ticks_until_action(&self) -> u32 {
        self.raft.ticks_until_action().max(1)
    }

    /// Processes a message from a peer.
    ///
    /// Pass only messages that a node of this group has sent. The transport can lose, delay and
    /// duplicate them, but may change them only with [`Message::remove_payloads`].
    ///
    /// # Errors
    ///
    /// Returns [`StepError::Halted`] if the storage fails or has failed before. In this case, stop
    /// the node. After any other error, log it, send the message of
    /// [`StepError::into_reply`] if there is one, and continue.
    pub fn step(&mut self, mut message: Message) -> Result<(), StepError> {
        let before = self.quiet;
        let outcome = self.active().step(&mut message)?;
        if outcome == FastPath::NoNewWork {
            self.quiet = before.interrupted();
        }
        if outcome != FastPath::NotTaken {
            // The message owns no memory now. A normal drop would check this, which takes longer
            // than the rest of this function.
            forget(message);
        }
        Ok(())
    }

    /// Does the same as `step`, but without the fast path. Exists for tests that compare both
    /// methods.
    #[doc(hidden)]
    pub fn step_in_full(&mut self, mut message: Message) -> Result<(), StepError> {
        self.raft.core.check_running()?;
        self.active().step_slow_path(&mut message)
    }

    // --- Commands ---

    /// Appends a command to the log if this node is the leader, and returns its log id.
    ///
    /// When you apply the entry with this index, compare its term with the returned one. If the
    /// terms differ, another leader has replaced this command with another entry.
    ///
    /// The node sends nothing before the next call of [`drive`](Self::drive) or
    /// [`ready`](Self::ready), so proposals between two of these calls are sent together.
    ///
    /// # Errors
    ///
    /// Returns the reason if the proposal was rejected, for example because `data` is empty. A
    /// rejected proposal is not in the log.
    pub fn propose(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Result<LogId, ProposeError> {
        let mut payload = Payload::Data(data.into());
        self.active().propose(&mut payload, &mut context.into())
    }

    /// Requests a linearizable read (Thesis 6.4).
    ///
    /// A follower or learner asks the leader. This works only if
    /// [`Config::incarnation`](crate::Config::incarnation) is set. If the leader changes before the
    /// answer arrives, the node asks the new leader.
    ///
    /// You receive the result in [`Duties::answer_read`] or in [`Ready::read_states`]. A confirmed
    /// read arrives only after the state machine has applied its index, so serve it at once.
    ///
    /// The result also contains the `context`, so that you can recognize the read. Several reads
    /// can have the same context. All reads that you request between two calls of `drive` or
    /// `ready` share one round of messages.
    ///
    /// # Errors
    ///
    /// Returns the reason if the read was rejected.
    pub fn read_index(&mut self, context: impl Into<Bytes>) -> Result<(), ReadError> {
        self.active().read_index(context.into())
    }

    /// Requests the index for a linearizable read, like [`read_index`](Self::read_index), but
    /// without a message to the peers if possible (Thesis 6.4.1).
    ///
    /// No message is necessary if this node is the leader and has a lease, a time in which no other
    /// node can become the leader. Otherwise this method does the same as `read_index`.
    ///
    /// A lease depends on the clocks of all nodes. Enable
    /// [`Config::lease_reads`](crate::Config::lease_reads) on all nodes, and observe the conditions
    /// that its documentation lists. The most important ones are:
    ///
    /// * Before you call this method, report all ticks that have passed, also after a pause of the
    ///   process.
    /// * The clocks of two nodes must not differ in speed by more than
    ///   [`Config::lease_margin_ticks`](crate::Config::lease_margin_ticks) allows.
    ///
    /// # Errors
    ///
    /// Returns the reason if the read was rejected.
    pub fn lease_read(&mut self, context: impl Into<Bytes>) -> Result<(), ReadError> {
        self.active().lease_read(context.into())
    }

    /// Makes a leader send heartbeats to all peers with the next call of [`drive`](Self::drive) or
    /// [`ready`](Self::ready). Does nothing on other nodes.
    pub fn ping(&mut self) {
        self.active().ping();
    }

    /// Discards the state machine of this node, because it is lost or may be damaged, and requests
    /// a snapshot from the leader in its place.
    ///
    /// First, durably replace the state with an empty one and [`Applied::empty`](crate::Applied).
    /// After a crash, the node then begins with the snapshot and the entries of its own log. If the
    /// log is compacted and keeps no snapshot, call this method again directly after the start.
    /// The node then does not know its members, and does not campaign.
    ///
    /// Report the entries and the snapshot that you have already received as applied, also if you
    /// skip them. That snapshot does not count as the replacement. Neither does one that ends with
    /// an entry that you have received but not reported.
    ///
    /// The node sends the request as soon as its log contains an entry from the leader's term. It
    /// repeats the request until it has received a snapshot that covers its whole log. Until then,
    /// its log does not grow.
    ///
    /// Until you report the restore, the node returns no entries and no reads, and neither requests
    /// nor sends a snapshot of its own. It may have the only electable log, so it can still become
    /// the leader. As the leader, it accepts no proposals, and hands over to a voter that has its whole log.
    ///
    /// If no snapshot arrives within several election timeouts, start the node again from the
    /// snapshot of its own log, or with the empty state if the log is complete. Without a state, it
    /// can neither apply a membership change nor help a voter that needs a snapshot. So the group can
    /// remain without a leader that commits. The only voter of a group always needs this restart.
    ///
    /// # Errors
    ///
    /// Returns an error if the node has stopped.
    pub fn request_snapshot(&mut self) -> Result<(), RequestSnapshotError> {
        Ok(self.active().replace_state()?)
    }

    /// Reports that the storage can now return entries that were not available before. Pass the
    /// `purpose` of the request for which the storage has returned
    /// [`TemporarilyUnavailable`](crate::StorageError::TemporarilyUnavailable).
    ///
    /// If you do not call this method, the node asks the storage again later.
    pub fn on_entries_fetched(&mut self, purpose: Purpose) {
        self.active().entries_fetched(purpose);
    }

    /// Changes the priority of this node in elections until the next start: see
    /// [`Config::priority`](crate::Config::priority).
    pub fn set_priority(&mut self, priority: i64) {
        self.active().core.config.priority = priority;
    }

    /// Changes [`Config::skip_commit_broadcast`](crate::Config::skip_commit_broadcast) until the
    /// next start.
    pub fn set_skip_commit_broadcast(&mut self, skip: bool) {
        self.active().core.config.skip_commit_broadcast = skip;
    }

    // --- Output ---

    /// Returns whether [`ready`](Self::ready) would return any work.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        debug_assert!(!self.quiet.has_no_ready || !self.raft.has_ready());
        !self.quiet.has_no_ready && self.raft.has_ready()
    }

    /// Calls the methods of `duties` until no work is left: sends messages, persists and applies
    /// entries, and delivers results.
    ///
    /// Call this method after each input, or once after several inputs, which then share one write.
    ///
    /// This method waits for the disk. Use [`ready`](Self::ready) if you write in the background.
    ///
    /// # Errors
    ///
    /// Returns [`DriveError::Halted`] if a duty or the storage fails or has failed before. In this
    /// case, start the node again from its storage. The other errors mean that an earlier `Ready`
    /// is not finished. They leave the node unchanged.
    pub fn drive(&mut self, duties: &mut (impl Duties<S> + ?Sized)) -> Result<(), DriveError> {
        if self.quiet.has_no_ready && !self.has_ready() {
            return self.raft.check_nothing_outstanding();
        }
        self.active().drive(duties)?;
        self.quiet.peers_served = true;
        self.quiet.has_no_ready = true;
        Ok(())
    }

    /// Returns the work that is due now, or `None` if there is none. Each call returns only new
    /// work.
    ///
    /// # Errors
    ///
    /// Returns [`Halted`] if the storage fails or has failed before. Also returns it if the log
    /// begins after [`Config::applied`], because the state machine would skip entries.
    pub fn ready(&mut self) -> Result<Option<Box<Ready>>, Halted> {
        if self.quiet.has_no_ready && !self.has_ready() {
            return Ok(None);
        }
        let ready = self.active().ready()?;
        self.quiet.peers_served = true;
        // The `Ready` contains all messages for the peers. If it also contains nothing to write or
        // to apply, no work remains.
        self.quiet.has_no_ready = ready.as_ref().is_none_or(|ready| ready.is_without_work());
        Ok(ready)
    }

    /// Reports that all work in this `Ready` is done, and returns its memory to the node. Use this
    /// method instead of [`persisted`](Self::persisted) and [`applied`](Self::applied).
    ///
    /// Return the `Ready`s in their order. If you report entries only with this method, the node
    /// returns further ones only after you have returned the earlier ones. If you report writes only
    /// with this method, a message that waits for an earlier write comes in a later `Ready`.
    ///
    /// # Errors
    ///
    /// Returns an error if the `Ready` was made by another node, or if this node has [`Halted`].
    /// The node stops if the work of an earlier `Ready` was never reported, or if the storage lacks
    /// the write: see [`Storage::acknowledged`].
    pub fn advance(&mut self, ready: Box<Ready>) -> Result<(), AcknowledgeError> {
        let before = self.quiet;
        let is_news = self.active().done(ready)?;
        if !is_news {
            self.quiet.peers_served = before.peers_served;
            self.quiet.has_no_ready = before.has_no_ready;
            return Ok(());
        }
        // This node has stored entries. It may now have to send them to a witness.
        let peers_served = before.peers_served && !self.raft.core.knows_witnesses();
        // Peers need new messages only if the end of the log or the commit index has moved.
        // `has_output` detects both.
        self.quiet.peers_served = peers_served;
        self.quiet.has_no_ready = peers_served && !self.raft.core.has_output();
        Ok(())
    }

    /// Returns the memory of a `Ready` to the node, which uses it for the next `Ready`. Drops
    /// everything that the `Ready` still contains.
    ///
    /// This call does not report any work as done. Use it together with
    /// [`persisted`](Self::persisted) and [`applied`](Self::applied).
    pub fn recycle(&mut self, ready: Box<Ready>) {
        self.raft.core.recycle(ready);
    }

    /// Takes the memory for the next `Ready` from a pool, unless the node has some. Call this
    /// before `step`, `tick` and `ready`, and [`return_buffers`](Self::return_buffers) afterwards.
    /// Neither call changes what the node does.
    pub fn borrow_buffers(&mut self, pool: &mut ReadyPool) {
        let core = &mut self.raft.core;
        core.next_ready.borrow_from(pool, core.origin);
    }

    /// Moves the memory for the next `Ready` to a pool, unless it contains output. The node has
    /// this memory after [`recycle`](Self::recycle) and [`advance`](Self::advance).
    pub fn return_buffers(&mut self, pool: &mut ReadyPool) {
        self.raft.core.next_ready.return_to(pool);
    }

    /// Frees the unused memory of the node. Call this before its group sleeps. A node that gets
    /// ticks does this by itself when it has no work.
    pub fn shrink_to_fit(&mut self) {
        self.raft.give_back_buffers();
    }

    /// Reports that the writes of the `Ready` with this number, and of all earlier ones, are
    /// durable.
    ///
    /// Call this only after the fsync, if the `Ready` needs one. The node counts on these writes in
    /// elections and commits. A `Ready` without a write is no exception: its number also reports
    /// the earlier writes. Pass only numbers of this node and of this start, because the node
    /// cannot recognize others.
    ///
    /// # Errors
    ///
    /// Returns an error if there was no such `Ready`, or if the node has [`Halted`].
    pub fn persisted(&mut self, number: u64) -> Result<(), AcknowledgeError> {
        self.active().persisted(number)
    }

    /// Reports that the state machine has applied all entries up to this index, or was restored
    /// from a snapshot that ends there.
    ///
    /// You can report entries before the write of their `Ready` is durable. A snapshot needs
    /// [`persisted`](Self::persisted) first.
    ///
    /// Report each restored snapshot. Apart from that, you need not report the same index twice. A
    /// snapshot can set the state machine back to an older state, if the state machine was ahead of
    /// the log. Then `ready` returns the entries after the snapshot again. Apply these entries
    /// again, and report them again.
    ///
    /// # Errors
    ///
    /// Returns an error if the node has [`Halted`], or if `ready` has not returned the entry at
    /// this index yet. Also returns an error if the state at this index comes from a snapshot that
    /// is not persisted yet.
    pub fn applied(&mut self, index: LogIndex) -> Result<(), AcknowledgeError> {
        self.active().applied(index)
    }

    /// Allows the node to return further committed entries, although the earlier ones are not
    /// applied yet.
    ///
    /// The earlier entries then no longer count towards
    /// [`Config::max_committed_bytes_per_ready`](crate::Config::max_committed_bytes_per_ready). Use
    /// this if your program limits its unapplied entries itself.
    pub fn allow_more_committed(&mut self) {
        self.active().core.allow_more_committed();
    }

    // --- Storage ---

    /// Returns the storage, so that you can write the data of a [`Ready`] to it and compact it.
    ///
    /// Compact only applied entries that a durable snapshot and the durable commit index cover. The
    /// entries before [`needed_log_start`](Self::needed_log_start) are applied and within this
    /// index.
    pub fn storage_mut(&mut self) -> &mut S {
        self.raft.core.log.storage_mut()
    }

    /// Stops the node, and returns its storage. Data that the node had only in memory is lost.
    #[must_use]
    pub fn into_storage(self) -> S {
        self.raft.core.log.into_storage()
    }
}
