//! The cluster of the demo: five real nodes. Their messages travel slowly enough for a user to
//! watch them.
//!
//! Owns the nodes with their disks, the messages in flight, and the order of all events. The same
//! actions at the same times always have the same result. Must not depend on the page.

use almadia::{
    Applied, Body, Committed, ConfState, Config, Duties, Entry, LogWrite, MemStorage, MemberChange,
    MembershipChange, Message, NodeId, RawNode, ReadState, RoleKind, Snapshot, SnapshotStatus,
    StepError, Storage, StorageError, Term,
};
use serde::Serialize;

use super::scenario::{Action, Scenario, Step, When};

/// The number of nodes in the demo.
pub(super) const PLACES: usize = 5;
/// The number of units of simulated time between two ticks of a node.
const TICK: u32 = 10;
/// The travel times of messages, in units of simulated time. The page shows the nodes in a circle.
/// The first value is for messages between neighbors, and the second one for all other messages.
const TRAVEL: [u32; 2] = [14, 22];
/// The maximum length of a proposed value, in characters. The rest of a longer value is removed.
const MAX_VALUE: usize = 12;
/// The maximum number of notes on the page. If there are more, the oldest notes are removed.
const NOTES: usize = 30;

/// An event that the page reports to the user, with its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Note {
    pub(super) time: u32,
    pub(super) text: String,
}

/// A message on its way between two nodes.
#[derive(Clone, Debug)]
pub(super) struct Flight {
    pub(super) number: u64,
    pub(super) message: Message,
    pub(super) sent: u32,
    pub(super) arrives: u32,
    /// Whether the network loses the message before it arrives.
    pub(super) is_lost: bool,
}

/// The state machine of a node. Its state is durable, so it remains when the node stops.
#[derive(Clone, Debug)]
struct State {
    applied: Applied,
    values: Vec<String>,
}

impl State {
    fn empty(first_members: ConfState) -> Self {
        Self {
            applied: Applied::empty(first_members),
            values: Vec::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Life {
    Up(Box<RawNode<MemStorage>>),
    Down(Box<MemStorage>),
}

#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) id: NodeId,
    pub(super) life: Life,
    pub(super) side: u8,
    state: State,
}

/// The complete state of the demo at one point in time.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) time: u32,
    pub(super) places: Vec<Place>,
    pub(super) flights: Vec<Flight>,
    pub(super) notes: Vec<Note>,
    steps: Vec<Step>,
    /// Whether pre-vote and check-quorum are enabled on all nodes.
    has_checks: bool,
    /// The simulated time at which the last step of the scenario was carried out.
    last_step: u32,
    sent: u64,
    last_id: u64,
}

/// The callbacks of `RawNode::drive` for one node. They write to the node's log, apply its
/// committed entries, and collect its messages.
struct Hands<'a> {
    sent: Vec<Message>,
    state: &'a mut State,
}

impl Duties<MemStorage> for Hands<'_> {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.sent.append(messages);
    }

    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        log.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, from: &Snapshot) -> Result<(), StorageError> {
        self.state.applied = from.applied();
        self.state.values = serde_json::from_slice(&from.data).map_err(StorageError::other)?;
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.state.applied.advance_all(committed)?;
        let values = committed.commands().map(|it| text_of(it.data));
        self.state.values.extend(values);
        Ok(())
    }

    fn answer_read(&mut self, _: ReadState) {}

    fn create_snapshot(&mut self, log: &mut MemStorage, mut snapshot: Snapshot) {
        let values = serde_json::to_vec(&self.state.values);
        snapshot.data = values.unwrap_or_default().into();
        // The log keeps its entries, so that the page can show them.
        let _ = log.save_snapshot(snapshot);
    }
}

