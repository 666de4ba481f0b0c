//! The check that a cluster makes progress while some links between its nodes are cut.
//!
//! Owns the definition of progress: which voters count as connected, and how soon they must commit.
//! Must not choose the links to cut, because the run does that.

use almadia::{ConfState, EntriesRequest, LogId, NodeId, Payload, Purpose, RoleKind, Storage};

use super::Cluster;
use crate::checker::is_quorum;
use crate::embedder::Embedder;
use crate::host::{Groups, Host};
use crate::node::Node;
use crate::settings::Settings;
use crate::violation::ViolationKind;

/// The maximum number of ticks until the cluster must commit the next command while some links are
/// cut. This limit applies only if the voters of at least one quorum can all send to each other.
pub const PARTITION_TICKS: u64 = 400;

/// The number of proposals that a connected quorum must commit, one after the other, to show
/// progress. An elected leader alone is not enough.
const PROPOSALS: u64 = 3;

/// The election settings that all nodes have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Elections {
    /// Both pre-vote and check-quorum are enabled.
    Safe,
    PreVoteOnly,
    WithoutPreVote,
}

impl<E: Embedder> Cluster<E> {
    /// Ends all faults except cut links. If the remaining links connect a quorum of voters, that
    /// quorum must elect a leader and continue to commit entries.
    pub(super) fn recover_partitioned(&mut self) {
        self.end_faults();
        if let Some(quorum) = self.connected_quorum() {
            // All voters of the connected quorum may be in one group.
            let groups: Vec<bool> = self.hosts.iter().map(|it| it.groups.in_force).collect();
            for at in 0..groups.len() {
                self.set_group_commit_at(at, false);
            }
            let result = self.commit_repeatedly(&quorum);
            for (at, in_force) in groups.into_iter().enumerate() {
                self.set_group_commit_at(at, in_force);
            }
            self.check(result);
        }
        self.is_instant = false;
    }

    /// Proposes commands on every node that considers itself the leader, until enough commands are
    /// committed.
    fn commit_repeatedly(&mut self, quorum: &[NodeId]) -> Result<(), ViolationKind> {
        let may_propose: Vec<bool> = self
            .hosts
            .iter()
            .map(|it| self.may_propose(it.id))
            .collect();
        let mut committed = 0;
        let mut waited = 0;
        let mut proposed: Vec<Option<LogId>> = vec![None; self.hosts.len()];
        while committed < PROPOSALS {
            waited += 1;
            if waited > PARTITION_TICKS {
                return Err(ViolationKind::NoProgressPartitioned {
                    ticks: PARTITION_TICKS,
                    connected: quorum.to_vec(),
                    states: self.describe(),
                });
            }
            self.tick_programs();
            self.deliver_all();
            if self.violation.is_some() {
                return Ok(());
            }
            let is_done = |id: &Option<LogId>| id.is_some_and(|id| self.is_committed(id));
            if proposed.iter().any(is_done) {
                self.stats.recovery_ticks = self.stats.recovery_ticks.max(waited);
                (committed, waited) = (committed + 1, 0);
                proposed.fill(None);
            }
            for (at, proposed) in proposed.iter_mut().enumerate() {
                // A leader of a later term may have replaced the entry.
                let term = self.hosts[at].node.as_ref().and_then(|node| {
                    (node.role() == RoleKind::Leader).then(|| node.current_term())
                });
                let is_pending = proposed.is_some_and(|id| Some(id.term) == term);
                if may_propose[at] && term.is_some() && !is_pending {
                    *proposed = self.propose_own(at);
                }
            }
        }
        Ok(())
    }

    /// Returns running voters that form a quorum and can all send to each other. Returns `None` if
    /// there is no such quorum, or if the settings of the nodes do not guarantee progress. Also
    /// returns `None` if a node has not yet applied a membership change that is in its log. Such a
    /// change can alter which voters form a quorum.
    fn connected_quorum(&self) -> Option<Vec<NodeId>> {
        if self.has_unapplied_change() {
            return None;
        }
        let conf_state = self.latest_configuration();
        let halves = [&conf_state.voters, &conf_state.voters_outgoing];
        let mut voters: Vec<NodeId> = halves.into_iter().flatten().copied().collect();
        voters.sort_unstable();
        voters.dedup();
        voters.retain(|voter| self.is_up(voter.get()));
        if !self.promises_progress(&voters) {
            return None;
        }
        let is_quorum = |chosen: &[NodeId]| has_quorum(&conf_state, |it| chosen.contains(&it));
        self.connected(&mut Vec::new(), &voters, &is_quorum)
    }

