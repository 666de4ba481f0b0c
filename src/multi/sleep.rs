//! Which nodes get ticks.
//!
//! Owns the sleep of replicas. A node that sleeps still processes calls and messages, but it has no
//! timeouts and sends no heartbeats. Raft needs these only to notice that something is missing, and
//! the links notice the same for all groups at once.
//!
//! Invariant: a replica sleeps only while something will wake it.
//!
//! | a sleeping | wakes when |
//! |---|---|
//! | follower | its leader resigns, or the link to that machine fails, restarts or loses a parcel |
//! | leader | a review finds unfinished work; each call and each change of a link leads to a review |
//! | replica without a leader | a machine comes up, and at long intervals; it sleeps only if it reaches no majority |
//!
//! Sleep affects no safety: a node may miss any number of ticks.

use core::mem::{replace, take};

use super::engine::Engine;
use super::ids::{GroupId, MachineId, mix};
use super::log::SharedLog;
use super::parcel::{Signal, SignalKind};
use super::replica::Replica;
use super::{Groups, Shared};
use crate::storage::Storage;
use crate::types::{LogIndex, NodeId, Term};

/// A replica without a leader asks all machines after this number of periods, because all members
/// that it knows may have moved away.
pub(super) const SEARCH_PERIODS: u64 = 4;

/// A replica that reaches no majority asks again after this number of election timeouts. It can have
/// been removed, and nothing shows that its question was lost or came too early.
const RETRY_TIMEOUTS: u64 = 200;

pub(super) struct Sleep {
    /// The term and the leader with which the node has fallen asleep. `None` while it gets ticks.
    with: Option<(Term, Option<NodeId>)>,
    /// The work that must be done at the next review, or before an awake node sleeps: the end of the
    /// log, and the number of reads.
    mark: (LogIndex, u64),
    /// The ticks since an awake follower has heard from its leader.
    unheard_ticks: u32,
    /// Whether the replica is in `Shared::awake`, in `Shared::waking` and in `Shared::reviews`.
    is_listed: bool,
    is_queued: bool,
    awaits_review: bool,
}

impl Sleep {
    /// A new node sleeps without a leader, until it has its turn.
    pub(super) const fn new(term: Term) -> Self {
        Self {
            with: Some((term, None)),
            mark: (LogIndex::ZERO, 0),
            unheard_ticks: 0,
            is_listed: false,
            is_queued: false,
            awaits_review: false,
        }
    }

    pub(super) const fn is_asleep(&self) -> bool {
        self.with.is_some()
    }

    pub(super) const fn heard_leader(&mut self) {
        self.unheard_ticks = 0;
    }
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Advances the clock by one tick. Call this at regular intervals. After a pause of the process,
    /// do not make up for the missed ticks, because the other machines would seem to be down.
    pub fn tick(&mut self) {
        if self.shared.halted.is_some() {
            return;
        }
        self.shared.now += 1;
        self.shared.unwritten_ticks += u64::from(self.unwritten() > 0);
        self.queue_affected();
        self.tick_awake();
        self.wake_queued();
        while let Some(&(_, group)) = self
            .shared
            .reviews
            .front()
            .filter(|it| it.0 <= self.shared.now)
        {
            self.shared.reviews.pop_front();
            self.warm(self.shared.reviews.iter().map(|it| it.1));
            if let Some(replica) = self.running.get_mut(&group) {
                replica.review(&mut self.shared);
            }
        }
        self.tick_absent();
        self.tick_transfers();
        self.compact_crowded();
        if self.awake() == 0 && self.shared.reviews.is_empty() {
            // A start or a failure has filled these with all groups.
            self.shared.awake.shrink_to_fit();
            self.shared.waking.shrink_to_fit();
            self.shared.reviews.shrink_to_fit();
        }
    }

    /// Queues the sleeping replicas that depend on a link which has changed.
    fn queue_affected(&mut self) {
        let shared = &mut self.shared;
        let timeout = shared.settings.election_ticks();
        let changed = shared.links.tick(shared.now, timeout);
        let asks_again = shared.now % (RETRY_TIMEOUTS * timeout) == shared.settled_at();
        if changed.is_empty() && !asks_again {
            return;
        }
        let has_changed = |id| changed.contains(&MachineId::of(id));
        let affected = self.running.select(|replica| match replica.sleep.with {
            None => false,
            Some((_, None)) => true,
            Some(_) if replica.is_leader() => replica.node.membership().iter().any(has_changed),
            Some((_, Some(leader))) => has_changed(leader),
        });
        for group in affected {
            if let Some(replica) = self.running.get_mut(&group) {
                replica.queue(shared);
            }
        }
    }

    fn tick_awake(&mut self) {
        // A group can be listed twice, after its replica was replaced.
        let mut awake = take(&mut self.shared.awake);
        awake.sort_unstable();
        awake.dedup();
        for group in awake {
            let shared = &mut self.shared;
            let replica = self.running.get_mut(&group);
            let Some(replica) = replica.filter(|it| it.sleep.is_listed) else {
                continue;
            };
            replica.sleep.is_listed = !replica.sleep.is_asleep();
            if replica.sleep.is_listed {
                shared.awake.push(group);
                replica.tick(shared);
                self.process(group, None);
            }
        }
    }

