//! A replicated key-value store on the core of almadia. `docs/run-loop.md` explains it.
//!
//! A write takes this way:
//!
//! 1. `client` sends it to `server`, which queues it for the run loop in `node`.
//! 2. The loop proposes it, and keeps the caller in its `Replies`.
//! 3. `transport` sends the entry to the peers, while `writer` stores it in the `log`.
//! 4. When the entry is committed, the loop applies it to the `state`, and answers the caller.

pub mod client;
pub mod log;
mod node;
pub mod rpc;
pub mod server;
pub mod state;
mod transport;
mod writer;
