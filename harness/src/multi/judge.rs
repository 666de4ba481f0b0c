//! The checks of safety, and the model of all groups.
//!
//! Owns what has happened in a run. It sees the calls of the engines, the stored batches, the sent
//! parcels and the nodes, and keeps the first violation.

use std::collections::BTreeMap;

use almadia::multi::{Change, Content, Failure, GroupId, MachineId, Parcel, Phase, Record, Split};
use almadia::{
    Applied, Body, Entry, LogId, LogIndex, NodeId, RawNode, Storage, Term, VoteResponse,
};
use rustc_hash::FxHashMap;

use super::keys::{Command, KEYS, Part};
use super::log::MemLog;
use super::report::{Counts, Event, Situation};
use crate::Dice;

/// The state of a group after an entry.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) applied: Applied,
    pub(super) part: Part,
    command: Option<Command>,
}

impl Position {
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        let it = self.applied.conf_state();
        let lists = [&it.voters, &it.learners, &it.voters_outgoing];
        lists.into_iter().flatten().copied()
    }
}

pub(super) struct CallState {
    pub(super) machine: MachineId,
    pub(super) result: Option<Result<(), Failure>>,
    pub(super) is_applied: bool,
    /// The value of its key when the call began.
    floor: u32,
}

pub(super) struct Judge {
    /// All random decisions of a run.
    pub(super) dice: Dice,
    pub(super) now: u64,
    pub(super) violation: Option<String>,
    pub(super) events: Vec<(u64, MachineId, Event)>,
    pub(super) counts: Counts,
    pub(super) calls: Vec<CallState>,
    /// The last committed position of each group.
    pub(super) latest: BTreeMap<GroupId, Position>,
    positions: FxHashMap<(GroupId, LogIndex), Position>,
    values: [u32; KEYS],
    entries: FxHashMap<(GroupId, LogId), Entry>,
    leaders: FxHashMap<(GroupId, Term), NodeId>,
    votes: FxHashMap<(GroupId, NodeId, Term), NodeId>,
    /// The durable term and vote of each replica.
    terms: FxHashMap<(GroupId, NodeId), (Term, Option<NodeId>)>,
    /// The last replica with a durable tombstone.
    pub(super) removed: FxHashMap<(GroupId, MachineId), NodeId>,
}

