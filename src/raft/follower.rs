//! A follower answers leaders and candidates, and campaigns if it hears from neither (Raft 5.2).
//!
//! Owns the state that only a follower has: its leader. Does not know how a node wins an election
//! or replicates its log.

use super::core::Core;
use super::{Next, validation};
use crate::error::{ProposeError, ReadError, StepError, TransferError};
use crate::message::Body;
use crate::storage::Storage;
use crate::types::{LogIndex, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Follower {
    /// The leader of the current term. `None` if this node has not heard from it yet.
    pub(crate) leader: Option<NodeId>,
    /// The end of the log when the leader chose this node as its successor, if the node cannot
    /// campaign yet. The node must first apply a membership change or restore a snapshot. Then it
    /// campaigns at once.
    pub(super) chosen_at: Option<LogIndex>,
    /// The value of the clock at which this node campaigns early, because it has lost a split vote
    /// in which it outranked its rivals (Deviation D16).
    pub(super) retry_at: Option<u32>,
}

impl Follower {
    pub(super) const fn of(leader: Option<NodeId>) -> Self {
        Self {
            leader,
            chosen_at: None,
            retry_at: None,
        }
    }

    /// Returns whether this node campaigns as soon as it may. A leader appends no entries during a
    /// transfer, so a longer log shows that the transfer has ended.
    pub(super) fn is_to_take_over<S: Storage>(&self, core: &Core<S>) -> bool {
        self.chosen_at == Some(core.log.last_index())
    }

    pub(super) fn tick<S: Storage>(&self, core: &mut Core<S>) -> Next {
        if core.ticks_until_election(self.retry_at) > 0 {
            return Next::Stay;
        }
        core.adaptive_timeout
            .time_out(core.current_term, &core.config);
        core.lose_leader(self.leader);
        Next::Campaign
    }

    /// Processes a message of the current term. Moves entries and tokens out of the message.
    pub(super) fn step<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        body: &mut Body,
    ) -> Result<Next, StepError> {
        match body {
            Body::AppendEntries(append) => {
                self.hear(core, from)?;
                core.on_append_entries(from, append)?;
            }
            Body::Heartbeat(heartbeat) => {
                self.hear(core, from)?;
                core.on_heartbeat(from, heartbeat);
                core.reset_adaptive_timeout()?;
                core.ask_for_snapshot(from);
            }
            Body::InstallSnapshot(snapshot) => {
                let membership = validation::check_snapshot(core, core.current_term, snapshot)?;
                self.hear(core, from)?;
                core.on_install_snapshot(from, snapshot, membership)?;
            }
            Body::RequestVote(request) => core.on_request_vote(from, request, self.leader)?,
            Body::PreVote(request) => {
                core.on_pre_vote(from, core.current_term, request, self.leader)?;
            }
            // The leader has chosen this node as its successor (Thesis 3.10).
            Body::TimeoutNow => {
                if self.leader == Some(from) || core.membership.contains(from) {
                    self.hear(core, from)?;
                    return Ok(Next::TakeOver);
                }
            }
            Body::ReadIndexResponse(response) => {
                if self.leader == Some(from) {
                    core.on_read_index_response(response)?;
                }
            }
            Body::Propose(_) => {
                return Err(StepError::Propose(ProposeError::NotLeader {
                    leader: self.leader,
                }));
            }
            Body::ReadIndex(_) => {
                return Err(StepError::Read(ReadError::NotLeader {
                    leader: self.leader,
                }));
            }
            Body::TransferLeader { .. } => {
                return Err(StepError::Transfer(TransferError::NotLeader {
                    leader: self.leader,
                }));
            }
            // Answers to requests that this node sent in an earlier role.
            Body::RequestVoteResponse(_)
            | Body::PreVoteResponse(_)
            | Body::AppendEntriesResponse(_)
            | Body::HeartbeatResponse(_) => {}
        }
        Ok(Next::Stay)
    }

    /// Notes that this node has heard from its leader. Returns an error if this node knows another
    /// leader in this term, because a term has only one leader (Election Safety, Raft 5.2).
    fn hear<S: Storage>(&mut self, core: &mut Core<S>, from: NodeId) -> Result<(), StepError> {
        match self.leader {
            Some(leader) if leader != from => Err(StepError::SecondLeader {
                from,
                term: core.current_term,
            }),
            Some(_) => {
                core.heard_from_leader();
                Ok(())
            }
            None => {
                self.leader = Some(from);
                self.retry_at = None;
                core.heard_from_leader();
                core.leader_found(from);
                Ok(())
            }
        }
    }
}
