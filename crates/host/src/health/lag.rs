//! Whether this host follows the catalog that the others have.
//!
//! Its own replica cannot know this: a catalog without a majority looks like one whose leader does not reach this host. So while the
//! replica is awake, the host sends its index to the others. Only those with a higher index answer.
//!
//! The *catalog* is the Raft group that lists the placed groups. A *lead* records that another host has a higher index of it.

use almadia::LogIndex;

use super::{HealthOutbox, Message};
use crate::clock::Tick;
use crate::group::GroupsView;
use crate::membership::{CATALOG, Features, HostId, Liveness};
use crate::placement::CatalogCopy;
use crate::small::SortedMap;
use crate::transport::Transport;
use crate::tuning::{ELECTION_TICKS, SCATTER_GATHER_TICKS};

/// An index that another host has, and this one lacks.
struct CatalogLead {
    index: u64,
    since: Tick,
    /// The tick of the last answer. A lead expires, because its host can be lost.
    renewed: Tick,
}

#[derive(Default)]
pub(crate) struct CatalogLag {
    leads: SortedMap<HostId, CatalogLead>,
    /// The tick since which this host has asked all others.
    asks_since: Option<Tick>,
    /// A committed entry that the replica has not applied, and the tick since which it knows this. Older releases tell no more.
    unapplied: Option<(LogIndex, Tick)>,
}

impl CatalogLag {
    /// Records that the catalog of the host `from` has reached `index`, and so is ahead of the copy on this host.
    pub(crate) fn note_lead(&mut self, from: HostId, index: u64, now: Tick) {
        let lead = self.leads.entry(from).or_insert(CatalogLead {
            index,
            since: now,
            renewed: now,
        });
        // A recovery can take the catalog back.
        (lead.index, lead.renewed) = (lead.index.min(index), now);
    }

    /// Returns whether the others have had time to answer, and none of them is ahead.
    pub(super) fn is_level(&self, now: Tick) -> bool {
        self.leads.is_empty()
            && self
                .asks_since
                .is_some_and(|it| now - it >= ELECTION_TICKS / 2)
    }

    /// Asks the others, and records in the copy whether it is outdated.
    /// The copy is outdated if another host has been ahead for an election timeout. Hosts of older releases cannot be asked.
    /// While one of them runs, the copy is also outdated if the local replica makes no progress in applying its entries.
    pub(crate) fn tick(
        &mut self,
        copy: &mut CatalogCopy,
        groups: &GroupsView,
        (hosts, transport): (&Liveness, &Transport),
        outbox: &mut HealthOutbox,
    ) {
        let (index, now) = (copy.catalog().index(), groups.now());
        self.leads
            .retain(|_, it| it.index > index && now - it.renewed <= SCATTER_GATHER_TICKS);
        // A replica at rest sleeps, and has applied its whole log.
        let awake = groups.get(CATALOG).filter(|it| !it.is_asleep_and_applied());
        self.asks_since = awake.map(|_| self.asks_since.unwrap_or(now));
        copy.is_outdated = self
            .leads
            .values()
            .any(|it| now - it.since >= ELECTION_TICKS);
        let Some(replica) = awake else {
            self.unapplied = None;
            return;
        };
        // This keeps the remembered commit index and its tick until that entry is applied, and then takes the current one.
        let mut entries = self
            .unapplied
            .into_iter()
            .chain([(replica.committed(), now)]);
        self.unapplied = entries.find(|it| it.0 > replica.applied);
        let is_stuck = self
            .unapplied
            .is_some_and(|it| now - it.1 >= ELECTION_TICKS);
        for host in hosts.running() {
            match transport.all_have(&[host], Features::CATALOG_INDEX) {
                true => outbox.push((host, Message::CatalogAt(index))),
                false => copy.is_outdated |= is_stuck || !replica.makes_progress(),
            }
        }
    }
}
