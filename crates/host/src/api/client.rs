//! The steps of the calls that use the catalog: bringing its local copy up to date, submitting a
//! change, waiting for its effect, and asking the leader of a group.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot::{self, Sender};

use super::Host;
use super::timeout::{race, within};
use crate::flow::{Deadline, OnOverload};
use crate::host_engine::event::CallerRequest;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{Backup, has_newer_formats};
use crate::membership::HostId;
use crate::placement::{
    AnswerSender, Description, Order, OrderSender, PlacementError, PlacementReport,
    PlacementRequest, Policy, ReadRequest, Record, WatchContext, decode_verification,
};
use crate::status::Verification;
use crate::tuning::{ELECTION_TICKS, VERSION_WAIT_TICKS};

pub(super) type PlacementResult<T> = Result<T, PlacementError>;

/// A host and the timeout of a handle. `Admin`, `Placement` and `Placed` make their calls through
/// it.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) host: Arc<Host>,
    pub(super) timeout: Option<Duration>,
}

/// Informs the router if a caller gives up. Its request would otherwise stay with the leader.
struct CancelOnDrop<'a> {
    host: &'a Host,
    group: GroupId,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.host
            .send(CallerRequest::Place(Box::new(PlacementRequest::Cancel(
                self.group,
            ))));
    }
}

