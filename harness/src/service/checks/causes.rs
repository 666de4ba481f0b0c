//! The checks of the causes of errors. All calls end when the cluster heals, so a recovery, a restart or a removal has to be more recent.

use std::collections::BTreeMap;

use almadia_host::{PlacementError, State, WriteError};

use super::View;
use crate::service::cluster::{FIRST, Presence, Time};
use crate::service::code::{Sort, Upgrade};
use crate::service::operator::CATALOG;

/// The cluster when it has last healed.
#[derive(Default)]
pub(super) struct Causes {
    healed_at: Time,
    /// The directory of each member.
    members: BTreeMap<usize, u64>,
    had_placement: bool,
    /// Whether a recovery or a restore of the cluster has begun since.
    pub(super) is_recovered: bool,
}

impl Causes {
    pub(super) fn of_healed(view: View<'_, '_>) -> Self {
        let members = view.operator.members.iter();
        Self {
            healed_at: view.cluster.now,
            members: members
                .map(|&at| (at, view.cluster.machines[at].directory))
                .collect(),
            had_placement: view.operator.placed.is_enabled,
            is_recovered: false,
        }
    }

    /// Returns the members that all hosts know, and that stay.
    fn lasting(&self, view: View<'_, '_>) -> impl Iterator<Item = usize> {
        view.operator.members.iter().copied().filter(move |&at| {
            !self.is_recovered
                && self.members.get(&at) == Some(&view.cluster.machines[at].directory)
                && !view.operator.removed_lately.contains(&at)
        })
    }

    /// Returns whether a host has run all the time. After a start, it replays earlier states of the cluster.
    fn has_run(&self, view: View<'_, '_>, at: usize) -> bool {
        let running = view.cluster.machines[at].running.as_ref();
        running.is_some_and(|it| it.started <= self.healed_at && !it.application.is_leaving)
    }

    /// Returns whether a member can run an earlier release, or a host may not have heard all members yet.
    pub(super) fn may_need_upgrade(&self, view: View<'_, '_>) -> bool {
        let steady = self.lasting(view).filter(|&at| self.has_run(view, at));
        view.cluster.climate.lacks_features()
            || view.operator.is_busy()
            || steady.count() < view.operator.members.len()
    }

    /// Returns the number of the hosts that can certainly take a replica.
    fn usable_hosts(&self, view: View<'_, '_>) -> usize {
        let is_usable = |&at: &usize| {
            let machine = &view.cluster.machines[at];
            let since = machine.is_well_from().max(machine.nearly_full_until);
            self.had_placement
                && !view.cluster.climate.has_old_software()
                && self.has_run(view, at)
                && since.max(view.faults.connected_from()) <= self.healed_at
        };
        self.lasting(view).filter(is_usable).count()
    }

