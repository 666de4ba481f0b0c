//! The steps of the calls that use the catalog: reading it, sending an order, waiting for its effect, and asking the leader of a group.
//!
//! A *placed* group is a shard with replicas on a few hosts. The *catalog* is the Raft group that has a record for each of them, and each
//! host keeps a copy of it. An *order* is a request to change the catalog. The *router* passes requests to the leaders of placed groups.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot::{self, Sender};

use super::Host;
use super::timeout::{race, within};
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::Backup;
use crate::placement::{
    Description, Order, OrderSender, PlacementError, PlacementReport, PlacementRequest,
    ReadRequest, Record, WatchContext, decode_verification,
};
use crate::status::Verification;
use crate::tuning::{ELECTION_TICKS, VERSION_WAIT_TICKS};

pub(super) type PlacementResult<T> = Result<T, PlacementError>;

#[derive(Clone, Debug)]
/// A host and the timeout of a handle. `Admin`, `Placement` and `Placed` make their calls through it.
pub(super) struct Client {
    pub(super) host: Arc<Host>,
    pub(super) timeout: Option<Duration>,
}

/// Informs the router if a caller gives up. Its question would otherwise stay with the leader.
struct Quit<'a>(&'a Host, GroupId);

impl Drop for Quit<'_> {
    fn drop(&mut self) {
        self.0
            .send(CallerRequest::Place(Box::new(PlacementRequest::Cancel(
                self.1,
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
    pub(super) async fn in_time<T>(
        &self,
        call: impl Future<Output = PlacementResult<T>>,
    ) -> PlacementResult<T> {
        within(self.timeout, pin!(call), PlacementError::TimedOut).await
    }

    /// Sends a request to the placement part of the engine, and waits for the answer without a timeout.
    pub(super) async fn ask<T>(
        &self,
        request: impl FnOnce(Sender<T>) -> PlacementRequest,
    ) -> PlacementResult<T> {
        let request = |caller| CallerRequest::Place(Box::new(request(caller)));
        let answer = self.host.ask(request).await;
        answer.map_err(|_| PlacementError::Stopped)
    }

    /// Sends a read request to the leader of a placed group, within the timeout of this handle. `name` is only for the error.
    pub(super) async fn ask_leader(
        &self,
        id: GroupId,
        name: &str,
        question: ReadRequest,
    ) -> PlacementResult<Bytes> {
        let request = |caller| PlacementRequest::Ask(id, question, caller);
        let answer = self.in_time(self.ask(request)).await?;
        // `None` means that the group does not exist. The inner error is the message of a leader that could not answer.
        let answer = answer.ok_or_else(|| PlacementError::NoSuchGroup(name.to_owned()))?;
        answer.map_err(PlacementError::Machine)
    }

    /// Like `ask_leader`, for a request that the leader can hold for a long time, such as a watch.
    /// Cancels the request if the call fails or is dropped.
    pub(super) async fn long_poll_leader(
        &self,
        id: GroupId,
        name: &str,
        question: ReadRequest,
    ) -> PlacementResult<Bytes> {
        let quit = Quit(&self.host, id);
        let answer = self.ask_leader(id, name, question).await?;
        // The request has its answer, so the guard must not cancel it.
        mem::forget(quit);
        Ok(answer)
    }

    /// Asks the leader of a placed group to compare its replicas.
    pub(super) async fn verify(&self, id: GroupId, name: &str) -> PlacementResult<Verification> {
        let answer = self.long_poll_leader(id, name, ReadRequest::Verify).await?;
        let unknown = || PlacementError::Machine("the result has an unknown format".to_owned());
        decode_verification(&answer).ok_or_else(unknown)
    }

    /// Waits until `condition` returns a value. It runs in the engine, at once and then at each tick.
    /// The `WatchContext` has the local copy of the catalog, and in `waited` the number of ticks since the first run.
    pub(super) async fn watch<T: Send + 'static>(
        &self,
        condition: impl Fn(&WatchContext<'_>) -> Option<T> + Send + 'static,
    ) -> PlacementResult<T> {
        self.ask(|caller| {
            let mut caller = Some(caller);
            PlacementRequest::Watch(Box::new(move |outlook| {
                let found = condition(outlook);
                if let Some((found, caller)) = found.and_then(|it| Some((it, caller.take()?))) {
                    drop(caller.send(found));
                }
                // True ends the watcher: the value is sent, or the caller has given up.
                caller.as_ref().is_none_or(Sender::is_closed)
            }))
        })
        .await
    }

    /// Waits until the record of a group meets a condition. Returns false if the group is deleted first.
    pub(super) async fn wait_for(
        &self,
        id: GroupId,
        condition: fn(&Record) -> bool,
    ) -> PlacementResult<bool> {
        self.watch(move |it| match it.view.catalog.get(id) {
            Some(record) => condition(record).then_some(true),
            None => Some(false),
        })
        .await
    }

    /// Returns whether placement is enabled, as far as this host knows. The answer can be stale before `read_first_group`.
    pub(super) async fn is_enabled(&self) -> PlacementResult<bool> {
        self.watch(|it| Some(it.is_enabled)).await
    }

    /// Waits until this host has applied all changes of the first group that have returned.
    pub(super) async fn read_first_group(&self) -> PlacementResult<()> {
        // `None` selects the first group, and `true` demands the confirmation of a majority instead of a lease.
        let read = self
            .host
            .ask(|reader| CallerRequest::Read(None, true, reader));
        let read = read.await.ok().and_then(Result::ok).map(drop);
        read.ok_or(PlacementError::Stopped)
    }

    /// Waits until the copy of the catalog contains all changes that have returned.
    pub(super) async fn read(&self) -> PlacementResult<()> {
        // The first group records whether placement is enabled, and this host may not have applied that entry yet.
        if !self.is_enabled().await? {
            self.read_first_group().await?;
            if !self.is_enabled().await? {
                return Err(PlacementError::NotEnabled);
            }
        }
        let read = self.ask(PlacementRequest::Read).await?;
        read.map(drop).map_err(|_| PlacementError::Stopped)
    }

    /// Like [`read`](Self::read), but returns false if the catalog has no leader, or does not answer soon.
    pub(super) async fn try_read(&self) -> PlacementResult<bool> {
        let gives_up = self.watch(|it| {
            (it.is_enabled && (!it.has_leader || it.waited > ELECTION_TICKS)).then_some(false)
        });
        race(async { self.read().await.map(|()| true) }, gives_up).await
    }

    /// Returns whether the next deletions and recoveries of this host begin a retirement in the catalog. The first group records when they
    /// do, and other hosts can have applied that earlier. A cluster whose first group does not work must still be able to delete groups.
    pub(super) async fn records_retirements(&self) -> PlacementResult<bool> {
        let is_recorded = || self.watch(|it| Some(it.view.records_retirements));
        if is_recorded().await? {
            return Ok(true);
        }
        let gives_up = self.watch(|it| (it.waited > ELECTION_TICKS).then_some(()));
        drop(race(self.read_first_group(), gives_up).await);
        is_recorded().await
    }

    /// Asks the hosts about one placed group, or about all if `of` is the catalog, and builds the report.
    /// `is_current` is the result of `try_read`: whether the local copy of the catalog is known to be up to date.
    pub(super) async fn report(
        &self,
        of: GroupId,
        is_current: bool,
    ) -> PlacementResult<PlacementReport> {
        let findings = self.ask(|it| PlacementRequest::Status(of, it)).await?;
        let request = |caller| PlacementRequest::Report((of, findings, is_current), caller);
        self.ask(request).await
    }

    /// Brings the local catalog up to date, and submits one change (an order) to it.
    /// Returns the result, which is usually the id of a group. Returns `None` after a short backoff if the caller must retry.
    pub(super) async fn attempt(
        &self,
        request: impl FnOnce(OrderSender) -> PlacementRequest,
    ) -> PlacementResult<Option<u64>> {
        self.read().await?;
        let id = self.ask(request).await??;
        if id.is_none() {
            // The backoff lasts two ticks.
            self.watch(|it| (it.waited > 1).then_some(())).await?;
        }
        Ok(id)
    }

    /// Submits a change to the catalog, with retries. Returns the id of the group that it has created or changed.
    pub(super) async fn order(&self, order: Order) -> PlacementResult<GroupId> {
        self.order_result(order).await.map(GroupId)
    }

    /// Submits a change to the catalog, with retries. Returns its result, which is a count for some orders.
    pub(super) async fn order_result(&self, order: Order) -> PlacementResult<u64> {
        loop {
            let request = |caller| PlacementRequest::Order(order.clone(), caller);
            if let Some(result) = self.attempt(request).await? {
                return Ok(result);
            }
        }
    }

    /// Enables placement unless it is enabled already. After enabling it, waits until all healthy members have reported their zones and
    /// their kinds of state machines (their profiles) to the catalog.
    pub(super) async fn enable(&self) -> PlacementResult<()> {
        if self.is_enabled().await? {
            return Ok(());
        }
        self.read_first_group().await?;
        self.ask(PlacementRequest::Enable).await??;
        self.watch(|it| it.view.has_profiles().then_some(())).await
    }

    /// Before a restore, waits until the cluster uses this program's version of the group's kind. Fails after `VERSION_WAIT_TICKS`.
    /// A restored group begins with a snapshot of this program, which the old one may be unable to read after a rollback.
    pub(super) async fn wait_for_version(&self, about: &Description) -> PlacementResult<()> {
        self.read().await?;
        let (kind, own) = (about.kind.clone(), self.host.kinds.version(&about.kind));
        let has_risen = self.watch(move |it| {
            let has_risen = own <= it.versions.get(&kind).map_or(1, |it| *it)
                || planted!(ServiceRestoreOnTrial);
            (has_risen || it.waited > VERSION_WAIT_TICKS).then_some(has_risen)
        });
        let reason = "cannot be restored on this host before the version of its kind has risen, because the old program could be \
            unable to read it. Complete the upgrade, or use a host with the old program. `Status::notices` shows what the version waits for";
        let refusal = PlacementError::Group(about.name.clone(), reason);
        has_risen.await?.then_some(()).ok_or(refusal)
    }

    /// Creates a group from the backup of one group, and returns its id when a majority of its replicas has the data.
    pub(super) async fn restore(
        &self,
        about: Description,
        backup: impl Fn() -> Backup,
    ) -> PlacementResult<GroupId> {
        loop {
            // Each attempt needs a new reader of the backup. If the engine cannot restore it, it sends the reason through `failure`.
            let ((failure, mut reason), backup, about_group) =
                (oneshot::channel(), backup(), about.clone());
            // The engine passes the id of this host, and the ticket under which it keeps the backup.
            let order = Box::new(move |host, ticket| Order::Restore(about_group, host, ticket));
            let Some(id) = self
                .attempt(|it| PlacementRequest::Restore(order, backup, failure, it))
                .await?
            else {
                continue;
            };
            let is_complete = |it: &Record| it.is_restored() && it.is_durable();
            if self.wait_for(GroupId(id), is_complete).await? {
                return Ok(GroupId(id));
            }
            let deleted = PlacementError::NoSuchGroup(about.name);
            return Err(reason.try_recv().map_or(deleted, PlacementError::Backup));
        }
    }
}
