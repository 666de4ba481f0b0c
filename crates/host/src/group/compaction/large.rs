//! What a host does about states that take long to save.
//!
//! * The limit of the log grows with the snapshots, so that saving takes a fixed share of the disk
//!   (Thesis 5.1.2).
//! * Cleaning begins early, and the replicas of a group take turns. So a majority works at full
//!   speed.
//! * If the log still fills during a save, the writers are slowed down more and more, so that the
//!   rest of its room lasts.

use std::sync::Arc;

use almadia::Membership;

use super::{Compaction, CompactionDone};
use crate::clock::Tick;
use crate::group::groups::GroupsView;
use crate::group::running::RunningGroup;
use crate::jobs::TypedJob;
use crate::log::GroupId;
use crate::machine::SaveReason;
use crate::membership::{HostId, ReplicaId, known_host};
use crate::small::SortedMap;
use crate::snapshots::DiskSpace;
use crate::storage::Storage;
use crate::transport::{Frame, Transport};
use crate::tuning::{
    LARGE_TRIAL_FACTOR, LOG_GROWTH, MAX_SAVE_WAIT_TICKS, SAVE_RANK_TICKS, SAVING_TICKS,
    SPACE_TICKS, THROTTLE_TICKS,
};

#[derive(Clone, Copy, Default)]
struct SnapshotSize {
    bytes: u64,
    /// The duration of the last save.
    ticks: u64,
    /// The tick from which a trial may save the state again, and whether one is wanted.
    next_trial: Tick,
    is_untried: bool,
    /// The value of [`Storage::appended_bytes`] when the size was measured.
    appended_bytes: u64,
}

/// A save that waits for those of other replicas.
struct PostponedSave {
    since: Tick,
    /// The last tick at which another replica was saving.
    free_from: Tick,
}

/// The last news of another host that is saving a large state.
struct PeerSave {
    heard_at: Tick,
    /// The bytes that the host accepts in a tick.
    allowance: u64,
}

#[derive(Default)]
pub(super) struct LargeStates {
    /// The snapshots of the states in memory that were saved during the last few turns of the log,
    /// and their total size.
    sizes: SortedMap<GroupId, SnapshotSize>,
    total_bytes: u64,
    has_large: bool,
    space: Option<DiskSpace>,
    next_measurement: Tick,
    waiting: SortedMap<GroupId, PostponedSave>,
    /// The hosts that are saving each group.
    others: SortedMap<GroupId, SortedMap<HostId, PeerSave>>,
    /// The bytes that this host accepts in a tick, if that is limited. The same for the groups
    /// whose majority accepts less.
    allowance: Option<u64>,
    group_allowances: SortedMap<GroupId, u64>,
    /// The value of [`Storage::appended_bytes`] at the last tick, and the ticks of this save that
    /// have used up their allowance.
    appended_bytes: u64,
    throttled_ticks: u64,
}

impl LargeStates {
    /// Returns the number of bytes that the leader of a group may still append in this tick, while
    /// large saves throttle the writers. `u64::MAX` means that the group is not throttled.
    pub(super) fn allowance_left(&self, id: GroupId, storage: &Storage) -> u64 {
        planted!(WritersUnbraked => return u64::MAX);
        let of_group = self.group_allowances.get(&id).copied();
        match of_group.into_iter().chain(self.allowance).min() {
            // The catalog is never throttled, because its commands delete and move the other
            // groups.
            Some(allowance) if !storage.is_catalog(id) => {
                allowance.saturating_sub(storage.appended_bytes() - self.appended_bytes)
            }
            Some(_) | None => u64::MAX,
        }
    }

    /// Returns whether the save of this group is postponed, so that its replicas save one after
    /// another.
    pub(super) fn is_waiting(&self, id: GroupId) -> bool {
        self.waiting.contains_key(&id)
    }

    /// Records the disk space that the job of `wanted_limit` has measured, and plans the next
    /// measurement.
    pub(super) fn measured(&mut self, space: Option<DiskSpace>, now: Tick) {
        self.space = space;
        self.next_measurement = now + SPACE_TICKS;
    }
}

/// Returns the highest write rate that a majority of `members` accepts, in bytes for each tick.
/// `saving` contains the limits of the hosts that are saving a large state. All other hosts accept
/// any rate, so `u64::MAX` means that no throttling is needed.
fn allowance_of_majority(members: &Membership, saving: &SortedMap<HostId, PeerSave>) -> u64 {
    let of = |id| {
        let host = known_host(ReplicaId::of(id), |it| saving.contains_key(it));
        saving.get(&host).map_or(u64::MAX, |it| it.allowance)
    };
    let all = saving.values().map(|it| it.allowance).chain([u64::MAX]);
    let possible = all.filter(|&it| members.has_quorum(|id| of(id) >= it));
    possible.max().unwrap_or(u64::MAX)
}

impl Compaction {
    pub(super) fn is_large(&self, id: GroupId) -> bool {
        let limit = self.settings.limits.large_state_bytes;
        self.large.has_large
            && self
                .large
                .sizes
                .get(&id)
                .is_some_and(|size| size.bytes > limit)
    }

