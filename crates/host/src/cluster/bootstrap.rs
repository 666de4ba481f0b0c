//! The bootstrap of a new cluster.

pub(crate) mod agreement;
