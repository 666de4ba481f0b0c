//! The links that this host opens: the addresses that it tries, its handshake, and the answers of
//! other hosts.

use std::collections::BTreeSet;

use super::channel::ChannelKind;
use super::net::Link;
use super::wire::{Hello, HelloAnswer, Purpose, VERSION};
use super::{Role, Transport, TransportEvent};
use crate::event_log::LogLine;
use crate::membership::{ClusterId, Features, HostId};
use crate::tuning::MAX_OTHERS;

/// Why a host asks for a greeting at once, and not only at its regular ticks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum News {
    /// The other host has called during the bootstrap, so its greeting may have changed. This
    /// request is anonymous, so that the two do not call each other forever.
    Theirs,
    /// This host has another identity, or a replica that asks for admission.
    Own,
}

impl Transport {
    /// Returns the first frame of a link that this host dials.
    pub(super) fn hello(&self, purpose: Purpose) -> Hello {
        Hello {
            version: VERSION,
            from: self.identity().replica,
            cluster: self.cluster,
            // By default, the name of a host is its address in the list.
            name: (self.greeting.name.clone()).or_else(|| self.reached_address.clone()),
            address: self.own_address().cloned(),
            purpose,
            start: self.start,
            features: self.own_features,
            others: self.features_of_peers(),
            fence: self.fence.clone(),
            has_no_history: self.fence_status().has_no_history,
            peer_settings: Some(self.peer_settings.own),
        }
    }

    /// Returns the protocol features that the peers have announced. The handshake passes them on,
    /// because a host with 0.1.4 waits for those of all members, and may never hear from a lost
    /// one.
    fn features_of_peers(&self) -> Vec<(HostId, Features)> {
        let ids = self.peers.keys().copied();
        let known = ids.filter_map(|id| Some((id, *self.features.get(&id)?)));
        known.take(MAX_OTHERS).collect()
    }

    /// Opens a link to a replica. Tries its known addresses first, and then all listed addresses.
    /// `purpose` builds the purpose from the cluster and `to`. `role` names the part that serves
    /// the link.
    pub(super) fn dial(
        &mut self,
        to: HostId,
        purpose: fn(ClusterId, HostId) -> Purpose,
        role: Role,
    ) -> Link {
        let peer = self.peers.get(&to).into_iter();
        let known = peer.flat_map(|it| it.address.iter().chain(&it.announced));
        let listed = self.greeting.listed.iter();
        let listed = listed.filter(|&it| Some(it) != self.own_address());
        let mut seen = BTreeSet::new();
        let addresses = known.chain(listed).filter(|&it| seen.insert(it));
        let cluster = self.cluster.unwrap_or(ClusterId(0));
        let hello = self.hello(purpose(cluster, to));
        let link = self.connections.dial(&hello, addresses.cloned().collect());
        self.roles.insert(link, role);
        link
    }

    /// Asks the host at this address for its greeting, unless this is already under way.
    pub(crate) fn call(&mut self, address: String) {
        if !self.is_calling(&address) {
            self.ask_for_greeting(&self.hello(Purpose::Greet), address);
        }
    }

    /// Like `call`, but a running request is followed by a further one, because it can be older
    /// than the news.
    pub(super) fn call_for(&mut self, news: News, address: String) {
        if self.is_calling(&address) {
            let owed = self.owed_calls.entry(address).or_insert(news);
            *owed = news.max(*owed);
            return;
        }
        let mut hello = self.hello(Purpose::Greet);
        if news == News::Theirs {
            (hello.from, hello.cluster, hello.address) = (HostId::NONE, None, None);
        }
        self.ask_for_greeting(&hello, address);
    }

    fn is_calling(&self, address: &str) -> bool {
        let is_greeting = |role: &Role| matches!(role, Role::Greeting(at) if at == address);
        self.roles.values().any(is_greeting)
    }

    fn ask_for_greeting(&mut self, hello: &Hello, address: String) {
        let link = self.connections.dial(hello, [address.clone()].into());
        self.roles.insert(link, Role::Greeting(address));
    }

