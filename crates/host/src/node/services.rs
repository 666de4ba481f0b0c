//! The work for groups whose replicas exchange notes: stamps, timers, comparisons, and the pause of a replica.
//!
//! `checks` keeps the knowledge of each group. This module passes notes and results to it, and acts on its conclusions.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot::Sender;

use super::Engine;
use super::event::{Outcome, Target};
use crate::api::error::WriteError;
use crate::api::settings::{Divergence, Settings};
use crate::api::status::Verification;
use crate::group::running::{Activity, Pause, RunningGroup, Verifying};
use crate::jobs::{Queue, reply};
use crate::machine::CheckKind;
use crate::machine::items::Items;
use crate::machine::shared::Findings;
use crate::membership::features::Features;
use crate::membership::key::ReplicaKey;
use crate::service::consistency::{CheckResult, Condition, Likeness, Moment};
use crate::storage::Written;
use crate::storage::group::{read_version, write_diverged, write_version};
use crate::storage::log::GroupId;
use crate::transport::wire::Frame;

fn moment(settings: &Settings, instant: Instant, hosted: &RunningGroup) -> Moment {
    Moment {
        instant,
        clock: (settings.clock.0)(instant),
        tick: hosted.group.now(),
    }
}

/// Gives a leader the stamp for its next writes, and the commands that are its own duty.
pub(super) fn stamp(hosted: &mut RunningGroup, settings: &Settings, now: Instant) {
    let Some(checks) = hosted.service() else {
        return;
    };
    let stamp = hosted
        .is_leader()
        .then(|| {
            checks.stamp(
                hosted.group.node().membership(),
                moment(settings, now, hosted),
            )
        })
        .flatten();
    if let Some(command) = stamp.and_then(|it| checks.duty(it)).cloned() {
        hosted.do_duty(command);
    }
    hosted.group.set_stamp(stamp, now);
}

