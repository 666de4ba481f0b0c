//! What follows from the settings and the releases of other hosts: whether an upgrade may end, and whether leases are safe.
//!
//! The *terms* of a host are the settings in its handshake: the storage formats that it allows, and its lease time. That is the time for
//! which it promises not to vote after it has heard a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Transport;
use super::wire::{Hello, HelloAnswer, Terms};
use crate::membership::{Features, HostId};
use crate::settings::Settings;
use crate::small::SortedMap;

pub(super) struct AllTerms {
    pub(super) own: Terms,
    others: SortedMap<HostId, Terms>,
    /// The hosts that can vote for another leader while a lease of this one lasts.
    hasty: BTreeSet<HostId>,
    /// The formats that the cluster has begun, and the hosts that it has removed.
    required: Features,
    removed: BTreeSet<HostId>,
}

impl AllTerms {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            own: Terms {
                formats: settings.allowed_formats(),
                lease_millis: settings.lease_millis(),
            },
            others: SortedMap::new(),
            hasty: BTreeSet::new(),
            required: Features::NONE,
            removed: BTreeSet::new(),
        }
    }

    /// Records the settings in the handshake of a peer, and whether its lease time is shorter than that of this host. A peer that
    /// announces no lease time counts as shorter. A release that sends no terms is not recorded.
    pub(super) fn note(&mut self, hello: &Hello) {
        self.others.remove(&hello.from);
        self.hasty.remove(&hello.from);
        if let Some(terms) = hello.terms {
            self.others.insert(hello.from, terms);
            self.hasty
                .extend((terms.lease_millis < self.own.lease_millis).then_some(hello.from));
        }
    }

    /// Refuses a caller whose release lacks the storage formats that the cluster has begun. A removed host is admitted, because it can
    /// still have to leave further groups.
    pub(super) fn refusal(&self, hello: &Hello) -> Option<HelloAnswer> {
        let is_admitted = hello.features.has(self.required) || self.removed.contains(&hello.from);
        let host = hello
            .name
            .as_ref()
            .or(hello.address.as_ref())
            .map_or("a host", String::as_str);
        (!is_admitted).then(|| {
            HelloAnswer::Refused(format!(
                "the cluster has ended an upgrade, so {host} needs the current release"
            ))
        })
    }
}

impl Transport {
    /// Returns the formats that the cluster may begin, as far as a host has informed this process.
    pub(crate) fn allowed_formats(&self, host: HostId) -> Features {
        let terms = match host {
            id if id == self.identity().replica => Some(&self.terms.own),
            id => self.terms.others.get(&id),
        };
        terms.map_or(Features::NONE, |it| it.formats)
    }

    /// Refuses hosts that lack these storage formats from now on, except the `removed` ones.
    pub(crate) fn require(&mut self, formats: Features, removed: BTreeSet<HostId>) {
        (self.terms.required, self.terms.removed) = (formats, removed);
    }

    /// Returns the recently heard hosts that make leases unsafe, because they could vote for another leader before a lease of this host
    /// ends.
    pub(crate) fn against_leases(&self) -> impl Iterator<Item = HostId> {
        let hasty = self.terms.hasty.iter().filter_map(|it| it.non_zero());
        hasty.filter(|id| {
            let lease = Duration::from_millis(self.terms.own.lease_millis.unwrap_or(0));
            self.peers
                .get(id)
                .is_some_and(|it| self.connections.now - it.heard <= 2 * lease)
        })
    }
}
