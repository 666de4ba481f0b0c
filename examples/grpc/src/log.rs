//! The Raft log and the latest snapshot, in one redb file.
//!
//! The node reads the log while another thread writes it. Each call uses one transaction, so it
//! sees either all of a write or nothing of it.

use std::fs::File;
use std::mem::take;
use std::path::Path;

use almadia::{
    Bytes, Entries, EntriesRequest, Entry, HardState, InitialState, LogId, LogIndex, NodeId,
    Snapshot, Storage, StorageError, Term,
};
use almadia_proto::{Decode, Encode};
use anyhow::{Context, Result, ensure};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, Table, TableDefinition,
    WriteTransaction,
};

/// The term and the encoded entry, by index. The first row only marks where the log begins: it is
/// the last compacted entry, or has the index 0.
const ENTRIES: TableDefinition<u64, (u64, &[u8])> = TableDefinition::new("entries");
/// The `identity`, the count of `starts`, the `hard_state`, and the `snapshot` without its data.
const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");
/// The data of the snapshot. Beside a small value, redb would copy it with each change of that one.
const SNAPSHOT: TableDefinition<(), &[u8]> = TableDefinition::new("snapshot");

const FILE: &str = "log.redb";

/// A change of the log.
pub enum Write {
    /// The data of a `PendingWrite` of the node.
    Ready {
        snapshot: Option<Snapshot>,
        entries: Vec<Entries>,
        hard_state: Option<HardState>,
    },
    /// Stores a snapshot of this node's own state, and keeps the entries.
    Snapshot(Snapshot),
    /// Removes the entries up to this index, as far as the snapshot and the commit index allow.
    Compact(LogIndex),
}

pub struct Log {
    database: Database,
    /// The number of times that this log has been opened, including this time.
    pub starts: u32,
}

impl Log {
    /// Creates an empty log in an existing directory. Fails if there is a log already. `first` has
    /// the members and the state before the first entry.
    pub fn create(directory: &Path, identity: &[u8], first: &Snapshot) -> Result<()> {
        File::create_new(directory.join(FILE))?;
        let database = Database::create(directory.join(FILE))?;
        let transaction = begin_write(&database)?;
        let mut tables = Tables::open(&transaction)?;
        tables.set("identity", identity)?;
        tables.set("starts", &0_u32.to_be_bytes())?;
        tables.set("hard_state", &HardState::default().encode())?;
        tables.install_snapshot(first)?;
        drop(tables);
        transaction.commit()?;
        // The names of the file and of a new directory must survive a loss of power too.
        #[cfg(unix)]
        for directory in directory.canonicalize()?.ancestors().take(2) {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Opens an existing log, and fails if it is damaged. redb locks the file, so a second process
    /// fails too.
    pub fn open(directory: &Path) -> Result<Self> {
        let database = Database::builder()
            .set_cache_size(64 << 20)
            // By default, redb compares its checksums only after a crash.
            .set_check_integrity_on_open(true)
            .open(directory.join(FILE))?;
        // This commit also syncs all that an earlier process has left in the cache of the system.
        let transaction = begin_write(&database)?;
        let starts = value(&transaction.open_table(VALUES)?, "starts")?;
        let starts = u32::from_be_bytes(starts[..].try_into()?).wrapping_add(1);
        Tables::open(&transaction)?.set("starts", &starts.to_be_bytes())?;
        transaction.commit()?;
        Ok(Self { database, starts })
    }

    /// Returns the bytes that were passed to `create`.
    pub fn identity(&self) -> Result<Bytes> {
        value(&self.database.begin_read()?.open_table(VALUES)?, "identity")
    }

    /// Returns the stored snapshot. In a new log, it is the one that was passed to `create`.
    pub fn latest_snapshot(&self) -> Result<Snapshot> {
        read_snapshot(&self.database.begin_read()?)
    }

    /// Makes these writes in one transaction.
    pub fn write<'a>(&self, writes: impl IntoIterator<Item = &'a Write>) -> Result<()> {
        let mut transaction = begin_write(&self.database)?;
        let (mut tables, mut needs_sync) = (Tables::open(&transaction)?, false);
        for write in writes {
            needs_sync |= tables.write(write)?;
        }
        drop(tables);
        if !needs_sync {
            transaction.set_durability(Durability::None)?;
        }
        Ok(transaction.commit()?)
    }

    /// Runs `read` in a transaction. Any error other than a `StorageError` stops the node.
    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T>) -> Result<T, StorageError> {
        read(&self.database.begin_read().map_err(StorageError::other)?)
            .map_err(|error| error.downcast().unwrap_or_else(StorageError::other))
    }
}

fn begin_write(database: &Database) -> Result<WriteTransaction> {
    let mut transaction = database.begin_write()?;
    // With one phase, redb takes a damaged last commit for an unfinished one, and silently undoes it.
    transaction.set_two_phase_commit(true);
    Ok(transaction)
}

/// The tables during a write.
struct Tables<'a> {
    entries: Table<'a, u64, (u64, &'static [u8])>,
    values: Table<'a, &'static str, &'static [u8]>,
    snapshot: Table<'a, (), &'static [u8]>,
}

