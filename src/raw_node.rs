//! The public API of a node.
//!
//! Owns the calls and their order: inputs ([`RawNode::tick`], [`RawNode::step`]), commands
//! ([`RawNode::propose`], [`RawNode::read_index`] and others), the output ([`RawNode::ready`]) and
//! its acknowledgement. Also determines whether the node is idle, so that later calls need not
//! search for work. All other decisions are in `raft.rs` and in the folder `raft/`.

mod adapter;
mod leadership;
mod peers;
mod queries;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::mem::forget;

use bytes::Bytes;

pub use self::leadership::ElectionKind;
use crate::config::Config;
use crate::duties::Duties;
use crate::entry::Payload;
use crate::error::{
    AcknowledgeError, ChangeError, DriveError, Halted, ProposeError, ReadError,
    RequestSnapshotError, StartError, StepError,
};
use crate::event::{Observer, ObserverHandle};
use crate::membership::{ConfState, MembershipChange};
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
    /// * [`Config::applied`] and [`InitialState::conf_state`](crate::InitialState::conf_state)
    ///   match the state machine. If it begins empty again, the membership is the first one again.
    /// * The state machine has all compacted entries, unless [`drive`](Self::drive) can restore
    ///   them from the snapshot.
    /// * An id belongs to one disk. Replace a node that has lost its disk by one with a new id.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage cannot be read, or if its data is incomplete or
    /// inconsistent. See [`StartError`] for the remedies.
    pub fn new(config: Config, storage: S) -> Result<Self, StartError> {
        Ok(Self {
            raft: Raft::open(config, storage, ObserverHandle::default())?,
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
        Ok(Self {
            raft: Raft::open(config, storage, ObserverHandle::by(observer))?,
            quiet: Quiet::NONE,
        })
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
    /// of skipped ticks.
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
    /// the node. Any other error leaves the node unchanged: log the error, send the message of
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
    /// Do not propose empty data. It cannot be distinguished from the empty entry that each new
    /// leader appends.
    ///
    /// The node sends nothing before the next call of [`drive`](Self::drive) or
    /// [`ready`](Self::ready), so proposals between two of these calls are sent together.
    ///
    /// # Errors
    ///
    /// Returns the reason if the proposal was rejected. A rejected proposal is not in the log.
    pub fn propose(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Result<LogId, ProposeError> {
        let mut payload = Payload::Data(data.into());
        self.active().propose(&mut payload, &mut context.into())
    }

    /// Appends a membership change to the log if this node is the leader, and returns its log id.
    ///
    /// The change takes effect when it is applied: see
    /// [`apply_conf_change`](Self::apply_conf_change).
    ///
    /// # Errors
    ///
    /// Returns the reason if the change was rejected, for example because another change is in
    /// progress.
    pub fn propose_conf_change(
        &mut self,
        context: impl Into<Bytes>,
        change: MembershipChange,
    ) -> Result<LogId, ProposeError> {
        let mut payload = Payload::Change(Arc::new(change));
        self.active().propose(&mut payload, &mut context.into())
    }

    /// Applies a committed membership change, and returns the new membership. Store this membership
    /// together with the applied state.
    ///
    /// [`drive`](Self::drive) does this itself. If you use [`ready`](Self::ready), call this method
    /// for every [`Payload::Change`] among the committed entries, in order.
    ///
    /// Until you call this method, the entry counts as not applied, even if you have reported it as
    /// applied. During this time, the node proposes no further change and does not campaign. If you
    /// restore a later snapshot first, the call has no effect, and you can omit it.
    ///
    /// To reject a change, pass a change that contains only
    /// [`MemberChange::Nothing`](crate::MemberChange::Nothing) in its place. All nodes must reject
    /// the same changes, also when they apply them again after a restart. A rejection does not name
    /// its change. So if you reject changes, make no call for an entry after you have restored a
    /// later snapshot.
    ///
    /// # Errors
    ///
    /// Returns an error if the change cannot be applied to the current membership. In this case,
    /// the membership remains unchanged.
    pub fn apply_conf_change(
        &mut self,
        change: &MembershipChange,
    ) -> Result<ConfState, ChangeError> {
        self.active().apply_change(change)?;
        Ok(self.membership().to_conf_state())
    }

    /// Requests the index that the state machine must have applied before it serves a linearizable
    /// read (Thesis 6.4).
    ///
    /// A follower or learner asks the leader. This works only if
    /// [`Config::incarnation`](crate::Config::incarnation) is set. If the leader changes before the
    /// answer arrives, the node asks the new leader.
    ///
    /// Later, you receive the result of the read, which is the index or the reason why the read was
    /// dropped:
    ///
    /// * [`drive`](Self::drive) passes the result to [`Duties::answer_read`]. If the result is an
    ///   index, `drive` first applies the entry at this index.
    /// * [`ready`](Self::ready) returns the result in [`Ready::read_states`], even if the index is
    ///   not applied yet. Serve the read only after the state machine has applied this index.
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

    /// Requests a snapshot from the leader, because the state machine of this node is lost or may
    /// be damaged.
    ///
    /// First, durably store that the state machine is empty, and pass [`LogId::ZERO`] to
    /// [`Config::applied`](crate::Config::applied) at the next start. Otherwise, if the node
    /// crashes before the snapshot is restored, it starts with the old state again.
    ///
    /// In the same write, reset the stored membership to the one before the first entry of the log.
    /// That is the membership of the log's snapshot, or the one with which this node has first
    /// started. Otherwise the node applies old changes to its latest members after a crash, and can
    /// become a second leader.
    ///
    /// The node sends the request as soon as its log contains an entry from the leader's term. It
    /// repeats the request until it has received a snapshot that covers its whole log. Until then,
    /// its log does not grow. If this node becomes the leader, it drops the request.
    ///
    /// The node does not know that the state is wrong, so it still returns entries and read
    /// indexes, and can campaign. Until you have restored the snapshot, serve no reads and create
    /// no snapshot. If the node becomes the leader, [transfer the
    /// leadership](Self::transfer_leader), and repeat the request.
    ///
    /// # Errors
    ///
    /// Returns the reason if no snapshot was requested.
    pub fn request_snapshot(&mut self) -> Result<(), RequestSnapshotError> {
        self.active().request_snapshot()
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
            return Ok(());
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
    /// Returns [`Halted`] if the storage fails or has failed before. With
    /// [`Config::halt_if_behind_log`], also returns it if the state machine lacks compacted
    /// entries.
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
    /// # Errors
    ///
    /// Returns an error if the `Ready` was made by another node, or if this node has [`Halted`].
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
    /// the earlier writes.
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
    /// You need not report the same index twice, but it does no harm. There is one exception: a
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
