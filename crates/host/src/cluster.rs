//! This host in its cluster.

pub(crate) mod bootstrap;
pub(crate) mod inquiry;
pub(crate) mod recovery;
pub(crate) mod start;
