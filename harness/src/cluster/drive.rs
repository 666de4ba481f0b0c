//! The run loop of a simulated machine.
//!
//! Owns how each `Ready` is processed, for both disk modes, and how a machine crashes. Must not
//! decide when an event happens, because the caller decides that.

use almadia::{
    Body, ConfState, Entry, LogId, LogIndex, Message, NodeId, Payload, Snapshot, SnapshotStatus,
};

use super::{Cluster, Outcomes, PendingReport, is_busy};
use crate::checker::{check_returned_members, last_of};
use crate::digest::Digest;
use crate::disk::{EmbedderFault, Write};
use crate::duty::Duty;
use crate::embedder::Embedder;
use crate::host::{ApplyJob, DiskMode};
use crate::kind::Kind;
use crate::node::Node;
use crate::output::{Batch, Refusal};
use crate::spec::NodeTrace;
use crate::state_machine::StateMachine;
use crate::trace::{SnapshotStage, What};
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    // --- Inputs ---

    /// Reports to the node all ticks that it has not received yet. Must be called before any other
    /// call on the node, because leases depend on the clock.
    pub(crate) fn settle_clock(&mut self, at: usize) {
        let ticks = std::mem::take(&mut self.hosts[at].owed_ticks);
        if ticks > 0 {
            self.tick_many_at(at, ticks);
        }
    }

    /// Advances the clock by `ticks` in one call, even if the node is waiting for its disk. Checks
    /// that single ticks would have the same effect.
    pub(crate) fn tick_many_at(&mut self, at: usize, ticks: u32) {
        self.apply_late_changes(at);
        let voting = self.checker.voting(&self.hosts[at]);
        let host = &mut self.hosts[at];
        let Some(node) = host.node.as_mut() else {
            return;
        };
        let (result, is_same) = node.tick_many(ticks, || host.tap.forget());
        self.check(self.checker.check_still_voting(&self.hosts[at], voting));
        self.observe(at);
        self.expect(at, "tick_many", result);
        if !is_same {
            let node = self.hosts[at].id;
            self.check(Err(ViolationKind::TicksDiffer { node, ticks }));
        }
    }

    /// Counts a tick of the machine's clock, but does not report it to the node yet.
    /// [`settle_clock`](Self::settle_clock) reports the counted ticks before any other call on the
    /// node.
    pub(crate) fn owe_tick_at(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.owed_ticks += u32::from(host.node.is_some());
    }

    /// Calls a node if it is up and not busy, and processes its output.
    pub(crate) fn call<T>(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Node<E::Store>) -> T,
    ) -> Option<T> {
        self.call_and_translate(at, call, |_, _| {})
    }

    /// Like [`call`](Self::call), but first reports the result to the translator, if there is one.
    pub(super) fn call_and_translate<T>(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Node<E::Store>) -> T,
        report: impl FnOnce(&mut NodeTrace<'_>, &T),
    ) -> Option<T> {
        if self.hosts[at].busy.is_some() {
            return None;
        }
        self.settle_clock(at);
        let result = call(self.hosts[at].node.as_mut()?);
        self.translate(at, |it, _| report(it, &result));
        self.observe(at);
        if self.is_instant {
            self.pump(at);
        }
        Some(result)
    }

    pub(crate) fn tick_at(&mut self, at: usize) {
        self.apply_late_changes(at);
        // An instant call also completes the write.
        let voting = self
            .checker
            .voting(&self.hosts[at])
            .filter(|_| !self.is_instant);
        let result = self.call(at, Node::tick);
        self.check(self.checker.check_still_voting(&self.hosts[at], voting));
        self.expect(at, "tick", result.unwrap_or(Ok(())));
    }

    /// Delivers a message to its receiver. Loses it if the link is cut or the receiver is down.
    pub(crate) fn deliver(&mut self, message: Message) {
        let position = self.hosts.iter().position(|host| host.id == message.to);
        let Some(at) = position.filter(|&at| self.hosts[at].node.is_some()) else {
            return self.lose(&message);
        };
        if self.network.is_cut(message.from, message.to) {
            return self.lose(&message);
        }
        if is_busy(&self.hosts, message.to) {
            return self.network.send(message);
        }
        self.stats.delivered += 1;
        self.tell_delivered(&message);
        self.trace(&(
            message.to,
            message.from,
            message.term,
            message.body.kind() as u8,
        ));
        if let Body::InstallSnapshot(_) = message.body {
            // The transport reports the result after one tick or after a long time.
            let delay = if self.coin(&message) { 1 } else { 40 };
            self.report_later(&message, SnapshotStatus::Delivered, delay);
        }
        self.before_step(&message);
        let (from, to) = (message.from, message.to);
        let text = (from, message.term, message.body.kind());
        self.checker.before_step(&self.hosts[at], at, &message);
        let proposals = if let Body::Propose(proposals) = &message.body {
            proposals.len() as u64
        } else {
            0
        };
        self.settle_clock(at);
        self.translate(at, |it, _| it.will_receive(&message));
        let report = |trace: &mut NodeTrace<'_>, result: &Result<_, _>| {
            if result.is_err() {
                trace.has_rejected();
            }
        };
        let refusal = match self.call_and_translate(at, |node| node.step(message), report) {
            Some(Err(refusal)) => refusal,
            Some(Ok(())) => {
                return self.on_forwarded(from, to, proposals);
            }
            None => return,
        };
        if refusal.has_halted {
            return self.expect(at, "step", Err(refusal.error));
        }
        if let Some(index) = refusal.lost_through {
            self.checker.on_loss(
                at,
                LogId {
                    term: text.1,
                    index,
                },
            );
        }
        self.on_refusal(at, &format!("{text:?}"), refusal);
    }

    fn on_refusal(&mut self, at: usize, message: &str, refusal: Refusal) {
        // A follower of raft-rs also forwards proposals that were forwarded to it, possibly back to
        // their sender.
        let is_expected = refusal.is_expected || (refusal.is_relayed && self.talks_in_bytes());
        let shows_loss = refusal.lost_through.is_some() && self.hosts[at].mistakes.has_lost_entries;
        self.stats.mistakes_refused += u64::from(shows_loss);
        if !is_expected && !shows_loss && self.checker.checks.refusals {
            self.check(Err(ViolationKind::MessageRefused {
                node: self.hosts[at].id,
                message: message.into(),
                error: refusal.error,
            }));
        }
        if let Some(reply) = refusal.reply {
            self.post(*reply);
        }
    }

    /// Loses a message. If the message is a snapshot, the transport reports the loss to the sender
    /// some ticks later.
    pub(crate) fn lose(&mut self, message: &Message) {
        self.stats.dropped += 1;
        self.tell_lost(message);
        if let Body::InstallSnapshot(_) = message.body {
            let delay = if self.coin(message) { 1 } else { 5 };
            self.report_later(message, SnapshotStatus::Failed, delay);
        }
    }

    /// Returns a random decision that depends only on the message, the seed and the time.
    fn coin(&self, message: &Message) -> bool {
        Digest::of(&(self.seed, self.now, message.from, message.to, message.term)) % 2 == 0
    }

    fn report_later(&mut self, message: &Message, status: SnapshotStatus, delay: u64) {
        let sender = self.hosts.iter().find(|host| host.id == message.from);
        let Some(incarnation) = sender.map(|host| host.incarnation) else {
            return;
        };
        self.reports.push(PendingReport {
            due: self.now + delay,
            sender: message.from,
            incarnation,
            peer: message.to,
            status,
        });
    }

    pub(crate) fn send_due_reports(&mut self) {
        let now = self.now;
        let reports = std::mem::take(&mut self.reports);
        let (due, later) = reports.into_iter().partition(|report| report.due <= now);
        self.reports = later;
        let due: Vec<PendingReport> = due;
        for report in due {
            let sender = self.hosts.iter().position(|host| {
                host.id == report.sender && host.incarnation == report.incarnation
            });
            let Some(at) = sender else { continue };
            if self.hosts[at].busy.is_some() {
                self.reports.push(report);
                continue;
            }
            self.call(at, |node| node.report_snapshot(report.peer, report.status));
        }
    }

    // --- Output ---

    /// Processes the `Ready`s of a node, until the node returns no more.
    pub(crate) fn pump(&mut self, at: usize) {
        const LIMIT: u64 = 10_000;
        if self.hosts[at].busy.is_none() {
            self.settle_clock(at);
        }
        if self.hosts[at].is_driven && self.violation.is_none() {
            return self.drive_at(at);
        }
        for _ in 0..LIMIT {
            if self.hosts[at].busy.is_some() || self.violation.is_some() {
                return;
            }
            let Some(node) = self.hosts[at].node.as_mut() else {
                return;
            };
            let result = node.ready();
            let still_ready = node.has_ready();
            if let Ok(Some(batch)) = &result {
                self.checker.before_ready(at, batch.snapshot.as_ref());
            }
            self.observe(at);
            match result {
                Err(halted) => return self.expect(at, "ready", Err(halted)),
                // `has_ready` may return true although there is no `Ready`, but not twice in a row.
                Ok(None) if still_ready => {
                    let error = "has_ready() returns true, but ready() returns None".into();
                    return self.expect(at, "ready", Err(error));
                }
                Ok(None) => return,
                Ok(Some(batch)) => self.handle(at, batch),
            }
        }
        let error = "the node returns one Ready after another without end".into();
        self.expect(at, "ready", Err(error));
    }

    /// Processes a `Ready` of a node: sends its messages, and queues its write and its committed
    /// entries.
    fn handle(&mut self, at: usize, mut batch: Batch) {
        let checked = self.checker.on_ready(&self.hosts[at], at, &batch);
        self.check(checked);
        // For a node that is run with `drive`, the batch number depends on whether the run is
        // recorded, so the trace does not contain it.
        let number = batch.number * u64::from(!self.hosts[at].prefers_drive);
        self.trace(&(at, number, batch.hard_state, batch.entries.len()));
        if self.drops(at, &batch) {
            return;
        }
        for read in &batch.read_states {
            self.tell(at, || What::read_ended(read));
            self.translate(at, |it, _| it.end_read(read));
        }
        let has_outcomes = !batch.read_states.is_empty() || !batch.transfer_outcomes.is_empty();
        if let Some(outcomes) = self.outcomes.as_mut().filter(|_| has_outcomes) {
            outcomes.push(Outcomes {
                node: self.hosts[at].id,
                reads: batch.read_states.clone(),
                transfers: batch.transfer_outcomes.clone(),
            });
        }
        for message in std::mem::take(&mut batch.messages) {
            self.send(at, message);
        }
        if batch.snapshot_wanted.is_some() {
            self.save_snapshot_at(at);
        }
        let mut write = Write::take_from(&mut batch);
        self.translate(at, |it, _| {
            it.hand_out(batch.committed_entries.iter().flatten());
            it.begin_write(&write);
        });
        let host = &mut self.hosts[at];
        if let Some(snapshot) = &write.snapshot {
            host.jobs.push_back(ApplyJob::Restore {
                snapshot: snapshot.clone(),
                number: write.number,
            });
        } else if let Some(through) = batch.applies_to {
            let runs = std::mem::take(&mut batch.committed_entries);
            host.jobs.push_back(ApplyJob::Entries { runs, through });
        }
        self.omit_from(at, &mut write);
        let host = &mut self.hosts[at];
        // An early acknowledgement can stop the node.
        if host.node.is_none() {
            return;
        }
        if host.disk.fault == EmbedderFault::AcknowledgesEarly {
            self.acknowledge(at, &mut write);
            self.hosts[at].disk.pending.push_back(write);
            self.apply_all(at);
            return;
        }
        host.disk.pending.push_back(write);
        if host.mode == DiskMode::Synchronous {
            host.busy = Some(batch);
        }
        if host.has_quickest_order {
            self.apply_all(at);
        }
        if self.is_instant && !self.hosts[at].disk.is_stalled {
            while self.complete_write(at) {}
            self.apply_all(at);
        }
    }

    /// Returns whether any machine of the cluster uses raft-rs, or has used it earlier in the run.
    pub(super) const fn talks_in_bytes(&self) -> bool {
        #[cfg(feature = "raft-rs")]
        return self.talks_in_bytes;
        #[cfg(not(feature = "raft-rs"))]
        false
    }

    /// Returns the message as the receiver gets it. If the cluster contains raft-rs nodes, the
    /// message is encoded to bytes and decoded again.
    fn carried(&self, message: Message) -> Message {
        #[cfg(feature = "raft-rs")]
        if self.talks_in_bytes {
            return crate::raft_rs::carried(&message);
        }
        message
    }

    pub(super) fn send(&mut self, at: usize, message: Message) {
        self.translate(at, |it, host| {
            // `Record::translate` has put the promises of `drive` between its writes.
            if !host.is_driven {
                it.send_promise(&message);
            }
            it.send_rest(&message);
        });
        let checked = self.checker.on_send(&self.hosts[at], at, &message);
        self.check(checked);
        self.post(message);
    }

    /// Adds a message to the network.
    pub(super) fn post(&mut self, message: Message) {
        let message = self.without_payloads(self.carried(message));
        self.tell_sent(&message);
        self.network.send(message);
    }

    /// Makes the oldest pending write durable. Returns whether there was a pending write.
    pub(crate) fn complete_write(&mut self, at: usize) -> bool {
        if self.hosts[at].node.is_none() || self.violation.is_some() {
            return false;
        }
        self.settle_clock(at);
        let host = &mut self.hosts[at];
        let Some(mut write) = host.disk.pending.pop_front() else {
            return false;
        };
        let result = host
            .disk
            .complete(&write)
            .map_err(|error| error.to_string());
        self.expect(at, "the write", result);
        self.translate(at, |it, _| {
            it.complete_write(&write);
            it.restore(write.snapshot.as_ref());
        });
        self.tell_persisted(at, &write);
        if !write.is_acknowledged {
            self.acknowledge(at, &mut write);
        }
        true
    }

    /// Makes the written data readable for the node, acknowledges the write, and sends the messages
    /// that waited for it.
    fn acknowledge(&mut self, at: usize, write: &mut Write) {
        write.is_acknowledged = true;
        let host = &mut self.hosts[at];
        let Some(node) = host.node.as_mut() else {
            return;
        };
        let result = node.make_readable(write);
        host.persisted = write.number;
        self.expect(at, "the write", result);
        for message in std::mem::take(&mut write.messages_after_persist) {
            self.send(at, message);
        }
        // The synchronous run loop now applies entries, and then reports the write and the applied
        // entries together.
        if self.hosts[at].busy.is_some() {
            self.apply_all(at);
            let host = &mut self.hosts[at];
            let (Some(batch), Some(node)) = (host.busy.take(), host.node.as_mut()) else {
                return;
            };
            let result = node.advance(batch);
            self.observe(at);
            return self.expect(at, "advance", result);
        }
        let host = &mut self.hosts[at];
        let is_quickest = host.has_quickest_order;
        let needs_report = write.must_sync || !is_quickest || host.kind != Kind::Almadia;
        let Some(node) = host.node.as_mut().filter(|_| needs_report) else {
            return;
        };
        let result = node.persisted(write.number);
        self.observe(at);
        self.expect(at, "persisted", result);
        if is_quickest {
            self.apply_all(at);
        }
    }

    // --- The state machine ---

    pub(crate) fn apply_all(&mut self, at: usize) {
        while self.apply_job(at) {}
    }

    /// Does the next job of the state machine. Returns false if there is no job, or if the job must
    /// wait for a write.
    pub(crate) fn apply_job(&mut self, at: usize) -> bool {
        if self.violation.is_some() {
            return false;
        }
        self.settle_clock(at);
        let host = &mut self.hosts[at];
        let Some(job) = host.jobs.pop_front() else {
            return false;
        };
        let through = match job {
            ApplyJob::Restore { snapshot, number } if number > host.persisted => {
                host.jobs.push_front(ApplyJob::Restore { snapshot, number });
                return false;
            }
            ApplyJob::Restore { snapshot, .. } => {
                let Some(through) = self.restore_at(at, &snapshot) else {
                    return false;
                };
                through
            }
            ApplyJob::Entries { runs, through } => {
                for entry in runs.iter().flat_map(|run| run.iter()) {
                    self.apply(at, entry);
                    if self.hosts[at].node.is_none() {
                        return false;
                    }
                }
                through
            }
        };
        let host = &mut self.hosts[at];
        if host.busy.is_none() {
            let Some(node) = host.node.as_mut() else {
                return false;
            };
            let result = node.applied(through);
            self.observe(at);
            self.expect(at, "applied", result);
        }
        true
    }

    /// Replaces the state machine with a snapshot. Returns the last index of the snapshot, or
    /// `None` if the snapshot is invalid.
    pub(super) fn restore_at(&mut self, at: usize, snapshot: &Snapshot) -> Option<LogIndex> {
        let through = snapshot.last_included.index;
        let Some(machine) = StateMachine::restored(snapshot) else {
            let error = "the snapshot was not created by this state machine".into();
            self.expect(at, "restore", Err(error));
            return None;
        };
        let host = &mut self.hosts[at];
        host.machine = machine;
        // A snapshot from before the request does not replace a discarded state.
        let node = host.node.as_ref().and_then(Node::as_almadia);
        match host.lacks_state() && node.is_some_and(|it| it.requested_snapshot().is_some()) {
            true => host.machine.discard(),
            false => host.discarded_in = None,
        }
        // A run loop may omit the calls for the changes in the snapshot, or still make them.
        if host.incarnation % 3 == 0 {
            host.late_changes.clear();
        }
        self.stats.snapshots += 1;
        self.on_restored(at, through);
        self.tell(at, || What::Snapshot {
            stage: SnapshotStage::Restored,
            last_included: snapshot.last_included,
            peer: None,
        });
        let checked = self.checker.after_apply(&self.hosts[at], at);
        self.check(checked);
        Some(through)
    }

    fn apply(&mut self, at: usize, entry: &Entry) {
        if self.omits(at, Duty::ProcessCommitted) {
            let result = self.hosts[at].machine.position().advance(entry);
            self.expect(at, "Applied::advance", result.map_err(|it| it.to_string()));
        }
        let checked = self.checker.before_apply(&self.hosts[at], entry.id);
        self.check(checked);
        if self.violation.is_some() {
            return;
        }
        let conf_state = match &entry.payload {
            Payload::Data(_) => None,
            Payload::Change(change)
                if self.omits(at, Duty::ApplyChange) || self.omits(at, Duty::ApplyChangeFirst) =>
            {
                self.stats.changes += 1;
                self.delay_change(at, entry, change);
                None
            }
            Payload::Change(change) => {
                let host = &mut self.hosts[at];
                let Some(node) = host.node.as_mut() else {
                    return;
                };
                let before = host.machine.conf_state();
                let result = node.apply_conf_change(change, entry.index(), before);
                self.translate(at, |it, _| it.apply_change(change));
                self.observe(at);
                self.stats.changes += 1;
                let refusal = result.as_ref().map(drop).map_err(String::clone);
                self.expect(at, "apply_conf_change", refusal);
                if self.hosts[at].node.is_none() {
                    return;
                }
                result.ok()
            }
        };
        self.apply_to_machine(at, entry, conf_state);
    }

    /// Applies an entry to the state machine. `conf_state` is the new membership if the entry
    /// changes the membership.
    pub(super) fn apply_to_machine(
        &mut self,
        at: usize,
        entry: &Entry,
        conf_state: Option<ConfState>,
    ) {
        self.check(self.checker.check_apply_rule(&self.hosts[at], entry));
        if let Some(conf_state) = &conf_state {
            self.check(check_returned_members(&self.hosts[at], entry, conf_state));
            self.save_with_current_members(at, conf_state);
        }
        let host = &mut self.hosts[at];
        host.machine.apply(entry, conf_state);
        self.stats.applied += 1;
        let checked = self.checker.after_apply(&self.hosts[at], at);
        self.check(checked);
        self.trace(&(at, entry.id, self.hosts[at].machine.hash()));
    }

    // --- Crashes ---

    /// Starts the node, unless its disk is lost.
    pub(crate) fn start(&mut self, at: usize) {
        if self.hosts[at].is_lost {
            return;
        }
        let host = &mut self.hosts[at];
        let is_ahead = host.disk.machine.applied_index() > last_of(&host.disk.durable).index;
        self.stats.starts_ahead += u64::from(is_ahead);
        let result = host.start();
        if self.is_start_refused(at, &result) {
            return;
        }
        self.expect(at, "start", result);
        self.translate(at, |it, host| {
            if let Some(node) = &host.node {
                it.started(node, &host.disk.durable, host.machine.applied());
            }
        });
        self.tell_start(at);
        let checked = self.checker.on_start(&self.hosts[at], at);
        self.check(checked);
        self.trace(&(at, "start"));
        self.report_witnesses_at(at);
    }

    pub(crate) fn crash_at(&mut self, at: usize, kept: usize, synced: bool) {
        if self.hosts[at].node.is_none() {
            return;
        }
        self.stats.crashes += 1;
        self.tell_crash(at, kept);
        self.trace(&(at, "crash", kept));
        self.translate(at, |it, host| {
            for write in host.disk.pending.iter().take(kept) {
                it.complete_write(write);
                it.restore(write.snapshot.as_ref());
            }
            if synced {
                it.sync();
            }
        });
        self.hosts[at].stop();
        let host = &mut self.hosts[at];
        let result = host.disk.crash(kept, synced);
        // The program does this before the next start.
        if host.discarded_in.take().is_some() {
            host.disk.restore_if_behind(host.id);
            host.machine = host.disk.machine.clone();
        }
        self.expect(at, "the write", result.map_err(|error| error.to_string()));
    }

    // --- Checks ---

    pub(super) fn observe(&mut self, at: usize) {
        self.translate(at, |it, host| {
            host.node.iter().for_each(|node| it.observe(node))
        });
        self.check_reports(at);
        self.tell_changes(at);
        let before = self.checker.last_led();
        let checked = self.checker.observe(&self.hosts, at);
        if let Some(term) = self.checker.last_led().filter(|&term| Some(term) > before) {
            self.on_elected(at, term);
        }
        self.check(checked);
    }

    /// Reports a violation if `result` is an error. If the node has halted because its storage
    /// failed, or because of an intended mistake, stops the machine instead.
    pub(crate) fn expect(&mut self, at: usize, call: &'static str, result: Result<(), String>) {
        if result.is_err() && self.hosts[at].has_halted() {
            self.stats.halts += 1;
            return self.crash_at(at, 0, false);
        }
        let host = &self.hosts[at];
        let is_blamed = || host.node.as_ref().is_some_and(Node::blames_run_loop);
        if result.is_err() && host.mistakes.awaits_refusal && is_blamed() {
            self.stats.mistakes_refused += 1;
            return self.crash_at(at, 0, false);
        }
        let node: NodeId = host.id;
        self.check(result.map_err(|error| ViolationKind::CallFailed { node, call, error }));
    }
}
