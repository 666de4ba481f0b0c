//! The state machine: one range of keys, in a RocksDB of its own.
//!
//! | path in the folder of a host | content |
//! |---|---|
//! | `ranges/ID/current` | a link to the database of the range, so that `restore` can replace it in one step |
//! | `checkpoints/NUMBER` | the checkpoint of an open snapshot |

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Cursor, Read};
use std::mem;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use almadia_host::{Bytes, Command, DiskStateMachine};
use rocksdb::{DB, Options, WriteBatch};
use serde::{Deserialize, Serialize};

use crate::snapshot::{self, Checkpoint, Header, Records};

/// A snapshot contains the records after the position.
const POSITION: &[u8] = b"a";
const BOUNDS: &[u8] = b"b";
const DATA: &[u8] = b"d";
const END: &[u8] = b"e";

/// The result of a transaction that the leader has evaluated, or one half of a split.
#[derive(Serialize, Deserialize)]
pub enum Change {
    Put(Vec<(String, Bytes)>),
    DropBefore(String),
    DropFrom(String),
}

impl From<Change> for Bytes {
    fn from(change: Change) -> Self {
        rmp_serde::to_vec(&change)
            .expect("it has only texts and bytes")
            .into()
    }
}

fn record(key: &str) -> Vec<u8> {
    [DATA, key.as_bytes()].concat()
}

type Bounds = std::ops::Range<Vec<u8>>;

/// Even a split at a wrong key must not let a range grow.
fn clamp(key: &str, bounds: &Bounds) -> Vec<u8> {
    record(key).clamp(bounds.start.clone(), bounds.end.clone())
}

/// Lets `?` accept the errors of all libraries.
pub fn attempt<T>(work: impl FnOnce() -> Result<T, Box<dyn Error + Send + Sync>>) -> io::Result<T> {
    work().map_err(io::Error::other)
}

fn remove_folder(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        fs::remove_dir_all(path)
    } else {
        Ok(())
    }
}

/// What the ranges of one host share.
pub struct Engine {
    folder: PathBuf,
    options: Options,
    checkpoints: AtomicU64,
}

impl Engine {
    pub fn open(folder: PathBuf, mut options: Options) -> io::Result<Arc<Self>> {
        // A crash can leave checkpoints behind.
        remove_folder(&folder.join("checkpoints"))?;
        fs::create_dir_all(folder.join("checkpoints"))?;
        fs::create_dir_all(folder.join("ranges"))?;
        options.create_if_missing(true);
        Ok(Arc::new(Self {
            folder,
            options,
            checkpoints: AtomicU64::new(0),
        }))
    }

    fn checkpoint(&self, number: u64) -> PathBuf {
        self.folder.join(format!("checkpoints/{number}"))
    }

    pub fn remove(&self, id: u64) -> io::Result<()> {
        remove_folder(&self.folder.join(format!("ranges/{id}")))?;
        File::open(self.folder.join("ranges"))?.sync_all()
    }
}

pub struct Range {
    engine: Arc<Engine>,
    folder: PathBuf,
    db: DB,
}

impl Range {
    pub fn open(engine: Arc<Engine>, id: u64) -> io::Result<Self> {
        let folder = engine.folder.join(format!("ranges/{id}"));
        fs::create_dir_all(&folder)?;
        let name = match fs::read_link(folder.join("current")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => "0".into(),
            name => name?,
        };
        let db = DB::open(&engine.options, folder.join(name)).map_err(io::Error::other)?;
        let range = Self { engine, folder, db };
        range.tidy().map(|()| range)
    }

