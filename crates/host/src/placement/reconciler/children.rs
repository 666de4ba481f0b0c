//! A host keeps the whole state of a parent until it has the child of its split, because the hosts
//! with the other copies can get lost.
//!
//! The other half leaves a replica in two ways: through the command of the split, and through a
//! snapshot from after it. Both wait for the child. They wait only for a limited time while the
//! group has a leader, because the child may never work on this host.
//!
//! A child can have split again, and then have left this host. The catalog does not record such
//! descent, but descendants have higher ids. So a host that has missed a split waits for all later
//! groups that it should have had from their beginning. Unlike a child, such a group cannot be
//! copied from the parent. If the other hosts get lost meanwhile, the parent sets its whole state
//! aside, and continues. It does the same if its child is deleted while no other replica of the
//! parent runs.

use super::{Reconciler, ReconcilerContext, ReplicaStage};
use crate::clock::Tick;
use crate::group::{Groups, GroupsView, RunningGroup};
use crate::log::{GroupId, NO_GROUP};
use crate::membership::RESERVED;
use crate::placement::copy::CatalogCopy;
use crate::placement::record::Record;
use crate::storage::Storage;
use crate::transport::Announcement;
use crate::tuning::{ELECTION_TICKS, SPLIT_TICKS};

/// The snapshots that a replica has refused since it has last had all its children.
#[derive(Clone, Copy)]
pub(super) struct Refusals {
    last_tick: Tick,
    waited: u64,
}

/// Returns the term of a recovery whose end this replica has not applied yet.
fn unfinished_recovery(group: &RunningGroup, storage: &Storage) -> Option<u64> {
    let applied = group.term_at(group.applied);
    let recovery = storage.recovery_freeze(group.id()).map(|it| it.term);
    recovery.filter(|&it| it > applied.map_or(0, |it| it.0))
}

/// Returns whether other hosts probably have the data of a group: it has a leader, and no recovery
/// is in progress.
fn has_other_copies(group: &RunningGroup, storage: &Storage) -> bool {
    group.leader().is_some() && unfinished_recovery(group, storage).is_none()
}

/// Returns whether this replica may be the last copy: a recovery is in progress, or it has no
/// leader. The second case counts only two election timeouts after the opening, because a restarted
/// replica needs time to hear its leader.
fn is_alone(group: &RunningGroup, storage: &Storage) -> bool {
    unfinished_recovery(group, storage).is_some()
        || !has_other_copies(group, storage) && group.age() > 2 * ELECTION_TICKS
}

/// Returns whether the child of a split may begin with a local copy of the frozen `parent`.
///
/// A service whose program can still be rolled back normally may not, because the old program could
/// be unable to read the copy. The child then gets its state from another host. The exception is a
/// parent that waits for its child after a successful split, and may have the last copy of the
/// data.
pub(super) fn may_copy(parent: &RunningGroup, storage: &Storage) -> bool {
    parent
        .service()
        .is_none_or(|it| !it.can_program_roll_back())
        || parent.awaits_child() && is_alone(parent, storage)
}

impl Reconciler {
    /// Returns whether this host still waits for the first data of a group that may descend from
    /// `parent`. The caller then keeps the state of `parent`, which may contain this data.
    ///
    /// Each group with an id above `known` counts if it has a founding replica here that is empty
    /// and has not failed. A child of `parent` with an id above `last_child` does not count,
    /// because its split waits for `parent` to continue.
    fn lacks_descendant(
        &self,
        parent: GroupId,
        known: GroupId,
        last_child: GroupId,
        catalog: &CatalogCopy,
        storage: &Storage,
    ) -> bool {
        let mut later = catalog.view.catalog.records.range(GroupId(known.0 + 1)..);
        later.any(|(&id, record)| {
            RESERVED.contains(&id)
                && record.begins_on(storage.me())
                && (id <= last_child || record.parent() != Some(parent))
                && !storage.has_entries(id)
                && !self.failures.contains_key(&id)
        })
    }

