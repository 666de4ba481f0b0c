//! Measures how long a restarted node needs until it answers, while clients write to the other
//! nodes.

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

use crate::processes::Processes;

/// Before the measurement, the cluster is filled with values of this size, in bytes. Each request
/// writes [`BATCH`] of these values.
const VALUE_BYTES: usize = 10_000;
const BATCH: usize = 90;
/// The number of clients that write during the whole measurement.
const WRITERS: usize = 32;
/// The clients write for this time before each restart. So the node has to restore some recent
/// changes from its log.
const WRITING: Duration = Duration::from_secs(6);
/// The time between the end of a node and its next start.
const PAUSE: Duration = Duration::from_secs(1);

/// Fills a cluster with this amount of data, in MiB. Then starts each node again twice: after a
/// normal stop, and after a kill. Prints how long the node needs each time until it answers.
pub(crate) fn run(
    data: &Path,
    mebibytes: usize,
    options: Vec<String>,
) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, measure(data, mebibytes, options))
}

async fn measure(
    data: &Path,
    mebibytes: usize,
    options: Vec<String>,
) -> Result<(), Box<dyn Error>> {
    let mut cluster = Processes::local(data, 3, None, options)?;
    cluster.start_all().await?;
    fill(&cluster, mebibytes << 20).await?;
    let writes = Rc::new(Cell::new(0_u64));
    for writer in 0..WRITERS {
        let mut clients: Vec<_> = (0..3).map(|at| cluster.client(at, PAUSE)).collect();
        let writes = Rc::clone(&writes);
        spawn_local(async move {
            for number in writer.. {
                let key = format!("key-{:08}", number * 7919 % 100_000);
                let put = json!({ "key": key, "value": "v".repeat(128) });
                match clients[number % 3].call("put", put).await {
                    Ok(_) => writes.set(writes.get() + 1),
                    // This is the node that does not run.
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        });
    }
    println!("{:<10} {:>14} {:>14}", "", "after a stop", "after a kill");
    for at in 0..3 {
        let mut times = Vec::new();
        for is_killed in [false, true] {
            sleep(WRITING).await;
            match is_killed {
                true => cluster.kill(at),
                false => cluster.stop(at).await,
            }
            sleep(PAUSE).await;
            let start = Instant::now();
            cluster.start(at)?;
            cluster.wait_for(at..at + 1).await?;
            times.push(start.elapsed().as_secs_f64());
        }
        println!(
            "node {:<5} {:>12.2} s {:>12.2} s",
            at + 1,
            times[0],
            times[1]
        );
    }
    println!("{} writes during the restarts", writes.get());
    cluster.stop_all().await;
    Ok(())
}

async fn fill(cluster: &Processes, bytes: usize) -> Result<(), Box<dyn Error>> {
    let mut client = cluster.client(0, Duration::from_secs(30));
    let value = "v".repeat(VALUE_BYTES);
    let batches = bytes.div_ceil(VALUE_BYTES * BATCH);
    for batch in 0..batches {
        let puts = (0..BATCH).map(|number| {
            let key = format!("fill-{:010}", batch * BATCH + number);
            json!({ "put": { "key": key, "value": value } })
        });
        let writes = json!({ "writes": puts.collect::<Vec<_>>() });
        client.call("batch", writes).await?;
        if batch % 100 == 99 {
            eprintln!("{} of {batches} batches written", batch + 1);
        }
    }
    Ok(())
}
