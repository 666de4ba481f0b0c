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

/// The conversation of `ask`: `Discovery` requests and collects the greetings, and the clock gives it its ticks.
struct Asking(Discovery, Clock);

impl Conversation for Asking {
    fn handle(&mut self, event: NetEvent) {
        self.0.handle(event);
    }

    fn poll(&mut self, now: Instant) -> Option<NetAction> {
        if self.1.ticks(now) > 0 {
            self.0.tick(self.1.tick);
        }
        self.0.next_action()
    }

    fn next_deadline(&self) -> Instant {
        self.1.next
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

/// Asks each address for its greeting at least once, and repeats this for `duration`. Returns the last answers.
pub(crate) fn ask(
    network: &mut dyn Network,
    addresses: impl Iterator<Item = String>,
    duration: Duration,
) -> Result<SortedMap<String, Greeting>, OpenError> {
    let clock = Clock::new(network.time(), MAX_TRANSPORT_TICK, false);
    let mut asking = Asking(Discovery::new(addresses, duration), clock);
    if !asking.is_finished() {
        network.converse(&mut asking)?;
    }
    Ok(asking.0.greetings)
}
