//! Numbers for messages. A trace needs them to connect the sending of a message with its arrival.
//!
//! Owns the matching of received messages with sent messages. Must not know the meaning of
//! messages.

use std::collections::{BTreeMap, VecDeque};

use almadia::Message;

use crate::digest::Digest;

/// The messages that nodes have sent, and whether these messages have arrived.
///
/// A message is identified by its content, because it contains no number. If several messages have
/// the same content, the recorder assumes that they arrive in the order in which they were sent.
#[derive(Debug)]
pub(super) struct Flights {
    by_content: BTreeMap<u64, Flight>,
    /// The hash of the content of each stored message, by number.
    contents: BTreeMap<u64, u64>,
    next: u64,
    /// The maximum number of stored messages.
    most: usize,
}

/// Messages with equal content.
#[derive(Debug, Default)]
struct Flight {
    /// The numbers of the messages that have not arrived yet.
    waiting: VecDeque<u64>,
    /// The number of the last message that has arrived.
    arrived: Option<u64>,
}

/// A message that has arrived or is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub(super) number: u64,
    /// Whether the same message had already arrived before.
    pub(super) is_repeated: bool,
}

impl Flights {
    pub(super) fn new(most: usize) -> Self {
        Self {
            by_content: BTreeMap::new(),
            contents: BTreeMap::new(),
            next: 1,
            most,
        }
    }

    /// Assigns a number to a sent message.
    pub(super) fn sent(&mut self, message: &Message) -> u64 {
        let number = self.next;
        self.next += 1;
        let content = Digest::of(message);
        let flight = self.by_content.entry(content).or_default();
        flight.waiting.push_back(number);
        self.contents.insert(number, content);
        while self.contents.len() > self.most {
            self.forget_oldest();
        }
        number
    }

    /// Returns the number of a message that has arrived or is lost. If the recorder does not know
    /// that the message was sent, assigns a new number.
    pub(super) fn arrived(&mut self, message: &Message) -> Arrival {
        let flight = self.by_content.get_mut(&Digest::of(message));
        let known = flight.and_then(|flight| {
            if let Some(number) = flight.waiting.pop_front() {
                flight.arrived = Some(number);
                return Some((number, false));
            }
            flight.arrived.map(|number| (number, true))
        });
        let (number, is_repeated) = known.unwrap_or_else(|| {
            self.next += 1;
            (self.next - 1, false)
        });
        Arrival {
            number,
            is_repeated,
        }
    }

    fn forget_oldest(&mut self) {
        let Some((number, content)) = self.contents.pop_first() else {
            return;
        };
        let Some(flight) = self.by_content.get_mut(&content) else {
            return;
        };
        flight.waiting.retain(|&waiting| waiting != number);
        if flight.waiting.is_empty() && flight.arrived <= Some(number) {
            self.by_content.remove(&content);
        }
    }
}
