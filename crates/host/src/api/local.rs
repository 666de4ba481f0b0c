//! Linearizable reads of the replica that a placed group has on this host.

use std::pin::pin;

use tokio::sync::oneshot;

use super::placed::Placed;
use super::stopwatch::measure_read;
use super::timeout::within;
use crate::error::ReadError;
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::{Delivery, Machine, Replica, SharedReplica};
use crate::placement::{LocalRead, Placeable};

/// Takes and calls `read` if the state may be shown. Otherwise returns `None`, and leaves `read` for a retry.
/// The state must contain all applied entries and the split that created the group, and must be from `term` if that is given.
pub(super) fn try_read<M: Machine, R>(
    replica: &Replica<M>,
    (group, term): (GroupId, Option<u64>),
    read: &mut Option<impl FnOnce(&Replica<M>) -> R>,
) -> Option<R> {
    // A split can return before its new group has applied its command.
    // Until then, the state is still that of the parent. `planted!` injects a fault for tests, and is false in normal builds.
    let is_unborn =
        replica.split().is_some_and(|it| it.is_frozen_for(group)) && !planted!(LocalReadUnborn);
    // A replica is not settled while a failure of its disk keeps applied commands from the state machine.
    let is_due =
        !is_unborn && replica.is_settled() && term.is_none_or(|it| it == replica.period().term);
    read.take_if(|_| is_due).map(|read| read(replica))
}

impl<M: Machine + Placeable> Placed<M> {
    /// Calls `read` with the replica on this host, and returns the result. The state contains every command whose write had returned on any
    /// host before this call.
    ///
    /// This works on the leader and on its followers. A follower asks the leader for its commit index, and waits until it has applied that
    /// entry. The call waits while the group has no leader, and while this host opens its replica.
    ///
    /// The closure runs on the caller's thread, and must not wait for any group of this host. The replica applies no command meanwhile. So for
    /// a long scan, return a snapshot of your storage engine.
    ///
    /// # Errors
    ///
    /// If this host has [no working replica](ReadError::is_without_replica) of the group, if its disk is full, or if it stops.
    pub async fn read_local<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        self.read_replica(false, |it| read(it.machine())).await
    }

    /// Runs a linearizable read on this host's replica, and retries at each tick until the timeout.
    /// With `must_lead`, only the leader may read.
    pub(super) async fn read_replica<R>(
        &self,
        must_lead: bool,
        read: impl FnOnce(&Replica<M>) -> R,
    ) -> Result<R, ReadError> {
        let (host, mut read) = (&self.client.host, Some(read));
        let attempts = async {
            loop {
                let (ticked, (reader, confirmed)) =
                    (host.published.ticked.notified(), oneshot::channel());
                let group = self.id;
                // The engine answers twice. `finder` gets the replica and, with `must_lead`, its term, or `None` for a retry.
                // `reader` is answered when the replica is recent enough. `accept` then also wakes other waiting readers.
                let request = |finder| {
                    Box::new(LocalRead {
                        group,
                        must_lead,
                        finder,
                        reader,
                    })
                };
                let found = host.ask(|it| CallerRequest::ReadLocal(request(it)));
                // In this order, the caller wakes only once.
                let confirmed = confirmed.await.ok().transpose()?.map(Delivery::accept);
                let found = found.await.unwrap_or(Err(ReadError::STOPPED))?;
                if let Some((replica, term)) = found.filter(|_| confirmed.is_some()) {
                    let replica = replica.into_any().downcast::<SharedReplica<M>>();
                    let replica = replica.map_err(|_| ReadError::NO_REPLICA)?;
                    let result = replica.read_whole(|it| try_read(it, (group, term), &mut read));
                    if let Some(result) = result.await.flatten() {
                        return Ok(result);
                    }
                }
                ticked.await;
            }
        };
        measure_read(within(
            self.client.timeout,
            pin!(attempts),
            ReadError::TIMED_OUT,
        ))
        .await
    }
}
