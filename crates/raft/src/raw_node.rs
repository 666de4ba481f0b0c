//! The type [`RawNode`], which is the main type of raft 0.7. It receives messages and ticks, and
//! returns [`Ready`]s.
//!
//! This module contains the methods that applications call. `output.rs` converts the output of the
//! underlying `almadia` node.

use almadia::{LogId, LogIndex, NodeId, Payload};
use bytes::Bytes;
use slog::Logger;

use crate::codec::ConfChangeI;
use crate::config::Config;
use crate::convert;
use crate::disk::Place;
use crate::eraftpb::{ConfState, Message, Snapshot};
use crate::errors::{Error, Result};
use crate::output::Output;
use crate::raft::Raft;
pub use crate::ready::{LightReady, Ready};
use crate::start::Start;
use crate::status::Status;
pub use crate::step::is_local_msg;
use crate::storage::{GetEntriesContext, Storage};

/// The type of a parameter with a command or a context.
#[cfg(not(feature = "master"))]
macro_rules! Input {
    () => { Vec<u8> };
}
#[cfg(feature = "master")]
macro_rules! Input {
    () => { impl Into<crate::basics::Data> };
}

/// Returns the bytes of such a parameter, without a copy.
#[inline(always)]
fn bytes(input: Input!()) -> impl Into<Bytes> {
    #[cfg(feature = "master")]
    let input: crate::basics::Data = input.into();
    input
}

/// A member of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The id of the member.
    pub id: u64,
    /// Data that the application stores about the member.
    pub context: Option<Vec<u8>>,
}

/// Whether a snapshot has reached its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStatus {
    /// The snapshot has arrived.
    Finish,
    /// The snapshot was lost or refused.
    Failure,
}

/// Returns whether this snapshot is empty.
#[deprecated(note = "use `Snapshot::is_empty`")]
#[must_use]
pub fn is_empty_snap(s: &Snapshot) -> bool {
    s.is_empty()
}

/// One node of a cluster.
pub struct RawNode<T: Storage> {
    /// The state of the node.
    pub raft: Raft<T>,
    output: Output,
}

impl<T: Storage> RawNode<T> {
    /// Starts a node from the data in its storage.
    ///
    /// The log can end before the stored commit index, after a crash or a loss of data. The node
    /// then logs a warning, and does not campaign until a leader has sent it these entries. It
    /// votes only for a node that has committed them, or whose log reaches that index in the stored
    /// term. If no leader is elected although all nodes run, and you know that the disk has lost
    /// nothing, store the last index of the log as its commit index.
    ///
    /// # Errors
    ///
    /// Returns an error with the remedy in these cases:
    ///
    /// * A setting is invalid, the storage cannot be read, or data in the storage is missing.
    /// * The log has removed entries after [`Config::applied`], unless that is 0.
    /// * The node is the only voter, and its log ends before the stored commit index.
    /// * [`Config::applied`] is above the stored commit index, and the log ends in an earlier term
    ///   than the stored one. With such a log, a commit index beyond its end counts as the index
    ///   before its first entry.
    ///
    /// The last error contains "may be outdated". The node cannot distinguish its causes:
    ///
    /// | cause | remedy |
    /// |---|---|
    /// | The state machine has restored a snapshot, and the log has not. | Finish storing the snapshot, or replace the node. |
    /// | The hard state is stored, and the entries of the same `Ready` are not. | Store `Config::applied` as the commit index, unless the disk has lost entries. |
    /// | Entries are applied, and their commit index is not stored. | Store `Config::applied` as the commit index. |
    ///
    /// **Raise the commit index only if you know that no snapshot was being restored.** Otherwise
    /// the node commits outdated entries. If in doubt, replace the node by one with a new id.
    ///
    /// The check misses the first cause if your program has fetched the snapshot itself, or if
    /// `almadia-raft-master` starts with `Config::applied` after the end of the log. So store each
    /// snapshot in the log before you restore it.
    pub fn new(config: &Config, store: T, logger: &Logger) -> Result<Self> {
        config.validate()?;
        let Start {
            applied,
            skipped,
            missing,
            is_repaired,
        } = Start::of(config, &store, logger)?;
        let members = convert::conf_state_to_native(&store.initial_state()?.conf_state);
        let applied = almadia::Applied::from_parts_unchecked(applied, members);
        let node =
            almadia::RawNode::with_logger(config.to_native(applied)?, Place::new(store), logger);
        let mut node = node.map_err(Error::other)?;
        node.expect_persisted();
        let mut raft = Raft::new(node, config, logger);
        if missing != LogId::ZERO {
            raft.await_entries(missing);
        }
        let change = skipped
            .iter()
            .flatten()
            .find(|it| matches!(it.payload, Payload::Change(_)));
        raft.skipped_change = change.map(|it| it.id.index.0);
        raft.raft_log.applied -= u64::from(skipped.is_some());
        raft.raft_log.reported = raft.raft_log.applied;
        let output = Output::new(&raft, skipped, is_repaired);
        Ok(Self { raft, output })
    }

