//! Machines whose nodes use the run loop of the core, `RawNode::drive`.
//!
//! Owns the simulator's implementation of `Duties`, the callbacks of `drive`. During a call of
//! `drive`, the callbacks have access only to the node's storage. So they write to the storage, and
//! record everything else. After the call, the network, the disk, the state machine and the
//! checkers process the records in the same order.

use std::io;
use std::mem::take;

use almadia::{
    Committed, ConfState, Duties, Entry, LogIndex, Membership, Message, ReadState, Snapshot,
    Status, StorageError, TransferOutcome,
};

use super::Cluster;
use crate::checker::{check_has_state, check_read};
use crate::dice::Dice;
use crate::digest::Digest;
use crate::disk::{EmbedderFault, Write};
use crate::embedder::{Embedder, Store};
use crate::host::{DiskMode, Host, PowerFailure};
use crate::kind::Kind;
use crate::output::Batch;
use crate::spec::NodeTrace;
use crate::trace::What;
use crate::unreliable::Unreliable;
use crate::violation::ViolationKind;

/// A message or a write that a node has returned during a call of `drive`.
#[derive(Debug)]
enum Output {
    Sent(Message),
    Written(Write),
    /// A write that was not durable yet when the power failed.
    Lost(Write),
}

impl Output {
    /// Returns the commit index that a write shows. A write without a hard state shows that it has
    /// not risen.
    fn commit_index(&self) -> Option<LogIndex> {
        match self {
            Self::Sent(_) => None,
            Self::Written(it) | Self::Lost(it) => {
                Some(it.hard_state.unwrap_or_default().committed())
            }
        }
    }
}

/// A request of a node to its state machine, or a result for its users.
#[derive(Debug)]
enum Step {
    Restore(Snapshot),
    Apply(Vec<Entry>, Option<ConfState>),
    Answer(ReadState),
    CreateSnapshot(Snapshot),
}

/// The callbacks of one call of `drive`. They record what the node requests.
#[derive(Debug, Default)]
pub(super) struct Record {
    outputs: Vec<Output>,
    steps: Vec<Step>,
    /// For each step of the state machine: the number of earlier outputs, and its position in
    /// `steps`.
    applies: Vec<(usize, usize)>,
    transfers: Vec<TransferOutcome>,
    /// Whether a power failure interrupts the next write. `None` means that there is no power
    /// failure. `Some(true)` means that the disk completes the interrupted write anyway, and
    /// `Some(false)` means that the write is lost.
    power_failure: Option<bool>,
    has_failed: bool,
}

impl<S: Store> Duties<Unreliable<S>> for Record {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.outputs.extend(messages.drain(..).map(Output::Sent));
    }

    fn persist(
        &mut self,
        storage: &mut Unreliable<S>,
        write: almadia::LogWrite<'_>,
    ) -> Result<(), StorageError> {
        // A write that fails leaves its entries in the memory of the node.
        let entries = match self.power_failure {
            Some(_) => write.entries.to_vec(),
            None => write.entries.iter_mut().map(take).collect(),
        };
        let write = Write {
            snapshot: write.snapshot.cloned(),
            entries,
            hard_state: write.hard_state,
            must_sync: write.must_sync,
            ..Write::default()
        };
        if let Some(is_durable) = self.power_failure {
            self.has_failed = true;
            self.outputs.push(match is_durable {
                true => Output::Written(write),
                false => Output::Lost(write),
            });
            return Err(StorageError::other(io::Error::other(
                "simulated power failure",
            )));
        }
        let store = storage.inner_mut();
        let result = write.write_log(store).map_err(|error| error.to_string());
        if let Some(hard_state) = write.hard_state {
            store.set_hard_state(hard_state);
        }
        self.outputs.push(Output::Written(write));
        result.map_err(|error| StorageError::other(io::Error::other(error)))
    }

    fn restore(&mut self, _: &mut Unreliable<S>, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.applies.push((self.outputs.len(), self.steps.len()));
        self.steps.push(Step::Restore(snapshot.clone()));
        Ok(())
    }

    fn apply(
        &mut self,
        storage: &mut Unreliable<S>,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        let last = committed.last_id();
        if storage.inner().term(last.index) != Ok(last.term) {
            return Err(StorageError::Contract(
                "an entry was applied before it was written",
            ));
        }
        let entries = committed.entries().cloned().collect();
        self.applies.push((self.outputs.len(), self.steps.len()));
        self.steps.push(Step::Apply(entries, membership.cloned()));
        Ok(())
    }

    fn answer_read(&mut self, read: ReadState) {
        self.steps.push(Step::Answer(read));
    }

    fn create_snapshot(&mut self, _: &mut Unreliable<S>, snapshot: Snapshot) {
        self.steps.push(Step::CreateSnapshot(snapshot));
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        self.transfers.push(outcome);
    }
}

