//! The check for dead ends: states from which a running quorum never commits.
//!
//! Owns the copy of a cluster in which only a minimal quorum continues, and the states that the
//! manual excuses. The quorum belongs to the newest applied membership, and one of its nodes has
//! applied that membership.
//!
//! The copy drops group commit if its quorum cannot meet the commit groups. The check excuses a
//! witness with the longest log, and a leader that waits with its own removal. It does not run with
//! raft-rs, without D12, or after a disk has lost its commit index (D15).

use almadia::{
    EntriesRequest, Entry, LogId, LogIndex, Membership, NodeId, Payload, Purpose, Storage,
};

use super::{Cluster, Mixing, RECOVERY_TICKS};
use crate::dice::Dice;
use crate::disk::EmbedderFault;
use crate::duty::Duty;
use crate::embedder::Embedder;
use crate::host::Host;
use crate::network::Network;
use crate::node::Node;
use crate::state_machine::StateMachine;
use crate::violation::ViolationKind;

impl<E: Embedder> Host<E> {
    /// Returns the state machine with which this machine would continue.
    const fn remaining_machine(&self) -> &StateMachine<E::Machine> {
        match self.node {
            Some(_) => &self.machine,
            None => &self.disk.machine,
        }
    }

    /// Returns whether the machine keeps its duties, and Deviation D12.
    fn promises_progress(&self) -> bool {
        self.sync_commit_of_changes
            && !self.is_lost
            && !self.mistakes.has_lost_entries
            && self.disk.fault == EmbedderFault::None
            && self.omits.is_none_or(|it| it == Duty::ApplyChangeFirst)
    }
}

impl<E: Embedder> Cluster<E> {
    pub(super) fn try_quorum(&mut self, choice: u64) {
        // Peers with raft-rs have dead ends of their own, and so has Deviation D15.
        let is_excused = self.talks_in_bytes()
            || self.checker.has_lost_commits
            || !self.hosts.iter().all(Host::promises_progress);
        if is_excused || self.violation.is_some() || self.translator.is_some() {
            return;
        }
        let mut copy = self.copy();
        copy.continue_with_quorum(&mut Dice::new(choice));
        self.hosts.iter().for_each(|it| it.tap.forget());
        self.check(copy.violation.map_or(Ok(()), |it| Err(it.kind)));
    }

    /// Returns a copy that has lost all messages.
    fn copy(&self) -> Self {
        let mut copy = Self {
            hosts: self.hosts.iter().map(Host::copy).collect(),
            network: Network::default(),
            checker: self.checker.clone(),
            reports: self.reports.clone(),
            outcomes: None,
            panics: false,
            violation: None,
            mixing: Mixing::default(),
            proposed_configurations: self.proposed_configurations.clone(),
            pool: None,
            recorder: None,
            translator: None,
            ..*self
        };
        let mut network = self.network.clone();
        network.release(u64::MAX);
        network.messages().iter().for_each(|it| copy.lose(it));
        copy
    }

    fn applied_changes(&self, host: &Host<E>) -> usize {
        self.checker
            .changes_through(host.remaining_machine().applied_index())
    }

    /// Returns a quorum of the newest applied membership with a node that has applied it. It
    /// contains the nodes `kept`, and no further one that it can spare. If no voter has applied the
    /// membership, another node that has done so runs too.
    fn choose_quorum(&self, kept: &[NodeId], dice: &mut Dice) -> Option<Vec<NodeId>> {
        let hosts = self
            .hosts
            .iter()
            .filter(|it| !it.remaining_machine().conf_state().voters.is_empty());
        let newest = hosts
            .clone()
            .max_by_key(|it| it.remaining_machine().applied_index())?;
        let members = Membership::try_from(newest.remaining_machine().conf_state()).ok()?;
        let changes = self.applied_changes(newest);
        let informed = hosts
            .filter(|it| self.applied_changes(it) == changes)
            .map(|it| it.id);
        let informed = informed
            .max_by_key(|id| (kept.contains(id), members.is_voter(*id), dice.below(1000)))?;
        let mut quorum = [kept, &[informed], &members.voters()].concat();
        quorum.sort_unstable();
        quorum.dedup();
        let mut spare = quorum.clone();
        spare.retain(|it| *it != informed && !kept.contains(it));
        while !spare.is_empty() {
            let id = spare.swap_remove(dice.position(spare.len()));
            if members.has_quorum(|it| it != id && quorum.contains(&it)) {
                quorum.retain(|&it| it != id);
            }
        }
        Some(quorum)
    }

