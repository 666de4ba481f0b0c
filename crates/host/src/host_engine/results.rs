//! The results of jobs, and the news that one part has for another one.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::Engine;
use super::admission::StreamKey;
use super::event::Destination;
use super::event::JobOutcome;
use crate::cluster::{OwnRequest, upgrade};
use crate::group::{FinishedTask, GroupDone, LifeDone, LifeEvent};
use crate::jobs::reply;
use crate::machine::{MachineReport, StateSummary};
use crate::membership::{CATALOG, FIRST_GROUP, Wanted};
use crate::placement::{Relay, send_results};
use crate::status::State;
use crate::storage::{LogReport, StorageEvent, Written};
use crate::transport::{Frame, SleepSignal};

impl Engine {
    /// Passes the result of a background job to the part that has started it.
    pub(super) fn job_done(&mut self, outcome: JobOutcome) {
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let parts = &mut self.placement;
        let (reconciler, outbox) = (&mut parts.reconciler, &mut parts.outbox);
        match outcome {
            JobOutcome::Log(report) => self.log_done(*report),
            JobOutcome::Transport(result) => self.transport.finished(*result),
            JobOutcome::Group(done) => self.group_done(*done),
            JobOutcome::LifeCycle(done) => {
                // The end of an opening makes the reconciler review that replica.
                reconciler.note(&done);
                let opened = if let LifeDone::Opened(key, _) = &*done {
                    Some(key.group)
                } else {
                    None
                };
                self.life_cycle.done(*done, groups, storage);
                opened.into_iter().for_each(|it| self.ask_for_admission(it));
            }
            JobOutcome::Compaction(done) => self.compaction.done(*done, groups, storage),
            JobOutcome::Scrubber(done) => self.scrubber.done(*done, groups, storage),
            JobOutcome::Coordinator(done) => {
                let (coordinator, catalog) = (&mut parts.coordinator, &mut parts.catalog);
                coordinator.done(*done, catalog, &self.settings, groups.now());
                self.continue_member_change();
            }
            JobOutcome::Agent(done) => self.with_agent(|agent, host, _| agent.done(*done, host)),
            JobOutcome::Answer(done) => _ = parts.server.done(*done, reconciler, groups, outbox),
            JobOutcome::Evaluation(done) => _ = parts.transactions.done(*done, groups, outbox),
            JobOutcome::Meter(done) => parts.meter.done(*done),
            JobOutcome::Collector(done) => parts.collector.done(*done, reconciler, groups, outbox),
        }
    }

    /// Handles the end of a job of the WAL: a write, a cleanup of old files, or a failure that
    /// stops all groups.
    fn log_done(&mut self, (report, took): (LogReport, Duration)) {
        let was_full = self.storage.is_disk_full();
        let event = self.storage.finished(report, took);
        if self.storage.is_disk_full() != was_full {
            self.groups.set_disk_full(&self.storage);
        }
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        match event {
            StorageEvent::Written(all) => all.into_iter().for_each(|it| self.written(it)),
            StorageEvent::Cleaned { blocking, kept } => {
                self.compaction.cleaned(&blocking, &kept, groups, storage)
            }
            StorageEvent::Lost(error) => {
                let state = State::Failed(error.to_string());
                self.life_cycle.fail_all(&state, groups);
            }
            StorageEvent::Nothing => {}
        }
    }

    /// Continues the work that has waited for one record of the WAL to become durable.
    fn written(&mut self, report: Written) {
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let (transport, life_cycle) = (&mut self.transport, &mut self.life_cycle);
        match report {
            Written::Ready(key, number) => {
                if groups.written(key, number, &self.neighbors.hosts, transport) {
                    self.process_group(key.group);
                }
            }
            Written::Compaction(id, replaced) => {
                let group = (id, life_cycle.belongs_to_catalog(id));
                self.compaction
                    .compacted(group, replaced, groups, storage, transport);
            }
            Written::Identity => {
                self.bootstrap
                    .iter_mut()
                    .for_each(|it| it.stored(storage, transport));
                self.advance_bootstrap();
            }
            // The start number of a group is durable, so its opening continues.
            Written::Start(id, start) => life_cycle.find_voters(id, start, groups, storage),
            Written::Removal(id) => {
                // The WAL now has garbage, whose cleanup is not urgent.
                storage.note_entries_removed(false);
                life_cycle.remove_files(id, None);
            }
            // A step in the creation or the destruction of a placed replica is durable.
            Written::Incarnation(id) => self.placement.reconciler.written(id, life_cycle, storage),
            Written::Recovery(number) => {
                self.with_agent(|agent, host, _| agent.written(number, host))
            }
            // Each `store` call has its own report, and they arrive in order. So this one answers
            // the oldest caller.
            Written::HostMetadata => self
                .metadata_waiters
                .drain(..1)
                .for_each(|it| reply(it, ())),
            Written::Nothing => {}
        }
    }

