//! Compares `execute` with `read_fenced` and `write_fenced`. The callers run on the leader and have different keys, so they need no locks.

use std::time::{Duration, Instant};

use almadia_host::Transactional;
use tokio::task::JoinSet;

use crate::bank::{CASH, Handle, Transfer};
use crate::cluster::{Cluster, roles};
use crate::{Result, teller};

const CALLERS: usize = 64;
const ROUNDS: usize = 15;

/// Returns the number of its transfers.
async fn call_until(
    end: Instant,
    range: Handle,
    transfer: Transfer,
    uses_fences: bool,
) -> Result<u32> {
    let mut count = 0;
    while Instant::now() < end {
        if uses_fences {
            let (evaluation, fence) = range
                .read_fenced(|it| it.evaluate(transfer.clone()))
                .await?;
            let (command, _) = evaluation?;
            range
                .write_fenced(fence, command.ok_or("it was refused")?)
                .await?;
        } else {
            range
                .execute(transfer.clone())
                .await?
                .or(Err("it was refused"))?;
        }
        count += 1;
    }
    Ok(count)
}

async fn per_second(range: &Handle, uses_fences: bool) -> Result<f64> {
    let start = Instant::now();
    let call = |it: usize| {
        call_until(
            start + Duration::from_secs(1),
            range.clone(),
            Transfer::new(&it.to_string(), CASH, "savings", 1),
            uses_fences,
        )
    };
    let counts = JoinSet::from_iter((0..CALLERS).map(call)).join_all().await;
    Ok(f64::from(counts.into_iter().sum::<Result<u32>>()?) / start.elapsed().as_secs_f64())
}

pub async fn run() -> Result {
    let cluster = Cluster::start(&rocksdb::Options::default()).await?;
    let [leader, ..] = roles(&teller::first_range(&cluster.placement()).await?).await?;
    let (range, mut ratios) = (cluster.handle(leader, "").await?, Vec::new());
    for round in 0..ROUNDS {
        let mut rates = [0.0; 2];
        for side in [round % 2, 1 - round % 2] {
            rates[side] = per_second(&range, side == 1).await?;
        }
        let [executed, fenced] = rates;
        println!("transfers in a second: {executed:.0} with execute, {fenced:.0} with fences");
        ratios.push(executed / fenced);
    }
    ratios.sort_by(f64::total_cmp);
    println!(
        "ratio: median {:.2}, from {:.2} to {:.2}",
        ratios[ROUNDS / 2],
        ratios[0],
        ratios[ROUNDS - 1]
    );
    Ok(())
}