    /// Like [`new`](Self::new), but sends the log messages of the node to the crate `log`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`new`](Self::new).
    #[cfg(feature = "default-logger")]
    pub fn with_default_logger(config: &Config, store: T) -> Result<Self> {
        Self::new(config, store, &crate::default_logger())
    }

    /// Gives access to the underlying node of the crate [`almadia`], which has more functions than
    /// raft 0.7.
    ///
    /// # Panics
    ///
    /// If `call` takes a `Ready` from the node, or stores or applies entries through it, as `drive`
    /// does. Use [`ready`](Self::ready).
    pub fn native<R>(&mut self, call: impl FnOnce(&mut almadia::RawNode<Place<T>>) -> R) -> R {
        self.raft.adopt_settings();
        let result = self.raft.call(|node| {
            // `drive` takes no `Ready`, but finishes its writes and its entries.
            let work = |it: &almadia::RawNode<Place<T>>| {
                (it.last_ready_number(), it.persisted_index(), it.last_applied())
            };
            let before = work(node);
            let result = call(node);
            assert!(
                work(node) <= before,
                "the closure of `native` has taken work from the node: call `raft::RawNode::ready` instead"
            );
            result
        });
        self.raft.show_requests();
        result
    }

    // --- Events ---

    /// Advances the clock by one tick. Returns whether the application has work to do.
    ///
    /// # Panics
    ///
    /// If the storage fails. The other methods of this type also panic in this case.
    pub fn tick(&mut self) -> bool {
        self.adopt_applied();
        self.raft.tick();
        self.has_ready()
    }

    /// Processes a message from another node.
    ///
    /// # Errors
    ///
    /// Returns an error if the node rejects the message. In this case, the node does not change,
    /// unless a heartbeat shows that it has lost committed entries. Until it has them again, it
    /// does not campaign, and votes only for a log that has them.
    pub fn step(&mut self, mut message: Message) -> Result<()> {
        match is_local_msg(message.get_msg_type()) {
            true => Err(Error::StepLocalMsg),
            false => self.raft.receive(&mut message),
        }
    }

    /// Reports that messages to the node `id` could not be delivered.
    pub fn report_unreachable(&mut self, id: u64) {
        if let Some(id) = NodeId::new(id) {
            self.raft.call(|node| node.report_unreachable(id));
        }
    }

    /// Reports whether a snapshot has reached the node `id`. After the leader has sent a snapshot
    /// to a node, it sends no entries to this node until you call this method, or until the node
    /// itself acknowledges the snapshot.
    pub fn report_snapshot(&mut self, id: u64, status: SnapshotStatus) {
        let status = match status {
            SnapshotStatus::Finish => almadia::SnapshotStatus::Delivered,
            SnapshotStatus::Failure => almadia::SnapshotStatus::Failed,
        };
        if let Some(id) = NodeId::new(id) {
            self.raft.call(|node| node.report_snapshot(id, status));
        }
    }

    /// Reports that the storage has fetched the entries for a request that it could not answer
    /// immediately. `context` is the context of this request: see [`Storage::entries`].
    pub fn on_entries_fetched(&mut self, context: GetEntriesContext) {
        if let Some(purpose) = context.0 {
            self.raft.call(|node| node.on_entries_fetched(purpose));
            // The storage may have the entries only now.
            self.raft.hold_output();
        }
    }

    // --- Requests of the application ---

