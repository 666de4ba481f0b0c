//! Crashes between the separate writes of a `Ready`.

use super::steering::ROUND_TRIP;
use super::{Election, Steering, World};
use crate::Change;
use crate::generated::choices::{Storing, Weather};

/// A crash in the next suitable `Ready` with several writes.
#[derive(Clone, Copy)]
pub(crate) struct Crash {
    /// The number of writes before the crash. The last write is always lost.
    pub(crate) writes: usize,
    /// The least number of membership changes among the new entries.
    pub(crate) changes: usize,
}

impl World {
    /// The crates divide their writes differently. So a crash loses different messages, which calm
    /// weather does not allow.
    pub(super) fn may_crash(&self, id: u64, leader: u64) -> bool {
        self.choices.storing != Storing::Atomic
            && match self.choices.weather {
                Weather::Calm => false,
                Weather::Lossy => id != leader,
                Weather::Stormy => true,
            }
    }

    pub(super) fn crash(&mut self, command: u8, id: u64, leader: u64, variant: usize) {
        let writes = 1 + variant % 2;
        let voters = self.nodes[&leader].members().voters;
        if self.choices.weather != Weather::Stormy
            || id == leader
            || voters.len() < 3
            || variant >= 50
        {
            return self.node(id).plan_crash(Some(Crash { writes, changes: 0 }));
        }
        // The node misses two changes, crashes while it catches up, and campaigns. Other faults
        // would usually prevent this.
        self.choices.weather = Weather::Calm;
        (self.has_faults, self.isolated) = (false, id);
        self.node(leader).propose(command);
        let mut others = voters.iter().filter(|&&it| it != id && it != leader);
        for _ in 0..2 {
            self.pass(ROUND_TRIP);
            match others.next().filter(|_| voters.len() > 4) {
                Some(&other) => self.node(leader).change(&Change {
                    removed: vec![other],
                    ..Change::default()
                }),
                None => self.add(leader, leader, 99),
            }
        }
        self.pass(ROUND_TRIP);
        self.isolated = 0;
        self.node(id).plan_crash(Some(Crash { writes, changes: 2 }));
        for _ in 0..2 * ROUND_TRIP {
            self.round();
            self.work_early(id);
            if !self.nodes[&id].view().will_crash {
                (0..ROUND_TRIP).for_each(|_| self.work_early(id));
                self.node(id).steer(Steering::Campaign(Election::Forced));
                break;
            }
        }
        (self.choices.weather, self.has_faults) = (Weather::Stormy, true);
    }

    /// Runs the run loop of one node, before further messages can arrive.
    fn work_early(&mut self, id: u64) {
        let mails = self.node(id).work();
        self.mails.extend(mails);
    }
}
