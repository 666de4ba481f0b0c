//! The model checker: explores every possible order of events in small clusters of real nodes.
//!
//! A [`Preset`] defines a cluster, its initial steps and the possible events, within [`Bounds`].
//! [`explore`] tries all events in every order, and checks every state of the cluster.
//!
//! # Possible events
//!
//! * Any undelivered message may arrive next, or never. So messages can be delayed, reordered and
//!   lost. A loss needs no separate event, because a lost message is the same as a message that
//!   never arrives. Some messages may arrive twice.
//! * Writes become durable immediately or later, as [`DiskKind`] defines.
//! * A crash keeps all durable data, and any number of the oldest pending writes. Data that was
//!   written without fsync (a commit index, the state machine) may be kept or lost.
//! * Elections and heartbeats start at any time, or when the clock of the node reaches the timeout.
//!   The preset decides this.
//!
//! # Checks
//!
//! In every state, these properties must hold:
//!
//! * The five properties of Raft's Figure 3. If a node crashes and then leads its previous term
//!   again, it counts as a second leader of that term.
//! * A committed entry is durable on a quorum.
//! * When a node sends a message, the state that the message depends on is durable on the node's
//!   disk.
//! * The entries that a leader counts as acknowledged are on the peer's disk, and equal the
//!   leader's entries.
//! * No node votes for two candidates in one term. Reads are linearizable.
//! * Term, commit index, applied index and the match index of a peer never decrease.
//! * A leader commits every entry that a quorum has acknowledged, if the rules of Raft allow this.
//! * No node panics, halts, fails to start, or rejects a message from another node.
//!
//! To reduce the number of states, the search removes messages that their receiver will always
//! ignore. Before that, it verifies that the receiver really ignores such a message. So it still
//! detects a faulty node that processes the message.
//!
//! # Implementation
//!
//! A node can be copied and compared like any value, so the search uses real nodes in its states.
//! The effect of an event on one machine depends only on that machine, so this effect is computed
//! only once. Each different state of a machine has a number, and so has each different message. A
//! state of the cluster is a short list of these numbers. A few thousand states of single machines
//! combine to millions of states of the cluster. Visited states are stored as hashes of 64 bits;
//! see [`Exploration::states`].

mod actions;
mod canonical;
mod cluster;
mod history;
mod letter;
mod machine;
mod opening;
mod preset;
mod presets;
mod search;

use std::fmt;

use self::cluster::{Action, Cluster, Situation};
pub use self::preset::{Bounds, DiskKind, Opening, Preset};
pub use self::presets::presets;
use self::search::{Reached, Row, Visited};
use crate::violation::ViolationKind;

/// The result of an exploration.
#[derive(Clone, Debug)]
pub struct Exploration {
    /// The number of different states of the cluster, up to the first violation.
    ///
    /// States are distinguished by hashes of 64 bits. For n states, the probability that two have
    /// the same hash is below n² / 2⁶⁵.
    pub states: u64,
    /// The number of tried events. This includes events that led to an already known state.
    pub actions: u64,
    /// The depth of the search: the number of events on the shortest path to the most distant
    /// state.
    pub depth: u64,
    /// The number of different states of single machines.
    pub machines: u64,
    /// The first violation, if there is one.
    pub finding: Option<Finding>,
}

/// A violation, with the shortest path to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated property.
    pub kind: ViolationKind,
    /// The events before the violation, one per line. The initial steps of the preset come first.
    pub steps: Vec<String>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in (1..).zip(&self.steps) {
            writeln!(f, "{number:4}. {step}")?;
        }
        write!(f, "{}", self.kind)
    }
}

/// Explores all states of a preset, or stops at the first violation.
#[must_use]
pub fn explore(preset: &Preset) -> Exploration {
    let mut explorer = Explorer {
        cluster: Cluster::new(preset),
        visited: Visited::default(),
        actions: 0,
    };
    let mut steps = Vec::new();
    let opened = explorer.cluster.open(&mut |step| steps.push(step));
    let (depth, finding) = match opened {
        Err(kind) => (0, Some(Finding { kind, steps })),
        Ok(first) => explorer.run(&first, steps),
    };
    Exploration {
        states: explorer.visited.len() as u64,
        actions: explorer.actions,
        depth,
        machines: explorer.cluster.machines.len() as u64,
        finding,
    }
}

struct Explorer<'a> {
    cluster: Cluster<'a>,
    visited: Visited,
    actions: u64,
}

impl Explorer<'_> {
    /// Explores all states that follow `first`. Returns the depth of the search and the first
    /// violation.
    fn run(&mut self, first: &Situation, mut steps: Vec<String>) -> (u64, Option<Finding>) {
        let mut bytes = Vec::new();
        first.write(&mut bytes);
        self.visited.visit(Visited::fingerprint(&bytes), 0, 0);
        let mut level = Row::default();
        level.push(&bytes);
        let mut next = Row::default();
        let mut reached = Reached::default();
        let mut actions = Vec::new();
        let mut before = first.clone();
        let mut after = first.clone();
        let mut depth = 0;
        let mut number = 0;
        while !level.is_empty() {
            for situation in level.iter() {
                before.read(situation);
                self.cluster.actions(&before, &mut actions);
                for (position, &action) in actions.iter().enumerate() {
                    self.actions += 1;
                    match self.cluster.act(&before, action, &mut after) {
                        Ok(false) => {}
                        Ok(true) => {
                            bytes.clear();
                            after.write(&mut bytes);
                            reached.push(&bytes, (number, position));
                        }
                        Err(kind) => {
                            reached.visit(&mut self.visited, &mut next);
                            self.retrace(first, number, &mut steps);
                            steps.push(self.cluster.text(action));
                            return (depth + 1, Some(Finding { kind, steps }));
                        }
                    }
                }
                number += 1;
                if reached.is_many() {
                    reached.visit(&mut self.visited, &mut next);
                }
            }
            reached.visit(&mut self.visited, &mut next);
            depth += u64::from(!next.is_empty());
            std::mem::swap(&mut level, &mut next);
            next.clear();
        }
        (depth, None)
    }

    /// Adds the events that lead to the state with the given number.
    fn retrace(&mut self, first: &Situation, number: usize, steps: &mut Vec<String>) {
        let mut situation = first.clone();
        let mut after = first.clone();
        let mut actions: Vec<Action> = Vec::new();
        for position in self.visited.way_to(number) {
            self.cluster.actions(&situation, &mut actions);
            let Some(&action) = actions.get(position) else {
                return;
            };
            steps.push(self.cluster.text(action));
            if self.cluster.act(&situation, action, &mut after) == Ok(true) {
                std::mem::swap(&mut situation, &mut after);
            }
        }
    }
}
