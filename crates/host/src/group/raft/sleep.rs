//! When the Raft node of a group gets no ticks at all.
//!
//! A leader falls asleep when a majority has its whole log and all other replicas are absent. It
//! then asks this majority to sleep too. A follower never falls asleep by itself. So a replica that
//! has missed something keeps its ticks, and asks for a heartbeat. Every request and every message
//! wakes a replica, except for late answers to heartbeats.
//!
//! A host counts as lost after it has been silent for an election timeout.
//!
//! A group that one write has woken sleeps again as soon as its leader has applied the write, and
//! all running followers have stored it. If all followers run, the message that lets them sleep
//! also commits the write. A group that is woken again and again stays awake.

#[cfg(test)]
mod tests;

use almadia::{Body, Heartbeat, LogId, Message, NodeId, RoleKind, Token};
use bytes::BytesMut;

use super::Group;
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::flow::Unapplied;
use crate::group::idle_clock::IdleClock;
use crate::log::{Files, GroupId};
use crate::membership::{HostId, Liveness};
use crate::transport::SleepPoint;
use crate::tuning::{
    ABSENT_TICKS, ASK_TICKS, LEASE_TICKS, OVERTAKEN_TICKS, PRECEDENCE, RECENT_TICKS, SEARCH_TICKS,
};

/// Staying awake for a few ticks costs about as much as waking for this number of single requests.
const BRIEF_WAKES: u8 = 2;

/// Whether a replica has heard from the other replicas, or has to ask them for a heartbeat because
/// they may sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerContact {
    Known,
    ToAsk,
    /// Any host can be the leader.
    ToSearch,
    Asked,
}

/// Returns whether this is the answer to a heartbeat for which no read waits.
fn is_mere_answer(message: &Message) -> bool {
    matches!(&message.body, Body::HeartbeatResponse(it) if it.token == Token::None)
}

/// Which ticks the Raft node gets, and how it finds a leader that may sleep.
#[derive(Debug)]
pub(super) struct SleepState {
    pub(super) idle_clock: IdleClock,
    /// Whether the Raft node gets fewer ticks while the group is idle.
    pub(super) slows_when_idle: bool,
    contact: PeerContact,
    /// The number of rivals to which this replica does not yield, because it was chosen to replace
    /// a leader.
    precedence: u8,
    /// Whether only a single request has woken the node since it has last fallen asleep.
    pub(super) is_briefly_awake: bool,
    /// How often this has happened since the node has last slept for a tick.
    brief_wakes: u8,
    /// The number of ticks that this follower has had since it has heard a leader, or has searched
    /// for one.
    unheard_ticks: u32,
    /// The tick at which this replica has learned of its leader.
    pub(super) led_since: Tick,
    /// `None` unless the Raft node sleeps. A leader lists the replicas that sleep with it.
    followers: Option<Vec<NodeId>>,
    /// A leader does not sleep before this tick.
    pub(super) awake_until: Tick,
    /// The tick at which the node has last fallen asleep.
    slept_at: Tick,
}

impl SleepState {
    pub(super) const fn new(id: GroupId) -> Self {
        Self {
            idle_clock: IdleClock::new(id.0),
            slows_when_idle: false,
            contact: PeerContact::ToAsk,
            precedence: 0,
            is_briefly_awake: false,
            brief_wakes: 0,
            unheard_ticks: 0,
            led_since: Tick::START,
            followers: None,
            awake_until: Tick::START,
            slept_at: Tick::START,
        }
    }
}

impl<F: Files> Group<F> {
    pub(crate) const fn is_asleep(&self) -> bool {
        self.sleep.followers.is_some()
    }

    /// Returns the followers that sleep together with this leader. The list is empty on a follower,
    /// and while the node is awake.
    pub(crate) fn sleeping_followers(&self) -> &[NodeId] {
        self.sleep.followers.as_deref().unwrap_or_default()
    }

    /// Lets the Raft node get ticks again. The followers that have slept with a leader have to
    /// answer again before they count as running.
    pub(super) fn end_sleep(&mut self) {
        if self.is_asleep() {
            // A long sleep counts as the time that a new leader needs to learn which peers run.
            self.peers.slept(self.now - self.sleep.slept_at);
        }
        for follower in self.sleep.followers.take().into_iter().flatten() {
            self.peers
                .suspect(follower, self.now.earlier_by(RECENT_TICKS));
        }
    }

