//! Whether calls through this host succeed.
//!
//! A readiness probe checks the host in each tick, and now and then reads from some groups. One
//! answer is enough, so it begins with the group that has answered the last probe. A probe of a
//! working host therefore wakes one group, however many there are.

use bytes::Bytes;
use tokio::sync::oneshot::{self, Receiver};

use super::lag::CatalogLag;
use super::local::{Inspector, REBUILDING, UnreadyGroup};
use crate::clock::Tick;
use crate::error::ReadError;
use crate::group::{Groups, RunningGroup};
use crate::log::GroupId;
use crate::machine::Delivery;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, Liveness, ReplicaId};
use crate::placement::{ReadRequest, Record, Router};
use crate::status::State;
use crate::tuning::{MAX_SAMPLED, SAMPLE_TICKS, SERVING_TICKS};

/// The groups from which one step of a probe reads.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ProbedGroups {
    None,
    LastResponder,
    /// The next ones of those that may work.
    Next,
}

/// A call of a probe.
pub(crate) enum ProbeCall {
    /// A recent write has succeeded, so no read is needed.
    Passed,
    Local(Receiver<Result<Delivery, ReadError>>),
    Routed(Receiver<Option<Result<Bytes, String>>>),
}

/// The result of one step of a probe.
pub(crate) struct ProbeStep {
    pub(crate) now: Tick,
    /// Why this host cannot serve, even if a group answers.
    pub(crate) obstacle: Option<UnreadyGroup>,
    /// Whether the catalog is known to be current without a read.
    pub(crate) has_catalog: bool,
    pub(crate) calls: Vec<(GroupId, ProbeCall)>,
}

/// What a host remembers from one probe to the next.
#[derive(Default)]
pub(crate) struct Sampler {
    pub(crate) last_responder: Option<GroupId>,
    /// The last sampled group on all hosts, and the last placed one.
    cursors: [Option<GroupId>; 2],
    /// The last group that has answered a write of this host, or has applied one beside an
    /// overloaded state machine, and the tick until which this proves that the host serves.
    last_write: Option<(GroupId, Tick)>,
}

impl Sampler {
    /// Records a finished write. If writes need many ticks, the next one can be that far away.
    pub(crate) fn note_write(&mut self, id: GroupId, needed_ticks: u64, now: Tick) {
        self.last_write = Some((id, now + needed_ticks.clamp(SAMPLE_TICKS, SERVING_TICKS)));
    }
}

/// The parts that a probe reads and calls.
pub(crate) struct Prober<'a> {
    pub(crate) parts: Inspector<'a>,
    pub(crate) groups: &'a mut Groups,
    pub(crate) router: &'a mut Router,
    pub(crate) hosts: &'a Liveness,
    pub(crate) lag: &'a CatalogLag,
}

/// Builds the reason for a failed probe. Callers pass `FIRST_GROUP` for a fault of the whole host.
pub(crate) fn unready(id: GroupId, reason: impl Into<String>) -> UnreadyGroup {
    UnreadyGroup {
        group: id.0,
        group_name: None,
        reason: reason.into(),
    }
}

/// Returns up to `MAX_SAMPLED` ids after the cursor, in a circle, and moves the cursor to the last
/// one. `ids` must be ascending.
fn next_after<I: Iterator<Item = GroupId>>(
    cursor: &mut Option<GroupId>,
    ids: impl Fn() -> I,
) -> Vec<GroupId> {
    let later = ids().filter(|&id| Some(id) > *cursor);
    let earlier = ids().take_while(|&id| Some(id) <= *cursor);
    let next = Vec::from_iter(later.chain(earlier).take(MAX_SAMPLED));
    *cursor = next.last().copied();
    next
}