    /// Proposes a command. If this node is a follower, it sends the command to the leader.
    ///
    /// When the command is committed, [`Ready::committed_entries`] or
    /// [`LightReady::committed_entries`] contains it together with its context. If you propose the
    /// same command again, for example after a timeout, it can be committed twice.
    ///
    /// # Errors
    ///
    /// Returns [`Error::ProposalDropped`] if no leader is known, or if the leader accepts no
    /// proposals now.
    pub fn propose(&mut self, context: Input!(), data: Input!()) -> Result<()> {
        self.raft.propose_data(bytes(context), bytes(data))
    }

    /// Proposes a membership change. When it is committed, pass it to
    /// [`apply_conf_change`](Self::apply_conf_change).
    ///
    /// If another change is in progress, the leader appends an empty entry in place of the change.
    /// It also does so for the end of a joint configuration if there is none.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`propose`](Self::propose).
    pub fn propose_conf_change(&mut self, context: Input!(), cc: impl ConfChangeI) -> Result<()> {
        self.adopt_applied();
        let change = convert::change_to_native(&cc)?;
        let payload = Payload::Change(change.into());
        self.raft.propose(bytes(context).into(), payload)
    }

    /// Applies a committed membership change, and returns the new members. Store these members.
    ///
    /// To reject a change, do not pass it to this method. The node then rejects the change when you
    /// report its entry as applied. It depends on the method of the report when this happens:
    ///
    /// * [`advance_apply`](Self::advance_apply) and [`advance_apply_to`](Self::advance_apply_to)
    ///   reject the change immediately.
    /// * [`advance`](Self::advance) does not reject the change in the first call after you have
    ///   received it. So you can still apply the change after this call. The second call rejects
    ///   it, and so does the next tick, campaign or proposed change.
    ///
    /// If a snapshot has replaced the entry, the call keeps the members of the snapshot. The node
    /// recognizes such a change by its content, and takes it for a new one in these cases:
    ///
    /// * You have reported its entry as applied.
    /// * An equal change waits after the snapshot.
    /// * Since the snapshot, you have passed a change that is in no waiting entry.
    ///
    /// The node can then form a second quorum, so skip each entry before `raft_log.first_index()`.
    /// Report the snapshot as applied before you force a change without an entry.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is impossible. In this case, the members do not change.
    pub fn apply_conf_change(&mut self, cc: &impl ConfChangeI) -> Result<ConfState> {
        self.raft.apply_conf_change(cc)
    }

    /// Begins an election, if the node is a voter and is not the leader.
    ///
    /// # Errors
    ///
    /// Never returns an error. The method has this return type because raft 0.7 has it.
    pub fn campaign(&mut self) -> Result<()> {
        self.adopt_applied();
        self.raft.campaign_as_usual();
        Ok(())
    }

    /// Starts a linearizable read.
    ///
    /// A later [`Ready::read_states`] contains `rctx` and an index. Answer the read when the state
    /// machine has applied the entry at this index. The request can be lost, for example if the
    /// leader changes, or has not committed an entry of its term yet. So repeat it if you receive
    /// no index for some time.
    ///
    /// Reads can share a context: the n-th answer with this context is recent enough for the n-th
    /// read. For this, the entry in `MsgReadIndex` has a token in its field `context`, and `rctx`
    /// in its `data`. Each context must be unique in the cluster if the leader runs raft-rs, or if
    /// your program replaces the token or answers without it. To keep the token in your own answer,
    /// move the entries of the request into it.
    pub fn read_index(&mut self, rctx: Input!()) {
        self.raft.read_index(bytes(rctx).into());
    }

    /// Requests that the node `transferee` becomes the leader.
    ///
    /// The leader accepts no proposals until it is replaced, or until `election_tick` ticks have
    /// passed. To cancel a transfer earlier, name the leader itself.
    pub fn transfer_leader(&mut self, transferee: u64) {
        self.raft.transfer_leader(transferee);
    }

    /// Requests a snapshot from the leader. Use this if the state machine has lost its state.
    ///
    /// # Errors
    ///
    /// Returns [`Error::RequestSnapshotDropped`] if this node is the leader, if it knows no leader,
    /// or if it is already installing a snapshot.
    pub fn request_snapshot(&mut self) -> Result<()> {
        self.raft.request_snapshot()
    }

    /// Sends heartbeats now, if this node is the leader.
    pub fn ping(&mut self) {
        self.raft.ping();
    }

    /// Changes [`Config::priority`].
    pub fn set_priority(&mut self, priority: i64) {
        self.raft.set_priority(priority);
    }

