//! The leader's information about the log of one peer. It determines what the leader may send next.
//!
//! Owns *nextIndex* and *matchIndex* (Figure 2), and the three states of flow control. Knows
//! nothing of the leader's log or of messages. Callers report what the leader has sent and what the
//! peer has answered. `match_index` is always less than `next_index`.

mod inflight;

use alloc::boxed::Box;
use core::hash::{Hash, Hasher};

pub use self::inflight::Inflight;
use crate::config::Config;
use crate::types::LogIndex;

/// If the embedder does not report whether a sent snapshot has arrived, the leader emits
/// `Event::SnapshotNotReported` after this number of quorum checks.
const REPORT_CHECKS: u8 = 50;
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// The state of flow control for one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// The leader is looking for the last entry that its log and the peer's log have in common. It
    /// sends one message at a time.
    Probe {
        /// Whether the leader must wait for an answer of the peer before it sends the next probe.
        /// An answer to a heartbeat is sufficient.
        awaiting: bool,
    },
    /// The peer's log is known to match the leader's log. The leader sends further messages without
    /// waiting for answers, up to the limits of the [`Window`].
    Replicate {
        /// The sent messages that the peer has not acknowledged yet.
        inflight: Inflight,
        /// Whether the leader must send an append to find out whether messages were lost, even if
        /// it has no new entries. This is necessary when the peer has answered a heartbeat, but has
        /// not acknowledged all entries.
        nudge: bool,
    },
    /// The leader has sent a snapshot to the peer. It sends no entries until the snapshot has
    /// arrived or was lost.
    Snapshot {
        /// The last index that the snapshot contains.
        pending: LogIndex,
        /// Whether the peer itself has requested the snapshot.
        ///
        /// If `false`, a heartbeat answer with a commit index of at least `pending` shows that the
        /// snapshot has arrived. If `true`, this commit index proves nothing, because the peer may
        /// have reached it before it requested the snapshot. Then only a report of the transport or
        /// a new acknowledgement shows that the snapshot has arrived.
        requested: bool,
    },
}

/// The limits for unacknowledged messages to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The maximum number of unacknowledged append messages. The leader can always send one
    /// message, even if this value is 0.
    pub messages: usize,
    /// The total size of unacknowledged entries, in bytes, at which the leader stops sending
    /// entries.
    pub bytes: u64,
}

/// The leader's information about one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    pub(crate) match_index: LogIndex,
    pub(crate) next_index: LogIndex,
    pub(crate) state: ProgressState,
    /// Whether the peer has answered since the last quorum check.
    pub(crate) recently_active: bool,
    /// Whether it had not answered at that check. Only a query needs this.
    pub(crate) was_silent: Uncompared<bool>,
    /// The highest commit index that the leader need not send to the peer again. Either the leader
    /// has sent it and knows of no lost message, or the peer has reported it.
    pub(crate) commit_sent: LogIndex,
    /// The highest commit index that the peer has reported.
    pub(crate) commit_index: LogIndex,
    /// The number of the newest round of heartbeats that the peer has answered. In a round, the
    /// leader sends the same number to all peers, to confirm reads (Thesis 6.4).
    pub(crate) round_answered: u64,
    /// If true, the leader currently sends no entries and no snapshots to this peer. Either
    /// `Storage` cannot return them yet, or the peer needs a snapshot but has not answered
    /// recently. Such a peer would probably not receive the snapshot.
    pub(crate) fetching: bool,
    /// Whether the leader considers the peer slow. This matters only in a group with witnesses.
    /// There, the leader sends an entry to a witness only after every data voter that is not slow
    /// has stored it.
    pub(crate) is_behind: bool,
    /// Whether the next probe repeats an unanswered one, and has to be empty.
    pub(crate) repeats_probe: bool,
    /// The size of the entries that the leader may still send, or `UNLIMITED`.
    pub(crate) budget: u64,
    /// Counts quorum checks while the leader does not know whether a sent snapshot has arrived. A check
    /// counts only if the peer has answered since the previous check. When the count reaches
    /// [`REPORT_CHECKS`], the leader emits `Event::SnapshotNotReported`.
    unreported: Uncompared<u8>,
    /// Information that few peers have. Boxed to save memory.
    rare: Option<Box<Rare>>,
}

/// A value that changes nothing that a node does, so comparisons and hashes ignore it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uncompared<T>(pub(crate) T);

impl<T> PartialEq for Uncompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Uncompared<T> {}

