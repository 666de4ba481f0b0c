//! Programs for raft 0.7 do the same with this crate.
//!
//! `node.rs` is such a program. It is compiled with each of the two crates, and every scenario runs
//! in clusters of either crate, and of both. Only the result is compared: how many rounds a cluster
//! needs for it may differ. `rows.rs` contains smaller ones, and `generated.rs` builds programs
//! from random choices.

#![expect(
    clippy::duplicate_mod,
    reason = "the same program runs with both crates"
)]

mod behaviour;
mod cluster;
mod durability;
mod generated;
#[cfg(any(feature = "protobuf-2", feature = "protobuf-codec"))]
mod loops;
#[cfg(feature = "protobuf-2")]
mod messages;
mod ours;
mod scenarios;
mod theirs;

use std::path::PathBuf;

/// How a program calls its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// It does everything, and then calls `advance`.
    Plain,
    /// It applies entries after `advance`.
    AdvanceFirst,
    /// Another thread applies entries.
    ApplyLater,
    /// Another thread waits for the disk.
    PersistLater,
}

const STYLES: [Style; 4] = [
    Style::Plain,
    Style::AdvanceFirst,
    Style::ApplyLater,
    Style::PersistLater,
];

/// The state machine of a node. It survives restarts.
#[derive(Clone, Debug, Default)]
pub(crate) struct List {
    pub(crate) applied: u64,
    pub(crate) texts: Vec<String>,
}

/// How a node is started.
pub(crate) struct Start {
    pub(crate) id: u64,
    /// The members of a new cluster, or none if the node joins later.
    pub(crate) voters: Vec<u64>,
    pub(crate) style: Style,
    /// Where it keeps its log. `None` for a log in memory.
    pub(crate) folder: Option<PathBuf>,
    pub(crate) list: List,
}

/// A change of the members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
    pub(crate) removed: Vec<u64>,
    /// Whether it needs another change to end it.
    pub(crate) is_explicit: bool,
}

/// A message on its way from one process to another.
pub(crate) struct Mail {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) has_snapshot: bool,
    pub(crate) bytes: Vec<u8>,
}

/// What a scenario does with a node, whichever crate it uses.
pub(crate) trait Member {
    fn tick(&mut self);
    fn campaign(&mut self);
    fn propose(&mut self, data: &str) -> Result<(), String>;
    fn change(&mut self, change: Change) -> Result<(), String>;
    fn read(&mut self, context: &str);
    fn transfer(&mut self, to: u64);
    fn step(&mut self, message: &[u8]) -> Result<(), String>;
    fn snapshot_arrived(&mut self, at: u64);
    /// Removes all applied entries but the last from the log.
    fn compact(&mut self);
    fn list(&self) -> &List;
    /// Does what the node wants, and returns its messages.
    fn work(&mut self) -> Vec<Mail>;
    /// Describes the node.
    fn state(&self) -> String;
    /// Returns what the state machine has applied, and which reads were answered.
    fn applied(&self) -> String;
}