impl Prober<'_> {
    /// Takes one step of a readiness probe: checks this host, and starts test reads on the groups
    /// that `sample` selects. Returns an error if further steps would not help.
    pub(crate) fn step(
        &mut self,
        sample: ProbedGroups,
        sampler: &mut Sampler,
    ) -> Result<ProbeStep, UnreadyGroup> {
        if self.groups.is_leaving() {
            return Err(unready(FIRST_GROUP, "this host is stopping"));
        }
        if self.parts.is_rebuilding() {
            return Err(unready(CATALOG, REBUILDING));
        }
        let starts_reads = sample != ProbedGroups::None;
        if starts_reads && self.is_cut_off() {
            return Err(unready(
                FIRST_GROUP,
                "this host is cut off from most groups",
            ));
        }
        let now = self.groups.now();
        let has_catalog = self.is_catalog_current(now);
        let mut ids = self.choose_groups(sample, sampler);
        planted!(ReadyByFirstGroup => ids = vec![FIRST_GROUP]);
        // An old catalog can route calls to the wrong hosts. A successful read proves that it is
        // current.
        if starts_reads && !has_catalog {
            ids.push(CATALOG);
        }
        // Under overload, a read can wait for longer than a probe. A write that has just returned
        // proves as much.
        let recent_write = sampler.last_write.filter(|&(id, end)| {
            sample == ProbedGroups::Next && now < end && id != CATALOG && self.may_answer(id)
        });
        let mut calls = Vec::from_iter(
            ids.into_iter()
                .filter_map(|id| Some((id, self.start_read(id)?))),
        );
        if let Some((id, _)) = recent_write {
            calls.push((id, ProbeCall::Passed));
        }
        Ok(ProbeStep {
            now,
            obstacle: self.obstacle(),
            has_catalog,
            calls,
        })
    }

    /// Returns whether the local copy of the catalog is known to be current without a read. A
    /// read needs a majority of the catalog, but this host can serve without one.
    fn is_catalog_current(&self, now: Tick) -> bool {
        planted!(ReadyWithOldCatalog => return true);
        let copy = self.parts.catalog;
        // A replica falls asleep only with the whole log of its leader.
        let is_asleep = self
            .groups
            .get(CATALOG)
            .is_some_and(RunningGroup::is_asleep_and_applied);
        if !copy.is_enabled() || is_asleep {
            return true;
        }
        planted!(ReadyNeedsMajority => return false);
        // The only hosts with the catalog can be down. A new member then hears of no higher
        // index, although its copy is empty. So the copy must also list this host.
        let me = self.parts.storage.me();
        copy.member_ids().any(|host| host == me) && self.lag.is_caught_up(now)
    }

    /// Returns the groups from which this step reads. If the last responder is unknown or can
    /// no longer answer, other groups take its place.
    fn choose_groups(&self, sample: ProbedGroups, sampler: &mut Sampler) -> Vec<GroupId> {
        match (sample, sampler.last_responder) {
            (ProbedGroups::None, _) => Vec::new(),
            (ProbedGroups::LastResponder, Some(id)) if self.may_answer(id) => vec![id],
            (ProbedGroups::LastResponder | ProbedGroups::Next, _) => {
                self.next_groups(&mut sampler.cursors)
            }
        }
    }

    /// Returns why this host cannot serve even if a group answers: it has not joined the cluster,
    /// cannot follow the catalog, or has opened none of its placed replicas.
    fn obstacle(&self) -> Option<UnreadyGroup> {
        let Some(first) = self.groups.get(FIRST_GROUP) else {
            return self.explain(FIRST_GROUP);
        };
        if matches!(first.status.lock().state, State::Waiting(_)) {
            return self.explain(FIRST_GROUP);
        }
        let copy = self.parts.catalog;
        if !copy.is_enabled() {
            return None;
        }
        // A copy is followed if it is usable, and is not behind that of another host.
        let is_followed = copy.is_followed();
        planted!(ReadyWithOldCatalog => let is_followed = true);
        if !is_followed {
            return Some(unready(CATALOG, "this host cannot follow it"));
        }
        planted!(ReadyWithoutReplicas => return None);
        let is_open =
            |group: &RunningGroup| copy.record(group.id()).is_some() && !group.is_paused();
        if !copy.has_replicas_on(self.parts.storage.me()) || self.groups.all().any(is_open) {
            return None;
        }
        let (id, _) = self
            .placed()
            .find(|(_, record)| self.parts.has_voter(record))?;
        let mut found = self.explain(id)?;
        found.reason += ". No other placed replica is open on this host";
        Some(found)
    }

    /// Returns why the local replica of a group cannot serve, together with the name of the group.
    fn explain(&self, id: GroupId) -> Option<UnreadyGroup> {
        Some(UnreadyGroup {
            group_name: self
                .parts
                .catalog
                .record(id)
                .map(|it| it.description.name.clone()),
            ..unready(id, self.parts.obstacle(id, self.groups)?)
        })
    }

    /// Returns the placed groups that have their first state. That excludes a group that still
    /// waits for a split or a backup, and one whose restore is unfinished.
    fn placed(&self) -> impl Iterator<Item = (GroupId, &Record)> {
        let catalog = self.parts.catalog.catalog();
        catalog.groups().filter(|(_, record)| {
            record.initial_source.is_none() && !catalog.is_restore_unfinished(record)
        })
    }

    /// Returns whether more than half of `hosts` are this host or are heard, directly or through a
    /// relay. The id 0 names no host.
    fn hears_majority(&self, hosts: impl ExactSizeIterator<Item = HostId>) -> bool {
        let count = hosts.len();
        let me = self.parts.storage.me();
        let is_heard =
            |&it: &HostId| it == me || it.non_zero().is_some_and(|it| self.hosts.is_alive(it));
        2 * hosts.filter(is_heard).count() > count
    }

    /// Returns whether this host hears a majority of the voters of a group, or of the target of its
    /// move.
    fn hears_majority_of(&self, record: &Record) -> bool {
        [&record.voters[..], record.target()]
            .into_iter()
            .any(|it| self.hears_majority(it.iter().copied().map(ReplicaId::host)))
    }

    /// Returns whether this host hears no majority of the members, and reaches less than half of
    /// the placed groups. It cannot distinguish a partition from the failure of the others, so the
    /// share of the groups decides.
    fn is_cut_off(&self) -> bool {
        let reached = || {
            self.placed()
                .filter(|(_, record)| self.hears_majority_of(record))
        };
        !self.hears_majority(self.groups.member_ids().into_iter())
            && 2 * reached().count() < self.placed().count()
    }

    /// Returns whether an answer of the first group proves that this host serves. With many groups,
    /// the first one often has no callers, so it counts only beside at most one other group. The
    /// failure of that single group must not make the host unready.
    fn does_first_count(&self) -> bool {
        let on_all = self.parts.life_cycle.further_groups(2).len();
        on_all + self.placed().take(2).count() < 2
    }

    /// Returns whether a group may answer, and its answer would count.
    fn may_answer(&self, id: GroupId) -> bool {
        if let Some(record) = self.parts.catalog.record(id) {
            return self.hears_majority_of(record);
        }
        // A write to a group on all hosts returns only when this host has stored it.
        self.groups.is_host_eligible(self.parts.storage)
            && self
                .groups
                .get(id)
                .is_some_and(RunningGroup::makes_progress)
            && (id != FIRST_GROUP || self.does_first_count())
    }

    /// Returns the next groups to test, in a round robin over those that may answer. Groups on all
    /// hosts and placed ones have own cursors.
    fn next_groups(&self, [on_all, placed]: &mut [Option<GroupId>; 2]) -> Vec<GroupId> {
        let may_answer = |&id: &GroupId| self.may_answer(id);
        let mut listed = self.parts.life_cycle.listed().clone();
        listed.insert(FIRST_GROUP);
        let on_all = next_after(on_all, || listed.iter().copied().filter(may_answer));
        let placed = next_after(placed, || {
            self.placed()
                .filter(|(_, record)| self.hears_majority_of(record))
                .map(|(id, _)| id)
        });
        on_all.into_iter().chain(placed).collect()
    }

    /// Starts a test read: on the local replica of a group on all hosts, or through the router for
    /// a placed group. Returns `None` if the local replica is not available.
    fn start_read(&mut self, id: GroupId) -> Option<ProbeCall> {
        if self.parts.catalog.record(id).is_none() {
            let key = self.groups.get(id)?.key();
            let (reader, read) = oneshot::channel();
            // `true` demands the confirmation of a majority instead of a lease.
            self.groups.touch_target(Some(key))?.read(true, reader);
            return Some(ProbeCall::Local(read));
        }
        let (caller, answer) = oneshot::channel();
        self.router.ask(
            id,
            ReadRequest::Ready,
            caller,
            self.parts.catalog,
            self.hosts,
            self.groups.now(),
        );
        Some(ProbeCall::Routed(answer))
    }
}
