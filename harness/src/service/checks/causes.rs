//! The checks of the causes of errors. All calls end when the cluster heals, so a fault, a
//! recovery, a restart or a removal has to be more recent. `refusals` applies these causes to the
//! errors of placement, `disasters` to those of recoveries, and `restores` to those of restores.

use std::collections::BTreeMap;

use almadia_host::{BackupError, State, WriteError};

use super::View;
use crate::service::cluster::Presence;
use crate::service::code::Upgrade;
use crate::service::operator::CATALOG;
use crate::service::record::Record;
use crate::service::units::{FIRST, name};

/// The cluster when it has last healed.
#[derive(Default)]
pub(super) struct Causes {
    /// The directory of each member.
    members: BTreeMap<usize, u64>,
    pub(super) had_placement: bool,
    /// Whether a recovery or a restore of the cluster has begun since.
    pub(super) is_recovered: bool,
    /// Whether the first group or the catalog can have gone back since.
    pub(super) may_lack_changes: bool,
    /// The number of the errors that the disks of state machines had returned by themselves.
    disk_errors: u64,
}

impl Causes {
    pub(super) fn of_healed(view: View<'_, '_>) -> Self {
        let members = view.operator.members.iter();
        Self {
            members: members
                .map(|&at| (at, view.cluster.machines[at].directory))
                .collect(),
            had_placement: view.operator.placed.is_enabled,
            disk_errors: view.cluster.disk_errors(),
            ..Self::default()
        }
    }

    pub(super) fn note_disaster(&mut self, record: &Record) {
        let is_restore = matches!(record, Record::Restoring(_) | Record::RestoringPlaced(_));
        let has_metadata = |it: &Vec<u64>| it.contains(&FIRST) || it.contains(&CATALOG);
        self.may_lack_changes |= is_restore
            || matches!(record, Record::Recovering(_, it) if it.as_ref().is_none_or(has_metadata));
        self.is_recovered |=
            is_restore || matches!(record, Record::Recovering(..) | Record::Recovered(..));
    }

    /// Returns whether the disk of any state machine has returned an error by itself.
    pub(super) fn has_disk_errors(&self, view: View<'_, '_>) -> bool {
        view.cluster.disk_errors() > self.disk_errors
    }

    /// Returns whether any replica may have failed.
    pub(super) fn may_fail(&self, view: View<'_, '_>) -> bool {
        self.has_disk_errors(view)
            || (0..view.cluster.machines.len()).any(|at| is_unhealthy(view, at))
    }

    /// Returns the members that all hosts know, and that stay.
    pub(super) fn lasting(&self, view: View<'_, '_>) -> impl Iterator<Item = usize> {
        let stays = move |&at: &usize| {
            self.has_stayed(view, at) && !view.operator.removed_lately.contains(&at)
        };
        view.operator.members.iter().copied().filter(stays)
    }

    /// Returns whether a machine was a member, with any directory.
    pub(super) fn was_member(&self, at: usize) -> bool {
        self.members.contains_key(&at)
    }

    /// Returns whether a machine was a member with its current directory.
    pub(super) fn has_same_directory(&self, view: View<'_, '_>, at: usize) -> bool {
        self.members.get(&at) == Some(&view.cluster.machines[at].directory)
    }

    /// Like [`has_same_directory`](Self::has_same_directory), but false after a recovery, which can
    /// exclude any member.
    fn has_stayed(&self, view: View<'_, '_>, at: usize) -> bool {
        !self.is_recovered && self.has_same_directory(view, at)
    }

    /// Returns whether a member has come or gone, or has got another directory.
    pub(super) fn have_members_changed(&self, view: View<'_, '_>) -> bool {
        self.lasting(view).count() < view.operator.members.len().max(self.members.len())
            || view.operator.changes.iter().any(|it| it.adds_host())
            || view.operator.procedure().is_some()
    }

    /// Returns whether a new cluster may not have begun its formats, which needs all members.
    pub(super) fn may_need_upgrade(&self, view: View<'_, '_>) -> bool {
        self.have_members_changed(view)
            || !view.operator.members.iter().all(|&at| has_run(view, at))
    }

