//! The life of the placed replicas on this host. Only the catalog creates and destroys them.
//!
//! ```text
//! marking -> closed -> opening -> running -> closing -> closed -> condemning -> clearing -> forgetting
//! ```
//!
//! A *mark* in the log names the replica. It is written first and removed last, so a restart finds all data, and repeats an interrupted
//! destruction. The next stay of the group begins only when the mark is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::{Receiver, Sender};

use crate::api::error::OpenError;
use crate::api::problem::Problem;
use crate::jobs::Queue;
use crate::membership::placed::RESERVED;
use crate::membership::roles::ClusterChange;
use crate::node::Engine;
use crate::node::event::Opened;
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::GroupInfo;
use crate::placement::catalog::GroupChange;
use crate::placement::machine::{decode, encode};
use crate::placement::record::Record;
use crate::placement::request::PlacementOutcome;
use crate::storage::Written;
use crate::storage::group::{PLACED, write_to_recover};
use crate::storage::log::GroupId;

/// The longest pause before a replica that has failed is opened again, in ticks.
const MAX_RETRY_TICKS: u64 = 10 * ELECTION_TICKS;

#[derive(Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) replica: u64,
    pub(super) name: String,
    pub(super) kind: String,
}

impl Mark {
    pub(super) fn info(&self, id: GroupId) -> GroupInfo {
        GroupInfo {
            id: id.0,
            name: self.name.clone(),
            replica: self.replica,
        }
    }
}

pub(super) struct Attempt {
    pub(super) result: Receiver<Result<Opened, OpenError>>,
    /// The group whose state is being copied.
    pub(super) parent: Option<GroupId>,
    /// The caller whose backup is being restored.
    pub(super) restorer: Option<Sender<String>>,
}

pub(super) enum Stage {
    Marking,
    Closed,
    Opening(Box<Attempt>),
    Running,
    Closing,
    Condemning,
    Clearing,
    Forgetting,
}

pub(super) struct Incarnation {
    pub(super) mark: Mark,
    pub(super) stage: Stage,
    /// Whether the state machine has data that belongs to no log.
    pub(super) has_leftovers: bool,
    /// The tick from which the time limit of a split counts.
    pub(super) frozen_since: Option<u64>,
}

/// Why a replica does not work, since which tick, and the tick of the next attempt.
pub(super) struct Failure {
    error: Option<String>,
    pub(super) since: u64,
    retry_at: u64,
}

#[derive(Default)]
pub(super) struct Incarnations {
    pub(super) all: BTreeMap<GroupId, Incarnation>,
    pub(super) failures: BTreeMap<GroupId, Failure>,
    /// The groups that have to be reviewed in this round, and at the next tick.
    pub(super) due: BTreeSet<GroupId>,
    waiting: BTreeSet<GroupId>,
    /// The groups that the first group has left to the catalog.
    pub(super) adopted: BTreeSet<GroupId>,
    /// The replicas whose files have to be removed, and whether a job is removing others.
    condemned: Vec<GroupId>,
    is_clearing: bool,
}

impl Incarnations {
    fn add(&mut self, id: GroupId, mark: Mark, stage: Stage) {
        self.all.insert(
            id,
            Incarnation {
                mark,
                stage,
                has_leftovers: false,
                frozen_since: None,
            },
        );
    }

    pub(super) fn enter(&mut self, id: GroupId, stage: Stage) {
        if let Some(stay) = self.all.get_mut(&id) {
            stay.stage = stage;
        }
    }

    /// Without an error, the replica runs and reports its problem itself.
    pub(super) fn fail(&mut self, id: GroupId, error: Option<String>, now: u64) {
        let since = self.failures.get(&id).map_or(now, |it| it.since);
        self.failures.insert(
            id,
            Failure {
                error,
                since,
                retry_at: now + (now - since).clamp(2, MAX_RETRY_TICKS),
            },
        );
        self.waiting.insert(id);
    }

    fn may_retry(&self, id: GroupId, now: u64) -> bool {
        self.failures.get(&id).is_none_or(|it| now >= it.retry_at)
    }
}