    /// Changes [`Config::skip_bcast_commit`].
    pub fn skip_bcast_commit(&mut self, skip: bool) {
        self.raft.skip_bcast_commit(skip);
    }

    /// Has no effect, like [`Config::batch_append`].
    pub const fn set_batch_append(&mut self, _: bool) {}

    // --- Output ---

    /// Returns whether the application has work to do.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.output.is_any(&self.raft)
    }

    /// Returns the work that the application has to do now. The `Ready` is empty unless
    /// [`has_ready`](Self::has_ready) returns true.
    pub fn ready(&mut self) -> Ready {
        self.raft.adopt_fields();
        self.adopt_applied();
        self.raft.skip_compacted();
        self.output.ready(&mut self.raft)
    }

    /// Reports that the application has done all work in this [`Ready`]: everything is stored,
    /// applied and sent.
    ///
    /// Returns the output that is available as a result. Process this output, and then call
    /// [`advance_apply`](Self::advance_apply).
    #[expect(clippy::needless_pass_by_value, reason = "raft 0.7 has this signature")]
    pub fn advance(&mut self, rd: Ready) -> LightReady {
        self.output.advance(&mut self.raft, rd.number)
    }

    /// Reports that everything in this [`Ready`] is stored and sent. The committed entries need not
    /// be applied yet: report this later with [`advance_apply_to`](Self::advance_apply_to).
    ///
    /// Returns the output that is available as a result.
    #[expect(clippy::needless_pass_by_value, reason = "raft 0.7 has this signature")]
    pub fn advance_append(&mut self, rd: Ready) -> LightReady {
        self.output.finish(&mut self.raft, rd.number, None)
    }

    /// Reports that the application has written the data in this [`Ready`] to the storage, but
    /// without an fsync.
    ///
    /// A loss of power could still undo these writes. Call
    /// [`on_persist_ready`](Self::on_persist_ready) when they are durable.
    #[expect(clippy::needless_pass_by_value, reason = "raft 0.7 has this signature")]
    pub fn advance_append_async(&mut self, rd: Ready) {
        self.output.finish_later(&mut self.raft, &rd);
    }

    /// Reports that the writes of a [`Ready`] are durable, and also those of all earlier ones.
    /// `number` is the [number](Ready::number) of this `Ready`.
    ///
    /// Elections are faster if you also report a `Ready` that has no entries, but has
    /// [`must_sync`](Ready::must_sync). Without that report, the node waits for its term and its
    /// vote until a timeout, and cannot adapt its elections to a slow disk. Its messages still wait
    /// for the real write.
    pub fn on_persist_ready(&mut self, number: u64) {
        self.output.persisted(&mut self.raft, number);
    }

    /// Reports that the application has applied all committed entries that it has received.
    pub fn advance_apply(&mut self) {
        self.advance_apply_to(self.output.applying);
    }

    /// Reports that the application has applied all entries up to the index `applied`.
    ///
    /// # Panics
    ///
    /// If the entry at this index is not committed, or is part of a snapshot that is not stored
    /// yet.
    pub fn advance_apply_to(&mut self, applied: u64) {
        let received = self.output.applying;
        assert!(
            applied <= received || applied <= self.raft.raft_log.committed,
            "entry {applied} is not committed"
        );
        if self.raft.is_news(applied, false) {
            // The application still receives the later entries.
            let applied = applied.min(received);
            let noted = self.raft.call(|node| node.applied(LogIndex(applied)));
            noted.unwrap_or_else(|error| panic!("{error}"));
        }
    }

    /// Treats a higher value in the field `raft_log.applied` as a report.
    #[inline(always)]
    fn adopt_applied(&mut self) {
        let log = &self.raft.raft_log;
        if log.applied > log.reported {
            self.advance_apply_to(log.applied.min(log.committed));
        }
    }

    // --- The state ---

    /// Returns a description of the current state of the node.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        Status::new(&self.raft)
    }

    /// Returns the received snapshot that the application has not stored yet, if there is one.
    #[must_use]
    pub fn snap(&self) -> Option<&Snapshot> {
        self.raft.snap()
    }

    /// Returns the storage.
    #[must_use]
    pub fn store(&self) -> &T {
        self.raft.store()
    }

    /// Returns the storage, to write to it.
    pub fn mut_store(&mut self) -> &mut T {
        self.raft.mut_store()
    }
}
