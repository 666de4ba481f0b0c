//! The clocks in a random run. Normally, each clock advances at random times. Leases need clocks
//! that advance at a similar rate. So in runs with leases, time is divided into rounds, and each
//! clock advances once per round.
//!
//! Owns which nodes tick in which step. Must not know the effect of a tick.

use super::Simulation;
use crate::action::MachineAction;
use crate::dice::Dice;
use crate::embedder::Embedder;
use crate::profile::{Profile, Ticking};
use crate::settings::Settings;

/// The times at which the nodes tick.
pub(super) struct Time {
    /// The maximum number of steps in one round, or zero if there are no rounds. Without rounds,
    /// the clocks advance at random times.
    max_steps: u64,
    /// Whether all rounds have the same length.
    is_even: bool,
    /// The number of steps in this round.
    steps: u64,
    /// The number of completed steps in this round.
    step: u64,
    /// For each node, the time of its tick within a round, in thousandths of the length of the
    /// round. A round is a group of steps in which each node ticks once.
    moments: Vec<u64>,
    /// Whether each node ticks at the same time in all rounds.
    is_regular: bool,
}

impl Time {
    pub(super) fn new(
        profile: &Profile,
        settings: &Settings,
        nodes: usize,
        dice: &mut Dice,
    ) -> Self {
        let max_steps = match profile.ticking {
            Ticking::Random => 0,
            Ticking::Lockstep { max_steps } => max_steps.max(1),
            Ticking::Even { steps } => steps.max(1),
        };
        let is_even = matches!(profile.ticking, Ticking::Even { .. });
        Self {
            max_steps,
            is_even,
            steps: 0,
            step: 0,
            moments: (0..nodes).map(|_| dice.below(1000)).collect(),
            is_regular: is_even || settings.lease_margin_ticks < 2,
        }
    }

    /// Adds a node.
    pub(super) fn add_node(&mut self, dice: &mut Dice) {
        self.moments.push(dice.below(1000));
    }

    /// Begins a new round. If `is_even` is set, every round has the maximum length. Otherwise, the
    /// length is random, and most rounds have at most three steps. Short rounds let each node tick
    /// often, so leases can end during the run. In a long round, a whole election can take place
    /// between two ticks.
    fn begin_round(&mut self, dice: &mut Dice) {
        let max_steps = if dice.chance(600) {
            self.max_steps.min(3)
        } else {
            self.max_steps
        };
        self.steps = if self.is_even {
            self.max_steps
        } else {
            1 + dice.below(max_steps)
        };
        self.step = 0;
        if !self.is_regular {
            for moment in &mut self.moments {
                *moment = dice.below(1000);
            }
        }
    }

    /// Returns the nodes that tick in this step, in order.
    fn next_step(&mut self, dice: &mut Dice) -> Vec<usize> {
        if self.step == self.steps {
            self.begin_round(dice);
        }
        let mut due: Vec<usize> = (0..self.moments.len())
            .filter(|&at| self.moments[at] * self.steps / 1000 == self.step)
            .collect();
        due.sort_by_key(|&at| self.moments[at]);
        self.step += 1;
        due
    }
}

impl<E: Embedder> Simulation<'_, E> {
    /// Advances the clocks of the nodes that tick in this step.
    pub(super) fn tick(&mut self) {
        if self.time.max_steps == 0 {
            self.tick_at_random();
            return;
        }
        let calls = self.profile.calls;
        for at in self.time.next_step(&mut self.dice) {
            let is_told_later = self.cluster.hosts[at].busy.is_some()
                || self.is_paused(at)
                || self.dice.chance(calls.tick_many);
            let id = self.id(at);
            self.act(MachineAction::OweTick.at(id));
            if !is_told_later {
                self.act(MachineAction::SettleClock.at(id));
            }
        }
    }

    fn tick_at_random(&mut self) {
        let calls = self.profile.calls;
        for at in 0..self.cluster.hosts.len() {
            if self.is_paused(at) || !self.dice.chance(self.paces[at].clock) {
                continue;
            }
            if self.dice.chance(calls.tick_many) {
                let ticks = u32::try_from(self.dice.below(12)).unwrap_or(0);
                self.act(MachineAction::Ticks(ticks).at(self.id(at)));
            } else {
                self.act(MachineAction::Tick.at(self.id(at)));
            }
        }
    }
}
