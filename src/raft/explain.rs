//! Reasons for missing progress: no leader, an uncommitted entry, or a peer that receives no
//! entries.
//!
//! Owns the code that finds these reasons. Their types are in `src/explain.rs`. Does not change the
//! state of the node.

use alloc::vec::Vec;

use super::leader::Leader;
use super::{Core, Raft, Role, SnapshotRequest};
use crate::explain::{Behind, NoLeader, NotCommitting, Paused, Votes};
use crate::progress::{Progress, ProgressState};
use crate::quorum::Tally;
use crate::storage::Storage;
use crate::types::{LogIndex, NodeId};

impl<S: Storage> Raft<S> {
    pub(crate) fn why_no_leader(&self) -> Option<NoLeader> {
        if self.leader().is_some() {
            return None;
        }
        Some(match &self.role {
            Role::PreCandidate(pre_candidate) => {
                NoLeader::AsksForPreVotes(votes(&self.core, pre_candidate.tally()))
            }
            Role::Candidate(candidate) if candidate.awaits_disk(&self.core) => {
                NoLeader::OwnVoteUnpersisted
            }
            Role::Candidate(candidate) => {
                NoLeader::AsksForVotes(votes(&self.core, candidate.tally()))
            }
            Role::Follower(_) | Role::Leader(_) => match self.plan_campaign() {
                Ok(_) => NoLeader::WaitsForTimeout {
                    ticks: self
                        .ticks_until_election()
                        .max(self.core.lease_ticks_left()),
                },
                Err(reason) => NoLeader::MayNotCampaign(reason),
            },
        })
    }

    pub(crate) fn why_not_committing(&self, index: LogIndex) -> Option<NotCommitting> {
        let core = &self.core;
        if index <= core.log.commit_index() {
            return None;
        }
        let last_index = core.log.last_index();
        if index > last_index {
            return Some(NotCommitting::BeyondLog { last_index });
        }
        let Role::Leader(leader) = &self.role else {
            let leader = self.leader();
            return Some(NotCommitting::NotLeader { leader });
        };
        let acknowledged = |voter| leader.acknowledged(core, voter);
        let needed = index.max(leader.term_start);
        let behind = leader.behind(core, needed);
        let has_quorum = core.membership.quorum_index(acknowledged) >= needed;
        Some(if has_quorum && core.pending_changes.is_none() {
            NotCommitting::OneGroupOnly
        } else if index < leader.term_start {
            let term_start = leader.term_start;
            NotCommitting::EarlierTerm { term_start, behind }
        } else {
            NotCommitting::QuorumLacks(behind)
        })
    }

    /// Returns whether the group has no work left, as far as this node knows.
    pub(crate) fn is_quiescent(&self) -> bool {
        let log = &self.core.log;
        let all_applied =
            log.last_index() == log.commit_index() && log.commit_index() == log.last_applied();
        let role_rests = match &self.role {
            Role::Follower(follower) => {
                follower.leader.is_some() && !follower.is_to_take_over(&self.core)
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            Role::Leader(leader) => leader.is_quiescent(&self.core),
        };
        // The node needs ticks if a timeout or a waiting request depends on them.
        let needs_time = self.core.config.lease_reads
            || self.core.snapshot_request != SnapshotRequest::None
            || self.core.ticks_until_action() < u32::MAX;
        let is_running = self.core.halted.is_none();
        let has_output = self.core.has_work() || self.core.next_ready.has_more_than_heartbeats();
        is_running && all_applied && role_rests && !needs_time && !has_output
    }

    /// Returns the peers of a leader, and none on another node.
    pub(crate) fn peers(&self) -> &[(NodeId, Progress)] {
        match &self.role {
            Role::Leader(leader) => &leader.peers,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => &[],
        }
    }

    pub(crate) fn is_confirming_reads(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if !leader.rounds.are_settled())
    }

