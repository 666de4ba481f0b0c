//! Requests of users and operators in a random run, other than proposals.
//!
//! Owns the choice of calls and their arguments. Must not check the results, because the checkers
//! do that.

use almadia::{Bytes, Purpose, RoleKind, Window};

use super::Simulation;
use crate::action::Request;
use crate::embedder::Embedder;
use crate::kind::{Embedding, Kind};

impl<E: Embedder> Simulation<'_, E> {
    /// Makes the calls of one step.
    pub(super) fn calls(&mut self) {
        let rates = self.profile.calls;
        if self.dice.chance(rates.transfer) {
            let (at, transferee) = (self.likely_leader(), self.any_id());
            self.ask(at, Request::Transfer(transferee));
        }
        if self.dice.chance(rates.read) {
            self.read();
        }
        if self.dice.chance(rates.lease_read) {
            self.read_by_lease();
        }
        if self.dice.chance(rates.forget_leader) {
            let at = self.any_host();
            self.ask(at, Request::ForgetLeader);
        }
        // Only these profiles make the call, so that the seeds of the others keep their runs.
        if self.profile.replays_members() && self.dice.chance(rates.forget_leader) {
            let (at, terms) = (self.likely_leader(), self.dice.below(2));
            self.ask(at, Request::StepDown(terms));
        }
        if self.dice.chance(rates.request_snapshot) {
            let at = self.any_host();
            // Mostly followers lose their state. Otherwise a group would rarely have one.
            let node = self.cluster.hosts[at].node.as_ref();
            let follows = node.is_some_and(|it| it.leader().is_some_and(|id| id != it.id()));
            if follows || self.cluster.now % 16 == 0 {
                self.ask(at, Request::RequestSnapshot);
            }
        }
        self.operate();
        if self.profile.is_steered() {
            self.steer();
        }
    }

    /// Makes the calls of an operator or a transport.
    fn operate(&mut self) {
        let rates = self.profile.calls;
        if self.dice.chance(rates.ping) {
            let at = self.likely_leader();
            self.ask(at, Request::Ping);
        }
        if self.dice.chance(rates.set_priority) {
            let at = self.any_host();
            let priority = i64::try_from(self.dice.below(5)).unwrap_or(0) - 2;
            self.ask(at, Request::SetPriority(priority));
        }
        if self.dice.chance(rates.set_window) {
            let (at, peer) = (self.likely_leader(), self.any_id());
            let window = self.dice.chance(700).then_some(Window {
                messages: self.dice.position(4),
                bytes: self.dice.below(300),
            });
            self.ask(at, Request::SetWindow(peer, window));
        }
        if self.dice.chance(rates.set_skip_commit_broadcast) {
            let at = self.any_host();
            let skip = self.dice.chance(500);
            self.ask(at, Request::SetSkipCommitBroadcast(skip));
        }
        if self.dice.chance(rates.group_commit) {
            self.regroup();
        }
        if self.dice.chance(rates.entries_fetched) {
            let at = self.likely_leader();
            let purpose = match self.dice.below(3) {
                0 => Purpose::Apply,
                1 => Purpose::Scan,
                _ => {
                    let peer = self.any_host();
                    Purpose::Send(self.cluster.hosts[peer].id)
                }
            };
            self.ask(at, Request::EntriesFetched(purpose));
        }
        if self.dice.chance(rates.report_unreachable) {
            let (at, peer) = (self.likely_leader(), self.any_id());
            self.ask(at, Request::ReportUnreachable(peer));
        }
    }

    /// Enables or disables group commit on every node. If it is enabled, every node also receives
    /// the same random assignment of members to commit groups.
    fn regroup(&mut self) {
        let nodes = self.cluster.hosts.len();
        let in_force = self.dice.chance(700);
        let groups: Vec<u64> = (0..nodes)
            .map(|_| [1, 2, 1 + self.dice.below(3), self.dice.below(2)][self.dice.position(4)])
            .collect();
        for at in 0..nodes {
            self.ask(at, Request::GroupCommit(in_force));
            for (member, &group) in (1..).zip(groups.iter().filter(|_| in_force)) {
                self.ask(at, Request::AssignGroup { member, group });
            }
        }
    }

    fn any_id(&mut self) -> u64 {
        let at = self.any_host();
        self.id(at)
    }

    /// Returns the nodes that consider themselves the leader.
    fn leaders(&self) -> Vec<usize> {
        let hosts = self.cluster.hosts.iter().enumerate();
        let leads = |(at, host): (usize, &crate::host::Host<E>)| {
            let node = host.node.as_ref()?;
            (node.role() == RoleKind::Leader).then_some(at)
        };
        hosts.filter_map(leads).collect()
    }

    /// Requests a read on a random node. In about half of the cases, chooses a leader.
    fn read(&mut self) {
        let leaders = self.leaders();
        let at = if leaders.is_empty() || self.dice.chance(500) {
            self.any_host()
        } else {
            leaders[self.dice.position(leaders.len())]
        };
        let context = self.next_context(at);
        let by_lease = false;
        self.ask(at, Request::Read { context, by_lease });
    }

    /// Requests a lease read on every node that considers itself the leader, and sometimes also on
    /// another node.
    fn read_by_lease(&mut self) {
        let mut asked = self.leaders();
        if self.dice.chance(50) {
            asked.push(self.any_host());
        }
        for at in asked {
            let context = self.next_context(at);
            let by_lease = true;
            self.ask(at, Request::Read { context, by_lease });
        }
    }

    fn next_context(&mut self, at: usize) -> Bytes {
        self.next_read += 1;
        let number = match self.cluster.hosts[at].kind {
            // raft-rs confuses the results of reads that have the same context.
            Kind::RaftRs(Embedding::Careful) => self.next_read,
            Kind::RaftRs(Embedding::Trusting) | Kind::Almadia => {
                self.next_read % self.read_contexts
            }
        };
        Bytes::from(number.to_be_bytes().to_vec())
    }
}
