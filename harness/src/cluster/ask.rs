//! Requests of users and operators: writes, reads, transfers, membership changes and snapshots.
//!
//! Owns the requests, and the calls that inform the checkers about them. For example, the checkers
//! note the commit index before each read, because the result of the read must not be lower. Must
//! not check the results.

use std::num::NonZeroU64;

use almadia::{Body, Bytes, LogId, MembershipChange, Message, NodeId, Payload, Proposal, Term};

use super::Cluster;
use crate::embedder::{Embedder, Machine};
use crate::host::{Groups, Host};
use crate::kind::{Embedding, Kind};
use crate::node::Node;
use crate::spec::Translator;
use crate::trace::What;
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    /// Requests a read. Has no effect if the node is down or busy.
    pub(crate) fn read_at(&mut self, at: usize, context: Bytes, by_lease: bool) {
        if self.hosts[at].busy.is_some() {
            return;
        }
        self.settle_clock(at);
        let context = self
            .translator
            .as_mut()
            .map_or(context, Translator::new_context);
        self.checker.before_read(at, context.clone(), by_lease);
        self.tell_read(at, &context, by_lease);
        let has_leases = self.hosts[at].settings.lease_reads;
        let pending = |node: &Node<_>| node.as_almadia().map(|it| it.pending_reads());
        // Returns whether a lease has answered the read, unless the node rejects it.
        let read = |node: &mut Node<E::Store>| {
            let before = pending(node);
            match by_lease {
                true => node
                    .lease_read(context.clone())
                    .then(|| has_leases && pending(node) == before),
                false => node.read_index(context.clone()).then_some(false),
            }
        };
        let taken = self.call_and_translate(at, read, |trace, taken| {
            taken
                .iter()
                .for_each(|&it| trace.begin_read(context.clone(), it));
        });
        if taken.flatten().is_none() {
            self.checker.read_refused(at);
            let text = "the read is rejected".into();
            self.tell(at, || What::Read { text });
        }
    }

    /// Proposes a write. Returns the position of the write in the log. Returns `None` if the node
    /// rejects the write, is down or is busy.
    pub(crate) fn write_at(&mut self, at: usize, number: u64, padding: usize) -> Option<LogId> {
        let (context, data) = E::Machine::command(number, padding);
        let bytes = Proposal {
            payload: Payload::Data(data.clone()),
            context: context.clone(),
        }
        .size_bytes();
        self.checker.before_write(number);
        let taken = self.call(at, |node| {
            let committed = node.commit_index();
            node.propose(context, data).map(|id| (id, committed))
        });
        let Some((id, committed)) = taken.flatten() else {
            self.checker.write_refused(number);
            return None;
        };
        self.checker.on_write(at, id, number);
        let host = &self.hosts[at];
        let checked = self.checker.on_proposal(host, at, (id, bytes), committed);
        self.check(checked);
        Some(id)
    }

    /// Makes a node forward writes to the leader that it knows. Has no effect if the node knows no
    /// leader, or if it is the leader.
    pub(crate) fn forward_at(&mut self, at: usize, number: u64, count: u64, padding: usize) {
        let host = &self.hosts[at];
        let node = host.node.as_ref().filter(|_| host.busy.is_none());
        let leader = node.and_then(|node| node.leader());
        let Some(to) = leader.filter(|&leader| leader != host.id) else {
            return;
        };
        let checker = &mut self.checker;
        let proposals = (number..number + count).map(|number| {
            checker.before_write(number);
            let (context, data) = E::Machine::command(number, padding);
            let payload = Payload::Data(data);
            Proposal { payload, context }
        });
        let proposals: Vec<Proposal> = proposals.collect();
        if node.is_some_and(Node::forwards) {
            self.call(at, |node| node.forward(&proposals));
            return;
        }
        let body = Body::Propose(proposals);
        let message = Message {
            from: host.id,
            to,
            // Forwarded proposals belong to no term.
            term: Term::ZERO,
            body,
        };
        self.post(message);
    }

    /// Requests a membership change. If the node rejects the change, checks that the change is not
    /// in its log.
    pub(crate) fn change_at(&mut self, at: usize, change: MembershipChange) {
        if !self.bears(at, &change) || !self.keeps_quorum(at, &change) {
            return;
        }
        let taken = self.call(at, |node| {
            let before = node.last_log();
            let taken = node.propose_conf_change(&change).is_some();
            let next = taken.then(|| node.membership().changed(&change).ok());
            (before, next, node.last_log())
        });
        let Some((before, next, after)) = taken else {
            return;
        };
        let taken = next.is_some();
        if let Some(next) = next {
            let kind = self.hosts[at].kind;
            self.stats.mixed.changes.count(kind);
            let next = next.map(|next| (after.index, next.to_conf_state()));
            self.proposed_configurations.extend(next);
            self.apply_proposed_change(at, &change);
        }
        if !taken && before != after {
            let node = self.hosts[at].id;
            self.check(Err(ViolationKind::RefusedButTaken { node, entry: after }));
        }
    }

    /// Returns whether the simulated operator may request this change. If the cluster can contain
    /// raft-rs nodes, at least two voters must remain after the change. The reason is a defect of
    /// raft-rs: a node that is the only voter becomes leader before its own vote is durable. Runs
    /// that search for defects of raft-rs have no such limit.
    fn bears(&self, at: usize, change: &MembershipChange) -> bool {
        let is_trusting = |host: &Host<E>| host.kind == Kind::RaftRs(Embedding::Trusting);
        if !self.talks_in_bytes() || self.hosts.iter().any(is_trusting) {
            return true;
        }
        let node = self.hosts[at].node.as_ref();
        let next = node.and_then(|node| node.membership().changed(change).ok());
        next.is_none_or(|next| next.incoming().len() > 1)
    }

    /// Enables or disables group commit on one node.
    pub(crate) fn set_group_commit_at(&mut self, at: usize, in_force: bool) {
        self.regroup_at(at, |groups| groups.in_force = in_force);
        self.call(at, |node| node.set_group_commit(in_force));
    }

    /// Assigns a member to a commit group on one node. Group 0 removes the member from its group.
    pub(crate) fn assign_group_at(&mut self, at: usize, member: NodeId, group: u64) {
        self.regroup_at(at, |groups| groups.assign(member, group));
        self.call(at, |node| {
            node.assign_commit_group(member, NonZeroU64::new(group));
        });
    }

    /// Notes a change of commit groups for the checkers. Must be called before the node receives
    /// the change, because the change itself may commit entries. Has no effect if the node is down
    /// or busy.
    pub(super) fn regroup_at(&mut self, at: usize, change: impl FnOnce(&mut Groups)) {
        let host = &mut self.hosts[at];
        if host.node.is_some() && host.busy.is_none() {
            self.settle_clock(at);
            change(&mut self.hosts[at].groups);
        }
    }

    /// Requests a leadership transfer. Has no effect if the node is down or busy.
    pub(crate) fn transfer_at(&mut self, at: usize, transferee: NodeId) {
        if self.hosts[at].busy.is_some() {
            return;
        }
        self.settle_clock(at);
        let Some(node) = &self.hosts[at].node else {
            return;
        };
        let term = node.current_term();
        let untold = node.untold_transfers();
        // The clone has reported events that did not happen on the node. Discard them.
        self.hosts[at].tap.forget();
        self.tell(at, || What::Note {
            text: format!("is asked to transfer the leadership to node {transferee}"),
        });
        let taken = self.call(at, |node| node.transfer_leader(transferee));
        if taken == Some(true) {
            self.checker.on_transfer(at, transferee, term, untold);
        }
    }

    /// Makes a node request a snapshot. If the node accepts, its machine discards the state.
    pub(crate) fn request_snapshot_at(&mut self, at: usize) {
        if self.hosts[at].busy.is_some() {
            return;
        }
        self.settle_clock(at);
        let host = &mut self.hosts[at];
        // Machines that apply changes early imitate `almadia-raft`.
        let keeps_state = host.kind != Kind::Almadia || !host.sync_commit_of_changes;
        let Some(node) = host.node.as_mut() else {
            return;
        };
        let (is_taken, term) = (node.request_snapshot(keeps_state), node.current_term());
        if is_taken && !keeps_state {
            host.discard_state(term);
            let text = "discards its state, and requests a snapshot".into();
            self.tell(at, || What::Note { text });
        }
        self.stats.snapshot_requests += u64::from(is_taken);
        self.observe(at);
        if self.is_instant {
            self.pump(at);
        }
    }
}
