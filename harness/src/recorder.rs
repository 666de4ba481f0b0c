//! A flight recorder for nodes. It records all inputs of a node, so that you can replay them.
//!
//! Owns [`Recorded`], a node with the same methods as [`RawNode`]. `tape.rs` and `ring.rs` store
//! the recording. `call.rs` and `witness.rs` define its content, and `format.rs` and `coding.rs`
//! define its bytes. `replay.rs` replays the recording. Must not know clusters.
//!
//! ```
//! use almadia::{Config, MemStorage, NodeId};
//! use almadia_harness::recorder::{Options, Recorded, Recording, Replay, Tape};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let path = std::env::temp_dir().join(format!("almadia-doc-{}", std::process::id()));
//! let id = NodeId::new(1).ok_or("node ids start at 1")?;
//! let tape = Tape::file(&path, Options::default())?;
//! let mut node = Recorded::new(Config::new(id), MemStorage::with_voters([id]), tape)?;
//! node.tick()?;
//! node.campaign()?;
//! let node = node.into_node();
//!
//! let mut replay = Replay::new(Recording::open(std::fs::File::open(&path)?)?);
//! while replay.next_step()?.is_some() {}
//! assert_eq!(replay.node(), Some(&node));
//! # Ok(std::fs::remove_file(&path)?)
//! # }
//! ```
//!
//! The command `almadia-harness replay FILE --dump` does the same, and prints a line for each call.
//!
//! # Content of a recording
//!
//! * The configuration.
//! * Every call that takes `&mut self`. The call is recorded before it is made.
//! * Every result of the storage during a call.
//! * A short form of each call's result. For a [`Ready`], this form contains the counts and a hash.
//!
//! So a replay needs no disk, and finds the first call with a different result. It also compares
//! the complete state of the node at regular intervals, which [`Options::hash_every`] defines.
//!
//! **A recording contains all commands and snapshots. Protect it like the log.**
//!
//! If the recording cannot be written, it stops, and the node continues without a recording.
//! [`Tape::flush`] returns the error. If a crash damages the end of a recording, you can still use
//! the part before the damage. `format.rs` describes the format.
//!
//! # Limiting the size
//!
//! A recording in a file must begin at a start of the node, because the recorder cannot write the
//! state of a running node to a file. There are two ways to limit the size. The recording stops at
//! [`Options::max_bytes`], and [`Tape::in_folder`] keeps only the recordings of the last starts. To
//! begin a new file while the process runs, start the node again with the storage from
//! [`Recorded::into_storage`].
//!
//! A [`Tape::ring`] records in memory, and keeps only the last calls. It also contains a copy of
//! the node from before these calls. This copy exists only in memory, so you can replay the calls
//! only in the same process. [`Tape::report`] replays the calls and writes a text. The text
//! contains the node before the calls, each call with its result, and the node after the calls. You
//! can call this method in a panic hook, which also runs if a panic aborts the process.
//!
//! With [`Flush::WhenFull`], a file can lose up to the last 64 KiB of the recording if the process
//! aborts.
//!
//! # Performance
//!
//! This table contains the time per call in nanoseconds, and the size of the recording per call in
//! bytes. All numbers are from one run. The leader sends to two peers, all storage is in memory,
//! and the file is not synced.
//!
//! | | plain | file | file, [each call](Flush::EachCall) | ring | bytes |
//! |---|---|---|---|---|---|
//! | a follower, one heartbeat for every nine ticks | 22 | 58 | 1516 | 57 | 5.9 |
//! | a follower, entries of 16 bytes | 90 | 162 | 2131 | 172 | 17 |
//! | a follower, entries of 1024 bytes | 95 | 266 | 1149 | 221 | 269 |
//! | a leader, 64 proposals of 16 bytes | 68 | 141 | 1757 | 140 | 24 |
//! | a leader, 64 proposals of 1024 bytes | 72 | 514 | 3385 | 188 | 921 |
//!
//! So a recorded call takes about 40 to 80 ns longer, plus the time to copy its data. Hashing the
//! complete node takes longer if the node has many entries in memory: see [`Options::hash_every`].

mod answer;
mod call;
mod coding;
mod drive;
mod earlier;
mod format;
mod lenient;
mod lenient_settings;
mod outcome;
mod replay;
mod report;
mod tally;
mod witness;

use std::fmt;
use std::num::NonZeroU64;
use std::ops::Deref;
use std::sync::Arc;

