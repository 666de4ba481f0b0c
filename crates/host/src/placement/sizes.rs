//! The sizes of the states, for status requests and for the meter. They come from the code of the
//! user, which can hang.
//!
//! One job at a time measures all leaders of this host, for all requests that wait. If it stays at
//! one group, these requests get no sizes. Later jobs omit this group until that job has ended. So
//! a group that hangs occupies one thread, however many reports are requested.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::kinds::Kind;
use crate::clock::Tick;
use crate::jobs::TypedJob;
use crate::log::{GroupId, NO_GROUP};
use crate::machine::AnyReplica;
use crate::small::SortedMap;
use crate::tuning::{MAX_HANGING_CALLS, MEASURE_TICKS};

/// The id of a job that measures sizes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MeasurementNumber(u64);

/// The result of a job.
pub(crate) struct Measured {
    pub(super) job: MeasurementNumber,
    pub(super) sizes: SortedMap<GroupId, u64>,
}

/// The id of a group, its kind and its replica.
pub(super) type MeasuredGroup = (GroupId, Arc<Kind>, Arc<dyn AnyReplica>);

struct Measurement<T> {
    number: MeasurementNumber,
    waiters: Vec<T>,
    /// The group that the job is measuring.
    current: Arc<AtomicU64>,
    /// The value of `current` at the last tick, and the tick since which it has stayed.
    seen: GroupId,
    seen_since: Tick,
}

/// `T` is a response that only lacks the sizes.
pub(super) struct Sizes<T> {
    pub(super) waiting: Vec<T>,
    running: Option<Measurement<T>>,
    count: u64,
    /// The group at which each abandoned job hangs, by the number of the job.
    hanging: SortedMap<MeasurementNumber, GroupId>,
}

impl<T> Sizes<T> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: Vec::new(),
            running: None,
            count: 0,
            hanging: SortedMap::new(),
        }
    }

    /// Returns the number of the next job, if it can begin.
    pub(super) fn next_number(&self) -> Option<MeasurementNumber> {
        let next = MeasurementNumber(self.count + 1);
        self.running.is_none().then_some(next)
    }

    /// Returns whether a job may ask a group for its size: no earlier job hangs in this group, and
    /// not too many hang in total.
    pub(super) fn can_measure(&self, id: GroupId) -> bool {
        self.hanging.len() < MAX_HANGING_CALLS && self.hanging.values().all(|&it| it != id)
    }

    /// Returns the job for the waiting requests, if it can begin. It measures those `subjects` that
    /// `can_measure` allows, and `wrap` converts its result into the type of the owner's jobs.
    pub(super) fn start<R>(
        &mut self,
        subjects: impl Iterator<Item = MeasuredGroup>,
        now: Tick,
        wrap: fn(Measured) -> R,
    ) -> Option<TypedJob<R>>
    where
        R: 'static,
    {
        if self.running.is_some() || self.waiting.is_empty() {
            return None;
        }
        let subjects = Vec::from_iter(subjects.filter(|&(id, ..)| self.can_measure(id)));
        self.count += 1;
        let number = MeasurementNumber(self.count);
        let current = Arc::<AtomicU64>::default();
        self.running = Some(Measurement {
            number,
            waiters: mem::take(&mut self.waiting),
            current: Arc::clone(&current),
            seen: NO_GROUP,
            seen_since: now,
        });
        Some(TypedJob::background(move || {
            let sizes = subjects.into_iter().filter_map(|(id, kind, replica)| {
                current.store(id.0, Ordering::Relaxed);
                Some((id, kind.size_bytes(&*replica)?))
            });
            Some(wrap(Measured {
                job: number,
                sizes: sizes.collect(),
            }))
        }))
    }

    /// Records the end of a job. Returns the requests that still wait for it, which are none if it
    /// was abandoned.
    pub(super) fn finish(&mut self, number: MeasurementNumber) -> Vec<T> {
        self.hanging.remove(&number);
        let running = self.running.take_if(|it| it.number == number);
        running.map_or_else(Vec::new, |it| it.waiters)
    }

    /// Abandons a job that has stayed at one group for more than `MEASURE_TICKS`. Returns the
    /// requests that have to be answered without sizes. If too many jobs hang already, this one
    /// keeps its place, so that no further one begins.
    pub(super) fn tick(&mut self, now: Tick) -> Vec<T> {
        let has_room = self.hanging.len() < MAX_HANGING_CALLS;
        let Some(running) = &mut self.running else {
            return Vec::new();
        };
        let current = GroupId(running.current.load(Ordering::Relaxed));
        if current != running.seen {
            running.seen = current;
            running.seen_since = now;
        }
        if now - running.seen_since <= MEASURE_TICKS {
            return Vec::new();
        }
        let mut waiters = mem::take(&mut running.waiters);
        if has_room {
            self.hanging.insert(running.number, current);
            self.running = None;
        } else {
            waiters.append(&mut self.waiting);
        }
        waiters
    }
}
