//! The calls with which an operator overrides decisions of the nodes in a random run.
//!
//! Owns the choice of these calls. Only the profiles `steered*` make them, so the seeds of the
//! other profiles do not depend on them.

use almadia::ElectionKind::{Forced, PreVote, Vote};

use super::Simulation;
use crate::action::{MachineAction, Request, Steering};
use crate::embedder::Embedder;

impl<E: Embedder> Simulation<'_, E> {
    /// Chooses the settings for transfers and campaigns on each machine.
    pub(super) fn choose_succession(&mut self) {
        for at in 0..self.cluster.hosts.len() {
            let settings = MachineAction::SetSuccession {
                lead_until_replaced: self.dice.chance(850),
                campaign_delay_ticks: [0, 0, 2, 5][self.dice.position(4)],
            };
            let (kept, synced) = (0, false);
            for action in [
                settings,
                MachineAction::Crash { kept, synced },
                MachineAction::Start,
            ] {
                self.act(action.at(self.id(at)));
            }
        }
    }

    /// Makes the calls of one step.
    pub(super) fn steer(&mut self) {
        let (leader, any) = (self.likely_leader(), self.any_host());
        let mut ticks = || u32::try_from(self.dice.below(12)).unwrap_or(0);
        let clock = Steering::SetElectionClock(ticks(), ticks());
        let kind = [Forced, Forced, Vote, PreVote][self.dice.position(4)];
        let rules = Steering::SetElectionRules {
            pre_vote: self.dice.chance(500),
            check_quorum: self.dice.chance(500),
        };
        let probe = Steering::Probe(self.id(any), self.dice.below(100));
        for (rate, at, steering) in [
            (100, leader, Steering::CancelTransfer),
            (10, any, Steering::CampaignAs(kind)),
            (10, any, clock),
            (10, any, rules),
            (30, leader, probe),
            (50, any, Steering::AllowMoreCommitted),
        ] {
            if self.dice.chance(rate) {
                self.ask(at, Request::Steer(steering));
            }
        }
    }

    /// Restores the settings on which the checks of progress rely.
    pub(super) fn stop_steering(&mut self) {
        for at in 0..self.cluster.hosts.len() {
            let settings = self.cluster.hosts[at].settings;
            let rules = Steering::SetElectionRules {
                pre_vote: settings.pre_vote,
                check_quorum: settings.check_quorum,
            };
            self.act(Request::Steer(rules).of(self.id(at)));
        }
    }
}
