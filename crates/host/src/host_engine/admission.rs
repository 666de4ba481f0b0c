//! The connections of admission control to the groups and to the router, which take its calls.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Engine;
use super::event::Destination;
use crate::clock::Tick;
use crate::error::WriteError;
use crate::event_log::LogLine;
use crate::flow::{
    Admissible, AdmissionControl, CallKind, CallSink, Deadline, GroupState, OnOverload, Resolved,
};
use crate::group::Groups;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{Caller, Guard};
use crate::membership::{FIRST_GROUP, HostId, Liveness};
use crate::placement::transactional::key_hashes;
use crate::placement::{AnswerSender, CatalogCopy, ReadRequest, Router};
use crate::settings::Settings;
use crate::tuning::ELECTION_TICKS;

/// A read that was shed waits for this number of ticks. If its caller is still there, it is
/// admitted again.
const SHED_READ_TICKS: u64 = 2 * ELECTION_TICKS;

/// The calls of this host that share a series of numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamKey {
    Writes(Destination),
    /// The queries and the watches of a placed group.
    Reads(GroupId),
}

impl StreamKey {
    pub(super) fn group(self) -> GroupId {
        match self {
            Self::Writes(to) => to.group(),
            Self::Reads(id) => id,
        }
    }
}

pub(super) enum HostCall {
    Write(Bytes, Caller),
    Read(ReadRequest, Deadline, AnswerSender),
}

impl Admissible for HostCall {
    fn kind(&self) -> CallKind {
        match self {
            Self::Write(_, caller) if caller.deadline.on_overload == OnOverload::GoFirst => {
                CallKind::Completion
            }
            Self::Write(_, caller) if matches!(caller.guard.as_deref(), Some(Guard::Latches)) => {
                CallKind::Transaction
            }
            Self::Write(..) => CallKind::Write,
            Self::Read(request, ..) if request.is_query() => CallKind::Query,
            Self::Read(..) => CallKind::Watch,
        }
    }

    fn size_bytes(&self) -> u64 {
        match self {
            Self::Write(command, _) => command.len() as u64,
            Self::Read(request, ..) => request.size_bytes(),
        }
    }

    fn keys(&self) -> Vec<u64> {
        match self {
            Self::Write(request, _) if self.kind() == CallKind::Transaction => key_hashes(request),
            Self::Write(..) | Self::Read(..) => Vec::new(),
        }
    }

    fn deadline(&self) -> Deadline {
        match self {
            Self::Write(_, caller) => caller.deadline,
            Self::Read(_, deadline, _) => *deadline,
        }
    }

    fn is_abandoned(&self) -> bool {
        match self {
            Self::Write(_, caller) => caller.result.is_closed(),
            Self::Read(.., caller) => caller.is_closed(),
        }
    }
}

/// The reads that were shed, with the ticks at which they are admitted again. A read has no error
/// for overload, so it ends with the timeout of its caller, or not at all.
type ShedReads = VecDeque<(Tick, StreamKey, HostCall)>;

pub(super) struct AdmissionParts {
    pub(super) control: AdmissionControl<StreamKey, HostCall>,
    shed_reads: ShedReads,
    /// The calls that have just got their results. It is a field only to keep its memory.
    resolved: Vec<Resolved>,
}

impl AdmissionParts {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            control: AdmissionControl::new(settings.limits.window_bytes, settings.election_timeout),
            shed_reads: VecDeque::new(),
            resolved: Vec::new(),
        }
    }

    /// Notes the number of a call that has got its reply, for `Engine::calls_finished`.
    pub(super) fn resolve(&mut self, number: u64, reply: Option<&Bytes>) {
        self.resolved.push(Resolved {
            number,
            reply_bytes: reply.map(|it| it.len() as u64),
        });
    }
}

/// The parts that take admitted calls.
struct Destinations<'a> {
    groups: &'a mut Groups,
    router: &'a mut Router,
    catalog: &'a CatalogCopy,
    hosts: &'a Liveness,
    shed_reads: &'a mut ShedReads,
}

