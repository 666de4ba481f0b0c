//! The replicas that are behind their leaders on this host, and the writers that wait for them.
//!
//! [`CatchUp`] has the rule. This file gives it the progress of each replica, and limits the room
//! of the groups that it slows. Only groups with such a replica have any state here.

use std::collections::BTreeSet;
use std::mem;

use almadia::{LogIndex, NodeId, ProgressState};

use super::Compaction;
use crate::event_log::LogLine;
use crate::flow::{CatchUp, RepairProgress, RepairStage};
use crate::group::groups::Groups;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::small::SortedMap;
use crate::storage::Storage;
use crate::transport::Transport;

/// The number of ticks between two searches for replicas that are behind.
const SEARCH_TICKS: u64 = 10;
/// Slowed writers can save their allowance for this number of ticks.
const BURST_TICKS: u64 = 10;

/// A replica that is behind, and its positions at the last tick.
struct Laggard {
    catch_up: CatchUp,
    /// The ends of the durable logs of the leader and of the replica.
    written: LogIndex,
    stored: LogIndex,
    transferred_bytes: u64,
}

impl Laggard {
    fn new(group: &RunningGroup, replica: NodeId) -> Self {
        Self {
            catch_up: CatchUp::default(),
            written: group.raft.node().storage().durable_end(),
            stored: group.stored_by(replica).unwrap_or_default(),
            transferred_bytes: group.transferred_bytes(replica).unwrap_or(0),
        }
    }

    fn tick(
        &mut self,
        group: &RunningGroup,
        replica: NodeId,
        is_costly: bool,
        transport: &mut Transport,
    ) {
        let Some(peer) = group.raft.node().progress(replica) else {
            return;
        };
        let log = group.raft.node().storage();
        let advance =
            |position: &mut LogIndex, new| log.bytes_between(mem::replace(position, new), new);
        let awaits_snapshot = matches!(peer.state(), ProgressState::Snapshot { .. });
        if let ProgressState::Snapshot { pending, .. } = *peer.state() {
            // The replica skips these entries.
            self.stored = pending;
        }
        let stored = peer.match_index().max(self.stored);
        let transfer = group.transferred_bytes(replica);
        let transferred = transfer.unwrap_or(0);
        let progress = RepairProgress {
            written: advance(&mut self.written, log.durable_end()),
            stored: advance(&mut self.stored, stored),
            transferred: transferred
                .saturating_sub(mem::replace(&mut self.transferred_bytes, transferred)),
            limited_ticks: (awaits_snapshot && transport.is_at_snapshot_rate()).into(),
            has_backlog: awaits_snapshot || peer.next_index() <= group.committed(),
        };
        let stage = RepairStage {
            has_to_finish: transfer.is_some() || group.raft.awaits_vote(replica),
            awaits_snapshot,
            is_costly,
        };
        self.catch_up.tick(progress, stage);
        if awaits_snapshot && transferred > 0 {
            let link = &mut transport.replica_budget(replica).load;
            link.claim_for_snapshot(self.catch_up.write_rate());
        }
    }
}

#[derive(Default)]
pub(super) struct Repairs {
    laggards: SortedMap<(GroupId, NodeId), Laggard>,
    /// The bytes that each slowed group may still append. A large command leaves a debt.
    credits: SortedMap<GroupId, i64>,
}

impl Repairs {
    /// Returns the bytes that the writers of a group may append now, or `None` unless they are
    /// slowed.
    pub(super) fn room_of(&self, id: GroupId) -> Option<u64> {
        self.credits.get(&id).map(|&it| it.max(0) as u64)
    }

    /// Returns whether the writers of a group are slowed for this replica.
    pub(super) fn awaits(&self, id: GroupId, replica: NodeId) -> bool {
        let laggard = self.laggards.get(&(id, replica));
        laggard.is_some_and(|it| it.catch_up.allowed_rate().is_some())
    }

    /// Gives each slowed group the allowance of one tick, and lets its waiting writes continue.
    fn refill(&mut self, rates: &SortedMap<GroupId, u64>, groups: &mut Groups) {
        for (&id, &credit) in self.credits.iter() {
            if credit <= 0 {
                groups.touch(id);
            }
        }
        let refilled = rates.iter().map(|(&id, &rate)| {
            let credit = self.credits.get(&id).unwrap_or(&0) + rate as i64;
            (id, credit.min((BURST_TICKS * rate) as i64))
        });
        self.credits = refilled.collect();
    }
}

impl Compaction {
    /// Records that a group has added bytes to the log.
    pub(crate) fn charge(&mut self, id: GroupId, bytes: u64) {
        if let Some(credit) = self.repairs.credits.get_mut(&id) {
            *credit -= bytes as i64;
        }
    }

    /// Measures the replicas that are behind, and decides what their groups may append until the
    /// next tick.
    pub(super) fn tick_repairs(
        &mut self,
        groups: &mut Groups,
        storage: &Storage,
        transport: &mut Transport,
    ) {
        let laggards = &mut self.repairs.laggards;
        if groups.now() % SEARCH_TICKS == 0 {
            // The commands of the catalog delete and move the other groups, so they never wait.
            for group in groups.awake().filter(|it| it.is_leader()) {
                for replica in group.laggards().filter(|_| !storage.is_catalog(group.id())) {
                    let entry = laggards.entry((group.id(), replica));
                    entry.or_insert_with(|| Laggard::new(group, replica));
                }
            }
        }
        let (mut rates, mut awaited) = (SortedMap::new(), BTreeSet::new());
        laggards.retain(|&(id, replica), laggard| {
            let Some(group) = groups.get(id).filter(|it| it.is_laggard(replica)) else {
                return false;
            };
            let kept_bytes = self.demands.get(&id).map_or(0, |it| it.kept_bytes);
            let is_costly = group.has_costly_retention(kept_bytes, storage.max_bytes());
            let was_awaited = laggard.catch_up.allowed_rate().is_some();
            laggard.tick(group, replica, is_costly, transport);
            if let Some(rate) = laggard.catch_up.allowed_rate() {
                let lowest = rates.entry(id).or_insert(rate);
                *lowest = rate.min(*lowest);
                awaited.insert((id, replica));
                if !was_awaited {
                    let line = LogLine::info("writers are slowed for a replica")
                        .because("it would otherwise never catch up");
                    storage.event_log.record(line.group(id).peer(replica));
                }
            }
            true
        });
        self.repairs.refill(&rates, groups);
        groups.set_awaited_replicas(awaited);
    }
}
