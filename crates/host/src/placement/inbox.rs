//! The way from the announcer to a runner of effects.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log::GroupId;
use crate::machine::AnyReplica;
use crate::status::published::GroupStatus;

/// A replica on this host whose state may have pending effects.
#[derive(Clone)]
pub(crate) struct EffectSource {
    pub(crate) id: GroupId,
    /// Only a placed group has a name.
    pub(crate) name: Option<Arc<str>>,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) status: Arc<Mutex<GroupStatus>>,
}

/// The replicas that have changed since a runner has last looked.
#[derive(Default)]
pub(crate) struct Inbox {
    sources: Mutex<BTreeMap<GroupId, EffectSource>>,
    filled: Notify,
}

impl Inbox {
    pub(crate) fn add(&self, source: EffectSource) {
        self.sources.lock().insert(source.id, source);
        self.filled.notify_one();
    }

    /// Waits until a replica was added, and takes all of them. The result can be empty if an
    /// earlier call has taken that replica.
    pub(crate) async fn take(&self) -> BTreeMap<GroupId, EffectSource> {
        self.filled.notified().await;
        mem::take(&mut self.sources.lock())
    }
}
