//! The checks of a run. They use the simulator's knowledge of all disks and engines, and do not
//! trust the opinion of a host.
//!
//! The checks change nothing in the world: they receive a [`View`] of it, and [`Record`]s of what
//! has happened. A failed check panics.
//!
//! | module | check |
//! |---|---|
//! | `calls` | Calls are linearizable, and each error has a cause. |
//! | `recoveries` | A write is missing only if no remaining disk could supply it. No two sets of hosts serve one group. |
//! | `backups` | The backup of a cluster shows one moment of all groups. |
//! | `restores` | Each group that a restore reports is durable on a majority. Until then, it is unavailable and not unknown. Its errors have causes. |
//! | `hosts` | A host stops or raises an alarm only with a cause, and its log keeps its limit. |
//! | `causes`, `refusals`, `disasters` | A call returns only errors that fit it, and that have a cause. |
//! | `decisions` | A recovery changes the outcome of a refused call only if no remaining host has logged it. |
//! | `ledger` | A term has one leader, an id one entry, and a recovery one survivor. A destroyed replica does not open again. |
//! | `replicas` | A placed replica forgets nothing, and is destroyed only when no voter needs it. |
//! | `moves` | A placed group gives up a voter of its policy only within the limits that the manual states. |
//! | `health` | A cluster that calls itself healthy is healthy. |
//! | `permanent_faults` | The cluster works around permanent faults. |
//! | `healing`, `rest` | Everything heals when the faults end, and the planner comes to rest. |

mod backups;
mod balance;
mod calls;
mod causes;
mod decisions;
mod disasters;
mod healing;
mod health;
mod hosts;
mod ledger;
mod moves;
mod permanent_faults;
mod recoveries;
mod refusals;
mod replicas;
mod rest;
mod restores;

use self::backups::WriteOrder;

use almadia_host::WriteError;

use self::calls::Calls;
use self::causes::Causes;
use self::disasters::Disasters;
pub(crate) use self::healing::{
    MAX_OFFSET, check_states, describe, find_unhealed, find_unhealed_background_client,
    remembered_problem,
};
use self::health::Health;
use self::hosts::Hosts;
use self::moves::Moves;
pub(crate) use self::permanent_faults::shortfall;
use self::recoveries::Recoveries;
pub(crate) use self::replicas::{Replicas, running_replicas};
pub(crate) use self::rest::{check_rest, find_unsettled};
use self::restores::Restores;
use super::cluster::{Cluster, Handle};
use super::faults::Faults;
use super::history::Point;
use super::operator::Operator;
use super::plan::MAX_MACHINES;
use super::record::Record;
use super::totals::Totals;
use super::units::SECOND;

/// Everything that the checks can read.
#[derive(Clone, Copy)]
pub(crate) struct View<'v, 'a> {
    pub(crate) cluster: &'v Cluster<'a>,
    pub(crate) faults: &'v Faults,
    /// It shows which members and groups are wanted.
    pub(crate) operator: &'v Operator,
}

#[derive(Default)]
pub(crate) struct Checks {
    pub(crate) calls: Calls,
    causes: Causes,
    disasters: Disasters,
    recoveries: Recoveries,
    restores: Restores,
    write_order: WriteOrder,
    ledger: ledger::Ledger,
    pub(crate) hosts: Hosts,
    pub(crate) replicas: Replicas,
    health: Health,
    pub(crate) totals: Totals,
}

