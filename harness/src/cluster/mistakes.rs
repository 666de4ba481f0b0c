//! Programs that make a [`Mistake`] on purpose, and disks that lose acknowledged entries.
//!
//! Owns how each mistake is made, and which refusal it may cause. The usual checkers find the
//! damage if the node accepts a mistake.

use almadia::{
    Applied, ConfState, DriveError, LogIndex, MembershipChange, ProposeError, ReadError, ReadyPool,
    RoleKind, Snapshot, StartError,
};

use super::Cluster;
use super::driven::Record;
use crate::disk::Disk;
use crate::embedder::{Embedder, Store};
use crate::host::PowerFailure;
use crate::kind::Kind;
use crate::mistake::Mistake;
use crate::node::Node;
use crate::trace::What;
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    /// Makes a mistake on a machine with almadia and a state. Has no effect if the machine cannot
    /// make it now.
    pub(super) fn make_mistake(&mut self, at: usize, mistake: Mistake) {
        let host = &mut self.hosts[at];
        if host.kind != Kind::Almadia || host.is_lost || host.is_witness {
            return;
        }
        let text = format!("tries the mistake {mistake:?}");
        self.tell(at, || What::Note { text });
        let host = &mut self.hosts[at];
        match mistake {
            Mistake::SharePoolAfterFailure => {
                host.power_failure = Some(PowerFailure::NEXT_WRITE);
                self.pool.get_or_insert_with(ReadyPool::default);
            }
            Mistake::StartBehindLog => self.start_behind_log(at),
            Mistake::StartWithoutApplied => self.start_without_applied(at),
            Mistake::StartWithOlderMembers => self.start_with_other_members(at, false),
            Mistake::StartWithNewerMembers => self.start_with_other_members(at, true),
            Mistake::SnapshotWithCurrentMembers => host.mistakes.takes_current_members = true,
            Mistake::ApplyChangeWhenProposed => host.mistakes.applies_proposed_changes = true,
            Mistake::ProposeEmptyCommand => self.propose_empty_command(at),
            Mistake::UseDiscardedState => self.use_discarded_state(at),
            Mistake::DriveDuringWrite => self.drive_during_write(at),
            Mistake::UseIdAsSeed => {
                host.settings.seed = host.id.get();
                self.stats.mistakes += 1;
                self.crash_at(at, 0, false);
                self.start(at);
            }
        }
    }

    /// Ends the lasting mistakes, and stops each node that could still halt because of one.
    pub(super) fn end_mistakes(&mut self) {
        for at in 0..self.hosts.len() {
            let mistakes = &mut self.hosts[at].mistakes;
            mistakes.takes_current_members = false;
            mistakes.applies_proposed_changes = false;
            if mistakes.awaits_refusal {
                self.crash_at(at, 0, false);
            }
        }
    }

    /// Counts a mistake that the node must refuse at once.
    fn require_refusal(&mut self, at: usize, is_refused: bool, mistake: Mistake) {
        self.stats.mistakes += 1;
        self.stats.mistakes_refused += u64::from(is_refused);
        if !is_refused {
            let node = self.hosts[at].id;
            let what = format!("has accepted the mistake {mistake:?}");
            self.check(Err(ViolationKind::RuleBroken { node, what }));
        }
    }

    fn start_behind_log(&mut self, at: usize) {
        if self.hosts[at].disk.compacted() == LogIndex::ZERO {
            return;
        }
        self.crash_at(at, 0, false);
        self.stats.mistakes += 1;
        let disk = &mut self.hosts[at].disk;
        let empty = disk.empty_machine();
        let stored = std::mem::replace(&mut disk.machine, empty);
        self.start(at);
        let host = &mut self.hosts[at];
        (host.disk.machine, host.is_driven) = (stored, false);
        host.mistakes.awaits_refusal = true;
    }

    fn start_without_applied(&mut self, at: usize) {
        self.crash_at(at, 0, false);
        self.stats.mistakes += 1;
        let host = &mut self.hosts[at];
        // Only this setting shows the node that its state machine can be ahead of its log.
        let unpersisted = &mut host.settings.max_apply_unpersisted_entries;
        *unpersisted = (*unpersisted).max(host.was_eager.into());
        host.mistakes.omits_applied = true;
        self.start(at);
        let host = &mut self.hosts[at];
        host.mistakes.omits_applied = false;
        host.mistakes.awaits_refusal = host.node.is_some();
    }

    /// Returns whether a start has failed because the program has omitted `Config::applied`.
    pub(super) fn is_start_refused(&mut self, at: usize, result: &Result<(), String>) -> bool {
        let is_refused = self.hosts[at].mistakes.omits_applied
            && *result == Err(StartError::AppliedMissing.to_string());
        self.stats.mistakes_refused += u64::from(is_refused);
        is_refused
    }

    /// Offers `Applied::from_parts` the right members, and the nearest other ones.
    fn start_with_other_members(&mut self, at: usize, is_newer: bool) {
        self.crash_at(at, 0, false);
        let disk = &self.hosts[at].disk;
        let (id, own) = (disk.machine.applied(), disk.machine.conf_state());
        let join = |members: &ConfState| Applied::from_parts(id, members.clone(), &disk.durable);
        let right = join(own).map(drop).map_err(|error| error.to_string());
        let differs = |it: &&ConfState| *it != own;
        let other = match is_newer {
            true => self.checker.configurations_after(id.index).find(differs),
            false => (0..id.index.0)
                .rev()
                .filter_map(|index| self.checker.configuration_at(LogIndex(index)))
                .find(differs),
        };
        let has_evidence =
            disk.compacted() == LogIndex::ZERO && disk.holds(id) && !own.voters.is_empty();
        let result = other.filter(|_| has_evidence).map(join);
        self.expect(at, "Applied::from_parts", right);
        if let Some(result) = result {
            let mistake = match is_newer {
                true => Mistake::StartWithNewerMembers,
                false => Mistake::StartWithOlderMembers,
            };
            let is_refused = result == Err(StartError::MembersDiffer { applied: id });
            self.require_refusal(at, is_refused, mistake);
        }
        self.start(at);
    }

    /// Saves a snapshot with the members of a change that the node has applied, but the state
    /// machine has not. It does not become durable, because a node forgets its earlier members at a
    /// restart.
    pub(super) fn save_with_current_members(&mut self, at: usize, current: &ConfState) {
        let host = &mut self.hosts[at];
        let is_due = host.mistakes.takes_current_members
            && !host.lacks_state()
            && host.machine.conf_state() != current;
        let Some(node) = host.node.as_mut().filter(|_| is_due) else {
            return;
        };
        let snapshot = Snapshot {
            conf_state: current.clone(),
            ..host.machine.snapshot()
        };
        if node.store_mut().save_snapshot(snapshot).is_ok() {
            self.stats.mistakes += 1;
            host.mistakes.awaits_refusal = true;
        }
    }

    /// Passes a change to the node that it has just accepted as a proposal.
    pub(super) fn apply_proposed_change(&mut self, at: usize, change: &MembershipChange) {
        if !self.hosts[at].mistakes.applies_proposed_changes || self.is_instant {
            return;
        }
        let result = self.call(at, |node| {
            Some(node.as_almadia_mut()?.apply_conf_change(change))
        });
        if let Some(result) = result.flatten() {
            self.require_refusal(at, result.is_err(), Mistake::ApplyChangeWhenProposed);
        }
    }

    fn propose_empty_command(&mut self, at: usize) {
        let is_refused = self.call(at, |node| {
            let node = node.as_almadia_mut();
            let node = node.filter(|it| it.role() == RoleKind::Leader)?;
            let before = node.last_log();
            let result = node.propose("write", "");
            Some(result == Err(ProposeError::EmptyCommand) && node.last_log() == before)
        });
        if let Some(is_refused) = is_refused.flatten() {
            self.require_refusal(at, is_refused, Mistake::ProposeEmptyCommand);
        }
    }

    fn drive_during_write(&mut self, at: usize) {
        let mut writes = self.hosts[at].disk.pending.iter();
        if writes.all(|it| it.entries.is_empty()) {
            return;
        }
        let result = self.call(at, |node| {
            Some(node.as_almadia_mut()?.drive(&mut Record::default()))
        });
        if let Some(result) = result.flatten() {
            let is_refused = result == Err(DriveError::ReadyOutstanding);
            self.require_refusal(at, is_refused, Mistake::DriveDuringWrite);
        }
    }

    fn use_discarded_state(&mut self, at: usize) {
        self.request_snapshot_at(at);
        if !self.hosts[at].lacks_state() {
            return;
        }
        let result = self.call(at, |node| Some(node.as_almadia_mut()?.read_index("lost")));
        if let Some(result) = result.flatten() {
            let is_refused = result == Err(ReadError::StateDiscarded);
            self.require_refusal(at, is_refused, Mistake::UseDiscardedState);
        }
        self.call(at, Node::campaign);
    }

    /// Removes the entries after `kept` from the disk of a stopped machine, or everything.
    pub(super) fn lose_log_at(&mut self, at: usize, kept: Option<LogIndex>) {
        let host = &mut self.hosts[at];
        let disk = match kept {
            Some(kept) => host.disk.truncated(kept),
            None => Some(Disk::new(&host.disk.first_members)),
        };
        if let (Some(disk), None) = (disk, &host.node) {
            (host.disk, host.mistakes.has_lost_entries) = (disk, true);
            self.stats.mistakes += 1;
            let text = "its disk has lost acknowledged entries".into();
            self.tell(at, || What::Note { text });
        }
    }

    /// Leaves the check of acknowledged writes to the log store, also after restarts.
    pub(super) fn trust_writes_at(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.mistakes.trusts_writes = true;
        host.node.iter().for_each(|it| it.storage().trust_writes());
    }
}
