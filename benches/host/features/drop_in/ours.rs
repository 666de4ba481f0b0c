//! The program with this crate.

pub(crate) use ::raft;

#[path = "group.rs"]
pub(crate) mod group;
