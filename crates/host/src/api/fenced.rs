//! Reads on the leader, and the writes that depend on them. `machine/fence.rs` has the rule that
//! the replicas apply.
//!
//! A fence names the term of the last applied entry, and a number that rises when a split of the
//! group begins or ends.

use std::pin::pin;

use bytes::Bytes;

use super::Host;
use super::local::read_if_current;
use super::placed::Placed;
use super::replicated::Replicated;
use super::stopwatch::measure_read;
use super::writing::{GuardedCommand, OnOverload};
use crate::error::{CallError, ReadError, WriteError};
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::{Guard, Machine, Period, Replica};
use crate::membership::FIRST_GROUP;
use crate::placement::{LeadershipEvents, Placeable, PlacementError, PlacementRequest};
use crate::service::{Served, Service, decode_reply};

/// The condition for a write that was computed from a read on the leader: since that read, the
/// group has had no other leader and no split.
///
/// An ordinary write is retried under the next leader, where it could overwrite a newer value. A
/// fenced write is refused instead. Prefer [`Placed::execute`], which works on any host, and
/// manages the fences and the locks for you.
///
/// A fence does not order the writes under one leader, with or without a fence. Lock your keys in
/// this process from the read until the write has returned. If the write [may still be
/// applied](WriteError::may_be_applied), or if you drop its future, write none of them until a read
/// returns another fence. Compare whole fences, because a split can move a key to a group with a
/// lower [term](Self::term).
///
/// Keep one table of locks for all groups of the process, by key, and never evict a lock that
/// contains a fence. A fence ends with a split, when another host leads, or when this one restarts.
/// To free a key whose write has an unknown outcome, [request](crate::Placement::request_leader)
/// another leader. That call only begins the change, so do not clear the lock when it returns, or
/// at a [leadership event](crate::LeadershipEvents).
///
/// ```
/// # use almadia_host::{Fence, Replicated, StateMachine, WriteError};
/// # use tokio::sync::Mutex;
/// /// Run this in a task of its own. If its future is dropped, the key stays blocked until the fence ends.
/// async fn increment<M: StateMachine>(
///     group: &Replicated<M>,
///     lock: &Mutex<Option<Fence>>,
///     value_of: fn(&M) -> u64,
/// ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
///     let mut in_doubt = lock.lock().await;
///     let (value, fence) = group.read_fenced(value_of).await?;
///     if in_doubt.replace(fence) == Some(fence) {
///         return Err("an earlier write may still be applied".into());
///     }
///     let result = group.write_fenced(fence, (value + 1).to_string()).await;
///     in_doubt.take_if(|_| !result.as_ref().is_err_and(WriteError::may_be_applied));
///     Ok(result.map(drop)?)
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[doc(alias = "fencing_token")]
pub struct Fence {
    cluster: Option<u64>,
    group: GroupId,
    period: Period,
}

impl Fence {
    /// Returns the term in which this host has led the group at the read.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.period.term
    }

    fn new(host: &Host, group: GroupId, period: Period) -> Self {
        let cluster = host.published.hosts.lock().cluster;
        Self {
            cluster,
            group,
            period,
        }
    }

    /// Returns the part of the fence that the replicas check, or `Fenced` if the fence is from
    /// another cluster or group. The replicas cannot check these two, because a restore applies the
    /// same entries elsewhere.
    fn period_in(self, host: &Host, group: GroupId) -> Result<Period, WriteError> {
        if self != Self::new(host, group, self.period) {
            return Err(WriteError::Fenced);
        }
        Ok(self.period)
    }
}

impl<M: Machine> Replicated<M> {
    /// Follows which groups this host leads: the first one, those on all hosts, and the placed
    /// ones.
    #[must_use]
    pub fn leadership_events(&self) -> LeadershipEvents {
        let (events, listener) = LeadershipEvents::new();
        self.host.send(CallerRequest::Listen(listener));
        events
    }

    /// Returns the id of the group of this handle. Only the handle of the first group has no
    /// `target`.
    pub(super) fn group_id(&self) -> GroupId {
        self.target.map_or(FIRST_GROUP, |it| it.group)
    }