impl<T> Hash for Uncompared<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Information about a peer that is rarely present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Rare {
    /// The peer has requested a snapshot that contains at least the entry at this index.
    requested_snapshot: Option<LogIndex>,
    /// Whether the peer has just joined the group. It has no log, and accepts no entries before it
    /// has received a snapshot.
    is_joining: bool,
    /// The limits that [`RawNode::set_window`](crate::RawNode::set_window) has set for this peer.
    /// They replace the limits in the `Config`.
    own_window: Option<Window>,
    /// The last index of a snapshot that arrived too late. During its transfer, the leader
    /// compacted its log beyond this index, so the peer needs another snapshot.
    overtaken_snapshot: Option<LogIndex>,
}

impl Progress {
    /// Creates the progress of a peer whose log the leader does not know. The first append to the
    /// peer begins with the entry at `next_index`.
    pub(crate) const fn new(next_index: LogIndex) -> Self {
        Self {
            match_index: LogIndex::ZERO,
            next_index,
            state: ProgressState::Probe { awaiting: false },
            recently_active: false,
            was_silent: Uncompared(false),
            commit_sent: LogIndex::ZERO,
            commit_index: LogIndex::ZERO,
            round_answered: 0,
            fetching: false,
            is_behind: false,
            repeats_probe: false,
            budget: UNLIMITED,
            unreported: Uncompared(0),
            rare: None,
        }
    }

    /// Returns the index up to which the peer's log is known to be durable and equal to the
    /// leader's log (*matchIndex*).
    #[must_use]
    pub const fn match_index(&self) -> LogIndex {
        self.match_index
    }

    /// Returns the index of the next entry to send (*nextIndex*).
    #[must_use]
    pub const fn next_index(&self) -> LogIndex {
        self.next_index
    }

    /// Returns the state of flow control for this peer.
    #[must_use]
    pub const fn state(&self) -> &ProgressState {
        &self.state
    }

    /// Returns whether the peer has answered since the last quorum check.
    #[must_use]
    pub const fn recently_active(&self) -> bool {
        self.recently_active
    }

    /// Returns whether the peer has been silent for at least an election timeout.
    pub(crate) const fn is_absent(&self) -> bool {
        self.was_silent.0 && !self.recently_active
    }

    /// Returns the highest commit index that the peer has reported.
    #[must_use]
    pub const fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// Returns whether the leader has stopped sending entries and snapshots to this peer for now.
    /// Either the `Storage` cannot return them yet, or the peer needs a snapshot but has not
    /// answered recently. Such a peer would probably not receive the snapshot.
    #[must_use]
    pub const fn is_fetching(&self) -> bool {
        self.fetching
    }

    /// Returns the limits that currently apply to unacknowledged messages to this peer.
    #[must_use]
    pub fn window(&self, config: &Config) -> Window {
        match self.rare.as_ref().and_then(|rare| rare.own_window) {
            Some(window) => window,
            None => Window {
                messages: config.max_inflight_messages,
                bytes: config.max_inflight_bytes,
            },
        }
    }

    /// Returns the bytes that remain of the [budget](crate::RawNode::set_budget) for this peer, if
    /// it has one.
    #[must_use]
    pub fn budget(&self) -> Option<u64> {
        (self.budget != UNLIMITED).then_some(self.budget)
    }

    #[inline]
    pub(crate) const fn spend(&mut self, bytes: u64) {
        if self.budget != UNLIMITED {
            self.budget = self.budget.saturating_sub(bytes);
        }
    }

    pub(crate) fn set_window(&mut self, window: Option<Window>) {
        self.change_rare(|rare| rare.own_window = window);
    }

    /// Changes the information in [`Rare`]. Frees its memory if no such information remains.
    fn change_rare(&mut self, change: impl FnOnce(&mut Rare)) {
        let mut rare = self.rare.as_deref().copied().unwrap_or_default();
        change(&mut rare);
        self.rare = (rare != Rare::default()).then(|| Box::new(rare));
    }

    /// Returns the index that the next snapshot must contain, if the peer has requested a snapshot.
    pub(crate) fn requested_snapshot(&self) -> Option<LogIndex> {
        self.rare.as_ref()?.requested_snapshot
    }

    /// Returns the last index of a snapshot that arrived too late, if there was one. During its
    /// transfer, the leader compacted its log beyond this index.
    pub(crate) fn overtaken_snapshot(&self) -> Option<LogIndex> {
        self.rare.as_ref()?.overtaken_snapshot
    }

