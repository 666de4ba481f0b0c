//! The regions of a node, and the Raft group of each region.
//!
//! Owns the groups of the regions that are on all nodes. `database/placed.rs` looks after placed
//! regions, and `database/routes.rs` finds the region of a key. The requests of clients are in
//! `database/requests.rs`.

mod backup;
mod checkpoints;
mod health;
mod holds;
mod members;
mod migration;
mod notices;
mod placed;
mod ranges;
mod recovery;
mod requests;
mod routes;
mod splits;
mod upkeep;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use almadia_host::{Admin, OnDisk, State as HostState};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use self::backup::Backups;
pub(crate) use self::migration::REPLICAS;
use self::placed::Placing;
pub(crate) use self::placed::{explain, group_in, with_regions};
pub(crate) use self::ranges::{begin_empty, placed_ranges};
use self::routes::{Group, Sources};
pub(crate) use self::routes::{Route, Routes, SharedGroup, are_whole};
use self::upkeep::FileErrors;
use crate::command::Command;
use crate::disk::Disk;
use crate::metrics::Metrics;
use crate::options::Options;
use crate::region::{Region, RegionId, gaps};
use crate::state::{RegionFiles, RegionMachine, State};

/// The maximum time between two checks of the regions. A signal that regions have changed causes an
/// earlier check.
const LOOK: Duration = Duration::from_millis(500);
/// The timeout for a request that this node makes itself.
const OWN_REQUEST: Duration = Duration::from_secs(5);

/// The database of a node. Its data are replicated to the other nodes.
pub(crate) struct Database {
    pub(crate) node: u64,
    /// The address at which clients reach this node.
    client: String,
    pub(crate) state: Arc<State>,
    disk: Arc<Disk>,
    /// The group of the first region. It also replicates the list of the cluster's members.
    pub(crate) first: SharedGroup,
    admin: Admin,
    groups: Mutex<BTreeMap<RegionId, SharedGroup>>,
    /// Whether this node has not received the data of all regions yet.
    has_gap: AtomicBool,
    /// The regions that cannot be opened on this node, with the errors.
    unopened: Mutex<BTreeMap<RegionId, String>>,
    /// The regions that are being opened.
    opening: Mutex<BTreeSet<RegionId>>,
    routes: RwLock<Arc<Routes>>,
    changed: watch::Sender<()>,
    backups: Backups,
    sources: Mutex<Sources>,
    pub(crate) placing: Placing,
    file_errors: FileErrors,
    pub(crate) metrics: Arc<Metrics>,
}

impl Database {
    /// Creates the database of a node. `first` is the open group of the first region.
    pub(crate) fn new(
        options: &Options,
        state: Arc<State>,
        files: Arc<RegionFiles>,
        disk: Arc<Disk>,
        first: SharedGroup,
        metrics: &Arc<Metrics>,
    ) -> Arc<Self> {
        let groups = BTreeMap::from([(RegionId::FIRST, first.clone())]);
        Arc::new(Self {
            placing: Placing::new(options, first.placement(), files),
            sources: Mutex::default(),
            file_errors: FileErrors::default(),
            node: options.id,
            client: options.listen.clone(),
            state,
            disk,
            admin: first.admin(),
            first,
            groups: Mutex::new(groups),
            has_gap: AtomicBool::new(true),
            unopened: Mutex::default(),
            opening: Mutex::default(),
            routes: RwLock::default(),
            changed: watch::Sender::default(),
            backups: Backups::new(&options.data),
            metrics: Arc::clone(metrics),
        })
    }