impl Record {
    /// Reports the callbacks in their order. `before` is the node before the call, and `commit` its
    /// commit index afterwards.
    fn translate(
        &self,
        trace: &mut NodeTrace<'_>,
        before: Status,
        commit: LogIndex,
        has_stopped: bool,
    ) {
        let has_restored = self.steps.iter().any(|it| matches!(it, Step::Restore(_)));
        let matches = before
            .progress
            .iter()
            .map(|(id, it)| (*id, it.match_index()))
            .collect();
        let mut membership = before.membership;
        let mut applies = self.applies.iter().peekable();
        for position in 0..=self.outputs.len() {
            while let Some(&(_, step)) = applies.next_if(|it| it.0 == position) {
                let next = match &self.steps[step] {
                    Step::Apply(entries, next) => {
                        let shown = self.outputs[position..]
                            .iter()
                            .find_map(Output::commit_index);
                        trace.commit_after_write(&membership, &matches, shown.unwrap_or(commit));
                        trace.hand_out(entries.iter());
                        trace.apply(entries.last().map(Entry::index).unwrap_or_default());
                        next.as_ref()
                    }
                    Step::Restore(snapshot) => {
                        trace.restore(Some(snapshot));
                        trace.apply(snapshot.last_included.index);
                        Some(&snapshot.conf_state)
                    }
                    Step::Answer(_) | Step::CreateSnapshot(_) => None,
                };
                if let Some(next) = next {
                    trace.show_members(next);
                    membership = Membership::try_from(next).unwrap_or(membership);
                }
            }
            match self.outputs.get(position) {
                Some(Output::Sent(message)) => trace.send_promise(message),
                Some(Output::Written(write)) => {
                    trace.begin_write(write);
                    trace.complete_write(write);
                    // If the node stops before it has restored this snapshot, the machine does so
                    // at its start.
                    trace.restore(
                        write
                            .snapshot
                            .as_ref()
                            .filter(|_| has_stopped && !has_restored),
                    );
                }
                Some(Output::Lost(write)) => trace.begin_write(write),
                None => {}
            }
        }
    }
}

impl<E: Embedder> Host<E> {
    /// Returns whether the machine will run its next node with `RawNode::drive`, the run loop of
    /// the core. Otherwise, the machine uses the simulator's own run loop. Injected faults,
    /// asynchronous disks and raft-rs work only with the simulator's run loop.
    pub(crate) fn can_drive(&self) -> bool {
        self.prefers_drive
            && self.kind == Kind::Almadia
            && self.mode == DiskMode::Synchronous
            && self.omits.is_none()
            && self.disk.fault == EmbedderFault::None
    }
}

impl<E: Embedder> Cluster<E> {
    /// Chooses about half of the machines at random. A chosen machine runs its node with
    /// `RawNode::drive` if [`can_drive`](Host::can_drive) returns true. For example, this requires
    /// a synchronous disk.
    pub(crate) fn choose_driven(&mut self) {
        // Uses a separate random stream, so that all other decisions of the run stay the same.
        let mut dice = Dice::new(self.seed ^ 0x00d2_17e5);
        for host in &mut self.hosts {
            host.prefers_drive = dice.chance(500);
        }
    }