/// Converts a proposed value to text.
pub(super) fn text_of(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

fn id_of(number: u64) -> NodeId {
    NodeId::new(number).expect("ids start at 1")
}

impl Place {
    pub(super) fn node(&self) -> Option<&RawNode<MemStorage>> {
        match &self.life {
            Life::Up(node) => Some(node),
            Life::Down(_) => None,
        }
    }

    pub(super) fn storage(&self) -> &MemStorage {
        match &self.life {
            Life::Up(node) => node.storage(),
            Life::Down(storage) => storage,
        }
    }

    /// Returns all entries in the log on the node's disk.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let storage = self.storage();
        let (Ok(first), Ok(last)) = (storage.first_index(), storage.last_index()) else {
            return Vec::new();
        };
        if last < first {
            return Vec::new();
        }
        let all = almadia::EntriesRequest::new(first, last, u64::MAX, almadia::Purpose::Apply);
        let entries = storage.entries(&all);
        entries.map_or_else(|_| Vec::new(), |it| it.iter().cloned().collect())
    }

    fn start(&mut self, has_checks: bool) -> Result<(), String> {
        if let Life::Down(storage) = &self.life {
            let config = Config::builder(self.id)
                .pre_vote(has_checks)
                .check_quorum(has_checks)
                .election_timeout_ticks(12)
                .max_election_timeout_ticks(24)
                .heartbeat_interval_ticks(4)
                .seed(7)
                .applied(self.state.applied.clone())
                .build();
            let config = config.map_err(|error| error.to_string())?;
            let node = RawNode::new(config, (**storage).clone());
            let node = node.map_err(|error| error.to_string())?;
            self.life = Life::Up(Box::new(node));
        }
        Ok(())
    }

    fn stop(&mut self) {
        if let Life::Up(node) = &self.life {
            self.life = Life::Down(Box::new(node.storage().clone()));
        }
    }
}

impl Step {
    fn is_due(&self, world: &World, last: u32) -> bool {
        match self.when {
            When::After(time) => world.time >= last + time,
            When::Leads(place) => {
                let node = world.places[place].node();
                node.is_some_and(|node| node.role() == RoleKind::Leader)
            }
            When::Has(place, count) => world.places[place].entries().len() as u64 >= count,
        }
    }
}