    /// Accepts only the errors that faults and other calls can cause.
    pub(super) fn check_refusal(
        &self,
        view: View<'_, '_>,
        (what, group): (&str, &str),
        error: &PlacementError,
    ) {
        let is_recovered = self.is_recovered;
        let (cluster, is_doomed) = (view.cluster, view.operator.placed.doomed.contains(group));
        let has_broken = cluster.machines.iter().any(|it| it.works_from() > 0);
        // The disk of a simulated state machine also fails by itself from time to time.
        let may_fail = has_broken
            || view.operator.has_sort(Sort::Disk)
            || cluster.machines.iter().any(|it| it.is_damaged);
        let is_possible = match (error, what) {
            (PlacementError::NoSuchGroup(_), _) => {
                is_doomed || is_recovered || what == "restore" && may_fail
            }
            (PlacementError::Machine(_), "backup") => may_fail || is_doomed,
            (PlacementError::Machine(_), "read") => has_broken,
            (PlacementError::Backup(_), "restore") => {
                may_fail || cluster.climate.upgrade != Upgrade::None
            }
            (PlacementError::Group(..), "restore") => {
                cluster.climate.upgrade != Upgrade::None || cluster.climate.lacks_features()
            }
            (PlacementError::UnknownKind(_), _) => cluster.climate.without_kinds.is_some(),
            (PlacementError::Read(error), "split") => {
                error.is_disk_full()
                    || cluster.climate.upgrade != Upgrade::None
                    || cluster.climate.is_compared
            }
            (PlacementError::NotEnabled, _) => is_recovered,
            (PlacementError::Superseded, "split") => {
                is_doomed || is_recovered || !view.operator.placed.lost.is_empty()
            }
            (PlacementError::NeedsUpgrade, "enable" | "balancing") => self.may_need_upgrade(view),
            // An adoption also ends if its group is closed.
            (PlacementError::Stopped, _) => what == "adopt" || is_any_stopping(view),
            (
                PlacementError::Replicas { wanted, .. },
                "create" | "restore" | "adopt" | "policy",
            ) => self.usable_hosts(view) < *wanted,
            (PlacementError::UnknownZone(zone), "create" | "restore" | "adopt" | "policy") => {
                !self.had_placement
                    || self
                        .lasting(view)
                        .all(|at| cluster.climate.zone(at) != *zone)
            }
            (PlacementError::Superseded, "move")
            | (PlacementError::Member(..), "move" | "restore" | "request leader" | "adopt")
            | (PlacementError::Group(..), "delete" | "adopt")
            | (PlacementError::Exists(_), "adopt") => true,
            _ => false,
        };
        assert!(
            is_possible,
            "`{what}` of {group} has failed without a cause: {error}"
        );
    }

    pub(super) fn check_deletion(&self, view: View<'_, '_>, result: Result<(), WriteError>) {
        let is_possible = result.is_ok()
            || result == Err(WriteError::Stopped) && is_any_stopping(view)
            || result == Err(WriteError::NeedsUpgrade) && self.may_need_upgrade(view);
        assert!(is_possible, "a deletion has failed: {result:?}");
    }

    pub(super) fn check_change(
        &self,
        view: View<'_, '_>,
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
        let is_possible = result.is_ok()
            || result == Err(WriteError::Stopped) && is_any_stopping(view)
            // A host may not have heard all members since its start.
            || result == Err(WriteError::NeedsUpgrade) && operator.changes.iter().any(|it| it.concerns_role())
            || may_be_undone
            || result == Err(WriteError::TooFewHosts) && operator.placed.is_enabled && is_short;
        assert!(
            is_possible,
            "a change of the members has failed: {result:?}"
        );
    }
}

/// Returns whether a host stops, fails or leaves the cluster, or whether this group on all hosts does so there.
pub(super) fn is_stopping(view: View<'_, '_>, at: usize, group: u64) -> bool {
    let (operator, machine) = (view.operator, &view.cluster.machines[at]);
    let Some(application) = machine.running.as_ref().map(|it| &it.application) else {
        return true;
    };
    let runs = |id| {
        view.handle(at, id)
            .is_some_and(|it| it.status().state == State::Running)
    };
    let is_open = matches!(application.groups.get(&group), Some(Presence::Open(_))) && runs(group);
    let is_placed = group > CATALOG;
    // The status can follow the error, and does not show the state of the catalog.
    let has_failed = machine.is_damaged
        || machine.has_harmed_file
        || machine.works_from() > machine.running.as_ref().map_or(0, |it| it.started);
    application.is_leaving
        || has_failed
        || !runs(FIRST)
        || operator.removed_lately.contains(&at)
        || operator.is_rebuilding()
        || group != FIRST && !is_placed && !is_open
}

fn is_any_stopping(view: View<'_, '_>) -> bool {
    let mut machines = view.cluster.machines.iter().enumerate();
    !view.operator.removed_lately.is_empty()
        || machines.any(|(at, it)| {
            (it.starts_at.is_some() || it.running.is_some()) && is_stopping(view, at, FIRST)
        })
}