impl Checks {
    /// Checks that no refused write has been applied until now.
    pub(crate) fn check_refused(&mut self, view: View<'_, '_>) {
        self.calls.check_refused(view, &self.ledger);
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`process_placement` takes the others"
    )]
    pub(crate) fn process(&mut self, view: View<'_, '_>, record: Record) {
        let Self {
            calls,
            causes,
            recoveries,
            hosts,
            replicas,
            totals,
            ..
        } = self;
        match record {
            // This takes time for each group. A large cluster is checked only at each look.
            Record::Polled(_)
                if view.cluster.machines.len() > MAX_MACHINES || view.cluster.config.is_loaded => {}
            Record::Polled(at) => {
                replicas.note_planner(view, at);
                hosts::check_engine(view, at);
                self.ledger.check(view, at);
            }
            Record::Applying(at, group) => replicas.check_on(view, at, group),
            Record::JobEnded => self.check_history(view),
            Record::Wiped | Record::Called(..) => {}
            Record::Sheddable(call) => _ = calls.sheddable.insert(call.number),
            Record::Began(call) => {
                self.write_order.begin(call.number);
                calls.begin(view, call, recoveries.is_former(view, call.at))
            }
            Record::Wrote(call, Ok(result), is_reused) => {
                recoveries.served(view, call, calls.is_former(call));
                self.write_order.wrote(call);
                totals.writes += 1;
                totals.forgotten_keys += u64::from(is_reused && calls::is_applied(&result));
                calls.wrote(view, call, &result);
            }
            Record::Wrote(call, Err(error), _) => calls.failed(view, call, error, replicas, causes),
            Record::Read(call, point) => {
                recoveries.served(view, call, calls.is_former(call));
                totals.reads += 1;
                calls.read(view, call, point);
            }
            Record::BackedUp(call, point) => calls.read(view, call, point),
            Record::UnreadableBackup(error) => panic!("a host cannot read a backup: {error}"),
            Record::Copied(call, group) => calls.copied(view, call, group),
            Record::Verified(group, result) => hosts.verified(view, group, result, totals),
            Record::VerifiedAll(group, result) => hosts.check_same(view, group, &result),
            Record::Compared(report) => hosts.compared(&report, totals),
            Record::Refused(attempt, error) => attempt.check(view, causes, &error),
            Record::Declined(call, read) => calls.declined(view, call, read),
            Record::OtherGroup(name) => panic!("the name {name} leads to another group"),
            Record::Closed(at, group) => hosts::check_closed(view, at, group),
            Record::Deleted(at, result) => causes.check_deletion(view, at, result),
            Record::Changed(at, it, is_undone) => causes.check_change(view, at, it, is_undone),
            Record::RanWithoutKinds(at) => replicas.note_silent_removals(view, at),
            Record::AddedGhost(result) => {
                assert_ne!(result, Ok(()), "a host that never ran was added");
                totals.cancelled += u64::from(result == Err(WriteError::Cancelled));
            }
            Record::Drained(at) => replicas.check_drained(view, at),
            Record::CannotOpen(at, error) => hosts::check_refusal(view, causes, at, &error),
            Record::GivingUp(at, _) if recoveries.is_former(view, at) => {}
            Record::GivingUp(at, reason) => hosts::check_giving_up(view, at, &reason),
            Record::Replacing(at) => health::check_replacement(view, at, replicas),
            record => self.process_placement(view, record),
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`process_disaster` takes the others"
    )]
    fn process_placement(&mut self, view: View<'_, '_>, record: Record) {
        let (calls, moves) = (&mut self.calls, &mut self.replicas.moves);
        match record {
            Record::SettingPolicy(group, replicas) => moves.policy_begins(view, (group, replicas)),
            Record::Removing(machines) => moves.removal_begins(view, &self.causes, machines),
            Record::TooFewMembers(policies) => moves.check_shortage(&policies),
            Record::Splitting(at, split) => {
                self.write_order.begin(split.numbers[1]);
                calls.split_begins(view, at, split)
            }
            Record::Split(groups, number) => calls::check_split_returned(view, groups, number),
            Record::SplitAborted(child) => {
                self.totals.splits_aborted += 1;
                calls.split_aborted(&child);
            }
            Record::SplitInDoubt(at, id, it) => calls.check_doubt(view, at, id, &it, &self.causes),
            record => self.process_disaster(view, record),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "`process` takes the others")]
    fn process_disaster(&mut self, view: View<'_, '_>, record: Record) {
        self.causes.note_disaster(&record);
        let Self {
            causes,
            disasters,
            recoveries,
            replicas,
            restores,
            ..
        } = self;
        match record {
            Record::TakingInventory => disasters.note_inventory(view, causes, replicas, None),
            Record::Answered(at, host) => disasters.check_answer(view, at, &host),
            Record::ContinuingRestore(at) => restores.note_call(view, replicas, at),
            Record::ClusterBackedUp(states) => self.write_order.check(view, &states),
            Record::LeftOut(call) => {
                backups::check_left_out(view, call.group, self.calls.had_data(call))
            }
            Record::BackupFailed(at, error) => causes.check_backup(view, at, &error),
            Record::Recovering(lost, groups) => {
                disasters.note_attempt(None);
                recoveries.begin(view, &lost, groups)
            }
            Record::RecoveryFailed(at, error) => disasters.check(view, causes, (at, None), &error),
            Record::Recovered(at, lost, kept, missed) => {
                recoveries.check_missed(view, &missed);
                recoveries.end(view, (at, &lost), &kept);
            }
            Record::NotRecovered => recoveries.give_up(view),
            Record::RecoveringGroup(group) => {
                disasters.note_inventory(view, causes, replicas, Some(group));
                disasters.note_attempt(Some(group));
                recoveries.begin_group(view, group, &self.calls.left_behind)
            }
            Record::RecoveredGroup(at, group, result) => {
                recoveries::end_group(view, group, &result);
                if let Err(error) = result {
                    disasters.check_group(view, (causes, replicas), (at, group), &error);
                }
            }
            Record::Restoring(points) => self.begin_new_cluster(view, points),
            Record::RestoringPlaced(points) => drop(recoveries.restore(view, points)),
            Record::Restored(groups) => restores::check_reported(view, replicas, &groups),
            Record::RestoreFailed(at, error) => {
                restores.check_error(view, (causes, replicas), at, &error)
            }
            Record::MetRestore(name, damage) => {
                assert_eq!(damage, None, "{name} is being restored")
            }
            _ => unreachable!("`process` takes the others"),
        }
    }

    fn begin_new_cluster(&mut self, view: View<'_, '_>, points: Vec<(u64, Option<String>, Point)>) {
        self.check_history(view);
        self.restores = Restores::of_cluster(
            points
                .iter()
                .filter_map(|(_, name, _)| name.clone())
                .collect(),
        );
        // A group that was adopted after the backup is on all hosts again.
        let earlier = view.cluster.history.lock().ids();
        earlier.into_iter().for_each(|it| self.replicas.forget(it));
        for group in self.recoveries.restore(view, points) {
            view.cluster.history.lock().forget(group);
        }
        (self.hosts.cluster, self.write_order) = (None, WriteOrder::default());
        self.calls.splits.clear();
    }

    /// Ends the excuses of earlier recoveries, restarts and changes of the members.
    pub(crate) fn note_healing(&mut self, view: View<'_, '_>) {
        self.replicas.end_recoveries(view);
        (self.hosts.diverged, self.disasters) = (None, Disasters::default());
        (self.causes, self.replicas.moves) = (Causes::of_healed(view), Moves::default());
    }

    pub(crate) fn check_log(&mut self, view: View<'_, '_>, at: usize, limit: u64) {
        self.hosts
            .check_log(view, &self.causes, at, limit, &mut self.totals);
    }

    /// Reports what the state machines have noticed.
    pub(crate) fn check_history(&mut self, view: View<'_, '_>) {
        let mut facts = view.cluster.history.lock();
        let (violation, kind_calls) = (
            facts.violation.take(),
            std::mem::take(&mut facts.kind_calls),
        );
        drop(facts);
        for kind_call in kind_calls {
            self.replicas
                .check_kind_call(view, &kind_call, &mut self.totals);
        }
        if let Some(violation) = violation {
            panic!("{violation}");
        }
    }

    /// Checks everything that can change without a record.
    pub(crate) fn look(&mut self, view: View<'_, '_>) {
        for (at, _) in view
            .cluster
            .running()
            .filter(|it| !self.recoveries.is_former(view, it.0))
        {
            self.hosts.check(view, &self.causes, at, &mut self.totals);
            self.replicas.note_planner(view, at);
        }
        self.replicas.check_all(view);
        self.health.check(view, &self.replicas);
    }
}

