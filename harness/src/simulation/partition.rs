//! Partial partitions at the end of a run. Some links are cut, and the cluster must make progress
//! before these links are repaired.
//!
//! Owns the choice of the voters that stay connected, and of the other links that are cut. Must not
//! know what the connected voters must achieve, because `cluster/partition.rs` checks that.
//!
//! The connected voters must commit under these conditions:
//!
//! | `pre_vote` | `check_quorum` | the quorum commits |
//! |---|---|---|
//! | on | on | in all cases |
//! | off | on | if all nodes have the same election timeouts |
//! | off | off | if all nodes have the same election timeouts, and the partition is symmetric |
//! | on | off | if the partition is symmetric, all logs are equal, and the old leader receives no proposals |
//!
//! * Without `pre_vote`, a node that cannot win can prevent an election. Each vote for it restarts
//!   the timeout of the voter. If its own timeout is shorter, it requests the next vote before that
//!   voter campaigns.
//! * Without `check_quorum`, a leader that receives no answers never steps down. Followers that
//!   receive its heartbeats elect no other leader.
//! * With only `pre_vote`, a voter that still hears the old leader does not campaign. If only this
//!   voter has the latest entries, no other can win.

use almadia::NodeId;

use super::Simulation;
use crate::action::Action;
use crate::dice::Dice;
use crate::embedder::Embedder;
use crate::profile::Mix;

impl<E: Embedder> Simulation<'_, E> {
    /// Cuts some links, but keeps all links between the voters of one majority. This majority must
    /// make progress while the other links are cut. After this phase, `run` repairs all links.
    ///
    /// Uses its own random number generator. So this phase does not change the random numbers of
    /// the other phases.
    pub(super) fn end_partitioned(&mut self) {
        // raft-rs may remain without a leader: if it uses only pre-vote, its voters keep supporting
        // an old leader.
        if self.cluster.violation.is_some() || self.profile.mix != Mix::default() {
            return;
        }
        // The witness may be connected only to a data node that lacks the newest entries.
        if self.cluster.has_witness() {
            return;
        }
        let mut dice = Dice::new(self.scenario.seed ^ 0xc07);
        // With pre-vote but without check-quorum, only voters with equal logs are guaranteed to
        // make progress.
        let settings = self.profile.settings;
        let must_agree = settings.pre_vote && !settings.check_quorum;
        let is_safe = settings.pre_vote && settings.check_quorum;
        if is_safe && dice.chance(500) {
            return;
        }
        if must_agree || dice.chance(100) {
            self.act(Action::Recover);
        }
        let connected = self.majority(&mut dice);
        let nodes: Vec<u64> = self.cluster.hosts.iter().map(|it| it.id.get()).collect();
        let cut_rate = [300, 500, 700, 900, 1000][dice.position(5)];
        // Without check-quorum, a leader that receives nothing from its followers remains the
        // leader.
        let is_directed = settings.check_quorum && dice.chance(400);
        self.act(Action::Heal);
        for (position, &one) in nodes.iter().enumerate() {
            for &other in &nodes[position + 1..] {
                if connected.contains(&one) && connected.contains(&other) {
                    continue;
                }
                let (there, back) = (dice.chance(cut_rate), dice.chance(cut_rate));
                let links = [
                    (one, other, there),
                    (other, one, if is_directed { back } else { there }),
                ];
                for (from, to, is_cut) in links {
                    if is_cut {
                        self.act(Action::Cut { from, to });
                    }
                }
            }
        }
        self.act(Action::RecoverPartitioned);
    }

    /// Chooses a majority of the voters. Usually the current leader is not part of it.
    fn majority(&self, dice: &mut Dice) -> Vec<u64> {
        let machines = self.cluster.hosts.iter().map(|host| &host.machine);
        let latest = machines.max_by_key(|machine| machine.applied_index());
        let mut left: Vec<u64> = latest
            .into_iter()
            .flat_map(|machine| &machine.conf_state().voters)
            .map(|voter: &NodeId| voter.get())
            .collect();
        let count = left.len() / 2 + 1;
        if let Some(leader) = self.cluster.leader().filter(|_| dice.chance(700)) {
            if left.len() > count {
                left.retain(|&voter| voter != leader);
            }
        }
        let mut chosen = Vec::new();
        while chosen.len() < count && !left.is_empty() {
            chosen.push(left.swap_remove(dice.position(left.len())));
        }
        chosen
    }
}