impl World {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let voters = (1..=scenario.voters).map(id_of);
        let place = |number: usize| {
            let id = id_of(number as u64);
            let first_members = match id.get() <= scenario.voters {
                true => ConfState::of_voters(voters.clone()),
                false => ConfState::default(),
            };
            let mut storage = MemStorage::new();
            storage.set_first_members(first_members.clone());
            Place {
                id,
                life: Life::Down(Box::new(storage)),
                side: 0,
                state: State::empty(first_members),
            }
        };
        let mut world = Self {
            time: 0,
            places: (1..=PLACES).map(place).collect(),
            flights: Vec::new(),
            notes: Vec::new(),
            steps: (scenario.steps)(),
            has_checks: scenario.has_checks,
            last_step: 0,
            sent: 0,
            last_id: PLACES as u64,
        };
        for place in 0..PLACES {
            world.act(&Action::Start { place });
        }
        world.notes.clear();
        world
    }

    fn note(&mut self, text: impl Into<String>) {
        let (time, text) = (self.time, text.into());
        self.notes.push(Note { time, text });
        let old = self.notes.len().saturating_sub(NOTES);
        self.notes.drain(..old);
    }

    /// Returns the index of the leader in `places`. If several nodes consider themselves the
    /// leader, returns the one with the latest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let term_of = |place: &Place| {
            let node = place.node()?;
            (node.role() == RoleKind::Leader).then(|| node.current_term())
        };
        let terms = self.places.iter().map(term_of).enumerate();
        let leaders = terms.filter_map(|(place, term)| Some((term?, place)));
        leaders.max().map(|(_, place)| place)
    }

    /// Advances the simulated time by one unit, and processes all events that are due.
    pub(super) fn step(&mut self) {
        self.time += 1;
        self.deliver();
        if self.time % TICK == 0 {
            for at in 0..PLACES {
                self.with(at, |node| node.tick().map_err(|error| error.to_string()));
            }
        }
        let next = self.steps.first();
        if next.is_some_and(|step| step.is_due(self, self.last_step)) {
            let step = self.steps.remove(0);
            self.last_step = self.time;
            if !step.text.is_empty() {
                self.note(step.text);
            }
            for action in step.actions {
                self.act(&action);
            }
        }
        for at in 0..PLACES {
            self.drive(at);
        }
    }

    /// Passes the node at the index `at` to `call`, if the node is running. If `call` fails, stops
    /// the node and adds a note.
    fn with(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut RawNode<MemStorage>) -> Result<(), String>,
    ) {
        if let Life::Up(node) = &mut self.places[at].life {
            if let Err(reason) = call(node) {
                let text = format!("node {} has stopped: {reason}", self.places[at].id);
                self.places[at].stop();
                self.note(text);
            }
        }
    }

    fn deliver(&mut self) {
        let is_here = |flight: &Flight| flight.arrives <= self.time;
        let (arrived, flying) = self.flights.drain(..).partition(is_here);
        self.flights = flying;
        for Flight {
            message, is_lost, ..
        } in arrived
        {
            let (from, to) = (self.place_of(message.from), self.place_of(message.to));
            let reaches = from.zip(to).filter(|&(from, to)| {
                !is_lost
                    && self.places[from].side == self.places[to].side
                    && self.places[to].node().is_some()
            });
            let (receiver, is_snapshot) =
                (message.to, matches!(message.body, Body::InstallSnapshot(_)));
            let mut reply = None;
            if let Some((_, to)) = reaches {
                self.with(to, |node| {
                    // If the node rejects the message, its state does not change. The error can
                    // contain a reply for the sender.
                    reply = node.step(message).err().and_then(StepError::into_reply);
                    Ok(())
                });
                if let Some(reply) = reply {
                    self.send(reply);
                }
            }
            if let (true, Some(from)) = (is_snapshot, from) {
                let status = match reaches {
                    Some(_) => SnapshotStatus::Delivered,
                    None => SnapshotStatus::Failed,
                };
                self.with(from, |node| {
                    node.report_snapshot(receiver, status);
                    Ok(())
                });
            }
        }
    }

    fn place_of(&self, id: NodeId) -> Option<usize> {
        self.places.iter().position(|place| place.id == id)
    }

    fn send(&mut self, message: Message) {
        let (Some(from), Some(to)) = (self.place_of(message.from), self.place_of(message.to))
        else {
            return;
        };
        let apart = from.abs_diff(to).min(PLACES - from.abs_diff(to));
        let travel = TRAVEL[usize::from(apart > 1)];
        let is_lost = self.places[from].side != self.places[to].side;
        self.sent += 1;
        self.flights.push(Flight {
            number: self.sent,
            message,
            sent: self.time,
            // A lost message disappears halfway.
            arrives: self.time + if is_lost { travel / 2 } else { travel },
            is_lost,
        });
    }

    /// Runs a node until it has no more work, and sends its messages.
    fn drive(&mut self, at: usize) {
        let place = &mut self.places[at];
        let Life::Up(node) = &mut place.life else {
            return;
        };
        let mut hands = Hands {
            sent: Vec::new(),
            state: &mut place.state,
        };
        let driven = node.drive(&mut hands);
        let sent = hands.sent;
        self.with(at, |_| driven.map_err(|error| error.to_string()));
        for message in sent {
            self.send(message);
        }
    }

    /// Adds a note for each node that has become a candidate or the leader since `before`, an
    /// earlier result of `roles`.
    pub(super) fn compare(&mut self, before: &[(RoleKind, Term)]) {
        for at in 0..PLACES {
            let id = self.places[at].id;
            let now = self.role_of(at);
            if Some(&now) == before.get(at) {
                continue;
            }
            let (role, Term(term)) = now;
            match role {
                RoleKind::Leader => self.note(format!("node {id} is the leader of term {term}")),
                RoleKind::Candidate => {
                    self.note(format!("node {id} requests votes in term {term}"));
                }
                RoleKind::PreCandidate => {
                    self.note(format!(
                        "node {id} requests pre-votes, to see whether it can win an election"
                    ));
                }
                RoleKind::Follower => {}
            }
        }
    }

    fn role_of(&self, at: usize) -> (RoleKind, Term) {
        let node = self.places[at].node();
        node.map_or((RoleKind::Follower, Term::ZERO), |it| {
            (it.role(), it.current_term())
        })
    }

    /// Returns the role and the term of each node. A stopped node counts as a follower in term 0.
    pub(super) fn roles(&self) -> Vec<(RoleKind, Term)> {
        (0..PLACES).map(|at| self.role_of(at)).collect()
    }

    /// Carries out an action, and adds a note about it. If the action is impossible, the note
    /// contains the reason.
    pub(super) fn act(&mut self, action: &Action) {
        let done = self.try_to(action);
        self.note(done.unwrap_or_else(|reason| reason));
    }

    fn try_to(&mut self, action: &Action) -> Result<String, String> {
        let id = |world: &Self, at: usize| {
            let place = world.places.get(at);
            place.map(|it| it.id).ok_or("there is no such node")
        };
        match *action {
            Action::Start { place } => {
                let id = id(self, place)?;
                self.places[place].start(self.has_checks)?;
                Ok(format!("node {id} starts"))
            }
            Action::Stop { place } => {
                let id = id(self, place)?;
                self.places[place].stop();
                Ok(format!("node {id} stops"))
            }
            Action::Wipe { place } => {
                let old = id(self, place)?;
                self.last_id += 1;
                let new = id_of(self.last_id);
                self.places[place] = Place {
                    id: new,
                    life: Life::Down(Box::new(MemStorage::new())),
                    side: self.places[place].side,
                    state: State::empty(ConfState::default()),
                };
                self.places[place].start(self.has_checks)?;
                Ok(format!(
                    "node {old} has lost its disk and its votes; it starts again as node {new}, which is not a member yet"
                ))
            }
            Action::Move { place, side } => {
                let id = id(self, place)?;
                self.places[place].side = side;
                Ok(match side {
                    0 => format!("node {id} is connected"),
                    _ => format!("node {id} is cut off"),
                })
            }
            Action::Campaign { place } => {
                let id = id(self, place)?;
                let Life::Up(node) = &mut self.places[place].life else {
                    return Err(format!("node {id} is not running"));
                };
                node.campaign().map_err(|error| error.to_string())?;
                Ok(format!("node {id} is asked to campaign"))
            }
            Action::Propose { ref value } => {
                let value: String = value.trim().chars().take(MAX_VALUE).collect();
                let data = value.clone().into_bytes();
                let place = self.lead(|node| {
                    let proposed = node.propose("", data);
                    proposed.map(drop).map_err(|error| error.to_string())
                })?;
                Ok(format!("node {place} receives the value {value}"))
            }
            Action::Members {
                ref add,
                ref remove,
            } => self.change_members(add, remove),
        }
    }

    fn change_members(&mut self, add: &[u64], remove: &[u64]) -> Result<String, String> {
        let ids = |list: &[u64]| list.iter().copied().filter_map(NodeId::new).collect();
        let (add, remove): (Vec<_>, Vec<_>) = (ids(add), ids(remove));
        let added = add.iter().copied().map(MemberChange::AddVoter);
        let removed = remove.iter().copied().map(MemberChange::Remove);
        let change = MembershipChange::of(added.chain(removed));
        self.lead(|node| {
            let proposed = node.propose_conf_change("", change);
            proposed.map(drop).map_err(|error| error.to_string())
        })?;
        Ok(format!(
            "the leader changes the members: add {add:?}, remove {remove:?}"
        ))
    }

    /// Passes the leader to `call`, and returns the id of the leader. Returns an error if there is
    /// no leader or `call` fails.
    fn lead(
        &mut self,
        call: impl FnOnce(&mut RawNode<MemStorage>) -> Result<(), String>,
    ) -> Result<NodeId, String> {
        let leader = self
            .leader()
            .ok_or("there is no leader, so this action has no effect; wait for an election")?;
        let place = &mut self.places[leader];
        if let Life::Up(node) = &mut place.life {
            call(node)?;
        }
        Ok(place.id)
    }
}
