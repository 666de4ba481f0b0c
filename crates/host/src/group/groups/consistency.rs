//! The work for groups whose replicas exchange notes: comparisons, versions, and the pause of a replica.
//!
//! [`Checks`](crate::service::consistency::Checks) keeps the knowledge of each group. This module passes notes and results to it, and
//! acts on its conclusions.

use std::mem;
use std::sync::Arc;

use almadia::NodeId;

use super::{GroupDone, Groups, current};
use crate::api::settings::Divergence;
use crate::group::running::{Activity, Pause};
use crate::jobs::TypedJob;
use crate::machine::{CheckKind, Items, Summary};
use crate::membership::{Liveness, ReplicaKey};
use crate::service::Checks;
use crate::storage::log::GroupId;
use crate::storage::{Storage, Written, read_version, write_diverged, write_version};
use crate::transport::{Frame, Transport};

impl Groups {
    pub(crate) fn receive_note(
        &mut self,
        (id, from): (GroupId, NodeId),
        note: &[u8],
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        let Some(group) = current(&mut self.running, id, self.now) else {
            return;
        };
        let (key, tick, from) = (group.key(), group.raft.now(), group.raft.replica_on(from));
        let mut needs_plan = group.activity == Activity::Asleep;
        if let Some(checks) = &mut group.checks {
            group.is_checking = true;
            needs_plan |= checks.ask_soon() && group.activity == Activity::Dozing;
            if let Some(check) = checks.receive(from, note, self.instant, tick) {
                self.jobs.push(TypedJob::background(move || {
                    Some(GroupDone::Checked(key, check.run()))
                }));
            }
        }
        self.conclude(id, storage, transport);
        if needs_plan {
            self.plan_next_tick(id, hosts);
        }
    }

    /// Processes what a state machine reports after a task.
    pub(super) fn take_findings(
        &mut self,
        key: ReplicaKey,
        summary: &mut Summary,
        storage: &mut Storage,
    ) -> Option<()> {
        let (findings, id) = (*summary.findings.take()?, key.group);
        let (group, last) = (self.running.get_mut(&id)?, summary.last_applied.index.0);
        if let Some(losses) = group.service().and_then(Checks::losses) {
            self.with_losses.extend(losses.take_news().then_some(id));
            self.untried
                .extend((!mem::replace(&mut group.is_untried, true)).then_some(id));
        }
        if findings.results.is_none() {
            group.add_to_checks(CheckKind::States, None, last);
        }
        group.add_to_checks(CheckKind::Results, findings.results, last);
        if let Some(reason) = findings.unknown {
            group.pause(Pause::NeedsUpgrade(reason));
            self.publish(id);
            self.has_new_problem = true;
            return None;
        }
        let agenda = findings.agenda.map(|it| *it).unwrap_or_default();
        let (checks, version) = (group.checks.as_mut()?, agenda.version);
        if version > checks.agenda().version && read_version(&storage.log(id)) < Some(version) {
            tracing::info!(group = %id, version, "the group has a new version");
            if !planted!(ServiceOldStarts) {
                write_version(storage.report(Written::Nothing), id, version);
            }
        }
        checks.set_agenda(agenda, group.raft.now());
        let (copy, is_decoded) = (findings.copy?, checks.is_service());
        let applier = Arc::clone(&group.applier);
        self.pin(id);
        self.jobs.push(TypedJob::background(move || {
            let bytes = copy.and_then(|it| applier.bytes_to_compare(it, is_decoded));
            let bytes = bytes.inspect_err(
                |error| tracing::warn!(group = %id, %error, "the state cannot be verified"),
            );
            let items = bytes.ok().map(|it| Items::single(last, it, is_decoded));
            Some(GroupDone::State(key, last, items))
        }));
        Some(())
    }

    /// Sends the notes of a group, answers the calls of `verify` that are complete, and stops the group if it has diverged.
    pub(super) fn conclude(
        &mut self,
        id: GroupId,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<()> {
        let group = self.running.get_mut(&id)?;
        if group.is_leader() && group.is_service {
            // A timer may be due, or writes may have waited for a stamp.
            self.touched.insert(id);
        }
        for (to, note) in mem::take(&mut group.checks.as_mut()?.outbox) {
            transport.send(to, Frame::Note(id, note));
        }
        group.answer_verifications();
        let checks = group.checks.as_ref().filter(|_| group.diverged.is_none())?;
        let (members, stops) = (
            group.raft.node().membership(),
            checks.divergence == Divergence::Stop,
        );
        if let Some((after, last)) = checks.diverged(members, true) {
            group.diverged = Some((after + 1, last));
            if stops {
                let stored = group.diverged.filter(|_| !planted!(ServiceDivergedStarts));
                write_diverged(storage.report(Written::Nothing), id, stored);
                group.pause(Pause::Diverged);
            }
        } else {
            // The stored data is right, and the program of the others builds their state from it.
            let (_, last) =
                (stops && !group.is_paused()).then(|| checks.diverged(members, false))??;
            let reason = format!(
                "its own results: at index {last}, they differ from those of a majority with another program"
            );
            group.pause(Pause::NeedsUpgrade(reason));
        }
        self.timetable.wake(group);
        self.publish(id);
        self.has_new_problem = true;
        Some(())
    }
}
