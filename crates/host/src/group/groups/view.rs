//! What other parts can read about the running groups and their host. Most of them need nothing
//! else of [`Groups`](super::Groups).

use std::sync::Arc;
use std::time::Instant;

use crate::clock::Tick;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, Wanted};
use crate::service::ClockSample;
use crate::settings::Settings;
use crate::small::IdMap;
use crate::storage::Storage;

pub(crate) struct GroupsView {
    pub(crate) settings: Arc<Settings>,
    /// The number of ticks since the start.
    pub(super) now: Tick,
    /// The time of the current event or round.
    pub(crate) instant: Instant,
    /// With the boxes, the map itself stays in the cache of the processor.
    pub(super) running: IdMap<GroupId, Box<RunningGroup>>,
    /// The version above which this host lets no service rise.
    pub(crate) held_version: u32,
    pub(super) wanted: Wanted,
    pub(super) is_leaving: bool,
}

impl GroupsView {
    pub(crate) const fn now(&self) -> Tick {
        self.now
    }

    /// Returns the members that the cluster should have, with their roles.
    pub(crate) const fn wanted(&self) -> &Wanted {
        &self.wanted
    }

    /// Returns whether this host is about to stop, so that its groups hand their leadership over.
    pub(crate) const fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Returns whether this host stores entries, and is not about to stop.
    pub(crate) fn is_host_eligible(&self, storage: &Storage) -> bool {
        !self.is_leaving && !storage.is_disk_full() && !storage.is_failing()
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn contains(&self, id: GroupId) -> bool {
        self.running.contains_key(&id)
    }

    pub(crate) fn get(&self, id: GroupId) -> Option<&RunningGroup> {
        self.running.get(&id).map(Box::as_ref)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &RunningGroup> {
        self.running.values().map(Box::as_ref)
    }

    pub(crate) fn first(&self) -> Option<&RunningGroup> {
        self.get(FIRST_GROUP)
    }

    /// Returns the hosts of the replicas of the first group, including this one.
    pub(crate) fn member_ids(&self) -> Vec<HostId> {
        let members = self.first().map(|it| it.members().members());
        Vec::from_iter(
            members
                .unwrap_or_default()
                .into_iter()
                .map(HostId::of_member),
        )
    }

    /// Returns the clocks of this host at the time of the current event or round.
    pub(crate) fn moment(&self) -> ClockSample {
        ClockSample::of(&self.settings, self.instant)
    }

    /// Returns whether periodic work over all groups is due at this tick. The interval is `period`
    /// ticks, or a multiple of it with many groups.
    pub(crate) fn is_time_for_all(&self, period: u64) -> bool {
        let limits = &self.settings.limits;
        limits.is_time_for(self.len(), period, self.now)
    }
}