    /// Returns whether the host `judge` certainly sees that the member `at` can take a replica.
    pub(super) fn is_usable(&self, view: View<'_, '_>, judge: usize, at: usize) -> bool {
        !view.operator.removed_lately.contains(&at) && self.can_receive(view, judge, at)
    }

    /// Like [`is_usable`](Self::is_usable), but ignores a removal of that member.
    pub(super) fn can_receive(&self, view: View<'_, '_>, judge: usize, at: usize) -> bool {
        self.had_placement
            && self.has_stayed(view, at)
            && !view.cluster.config.has_old_software()
            && has_had_room(view, at)
            && !is_handing_over(view, at)
            && is_undisturbed(view, judge)
            && is_undisturbed(view, at)
    }

    /// Returns whether the members, their software and their state machines have stayed the same,
    /// and have had no fault.
    pub(super) fn is_fault_free(&self, view: View<'_, '_>) -> bool {
        let is_fault_free = |&at: &usize| is_undisturbed(view, at) && has_had_room(view, at);
        !self.have_members_changed(view)
            && !view.cluster.config.has_old_software()
            && !self.may_fail(view)
            && view.operator.members.iter().all(is_fault_free)
    }

    pub(super) fn check_deletion(
        &self,
        view: View<'_, '_>,
        at: usize,
        result: Result<(), WriteError>,
    ) {
        let is_possible =
            result.is_ok() || result == Err(WriteError::Stopped) && is_stopping(view, at);
        assert!(is_possible, "a deletion has failed: {result:?}");
    }

    pub(super) fn check_change(
        &self,
        view: View<'_, '_>,
        at: usize,
        result: Result<(), WriteError>,
        may_be_undone: bool,
    ) {
        let operator = view.operator;
        let can_stay = |at: &&usize| {
            !operator.removed_lately.contains(at) && view.cluster.config.without_kinds != Some(**at)
        };
        let remaining = operator.members.iter().filter(can_stay).count();
        let is_short = self.is_recovered || remaining < operator.placed.most_replicas();
        let is_possible = result.is_ok()
            || result == Err(WriteError::Stopped) && is_stopping(view, at)
            || result == Err(WriteError::MayFormCluster) && view.cluster.config.listed == 1
            || may_be_undone
            || result == Err(WriteError::TooFewHosts) && operator.placed.is_enabled && is_short;
        assert!(
            is_possible,
            "a change of the members has failed: {result:?}"
        );
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other error has a simulated cause"
    )]
    pub(super) fn check_backup(&self, view: View<'_, '_>, at: usize, error: &BackupError) {
        let operator = view.operator;
        // The operator can close a further group on all hosts, or open it late. An adoption can
        // rename it while the backup waits for it.
        let may_be_closed = |title: &String| {
            let mut further = operator.groups.keys().chain(operator.deleted.keys());
            further.any(|id| *title == format!("group {id}"))
                || operator
                    .placed
                    .recent_calls("adopt", title.trim_matches('"'))
                    > 0
        };
        let is_possible = match error {
            BackupError::Unavailable(groups) => {
                groups.iter().all(may_be_closed) || !self.is_fault_free(view)
            }
            // Only the load of a benchmark compacts the small logs faster than a backup reads them.
            BackupError::Overloaded => view.cluster.config.is_loaded || !self.is_fault_free(view),
            BackupError::Stopped => is_stopping(view, at),
            BackupError::Restoring(_) => operator.is_rebuilding(),
            _ => false,
        };
        assert!(is_possible, "a backup has failed without a cause: {error}");
    }

    /// Returns whether the member with this name may not answer the host `judge`.
    pub(super) fn may_be_silent(&self, view: View<'_, '_>, judge: usize, member: &str) -> bool {
        let answers = |&at: &usize| {
            name(at) == member
                && self.has_same_directory(view, at)
                && is_undisturbed(view, at)
                && !is_stopping(view, at)
        };
        !is_undisturbed(view, judge) || !self.members.keys().any(answers)
    }
}

