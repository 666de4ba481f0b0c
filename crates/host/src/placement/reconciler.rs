//! The reconciler makes the placed replicas on this host match the catalog. Only it creates and
//! destroys them.
//!
//! Each review compares one replica with its record, and takes one step. The life cycle of groups
//! does the blocking work of these steps.
//!
//! ```text
//! WritingMetadata -> Closed -> Opening -> Running -> Closing -> Closed
//!                    Closed -> PersistingRemoval -> RemovalPending -> RemovingData -> RemovingMetadata
//! ```
//!
//! The metadata of a replica is written to the WAL first and removed last, so a restart finds all
//! data, and finishes an interrupted destruction. The next incarnation begins only when the
//! metadata is gone.
//!
//! Before it creates or destroys a replica, the host persists the index of the catalog that demands
//! this. So a restart, in which the catalog applies old commands again, cannot undo the decision.

mod children;
mod opening;
mod replaced;
mod running;
mod splits;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::{io, mem};

use metrics::gauge;
use serde::{Deserialize, Serialize};

use self::children::Refusals;
use self::opening::{PendingOpen, WaitingBackup};
use self::versions::Versions;
use super::catalog::GroupChange;
use super::copy::CatalogCopy;
use super::kinds::{Kind, Kinds};
use super::machine::{decode, encode};
use super::record::{BackupToken, Record};
use super::{GroupInfo, PlacementError};
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::files::AnyFiles;
use crate::group::{Groups, GroupsView, LifeCycle, LifeDone, RunningGroup};
use crate::log::{Batch, GroupId, GroupLog};
use crate::membership::{CATALOG, ClusterChange, RESERVED, ReplicaId};
use crate::small::{IdMap, SortedMap};
use crate::status::notice::Notice;
use crate::status::problem::Problem;
use crate::storage::{PLACED, Storage, Written, read_on_disk, write_to_recover};
use crate::tuning::{ELECTION_TICKS, MAX_REOPEN_TICKS};

/// The parts that the reconciler directs.
pub(crate) struct ReconcilerContext<'a> {
    pub(crate) catalog: &'a mut CatalogCopy,
    pub(crate) groups: &'a mut Groups,
    pub(crate) life_cycle: &'a mut LifeCycle,
    pub(crate) storage: &'a mut Storage,
}

/// The stored identity of a placed replica on this host.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReplicaMetadata {
    pub(crate) replica: ReplicaId,
    pub(crate) name: String,
    pub(crate) kind: String,
    /// A recovery can lose the record that says this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_inert: bool,
}

pub(crate) fn read_replica_metadata(log: &GroupLog<AnyFiles>) -> Option<ReplicaMetadata> {
    decode(&log.value(PLACED)?)
}

pub(crate) fn write_replica_metadata(batch: &mut Batch, id: GroupId, metadata: &ReplicaMetadata) {
    batch.put(id, PLACED, &encode(metadata));
}

impl ReconcilerContext<'_> {
    /// Returns whether a recovery has frozen the local replica, and the copy of the catalog does
    /// not have its result yet.
    fn awaits_recovery(&self, id: GroupId, record: &Record) -> bool {
        let freeze = self.storage.recovery_freeze(id);
        planted!(ChosenDestroyed => let freeze = freeze.filter(|freeze| {
            let log = self.storage.log(id);
            log.term(log.last_index()).is_ok_and(|it| it.0 < freeze.term)
        }));
        record.awaits(freeze)
    }
}

impl ReplicaMetadata {
    pub(super) fn info(&self, id: GroupId) -> GroupInfo {
        GroupInfo {
            id: id.0,
            name: self.name.clone(),
            replica: self.replica.0,
        }
    }
}

enum ReplicaStage {
    WritingMetadata,
    Closed,
    Opening(Box<PendingOpen>),
    Running,
    Closing,
    /// The destruction is decided, but the index of the catalog with this decision is not durable
    /// yet.
    PersistingRemoval,
    RemovalPending,
    /// A job saves the writes that a recovery has dropped.
    SettingAside {
        /// The job stores the name of its file here.
        file: Arc<OnceLock<String>>,
        /// Whether the replica is destroyed afterwards, or only stays closed.
        is_removal_pending: bool,
    },
    RemovingData,
    RemovingMetadata,
}

