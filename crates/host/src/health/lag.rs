//! Whether this host follows the catalog that the others have.
//!
//! Its own replica cannot know this: a catalog without a majority looks like one whose leader does
//! not reach this host. So while the replica is awake, the host sends its index to the others. Only
//! those with a higher index answer.

use super::{HealthOutbox, Message};
use crate::clock::Tick;
use crate::group::GroupsView;
use crate::membership::{CATALOG, HostId, Liveness};
use crate::placement::CatalogCopy;
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, SCATTER_GATHER_TICKS};

/// An index that another host has, and this one lacks.
struct HigherIndex {
    index: u64,
    since: Tick,
    /// The tick of the last answer. The record expires, because its host can be lost.
    renewed: Tick,
}

#[derive(Default)]
pub(crate) struct CatalogLag {
    hosts_ahead: SortedMap<HostId, HigherIndex>,
    /// The tick since which this host has asked all others.
    asks_since: Option<Tick>,
}

impl CatalogLag {
    /// Records that the catalog of the host `from` has reached `index`, and so is ahead of the copy
    /// on this host.
    pub(crate) fn note_host_ahead(&mut self, from: HostId, index: u64, now: Tick) {
        let ahead = self.hosts_ahead.entry(from).or_insert(HigherIndex {
            index,
            since: now,
            renewed: now,
        });
        // A recovery can take the catalog back.
        ahead.index = ahead.index.min(index);
        ahead.renewed = now;
    }

    /// Returns whether the local copy of the catalog is current, as far as the other hosts show.
    /// They must have had half an election timeout to answer, and none may have reported a higher
    /// index.
    pub(super) fn is_caught_up(&self, now: Tick) -> bool {
        self.hosts_ahead.is_empty()
            && self
                .asks_since
                .is_some_and(|it| now - it >= ELECTION_TICKS / 2)
    }

    /// Asks the other hosts whether their catalogs are ahead, and records in `copy` whether the
    /// local one is outdated. It is outdated if another host has been ahead for an election
    /// timeout.
    pub(crate) fn tick(
        &mut self,
        copy: &mut CatalogCopy,
        groups: &GroupsView,
        hosts: &Liveness,
        outbox: &mut HealthOutbox,
    ) {
        let index = copy.catalog().index();
        let now = groups.now();
        self.hosts_ahead
            .retain(|_, it| it.index > index && now - it.renewed <= SCATTER_GATHER_TICKS);
        let awake = groups.get(CATALOG).filter(|it| !it.is_asleep_and_applied());
        self.asks_since = awake.map(|_| self.asks_since.unwrap_or(now));
        copy.is_outdated = self
            .hosts_ahead
            .values()
            .any(|it| now - it.since >= ELECTION_TICKS);
        if awake.is_some() {
            outbox.extend(hosts.running().map(|it| (it, Message::CatalogAt(index))));
        }
    }
}
