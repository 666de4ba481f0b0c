//! Translates a random run into actions of the specification in `spec/`.
//!
//! The cluster reports each call of a node, each write and each message. [`Translator`] names the
//! actions that explain them, and adds the real values. It checks nothing: the program
//! `check-trace` runs the actions, and compares the values. `spec/lines.rs` owns the text of the
//! trace.

mod disk;
mod lines;
mod messages;
mod reads;

use std::collections::{BTreeMap, VecDeque};

use almadia::{
    Body, ConfState, Entry, HardState, LogId, LogIndex, Message, NodeId, RoleKind, Term,
};

use self::lines::{hard_state, list, members, payload, position, stored_log};
use self::reads::Reads;
use crate::embedder::Store;
use crate::node::Node;

/// The trace of one run.
#[derive(Debug)]
pub(crate) struct Translator {
    first_members: ConfState,
    /// The number of reads.
    contexts: u64,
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
    is_witness: bool,
    /// The value of `max_apply_unpersisted_entries`.
    early_entries: u64,
    /// Whether a membership change waits until its commit is durable.
    awaits_commit: bool,
    /// The terms that the node has led since its start, by the indexes of their first entries.
    led: Vec<(LogIndex, Term)>,
    /// The last entry that was handed out to apply, and the end of the last snapshot that has
    /// replaced the log.
    handed_out: LogIndex,
    installed: LogIndex,
    reads: Reads,
    applied: LogIndex,
    /// The membership changes that are handed out, and not in effect.
    changes: VecDeque<Entry>,
    /// The number of completed writes that wait for an fsync.
    unsynced: usize,
    /// The message that the next call receives.
    received: Option<Message>,
    /// The last line after which the node had a term, was or was not the leader, and had a commit
    /// index.
    marks: BTreeMap<(Term, bool, LogIndex), usize>,
    /// The last line with its real state. Empty after an action.
    compared: String,
}

impl Translator {
    pub(crate) fn new(first_members: &ConfState) -> Self {
        Self {
            first_members: first_members.clone(),
            contexts: 0,
            lines: Vec::new(),
            nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn text(&self) -> String {
        let witnesses = self.nodes.iter().filter(|it| it.1.is_witness);
        let witnesses = list(witnesses.map(|it| it.0.to_string()));
        format!(
            "members {} {witnesses}\n{}",
            members(&self.first_members),
            self.lines.concat()
        )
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

    pub(crate) fn started<S: Store>(&mut self, node: &Node<S>, disk: &S, applied: LogId) {
        let Some(config) = node.as_almadia().map(|it| it.config()) else {
            return;
        };
        let stored = disk.hard_state();
        if node.membership().members().is_empty() && stored.current_term == Term::ZERO {
            self.act("join");
        }
        *self.known = Known {
            hard_state: HardState {
                commit_index: node.commit_index(),
                ..stored
            },
            last_index: node.last_log().index,
            is_witness: config.witness(),
            early_entries: config.max_apply_unpersisted_entries(),
            awaits_commit: config.sync_commit_of_changes(),
            reads: Reads::new(config.incarnation()),
            applied: applied.index,
            ..Known::default()
        };
        self.act(&format!(
            "restart {} {} {}",
            position(applied),
            hard_state(stored),
            stored_log(disk)
        ));
        self.observe(node);
    }

    pub(crate) fn will_receive(&mut self, message: &Message) {
        self.known.received = Some(message.clone());
    }

    /// A message that the node has rejected counts as lost.
    pub(crate) fn has_rejected(&mut self) {
        self.known.received = None;
    }

    /// Explains how the last call has changed a node, and adds its real state.
    pub(crate) fn observe<S: Store>(&mut self, node: &Node<S>) {
        let received = self.known.received.take();
        // A halted node returns nothing more, so this is a crash before the call.
        let Some(real) = node.as_almadia().filter(|it| it.halted().is_none()) else {
            return;
        };
        // The hard state of a witness has a mark in its commit index.
        let state = HardState {
            commit_index: real.commit_index(),
            ..real.hard_state()
        };
        let last = real.last_log();
        self.apply(real.last_applied());
        self.follow_term(state);
        let preview = || real.preview(node.storage().inner().clone()).ok().flatten();
        if let Some(message) = received {
            self.receive(&message, state, last.index);
            if let Body::InstallSnapshot(_) = message.body {
                let installed =
                    preview().and_then(|it| Some(it.snapshot.as_ref()?.last_included.index));
                self.known.installed = installed.unwrap_or(self.known.installed);
            }
        }
        self.commit(state.commit_index);
        if last.index > self.known.last_index {
            self.append(preview().iter().flat_map(|it| it.entries.iter().flatten()));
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
                    self.known.led.push((entry.index(), entry.id.term));
                    self.act("becomeLeader");
                    self.accept_own_reads();
                }
            }
        }
    }
}
