//! A bank whose accounts are key ranges in RocksDB, replicated by almadia-host. `docs/databases.md` explains this program.
//!
//! `bank`, `routing` and `teller` are the application. `range` and `snapshot` are its storage engine. The other modules run and test it.

mod bank;
mod cluster;
mod faults;
mod measure;
mod range;
mod routing;
mod server;
mod snapshot;
mod teller;
#[cfg(test)]
mod tests;
mod throughput;

use std::process::ExitCode;

use self::bank::{CASH, Transfer, balances, first_key};
use self::cluster::{Cluster, roles};
use self::routing::PREFIX;

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const USAGE: &str = "pass no argument for a demonstration in one process, or one of these:
  serve FOLDER ADDRESS OTHER_ADDRESS...   runs one of at least three hosts, and reads commands from its input
  faults ROUNDS                           kills and pauses three such processes, and counts the money
  throughput                              compares transactions with fenced writes
  measure                                 measures splits and moves";

async fn show() -> Result {
    let cluster = Cluster::start(&rocksdb::Options::default()).await?;
    let [leader, follower, _, spare] =
        roles(&teller::first_range(&cluster.placement()).await?).await?;
    let placement = cluster.hosts[spare].placement();
    let pay = async |host: usize, from, to, amount| {
        teller::transfer(
            &cluster.hosts[host].placement(),
            &Transfer::new("north", from, to, amount),
        )
        .await
    };

    assert_eq!(pay(spare, CASH, "savings", 100).await?, Ok(()));
    println!("host {spare} has no replica, and deposits 100");

    let (rent, food) = tokio::try_join!(
        pay(spare, "savings", "rent", 60),
        pay(follower, "savings", "food", 60)
    )?;
    assert_ne!(rent, food);
    println!("two hosts spend 60 at the same time: {rent:?} and {food:?}");

    let hint = cluster
        .handle(follower, "")
        .await?
        .read_fenced(|_| ())
        .await
        .expect_err("it follows");
    println!("host {follower} cannot plan a split: {hint}");
    let key = first_key("north");
    let new = teller::split(&cluster.handle(leader, &key).await?, &key).await?;
    assert_eq!(pay(spare, "savings", "food", 10).await?, Ok(()));
    println!(
        "host {leader} splits off {:?} without a copy, and host {spare} finds it",
        new.name()
    );

    placement.delete(PREFIX).await?;
    placement
        .move_replica(new.name(), &follower.to_string(), &spare.to_string())
        .await?;
    let accounts = cluster
        .handle(spare, &key)
        .await?
        .read_local(|it| balances(it, "north"))
        .await??
        .expect("it has the branch");
    assert_eq!(accounts["savings"], 30);
    assert!(new.verify().await?.is_confirmed());
    println!(
        "the new range outlives its parent, and moves to host {spare}, which reads {accounts:?}"
    );
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let result = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [] => show().await,
        ["serve", folder, ref addresses @ ..] if addresses.len() >= 3 => {
            server::run(folder, addresses).await
        }
        ["faults", rounds] => rounds.parse().map_or(Err(USAGE.into()), faults::run),
        ["throughput"] => throughput::run().await,
        ["measure"] => measure::run().await,
        _ => Err(USAGE.into()),
    };
    result
        .inspect_err(|it| eprintln!("{it}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
