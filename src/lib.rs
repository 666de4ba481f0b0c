//! An embeddable Raft consensus library. It does no I/O, it is deterministic, and no message from a
//! peer can crash it.
//!
//! A [`RawNode`] is one node of one Raft group. It receives messages and clock ticks. It returns
//! the work to do: messages to send, entries to persist, and committed entries to apply. The
//! program that contains the node is called the embedder. It provides the state machine, the
//! transport and the log. The node reads the log through [`Storage`].
//!
//! # The run loop
//!
//! Implement the trait [`Duties`] for the part of your program that owns the state machine.
//! [`RawNode::drive`] calls the methods of this trait in the right order, until nothing is left to
//! do.
//!
//! ```
//! use almadia::{Committed, ConfState, Config, Duties, MemStorage, Message, NodeId, RawNode};
//! use almadia::{Applied, LogWrite, ReadState, RoleKind, Snapshot, StorageError};
//!
//! /// Counts the commands that were applied.
//! struct Counter {
//!     count: usize,
//!     applied: Applied,
//! }
//!
//! impl Duties<MemStorage> for Counter {
//!     fn send(&mut self, messages: &mut Vec<Message>) {
//!         messages.clear(); // Pass them to your transport.
//!     }
//!     fn persist(&mut self, log: &mut MemStorage, write: LogWrite) -> Result<(), StorageError> {
//!         log.write(write) // One atomic write, with an fsync if `write.must_sync`.
//!     }
//!     fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
//!         self.count = snapshot.data.len();
//!         self.applied = snapshot.applied();
//!         Ok(())
//!     }
//!     fn apply(
//!         &mut self,
//!         _: &mut MemStorage,
//!         committed: &Committed,
//!         _: Option<&ConfState>,
//!     ) -> Result<(), StorageError> {
//!         // On a disk, store both fields in one transaction.
//!         self.applied.advance_all(committed)?;
//!         self.count += committed.commands().count();
//!         Ok(())
//!     }
//!     fn answer_read(&mut self, read: ReadState) {
//!         println!("{:?}", read.outcome);
//!     }
//!     fn create_snapshot(&mut self, log: &mut MemStorage, mut snapshot: Snapshot) {
//!         snapshot.data = vec![0; self.count].into();
//!         log.save_snapshot(snapshot).expect("the applied entries are in the log");
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let id = NodeId::new(1).ok_or("node ids start at 1")?;
//! let mut counter = Counter { count: 0, applied: Applied::empty(ConfState::of_voters([id])) };
//! let config = Config::builder(id).applied(counter.applied.clone()).build()?;
//! let mut node = RawNode::new(config, MemStorage::with_voters([id]))?;
//! while counter.count == 0 {
//!     node.tick()?; // At regular intervals.
//!     if node.role() == RoleKind::Leader {
//!         node.propose("", "hello")?;
//!     }
//!     node.drive(&mut counter)?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Pass each message from a peer to [`RawNode::step`]. An error of `step` must not end the loop,
//! because a peer can cause it. Log the error, and send the message of [`StepError::into_reply`] if
//! there is one. Stop only on [`StepError::Halted`].
//!
//! Your log stores values of the types [`Entry`], [`HardState`] and [`Snapshot`]. The crate
//! `almadia-proto` converts these values and messages to bytes and back.
//!
//! The example `single_mem_node` also shows a restart. The example `five_mem_node` runs a group of
//! five nodes.
//!
//! `drive` waits for the disk. To write in the background, call [`RawNode::ready`] instead:
//!
//! 1. Pass each [`Ready`] to [`RawNode::take_write`], and send the [`PendingWrite`] to your disk.
//! 2. Do the remaining work at once, and report the entries with [`RawNode::applied`].
//! 3. When the write is durable, return its [`Ticket`] to [`RawNode::written`].
//!
//! [`Replies`] keeps the callers that wait meanwhile. For thousands of groups with splits and moves,
//! use [`multi::Groups`], which does all this for you.
//!
//! # Durability
//!
//! | before this happens | this is durable on the node's own disk |
//! |---|---|
//! | the node answers a vote or pre-vote request | its term and its vote |
//! | the node acknowledges entries or a snapshot | its term, its vote, and these entries or this snapshot |
//! | the node sends a RequestVote | its term, its vote, and the log that the request describes |
//! | a candidate becomes the leader | its own term and its own vote |
//! | the leader counts itself for an entry | that entry |
//! | an entry is applied, or a snapshot is restored | that entry or snapshot (see below for an exception) |
//! | an entry of an earlier term is applied | the term in which the node has learned of its commit |
//! | a membership change is applied | a hard state whose commit index covers it |
//! | the log is compacted | a snapshot that covers the removed entries, and a hard state whose commit index covers them |
//!
//! The last rule is always your task, because your program compacts the log. [`RawNode::drive`]
//! follows all other rules. So does [`RawNode::take_write`]. Without it, you delay
//! `messages_after_persist`, the restore of a snapshot, and the report of the write. For the other
//! rules, the node withholds the work itself.
//!
//! There is one exception to the rule for applied entries. If
//! [`Config::max_apply_unpersisted_entries`] is above 0, [`RawNode::ready`] also returns committed
//! entries that this node has not persisted yet. These entries are durable only on other nodes, and
//! are never membership changes.
//!
//! # Errors
//!
//! The error type shows what has caused an error:
//!
//! | cause | error types | effect on the node |
//! |---|---|---|
//! | a peer or the network | [`StepError`] | none, except for [`StepError::CommitBeyondLog`] |
//! | a call of the embedder | [`ConfigError`], [`ProposeError`], [`ChangeError`], [`CampaignError`], [`TransferError`], [`ReadError`], [`RequestSnapshotError`], [`AcknowledgeError`], [`DriveError`] | none |
//! | the storage, a method of [`Duties`], or a step that the run loop has left out | [`StartError`], [`Halted`] | it does not start, or it stops |
//! | a bug in this crate | a failed assertion, also in release builds | panic |
//!
//! Most error types have a variant `Halted`. It means that the node has stopped permanently: repair
//! the storage, and start the node again.
//!
//! # Time and randomness
//!
//! The node measures time in ticks. The embedder chooses the length of a tick; 100 ms is usual with
//! the defaults. All random choices depend only on [`Config::seed`] and the state of the node.
//! Equal nodes that receive equal calls stay equal, so you can repeat every run.
#![no_std]
#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::std_instead_of_core,
    clippy::std_instead_of_alloc
)]

