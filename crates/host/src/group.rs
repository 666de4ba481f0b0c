//! The Raft groups on this host.

pub(crate) mod opener;
pub(crate) mod pace;
mod peers;
pub(crate) mod pipeline;
pub(crate) mod raft;
mod reads;
pub(crate) mod running;
pub(crate) mod turns;
mod writes;
