//! The checks of single hosts: their states, their alarms and their logs.

use std::collections::BTreeSet;

use almadia_host::{
    ChecksumFault, ChecksumReport, OpenError, Problem, ReplicaError, State, Status, Verification,
};

use super::View;
use super::causes::{Causes, has_broken};
use super::healing::MAX_OFFSET;
use crate::service::code::{PANIC, Upgrade};
use crate::service::history::ADVICE;
use crate::service::totals::Totals;
use crate::service::units::{FIRST, SECOND, name};

/// The space in the log with which one group gets its replicas back: entries, also in the catalog,
/// and their share of new files.
const REPAIR_BYTES: u64 = 2048;

#[derive(Default)]
pub(crate) struct Hosts {
    /// The id of the cluster.
    pub(super) cluster: Option<u64>,
    /// The runs of processes that have had kept files.
    with_kept_files: BTreeSet<u64>,
    /// Whether a scenario causes alarms, and judges them by itself.
    pub(crate) expects_alarms: bool,
    /// The group in which a program was made to deviate.
    pub(crate) diverged: Option<u64>,
    pub(crate) last_verification: Option<Verification>,
}

/// Checks the invariants that the parts of an engine state.
pub(super) fn check_engine(view: View<'_, '_>, at: usize) {
    if let Some(running) = &view.cluster.machines[at].running {
        running.engine.check_invariants();
    }
}

/// Returns whether the old program on a machine may pause, because the new one has not declared a
/// version.
fn may_pause(view: View<'_, '_>, at: usize) -> bool {
    view.cluster.config.upgrade == Upgrade::Undeclared && !view.cluster.machines[at].is_new
}

/// Checks that an error of opening a host or a group has a cause.
pub(super) fn check_refusal(view: View<'_, '_>, causes: &Causes, at: usize, error: &OpenError) {
    let is_of_machine_disk = matches!(error, OpenError::State(ReplicaError::Disk(_)));
    let needs_upgrade = matches!(error, OpenError::State(ReplicaError::NeedsUpgrade(_)));
    let machine = &view.cluster.machines[at];
    // The error may have waited behind slow jobs. An error that stays is found at a later attempt.
    let is_recent = machine.works_from() > 0
        && view.cluster.now.saturating_sub(machine.is_well_from()) < 4 * SECOND;
    let has_cause = is_recent
        || is_of_machine_disk && (has_broken(view, at) || causes.has_disk_errors(view))
        || needs_upgrade && may_pause(view, at)
        || machine.is_damaged;
    assert!(
        has_cause,
        "{} has stopped without a cause: {error}",
        name(at)
    );
}

pub(super) fn check_closed(view: View<'_, '_>, at: usize, group: u64) {
    let is_dropped = !view.cluster.machines[at].injector.has_machine(group);
    assert!(
        is_dropped,
        "a group is closed, but its state machine still exists"
    );
}

pub(super) fn check_giving_up(view: View<'_, '_>, at: usize, reason: &str) {
    let machine = &view.cluster.machines[at];
    let has_joined_too_late = view.operator.not_in_inventory.contains(&machine.directory)
        && reason.contains("a recovery has excluded it");
    assert!(
        machine.is_damaged || has_joined_too_late,
        "{} has stopped without a cause, and its directory is intact: {reason}",
        name(at)
    );
}

impl Hosts {
    pub(super) fn check(
        &mut self,
        view: View<'_, '_>,
        causes: &Causes,
        at: usize,
        totals: &mut Totals,
    ) {
        check_engine(view, at);
        for group in view.operator.group_ids() {
            let Some(status) = view.handle(at, group).map(|it| it.status()) else {
                continue;
            };
            let has_stopped = matches!(&status.state, State::Failed(it) if !it.contains(PANIC));
            if has_stopped || status.state == State::Outdated {
                check_giving_up(view, at, &status.state.to_string());
            }
            if group != FIRST {
                continue;
            }
            self.check_log(view, causes, at, status.max_log_bytes, totals);
            if !self.expects_alarms {
                check_alarms(view, at, &status, self.diverged, totals);
            }
            if let Some(cluster) = status.cluster.filter(|_| status.leader.is_some()) {
                assert_eq!(
                    *self.cluster.get_or_insert(cluster),
                    cluster,
                    "the hosts have formed two clusters"
                );
            }
        }
    }

