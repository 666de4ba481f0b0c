//! Translates the host's comparison of replicas for `cluster.verify`. `state/verifying.rs` supplies
//! the data.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Database;
use super::routes::Group;
use crate::command::Digest;
use crate::keys::{ServiceError, invalid};
use crate::region::RegionId;

/// The timeout for the slowest replica. `cli verify` waits a little longer.
const READING: Duration = Duration::from_secs(120);

impl Database {
    /// Returns the checksum of each replica of a region, by the ids of their nodes.
    pub(crate) async fn verify(&self, id: RegionId) -> Result<BTreeMap<u64, Digest>, ServiceError> {
        let route = self.routes().values().find(|it| it.id == id).cloned();
        let route = route.ok_or_else(|| invalid("this node does not know the region, or it does not answer; `cluster.status` lists the regions"))?;
        let group = match &route.group {
            Group::Shared(_) => id.0,
            Group::Placed(group) => group.id(),
        };
        let found = self.admin.with_timeout(READING).checksums(group).await;
        let found = found.map_err(|it| {
            ServiceError::Unavailable(format!("region {id} was not compared: {}", it.reason))
        })?;
        Ok(found
            .into_iter()
            .map(|(name, it)| (name.parse().unwrap_or(0), it))
            .collect())
    }
}
