//! The checks of restores. The history compares the content of the restored groups with their
//! backup.

use std::collections::BTreeSet;

use almadia_host::BackupError;

use super::causes::{Causes, is_stopping};
use super::{Replicas, View, describe};
use crate::service::units::FIRST;

/// The last restore of the cluster. The operator repeats it on further hosts, and such a call can
/// come too early or too late.
#[derive(Default)]
pub(super) struct Restores {
    /// The names of its placed groups.
    groups: Vec<String>,
    /// The machines whose last call has begun before the first of these groups, or before all
    /// members had joined.
    early: BTreeSet<usize>,
}

impl Restores {
    pub(super) const fn of_cluster(groups: Vec<String>) -> Self {
        Self {
            groups,
            early: BTreeSet::new(),
        }
    }

    pub(super) fn note_call(&mut self, view: View<'_, '_>, replicas: &Replicas, at: usize) {
        let has_begun = self.groups.iter().any(|it| replicas.id_of(it).is_some());
        let status = view.handle(at, FIRST).map(|it| it.status());
        let has_members = status.is_some_and(|it| {
            it.pending_changes.is_empty()
                && it.replicas.values().filter(|it| it.is_reachable).count()
                    == view.operator.members.len()
        });
        self.early.remove(&at);
        self.early
            .extend((!has_begun || !has_members).then_some(at));
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other error has a simulated cause"
    )]
    pub(super) fn check_error(
        &self,
        view: View<'_, '_>,
        (causes, replicas): (&Causes, &mut Replicas),
        at: usize,
        error: &BackupError,
    ) {
        replicas.check_all(view);
        let is_stored = |name: &String| matches!(replicas.holders(name), (1.., _));
        let (is_early, is_late) = (self.early.contains(&at), self.groups.iter().all(is_stored));
        let is_disturbed = view.faults.has_struck
            || view.cluster.config.has_old_software()
            || causes.may_fail(view);
        let is_possible = match error {
            BackupError::Stopped => is_stopping(view, at),
            BackupError::Refused(_) | BackupError::Restore(_)
                if view.operator.procedure() != Some("restore cluster") =>
            {
                !causes.is_fault_free(view)
            }
            BackupError::Refused(reason) if reason.contains("exists") => is_late,
            BackupError::Refused(reason) if reason.contains("no unfinished") => is_early || is_late,
            BackupError::Refused(_) => is_early || is_disturbed,
            BackupError::Restore(_) => is_disturbed,
            _ => false,
        };
        assert!(is_possible, "a restore has failed without a cause: {error}");
    }
}

/// Checks that each group is durable on a majority of its voters, and does not depend on one host.
pub(super) fn check_reported(
    view: View<'_, '_>,
    replicas: &mut Replicas,
    groups: &[(String, usize)],
) {
    replicas.check_all(view);
    let hosts =
        view.operator.members.len() - usize::from(view.cluster.config.without_kinds.is_some());
    for (name, wanted) in groups {
        let (holders, voters) = replicas.holders(name);
        assert!(
            holders >= hosts.min(*wanted).min(2) && holders > voters / 2,
            "a restore has reported {name}, but only {holders} replicas have stored it{}",
            describe(view)
        );
    }
}
