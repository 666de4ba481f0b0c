//! Writers that each wait for the result of their last write, and writes at a fixed rate.

use std::rc::Rc;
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

/// Begins this number of writes per second for one round, however long the earlier ones take.
pub(crate) async fn run_at(rate: u32, write: impl AsyncFn() + 'static) -> Latencies {
    let (sender, mut due) = tokio::sync::mpsc::unbounded_channel();
    // The timers of tokio count whole milliseconds.
    std::thread::spawn(move || {
        let (start, count) = (Instant::now(), rate * ROUND.as_secs() as u32);
        for next in (0..count).map(|it| start + ROUND * it / count) {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            sender.send(Instant::now()).expect("the round runs");
        }
    });
    let (local, write) = (tokio::task::LocalSet::new(), Rc::new(write));
    let measured = local.run_until(async {
        let (mut tasks, mut latencies) = (Vec::new(), Latencies::new());
        while let Some(start) = due.recv().await {
            let write = Rc::clone(&write);
            tasks.push(tokio::task::spawn_local(async move {
                write().await;
                start.elapsed().as_micros() as u64
            }));
        }
        for task in tasks {
            latencies.push(task.await.expect("writers do not panic"));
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