    /// Makes sure that the next greeting from an address comes from the host that a new lookup
    /// finds there. Forgets the result of DNS, and closes a running request for a greeting.
    pub(crate) fn resolve_again(&mut self, address: &str) {
        self.connections.forget(address);
        for (&link, role) in &self.roles {
            if matches!(role, Role::Greeting(at) if at == address) {
                self.connections.close(link);
            }
        }
    }

    /// Asks all known hosts for their greetings.
    pub(crate) fn greet(&mut self) {
        self.known_addresses().for_each(|it| self.call(it));
    }

    /// Like `greet`, after a change that the others have to notice.
    pub(crate) fn greet_with_news(&mut self) {
        (self.known_addresses()).for_each(|it| self.call_for(News::Own, it));
    }

    /// Returns the listed addresses, and those of the peers and of the callers of this host.
    fn known_addresses(&self) -> impl Iterator<Item = String> + use<> {
        let mut addresses = self.greeting.listed.clone();
        addresses.extend(self.peers.values().filter_map(|peer| peer.address.clone()));
        addresses.extend(self.callers.iter().flatten().cloned());
        addresses.into_iter()
    }

    /// Handles the answer to the handshake of a link that this host has dialed. After a welcome,
    /// the link begins its work, and the address is remembered. If another host answers or refuses,
    /// the link tries its next address.
    pub(super) fn answered(&mut self, link: Link, address: String, answer: HelloAnswer) {
        if matches!(self.roles.get(&link), Some(Role::Probing(_))) {
            return self.probe_answered(link, &answer);
        }
        match answer {
            HelloAnswer::WelcomeWith(_) => {}
            HelloAnswer::Greeting(greeting)
                if matches!(self.roles.get(&link), Some(Role::Greeting(_))) =>
            {
                // This host has reached itself, and so learns its own address.
                if greeting.identity.replica == self.identity().replica {
                    self.reached_address = Some(address.clone());
                } else {
                    self.reached_address.take_if(|it| *it == address);
                }
                self.events
                    .push_back(TransportEvent::Greeted(address, Box::new(greeting)));
                return self.connections.close(link);
            }
            HelloAnswer::Outdated => {
                self.events.push_back(TransportEvent::Outdated);
                return self.connections.close(link);
            }
            HelloAnswer::Other => {
                return self
                    .connections
                    .fail_attempt(link, "another host answers there");
            }
            HelloAnswer::Welcome | HelloAnswer::Greeting(_) | HelloAnswer::Refused(_) => {
                return self.connections.try_next(link);
            }
        }
        let peer = match self.roles.get(&link) {
            Some(&Role::Channel(peer, kind)) => {
                if self.channel(peer, kind).is_lost && kind == ChannelKind::Control {
                    self.event_log
                        .record(LogLine::info("a connection works again").host(peer));
                }
                self.channel(peer, kind).opened();
                if kind == ChannelKind::Data {
                    // Flow control forgets the bytes that were in flight on the last link.
                    self.budget(peer).reconnect();
                }
                self.unflushed_peers.push(peer);
                self.note_working(peer, kind);
                peer
            }
            Some(&Role::Sending(peer)) => {
                self.sending.opened(link, &mut self.connections);
                peer
            }
            Some(&Role::Asking(peer, _)) => {
                self.send_request(link);
                peer
            }
            Some(
                Role::Greeting(_)
                | Role::Probing(_)
                | Role::Inbound(_)
                | Role::Receiving
                | Role::Asked(_),
            )
            | None => {
                return self.connections.close(link);
            }
        };
        self.connections.set_peer(link, peer);
        if !self.peers.values().any(|it| it.has_admitted) {
            self.events.push_back(TransportEvent::Admitted);
        }
        let peer = self.peers.entry(peer).or_default();
        peer.address = Some(address);
        // The welcome shows that the peer does not know this directory as an old copy.
        peer.has_admitted = true;
    }
}
