//! The checks of a whole host: whether it can stop, whether all its groups are ready, and whether
//! their replicas agree.
//!
//! A group is ready on this host if its replica completes a linearizable read, or sleeps without a
//! known fault.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::pin::pin;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{Receiver, Sender};

use super::Admin;
use super::checksums::ComparedGroup;
use super::timeout::{race, within};
use crate::error::WriteError;
use crate::health::HealthRequest;
use crate::health::local::{
    GroupVerification, HostVerification, Inspected, InspectionScope, NotReady,
};
use crate::health::stopping::StopCheck;
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::status::Verification;
use crate::tuning::{MAX_INSPECTED, MAX_VERIFYING, VERIFY_TIMEOUT_TICKS};

type PendingVerification = Receiver<Result<Verification, WriteError>>;

/// Awaits the probe reads from the front of the queue, and removes each group whose read succeeds.
/// Returns only if the queue becomes empty. It stays pending at a group without a running read, so
/// the caller races it against the next tick.
async fn complete_reads(waiting: &mut VecDeque<Inspected>) {
    while let Some(read) = waiting.front_mut().and_then(|it| it.read.as_mut()) {
        match read.await {
            Ok(Ok(_)) => drop(waiting.pop_front()),
            Ok(Err(_)) | Err(_) => waiting[0].read = None,
        }
    }
    if !waiting.is_empty() {
        pending().await
    }
}

impl Admin {
    /// Sends a request to the health checks of the engine. Returns the receiver of the answer.
    pub(super) fn ask_health<T>(
        &self,
        request: impl FnOnce(Sender<T>) -> HealthRequest,
    ) -> Receiver<T> {
        let request = |caller| CallerRequest::HealthCheck(Box::new(request(caller)));
        self.client.host.ask(request)
    }

    /// Asks the engine for the groups in `scope`. A result can carry a running probe read, whose
    /// success shows that its group is ready. Only the scope `List` includes the groups that are
    /// known to be ready.
    async fn inspect(&self, scope: InspectionScope) -> Result<Vec<Inspected>, WriteError> {
        let found = self
            .ask_health(|caller| HealthRequest::Inspect(scope, caller))
            .await;
        found.map_err(|_| WriteError::Stopped)
    }

