// These targets come first, so they replace the addresses in the README.
//! [`Service`]: Service
//! [`Context`]: Context
//! [`Host`]: Host
//! [`HostBuilder`]: HostBuilder
//! [`Config`]: Config
//! [`Replicated`]: Replicated
//! [`CallError`]: CallError
//! [`Placement`]: Placement
//! [`Placed`]: Placed
//! [`Placeable`]: Placeable
//! [`Admin`]: Admin
//! [`Health`]: Health
//!
#![doc = include_str!("../README.md")]

#[macro_use(planted)]
extern crate almadia_wal;

mod api;
mod backup;
mod clock;
mod cluster;
mod error;
mod escape;
mod event_log;
mod feed;
mod flow;
mod group;
mod health;
#[doc(hidden)]
pub mod host_engine;
mod jobs;
pub mod log;
mod machine;
mod membership;
mod placement;
mod planted;
mod recovery;
mod runtime;
mod service;
mod settings;
mod situations;
mod small;
pub mod snapshots;
mod status;
mod storage;
#[cfg(test)]
mod testing;
mod transport;
mod tuning;

use almadia_wal::internal::files;

#[doc(no_inline)]
pub use almadia::LogIndex;
pub use api::{
    Admin, BackupFile, ClusterBackup, ClusterRestore, Config, DirectorySummary, EffectRunner,
    FeedError, Fence, Finding, FirstMember, Health, Host, HostBuilder, ListenAddress, LocalReplica,
    NewBackup, Placed, Placement, Replicated, Restore, Restored, ServiceHandle, StoredGroup,
    Subscription, Watch, check_backup, inspect_directory, register_counters,
};
pub use backup::format::{BackupSummary, GroupBackup};
pub use backup::saving::BackupProgress;
#[doc(no_inline)]
pub use bytes::Bytes;
pub use error::backup::BackupError;
pub use error::recovery::RecoveryError;
pub use error::replica::ReplicaError;
pub use error::{CallError, MAX_WRITE_BYTES, OpenError, ReadError, TlsError, WriteError};
pub use feed::{Cursor, EventLog, EventStore, Feed, ParseCursorError};
pub use health::checksums::{ChecksumFault, ChecksumReport, ChecksumSource};
pub use health::local::{GroupVerification, HostVerification, NotReady, UnreadyGroup};
pub use health::stopping::{GroupAtRisk, StopCheck};
pub use machine::{Command, DiskStateMachine, Machine, OnDisk, Output, StateMachine};
pub use placement::report::{GroupReport, HostReport, MoveReport, PlacementReport};
pub use placement::transactional::{Keys, Transactional};
pub use placement::{
    GroupInfo, LeadershipEvent, LeadershipEvents, MoveReason, Placeable, PlacementError, Policy,
};
pub use recovery::offline::RecoveredGroup;
pub use recovery::plan::{GroupRecovery, RecoveryOutcome, RecoveryPlan};
pub use runtime::connector::Acceptor;
pub use runtime::tls::pem;
pub use service::{Context, EffectId, Effects, History, Revisions, Served, Service, Uptime, Work};
pub use settings::Divergence;
pub use status::notice::{LostValue, Notice};
pub use status::problem::{Bottleneck, Obstacle, Operation, Problem};
pub use status::{
    BusyGroup, PendingChange, ReplicaStatus, SnapshotTransfer, State, Status, Verification,
};
