//! Translates a random run into actions of the specification in `spec/`.
//!
//! The cluster reports each call of a node, each write and each message. [`Translator`] names the actions that
//! explain them, and adds the real values. It checks nothing: the program `check-trace` runs the actions, and
//! compares the values. `spec/lines.rs` owns the text of the trace.
//!
//! A message can wait in its node while the node changes. So the action that sends it is inserted at the last
//! point where the node had the term and the commit index of the message.

mod lines;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use almadia::{
    AppendEntriesResponse, Body, ConfState, Entry, HardState, LogId, LogIndex, Membership, Message,
    NodeId, Payload, RoleKind, Term, VoteResponse,
};

use self::lines::{entries, hard_state, members, payload, position, stored_log};
use crate::disk::Write;
use crate::embedder::Store;
use crate::node::Node;
use crate::profile::Profile;
use crate::simulation::translate;

/// Makes the random run of a seed, without the checks of the simulator. Returns its trace for the program
/// `check-trace` of the specification. The text can change in each release.
///
/// The run has only features that the specification describes.
#[must_use]
pub fn spec_trace(seed: u64) -> String {
    let profile = Profile::specified(seed);
    let (translator, result) = translate(seed, &profile);
    let end = match result {
        Ok(_) => "end".into(),
        Err(violation) => format!("failed {}", violation.kind).replace('\n', " "),
    };
    let lines = translator.map(|it| it.lines.concat()).unwrap_or_default();
    format!("run {seed} {}\n{lines}{end}\n", profile.name)
}

/// The trace of one run.
#[derive(Debug)]
pub(crate) struct Translator {
    lines: Vec<String>,
    nodes: BTreeMap<NodeId, Known>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Follower,
    Candidate,
    Leader,
}

/// The state of a node after the actions in the trace.
#[derive(Debug, Default)]
struct Known {
    role: Role,
    hard_state: HardState,
    last_index: LogIndex,
    /// The index of the first entry of a leader.
    term_start: LogIndex,
    applied: LogIndex,
    /// The membership changes that are handed out, and not in effect.
    changes: VecDeque<LogIndex>,
    /// The number of completed writes that wait for an fsync.
    unsynced: usize,
    /// The message that the next call receives.
    received: Option<Message>,
    /// The last line after which the node had a term, was or was not the leader, and had a commit index.
    marks: BTreeMap<(Term, bool, LogIndex), usize>,
    /// The last line with its real state. Empty after an action.
    compared: String,
}

impl Translator {
    pub(crate) fn new(first_members: &ConfState) -> Self {
        Self {
            lines: vec![format!("members {}\n", members(first_members))],
            nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn step(&mut self, step: u64) {
        self.lines.push(format!("step {step}\n"));
    }

    pub(crate) fn of(&mut self, id: NodeId) -> NodeTrace<'_> {
        NodeTrace {
            id,
            lines: &mut self.lines,
            known: self.nodes.entry(id).or_default(),
        }
    }
}

/// Adds the actions of one node to the trace.
pub(crate) struct NodeTrace<'a> {
    id: NodeId,
    lines: &'a mut Vec<String>,
    known: &'a mut Known,
}

