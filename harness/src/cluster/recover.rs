//! The check that a cluster recovers after all faults have ended.
//!
//! Owns the definition of recovery, and how long it may take. A cluster must recover with all
//! nodes, and also with only a majority of its voters.

use almadia::{LogId, NodeId, RoleKind};

use super::Cluster;
use crate::embedder::Embedder;
use crate::kind::Kind;
use crate::node::Node;
use crate::unreliable::Answers;
use crate::violation::ViolationKind;

/// The maximum number of ticks from the end of all faults until the cluster has a leader and
/// commits entries.
pub const RECOVERY_TICKS: u64 = 400;

/// The number of the first command that the cluster itself proposes. It is higher than all command
/// numbers in the actions of a run.
const FIRST_NUMBER: u64 = 1 << 40;

impl<E: Embedder> Cluster<E> {
    /// Ends all faults, and advances the clocks until every member has applied a new proposal.
    pub(super) fn recover(&mut self) {
        self.heal();
        self.end_faults();
        if self.hosts.iter().any(|host| host.is_lost) {
            // Disable group commit. Otherwise a group that has lost its last machine would block
            // all commits.
            for at in 0..self.hosts.len() {
                self.set_group_commit_at(at, false);
            }
        }
        let result = self
            .come_back()
            .and_then(|()| self.replace_lost())
            .and_then(|()| self.come_back_without_a_minority());
        self.check(self.checker.check_history());
        self.is_instant = false;
        self.check(result);
    }

    /// Ends all faults except cut links. Also sets [`Self::is_instant`]. From then on, each call on
    /// a node also completes its writes and applies its committed entries.
    pub(super) fn end_faults(&mut self) {
        self.network.release(u64::MAX);
        self.end_mistakes();
        self.is_instant = true;
        for at in 0..self.hosts.len() {
            self.answer_at(at, Answers::Sound);
        }
        for id in 1..=self.hosts.len() as u64 {
            self.complete_writes(id);
            self.restart(id);
        }
        self.reveal_witnesses();
    }

    /// Advances the clocks by one tick, and delivers all messages.
    ///
    /// At every tenth tick, raft-rs nodes also save a snapshot and compact their logs. They need
    /// regular snapshots because a raft-rs leader does not report that it needs a snapshot for a
    /// peer. If the seed is even, almadia nodes do the same. If the seed is odd, almadia nodes keep
    /// their logs, so a new node can join while the leader still has its complete log.
    pub(super) fn pass_tick(&mut self, tick: u64) {
        self.tick_programs();
        self.deliver_all();
        if tick % 10 != 0 {
            return;
        }
        for at in 0..self.hosts.len() {
            if self.seed % 2 == 0 || self.hosts[at].kind != Kind::Almadia {
                self.compact_at(at);
            }
        }
    }

    /// Proposes an additional command on the given node. The simulated cluster needs this command
    /// for its own checks. The command does not count as a command of the run.
    pub(super) fn propose_own(&mut self, at: usize) -> Option<LogId> {
        self.own_commands += 1;
        self.write_at(at, FIRST_NUMBER + self.own_commands, 0)
    }

    /// Advances the clocks until every running member has applied a new proposal.
    fn come_back(&mut self) -> Result<(), ViolationKind> {
        let mut proposed = None;
        for tick in 1..=RECOVERY_TICKS {
            self.stats.recovery_ticks = self.stats.recovery_ticks.max(tick);
            self.pass_tick(tick);
            if self.violation.is_some() {
                return Ok(());
            }
            let Some(leader) = self.leader() else {
                continue;
            };
            if proposed.is_none_or(|id| !self.is_in_log(leader, id)) {
                proposed = self.propose_own(self.position(leader));
            } else if self.has_recovered(proposed) {
                return Ok(());
            }
        }
        Err(self.what_is_missing())
    }

