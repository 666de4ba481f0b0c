//! The work of a node for placed regions: it learns their keys, and reports their state.
//!
//! `almadia-host` decides on which nodes they live. The name of a placed group is the id of its
//! region.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use almadia_host::{
    GroupReport, HostBuilder, LocalReplica, OnDisk, Placement, PlacementError, PlacementReport,
    Policy,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::routes::{Group, PlacedGroup};
use super::{Database, LOOK, OWN_REQUEST, Route};
use crate::Failure;
use crate::command::Command;
use crate::options::Options;
use crate::region::{KeyRange, Region, RegionId, gaps_between};
use crate::state::{Question, RegionFiles};

const KIND: &str = "region";
pub(super) const CONTINUATION: &str = "if it no longer runs, repeat `almadia-store restore` on its node or on another stopped one, or run `cli abandon-restore`";
/// The shortest time between two reads of the list of regions.
const SOON: Duration = Duration::from_millis(20);
/// The time between two reports.
const SURVEY: Duration = Duration::from_secs(1);

/// Lets a host keep placed regions. Each node does this, because another one can turn placement on.
pub(crate) fn with_regions(host: HostBuilder, files: &Arc<RegionFiles>) -> HostBuilder {
    let (opener, remover) = (Arc::clone(files), Arc::clone(files));
    host.kind_on_disk(
        KIND,
        move |group| opener.open(group.id, &group.name).map(OnDisk),
        move |group| remover.remove(group.id),
    )
}

pub(crate) struct Placing {
    pub(crate) host: Placement,
    pub(super) files: Arc<RegionFiles>,
    pub(super) options: crate::options::Placing,
    pub(super) has_zone: bool,
    /// The regions whose damaged replicas each node has stopped for the current recovery.
    pub(super) stopped: Mutex<BTreeMap<u64, Vec<RegionId>>>,
    /// Whether this node was removed. Its old replicas can still have a majority if their regions
    /// were recovered without them.
    pub(super) is_removed: AtomicBool,
    /// Signals that a request has not found its region.
    pub(super) missed: Notify,
    pub(super) locals: Mutex<BTreeMap<u64, LocalReplica>>,
    report: Mutex<Option<Arc<PlacementReport>>>,
    /// The regions without a leader in the last two reports. One report can fall into a transfer of
    /// the leadership.
    leaderless: Mutex<BTreeSet<String>>,
    /// The regions with a leader whose keys this node did not know at the last two reports. `None`
    /// before the first report.
    pub(super) unknown: Mutex<Option<BTreeSet<String>>>,
    /// Why the cluster does not follow the options of placement.
    pub(crate) obstacle: Mutex<Option<String>>,
}

impl Placing {
    pub(super) fn new(options: &Options, host: Placement, files: Arc<RegionFiles>) -> Self {
        Self {
            host: host.with_timeout(OWN_REQUEST),
            files,
            options: options.placing,
            has_zone: options.zone.is_some(),
            stopped: Mutex::default(),
            is_removed: AtomicBool::new(false),
            missed: Notify::new(),
            locals: Mutex::default(),
            report: Mutex::default(),
            leaderless: Mutex::default(),
            unknown: Mutex::default(),
            obstacle: Mutex::default(),
        }
    }

    /// Returns the last report.
    pub(crate) fn report(&self) -> Option<Arc<PlacementReport>> {
        self.report.lock().clone()
    }

    pub(crate) async fn new_report(&self) -> Result<Arc<PlacementReport>, Failure> {
        let locals = self.host.local_replicas().await.into_iter();
        *self.locals.lock() = locals.map(|it| (it.group.id, it)).collect();
        let report = Arc::new(self.host.report().await?);
        Ok(Arc::clone(self.report.lock().insert(report)))
    }

    pub(super) fn leaderless(&self) -> BTreeSet<String> {
        self.leaderless.lock().clone()
    }
}

pub(crate) fn group_in<'a>(report: &'a PlacementReport, name: &str) -> Option<&'a GroupReport> {
    report.groups.get(
        report
            .groups
            .binary_search_by(|it| it.name.as_str().cmp(name))
            .ok()?,
    )
}