impl Engine {
    pub(super) fn find_stays(&mut self) {
        for id in self.log.groups() {
            if let Some(mark) = self.log.other(id).value(PLACED).and_then(|it| decode(&it)) {
                self.published.groups.lock().remove(&id.0);
                self.placement.stays.add(id, mark, Stage::Closed);
                self.placement.stays.due.insert(id);
            }
        }
    }

    pub(crate) fn learn_adopted(&mut self, id: GroupId) {
        self.placement.stays.adopted.insert(id);
        self.placement.stays.due.insert(id);
    }

    pub(crate) fn stay_failed(&mut self, id: GroupId, error: String) {
        if self.placement.stays.all.contains_key(&id) {
            self.placement.stays.fail(id, Some(error), self.ticks);
        }
    }

    pub(super) fn tick_stays(&mut self) {
        if self.ticks % ELECTION_TICKS == 0 {
            let broken = self
                .awake_groups()
                .filter(|it| it.is_broken())
                .map(|it| it.key().group);
            for id in broken
                .filter(|id| self.placement.stays.all.contains_key(id))
                .collect::<Vec<_>>()
            {
                self.placement.stays.fail(id, None, self.ticks);
            }
        }
        let stays = &mut self.placement.stays;
        stays.due.append(&mut stays.waiting);
        if !stays.is_clearing && !stays.condemned.is_empty() {
            self.clear_condemned();
        }
    }

    pub(super) fn review_stays(&mut self) {
        if self.placement.stays.due.is_empty() || !self.has_catalog() {
            return;
        }
        for id in std::mem::take(&mut self.placement.stays.due) {
            if self.review_stay(id) {
                self.placement.stays.waiting.insert(id);
            }
        }
    }

    /// Takes the next step with the replica of a group. Returns whether the next tick has to do this again.
    fn review_stay(&mut self, id: GroupId) -> bool {
        let record = self.placement.view.catalog.records.get(&id.0).cloned();
        if let Some(waits) = record
            .as_ref()
            .filter(|_| !RESERVED.contains(&id.0))
            .and_then(|it| self.take_over(id, it))
        {
            return waits;
        }
        let assigned = record
            .as_ref()
            .and_then(|it| Some((it.replica_on(self.me())?, &**it)));
        let Some(stay) = self.placement.stays.all.get(&id) else {
            return assigned.is_some_and(|(replica, record)| self.mark(id, replica, record));
        };
        let own = stay.mark.replica;
        let wanted = record
            .as_deref()
            .filter(|it| it.is_adopting || it.replicas.contains(&own));
        match (&stay.stage, wanted) {
            (Stage::Marking | Stage::Condemning | Stage::Clearing | Stage::Forgetting, _) => {
                return false;
            }
            (Stage::Opening(_), _) => self.poll_opening(id),
            (Stage::Running, Some(record)) if self.groups.contains_key(&id) => {
                return self.do_duties(id, record) | self.report_health(id, own, record);
            }
            (Stage::Running, _) => {
                self.close_at_once(id);
                self.placement.stays.enter(id, Stage::Closing);
            }
            (Stage::Closing | Stage::Closed, _) if self.life_cycle.is_using(id) => {}
            (Stage::Closing, _) => self.placement.stays.enter(id, Stage::Closed),
            (Stage::Closed, Some(record)) => {
                self.report_health(id, own, record);
                if self.placement.stays.may_retry(id, self.ticks) {
                    self.open_stay(id, record);
                }
            }
            (Stage::Closed, None) => match assigned
                .filter(|(new, it)| it.recovered_from == Some(own) && it.founders == [*new])
            {
                Some((new, record)) => {
                    if !self.mark(id, new, record) {
                        write_to_recover(&mut self.storage.batch, id, true);
                    }
                }
                None => {
                    self.placement.stays.failures.remove(&id);
                    self.placement.stays.enter(id, Stage::Condemning);
                    self.store_acted(Written::Incarnation(id));
                }
            },
        }
        true
    }

