//! Translates the host's comparison of replicas for `cluster.verify`. `state/verifying.rs` supplies the data.

use std::collections::BTreeMap;
use std::time::Duration;

use almadia_host::Verification;
use almadia_store_front::keys::{ServiceError, invalid};
use tokio::time::sleep;

use super::requests::{PATIENCE, no_leader};
use super::routes::Group;
use super::{Database, LOOK, explain};
use crate::Failure;
use crate::command::Digest;
use crate::region::RegionId;

/// The time limit for the slowest replica. `cli verify` waits a little longer.
const READING: Duration = Duration::from_secs(120);

const SILENT: &str = "no answer; `cli health` on that node shows why";

impl Group {
    async fn verify(&self) -> Result<Verification, Failure> {
        Ok(match self {
            Self::Shared(group) => group.with_timeout(READING).verify().await?,
            Self::Placed(group) => group.with_timeout(READING).verify().await?,
        })
    }

    /// Returns when the group answers no read. So a failed region does not take as long as a large one may.
    async fn silence(&self) {
        let mut answers = true;
        while answers {
            sleep(LOOK).await;
            answers = match self {
                Self::Shared(group) => group.with_timeout(PATIENCE).read(|_| ()).await.is_ok(),
                Self::Placed(group) => group.with_timeout(PATIENCE).ready().await.is_ok(),
            };
        }
    }
}

impl Database {
    /// Returns the checksum of each replica of a region, by the ids of their nodes.
    pub(crate) async fn verify(&self, id: RegionId) -> Result<BTreeMap<u64, Digest>, ServiceError> {
        let route = self.routes().values().find(|it| it.id == id).cloned();
        let route = route.ok_or_else(|| invalid("this node does not know the region, or it does not answer; `cluster.status` lists the regions"))?;
        let status = route.shared().unwrap_or(&self.first).status();
        if status.leader.is_none() {
            return Err(ServiceError::Unavailable(
                "this node knows no leader".to_owned(),
            ));
        }
        // Such nodes would compare their snapshots with each other, and report equal replicas as diverged.
        if let Some(old) = status.replicas.values().find(|it| it.lacks_checksums) {
            return Err(ServiceError::Unavailable(format!(
                "node {} runs an older release; ask that node, or finish the upgrade",
                old.name
            )));
        }
        let found = tokio::select! {
            found = route.group.verify() => found.map_err(|it| explain(&it)),
            () = route.group.silence() => Err(no_leader(&route)),
        };
        let found = found.map_err(ServiceError::Unavailable)?;
        let own = route.shared().map(|_| self.node.to_string());
        let names = [found.same, found.different, found.unknown]
            .into_iter()
            .flatten();
        let digest = |name: String| {
            let failure = || {
                found
                    .failures
                    .get(&name)
                    .map_or(SILENT, String::as_str)
                    .to_owned()
            };
            (
                name.parse().unwrap_or(0),
                found.checksums.get(&name).copied().ok_or_else(failure),
            )
        };
        Ok(names.chain(own).map(digest).collect())
    }
}
