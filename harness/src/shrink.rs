//! A search for a shorter scenario that still causes the same kind of violation.
//!
//! Owns the order in which steps, nodes and actions are removed. Must not know the effect of
//! actions. It only runs each shorter scenario, and compares the violation.

use std::marker::PhantomData;
use std::mem::discriminant;

use crate::action::{Action, MachineAction};
use crate::embedder::Embedder;
use crate::scenario::Scenario;
use crate::violation::{Violation, ViolationKind};

/// The maximum number of runs in one search.
const PLAYS: usize = 4000;

struct Shrinking<E> {
    best: Scenario,
    violation: Violation,
    plays_left: usize,
    of: PhantomData<E>,
}

impl Scenario {
    /// Searches for the shortest scenario that causes the same kind of violation as this scenario.
    /// Returns the shortest one that was found, with its violation. Returns `None` if this scenario
    /// causes no violation.
    #[must_use]
    pub fn shrink<E: Embedder>(&self) -> Option<(Self, Violation)> {
        let violation = self.play_with::<E>().err()?;
        let mut shrinking = Shrinking::<E> {
            best: self.clone(),
            violation,
            plays_left: PLAYS,
            of: PhantomData,
        };
        shrinking.end_with_the_violation();
        loop {
            let before = shrinking.best.actions.len();
            shrinking.leave_out_nodes();
            shrinking.leave_out(|action| matches!(action, Action::Step));
            shrinking.leave_out(|_| true);
            if shrinking.best.actions.len() == before || shrinking.plays_left == 0 {
                return Some((shrinking.best, shrinking.violation));
            }
        }
    }
}

impl<E: Embedder> Shrinking<E> {
    /// Runs a shorter scenario. If it causes the same kind of violation, it becomes the best
    /// scenario. Returns whether this is the case.
    fn try_out(&mut self, scenario: Scenario) -> bool {
        if self.plays_left == 0 {
            return false;
        }
        self.plays_left -= 1;
        match scenario.play_with::<E>() {
            Err(violation) if is_same(&violation.kind, &self.violation.kind) => {
                self.best = scenario;
                self.violation = violation;
                true
            }
            Err(_) | Ok(_) => false,
        }
    }

    fn with(&self, actions: Vec<Action>) -> Scenario {
        Scenario {
            actions,
            ..self.best.clone()
        }
    }

    /// Removes all actions after the step in which the violation was found, because they cannot
    /// have caused it.
    fn end_with_the_violation(&mut self) {
        let mut steps = 0;
        let last = self.violation.step;
        let actions = self.best.actions.iter();
        let actions = actions.take_while(|action| {
            steps += u64::from(matches!(action, Action::Step));
            steps <= last
        });
        let actions = actions.cloned().collect();
        self.try_out(self.with(actions));
    }

    /// Removes nodes from the cluster, beginning with the last one, as long as the violation
    /// remains. Then tries to keep each remaining machine down. To do this, crashes the machine at
    /// the beginning of the scenario, and removes all other actions that affect it.
    fn leave_out_nodes(&mut self) {
        while self.best.voters > 1 {
            let gone = self.best.machines.len() as u64;
            let mut smaller = self.best.clone();
            smaller.machines.pop();
            if smaller.voters + smaller.learners == gone {
                if smaller.learners > 0 {
                    smaller.learners -= 1;
                } else {
                    smaller.voters -= 1;
                }
            }
            smaller.actions.retain(|action| !names(action, gone));
            if !self.try_out(smaller) {
                break;
            }
        }
        for node in 1..=self.best.machines.len() as u64 {
            let crash = MachineAction::Crash {
                kept: 0,
                synced: false,
            };
            let crash = crash.at(node);
            let mut own = self.best.actions.iter().filter(|it| names(it, node));
            if own.all(|action| *action == crash) {
                continue;
            }
            let mut actions = vec![crash];
            let others = self.best.actions.iter();
            actions.extend(others.filter(|action| !names(action, node)).cloned());
            self.try_out(self.with(actions));
        }
    }

    /// Removes groups of consecutive actions. A group begins at each action for which `begins`
    /// returns true. First tries to remove many groups together, and then fewer.
    fn leave_out(&mut self, begins: impl Fn(&Action) -> bool) {
        let mut length = self.groups(&begins).len() / 2;
        while length > 0 && self.plays_left > 0 {
            let mut first = 0;
            loop {
                let groups = self.groups(&begins);
                let (Some(&from), to) = (groups.get(first), groups.get(first + length)) else {
                    break;
                };
                let to = to.copied().unwrap_or(self.best.actions.len());
                let mut actions = self.best.actions.clone();
                actions.drain(from..to);
                if !self.try_out(self.with(actions)) {
                    first += length;
                }
            }
            length /= 2;
        }
    }

    /// Returns the positions at which groups begin.
    fn groups(&self, begins: impl Fn(&Action) -> bool) -> Vec<usize> {
        let actions = self.best.actions.iter().enumerate();
        actions
            .filter(|(_, action)| begins(action))
            .map(|(at, _)| at)
            .collect()
    }
}

fn is_same(one: &ViolationKind, other: &ViolationKind) -> bool {
    let call = |kind: &ViolationKind| {
        if let ViolationKind::CallFailed { call, .. } = kind {
            Some(*call)
        } else {
            None
        }
    };
    // Two assertions are the same if their texts are equal. Numbers in the texts are ignored.
    let panicked = |kind: &ViolationKind| {
        if let ViolationKind::Panicked(text) = kind {
            Some(text.replace(|it: char| it.is_ascii_digit(), ""))
        } else {
            None
        }
    };
    discriminant(one) == discriminant(other)
        && call(one) == call(other)
        && panicked(one) == panicked(other)
}

/// Returns whether the action affects the given node, or a message or link of this node.
fn names(action: &Action, node: u64) -> bool {
    match action {
        Action::At(at, _) | Action::Ask(at, _) => *at == node,
        Action::Deliver(place)
        | Action::Lose(place)
        | Action::Delay(place, _)
        | Action::Duplicate(place) => place.from == node || place.to == node,
        Action::Cut { from, to } => *from == node || *to == node,
        Action::Join { node: new, like } => *new == node || *like == node,
        Action::Step
        | Action::Heal
        | Action::RecoverPartitioned
        | Action::Recover
        | Action::TryQuorum(_) => false,
    }
}
