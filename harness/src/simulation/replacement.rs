//! Lost disks in a random run: the machines that lose their disk, and the times at which an
//! operator replaces them.
//!
//! Owns the choice of machines and times. Must not know how a machine is replaced safely, because
//! `cluster/replacement.rs` does that.

use super::{Pace, Simulation};
use crate::action::{Action, MachineAction, Request};
use crate::dice::Dice;
use crate::duty::Duty;
use crate::embedder::Embedder;
use crate::profile::{Membership, Mix};

/// The number of steps in the phase in which disks are lost.
const STEPS: u64 = 200;

/// The maximum number of machines that lose their disk in one run.
const MOST_LOST: usize = 3;

impl<E: Embedder> Simulation<'_, E> {
    /// Adds a phase in which machines lose their disks and are replaced, in addition to the usual
    /// faults. About a third of the runs with membership changes have this phase, and also a few of
    /// the other runs.
    ///
    /// In this phase, some machines apply membership changes late. They first report the entry of
    /// the change as applied, and call `apply_conf_change` at the next tick. Nodes accept this
    /// order.
    ///
    /// This phase must be the last one. Its steps take numbers from the random number generator of
    /// the run. So a later phase would receive other random numbers than in a run without this
    /// phase.
    pub(super) fn lose_disks(&mut self) {
        let mut dice = Dice::new(self.scenario.seed ^ 0xd15c);
        let share = match self.profile.membership {
            Membership::Fixed => 30,
            Membership::OneStep | Membership::Joint => 300,
        };
        // In a group with a witness, the lost disk may contain the only copy of an entry.
        let has_witness = self.cluster.has_witness();
        if !dice.chance(share) || has_witness || self.profile.mix != Mix::default() {
            return;
        }
        let machines = self.cluster.hosts.len();
        for at in 0..machines {
            if dice.chance(300) {
                self.act(MachineAction::Omit(Duty::ApplyChangeFirst).at(self.id(at)));
            }
        }
        for _ in 0..STEPS {
            if self.cluster.violation.is_some() {
                return;
            }
            self.step();
            if dice.chance(30) && self.cluster.hosts.len() < machines + MOST_LOST {
                self.lose_disk(&mut dice);
            }
            if dice.chance(250) {
                self.replace_lost(&mut dice);
            }
        }
        self.act(Action::Recover);
    }

    /// Makes a machine lose its disk. In about half of the cases, chooses the leader. A new machine
    /// starts immediately, and waits until it is added to the membership.
    fn lose_disk(&mut self, dice: &mut Dice) {
        let leader = self.cluster.leader().filter(|_| dice.chance(500));
        let any = 1 + dice.below(self.cluster.hosts.len() as u64);
        let lost = leader.unwrap_or(any);
        self.act(MachineAction::LoseDisk.at(lost));
        let at = usize::try_from(lost - 1).unwrap_or(0);
        if !self.cluster.hosts[at].is_lost {
            return;
        }
        let node = self.cluster.hosts.len() as u64 + 1;
        self.act(Action::Join { node, like: lost });
        while self.paces.len() < self.cluster.hosts.len() {
            self.paces.push(Pace::random(self.profile, dice));
            self.time.add_node(dice);
        }
    }

    /// Proposes the next membership change that replaces a lost machine. Every node that is not
    /// paused receives the proposal, but only a leader accepts it.
    fn replace_lost(&mut self, dice: &mut Dice) {
        let at_once = self.profile.membership == Membership::Joint && dice.chance(500);
        let Some(change) = self.cluster.next_replacement(at_once) else {
            return;
        };
        for at in 0..self.cluster.hosts.len() {
            self.ask(at, Request::Change(change.clone()));
        }
    }
}
