//! How placed regions continue after they have lost a majority of their replicas.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::{fs, io};

use almadia_host::PlacementError;
use serde::Serialize;
use tokio::task::block_in_place;

use super::Database;
use super::migration::load;
use super::placed::describe;
use crate::Failure;
use crate::command::{Outcome, PlacedCommand};
use crate::region::{KeyRange, Region, RegionId, gaps_between};
use crate::state::{Export, State, content_bounds};

/// The folder in the directory of a node into which an operator can copy the files of regions without a replica.
pub(crate) const RESCUED: &str = "rescued";

#[derive(Default, Serialize)]
pub(crate) struct Recovered {
    /// The numbers of regions that continue with a remaining replica, and with a rescued file.
    recovered: usize,
    rescued: usize,
    /// The ranges that begin again without data, each with its first key and its end.
    emptied: Vec<(String, Option<String>)>,
}

/// The file of a replica, with its range and its number of changes.
type Rescued = (State, KeyRange, u64);

fn find_rescued(path: &Path, found: &mut Vec<Rescued>) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|it| find_rescued(&it?.path(), found));
    }
    if path.extension().is_some_and(|it| it == "redb") {
        let state = State::open_placed(path)?;
        // The file of a new region can also contain its parent.
        let newest = state.regions()?.into_iter().max_by_key(|it| it.1.version);
        if let Some((id, region)) = newest
            && let Some(ledger) = state.ledger(id)?
        {
            found.push((state, region.range, ledger.changes));
        }
    }
    Ok(())
}

impl Database {
    /// Lets all placed regions continue without the nodes in `lost`. The call can be repeated after an error.
    pub(crate) async fn recover_regions(&self, lost: &[u64]) -> Result<Recovered, Failure> {
        let (host, mut result) = (&self.placing.host, Recovered::default());
        for group in host
            .report()
            .await?
            .groups
            .into_iter()
            .filter(|it| it.leader.is_none())
        {
            match host
                .recover(&group.name, lost.iter().map(u64::to_string))
                .await
            {
                Ok(()) => result.recovered += 1,
                Err(PlacementError::NoData(name)) => drop(host.delete(&name).await),
                // The region can elect a leader, or waits for its parent.
                Err(PlacementError::Group(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let (names, mut regions) = (host.names().await?, Vec::new());
        for name in &names {
            let group = host.group(name).await?;
            let region = describe(&group)
                .await
                .map_err(|it| format!("region {name} does not answer yet: {it}"))?;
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
        // Otherwise the regions on all nodes still have these keys.
        if self.state.is_vacated()? {
            self.fill(gaps_between(regions.iter().map(|it| &it.0)), &mut result)
                .await?;
        }
        Ok(result)
    }

    async fn fill(&self, mut gaps: Vec<KeyRange>, result: &mut Recovered) -> Result<(), Failure> {
        let mut files = Vec::new();
        if !gaps.is_empty() {
            block_in_place(|| find_rescued(&self.placing.rescued, &mut files))?;
        }
        while let Some(mut range) = gaps.pop() {
            let edges = files
                .iter()
                .flat_map(|it| it.1.end.iter().chain([&it.1.start]));
            if let Some(edge) = edges
                .filter(|it| **it > range.start && range.contains(it))
                .min()
            {
                gaps.push(KeyRange {
                    start: edge.clone(),
                    end: range.end.replace(edge.clone()),
                });
            }
            // A second attempt has to find the same group.
            let mut hasher = DefaultHasher::new();
            range.start.hash(&mut hasher);
            let id = if range.start.is_empty() {
                RegionId::FIRST
            } else {
                RegionId(hasher.finish() >> 11)
            };
            let group = self.group_for(id).await?;
            if let Some((file, ..)) = files
                .iter()
                .filter(|it| it.1.contains(&range.start))
                .max_by_key(|it| it.2)
            {
                let [data, ..] = content_bounds(id, &range);
                load(&group, Export::of(file.kv.view(), [data])).await?;
                result.rescued += 1;
            } else {
                let show = |key: &Vec<u8>| String::from_utf8_lossy(key).into_owned();
                result
                    .emptied
                    .push((show(&range.start), range.end.as_ref().map(show)));
                tracing::error!(range = ?result.emptied.last(), "no node has the data of these keys; they begin again without data");
            }
            group
                .write(PlacedCommand::Open(Region::instead_of_lost(range)).encode())
                .await?;
        }
        Ok(())
    }
}
