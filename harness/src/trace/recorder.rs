//! The collection of events during a run.
//!
//! Owns the last known state of each node. To record only changes, the recorder compares this state
//! with the new state. Must not change nodes. The caller sets the time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia::{
    BasicStatus, Event, LogId, LogIndex, LogWrite, Membership, Message, NodeId, Observer, RawNode,
    Ready, RoleKind, Storage, Term,
};

use super::bounded::Bounded;
use super::flights::Flights;
use super::{Trace, TraceEvent, TraceHeader, What, describe};

/// Collects the events of a run and creates a [`Trace`].
///
/// Use one recorder for all nodes of a cluster in one process. All clones share the events, and you
/// can use them on several threads. Call these methods:
///
/// * [`started`](Self::started) and [`stopped`](Self::stopped), when a node starts or stops.
/// * [`sent`](Self::sent) for each message, and later [`delivered`](Self::delivered) or
///   [`lost`](Self::lost). Call `delivered` before `step`. The messages need no numbers, because
///   the recorder recognizes them by their content.
/// * [`persisted`](Self::persisted), when the write of a `Ready` is durable. In
///   [`Duties::persist`](almadia::Duties::persist), call [`write_persisted`](Self::write_persisted)
///   instead.
/// * [`observe`](Self::observe), preferably after every iteration of the run loop. This method
///   records changes of the node.
/// * [`set_time`](Self::set_time), when the time advances, and [`record`](Self::record) for any
///   other event.
///
/// The recorder is also an [`Observer`]. If you pass it to [`RawNode::with_observer`], the trace
/// contains more events, for example rejected messages. The node reports these events when they
/// happen, not only at the next call of `observe`.
///
/// If there are too many events, the recorder removes old events, and notes this in the trace.
///
/// ```
/// use std::sync::Arc;
///
/// use almadia::{Config, MemStorage, NodeId, RawNode};
/// use almadia_harness::{Trace, TraceRecorder};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let recorder = TraceRecorder::new("a node alone", "ticks", Trace::DEFAULT_MAX_EVENTS);
/// let id = NodeId::new(1).ok_or("node ids start at 1")?;
/// let storage = MemStorage::with_voters([id]);
/// let mut node = RawNode::with_observer(Config::new(id), storage, Arc::new(recorder.clone()))?;
/// recorder.started(&node);
/// for tick in 1..100 {
///     recorder.set_time(tick);
///     node.tick()?;
///     while let Some(mut ready) = node.ready()? {
///         ready.messages.drain(..).for_each(|message| recorder.sent(&message));
///         // Send, persist as always ...
/// #       for run in &ready.entries {
/// #           node.storage_mut().append(run)?;
/// #       }
/// #       if let Some(hard_state) = ready.hard_state {
/// #           node.storage_mut().set_hard_state(hard_state);
/// #       }
///         recorder.persisted(id, &ready);
///         // ... and so on.
///         node.advance(ready)?;
///         recorder.observe(&node);
///     }
/// }
/// let mut file = Vec::new();
/// recorder.finish().write(&mut file)?;
/// assert!(String::from_utf8(file)?.contains(r#""kind":"role","role":"leader","term":1"#));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct TraceRecorder {
    recording: Arc<Mutex<Recording>>,
}

/// The collected data.
#[derive(Debug)]
struct Recording {
    name: String,
    seed: Option<u64>,
    unit: String,
    violation: Option<String>,
    step: u64,
    time: u64,
    events: Bounded,
    flights: Flights,
    known: BTreeMap<NodeId, Known>,
}

/// The last known state of a node.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    role: Option<(RoleKind, Term)>,
    leader: Option<(NodeId, Term)>,
    commit: LogIndex,
    applied: LogIndex,
    last_log: LogId,
    /// The number of the last received message.
    arrived: Option<u64>,
    /// The number of writes of `Duties::persist` since the start of the node. These writes have no
    /// `Ready`, so the recorder numbers them itself.
    writes: u64,
}

/// The state of a node at one point in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Look {
    pub(crate) id: NodeId,
    pub(crate) role: RoleKind,
    pub(crate) leader: Option<NodeId>,
    pub(crate) current_term: Term,
    pub(crate) voted_for: Option<NodeId>,
    pub(crate) commit_index: LogIndex,
    pub(crate) last_applied: LogIndex,
    pub(crate) last_log: LogId,
}

impl From<&BasicStatus> for Look {
    fn from(status: &BasicStatus) -> Self {
        Self {
            id: status.id,
            role: status.role,
            leader: status.leader,
            current_term: status.current_term,
            voted_for: status.voted_for,
            commit_index: status.commit_index,
            last_applied: status.last_applied,
            last_log: status.last_log,
        }
    }
}