    /// Checks that a majority is enough for progress (Raft 5).
    ///
    /// The leader crashes, together with as many other voters as the cluster can lose. The
    /// remaining nodes must recover and keep their leader. Then the crashed nodes restart, and the
    /// whole cluster must recover. Group commit is disabled, because the remaining nodes may all be
    /// in one group.
    fn come_back_without_a_minority(&mut self) -> Result<(), ViolationKind> {
        let Some(leader) = self.leader().filter(|_| self.violation.is_none()) else {
            return Ok(());
        };
        let membership = self.running(leader).membership();
        let voters = membership.incoming();
        let minority = voters.len().saturating_sub(1) / 2;
        if membership.is_joint() || minority == 0 {
            return Ok(());
        }
        let after_leader = voters.iter().position(|voter| voter.get() == leader);
        let from_leader_on = voters.iter().cycle().skip(after_leader.unwrap_or(0));
        let mut gone: Vec<NodeId> = from_leader_on.take(minority).copied().collect();
        gone.extend(self.disturbing(&membership.members()));
        self.fail_after_witness_was_served(leader);
        for node in &gone {
            self.crash(node.get());
        }
        for at in 0..self.hosts.len() {
            self.set_group_commit_at(at, false);
        }
        let result = self.come_back().and_then(|()| self.keep_the_leader());
        for node in &gone {
            self.restart(node.get());
        }
        result.and_then(|()| self.come_back())
    }

    /// Returns the nodes that must be shut down because they are no longer members. A node does not
    /// always know that it was removed. It would then repeatedly start elections, and depose
    /// leaders (Thesis 4.2.3). If every node uses pre-vote or check-quorum, this cannot happen, and
    /// the list is empty.
    fn disturbing(&self, members: &[NodeId]) -> Vec<NodeId> {
        let mut hosts = self.hosts.iter();
        if hosts.all(|host| host.settings.pre_vote || host.settings.check_quorum) {
            return Vec::new();
        }
        let all = self.hosts.iter().map(|host| host.id);
        all.filter(|id| !members.contains(id)).collect()
    }

    /// Checks that a leader remains the leader while it can reach a quorum.
    fn keep_the_leader(&mut self) -> Result<(), ViolationKind> {
        const TIMEOUTS: u64 = 3;
        let reign = |cluster: &Self| {
            let leader = cluster.leader()?;
            Some((leader, cluster.running(leader).current_term()))
        };
        let before = reign(self);
        let longest = self
            .hosts
            .iter()
            .map(|host| host.settings.longest_timeout());
        let ticks = TIMEOUTS * u64::from(longest.max().unwrap_or(0));
        for tick in 1..=ticks {
            self.tick_all();
            self.deliver_all();
            if self.violation.is_some() {
                return Ok(());
            }
            let after = reign(self);
            if let Some((leader, term)) = before.filter(|_| before != after) {
                return Err(ViolationKind::Deposed {
                    leader: self.hosts[self.position(leader)].id,
                    term,
                    ticks: tick,
                });
            }
        }
        Ok(())
    }

    pub(super) fn is_in_log(&self, leader: u64, id: LogId) -> bool {
        let node = self.running(leader);
        self.is_committed(id) || (node.role() == RoleKind::Leader && node.current_term() == id.term)
    }

    fn has_recovered(&self, proposed: Option<LogId>) -> bool {
        proposed.is_some_and(|id| self.is_committed(id))
            && self.unsettled().is_none()
            && self.without_end().is_none()
    }

    /// Returns a violation with the reason why the cluster has not recovered.
    pub(super) fn what_is_missing(&self) -> ViolationKind {
        let missing = match (self.unsettled(), self.without_end()) {
            (Some(missing), _) => missing,
            (None, Some((node, what))) => return ViolationKind::WithoutEnd { node, what },
            (None, None) => "the proposal is not committed".into(),
        };
        ViolationKind::NoProgress {
            ticks: RECOVERY_TICKS,
            missing: format!("{missing}\n{}", self.describe()),
        }
    }

    pub(super) fn describe(&self) -> String {
        let nodes = self.hosts.iter().map(|host| {
            let status = host.node.as_ref().map(Node::description);
            format!(
                "{:?} busy={} {}\n",
                host.id,
                host.busy.is_some(),
                status.unwrap_or_default()
            )
        });
        nodes.collect()
    }
}
