//! Statistics of clusters that contain nodes of almadia and raft-rs.
//!
//! Owns the decision when an election, a snapshot, a leadership transfer, a forwarded proposal or a
//! read result is counted. Must not change the run.

use std::collections::BTreeMap;

use almadia::{Body, LogIndex, Message, NodeId, Term};

use super::Cluster;
use crate::embedder::Embedder;
use crate::kind::Kind;

/// The senders of snapshots and leadership transfers that are not complete yet. When a snapshot or
/// transfer is complete, the statistics count it only if its sender and its receiver use different
/// implementations of Raft.
#[derive(Clone, Debug, Default)]
pub(super) struct Mixing {
    /// The sender of each snapshot, by receiver and last index.
    snapshots: BTreeMap<(NodeId, LogIndex), NodeId>,
    /// The term and sender of the last `TimeoutNow` that each node has received.
    told_to_stand: BTreeMap<NodeId, (Term, NodeId)>,
}

impl<E: Embedder> Cluster<E> {
    pub(super) fn kind_of(&self, id: NodeId) -> Kind {
        let host = self.hosts.iter().find(|host| host.id == id);
        host.map_or(Kind::Almadia, |host| host.kind)
    }

    fn kinds(&self, from: NodeId, to: NodeId) -> [Kind; 2] {
        [from, to].map(|id| self.kind_of(id))
    }

    /// Examines a message for the statistics, before its receiver processes it. Counts the result
    /// of a forwarded read immediately. For a snapshot or `TimeoutNow`, only stores the sender,
    /// because the snapshot or leadership transfer is not complete yet.
    pub(super) fn before_step(&mut self, message: &Message) {
        let &Message { from, to, term, .. } = message;
        match &message.body {
            Body::InstallSnapshot(snapshot) => {
                let place = (to, snapshot.last_included.index);
                self.mixing.snapshots.insert(place, from);
            }
            Body::TimeoutNow => {
                self.mixing.told_to_stand.insert(to, (term, from));
            }
            Body::ReadIndexResponse(_) => {
                let kinds = self.kinds(from, to);
                self.stats.mixed.reads.count(kinds);
            }
            Body::RequestVote(_)
            | Body::RequestVoteResponse(_)
            | Body::PreVote(_)
            | Body::PreVoteResponse(_)
            | Body::AppendEntries(_)
            | Body::AppendEntriesResponse(_)
            | Body::Heartbeat(_)
            | Body::HeartbeatResponse(_)
            | Body::Propose(_)
            | Body::ReadIndex(_)
            | Body::TransferLeader { .. } => {}
        }
    }

    /// Counts forwarded proposals that a leader has accepted.
    pub(super) fn on_forwarded(&mut self, from: NodeId, to: NodeId, count: u64) {
        self.stats.forwarded += count;
        if count > 0 {
            let kinds = self.kinds(from, to);
            self.stats.mixed.proposals.count(kinds);
        }
    }

    /// Counts a snapshot that a node has restored.
    pub(super) fn on_restored(&mut self, at: usize, index: LogIndex) {
        let to = self.hosts[at].id;
        if let Some(from) = self.mixing.snapshots.remove(&(to, index)) {
            let kinds = self.kinds(from, to);
            self.stats.mixed.snapshots.count(kinds);
        }
    }

    /// Counts an election when a term has its first leader.
    pub(super) fn on_elected(&mut self, at: usize, term: Term) {
        let host = &self.hosts[at];
        let (id, kind) = (host.id, host.kind);
        self.stats.mixed.elections.count(kind);
        let told = self.mixing.told_to_stand.remove(&id);
        if let Some((_, from)) = told.filter(|(before, _)| before.next() == term) {
            let kinds = self.kinds(from, id);
            self.stats.mixed.transfers.count(kinds);
        }
    }
}