impl Engine {
    pub(super) fn tick_checks(&mut self, id: GroupId) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        let now = moment(&self.settings, self.now, hosted);
        let own = Condition {
            is_idle: hosted.group.is_idle(),
            is_paused: hosted.is_paused(),
            is_verifying: !hosted.verifying.is_empty(),
        };
        if let Some(checks) = hosted
            .checks
            .as_mut()
            .filter(|_| !hosted.group.is_removed())
        {
            let is_lost = |id| self.cluster.hosts.is_lost(id);
            let members = hosted.group.node().membership();
            hosted.is_checking = checks.tick(members, now, own, &is_lost);
        }
        self.conclude(id);
    }

    pub(super) fn receive_note(&mut self, id: GroupId, from: almadia::NodeId, note: &[u8]) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        hosted.catch_up(self.ticks);
        let (key, tick) = (hosted.key(), hosted.group.now());
        let from = hosted.group.replica_on(from);
        hosted.is_checking = hosted.checks.is_some();
        let is_sooner = hosted.checks.as_mut().is_some_and(|it| it.ask_soon());
        let needs_plan =
            hosted.activity == Activity::Asleep || is_sooner && hosted.activity == Activity::Dozing;
        let check = hosted
            .checks
            .as_mut()
            .and_then(|it| it.receive(from, note, self.now, tick));
        if let Some(check) = check {
            self.run(Queue::Background, move || {
                Some(Outcome::Judged(key, check.run()))
            });
        }
        self.conclude(id);
        if needs_plan {
            self.plan_next_tick(id);
        }
    }

    pub(super) fn checked(&mut self, key: ReplicaKey, result: CheckResult) {
        if let Some(RunningGroup {
            checks: Some(checks),
            group,
            ..
        }) = self.touch_run(key)
        {
            checks.checked(result, group.now());
            self.conclude(key.group);
        }
    }

    pub(super) fn add_evidence(
        &mut self,
        key: ReplicaKey,
        kind: CheckKind,
        items: Option<Items>,
        last: u64,
    ) {
        if let Some(RunningGroup {
            checks: Some(checks),
            group,
            is_checking,
            ..
        }) = self.touch_run(key)
        {
            *is_checking |= items.as_ref().is_some_and(|it| !it.list.is_empty());
            checks.add(kind, items, last, group.now());
        }
    }

    /// Processes what a state machine reports after a task, up to the index `last`.
    pub(super) fn take_findings(&mut self, key: ReplicaKey, findings: Findings, last: u64) {
        let Findings {
            results,
            copy,
            agenda,
            unknown,
        } = findings;
        if results.is_none() {
            self.add_evidence(key, CheckKind::States, None, last);
        }
        self.add_evidence(key, CheckKind::Results, results, last);
        let Some(hosted) = self.groups.get_mut(&key.group) else {
            return;
        };
        if let Some(reason) = unknown {
            hosted.pause(Pause::NeedsUpgrade(reason));
            self.publish(key.group);
            return self.publish_host();
        }
        let Some(checks) = &mut hosted.checks else {
            return;
        };
        let agenda = agenda.map(|it| *it).unwrap_or_default();
        let version = agenda.version;
        if version > checks.agenda().version
            && read_version(&self.log.other(key.group)) < Some(version)
        {
            tracing::info!(group = %key.group, version, "the group has a new version");
            if !planted!(ServiceOldStarts) {
                write_version(&mut self.storage.batch, key.group, version);
            }
            self.storage.report(Written::Nothing);
        }
        checks.set_agenda(agenda, hosted.group.now());
        if let Some(copy) = copy {
            let (is_decoded, applier) = (checks.is_service(), Arc::clone(&hosted.applier));
            self.life_cycle.reading.push(key.group);
            self.run(Queue::Background, move || {
                let bytes = copy.and_then(|it| applier.bytes_to_compare(it, is_decoded));
                let bytes = bytes.inspect_err(|error| tracing::warn!(group = %key.group, %error, "the state cannot be verified"));
                let items = bytes.ok().map(|it| Items::single(last, it, is_decoded));
                Some(Outcome::State(key, last, items))
            });
        }
    }

    /// Sends the notes of a group, stops it if it has diverged, and answers the calls of `verify` that are complete.
    fn conclude(&mut self, id: GroupId) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        let (at_once, is_leader) = (
            hosted.is_paused().then_some(Likeness::Unknown),
            hosted.is_leader(),
        );
        let Some(checks) = &mut hosted.checks else {
            return;
        };
        if is_leader && checks.is_service() {
            // A timer may be due, or writes may have waited for a stamp.
            self.touched.insert(id);
        }
        for (to, note) in std::mem::take(&mut checks.outbox) {
            self.transport.send(to, Frame::Note(id, note));
        }
        let (group, me) = (&hosted.group, hosted.group.node().id());
        for call in std::mem::take(&mut hosted.verifying) {
            let others = group
                .node()
                .membership()
                .members()
                .into_iter()
                .filter(|&it| it != me);
            let compare = |index| {
                others
                    .map(|id| Some((id, checks.likeness(id, index, group.now()).or(at_once)?)))
                    .collect::<Option<Vec<_>>>()
            };
            match call.index.zip(call.index.and_then(compare)) {
                Some((index, all)) => {
                    let names = |wanted| {
                        all.iter()
                            .filter(|it| it.1 == wanted)
                            .map(|it| group.name(it.0).unwrap_or_default())
                            .collect()
                    };
                    let verification = Verification {
                        index,
                        same: names(Likeness::Same),
                        different: names(Likeness::Different),
                        unknown: names(Likeness::Unknown),
                    };
                    reply(call.caller, Ok(verification));
                }
                None if call.caller.is_closed() => {}
                None => hosted.verifying.push(call),
            }
        }
        let diverged = checks.diverged(group.node().membership());
        if let Some((after, last)) = diverged.filter(|_| hosted.diverged.is_none()) {
            hosted.diverged = Some((after + 1, last));
            if checks.divergence == Divergence::Stop {
                if !planted!(ServiceDivergedStarts) {
                    write_diverged(&mut self.storage.batch, id, Some((after + 1, last)));
                }
                self.storage.report(Written::Nothing);
                hosted.pause(Pause::Diverged);
            }
            self.timetable.wake(id, hosted);
            self.publish(id);
            self.publish_host();
        }
    }

    pub(super) fn verify(
        &mut self,
        target: Target,
        caller: Sender<Result<Verification, WriteError>>,
    ) {
        let is_known = self.all_members_have(Features::NOTES);
        let Some(hosted) = self
            .touch_target(target)
            .filter(|it| !it.group.is_removed())
        else {
            return;
        };
        let error = match hosted.checks.as_ref().map(|it| it.divergence) {
            None | Some(Divergence::Ignore) => WriteError::NotCompared,
            Some(_) if hosted.is_paused() => WriteError::Paused,
            Some(_) if !is_known => WriteError::NeedsUpgrade,
            Some(Divergence::Report | Divergence::Stop) => match hosted.group.verify() {
                Some(number) => {
                    hosted.is_checking = true;
                    return hosted.verifying.push(Verifying {
                        number,
                        index: None,
                        caller,
                    });
                }
                None => WriteError::Busy,
            },
        };
        reply(caller, Err(error));
    }
}