    /// Returns whether this node has not received the data of all regions yet.
    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap.load(Ordering::Relaxed) && self.lacks_routes()
    }

    /// Opens the groups of new regions, as long as the node runs. Also announces the address of
    /// this node to the others, and ends abandoned backups.
    pub(crate) async fn maintain(self: Arc<Self>) {
        let mut regions_changed = self.state.changed.subscribe();
        loop {
            if let Err(error) = self.look_after().await {
                tracing::warn!(%error, "cannot open all regions; the node tries again");
            }
            drop(timeout(LOOK, regions_changed.changed()).await);
        }
    }

    async fn look_after(self: &Arc<Self>) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let is_removed = self.first.status().state == HostState::Removed && self.has_placement();
        self.placing.is_removed.store(is_removed, Ordering::Relaxed);
        match self.state.is_vacated()? {
            true => self.forget_vacated(),
            false => self.open_all().await?,
        }
        // This ends the threads of abandoned backups, and removes their files.
        self.backups.count();
        if self.first.status().state == HostState::Running
            && self.state.clients()?.get(&self.node) != Some(&self.client)
        {
            let (node, client) = (self.node, self.client.clone());
            let announce = Command::Announce { node, client }.encode();
            // The next check tries this again.
            drop(timeout(OWN_REQUEST, self.first.write(announce)).await);
        }
        Ok(())
    }

    async fn open_all(self: &Arc<Self>) -> std::io::Result<()> {
        let regions = self.state.regions()?;
        let has_gap = !gaps(&regions).is_empty();
        self.has_gap.store(has_gap, Ordering::Relaxed);
        self.publish(&regions);
        let is_closed = |id: &RegionId| !self.groups.lock().contains_key(id);
        for id in regions
            .keys()
            .copied()
            .filter(is_closed)
            .collect::<Vec<_>>()
        {
            let has_state = self.state.has_first_state(id)?;
            self.open(id, has_state).await;
            self.publish(&regions);
        }
        // After a recovery, the cluster does not know the regions that are lost.
        let mut known: Vec<RegionId> = self.first.groups().into_iter().map(RegionId).collect();
        known.retain(|id| !regions.contains_key(id));
        let mut missing = self.state.missing_regions()?;
        missing.retain(|id| known.contains(id));
        if known.is_empty() && self.has_all_regions()? {
            self.state.fill_gaps()?;
        }
        if missing.is_empty() && has_gap {
            // Regions from the formats 1 and 2 do not say which one they were split off from.
            missing = known;
        }
        for id in missing {
            self.open(id, false).await;
        }
        self.release_holds(&regions).await;
        Ok(())
    }

    /// Opens the group of a region. Does nothing if the group is already open. If the group cannot
    /// be opened, the other regions still work, and the next check of the regions tries to open
    /// this group again.
    async fn open(self: &Arc<Self>, id: RegionId, has_state: bool) {
        if self.groups.lock().contains_key(&id) || !self.opening.lock().insert(id) {
            return;
        }
        let (database, runtime) = (Arc::clone(self), Handle::current());
        // A new region first makes its data durable. This can take long, and the requests of other
        // regions must not wait.
        let opening = tokio::task::spawn_blocking(move || {
            let is_open = runtime.block_on(database.open_here(id, has_state));
            database.opening.lock().remove(&id);
            if is_open {
                database.state.changed.send_replace(());
            }
        });
        drop(timeout(2 * OWN_REQUEST, opening).await);
    }

    async fn open_here(&self, id: RegionId, has_state: bool) -> bool {
        let machine = OnDisk(RegionMachine::new(Arc::clone(&self.state), id));
        let group = self.first.derived_group(id.0, machine, has_state);
        // Without a leader this takes long, and the open regions must not wait.
        let error = match timeout(OWN_REQUEST, group).await {
            Ok(Ok(group)) => {
                self.groups.lock().insert(id, group);
                self.unopened.lock().remove(&id);
                return true;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => return false,
        };
        let known = self.unopened.lock().insert(id, error.clone());
        if known.as_ref() != Some(&error) {
            tracing::error!(
                region = id.0,
                error,
                "cannot open the region; the node tries again"
            );
        }
        false
    }

    fn publish(&self, regions: &BTreeMap<RegionId, Region>) {
        let groups = self.groups.lock().clone();
        let routes = regions.iter().filter_map(|(&id, region)| {
            Some(Route::new(
                id,
                region,
                Group::Shared(groups.get(&id)?.clone()),
            ))
        });
        self.change_routes(|it| it.shared = routes.collect());
    }
}
