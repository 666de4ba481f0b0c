//! The work that the benches give to almadia and to raft-rs.
//!
//! Owns the workloads and how they are timed: entries, reads and ticks of one cluster, how their
//! cost grows, and many groups at once. A cluster runs in one thread, on the in-memory store of its
//! library, and passes its messages by value. So neither a codec nor a disk is in the figures of a
//! cluster, and what several nodes can share of a message they share: with almadia the entries,
//! which raft-rs copies for each message and each store.

pub mod almadia_side;
pub mod cluster;
pub mod groups;
#[cfg(feature = "raft-rs")]
pub mod growth;
pub mod library;
#[cfg(feature = "raft-rs")]
pub mod raft_rs_side;
pub mod rounds;
#[cfg(feature = "raft-rs")]
pub mod workloads;

use std::sync::OnceLock;

/// Logs are cut when they hold this many entries, on every side.
pub const KEPT: u64 = 1024;

/// What every side may send in a message.
pub const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// How many messages every side may have on their way.
pub const MAX_INFLIGHT: usize = 256;

/// A logger that says nothing, which all nodes share that want one.
pub fn silent() -> &'static slog::Logger {
    static SILENT: OnceLock<slog::Logger> = OnceLock::new();
    SILENT.get_or_init(|| slog::Logger::root(slog::Discard, slog::o!()))
}

/// The command that is proposed. Each proposal is in bytes of its own, as a client's would be.
#[must_use]
pub fn command(bytes: usize) -> Vec<u8> {
    vec![7; bytes]
}

/// Puts the messages behind those that wait to be delivered. Mostly there are none.
fn pass_on<M>(messages: &mut Vec<M>, mail: &mut Vec<M>) {
    if !messages.is_empty() {
        mail.append(messages);
    }
}
