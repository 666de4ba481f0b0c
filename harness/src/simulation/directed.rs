//! The actions that aim at rare situations: see [`Profile::directed`](crate::Profile::directed).
//!
//! Owns their moments. Must not check their results.

use std::collections::BTreeMap;

use almadia::{AppendEntries, AppendEntriesResponse, Body, Heartbeat, LogIndex, NodeId, RoleKind};

use super::Simulation;
use crate::action::{Action, MachineAction};
use crate::digest::Digest;
use crate::embedder::Embedder;

impl<E: Embedder> Simulation<'_, E> {
    /// Sometimes checks for a dead end. This takes no random number from the run, which so does not
    /// depend on the check.
    pub(super) fn try_quorum(&mut self) {
        let choice = Digest::of(&(self.scenario.seed, self.cluster.now, "quorum"));
        if choice % 1000 < self.profile.quorum_trials() {
            self.act(Action::TryQuorum(choice));
        }
    }

    pub(super) fn apply_changes_early(&mut self) {
        for at in 0..self.cluster.hosts.len() {
            let crash = MachineAction::Crash {
                kept: 0,
                synced: false,
            };
            for action in [
                crash,
                MachineAction::ApplyChangesEarly,
                MachineAction::Start,
            ] {
                self.act(action.at(self.id(at)));
            }
        }
    }

    /// For some time, loses the messages that would report the commit of a change to some nodes.
    /// The nodes that know of it get no further entries, so that their logs can stay shorter.
    pub(super) fn hide_commits(&mut self) {
        /// The number of steps after which other nodes are affected.
        const PERIOD: u64 = 30;
        let changes = self.cluster.checker.changes_through(LogIndex::MAX);
        let nodes = self.cluster.hosts.iter().filter_map(|it| it.node.as_ref());
        let unaware =
            nodes.filter(|it| self.cluster.checker.changes_through(it.commit_index()) < changes);
        let has_change = |last| self.cluster.checker.changes_through(last) == changes;
        let period = (self.scenario.seed, self.cluster.now / PERIOD);
        let unaware = unaware.map(|it| {
            (
                it.id(),
                has_change(it.last_log().index) && Digest::of(&(period, it.id())) % 3 > 0,
            )
        });
        let is_hidden: BTreeMap<NodeId, bool> = unaware.collect();
        if !is_hidden.values().any(|&it| it) {
            return;
        }
        for position in (0..self.cluster.network.len()).rev() {
            let message = &self.cluster.network.messages()[position];
            let (Body::AppendEntries(AppendEntries { leader_commit, .. })
            | Body::Heartbeat(Heartbeat { leader_commit, .. })) = message.body
            else {
                continue;
            };
            let is_lost = is_hidden.get(&message.to) != Some(&false)
                && self.cluster.checker.changes_through(leader_commit) == changes;
            if let Some(place) = self.cluster.network.place(position).filter(|_| is_lost) {
                self.act(Action::Lose(place));
            }
        }
    }

    /// Delays acknowledgements of uncommitted entries, until their receiver leads a later term and
    /// has entries at that index.
    pub(super) fn keep_acknowledgements(&mut self) {
        for position in (0..self.cluster.network.len()).rev() {
            let message = &self.cluster.network.messages()[position];
            let Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
                match_index, ..
            }) = message.body
            else {
                continue;
            };
            let to = message.to.get();
            if !self.cluster.is_up(to) || match_index <= self.cluster.running(to).commit_index() {
                continue;
            }
            let node = self.cluster.running(to);
            let waits = match message.term < node.current_term() {
                true => node.role() != RoleKind::Leader || node.last_log().index < match_index,
                false => (message.term.0 + message.from.get()) % 5 < 2,
            };
            if let Some(place) = self.cluster.network.place(position).filter(|_| waits) {
                let steps = 1 + self.dice.below(8);
                self.act(Action::Delay(place, steps));
            }
        }
    }
}
