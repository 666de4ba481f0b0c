//! One host as a process. It answers each line of its input with one line.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use almadia_host::{Placement, PlacementError};
use fastrand::Rng;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::bank::{CASH, Transfer, first_key};
use crate::routing::PREFIX;
use crate::{Result, teller};

const HELP: &str = "type `transfer BRANCH FROM TO AMOUNT`, `show BRANCH`, `split BRANCH`, `ranges`, `load SEED` or `count`. Money comes from the account `cash`";

/// `load` uses the branches with the numbers below this one.
pub const BRANCHES: u32 = 24;

/// The number of the acknowledged transfers of `load`.
static TRANSFERS: AtomicU64 = AtomicU64::new(0);

/// The first address is that of this host.
pub async fn run(folder: &str, addresses: &[&str]) -> Result {
    let host = teller::builder(folder.as_ref(), &rocksdb::Options::default())?
        .listen(addresses[0])
        .cluster(addresses.iter().copied())
        .open(())?;
    eprintln!("waiting for the other hosts");
    while let Err(error) = teller::first_range(&host.placement()).await {
        match error {
            PlacementError::NeedsUpgrade | PlacementError::Replicas { .. } => {
                sleep(Duration::from_millis(100)).await
            }
            other => return Err(other.into()),
        }
    }
    eprintln!("{HELP}");
    let status = host.status();
    let me = status.name_of(status.replica).unwrap_or(addresses[0]);
    let placement = host.with_timeout(Duration::from_secs(30)).placement();
    while let Some(line) = spawn_blocking(|| io::stdin().lines().next()).await? {
        match answer(&placement, me, &line?).await {
            Ok(answer) => println!("{answer}"),
            Err(error) if teller::may_be_applied(&*error) => {
                println!("error: {error}. Check with `show` before you repeat the transfer")
            }
            Err(error) => println!("error: {error}"),
        }
    }
    host.shutdown().await;
    Ok(())
}

async fn answer(placement: &Placement, me: &str, line: &str) -> Result<String> {
    let refused = |it| format!("refused: {it:?}");
    Ok(match Vec::from_iter(line.split_whitespace())[..] {
        ["transfer", branch, from, to, amount] => {
            teller::transfer(placement, &Transfer::new(branch, from, to, amount.parse()?))
                .await?
                .map_or_else(refused, |()| "done".into())
        }
        ["show", branch] => teller::show(placement, branch)
            .await?
            .map_or_else(refused, |it| {
                format!("sum {} of {it:?}", it.values().sum::<i64>())
            }),
        ["split", branch] => {
            let range = placement.range_of(PREFIX, &first_key(branch)).await?;
            teller::lead(placement, &range, me).await?;
            split(placement, branch).await?
        }
        ["ranges"] => placement.names().await?.join(" "),
        ["count"] => TRANSFERS.load(Relaxed).to_string(),
        ["load", seed] => {
            let mut random = Rng::with_seed(seed.parse()?);
            (0..8).for_each(|_| {
                drop(tokio::spawn(pay_at_random(
                    placement.clone(),
                    random.fork(),
                )))
            });
            tokio::spawn(split_at_random(placement.clone(), random));
            "started".into()
        }
        _ => HELP.into(),
    })
}

async fn split(placement: &Placement, branch: &str) -> Result<String> {
    let key = first_key(branch);
    Ok(
        teller::split(&placement.range_of(PREFIX, &key).await?, &key)
            .await?
            .name()
            .into(),
    )
}

/// Some of these customers leave before their response.
async fn pay_at_random(placement: Placement, mut random: Rng) {
    loop {
        let mut accounts = [CASH, "food", "rent", "savings"];
        random.shuffle(&mut accounts);
        let transfer = Transfer::new(
            &random.u32(..BRANCHES).to_string(),
            accounts[0],
            accounts[1],
            random.u32(1..100),
        );
        let limit = Duration::from_millis(if random.u8(..4) == 0 {
            random.u64(..20)
        } else {
            5000
        });
        if let Ok(Ok(Ok(()))) = timeout(limit, teller::transfer(&placement, &transfer)).await {
            TRANSFERS.fetch_add(1, Relaxed);
        }
    }
}

async fn split_at_random(placement: Placement, mut random: Rng) {
    loop {
        sleep(Duration::from_millis(random.u64(..3000))).await;
        let [first, second] = [(); 2].map(|()| random.u32(..BRANCHES).to_string());
        // Only a leader can split, and only once from the same bounds.
        drop(tokio::join!(
            split(&placement, &first),
            split(&placement, &second)
        ));
    }
}
