//! Opens a host, and serves the customers of the bank on it.

use std::path::Path;
use std::sync::Arc;

use almadia_host::{Host, HostBuilder, OnDisk, Placement, PlacementError, Policy};
use rocksdb::Options;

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
