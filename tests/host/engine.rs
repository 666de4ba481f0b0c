//! The engine: one write is applied once, one cluster is formed, and members change, whatever
//! fails.

mod compaction;
mod first_state;
mod formation;
mod list;
mod recovery;
mod replica;
mod snapshots;