impl CallSink<StreamKey, HostCall> for Destinations<'_> {
    /// Gives priority to the first group, which records the members of the cluster.
    fn goes_first(&self, key: StreamKey) -> bool {
        key.group() == FIRST_GROUP
    }

    fn state(&self, key: StreamKey) -> Option<GroupState> {
        let (groups, router, catalog) = (&self.groups, &self.router, self.catalog);
        planted!(AllAdmitted => return None);
        match key {
            StreamKey::Reads(id) => router.state_of_reads(id, catalog),
            StreamKey::Writes(Destination::Placed(id)) => router.state_of_writes(id, catalog),
            StreamKey::Writes(Destination::Local(target)) => {
                let group = groups.get(key.group());
                let group = group.filter(|it| target.is_none_or(|key| it.key() == key))?;
                Some(GroupState {
                    leader: group.leader().map(|it| group.host_of(it)),
                    oldest: group.write_numbers()?.start,
                    abandoned_end: u64::MAX,
                    attempt: group.write_attempt(),
                })
            }
        }
    }

    /// Passes a call to the router or to the local replica.
    fn send(&mut self, key: StreamKey, call: HostCall) -> Option<u64> {
        let (groups, router, catalog) = (&mut *self.groups, &mut *self.router, self.catalog);
        let (id, kind) = (key.group(), call.kind());
        let (origin, number) = match (key, call) {
            (_, HostCall::Read(request, _, caller)) => {
                return Some(router.ask(id, request, caller, catalog, self.hosts, groups.now()));
            }
            (StreamKey::Writes(Destination::Local(target)), HostCall::Write(command, caller)) => {
                let group = groups.touch_target(target)?;
                (group.applier.callers.origin, group.write(command, caller)?)
            }
            (_, HostCall::Write(command, caller)) => (
                router.origin,
                router.write(id, command, caller, catalog, self.hosts, groups.now()),
            ),
        };
        if kind == CallKind::Completion {
            if let Some(group) = groups.get(id) {
                (group.applier.times.lock()).expect_completion(origin.replica, number);
            }
        }
        Some(number)
    }

    fn refuse(&mut self, key: StreamKey, call: HostCall, error: WriteError) {
        match call {
            HostCall::Write(_, caller) => {
                metrics::counter!("almadia_shed_writes").increment(1);
                reply(caller.result, Err(error));
            }
            HostCall::Read(..) if call.is_abandoned() => {}
            HostCall::Read(..) => {
                metrics::counter!("almadia_shed_reads").increment(1);
                let due = self.groups.now() + SHED_READ_TICKS;
                self.shed_reads.push_back((due, key, call));
            }
        }
    }
}

impl Engine {
    fn admission_with_sink(
        &mut self,
    ) -> (&mut AdmissionControl<StreamKey, HostCall>, Destinations<'_>) {
        let sink = Destinations {
            groups: &mut self.groups,
            router: &mut self.placement.router,
            catalog: &self.placement.catalog,
            hosts: &self.neighbors.hosts,
            shed_reads: &mut self.flow.admission.shed_reads,
        };
        (&mut self.flow.admission.control, sink)
    }

    /// Passes a call to admission control, which sends it now, queues it, or sheds it.
    pub(super) fn admit(&mut self, key: StreamKey, call: HostCall) {
        let now = self.groups.instant;
        let (control, mut sink) = self.admission_with_sink();
        control.add(key, call, &mut sink, now);
    }

    /// Reports the calls of the last `AdmissionParts::resolve` to admission control, so that queued
    /// ones can follow.
    pub(super) fn calls_finished(&mut self, key: StreamKey) {
        if self.flow.admission.resolved.is_empty() {
            return;
        }
        let now = self.groups.instant;
        let mut resolved = std::mem::take(&mut self.flow.admission.resolved);
        let (control, mut sink) = self.admission_with_sink();
        let needed = control.finished(key, &resolved, &mut sink, now);
        if let StreamKey::Writes(to) = key {
            let ticks = needed.div_duration_f64(self.settings.tick()) as u64;
            (self.health.sampler).note_write(to.group(), ticks, self.groups.now());
        }
        resolved.clear();
        self.flow.admission.resolved = resolved;
    }

    /// Runs the periodic work of admission control. Returns the hosts of the working leaders for
    /// which calls wait.
    pub(super) fn tick_admission(&mut self) -> Vec<HostId> {
        let tick = self.groups.now();
        if tick % ELECTION_TICKS == 0 {
            self.log_delays();
        }
        let (control, limits) = (&mut self.flow.admission.control, &self.settings.limits);
        let is_time_for = |streams| limits.is_time_for(streams, ELECTION_TICKS, tick);
        control.forget_idle(self.groups.instant, is_time_for);
        while (self.flow.admission.shed_reads.front()).is_some_and(|&(due, ..)| due <= tick) {
            let read = self.flow.admission.shed_reads.pop_front();
            if let Some((_, key, call)) = read.filter(|(.., call)| !call.is_abandoned()) {
                self.admit(key, call);
            }
        }
        let (now, most) = (self.groups.instant, self.settings.limits.groups_for_period);
        let (control, mut sink) = self.admission_with_sink();
        let needs = control.tick(most, &mut sink, now);
        for (key, leader, request) in needs.requests {
            self.ask_for_report(key.group(), leader, request);
        }
        needs.busy_hosts
    }

    /// Logs the groups whose calls admission control has delayed or shed since the last review.
    fn log_delays(&mut self) {
        for it in self.flow.admission.control.review(self.groups.instant) {
            let line = match (it.key, it.shed_calls) {
                (StreamKey::Writes(_), 0) => LogLine::info("writers are slowed"),
                (StreamKey::Writes(_), _) => LogLine::warn("writes are shed"),
                (StreamKey::Reads(_), 0) => LogLine::info("readers are slowed"),
                (StreamKey::Reads(_), _) => LogLine::warn("reads are shed"),
            };
            let reason = match it.leader {
                Some(_) => "they arrive faster than their leader completes them",
                None => "the group has no leader",
            };
            self.settings.event_log.record_with(
                line.group(it.key.group()).host(it.leader).because(reason),
                &format_args!("{} wait, {} were shed", it.waiting_calls, it.shed_calls),
            );
        }
    }
}