use almadia::{
    AcknowledgeError, Applied, Bytes, CampaignError, ChangeError, ConfState, Config, DriveError,
    Duties, ElectionKind, Halted, LogId, LogIndex, MembershipChange, Message, NodeId, Observer,
    ProposeError, Purpose, RawNode, ReadError, Ready, ReadyPool, RequestSnapshotError,
    SnapshotStatus, StartError, StepError, Storage, Term, TransferError, Window,
};

use self::call::Call;
pub use self::coding::Malformed;
use self::drive::{Overheard, disk};
pub use self::format::{End, Recording, RecordingError};
use self::outcome::Output;
pub use self::outcome::{Outcome, ReadyOutline};
pub use self::replay::{Divergence, DivergenceKind, Replay, ReplayError, Replayed};
pub use self::report::ReportError;
pub use self::witness::Witness;
pub use self::witness::tape::{Flush, Options, StoredEntries, Tape, TapeStopped};
use crate::digest::Digest;

/// A node whose inputs are recorded.
///
/// It has the same methods as [`RawNode`], with the same effects. Methods that do not change the
/// node are available through `Deref`.
pub struct Recorded<S> {
    node: RawNode<Witness<S>>,
    tape: Option<Closing<S>>,
}

/// The tape that records a node. The recording ends when the node is dropped.
struct Closing<S>(Tape<S>);

impl<S> Drop for Closing<S> {
    fn drop(&mut self) {
        self.0.close(std::thread::panicking());
    }
}

impl<S: Storage> Recorded<S> {
    /// Starts a recorded node. See [`RawNode::new`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::new`].
    pub fn new(config: Config, storage: S, tape: Tape<S>) -> Result<Self, StartError> {
        Self::open(config, storage, Some(tape), RawNode::new)
    }

    /// Starts a recorded node with an observer, for example a logger (`almadia::SlogObserver`). See
    /// [`RawNode::with_observer`]. The recording does not contain the events that the observer
    /// receives. If `tape` is `None`, the node is not recorded, and is as fast as a [`RawNode`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::with_observer`].
    pub fn with_observer(
        config: Config,
        storage: S,
        observer: Arc<dyn Observer>,
        tape: Option<Tape<S>>,
    ) -> Result<Self, StartError> {
        Self::open(config, storage, tape, |config, storage| {
            RawNode::with_observer(config, storage, observer)
        })
    }

    pub(crate) fn unrecorded_copy(&self) -> Self
    where
        S: Clone,
    {
        Self {
            node: self.node.clone(),
            tape: None,
        }
    }

    fn open(
        config: Config,
        storage: S,
        tape: Option<Tape<S>>,
        start: impl FnOnce(Config, Witness<S>) -> Result<RawNode<Witness<S>>, StartError>,
    ) -> Result<Self, StartError> {
        let tape = tape.map(Closing);
        if let Some(Closing(tape)) = &tape {
            tape.start(&config);
        }
        let overheard = tape.as_ref().map(|Closing(tape)| tape.clone());
        let result = start(config, Witness::of_disk(storage, overheard));
        if let Some(Closing(tape)) = &tape {
            let outcome = || match &result {
                Ok(_) => Outcome::Done,
                Err(error) => Outcome::refused(error),
            };
            tape.outcome(outcome, || result.as_ref().map_or(0, Digest::of));
        }
        let node = result?;
        Ok(Self { node, tape })
    }

    fn run<C: Call>(&mut self, call: C) -> C::Output {
        if let Some(Closing(tape)) = &self.tape {
            tape.input(|out| call.encode(out));
        }
        let output = call.call(&mut self.node);
        self.returned(&output);
        output
    }

    fn returned(&mut self, output: &impl Output) {
        let Some(Closing(tape)) = &self.tape else {
            return;
        };
        let node = &self.node;
        let copy = tape.outcome(|| output.outcome(), || Digest::of(node));
        if let Some(copy) = copy {
            tape.roll(copy(&mut self.node));
        }
    }

    /// See [`RawNode::tick`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::tick`].
    pub fn tick(&mut self) -> Result<(), Halted> {
        self.run(call::Tick {})
    }

    /// See [`RawNode::tick_many`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::tick_many`].
    pub fn tick_many(&mut self, ticks: u32) -> Result<(), Halted> {
        self.run(call::TickMany { ticks })
    }

