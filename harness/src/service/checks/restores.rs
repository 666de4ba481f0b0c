//! The checks of restores. The history compares the content of the restored groups with their backup.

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