    /// Like [`read`](Self::read), but only on the leader. Also returns the [`Fence`] for writes
    /// that depend on the result.
    ///
    /// # Errors
    ///
    /// If this host [does not lead](ReadError::is_not_leader) the group, and the errors of
    /// [`read`](Self::read).
    pub async fn read_fenced<R>(
        &self,
        read: impl FnOnce(&M) -> R,
    ) -> Result<(R, Fence), ReadError> {
        let group = self.group_id();
        let mut read = Some(|it: &Replica<M>| (read(it.machine()), it.period()));
        let attempts = async {
            loop {
                let ticked = self.host.published.ticked.notified();
                let term = self.leading_term()?;
                // After this wait, the state has all acknowledged writes. It can still be
                // incomplete or from another term, so the loop retries at the next tick.
                let needs_majority = false;
                self.await_read_index(needs_majority).await?;
                let result = self
                    .replica
                    .read_whole(|it| read_if_current(it, group, Some(term), &mut read));
                if let Some((result, period)) = result.await.ok_or_else(|| self.unreadable())? {
                    return Ok((result, Fence::new(&self.host, group, period)));
                }
                ticked.await;
            }
        };
        measure_read(self.within_timeout(pin!(attempts), ReadError::TIMED_OUT)).await
    }

    /// Returns the current term if this host leads the group. Otherwise the error names the leader,
    /// if it is known.
    fn leading_term(&self) -> Result<u64, ReadError> {
        let status = self.status.lock();
        if status.is_leader {
            return Ok(status.term);
        }
        if status.state.has_ended() {
            return Err(ReadError::STOPPED);
        }
        let leader = status.leader.id();
        drop(status);
        // In a group on all hosts, the id of a replica is that of its host.
        let name = leader.and_then(|id| self.host.published.hosts.lock().name(id.member_host()));
        Err(ReadError::not_leader(name))
    }

    /// Like [`write`](Self::write), but the replicas apply the command only if its [`Fence`] is
    /// still valid.
    ///
    /// # Errors
    ///
    /// [`WriteError::Fenced`], and the errors of [`write`](Self::write).
    pub async fn write_fenced(
        &self,
        fence: Fence,
        command: impl Into<Bytes>,
    ) -> Result<M::Output, WriteError> {
        const {
            assert!(
                !M::IS_TYPED,
                "a `Service` takes no bytes: use `call_fenced`"
            )
        };
        self.write_with_fence(fence, command.into()).await
    }

    /// Writes a command that the replicas apply only if the group has had no other leader since the
    /// read that returned `fence`.
    async fn write_with_fence(
        &self,
        fence: Fence,
        command: Bytes,
    ) -> Result<M::Output, WriteError> {
        let period = fence.period_in(&self.host, self.group_id())?;
        let write = GuardedCommand {
            command,
            guard: Some(Guard::Fence(period)),
        };
        self.writes
            .write(&self.host, self.timeout, write, OnOverload::Wait, |_| ())
            .await
    }
}

impl<M: Machine + Placeable> Placed<M> {
    /// Like [`read_local`](Self::read_local), but only on the leader. Also returns the [`Fence`]
    /// for writes that depend on the result.
    ///
    /// # Errors
    ///
    /// If this host [does not lead](ReadError::is_not_leader) the group, if its disk is full, or if
    /// it stops.
    pub async fn read_fenced<R>(
        &self,
        read: impl FnOnce(&M) -> R,
    ) -> Result<(R, Fence), ReadError> {
        let must_lead = true;
        let (result, period) = self
            .read_replica(must_lead, |it| (read(it.machine()), it.period()))
            .await?;
        Ok((result, Fence::new(&self.client.host, self.id, period)))
    }

    /// Like [`Replicated::write_fenced`].
    ///
    /// # Errors
    ///
    /// [`WriteError::Fenced`], and the errors of [`write`](Self::write).
    pub async fn write_fenced(
        &self,
        fence: Fence,
        command: impl Into<Bytes>,
    ) -> Result<M::Output, WriteError> {
        const {
            assert!(
                !M::IS_TYPED,
                "a `Service` takes no bytes: use `call_fenced`"
            )
        };
        self.write_with_fence(fence, command.into()).await
    }

