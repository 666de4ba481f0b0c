//! The checks that a cluster is as healthy as it says.
//!
//! `Admin::health` gives the verdict. It cannot judge the age of a status here, because it has no
//! simulated clock.

use std::collections::BTreeSet;
use std::time::Duration;

use almadia_host::Finding;

use super::{Replicas, View, shortfall};
use crate::service::units::{FIRST, SECOND, Time, name};

/// Hosts have to notice each problem within this time. The longest one that they state is five
/// election timeouts.
const DETECTION_TIME: Time = 10 * SECOND;
/// A replica can fail at the end of that time, after it has applied its commands. The status shows
/// this within this time.
const STATUS_DELAY: Time = SECOND;

#[derive(Default)]
pub(super) struct Health {
    /// The time since which the cluster has called itself healthy, and what its replicas then had
    /// to reach.
    claim: Option<(Time, Vec<ExpectedProgress>)>,
}

/// A replica, and the number of commands that it has to apply.
struct ExpectedProgress {
    group: u64,
    replica: Replica,
    count: u64,
    /// The last time at which the replica was seen with these commands.
    fulfilled: Option<Time>,
}

enum Replica {
    OnMachine(usize),
    Placed(u64),
}

fn claims_health(view: View<'_, '_>) -> bool {
    let (cluster, placed) = (view.cluster, &view.operator.placed);
    let is_accepted =
        |it: &Finding| matches!(it, Finding::Problem(it) if view.operator.accepts(it));
    // An unhealthy member has to show a problem of its own, because programs can also read only the
    // status.
    let is_harmless = |it: &Finding| is_accepted(it) || matches!(it, Finding::SickMember(_));
    let is_healthy = |&at: &usize| {
        view.handle(at, FIRST).is_some_and(|host| {
            let status = host.status();
            cluster.clock(at) - status.updated < Duration::from_secs(1)
                && host
                    .admin()
                    .health_with(status)
                    .findings
                    .iter()
                    .all(is_harmless)
        })
    };
    let report = placed
        .report
        .as_ref()
        .filter(|it| cluster.now < it.1 + 3 * SECOND);
    let is_complete = report.is_some_and(|it| it.0.groups.iter().all(|it| it.missing == 0));
    (!placed.is_enabled || placed.trusts_status || is_complete)
        && view.operator.members.iter().all(is_healthy)
}

impl Health {
    pub(super) fn check(&mut self, view: View<'_, '_>, replicas: &Replicas) {
        if !claims_health(view) || view.operator.is_rebuilding() {
            self.claim = None;
            return;
        }
        let (since, expectations) = self
            .claim
            .get_or_insert_with(|| (view.cluster.now, expectations(view, replicas)));
        // The operator knows which groups it has closed or adopted. Such a group can also lack a
        // leader on the other hosts.
        let is_open = |group| {
            let mut members = view.operator.members.iter();
            !view.operator.placed.adopting.contains(&group)
                && members.all(|&at| view.handle(at, group).is_some())
        };
        expectations.retain(|it| match it.replica {
            Replica::OnMachine(at) => {
                view.operator.members.contains(&at)
                    && !view.operator.is_deleting(it.group)
                    && view
                        .handle(at, it.group)
                        .is_some_and(|own| own.has_leader() || is_open(it.group))
            }
            Replica::Placed(id) => replicas
                .lasting(view)
                .any(|(group, voters)| group == it.group && voters.contains(&id)),
        });
        let (now, end) = (view.cluster.now, *since + DETECTION_TIME);
        if now + STATUS_DELAY < end {
            return;
        }
        expectations.retain_mut(|expected| {
            let ExpectedProgress { group, count, .. } = *expected;
            let at = match expected.replica {
                Replica::OnMachine(at) => Some(at),
                Replica::Placed(id) => replicas.home(view, (group, id)),
            };
            let progress = at.and_then(|at| view.progress(at, group));
            if progress >= Some(count) {
                expected.fulfilled = Some(now);
                return now < end;
            }
            let cause = || shortfall(view, replicas, view.faults.permanent());
            assert!(
                now < end || expected.fulfilled.is_some_and(|it| now < it + STATUS_DELAY),
                "the cluster has called itself healthy for {} s, but a replica of group {group} on {:?} has only {progress:?} of {count} commands{}{}",
                DETECTION_TIME / SECOND,
                at.map(name),
                cause().map(|it| format!(": {it}")).unwrap_or_default(),
                super::describe(view)
            );
            true
        });
        if now >= end && expectations.is_empty() {
            self.claim = None;
        }
    }
}

fn expectations(view: View<'_, '_>, replicas: &Replicas) -> Vec<ExpectedProgress> {
    let expected = |group, replica| ExpectedProgress {
        group,
        replica,
        count: view.best_progress(group).unwrap_or(0),
        fulfilled: None,
    };
    let groups = view.operator.group_ids().into_iter();
    let on_all = groups.flat_map(|group| {
        view.operator
            .members
            .iter()
            .map(move |&at| (group, Replica::OnMachine(at)))
    });
    let placed = replicas.lasting(view).flat_map(|(group, voters)| {
        voters
            .into_iter()
            .map(move |id| (group, Replica::Placed(id)))
    });
    on_all
        .chain(placed)
        .map(|(group, replica)| expected(group, replica))
        .collect()
}

/// Checks that each group that can bear a loss keeps its majority without the directory of this
/// machine.
pub(super) fn check_replacement(view: View<'_, '_>, at: usize, replicas: &Replicas) {
    let check = |group: u64, homes: Vec<Option<usize>>| {
        let remaining = homes.iter().flatten().filter(|&&it| it != at).count();
        assert!(
            homes.len() < 3 || remaining > homes.len() / 2,
            "the cluster calls itself healthy, but group {group} would have only {remaining} of {} voters without the directory of {}{}",
            homes.len(),
            name(at),
            super::describe(view)
        );
    };
    // The founders of a group that is younger than the report may still be opening their replicas.
    let report = view.operator.placed.current_report();
    let is_young = |group, voters: &BTreeSet<u64>| {
        report.is_none_or(|it| it.groups.iter().all(|it| it.id != group))
            && voters.iter().any(|&id| !replicas.was_opened((group, id)))
    };
    for (group, voters) in replicas.lasting(view).filter(|it| !is_young(it.0, &it.1)) {
        check(
            group,
            voters
                .iter()
                .map(|&id| replicas.home(view, (group, id)))
                .collect(),
        );
    }
    let statuses = view
        .operator
        .statuses(|at, group| view.handle(at, group))
        .unwrap_or_default();
    let home = |id: &u64| {
        statuses
            .iter()
            .find(|it| it.2.replica == *id)
            .map(|it| it.0)
    };
    for (_, group, status) in statuses.iter().filter(|it| it.2.is_leader) {
        check(
            *group,
            status
                .replicas
                .iter()
                .filter(|it| it.1.is_voter)
                .map(|it| home(it.0))
                .collect(),
        );
    }
}
