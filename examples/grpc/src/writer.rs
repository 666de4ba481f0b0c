//! The thread that writes the log, so that the run loop never waits for an fsync.

use std::sync::{Arc, mpsc};
use std::{iter, thread};

use almadia::Ticket;
use anyhow::Result;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::log::{Log, Write};

/// The queue of the writes. Those that the node waits for have a ticket.
pub type Writes = mpsc::Sender<(Write, Option<Ticket>)>;

/// Starts the thread. It returns the tickets of each transaction, and ends with its queue.
pub fn start(log: Arc<Log>) -> (Writes, UnboundedReceiver<Result<Vec<Ticket>>>) {
    let (writes, queue): (Writes, _) = mpsc::channel();
    let (report, written) = unbounded_channel();
    thread::spawn(move || {
        while let Ok(first) = queue.recv() {
            // All writes that have arrived during the last fsync share the next one.
            let batch = Vec::from_iter(iter::once(first).chain(queue.try_iter()));
            let result = log.write(batch.iter().map(|(write, _)| write));
            let has_failed = result.is_err();
            let tickets = batch.into_iter().filter_map(|(_, ticket)| ticket);
            // After a failure, the content of the disk is unknown. No later write may follow.
            if report.send(result.map(|()| tickets.collect())).is_err() || has_failed {
                break;
            }
        }
        // The end of `written` shows that this thread no longer keeps the file open.
        drop((log, report));
    });
    (writes, written)
}
