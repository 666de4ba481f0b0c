//! The checks of restores. The history compares the content of the restored groups with their backup.

use almadia_host::{BackupError, PlacementError};

use super::{Replicas, View, describe};

/// Checks that each group is durable on a majority of its voters, and does not depend on one host.
pub(super) fn check_reported(
    view: View<'_, '_>,
    replicas: &mut Replicas,
    groups: &[(String, usize)],
) {
    replicas.check_all(view);
    let hosts =
        view.operator.members.len() - usize::from(view.cluster.climate.without_kinds.is_some());
    for (name, wanted) in groups {
        let (holders, voters) = replicas.holders(name);
        assert!(
            holders >= hosts.min(*wanted).min(2) && holders > voters / 2,
            "a restore has reported {name}, but only {holders} replicas have stored it{}",
            describe(view)
        );
    }
}

pub(super) fn check_failure(error: &BackupError) {
    let is_possible = matches!(
        error,
        BackupError::Refused(_) | BackupError::Restore(_) | BackupError::Stopped
    );
    assert!(is_possible, "a restore has failed without a cause: {error}");
}

pub(super) fn check_not_found(name: &str, error: &PlacementError) {
    let is_possible = matches!(
        error,
        PlacementError::Restoring(_) | PlacementError::Stopped | PlacementError::UnknownKind(_)
    );
    assert!(
        is_possible,
        "a host denies {name} during its restore: {error}"
    );
}
