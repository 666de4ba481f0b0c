//! How much a replica may send: its part of the [budget](crate::flow::Budget) of each peer.
//!
//! **Invariant:** a group has the same priority on all full links that are equally fast, also
//! towards a follower that lags. So it gets the same share of each, and the lag does not grow.
//! Otherwise half of the groups would commit through one follower and half through the other, and
//! each follower would fall behind without a limit. A clearly slower link keeps its capacity for
//! the groups that need it.
//!
//! A follower without space drops entries, but answers heartbeats. The Raft node would read and
//! send them again after each answer. So it gets only one entry at a time, and an unhealthy one
//! gets it after growing pauses. The retries never end, because the news of its recovery can be
//! lost.

use almadia::{AppendEntriesResponse, Body, LogIndex, Message, NodeId, Progress, ProgressState};
use std::collections::{BTreeMap, BTreeSet};

use super::Groups;
use crate::clock::Tick;
use crate::flow::{Priority, Sender};
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, Liveness};
use crate::small::SortedMap;
use crate::transport::Transport;
use crate::tuning::{ELECTION_TICKS, FUTILE_RESEND_TICKS, MAX_RESEND_TICKS};

/// The rejections of a follower that has stored nothing in between.
struct Rejections {
    stored: LogIndex,
    /// The ticks of the first and of the last one.
    since: Tick,
    last: Tick,
}

#[derive(Default)]
pub(super) struct Budgets {
    now: Tick,
    rejections: SortedMap<(GroupId, NodeId), Rejections>,
    /// The sizes of the entries that were just read from the disk. They have had their turn.
    fetched: BTreeMap<GroupId, Vec<(NodeId, u64)>>,
    /// The peers of the current group that only the budget of their link limits.
    peers: Vec<NodeId>,
    /// The replicas for which the writers of their groups are slowed.
    awaited: BTreeSet<(GroupId, NodeId)>,
}

/// Returns whether the link to a lagging follower is as fast as a full link on which the group
/// commits.
fn is_equal(group: &RunningGroup, to: NodeId, transport: &mut Transport) -> bool {
    let load = transport.replica_budget(to).load;
    let voters = group.members().incoming().iter();
    voters
        .filter(|&&it| it != group.replica() && group.has_caught_up(it))
        .any(|&it| load.keeps_up_with(transport.replica_budget(it).load))
}

impl Groups {
    /// Names the replicas for which the writers of their groups are slowed.
    pub(in crate::group) fn set_awaited_replicas(&mut self, all: BTreeSet<(GroupId, NodeId)>) {
        self.budgets.awaited = all;
    }
}

impl Budgets {
    /// Advances the clock, and regularly forgets the followers that have not rejected entries for a
    /// long time.
    pub(super) fn tick(&mut self, now: Tick) {
        self.now = now;
        if now % ELECTION_TICKS == 0 {
            self.rejections
                .retain(|_, it| now - it.last < 2 * FUTILE_RESEND_TICKS);
        }
    }

    /// Records a rejected `AppendEntries` before the Raft node gets the response, to detect a
    /// follower that keeps dropping entries.
    pub(super) fn note_rejection(&mut self, group: &RunningGroup, message: &Message) {
        let is_rejection = matches!(
            message.body,
            Body::AppendEntriesResponse(AppendEntriesResponse::Rejected { .. })
        );
        if !is_rejection {
            return;
        }
        if let Some(stored) = group.stored_by(message.from) {
            let key = (group.id(), message.from);
            let since = self
                .rejections
                .get(&key)
                .filter(|it| it.stored == stored)
                .map_or(self.now, |it| it.since);
            self.rejections.insert(
                key,
                Rejections {
                    stored,
                    since,
                    last: self.now,
                },
            );
        }
    }

    /// Records entries that were read from the disk for a peer. The next `grant` permits at least
    /// their size, even if the link is full.
    pub(super) fn note_fetched(&mut self, id: GroupId, to: NodeId, bytes: u64) {
        self.fetched.entry(id).or_default().push((to, bytes));
    }

