//! The Raft log and the latest snapshot, in one redb file.
//!
//! The node reads the log while another thread writes it. Each call uses one transaction, so it
//! sees either all of a write or nothing of it.

use std::error::Error;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use almadia::{
    Bytes, ConfState, Entries, EntriesRequest, Entry, HardState, InitialState, LogId, LogIndex,
    NodeId, Snapshot, Storage, StorageError, Term,
};
use almadia_proto::{Decode, Encode};
use anyhow::{Context, Result, ensure};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};

/// The term and the encoded entry, by index.
const ENTRIES: TableDefinition<u64, (u64, &[u8])> = TableDefinition::new("entries");
/// The term and the index of the last entry that is `compacted`, and of the last in the `snapshot`.
const POSITIONS: TableDefinition<&str, (u64, u64)> = TableDefinition::new("positions");
/// The `identity`, the count of `starts`, the `hard_state`, and the `members` of the snapshot.
const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");
/// The data of the snapshot. Beside a small value, redb would copy it with each change of that one.
const SNAPSHOT: TableDefinition<(), &[u8]> = TableDefinition::new("snapshot");

const FILE: &str = "log.redb";

/// A change of the log.
pub enum Write {
    /// The parts of a `Ready` that must be stored.
    Ready {
        snapshot: Option<Snapshot>,
        entries: Vec<Entries>,
        hard_state: Option<HardState>,
        must_sync: bool,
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
    /// Creates an empty log in an existing directory. Fails if there is a log already.
    pub fn create(directory: &Path, identity: &[u8], members: &ConfState) -> Result<()> {
        File::create_new(directory.join(FILE))?;
        let database = Database::create(directory.join(FILE))?;
        let transaction = database.begin_write()?;
        transaction.open_table(ENTRIES)?;
        transaction.open_table(POSITIONS)?;
        let mut values = transaction.open_table(VALUES)?;
        values.insert("identity", identity)?;
        values.insert("starts", &0_u32.to_be_bytes()[..])?;
        values.insert("hard_state", &*HardState::default().encode())?;
        values.insert("members", &*members.encode())?;
        drop(values);
        transaction.commit()?;
        // The names of the file and of a new directory must survive a loss of power too.
        #[cfg(unix)]
        for directory in directory.canonicalize()?.ancestors().take(2) {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Opens an existing log. redb locks the file, so a second process fails here.
    pub fn open(directory: &Path) -> Result<Self> {
        let database = Database::builder()
            .set_cache_size(64 << 20)
            .open(directory.join(FILE))?;
        // This commit also syncs all that an earlier process has left in the cache of the system.
        let transaction = database.begin_write()?;
        let mut values = transaction.open_table(VALUES)?;
        let starts = u32::from_be_bytes(value(&values, "starts")?[..].try_into()?).wrapping_add(1);
        values.insert("starts", &starts.to_be_bytes()[..])?;
        drop(values);
        transaction.commit()?;
        Ok(Self { database, starts })
    }

    /// Returns the bytes that were passed to `create`.
    pub fn identity(&self) -> Result<Bytes> {
        value(&self.database.begin_read()?.open_table(VALUES)?, "identity")
    }

    /// Makes these writes in one transaction, with at most one fsync.
    pub fn write<'a>(&self, writes: impl IntoIterator<Item = &'a Write>) -> Result<()> {
        let mut transaction = self.database.begin_write()?;
        let mut sync = false;
        for write in writes {
            match write {
                Write::Ready {
                    snapshot,
                    entries,
                    hard_state,
                    must_sync,
                } => {
                    if let Some(snapshot) = snapshot {
                        save_snapshot(&transaction, snapshot)?;
                        remove_entries(&transaction, u64::MAX, snapshot.last_included)?;
                    }
                    append(&transaction, entries)?;
                    if let Some(state) = hard_state {
                        transaction
                            .open_table(VALUES)?
                            .insert("hard_state", &*state.encode())?;
                    }
                    sync |= must_sync;
                }
                Write::Snapshot(snapshot) => {
                    // A later snapshot from the leader can be ahead of this one in the queue.
                    let stored = position(&transaction.open_table(POSITIONS)?, "snapshot")?;
                    if snapshot.last_included > stored {
                        save_snapshot(&transaction, snapshot)?;
                        sync = true;
                    }
                }
                Write::Compact(through) => compact(&transaction, *through)?,
            }
        }
        transaction.set_durability(if sync {
            Durability::Immediate
        } else {
            Durability::None
        })?;
        Ok(transaction.commit()?)
    }

    /// Runs `read` in a transaction. Any error other than a `StorageError` stops the node.
    fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T>) -> Result<T, StorageError> {
        let other = |it| StorageError::Other(Arc::from(Box::<dyn Error + Send + Sync>::from(it)));
        read(&self.database.begin_read().map_err(StorageError::other)?)
            .map_err(|error| error.downcast().unwrap_or_else(other))
    }
}

fn value(values: &impl ReadableTable<&'static str, &'static [u8]>, name: &str) -> Result<Bytes> {
    let value = values
        .get(name)?
        .with_context(|| format!("the log lacks `{name}`"))?;
    Ok(Bytes::copy_from_slice(value.value()))
}

fn position(positions: &impl ReadableTable<&'static str, (u64, u64)>, name: &str) -> Result<LogId> {
    let (term, index) = positions.get(name)?.map_or((0, 0), |it| it.value());
    Ok(LogId::new(term, index))
}

fn append(transaction: &WriteTransaction, runs: &[Entries]) -> Result<()> {
    if let Some(first) = runs.iter().flatten().next() {
        let mut entries = transaction.open_table(ENTRIES)?;
        entries.retain_in(first.index().0.., |_, _| false)?;
        for entry in runs.iter().flatten() {
            entries.insert(entry.index().0, (entry.id.term.0, &*entry.encode()))?;
        }
    }
    Ok(())
}

fn save_snapshot(transaction: &WriteTransaction, snapshot: &Snapshot) -> Result<()> {
    let LogId { term, index } = snapshot.last_included;
    transaction
        .open_table(POSITIONS)?
        .insert("snapshot", (term.0, index.0))?;
    transaction
        .open_table(VALUES)?
        .insert("members", &*snapshot.conf_state.encode())?;
    transaction
        .open_table(SNAPSHOT)?
        .insert((), &*snapshot.data)?;
    Ok(())
}

fn compact(transaction: &WriteTransaction, through: LogIndex) -> Result<()> {
    let snapshot = position(&transaction.open_table(POSITIONS)?, "snapshot")?;
    let hard_state = HardState::decode(value(&transaction.open_table(VALUES)?, "hard_state")?)?;
    let index = through.min(snapshot.index).min(hard_state.commit_index).0;
    let term = transaction
        .open_table(ENTRIES)?
        .get(index)?
        .map(|it| it.value().0);
    term.map_or(Ok(()), |term| {
        remove_entries(transaction, index, LogId::new(term, index))
    })
}

/// Removes the entries up to the index `through`. The log then begins after `compacted`.
fn remove_entries(transaction: &WriteTransaction, through: u64, compacted: LogId) -> Result<()> {
    let LogId { term, index } = compacted;
    transaction
        .open_table(POSITIONS)?
        .insert("compacted", (term.0, index.0))?;
    Ok(transaction
        .open_table(ENTRIES)?
        .retain_in(..=through, |_, _| false)?)
}

fn compacted(transaction: &ReadTransaction) -> Result<LogId> {
    position(&transaction.open_table(POSITIONS)?, "compacted")
}

impl Storage for Log {
    /// The state machine starts from the snapshot, so the members are those of the snapshot.
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.read(|transaction| {
            let values = transaction.open_table(VALUES)?;
            Ok(InitialState {
                hard_state: HardState::decode(value(&values, "hard_state")?)?,
                conf_state: ConfState::decode(value(&values, "members")?)?,
            })
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.read(|transaction| {
            ensure!(
                request.first > compacted(transaction)?.index,
                StorageError::Compacted
            );
            let (mut found, mut bytes) = (Vec::new(), 0);
            for row in transaction
                .open_table(ENTRIES)?
                .range(request.first.0..=request.last.0)?
            {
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
            if let Some(row) = transaction.open_table(ENTRIES)?.get(index.0)? {
                return Ok(Term(row.value().0));
            }
            let compacted = compacted(transaction)?;
            ensure!(index >= compacted.index, StorageError::Compacted);
            ensure!(index == compacted.index, StorageError::Unavailable);
            Ok(compacted.term)
        })
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.read(|transaction| Ok(compacted(transaction)?.index.next()))
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.read(
            |transaction| match transaction.open_table(ENTRIES)?.last()? {
                Some((index, _)) => Ok(LogIndex(index.value())),
                None => Ok(compacted(transaction)?.index),
            },
        )
    }

    fn snapshot(&self, request_index: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        self.read(|transaction| {
            let last_included = position(&transaction.open_table(POSITIONS)?, "snapshot")?;
            let is_recent = last_included != LogId::ZERO && last_included.index >= request_index;
            ensure!(is_recent, StorageError::TemporarilyUnavailable);
            let table = transaction.open_table(SNAPSHOT)?;
            let data = table.get(())?.context("the snapshot lacks its data")?;
            Ok(Snapshot {
                last_included,
                conf_state: ConfState::decode(value(&transaction.open_table(VALUES)?, "members")?)?,
                data: Bytes::copy_from_slice(data.value()),
            })
        })
    }
}
