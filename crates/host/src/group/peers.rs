//! The information that the leader of a group has about the other replicas.
//!
//! Contains the time of the last message from each replica, and the replicas that ask to become
//! members. The decisions that use this information are in `raft/membership.rs` and
//! `raft/leadership.rs`.

use std::collections::{BTreeMap, VecDeque};

use almadia::{LogIndex, Membership, NodeId};
use litemap::LiteMap;

use crate::clock::Tick;
use crate::membership::{HostId, Member};
use crate::small::{LazyBox, SortedMap};
use crate::tuning::DECLINE_TICKS;
use crate::tuning::{CANDIDATE_TICKS, CAUGHT_UP_TICKS};

#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The tick at which the last message from each member arrived. For a member that has sent
    /// nothing yet, the tick at which the leader began to wait for it.
    heard: LiteMap<NodeId, Tick>,
    /// The replicas that ask to become members, each with the tick of its last request.
    candidates: LazyBox<SortedMap<HostId, (Member, Tick)>>,
    /// The commit index at each of the last ticks, with the oldest tick first.
    commits: VecDeque<LogIndex>,
    /// Whether these ticks need not pass. The leader has slept for longer, with the same commit
    /// index, has had no peers to observe, or has heard them all.
    skips_wait: bool,
    /// The tick at which each member has last reported a long apply lag.
    apply_lag_reports: LazyBox<SortedMap<NodeId, Tick>>,
}

impl Peers {
    /// Records a message from a member. Ignores a peer that `tick` has not listed, so this has no
    /// effect on a follower.
    pub(crate) fn heard(&mut self, peer: NodeId, now: Tick) {
        if let Some(heard) = self.heard.get_mut(&peer) {
            *heard = now;
        }
    }

    /// Sets the last contact with a peer to the tick `until`, after the peer has slept. Its earlier
    /// silence then does not count as a failure, but it has to answer again to count as running.
    pub(crate) fn suspect(&mut self, peer: NodeId, until: Tick) {
        self.heard(peer, until);
    }

    /// Records the report of a member that its state machine has many committed entries left to
    /// apply.
    pub(super) fn note_apply_lag(&mut self, peer: NodeId, now: Tick) {
        self.apply_lag_reports.insert(peer, now);
    }

    /// Returns whether a member has recently reported a long apply lag. A report expires unless the
    /// member repeats it.
    pub(super) fn has_apply_lag(&self, peer: NodeId, now: Tick) -> bool {
        self.apply_lag_reports
            .get(&peer)
            .is_some_and(|it| now - it < 2 * DECLINE_TICKS)
    }

    /// Records that the replica on `host` asks to become a member. This is not a candidate in an
    /// election.
    pub(crate) fn candidate(&mut self, host: HostId, member: Member, now: Tick) {
        self.candidates.insert(host, (member, now));
    }

    /// Records the commit index at the tick `now`, and updates the list of members. Only the leader
    /// calls this.
    pub(crate) fn tick(&mut self, members: &Membership, commit_index: LogIndex, now: Tick) {
        self.skips_wait |= self.commits.is_empty() && members.members().len() == 1;
        self.list(members, now);
        if self.commits.len() > CAUGHT_UP_TICKS {
            self.commits.pop_front();
        }
        self.commits.push_back(commit_index);
    }

    /// Begins to wait for the new members, and forgets the peers that have left. One that returns
    /// then counts as new.
    pub(super) fn list(&mut self, members: &Membership, now: Tick) {
        self.heard.retain(|&id, _| members.contains(id));
        let voters = members.incoming().iter().chain(members.outgoing());
        for &member in voters.chain(members.learners()) {
            self.heard.entry(member).or_insert(now);
        }
    }

    /// Ends the wait of a new leader. Only a member with all `committed` entries has caught up.
    pub(super) fn end_wait(&mut self, committed: LogIndex) {
        self.commits.clear();
        self.commits.push_back(committed);
        self.skips_wait = true;
    }

    /// Deletes all information about the members, because this node is not the leader. The members
    /// send messages only to the leader, so the information would become outdated.
    pub(crate) fn forget(&mut self) {
        (self.heard, self.apply_lag_reports, self.commits) = Default::default();
        self.skips_wait = false;
    }

    /// Records that the leader has slept for `ticks`. A long sleep counts as the time that a new
    /// leader needs to observe its peers.
    pub(super) fn slept(&mut self, ticks: u64) {
        let is_long = !self.are_known() && ticks > CAUGHT_UP_TICKS as u64;
        if let Some(&committed) = self.commits.back().filter(|_| is_long) {
            self.end_wait(committed);
        }
    }

    /// Returns whether this node has been the leader for long enough to know which members are
    /// running.
    pub(super) fn are_known(&self) -> bool {
        self.skips_wait || self.commits.len() > CAUGHT_UP_TICKS
    }

    /// Returns whether a message from this member has arrived within the last `ticks` ticks. Right
    /// after an election, the new leader does not know this yet, and the result is false.
    pub(crate) fn is_there(&self, peer: NodeId, now: Tick, ticks: u64) -> bool {
        self.are_known() && !self.is_silent(peer, now, ticks)
    }

    /// Returns whether no message from this member has arrived for at least `ticks` ticks.
    pub(crate) fn is_silent(&self, peer: NodeId, now: Tick, ticks: u64) -> bool {
        let heard = self.heard.get(&peer);
        heard.is_some_and(|heard| now - heard >= ticks)
    }

    /// Returns whether a replica that has all entries up to `match_index` has caught up. It may
    /// lack only entries that were committed within the last few ticks.
    pub(super) fn has_caught_up(&self, match_index: LogIndex) -> bool {
        self.are_known() && self.commits.front().is_some_and(|&it| match_index >= it)
    }

    /// Returns the replicas that have recently asked to become members.
    pub(crate) fn candidates(&mut self, now: Tick) -> BTreeMap<HostId, Member> {
        self.candidates
            .reduce(|all| all.retain(|_, (_, asked)| now - *asked <= CANDIDATE_TICKS));
        let recent = self.candidates.iter();
        recent
            .map(|(&id, (member, _))| (id, member.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sleep_of_a_leader_counts_as_time_to_know_its_peers() {
        let voters = almadia::ConfState::of_voters([1, 2].into_iter().filter_map(NodeId::new));
        let replicas = Membership::try_from(&voters).unwrap();
        let mut peers = Peers::default();
        peers.tick(&replicas, LogIndex(4), Tick::after_start(1));
        peers.tick(&replicas, LogIndex(5), Tick::after_start(2));
        peers.slept(CAUGHT_UP_TICKS as u64);
        assert!(!peers.are_known());
        peers.slept(CAUGHT_UP_TICKS as u64 + 1);
        assert_eq!(
            [4, 5].map(|it| peers.has_caught_up(LogIndex(it))),
            [false, true]
        );
        peers.forget();
        peers.slept(100);
        assert!(!peers.are_known());
    }
}
