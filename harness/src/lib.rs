//! Tests for software that uses almadia. This crate runs whole clusters in one process, injects
//! faults, and checks the safety properties of Raft.
//!
//! * [`Cluster`] runs nodes step by step, for scenario tests. Its nodes use a [`Store`] that can be
//!   cloned. After a simulated crash, a node starts from a copy of its store that contains only
//!   durable writes. To test a store that has its own files, use [`storage`] instead.
//! * [`run`] makes a random run from a seed and a [`Profile`]. It returns the first violation, if
//!   there is one.
//! * [`Trace`] is the record of a run, and [`timeline`](timeline()) creates a page that shows the
//!   run in a browser. [`Cluster::record`] records a cluster of this crate. A [`TraceRecorder`]
//!   records any other cluster.
//! * [`multi`] runs sets of many groups, with splits and moves, also in your own run loop.
//! * [`storage`] tests any log store. It can also check a store at run time.
//! * [`recorder`] records all calls on a node, and replays them.
//! * `service`, with the feature `host`, runs whole services of `almadia-host`. Use it to test your
//!   own state machine.
//! * [`script`] runs files of directives, and compares their output with the expected output.
//!
//! The same seed always produces the same run, because no result depends on threads, clocks or
//! unordered maps. After every call, the checkers verify the five properties of Raft's Figure 3 and
//! the durability rules.

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod action;
mod checker;
mod cluster;
mod dice;
mod digest;
mod disk;
mod duty;
mod embedder;
mod host;
mod kind;
mod mistake;
pub mod model;
pub mod multi;
mod network;
mod node;
mod output;
mod panics;
mod profile;
#[cfg(feature = "raft-rs")]
mod raft_rs;
pub mod recorder;
mod scenario;
pub mod script;
#[cfg(all(feature = "host", any(unix, windows)))]
pub mod service;
mod settings;
mod shrink;
mod simulation;
mod spec;
mod state_machine;
mod stats;
pub mod storage;
pub mod text;
mod timeline;
mod trace;
mod unreliable;
mod violation;

pub use crate::action::{Action, MachineAction, OnLink, Request, Steering};
pub use crate::cluster::{Cluster, Outcomes, PARTITION_TICKS, RECOVERY_TICKS};
pub use crate::dice::Dice;
pub use crate::digest::Digest;
pub use crate::disk::EmbedderFault;
pub use crate::duty::Duty;
pub use crate::embedder::{Embedder, Machine, Registers, Simulated, Store};
pub use crate::host::{DiskMode, Life, MachineSetup};
pub use crate::kind::{Embedding, Kind};
pub use crate::mistake::Mistake;
pub use crate::profile::{Calls, Membership, Mix, Profile, Ticking};
pub use crate::scenario::Scenario;
pub use crate::settings::{Checks, Settings};
pub use crate::simulation::{record, run, run_with, spec_trace};
pub use crate::state_machine::StateMachine;
pub use crate::stats::{Across, ByKind, MixedStats, Stats};
pub use crate::timeline::timeline;
pub use crate::trace::{SnapshotStage, Trace, TraceError, TraceEvent, TraceRecorder, What};
pub use crate::unreliable::{Answers, Unreliable};
pub use crate::violation::{Impossible, Violation, ViolationKind};
