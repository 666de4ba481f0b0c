//! The steps of the calls that use the catalog: reading it, sending an order, and waiting for its effect.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::{self, Sender};

use super::Host;
use super::timeout::within;
use super::waiting::race;
use crate::log::GroupId;
use crate::machine::Backup;
use crate::node::event::Request;
use crate::placement::{
    Description, Order, Orderer, Outlook, PlacementError, PlacementReport, PlacementRequest, Record,
};
use crate::tuning::ELECTION_TICKS;

pub(super) type Outcome<T> = Result<T, PlacementError>;

#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) host: Arc<Host>,
    pub(super) timeout: Option<Duration>,
}

impl Client {
    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            host: Arc::clone(&self.host),
            timeout: Some(timeout),
        }
    }

    pub(super) async fn in_time<T>(&self, call: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        within(self.timeout, pin!(call), PlacementError::TimedOut).await
    }

    pub(super) async fn ask<T>(
        &self,
        request: impl FnOnce(Sender<T>) -> PlacementRequest,
    ) -> Outcome<T> {
        let request = |caller| Request::Place(Box::new(request(caller)));
        let answer = self.host.ask(request).await;
        answer.map_err(|_| PlacementError::Stopped)
    }

    /// Waits until `condition` returns a value. It runs in the engine, at once and then at each tick.
    pub(super) async fn watch<T: Send + 'static>(
        &self,
        condition: impl Fn(&Outlook<'_>) -> Option<T> + Send + 'static,
    ) -> Outcome<T> {
        self.ask(|caller| {
            let mut caller = Some(caller);
            PlacementRequest::Watch(Box::new(move |outlook| {
                let found = condition(outlook);
                if let Some((found, caller)) = found.and_then(|it| Some((it, caller.take()?))) {
                    drop(caller.send(found));
                }
                caller.as_ref().is_none_or(Sender::is_closed)
            }))
        })
        .await
    }

    /// Waits until the record of a group meets a condition. Returns false if the group is deleted first.
    pub(super) async fn wait_for(&self, id: u64, condition: fn(&Record) -> bool) -> Outcome<bool> {
        self.watch(move |it| match it.view.catalog.get(id) {
            Some(record) => condition(record).then_some(true),
            None => Some(false),
        })
        .await
    }

    pub(super) async fn is_enabled(&self) -> Outcome<bool> {
        self.watch(|it| Some(it.is_enabled)).await
    }

    /// Waits until this host has applied all changes of the first group that have returned.
    pub(super) async fn read_first_group(&self) -> Outcome<()> {
        let read = self.host.ask(|reader| Request::Read(None, true, reader));
        let read = read.await.ok().and_then(Result::ok).map(drop);
        read.ok_or(PlacementError::Stopped)
    }

    /// Waits until the copy of the catalog contains all changes that have returned.
    pub(super) async fn read(&self) -> Outcome<()> {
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
    pub(super) async fn try_read(&self) -> Outcome<bool> {
        let gives_up = self.watch(|it| {
            (it.is_enabled && (!it.has_leader || it.waited > ELECTION_TICKS)).then_some(false)
        });
        race(async { self.read().await.map(|()| true) }, gives_up).await
    }

    /// Asks the hosts about one placed group. For the catalog, asks about all.
    pub(super) async fn report(&self, of: GroupId, is_current: bool) -> Outcome<PlacementReport> {
        let findings = self.ask(|it| PlacementRequest::Survey(of, it)).await?;
        let request = |caller| PlacementRequest::Report((of, findings, is_current), caller);
        self.ask(request).await
    }

    /// Gives an order once. Returns `None` if it has to be given again.
    pub(super) async fn attempt(
        &self,
        request: impl FnOnce(Orderer) -> PlacementRequest,
    ) -> Outcome<Option<u64>> {
        self.read().await?;
        let id = self.ask(request).await??;
        if id.is_none() {
            self.watch(|it| (it.waited > 1).then_some(())).await?;
        }
        Ok(id)
    }

    /// Returns the id of the group that the order has created or changed.
    pub(super) async fn order(&self, order: Order) -> Outcome<u64> {
        loop {
            let request = |caller| PlacementRequest::Order(order.clone(), caller);
            if let Some(id) = self.attempt(request).await? {
                return Ok(id);
            }
        }
    }

    /// Creates a group from a backup, and returns its id when all its replicas have the data.
    pub(super) async fn restore(
        &self,
        order: fn(Description, u64, u64) -> Order,
        about: Description,
        backup: impl Fn() -> Backup,
    ) -> Outcome<u64> {
        loop {
            let ((failure, mut reason), backup, about_group) =
                (oneshot::channel(), backup(), about.clone());
            let order = Box::new(move |host, ticket| order(about_group, host, ticket));
            let Some(id) = self
                .attempt(|it| PlacementRequest::Restore(order, backup, failure, it))
                .await?
            else {
                continue;
            };
            if self.wait_for(id, Record::is_restored).await? {
                return Ok(id);
            }
            let deleted = PlacementError::NoSuchGroup(about.name);
            return Err(reason.try_recv().map_or(deleted, PlacementError::Backup));
        }
    }
}