/// Describes an error for an operator, who cannot use the calls that `almadia-host` recommends.
pub(crate) fn explain(error: &Failure) -> String {
    match error.downcast_ref() {
        Some(PlacementError::Replicas { wanted, usable, .. }) => format!(
            "{wanted} replicas are wanted, but only {usable} nodes run and have enough free space"
        ),
        Some(PlacementError::Member(node, reason)) => format!("node {node} {reason}"),
        Some(PlacementError::Restoring(_)) => format!("a restore is unfinished; {CONTINUATION}"),
        Some(PlacementError::TimedOut) => {
            "other nodes do not answer in time; see `cli status`".to_owned()
        }
        Some(_) | None => error.to_string(),
    }
}

/// Returns the group of a placed region, and creates it if it is missing.
pub(super) async fn group_for(
    host: &Placement,
    id: RegionId,
    policy: Policy,
) -> Result<PlacedGroup, Failure> {
    match host.create(KIND, &id.to_string(), policy).await {
        Err(PlacementError::Exists(name)) => Ok(host.group(&name).await?),
        group => Ok(group?),
    }
}

/// Asks a region for its description. Returns `None` if it is not open.
pub(super) async fn describe(group: &PlacedGroup) -> Result<Option<Region>, Failure> {
    Ok(group
        .query_confirmed(Question::Describe)
        .await??
        .and_then(|it| it.region))
}

impl Database {
    pub(crate) fn has_placement(&self) -> bool {
        self.state.replicas().is_ok_and(|it| it.is_some()) || !self.placing.files.all().is_empty()
    }

    /// Does all work for placement, as long as the node runs.
    pub(crate) async fn maintain_placed(self: Arc<Self>) {
        let when_on = async {
            while !self.has_placement() {
                sleep(LOOK / 5).await;
            }
            tokio::join!(
                self.learn_routes(),
                self.survey(),
                self.split_large(),
                self.tend_files(),
                self.end_abandoned_backups()
            );
        };
        tokio::join!(self.follow_options(), when_on);
    }

    async fn learn_routes(self: &Arc<Self>) {
        let mut asked: BTreeMap<String, JoinHandle<_>> = BTreeMap::new();
        loop {
            asked.retain(|_, it| !it.is_finished());
            let names = self.placing.host.names().await.unwrap_or_default();
            for name in self.outdated(names) {
                let database = Arc::clone(self);
                asked.entry(name.clone()).or_insert_with(|| {
                    tokio::spawn(async move { database.learn_route(&name).await })
                });
            }
            sleep(SOON).await;
            drop(timeout(LOOK, self.placing.missed.notified()).await);
        }
    }

    /// Returns the regions that are new, or that were split since this node has asked them.
    fn outdated(&self, mut names: Vec<String>) -> Vec<String> {
        let (routes, sources) = (self.routes(), self.sources.lock());
        names.retain(|it| !sources.placed.contains_key(it));
        let split = routes
            .values()
            .zip(routes.keys().skip(1))
            .filter(|(route, next)| route.range.contains(next));
        names.extend(split.filter_map(|(route, _)| Some(route.placed()?.name().to_owned())));
        names
    }

    /// Returns whether the region has keys.
    pub(super) async fn learn_route(&self, name: &str) -> Result<bool, Failure> {
        let (id, group): (_, PlacedGroup) = (
            RegionId(name.parse()?),
            self.placing.host.group(name).await?,
        );
        // So a restarted node serves stale reads without a leader.
        let file = self
            .placing
            .files
            .get(group.id())
            .filter(|_| !self.sources.lock().placed.contains_key(name));
        let local = file.and_then(|it| it.region(id).ok()?);
        let Some(region) = (if local.is_some() {
            local
        } else {
            describe(&group).await?
        }) else {
            return Ok(false);
        };
        if region.range == KeyRange::EMPTY {
            // Its parent has refused the split. The name is random, so it cannot belong to another
            // region meanwhile.
            drop(self.placing.host.delete(name).await);
            return Ok(false);
        }
        self.change_routes(|it| {
            drop(it.placed.insert(
                name.to_owned(),
                Route::new(id, &region, Group::Placed(group)),
            ))
        });
        Ok(true)
    }