    /// Handles the end of a job of a group, usually the application of entries. Passes the results
    /// of writes to the parts that wait for them. The results of the first group and of the catalog
    /// also update what this host knows about the cluster.
    fn group_done(&mut self, done: GroupDone) {
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let (transport, placement) = (&mut self.transport, &mut self.placement);
        let mut own_writes = None;
        if let GroupDone::Machine(key, MachineReport::Applied(writes, _, is_restored)) = &done {
            if *is_restored && key.group == CATALOG {
                placement.catalog.snapshots += 1;
            }
            send_results(key.group, writes, groups, &mut placement.outbox);
            placement.transactions.applied(key.group, writes, groups);
            placement.meter.changed(key.group, writes.len(), groups);
            // This includes the writes whose callers have left.
            if let Some(group) = groups.get(key.group).filter(|it| it.key() == *key) {
                let origin = group.applier.callers.origin;
                for write in writes.iter().filter(|it| it.id.origin == origin) {
                    self.flow.admission.resolve(write.id.number, None);
                }
                let target = Some(*key).filter(|it| it.group != FIRST_GROUP);
                own_writes = Some(StreamKey::Writes(Destination::Local(target)));
            }
        }
        let compared = if let GroupDone::State(key, _, Some(_)) = &done {
            Some(key.group)
        } else {
            None
        };
        let finished = groups.done(done, storage, transport);
        if let Some(id) = compared {
            groups.report_state(id, &self.neighbors.hosts, storage, transport);
            (placement.server).send_verifications(id, groups, &mut placement.outbox);
        }
        if let Some(key) = own_writes {
            self.calls_finished(key);
        }
        if let Some(finished) = finished {
            self.task_finished(finished);
        }
    }

    /// Informs the other parts that a state machine has finished a task.
    fn task_finished(&mut self, finished: FinishedTask) {
        let (groups, transport) = (&mut self.groups, &mut self.transport);
        let placement = &mut self.placement;
        let id = finished.id;
        let results = finished.results;
        // An overloaded state machine that still applies entries counts as serving in the health
        // probes.
        if groups.has_late_machine && groups.get(id).is_some_and(|it| it.leader().is_some()) {
            self.health.sampler.note_write(id, 0, groups.now());
        }
        // A group stores results for duplicates. The senders of writes with large results are asked
        // to release them.
        let origins = &finished.summary.large_origins;
        if let Some(group) = origins.first().and_then(|_| groups.touch(id)) {
            let hosts = group.release_results(origins, transport).into_iter();
            placement
                .outbox
                .extend(hosts.map(|it| (it, id, Relay::Keeps(group.replica_id()))));
        }
        if finished.has_split_changed {
            placement.reconciler.split_changed(id, groups);
            // The hosts that have routed calls to this group have to send them again.
            placement
                .server
                .make_clients_retry(id, groups, &mut placement.outbox);
        }
        placement.reconciler.hasten(id);
        placement.transactions.advance(id, groups);
        placement.server.applied(id, &placement.reconciler, groups);
        (placement.announcer).applied(id, &placement.reconciler, groups);
        // These callers will probably write again, and the next round can wait briefly for them.
        self.linger.answered(finished.answered, groups.instant);
        if id == FIRST_GROUP || id == CATALOG {
            // The parts that follow these groups can add requests to them.
            self.groups.touch(id);
        }
        if id == FIRST_GROUP {
            let has_new_members = self.follow_first_group(finished.summary);
            let (members, catalog) = (&mut self.members, &self.placement.catalog);
            members.finished(results, &self.groups, &mut self.life_cycle, catalog);
            self.end_upgrade();
            if has_new_members {
                self.members_changed();
                self.ask_for_admission(CATALOG);
            }
            self.continue_member_change();
        } else if id == CATALOG {
            self.placement.catalog.follow(results);
            self.placement.catalog.run_few_watchers(&self.groups);
            self.continue_member_change();
        } else if self.groups.review_output(id, &self.neighbors.hosts) {
            self.process_group(id);
        }
    }

