//! The members of a cluster, and the replication progress of each member.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::num::NonZeroU64;

use almadia::quorum::VoteResult;
use almadia::{LogIndex, Membership, NoLeader, NodeId, RoleKind, Votes};

use crate::convert;
use crate::disk::Place;
use crate::eraftpb::ConfState;
use crate::storage::Storage;
use crate::util::Union;

/// How a leader replicates the log to a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader is looking for the last entry that its own log and the follower's log have in
    /// common.
    #[default]
    Probe,
    /// The leader sends new entries without waiting for the answers to earlier messages.
    Replicate,
    /// The leader sends a snapshot, and no entries until the snapshot has arrived.
    Snapshot,
}

impl fmt::Display for ProgressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "State{self:?}")
    }
}

/// The replication progress of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The index of the last entry that the leader knows to be in the member's log.
    pub matched: u64,
    /// The index of the next entry that the leader sends to the member.
    pub next_idx: u64,
    /// How the leader replicates the log to the member.
    pub state: ProgressState,
    /// Whether the leader waits for an answer from the member before it sends more entries.
    pub paused: bool,
    /// The index of the last entry in the snapshot that is on its way to the member. 0 if there is
    /// no such snapshot.
    pub pending_snapshot: u64,
    /// Whether the member has answered this leader. The flag becomes false when the leader checks
    /// its majority, or when you reset it.
    pub recent_active: bool,
    /// The index of the last entry that the member knows to be committed.
    pub committed_index: u64,
    /// The [group](crate::Raft::assign_commit_groups) of the member, or 0 if it has none.
    #[cfg(feature = "master")]
    pub commit_group_id: u64,
    /// An index in the snapshot that the member has requested, or 0 if it waits for no such
    /// snapshot.
    #[cfg(feature = "master")]
    pub pending_request_snapshot: u64,
}

/// The voters of a cluster.
///
/// During a joint membership change, there are two groups of voters: the new ones and the old ones.
/// Each decision then needs a majority in both groups. At all other times, the second group is
/// empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JointConfig {
    incoming: HashSet<u64>,
    outgoing: HashSet<u64>,
}

impl JointConfig {
    /// Returns the voters of both groups.
    #[must_use]
    pub const fn ids(&self) -> Union<'_> {
        Union::new(&self.incoming, &self.outgoing)
    }

    /// Returns whether the node `id` is a voter.
    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        self.ids().contains(id)
    }

    /// Returns whether there is only one voter.
    #[must_use]
    pub fn is_singleton(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.len() == 1
    }
}

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    voters: JointConfig,
    learners: HashSet<u64>,
    learners_next: HashSet<u64>,
    auto_leave: bool,
    /// The same members, as the type of the `almadia` node.
    members: almadia::ConfState,
}

impl Configuration {
    fn new(members: almadia::ConfState) -> Self {
        let set = |ids: &[NodeId]| ids.iter().map(|id| id.get()).collect();
        Self {
            voters: JointConfig {
                incoming: set(&members.voters),
                outgoing: set(&members.voters_outgoing),
            },
            learners: set(&members.learners),
            learners_next: set(&members.learners_next),
            auto_leave: members.auto_leave,
            members,
        }
    }

    /// Returns the members as a [`ConfState`], which is the type that snapshots contain.
    #[must_use]
    pub fn to_conf_state(&self) -> ConfState {
        convert::conf_state(&self.members)
    }

    /// Returns the voters.
    #[must_use]
    pub const fn voters(&self) -> &JointConfig {
        &self.voters
    }

    /// Returns the members without a vote.
    #[must_use]
    pub const fn learners(&self) -> &HashSet<u64> {
        &self.learners
    }

    /// Returns the old voters that become learners when the current joint membership change ends.
    #[must_use]
    pub const fn learners_next(&self) -> &HashSet<u64> {
        &self.learners_next
    }

    /// Returns whether the leader ends the current joint membership change automatically.
    #[must_use]
    pub const fn auto_leave(&self) -> &bool {
        &self.auto_leave
    }
}

/// The members that have answered a leader since its last check of the majority.
///
/// The `almadia` node forgets the answers after each election timeout, even without `check_quorum`.
#[derive(Default)]
pub(crate) struct Activity {
    term: u64,
    members: Vec<u64>,
}

impl Activity {
    #[inline]
    pub(crate) fn note(&mut self, term: u64, member: u64) {
        if !self.has(term, member) {
            self.add(term, member);
        }
    }

    #[inline]
    pub(crate) fn has(&self, term: u64, member: u64) -> bool {
        self.term == term && self.members.contains(&member)
    }

    #[cold]
    fn add(&mut self, term: u64, member: u64) {
        if std::mem::replace(&mut self.term, term) != term {
            self.members.clear();
        }
        self.members.push(member);
    }

