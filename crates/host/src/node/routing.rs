//! The way of messages, tasks and results between a group and the other parts of the engine.

use std::mem;

use almadia::{Body, Message, NodeId, SnapshotStatus};
use bytes::Bytes;
use metrics::counter;

use super::Engine;
use super::services::stamp;
use crate::api::status::State;
use crate::group::pipeline::Work;
use crate::group::raft::write_bytes;
use crate::group::running::Activity;
use crate::machine::applier::{MachineReport, Purpose};
use crate::machine::replica::Applied;
use crate::machine::shared::Summary;
use crate::membership::key::{FIRST_GROUP, ReplicaKey};
use crate::membership::placed::CATALOG;
use crate::storage::Written;
use crate::storage::log::GroupId;
use crate::transport::wire::{Frame, Sign};
use crate::transport::{self, SendError};

impl Engine {
    pub(super) fn receive(&mut self, from: NodeId, frame: Frame) {
        self.cluster.hosts.heard(from);
        match frame {
            Frame::Message(id, message) => self.step(id, message),
            Frame::Commands(id, commands) => {
                if let Some(hosted) = self.touch(id) {
                    hosted.group.forward(commands);
                }
            }
            Frame::Candidate(id, replica, member) => self.candidate(id, replica, member),
            Frame::Removed(id) => {
                if let Some(hosted) = self.touch(id).filter(|it| !it.group.is_placed()) {
                    hosted.removed();
                }
                // The group has dropped its requests. The next frame can already add this replica again.
                self.send_own_requests();
                self.send_changes();
            }
            Frame::Note(id, note) => self.receive_note(id, from, &note),
            Frame::Needed(id, voters) => self.learn_needed(id, voters),
            Frame::Unfit(id) => {
                if let Some(hosted) = self.groups.get_mut(&id) {
                    hosted.catch_up(self.ticks);
                    hosted.group.note_unfit(hosted.group.replica_on(from));
                }
            }
            Frame::Alive(life) => {
                if self.placement.is_enabled
                    && !life.is_disk_full
                    && !life.is_unfit
                    && self.cluster.hosts.unable_to_lead().any(|it| it == from)
                {
                    self.offer_leadership(from);
                }
                self.cluster.hosts.set_full(from, life.is_disk_full);
                self.cluster.hosts.set_unfit(from, life.is_unfit);
            }
            Frame::Sign(id, sign) => self.receive_sign(from, id, sign),
            Frame::Epoch(epoch) => self.note_epoch(from, epoch),
            Frame::Relay(id, content) => self.receive_relay(from, id, &content),
            Frame::Ping => {}
        }
    }

    fn step(&mut self, id: GroupId, message: Message) {
        if self.life_cycle.is_deleted(id) && !self.member_ids().contains(&message.from) {
            // A removed host does not learn from the first group that it no longer needs this one.
            return self.transport.send(message.from, Frame::Removed(id));
        }
        let bytes = write_bytes(&message);
        if bytes > 0 && !self.accept_entries(id, bytes) {
            // The leader sends these entries again.
            return;
        }
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        if hosted.group.is_placed() && message.to != hosted.group.node().id() {
            // The message is for another stay on this host.
            return;
        }
        if hosted.group.is_needless(&message) {
            return;
        }
        hosted.catch_up(self.ticks);
        if self.timetable.may_sleep(id) {
            // Otherwise this replica would ignore a request for its vote.
            hosted.group.replace_lost_leader(&self.cluster.hosts);
        }
        let (stepped, is_idle) = (hosted.group.step(message), hosted.group.is_idle());
        let is_resting = hosted.activity == Activity::Resting && is_idle;
        self.check(id, Some(stepped));
        self.collect(id, is_resting);
    }

    /// Collects the output of a group in the next round. A resting group has nothing to batch, so this happens at once, while the
    /// group is in the cache of the processor.
    pub(super) fn collect(&mut self, id: GroupId, is_resting: bool) {
        match is_resting {
            true => self.work_of(id),
            false => drop(self.touched.insert(id)),
        }
    }

    /// Sends the writes for the groups that this replica leads again, because some of them were lost on the way.
    pub(super) fn reachable(&mut self, node: NodeId) {
        self.doubt_routes(node);
        for (&id, hosted) in &mut self.groups {
            if hosted.group.has_writes()
                && hosted.other_leader() == Some(hosted.group.replica_on(node))
            {
                hosted.group.send_again();
                self.touched.insert(id);
            }
        }
    }

    pub(super) fn work_of_groups(&mut self) {
        while let Some(id) = self.next_with_room() {
            self.work_of(id);
        }
        while let Some(id) = self.touched.pop_first() {
            self.work_of(id);
        }
    }

    pub(super) fn work_of(&mut self, id: GroupId) {
        let mut room = self.room_of(id).max(self.may_probe(id).into());
        let Some(mut hosted) = self.groups.get_mut(&id) else {
            return;
        };
        hosted.catch_up(self.ticks);
        if self.timetable.may_sleep(id) {
            hosted.group.replace_lost_leader(&self.cluster.hosts);
        }
        if id != FIRST_GROUP {
            for to in hosted.group.take_askees(&self.cluster.hosts) {
                self.transport.send(to, Frame::Sign(id, Sign::Awake));
            }
        }
        if let Some(leader) = hosted.other_leader().filter(|_| hosted.group.has_writes()) {
            room = self.transport.room(leader);
        }
        stamp(hosted, &self.settings, self.now);
        let work = hosted.group.work_within(&mut self.storage.batch, &mut room);
        let Work {
            messages,
            forwarded,
            tasks,
            reads,
            written,
            wants_snapshot,
        } = match work {
            Ok(work) => work,
            Err(error) => return self.fail(id, State::Failed(error.to_string())),
        };
        if !hosted.shows_leader() {
            // A caller may look at the status as soon as the new leader has served it.
            self.publish(id);

            hosted = self.groups.get_mut(&id).expect("the group runs");
        }
        hosted.answer_reads(&reads);
        self.jobs.extend(self.collected.hand_out(hosted, tasks));
        if let Some(number) = written {
            self.storage.report(Written::Ready(hosted.key(), number));
        }
        if wants_snapshot {
            self.compaction.want(hosted, Purpose::Host);
        }
        if room == 0 {
            self.compaction.probes.remove(&id);
        }
        if room == 0 && hosted.is_leader() && hosted.group.has_writes() {
            self.compaction.queue(hosted);
        }
        self.review_place(id);
        self.attend_guests(id, !reads.is_empty());
        for message in messages {
            match matches!(message.body, Body::InstallSnapshot(_)) {
                true => self.send_snapshot(id, message),
                false => self.transport.send(message.to, Frame::Message(id, message)),
            }
        }
        for (leader, commands) in forwarded {
            self.forward(id, leader, commands);
        }
    }

