//! Opens a host, and serves the customers of the bank on it.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use almadia_host::{CallError, Host, HostBuilder, OnDisk, Placement, PlacementError, Policy};
use rocksdb::Options;
use tokio::time::{Duration, sleep};

use crate::Result;
use crate::bank::{Balances, Handle, Refusal, Transfer, first_key};
use crate::range::{Change, Engine, Range};
use crate::routing::{PREFIX, route};

pub fn builder(folder: &Path, options: &Options) -> Result<HostBuilder> {
    let opener = Engine::open(folder.to_owned(), options.clone())?;
    let remover = Arc::clone(&opener);
    Ok(Host::builder(folder).apply_threads(8).transactional_kind(
        "range",
        move |group| Range::open(Arc::clone(&opener), group.id).map(OnDisk),
        move |group| remover.remove(group.id),
    ))
}

/// Returns the first range. Creates it unless another host has done so.
pub async fn first_range(placement: &Placement) -> Result<Handle, PlacementError> {
    placement.enable().await?;
    match placement.create("range", PREFIX, Policy::replicas(3)).await {
        Err(PlacementError::Exists(_)) => placement.group(PREFIX).await,
        created => created,
    }
}

pub async fn transfer(placement: &Placement, transfer: &Transfer) -> Result<Result<(), Refusal>> {
    let execute = |range: Handle| async move { Ok(range.execute(transfer.clone()).await?) };
    route(placement, &first_key(&transfer.branch), execute).await
}

/// Returns whether a transfer that has ended with this error can have taken effect.
pub fn may_be_applied(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().is_some_and(CallError::may_be_applied)
}

pub async fn show(placement: &Placement, branch: &str) -> Result<Result<Balances, Refusal>> {
    let query = |range: Handle| async move { Ok(range.query(branch.to_owned()).await??) };
    route(placement, &first_key(branch), query).await
}

/// Returns the new range, which begins with `key`. Call this on the leader of `range`.
pub async fn split(range: &Handle, key: &str) -> Result<Handle> {
    let (is_inside, fence) = range.read_fenced(|it| it.owns(key)).await?;
    if !is_inside? {
        return Err("the key belongs to another range. Look it up again".into());
    }
    let (own, new) = (Change::DropFrom(key.into()), Change::DropBefore(key.into()));
    let name = format!("{PREFIX}{key}");
    Ok(range.split_fenced(fence, &name, own, new).await?)
}

/// Makes this host, whose name is `me`, the leader of a range. It must have a replica.
pub async fn lead(placement: &Placement, range: &Handle, me: &str) -> Result {
    while let Err(error) = range.read_fenced(|_| ()).await {
        if !error.is_not_leader() {
            return Err(error.into());
        }
        placement.request_leader(range.name(), me).await?;
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
