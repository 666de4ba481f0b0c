//! Splits of regions: on request, and with placement also when a region is too large.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::PlacementError;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::requests::REQUEST_TIMEOUT;
use super::routes::PlacedGroup;
use super::{Database, LOOK, explain};
use crate::Failure;
use crate::command::{Command, Outcome, PlacedCommand};
use crate::keys::{ServiceError, invalid};
use crate::region::RegionId;

/// The timeout for the split of a placed region. It waits for a move, and copies the region.
const COPY: Duration = Duration::from_secs(30);
/// The number of regions that a node splits by itself at the same time.
const MAX_SPLITS: usize = 4;

impl Database {
    /// Splits the region that contains this key. The key becomes the first key of a new region.
    /// Returns the id of the new region. Fails if the region was not split, or if the outcome is
    /// unknown.
    pub(crate) async fn split(&self, at: Vec<u8>) -> Result<RegionId, ServiceError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let (route, new) = (self.route_of(&at), RegionId::random());
            if route.as_ref().is_some_and(|route| route.range.start == at) {
                return Err(invalid("a region already begins at this key"));
            }
            let is_split = match route.as_ref().and_then(|it| Some((it.id, it.placed()?))) {
                Some((id, group)) => self
                    .split_placed(id, group, &at, new)
                    .await
                    .map_err(|it| ServiceError::OutcomeUnknown(explain(&it)))?,
                None => self.split_shared(&at, new).await?,
            };
            if is_split {
                return Ok(new);
            }
            self.pause(deadline, "another split or a backup came first".to_owned())
                .await?;
        }
    }

    /// Returns false if the region is placed.
    async fn split_shared(&self, at: &[u8], new: RegionId) -> Result<bool, ServiceError> {
        self.check_space()?;
        let outcome = self
            .send(
                at,
                |_| true,
                Command::Split {
                    at: at.to_vec(),
                    new,
                }
                .encode()
                .into(),
            )
            .await?;
        if outcome == Outcome::Unintelligible {
            return Err(invalid(
                "a node has an older version; update all nodes first",
            ));
        }
        // Until the new region is open on this node, requests for its keys would have to wait.
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while outcome == Outcome::Done
            && !self.routes().contains_key(at)
            && self.pause(deadline, String::new()).await.is_ok()
        {}
        Ok(outcome == Outcome::Done)
    }

    /// Returns false if the region has refused.
    async fn split_placed(
        &self,
        parent: RegionId,
        group: &PlacedGroup,
        at: &[u8],
        new: RegionId,
    ) -> Result<bool, Failure> {
        let (name, at) = (new.to_string(), at.to_vec());
        group
            .write(
                PlacedCommand::Intend {
                    at: at.clone(),
                    new,
                }
                .encode(),
            )
            .await?;
        let [own, other] = [
            PlacedCommand::Cede { at: at.clone() },
            PlacedCommand::Inherit { parent, at },
        ]
        .map(PlacedCommand::encode);
        let split = async {
            group.with_timeout(COPY).split(&name, own, other).await?;
            self.learn_route(&name).await
        };
        let is_split = match split.await {
            // Each node deletes a new region without keys.
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(PlacementError::SplitAborted | PlacementError::NoSuchGroup(_))
                ) =>
            {
                false
            }
            is_split => is_split?,
        };
        drop(self.learn_route(group.name()).await);
        Ok(is_split)
    }

    /// Splits the regions that this node leads as soon as they are too large.
    pub(super) async fn split_large(self: &Arc<Self>) {
        let mut running: BTreeMap<RegionId, JoinHandle<_>> = BTreeMap::new();
        loop {
            sleep(LOOK / 2).await;
            for replica in self
                .placing
                .host
                .local_replicas()
                .await
                .into_iter()
                .filter(|it| it.is_leader)
            {
                running.retain(|_, it| !it.is_finished());
                let route = self.sources.lock().placed.get(&replica.group.name).cloned();
                let Some((route, file)) = route.zip(self.placing.files.get(replica.group.id))
                else {
                    continue;
                };
                let (id, bytes) = (
                    route.id,
                    file.ledger(route.id)
                        .ok()
                        .flatten()
                        .map_or(0, |it| it.bytes),
                );
                if bytes <= self.placing.options.region_bytes
                    || running.len() >= MAX_SPLITS
                    || running.contains_key(&id)
                    || self.disk.why_full().is_some()
                {
                    continue;
                }
                let (Ok(Ok(Some(at))), Some(group)) = (
                    spawn_blocking(move || file.key_after(id, bytes / 2)).await,
                    route.placed().cloned(),
                ) else {
                    continue;
                };
                let database = Arc::clone(self);
                let split = async move {
                    match database
                        .split_placed(id, &group, &at, RegionId::random())
                        .await
                    {
                        Ok(true) => tracing::info!(
                            region = id.0,
                            bytes,
                            "the region was too large, and was split"
                        ),
                        Ok(false) => {}
                        Err(error) => {
                            tracing::warn!(region = id.0, %error, "cannot split the region; the node tries again")
                        }
                    }
                };
                running.insert(id, tokio::spawn(split));
            }
        }
    }
}