    /// Returns which groups would lose their majority if the members with these names stopped now.
    /// Pass one name before the restart of a host, or all names of a zone.
    ///
    /// A replica counts only if it works, has not spent the last election timeout on one command,
    /// and has caught up with its leader. The call asks all hosts, but wakes no group. It waits for
    /// at most two election timeouts for those that do not answer. It reserves nothing, so stop
    /// only the members of one call at a time.
    ///
    /// # Errors
    ///
    /// If a name is unknown, or if this host takes no part in a cluster.
    pub async fn can_stop(
        &self,
        members: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<StopCheck, WriteError> {
        let members: BTreeSet<String> = members.into_iter().map(Into::into).collect();
        let replicas = self.client.host.request(|caller| {
            CallerRequest::HealthCheck(Box::new(HealthRequest::CollectReplicas(caller)))
        });
        let replicas = within(self.client.timeout, pin!(replicas), WriteError::TimedOut).await;
        replicas?.judge(&members)
    }

    /// Waits until all groups of this host are [ready](crate::Replicated::ready): the first group,
    /// all [groups on all hosts](crate::Replicated::groups), the catalog, and each placed group
    /// that has a voter here. The call wakes no idle group.
    ///
    /// Use it after a restart. A load balancer needs [`can_serve`](Self::can_serve) instead. A host
    /// is not ready while a group is closed, while its disk stores nothing, during the restore of a
    /// new cluster, or after [`hand_over`](Self::hand_over).
    ///
    /// # Errors
    ///
    /// If the timeout passes, or this host stops. The error lists the groups that were not ready,
    /// with the reasons.
    pub async fn ready_all(&self) -> Result<(), NotReady> {
        let mut waiting = VecDeque::new();
        let wait = self.wait_for_all(&mut waiting, u64::MAX);
        let result = within(self.client.timeout, pin!(wait), WriteError::TimedOut).await;
        // The engine has named no group, so the first group carries the reason.
        if let Err(error) = result {
            if waiting.is_empty() {
                waiting.push_back(Inspected {
                    id: FIRST_GROUP,
                    name: None,
                    reason: if error == WriteError::TimedOut {
                        "this host has not answered in time".into()
                    } else {
                        "this host has stopped".into()
                    },
                    read: None,
                });
            }
        }
        let groups = waiting.into_iter().map(Inspected::unready).collect();
        result.map_err(|_| NotReady { groups })
    }

    /// Waits until all groups on this host are ready, with the timeout of `wait_for_groups`.
    /// The first group and the catalog come first, because they show which other groups exist.
    async fn wait_for_all(
        &self,
        waiting: &mut VecDeque<Inspected>,
        ticks: u64,
    ) -> Result<(), WriteError> {
        for id in [FIRST_GROUP, CATALOG] {
            self.wait_for_groups(InspectionScope::Only(vec![id]), waiting, ticks)
                .await?;
        }
        self.wait_for_groups(InspectionScope::Further, waiting, ticks)
            .await
    }

    /// Waits until each group in `scope` has answered a read, and retries failed reads. Gives up
    /// after `ticks` ticks in which no group has become ready. After an error, `waiting` has the
    /// groups that are not ready.
    pub(super) async fn wait_for_groups(
        &self,
        scope: InspectionScope,
        waiting: &mut VecDeque<Inspected>,
        ticks: u64,
    ) -> Result<(), WriteError> {
        let published = &self.client.host.published;
        let mut ticked = published.ticked.notified();
        let mut waited = 0;
        *waiting = self.inspect(scope).await?.into();
        loop {
            let before = waiting.len();
            race(complete_reads(waiting), ticked).await;
            if waiting.is_empty() {
                return Ok(());
            }
            // Each tick inspects only one batch, which then goes to the end of the queue. This
            // limits the work of the engine.
            let count = waiting.len().min(MAX_INSPECTED);
            // Returns whether the read has succeeded. A failed read is cleared, so that its group
            // counts as stuck below.
            let has_succeeded = |it: &mut Inspected| {
                let result = it.read.as_mut().map(Receiver::try_recv);
                if !is_pending(result.as_ref()) {
                    it.read = None;
                }
                matches!(result, Some(Ok(Ok(_))))
            };
            let mut batch = Vec::from_iter(waiting.drain(..count));
            batch.retain_mut(|it| !has_succeeded(it));
            let stuck = batch.iter().filter(|it| it.read.is_none());
            let stuck = Vec::from_iter(stuck.map(|it| it.id));
            let kept = batch.len();
            waiting.extend(batch);
            ticked = published.ticked.notified();
            // This inspection renews the reasons and the reads of the stuck groups. Their old
            // entries stay in `waiting` until it returns, because a timeout can drop this future.
            let again = self.inspect(InspectionScope::Only(stuck)).await?;
            let batch = waiting.split_off(waiting.len() - kept).into_iter();
            waiting.extend(batch.filter(|it| it.read.is_some()).chain(again));
            waited = if waiting.len() < before {
                0
            } else {
                waited + 1
            };
            if !waiting.is_empty() && published.first.lock().state.has_ended() {
                return Err(WriteError::Stopped);
            } else if waited > ticks {
                return Err(WriteError::TimedOut);
            }
        }
    }

    /// Like [`verify`](crate::Replicated::verify), but for all groups of this host, including the
    /// placed ones that have a voter here. To cover all placed groups, call this on each host.
    ///
    /// The call compares up to 32 groups at a time, and logs its progress. The
    /// [timeout](Self::with_timeout) applies to each group. The result also lists each group that
    /// does not work here. It leaves out the working groups whose replicas are [not
    /// compared](crate::HostBuilder::on_divergence).
    ///
    /// # Errors
    ///
    /// If this host compares no group or stops.
    #[doc(alias = "consistency_check")]
    pub async fn verify_all(&self) -> Result<HostVerification, WriteError> {
        let mut unready = VecDeque::new();
        let mut found = HostVerification::default();
        if self.wait_for_all(&mut unready, VERIFY_TIMEOUT_TICKS).await == Err(WriteError::Stopped) {
            return Err(WriteError::Stopped);
        }
        let failed: BTreeSet<GroupId> = unready.iter().map(|it| it.id).collect();
        found.unready = unready.into_iter().map(Inspected::unready).collect();
        let mut groups = self.inspect(InspectionScope::List).await?;
        groups.retain(|it| !failed.contains(&it.id));
        // These two show which other groups exist. Without them, no group is compared.
        if failed.contains(&FIRST_GROUP) || failed.contains(&CATALOG) {
            groups.clear();
        }
        let count = groups.len();
        let mut rest = groups.into_iter();
        let mut running = VecDeque::new();
        for done in 0.. {
            let next = rest.by_ref().take(MAX_VERIFYING - running.len());
            running.extend(next.map(|group| {
                let verified = self.ask_health(|caller| HealthRequest::Verify(group.id, caller));
                (group, verified)
            }));
            let Some((group, verified)) = running.pop_front() else {
                break;
            };
            if done % 1000 == 999 {
                tracing::info!(done, count, "this host is verifying its groups");
            }
            self.collect_verification(group, verified, &mut found)
                .await?;
        }
        if found == HostVerification::default() {
            Err(WriteError::NotCompared)
        } else {
            Ok(found)
        }
    }

    /// Waits for the comparison of one group, and adds it to `found` as compared or as not ready.
    /// Skips a group that is not compared or has left this host. Fails only if the host has stopped.
    async fn collect_verification(
        &self,
        mut group: Inspected,
        verified: PendingVerification,
        found: &mut HostVerification,
    ) -> Result<(), WriteError> {
        let id = group.id;
        let verified = async { verified.await.unwrap_or(Err(WriteError::Stopped)) };
        // The comparison would never end if the group stopped answering reads.
        let call = race(verified, async {
            self.wait_for_read_failure(ComparedGroup::Local(id)).await;
            Err(WriteError::TimedOut)
        });
        match within(self.client.timeout, pin!(call), WriteError::TimedOut).await {
            Ok(result) => found.compared.push(GroupVerification {
                group: id.0,
                group_name: group.name,
                result,
            }),
            Err(WriteError::NotCompared) => {}
            // A new inspection finds the cause. A result without a read has a known fault, which
            // its reason describes.
            Err(error) => match self.inspect(InspectionScope::Only(vec![id])).await?.pop() {
                Some(now) if now.read.is_none() => found.unready.push(now.unready()),
                // The group was deleted, or has moved.
                None if error == WriteError::Stopped => {}
                Some(_) | None => {
                    group.reason = "its comparison has not ended. Try again".into();
                    found.unready.push(group.unready());
                }
            },
        }
        Ok(())
    }
}

/// Returns whether a read exists and has no result yet. `result` is from `try_recv` on its channel.
fn is_pending<T>(result: Option<&Result<T, TryRecvError>>) -> bool {
    matches!(result, Some(Err(TryRecvError::Empty)))
}