struct Incarnation {
    metadata: ReplicaMetadata,
    stage: ReplicaStage,
    /// Whether the state machine has data that belongs to no log.
    has_leftovers: bool,
    /// Whether the last opening has needed a damaged snapshot.
    lacks_state: bool,
    /// Whether the writes that a recovery has dropped are safe.
    is_set_aside: bool,
    /// The tick from which the timeout of a split counts.
    frozen_since: Option<Tick>,
    refusals: Option<Refusals>,
    /// The group on this host that was last seen frozen with the first state of this one.
    parent: Option<GroupId>,
    /// The tick since which the next incarnation has waited for the end of this one.
    blocks_since: Option<Tick>,
}

/// Why a replica does not work, since which tick, and the tick of the next attempt.
struct ReplicaFailure {
    error: Option<String>,
    since: Tick,
    retry_at: Tick,
}

/// A replica has just begun to work after a failure. Another failure before `until` continues the
/// earlier one.
struct ReplicaProbation {
    failed_since: Tick,
    until: Tick,
}

#[derive(Default)]
pub(crate) struct Reconciler {
    pub(crate) kinds: Kinds,
    versions: Versions,
    /// Whether the replicas of each kind open on this host, as far as it has tried.
    opens: SortedMap<String, bool>,
    incarnations: IdMap<GroupId, Box<Incarnation>>,
    failures: SortedMap<GroupId, ReplicaFailure>,
    /// The replicas that have failed recently, and work again.
    on_probation: SortedMap<GroupId, ReplicaProbation>,
    /// The groups that have to be reviewed in this round, and at the next tick.
    pub(crate) due: BTreeSet<GroupId>,
    waiting: BTreeSet<GroupId>,
    /// The groups whose openings wait for their turns. There can be very many, so they are rarely
    /// reviewed before they end.
    queued: BTreeSet<GroupId>,
    /// The groups that may be frozen for a child, and the tick since which their commands wait for
    /// it.
    parents: SortedMap<GroupId, Option<Tick>>,
    /// The backups from which groups will begin, by their tokens.
    backups: SortedMap<BackupToken, WaitingBackup>,
    /// The notices about the last replicas that were set aside.
    pub(crate) set_aside: Vec<Notice>,
    /// The commands for the first group.
    pub(crate) cluster_changes: Vec<ClusterChange>,
    /// The groups that have just ceased to be inert.
    pub(crate) activated: Vec<GroupId>,
}

impl Reconciler {
    /// Finds the placed replicas in the WAL after a start.
    pub(crate) fn resume(&mut self, life_cycle: &mut LifeCycle, storage: &Storage) {
        for id in storage.logged_groups() {
            if let Some(metadata) = read_replica_metadata(&storage.log(id)) {
                self.add(id, metadata, ReplicaStage::Closed, life_cycle);
                self.due.insert(id);
            }
        }
    }

    /// Begins to track a replica at this stage, and lets the life cycle treat its group as placed.
    fn add(
        &mut self,
        id: GroupId,
        metadata: ReplicaMetadata,
        stage: ReplicaStage,
        life_cycle: &mut LifeCycle,
    ) {
        life_cycle.set_placed(id, true);
        let incarnation = Incarnation {
            metadata,
            stage,
            has_leftovers: false,
            lacks_state: false,
            is_set_aside: false,
            frozen_since: None,
            refusals: None,
            parent: None,
            blocks_since: None,
        };
        self.incarnations.insert(id, Box::new(incarnation));
    }

    /// Sets the stage of the local replica of a group, if there is one.
    fn enter(&mut self, id: GroupId, stage: ReplicaStage) {
        if let Some(incarnation) = self.incarnations.get_mut(&id) {
            // A further recovery can let such a replica run again.
            incarnation.is_set_aside &= !matches!(stage, ReplicaStage::Opening(_));
            incarnation.stage = stage;
        }
    }

    /// Returns whether the replica of a group is being destroyed.
    pub(crate) fn is_leaving(&self, id: GroupId) -> bool {
        let stage = self.incarnations.get(&id).map(|it| &it.stage);
        matches!(
            stage,
            Some(
                ReplicaStage::PersistingRemoval
                    | ReplicaStage::RemovalPending
                    | ReplicaStage::SettingAside {
                        is_removal_pending: true,
                        ..
                    }
                    | ReplicaStage::RemovingData
                    | ReplicaStage::RemovingMetadata
            )
        )
    }