    /// Wakes a group that has got work, and ends its turn when the work is done.
    fn review_place(&mut self, id: GroupId) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        let stays = match hosted.activity {
            Activity::Awake => true,
            Activity::Dozing | Activity::Asleep => hosted.may_stay_asleep(),
            Activity::Resting | Activity::InLine(_) => hosted.rest(&self.cluster.hosts).is_some(),
        };
        if !stays {
            self.timetable.wake(id, hosted);
        }
        if hosted.activity == Activity::Awake {
            hosted.note_read_failure();
        }
        if !hosted.group.is_occupied() && self.timetable.is_regular(id) {
            self.timetable.turns.end(id);
            if self.timetable.is_crowded(self.settings.limits.turns) && hosted.has_just_woken() {
                hosted.free_buffers();
            }
        }
    }

    /// Sends commands to the leader of a group, in frames of a limited size.
    fn forward(&mut self, id: GroupId, leader: NodeId, commands: Vec<Bytes>) {
        let (mut part, mut bytes) = (Vec::new(), 0);
        for command in commands {
            bytes += command.len() as u64;
            part.push(command);
            if bytes >= self.settings.max_message_bytes() {
                bytes = 0;
                self.transport
                    .send(leader, Frame::Commands(id, mem::take(&mut part)));
            }
        }
        if !part.is_empty() {
            self.transport.send(leader, Frame::Commands(id, part));
        }
    }

    fn send_snapshot(&mut self, id: GroupId, message: Message) {
        let (Some(hosted), Body::InstallSnapshot(snapshot)) =
            (self.groups.get_mut(&id), &message.body)
        else {
            return;
        };
        if hosted.has_bad_snapshot || hosted.is_sealed() {
            // The Raft node asks again, until the file is replaced.
            return hosted
                .group
                .snapshot_sent(message.to, SnapshotStatus::Failed);
        }
        self.compaction
            .hold(hosted, message.to, snapshot.last_included.index);
        self.transport.send_snapshot(hosted.key(), message);
    }

    pub(super) fn snapshot_sent(
        &mut self,
        transport::Outcome { key, to, result }: transport::Outcome,
    ) {
        let Some(hosted) = self.touch_run(key) else {
            return;
        };
        hosted.has_bad_snapshot |= matches!(result, Err(SendError::Lost(_)));
        let (status, outcome) = match result {
            Ok(()) => (SnapshotStatus::Delivered, "ok"),
            Err(_) => (SnapshotStatus::Failed, "failed"),
        };
        counter!("almadia_snapshots_sent", "outcome" => outcome).increment(1);
        hosted.group.snapshot_sent(to, status);
    }

    pub(super) fn machine_reported(&mut self, key: ReplicaKey, report: MachineReport) {
        match report {
            MachineReport::Applied(writes, summary, is_restored) => {
                self.applied(key, writes, summary, is_restored)
            }
            MachineReport::Stuck(operation, error) => {
                if let Some(hosted) = self.touch_run(key) {
                    hosted.apply_failed(operation, error.to_string());
                }
            }
            MachineReport::Failed(error) => {
                let failed = self.touch_run(key).map(|_| Err(error));
                self.check(key.group, failed);
            }
            MachineReport::Saving(saving, took) => self.continue_save(key, saving, took),
            MachineReport::Saved(saved) => self.saved(key, saved),
            MachineReport::Released => self.released(key.group),
        }
    }

    fn applied(
        &mut self,
        key: ReplicaKey,
        writes: Vec<Applied>,
        mut summary: Summary,
        is_restored: bool,
    ) {
        if self.placement.is_enabled {
            self.send_results(key.group, &writes);
        }
        let Some(hosted) = self.touch_run(key) else {
            return;
        };
        let results =
            match hosted
                .group
                .applied(summary.last_applied.index, writes, &summary.members)
            {
                Ok(results) => results,
                Err(error) => return self.fail(key.group, State::Failed(error.to_string())),
            };
        hosted.applied(summary.last_applied.index);
        if is_restored {
            counter!("almadia_snapshots_restored").increment(1);
            hosted.has_bad_snapshot = false;
        }
        hosted.services_finished(&results);
        let (findings, last) = (summary.findings.take(), summary.last_applied.index.0);
        if summary
            .directed
            .take()
            .is_some_and(|it| hosted.group.set_directed(it))
        {
            self.split_changed(key.group);
        }
        self.linger.answered(results.len(), self.now);
        if key.group == FIRST_GROUP {
            self.learn(summary);
            self.own_requests_finished(results);
        } else if key.group == CATALOG {
            self.follow_catalog(results);
        }
        if let Some(findings) = findings {
            self.take_findings(key, *findings, last);
        }
    }
}