    /// Decides whether a machine that has just crashed will crash again soon after its restart. The
    /// probability is about one half if the machine uses `drive`, and zero otherwise. The second
    /// crash is a power failure during one of the first writes after the restart.
    pub(super) fn plan_power_failure(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let chance = Digest::of(&(self.seed, self.now, host.id, "power"));
        host.power_failure = (host.prefers_drive && chance % 2 == 0).then_some(PowerFailure {
            writes_left: chance / 2 % 8,
            is_durable: chance / 16 % 2 == 0,
        });
    }

    /// Calls `RawNode::drive`, and then processes everything that the callbacks have recorded.
    pub(super) fn drive_at(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let Some(node) = host.node.as_mut() else {
            return;
        };
        // There is no power failure while the cluster recovers.
        let power_failure = host.power_failure.as_mut().filter(|_| !self.is_instant);
        let due = power_failure.as_ref().filter(|it| it.writes_left == 0);
        let mut record = Record {
            power_failure: due.map(|it| it.is_durable),
            ..Record::default()
        };
        let membership = node.membership().clone();
        let before = self
            .translator
            .as_ref()
            .and(node.as_almadia())
            .map(|it| it.status());
        if let (Some(pool), Some(node)) = (&mut self.pool, node.as_almadia_mut()) {
            node.borrow_buffers(pool);
        }
        let mut result = node.drive(&mut record);
        if let (Some(pool), Some(node)) = (&mut self.pool, node.as_almadia_mut()) {
            node.return_buffers(pool);
            let last = record.outputs.last();
            let keeps_entries = matches!(last, Some(Output::Lost(it)) if !it.entries.is_empty());
            self.stats.mistakes += u64::from(keeps_entries);
        }
        let state = (
            at,
            node.current_term(),
            node.last_log(),
            node.commit_index(),
        );
        if result.is_ok() && node.has_ready() {
            result = Err("has_ready() returns true after the call".into());
        }
        let mut outputs = record.outputs.iter();
        if outputs.any(|output| !matches!(output, Output::Sent(_))) {
            power_failure
                .into_iter()
                .for_each(|it| it.writes_left = it.writes_left.saturating_sub(1));
        }
        self.trace(&state);
        if let Some(before) = before {
            self.translate(at, |it, _| {
                record.translate(it, before, state.3, result.is_err())
            });
        }
        self.process(at, record, membership, result);
    }

    /// Processes the callbacks and the result of a call that began with this membership.
    fn process(
        &mut self,
        at: usize,
        record: Record,
        membership: Membership,
        result: Result<(), String>,
    ) {
        for output in record.outputs {
            self.carry_out(at, output);
        }
        let steps = record.steps.iter();
        let later = steps.filter_map(|step| match step {
            Step::Apply(_, Some(conf_state)) => Membership::try_from(conf_state).ok(),
            Step::Apply(_, None) | Step::Restore(_) | Step::Answer(_) | Step::CreateSnapshot(_) => {
                None
            }
        });
        self.hosts[at].earlier_memberships = [membership].into_iter().chain(later).collect();
        self.observe(at);
        self.hosts[at].earlier_memberships.clear();
        let mut batch = Batch {
            transfer_outcomes: record.transfers,
            ..Batch::default()
        };
        for step in record.steps {
            self.follow(at, step, &mut batch);
        }
        let checked = self.checker.on_results(&self.hosts[at], at, &batch);
        self.check(checked);
        if record.has_failed {
            self.driven_power_failures += 1;
            self.hosts[at].power_failure = None;
            self.crash_at(at, 0, false);
        } else {
            self.expect(at, "drive", result);
        }
    }