    /// Decides whether a parent that is frozen for a split may apply its command, which drops the
    /// data of the child. If this host still needs that data, it offers the state to the child
    /// first. If the state may be the last copy, it is set aside first.
    pub(super) fn copy_for_child(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) {
        let Some((group, child)) = local.groups.get(id).and_then(|it| Some((it, it.child()?)))
        else {
            return;
        };
        self.parents.entry(id).or_default();
        let is_wanted = match local.catalog.record(child) {
            Some(new) => new.begins_on(local.storage.me()),
            // The catalog may not have reached this host yet.
            None => {
                !local.catalog.view.catalog.has_issued(child)
                    && unfinished_recovery(group, local.storage)
                        .is_none_or(|it| it > record.recovery_term())
            }
        };
        let storage = &*local.storage;
        let is_command_waiting = group.awaits_child();
        // After a disaster, an operator deletes a child of which no copy is left.
        let is_deleted = !is_wanted && local.catalog.record(child).is_none();
        let has_copies = has_other_copies(group, storage);
        let is_alone = is_alone(group, storage);
        let lacks_descendant = || self.lacks_descendant(id, child, child, local.catalog, storage);
        let is_kept_elsewhere = !is_deleted || is_command_waiting && has_copies;
        let may_be_last_copy = || is_alone || !has_copies && lacks_descendant();
        // A recovery can commit a freeze of the split that the child has never seen. The command of
        // the split rules this out.
        let is_state_final = || is_command_waiting || storage.recovery_freeze(id).is_none();
        if storage.has_entries(child) || !is_wanted && is_kept_elsewhere && !lacks_descendant() {
            local.groups.release_child(id, child);
        } else if !is_wanted && is_command_waiting && may_be_last_copy() {
            group.applier.set_state_aside_first();
            local.groups.release_child(id, child);
        } else if is_wanted && is_state_final() && may_copy(group, storage) {
            self.offer_state(child, id, local);
        }
    }

    /// Lets a child begin with the state of its parent. If the child already runs without any data,
    /// closes it, so that its next opening copies this state.
    fn offer_state(&mut self, child: GroupId, parent: GroupId, local: &mut ReconcilerContext<'_>) {
        let Some(incarnation) = self.incarnations.get_mut(&child) else {
            return;
        };
        incarnation.parent = Some(parent);
        let running = local.groups.get(child);
        let is_empty = running.is_some_and(|it| it.last_entry().index.0 == 0);
        if is_empty && matches!(incarnation.stage, ReplicaStage::Running) {
            local.life_cycle.close_at_once(child, local.groups);
            incarnation.stage = ReplicaStage::Closing;
            self.due.insert(child);
        }
    }

    /// Stops a frozen parent from waiting forever for the local replica of its child. The parent
    /// may apply its command of the split after `SPLIT_TICKS`, or as soon as the child has failed
    /// here. Other hosts must have the data, because the command drops the half of the child.
    ///
    /// `arriving` are the groups whose snapshots this host is receiving. The timeout begins again
    /// while they include the child or a later group. This also works without the catalog.
    pub(super) fn limit_waiting_parents(
        &mut self,
        groups: &mut Groups,
        storage: &Storage,
        arriving: &[GroupId],
    ) {
        let now = groups.now();
        let failures = &self.failures;
        self.parents.retain(|&id, since| {
            let Some((group, child)) = groups.get(id).and_then(|it| Some((it, it.child()?))) else {
                return false;
            };
            let is_timed = group.awaits_child()
                && has_other_copies(group, storage)
                && arriving.iter().all(|&it| it < child);
            *since = is_timed.then(|| since.unwrap_or(now));
            if since.is_some_and(|it| failures.contains_key(&child) || now - it > SPLIT_TICKS) {
                groups.release_child(id, child);
            }
            true
        });
    }

    /// Returns whether the transfer of a snapshot to this host may begin. The sender retries a
    /// refused one. A snapshot from after a split lacks the data of the child, so it is refused for
    /// a limited time, until this host has that child.
    pub(crate) fn accepts_snapshot(
        &mut self,
        snapshot: &Announcement,
        catalog: &CatalogCopy,
        groups: &GroupsView,
        storage: &Storage,
    ) -> bool {
        let id = snapshot.group;
        let now = groups.now();
        let Some(group) = groups.get(id) else {
            return false;
        };
        // A child has a higher id than its parent, so no two snapshots wait for each other.
        let own = Some(id).filter(|it| RESERVED.contains(it));
        let known = group
            .split()
            .map_or(NO_GROUP, |it| it.last_child())
            .max(own.unwrap_or(RESERVED.start));
        let begins_here = |it: &Record| it.begins_on(storage.me());
        // The snapshot waits if it follows a split that this replica has missed, and the catalog or
        // a descendant is still missing here. An empty replica waits only if it is a founder,
        // because its own parent has waited for it.
        let waits = snapshot.last_child > known
            && (storage.has_entries(id) || catalog.record(id).is_some_and(begins_here))
            && (!catalog.view.catalog.has_issued(snapshot.last_child)
                || self.lacks_descendant(id, known, snapshot.last_child, catalog, storage));
        let is_child_arriving = snapshot.arriving.iter().any(|&it| it > known);
        let Some(incarnation) = self.incarnations.get_mut(&id) else {
            return true;
        };
        // The time does not count while the snapshot of a later group is arriving.
        let waited = match incarnation.refusals {
            None => 0,
            Some(refusals) if is_child_arriving => refusals.waited,
            // Without a sender for this snapshot, there may have been none for the child.
            Some(refusals) => refusals.waited + (now - refusals.last_tick).min(ELECTION_TICKS),
        };
        incarnation.refusals = waits.then_some(Refusals {
            last_tick: now,
            waited,
        });
        planted!(PlacedEarlySnapshot => return true);
        !waits || waited > SPLIT_TICKS
    }
}