/// Returns whether a host has run all the time. After a start, it replays earlier states of the
/// cluster.
pub(super) fn has_run(view: View<'_, '_>, at: usize) -> bool {
    let running = view.cluster.machines[at].running.as_ref();
    running.is_some_and(|it| it.started <= view.cluster.healed_at && !it.application.is_leaving)
}

/// Returns whether a host passes its leaderships on before it stops.
fn is_handing_over(view: View<'_, '_>, at: usize) -> bool {
    let running = view.cluster.machines[at].running.as_ref();
    running.is_some_and(|it| it.is_calling("hand over"))
}

/// Returns whether a host has run all the time, and neither its machine nor its network has had a
/// fault.
pub(super) fn is_undisturbed(view: View<'_, '_>, at: usize) -> bool {
    let machine = &view.cluster.machines[at];
    let since = machine.is_well_from().max(machine.slow_until);
    has_run(view, at)
        && !machine.is_damaged
        && since <= view.cluster.healed_at
        && !view.faults.was_unreachable(view.cluster, at)
}

/// Returns whether the disk or a state machine of a machine has returned errors, or has hung.
pub(super) fn has_broken(view: View<'_, '_>, at: usize) -> bool {
    view.cluster.machines[at].works_from() > view.cluster.healed_at
}

/// Returns whether a machine has broken, or has a damaged directory.
pub(super) fn is_unhealthy(view: View<'_, '_>, at: usize) -> bool {
    has_broken(view, at) || view.cluster.machines[at].is_damaged
}

/// Returns whether the disk of a machine has not been nearly full.
pub(super) fn has_had_room(view: View<'_, '_>, at: usize) -> bool {
    view.cluster.machines[at].nearly_full_until <= view.cluster.healed_at
}

/// Returns whether a host may have run the old software.
pub(super) fn may_be_old(view: View<'_, '_>, at: usize) -> bool {
    view.cluster.config.has_old_software()
        && !(view.cluster.machines[at].is_new && has_run(view, at))
}

/// Returns whether a member may have run the old program of the services.
pub(super) fn has_old_program(view: View<'_, '_>) -> bool {
    let mut members = view.operator.members.iter();
    view.cluster.config.upgrade != Upgrade::None && members.any(|&at| may_be_old(view, at))
}

/// Returns whether the process on a machine can have lost a group on all hosts. Its status can
/// follow the error of a call.
fn may_have_failed(view: View<'_, '_>, at: usize, group: u64) -> bool {
    let machine = &view.cluster.machines[at];
    let started = machine.running.as_ref().map_or(0, |it| it.started);
    let since = started.max(view.cluster.healed_at);
    machine.is_damaged || machine.has_damaged_file || machine.group_works_from(group) > since
}

/// Returns whether a host stops, fails or leaves the cluster.
pub(super) fn is_stopping(view: View<'_, '_>, at: usize) -> bool {
    let (operator, machine) = (view.operator, &view.cluster.machines[at]);
    machine
        .running
        .as_ref()
        .is_none_or(|it| it.application.is_leaving)
        || [FIRST, CATALOG]
            .iter()
            .any(|&it| may_have_failed(view, at, it))
        || !runs(view, at, FIRST)
        || operator.removed_lately.contains(&at)
        || operator.may_exclude(at, machine.directory)
}

/// Returns whether a further group on all hosts is closed on a host, or has stopped there.
pub(super) fn is_closed(view: View<'_, '_>, at: usize, group: u64) -> bool {
    let running = view.cluster.machines[at].running.as_ref();
    let presence = running.and_then(|it| it.application.groups.get(&group));
    let is_open = matches!(presence, Some(Presence::Open(_))) && runs(view, at, group);
    group != FIRST && (!is_open || may_have_failed(view, at, group))
}

pub(super) fn runs(view: View<'_, '_>, at: usize, group: u64) -> bool {
    view.handle(at, group)
        .is_some_and(|it| it.status().state == State::Running)
}
