//! A small distributed key-value database, which uses `almadia-host` to replicate its data.
//!
//! You can copy this crate as an example for your own service. It shows how several Raft groups can
//! share one database on the disk. `almadia-host` replicates the commands and the list of members.
//! This crate defines the commands, the keys and the regions. Its README describes the modules.

mod admin;
mod api;
mod bench;
mod check;
mod cli;
pub mod client;
mod command;
mod commands;
mod database;
mod directory;
mod disk;
#[cfg(feature = "format-1")]
mod format_1;
mod keys;
mod kv;
mod metrics;
mod offline;
mod options;
mod parts;
pub mod processes;
mod region;
mod restore;
mod server;
mod state;
mod telemetry;
pub mod tls;

pub use self::commands::main;

/// The reason why a command has failed. An operator sees its message.
type Failure = Box<dyn std::error::Error + Send + Sync>;
