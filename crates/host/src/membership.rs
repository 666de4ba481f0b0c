//! Which hosts and replicas belong to a cluster and to its groups.

pub(crate) mod features;
pub(crate) mod identity;
pub(crate) mod key;
pub(crate) mod liveness;
pub(crate) mod members;
pub(crate) mod moves;
pub(crate) mod placed;
pub(crate) mod roles;
pub(crate) mod starts;
pub(crate) mod steps;