impl Judge {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            dice: Dice::new(seed),
            now: 0,
            violation: None,
            events: Vec::new(),
            counts: Counts::default(),
            calls: Vec::new(),
            latest: BTreeMap::new(),
            positions: FxHashMap::default(),
            values: [0; KEYS],
            entries: FxHashMap::default(),
            leaders: FxHashMap::default(),
            votes: FxHashMap::default(),
            terms: FxHashMap::default(),
            removed: FxHashMap::default(),
        }
    }

    pub(super) fn fail(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    pub(super) fn note(&mut self, machine: MachineId, event: Event) {
        if self.violation.is_none() {
            self.events.push((self.now, machine, event));
        }
    }

    pub(super) fn count_if(&mut self, occurs: bool, situation: Situation) {
        self.counts.0[situation as usize] += u64::from(occurs);
    }

    /// Adds a group to the model, unless it is known.
    pub(super) fn found(&mut self, group: GroupId, applied: &Applied, part: Part) {
        if !self.latest.contains_key(&group) {
            self.add(group, applied, part, None);
        }
    }

    fn add(&mut self, group: GroupId, applied: &Applied, part: Part, command: Option<Command>) {
        let position = Position {
            applied: applied.clone(),
            part,
            command,
        };
        let at = (group, applied.index());
        self.positions.insert(at, position.clone());
        self.latest.insert(group, position);
    }

    /// Adds an applied entry to the model, or compares it with the one that is there.
    pub(super) fn commit(
        &mut self,
        group: GroupId,
        applied: &Applied,
        command: Option<Command>,
        child: Option<GroupId>,
    ) {
        let index = applied.index();
        if let Some(known) = self.positions.get(&(group, index)) {
            if (&known.applied, known.command) != (applied, command) {
                self.fail(format!("group {group} applies two entries at {index}"));
            }
            return;
        }
        let Some(before) = self.positions.get(&(group, index.previous())) else {
            return self.fail(format!("group {group} skips an entry before {index}"));
        };
        let mut part = before.part;
        if let Some(command @ Command { call, key }) = command {
            if let Some((given, child)) = part.execute(command, child.is_some()).zip(child) {
                self.count_if(true, Situation::Split);
                self.add(child, applied, given, None);
            }
            self.values[key] = self.values[key].max(part.values[key]);
            if std::mem::replace(&mut self.calls[call].is_applied, true) {
                self.fail(format!("call {call} is applied twice"));
            }
            self.count_if(child.is_none(), Situation::Write);
            self.check_call(call);
        }
        self.add(group, applied, part, command);
    }

    pub(super) fn check_state(&mut self, group: GroupId, applied: &Applied, part: &Part) {
        let index = applied.index();
        let known = self.positions.get(&(group, index));
        if known.is_none_or(|it| (&it.applied, &it.part) != (applied, part)) {
            self.fail(format!("group {group} differs from the model at {index}"));
        }
    }

    pub(super) fn note_split(&mut self, machine: MachineId, split: &Split<'_>) {
        let mut voters = split.applied.conf_state().voters.iter();
        let own = voters.find(|&&it| MachineId::of(it) == machine);
        let stored = own.and_then(|&id| self.terms.get(&(split.child, id)));
        let has_voted = split.creates_child && stored.is_some_and(|it| it.1.is_some());
        self.count_if(has_voted, Situation::VoteBeforeSplit);
        self.count_if(!split.creates_child, Situation::SplitWithoutChild);
    }

    pub(super) fn begin(&mut self, machine: MachineId, key: usize) -> Command {
        self.calls.push(CallState {
            machine,
            result: None,
            is_applied: false,
            floor: self.values[key],
        });
        let call = self.calls.len() - 1;
        Command { call, key }
    }

    pub(super) fn end(&mut self, call: usize, result: Result<(), Failure>) {
        self.note(self.calls[call].machine, Event::End(call, result.clone()));
        self.count_if(result == Err(Failure::Dropped), Situation::Dropped);
        if self.calls[call].result.replace(result).is_some() {
            self.fail(format!("call {call} ends twice"));
        }
        self.check_call(call);
    }

    fn check_call(&mut self, call: usize) {
        let state = &self.calls[call];
        if let (true, Some(Err(failure))) = (state.is_applied, &state.result) {
            if !failure.may_be_applied() {
                self.fail(format!("call {call} is applied, but ends with {failure:?}"));
            }
        }
    }

    /// Ends a read. It has no value if its group no longer owns the key.
    pub(super) fn end_read(&mut self, call: usize, value: Option<u32>) {
        self.count_if(value.is_some(), Situation::Read);
        if value.is_some_and(|it| it < self.calls[call].floor) {
            self.fail(format!("call {call} reads a stale value"));
        }
        self.end(call, Ok(()));
    }

    fn vote(&mut self, group: GroupId, voter: NodeId, term: Term, candidate: NodeId) {
        if *self.votes.entry((group, voter, term)).or_insert(candidate) != candidate {
            self.fail(format!(
                "{voter} of group {group} votes twice in term {term}"
            ));
        }
    }

    pub(super) fn check_sent(&mut self, parcel: &Parcel) {
        for (group, content) in &parcel.contents {
            let Content::Message(it) = content else {
                continue;
            };
            if let Body::RequestVote(_) = it.body {
                self.vote(*group, it.from, it.term, it.from);
            } else if it.body == Body::RequestVoteResponse(VoteResponse::Granted) {
                self.vote(*group, it.from, it.term, it.to);
            }
        }
    }

    /// Checks a batch that `log` has just stored.
    pub(super) fn check_stored(&mut self, log: &MemLog, changes: &[(GroupId, Change)]) {
        for &(group, ref change) in changes {
            if let Change::Append(entries) = change {
                for entry in entries.iter() {
                    let known = self.entries.entry((group, entry.id));
                    if known.or_insert_with(|| entry.clone()) != entry {
                        self.fail(format!("group {group} has two entries {}", entry.id));
                    }
                }
                continue;
            }
            let Some((Record { id, phase }, hard)) = log.replica(group) else {
                return self.fail(format!("the log of group {group} has no record"));
            };
            if phase == Phase::Removed {
                self.check_removal(group, id);
                continue;
            }
            let now = (hard.current_term, hard.voted_for);
            if self.terms.insert((group, id), now) > Some(now) {
                self.fail(format!("{id} of group {group} forgets its term or vote"));
            }
            if let Some(candidate) = hard.voted_for {
                self.vote(group, id, hard.current_term, candidate);
            }
        }
    }

    fn check_removal(&mut self, group: GroupId, id: NodeId) {
        let before = self.removed.insert((group, MachineId::of(id)), id);
        self.count_if(before != Some(id), Situation::Removal);
        let latest = self.latest.get(&group);
        if latest.is_some_and(|it| it.members().any(|it| it == id)) {
            self.fail(format!("{id} of group {group} is deleted while a member"));
        }
    }

    pub(super) fn check_nodes<'a, S: Storage + 'a>(
        &mut self,
        nodes: impl Iterator<Item = (GroupId, &'a RawNode<S>)>,
    ) {
        for (group, node) in nodes {
            let (id, term) = (node.id(), node.current_term());
            if node.leader() == Some(id) && *self.leaders.entry((group, term)).or_insert(id) != id {
                self.fail(format!("group {group} has two leaders in term {term}"));
            }
            if self.terms.get(&(group, id)).is_some_and(|it| it.0 > term) {
                self.fail(format!("{id} of group {group} lowers its term"));
            }
            if self.removed.get(&(group, MachineId::of(id))) >= Some(&id) {
                self.fail(format!("{id} of group {group} returns after its removal"));
            }
        }
    }
}