    /// Makes the path of the current database durable, and then removes the other ones.
    fn tidy(&self) -> io::Result<()> {
        self.folder
            .ancestors()
            .take(3)
            .try_for_each(|it| File::open(it)?.sync_all())?;
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if path != self.db.path() && !path.ends_with("current") {
                fs::remove_dir_all(path)?;
            }
        }
        Ok(())
    }

    fn bounds(&self) -> io::Result<Bounds> {
        attempt(|| match self.db.get(BOUNDS)? {
            Some(bytes) => Ok(rmp_serde::from_slice(&bytes)?),
            None => Ok(DATA.to_vec()..END.to_vec()),
        })
    }

    pub fn owns(&self, key: &str) -> io::Result<bool> {
        Ok(self.bounds()?.contains(&record(key)))
    }

    pub fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.db.get(record(key)).map_err(io::Error::other)
    }

    /// Returns the keys with this prefix, without the prefix.
    pub fn keys_below(&self, prefix: &str) -> io::Result<Vec<String>> {
        attempt(|| {
            let (prefix, mut keys) = (record(prefix), Vec::new());
            for pair in self.db.prefix_iterator(&prefix) {
                let (key, _) = pair?;
                let Some(rest) = key.strip_prefix(&*prefix) else {
                    break;
                };
                keys.push(String::from_utf8(rest.into())?);
            }
            Ok(keys)
        })
    }

    pub fn table_bytes(&self) -> Option<u64> {
        self.db
            .property_int_value("rocksdb.live-sst-files-size")
            .ok()?
    }

    /// Links the tables into a new folder. Only the memtable is written for this.
    fn checkpoint(&self) -> io::Result<(u64, Checkpoint)> {
        let number = self.engine.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok((
            number,
            Checkpoint::create(&self.db, self.engine.checkpoint(number))?,
        ))
    }
}

impl DiskStateMachine for Range {
    type Output = ();

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<()>) -> Bytes,
    ) -> io::Result<()> {
        attempt(|| {
            let (mut batch, mut bounds) = (WriteBatch::default(), self.bounds()?);
            for command in commands {
                // The leader has checked the bounds, and no split can come between its check and the command.
                let dropped = match rmp_serde::from_slice(command.data)? {
                    Change::Put(pairs) => {
                        pairs
                            .iter()
                            .for_each(|(key, value)| batch.put(record(key), value));
                        continue;
                    }
                    Change::DropBefore(key) => {
                        let key = clamp(&key, &bounds);
                        mem::replace(&mut bounds.start, key.clone())..key
                    }
                    Change::DropFrom(key) => {
                        let key = clamp(&key, &bounds);
                        key.clone()..mem::replace(&mut bounds.end, key)
                    }
                };
                batch.delete_range(dropped.start, dropped.end);
                batch.put(BOUNDS, rmp_serde::to_vec(&bounds)?);
            }
            batch.put(POSITION, finish(vec![(); commands.len()]));
            // The log of the host has these commands until `flush` returns.
            Ok(self.db.write_without_wal(batch)?)
        })
    }

    fn knows(&self, command: &[u8]) -> bool {
        rmp_serde::from_slice::<Change>(command).is_ok()
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        attempt(|| Ok(self.db.get(POSITION)?.map(Bytes::from)))
    }

    fn flush(&self) -> io::Result<()> {
        self.db.flush().map_err(io::Error::other)?;
        self.tidy()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let records = Records::open(self.checkpoint()?.1, &self.engine.options, BOUNDS)?;
        Ok(Box::new(
            Cursor::new(Header::Records.encode()).chain(records),
        ))
    }

    fn local_snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let (number, checkpoint) = self.checkpoint()?;
        Ok(Box::new(
            Cursor::new(Header::Checkpoint(number).encode()).chain(checkpoint),
        ))
    }

    fn streams_snapshots(&self) -> bool {
        true
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.tidy()?;
        let name = if self.db.path().ends_with("0") {
            "1"
        } else {
            "0"
        };
        let (path, options) = (self.folder.join(name), &self.engine.options);
        self.db = attempt(|| {
            let db = match rmp_serde::from_read(&mut *from)? {
                Header::Records => snapshot::ingest(from, &path, options)?,
                Header::Checkpoint(number) => {
                    fs::rename(self.engine.checkpoint(number), &path)?;
                    DB::open(options, &path)?
                }
            };
            db.put(POSITION, position)?;
            db.flush()?;
            symlink(name, self.folder.join("next"))?;
            File::open(&self.folder)?.sync_all()?;
            fs::rename(self.folder.join("next"), self.folder.join("current"))?;
            Ok(db)
        })?;
        Ok(())
    }
}