    async fn survey(&self) {
        let (mut suspects, mut had_gap) = (BTreeSet::new(), true);
        let mut last_unknown: Option<BTreeSet<String>> = None;
        loop {
            let routes = self.routes();
            if let Ok(report) = self.placing.new_report().await {
                let leaderless: BTreeSet<String> = report
                    .groups
                    .iter()
                    .filter(|it| {
                        it.leader.is_none() && report.restoring.binary_search(&it.name).is_err()
                    })
                    .filter(|it| !it.is_splitting || it.missing > 0)
                    .map(|it| it.name.clone())
                    .collect();
                *self.placing.leaderless.lock() =
                    leaderless.intersection(&suspects).cloned().collect();
                suspects = leaderless;
                let unknown = self.unknown_in(&report);
                let before = last_unknown.as_ref().unwrap_or(&unknown);
                *self.placing.unknown.lock() = Some(&unknown & before);
                last_unknown = Some(unknown);
                // A recovery deletes the regions without data.
                for group in routes
                    .values()
                    .filter_map(|it| it.placed())
                    .filter(|group| {
                        group_in(&report, group.name()).is_none_or(|it| it.id != group.id())
                    })
                {
                    self.change_routes(|it| drop(it.placed.remove(group.name())));
                }
            }
            // After each split, there can be a gap for a moment.
            let has_gap = self.lacks_routes();
            if std::mem::replace(&mut had_gap, has_gap) && has_gap {
                self.has_gap.store(true, Ordering::Relaxed);
            }
            sleep(SURVEY).await;
        }
    }

    fn unknown_in(&self, report: &PlacementReport) -> BTreeSet<String> {
        let sources = self.sources.lock();
        let working = report
            .groups
            .iter()
            .filter(|it| it.leader.is_some() && !it.is_splitting);
        let names = working.map(|it| &it.name);
        names
            .filter(|it| !sources.placed.contains_key(*it))
            .cloned()
            .collect()
    }

    pub(super) fn lacks_routes(&self) -> bool {
        !gaps_between(self.routes().values().map(|it| &it.range)).is_empty()
    }

    /// Returns a write without an effect to a region, or `None` if this node has no route to it.
    /// Damaged replicas fail at this command, and an idle leader notices that it has lost its
    /// majority. Without a majority, the write never ends.
    pub(super) fn probe(&self, name: &str) -> Option<impl Future<Output = ()> + use<>> {
        let route = self.sources.lock().placed.get(name).cloned()?;
        Some(async move { drop(route.write(Command::Release(0).encode()).await) })
    }

    /// Frees the space of keys that were split off, and makes the host notice damaged files.
    async fn tend_files(&self) {
        let mut reported = BTreeSet::new();
        loop {
            sleep(LOOK).await;
            let (damaged, mut files): (Vec<_>, Vec<_>) = self
                .placing
                .files
                .all()
                .into_iter()
                .partition(|it| it.1.kv.damage().is_some());
            reported.retain(|id| damaged.iter().any(|it| it.0 == *id));
            for (id, _) in damaged {
                if let Some(probe) = self.probe(&id.to_string())
                    && reported.insert(id)
                {
                    tokio::spawn(probe);
                }
            }
            if self.state.is_vacated().is_ok_and(|it| it) && self.first.groups().is_empty() {
                files.push((RegionId::FIRST, Arc::clone(&self.state)));
            }
            let shrink = move || {
                files
                    .iter()
                    .find_map(|(id, it)| it.shrink(*id).err().filter(|_| !it.kv.has_ended()))
            };
            if let Ok(Some(error)) = spawn_blocking(shrink).await {
                tracing::warn!(%error, "cannot free the space of old keys; the node tries again");
                sleep(OWN_REQUEST).await;
            }
        }
    }

    /// Returns whether all placed regions would keep a majority without the data of this node.
    pub(crate) fn is_dispensable(&self) -> bool {
        let name = self.node.to_string();
        let is_safe = |it: &GroupReport| {
            it.moving.is_none()
                && (!it.replicas.contains(&name) || it.missing == 0 && it.replicas.len() > 2)
        };
        self.placing
            .report()
            .map_or_else(|| !self.has_placement(), |it| it.groups.iter().all(is_safe))
    }
}