    /// Returns the groups whose last opening has needed a damaged snapshot.
    pub(crate) fn without_state(&self) -> impl Iterator<Item = GroupId> {
        let all = self.incarnations.iter();
        all.filter(|(_, incarnation)| incarnation.lacks_state)
            .map(|(&id, _)| id)
    }

    pub(crate) fn metadata_of(&self, id: GroupId) -> Option<&ReplicaMetadata> {
        self.incarnations.get(&id).map(|it| &it.metadata)
    }

    /// Returns why the replica of a group has stopped, or cannot be opened.
    pub(crate) fn error_of(&self, id: GroupId) -> Option<&String> {
        self.failures.get(&id)?.error.as_ref()
    }

    /// Returns the replicas that should run, but have stopped or cannot be opened.
    pub(super) fn failed(&self, groups: &GroupsView) -> impl Iterator<Item = (GroupInfo, &String)> {
        let ids = self.failures.keys().copied();
        let stopped = ids.filter(|&it| !groups.contains(it) && !self.is_leaving(it));
        stopped.filter_map(|id| Some((self.metadata_of(id)?.info(id), self.error_of(id)?)))
    }

    pub(super) fn kind_of(&self, metadata: &ReplicaMetadata) -> Option<Arc<Kind>> {
        self.kinds.0.get(&metadata.kind).cloned()
    }

