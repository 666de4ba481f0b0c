//! The checks of the results of calls.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::host_engine::{OTHER_COMMAND, PlacedReplica, REPEATED, TOO_MANY_KEYS, situation};
use almadia_host::{PlacementError, WriteError};

use super::causes::{Causes, is_closed, is_stopping, is_undisturbed};
use super::ledger::Ledger;
use super::recoveries::recovery_epoch;
use super::{Replicas, View, running_replicas};
use crate::service::cluster::Machine;
use crate::service::code::{ProgramBug, Sort, Upgrade};
use crate::service::history::{Before, Point};
use crate::service::operator::CATALOG;
use crate::service::record::{Attempt, CallId, Split};
use crate::service::units::name;

#[derive(Default)]
pub(crate) struct Calls {
    /// The running calls, by their numbers.
    begun: BTreeMap<u64, Begun>,
    /// The writes whose errors promise that they are never applied.
    refused: Vec<CallId>,
    /// The numbers of the writes that may be shed.
    pub(super) sheddable: BTreeSet<u64>,
    pub(crate) splits: Vec<Split>,
    /// The snapshots of the catalog that a host had restored when its split began, by the number of
    /// the first command.
    snapshots_before: BTreeMap<u64, Option<u64>>,
    /// The machines whose placed replicas a recovery replaces while they run, and all writes that
    /// are acknowledged meanwhile.
    pub(crate) left_behind: BTreeSet<usize>,
    pub(crate) endangered: Vec<CallId>,
    /// The machines that were left behind when an entry has refused a call, by the number of that
    /// call.
    endangered_refusals: BTreeMap<u64, BTreeSet<usize>>,
}

/// What a call knew at its beginning.
struct Begun {
    /// `None` on a host of a former cluster.
    before: Option<Before>,
    /// Whether its group was placed. The call then uses the new handle of an adopted group.
    is_placed: bool,
    /// The number of the recoveries of its group that the catalog of its host had. It is 0 while no
    /// host is left behind.
    recoveries: u64,
}

/// Returns whether the result of a service shows that its command was applied, and was not taken
/// for a duplicate.
pub(super) fn is_applied(result: &[u8]) -> bool {
    result.first() != Some(&REPEATED) && result != TOO_MANY_KEYS
}

impl Calls {
    pub(super) fn begin(&mut self, view: View<'_, '_>, call: CallId, is_former: bool) {
        let mut before = view.cluster.history.lock().group(call.group).before();
        let mut recoveries = 0;
        if !self.left_behind.is_empty() {
            recoveries = known_recoveries(view, call);
            before.is_settled &= !self.reaches_replaced_leader(view, call, recoveries);
        }
        let begun = Begun {
            before: (!is_former).then_some(before),
            is_placed: view.operator.placed.known.contains_key(&call.group),
            recoveries,
        };
        self.begun.insert(call.number, begun);
    }

    /// Returns whether the host of a call can forward it to a replaced leader, because neither has
    /// learned of a recovery. Such a call overlaps that recovery. Its host knows `recoveries` of
    /// them.
    fn reaches_replaced_leader(&self, view: View<'_, '_>, call: CallId, recoveries: u64) -> bool {
        let (cluster, replicas) = (
            view.cluster,
            running_replicas(view.cluster, Some(call.group)),
        );
        let epoch = |it: &PlacedReplica| recovery_epoch(it.hard_state.current_term);
        let newest = replicas.iter().map(|(_, it)| epoch(it)).max();
        // A member without a fault learns of a recovery before that call returns.
        let may_be_late = self.left_behind.contains(&call.at) || !is_undisturbed(view, call.at);
        replicas.iter().any(|(at, it)| {
            it.is_leader
                && may_be_late
                && recoveries <= epoch(it)
                && Some(epoch(it)) < newest
                && self.left_behind.contains(at)
                && cluster.network.partitioned_until[call.at][*at] <= cluster.now
        })
    }

    pub(super) fn split_begins(&mut self, view: View<'_, '_>, at: usize, split: Split) {
        view.cluster.history.lock().splitting.extend(split.numbers);
        self.snapshots_before
            .insert(split.numbers[0], catalog_snapshots(view, at));
        self.splits.push(split);
    }

    pub(super) fn split_aborted(&mut self, child: &str) {
        let named = self.splits.iter_mut().filter(|it| it.name == child);
        named.for_each(|it| it.is_aborted = true);
    }