impl TraceRecorder {
    /// Creates a recorder. `name` is the name of the run, and `unit` is the unit of its
    /// [time](Self::set_time). The recorder keeps about `max_events` events.
    #[must_use]
    pub fn new(name: impl Into<String>, unit: impl Into<String>, max_events: usize) -> Self {
        let recording = Recording {
            name: name.into(),
            seed: None,
            unit: unit.into(),
            violation: None,
            step: 0,
            time: 0,
            events: Bounded::new(max_events),
            flights: Flights::new(max_events),
            known: BTreeMap::new(),
        };
        Self {
            recording: Arc::new(Mutex::new(recording)),
        }
    }

    /// Sets the seed of the run.
    pub fn set_seed(&self, seed: u64) {
        self.lock().seed = Some(seed);
    }

    /// Sets the time of the following events. Has no effect if the time is lower than before.
    pub fn set_time(&self, time: u64) {
        let mut recording = self.lock();
        recording.time = recording.time.max(time);
    }

    /// Sets the step of the following events, if the run has steps.
    pub fn set_step(&self, step: u64) {
        self.lock().step = step;
    }

    /// Records any event.
    pub fn record(&self, node: Option<NodeId>, what: What) {
        self.lock().record(node, what);
    }

    /// Records that a node started from its disk.
    pub fn started<S: Storage>(&self, node: &RawNode<S>) {
        self.started_at(&Look::from(&node.basic_status()), node.membership());
    }

    /// Records that a node of almadia or raft-rs has started.
    pub(crate) fn started_at(&self, look: &Look, membership: &Membership) {
        self.lock().started(look, membership.to_string());
    }

    /// Records that a node stopped and lost everything in its memory. `text` is the cause.
    pub fn stopped(&self, node: NodeId, text: impl Into<String>) {
        let text = text.into();
        self.record(Some(node), What::Crashed { text });
    }

    /// Records that a message was sent.
    pub fn sent(&self, message: &Message) {
        self.lock().sent(message);
    }

    /// Records that a message was received. Call this before `step`.
    pub fn delivered(&self, message: &Message) {
        self.lock().delivered(message);
    }

    /// Records that a message was lost. `text` is the reason.
    pub fn lost(&self, message: &Message, text: impl Into<String>) {
        self.lock().lost(message, text.into());
    }

    /// Records that the write of this `Ready` is durable. Call this before you move any field out
    /// of the `Ready`.
    pub fn persisted(&self, node: NodeId, ready: &Ready) {
        let (snapshot, entries) = (ready.snapshot.as_deref(), &ready.entries);
        if let Some(what) = What::persisted(ready.number, snapshot, entries, ready.hard_state) {
            self.record(Some(node), what);
        }
    }

    /// Records that a write of [`Duties::persist`](almadia::Duties::persist) is durable. Call this
    /// before you move any field out of the write.
    ///
    /// Such a write has no number of its own, so the recorder numbers the writes of each node.
    /// After each start of the node, the numbers begin with 1 again.
    pub fn write_persisted(&self, node: NodeId, write: &LogWrite<'_>) {
        self.lock().write_persisted(node, write);
    }

    /// Records changes of the node since the last call: its role, its leader, new entries of a
    /// leader, the commit index and the applied index.
    pub fn observe<S: Storage>(&self, node: &RawNode<S>) {
        self.looked(&Look::from(&node.basic_status()));
    }

    /// Records changes of a node of almadia or raft-rs.
    pub(crate) fn looked(&self, look: &Look) {
        self.lock().observe(look);
    }

    /// Records a violation of a property of Raft. `node` is the node on which the violation was
    /// found, if there is one.
    pub fn violated(&self, node: Option<NodeId>, text: impl Into<String>) {
        let text = text.into();
        let mut recording = self.lock();
        recording.violation.get_or_insert_with(|| text.clone());
        recording.record(node, What::Violated { text });
    }

    /// Ends the recording and returns the trace. After that, the recorder is empty, and ignores
    /// further events.
    #[must_use]
    pub fn finish(&self) -> Trace {
        let mut recording = self.lock();
        let nothing = Bounded::new(0);
        let (omitted, events) = std::mem::replace(&mut recording.events, nothing).into_events();
        let header = TraceHeader {
            almadia_trace: Trace::FORMAT,
            name: recording.name.clone(),
            seed: recording.seed,
            unit: recording.unit.clone(),
            nodes: recording.known.keys().copied().collect(),
            omitted,
            violation: recording.violation.take(),
        };
        Trace::new(header, events)
    }

