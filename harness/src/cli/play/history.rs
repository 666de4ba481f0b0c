//! The run that the demo shows. The user can also go back to an earlier time of the run.
//!
//! Owns the actions of the user and their times. To show an earlier time, the demo restores the
//! last saved state before that time, and repeats the run from there.

use super::scenario::{Action, SCENARIOS};
use super::world::World;

/// The time between two saved states, in units of simulated time.
const COPIES: u32 = 250;
/// The maximum length of a run, in units of simulated time.
const LONGEST: u32 = 100_000;

/// The run of one scenario. It can be shown at any simulated time.
#[derive(Debug)]
pub(super) struct History {
    pub(super) scenario: usize,
    now: World,
    /// Saved states of the run, in the order of their times. Each state is saved before the user's
    /// actions at the same time. For example, the state at time 250 lacks the actions at time 250.
    /// So these actions must be repeated after the state is restored.
    copies: Vec<World>,
    actions: Vec<(u32, Action)>,
}

impl History {
    /// Starts the scenario with this index. If the index is too large, starts the last scenario.
    pub(super) fn new(scenario: usize) -> Self {
        let scenario = scenario.min(SCENARIOS.len() - 1);
        let now = World::new(&SCENARIOS[scenario]);
        Self {
            scenario,
            copies: vec![now.clone()],
            now,
            actions: Vec::new(),
        }
    }

    /// Returns the state of the run at the given time. If this time is after `LONGEST`, returns the
    /// state at `LONGEST`.
    pub(super) fn at(&mut self, time: u32) -> &World {
        let time = time.min(LONGEST);
        if time < self.now.time {
            let before = self.copies.iter().rev().find(|copy| copy.time <= time);
            self.now.clone_from(before.unwrap_or(&self.copies[0]));
            self.repeat_actions();
        }
        while self.now.time < time {
            let roles = self.now.roles();
            self.now.step();
            self.now.compare(&roles);
            let last = self.copies.last().map_or(0, |copy| copy.time);
            if self.now.time >= last + COPIES {
                self.copies.push(self.now.clone());
            }
            self.repeat_actions();
        }
        &self.now
    }

    fn repeat_actions(&mut self) {
        let time = self.now.time;
        for (_, action) in self.actions.iter().filter(|(at, _)| *at == time) {
            self.now.act(action);
        }
    }

    /// Carries out an action of the user at the given time. Also removes all actions of the user at
    /// later times, because the new action changes the rest of the run.
    pub(super) fn act(&mut self, time: u32, action: Action) {
        let time = self.at(time).time;
        self.actions.retain(|(at, _)| *at <= time);
        self.copies.retain(|copy| copy.time <= time);
        self.now.act(&action);
        self.actions.push((time, action));
    }
}