impl Client {
    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            host: Arc::clone(&self.host),
            timeout: Some(timeout),
        }
    }

    /// Runs `call`, and fails with `TimedOut` after the timeout of this handle, if it has one.
    pub(super) async fn within_timeout<T>(
        &self,
        call: impl Future<Output = PlacementResult<T>>,
    ) -> PlacementResult<T> {
        within(self.timeout, pin!(call), PlacementError::TimedOut).await
    }

    /// Sends a request to the placement part of the engine, and waits for the answer without a
    /// timeout.
    pub(super) async fn ask<T>(
        &self,
        request: impl FnOnce(Sender<T>) -> PlacementRequest,
    ) -> PlacementResult<T> {
        let request = |caller| CallerRequest::Place(Box::new(request(caller)));
        let answer = self.host.ask(request).await;
        answer.map_err(|_| PlacementError::Stopped)
    }

    /// Sends a read request to the leader of a placed group, within the timeout of this handle.
    /// Cancels the request if the call fails or is dropped. `name` is only for the error.
    async fn read_on_leader(
        &self,
        id: GroupId,
        name: &str,
        request: impl FnOnce(AnswerSender) -> PlacementRequest,
    ) -> PlacementResult<Bytes> {
        let guard = CancelOnDrop {
            host: &self.host,
            group: id,
        };
        let answer = self.within_timeout(self.ask(request)).await?;
        // The request has its answer, so the guard must not cancel it.
        mem::forget(guard);
        // `None` means that the group does not exist. The inner error is the message of a leader
        // that could not answer.
        let answer = answer.ok_or_else(|| PlacementError::NoSuchGroup(name.to_owned()))?;
        answer.map_err(PlacementError::Machine)
    }

    /// Sends the read request of a procedure to the leader. It needs no admission.
    pub(super) async fn ask_leader(
        &self,
        id: GroupId,
        name: &str,
        request: ReadRequest,
    ) -> PlacementResult<Bytes> {
        let request = |caller| PlacementRequest::Ask(id, request, caller);
        self.read_on_leader(id, name, request).await
    }

    /// Sends a query or a watch to the leader, when admission control allows it. `shedding` is the
    /// time after which a caller with its own timer gives up.
    pub(super) async fn query_leader(
        &self,
        id: GroupId,
        name: &str,
        request: ReadRequest,
        shedding: Option<Duration>,
    ) -> PlacementResult<Bytes> {
        let deadline = Deadline::new([self.timeout, shedding], OnOverload::Wait);
        let request = |caller| PlacementRequest::Query(id, request, deadline, caller);
        self.read_on_leader(id, name, request).await
    }

    /// Asks the leader of a placed group to compare its replicas.
    pub(super) async fn verify(&self, id: GroupId, name: &str) -> PlacementResult<Verification> {
        let answer = self.ask_leader(id, name, ReadRequest::Verify).await?;
        let unknown = || PlacementError::Machine("the result has an unknown format".to_owned());
        decode_verification(&answer).ok_or_else(unknown)
    }

    /// Waits until `condition` returns a value. It runs in the engine: at once, at each tick, and
    /// often when the catalog changes. The `WatchContext` has the local copy of the catalog, and in
    /// `waited` the number of ticks since the first run.
    pub(super) async fn wait_until<T: Send + 'static>(
        &self,
        condition: impl Fn(&WatchContext<'_>) -> Option<T> + Send + 'static,
    ) -> PlacementResult<T> {
        self.ask(|caller| {
            let mut caller = Some(caller);
            PlacementRequest::Watch(Box::new(move |context| {
                let found = condition(context);
                if let Some(found) = found {
                    if let Some(caller) = caller.take() {
                        drop(caller.send(found));
                    }
                }
                // True ends the watcher: the value is sent, or the caller has given up.
                caller.as_ref().is_none_or(Sender::is_closed)
            }))
        })
        .await
    }

    /// Runs `read` once in the engine, and returns its result. The local copy of the catalog can be
    /// stale before `sync_catalog`.
    pub(super) fn inspect<T: Send + 'static>(
        &self,
        read: impl Fn(&WatchContext<'_>) -> T + Send + 'static,
    ) -> impl Future<Output = PlacementResult<T>> {
        self.wait_until(move |context| Some(read(context)))
    }

    /// Waits until the record of a group meets a condition. Returns false if the group is deleted
    /// first.
    pub(super) async fn wait_for_record(
        &self,
        id: GroupId,
        condition: fn(&Record) -> bool,
    ) -> PlacementResult<bool> {
        self.wait_until(move |context| match context.view.catalog.get(id) {
            Some(record) => condition(record).then_some(true),
            None => Some(false),
        })
        .await
    }

    /// Waits until these hosts no longer serve the deleted or replaced replicas of a group. Silent
    /// hosts delay this only for a limited time.
    pub(super) async fn wait_until_unserved(
        &self,
        id: GroupId,
        hosts: Vec<HostId>,
    ) -> PlacementResult<()> {
        self.ask(|caller| PlacementRequest::Retire(id, hosts, caller))
            .await
    }

    /// Returns whether placement is enabled, as far as this host knows. The answer can be stale
    /// before `sync_first_group`.
    pub(super) async fn is_enabled(&self) -> PlacementResult<bool> {
        self.inspect(|context| context.is_enabled).await
    }

    /// Waits until this host has applied all changes of the first group that have returned.
    pub(super) async fn sync_first_group(&self) -> PlacementResult<()> {
        let first_group = None;
        let needs_majority = true;
        let read = self
            .host
            .ask(|reader| CallerRequest::Read(first_group, needs_majority, reader));
        let read = read.await.ok().and_then(Result::ok).map(drop);
        read.ok_or(PlacementError::Stopped)
    }

    /// Waits until the copy of the catalog contains all changes that have returned.
    pub(super) async fn sync_catalog(&self) -> PlacementResult<()> {
        // The first group records whether placement is enabled, and this host may not have applied
        // that entry yet.
        if !self.is_enabled().await? {
            self.sync_first_group().await?;
            if !self.is_enabled().await? {
                return Err(PlacementError::NotEnabled);
            }
        }
        let read = self.ask(PlacementRequest::Read).await?;
        read.map(drop).map_err(|_| PlacementError::Stopped)
    }

    /// Like [`sync_catalog`](Self::sync_catalog), but returns false if the catalog has no leader,
    /// or does not answer soon.
    pub(super) async fn try_sync_catalog(&self) -> PlacementResult<bool> {
        let gives_up = self.wait_until(|context| {
            (context.is_enabled && (!context.has_leader || context.waited > ELECTION_TICKS))
                .then_some(false)
        });
        race(async { self.sync_catalog().await.map(|()| true) }, gives_up).await
    }

    /// Returns whether the next deletions and recoveries of this host begin a retirement in the
    /// catalog.
    pub(super) async fn records_retirements(&self) -> PlacementResult<bool> {
        self.sync_formats().await?;
        self.inspect(|context| context.view.records_retirements)
            .await
    }

    /// Returns whether this host knows that the upgrade to 0.2 is finalized.
    pub(super) async fn is_finalized(&self) -> PlacementResult<bool> {
        self.inspect(|context| context.view.has_safe_defaults).await
    }

    /// Lets this host learn whether the upgrade has ended, which the first group records.
    pub(super) async fn sync_formats(&self) -> PlacementResult<()> {
        if !self.is_finalized().await? {
            self.try_sync_first_group().await;
        }
        Ok(())
    }

    /// Like [`sync_first_group`](Self::sync_first_group), but waits only one election timeout,
    /// because placed groups must remain manageable while the first group does not work.
    pub(super) async fn try_sync_first_group(&self) {
        let gives_up = self.wait_until(|context| (context.waited > ELECTION_TICKS).then_some(()));
        drop(race(self.sync_first_group(), gives_up).await);
    }

    /// Asks the hosts about one placed group, or about all if `of` is the catalog, and builds the
    /// report. `is_current` is the result of `try_sync_catalog`: whether the local copy of the
    /// catalog is known to be up to date.
    pub(super) async fn report(
        &self,
        of: GroupId,
        is_current: bool,
    ) -> PlacementResult<PlacementReport> {
        let findings = self
            .ask(|caller| PlacementRequest::Status(of, caller))
            .await?;
        let request = |caller| PlacementRequest::Report((of, findings, is_current), caller);
        self.ask(request).await
    }

    /// Brings the local catalog up to date, and submits one change to it. Returns the result, which
    /// is usually the id of a group. Returns `None` after a short backoff if the caller must retry.
    pub(super) async fn try_submit(
        &self,
        request: impl FnOnce(OrderSender) -> PlacementRequest,
    ) -> PlacementResult<Option<u64>> {
        self.sync_catalog().await?;
        let id = self.ask(request).await??;
        if id.is_none() {
            // The backoff lasts two ticks.
            self.wait_until(|context| (context.waited > 1).then_some(()))
                .await?;
        }
        Ok(id)
    }

    /// Submits a change to the catalog, with retries. Returns the id of the group that it has
    /// created or changed.
    pub(super) async fn submit(&self, order: Order) -> PlacementResult<GroupId> {
        self.submit_for_result(order).await.map(GroupId)
    }

    /// Submits a change to the catalog, with retries. Returns its result, which is a count for some
    /// orders.
    pub(super) async fn submit_for_result(&self, order: Order) -> PlacementResult<u64> {
        loop {
            let request = |caller| PlacementRequest::Order(order.clone(), caller);
            if let Some(result) = self.try_submit(request).await? {
                return Ok(result);
            }
        }
    }

    /// Enables placement unless it is enabled already. After enabling it, waits until all healthy
    /// members have reported their zones and their kinds of state machines (their profiles) to the
    /// catalog.
    pub(super) async fn enable(&self) -> PlacementResult<()> {
        if self.is_enabled().await? {
            return Ok(());
        }
        self.sync_first_group().await?;
        self.ask(PlacementRequest::Enable).await??;
        self.wait_until(|context| context.view.has_profiles().then_some(()))
            .await
    }

    /// Before a restore, waits until the cluster uses this program's version of the group's kind.
    /// Fails after `VERSION_WAIT_TICKS`. A restored group begins with a snapshot of this program,
    /// which the old one may be unable to read after a rollback.
    pub(super) async fn wait_for_version(&self, description: &Description) -> PlacementResult<()> {
        self.sync_catalog().await?;
        let kind = description.kind.clone();
        let own = self.host.kinds.version(&description.kind);
        let is_version_used = self.wait_until(move |context| {
            let is_version_used = own <= context.versions.get(&kind).map_or(1, |it| *it);
            planted!(ServiceRestoreOnTrial => let is_version_used = true);
            (is_version_used || context.waited > VERSION_WAIT_TICKS).then_some(is_version_used)
        });
        let reason = "cannot be restored on this host before the version of its kind has risen, because the old program could be \
            unable to read it. Complete the upgrade, or use a host with the old program. `Status::notices` shows what the version waits for";
        if !is_version_used.await? {
            return Err(PlacementError::Group(description.name.clone(), reason));
        }
        Ok(())
    }

    /// Returns the result of a function that reads a backup in a job.
    pub(super) async fn run_job<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> PlacementResult<T> {
        self.ask(|caller| PlacementRequest::Run(Box::new(|| reply(caller, read()))))
            .await
    }

    /// Before a restore, refuses a backup that 0.1.4 cannot read, unless the upgrade is finalized
    /// within `VERSION_WAIT_TICKS`. A new cluster does this as soon as all its members run.
    pub(super) async fn check_formats(&self, name: &str, backup: Backup) -> PlacementResult<()> {
        let search = || {
            let found = backup()
                .map_err(std::io::Error::other)
                .and_then(has_newer_formats);
            found.map_err(|it| PlacementError::Backup(it.to_string()))
        };
        if self.is_finalized().await? || !self.run_job(search).await?? {
            return Ok(());
        }
        let reason = "cannot be restored before the upgrade of this cluster is finalized, because 0.1.4 cannot read its backup. \
            Run all members with 0.2 and without `compatible_with`, or use an earlier backup";
        self.require_finalized(name, reason).await
    }

    /// Like [`check_formats`](Self::check_formats), for a policy that 0.1.4 cannot read.
    pub(super) async fn check_policy(&self, name: &str, policy: &Policy) -> PlacementResult<()> {
        if policy.max_replicas.is_none() {
            return Ok(());
        }
        let reason = "can have a policy of up to a number of replicas only when the upgrade of this cluster is finalized. \
            Run all members with 0.2 and without `compatible_with`, or use a fixed number";
        Box::pin(self.require_finalized(name, reason)).await
    }

    /// Refuses a group for this reason, unless the upgrade is finalized within `VERSION_WAIT_TICKS`.
    async fn require_finalized(&self, name: &str, reason: &'static str) -> PlacementResult<()> {
        let is_finalized = self.wait_until(|context| {
            let is_finalized = context.view.has_safe_defaults;
            (is_finalized || context.waited > VERSION_WAIT_TICKS).then_some(is_finalized)
        });
        if !is_finalized.await? {
            return Err(PlacementError::Group(name.to_owned(), reason));
        }
        Ok(())
    }

    /// Creates a group from the backup of one group, and returns its id when a majority of its
    /// replicas has the data.
    pub(super) async fn restore(
        &self,
        description: Description,
        backup: impl Fn() -> Backup,
    ) -> PlacementResult<GroupId> {
        loop {
            // Each attempt needs a new reader of the backup. If the engine cannot restore it, it
            // sends the reason through `failure`.
            let (failure, mut reason) = oneshot::channel();
            let backup = backup();
            let own_description = description.clone();
            // The engine passes the id of this host, and the token under which it keeps the backup.
            let order = Box::new(move |host, token| Order::Restore(own_description, host, token));
            let Some(id) = self
                .try_submit(|caller| PlacementRequest::Restore(order, backup, failure, caller))
                .await?
            else {
                continue;
            };
            let is_complete = |record: &Record| record.is_restored() && record.is_durable();
            if self.wait_for_record(GroupId(id), is_complete).await? {
                return Ok(GroupId(id));
            }
            let deleted = PlacementError::NoSuchGroup(description.name);
            return Err(reason.try_recv().map_or(deleted, PlacementError::Backup));
        }
    }
}
