//! How placed regions continue after they have lost a majority of their replicas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use almadia_host::{GroupReport, PlacementError};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Database;
use super::placed::describe;
use super::requests::PATIENCE;
use super::routes::PlacedGroup;
use crate::Failure;
use crate::command::{Message, Outcome, PlacedCommand};
use crate::region::{KeyRange, Region, RegionId, gaps_between};

#[derive(Default, Serialize)]
pub(crate) struct Recovered {
    /// The numbers of regions that continue with a remaining replica, and of those that have none.
    recovered: usize,
    without_replica: usize,
    /// The keys that no replica has. Each range consists of its first key and its end.
    lost: Vec<(String, Option<String>)>,
}

/// The time in which the nodes name their damaged replicas.
const ANSWERS: Duration = Duration::from_secs(1);

impl Database {
    /// Stops all damaged replicas. They still vote, so a region with too many of them could be neither repaired nor recovered.
    pub(crate) async fn stop_damaged(&self) -> Result<(), Failure> {
        self.placing.stopped.lock().clear();
        self.tell(Message::StopDamaged).await;
        let deadline = Instant::now() + 2 * PATIENCE;
        loop {
            sleep(ANSWERS).await;
            let loses_leader = |it: &&GroupReport| {
                it.leader.is_some() && 2 * self.stopped_in(it).len() >= it.replicas.len()
            };
            let report = self.placing.new_report().await?;
            match report.groups.iter().find(loses_leader) {
                None => return Ok(()),
                Some(it) if Instant::now() > deadline => {
                    return Err(format!("region {} has not stopped yet", it.name).into());
                }
                Some(_) => {}
            }
        }
    }

    pub(super) async fn stop_own_damaged(self: Arc<Self>) {
        let (node, regions) = (self.node, self.placing.files.stop_damaged());
        if !regions.is_empty() {
            self.tell(Message::Stopped { node, regions }).await;
        }
    }

    /// Returns the nodes that have stopped their replica of a region.
    fn stopped_in(&self, group: &GroupReport) -> Vec<String> {
        let stopped = self.placing.stopped.lock();
        let nodes = stopped
            .iter()
            .filter(|it| it.1.iter().any(|id| id.to_string() == group.name));
        nodes
            .map(|it| it.0.to_string())
            .filter(|it| group.replicas.contains(it))
            .collect()
    }

    /// A damaged replica still answers until its next command, which needs a leader. If there is no intact replica, it becomes that leader.
    async fn recover_region(
        &self,
        group: &GroupReport,
        listed: &[String],
    ) -> Result<(), PlacementError> {
        let mut lost = [listed, &self.stopped_in(group)].concat();
        let has_intact = group.replicas.iter().any(|it| !lost.contains(it));
        loop {
            match self.placing.host.recover(&group.name, lost.clone()).await {
                Err(PlacementError::Member(node, _))
                    if !has_intact && lost.contains(&node) && !listed.contains(&node) =>
                {
                    lost.retain(|it| *it != node)
                }
                result => return result,
            }
        }
    }

    /// Lets all placed regions continue without the nodes in `lost`. The call can be repeated after an error.
    ///
    /// Keys without a replica stay unavailable. With `may_empty`, they begin again without data.
    pub(crate) async fn recover_regions(
        &self,
        lost: &[u64],
        may_empty: bool,
    ) -> Result<Recovered, Failure> {
        let (host, mut result) = (&self.placing.host, Recovered::default());
        let mut dead = Vec::new();
        for group in host
            .report()
            .await?
            .groups
            .into_iter()
            .filter(|it| it.leader.is_none())
        {
            let listed: Vec<String> = lost.iter().map(u64::to_string).collect();
            match self.recover_region(&group, &listed).await {
                Ok(()) => result.recovered += 1,
                Err(PlacementError::NoData(name)) => dead.push(name),
                // The region can elect a leader, or waits for its parent.
                Err(PlacementError::Group(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        result.without_replica = dead.len();
        for name in dead.iter().filter(|_| may_empty) {
            drop(host.delete(name).await);
            self.change_routes(|it| drop(it.placed.remove(name)));
        }
        let (names, mut regions) = (host.names().await?, Vec::new());
        for name in names.iter().filter(|it| may_empty || !dead.contains(it)) {
            let group = host.group(name).await?;
            let region = describe(&group)
                .await
                .map_err(|_| format!("region {name} does not answer yet"))?;
            regions.extend(
                region
                    .filter(|it| it.range != KeyRange::EMPTY)
                    .map(|it| (it.range, group)),
            );
        }
        let report = host.report().await?;
        if !report.is_current || !report.groups.iter().map(|it| &it.name).eq(&names) {
            return Err("a region was split meanwhile".into());
        }
        end_overlaps(&mut regions).await?;
        // Otherwise the regions on all nodes still have these keys.
        if self.state.is_vacated()? {
            for range in gaps_between(regions.iter().map(|it| &it.0)) {
                let show = |key: &Vec<u8>| String::from_utf8_lossy(key).into_owned();
                let (start, end) = (show(&range.start), range.end.as_ref().map(show));
                tracing::error!(
                    start,
                    end,
                    is_emptied = may_empty,
                    "no replica has these keys; see `cli recover --help`"
                );
                result.lost.push((start, end));
                if may_empty {
                    self.begin_empty(range).await?;
                }
            }
        }
        Ok(result)
    }

    async fn begin_empty(&self, range: KeyRange) -> Result<(), Failure> {
        // A second attempt has to find the same group.
        let mut hasher = DefaultHasher::new();
        range.start.hash(&mut hasher);
        let id = if range.start.is_empty() {
            RegionId::FIRST
        } else {
            RegionId(hasher.finish() >> 11)
        };
        let group = self.group_for(id).await?;
        group
            .write(PlacedCommand::Open(Region::instead_of_lost(range)).encode())
            .await?;
        Ok(())
    }
}

async fn end_overlaps(regions: &mut [(KeyRange, PlacedGroup)]) -> Result<(), Failure> {
    regions.sort_by(|first, second| first.0.start.cmp(&second.0.start));
    for ((range, group), (next, _)) in regions.iter().zip(regions.iter().skip(1)) {
        // The remaining replica may have missed a split.
        if range.contains(&next.start)
            && group
                .write(
                    PlacedCommand::Cede {
                        at: next.start.clone(),
                    }
                    .encode(),
                )
                .await?
                .0
                == Outcome::Held
        {
            return Err("a backup is starting".into());
        }
    }
    Ok(())
}