    /// See [`RawNode::step`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::step`].
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        self.run(call::Step { message })
    }

    /// See [`RawNode::propose`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::propose`].
    pub fn propose(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Result<LogId, ProposeError> {
        let context = context.into();
        let data = data.into();
        self.run(call::Propose { context, data })
    }

    /// See [`RawNode::propose_conf_change`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::propose_conf_change`].
    pub fn propose_conf_change(
        &mut self,
        context: impl Into<Bytes>,
        change: MembershipChange,
    ) -> Result<LogId, ProposeError> {
        let context = context.into();
        self.run(call::ProposeConfChange { context, change })
    }

    /// See [`RawNode::apply_conf_change`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::apply_conf_change`].
    pub fn apply_conf_change(&mut self, change: &MembershipChange) -> Result<Applied, ChangeError> {
        let change = change.clone();
        self.run(call::ApplyConfChange { change })
    }

    /// See [`RawNode::force_unsafe_conf_change`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::force_unsafe_conf_change`].
    pub fn force_unsafe_conf_change(
        &mut self,
        change: &MembershipChange,
    ) -> Result<ConfState, ChangeError> {
        let change = change.clone();
        self.run(call::ForceUnsafeConfChange { change })
    }

    /// See [`RawNode::campaign`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::campaign`].
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.run(call::Campaign {})
    }

    /// See [`RawNode::read_index`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::read_index`].
    pub fn read_index(&mut self, context: impl Into<Bytes>) -> Result<(), ReadError> {
        let context = context.into();
        self.run(call::ReadIndex { context })
    }

    /// See [`RawNode::lease_read`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::lease_read`].
    pub fn lease_read(&mut self, context: impl Into<Bytes>) -> Result<(), ReadError> {
        let context = context.into();
        self.run(call::LeaseRead { context })
    }

    /// See [`RawNode::transfer_leader`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::transfer_leader`].
    pub fn transfer_leader(&mut self, transferee: NodeId) -> Result<(), TransferError> {
        self.run(call::TransferLeader { transferee })
    }

    /// See [`RawNode::forget_leader`].
    pub fn forget_leader(&mut self) -> bool {
        self.run(call::ForgetLeader {})
    }

    /// See [`RawNode::step_down`].
    pub fn step_down(&mut self, term: Term) {
        self.run(call::StepDown { term });
    }

    /// See [`RawNode::campaign_as`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::campaign_as`].
    pub fn campaign_as(&mut self, kind: ElectionKind) -> Result<(), CampaignError> {
        self.run(call::CampaignAs { kind })
    }

    /// See [`RawNode::cancel_transfer`].
    pub fn cancel_transfer(&mut self) -> bool {
        self.run(call::CancelTransfer {})
    }

    /// See [`RawNode::set_pre_vote`].
    pub fn set_pre_vote(&mut self, is_enabled: bool) {
        self.run(call::SetPreVote { is_enabled });
    }

    /// See [`RawNode::set_check_quorum`].
    pub fn set_check_quorum(&mut self, is_enabled: bool) {
        self.run(call::SetCheckQuorum { is_enabled });
    }

    /// See [`RawNode::set_election_clock`].
    pub fn set_election_clock(&mut self, elapsed_ticks: u32, timeout_ticks: u32) -> bool {
        self.run(call::SetElectionClock {
            elapsed_ticks,
            timeout_ticks,
        })
    }

    /// See [`RawNode::probe`].
    pub fn probe(&mut self, peer: NodeId, next_index: LogIndex) {
        self.run(call::Probe { peer, next_index });
    }

    /// See [`RawNode::allow_more_committed`].
    pub fn allow_more_committed(&mut self) {
        self.run(call::AllowMoreCommitted {});
    }

    /// See [`RawNode::ping`].
    pub fn ping(&mut self) {
        self.run(call::Ping {});
    }

    /// See [`RawNode::request_snapshot`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::request_snapshot`].
    pub fn request_snapshot(&mut self) -> Result<(), RequestSnapshotError> {
        self.run(call::RequestSnapshot {})
    }

    /// Requests a snapshot as `almadia-raft` does.
    pub(crate) fn request_snapshot_keeping_state(&mut self) -> Result<(), RequestSnapshotError> {
        self.run(call::RequestSnapshotKeepingState {})
    }

    /// Only moves memory, so the call is not recorded.
    pub(crate) fn borrow_buffers(&mut self, pool: &mut ReadyPool) {
        self.node.borrow_buffers(pool);
    }

    pub(crate) fn return_buffers(&mut self, pool: &mut ReadyPool) {
        self.node.return_buffers(pool);
    }

    /// See [`RawNode::on_entries_fetched`].
    pub fn on_entries_fetched(&mut self, purpose: Purpose) {
        self.run(call::OnEntriesFetched { purpose });
    }

    /// See [`RawNode::set_window`].
    pub fn set_window(&mut self, peer: NodeId, window: Option<Window>) -> bool {
        self.run(call::SetWindow { peer, window })
    }

    /// See [`RawNode::set_budget`].
    pub fn set_budget(&mut self, peer: NodeId, bytes: Option<u64>) -> bool {
        self.run(call::SetBudget { peer, bytes })
    }

    /// See [`RawNode::set_group_commit`].
    pub fn set_group_commit(&mut self, in_force: bool) {
        self.run(call::SetGroupCommit { in_force });
    }

    /// See [`RawNode::assign_commit_group`].
    pub fn assign_commit_group(&mut self, member: NodeId, group: Option<NonZeroU64>) {
        self.run(call::AssignCommitGroup { member, group });
    }

    /// See [`RawNode::set_witness`].
    pub fn set_witness(&mut self, member: NodeId, is_witness: bool) {
        self.run(call::SetWitness { member, is_witness });
    }

    /// See [`RawNode::set_priority`].
    pub fn set_priority(&mut self, priority: i64) {
        self.run(call::SetPriority { priority });
    }

    /// See [`RawNode::set_skip_commit_broadcast`].
    pub fn set_skip_commit_broadcast(&mut self, skip: bool) {
        self.run(call::SetSkipCommitBroadcast { skip });
    }

    /// See [`RawNode::report_unreachable`].
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.run(call::ReportUnreachable { peer });
    }

    /// See [`RawNode::report_snapshot`].
    pub fn report_snapshot(&mut self, peer: NodeId, status: SnapshotStatus) {
        self.run(call::ReportSnapshot { peer, status });
    }

    /// See [`RawNode::ready`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::ready`].
    pub fn ready(&mut self) -> Result<Option<Box<Ready>>, Halted> {
        self.run(call::TakeReady {})
    }

    /// See [`RawNode::drive`]. The recording contains a hash of the data that `duties` received,
    /// and the errors that `duties` returned.
    ///
    /// # Errors
    ///
    /// See [`RawNode::drive`].
    pub fn drive(&mut self, duties: &mut (impl Duties<S> + ?Sized)) -> Result<(), DriveError> {
        let tape = self.tape.as_ref().map(|Closing(tape)| tape.clone());
        if let Some(tape) = &tape {
            tape.input(call::encode_drive);
        }
        let mut duties = Overheard::new(duties, tape);
        let output = self.node.drive(&mut duties);
        duties.end();
        self.returned(&output);
        output
    }

    /// See [`RawNode::advance`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::advance`].
    pub fn advance(&mut self, ready: Box<Ready>) -> Result<(), AcknowledgeError> {
        if let Some(Closing(tape)) = &self.tape {
            tape.input(|out| call::Advance::of(&ready).encode(out));
        }
        let output = self.node.advance(ready);
        self.returned(&output);
        output
    }

    /// See [`RawNode::persisted`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::persisted`].
    pub fn persisted(&mut self, number: u64) -> Result<(), AcknowledgeError> {
        self.run(call::Persisted { number })
    }

    /// See [`RawNode::applied`].
    ///
    /// # Errors
    ///
    /// See [`RawNode::applied`].
    pub fn applied(&mut self, index: LogIndex) -> Result<(), AcknowledgeError> {
        self.run(call::Applied { index })
    }

    /// See [`RawNode::storage`].
    #[must_use]
    pub fn storage(&self) -> &S {
        let disk = self.node.storage().disk();
        disk.unwrap_or_else(|| unreachable!("a recorded node has a disk"))
    }

    /// See [`RawNode::storage_mut`]. The recording does not contain your writes to the storage. It
    /// contains only the results of the node's reads.
    pub fn storage_mut(&mut self) -> &mut S {
        disk(self.node.storage_mut())
    }

    /// See [`RawNode::into_storage`].
    #[must_use]
    pub fn into_storage(self) -> S {
        let disk = self.into_node().into_storage().into_disk();
        disk.unwrap_or_else(|| unreachable!("a recorded node has a disk"))
    }
}

impl<S> Recorded<S> {
    /// Ends the recording, and returns the node so that you can inspect it.
    #[must_use]
    pub fn into_node(self) -> RawNode<Witness<S>> {
        let Self { node, tape, .. } = self;
        drop(tape);
        node
    }
}

impl<S> Deref for Recorded<S> {
    type Target = RawNode<Witness<S>>;

    fn deref(&self) -> &Self::Target {
        &self.node
    }
}

impl<S> fmt::Debug for Recorded<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}
