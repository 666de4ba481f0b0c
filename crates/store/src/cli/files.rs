//! `almadia-store cli export` and `import`: copy keys and values to a file for other programs, or
//! from such a file.
//!
//! Owns the copying between the cluster and a file, and the reports about its progress. The formats
//! are in `cli/formats.rs`.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use parking_lot::Mutex;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::formats::{Format, Row, Writer, rows};
use super::importer::{Importer, bytes_of};
use super::output::{about, is_stream, open_stream, replace};
use super::{ANSWER_TIMEOUT, Nodes, decode, page_of};
use crate::Failure;
use crate::keys::{check_key, check_values};

/// The number of keys that an export reads with each request.
const PAGE: usize = 1_000;
/// The number of batches that an import writes at the same time.
const WRITERS: usize = 16;
/// The size of the rows that an import has read, but not written yet.
const WAITING_BYTES: usize = 32 << 20;
/// The time between two reports about the progress.
const REPORT: Duration = Duration::from_secs(2);

/// The file of an export or an import, and its format.
#[derive(Args, Debug)]
pub(super) struct Transfer {
    /// The file. `-` stands for the standard input or output.
    pub(super) file: PathBuf,
    /// `jsonl` for JSON Lines, `csv` or `tsv`. Default: the format that belongs to the file
    /// extension.
    #[arg(long, value_enum)]
    format: Option<Format>,
}

impl Transfer {
    fn format(&self) -> Result<Format, Failure> {
        let unknown = || {
            let text = "cannot detect the format from the name of the file; add `--format csv` or `--format jsonl`";
            Failure::from(text)
        };
        let by_name = || Format::of(&self.file);
        self.format.or_else(by_name).ok_or_else(unknown)
    }

    fn is_standard(&self) -> bool {
        self.file == Path::new("-")
    }
}

/// Counts the copied keys, and shows the number from time to time.
struct Progress {
    rows: u64,
    reported: Instant,
}

impl Progress {
    fn new() -> Self {
        Self {
            rows: 0,
            reported: Instant::now(),
        }
    }

    fn add(&mut self, rows: usize) {
        self.rows += rows as u64;
        if self.reported.elapsed() > REPORT {
            self.reported = Instant::now();
            eprintln!("{} keys", self.rows);
        }
    }
}

/// Writes all keys and their values into a file.
pub(super) async fn export(mut nodes: Nodes, transfer: Transfer) -> Result<(), Failure> {
    let format = transfer.format()?;

    let mut write =
        async |file: &mut File| write_all(&mut nodes, format, &mut BufWriter::new(file)).await;
    match is_stream(&transfer.file) {
        true => write(&mut open_stream(&transfer.file)?).await,
        false => replace(&transfer.file, write).await,
    }
}

async fn write_all(nodes: &mut Nodes, format: Format, out: &mut dyn Write) -> Result<(), Failure> {
    let mut writer = Writer::new(format, out)?;
    let mut progress = Progress::new();
    let mut start = json!("");
    while !start.is_null() {
        let params = json!({ "start": start, "limit": PAGE, "encoding": "base64" });
        let page = nodes.call("scan", &params).await?;
        let (pairs, next) = page_of(&page)?;
        for pair in pairs {
            writer.write(&decode(&pair["key"])?, &decode(&pair["value"])?)?;
        }
        progress.add(pairs.len());
        if !next.is_null() && decode(next)? <= decode(&start)? {
            return Err(
                "the node has sent the same keys again; check whether a gateway caches its answers"
                    .into(),
            );
        }
        start = next.clone();
    }
    writer.end()?;
    eprintln!("{} keys written", progress.rows);
    Ok(())
}

/// Sets all keys that a file contains to the values in this file. With `keeps_existing`, and for
/// the rows of `salvage`, skips the keys that have a value.
pub(super) async fn import(
    nodes: Nodes,
    transfer: Transfer,
    keeps_existing: bool,
) -> Result<(), Failure> {
    let format = transfer.format()?;
    let input: Box<dyn Read + Send> = match transfer.is_standard() {
        true => Box::new(io::stdin()),
        false => {
            Box::new(File::open(&transfer.file).map_err(|error| about(&transfer.file, &error))?)
        }
    };
    let (progress, mut senders) = (Arc::new(Mutex::new(Progress::new())), Vec::new());
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        senders.push(sender);
        let mut importer = Importer::new(nodes.again(ANSWER_TIMEOUT), keeps_existing);
        let progress = Arc::clone(&progress);
        writers.spawn(async move {
            let mut waiting = Vec::new();
            while receiver.recv_many(&mut waiting, usize::MAX).await > 0 {
                let (rows, _memory): (Vec<Row>, Vec<_>) = waiting.drain(..).unzip();
                importer.set(rows, |keys| progress.lock().add(keys)).await?;
            }
            Ok(())
        });
    }
    let (memory, runtime) = (Arc::new(Semaphore::new(WAITING_BYTES)), Handle::current());
    let reader = tokio::task::spawn_blocking(move || {
        for row in rows(format, input)? {
            let row: Row = row?;
            // The writers sort their rows, so they could not stop exactly at an invalid one.
            let checked = check_key(&row.key).and_then(|()| check_values(row.value.len()));
            checked.map_err(|error| format!("line {}: {error}", row.line))?;
            let bytes = u32::try_from(bytes_of(&row))?;
            let permit = runtime.block_on(Arc::clone(&memory).acquire_many_owned(bytes))?;
            // If a key occurs twice, the last value has to win. So one writer receives both rows.
            let writer = crc32fast::hash(&row.key) as usize % WRITERS;
            // A writer ends early only after an error of its own.
            if senders[writer].send((row, permit)).is_err() {
                break;
            }
        }
        Ok(())
    });
    let ended: Vec<Result<(), Failure>> = writers.join_all().await;
    eprintln!("{} keys set", progress.lock().rows);
    // An invalid line promises that the earlier ones are written, so its error comes last.
    let read = reader.await?;
    ended.into_iter().chain([read]).collect()
}