    /// Processes an output that the callbacks of `drive` have recorded. Sends it if it is a
    /// message, and completes it if it is a write. A write that was lost in a power failure is only
    /// reported to the checkers.
    fn carry_out(&mut self, at: usize, output: Output) {
        let (Output::Written(write) | Output::Lost(write)) = &output else {
            if let Output::Sent(message) = output {
                self.send(at, message);
            }
            return;
        };
        let (snapshot, entries) = (write.snapshot.as_ref(), &write.entries);
        self.checker.before_ready(at, snapshot);
        let checked = self.checker.on_log(&self.hosts[at], at, snapshot, entries);
        self.check(checked);
        if let Output::Written(mut write) = output {
            let host = &mut self.hosts[at];
            host.persisted += 1;
            write.number = host.persisted;
            let result = host.disk.complete(&write);
            self.expect(at, "the write", result.map_err(|error| error.to_string()));
            self.tell_persisted(at, &write);
        }
    }

    /// Processes a step that the callbacks of `drive` have recorded. It is a request of the node to
    /// its state machine, or the result of a read.
    fn follow(&mut self, at: usize, step: Step, batch: &mut Batch) {
        if self.violation.is_some() {
            return;
        }
        match step {
            Step::Restore(snapshot) => drop(self.restore_at(at, &snapshot)),
            Step::Apply(entries, membership) => {
                self.check(check_has_state(&self.hosts[at], "returned entries"));
                self.stats.changes += u64::from(membership.is_some());
                let last = entries.len().saturating_sub(1);
                for (position, entry) in entries.iter().enumerate() {
                    let conf_state = membership.clone().filter(|_| position == last);
                    let checked = self.checker.before_apply(&self.hosts[at], entry.id);
                    self.check(checked);
                    self.apply_to_machine(at, entry, conf_state);
                }
            }
            Step::Answer(read) => {
                self.check(check_read(&self.hosts[at], &read));
                self.tell(at, || What::read_ended(&read));
                self.translate(at, |it, _| it.end_read(&read));
                batch.read_states.push(read);
            }
            Step::CreateSnapshot(snapshot) => {
                self.check(check_has_state(&self.hosts[at], "asked for a snapshot"));
                let machine = &self.hosts[at].machine;
                let is_right = snapshot.last_included == machine.applied()
                    && snapshot.conf_state == *machine.conf_state();
                if !is_right {
                    self.fail_drive(at, format!("{snapshot:?} does not match the applied state"));
                }
                self.save_snapshot_at(at);
            }
        }
    }

    fn fail_drive(&mut self, at: usize, error: String) {
        let (node, call) = (self.hosts[at].id, "drive");
        self.check(Err(ViolationKind::CallFailed { node, call, error }));
    }
}

#[cfg(test)]
mod tests {
    use super::Cluster;
    use crate::embedder::Simulated;
    use crate::profile::Profile;
    use crate::simulation::record;

    /// Plays the runs of the given seeds, and returns the final state of each cluster.
    fn played(seeds: u64) -> impl Iterator<Item = Cluster> {
        (0..seeds).map(|seed| {
            let (scenario, result) = record::<Simulated>(seed, &Profile::of_seed(seed));
            assert_eq!(result.map(drop), Ok(()), "seed {seed}");
            let mut cluster = scenario.cluster::<Simulated>(None);
            cluster.start_all();
            scenario.actions.iter().for_each(|it| cluster.perform(it));
            cluster
        })
    }

    #[test]
    fn a_share_of_the_machines_is_driven_and_loses_power_while_it_writes() {
        let (mut driven, mut others, mut failures) = (0, 0, 0);
        for cluster in played(80) {
            failures += cluster.driven_power_failures;
            for host in &cluster.hosts {
                match host.is_driven {
                    true => driven += 1,
                    false => others += 1,
                }
            }
        }
        println!("{driven} machines are driven, {others} are not, {failures} power failures");
        assert!(driven > 20, "{driven} machines");
        assert!(others > 20, "{others} machines");
        assert!(failures > 20, "{failures} power failures");
    }
}
