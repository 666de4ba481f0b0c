//! The faults of a random run: machines crash, pause or are replaced, storages delay their results
//! or fail, and links are cut.
//!
//! Owns the choice of faults. Must not know which properties must hold during these faults.

use super::Simulation;
use crate::action::{Action, MachineAction};
use crate::embedder::Embedder;
use crate::profile::Mix;
use crate::unreliable::Answers;

/// The rate of mistakes, in thousandths of all steps, if the profile has any.
const MISTAKES: u64 = 40;

impl<E: Embedder> Simulation<'_, E> {
    /// Causes the faults of one step.
    pub(super) fn faults(&mut self) {
        let profile = self.profile;
        if self.dice.chance(profile.mix.replace) || self.is_late() {
            self.replace();
        }
        self.rest();
        self.answers();
        if !profile.mistakes.is_empty() && self.dice.chance(MISTAKES) {
            let at = self.leader_or_any(300);
            let mistake = profile.mistakes[self.dice.position(profile.mistakes.len())];
            self.act(MachineAction::Make(mistake).at(self.id(at)));
        }
        if self.dice.chance(profile.crash) {
            let at = self.leader_or_any(500);
            self.crash(at);
        }
        if self.dice.chance(profile.blackout) {
            let leader = self.leader_or_any(1000);
            let others = (0..self.cluster.hosts.len()).filter(|&at| at != leader);
            for at in others {
                if self.dice.chance(700) {
                    let crash = MachineAction::Crash {
                        kept: 0,
                        synced: false,
                    };
                    self.act(crash.at(self.id(at)));
                }
            }
        }
        for at in 0..self.cluster.hosts.len() {
            if self.cluster.hosts[at].node.is_none() && self.dice.chance(profile.restart) {
                let action = match profile.starts_empty() {
                    true => MachineAction::StartEmpty,
                    false => MachineAction::Start,
                };
                self.act(action.at(self.id(at)));
            }
        }
        if self.dice.chance(profile.partition) {
            self.partition();
        }
        if self.dice.chance(profile.heal) {
            self.act(Action::Heal);
        }
        if self.cluster.network.is_whole() && self.dice.chance(profile.coup) {
            if let Some(leader) = self.cluster.leader() {
                self.cut_off(leader);
            }
        }
    }

    /// Changes the implementation of one node from almadia to raft-rs, or back. Each call chooses
    /// the next machine. So the whole cluster changes node by node, and then changes back. Some
    /// nodes stop in an orderly way. Others crash and stay down for a while.
    fn replace(&mut self) {
        let at = usize::try_from(self.replaced).unwrap_or(0) % self.cluster.hosts.len();
        let id = self.id(at);
        if self.is_late() {
            self.act(MachineAction::Start.at(id));
        }
        if self.cluster.hosts[at].node.is_none() {
            return;
        }
        self.replaced += 1;
        let kind = self.cluster.hosts[at].kind;
        let kind = kind.other(self.profile.mix.embedding);
        if self.dice.chance(500) {
            return self.act(MachineAction::Replace(kind).at(id));
        }
        self.crash(at);
        self.act(MachineAction::Install(kind).at(id));
    }

    /// Returns whether `replace` is behind schedule. In each phase of faults, it must change the
    /// implementation of each node twice: to the other implementation, and back.
    fn is_late(&self) -> bool {
        let Mix { replace, .. } = self.profile.mix;
        let due = 2 * self.cluster.hosts.len() as u64 * self.cluster.stats.steps;
        replace > 0 && (self.replaced + 1) * self.profile.steps <= due
    }

    /// Crashes a machine. A random number of its pending writes become durable.
    fn crash(&mut self, at: usize) {
        let pending = self.cluster.hosts[at].disk.pending.len();
        let kept = self.dice.position(pending + 1);
        let synced = self.dice.chance(500);
        self.act(MachineAction::Crash { kept, synced }.at(self.id(at)));
        if self.profile.loses_commits() {
            self.act(MachineAction::LoseCommit.at(self.id(at)));
        }
        if self.profile.keeps_messages() {
            self.keep_messages_of(self.id(at));
        }
    }

    /// Delays the messages of a machine that has crashed, so that most of them arrive after its
    /// restart.
    fn keep_messages_of(&mut self, id: u64) {
        /// The longest delay in steps. It is long enough for several elections and changes.
        const LONGEST: u64 = 120;
        for position in (0..self.cluster.network.len()).rev() {
            let place = self.cluster.network.place(position);
            if let Some(place) = place.filter(|it| it.from == id || it.to == id) {
                let steps = 1 + self.dice.below(LONGEST);
                self.act(Action::Delay(place, steps));
            }
        }
    }

    /// Makes storages delay their results or fail, or makes them work correctly again.
    fn answers(&mut self) {
        let profile = self.profile;
        for (rate, answers) in [
            (profile.fetch, Answers::Later),
            (profile.read_error, Answers::Failing),
            // Every such fault ends soon.
            (100, Answers::Sound),
        ] {
            if self.dice.chance(rate) {
                let at = self.likely_leader();
                self.act(MachineAction::Answer(answers).at(self.id(at)));
            }
        }
        let may_apply_unpersisted = profile.settings.max_apply_unpersisted_entries > 0;
        if may_apply_unpersisted && self.dice.chance(20) {
            let (at, allowed) = (self.any_host(), self.dice.chance(500));
            self.act(MachineAction::AllowUnpersisted(allowed).at(self.id(at)));
        }
    }

    /// Pauses a machine, or only its disk, for a while.
    fn rest(&mut self) {
        /// The upper limit for the length of a pause, in steps. Some pauses are longer than an
        /// election.
        const LONGEST: u64 = 60;
        let now = self.cluster.now;
        if self.dice.chance(self.profile.pause) {
            let at = self.likely_leader();
            self.paces[at].paused_until = now + self.dice.below(LONGEST);
        }
        if self.dice.chance(self.profile.stall) {
            let at = self.likely_leader();
            self.paces[at].stalled_until = now + self.dice.below(LONGEST);
        }
    }

    /// Cuts links. Each link is cut only in the given direction.
    fn cut(&mut self, links: impl IntoIterator<Item = (u64, u64)>) {
        for (from, to) in links {
            self.act(Action::Cut { from, to });
        }
    }

    /// Cuts the links of one node, to all other nodes or to one of them, in one or both directions.
    fn cut_off(&mut self, one: u64) {
        let nodes = self.cluster.hosts.len() as u64;
        match self.dice.below(5) {
            // Cut the link to one other node. Often the link in the opposite direction is also cut.
            0 => {
                let other = 1 + self.dice.below(nodes);
                self.cut([(one, other)]);
                if self.dice.chance(700) {
                    self.cut([(other, one)]);
                }
            }
            // The node can send, but cannot receive.
            1 => self.cut((1..=nodes).map(|other| (other, one))),
            // The node can receive, but cannot send. Often the messages that it receives are old.
            2 => {
                self.cut((1..=nodes).map(|other| (one, other)));
                if self.dice.chance(700) {
                    self.act(MachineAction::SlowMail.at(one));
                }
            }
            _ => self.cut((1..=nodes).flat_map(|other| [(one, other), (other, one)])),
        }
    }

    fn partition(&mut self) {
        let nodes = self.cluster.hosts.len() as u64;
        let one = 1 + self.likely_leader() as u64;
        match self.dice.below(8) {
            0..5 => self.cut_off(one),
            // A star: all nodes are connected only to the node in the center.
            5 => {
                let centre = 1 + self.dice.below(nodes);
                self.keep_only(|from, to| from == centre || to == centre);
            }
            // A chain: each node is connected only to its neighbors.
            6 => self.keep_only(|from, to| from.abs_diff(to) <= 1),
            _ => {
                let side: Vec<bool> = (0..=nodes).map(|_| self.dice.chance(500)).collect();
                let on = |id: u64| usize::try_from(id).ok().and_then(|id| side.get(id));
                self.keep_only(|from, to| on(from) == on(to));
            }
        }
    }

    /// Cuts all links except those for which `keeps` returns true.
    fn keep_only(&mut self, keeps: impl Fn(u64, u64) -> bool) {
        let nodes = self.cluster.hosts.len() as u64;
        let links = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
        let cut: Vec<_> = links
            .filter(|&(from, to)| from != to && !keeps(from, to))
            .collect();
        self.cut(cut);
    }
}
