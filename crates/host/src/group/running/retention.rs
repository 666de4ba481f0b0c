//! The entries that a leader keeps for replicas that catch up from a snapshot, and the pace at
//! which it sends them.
//!
//! At full speed, these entries would occupy the engine, and the writers would get a fifth of their
//! usual results. So while the group commits without such a replica, it gets only a little more
//! than the new entries. It gains in each tick, however fast the writes are.
//!
//! `kept_bytes` is the size of the entries that were moved out of the shared log for this group.
//! `max_log_bytes` is the size limit of that log.

use almadia::{LogIndex, NodeId};

use super::RunningGroup;
use crate::clock::Tick;
use crate::settings::Settings;
use crate::status::SnapshotTransfer;
use crate::tuning::RETENTION_TICKS;

pub(super) struct Retention {
    /// The replica needs all entries after this index.
    after: LogIndex,
    /// The size of the snapshot, and the transferred part, in bytes.
    size_bytes: u64,
    done_bytes: u64,
    /// The tick of the last progress.
    progressed: Tick,
    /// The commit index at the last tick.
    committed: LogIndex,
}

impl Retention {
    /// Returns the limit for the entries that are kept for this replica. Beyond it, the writes are
    /// almost as fast as the link, and another snapshot is cheaper.
    const fn affordable_bytes(&self, max_log_bytes: u64) -> u64 {
        let of_log = max_log_bytes.saturating_mul(2);
        of_log.saturating_add(4 * self.size_bytes)
    }

    /// Returns whether the kept entries take at most half of their limit. Only then is the replica
    /// paced.
    const fn is_cheap(&self, kept_bytes: u64, max_log_bytes: u64) -> bool {
        kept_bytes <= self.affordable_bytes(max_log_bytes) / 2
    }
}

impl RunningGroup {
    /// Keeps the entries after a snapshot until the replica `to` has received the snapshot and
    /// these entries.
    pub(crate) fn retain_for(&mut self, to: NodeId, after: LogIndex) {
        let new = Retention {
            after,
            size_bytes: 0,
            done_bytes: 0,
            progressed: self.raft.current_tick(),
            committed: self.committed(),
        };
        let retention = self.retentions.entry(to).or_insert(new);
        retention.after = after;
        self.raft.retain_after(self.retained_after());
    }

    /// Returns the last entry that no replica with a retention needs.
    pub(crate) fn retained_after(&self) -> Option<LogIndex> {
        self.retentions.values().map(|it| it.after).min()
    }

    /// Returns how much of its snapshot a replica has received, if entries are kept for it.
    pub(crate) fn transferred_bytes(&self, to: NodeId) -> Option<u64> {
        self.retentions.get(&to).map(|it| it.done_bytes)
    }

    /// Returns whether this leader hears a replica that has not caught up.
    pub(crate) fn is_laggard(&self, replica: NodeId) -> bool {
        replica != self.replica()
            && self.stored_by(replica).is_some()
            && !self.has_caught_up(replica)
            && self.raft.hears(replica)
    }

    pub(crate) fn laggards(&self) -> impl Iterator<Item = NodeId> {
        let members = self.members();
        let all = members.incoming().iter().chain(members.learners());
        all.copied().filter(|&it| self.is_laggard(it))
    }

    /// Records the state of a snapshot transfer to a replica for which this leader keeps entries.
    /// Returns whether the transfer has made progress, which keeps the retention from timing out.
    ///
    /// A transfer that has not begun waits behind other transfers. It counts as progressing if
    /// those do, which `do_others_progress` states. Returns false if no entries are kept for the
    /// receiver.
    pub(crate) fn note_transfer(
        &mut self,
        transfer: &SnapshotTransfer,
        do_others_progress: bool,
    ) -> bool {
        let to = NodeId::new(transfer.replica);
        let Some(retention) = to.and_then(|to| self.retentions.get_if_used()?.get_mut(&to)) else {
            return false;
        };
        // A receiver that has restarted begins at zero again.
        let has_progressed = match transfer.done_bytes {
            0 => do_others_progress,
            done => done != std::mem::replace(&mut retention.done_bytes, done),
        };
        if has_progressed {
            let known_bytes = transfer.size_bytes.max(transfer.done_bytes);
            retention.size_bytes = retention.size_bytes.max(known_bytes);
            retention.progressed = self.raft.current_tick();
        }
        has_progressed
    }

    /// Ends the retentions that are no longer needed, or that cost too much. `kept_bytes` is the
    /// size of the entries outside the log. A retention also ends after `RETENTION_TICKS` without
    /// progress. The others advance to the last entry that their replica has stored.
    ///
    /// `is_awaited` says whether the writers are slowed for a replica. Its progress then limits the
    /// cost.
    pub(crate) fn review_retentions(
        &mut self,
        kept_bytes: u64,
        max_log_bytes: u64,
        is_awaited: impl Fn(NodeId) -> bool,
    ) {
        let node = self.raft.node();
        let now = self.raft.current_tick();
        self.retentions.reduce(|all| {
            all.retain(|&to, retention| {
                let Some(stored) = node.progress(to).map(almadia::Progress::match_index) else {
                    return false;
                };
                if stored > retention.after {
                    retention.after = stored;
                    retention.progressed = now;
                }
                let is_affordable =
                    kept_bytes <= retention.affordable_bytes(max_log_bytes) || is_awaited(to);
                !self.raft.has_caught_up(stored)
                    && now - retention.progressed < RETENTION_TICKS
                    && is_affordable
            })
        });
        self.raft.retain_after(self.retained_after());
    }

    /// Decides which entries the replicas get until the next tick. Returns whether the group may
    /// have further ones to send.
    ///
    /// A replica is not paced if the kept entries grow large, because it would then need another
    /// snapshot.
    pub(crate) fn pace_retentions(
        &mut self,
        kept_bytes: u64,
        max_log_bytes: u64,
        settings: &Settings,
    ) -> bool {
        let node = self.raft.node();
        let ends = self
            .retentions
            .get_if_used()
            .into_iter()
            .flatten()
            .filter_map(|(&to, retention)| {
                let earlier = std::mem::replace(&mut retention.committed, node.commit_index());
                let new = retention.committed.0 - earlier.0;
                let first = node.progress(to)?.next_index().max(retention.after.next());
                let is_paced = new > 0 && retention.is_cheap(kept_bytes, max_log_bytes);
                // The replica gets as many entries as were committed since the last tick, plus
                // `gain_bytes` by which it catches up.
                let from = LogIndex(first.0 + new);
                let end = node.storage().index_after(from, settings.gain_bytes())?;
                is_paced.then_some((to, end))
            });
        let ends = ends.collect();
        self.raft.send_only_before(ends)
    }

    /// Returns whether the writers may soon make another snapshot necessary.
    pub(crate) fn has_costly_retention(&self, kept_bytes: u64, max_log_bytes: u64) -> bool {
        let mut all = self.retentions.values();
        all.any(|it| !it.is_cheap(kept_bytes, max_log_bytes))
    }

    /// Returns whether this leader keeps entries for a replica that catches up from a snapshot.
    pub(crate) fn is_retaining(&self) -> bool {
        !self.retentions.is_empty()
    }
}
