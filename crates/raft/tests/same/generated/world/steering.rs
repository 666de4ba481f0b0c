//! The operations in which an operator overrides the nodes, or acts on their public fields.
//!
//! In calm weather, each operation follows a script, and notes what the operator observes. These
//! notes must not depend on the crate. In other weather, the calls come at any moment.

use super::World;
use crate::Change;
use crate::generated::choices::Weather;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Election {
    PreVote,
    Vote,
    Forced,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Steering {
    Campaign(Election),
    AbortTransfer,
    /// Sets `lead_transferee` to `None`.
    ClearTransferee,
    /// Raises `election_elapsed`, so that the node votes although it has heard a leader.
    ExpireLease,
    /// Resets `recent_active` for all members.
    ForgetAnswers,
    Probe(u64),
    DropPriority,
    Read(u8),
    /// Raises `raft_log.committed` to the durable entries.
    Commit,
    /// Stops the thread that applies entries, or lets it continue.
    Stall(bool),
}

impl Steering {
    /// Returns the name of the call or of the field.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Campaign(_) => "Raft::campaign",
            Self::AbortTransfer => "abort_leader_transfer",
            Self::ClearTransferee => "lead_transferee",
            Self::ExpireLease => "election_elapsed",
            Self::ForgetAnswers => "recent_active",
            Self::Probe(_) => "become_probe",
            Self::DropPriority => "set_priority",
            Self::Read(_) => "read_index",
            Self::Commit => "committed",
            Self::Stall(_) => "nothing",
        }
    }
}

/// The number of rounds in which a message and its answer arrive, with any run loop. It is below
/// all election timeouts.
pub(super) const ROUND_TRIP: usize = 9;

impl World {
    /// Carries out the operation that these random numbers select. `id` is a member, and `kind` is
    /// below 25.
    pub(super) fn steer(&mut self, command: u8, leader: u64, id: u64, [kind, variant]: [usize; 2]) {
        let election = [
            Election::Forced,
            Election::Forced,
            Election::Vote,
            Election::PreVote,
        ][variant % 4];
        if self.choices.weather == Weather::Calm {
            // A single node does not come to rest after each operation.
            self.come_to_rest();
            return match kind {
                _ if !self.is_at_rest() || self.leader() != Some(leader) => {}
                0..6 => self.fail_over(leader, id, election),
                6..14 => self.transfer_in_vain(command, leader, id, variant),
                14..19 => self.watch(command, leader, id, variant),
                _ => self.read_calmly(command, leader, id, variant),
            };
        }
        let is_stormy = self.choices.weather == Weather::Stormy;
        match kind {
            0..5 if is_stormy => self.node(id).steer(Steering::Campaign(election)),
            // Without elections, no other leader can replace these entries.
            0..5 => {
                self.node(leader).propose(command);
                self.pass(variant % 3);
                self.node(leader).steer(Steering::Commit);
            }
            5 if is_stormy => self.node(id).steer(Steering::ExpireLease),
            6..14 if is_stormy => {
                self.node(leader).transfer(id);
                self.pass(variant / 8 % 4);
                self.cancel(leader, id, variant % 4);
            }
            14..19 if id != leader => self.node(leader).steer(Steering::Probe(id)),
            19.. => self.read(command, id),
            _ => {}
        }
    }

    pub(super) fn pass(&mut self, rounds: usize) {
        (0..rounds).for_each(|_| self.round());
    }

    fn note(&mut self, what: &str) {
        let note = format!("{what}: node {:?} leads", self.leader());
        self.notes.push(note);
    }

    /// Returns the voters, if all members know the same members, and there is a majority without
    /// any one of them.
    pub(super) fn robust_voters(&self, leader: u64) -> Option<Vec<u64>> {
        let members = self.nodes[&leader].members();
        let is_known = members
            .all()
            .iter()
            .all(|id| self.nodes[id].members() == members);
        let is_robust = is_known && members.voters.len() >= 3 && members.outgoing.is_empty();
        is_robust.then(|| members.voters.into_iter().collect())
    }

