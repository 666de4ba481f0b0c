//! A range-sharded key-value store on [`almadia::multi`]. `docs/many-groups.md` explains it.
//!
//! Each range of keys is a Raft group. A process has several threads, each with its own set of
//! groups. They share one WAL and one table of redb.
//!
//! A write begins in `client`, which finds the leader of its range. `server` passes it to the
//! `worker` that owns this range, which proposes it. Once it is committed, `store` applies it and
//! replies. `snapshots` copies a range to another machine.

mod client;
mod protocol;
mod server;
mod snapshots;
mod store;
mod worker;

pub use client::{Client, Failed};
pub use protocol::{Range, Route};
pub use server::{Options, init, serve};

/// The result of work that can fail in many ways, all of which are only reported.
pub type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// Returns a random number.
fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ())
}

/// Compiles the listings of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/many-groups.md")]
struct Guide;
