//! What follows from the settings and the releases of other hosts: whether an upgrade may end, and
//! whether leases are safe. Also finds the hosts with another election timeout, and
//! those that could form a second cluster.
//!
//! Each handshake carries the storage formats that its sender allows, and its lease time. That is
//! the time for which the sender promises not to vote after it has heard a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Transport;
use super::wire::{Hello, HelloAnswer, PeerSettings};
use crate::membership::{Features, HostId, Identity};
use crate::settings::Settings;
use crate::small::SortedMap;

pub(super) struct KnownSettings {
    pub(super) own: PeerSettings,
    others: SortedMap<HostId, PeerSettings>,
    /// The hosts that can vote for another leader while a lease of this one lasts.
    with_shorter_lease: BTreeSet<HostId>,
    /// The formats that the cluster has begun, and the hosts that it has removed.
    required: Features,
    removed: BTreeSet<HostId>,
}

impl KnownSettings {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            own: PeerSettings {
                formats: settings.allowed_formats(),
                lease_millis: settings.lease_millis(),
                election_millis: Some(settings.election_timeout.as_millis() as u64),
                may_form_alone: false,
            },
            others: SortedMap::new(),
            with_shorter_lease: BTreeSet::new(),
            required: Features::NONE,
            removed: BTreeSet::new(),
        }
    }

    /// Records the settings in the handshake of a peer, and whether its lease time is shorter than
    /// that of this host. A peer that announces no lease time counts as shorter.
    pub(super) fn note(&mut self, hello: &Hello) {
        self.others.remove(&hello.from);
        self.with_shorter_lease.remove(&hello.from);
        if let Some(peer_settings) = hello.peer_settings {
            self.others.insert(hello.from, peer_settings);
            if peer_settings.lease_millis < self.own.lease_millis {
                self.with_shorter_lease.insert(hello.from);
            }
        }
    }

    /// Returns the election timeout of a host in milliseconds, if it is known to differ from that
    /// of this one.
    pub(super) fn other_election_millis(&self, host: HostId) -> Option<u64> {
        let own = self.own.election_millis?;
        let other = self.others.get(&host)?.election_millis?;
        (other != own).then_some(other)
    }

    /// Refuses a caller whose release lacks the storage formats that the cluster has begun. A
    /// removed host is admitted, because it can still have to leave further groups.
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
    fn settings_of(&self, host: HostId) -> Option<&PeerSettings> {
        if host == self.identity().replica {
            Some(&self.peer_settings.own)
        } else {
            self.peer_settings.others.get(&host)
        }
    }

    /// Returns the formats that the cluster may begin, as far as a host has informed this process.
    pub(crate) fn allowed_formats(&self, host: HostId) -> Features {
        self.settings_of(host)
            .map_or(Features::NONE, |it| it.formats)
    }

    /// Returns whether a host has announced another election timeout than that of this one.
    pub(crate) fn has_other_election_timeout(&self, host: HostId) -> bool {
        self.peer_settings.other_election_millis(host).is_some()
    }

    /// Records whether this host would form a cluster alone in an empty directory. Call this again
    /// when it may have learned an address of itself.
    pub(crate) fn review_own_settings(&mut self, settings: &Settings) {
        let Identity { replica, plan, .. } = self.identity();
        let founder = plan.as_ref().and_then(|it| it.members.get(replica));
        let aliases = [self.reached_address.as_ref(), founder.map(|it| &it.address)];
        self.peer_settings.own.may_form_alone = settings.may_form_alone(&aliases);
    }

    /// Returns whether a host is known to form a cluster alone if it loses its directory.
    pub(crate) fn may_form_alone(&self, host: HostId) -> bool {
        self.settings_of(host).is_some_and(|it| it.may_form_alone)
    }

    /// Refuses hosts that lack these storage formats from now on, except the `removed` ones.
    pub(crate) fn require(&mut self, formats: Features, removed: BTreeSet<HostId>) {
        self.peer_settings.required = formats;
        self.peer_settings.removed = removed;
    }

    /// Returns the recently heard hosts that make leases unsafe, because they could vote for
    /// another leader before a lease of this host ends.
    pub(crate) fn hosts_with_shorter_lease(&self) -> impl Iterator<Item = HostId> {
        let with_shorter_lease = self
            .peer_settings
            .with_shorter_lease
            .iter()
            .filter_map(|it| it.non_zero());
        with_shorter_lease.filter(|id| {
            let lease = Duration::from_millis(self.peer_settings.own.lease_millis.unwrap_or(0));
            self.peers
                .get(id)
                .is_some_and(|it| self.connections.now - it.heard <= 2 * lease)
        })
    }
}