    /// The leader fails, and the node `id` has to replace it. No clock of a follower runs.
    fn fail_over(&mut self, leader: u64, id: u64, election: Election) {
        let Some(voters) = self
            .robust_voters(leader)
            .filter(|it| id != leader && it.contains(&id))
        else {
            return;
        };
        self.isolated = leader;
        self.pass(3);
        for voter in voters
            .into_iter()
            .filter(|&it| it != leader && election != Election::Forced)
        {
            self.node(voter).steer(Steering::ExpireLease);
        }
        self.node(id).steer(Steering::Campaign(election));
        self.pass(2 * ROUND_TRIP);
        self.note("after a forced election");
        (self.isolated, self.pacemaker) = (0, id);
    }

    fn cancel(&mut self, leader: u64, through: u64, variant: usize) {
        match variant {
            0 => self.node(leader).transfer(leader),
            1 => self.node(through).transfer(leader),
            2 => self.node(leader).steer(Steering::AbortTransfer),
            _ => self.node(leader).steer(Steering::ClearTransferee),
        }
    }

    /// The successor `id` has just failed. The operator cancels the transfer, redirects it, or
    /// waits.
    fn transfer_in_vain(&mut self, command: u8, leader: u64, id: u64, variant: usize) {
        let voters = self
            .robust_voters(leader)
            .filter(|it| id != leader && it.contains(&id));
        let Some(other) = voters
            .into_iter()
            .flatten()
            .find(|&it| it != leader && it != id)
        else {
            return;
        };
        self.isolated = id;
        self.node(leader).transfer(id);
        self.pass(2);
        match variant % 6 {
            4 => {
                self.node(leader).transfer(other);
                self.pass(2 * ROUND_TRIP);
                self.pacemaker = other;
            }
            5 => self.pass(self.choices.settings.election_tick),
            variant => {
                self.cancel(leader, other, variant);
                self.pass(usize::from(variant == 1) * 3);
            }
        }
        self.note("after a transfer to a failed node");
        if let Some(leader) = self.leader() {
            self.node(leader).propose(command);
        }
        self.pass(2);
        self.isolated = 0;
    }

    /// The operator removes a member that does not answer, or makes the leader probe it when it has
    /// returned.
    fn watch(&mut self, command: u8, leader: u64, id: u64, variant: usize) {
        // With `check_quorum`, a healthy member is inactive from time to time.
        if self.choices.settings.check_quorum || self.robust_voters(leader).is_none() {
            return;
        }
        if id != leader && variant % 2 == 0 {
            self.isolated = id;
            self.node(leader).steer(Steering::ForgetAnswers);
            self.node(leader).propose(command);
            self.pass(ROUND_TRIP);
        }
        let mut inactive = Vec::new();
        for _ in 0..self.choices.settings.election_tick {
            self.round();
            inactive.extend(self.node(leader).inactive());
        }
        inactive.dedup();
        self.note(&format!("{inactive:?} are inactive"));
        self.isolated = 0;
        match inactive.first() {
            Some(&silent) if variant % 4 == 0 => self.node(leader).steer(Steering::Probe(silent)),
            Some(&silent) => self.node(leader).change(&Change {
                removed: vec![silent],
                ..Change::default()
            }),
            None => {}
        }
    }

    fn read(&mut self, number: u8, id: u64) {
        self.reads
            .insert(number, self.terms.keys().last().copied().unwrap_or(0));
        self.node(id).steer(Steering::Read(number));
    }

    /// Requests a read. On a leader, it may have to wait through a long partition.
    fn read_calmly(&mut self, number: u8, leader: u64, id: u64, variant: usize) {
        let waits = id == leader && variant < 40 && !self.choices.settings.check_quorum;
        self.isolated = if waits { leader } else { 0 };
        self.read(number, id);
        self.pass(if waits {
            6 * self.choices.settings.election_tick
        } else {
            0
        });
        self.isolated = 0;
        self.pass(2 * ROUND_TRIP);
        let result = self.check_history();
        self.note(&format!(
            "{result:?}, and the reads {:?} wait",
            self.reads.keys()
        ));
    }
}