    /// Wakes the node for a write or a read. A sleeping leader probably gets no further request
    /// soon. So it wakes only briefly, and may sleep again as soon as this request is done. It
    /// stays awake if it has done so `BRIEF_WAKES` times without a tick of sleep in between.
    pub(super) fn wake_for_request(&mut self) {
        if self.is_asleep() && self.now > self.sleep.slept_at {
            self.sleep.brief_wakes = 0;
        }
        if self.is_asleep()
            && self.sleep.brief_wakes < BRIEF_WAKES
            && self.node.role() == RoleKind::Leader
        {
            self.sleep.brief_wakes += 1;
            self.end_sleep();
            self.sleep.is_briefly_awake = true;
            self.sleep.idle_clock.wake(self.now);
        } else {
            self.wake();
        }
    }

    /// Returns whether a single request has woken this leader, so that it may sleep again as soon
    /// as the request is done.
    pub(crate) const fn has_woken_briefly(&self) -> bool {
        self.sleep.is_briefly_awake
    }

    /// Returns the term and the last index of this replica, if its whole log is committed and it
    /// has no work. It can sleep at this position.
    pub(crate) fn sleep_point(&self) -> Option<SleepPoint> {
        let term = self.node.current_term();
        let last = self.node.last_log().index;
        (self.node.commit_index() == last && !self.is_busy()).then_some(SleepPoint { term, last })
    }

    /// Makes an idle leader sleep, if the running followers have its whole log and form a quorum
    /// with it. Returns the term and the last index, which the caller must announce to these
    /// followers after the last heartbeats. Returns `None` if the node has not fallen asleep in
    /// this call.
    ///
    /// If all followers sleep too, the leader omits the last heartbeats, because they take the
    /// commit index from the announcement.
    pub(crate) fn sleep_as_leader(&mut self, hosts: &Liveness) -> Option<SleepPoint> {
        let may_sleep = self.node.role() == RoleKind::Leader
            && !self.is_asleep()
            && self.now >= self.sleep.awake_until
            && !self.has_to_yield();
        let sleep_point = self.sleep_point()?;
        if !may_sleep || sleep_point.last != self.applied {
            return None;
        }
        let me = self.node.id();
        let members = self.node.membership();
        let replicas = members.incoming().iter().chain(members.learners());
        let mut sleeping_followers = Vec::new();
        for &peer in replicas.filter(|&&it| it != me) {
            let has_all = self.node.progress(peer)?.match_index() == sleep_point.last;
            if hosts.is_replica_lost(peer) || self.peers.is_silent(peer, self.now, ABSENT_TICKS) {
                continue;
            }
            // A follower with a full disk gets no entries, so it may sleep without them.
            let is_spared = self.spares_full_disks && hosts.is_full(peer);
            if !(has_all || is_spared) || self.peers.is_silent(peer, self.now, RECENT_TICKS) {
                return None;
            }
            sleeping_followers.push(peer);
        }
        if !self.has_quorum(&sleeping_followers) || self.node.basic_status().transferee.is_some() {
            return None;
        }
        let are_all =
            sleeping_followers.len() + 1 == members.incoming().len() + members.learners().len();
        // A leader that has woken briefly has had no tick.
        self.postpone_worse_leader(hosts);
        // Nothing would wake this leader when a better one becomes able to lead.
        if self.awaits_successor(&sleeping_followers, hosts)
            || self.better_leaders(hosts).next().is_some()
        {
            return None;
        }

        if !are_all {
            self.node.ping();
        }
        self.sleep(sleeping_followers);
        Some(sleep_point)
    }

    /// Builds the heartbeat that a leader has omitted when it announced its sleep, so that this
    /// follower commits the last entries. Returns `None` unless `from` is the leader, and this
    /// follower has all its entries without having committed them.
    pub(crate) fn heartbeat_in(&self, from: NodeId, sleep_point: SleepPoint) -> Option<Message> {
        let term = sleep_point.term;
        let index = sleep_point.last;
        let has_all = self.node.last_log() == LogId { term, index };
        let is_news = self.node.leader() == Some(from) && self.node.commit_index() < index;
        (has_all && is_news).then(|| Message {
            to: self.node.id(),
            from,
            term,
            body: Body::Heartbeat(Heartbeat {
                leader_commit: index,
                token: Token::None,
            }),
        })
    }

    /// Makes this follower sleep after the replica `from` has announced its sleep at `sleep_point`.
    /// The sender must be the leader, and this follower must have committed the same log and have
    /// no work.
    ///
    /// A follower with a full disk gets no new entries, so it may also sleep with a shorter log.
    pub(crate) fn sleep_as_follower(&mut self, from: NodeId, sleep_point: SleepPoint) {
        let is_spared = self.disks.is_full
            && self.node.current_term() == sleep_point.term
            && self.node.last_log().index < sleep_point.last
            && !self.is_busy();
        if self.node.leader() == Some(from)
            && (self.sleep_point() == Some(sleep_point) || is_spared)
        {
            self.sleep(Vec::new());
        }
    }

