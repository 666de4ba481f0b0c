//! The time of durable writes to a log: that of `almadia-host`, raft-engine and redb.
//!
//! Each write has one fsync and some entries of 150 bytes. The logs take turns, on the disk for
//! temporary files or on that of the directory in the arguments.
//!
//! ```sh
//! cargo bench -p almadia-host-bench --bench log -- [DIRECTORY]
//! ```

use std::path::Path;
use std::time::{Duration, Instant};

use almadia::{Entries, Entry, HardState, LogId, LogIndex, Payload, Term};
use almadia_host::log::{Batch, Directory, GroupId, Log as HostLog, Options};
use almadia_proto::Encode as _;
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize};
use raft_rs::eraftpb;
use redb::{Database, TableDefinition};

const ENTRIES: TableDefinition<'_, (u64, u64), &[u8]> = TableDefinition::new("entries");
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(700);
/// The number of entries that each log keeps.
const KEPT: u64 = 20_000;

/// Appends durably.
type Append<'a> = Box<dyn FnMut(&[Entry]) + 'a>;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let given = std::env::args()
        .skip(1)
        .find(|argument| !argument.starts_with("--"));
    let dir = match given {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::tempdir()?,
    };
    println!("entries   almadia-host   raft-engine         redb");
    for at_once in [1, 16, 64, 256] {
        let mut sides = [
            by_host(&dir.path().join(format!("host-{at_once}")))?,
            by_engine(&dir.path().join(format!("engine-{at_once}")))?,
            by_redb(&dir.path().join(format!("redb-{at_once}")))?,
        ];
        let mut next = [1_u64; 3];
        let mut times = [Vec::new(), Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (side, append) in sides.iter_mut().enumerate() {
                times[side].push(round(append, &mut next[side], at_once));
            }
        }
        let [host, engine, redb] = times.map(|mut times| {
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        });
        println!("{at_once:>7} {host:>11.0} us {engine:>10.0} us {redb:>9.0} us");
        println!("RATIO log_{at_once} {:.2}", engine / host);
    }
    Ok(())
}

/// Microseconds for a write.
fn round(append: &mut Append<'_>, next: &mut u64, at_once: u64) -> f64 {
    let begun = Instant::now();
    let mut writes = 0_u32;
    while begun.elapsed() < ROUND {
        let entries: Vec<_> = (*next..*next + at_once)
            .map(|index| Entry {
                id: LogId::new(1, index),
                payload: Payload::Data(vec![b'x'; 150].into()),
                context: Default::default(),
            })
            .collect();
        append(&entries);
        *next += at_once;
        writes += 1;
    }
    begun.elapsed().as_secs_f64() * 1e6 / f64::from(writes)
}

fn by_host(dir: &Path) -> Result<Append<'static>, Box<dyn std::error::Error>> {
    let group = GroupId(1);
    let mut log = HostLog::open(Directory::open(dir)?, Options::default())?;
    let mut cut = 0;
    Ok(Box::new(move |entries| {
        let last = entries.last().map_or(0, |last| last.id.index.0);
        let mut batch = Batch::default();
        batch.append(group, &Entries::from(entries.to_vec()));
        let hard_state = HardState {
            current_term: Term(1),
            voted_for: None,
            commit_index: LogIndex(last),
        };
        batch.set_hard_state(group, hard_state);
        if last > cut + 2 * KEPT {
            cut = last - KEPT;
            batch.cut(group, LogId::new(1, cut));
        }
        log.write(&batch).expect("the disk works");
        if cut + KEPT == last {
            log.clean().expect("the disk works");
        }
    }))
}

struct EngineEntries;

impl MessageExt for EngineEntries {
    type Entry = eraftpb::Entry;

    fn index(entry: &eraftpb::Entry) -> u64 {
        entry.index
    }
}

fn by_engine(dir: &Path) -> Result<Append<'static>, Box<dyn std::error::Error>> {
    let engine = Engine::open(Config {
        dir: dir.to_string_lossy().into_owned(),
        // Compression costs more than it saves here.
        batch_compression_threshold: ReadableSize::kb(0),
        ..Config::default()
    })?;
    let (mut cut, mut batch) = (0, LogBatch::default());
    Ok(Box::new(move |entries| {
        let last = entries.last().map_or(0, |last| last.id.index.0);
        let entries = Vec::from_iter(entries.iter().map(|it| eraftpb::Entry {
            term: it.id.term.0,
            index: it.id.index.0,
            data: match &it.payload {
                Payload::Data(data) => data.clone(),
                Payload::Change(_) => Default::default(),
            },
            ..Default::default()
        }));
        let hard_state = eraftpb::HardState {
            term: 1,
            commit: last,
            ..Default::default()
        };
        batch
            .add_entries::<EngineEntries>(1, &entries)
            .and_then(|()| batch.put_message(1, b"hard state".to_vec(), &hard_state))
            .expect("it is not too large");
        if last > cut + 2 * KEPT {
            cut = last - KEPT;
            batch.add_command(1, Command::Compact { index: cut + 1 });
        }
        engine.write(&mut batch, true).expect("the disk works");
    }))
}

fn by_redb(path: &Path) -> Result<Append<'static>, Box<dyn std::error::Error>> {
    let db = Database::create(path)?;
    let mut cut = 0;
    Ok(Box::new(move |entries| {
        let last = entries.last().map_or(0, |last| last.id.index.0);
        let txn = db.begin_write().expect("the disk works");
        let mut table = txn.open_table(ENTRIES).expect("the disk works");
        for entry in entries {
            let key = (1, entry.id.index.0);
            let bytes = entry.encode();
            table.insert(key, bytes.as_ref()).expect("the disk works");
        }
        if last > cut + 2 * KEPT {
            cut = last - KEPT;
            table
                .retain_in((1, 0)..(1, cut), |_, _| false)
                .expect("the disk works");
        }
        drop(table);
        txn.commit().expect("the disk works");
    }))
}
