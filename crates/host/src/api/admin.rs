//! How to get the handle of an operator, and what its calls share.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Admin;
use super::placement::Placement;
use super::replicated::Replicated;
use crate::host_engine::event::CallerRequest;
use crate::machine::Machine;
use crate::status::Status;
use crate::storage::HostMetadata;

impl<M: Machine> Replicated<M> {
    /// Returns the handle for the work of an operator. It has the [timeout](Self::with_timeout) of
    /// this handle.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin {
            client: self.client(),
        }
    }
}

impl Admin {
    /// Returns a handle whose checks, backups, restores and recoveries end with an error after this
    /// time. Changes of the members have no limit.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            client: self.client.with_timeout(timeout),
        }
    }

    /// Returns the handle that creates, moves and deletes placed groups.
    #[must_use]
    pub fn placement(&self) -> Placement {
        Placement {
            client: self.client.clone(),
        }
    }

    /// Returns the current status of this host and of its first group.
    #[must_use]
    pub fn status(&self) -> Status {
        let published = &self.client.host.published;
        let first = published.first.lock().clone();
        published.complete(first)
    }

    /// Returns the setting [`keep_keys`](crate::HostBuilder::keep_keys) of this host.
    #[must_use]
    pub fn key_lifetime(&self) -> Duration {
        self.client.host.published.key_limits.lifetime
    }

    /// Waits for this number of ticks of the engine. May never return if the host stops.
    pub(super) async fn sleep_ticks(&self, ticks: u64) {
        for _ in 0..ticks {
            self.client.host.published.ticked.notified().await;
        }
    }

    /// Reads or changes what the host stores about itself, and returns when this is durable.
    /// Returns `None` if the host stops.
    pub(super) async fn update_metadata<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut HostMetadata) -> T + Send + 'static,
    ) -> Option<T> {
        // The engine runs `change`, whose value waits in this channel. It answers the request
        // itself only after persisting the change.
        let (sender, result) = oneshot::channel();
        let change = Box::new(|metadata: &mut HostMetadata| drop(sender.send(change(metadata))));
        self.client
            .host
            .ask(|caller| CallerRequest::Store(change, caller))
            .await
            .ok()?;
        result.await.ok()
    }
}
