//! The network between the nodes: undelivered messages, and the state of the links.
//!
//! Owns the order and the loss of messages, and partitions. Must not know the meaning of messages.

use std::collections::BTreeSet;

use almadia::{Body, Message, NodeId};

use crate::action::OnLink;

/// The undelivered messages and the cut links.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    in_flight: Vec<Message>,
    /// Delayed messages, each with the time at which it becomes deliverable.
    delayed: Vec<(u64, Message)>,
    /// The links that are cut, as pairs of sender and receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The receivers to which messages are slow.
    slow: BTreeSet<NodeId>,
}

impl Network {
    /// Adds a message to the network. If the link is cut, the message is lost later, at its
    /// delivery.
    pub(crate) fn send(&mut self, message: Message) {
        self.in_flight.push(message);
    }

    /// Delays a message until `due`.
    pub(crate) fn delay(&mut self, message: Message, due: u64) {
        self.delayed.push((due, message));
    }

    /// Makes delayed messages deliverable if their time is `now` or earlier.
    pub(crate) fn release(&mut self, now: u64) {
        for (due, message) in std::mem::take(&mut self.delayed) {
            if due <= now {
                self.send(message);
            } else {
                self.delay(message, due);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub(crate) fn messages(&self) -> &[Message] {
        &self.in_flight
    }

    /// Removes and returns the message at the given position.
    pub(crate) fn take(&mut self, position: usize) -> Option<Message> {
        (position < self.in_flight.len()).then(|| self.in_flight.remove(position))
    }

    /// Returns the reference that identifies the message at the given position.
    pub(crate) fn place(&self, position: usize) -> Option<OnLink> {
        let message = self.in_flight.get(position)?;
        let is_older = |older: &&Message| older.from == message.from && older.to == message.to;
        Some(OnLink {
            from: message.from.get(),
            to: message.to.get(),
            older: self.in_flight[..position].iter().filter(is_older).count(),
        })
    }

    fn position(&self, place: OnLink) -> Option<usize> {
        let is_on_link =
            |message: &Message| message.from.get() == place.from && message.to.get() == place.to;
        let on_link = self.in_flight.iter().enumerate();
        let mut on_link = on_link.filter(|(_, message)| is_on_link(message));
        on_link.nth(place.older).map(|(position, _)| position)
    }

    /// Removes and returns the message with the given reference.
    pub(crate) fn take_from(&mut self, place: OnLink) -> Option<Message> {
        self.take(self.position(place)?)
    }

    /// Sends a copy of the message with the given reference. Has no effect on forwarded proposals:
    /// a transport must never duplicate them, because Raft cannot detect a duplicate proposal.
    pub(crate) fn duplicate(&mut self, place: OnLink) {
        let original = self.position(place).map(|at| &self.in_flight[at]);
        let original = original.filter(|it| !matches!(it.body, Body::Propose(_)));
        if let Some(copy) = original.cloned() {
            self.send(copy);
        }
    }

    /// Removes and returns the first message for which `wanted` returns true.
    pub(crate) fn take_first(&mut self, wanted: impl Fn(&Message) -> bool) -> Option<Message> {
        let position = self.in_flight.iter().position(wanted)?;
        self.take(position)
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns whether no link is cut.
    pub(crate) fn is_whole(&self) -> bool {
        self.cut.is_empty()
    }

    /// Returns whether every cut link is cut in both directions.
    pub(crate) fn is_cut_both_ways(&self) -> bool {
        let mut cut = self.cut.iter();
        cut.all(|&(from, to)| self.is_cut(to, from))
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        if from != to {
            self.cut.insert((from, to));
        }
    }

    /// Makes messages to the given node slow from now on.
    pub(crate) fn slow_down(&mut self, to: NodeId) {
        self.slow.insert(to);
    }

    pub(crate) fn is_slow(&self, to: u64) -> bool {
        NodeId::new(to).is_some_and(|to| self.slow.contains(&to))
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.slow.clear();
    }
}