    /// Returns whether the settings of the nodes guarantee progress during the current partial
    /// partition. Pre-vote and check-quorum together always guarantee progress. With other
    /// settings, the result can depend on the cut links, the election timeouts, and the last log
    /// entries of the voters.
    fn promises_progress(&self, voters: &[NodeId]) -> bool {
        let voters = self.hosts.iter().filter(|host| voters.contains(&host.id));
        // A leader that receives no messages from its followers still prevents them from electing
        // another leader. Only check-quorum makes such a leader step down.
        let checks_quorum = self.hosts.iter().all(|host| host.settings.check_quorum);
        if !checks_quorum && !self.network.is_cut_both_ways() {
            return false;
        }
        match self.elections() {
            Elections::Safe => true,
            // A node that cannot win an election can still get votes, and each vote restarts the
            // election timeout of the voter. If the node has a shorter timeout than the voter, the
            // voter never becomes a candidate.
            Elections::WithoutPreVote => {
                let timeouts = |host: &Host<E>| {
                    let settings = &host.settings;
                    (settings.election_timeout_ticks, settings.longest_timeout())
                };
                let mut timeouts = voters.map(timeouts);
                let first = timeouts.next();
                timeouts.all(|it| Some(it) == first)
            }
            // A leader that has lost its quorum remains the leader, and the voters that it reaches
            // remain followers. If only one of these voters has the longest log, no other voter can
            // win an election.
            Elections::PreVoteOnly => {
                let mut logs = voters.map(|host| host.node.as_ref().map(Node::last_log));
                let first = logs.next();
                logs.all(|it| Some(it) == first)
            }
        }
    }

    fn elections(&self) -> Elections {
        let all = |is_on: fn(&Settings) -> bool| self.hosts.iter().all(|it| is_on(&it.settings));
        match (all(|it| it.pre_vote), all(|it| it.check_quorum)) {
            (true, true) => Elections::Safe,
            (true, false) => Elections::PreVoteOnly,
            (false, _) => Elections::WithoutPreVote,
        }
    }

    /// Returns whether the progress check may propose commands to this node if it is the leader.
    /// Returns false only if the nodes use pre-vote without check-quorum, and this node is not
    /// connected to a quorum. Such a leader does not step down, and would send new entries to only
    /// some voters. The logs of the voters would then end with different entries, and pre-vote
    /// alone would no longer guarantee progress.
    fn may_propose(&self, id: NodeId) -> bool {
        let is_near = |voter: NodeId| self.is_up(voter.get()) && self.are_connected(id, voter);
        self.elections() != Elections::PreVoteOnly
            || has_quorum(&self.latest_configuration(), is_near)
    }

    /// Returns the membership after the last entry that any node has applied.
    fn latest_configuration(&self) -> ConfState {
        let machines = self.hosts.iter().map(|host| &host.machine);
        let latest = machines.max_by_key(|machine| machine.applied_index());
        latest.map_or_else(ConfState::default, |it| it.conf_state().clone())
    }

    /// Returns whether both nodes can send to each other.
    fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        !self.network.is_cut(one, other) && !self.network.is_cut(other, one)
    }

    /// Searches for a set of nodes for which `is_enough` returns true. All nodes in the set must be
    /// connected with each other. Begins with the nodes in `chosen`, and adds nodes from
    /// `candidates`.
    fn connected(
        &self,
        chosen: &mut Vec<NodeId>,
        candidates: &[NodeId],
        is_enough: &impl Fn(&[NodeId]) -> bool,
    ) -> Option<Vec<NodeId>> {
        if is_enough(chosen) {
            return Some(chosen.clone());
        }
        let (&next, others) = candidates.split_first()?;
        if chosen.iter().all(|&other| self.are_connected(next, other)) {
            chosen.push(next);
            let found = self.connected(chosen, others, is_enough);
            chosen.pop();
            if found.is_some() {
                return found;
            }
        }
        self.connected(chosen, others, is_enough)
    }

    /// Returns whether the log of any node contains a membership change that the node has not
    /// applied yet.
    fn has_unapplied_change(&self) -> bool {
        let mut hosts = self.hosts.iter().filter(|host| !host.is_lost);
        hosts.any(|host| {
            let log = &host.disk.durable;
            let first = host.machine.applied_index().next();
            let last = log.last_index().unwrap_or_default();
            let request = EntriesRequest::new(first, last, u64::MAX, Purpose::Scan);
            first <= last
                && log.entries(&request).is_ok_and(|entries| {
                    let mut payloads = entries.iter().map(|entry| &entry.payload);
                    payloads.any(|payload| matches!(payload, Payload::Change(_)))
                })
        })
    }
}

/// Returns whether the voters for which `holds` returns true are a quorum of the configuration.
pub(super) fn has_quorum(configuration: &ConfState, holds: impl Fn(NodeId) -> bool) -> bool {
    [&configuration.voters, &configuration.voters_outgoing]
        .into_iter()
        .all(|half| is_quorum(half, &Groups::default(), &holds))
}
