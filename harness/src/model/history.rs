//! The past events that the checks need: leaders, committed entries and pending reads.
//!
//! Owns the properties that involve several machines, especially the properties of Raft's Figure 3.
//! Contains as little data as possible, because states with different histories count as different
//! states.

use almadia::{LogId, LogIndex, Membership, NodeId, RawNode, Storage, Term};

use super::machine::{Claim, Effect, Machine, Place, has_quorum};
use crate::violation::ViolationKind;

type Checked = Result<(), ViolationKind>;

/// The past events on which the checks depend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// The leaders, by term.
    leaders: Vec<(Term, NodeId)>,
    /// The entries that leaders have committed, from index 1 on. The second value is the earliest
    /// term whose leader has committed the entry.
    committed: Vec<(Place, Term)>,
    /// The pending reads: number, requesting node, and the commit index at the time of the request.
    reads: Vec<(u8, NodeId, LogIndex)>,
}

impl History {
    /// Returns the highest index that any leader has committed.
    fn last_committed(&self) -> LogIndex {
        LogIndex(self.committed.len() as u64)
    }

    /// Adds the effects of an input, and checks them. `machines` are all machines after the input,
    /// including the machine that received it.
    pub(super) fn take(
        &mut self,
        effects: &[Effect],
        machine: &Machine,
        machines: &[&Machine],
    ) -> Checked {
        for effect in effects {
            match *effect {
                Effect::Leads(term) => self.leads(machine, term)?,
                Effect::Commits(term, through, ref membership) => {
                    self.commits(machine, (term, through), membership, machines)?;
                }
                Effect::Asks(read) => {
                    let committed = self.last_committed();
                    self.reads.push((read, machine.id, committed));
                }
                Effect::Answers(read, index) => {
                    let waits = self.reads.iter().position(|&(number, ..)| number == read);
                    let Some((_, _, committed)) = waits.map(|at| self.reads.remove(at)) else {
                        let what = format!("the read {read}");
                        let node = machine.id;
                        return Err(ViolationKind::EndedTwice { node, what });
                    };
                    check_read(machine.id, index, committed)?;
                }
                Effect::AnswersAtOnce(index) => {
                    check_read(machine.id, index, self.last_committed())?;
                }
                Effect::Drops(read) => self.reads.retain(|&(number, ..)| number != read),
                Effect::Forgets => self.reads.retain(|&(_, asker, _)| asker != machine.id),
            }
        }
        Ok(())
    }

    /// Checks Election Safety and Leader Completeness.
    fn leads(&mut self, machine: &Machine, term: Term) -> Checked {
        if machine.is_witness {
            let witness = machine.id;
            return Err(ViolationKind::WitnessLeads { witness, term });
        }
        if let Some(&(_, first)) = self.leaders.iter().find(|&&(led, _)| led == term) {
            return Err(ViolationKind::TwoLeaders {
                term,
                first,
                second: machine.id,
            });
        }
        self.leaders.push((term, machine.id));
        self.leaders.sort_unstable();
        self.check_completeness(machine, term)
    }

    /// Notes newly committed entries, and checks that a quorum has them on disk. Also checks that
    /// the leaders of later terms have these entries. Such leaders can exist, because the leader
    /// that commits the entries may already be deposed.
    fn commits(
        &mut self,
        machine: &Machine,
        (term, through): (Term, LogIndex),
        membership: &Membership,
        machines: &[&Machine],
    ) -> Checked {
        for index in (1..=through.0).map(LogIndex) {
            let Some(place) = machine.log_at(index) else {
                let node = machine.id;
                return Err(ViolationKind::CommittedByNobody { node, index });
            };
            let position = usize::try_from(index.0 - 1).unwrap_or(usize::MAX);
            match self.committed.get_mut(position) {
                // If this machine has a different entry, the comparison of its log finds the
                // difference.
                Some((_, by)) => *by = term.min(*by),
                None => self.committed.push((place, term)),
            }
            if index == through && !is_durable(place.id, membership, machines) {
                return Err(ViolationKind::CommittedNotDurable {
                    leader: machine.id,
                    entry: place.id,
                });
            }
        }
        for later in machines.iter().filter(|machine| machine.leads()) {
            let led = later.node().map(RawNode::current_term).unwrap_or_default();
            if led > term {
                self.check_completeness(later, led)?;
            }
        }
        Ok(())
    }

    /// Checks Leader Completeness: a leader must have all entries that were committed in earlier
    /// terms. Entries that were committed in later terms may be missing. For example, the votes for
    /// a candidate in term 2 can arrive late. When it becomes the leader of term 2, the leader of
    /// term 3 may already have committed entries.
    fn check_completeness(&self, leader: &Machine, term: Term) -> Checked {
        let earlier = self.committed.iter().filter(|&&(_, by)| by < term);
        for (committed, _) in earlier {
            if leader.log_at(committed.id.index) != Some(*committed) {
                return Err(ViolationKind::LeaderLacksCommitted {
                    leader: leader.id,
                    term,
                    entry: committed.id,
                });
            }
        }
        Ok(())
    }

    /// Checks State Machine Safety: a machine's committed entries must equal the entries that
    /// leaders have committed.
    pub(super) fn check_committed(&self, machine: &Machine) -> Checked {
        let commit = machine.commit_index();
        if commit > self.last_committed() {
            return Err(ViolationKind::CommittedByNobody {
                node: machine.id,
                index: commit,
            });
        }
        let known = usize::try_from(commit.0).unwrap_or(usize::MAX);
        for (committed, _) in self.committed.iter().take(known) {
            let found = machine.log_at(committed.id.index);
            let is_same = if machine.is_witness {
                found.map(|place| place.id) == Some(committed.id)
            } else {
                found == Some(*committed)
            };
            if !is_same {
                return Err(ViolationKind::CommittedDiffers {
                    node: machine.id,
                    committed: committed.id,
                    found: found.map(|place| place.id).unwrap_or_default(),
                });
            }
        }
        Ok(())
    }