    /// Limits the retries to a follower that has rejected entries for an election timeout without
    /// progress. Returns the number of bytes that the leader may send to it, or `None` if this
    /// limit does not apply.
    ///
    /// The result is 1, which permits exactly one entry, if the last attempt is answered and the
    /// backoff has ended. Otherwise it is 0. `is_futile` means that the disk of the follower is
    /// full, which sets the backoff to `FUTILE_RESEND_TICKS`.
    fn retry_budget(
        &self,
        group: &RunningGroup,
        to: NodeId,
        progress: &Progress,
        is_futile: bool,
    ) -> Option<u64> {
        let rejections = self
            .rejections
            .get(&(group.id(), to))
            .filter(|it| it.stored == progress.match_index())?;
        let excess = (rejections.last - rejections.since).checked_sub(ELECTION_TICKS)?;
        // A follower that can lead counts as healthy, and needs no backoff.
        let pause = if is_futile {
            FUTILE_RESEND_TICKS
        } else if group.raft.can_lead(to) {
            0
        } else {
            excess.min(MAX_RESEND_TICKS)
        };
        let is_answered = progress.next_index() == progress.match_index().next();
        Some((is_answered && self.now - rejections.last >= pause).into())
    }

    /// Sets the bytes that a leader may send to each peer, before its output is collected.
    /// Followers that are probed or keep rejecting get at most one entry. All others get their
    /// share of the link, and are remembered for `queue_on_full_links`.
    pub(super) fn grant(
        &mut self,
        group: &mut RunningGroup,
        hosts: &Liveness,
        transport: &mut Transport,
    ) {
        let id = group.id();
        let fetched = self.fetched.remove(&id).unwrap_or_default();
        self.peers.clear();
        if !group.is_leader() {
            group.raft.spares_full_disks = false;
            return;
        }
        let members = group.members();
        let mut peers = std::mem::take(&mut self.peers);
        if members.is_joint() {
            peers.extend(members.members())
        } else {
            peers.extend(members.incoming().iter().chain(members.learners()))
        }
        let mut spares_all = None;
        peers.retain(|&to| {
            let Some(progress) = group.raft.node().progress(to) else {
                return false;
            };
            let is_futile = !self.rejections.is_empty()
                && hosts.is_full(to)
                && !group.raft.is_disk_full()
                && id != CATALOG;
            let retry_budget = self.retry_budget(group, to, progress, is_futile);
            let fixed_budget = match progress.state() {
                ProgressState::Replicate { .. } => retry_budget,
                // The first entry of a leader needs no turn. Other probes may be rejected, and so
                // carry nothing.
                ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => Some(
                    (progress.match_index() == LogIndex::ZERO
                        && progress.next_index() > group.committed())
                    .into(),
                ),
            };
            if is_futile && progress.match_index() < group.last_entry().index {
                *spares_all.get_or_insert(true) &= retry_budget == Some(0);
            }
            let fetched = fetched
                .iter()
                .find(|(its, _)| *its == to)
                .map(|&(_, bytes)| bytes);
            let bytes = fixed_budget.unwrap_or_else(|| {
                transport
                    .replica_budget(to)
                    .allowance(Sender::Replica(id))
                    .max(fetched.unwrap_or(0))
            });
            group.raft.set_budget(to, bytes);
            fixed_budget.is_none()
        });
        // True if all lagging followers with full disks are in their backoff. They can then sleep
        // without the missing entries.
        group.raft.spares_full_disks = spares_all == Some(true);
        self.peers = peers;
    }

    /// Queues the leader of the preceding `grant` on each link whose budget it has used up while it
    /// has further entries.
    pub(super) fn queue_on_full_links(&self, group: &RunningGroup, transport: &mut Transport) {
        for &to in &self.peers {
            let waits = |it: &Progress| {
                it.budget() == Some(0)
                    && it.next_index() <= group.last_entry().index
                    && !it.is_fetching()
            };
            if group.raft.node().progress(to).is_some_and(waits) {
                self.wait(group, to, transport);
            }
        }
    }

    /// Queues a group for a turn on the link to a peer. In its turn, the engine collects its output
    /// again with a new allowance.
    pub(super) fn wait(&self, group: &RunningGroup, to: NodeId, transport: &mut Transport) {
        let priority = self.priority(group, to, transport);
        transport
            .replica_budget(to)
            .wait(Sender::Replica(group.id()), priority);
    }

    /// Returns the priority of the traffic of a group to a peer. A lagging follower comes last,
    /// unless writers wait for it, or it is equal to the others.
    fn priority(&self, group: &RunningGroup, to: NodeId, transport: &mut Transport) -> Priority {
        let is_urgent = !group.is_leader()
            || group.has_caught_up(to)
            || group.raft.needs_for_quorum(to)
            || self.awaited.contains(&(group.id(), to));
        if group.id() == CATALOG {
            Priority::Control
        } else if !is_urgent && !is_equal(group, to, transport) {
            Priority::CatchUp
        } else if group.id() == FIRST_GROUP || group.raft.node().has_pending_conf_change() {
            Priority::Control
        } else {
            Priority::Quorum
        }
    }
}