    /// Checks that a log is below twice its limit plus one command, and that its format suits the
    /// other hosts.
    pub(super) fn check_log(
        &mut self,
        view: View<'_, '_>,
        causes: &Causes,
        at: usize,
        limit: u64,
        totals: &mut Totals,
    ) {
        let (cluster, machine) = (view.cluster, &view.cluster.machines[at]);
        let Some(running) = &machine.running else {
            return;
        };
        // A disk that refuses new files also keeps the host from removing old ones.
        let has_worked = machine.full_until.max(machine.fails_until) <= cluster.healed_at;
        if has_worked && limit > 0 {
            let bytes = machine.log_bytes();
            // `HostBuilder::recover` fills a log beyond its limit. The first cleaning can copy all
            // of it.
            let copies = if machine.has_recovered { 2 } else { 1 };
            // After a failed snapshot, writes leave little room for the changes of the members,
            // which never wait.
            let is_crowded =
                machine.unsaved_until > cluster.healed_at && view.operator.is_changing_members();
            let mut changes = if is_crowded { limit / 4 } else { 0 };
            // After a recovery, all groups change their members at once.
            if causes.is_recovered && view.operator.is_changing_members() {
                changes += running.engine.logged_groups().len() as u64 * REPAIR_BYTES;
            }
            let allowed = (2 * limit + cluster.largest_command + changes)
                .max(copies * running.first_log_bytes + limit / 2);
            assert!(
                bytes <= allowed,
                "the log of {} has {bytes} bytes, with a limit of {limit}, and {} at its start{}",
                name(at),
                running.first_log_bytes,
                super::describe(view)
            );
        }
        if !self.with_kept_files.contains(&running.id.run) && machine.has_kept_files() {
            self.with_kept_files.insert(running.id.run);
            totals.kept_files += 1;
        }
    }

    pub(super) fn check_same(&self, view: View<'_, '_>, group: u64, verification: &Verification) {
        assert!(
            verification.different.is_empty()
                || self.expects_alarms
                || self.diverged == Some(group),
            "group {group}: two hosts have different states: {verification:?}. {ADVICE}{}",
            view.cluster.history.lock().last_commands(group, u64::MAX)
        );
    }

    pub(super) fn compared(&self, report: &ChecksumReport, totals: &mut Totals) {
        let mut faults = report.faults.values().flatten();
        assert!(
            self.expects_alarms || !faults.any(|it| matches!(it, ChecksumFault::Differs(_))),
            "two hosts have different checksums: {report:?}"
        );
        totals.equal_checksums += report.equal.len() as u64;
    }

    pub(super) fn verified(
        &mut self,
        view: View<'_, '_>,
        group: u64,
        verification: Verification,
        totals: &mut Totals,
    ) {
        self.check_same(view, group, &verification);
        totals.verified += u64::from(verification.is_confirmed());
        self.last_verification = Some(verification);
    }
}

/// Checks that no replica is paused or differs, and that no leader trusts a wrong clock.
fn check_alarms(
    view: View<'_, '_>,
    at: usize,
    status: &Status,
    diverged: Option<u64>,
    totals: &mut Totals,
) {
    let (cluster, is_undeclared) = (view.cluster, may_pause(view, at));
    for problem in &status.problems {
        let machine = &cluster.machines[at];
        let may_be_damaged = machine.is_damaged || machine.has_damaged_file;
        assert!(
            may_be_damaged || !matches!(problem, Problem::DamagedFile { .. }),
            "{} raises a false alarm: {problem}",
            name(at)
        );
        let is_unknown = |error: &String| error.contains("this program cannot use");
        let (group, advice) = if let Problem::NeedsUpgrade { group, reason, .. } = problem {
            // During an upgrade, a divergence looks like this.
            let has_diverged = diverged == Some(*group) && reason.contains("its own results");
            totals.paused += 1;
            (
                group,
                Some("Return the new version from `needs_version` for each new command")
                    .filter(|_| !is_undeclared && !has_diverged),
            )
        } else if let Problem::ReplicaFailed { group, error, .. } = problem {
            (
                group,
                Some("The manual allows the old program until the last host is upgraded")
                    .filter(|_| !is_undeclared && is_unknown(error)),
            )
        } else if let Problem::Diverged { group, .. } | Problem::MemberDiffers { group, .. } =
            problem
        {
            (group, Some(ADVICE).filter(|_| diverged != Some(*group)))
        } else if let Problem::Encoding { group, error, .. } = problem {
            let advice = "The state and its snapshots differ. Keep the whole state in fields that serde encodes and decodes unchanged";
            (group, Some(advice).filter(|_| !error.contains("NaN")))
        } else {
            continue;
        };
        if let Some(advice) = advice {
            let commands = cluster.history.lock().last_commands(*group, u64::MAX);
            panic!("{} reports: {problem}. {advice}{commands}", name(at));
        }
    }
    let ahead = cluster
        .history
        .lock()
        .latest_time
        .saturating_sub(cluster.true_time());
    assert!(
        ahead <= MAX_OFFSET,
        "a leader has stamped a time that is {ahead} ms ahead"
    );
}