    /// Stops the ticks of the Raft node. `sleeping_followers` is empty on a follower.
    fn sleep(&mut self, sleeping_followers: Vec<NodeId>) {
        self.sleep.followers = Some(sleeping_followers);
        self.sleep.contact = PeerContact::Known;
        self.sleep.slept_at = self.now;
        self.sleep.is_briefly_awake = false;
    }

    /// Keeps a leader with lease reads awake for some time after a read, because sleep would end
    /// its lease.
    pub(super) fn note_read(&mut self) {
        if self.node.config().lease_reads() {
            self.sleep.awake_until = self.now + LEASE_TICKS;
        }
    }

    /// Frees the memory that a sleeping group does not need.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.writing.chunk = BytesMut::new();
        self.node.shrink_to_fit();
        self.writing.writes.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.pipeline.shrink_to_fit();
        if self.applied >= self.node.last_log().index {
            self.writing.unapplied = Unapplied::Empty;
        }
        self.writing.forwarded.take_if(|it| it.is_empty());
    }

    /// Returns the first voters of the group, and frees the memberships that only the start has
    /// needed.
    pub(crate) fn take_founders(&mut self) -> Box<[NodeId]> {
        self.node.storage_mut().take_founders()
    }

    /// Returns whether this node and `sleeping_followers` form a quorum.
    fn has_quorum(&self, sleeping_followers: &[NodeId]) -> bool {
        let is_there = |id| id == self.node.id() || sleeping_followers.contains(&id);
        self.node.membership().has_quorum(is_there)
    }

    /// Returns whether a message is a heartbeat response of this term from a follower that sleeps
    /// with this leader.
    fn is_late_answer(&self, message: &Message) -> bool {
        matches!(message.body, Body::HeartbeatResponse(_))
            && self.sleeping_followers().contains(&message.from)
            && message.term == self.node.current_term()
    }

    /// Returns whether this sleeping leader has no use for a message that has arrived.
    pub(crate) fn ignores(&self, message: &Message) -> bool {
        is_mere_answer(message) && self.is_late_answer(message)
    }

    /// Returns whether this sleeping follower does not send a message, which its leader would
    /// ignore.
    pub(crate) fn withholds(&self, message: &Message) -> bool {
        is_mere_answer(message) && self.is_asleep()
    }

    /// Updates the sleep state before the Raft node gets a message. Any message ends the sleep,
    /// except a late answer to the last heartbeat. It also shows that another replica is awake, so
    /// this one stops asking. A message from a leader restarts the count of silent ticks.
    pub(super) fn note_contact(&mut self, message: &Message) {
        if !self.is_late_answer(message) {
            self.end_sleep();
        }
        if matches!(message.body, Body::Heartbeat(_) | Body::AppendEntries(_))
            && message.term >= self.node.current_term()
        {
            self.sleep.unheard_ticks = 0;
        }
        self.sleep.contact = PeerContact::Known;
    }

    /// Counts the ticks in which a follower has heard no leader, which may be asleep. The follower
    /// regularly asks its leader for a heartbeat, and after a longer silence it asks all hosts.
    pub(super) fn note_silence(&mut self) {
        if self.node.role() != RoleKind::Follower || self.roster.is_removed {
            self.sleep.unheard_ticks = 0;
            return;
        }
        self.sleep.unheard_ticks += 1;
        if self.sleep.unheard_ticks == SEARCH_TICKS {
            self.sleep.contact = PeerContact::ToSearch;
            self.sleep.unheard_ticks = 0;
        } else if self.sleep.unheard_ticks % ASK_TICKS == 0 && self.node.leader().is_some() {
            self.sleep.contact = PeerContact::ToAsk;
        }
    }

    /// Returns the replicas that must now get `SleepSignal::Awake`, which asks for a heartbeat, and
    /// records the request as sent. These are the leader, all voters if none is known, or all
    /// running hosts after a long silence. A leader sends heartbeats instead.
    pub(crate) fn take_awake_recipients(&mut self, hosts: &Liveness) -> Vec<NodeId> {
        let mut recipients = match (self.sleep.contact, self.node.leader()) {
            (PeerContact::Known | PeerContact::Asked, _) => return Vec::new(),
            (PeerContact::ToAsk, Some(leader)) => vec![leader],
            (PeerContact::ToAsk, None) => self.node.membership().voters(),
            (PeerContact::ToSearch, _) => hosts.running().filter_map(HostId::member_node).collect(),
        };
        let is_alone = self.node.membership().incoming() == [self.node.id()];
        self.sleep.contact = if is_alone {
            PeerContact::Known
        } else {
            PeerContact::Asked
        };
        self.node.ping();
        recipients.retain(|&it| it != self.node.id());
        recipients
    }

    /// Returns whether this replica has heard from the others, and need not ask for a heartbeat.
    pub(super) fn is_in_contact(&self) -> bool {
        self.sleep.contact == PeerContact::Known
    }

    /// Returns whether this replica has unfinished work, or waits for a message from another
    /// replica. A woken group keeps its slot in the scheduler for that time.
    ///
    /// A leader is occupied until it has applied its whole log, even if no caller on this host
    /// waits. Otherwise the host would wake further groups faster than the followers can answer.
    pub(crate) fn is_occupied(&self) -> bool {
        let leads = self.node.role() == RoleKind::Leader;
        self.is_busy()
            || !self.is_in_contact()
            || leads && self.applied < self.node.last_log().index
    }

    /// Answers a member that is awake and looks for a leader: a leader sends heartbeats, and a
    /// pre-candidate repeats its requests. Returns whether this replica has done so, and has
    /// output.
    pub(crate) fn answer_awake(&mut self, from: NodeId) -> bool {
        match self.node.role() {
            _ if !self.node.membership().contains(from) => return false,
            RoleKind::Leader => self.node.ping(),
            // The other replica may have missed the request for its vote.
            RoleKind::PreCandidate => self.campaign(),
            RoleKind::Follower | RoleKind::Candidate => return false,
        }
        self.wake();
        true
    }

    /// Stops relying on the replica `host`, which may have ended. Wakes a sleeping follower of it,
    /// or a sleeping leader that has no quorum without it. Returns whether the node has woken up.
    pub(crate) fn suspect(&mut self, host: NodeId) -> bool {
        let Some(sleeping_followers) = &mut self.sleep.followers else {
            return false;
        };
        if let Some(at) = sleeping_followers.iter().position(|&it| it == host) {
            sleeping_followers.remove(at);
            self.peers.suspect(host, self.now.earlier_by(RECENT_TICKS));
        }
        let wakes = if self.node.role() == RoleKind::Leader {
            !self.has_quorum(self.sleeping_followers())
        } else {
            self.node.leader() == Some(host)
        };
        if wakes {
            self.wake();
            self.sleep.contact = PeerContact::ToAsk;
        }
        wakes
    }

    /// Reacts to a sign that the replica `gone` no longer leads. If `gone` is the known leader,
    /// this follower forgets it. Exactly one of the other voters then starts an election at once,
    /// provided that they agree on which hosts run.
    ///
    /// The follower keeps a leader whose lease may be valid, or that was just elected and whose
    /// host runs. Returns whether `gone` was the known leader. The node is then awake, and may have
    /// output.
    pub(crate) fn replace_leader(&mut self, gone: NodeId, hosts: &Liveness) -> bool {
        let me = self.node.id();
        if gone == me || self.node.leader() != Some(gone) {
            return false;
        }
        self.wake();
        // The leader is new and its host runs, so the report of its end may be from before its
        // election.
        if self.now < self.sleep.led_since + OVERTAKEN_TICKS && !hosts.is_replica_lost(gone) {
            // This replica asks again if the leader stays silent.
            return true;
        }
        if !self.node.forget_leader() {
            // Its lease may be valid.
            return true;
        }
        self.sleep.contact = PeerContact::ToAsk;
        let mut voters = self.node.membership().voters();
        voters.retain(|&it| it == me || it != gone && !hosts.is_replica_lost(it));
        let position = self.node.storage().id().0.checked_rem(voters.len() as u64);
        if position.is_some_and(|at| voters[at as usize] == me) {
            let reason = if hosts.is_replica_lost(gone) {
                "the host of its leader is silent"
            } else {
                "its leader has restarted or stepped down"
            };
            self.log(
                LogLine::info("this replica starts an election")
                    .peer(gone)
                    .because(reason),
            );
            self.campaign();
            // See `outranks`.
            self.sleep.precedence = PRECEDENCE;
        }
        true
    }

    /// Returns whether to ignore the pre-vote of a rival whose log is no newer, because this
    /// replica was chosen to replace a lost leader. Granting it would split the votes. This happens
    /// only a limited number of times.
    pub(super) fn outranks(&mut self, message: &Message) -> bool {
        if self.node.role() != RoleKind::PreCandidate {
            self.sleep.precedence = 0;
        }
        let outranks = self.sleep.precedence > 0
            && matches!(&message.body, Body::PreVote(it) if it.last_log <= self.node.last_log());
        self.sleep.precedence -= u8::from(outranks);
        outranks
    }

    /// Replaces a leader whose whole host has been silent for an election timeout. Returns whether
    /// there was such a leader.
    pub(crate) fn replace_lost_leader(&mut self, hosts: &Liveness) -> bool {
        let lost = self.node.leader().filter(|&it| hosts.is_replica_lost(it));
        lost.is_some_and(|it| self.replace_leader(it, hosts))
    }
}
