//! The program with raft 0.7.0.

pub(crate) use raft_rs as raft;

#[path = "group.rs"]
pub(crate) mod group;
