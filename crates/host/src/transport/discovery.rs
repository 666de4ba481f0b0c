//! Asking other hosts for their greetings, without a running host.
//!
//! The requests are anonymous: their `Hello` names no sender.

use std::time::Duration;

use super::connections::{Connections, LinkEvent};
use super::net::{Link, NetAction, NetEvent};
use super::wire::{Hello, HelloAnswer};
use crate::membership::Greeting;
use crate::small::SortedMap;
use crate::tuning::GREETING_INTERVAL;

/// Asks each address at least once, and again until a given time has passed.
pub(crate) struct Discovery {
    connections: Connections,
    duration: Duration,
    addresses: SortedMap<String, AddressProbe>,
    /// The last greeting from each address.
    pub(crate) greetings: SortedMap<String, Greeting>,
}

#[derive(Default)]
struct AddressProbe {
    link: Option<Link>,
    next: Duration,
    /// Whether an attempt has ended. An attempt that still waits for DNS does not count, because a
    /// host may run there.
    was_asked: bool,
}

impl Discovery {
    /// Dials all addresses at once. They are asked repeatedly until `duration` has passed.
    pub(crate) fn new(addresses: impl Iterator<Item = String>, duration: Duration) -> Self {
        let mut discovery = Self {
            connections: Connections::default(),
            duration,
            addresses: addresses.map(|it| (it, AddressProbe::default())).collect(),
            greetings: SortedMap::new(),
        };
        discovery.tick(Duration::ZERO);
        discovery
    }

    /// Advances the clock, and dials each address that is due for another request.
    pub(crate) fn tick(&mut self, elapsed: Duration) {
        self.connections.tick(elapsed);
        let now = self.connections.now;
        for (address, probe) in &mut self.addresses {
            let is_wanted = !probe.was_asked || now < self.duration;
            if is_wanted && probe.link.is_none() && now >= probe.next {
                let hello = Hello::anonymous();
                probe.link = Some(self.connections.dial(&hello, [address.clone()].into()));
            }
        }
        self.take_link_events();
    }

    pub(crate) fn handle(&mut self, event: NetEvent) {
        self.connections.handle(event);
        self.take_link_events();
    }

    /// Records the greetings that have arrived, and schedules the next attempt for each link that
    /// has ended.
    fn take_link_events(&mut self) {
        while let Some(event) = self.connections.events.pop_front() {
            match event {
                LinkEvent::Answered(link, address, answer) => {
                    if let HelloAnswer::Greeting(greeting) = *answer {
                        self.greetings.insert(address, greeting);
                    }
                    self.connections.close(link);
                }
                LinkEvent::Ended(link) => {
                    let all = self.addresses.iter_mut();
                    for (address, probe) in all.filter(|(_, probe)| probe.link == Some(link)) {
                        probe.link = None;
                        probe.next = self.connections.now + GREETING_INTERVAL;
                        probe.was_asked |= !self.connections.is_resolving(address);
                    }
                }
                LinkEvent::Called(link, _) => self.connections.close(link),
                LinkEvent::Received(_) | LinkEvent::Sent(_) => {}
            }
        }
    }

    pub(crate) fn next_action(&mut self) -> Option<NetAction> {
        self.connections.actions.pop_front()
    }

    /// Returns whether each address has had an attempt and the time has passed. Without addresses,
    /// returns true at once.
    pub(crate) fn is_finished(&self) -> bool {
        let are_asked = self.addresses.values().all(|it| it.was_asked);
        self.addresses.is_empty() || are_asked && self.connections.now >= self.duration
    }
}