    /// Returns the index of the first entry that the leader must keep in its log for this peer.
    /// Returns `None` if the leader does not know the peer's log yet.
    pub(crate) fn needs_log_from(&self) -> Option<LogIndex> {
        match self.state {
            ProgressState::Snapshot { pending, .. } => Some(pending.next()),
            // Nothing is known of this peer yet.
            ProgressState::Probe { .. } if self.match_index == LogIndex::ZERO => None,
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => {
                Some(self.match_index.next())
            }
        }
    }

    /// Frees unused memory.
    pub(crate) fn give_back_buffers(&mut self) {
        if let ProgressState::Replicate { inflight, .. } = &mut self.state {
            inflight.give_back_buffers();
        }
    }

    /// Notes that the peer has answered, and has reported its commit index. The leader need not
    /// send this index to the peer again.
    #[inline]
    pub(crate) fn heard_of_commit(&mut self, commit_index: LogIndex) {
        self.recently_active = true;
        self.commit_index = self.commit_index.max(commit_index);
        self.commit_sent = self.commit_sent.max(commit_index);
    }

    /// Notes that the peer has requested a snapshot that contains at least the entry at
    /// `request_index`. If such a snapshot is already on its way, the leader does not send another
    /// one.
    ///
    /// The request also counts as an answer: if the leader was waiting for one, it can send
    /// messages to the peer again. A peer that runs raft-rs depends on this rule. While it waits
    /// for a snapshot, it answers heartbeats only with this request.
    ///
    /// `last_index` is the end of the peer's log, which does not grow until the snapshot has
    /// arrived. If the peer has acknowledged later entries, the request is outdated and is ignored.
    pub(crate) fn snapshot_requested(&mut self, last_index: LogIndex, request_index: LogIndex) {
        if last_index < self.match_index {
            return;
        }
        self.fetching = false;
        if let ProgressState::Probe { awaiting } = &mut self.state {
            *awaiting = false;
        }
        let is_coming = matches!(self.state, ProgressState::Snapshot { pending, .. } if pending >= request_index);
        if !is_coming {
            self.change_rare(|rare| {
                rare.requested_snapshot = Some(request_index);
                rare.is_joining = last_index == LogIndex::ZERO;
            });
            if matches!(self.state, ProgressState::Snapshot { .. }) {
                self.become_probe(self.match_index.next());
            }
        }
    }

    /// Notes that there is no suitable snapshot for the peer yet.
    ///
    /// If the peer has requested a snapshot, the leader forgets the request, and can send entries
    /// to the peer again. This is necessary for two reasons:
    ///
    /// * A restarted peer can have forgotten its request. Then it needs entries.
    /// * The requested snapshot may have to contain entries that are not committed yet. To commit
    ///   them, the leader may need acknowledgements from this peer.
    ///
    /// A peer that still needs the snapshot repeats its request. But if the peer is joining the
    /// group, the leader does not forget the request, because such a peer accepts no entries.
    pub(crate) fn snapshot_unavailable(&mut self) {
        if !self.rare.as_ref().is_some_and(|rare| rare.is_joining) {
            self.change_rare(|rare| rare.requested_snapshot = None);
        }
        self.fetching = true;
    }

    pub(crate) fn become_probe(&mut self, next_index: LogIndex) {
        self.next_index = next_index.max(self.match_index.next());
        self.state = ProgressState::Probe { awaiting: false };
        self.repeats_probe = false;
    }

    fn become_replicate(&mut self) {
        self.next_index = self.match_index.next();
        self.state = ProgressState::Replicate {
            inflight: Inflight::default(),
            nudge: false,
        };
        if self.overtaken_snapshot().is_some() {
            self.change_rare(|rare| rare.overtaken_snapshot = None);
        }
    }

    pub(crate) fn become_snapshot(&mut self, pending: LogIndex) {
        self.next_index = pending.max(self.match_index).next();
        let requested = self.requested_snapshot().is_some();
        self.change_rare(|rare| {
            rare.requested_snapshot = None;
            rare.is_joining = false;
        });
        self.state = ProgressState::Snapshot { pending, requested };
    }

