//! The actions that aim at rare situations: see [`Profile::directed`](crate::Profile::directed).
//!
//! Owns their moments. Must not check their results.

use almadia::{AppendEntriesResponse, Body, RoleKind};

use super::Simulation;
use crate::action::{Action, MachineAction};
use crate::digest::Digest;
use crate::embedder::Embedder;

impl<E: Embedder> Simulation<'_, E> {
    /// Sometimes checks for a dead end. This takes no random number from the run, which so does not depend on the check.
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

    /// Delays acknowledgements of uncommitted entries, until their receiver leads a later term and has entries at that index.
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
