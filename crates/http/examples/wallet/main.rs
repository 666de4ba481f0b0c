//! Wallets for many tenants, each in a placed group. `--local` starts three hosts on this machine.

#![allow(unexpected_cfgs, reason = "a copy can lack the feature `schemars`")]

mod tenants;
mod wallet;

use almadia_host::Served;
use almadia_http::{Api, Settings};

use wallet::{Command, Wallet, deliver};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = Settings::from_arguments()?;
    let host = settings.open((), |it| {
        it.kind("wallet", |_| Served::new(Wallet::default()))
    })?;

    let placement = host.placement();
    let transfers = placement.effects::<Served<Wallet>>("wallet");
    tokio::spawn(transfers.run(move |work| deliver(placement.clone(), work)));

    let api = Api::new(&host).kind_with::<Wallet>("wallet", Command::is_public);
    #[cfg(feature = "schemars")]
    let api = api.describe::<Wallet>();
    Ok(tenants::add(api).admin().serve(settings.http).await?)
}