    /// Gives a limited number of replicas their turn. If thousands woke at once, their messages
    /// would wait for longer than an election timeout, and further elections would follow.
    fn wake_queued(&mut self) {
        let turns = self.shared.settings.wakes_per_tick;
        let is_overloaded = self.shared.awake.len() / 4 > turns;
        let mut turns = if is_overloaded {
            turns.div_ceil(4)
        } else {
            turns
        };
        while let Some(group) = (turns > 0)
            .then(|| self.shared.waking.pop_front())
            .flatten()
        {
            let Some(replica) = self.running.get_mut(&group) else {
                continue;
            };
            if take(&mut replica.sleep.is_queued) && replica.sleep.is_asleep() {
                turns -= 1;
                replica.stir(&mut self.shared);
                self.process(group, None);
            }
        }
    }
}

impl<E: Engine> Shared<E> {
    /// Returns the tick by which a new set has heard from all machines that run.
    fn settled_at(&self) -> u64 {
        2 * self.settings.election_ticks()
    }

    /// Asks all running machines whether a replica is still a member.
    pub(super) fn ask_all(&mut self, group: GroupId, from: NodeId) {
        let (term, kind) = (Term::ZERO, SignalKind::Ask);
        for to in self
            .links
            .running()
            .into_iter()
            .filter_map(|it| it.replica(LogIndex::ZERO))
        {
            self.links.signal(
                group,
                Signal {
                    from,
                    to,
                    term,
                    kind,
                },
            );
        }
    }
}

impl<C, S: Storage> Replica<C, S> {
    fn position(&self) -> (LogIndex, u64) {
        (self.node.last_log().index, self.replies.added_reads())
    }

    pub(super) fn wake<E: Engine>(&mut self, shared: &mut Shared<E>) {
        if self.sleep.with.take().is_some() {
            self.sleep.unheard_ticks = 0;
        }
        self.sleep.mark = self.position();
        if !replace(&mut self.sleep.is_listed, true) {
            shared.awake.push(self.group);
        }
    }

    fn fall_asleep(&mut self) {
        self.sleep.with = Some((self.node.current_term(), self.node.leader()));
        // A review follows, and frees the buffers.
        self.sleep.mark.0 = LogIndex::ZERO;
        self.node.storage_mut().snapshot = None;
    }

    /// Lets this replica wait for its turn to be stirred.
    pub(super) fn queue<E: Engine>(&mut self, shared: &mut Shared<E>) {
        if !replace(&mut self.sleep.is_queued, true) {
            shared.waking.push_back(self.group);
        }
    }

