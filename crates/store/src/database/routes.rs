//! The table that finds the region of a key.
//!
//! The first key of a region never changes. So an old table is harmless: the region refuses a key
//! that it has given away.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::{Bytes, OnDisk, Placed, Replicated, Status, WriteError};

use super::Database;
use crate::command::Outcome;
use crate::region::{KeyRange, Region, RegionId, gaps_between};
use crate::state::{PlacedMachine, RegionMachine};

pub(crate) type SharedGroup = Replicated<OnDisk<RegionMachine>>;
pub(crate) type PlacedGroup = Placed<OnDisk<PlacedMachine>>;

pub(super) enum Group {
    /// The region is on all nodes, in their shared files.
    Shared(SharedGroup),
    Placed(PlacedGroup),
}

/// A region that this node can reach.
pub(crate) struct Route {
    pub(crate) id: RegionId,
    pub(crate) range: KeyRange,
    pub(crate) version: u64,
    pub(super) group: Group,
}

/// All such regions, by their first keys.
pub(crate) type Routes = BTreeMap<Vec<u8>, Arc<Route>>;

#[derive(Default)]
pub(super) struct Sources {
    pub(super) shared: Vec<Arc<Route>>,
    /// The placed regions by their names. Each replaces a shared one with the same first key.
    pub(super) placed: BTreeMap<String, Arc<Route>>,
}

impl Route {
    pub(super) fn new(id: RegionId, region: &Region, group: Group) -> Arc<Self> {
        Arc::new(Self {
            id,
            range: region.range.clone(),
            version: region.version,
            group,
        })
    }

    pub(crate) const fn shared(&self) -> Option<&SharedGroup> {
        match &self.group {
            Group::Shared(group) => Some(group),
            Group::Placed(_) => None,
        }
    }

    pub(crate) const fn placed(&self) -> Option<&PlacedGroup> {
        match &self.group {
            Group::Shared(_) => None,
            Group::Placed(group) => Some(group),
        }
    }

    /// Like [`write`](Self::write), for a client that waits for this time. An overloaded region
    /// returns `Busy`.
    pub(super) async fn write_within(
        &self,
        time: Duration,
        command: Bytes,
    ) -> Result<Outcome, WriteError> {
        Ok(match &self.group {
            Group::Shared(group) => group.with_load_shedding(time).write(command).await?.0,
            Group::Placed(group) => group.with_load_shedding(time).write(command).await?.0,
        })
    }

    pub(super) async fn write(&self, command: impl Into<Bytes>) -> Result<Outcome, WriteError> {
        Ok(match &self.group {
            Group::Shared(group) => group.write(command).await?.0,
            Group::Placed(group) => group.write(command).await?.0,
        })
    }
}

/// Returns whether these routes cover all keys.
pub(crate) fn are_whole(routes: &Routes) -> bool {
    gaps_between(routes.values().map(|it| &it.range)).is_empty()
}

impl Database {
    pub(crate) fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.read())
    }

    /// Returns whether these routes lack no region. After a start, the regions open one after the
    /// other. The catalog names the missing half of a placed split, so its short gap does not
    /// count.
    pub(crate) fn are_all(&self, routes: &Routes) -> bool {
        are_whole(routes) || self.state.is_vacated().unwrap_or(false) && !self.has_gap()
    }

    pub(super) fn route_of(&self, key: &[u8]) -> Option<Arc<Route>> {
        let routes = self.routes();
        let (_, route) = routes
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()?;
        route.range.contains(key).then(|| Arc::clone(route))
    }

    pub(super) fn change_routes(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock();
        change(&mut sources);
        let mut routes = Routes::new();
        routes.extend(
            sources
                .shared
                .iter()
                .chain(sources.placed.values())
                .map(|it| (it.range.start.clone(), Arc::clone(it))),
        );
        *self.routes.write() = Arc::new(routes);
        self.changed.send_replace(());
    }

    /// Returns the status of a region's replica on this node, if there is one.
    pub(crate) fn status_of(&self, route: &Route) -> Option<Status> {
        match &route.group {
            Group::Shared(group) => Some(group.status()),
            Group::Placed(group) => self
                .placing
                .locals
                .lock()
                .get(&group.id())
                .map(almadia_host::LocalReplica::status),
        }
    }
}