    /// Checks that committed entries stay durable on a quorum. Can be used only if the membership
    /// does not change.
    pub(super) fn check_durable(&self, membership: &Membership, machines: &[&Machine]) -> Checked {
        for (committed, _) in &self.committed {
            if !is_durable(committed.id, membership, machines) {
                let by = self.leaders.last();
                return Err(ViolationKind::CommittedNotDurable {
                    leader: by.map_or(machines[0].id, |&(_, leader)| leader),
                    entry: committed.id,
                });
            }
        }
        Ok(())
    }
}

/// Returns whether the given entry is on the disks of a quorum, and also on the disk of a data
/// node. (A witness is not a data node.)
fn is_durable(entry: LogId, membership: &Membership, machines: &[&Machine]) -> bool {
    let is_on_quorum = has_quorum(membership, |voter| {
        let mut holders = machines.iter();
        holders.any(|machine| machine.id == voter && machine.has_durable(entry))
    });
    let mut data_nodes = machines.iter().filter(|machine| !machine.is_witness);
    is_on_quorum && data_nodes.any(|machine| machine.has_durable(entry))
}

/// Checks that every data voter has all entries of every witness. This must be true because a
/// leader sends an entry to a witness only after all data voters have stored it. If the membership
/// can change (`may_change`), new voters may still lack entries, and the leader does not wait for
/// them. Then one data voter with all entries of the witness is enough. Use this check only for
/// presets without ticks. With ticks, the leader does not wait for a data voter that has not
/// answered for an election timeout.
pub(super) fn check_witnesses(machines: &[&Machine], may_change: bool) -> Checked {
    for witness in machines.iter().filter(|machine| machine.is_witness) {
        let Some(node) = witness.node() else {
            continue;
        };
        let membership = node.membership();
        let is_data_voter = |machine: &&&Machine| {
            !machine.is_witness && membership.incoming().contains(&machine.id)
        };
        let data_voters = machines.iter().filter(is_data_voter);
        let behind: Vec<_> = data_voters
            .map(|it| (it.id, witness.first_ahead_of(it)))
            .collect();
        if may_change && behind.iter().any(|(_, entry)| entry.is_none()) {
            continue;
        }
        if let Some(&(node, Some(entry))) = behind.iter().find(|(_, entry)| entry.is_some()) {
            return Err(ViolationKind::WitnessAhead {
                witness: witness.id,
                entry,
                node,
            });
        }
    }
    Ok(())
}

/// Checks the match indexes of a leader: each peer must really have the leader's entries up to this
/// index on its disk. Ignores a peer in a later term, because another leader may have replaced
/// these entries.
pub(super) fn check_matches(leader: &Machine, machines: &[&Machine]) -> Checked {
    let Some(node) = leader.node() else {
        return Ok(());
    };
    for (peer, index) in leader.matches() {
        let Some(peer) = machines.iter().find(|machine| machine.id == peer) else {
            continue;
        };
        if peer.disk().hard_state().current_term <= node.current_term() {
            let term = peer.disk().term(index).unwrap_or_default();
            check_held(peer.id, leader, LogId { term, index })?;
        }
    }
    Ok(())
}

/// Checks an acknowledgement that `node` has sent to the leader `claim.to`. At the acknowledged
/// index, the disk of `node` and the leader's log must contain the same entry. Checks nothing if
/// `claim.to` is no longer the leader in `claim.term`.
pub(super) fn check_claim(node: NodeId, claim: &Claim, machines: &[&Machine]) -> Checked {
    let mut leaders = machines.iter().filter(|machine| {
        let term = machine.node().map(RawNode::current_term);
        machine.id == claim.to && machine.leads() && term == Some(claim.term)
    });
    leaders.try_for_each(|leader| check_held(node, leader, claim.held))
}

fn check_held(node: NodeId, leader: &Machine, held: LogId) -> Checked {
    let leaders = leader.log_at(held.index).map(|place| place.id);
    if leaders == Some(held) {
        return Ok(());
    }
    Err(ViolationKind::MatchUntrue {
        node,
        leaders: leaders.unwrap_or(LogId {
            term: Term::ZERO,
            index: held.index,
        }),
        held,
    })
}

fn check_read(node: NodeId, read_index: LogIndex, committed: LogIndex) -> Checked {
    if read_index < committed {
        return Err(ViolationKind::StaleRead {
            node,
            read_index,
            committed,
        });
    }
    Ok(())
}

/// Checks Log Matching: if two logs have the same entry at an index, all earlier entries must also
/// be equal.
pub(super) fn check_log_matching(one: &Machine, other: &Machine) -> Checked {
    let mut agree: Option<LogId> = None;
    for (here, there) in one.log.iter().zip(&other.log).rev() {
        match agree {
            Some(id) if here.id != there.id => {
                return Err(ViolationKind::LogsDoNotMatch {
                    id,
                    previous: here.id.term,
                    node: one.id,
                });
            }
            Some(_) | None if here.id == there.id => {
                let has_payloads = !one.is_witness && !other.is_witness;
                if here.digest != there.digest && has_payloads {
                    return Err(ViolationKind::TwoEntriesAtOnePlace {
                        id: here.id,
                        node: one.id,
                    });
                }
                agree = Some(here.id);
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}