    /// Records the size of a snapshot of a group. For a finished save, `ticks` contains the ticks
    /// of its start and its end. `None` means that the save still runs, so `bytes` can only raise
    /// the recorded size.
    pub(super) fn note_size(
        &mut self,
        id: GroupId,
        bytes: u64,
        ticks: Option<(Tick, Tick)>,
        storage: &Storage,
    ) {
        let size = self.large.sizes.entry(id).or_default();
        let bytes = if ticks.is_some() {
            bytes
        } else {
            bytes.max(size.bytes)
        };
        self.large.total_bytes = self.large.total_bytes - size.bytes + bytes;
        self.large.has_large |= bytes > self.settings.limits.large_state_bytes;
        size.bytes = bytes;
        size.appended_bytes = storage.appended_bytes();
        if let Some((start, end)) = ticks {
            size.ticks = end - start;
            // A trial is a save that only tests whether the state can be encoded. Its pause grows
            // with the duration of this save.
            size.next_trial = end + LARGE_TRIAL_FACTOR * size.ticks;
        }
    }

    /// Requests a save of a large state that has changed, to test whether it can still be encoded.
    /// During the pause after the last snapshot, this only marks the state, and `review_sizes`
    /// repeats the call later.
    pub(super) fn try_large(&mut self, group: &RunningGroup, now: Tick) {
        if let Some(size) = self.large.sizes.get_mut(&group.id()) {
            size.is_untried = now < size.next_trial;
            if !size.is_untried && !self.keeps_entries(group) {
                self.request_staggered_save(group, now);
            }
        }
    }

    /// Forgets the groups that have left, and those that no longer write.
    pub(super) fn review_sizes(&mut self, groups: &GroupsView, storage: &Storage) {
        let sizes = &mut self.large.sizes;
        // A size is outdated after the host has appended three times the limit of the log without
        // measuring it again.
        let oldest =
            (storage.appended_bytes()).saturating_sub(storage.max_bytes().saturating_mul(3));
        sizes.retain(|&id, it| groups.contains(id) && it.appended_bytes >= oldest);
        let all = || sizes.values().map(|it| it.bytes);
        self.large.total_bytes = all().sum();
        self.large.has_large = all().any(|it| it > self.settings.limits.large_state_bytes);
        // These are the trial saves that `try_large` has postponed.
        let untried = sizes.iter().filter(|(_, size)| size.is_untried);
        let untried = Vec::from_iter(untried.map(|(&id, _)| id));
        for group in untried.into_iter().filter_map(|id| groups.get(id)) {
            self.try_large(group, groups.now());
        }
    }

    /// Requests a save that makes room in the log. A large one waits for its turn.
    pub(super) fn request_staggered_save(&mut self, group: &RunningGroup, now: Tick) {
        let id = group.id();
        planted!(SavesAtOnce => return self.request_save(group, SaveReason::Log));
        if !self.is_large(id) || self.saves.is_under_way(id) {
            return self.request_save(group, SaveReason::Log);
        }
        self.large.waiting.entry(id).or_insert(PostponedSave {
            since: now,
            free_from: now,
        });
    }

    /// Records that another host is saving a large state, and accepts this number of bytes in a
    /// tick.
    pub(crate) fn note_saving(&mut self, id: GroupId, host: HostId, allowance: u64, now: Tick) {
        let saving = self.large.others.entry(id).or_default();
        saving.insert(
            host,
            PeerSave {
                heard_at: now,
                allowance,
            },
        );
    }

    /// Adapts the log limit to the sizes of the snapshots, starts large saves that are due, and
    /// throttles the writers. During a large save, it also sends the other replicas the number of
    /// bytes that this host accepts in a tick.
    pub(super) fn tick_large(
        &mut self,
        groups: &GroupsView,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        let now = groups.now();
        for (id, bytes) in self.saves.progress() {
            self.note_size(id, bytes, None, storage);
        }
        let limit = self.wanted_limit(now, storage);
        // The flag makes the cleaning of the log begin early.
        storage.grow(limit, self.large.has_large);
        self.large.others.retain(|_, saving| {
            saving.retain(|_, it| now - it.heard_at <= SAVING_TICKS);
            !saving.is_empty()
        });
        self.start_postponed_saves(groups, storage);
        self.throttle_writers(groups, storage);
        if self.large.has_large {
            let allowance = self.large.allowance.unwrap_or(u64::MAX);
            let saving = self.saves.working(now).filter(|&id| self.is_large(id));
            for group in saving.filter_map(|id| groups.get(id)) {
                for to in group.raft.node().membership().members() {
                    transport.send_to_replica(to, Frame::Saving(group.id(), allowance));
                }
            }
        }
    }