    /// Returns the index of the first entry that this node or a peer still needs from the log of
    /// this node.
    pub(crate) fn needed_log_start(&self) -> LogIndex {
        // The node could not start from a log that begins after the stored commit index.
        let unneeded = self.core.durability.commit_index();
        let end = unneeded.min(self.core.log.last_applied()).next();
        match &self.role {
            Role::Leader(leader) => {
                let needed = leader
                    .peers
                    .iter()
                    .filter_map(|(_, it)| it.needs_log_from());
                needed.fold(end, LogIndex::min)
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => end,
        }
    }

    /// Returns whether the log contains, or may contain, a membership change that has not taken
    /// effect yet.
    pub(crate) fn has_pending_change(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.change_is_pending(&self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.core.unapplied.has_changes()
            }
        }
    }

    /// Returns the number of reads that wait for their index. On a leader, includes reads that
    /// peers have requested.
    pub(crate) fn pending_reads(&self) -> usize {
        let of_peers = match &self.role {
            Role::Leader(leader) => leader.rounds.requests(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => 0,
        };
        self.core.reads.len() + of_peers
    }

    pub(crate) fn why_paused(&self, peer: NodeId) -> Option<Paused> {
        match &self.role {
            Role::Leader(leader) => leader.why_paused(&self.core, peer),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }
}

impl Leader {
    fn is_quiescent<S: Storage>(&self, core: &Core<S>) -> bool {
        let last_index = core.log.last_index();
        let rests = |progress: &Progress| {
            progress.match_index == last_index
                && progress.commit_index == last_index
                && progress.requested_snapshot().is_none()
                && paused(core, progress).is_none()
        };
        let is_present =
            |id| id == core.id() || self.progress(id).is_some_and(|it| !it.is_absent());
        self.transfer.is_none()
            && self.rounds.are_settled()
            && self.peers.iter().all(|(_, it)| it.is_absent() || rests(it))
            && core.membership.has_quorum(is_present)
    }

    fn why_paused<S: Storage>(&self, core: &Core<S>, peer: NodeId) -> Option<Paused> {
        let stored = self.end_for(core, peer);
        let waits = stored < core.log.last_index();
        paused(core, self.progress(peer)?)
            .or_else(|| waits.then_some(Paused::WaitsForDataVoters { stored }))
    }

    fn behind<S: Storage>(&self, core: &Core<S>, index: LogIndex) -> Vec<Behind> {
        let voters = core.membership.voters().into_iter();
        let behind = voters.filter(|&voter| self.acknowledged(core, voter) < index);
        behind
            .map(|voter| {
                let progress = self.progress(voter);
                Behind {
                    voter,
                    acknowledged: self.acknowledged(core, voter),
                    recently_active: voter == core.id()
                        || progress.is_some_and(Progress::recently_active),
                    paused: self.why_paused(core, voter),
                }
            })
            .collect()
    }
}

fn votes<S: Storage>(core: &Core<S>, tally: &Tally) -> Votes {
    let mut votes = Votes::default();
    for voter in core.electors() {
        match tally.vote(voter) {
            Some(true) => votes.granted.push(voter),
            Some(false) => votes.refused.push(voter),
            None => votes.silent.push(voter),
        }
    }
    votes
}

fn paused<S: Storage>(core: &Core<S>, progress: &Progress) -> Option<Paused> {
    match &progress.state {
        &ProgressState::Snapshot { pending, .. } => Some(match progress.overtaken_snapshot() {
            Some(overtaken) => Paused::SnapshotAgain { pending, overtaken },
            None => Paused::Snapshot { pending },
        }),
        ProgressState::Probe { .. } | ProgressState::Replicate { .. } if progress.fetching => {
            Some(Paused::Fetching)
        }
        ProgressState::Probe { awaiting } => awaiting.then_some(Paused::Probing),
        ProgressState::Replicate { .. } if progress.budget == 0 => Some(Paused::NoBudget),
        ProgressState::Replicate { inflight, .. } => {
            let window = progress.window(&core.config);
            inflight
                .is_full(window.messages, window.bytes)
                .then(|| Paused::WindowFull {
                    messages: inflight.messages(),
                    bytes: inflight.bytes(),
                })
        }
    }
}
