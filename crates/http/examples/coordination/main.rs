//! A coordination service like a small etcd. `--local` starts three hosts on this machine.

mod store;

use std::time::Duration;

use almadia_host::{Placement, PlacementError, Policy, Served};
use almadia_http::{Api, Settings};

use store::{Command, Store};

/// Creates the group `main`, unless another host was faster.
async fn create(placement: &Placement) -> Result<(), PlacementError> {
    placement.enable().await?;
    let created = placement.create::<Served<Store>>("store", "main", Policy::up_to(3));
    match created.await {
        Ok(_) | Err(PlacementError::Exists(_) | PlacementError::Restoring(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = Settings::from_arguments()?;
    let host = settings.open((), |it| {
        it.kind("store", |_| Served::new(Store::default()))
            .feed::<Served<Store>>()
    })?;

    let placement = host.placement();
    tokio::spawn(async move {
        while let Err(error) = create(&placement).await {
            eprintln!("the group is not created yet: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });

    let api = Api::new(&host).kind_with::<Store>("store", Command::is_public);
    Ok(api.feed::<Store>().admin().serve(settings.http).await?)
}
