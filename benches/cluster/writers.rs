//! Writers that each wait for the result of their last write.

use std::io;
use std::time::{Duration, Instant};

pub(crate) const ROUND: Duration = Duration::from_secs(2);

/// How long writes have taken, in microseconds.
pub(crate) type Latencies = Vec<u64>;

/// Runs each of the writers again and again for one round, all on this thread.
pub(crate) async fn run<W: AsyncFn() + 'static>(writers: Vec<W>) -> Latencies {
    run_for(ROUND, writers).await
}

pub(crate) async fn run_for<W: AsyncFn() + 'static>(time: Duration, writers: Vec<W>) -> Latencies {
    let end = Instant::now() + time;
    let local = tokio::task::LocalSet::new();
    let measured = local.run_until(async {
        let tasks: Vec<_> = writers
            .into_iter()
            .map(|write| tokio::task::spawn_local(repeat(write, end)))
            .collect();
        let mut latencies = Latencies::new();
        for task in tasks {
            latencies.extend(task.await.expect("writers do not panic"));
        }
        latencies
    });
    measured.await
}

async fn repeat(write: impl AsyncFn(), end: Instant) -> Latencies {
    let mut latencies = Latencies::new();
    while Instant::now() < end {
        let start = Instant::now();
        write().await;
        latencies.push(start.elapsed().as_micros() as u64);
    }
    latencies
}

/// Runs a round, and returns its latencies as a line.
pub(crate) fn measure(round: impl Future<Output = Latencies>) -> io::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    Ok(runtime
        .block_on(round)
        .iter()
        .map(u64::to_string)
        .collect::<Vec<_>>()
        .join(" "))
}