    /// Forgets all answers. The leader counts as active from its first check on.
    pub(crate) fn restart(&mut self, term: u64, leader: u64) {
        self.members.clear();
        self.add(term, leader);
    }
}

/// The settings of group commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    pub(crate) is_enabled: bool,
    pub(crate) of: BTreeMap<NodeId, Option<NonZeroU64>>,
}

/// The members of a cluster, and the replication progress of each member.
#[derive(Clone, Debug, Default)]
pub struct ProgressTracker {
    conf: Configuration,
    progress: HashMap<u64, Progress>,
    membership: Membership,
    /// The answers in the current election of this node.
    votes: HashMap<u64, bool>,
    groups: Groups,
}

impl ProgressTracker {
    pub(crate) fn new<T: Storage>(
        node: &almadia::RawNode<Place<T>>,
        groups: &Groups,
        activity: &Activity,
    ) -> Self {
        let status = node.status();
        let next = status.basic.last_log.index.next().0;
        // The progress of this node itself. Only a leader knows the progress of the other members.
        let own = Progress {
            matched: status.basic.persisted_index.0,
            next_idx: next,
            state: ProgressState::Replicate,
            committed_index: status.basic.commit_index.0,
            ..Progress::default()
        };
        let unknown = Progress {
            next_idx: next,
            ..Progress::default()
        };
        let members = status.membership.members().into_iter();
        let mut progress: HashMap<_, _> = members.map(|id| (id.get(), unknown.clone())).collect();
        if progress.contains_key(&status.basic.id.get()) {
            progress.insert(status.basic.id.get(), own);
        }
        for (id, peer) in &status.progress {
            progress.insert(id.get(), Progress::of_peer(peer));
        }
        for (&id, member) in &mut progress {
            member.recent_active =
                status.role == RoleKind::Leader && activity.has(status.current_term.0, id);
            #[cfg(feature = "master")]
            if let Some(id) = NodeId::new(id) {
                let group = groups.of.get(&id).copied().flatten();
                member.commit_group_id = group.map_or(0, NonZeroU64::get);
                member.pending_request_snapshot =
                    node.snapshot_requested_by(id).map_or(0, |it| it.0);
            }
        }
        let votes = match node.why_no_leader() {
            Some(NoLeader::AsksForPreVotes(votes) | NoLeader::AsksForVotes(votes)) => votes,
            Some(NoLeader::OwnVoteUnpersisted) => Votes {
                granted: vec![node.id()],
                ..Votes::default()
            },
            _ => Votes::default(),
        };
        let granted = votes.granted.iter().map(|id| (id.get(), true));
        let refused = votes.refused.iter().map(|id| (id.get(), false));
        Self {
            conf: Configuration::new(status.membership.to_conf_state()),
            progress,
            membership: status.membership,
            votes: granted.chain(refused).collect(),
            groups: groups.clone(),
        }
    }

    /// Passes the changes that the application has made to the `almadia` node.
    pub(crate) fn carry_out<T: Storage>(
        self,
        node: &mut almadia::RawNode<Place<T>>,
        activity: &mut Activity,
    ) {
        if node.role() != RoleKind::Leader {
            return;
        }
        let active = self.progress.iter().filter(|it| it.1.recent_active);
        activity.members.clear();
        active.for_each(|(&id, _)| activity.add(node.current_term().0, id));
        for (id, wanted) in self.progress {
            let Some((id, peer)) = NodeId::new(id).and_then(|id| Some((id, node.progress(id)?)))
            else {
                continue;
            };
            let flow = |it: &Progress| (it.state, it.paused, it.next_idx);
            // A probe also leads to the state `Replicate`, as soon as the member answers.
            if flow(&wanted) != flow(&Progress::of_peer(peer)) && !wanted.is_paused() {
                node.probe(id, LogIndex(wanted.next_idx));
            }
        }
    }

    /// Returns whether a majority of the voters has `recent_active`, and then resets these flags.
    /// The member `perspective_of` always counts as active.
    pub fn quorum_recently_active(&mut self, perspective_of: u64) -> bool {
        let mut active = HashSet::new();
        for (&id, member) in &mut self.progress {
            let is_own = id == perspective_of;
            if std::mem::replace(&mut member.recent_active, is_own) || is_own {
                active.insert(id);
            }
        }
        self.has_quorum(&active)
    }

    /// Returns the numbers of the voters that have granted and that have refused their vote in the
    /// current election of this node, and the result.
    #[must_use]
    pub fn tally_votes(&self) -> (usize, usize, VoteResult) {
        let mut tally = almadia::quorum::Tally::default();
        for (&id, &is_granted) in &self.votes {
            NodeId::new(id)
                .into_iter()
                .for_each(|id| tally.record(id, is_granted));
        }
        let granted = self.votes.values().filter(|it| **it).count();
        (
            granted,
            self.votes.len() - granted,
            self.membership.vote_result(&tally),
        )
    }