    /// Locks the recording. A panic cannot leave an event half recorded, so a poisoned lock can
    /// still be used.
    fn lock(&self) -> MutexGuard<'_, Recording> {
        let locked = self.recording.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for TraceRecorder {
    fn on_event(&self, node: NodeId, event: &Event<'_>) {
        self.lock().record(Some(node), What::told(event));
    }
}

impl Recording {
    fn record(&mut self, node: Option<NodeId>, mut what: What) {
        if let Some(node) = node {
            let known = self.known.entry(node).or_default();
            match &mut what {
                // The observer and `observe` may both report the same change.
                What::Role { role, term } => {
                    if known.role.replace((*role, *term)) == Some((*role, *term)) {
                        return;
                    }
                }
                What::Leader { leader, term } => {
                    if known.leader.replace((*leader, *term)) == Some((*leader, *term)) {
                        return;
                    }
                }
                What::Refused { message, .. } => *message = message.or(known.arrived),
                What::Started { .. }
                | What::Crashed { .. }
                | What::Paused { .. }
                | What::Resumed
                | What::Sent { .. }
                | What::Delivered { .. }
                | What::Duplicated { .. }
                | What::Lost { .. }
                | What::Persisted { .. }
                | What::Committed { .. }
                | What::Applied { .. }
                | What::Proposed { .. }
                | What::Compacted { .. }
                | What::Snapshot { .. }
                | What::Membership { .. }
                | What::Cut { .. }
                | What::Healed { .. }
                | What::Read { .. }
                | What::Note { .. }
                | What::Violated { .. }
                | What::Omitted { .. } => {}
            }
        }
        self.events.push(TraceEvent {
            step: self.step,
            time: self.time,
            node,
            what,
        });
    }

    fn started(&mut self, status: &Look, members: String) {
        let known = Known {
            role: Some((status.role, status.current_term)),
            leader: None,
            commit: status.commit_index,
            applied: status.last_applied,
            last_log: status.last_log,
            arrived: None,
            writes: 0,
        };
        self.known.insert(status.id, known);
        let started = What::Started {
            term: status.current_term,
            vote: status.voted_for,
            last_log: status.last_log,
            commit: status.commit_index,
            applied: status.last_applied,
            members,
        };
        self.record(Some(status.id), started);
    }

    fn sent(&mut self, message: &Message) {
        let number = self.flights.sent(message);
        let sent = What::Sent {
            message: number,
            to: message.to,
            name: message.body.kind().to_string(),
            term: message.term,
            text: describe::message(message),
        };
        self.record(Some(message.from), sent);
    }

    fn delivered(&mut self, message: &Message) {
        let arrival = self.flights.arrived(message);
        let (number, from) = (arrival.number, message.from);
        let name = message.body.kind().to_string();
        let what = if arrival.is_repeated {
            What::Duplicated {
                message: number,
                from,
                name,
            }
        } else {
            What::Delivered {
                message: number,
                from,
                name,
            }
        };
        self.known.entry(message.to).or_default().arrived = Some(number);
        self.record(Some(message.to), what);
    }

    fn lost(&mut self, message: &Message, text: String) {
        let lost = What::Lost {
            message: self.flights.arrived(message).number,
            from: message.from,
            name: message.body.kind().to_string(),
            text,
        };
        self.record(Some(message.to), lost);
    }

    fn write_persisted(&mut self, node: NodeId, write: &LogWrite<'_>) {
        let known = self.known.entry(node).or_default();
        let number = known.writes + 1;
        if let Some(what) = What::persisted(number, write.snapshot, write.entries, write.hard_state)
        {
            known.writes = number;
            self.record(Some(node), what);
        }
    }

    fn observe(&mut self, status: &Look) {
        let node = Some(status.id);
        let term = status.current_term;
        let role = status.role;
        self.record(node, What::Role { role, term });
        if let Some(leader) = status.leader.filter(|&leader| leader != status.id) {
            self.record(node, What::Leader { leader, term });
        }
        let known = self.known.entry(status.id).or_default();
        let before = *known;
        known.commit = status.commit_index;
        known.applied = status.last_applied;
        known.last_log = status.last_log;
        let last = status.last_log;
        // A leader only appends to its log. So all new entries come from this leader, and belong to
        // its term.
        if role == RoleKind::Leader && last.index > before.last_log.index && last.term == term {
            let index = before.last_log.index.next();
            let first = LogId { term, index };
            self.record(node, What::Proposed { first, last });
        }
        if status.commit_index > before.commit {
            let index = status.commit_index;
            self.record(node, What::Committed { index });
        }
        if status.last_applied > before.applied {
            let index = status.last_applied;
            self.record(node, What::Applied { index });
        }
    }
}