    /// Makes sure that this replica has a working leader, after something may have got lost.
    pub(super) fn stir<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        if self.is_leader() {
            return self.reassure(shared);
        }
        if self.live_leader(shared).is_some() {
            self.wake(shared);
            return self.ask_leader(shared);
        }
        self.node.forget_leader();
        if self.is_cut_off(shared) {
            return self.sleep_alone(shared);
        }
        self.wake(shared);
        // One voter begins, so that the votes are not split. Each has its share of the groups.
        let mut voters = self.node.membership().voters();
        voters.retain(|&it| shared.links.reaches(it));
        let first = voters
            .into_iter()
            .max_by_key(|it| mix(mix(self.group.0) ^ it.get()));
        if first != Some(self.node.id()) || self.node.campaign().is_err() {
            self.ask_leader(shared);
        }
    }

    /// Returns whether no election can succeed with the machines that this replica reaches.
    fn is_cut_off<E: Engine>(&self, shared: &Shared<E>) -> bool {
        self.has_state()
            && !self
                .node
                .membership()
                .has_quorum(|it| shared.links.reaches(it))
    }

    fn sleep_alone<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        self.node.step_down(Term::ZERO);
        self.give_up_calls(shared);
        self.fall_asleep();
        if shared.now >= shared.settled_at() {
            shared.ask_all(self.group, self.node.id());
        }
    }

    /// Asks the leader for a sign of life. Without a leader, asks all members.
    fn ask_leader<E: Engine>(&self, shared: &mut Shared<E>) {
        match self.node.leader() {
            Some(leader) => self.signal(leader, self.node.current_term(), SignalKind::Ask, shared),
            None => self
                .peers()
                .into_iter()
                .for_each(|it| self.signal(it, Term::ZERO, SignalKind::Ask, shared)),
        }
    }

    /// Prepares for a request for a vote, which shows that its sender misses the leader.
    pub(super) fn note_candidate<E: Engine<Caller = C>>(
        &mut self,
        from: NodeId,
        shared: &mut Shared<E>,
    ) {
        if self.is_leader() {
            if self.node.membership().contains(from) {
                self.reassure(shared);
            }
        } else if let Some(leader) = self.node.leader() {
            // The clock of the node may stand still. The candidate can notice a failure some ticks
            // earlier than this machine.
            let heard_at = shared.links.heard_at(MachineId::of(leader));
            if heard_at.is_none_or(|it| shared.now - it >= shared.settings.period_ticks()) {
                self.node.forget_leader();
            }
        }
    }

    fn tick<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        if self.is_leader() {
            self.continue_move(shared);
            if self.is_settled(shared) {
                self.fall_asleep();
                return self.announce(shared);
            }
        } else {
            self.sleep.unheard_ticks = self.sleep.unheard_ticks.wrapping_add(1);
            let (unheard, period) = (
                u64::from(self.sleep.unheard_ticks),
                shared.settings.period_ticks(),
            );
            if self.node.leader().is_none() && self.is_cut_off(shared) {
                return self.sleep_alone(shared);
            } else if unheard % (SEARCH_PERIODS * period) == 0 {
                shared.ask_all(self.group, self.node.id());
            } else if unheard % period == 0 {
                self.ask_leader(shared);
            }
        }
        self.node.borrow_buffers(&mut shared.pool);
        // If this stops the node, its next `ready` says so.
        drop(self.node.tick());
    }

    /// Returns whether this leader and its running followers have done the marked work, and are a
    /// majority. Stops sending entries to the others.
    fn is_settled<E: Engine>(&mut self, shared: &Shared<E>) -> bool {
        let (last, reads) = self.sleep.mark;
        let mut is_settled = self.applied.index() >= last && !self.replies.awaits_read_among(reads);
        for peer in self.peers() {
            let is_behind = self
                .node
                .progress(peer)
                .is_none_or(|it| it.match_index() < last);
            if is_behind && !shared.links.reaches(peer) {
                // Otherwise the node keeps its entries in memory for this peer.
                self.node.report_unreachable(peer);
            } else if is_behind {
                is_settled = false;
            }
        }
        is_settled
            && !self.is_cut_off(shared)
            && !self.node.has_pending_conf_change()
            && !self.node.membership().is_joint()
            && self.node.basic_status().transferee.is_none()
            && !shared.moves.contains_key(&self.group)
    }

    /// Sends the last heartbeats of this leader, after which its followers sleep.
    fn announce<E: Engine>(&self, shared: &mut Shared<E>) {
        for peer in self.peers() {
            if let Some(progress) = self
                .node
                .progress(peer)
                .filter(|_| shared.links.reaches(peer))
            {
                let leader_commit = self.node.commit_index().min(progress.match_index());
                self.signal(
                    peer,
                    self.node.current_term(),
                    SignalKind::Sleep { leader_commit },
                    shared,
                );
            }
        }
    }

    /// Shows the followers that this node leads. A sleeping leader wakes only if they lack something.
    pub(super) fn reassure<E: Engine>(&mut self, shared: &mut Shared<E>) {
        if !self.sleep.is_asleep() {
            return;
        }
        self.sleep.mark = self.position();
        if self.is_settled(shared) && !self.node.is_confirming_reads() {
            self.fall_asleep();
            self.announce(shared);
        } else {
            self.wake(shared);
            self.node.ping();
        }
    }

    /// Follows the request of the leader to sleep, unless this replica needs its timeouts.
    pub(super) fn sleep_as_follower(&mut self) {
        if self.has_state() && !self.replies.awaits_read_among(self.sleep.mark.1) {
            self.fall_asleep();
        }
    }

    /// Checks that the work of the last period is done.
    fn review<E: Engine>(&mut self, shared: &mut Shared<E>) {
        if !take(&mut self.sleep.awaits_review) || !self.sleep.is_asleep() {
            return;
        }
        let is_stalled = match self.is_leader() {
            true => !self.is_settled(shared),
            false => {
                let due = self.sleep.mark.0.min(self.node.commit_index());
                self.applied.index() < due || self.replies.awaits_read_among(self.sleep.mark.1)
            }
        };
        if is_stalled {
            // Under overload all groups stall, so they have to wait for their turns.
            self.queue(shared);
        } else if !self.plan_review(shared) {
            if self.is_leader() && self.node.has_unsent_commit() {
                self.announce(shared);
            }
            self.node.set_skip_commit_broadcast(true);
            self.node.shrink_to_fit();
            self.replies.shrink_to_fit();
        }
    }

    /// Plans a review if this sleeping replica has new work. Returns whether it has done so.
    fn plan_review<E: Engine>(&mut self, shared: &mut Shared<E>) -> bool {
        let is_due = !self.sleep.awaits_review && self.sleep.mark != self.position();
        if is_due {
            (self.sleep.mark, self.sleep.awaits_review) = (self.position(), true);
            let due = shared.now + shared.settings.period_ticks();
            shared.reviews.push_back((due, self.group));
        }
        is_due
    }

    /// Adapts the sleep to the role, the term and the log that the node has now.
    pub(super) fn follow_role<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        let (term, leader) = (self.node.current_term(), self.node.leader());
        let led_term = if self.is_leader() { term } else { Term::ZERO };
        if self.led_term != led_term {
            self.resign(shared);
            self.led_term = led_term;
            self.wake(shared);
        }
        match self.sleep.with {
            Some(with) if with != (term, leader) => self.wake(shared),
            Some(_) => drop(self.plan_review(shared)),
            None => {}
        }
    }
}
