//! What has gone wrong in other implementations, and must not here: one test for each scenario of
//! `scenarios.txt` that no other test shows, named after its id there.
//!
//! `rules.txt` lists the rules of Raft with their code and their tests. `table.rs` checks both
//! files.

mod elections;
mod insight;
mod leases;
mod limits;
mod log;
mod many_groups;
mod membership;
mod reads;
mod snapshots;
mod steering;
mod table;
mod transfer;