    /// Notes that the leader has sent an append. `last` is the index of its last entry, and `bytes`
    /// is the size of its entries. If the append contains no entries, `last` is the index of its
    /// `prev_log`.
    #[inline]
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: u64) {
        match &mut self.state {
            ProgressState::Probe { awaiting } => *awaiting = true,
            ProgressState::Replicate { inflight, nudge } => {
                *nudge = false;
                if last >= self.next_index {
                    inflight.add(last, bytes);
                    self.next_index = last.next();
                }
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Notes that the peer has acknowledged the log up to `index`. `log_reaches` is true if the
    /// leader's log still contains the entries after `index`.
    pub(crate) fn accepted(&mut self, index: LogIndex, log_reaches: bool) {
        let news = index > self.match_index;
        self.match_index = self.match_index.max(index);
        self.next_index = self.next_index.max(self.match_index.next());
        match &mut self.state {
            // This answer shows that both logs are equal up to `match_index`. That is sufficient,
            // even if the answer does not raise `match_index`.
            ProgressState::Probe { .. } if index >= self.match_index => self.become_replicate(),
            ProgressState::Replicate { inflight, .. } => inflight.free_through(index),
            ProgressState::Snapshot { .. } if news && log_reaches => self.become_replicate(),
            // The snapshot has arrived, but the leader has compacted its log beyond it. The peer
            // needs another snapshot.
            ProgressState::Snapshot { pending, .. } if news && index >= *pending => {
                self.change_rare(|rare| rare.overtaken_snapshot = Some(index));
                self.become_probe(index.next());
            }
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => {}
        }
    }

    /// Notes that the peer has rejected an append, because it does not have the leader's entry at
    /// `prev_index`. Both logs can be equal only up to the index `agree_at_most`.
    ///
    /// Ignores an outdated rejection if the peer has acknowledged later entries in the meantime.
    /// The peer can also reject the entry at `match_index`, although it has acknowledged this
    /// entry. Then either the rejection is a delayed message, or the peer has lost the entry. To
    /// find out, the leader sends a probe for this entry. If the peer rejects the probe too, this
    /// method lowers `match_index` and returns true (Deviation D4).
    pub(crate) fn rejected(&mut self, prev_index: LogIndex, agree_at_most: LogIndex) -> bool {
        let acknowledged = self.match_index;
        match self.state {
            ProgressState::Probe { awaiting } if prev_index.next() == self.next_index => {
                let agree = agree_at_most.min(prev_index.previous());
                if prev_index == self.match_index && awaiting {
                    self.match_index = agree;
                }
                self.become_probe(agree.next());
            }
            ProgressState::Replicate { .. } if prev_index >= self.match_index => {
                self.become_probe(self.match_index.next());
            }
            ProgressState::Probe { .. }
            | ProgressState::Replicate { .. }
            | ProgressState::Snapshot { .. } => {}
        }
        self.match_index < acknowledged
    }

    /// Notes that the peer has answered a heartbeat, and has committed the entries up to
    /// `commit_index`. If the leader has waited for an answer from the peer, it can now send the
    /// next message.
    ///
    /// `last_index` is the last index that the leader can send to this peer now. If the peer has
    /// not acknowledged the log up to this index, messages may have been lost. In this case, the
    /// leader sends an append to find out.
    #[inline]
    pub(crate) fn heartbeat_answered(&mut self, commit_index: LogIndex, last_index: LogIndex) {
        // If the leader has sent a higher commit index, that message is lost or on its way. Send
        // the index again.
        self.commit_sent = self.commit_sent.min(commit_index);
        self.fetching = false;
        match &mut self.state {
            ProgressState::Probe { awaiting } => *awaiting = false,
            ProgressState::Replicate { nudge, .. } => *nudge = self.match_index < last_index,
            // The snapshot has arrived, but its acknowledgement was lost. The peer acknowledges it
            // again when it answers a probe.
            ProgressState::Snapshot {
                pending,
                requested: false,
            } if commit_index >= *pending => {
                let next_index = pending.next();
                self.become_probe(next_index);
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Counts a quorum check. Returns whether the embedder's report about a sent snapshot has
    /// become overdue at this check.
    pub(crate) const fn is_report_overdue(&mut self) -> bool {
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.unreported = Uncompared(0);
        } else if self.recently_active {
            self.unreported.0 = self.unreported.0.saturating_add(1);
            return self.unreported.0 == REPORT_CHECKS;
        }
        false
    }

    /// Notes that the transport could not reach the peer, so the messages on their way are probably
    /// lost.
    pub(crate) fn unreachable(&mut self) {
        if matches!(self.state, ProgressState::Replicate { .. }) {
            self.become_probe(self.match_index.next());
        }
    }

    /// Notes whether the transport has delivered the snapshot. In both cases, the leader sends a
    /// probe as soon as the peer answers any message, for example a heartbeat.
    pub(crate) fn snapshot_reported(&mut self, delivered: bool) {
        if let ProgressState::Snapshot { pending, .. } = self.state {
            let from = if delivered { pending } else { self.match_index };
            self.become_probe(from.next());
            self.state = ProgressState::Probe { awaiting: true };
        }
    }
}