    /// As `Superseded` states, the new group can be deleted, and a snapshot of the catalog does not
    /// show why that group is gone.
    pub(super) fn check_doubt(
        &self,
        view: View<'_, '_>,
        at: usize,
        number: u64,
        parent: &str,
        causes: &Causes,
    ) {
        let mut own = self.splits.iter().filter(|it| it.numbers[0] == number);
        let is_deleted = own.any(|it| view.operator.placed.doomed.contains(&it.name));
        if !is_deleted && catalog_snapshots(view, at) == self.snapshots_before[&number] {
            Attempt::new("split", at, parent).check(view, causes, &PlacementError::Superseded);
        }
    }

    pub(super) fn had_data(&self, call: CallId) -> bool {
        self.begun[&call.number]
            .before
            .is_some_and(|it| it.seen.count > 0)
    }

    pub(super) fn is_former(&self, call: CallId) -> bool {
        self.begun[&call.number].before.is_none()
    }

    /// Returns `None` if the call is outside of the history, because its host has been left behind
    /// or was made to deviate.
    fn end(&mut self, view: View<'_, '_>, call: CallId) -> Option<Before> {
        let program_bug = view.cluster.machines[call.at]
            .injector
            .program_bug_in(call.group);
        let begun = self.begun.remove(&call.number)?;
        let known = begun.recoveries;
        let has_missed = || {
            let mut replicas = running_replicas(view.cluster, Some(call.group)).into_iter();
            known == 0 || replicas.any(|(_, it)| recovery_epoch(it.hard_state.current_term) > known)
        };
        // Only a recovery of its group that such a machine has missed takes its call out of the
        // history.
        if self.left_behind.contains(&call.at)
            && has_missed()
            && view.operator.placed.known.contains_key(&call.group)
            && view
                .cluster
                .history
                .lock()
                .group(call.group)
                .is_recovering()
        {
            return None;
        }
        begun.before.filter(|_| {
            !matches!(
                program_bug,
                ProgramBug::Reply | ProgramBug::OtherReply | ProgramBug::State
            )
        })
    }

    pub(super) fn wrote(&mut self, view: View<'_, '_>, call: CallId, result: &[u8]) {
        self.endangered
            .extend((!self.left_behind.is_empty()).then_some(call));
        if let Some(before) = self.end(view, call) {
            view.cluster
                .history
                .lock()
                .check_write(call.group, call.number, result, before);
            check_reply(view, call, result);
        }
    }

    pub(super) fn read(&mut self, view: View<'_, '_>, call: CallId, point: Point) {
        if let Some(before) = self.end(view, call) {
            view.cluster
                .history
                .lock()
                .check_read(call.group, point, before);
        }
    }

    pub(super) fn declined(&mut self, view: View<'_, '_>, call: CallId, read: Option<Point>) {
        read.inspect(|&it| self.read(view, call, it));
        self.refuse(call, true);
    }

    /// `is_logged` is true if a log entry has decided the refusal.
    fn refuse(&mut self, call: CallId, is_logged: bool) {
        self.refused.push(call);
        if is_logged && !self.left_behind.is_empty() {
            self.endangered_refusals
                .insert(call.number, self.left_behind.clone());
        }
    }

    pub(super) fn failed(
        &mut self,
        view: View<'_, '_>,
        call: CallId,
        error: WriteError,
        replicas: &Replicas,
        causes: &Causes,
    ) {
        let (cluster, placed) = (view.cluster, replicas.name(call.group));
        let known = view
            .operator
            .placed
            .known
            .get(&call.group)
            .map(|it| &it.name);
        let placed = placed.or(known);
        let was_full = |it: &Machine| it.full_until.max(it.fails_until) > cluster.healed_at;
        let is_own_full = was_full(&cluster.machines[call.at]);
        // The disks of other hosts can end a write to a placed group, also before its adoption has
        // returned.
        let is_routed = placed.is_some() || view.cluster.listings(call.group).next().is_some();
        let has_filled = is_own_full || is_routed && cluster.machines.iter().any(was_full);
        let is_doomed = placed.is_some_and(|it| view.operator.placed.doomed.contains(it))
            || view.operator.sort_of(call.group).is_none();
        // `hosts` judges each pause during an upgrade, and has advice for the author of the
        // program.
        let may_pause = cluster.config.upgrade != Upgrade::None
            || cluster.machines[call.at]
                .injector
                .program_bug_in(call.group)
                != ProgramBug::None;
        let is_fenced = cluster.history.lock().fenced.contains_key(&call.number);

        let is_transaction = cluster
            .history
            .lock()
            .transactions
            .contains_key(&call.number);
        let may_be_shed = self.sheddable.remove(&call.number);
        let begun = self.begun.remove(&call.number);
        let is_local = call.group < CATALOG && begun.is_none_or(|it| !it.is_placed);
        let errors = [
            (WriteError::Fenced, is_fenced),
            (
                WriteError::NeedsUpgrade,
                is_transaction && causes.may_need_upgrade(view),
            ),
            (
                WriteError::Stopped,
                is_stopping(view, call.at) || is_local && is_closed(view, call.at, call.group),
            ),
            (WriteError::Busy, may_be_shed),
            (WriteError::TimedOut, may_be_shed),
            (WriteError::DiskFull, is_own_full),
            (WriteError::DiskHasFilled, has_filled),
            (WriteError::GroupDeleted, is_doomed),
            (WriteError::Paused, may_pause),
            (WriteError::HasPaused, may_pause),
        ];
        assert!(
            errors.contains(&(error, true)),
            "a write to group {} on {} has failed without a cause: {error}",
            call.group,
            name(call.at)
        );
        if !error.may_be_applied() {
            self.refuse(call, error == WriteError::Fenced);
        }
    }