impl<'v> View<'v, '_> {
    fn handle(self, at: usize, group: u64) -> Option<&'v Handle> {
        self.cluster.handle(at, group)
    }

    /// Returns whether a recovery has barred a placed group from a member for good.
    fn is_barred(self, group: u64, member: &String) -> bool {
        self.cluster
            .listings(group)
            .any(|it| it.barred.contains(member))
    }

    /// Returns the number of commands in the state machine of a group on a machine, if one is open.
    pub(crate) fn progress(self, at: usize, group: u64) -> Option<u64> {
        self.cluster.machines[at].injector.progress(group)
    }

    /// Returns the highest progress of a group on any member.
    fn best_progress(self, group: u64) -> Option<u64> {
        self.operator
            .members
            .iter()
            .filter_map(|&at| self.progress(at, group))
            .max()
    }

    /// Returns whether the members are complete and well, and have had the time to store this.
    pub(crate) fn is_whole(self) -> bool {
        let is_well = |&at: &usize| {
            let machine = &self.cluster.machines[at];
            let running = machine
                .running
                .as_ref()
                .filter(|it| !it.application.is_leaving);
            let since = running.map(|it| it.started.max(machine.is_well_from()));
            !machine.is_damaged
                && since.is_some_and(|since| self.cluster.now.saturating_sub(since) > SECOND / 4)
        };
        let statuses = || self.operator.statuses(|at, group| self.handle(at, group));
        !self.operator.is_busy()
            && self.faults.permanent().is_empty()
            && self.operator.members.iter().all(is_well)
            && statuses().is_some_and(|it| self.operator.are_members_complete(&it))
    }

    /// Returns whether a majority has the first state of each derived group. Until then, the group
    /// depends on its founders.
    pub(crate) fn has_copies(self) -> bool {
        let operator = self.operator;
        let mut derived = operator.groups.iter().filter(|it| it.1.founders.is_some());
        derived.all(|(&group, _)| {
            let has_state = |&&at: &&usize| {
                self.handle(at, group)
                    .is_some_and(|it| it.status().last_entry > 0)
            };
            operator
                .members
                .difference(&operator.learners)
                .filter(has_state)
                .count()
                > operator.voters() / 2
        })
    }
}
