//! The meter measures the active groups that this host leads, and sends their changed weights to
//! the catalog.
//!
//! A group is active from a call, an applied entry or a change of its record, until it is idle and
//! the catalog has its weight. Each new leader applies an entry. So the current leader corrects
//! each lost or late report, and idle groups cost nothing.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use super::catalog::{CatalogChange, GroupWeight};
use super::copy::{CatalogCopy, Proposer};
use super::reconciler::Reconciler;
use super::sizes::{Measured, MeasurementNumber, Sizes};
use super::weight::Trend;
use crate::group::{GroupsView, RunningGroup};
use crate::jobs::Jobs;
use crate::log::GroupId;
use crate::small::IdMap;
use crate::tuning::MAX_WEIGHTS;

#[derive(Default)]
struct MeteredUse {
    /// The calls in this period.
    calls: usize,
    /// `None` in the first period, which is incomplete.
    trend: Option<Trend>,
    size_bytes: Option<u64>,
    /// Whether the last measurement has begun after the last change of the state.
    is_measured: bool,
    /// The number of its job, until that ends.
    job: Option<MeasurementNumber>,
}

pub(crate) struct Meter {
    active: IdMap<GroupId, MeteredUse>,
    period_start: Option<Instant>,
    sizes: Sizes<()>,
    pub(crate) jobs: Jobs<Measured>,
}

fn leader(id: GroupId, groups: &GroupsView) -> Option<&RunningGroup> {
    groups.get(id).filter(|it| it.is_leader())
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self {
            active: IdMap::new(),
            period_start: None,
            sizes: Sizes::new(),
            jobs: Jobs::new(),
        }
    }

    /// Returns the counters of a group, and marks it as active. Returns `None` if the meter is off,
    /// or this host does not lead the group.
    fn activity(&mut self, id: GroupId, groups: &GroupsView) -> Option<&mut MeteredUse> {
        if self.period_start.is_none() || leader(id, groups).is_none() {
            return None;
        }
        Some(self.active.get_or_insert_with(id, MeteredUse::default))
    }

    /// Notes that the state or the record of a group has changed, through this number of writes.
    pub(crate) fn changed(&mut self, id: GroupId, writes: usize, groups: &GroupsView) {
        if let Some(activity) = self.activity(id, groups) {
            activity.calls += writes;
            activity.is_measured = false;
        }
    }

    pub(crate) fn count_reads(&mut self, id: GroupId, reads: usize, groups: &GroupsView) {
        if reads == 0 {
            return;
        }
        if let Some(activity) = self.activity(id, groups) {
            activity.calls += reads;
        }
    }

    /// Ends the current period if that is due: proposes the changed weights of the groups that this
    /// host leads, and measures their sizes again. While `may_report` returns false or the catalog
    /// is unusable, the meter is off and forgets its counters.
    pub(crate) fn tick(
        &mut self,
        may_report: impl FnOnce(&CatalogCopy) -> bool,
        catalog: &mut CatalogCopy,
        reconciler: &Reconciler,
        groups: &GroupsView,
    ) {
        if groups.now() % groups.settings.limits.meter_ticks != 0 {
            return;
        }
        if !catalog.is_usable() || !may_report(catalog) {
            self.active = IdMap::new();
            self.period_start = None;
            return;
        }
        match self.period_start.replace(groups.instant) {
            Some(start) => self.report((groups.instant - start).as_secs_f64(), catalog, groups),
            // The meter has just been turned on, so all led groups become active.
            None => groups.all().for_each(|it| self.changed(it.id(), 0, groups)),
        }
        self.measure(reconciler, groups);
    }

    /// Ends a period of this length, and proposes the weights that have clearly changed. Forgets
    /// the groups that are idle or led elsewhere.
    fn report(&mut self, seconds: f64, catalog: &mut CatalogCopy, groups: &GroupsView) {
        // Ticks that were late can follow each other at once.
        let seconds = seconds.max(groups.settings.tick().as_secs_f64());
        let mut weights = Vec::new();
        self.active.retain(|&id, activity| {
            let Some(record) = leader(id, groups).and_then(|_| catalog.record(id)) else {
                return false;
            };
            let stored = record.weight;
            let calls = mem::take(&mut activity.calls);
            let Some(trend) = &mut activity.trend else {
                activity.trend = Some(Trend::new(stored));
                return true;
            };
            let new = trend.add(stored, activity.size_bytes, calls as f64 / seconds);
            if new != stored {
                weights.push(GroupWeight {
                    group: id,
                    bytes: new.bytes,
                    calls: new.calls,
                });
            }
            new != stored || !trend.is_idle() || !activity.is_measured || activity.job.is_some()
        });
        let changes = weights
            .chunks(MAX_WEIGHTS)
            .map(|it| CatalogChange::Weigh(it.to_vec()));
        catalog.propose(Proposer::Meter, changes.collect());
    }

    /// Starts a job that measures the sizes of the active groups whose states have changed, unless
    /// one is running.
    fn measure(&mut self, reconciler: &Reconciler, groups: &GroupsView) {
        // This abandons a job that hangs in a state machine, so that the next one can begin.
        self.sizes.tick(groups.now());
        let Some(number) = self.sizes.next_number() else {
            return;
        };
        let subjects = self.active.iter_mut().filter_map(|(&id, activity)| {
            // No job is running, so an unfinished one hangs at some group.
            let is_due = !activity.is_measured || activity.job.is_some();
            if !is_due || !self.sizes.can_measure(id) {
                return None;
            }
            let group = groups.get(id).filter(|it| !it.is_machine_stuck())?;
            let kind = reconciler.kind_of(reconciler.metadata_of(id)?)?;
            activity.is_measured = true;
            activity.job = Some(number);
            Some((id, kind, Arc::clone(&group.applier.replica)))
        });
        let subjects = Vec::from_iter(subjects);
        if !subjects.is_empty() {
            // `Sizes` starts a job only for a waiting request, and that of the meter has no
            // content.
            self.sizes.waiting.push(());
            self.jobs.extend(
                self.sizes
                    .start(subjects.into_iter(), groups.now(), |it| it),
            );
        }
    }

    /// Stores the sizes that a job has measured, for the groups that still wait for this job.
    pub(crate) fn done(&mut self, Measured { job, sizes }: Measured) {
        self.sizes.finish(job);
        for (id, activity) in self.active.iter_mut() {
            if activity.job == Some(job) {
                activity.job = None;
                activity.size_bytes = sizes.get(id).copied();
            }
        }
    }
}