    pub(super) fn copied(&mut self, view: View<'_, '_>, call: CallId, group: u64) {
        let (before, mut facts) = (self.end(view, call), view.cluster.history.lock());
        let seen = before.map_or(0, |it| facts.group(call.group).least_for(it));
        assert!(
            facts.group(group).inherited >= Some(seen),
            "a backup lacks writes"
        );
    }

    pub(super) fn check_refused(&mut self, view: View<'_, '_>, ledger: &Ledger) {
        for call @ CallId { group, number, .. } in self.refused.drain(..) {
            let mut facts = view.cluster.history.lock();
            let (is_fenced, order) = (
                facts.fenced.contains_key(&number) || facts.transactions.contains_key(&number),
                facts.group(group),
            );
            // A recovery can drop the first copy of a fenced write, together with the hosts that
            // have applied it.
            let is_applied = order.has_applied(number, is_fenced && order.is_recovering());
            // It can also drop a refusal that only the lost hosts have logged, and keep or receive
            // another copy of the call.
            let lost = self.endangered_refusals.remove(&number);
            let is_dropped = situation(
                "a recovery drops a refusal",
                is_applied
                    && order.is_recovering()
                    && lost.is_some_and(|it| ledger.is_decision_lost(call, &it)),
            );
            assert!(
                !is_applied || is_dropped,
                "a write that was refused was applied"
            );
        }
    }
}

/// Checks that a caller can decode its reply. During an upgrade, the other program may have encoded
/// it for an earlier call with the key.
fn check_reply(view: View<'_, '_>, call: CallId, result: &[u8]) {
    let cluster = view.cluster;
    // These clients have little memory for replies, and reuse keys for other commands.
    let is_dropped =
        cluster.config.forgets_keys && (result == [REPEATED] || result == OTHER_COMMAND);
    if is_dropped || view.operator.sort_of(call.group) != Some(Sort::Service) {
        return;
    }
    let error = cluster.program_of(true).lacks_reply(result);
    if let Some(error) = error.filter(|_| cluster.program_of(false).lacks_reply(result).is_some()) {
        let command = cluster.history.lock().texts.remove(&call.number);
        panic!("{} is {error}", command.unwrap_or_default());
    }
}

/// Later calls of both groups have to see the state after the split.
pub(super) fn check_split_returned(view: View<'_, '_>, [parent, child]: [u64; 2], number: u64) {
    let mut facts = view.cluster.history.lock();
    let after = facts
        .group(parent)
        .after(number)
        .expect("a split has returned before its command");
    facts.group(parent).require(after);
    facts.group(child).require_count(after.count);
}

fn catalog_snapshots(view: View<'_, '_>, at: usize) -> Option<u64> {
    let host = view.cluster.machines[at].running.as_ref();
    host.map(|it| it.engine.catalog_snapshots())
}

/// Returns the number of the recoveries of a group that the catalog of its caller has.
fn known_recoveries(view: View<'_, '_>, call: CallId) -> u64 {
    let host = view.cluster.machines[call.at].running.as_ref();
    let listed = host.and_then(|it| it.engine.listed_group(call.group));
    listed.map_or(0, |it| recovery_epoch(it.recovery_term))
}