    /// Returns the size to which the log limit should grow for the current snapshots, or 0 for no
    /// growth. Also measures the free space regularly. The log can reach twice its limit, so it
    /// takes at most half of the space that the next snapshots leave.
    fn wanted_limit(&mut self, now: Tick, storage: &Storage) -> u64 {
        let large = &mut self.large;
        let settings = &self.settings;
        let wanted = large.total_bytes.saturating_mul(LOG_GROWTH);
        if !settings.may_log_grow || wanted <= settings.max_log_bytes {
            return 0;
        }
        if now >= large.next_measurement {
            large.next_measurement = Tick::NEVER;
            let snapshots = Arc::clone(&storage.snapshots);
            self.jobs.push(TypedJob::background(move || {
                Some(CompactionDone::Space(snapshots.space()))
            }));
        }
        let Some(DiskSpace {
            free_bytes,
            size_bytes,
        }) = large.space
        else {
            return 0;
        };
        let needed = settings
            .min_free_bytes(size_bytes)
            .saturating_add(2 * large.total_bytes);
        let available = free_bytes
            .saturating_add(storage.size_bytes())
            .saturating_sub(needed);
        wanted.min(available / 4)
    }

    /// Starts the postponed saves of large states. The replicas of a group save one after another,
    /// in the order of their ids. A save starts regardless if the disk is full, the log exceeds its
    /// limit by a quarter, or it has waited too long.
    pub(super) fn start_postponed_saves(&mut self, groups: &GroupsView, storage: &Storage) {
        let now = groups.now();
        let is_urgent = storage.is_disk_full()
            || storage.size_bytes() > (storage.max_bytes() / 4).saturating_mul(5);
        let mut due = Vec::new();
        self.large.waiting.retain(|&id, wait| {
            let Some(group) = groups.get(id) else {
                return false;
            };
            if self.saves.is_under_way(id) {
                return false;
            }
            if self.large.others.contains_key(&id) {
                wait.free_from = now;
            }
            // All replicas fill their logs at the same moment.
            let node = group.raft.node();
            let members = group.raft.node().membership().members();
            let rank = members.into_iter().filter(|&it| it < node.id()).count() as u64;
            let is_due = is_urgent
                || now - wait.free_from > rank * SAVE_RANK_TICKS && !self.trials.uses_thread(now)
                || now - wait.since > MAX_SAVE_WAIT_TICKS;
            if is_due {
                due.push(group);
            }
            !is_due
        });
        due.into_iter()
            .for_each(|it| self.request_save(it, SaveReason::Log));
    }

    /// Throttles the writers while the log is above its limit, by dividing its free room among the
    /// ticks that a save may still take. Also computes the rate that a majority accepts, for each
    /// group in which other hosts are saving.
    fn throttle_writers(&mut self, groups: &GroupsView, storage: &Storage) {
        let large = &mut self.large;
        let now = groups.now();
        let used = storage.appended_bytes() - large.appended_bytes;
        large.appended_bytes = storage.appended_bytes();
        large.throttled_ticks += u64::from(large.allowance.is_some_and(|it| used >= it));
        // A running save is expected to take as long as the last one of its group.
        let expected = |(id, ticks): (GroupId, u64)| {
            let last = large.sizes.get(&id).map_or(0, |it| it.ticks);
            last.saturating_sub(ticks)
        };
        let is_filling = storage.used_bytes() > storage.max_bytes();
        // Between two saves, waiting writers would take all the room at once.
        let next = || large.sizes.values().map(|it| it.ticks).max();
        let remaining = self.saves.lasting(now).map(expected).min();
        let remaining = remaining.or_else(|| (is_filling && large.has_large).then(next)?);
        large.allowance = match remaining {
            // The longer a save has already kept the writers waiting, the longer it can still take.
            Some(remaining) if is_filling => Some(
                2 * storage.room() / (THROTTLE_TICKS + remaining + 3 * large.throttled_ticks) + 1,
            ),
            Some(_) | None => None,
        };
        if large.allowance.is_none() {
            large.throttled_ticks = 0;
        }
        let of_group = |(&id, saving): (&GroupId, _)| {
            let allowance = allowance_of_majority(groups.get(id)?.raft.node().membership(), saving);
            (allowance < u64::MAX).then_some((id, allowance))
        };
        large.group_allowances = large.others.iter().filter_map(of_group).collect();
    }
}

#[cfg(test)]
mod tests {
    use almadia::{ConfState, NodeId};

    use super::*;

    #[test]
    fn only_a_majority_that_saves_slows_the_writers() {
        let ids = [1, 2, 3].map(|it| NodeId::new(it).unwrap());
        let members = Membership::try_from(&ConfState::of_voters(ids)).unwrap();
        let with = |allowances: &[u64]| {
            let save = |&allowance| PeerSave {
                heard_at: Tick::START,
                allowance,
            };
            let saving = ids
                .map(HostId::of_member)
                .into_iter()
                .zip(allowances.iter().map(save));
            allowance_of_majority(&members, &saving.collect())
        };
        assert_eq!(with(&[10]), u64::MAX);
        assert_eq!(with(&[10, 20]), 20);
        assert_eq!(with(&[10, 30, 20]), 20);
    }
}
