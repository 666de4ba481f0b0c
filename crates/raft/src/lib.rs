//! The API of the crate `raft` 0.7, implemented with the Raft library [`almadia`].
//!
//! If your program uses `raft` 0.7, you only have to change this line in its `Cargo.toml`:
//!
//! ```toml
//! raft = { version = "0.7", git = "URL" }   # URL is the address of almadia's Git repository
//! ```
//!
//! The code of your program, its stored logs and its messages stay the same. Nodes with `raft` 0.7
//! and nodes with this crate can form one cluster.
//!
//! The package `almadia-raft-master` has the same sources, and adds the items of the master branch
//! of raft-rs.
//!
//! ```
//! use raft::prelude::*;
//! use raft::storage::MemStorage;
//!
//! let config = Config { id: 1, ..Default::default() };
//! let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
//! let mut node = RawNode::with_default_logger(&config, storage)?;
//! node.campaign()?;
//! node.propose(vec![], b"hello".to_vec())?;
//!
//! let mut applied = Vec::new();
//! while node.has_ready() {
//!     let mut ready = node.ready();
//!     applied.extend(ready.take_committed_entries());
//!     node.mut_store().wl().append(ready.entries())?;
//!     if let Some(hard_state) = ready.hs() {
//!         node.mut_store().wl().set_hardstate(hard_state.clone());
//!     }
//!     let mut light = node.advance(ready);
//!     if let Some(commit) = light.commit_index() {
//!         node.mut_store().wl().mut_hard_state().commit = commit;
//!     }
//!     applied.extend(light.take_committed_entries());
//!     node.advance_apply();
//! }
//! assert_eq!(&*applied.last().unwrap().data, b"hello");
//! # Ok::<(), raft::Error>(())
//! ```

/// Compiles the example in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(not(any(
    feature = "raft-proto",
    feature = "protobuf-2",
    feature = "prost-codec",
    feature = "prost-0-11"
)))]
compile_error!(
    "enable one of the features `protobuf-2`, `protobuf-codec`, `prost-codec` and `prost-0-11`"
);

// The derived code names the crate `prost`.
#[cfg(not(any(
    feature = "raft-proto",
    feature = "protobuf-2",
    feature = "prost-codec"
)))]
extern crate prost_0_11 as prost;

mod basics;
mod codec;
mod config;
mod convert;
mod disk;
#[cfg(not(feature = "raft-proto"))]
pub mod eraftpb;
mod errors;
mod hard_state;
mod held;
#[cfg(feature = "master")]
mod master;
mod output;
mod raft;
mod raft_log;
pub mod raw_node;
mod read_only;
mod ready;
mod start;
mod status;
mod step;
pub mod storage;
mod tracker;
pub mod util;

#[cfg(feature = "raft-proto")]
pub use raft_proto::eraftpb;

pub use crate::basics::{INVALID_ID, INVALID_INDEX, SoftState, StateRole};
pub use crate::config::Config;
pub use crate::errors::{Error, Result, StorageError};
#[cfg(feature = "master")]
pub use crate::master::{ReadOnly, WaitingReads, protocompat};
pub use crate::raft::{
    CAMPAIGN_ELECTION, CAMPAIGN_PRE_ELECTION, CAMPAIGN_TRANSFER, Outbox, Raft, vote_resp_msg_type,
};
pub use crate::raft_log::RaftLog;
#[allow(deprecated, reason = "raft 0.7 has it")]
pub use crate::raw_node::is_empty_snap;
pub use crate::raw_node::{LightReady, Peer, RawNode, Ready, SnapshotStatus};
pub use crate::read_only::{ReadOnlyOption, ReadState};
pub use crate::status::Status;
pub use crate::storage::{GetEntriesContext, RaftState, Storage};
pub use crate::tracker::{JointConfig, Progress, ProgressState, ProgressTracker};
pub use crate::util::{NO_LIMIT, majority};

/// The types that most programs need. Import them with `use raft::prelude::*;`.
pub mod prelude {
    pub use crate::config::Config;
    pub use crate::eraftpb::{
        ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2,
        ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata,
    };
    pub use crate::raft::Raft;
    pub use crate::raw_node::{Peer, RawNode, Ready, SnapshotStatus};
    pub use crate::read_only::{ReadOnlyOption, ReadState};
    pub use crate::status::Status;
    pub use crate::storage::{RaftState, Storage};
    pub use crate::tracker::Progress;
}

/// Returns a `slog` logger that passes all messages to the crate `log`.
#[cfg(feature = "default-logger")]
pub fn default_logger() -> slog::Logger {
    use slog::Drain;

    slog::Logger::root(slog_stdlog::StdLog.fuse(), slog::o!())
}
