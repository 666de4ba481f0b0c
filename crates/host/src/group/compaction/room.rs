//! Which writes the log accepts, and the order in which waiting leaders get room.

use std::collections::{BTreeSet, VecDeque};
use std::mem;

use almadia::Message;

use super::Compaction;
use crate::clock::Tick;
use crate::group::groups::{Groups, GroupsView};
use crate::group::raft::write_bytes;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::situations::situation;
use crate::storage::Storage;
use crate::tuning::{ELECTION_TICKS, GROUP_BYTES};

/// A period in which writes have to wait for room in the log.
#[derive(Clone, Copy)]
struct Shortage {
    since: Tick,
    last_wait: Tick,
}

#[derive(Default)]
pub(super) struct RoomWaiters {
    /// The groups whose writes wait for room in the log, in the order in which they get it.
    queued: VecDeque<GroupId>,
    /// The groups that may append one write without room. Each failed attempt to save a state
    /// allows one, because a command can remove the cause of the failure, for example by deleting
    /// data.
    pub(super) probes: BTreeSet<GroupId>,
    shortage: Option<Shortage>,
    /// Whether no leader may append writes, because a backup chooses its consistent cut.
    is_paused: bool,
}

impl RoomWaiters {
    /// Queues a leader that has used up its room in the log and still has writes.
    pub(super) fn wait(&mut self, group: &mut RunningGroup) {
        // This also ends its permission to append one write without room.
        self.probes.remove(&group.id());
        if group.is_leader() && group.raft.has_writes() && !mem::replace(&mut group.is_queued, true)
        {
            // The first group goes first, unless it is busy itself.
            if group.id() == FIRST_GROUP && group.committed() == group.last_entry().index {
                self.queued.push_front(group.id())
            } else {
                self.queued.push_back(group.id())
            }
        }
    }

    /// Begins or extends the period in which writes lack room, which `is_lacking` measures.
    fn note_wait(&mut self, now: Tick) {
        let since = self.shortage.map_or(now, |shortage| shortage.since);
        self.shortage = Some(Shortage {
            since,
            last_wait: now,
        });
    }

    /// Returns whether writes have been waiting for room for more than an election timeout.
    pub(super) fn is_lacking(&self, now: Tick) -> bool {
        self.shortage
            .is_some_and(|shortage| now - shortage.since > ELECTION_TICKS)
    }

    /// Ends the period of shortage if no write has had to wait recently, and forgets the groups
    /// that no longer wait.
    pub(super) fn tick(&mut self, groups: &mut Groups) {
        self.shortage
            .take_if(|shortage| groups.now() - shortage.last_wait > ELECTION_TICKS / 2);
        self.probes.retain(|&id| groups.contains(id));
        self.queued.retain(|&id| {
            groups.get_mut(id).is_some_and(|group| {
                group.is_queued &= group.is_leader() && group.raft.has_writes();
                group.is_queued
            })
        });
    }
}

impl Compaction {
    /// Returns the number of bytes that the log still accepts for the writes of this group.
    fn room_of(&self, id: GroupId, groups: &GroupsView, storage: &Storage) -> u64 {
        // A group is stuck if it has not removed its old entries in time. The log has moved them
        // into kept files, but they still count against the room of this group.
        let stuck = self.demands.get(&id).filter(|it| it.is_stuck(groups.now()));
        let room = storage.room_of(id);
        let charged = stuck.map_or(0, |it| {
            let ahead = self.uncommitted_history(id, it.kept_bytes, groups);
            situation(
                "uncommitted history takes the last room",
                (1..=ahead).contains(&room),
            );
            self.charged_bytes(id) + ahead
        });
        room.saturating_sub(charged)
    }

    /// Like `room_of`, but also limited by the throttling for large saves and by the window of the
    /// disk. The catalog is exempt from both.
    fn paced_room_of(&self, id: GroupId, groups: &GroupsView, storage: &Storage) -> u64 {
        let window = if id == CATALOG {
            u64::MAX
        } else {
            storage.window_room()
        };
        (self.room_of(id, groups, storage))
            .min(self.large.allowance_left(id, storage))
            .min(window)
    }

