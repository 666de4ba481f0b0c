//! Linearizable reads of the replica that a placed group has on this host.

use std::pin::pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::placed::Placed;
use super::stopwatch::measure_read;
use super::timeout::within;
use crate::error::ReadError;
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::{Delivery, Machine, Replica, SharedReplica};
use crate::placement::{LocalRead, Placeable};

/// A replica that has reached the read index, so that it has all writes that were acknowledged
/// before the read began.
struct CaughtUpReplica<M> {
    replica: Arc<SharedReplica<M>>,
    /// The term in which this host leads, if the read needs the leader.
    leader_term: Option<u64>,
}

/// Takes and calls `read` if the state may be shown. Otherwise returns `None`, and leaves `read`
/// for a retry.
///
/// The state must contain all applied entries and the split that created the group, and must be
/// from `term` if that is given.
pub(super) fn read_if_current<M: Machine, R>(
    replica: &Replica<M>,
    group: GroupId,
    term: Option<u64>,
    read: &mut Option<impl FnOnce(&Replica<M>) -> R>,
) -> Option<R> {
    // A split can return before its new group has applied its command. Until then, the state is
    // still that of the parent.
    let has_parent_state = replica
        .split()
        .is_some_and(|split| split.is_frozen_for(group));
    planted!(LocalReadUnborn => let has_parent_state = false);
    // A replica is not settled while a failure of its disk keeps applied commands from the state
    // machine.
    if has_parent_state || !replica.is_settled() {
        return None;
    }
    // The fence comes from this state, so it must name the term in which this host leads.
    if term.is_some_and(|term| term != replica.period().term) {
        return None;
    }
    read.take().map(|read| read(replica))
}

impl<M: Machine + Placeable> Placed<M> {
    /// Calls `read` with the replica on this host, and returns the result. The state contains every
    /// command whose write had returned on any host before this call.
    ///
    /// This works on the leader and on its followers. A follower asks the leader for its commit
    /// index, and waits until it has applied that entry. The call waits while the group has no
    /// leader, and while this host opens its replica.
    ///
    /// The closure runs on the caller's thread, and must not wait for any group of this host. The
    /// replica applies no command meanwhile. So for a long scan, return a snapshot of your storage
    /// engine.
    ///
    /// # Errors
    ///
    /// If this host has [no working replica](ReadError::is_without_replica) of the group, if its
    /// disk is full, or if it stops.
    #[doc(alias = "follower_read")]
    pub async fn read_local<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        let must_lead = false;
        self.read_replica(must_lead, |replica| read(replica.machine()))
            .await
    }

    /// Runs a linearizable read on this host's replica, and retries at each tick until the timeout.
    /// With `must_lead`, only the leader may read.
    pub(super) async fn read_replica<R>(
        &self,
        must_lead: bool,
        read: impl FnOnce(&Replica<M>) -> R,
    ) -> Result<R, ReadError> {
        let mut read = Some(read);
        let attempts = async {
            loop {
                // Subscribe first, so that a tick during the attempt starts the next one.
                let ticked = self.client.host.published.ticked.notified();
                if let Some(CaughtUpReplica {
                    replica,
                    leader_term,
                }) = self.await_read_index(must_lead).await?
                {
                    let result = replica.read_whole(|state| {
                        read_if_current(state, self.id, leader_term, &mut read)
                    });
                    // The replica can have been closed meanwhile. The next attempt then finds its
                    // successor, or fails.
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

    /// Finds this host's replica, and waits until it has applied all writes that were acknowledged
    /// before this call.
    ///
    /// Returns `None` if the caller must retry, because the replica is not open yet or was closed
    /// during the wait.
    async fn await_read_index(
        &self,
        must_lead: bool,
    ) -> Result<Option<CaughtUpReplica<M>>, ReadError> {
        // The engine names the replica at once, through `found`. The replica answers through
        // `caught_up` when it reaches the read index.
        let (reader, caught_up) = oneshot::channel();
        let found = self.client.host.ask(|finder| {
            CallerRequest::ReadLocal(Box::new(LocalRead {
                group: self.id,
                must_lead,
                finder,
                reader,
            }))
        });
        // Wait for the later answer first. The earlier one is there by then, so this task wakes
        // only once.
        let has_caught_up = match caught_up.await {
            Ok(answer) => {
                // A read has no payload. Accepting the answer wakes the other readers of the same
                // batch.
                Delivery::accept(answer?);
                true
            }
            // The engine has dropped the read. `found` has the error, if there is one.
            Err(_) => false,
        };
        let Some((replica, leader_term)) = found.await.unwrap_or(Err(ReadError::STOPPED))? else {
            return Ok(None);
        };
        if !has_caught_up {
            return Ok(None);
        }
        let replica = replica.into_any().downcast::<SharedReplica<M>>();
        let replica = replica.map_err(|_| ReadError::NO_REPLICA)?;
        Ok(Some(CaughtUpReplica {
            replica,
            leader_term,
        }))
    }
}
