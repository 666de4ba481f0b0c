//! The costs of splits and moves, from Linux's counters of this process. So they are sums over all hosts.

use std::cell::Cell;
use std::time::{Duration, Instant};

use almadia_host::{Bytes, DiskStateMachine};
use tokio::time::sleep;

use crate::Result;
use crate::bank::Handle;
use crate::cluster::{Cluster, roles};
use crate::range::Change;
use crate::routing::PREFIX;
use crate::teller::{first_range, split};

const VALUES_PER_MIB: u64 = 4;
const SPLITS: u64 = 5;

fn key(number: u64) -> String {
    format!("k{number:08}")
}

/// Returns the bytes that were read, also from the cache, and those that were written to the disk.
fn counters() -> Result<[f64; 2]> {
    let text = std::fs::read_to_string("/proc/self/io")?;
    let find = |label| {
        text.lines()
            .find_map(|it| it.strip_prefix(label))
            .ok_or("no counter")
    };
    Ok([find("rchar: ")?.parse()?, find("write_bytes: ")?.parse()?])
}

/// Prints the costs of `work`, and the longest write of a client of `range` meanwhile.
async fn measure(
    name: &str,
    range: Option<&Handle>,
    mib: u64,
    work: impl Future<Output = Result>,
) -> Result {
    let (before, is_done, mut longest) = (counters()?, Cell::new(false), Duration::ZERO);
    let client = async {
        while let Some(range) = range.filter(|_| !is_done.get()) {
            let start = Instant::now();
            range
                .write(Change::Put(vec![("a".to_owned(), Bytes::new())]))
                .await?;
            longest = longest.max(start.elapsed());
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    let work = async {
        work.await?;
        // The slowest host takes longer than the call.
        sleep(Duration::from_secs(2)).await;
        is_done.set(true);
        <Result>::Ok(())
    };
    tokio::try_join!(client, work)?;
    let after = counters()?;
    let [read, written] = [0, 1].map(|at| (after[at] - before[at]) / (mib << 20) as f64);
    let longest = range
        .map(|_| format!("; longest write: {longest:.0?}"))
        .unwrap_or_default();
    println!(
        "{name} of {mib} MiB: reads {read:.3} and writes {written:.3} times the data{longest}"
    );
    Ok(())
}

pub async fn run() -> Result {
    let mut options = rocksdb::Options::default();
    options.set_compression_type(rocksdb::DBCompressionType::None);
    // The counters cannot separate the compactions that later remove the dropped halves.
    options.set_disable_auto_compactions(true);
    for mib in [16, 1024] {
        let (cluster, count) = (Cluster::start(&options).await?, mib * VALUES_PER_MIB);
        let (range, value) = (
            first_range(&cluster.placement()).await?,
            Bytes::from(vec![7; (1 << 20) / VALUES_PER_MIB as usize]),
        );
        for number in 1..=count {
            range
                .write(Change::Put(vec![(key(number), value.clone())]))
                .await?;
            if number % (count / 4) == 0 {
                eprintln!("loaded {} of {mib} MiB", number / VALUES_PER_MIB);
            }
        }
        let [leader, follower, other, spare] = roles(&range).await?;
        for host in [leader, follower, other] {
            cluster
                .handle(host, "a")
                .await?
                .read_local(|it| it.flush())
                .await??;
        }
        sleep(Duration::from_secs(5)).await;
        let moving = async {
            cluster
                .placement()
                .move_replica(PREFIX, &follower.to_string(), &spare.to_string())
                .await?;
            Ok(cluster
                .handle(spare, "a")
                .await?
                .read_local(|it| it.flush())
                .await??)
        };
        // The writes of a client would count as part of the move.
        measure("move", None, mib, moving).await?;
        // The hosts remove the old replica, and the received file.
        sleep(Duration::from_secs(10)).await;
        // The parent keeps all its tables, so each split has the same amount of data.
        for round in 1..=SPLITS {
            measure("split", Some(&range), mib, async {
                let [leader, ..] = roles(&range).await?;
                split(&cluster.handle(leader, "a").await?, &key(count >> round))
                    .await
                    .map(drop)
            })
            .await?;
        }
    }
    Ok(())
}