    /// Stops or resumes the writes of all leaders on this host. A backup pauses them while it
    /// chooses a common moment of all groups.
    pub(crate) const fn pause_writes(&mut self, is_paused: bool) {
        self.room.is_paused = is_paused;
    }

    /// Returns the number of bytes that a leader may append now. After a failed save, this is at
    /// least 1, so that one command can remove the cause. That exception ends near twice the limit
    /// of the log.
    pub(crate) fn room_to_append(
        &self,
        id: GroupId,
        groups: &GroupsView,
        storage: &Storage,
    ) -> u64 {
        if self.room.is_paused {
            return 0;
        }
        // `GROUP_BYTES` leaves room for the votes and the stored values of each group.
        // `write_queue_room` is limited only on a nearly full disk.
        let needed =
            || storage.used_bytes() + self.charged_bytes(id) + groups.len() as u64 * GROUP_BYTES;
        let may_probe = self.room.probes.contains(&id)
            && storage.write_queue_room() > 0
            && needed() < storage.max_bytes().saturating_mul(15) / 8;
        self.paced_room_of(id, groups, storage)
            .min(self.repairs.room_of(id).unwrap_or(u64::MAX))
            .max(may_probe.into())
    }

    /// Returns whether a follower may process a message, and counts accepted entries against the
    /// room of the log. Only a message with users' writes can be refused, when the log or the disk
    /// lacks room. The caller then drops the message, and the leader sends its entries again.
    pub(crate) fn accepts(
        &mut self,
        id: GroupId,
        message: &Message,
        groups: &mut Groups,
        storage: &mut Storage,
    ) -> bool {
        let bytes = write_bytes(message);
        if bytes == 0 {
            return true;
        }
        let Some(group) = groups.get(id) else {
            return true;
        };
        // A group that has only uncommitted entries needs further ones to commit them. Its leader
        // limits their size. Only a group with a demand has less room than the log.
        let has_demand = self.demands.contains_key(&id);
        let room = if has_demand && group.committed().0 > group.raft.log_start() {
            self.room_of(id, groups, storage)
        } else {
            storage.room_of(id)
        };
        // A follower that keeps refusing entries counts as making no progress. On a full disk, a
        // part of the reserve must remain for votes and cleaning. Accepted bytes are counted at
        // once, because they reach the batch only at the end of the round.
        if room == 0 {
            self.room.note_wait(groups.now());
            if let Some(group) = groups.touch(id) {
                group.note_refusal();
            }
        } else if storage.exhausts_reserve(id, bytes) {
            return false;
        } else {
            storage.accept(bytes);
            if let Some(group) = groups.get_mut(id) {
                group.note_acceptance();
            }
        }
        room > 0
    }

    /// Removes and returns the next group whose writes have waited for room, if the log has room
    /// again.
    pub(crate) fn next_with_room(
        &mut self,
        groups: &mut Groups,
        storage: &Storage,
    ) -> Option<GroupId> {
        if self.room.queued.is_empty() || self.room.is_paused {
            return None;
        }
        let has_room = |&id| self.paced_room_of(id, groups, storage) > 0;
        // The catalog has extra room and ignores the window of the disk, because its commands
        // delete and move the other groups.
        let is_catalog_next =
            || groups.get(CATALOG).is_some_and(|it| it.is_queued) && has_room(&CATALOG);
        if storage.window_room() == 0 && storage.room() > 0 && !is_catalog_next() {
            // The disk is busy, but the log is not full.
            return None;
        }
        let position = if storage.room() > 0 || is_catalog_next() {
            self.room.queued.iter().position(has_room)
        } else {
            None
        };
        let queued = &mut self.room.queued;
        let Some(id) = position.and_then(|at| queued.remove(at)) else {
            self.room.note_wait(groups.now());
            return None;
        };
        if let Some(group) = groups.get_mut(id) {
            group.is_queued = false;
        }
        Some(id)
    }
}
