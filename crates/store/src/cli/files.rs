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

use base64::Engine as _;
use clap::Args;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::formats::{Format, Row, Writer, rows};
use super::output::{about, is_stream, open_stream, replace};
use super::{
    ANSWER_TIMEOUT, BASE64, Nodes, OUT_OF_SEQUENCE, Refused, decode, is_done, new_client, page_of,
};
use crate::Failure;

/// The number of keys that an export reads with each request.
const PAGE: usize = 1_000;
/// The number of keys that an import writes at the same time.
const WRITERS: usize = 16;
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
        let (sender, mut rows) = mpsc::channel(WRITERS);
        senders.push(sender);
        let mut importer = Importer {
            nodes: nodes.again(ANSWER_TIMEOUT),
            client: new_client(),
            sequence: 1,
        };
        let progress = Arc::clone(&progress);
        writers.spawn(async move {
            while let Some(row) = rows.recv().await {
                let is_set = importer
                    .put(&row, keeps_existing || row.is_salvaged)
                    .await?;
                progress.lock().add(usize::from(is_set));
            }
            Ok(())
        });
    }
    writers.spawn_blocking(move || {
        for row in rows(format, input)? {
            let row: Row = row?;
            // If a key occurs twice, the last value has to win. So one writer receives both rows.
            let writer = crc32fast::hash(&row.key) as usize % WRITERS;
            // A writer ends early only after an error of its own.
            if senders[writer].blocking_send(row).is_err() {
                break;
            }
        }
        Ok(())
    });
    let ended: Vec<Result<(), Failure>> = writers.join_all().await;
    eprintln!("{} keys set", progress.lock().rows);
    ended.into_iter().collect()
}

/// One writer of an import. It numbers its writes, because a node that has not answered can still
/// apply one later, over a newer value.
///
/// Invariant: no row has the number 1, which even a region that has forgotten the client accepts.
struct Importer {
    nodes: Nodes,
    client: String,
    /// The number of the last row.
    sequence: u64,
}

impl Importer {
    /// Returns whether the key was set.
    async fn put(&mut self, row: &Row, keeps_existing: bool) -> Result<bool, Failure> {
        let result = self
            .write(if keeps_existing { "cas" } else { "put" }, row)
            .await;
        let is_set = result.and_then(|it| match keeps_existing && it["done"] == false {
            true => Ok(false),
            false => is_done(&it).map(|()| true),
        });
        Ok(is_set.map_err(|error| format!("line {}: {error}", row.line))?)
    }

    async fn write(&mut self, method: &str, row: &Row) -> Result<Value, Failure> {
        self.sequence += 1;
        let (client, key) = (&self.client, BASE64.encode(&row.key));
        let numbered = |sequence: u64| json!({ "key": key, "encoding": "base64", "client": client, "sequence": sequence });
        let mut params = numbered(self.sequence);
        params["value"] = BASE64.encode(&row.value).into();
        let is_unknown = |it: &Refused| it.code == OUT_OF_SEQUENCE;
        match self.nodes.call(method, &params).await {
            Err(error) if error.downcast_ref().is_some_and(is_unknown) => {}
            result => return result,
        }
        // A `cas` without values changes no key, but the region then knows the client. If this
        // fails, the next call shows it.
        drop(self.nodes.call("cas", &numbered(1)).await);
        self.nodes.call(method, &params).await
    }
}