    /// Returns the running replica of a group. For the catalog, returns all placed ones.
    pub(super) fn running<'a>(
        &'a self,
        of: GroupId,
        groups: &'a GroupsView,
    ) -> impl Iterator<Item = (&'a ReplicaMetadata, &'a RunningGroup)> {
        let all = self.incarnations_of(of);
        all.filter_map(|(&id, it)| Some((&it.metadata, groups.get(id)?)))
    }

    /// Returns the local replica of a group, in any stage. For the id of the catalog, returns those
    /// of all groups.
    fn incarnations_of(&self, of: GroupId) -> impl Iterator<Item = (&GroupId, &Incarnation)> {
        let ids = match of {
            CATALOG => GroupId(0)..=GroupId(u64::MAX),
            _ => of..=of,
        };
        let all = self.incarnations.iter_from(*ids.start());
        all.take_while(move |&(id, _)| ids.contains(id))
            .map(|(id, incarnation)| (id, &**incarnation))
    }

    /// Records that a replica does not work. Without an error, it runs and reports its problem
    /// itself. The backoff before the next attempt is as long as the failure has lasted, within
    /// limits. A failure during the probation continues the earlier one.
    pub(crate) fn fail(&mut self, id: GroupId, error: Option<String>, now: Tick) {
        if self.incarnations.contains_key(&id) {
            let earlier = self
                .on_probation
                .remove(&id)
                .map_or(now, |it| it.failed_since);
            let since = self.failures.get(&id).map_or(earlier, |it| it.since);
            let retry_at = now + (now - since).clamp(2, MAX_REOPEN_TICKS);
            let failure = ReplicaFailure {
                error,
                since,
                retry_at,
            };
            self.failures.insert(id, failure);
            self.waiting.insert(id);
        }
    }

    /// Records whether the replica of `id` has opened, as evidence of whether its kind works on
    /// this host. Once a replica of the kind has opened, only the failure of an empty replica
    /// counts against the kind. Any other replica can fail because of its own data.
    fn note_opening(&mut self, id: GroupId, has_opened: bool, local: &ReconcilerContext<'_>) {
        let is_empty = || {
            let record = local.catalog.record(id);
            !local.storage.has_entries(id) && record.is_some_and(|it| it.initial_source.is_none())
        };
        let kind = self.incarnations[&id].metadata.kind.clone();
        let opens = self.opens.entry(kind).or_default();
        *opens = has_opened || *opens && !is_empty();
    }

    /// Returns the kinds of which a new replica would probably not open on this host.
    pub(super) fn failing_kinds(&self) -> impl Iterator<Item = String> {
        let failing = self.opens.iter().filter(|&(_, &opens)| !opens);
        failing.map(|(kind, _)| kind.clone())
    }

    fn may_retry(&self, id: GroupId, now: Tick) -> bool {
        self.failures.get(&id).is_none_or(|it| now >= it.retry_at)
    }

    /// Records broken replicas as failed, and schedules the groups that wait for another review.
    /// `arriving` are the groups whose snapshots this host is receiving.
    pub(crate) fn tick(&mut self, groups: &mut Groups, storage: &Storage, arriving: &[GroupId]) {
        self.limit_waiting_parents(groups, storage, arriving);
        if groups.now() % ELECTION_TICKS == 0 {
            for group in groups.awake().filter(|it| it.is_broken()) {
                self.fail(group.id(), None, groups.now());
            }
            gauge!("almadia_placed_replicas").set(self.incarnations.len() as f64);
        }
        self.due.append(&mut self.waiting);
        let limits = &groups.settings.limits;
        if limits.is_time_for(self.queued.len(), ELECTION_TICKS, groups.now()) {
            self.due.append(&mut self.queued);
        }
    }

    /// Schedules the review of a queued replica, if this job of the life cycle has ended its
    /// opening.
    pub(crate) fn note(&mut self, done: &LifeDone) {
        if let LifeDone::Opened(key, _) = done {
            self.due.extend(self.queued.take(&key.group));
            self.hasten(key.group);
        }
    }

    /// Reviews a replica in this round if it waits for a tick, because it has made progress. The
    /// writes of its parent can wait for the same progress.
    pub(crate) fn hasten(&mut self, id: GroupId) {
        if self.waiting.remove(&id) {
            let parent = self.incarnations.get(&id).and_then(|it| it.parent);
            self.due
                .extend(parent.and_then(|it| self.waiting.take(&it)));
            self.due.insert(id);
        }
    }

    /// Takes the next step with each replica that is due.
    pub(crate) fn review(&mut self, local: &mut ReconcilerContext<'_>) {
        if local.catalog.is_usable() {
            for id in mem::take(&mut self.due) {
                let has_next_step = self.review_one(id, local);
                let is_blocked = self.report_blocked(id, local);
                if has_next_step || is_blocked {
                    self.waiting.insert(id);
                }
            }
        }
    }

    /// Compares the local replica of a group with the catalog, and takes the next step to create,
    /// open, close or destroy it. Returns whether the next tick has to review the group again.
    fn review_one(&mut self, id: GroupId, local: &mut ReconcilerContext<'_>) -> bool {
        let record = local.catalog.view.catalog.records.get(&id).cloned();
        let record = record.as_deref();
        let now = local.groups.now();
        let assigned = record.and_then(|it| Some((it.replica_on(local.storage.me())?, it)));
        let Some(Incarnation {
            metadata, stage, ..
        }) = self.incarnations.get(&id).map(Box::as_ref)
        else {
            // Only an adopted group has an id outside the range of the catalog. It can already have
            // data on this host.
            if !RESERVED.contains(&id) {
                if let Some(waits) = record.and_then(|it| self.take_over(id, it, local)) {
                    return waits;
                }
            }
            return assigned
                .is_some_and(|(replica, record)| self.create_replica(id, replica, record, local));
        };
        let own = metadata.replica;
        let wanted = record.filter(|it| it.is_adopting || it.replicas.contains(&own));
        match (stage, wanted) {
            (
                ReplicaStage::WritingMetadata
                | ReplicaStage::PersistingRemoval
                | ReplicaStage::RemovingData
                | ReplicaStage::RemovingMetadata,
                _,
            ) => {
                return false;
            }
            (ReplicaStage::Opening(_), _) => {
                self.poll_opening(id, local);
                if let Some(record) = wanted {
                    if local.life_cycle.is_opening(id) {
                        self.report_health(id, own, record, local);
                    } else if local.life_cycle.is_queued(id) {
                        self.queued.insert(id);
                        return false;
                    }
                }
            }
            (ReplicaStage::Running, Some(record)) if local.groups.contains(id) => {
                let has_work = self.drive_replica(id, record, local);
                let is_watched = self.report_health(id, own, record, local);
                return has_work || is_watched;
            }
            (ReplicaStage::Running, _) => {
                local.life_cycle.close_at_once(id, local.groups);
                self.enter(id, ReplicaStage::Closing);
            }
            (ReplicaStage::Closing | ReplicaStage::Closed, _)
                if local.life_cycle.is_using(id, local.groups) => {}
            (ReplicaStage::Closing, _) => self.enter(id, ReplicaStage::Closed),
            (ReplicaStage::Closed, Some(record)) => {
                self.report_health(id, own, record, local);
                if self.may_retry(id, now) {
                    self.open(id, record, local);
                }
            }
            (ReplicaStage::Closed, None) => self.dispose(id, own, record, local),
            (ReplicaStage::RemovalPending, _) if self.may_retry(id, now) => {
                self.begin_removing_data(id, local)
            }
            (ReplicaStage::RemovalPending | ReplicaStage::SettingAside { .. }, _) => {}
        }
        true
    }

    /// Decides about the data of the closed replica `own`, which the catalog no longer lists.
    /// `record` is `None` for a deleted group.
    fn dispose(
        &mut self,
        id: GroupId,
        own: ReplicaId,
        record: Option<&Record>,
        local: &mut ReconcilerContext<'_>,
    ) {
        // A recovery may choose this replica.
        if record.is_some_and(|it| local.awaits_recovery(id, it)) {
            return;
        }
        match record.and_then(|it| Some((it.replica_on(local.storage.me())?, it))) {
            // A host that was given up has returned. Its replica is the last copy if the recovered
            // one gets lost too.
            None if record.is_some_and(Record::lacks_voters_since_recovery) => {
                self.begin_setting_aside(id, local);
            }
            // A recovery continues with this data, under a new id.
            Some((new, record))
                if record.recovered_from == Some(own) && record.founders == [new] =>
            {
                let must_wait = self.create_replica(id, new, record, local);
                if !must_wait {
                    // The flag lets the next opening continue with this replica as the only member.
                    write_to_recover(&mut local.storage.batch, id, true);
                }
            }
            Some(_) | None => {
                self.failures.remove(&id);
                self.on_probation.remove(&id);
                self.enter(id, ReplicaStage::PersistingRemoval);
                local
                    .catalog
                    .store_acted(Written::Incarnation(id), local.storage);
            }
        }
    }

    /// Begins to remove the data of a replica. Only its kind knows the data of a state machine with
    /// its own disk, so the metadata stays until that is removed.
    fn begin_removing_data(&mut self, id: GroupId, local: &mut ReconcilerContext<'_>) {
        if self.begin_setting_aside(id, local).is_some() {
            return;
        }
        let metadata = &self.incarnations[&id].metadata;
        // A recovery can forbid the removal, because the disk of the state machine may have the
        // latest state.
        let keeps_data = local
            .storage
            .recovery_freeze(id)
            .is_some_and(|it| it.keeps_data);
        let has_data = read_on_disk(&local.storage.log(id)).is_some();
        let group = metadata.info(id);
        let kind = self.kind_of(metadata);
        let kind_name = metadata.kind.clone();
        let remove = move || match kind {
            _ if keeps_data => Ok(()),
            Some(kind) => (kind.remove)(&group),
            None if has_data => Err(io::Error::other(PlacementError::UnknownKind(kind_name))),
            None => Ok(()),
        };
        local.life_cycle.remove_files(id, Some(Box::new(remove)));
        self.enter(id, ReplicaStage::RemovingData);
    }

    /// Takes the next step that turns the local replica of a group on all hosts into a placed one.
    /// The first group records the adoption, the old replica closes, and then it gets its metadata.
    /// If the first group has deleted the group meanwhile, the catalog is asked to delete it too.
    ///
    /// Returns `None` if this host has no such replica, so that the caller can create a new one.
    /// Otherwise returns whether the next tick has to review the group again.
    fn take_over(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) -> Option<bool> {
        if local.life_cycle.is_deleted(id) {
            if !record.is_deleted() {
                local.catalog.propose_for(id, GroupChange::Delete);
            }
            return Some(!record.is_deleted());
        }
        if !local.life_cycle.is_adopted(id) {
            // Afterwards, no call can open the group again on a host that has destroyed its
            // replica.
            self.cluster_changes.push(ClusterChange::Adopt(id));
        } else if local.life_cycle.is_using(id, local.groups) {
            local.life_cycle.close_at_once(id, local.groups);
        } else if local.life_cycle.listed().contains(&id) {
            self.create_replica(id, local.storage.me().member(), record, local);
        } else {
            return None;
        }
        Some(true)
    }

    /// Begins a new replica on this host by writing its metadata to the WAL. Returns true if this
    /// has to wait because the disk is full: the remaining space is reserved for votes.
    fn create_replica(
        &mut self,
        id: GroupId,
        replica: ReplicaId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) -> bool {
        if !local.storage.is_disk_full() {
            let metadata = ReplicaMetadata {
                replica,
                name: record.description.name.clone(),
                kind: record.description.kind.clone(),
                is_inert: record.description.is_inert(),
            };
            write_replica_metadata(&mut local.storage.batch, id, &metadata);
            local
                .catalog
                .store_acted(Written::Incarnation(id), local.storage);
            self.add(
                id,
                metadata,
                ReplicaStage::WritingMetadata,
                local.life_cycle,
            );
        }
        local.storage.is_disk_full()
    }

    /// Continues after a step of a replica has become durable.
    pub(crate) fn written(
        &mut self,
        id: GroupId,
        life_cycle: &mut LifeCycle,
        storage: &mut Storage,
    ) {
        match self.incarnations.get(&id).map(|it| &it.stage) {
            Some(ReplicaStage::WritingMetadata) => self.enter(id, ReplicaStage::Closed),
            Some(ReplicaStage::PersistingRemoval) => self.enter(id, ReplicaStage::RemovalPending),
            Some(ReplicaStage::RemovingMetadata) => {
                self.incarnations.remove(&id);
                life_cycle.set_placed(id, false);
                // The WAL now has garbage, whose cleanup is not urgent.
                storage.note_entries_removed(false);
            }
            Some(_) | None => {}
        }
        self.due.insert(id);
    }

    /// Takes the result of the job that has removed the data of a replica, or has set it aside.
    /// After a removal, deletes the group from the WAL, including its metadata. After an error, the
    /// reconciler retries later.
    pub(crate) fn cleared(
        &mut self,
        id: GroupId,
        result: Result<(), String>,
        now: Tick,
        storage: &mut Storage,
    ) {
        if self.end_setting_aside(id, &result, now).is_some() {
            return;
        }
        if let Err(error) = result {
            self.fail(
                id,
                Some(format!("its data cannot be removed: {error}")),
                now,
            );
            return self.enter(id, ReplicaStage::RemovalPending);
        }
        storage
            .event_log
            .record(LogLine::info("this host has destroyed its replica").group(id));
        self.failures.remove(&id);
        self.on_probation.remove(&id);
        self.enter(id, ReplicaStage::RemovingMetadata);
        storage.report(Written::Incarnation(id)).remove(id);
    }

    /// Returns a problem for each replica that has failed with an error, except those whose ended
    /// state machine the life cycle still has.
    pub(crate) fn problems(&self, life_cycle: &LifeCycle) -> impl Iterator<Item = Problem> {
        let failures = self
            .failures
            .iter()
            .filter(|&(&id, _)| !life_cycle.has_ended(id));
        failures.filter_map(|(id, it)| {
            Some(Problem::ReplicaFailed {
                group: id.0,
                error: it.error.clone()?,
                group_name: None,
            })
        })
    }

    /// Asserts that only replicas with metadata run, and that no replica loses its data while it
    /// runs.
    pub(crate) fn check_invariants(&self, groups: &GroupsView) {
        for group in groups.all().filter(|it| it.is_placed()) {
            let id = group.id();
            let replica = group.replica_id();
            // An adopted group can apply a directive before its host has taken it over.
            if !RESERVED.contains(&id) && !self.incarnations.contains_key(&id) {
                continue;
            }
            let is_open = self.incarnations.get(&id).is_some_and(|it| {
                it.metadata.replica == replica
                    && matches!(it.stage, ReplicaStage::Opening(_) | ReplicaStage::Running)
            });
            assert!(
                is_open,
                "replica {replica} of group {id} runs outside of its incarnation"
            );
        }
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin::<ReplicaMetadata>("mark", encode, decode);
}
