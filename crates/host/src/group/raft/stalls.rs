//! An unhealthy leader that can neither commit nor pass its leadership on makes room for an
//! election.
//!
//! A transfer needs a successor with the whole log. A leader that cannot read its last entries
//! never gets one, and its heartbeats would prevent an election for good.

use almadia::{LogIndex, NodeId, RoleKind};

use super::Group;
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::log::Files;
use crate::membership::Liveness;
use crate::situations::situation;
use crate::tuning::ELECTION_TICKS;

/// The leader steps down after this number of ticks, in which at least one transfer has failed.
const STALL_TICKS: u64 = 2 * ELECTION_TICKS;

/// It then starts no election for this number of ticks. The others have two attempts.
const ABSTENTION_TICKS: u64 = 4 * ELECTION_TICKS;

/// The commit index of such a leader, and the tick since which it has not moved.
#[derive(Debug)]
pub(super) struct Stall {
    committed: LogIndex,
    since: Tick,
}

impl<F: Files> Group<F> {
    /// Makes an unhealthy leader step down if its commit index has not moved for `STALL_TICKS`,
    /// although the other replicas have a healthy majority.
    ///
    /// The record of the stall then keeps this replica from starting an election. Later calls drop
    /// the record when the group has a new leader, or after `ABSTENTION_TICKS`.
    pub(super) fn step_down_if_stalled(&mut self, hosts: &Liveness) {
        let now = self.now;
        let committed = self.node.commit_index();
        if self.node.role() != RoleKind::Leader {
            let is_led = self.node.leader().is_some();
            self.eligibility
                .stall
                .take_if(|it| is_led || now - it.since >= STALL_TICKS + ABSTENTION_TICKS);
            return;
        }
        let is_in_the_way = self.has_to_yield()
            && committed < self.node.last_log().index
            && self.can_others_work(hosts);
        match self
            .eligibility
            .stall
            .as_deref()
            .filter(|it| it.committed == committed)
        {
            _ if !is_in_the_way => self.eligibility.stall = None,
            None => {
                self.eligibility.stall = Some(Box::new(Stall {
                    committed,
                    since: now,
                }))
            }
            Some(it) if now - it.since >= STALL_TICKS => {
                situation("a stalled leader steps down", true);
                self.log(
                    LogLine::warn("this leader steps down")
                        .because("it commits nothing, and the others have a healthy majority"),
                );
                self.node.step_down(self.node.current_term())
            }
            Some(_) => {}
        }
    }

    /// Returns whether this replica starts no election: it awaits a recovery, has a long apply lag,
    /// or has just stepped down after a stall. In the last case, it would often win again with its
    /// longer log.
    pub(super) fn abstains(&self) -> bool {
        self.is_frozen_by_recovery()
            || self.lets_others_campaign()
            || self.eligibility.stall.is_some() && self.node.leader().is_none()
    }

    /// Returns whether a majority without this leader answers and is healthy. One of these replicas
    /// has all committed entries.
    fn can_others_work(&self, hosts: &Liveness) -> bool {
        // A replica that only a partial partition separates from this leader runs, and answers the
        // others.
        let me = self.host_of(self.node.id());
        let is_partitioned = |id: NodeId| hosts.partitions().misses(me, [self.host_of(id)]) > 0;
        let works = |&&id: &&NodeId| self.can_take_over(id) || is_partitioned(id);
        let membership = self.node.membership();
        [membership.incoming(), membership.outgoing()]
            .iter()
            .all(|it| it.is_empty() || it.iter().filter(works).count() > it.len() / 2)
    }
}