    /// Returns the answers in the current election of this node, by the ids of the voters.
    #[cfg(not(feature = "master"))]
    #[must_use]
    pub fn votes(&self) -> HashMap<u64, bool> {
        self.votes.clone()
    }

    /// Returns the answers in the current election of this node, by the ids of the voters.
    #[cfg(feature = "master")]
    #[must_use]
    pub const fn votes(&self) -> &HashMap<u64, bool> {
        &self.votes
    }

    /// Returns whether these nodes include a majority of the voters.
    #[must_use]
    pub fn has_quorum<S: std::hash::BuildHasher>(
        &self,
        potential_quorum: &HashSet<u64, S>,
    ) -> bool {
        self.membership
            .has_quorum(|id| potential_quorum.contains(&id.get()))
    }

    /// Returns whether [group commit](crate::Raft::enable_group_commit) is enabled.
    #[must_use]
    pub const fn group_commit(&self) -> bool {
        self.groups.is_enabled
    }

    /// Returns the highest index that enough voters have stored to commit it. The flag is true if
    /// group commit has limited it to entries that two groups have stored.
    pub fn maximal_committed_index(&mut self) -> (u64, bool) {
        let stored = |id: NodeId| LogIndex(self.get(id.get()).map_or(0, |it| it.matched));
        if !self.groups.is_enabled {
            return (self.membership.quorum_index(stored).0, false);
        }
        let grouped = self
            .membership
            .grouped_index(stored, |id| *self.groups.of.get(&id)?);
        (grouped.index.0, grouped.spans_groups)
    }

    /// Returns the replication progress of a member, to change it.
    ///
    /// On a leader, the methods of [`Progress`] have an effect, and so has a change of
    /// `recent_active`. The next call of the node discards all other changes.
    pub fn get_mut(&mut self, id: u64) -> Option<&mut Progress> {
        self.progress.get_mut(&id)
    }

    /// Like [`get_mut`](Self::get_mut), for all members.
    pub fn iter_mut(&mut self) -> impl ExactSizeIterator<Item = (&u64, &mut Progress)> {
        self.progress.iter_mut()
    }

    /// Returns the members without their replication progress.
    #[must_use]
    pub const fn conf(&self) -> &Configuration {
        &self.conf
    }

    /// Returns the replication progress of a member.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Progress> {
        self.progress.get(&id)
    }

    /// Returns the replication progress of all members.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&u64, &Progress)> {
        self.progress.iter()
    }

    /// Returns whether there is only one voter.
    #[must_use]
    pub fn is_singleton(&self) -> bool {
        self.conf.voters.is_singleton()
    }
}

impl Progress {
    /// Returns whether the leader currently sends no entries to this member.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused || self.state == ProgressState::Snapshot
    }

    /// Makes the leader search again for the last entry that this member has, even if it waits for
    /// an answer or for a snapshot.
    pub const fn become_probe(&mut self) {
        let sent = std::mem::replace(&mut self.pending_snapshot, 0);
        let known = if sent > self.matched {
            sent
        } else {
            self.matched
        };
        (self.state, self.paused, self.next_idx) = (ProgressState::Probe, false, known + 1);
    }

    /// Makes the leader send the entries after `matched`. It waits for the answer to the first
    /// message.
    pub const fn become_replicate(&mut self) {
        self.snapshot_failure();
        self.become_probe();
        self.state = ProgressState::Replicate;
    }

    /// Notes that the snapshot on its way is lost. Call [`become_probe`](Self::become_probe)
    /// afterwards.
    pub const fn snapshot_failure(&mut self) {
        self.pending_snapshot = 0;
    }

    /// Makes the leader send the next probe without waiting for an answer.
    pub const fn resume(&mut self) {
        self.paused = false;
    }

    fn of_peer(peer: &almadia::Progress) -> Self {
        let (state, paused, pending_snapshot) = match *peer.state() {
            almadia::ProgressState::Probe { awaiting } => (ProgressState::Probe, awaiting, 0),
            almadia::ProgressState::Replicate { .. } => (ProgressState::Replicate, false, 0),
            almadia::ProgressState::Snapshot { pending, .. } => {
                (ProgressState::Snapshot, false, pending.0)
            }
        };
        Self {
            matched: peer.match_index().0,
            next_idx: peer.next_index().0,
            state,
            paused,
            pending_snapshot,
            committed_index: peer.commit_index().0,
            ..Self::default()
        }
    }
}
