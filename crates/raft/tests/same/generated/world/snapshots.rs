//! Snapshots that arrive while a node has unapplied changes or outdated entries. Random faults
//! rarely cause this.

use super::steering::ROUND_TRIP;
use super::{Crash, Election, Steering, World};
use crate::Change;
use crate::generated::choices::Weather;

impl World {
    pub(super) fn interrupt_by_snapshot(
        &mut self,
        command: u8,
        leader: u64,
        id: u64,
        variant: usize,
    ) {
        let weather = std::mem::replace(&mut self.choices.weather, Weather::Calm);
        (self.has_faults, self.isolated) = (false, 0);
        self.pass(ROUND_TRIP);
        let voters = self.robust_voters(leader).unwrap_or_default();
        if id != leader && voters.contains(&id) {
            if self.choices.applies_in_background() && variant < 70 {
                self.overtake_changes(command, leader, id, variant);
            } else if weather == Weather::Stormy {
                self.replace_entries(command, leader, id, variant);
            }
        }
        (self.choices.weather, self.has_faults) = (weather, true);
    }

    /// Lets the isolated node miss a command that the leader then removes from its log.
    fn send_snapshot(&mut self, command: u8, leader: u64) {
        self.node(leader).propose(command);
        self.pass(ROUND_TRIP);
        self.node(leader).compact();
        self.isolated = 0;
        self.pass(2 * ROUND_TRIP);
    }

    /// The thread of `id` applies nothing, while equal changes arrive before and after a snapshot.
    /// The first ones are rejected.
    fn overtake_changes(&mut self, command: u8, leader: u64, id: u64, variant: usize) {
        let voters = self.nodes[&leader].members().voters.into_iter();
        let other: Vec<u64> = voters
            .filter(|&it| it != leader && it != id)
            .take(1)
            .collect();
        let change = Change {
            removed: other,
            ..Change::default()
        };
        self.node(id).steer(Steering::Stall(true));
        for _ in 0..=variant % 2 {
            self.node(leader).propose_change(&change, true);
            self.pass(ROUND_TRIP);
        }
        self.isolated = id;
        self.send_snapshot(command, leader);
        if variant % 4 < 2 {
            self.change_nothing(leader, id, variant);
            self.pass(ROUND_TRIP);
        }
        self.node(leader).change(&change);
        self.pass(ROUND_TRIP);
        self.node(id).steer(Steering::Stall(false));
    }

    /// The leader has entries that its successor `id` replaces by a snapshot. It crashes while it
    /// stores that snapshot.
    fn replace_entries(&mut self, command: u8, leader: u64, id: u64, variant: usize) {
        self.isolated = leader;
        (0..4).for_each(|_| _ = self.node(leader).propose(command));
        self.node(id).steer(Steering::Campaign(Election::Forced));
        self.pass(2 * ROUND_TRIP);
        self.node(leader).plan_crash(Some(Crash {
            writes: 1 + variant % 2,
            changes: 0,
        }));
        self.send_snapshot(command, id);
    }
}
