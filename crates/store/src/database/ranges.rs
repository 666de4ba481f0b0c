//! Whether the ranges of the placed regions fit together after a recovery or a restore.
//!
//! `almadia-host` knows only the names of the groups. So it cannot notice keys that belong to no
//! region, or to two.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use almadia_host::{Placement, PlacementError, Policy};

use super::placed::{describe, group_for};
use super::routes::PlacedGroup;
use crate::Failure;
use crate::command::{Outcome, PlacedCommand};
use crate::region::{KeyRange, Region, RegionId};

/// Asks all regions for their ranges, except those with the names in `skipped`. Fails while regions
/// split, or are being restored.
pub(crate) async fn placed_ranges(
    host: &Placement,
    skipped: &[String],
) -> Result<Vec<(KeyRange, PlacedGroup)>, Failure> {
    let (names, mut regions) = (host.names().await?, Vec::new());
    for name in names.iter().filter(|it| !skipped.contains(it)) {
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
    let mut report = host.report().await?;
    // The keys of these regions would count as lost.
    if let Some(name) = report.restoring.pop() {
        return Err(PlacementError::Restoring(name).into());
    }
    if !report.is_current || !report.groups.iter().map(|it| &it.name).eq(&names) {
        return Err("a region was split meanwhile".into());
    }
    Ok(regions)
}

/// Creates a region without data for keys that belong to none.
pub(crate) async fn begin_empty(
    host: &Placement,
    policy: Policy,
    range: KeyRange,
) -> Result<(), Failure> {
    // A second attempt has to find the same group.
    let mut hasher = DefaultHasher::new();
    range.start.hash(&mut hasher);
    let id = if range.start.is_empty() {
        RegionId::FIRST
    } else {
        RegionId(hasher.finish() >> 11)
    };
    // The operator has declared the nodes lost that may have had a region with this name.
    host.force_unsafe_reuse(&id.to_string()).await?;
    let group = group_for(host, id, policy).await?;
    group
        .write(PlacedCommand::Open(Region::instead_of_lost(range)).encode())
        .await?;
    Ok(())
}

pub(super) async fn end_overlaps(regions: &mut [(KeyRange, PlacedGroup)]) -> Result<(), Failure> {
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