    /// Turns the replica of a group on all hosts into a placed one. Returns `None` when this is done, or else whether to try again.
    fn take_over(&mut self, id: GroupId, record: &Record) -> Option<bool> {
        if self.placement.stays.all.contains_key(&id) {
            self.published.groups.lock().remove(&id.0);
            return None;
        }
        if self.life_cycle.is_deleted(id) {
            if !record.is_deleted() {
                self.propose_for(id, GroupChange::Delete);
            }
            return Some(!record.is_deleted());
        }
        if !self.placement.stays.adopted.contains(&id) {
            // Afterwards, no call can open the group again on a host that has destroyed its replica.
            self.request_once(ClusterChange::Adopt(id.0));
        } else if self.groups.contains_key(&id) || self.life_cycle.is_using(id) {
            self.close_at_once(id);
        } else {
            self.published.groups.lock().contains(&id.0).then_some(())?;
            self.mark(id, self.me(), record);
        }
        Some(true)
    }

    /// Begins a stay. Returns whether this has to wait, because the remaining space is reserved for votes.
    fn mark(&mut self, id: GroupId, replica: u64, record: &Record) -> bool {
        if !self.storage.state.is_disk_full {
            let mark = Mark {
                replica,
                name: record.about.name.clone(),
                kind: record.about.kind.clone(),
            };
            self.storage.batch.put(id, PLACED, &encode(&mark));
            self.store_acted(Written::Incarnation(id));
            self.placement.stays.add(id, mark, Stage::Marking);
        }
        self.storage.state.is_disk_full
    }

    pub(crate) fn stay_written(&mut self, id: GroupId) {
        let stays = &mut self.placement.stays;
        match stays.all.get(&id).map(|it| &it.stage) {
            Some(Stage::Marking) => stays.enter(id, Stage::Closed),
            Some(Stage::Condemning) => {
                stays.enter(id, Stage::Clearing);
                stays.condemned.push(id);
            }
            Some(Stage::Forgetting) => {
                stays.all.remove(&id);
                self.storage.was_cut(false);
            }
            Some(_) | None => {}
        }
        stays.due.insert(id);
    }

    fn clear_condemned(&mut self) {
        let (stays, kinds) = (&mut self.placement.stays, &self.placement.kinds.0);
        // A snapshot that is arriving could get its name after the removal.
        let arriving: BTreeSet<u64> = self.transport.transfers().map(|it| it.group).collect();
        let (due, later): (Vec<GroupId>, _) = stays
            .condemned
            .iter()
            .partition(|id| !arriving.contains(&id.0) && stays.may_retry(**id, self.ticks));
        if due.is_empty() {
            return;
        }
        let describe = |id| {
            let mark = &stays.all[&id].mark;
            (
                id,
                (
                    mark.info(id),
                    kinds.get(&mark.kind).map(|it| Arc::clone(&it.remove)),
                ),
            )
        };
        let (due, snapshots): (BTreeMap<_, _>, _) = (
            due.into_iter().map(describe).collect(),
            self.snapshots.clone(),
        );
        (stays.condemned, stays.is_clearing) = (later, true);
        self.run(Queue::Background, move || {
            let removed = snapshots
                .remove_groups(|id| due.contains_key(&id))
                .map_err(|it| it.to_string());
            let results = due.into_iter().map(|(id, (group, remove))| {
                (
                    id,
                    remove
                        .map_or(Ok(()), |it| it(&group))
                        .map_err(|it| it.to_string())
                        .and(removed.clone()),
                )
            });
            Some(PlacementOutcome::Cleared(results.collect()).into())
        });
    }

    pub(super) fn cleared(&mut self, results: Vec<(GroupId, Result<(), String>)>) {
        let stays = &mut self.placement.stays;
        stays.is_clearing = false;
        for (id, result) in results {
            if let Err(error) = result {
                stays.fail(
                    id,
                    Some(format!("its data cannot be removed: {error}")),
                    self.ticks,
                );
                stays.condemned.push(id);
            } else {
                tracing::info!(group = %id, "this host has destroyed its replica");
                stays.failures.remove(&id);
                stays.enter(id, Stage::Forgetting);
                self.storage.batch.remove(id);
                self.storage.report(Written::Incarnation(id));
            }
        }
    }

    pub(super) fn problems_of_stays(&self) -> impl Iterator<Item = Problem> {
        let failures = self
            .placement
            .stays
            .failures
            .iter()
            .filter(|it| !self.life_cycle.has_ended(*it.0));
        failures.filter_map(|(id, it)| {
            Some(Problem::ReplicaFailed {
                group: id.0,
                error: it.error.clone()?,
            })
        })
    }
}
