//! The announcer informs the runners of effects whenever a placed group that this host leads has
//! applied entries.
//!
//! Each new leader applies an entry of its own term. So a runner also learns of the groups that
//! this host takes over, and idle groups cost nothing.

use std::sync::{Arc, Weak};

use super::inbox::{EffectSource, Inbox};
use super::reconciler::{Reconciler, ReplicaMetadata};
use crate::group::{GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::CATALOG;

/// The inbox of each runner of effects, with the kind of its groups.
#[derive(Default)]
pub(crate) struct Announcer(Vec<(String, Weak<Inbox>)>);

/// Passes a group to a runner of effects, if it has the runner's kind, is led by this host, and may
/// run effects. The child of an unfinished split may run none, nor may an inert group, such as one
/// that is being restored.
fn announce(
    metadata: &ReplicaMetadata,
    group: &RunningGroup,
    (kind, inbox): &(String, Weak<Inbox>),
) {
    let is_due = metadata.kind == *kind
        && group.is_leader()
        && !group.is_tentative_child()
        && !group.is_inert();
    if !is_due {
        return;
    }
    if let Some(inbox) = inbox.upgrade() {
        inbox.add(EffectSource {
            id: group.id(),
            name: Some(metadata.name.as_str().into()),
            replica: Arc::clone(&group.applier.replica),
            status: Arc::clone(&group.status),
        });
    }
}

impl Announcer {
    /// Registers a runner of effects for a kind, and passes it the groups that this host already
    /// leads.
    pub(crate) fn add(
        &mut self,
        runner: (String, Weak<Inbox>),
        reconciler: &Reconciler,
        groups: &GroupsView,
    ) {
        // The id of the catalog selects all placed replicas.
        let running = reconciler.running(CATALOG, groups);
        running.for_each(|(metadata, group)| announce(metadata, group, &runner));
        self.0.retain(|(_, inbox)| inbox.strong_count() > 0);
        self.0.push(runner);
    }

    /// Offers a group to each runner, after it has applied entries or has ceased to be inert.
    pub(crate) fn applied(&self, id: GroupId, reconciler: &Reconciler, groups: &GroupsView) {
        for runner in &self.0 {
            if let Some((metadata, group)) = reconciler.metadata_of(id).zip(groups.get(id)) {
                announce(metadata, group, runner);
            }
        }
    }
}