impl<'a> Tables<'a> {
    fn open(transaction: &'a WriteTransaction) -> Result<Self> {
        Ok(Self {
            entries: transaction.open_table(ENTRIES)?,
            values: transaction.open_table(VALUES)?,
            snapshot: transaction.open_table(SNAPSHOT)?,
        })
    }

    /// Returns whether this write needs an fsync.
    fn write(&mut self, write: &Write) -> Result<bool> {
        match write {
            Write::Ready {
                snapshot,
                entries,
                hard_state,
            } => {
                if let Some(snapshot) = snapshot {
                    self.install_snapshot(snapshot)?;
                }
                self.append(entries)?;
                if let Some(state) = hard_state {
                    self.set("hard_state", &state.encode())?;
                }
                Ok(true)
            }
            // A later snapshot from the leader can be ahead of this one in the queue.
            Write::Snapshot(own) if own.last_included <= snapshot_id(&self.values)? => Ok(false),
            Write::Snapshot(own) => self.save_snapshot(own).map(|()| true),
            Write::Compact(through) => self.compact(*through).map(|()| false),
        }
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<()> {
        self.values.insert(name, value)?;
        Ok(())
    }

    fn append(&mut self, runs: &[Entries]) -> Result<()> {
        if let Some(first) = runs.iter().flatten().next() {
            self.entries.retain_in(first.index().0.., |_, _| false)?;
        }
        for entry in runs.iter().flatten() {
            let LogId { term, index } = entry.id;
            self.entries.insert(index.0, (term.0, &*entry.encode()))?;
        }
        Ok(())
    }

    fn save_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        let mut snapshot = snapshot.clone();
        self.snapshot.insert((), &*take(&mut snapshot.data))?;
        self.set("snapshot", &snapshot.encode())
    }

    /// Replaces all entries by a snapshot.
    fn install_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        let LogId { term, index } = snapshot.last_included;
        self.entries.retain(|_, _| false)?;
        self.entries.insert(index.0, (term.0, &[][..]))?;
        self.save_snapshot(snapshot)
    }

    fn compact(&mut self, through: LogIndex) -> Result<()> {
        let committed = HardState::decode(value(&self.values, "hard_state")?)?.committed();
        let index = through.min(snapshot_id(&self.values)?.index).min(committed);
        Ok(self.entries.retain_in(..index.0, |_, _| false)?)
    }
}

fn value(values: &impl ReadableTable<&'static str, &'static [u8]>, name: &str) -> Result<Bytes> {
    let value = values.get(name)?.context("the log is incomplete")?;
    Ok(Bytes::copy_from_slice(value.value()))
}

fn snapshot_id(values: &impl ReadableTable<&'static str, &'static [u8]>) -> Result<LogId> {
    Ok(Snapshot::decode(value(values, "snapshot")?)?.last_included)
}

fn read_snapshot(transaction: &ReadTransaction) -> Result<Snapshot> {
    let mut snapshot = Snapshot::decode(value(&transaction.open_table(VALUES)?, "snapshot")?)?;
    let table = transaction.open_table(SNAPSHOT)?;
    let data = table.get(())?.context("the snapshot lacks its data")?;
    snapshot.data = Bytes::copy_from_slice(data.value());
    Ok(snapshot)
}

/// Returns the indexes of the first row and of the last one.
fn bounds(transaction: &ReadTransaction) -> Result<(LogIndex, LogIndex)> {
    let entries = transaction.open_table(ENTRIES)?;
    let (first, last) = entries
        .first()?
        .zip(entries.last()?)
        .context("the log has no row")?;
    Ok((LogIndex(first.0.value()), LogIndex(last.0.value())))
}

impl Storage for Log {
    /// The state machine starts from the snapshot, so the members are those of the snapshot.
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.read(|transaction| {
            let values = transaction.open_table(VALUES)?;
            Ok(InitialState {
                hard_state: HardState::decode(value(&values, "hard_state")?)?,
                conf_state: Snapshot::decode(value(&values, "snapshot")?)?.conf_state,
            })
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.read(|transaction| {
            let (compacted, _) = bounds(transaction)?;
            ensure!(request.first > compacted, StorageError::Compacted);
            let table = transaction.open_table(ENTRIES)?;
            let (mut found, mut bytes) = (Vec::new(), 0);
            for row in table.range(request.first.0..=request.last.0)? {
                let entry = Entry::decode(Bytes::copy_from_slice(row?.1.value().1))?;
                bytes += entry.size_bytes();
                if bytes > request.max_bytes && !found.is_empty() {
                    break;
                }
                found.push(entry);
            }
            ensure!(!found.is_empty(), StorageError::Unavailable);
            Ok(found.into())
        })
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.read(|transaction| {
            ensure!(index >= bounds(transaction)?.0, StorageError::Compacted);
            let table = transaction.open_table(ENTRIES)?;
            let row = table.get(index.0)?.ok_or(StorageError::Unavailable)?;
            Ok(Term(row.value().0))
        })
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.read(bounds)?.0.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.read(bounds)?.1)
    }

    fn snapshot(&self, request_index: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        self.read(|transaction| {
            let last = snapshot_id(&transaction.open_table(VALUES)?)?;
            let is_recent = last != LogId::ZERO && last.index >= request_index;
            ensure!(is_recent, StorageError::TemporarilyUnavailable);
            read_snapshot(transaction)
        })
    }
}
