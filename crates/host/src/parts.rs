//! The parts from which the engine of a host is built: the formation of a cluster, one Raft group, and its replicated state.
//!
//! This code uses no threads, clocks or sockets, and accesses files only through the trait [`Files`](crate::log::Files). The
//! public items are released under the name [`engine`](crate::engine), so their types and signatures cannot change.

pub mod command;
pub mod formation;
pub mod group;
pub(crate) mod group_file;
mod group_list;
pub(crate) mod items;
pub mod members;
mod moves;
pub mod pace;
mod peers;
pub mod pipeline;
pub(crate) mod placed;
mod reads;
pub mod recovery;
pub mod replica;
pub mod requests;
pub(crate) mod roles;
pub mod starts;
mod state;
pub mod storage;
mod writes;

pub(crate) use self::group_list::GroupNews;
pub(crate) use self::state::Owner;
