//! Removal of events from long traces.
//!
//! Owns the choice of the events that are removed. Routine events, such as heartbeats, are removed
//! first, beginning with the oldest. Important events (elections, crashes, partitions, snapshots,
//! notes) stay much longer. A reader of the trace must still know the state of each node after the
//! removed events. So the latest old event about each aspect of a node stays, for example the last
//! change of its role. Such an event is removed only when it no longer describes the state, for
//! example because the node has stopped.

use std::collections::{BTreeMap, VecDeque};

use almadia::NodeId;

use super::{TraceEvent, What};

/// The events of a trace, up to a maximum number. If there are more events, old ones are removed.
#[derive(Debug)]
pub(super) struct Bounded {
    turns: Part,
    routine: Part,
    next: u64,
}

/// Events of one class: routine events or important events. Each event is stored with a number,
/// which is its position among the events of both classes.
#[derive(Debug)]
struct Part {
    events: VecDeque<(u64, TraceEvent)>,
    most: usize,
    /// The number of events that are no longer in `events`.
    left: u64,
    /// For each aspect of a node, the latest event that no longer fits into `events`. These events
    /// stay in the trace, because they show the state of the nodes before the first event in
    /// `events`. An event is dropped when it no longer describes this state, for example after the
    /// node has stopped, or after a cut link was repaired.
    kept: BTreeMap<(Option<NodeId>, Matter), (u64, TraceEvent)>,
}

/// An aspect of a node, such as its role. A later event about the same aspect replaces an earlier
/// event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Matter {
    Life,
    Pause,
    Role,
    Leader,
    Membership,
    Written,
    Committed,
    Applied,
    Link(NodeId),
}

impl Bounded {
    pub(super) fn new(most: usize) -> Self {
        let turns = most / 4;
        Self {
            turns: Part::new(turns),
            routine: Part::new(most - turns),
            next: 0,
        }
    }

    pub(super) fn push(&mut self, event: TraceEvent) {
        let part = if is_routine(&event.what) {
            &mut self.routine
        } else {
            &mut self.turns
        };
        part.push(self.next, event);
        self.next += 1;
    }

    /// Returns the number of removed events, and the remaining events.
    pub(super) fn into_events(self) -> (u64, Vec<TraceEvent>) {
        let omitted = self.turns.omitted() + self.routine.omitted();
        let mut events = self.turns.into_numbered("all kinds");
        events.extend(self.routine.into_numbered("messages, writes and commits"));
        events.sort_by_key(|&(number, _)| number);
        (
            omitted,
            events.into_iter().map(|(_, event)| event).collect(),
        )
    }
}

impl Part {
    const fn new(most: usize) -> Self {
        Self {
            events: VecDeque::new(),
            most,
            left: 0,
            kept: BTreeMap::new(),
        }
    }

    fn push(&mut self, number: u64, event: TraceEvent) {
        self.events.push_back((number, event));
        if self.events.len() > self.most {
            if let Some((number, oldest)) = self.events.pop_front() {
                self.left += 1;
                self.keep_last_word(number, oldest);
            }
        }
    }

    fn keep_last_word(&mut self, number: u64, event: TraceEvent) {
        let node = event.node;
        if let What::Healed { to } = event.what {
            self.kept.retain(|&(from, matter), _| {
                let is_link = matches!(matter, Matter::Link(_));
                let is_healed = to.is_none_or(|to| from == node && matter == Matter::Link(to));
                !(is_link && is_healed)
            });
        }
        if let Some(matter) = matter(&event.what) {
            // After a start or stop, most earlier events of the node no longer matter.
            if matter == Matter::Life {
                self.kept.retain(|&(of, matter), _| {
                    of != node || matches!(matter, Matter::Link(_) | Matter::Membership)
                });
            }
            self.kept.insert((node, matter), (number, event));
        }
    }

    fn omitted(&self) -> u64 {
        self.left - self.kept.len() as u64
    }

    /// Returns the remaining events. If events were removed, adds a note about them before the
    /// first remaining event.
    fn into_numbered(self, kinds: &str) -> Vec<(u64, TraceEvent)> {
        let omitted = self.omitted();
        let mark = self.events.front().filter(|_| omitted > 0);
        let mark = mark.map(|(number, first)| {
            let event = TraceEvent {
                node: None,
                what: What::Omitted {
                    events: omitted,
                    text: kinds.into(),
                },
                ..*first
            };
            (*number, event)
        });
        let kept = self.kept.into_values();
        kept.chain(mark).chain(self.events).collect()
    }
}

/// The kinds of messages that a cluster exchanges in normal operation.
const ROUTINE_MESSAGES: [&str; 7] = [
    "AppendEntries",
    "AppendEntriesResponse",
    "Heartbeat",
    "HeartbeatResponse",
    "Propose",
    "ReadIndex",
    "ReadIndexResponse",
];

/// Returns whether an event is routine. There are many routine events, so old ones can be removed.
fn is_routine(what: &What) -> bool {
    match what {
        What::Sent { name, .. }
        | What::Delivered { name, .. }
        | What::Duplicated { name, .. }
        | What::Lost { name, .. } => ROUTINE_MESSAGES.contains(&name.as_str()),
        What::Persisted { .. }
        | What::Committed { .. }
        | What::Applied { .. }
        | What::Proposed { .. }
        | What::Compacted { .. }
        | What::Read { .. } => true,
        What::Started { .. }
        | What::Crashed { .. }
        | What::Paused { .. }
        | What::Resumed
        | What::Role { .. }
        | What::Leader { .. }
        | What::Refused { .. }
        | What::Snapshot { .. }
        | What::Membership { .. }
        | What::Cut { .. }
        | What::Healed { .. }
        | What::Note { .. }
        | What::Violated { .. }
        | What::Omitted { .. } => false,
    }
}

fn matter(what: &What) -> Option<Matter> {
    match what {
        What::Started { .. } | What::Crashed { .. } => Some(Matter::Life),
        What::Paused { .. } | What::Resumed => Some(Matter::Pause),
        What::Role { .. } => Some(Matter::Role),
        What::Leader { .. } => Some(Matter::Leader),
        What::Membership { .. } => Some(Matter::Membership),
        What::Persisted { .. } => Some(Matter::Written),
        What::Committed { .. } => Some(Matter::Committed),
        What::Applied { .. } => Some(Matter::Applied),
        What::Cut { to } => Some(Matter::Link(*to)),
        What::Sent { .. }
        | What::Delivered { .. }
        | What::Duplicated { .. }
        | What::Lost { .. }
        | What::Refused { .. }
        | What::Proposed { .. }
        | What::Compacted { .. }
        | What::Snapshot { .. }
        | What::Healed { .. }
        | What::Read { .. }
        | What::Note { .. }
        | What::Violated { .. }
        | What::Omitted { .. } => None,
    }
}
