//! The channel on which events reach the engine.

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use crate::host_engine::event::Event;

/// The receiving end. Drop it when the host has ended completely, because `shutdown` waits for
/// this.
pub struct Mailbox {
    /// The events for the engine.
    pub events: UnboundedReceiver<Event>,
    /// Sends further events, for example the results of jobs.
    pub sender: UnboundedSender<Event>,
    running: watch::Sender<()>,
}

/// The end that the handles use.
#[derive(Debug)]
pub(crate) struct Address {
    sender: UnboundedSender<Event>,
    running: watch::Receiver<()>,
}

impl Mailbox {
    pub(crate) fn new() -> Self {
        let (sender, events) = unbounded_channel();
        Self {
            events,
            sender,
            running: watch::Sender::new(()),
        }
    }

    pub(crate) fn address(&self) -> Address {
        Address {
            sender: self.sender.clone(),
            running: self.running.subscribe(),
        }
    }

    /// Takes the receiver out, so that it can be dropped earlier. This ends all calls that have not
    /// reached the engine.
    pub(super) fn take_events(&mut self) -> UnboundedReceiver<Event> {
        std::mem::replace(&mut self.events, unbounded_channel().1)
    }
}

impl Address {
    /// Sends an event. If the host has stopped, the event is dropped.
    pub(crate) fn send(&self, event: Event) {
        drop(self.sender.send(event));
    }

    /// Waits until the host has ended completely.
    pub(crate) async fn ended(&self) {
        let mut running = self.running.clone();
        // No value is ever sent. The wait ends with an error when the mailbox drops the sender.
        while running.changed().await.is_ok() {}
    }
}
