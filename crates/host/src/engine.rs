//! Building blocks of a host, for programs that bring their own threads and connections.
//!
//! These parts lack the decisions that keep a whole host working, such as the limit of the log and the supervision of
//! connections. Use [`Host`](crate::Host) instead.

#[doc(inline)]
pub use crate::parts::{
    command, formation, group, members, pace, pipeline, recovery, replica, requests, starts,
    storage,
};
