//! The nodes of format 1 of `almadia-store`.
//!
//! This is the server of the first release, with its protocol, its log and its commands. A cluster of that release is upgraded
//! one node at a time, so new programs have to take part in it as old ones do. [`server::serve`] does that until all members
//! run a new program. Then one log entry per region ends the old cluster, and all nodes continue with the same state: see
//! [`ending`].
//!
//! Nothing is added here. Only faults that endanger data are fixed.

pub mod api;
pub mod applier;
pub mod command;
pub mod data_dir;
pub mod ending;
pub mod kv;
pub mod log;
pub mod log_writer;
pub mod raft;
pub mod region;
pub mod routes;
pub mod server;
pub mod service;
pub mod snapshot;
pub mod state;
pub mod tls;
pub mod transport;