    /// Writes a command that the replicas apply only if the group has had no other leader and no
    /// split since the read that returned `fence`.
    async fn write_with_fence(
        &self,
        fence: Fence,
        command: Bytes,
    ) -> Result<M::Output, WriteError> {
        let period = fence.period_in(&self.client.host, self.id)?;
        self.write_bytes(command, Some(Guard::Fence(period))).await
    }

    /// Like [`split`](Self::split), but only if no other split comes between the read of the fence
    /// and this one. So of two splits that were planned from the same bounds, one is refused. Call
    /// this on the host that has read the fence.
    ///
    /// # Errors
    ///
    /// [`PlacementError::Fenced`] after another split. A change of the leader can have the same
    /// result. Also the errors of `split`.
    pub async fn split_fenced(
        &self,
        fence: Fence,
        name: &str,
        own: impl Into<Bytes>,
        new: impl Into<Bytes>,
    ) -> Result<Self, PlacementError> {
        const {
            assert!(
                !M::IS_TYPED,
                "a `Service` takes no bytes: use `split_service`"
            )
        };
        let client = &self.client;
        let commands = [own.into(), new.into()];
        let split = async {
            loop {
                // The catalog accepts the split only at this epoch, so each retry checks the fence
                // again.
                let order = self.split_order(
                    name,
                    commands.clone(),
                    Some(self.epoch_for_split(fence).await?),
                );
                if let Some(id) = client
                    .try_submit(|caller| PlacementRequest::Order(order, caller))
                    .await?
                {
                    return self.await_split(GroupId(id), name).await;
                }
            }
        };
        client.within_timeout(split).await
    }

    /// Checks that `fence` is still valid, and returns the epoch (the version) of the group's
    /// catalog record, on which a split can depend. It first waits until no move, split or restore
    /// is in progress: the log then has all splits, so a new read sees them. Each later split
    /// raises the epoch.
    async fn epoch_for_split(&self, fence: Fence) -> Result<u64, PlacementError> {
        let id = self.id;
        let epoch = self
            .client
            .wait_until(move |context| match context.view.catalog.get(id) {
                Some(record) => record.is_at_rest().then_some(Some(record.epoch)),
                None => Some(None),
            });
        let epoch = epoch
            .await?
            .ok_or_else(|| PlacementError::NoSuchGroup(self.name().to_owned()))?;
        match self.read_fenced(|_| ()).await {
            Ok(((), now)) if now == fence && !fence.period.is_frozen() => Ok(epoch),
            Err(error) if error.is_timed_out() => Err(PlacementError::TimedOut),
            Err(ReadError::STOPPED) => Err(PlacementError::Stopped),
            Err(error) if !error.is_not_leader() => Err(PlacementError::Read(error)),
            Ok(_) | Err(_) => Err(PlacementError::Fenced),
        }
    }
}

impl<S: Service> Replicated<Served<S>> {
    /// Like [`write_fenced`](Self::write_fenced), with a typed command.
    ///
    /// # Errors
    ///
    /// The errors of [`call`](Self::call) and of [`write_fenced`](Self::write_fenced).
    pub async fn call_fenced(
        &self,
        fence: Fence,
        command: S::Command,
    ) -> Result<S::Reply, CallError> {
        let encoded = self.host.encode_call::<S>(&command)?;
        drop(command);
        decode_reply::<S>(&self.write_with_fence(fence, encoded).await?)
    }
}

impl<S: Service + Placeable> Placed<Served<S>> {
    /// Like [`write_fenced`](Self::write_fenced), with a typed command.
    ///
    /// # Errors
    ///
    /// The errors of [`call`](Self::call) and of [`write_fenced`](Self::write_fenced).
    pub async fn call_fenced(
        &self,
        fence: Fence,
        command: S::Command,
    ) -> Result<S::Reply, CallError> {
        let encoded = self.client.host.encode_call::<S>(&command)?;
        drop(command);
        decode_reply::<S>(&self.write_with_fence(fence, encoded).await?)
    }
}