impl NodeTrace<'_> {
    /// Adds an action whose effect `known` already contains.
    fn act(&mut self, action: &str) {
        let Known {
            role, hard_state, ..
        } = *self.known;
        let mark = (
            hard_state.current_term,
            role == Role::Leader,
            hard_state.commit_index,
        );
        self.known.marks.insert(mark, self.lines.len());
        self.known.compared.clear();
        self.lines.push(format!("{} {action}\n", self.id));
    }

    // --- Calls ---

    pub(crate) fn started<S: Store>(&mut self, node: &Node<S>, disk: &S, applied: LogIndex) {
        let stored = disk.hard_state();
        *self.known = Known {
            hard_state: HardState {
                commit_index: node.commit_index(),
                ..stored
            },
            last_index: node.last_log().index,
            applied,
            ..Known::default()
        };
        self.act(&format!(
            "restart {applied} {} {}",
            hard_state(stored),
            stored_log(disk)
        ));
        self.observe(node);
    }

    pub(crate) fn will_receive(&mut self, message: &Message) {
        self.known.received = Some(message.clone());
    }

    /// Explains how the last call has changed a node, and adds its real state.
    pub(crate) fn observe<S: Store>(&mut self, node: &Node<S>) {
        let received = self.known.received.take();
        // A halted node returns nothing more, so this is a crash before the call.
        let Some(real) = node.as_almadia().filter(|it| it.halted().is_none()) else {
            return;
        };
        let (state, last) = (real.hard_state(), real.last_log());
        self.apply(real.last_applied());
        self.follow_term(state);
        if let Some(message) = received {
            self.receive(&message, state, last.index);
        }
        self.commit(state.commit_index);
        if last.index > self.known.last_index {
            let next = real.preview(node.storage().inner().clone()).ok().flatten();
            self.append(next.iter().flat_map(|it| it.entries.iter().flatten()));
        }
        let role = match real.role() {
            RoleKind::Follower | RoleKind::PreCandidate => Role::Follower,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Leader => Role::Leader,
        };
        if role == Role::Follower && self.known.role != role {
            self.known.role = role;
            self.act("stepDown");
        }
        let members = members(&real.membership().to_conf_state());
        let line = format!(
            "{} state {} {} {} {members}\n",
            self.id,
            role as u8,
            hard_state(state),
            position(last)
        );
        if line != self.known.compared {
            self.known.compared.clone_from(&line);
            self.lines.push(line);
        }
    }

    fn follow_term(&mut self, real: HardState) {
        let term = real.current_term;
        if term <= self.known.hard_state.current_term {
            return;
        }
        if real.voted_for == Some(self.id) {
            self.follow_term(HardState {
                current_term: Term(term.0 - 1),
                voted_for: None,
                ..real
            });
            (self.known.role, self.known.hard_state.current_term) = (Role::Candidate, term);
            self.known.hard_state.voted_for = real.voted_for;
            self.act("campaign");
        } else {
            (self.known.role, self.known.hard_state.current_term) = (Role::Follower, term);
            self.known.hard_state.voted_for = None;
            self.act(&format!("enterTerm {term}"));
        }
    }

    fn receive(&mut self, message: &Message, real: HardState, last_index: LogIndex) {
        let from = message.from;
        let has_learned = real.commit_index > self.known.hard_state.commit_index;
        if let Some((term, last)) = commit_in(message).filter(|_| has_learned) {
            self.known.hard_state.commit_index = real.commit_index;
            self.act(&format!("learnCommit {from} {term} {}", position(last)));
        }
        if message.term != real.current_term {
            return;
        }
        let action = match (&message.body, self.known.role) {
            (Body::RequestVote(request), _)
                if real.voted_for == Some(from)
                    && self.known.hard_state.voted_for != Some(from) =>
            {
                self.known.hard_state.voted_for = Some(from);
                format!("grantVote {from} {}", position(request.last_log))
            }
            (Body::RequestVoteResponse(VoteResponse::Granted), Role::Candidate) => {
                format!("countVote {from}")
            }
            (
                Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
                    match_index, ..
                }),
                Role::Leader,
            ) => {
                format!("countAcknowledgement {from} {match_index}")
            }
            (Body::AppendEntries(append), _) => {
                (self.known.role, self.known.hard_state) = (Role::Follower, real);
                self.known.last_index = last_index;
                format!("receiveAppend {from} {}", lines::append(append))
            }
            (Body::Heartbeat(heartbeat), _) => {
                (self.known.role, self.known.hard_state) = (Role::Follower, real);
                format!("receiveHeartbeat {from} {}", heartbeat.leader_commit)
            }
            (_, _) => return,
        };
        self.act(&action);
    }

    fn commit(&mut self, index: LogIndex) {
        if index > self.known.hard_state.commit_index {
            self.known.hard_state.commit_index = index;
            self.act(&format!("commit {index}"));
        }
    }

    /// Explains the entries that no message has brought.
    fn append<'a>(&mut self, entries: impl Iterator<Item = &'a Entry>) {
        let known = self.known.last_index;
        for entry in entries.filter(|it| it.index() > known) {
            self.known.last_index = entry.index();
            match std::mem::replace(&mut self.known.role, Role::Leader) {
                Role::Leader => self.act(&format!("propose {}", payload(entry))),
                Role::Follower | Role::Candidate => {
                    self.known.term_start = entry.index();
                    self.act("becomeLeader");
                }
            }
        }
    }

    // --- Messages ---

    /// Adds the part of a message that depends on the disk, at the moment when the message leaves.
    pub(crate) fn send_promise(&mut self, message: &Message) {
        if let Some(promise) = lines::promise(message) {
            self.lines.push(format!(
                "{} sendPromise {} {promise}\n",
                self.id, message.term
            ));
        }
    }

    /// Adds the other parts of a message, where the node has created it.
    pub(crate) fn send_rest(&mut self, message: &Message) {
        let (marks, term) = (&self.known.marks, message.term);
        let (mark, action) = if let Body::AppendEntries(append) = &message.body {
            let mark = marks.get(&(term, true, append.leader_commit));
            (mark, format!("sendAppend {term} {}", lines::append(append)))
        } else if let Body::Heartbeat(heartbeat) = &message.body {
            let mut led = marks.range((term, true, LogIndex::ZERO)..=(term, true, LogIndex::MAX));
            let action = format!(
                "sendHeartbeat {term} {} {}",
                message.to, heartbeat.leader_commit
            );
            (led.next_back().map(|it| it.1), action)
        } else if let Some((term, last)) = commit_in(message) {
            let [follows, leads] = [false, true].map(|leads| marks.get(&(term, leads, last.index)));
            (
                follows.max(leads),
                format!("sendCommit {term} {}", position(last)),
            )
        } else {
            return;
        };
        let at = mark.copied().unwrap_or(self.lines.len() - 1);
        let _ = writeln!(self.lines[at], "{} {action}", self.id);
    }

    // --- The disk and the state machine ---

    pub(crate) fn begin_write(&mut self, write: &Write) {
        if !has_data(write) {
            return;
        }
        // Within `drive`, only the writes show what the node has done.
        if let Some(state) = write.hard_state {
            self.follow_term(state);
            self.commit(state.commit_index);
        }
        self.append(write.entries.iter().flatten());
        let state = write
            .hard_state
            .map_or("0".into(), |it| format!("1 {}", hard_state(it)));
        let first = write
            .entries
            .iter()
            .flatten()
            .next()
            .map(Entry::index)
            .unwrap_or_default();
        self.act(&format!(
            "beginWrite {state} {first} {}",
            entries(write.entries.iter().flatten())
        ));
    }

    pub(crate) fn complete_write(&mut self, write: &Write) {
        self.known.unsynced += usize::from(has_data(write));
        if write.must_sync {
            self.sync();
        }
    }

    pub(crate) fn sync(&mut self) {
        for _ in 0..std::mem::take(&mut self.known.unsynced) {
            self.act("completeWrite");
        }
    }

    pub(crate) fn hand_out<'a>(&mut self, committed: impl Iterator<Item = &'a Entry> + Clone) {
        let Some(last) = committed.clone().last() else {
            return;
        };
        let changes = committed
            .clone()
            .filter(|it| matches!(it.payload, Payload::Change(_)));
        self.known.changes.extend(changes.map(Entry::index));
        self.act(&format!("handOut {} {}", last.index(), entries(committed)));
    }

    /// Notes a call of `apply_conf_change`.
    pub(crate) fn apply_change(&mut self) {
        if let Some(&index) = self.known.changes.front() {
            self.apply(index);
        }
    }

    pub(crate) fn apply(&mut self, index: LogIndex) {
        if index > self.known.applied {
            self.known.applied = index;
            self.known.changes.retain(|&it| it > index);
            self.act(&format!("apply {index}"));
        }
    }

    /// Names the commit of a leader in `drive` before it applies entries. No callback shows this commit until
    /// the next write. `matches` are the real match indexes, and `limit` is the commit index after
    /// the call.
    pub(crate) fn commit_after_write(
        &mut self,
        membership: &Membership,
        matches: &BTreeMap<NodeId, LogIndex>,
        limit: LogIndex,
    ) {
        if self.known.role == Role::Leader {
            let stored = |voter| match voter == self.id {
                true => self.known.last_index,
                false => matches.get(&voter).copied().unwrap_or_default(),
            };
            let index = membership.quorum_index(stored).min(limit);
            if index >= self.known.term_start {
                self.commit(index);
            }
        }
    }
}

fn has_data(write: &Write) -> bool {
    write.hard_state.is_some() || !write.entries.is_empty()
}

/// Returns the term of the sender and its last committed entry, if this is a message about votes that names it.
fn commit_in(message: &Message) -> Option<(Term, LogId)> {
    match (&message.body, message.term) {
        (Body::PreVote(request), term) => Some((Term(term.0 - 1), request.commit)),
        (Body::RequestVote(request), term) => Some((term, request.commit)),
        (
            Body::RequestVoteResponse(VoteResponse::Refused { commit })
            | Body::PreVoteResponse(VoteResponse::Refused { commit }),
            term,
        ) => Some((term, *commit)),
        (_, _) => None,
    }
}
