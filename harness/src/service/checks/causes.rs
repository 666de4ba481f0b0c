//! The checks of the causes of errors. All calls end when the cluster heals, so a fault, a recovery, a restart or a removal has to be more
//! recent. `refusals` applies these causes to the errors of placement.

use std::collections::BTreeMap;

use almadia_host::{BackupError, State, WriteError};

use super::View;
use crate::service::cluster::{FIRST, Presence};
use crate::service::code::Sort;

/// The cluster when it has last healed.
#[derive(Default)]
pub(super) struct Causes {
    /// The directory of each member.
    members: BTreeMap<usize, u64>,
    pub(super) had_placement: bool,
    /// Whether a recovery or a restore of the cluster has begun since.
    pub(super) is_recovered: bool,
}

impl Causes {
    pub(super) fn of_healed(view: View<'_, '_>) -> Self {
        let members = view.operator.members.iter();
        Self {
            members: members
                .map(|&at| (at, view.cluster.machines[at].directory))
                .collect(),
            had_placement: view.operator.placed.is_enabled,
            is_recovered: false,
        }
    }

    /// Returns the members that all hosts know, and that stay.
    pub(super) fn lasting(&self, view: View<'_, '_>) -> impl Iterator<Item = usize> {
        let stays = move |&at: &usize| {
            self.has_stayed(view, at) && !view.operator.removed_lately.contains(&at)
        };
        view.operator.members.iter().copied().filter(stays)
    }

    /// Returns whether a machine was a member with its current directory.
    fn has_stayed(&self, view: View<'_, '_>, at: usize) -> bool {
        !self.is_recovered && self.members.get(&at) == Some(&view.cluster.machines[at].directory)
    }

    /// Returns whether a member has come or gone, or has got another directory.
    pub(super) fn have_members_changed(&self, view: View<'_, '_>) -> bool {
        self.lasting(view).count() < view.operator.members.len().max(self.members.len())
            || view.operator.changes.iter().any(|it| it.adds_host())
            || view.operator.procedure().is_some()
    }

    /// Returns whether a member can run an earlier release, or a host may not have heard all members yet.
    pub(super) fn may_need_upgrade(&self, view: View<'_, '_>) -> bool {
        view.cluster.climate.lacks_features()
            || self.have_members_changed(view)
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
            && !view.cluster.climate.has_old_software()
            && view.cluster.machines[at].nearly_full_until <= view.cluster.healed_at
            && is_undisturbed(view, judge)
            && is_undisturbed(view, at)
    }

    /// Returns whether the members, their software and their state machines have stayed the same, and have had no fault.
    pub(super) fn is_calm(&self, view: View<'_, '_>) -> bool {
        let is_calm = |&at: &usize| {
            is_undisturbed(view, at)
                && view.cluster.machines[at].nearly_full_until <= view.cluster.healed_at
        };
        !self.have_members_changed(view)
            && !view.cluster.climate.has_old_software()
            && !may_fail(view)
            && view.operator.members.iter().all(is_calm)
    }

    pub(super) fn check_deletion(
        &self,
        view: View<'_, '_>,
        at: usize,
        result: Result<(), WriteError>,
    ) {
        let is_possible = result.is_ok()
            || result == Err(WriteError::Stopped) && is_stopping(view, at)
            || result == Err(WriteError::NeedsUpgrade) && self.may_need_upgrade(view);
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
            !operator.removed_lately.contains(at)
                && view.cluster.climate.without_kinds != Some(**at)
        };
        let remaining = operator.members.iter().filter(can_stay).count();
        let is_short = self.is_recovered || remaining < operator.placed.most_replicas();
        let needs_roles = operator.changes.iter().any(|it| it.concerns_role());
        let is_possible = result.is_ok()
            || result == Err(WriteError::Stopped) && is_stopping(view, at)
            || result == Err(WriteError::NeedsUpgrade)
                && needs_roles
                && self.may_need_upgrade(view)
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
        // The operator can close a further group on all hosts, or open it late.
        let may_be_closed = !operator.groups.is_empty() || !operator.deleted.is_empty();
        let is_possible = match error {
            BackupError::Unavailable(_) => may_be_closed || !self.is_calm(view),
            BackupError::Overloaded => {
                view.cluster.climate.max_log_bytes.is_some() || !self.is_calm(view)
            }
            BackupError::Stopped => is_stopping(view, at),
            BackupError::Restoring(_) => operator.is_rebuilding(),
            _ => false,
        };
        assert!(is_possible, "a backup has failed without a cause: {error}");
    }

    pub(super) fn check_restore(&self, view: View<'_, '_>, at: usize, error: &BackupError) {
        let is_of_cluster = matches!(error, BackupError::Refused(_) | BackupError::Restore(_));
        assert!(
            is_of_cluster && !self.is_calm(view)
                || matches!(error, BackupError::Stopped) && is_stopping(view, at),
            "a restore has failed without a cause: {error}"
        );
    }
}

/// Returns whether a host has run all the time. After a start, it replays earlier states of the cluster.
pub(super) fn has_run(view: View<'_, '_>, at: usize) -> bool {
    let running = view.cluster.machines[at].running.as_ref();
    running.is_some_and(|it| it.started <= view.cluster.healed_at && !it.application.is_leaving)
}

/// Returns whether a host has run all the time, and neither its machine nor its network has had a fault.
pub(super) fn is_undisturbed(view: View<'_, '_>, at: usize) -> bool {
    let machine = &view.cluster.machines[at];
    let since = machine.is_well_from().max(machine.slow_until);
    has_run(view, at)
        && !machine.is_damaged
        && since.max(view.faults.reachable_from(at)) <= view.cluster.healed_at
}

/// Returns whether the disk or a state machine of a machine has returned errors, or has hung.
pub(super) fn has_broken(view: View<'_, '_>, at: usize) -> bool {
    view.cluster.machines[at].works_from() > view.cluster.healed_at
}

/// Returns whether any replica may have failed. The disk of a simulated state machine also fails by itself from time to time.
pub(super) fn may_fail(view: View<'_, '_>) -> bool {
    let mut machines = view.cluster.machines.iter().enumerate();
    view.operator.has_sort(Sort::Disk)
        || machines.any(|(at, it)| it.is_damaged || has_broken(view, at))
}

/// Returns whether a host stops, fails or leaves the cluster.
pub(super) fn is_stopping(view: View<'_, '_>, at: usize) -> bool {
    let (operator, machine) = (view.operator, &view.cluster.machines[at]);
    let Some(running) = &machine.running else {
        return true;
    };
    // The status can follow the error, and does not show the state of the catalog.
    let has_failed = machine.is_damaged
        || machine.has_harmed_file
        || has_broken(view, at) && machine.works_from() > running.started;
    running.application.is_leaving
        || has_failed
        || !runs(view, at, FIRST)
        || operator.removed_lately.contains(&at)
        || operator.is_rebuilding()
}

/// Returns whether a further group on all hosts is closed on a host, or has stopped there.
pub(super) fn is_closed(view: View<'_, '_>, at: usize, group: u64) -> bool {
    let running = view.cluster.machines[at].running.as_ref();
    let presence = running.and_then(|it| it.application.groups.get(&group));
    group != FIRST && !(matches!(presence, Some(Presence::Open(_))) && runs(view, at, group))
}

fn runs(view: View<'_, '_>, at: usize, group: u64) -> bool {
    view.handle(at, group)
        .is_some_and(|it| it.status().state == State::Running)
}
