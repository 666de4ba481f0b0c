//! How a cluster turns placement on while it works. A new cluster takes the same way with its one
//! empty region.
//!
//! The leader of each region on all nodes splits off what is too large. It seals the rest, which
//! then refuses all requests, loads it into a placed region with the same id, and opens that one.
//! Each step can be repeated, also by two nodes at once. In the end, the old groups and their data
//! are removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use almadia_host::{Policy, State};
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::placed::{explain, group_for};
use super::routes::PlacedGroup;
use super::{Database, LOOK, OWN_REQUEST, Route};
use crate::Failure;
use crate::command::{Command, Outcome, PlacedCommand};
use crate::region::{Region, RegionId, SEALED, gaps};
use crate::state::{Export, content_bounds};

/// The number of replicas if only `--zone` turns placement on.
pub(crate) const REPLICAS: usize = 3;
/// Smaller regions come from later splits, which run side by side.
const MIN_CHUNK_BYTES: u64 = 1 << 20;

/// Copies records into a region that is not open yet.
async fn load(group: &PlacedGroup, mut records: Export) -> Result<(), Failure> {
    loop {
        let chunk = block_in_place(|| records.next_chunk())?;
        if chunk.is_empty()
            || group.write(PlacedCommand::Load(chunk).encode()).await?.0 != Outcome::Done
        {
            return Ok(());
        }
    }
}

impl Database {
    pub(super) async fn follow_options(&self) {
        let mut is_told = self.placing.options.replicas.is_none() && !self.placing.has_zone;
        loop {
            let mut pause = LOOK / 2;
            if self.first.status().state == State::Running {
                let error = self.step(&mut is_told).await.err().map(|it| explain(&it));
                let known = std::mem::replace(&mut *self.placing.obstacle.lock(), error.clone());
                if error.is_some() && error != known {
                    tracing::warn!(error, "placement has to wait; the node tries again");
                }
                pause *= if error.is_some() { 4 } else { 1 };
            }
            sleep(pause).await;
        }
    }

    async fn step(&self, is_told: &mut bool) -> Result<(), Failure> {
        let first = self.first.with_timeout(OWN_REQUEST);
        if !*is_told {
            // Afterwards, all nodes know the commands for placement.
            self.placing.host.enable().await?;
            let stored = first.read_confirmed(|_| self.state.replicas()).await??;
            let replicas = self
                .placing
                .options
                .replicas
                .map(usize::from)
                .or(stored)
                .unwrap_or(REPLICAS);
            if stored != Some(replicas) {
                first.write(Command::Place(replicas).encode()).await?;
                tracing::warn!(
                    replicas,
                    before = stored,
                    "this node has set the number of replicas for the whole cluster"
                );
            }
            *is_told = true;
        }
        let Some(replicas) = self.state.replicas()? else {
            return Ok(());
        };
        if self.state.is_recovered()? {
            self.recover_regions(&[], false).await?;
            if self.state.is_vacated()? {
                block_in_place(|| self.state.set_recovered(false))?;
            }
        }
        if !self.state.is_vacated()? {
            self.migrate().await?;
        } else if first.is_leader() {
            for id in first.groups() {
                timeout(OWN_REQUEST, first.delete_group(id)).await??;
            }
        }
        let (policy, report) = (
            self.policy()?,
            self.placing.report().filter(|_| first.is_leader()),
        );
        for group in report
            .iter()
            .flat_map(|it| &it.groups)
            .filter(|it| !(policy.replicas..=replicas).contains(&it.policy.replicas))
        {
            self.placing
                .host
                .set_policy(&group.name, policy.clone())
                .await?;
        }
        Ok(())
    }

    /// A cluster with too few nodes has each region on all of them.
    pub(crate) fn policy(&self) -> Result<Policy, Failure> {
        Ok(Policy::replicas(
            self.state
                .replicas()?
                .unwrap_or(REPLICAS)
                .min(self.first.status().members.len()),
        ))
    }

    async fn migrate(&self) -> Result<(), Failure> {
        for route in self.routes().values() {
            if route.shared().is_some_and(|it| it.is_leader()) {
                self.place(route).await?;
            }
        }
        let regions = self.state.regions()?;
        let is_placed = |(id, it): (&RegionId, &Region)| {
            it.is_sealed() && self.sources.lock().placed.contains_key(&id.to_string())
        };
        if self.first.is_leader() && gaps(&regions).is_empty() && regions.iter().all(is_placed) {
            timeout(OWN_REQUEST, self.first.write(Command::Vacate.encode())).await??;
            tracing::info!("all regions are placed");
        }
        Ok(())
    }

    async fn place(&self, route: &Route) -> Result<(), Failure> {
        // The old region keeps working until the new one can take its data.
        let id = route.id;
        let group = group_for(&self.placing.host, id, self.policy()?).await?;
        group.write(Command::Release(0).encode()).await?;
        let (state, bytes) = (
            Arc::clone(&self.state),
            MIN_CHUNK_BYTES.max(self.placing.options.region_bytes / 4 * 3),
        );
        if let Some(at) = spawn_blocking(move || state.key_after(id, bytes)).await?? {
            timeout(
                OWN_REQUEST,
                route.write(
                    Command::Split {
                        at,
                        new: RegionId::random(),
                    }
                    .encode(),
                ),
            )
            .await??;
        }
        timeout(OWN_REQUEST, route.write(Command::Hold(SEALED).encode())).await??;
        // If the region is not sealed, a backup holds it.
        if let Some(region) = self.state.region(id)?.filter(Region::is_sealed) {
            load(
                &group,
                Export::of(self.state.kv.view(), content_bounds(id, &region.range)),
            )
            .await?;
            group
                .write(
                    PlacedCommand::Open(Region {
                        held_by: None,
                        ..region
                    })
                    .encode(),
                )
                .await?;
            self.learn_route(group.name()).await?;
            tracing::info!(region = id.0, "the region is placed");
        }
        Ok(())
    }

    pub(super) fn forget_vacated(&self) {
        self.groups.lock().clear();
        self.unopened.lock().clear();
        if !self.sources.lock().shared.is_empty() {
            self.change_routes(|it| it.shared.clear());
        }
        self.has_gap
            .fetch_and(self.lacks_routes(), Ordering::Relaxed);
    }
}
