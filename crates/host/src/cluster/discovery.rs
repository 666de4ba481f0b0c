//! Conversations with other hosts before the engine runs.

use std::time::{Duration, Instant};

use crate::clock::Clock;
use crate::error::OpenError;
use crate::membership::Greeting;
use crate::small::SortedMap;
use crate::transport::{Discovery, NetAction, NetEvent};
use crate::tuning::MAX_TRANSPORT_TICK;

/// An exchange with other hosts. It needs only the network and the time.
pub trait Conversation: Send {
    /// Processes a report of the network.
    fn handle(&mut self, event: NetEvent);

    /// Returns the next work for the network.
    fn poll(&mut self, now: Instant) -> Option<NetAction>;

    /// Returns the time at which `poll` has work without any event.
    fn next_deadline(&self) -> Instant;

    /// Returns whether the conversation has ended.
    fn is_finished(&self) -> bool;
}

/// Carries out conversations.
pub trait Network {
    /// Returns the current time.
    fn time(&self) -> Instant;

    /// Drives a conversation until it is finished.
    ///
    /// # Errors
    ///
    /// If the system cannot provide what the conversation needs.
    fn converse(&mut self, conversation: &mut dyn Conversation) -> Result<(), OpenError>;
}

/// A [`Discovery`] with the clock that ticks it.
struct TimedDiscovery {
    discovery: Discovery,
    clock: Clock,
}

impl Conversation for TimedDiscovery {
    fn handle(&mut self, event: NetEvent) {
        self.discovery.handle(event);
    }

    fn poll(&mut self, now: Instant) -> Option<NetAction> {
        if self.clock.ticks(now) > 0 {
            self.discovery.tick(self.clock.tick);
        }
        self.discovery.next_action()
    }

    fn next_deadline(&self) -> Instant {
        self.clock.next
    }

    fn is_finished(&self) -> bool {
        self.discovery.is_finished()
    }
}

/// Asks each address for its greeting at least once, and repeats this for `duration`. Returns the
/// last answers.
pub(crate) fn discover(
    network: &mut dyn Network,
    addresses: impl Iterator<Item = String>,
    duration: Duration,
) -> Result<SortedMap<String, Greeting>, OpenError> {
    let clock = Clock::new(network.time(), MAX_TRANSPORT_TICK, false);
    let discovery = Discovery::new(addresses, duration);
    let mut timed = TimedDiscovery { discovery, clock };
    if !timed.is_finished() {
        network.converse(&mut timed)?;
    }
    Ok(timed.discovery.greetings)
}
