//! The announcer informs the runners of effects whenever a placed group that this host leads has applied entries.
//!
//! Each new leader applies an entry of its own term. So a runner also learns of the groups that this host takes over, and idle groups
//! cost nothing.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::reconciler::{Mark, Reconciler};
use crate::api::status::published::GroupStatus;
use crate::group::{Groups, RunningGroup};
use crate::machine::AnyReplica;
use crate::membership::CATALOG;
use crate::storage::log::GroupId;

/// A replica on this host whose state may have pending effects.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) id: u64,
    /// Only a placed group has a name.
    pub(crate) name: Option<Arc<str>>,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) status: Arc<Mutex<GroupStatus>>,
}

/// The replicas that have changed since a runner has last looked.
#[derive(Default)]
pub(crate) struct Inbox {
    sources: Mutex<BTreeMap<u64, Source>>,
    filled: Notify,
}

impl Inbox {
    pub(crate) fn add(&self, source: Source) {
        self.sources.lock().insert(source.id, source);
        self.filled.notify_one();
    }

    pub(crate) async fn take(&self) -> BTreeMap<u64, Source> {
        self.filled.notified().await;
        mem::take(&mut self.sources.lock())
    }
}

/// The inbox of each runner, with the kind of its groups.
#[derive(Default)]
pub(crate) struct Announcer(Vec<(String, Weak<Inbox>)>);

fn announce(mark: &Mark, group: &RunningGroup, (kind, inbox): &(String, Weak<Inbox>)) {
    let is_due = mark.kind == *kind && group.is_leader() && !group.is_unborn();
    if let Some(inbox) = inbox.upgrade().filter(|_| is_due) {
        inbox.add(Source {
            id: group.id().0,
            name: Some(mark.name.as_str().into()),
            replica: Arc::clone(&group.applier.replica),
            status: Arc::clone(&group.status),
        });
    }
}

impl Announcer {
    pub(crate) fn add(
        &mut self,
        runner: (String, Weak<Inbox>),
        reconciler: &Reconciler,
        groups: &Groups,
    ) {
        let running = reconciler.running(CATALOG, groups);
        running.for_each(|(mark, group)| announce(mark, group, &runner));
        self.0.retain(|it| it.1.strong_count() > 0);
        self.0.push(runner);
    }

    pub(crate) fn applied(&self, id: GroupId, reconciler: &Reconciler, groups: &Groups) {
        for runner in &self.0 {
            if let Some((mark, group)) = reconciler.mark_of(id).zip(groups.get(id)) {
                announce(mark, group, runner);
            }
        }
    }
}
