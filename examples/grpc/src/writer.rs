//! The thread that writes the log, so that the run loop never waits for an fsync.

use std::sync::{Arc, mpsc};
use std::{iter, thread};

use anyhow::Result;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::log::{Log, Write};

/// The queue of the writes, each with the number of the `Ready` that has caused it.
pub type Writes = mpsc::Sender<(u64, Write)>;

/// Starts the thread. It reports the number of the last `Ready` in each transaction.
pub fn start(log: Arc<Log>) -> (Writes, UnboundedReceiver<Result<u64>>) {
    let (writes, queue) = mpsc::channel();
    let (report, written) = unbounded_channel();
    thread::spawn(move || {
        while let Ok(first) = queue.recv() {
            // All writes that have arrived during the last fsync share the next one.
            let batch: Vec<(u64, Write)> = iter::once(first).chain(queue.try_iter()).collect();
            let result = log.write(batch.iter().map(|(_, write)| write));
            let (has_failed, last) = (result.is_err(), batch[batch.len() - 1].0);
            // After a failure, the content of the disk is unknown. No later write may follow.
            if report.send(result.map(|()| last)).is_err() || has_failed {
                break;
            }
        }
    });
    (writes, written)
}