extern crate alloc;

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles the example of the page about members.
#[cfg(doctest)]
#[doc = include_str!("../docs/members.md")]
struct MembersPage;

/// Compiles the example of the page about settings.
#[cfg(doctest)]
#[doc = include_str!("../docs/configuration.md")]
struct ConfigurationPage;

/// Compiles the example of the page about errors.
#[cfg(doctest)]
#[doc = include_str!("../docs/errors.md")]
struct ErrorsPage;

/// Compiles the example of the page about reads.
#[cfg(doctest)]
#[doc = include_str!("../docs/reads.md")]
struct ReadsPage;

mod applied;
mod buffer;
mod config;
mod duties;
mod entry;
mod error;
mod event;
mod explain;
#[cfg(feature = "layers")]
#[doc(hidden)]
pub mod layers;
mod log;
pub mod membership;
mod message;
pub mod multi;
mod outstanding;
mod progress;
mod quiet;
pub mod quorum;
mod raft;
mod raw_node;
mod ready;
mod replies;
mod reports;
mod runs;
#[cfg(feature = "serde")]
mod serialization;
mod status;
mod storage;
mod ticket;
mod types;
mod witness;

pub use bytes::Bytes;

pub use crate::applied::Applied;
pub use crate::config::{Config, ConfigBuilder, ConfigError};
pub use crate::duties::{Command, Committed, Duties, LogWrite};
pub use crate::entry::{Entries, Entry, Payload, Snapshot};
pub use crate::error::{
    AcknowledgeError, CampaignError, ChangeError, DriveError, Halted, ProposeError, ReadDropped,
    ReadError, RequestSnapshotError, StartError, StepError, TransferError, TransferFailure,
    TransferOutcome,
};
#[cfg(feature = "slog")]
pub use crate::event::SlogObserver;
#[cfg(feature = "tracing")]
pub use crate::event::TracingObserver;
pub use crate::event::{Event, Observer};
pub use crate::explain::{Behind, NoLeader, NotCommitting, Paused, Votes};
pub use crate::membership::{
    ChangeForm, ConfState, MemberChange, Membership, MembershipChange, MembershipError, Transition,
};
pub use crate::message::{
    AppendEntries, AppendEntriesResponse, Body, Heartbeat, HeartbeatResponse, Message, MessageKind,
    Proposal, ReadIndexResponse, RequestVote, Token, VoteResponse,
};
pub use crate::progress::{Inflight, Progress, ProgressState, Window};
pub use crate::raw_node::{ElectionKind, RawNode, SnapshotStatus};
pub use crate::ready::{ReadState, Ready, ReadyParts, ReadyPool};
pub use crate::replies::{Outcome, Replies};
#[doc(hidden)]
pub use crate::status::Timers;
pub use crate::status::{BasicStatus, RoleKind, Status};
pub use crate::storage::{
    Acknowledged, EntriesRequest, InitialState, MemStorage, MemStorageError, Purpose, Storage,
    StorageError,
};
pub use crate::ticket::{PendingWrite, Ticket};
pub use crate::types::{HardState, LogId, LogIndex, NodeId, Term};
