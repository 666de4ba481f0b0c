#![doc = include_str!("../README.md")]

// Its macro is in scope only for the modules below.
#[macro_use]
mod planted;

#[path = "runtime/directory.rs"]
mod directory;
#[deprecated(note = "use `Host`, which makes the decisions that these parts lack")]
pub mod engine;
mod error;
mod files;
mod host;
#[doc(hidden)]
pub mod host_engine;
#[path = "runtime/lock.rs"]
mod lock;
pub mod log;
mod machine;
mod parts;
mod placement;
mod problem;
mod runtime;
mod service;
mod small;
pub mod snapshots;
mod status;

#[doc(no_inline)]
pub use almadia::LogIndex;
#[doc(no_inline)]
pub use bytes::Bytes;
pub use error::{CallError, MAX_WRITE_BYTES, OpenError, ReadError, TlsError, WriteError};
pub use host::{
    Config, FirstMember, Host, HostBuilder, LocalReplica, Placed, Placement, Replicated,
    ServiceHandle,
};
pub use host_engine::{Divergence, RecoveredGroup};
pub use machine::{Command, DiskStateMachine, Machine, OnDisk, Output, StateMachine};
pub use parts::replica::ReplicaError;
pub use placement::report::{GroupReport, HostReport, MoveReport, PlacementReport};
pub use placement::{GroupInfo, MoveReason, Placeable, PlacementError, Policy};
pub use problem::{Obstacle, Operation, Problem};
pub use service::{Context, Served, Service};
pub use status::{PendingChange, ReplicaStatus, SnapshotTransfer, State, Status, Verification};