    /// Passes the members and the groups in the state of the first group to the other parts.
    /// Returns whether the members have changed.
    fn follow_first_group(&mut self, summary: StateSummary) -> bool {
        let members = summary.members;
        let roles = summary.roles;
        let has_new_members = !Arc::ptr_eq(&self.groups.wanted().members, &members);
        if has_new_members {
            self.transport.learn(&members);
            self.groups.set_wanted(Wanted { members, roles });
            // The first group may have recorded new storage formats.
            upgrade::follow(
                &self.groups,
                &mut self.storage,
                &mut self.transport,
                &self.reporter.published,
            );
            let formats = self.storage.metadata.formats;
            self.placement.catalog.use_formats(formats);
            if self.groups.wanted().roles().has_placement {
                self.placement.catalog.enable(&mut self.storage);
            }
            self.publish_hosts();
        }
        if let Some(news) = summary.groups {
            // These groups on all hosts become placed groups, so the reconciler has to take their
            // replicas over.
            let adopted = news.adopted.iter().copied();
            self.placement.reconciler.due.extend(adopted);
            self.life_cycle.learn(*news);
        }
        has_new_members
    }

    /// Handles the failures of groups and the events of their life cycle, until none is left. Then
    /// passes on the changes of the catalog.
    pub(super) fn follow_up(&mut self) {
        while !self.is_stopped {
            let (groups, life_cycle) = (&mut self.groups, &mut self.life_cycle);
            while let Some((id, error)) = groups.failed.pop_first() {
                let state = State::Failed(error);
                self.placement
                    .reconciler
                    .fail(id, Some(state.to_string()), groups.now());
                life_cycle.fail(id, state, groups);
            }
            // Closing, removing or reopening groups can add events.
            life_cycle.settle(groups, &mut self.storage);
            let Some(event) = life_cycle.events.pop_front() else {
                self.follow_up_placement();
                if mem::take(&mut self.groups.has_new_problem) {
                    self.publish_host();
                }
                return;
            };
            self.needs_round = true;
            self.life_event(event);
        }
    }

    /// Informs the other parts that a group has opened, needs its first voters, has ended, or has
    /// lost its files.
    fn life_event(&mut self, event: LifeEvent) {
        let (parts, groups, storage) = (&mut self.placement, &self.groups, &mut self.storage);
        match event {
            LifeEvent::FirstOpened(summary) => {
                summary
                    .into_iter()
                    .for_each(|it| _ = self.follow_first_group(it));
                // The openings of other groups have waited for the first one.
                self.life_cycle.begin();
                // These calls end with an error if the group could not be opened.
                let early_calls = self.early_calls.take().unwrap_or_default();
                early_calls
                    .into_iter()
                    .filter(|it| !it.is_abandoned())
                    .for_each(|it| self.call(it));
            }
            // The first group decides the initial voters of a new group.
            LifeEvent::NeedsVoters(id) => self.members.request(OwnRequest::Create(id)),
            LifeEvent::Ended(id, others) => {
                self.transport.cancel_snapshots(id);
                // The other replicas should not wait for this one as their leader.
                for to in others {
                    self.transport
                        .send_to_replica(to, Frame::SleepSignal(id, SleepSignal::NotLeading));
                }
                parts
                    .server
                    .make_clients_retry(id, groups, &mut parts.outbox);
                parts.leaderships.review(id, &parts.catalog, groups);
                parts.transactions.advance(id, &mut self.groups);
            }
            LifeEvent::FilesRemoved(id, result) => {
                parts.reconciler.cleared(id, result, groups.now(), storage)
            }
        }
    }

    /// Proposes the entry that enables the new storage formats, if this host leads the first group
    /// and all members allow them.
    pub(super) fn end_upgrade(&mut self) {
        self.upgrade.propose(
            &mut self.groups,
            &self.neighbors.hosts,
            &self.storage,
            &self.transport,
        );
    }
}