    /// Stops all other machines, and ends the faults of these.
    fn run_only(&mut self, quorum: &[NodeId]) {
        for at in 0..self.hosts.len() {
            self.hosts[at].is_lost = !quorum.contains(&self.hosts[at].id);
            if self.hosts[at].is_lost {
                self.crash_at(at, 0, false);
            }
        }
        self.end_faults();
    }

    /// Disables group commit on a leader whose commit groups this quorum cannot meet.
    fn drop_unmet_groups(&mut self, quorum: &[NodeId]) {
        let Some(leader) = self.leader() else { return };
        let at = self.position(leader);
        let stored = |id| LogIndex(quorum.contains(&id).into());
        let group = |id| self.hosts[at].groups.of(id)?.try_into().ok();
        if self.hosts[at].groups.in_force
            && self
                .running(leader)
                .membership()
                .grouped_index(stored, group)
                .index
                == LogIndex::ZERO
        {
            self.set_group_commit_at(at, false);
        }
    }

    fn continue_with_quorum(&mut self, dice: &mut Dice) {
        let (mut quorum, mut proposed, mut changes) = (Vec::new(), None, None);
        let mut was_witness_ahead = false;
        for tick in 1..=RECOVERY_TICKS {
            // The quorum can apply a further change, after which it needs further nodes.
            if changes.replace((self.stats.changes, self.stats.snapshots)) != changes {
                let next = self.choose_quorum(&quorum, dice).unwrap_or_default();
                if next != quorum {
                    self.run_only(&next);
                    quorum = next;
                }
                was_witness_ahead = self.has_witness_with_longest_log();
            }
            self.drop_unmet_groups(&quorum);
            self.pass_tick(tick);
            if self.violation.is_some() || proposed.is_some_and(|id| self.is_committed(id)) {
                return;
            }
            if let Some(leader) = self
                .leader()
                .filter(|&it| proposed.is_none_or(|id| !self.is_in_log(it, id)))
            {
                proposed = self.propose_own(self.position(leader));
            }
        }
        let lacks_data = was_witness_ahead && self.has_witness_with_longest_log();
        if !lacks_data && !self.waits_for_removal() {
            let missing = format!(
                "the quorum {quorum:?} is in a dead end\n{}",
                self.describe()
            );
            self.check(Err(ViolationKind::NoProgress {
                ticks: RECOVERY_TICKS,
                missing,
            }));
        }
    }

    /// Returns the running witnesses, or the running data nodes, that have a vote in the newest
    /// membership.
    fn running_voters(&self, is_witness: bool) -> impl Iterator<Item = &Node<E::Store>> {
        let running = self.hosts.iter().filter_map(|it| it.node.as_ref());
        let members = running
            .max_by_key(|it| it.last_applied())
            .map(Node::membership);
        let hosts = self.hosts.iter().filter(move |it| {
            it.is_witness == is_witness && members.is_some_and(|all| all.is_voter(it.id))
        });
        hosts.filter_map(|it| it.node.as_ref())
    }

    fn has_witness_with_longest_log(&self) -> bool {
        let longest = |is_witness| -> Option<LogId> {
            self.running_voters(is_witness).map(Node::last_log).max()
        };
        longest(true) > longest(false)
    }

    /// Returns whether the leader keeps its own removal from a witness, because no other data voter
    /// runs.
    fn waits_for_removal(&self) -> bool {
        let Some(leader) = self.leader().map(|it| self.running(it)) else {
            return false;
        };
        let removes = |entry: &Entry| match &entry.payload {
            Payload::Change(change) => leader
                .membership()
                .changed(change)
                .is_ok_and(|it| !it.is_voter(leader.id())),
            Payload::Data(_) => false,
        };
        let read = |index| {
            leader
                .storage()
                .entries(&EntriesRequest::new(index, index, u64::MAX, Purpose::Scan))
        };
        let unapplied = (leader.last_applied().0 + 1..=leader.last_log().index.0).map(LogIndex);
        leader.membership().is_voter(leader.id())
            && self.running_voters(true).count() > 0
            && self.running_voters(false).count() == 1
            && unapplied.flat_map(read).any(|it| it.iter().any(removes))
    }
}
