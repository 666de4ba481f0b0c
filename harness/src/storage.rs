//! Tests for log stores. They check the rules that [`almadia::Storage`] and [`almadia::Ready`]
//! document for a store. These rules are called the contract.
//!
//! Owns the traits that connect a store to the tests, and the list of tests. Must not depend on any
//! store.
//!
//! # How to test a store
//!
//! Implement [`Subject`] for a type in your tests. It defines how your store is opened, writes the
//! data of a `Ready`, saves a snapshot, and compacts the log. The type [`Subject::Place`] contains
//! the data that remains after a crash. Then run a [`Suite`]:
//!
//! ```
//! use almadia::{ConfState, LogIndex, MemStorage, Snapshot, Storage};
//! # use almadia::{Entries, EntriesRequest, InitialState, NodeId, StorageError, Term};
//! use almadia_harness::storage::{Shared, StoreError, Subject, Suite, Write};
//!
//! /// Your store. This one is in memory, and its "disk" is a value that remains after a crash.
//! struct MyStore {
//!     memory: MemStorage,
//!     disk: Shared<Option<MemStorage>>,
//! }
//! # impl Storage for MyStore {
//! #     fn initial_state(&self) -> Result<InitialState, StorageError> { self.memory.initial_state() }
//! #     fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> { self.memory.entries(request) }
//! #     fn term(&self, index: LogIndex) -> Result<Term, StorageError> { self.memory.term(index) }
//! #     fn first_index(&self) -> Result<LogIndex, StorageError> { self.memory.first_index() }
//! #     fn last_index(&self) -> Result<LogIndex, StorageError> { self.memory.last_index() }
//! #     fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> { self.memory.snapshot(request_index, to) }
//! # }
//! // impl Storage for MyStore { .. }
//!
//! struct MyStoreUnderTest;
//!
//! impl Subject for MyStoreUnderTest {
//!     type Store = MyStore;
//!     type Place = Shared<Option<MemStorage>>;
//!
//!     fn open(&self, disk: &Self::Place, members: &ConfState) -> Result<MyStore, StoreError> {
//!         let new = || MemStorage::with_voters(members.voters.iter().copied());
//!         let memory = disk.lock().clone().unwrap_or_else(new);
//!         Ok(MyStore { memory, disk: disk.clone() })
//!     }
//!
//!     fn write(&self, store: &mut MyStore, write: &Write) -> Result<(), StoreError> {
//!         write.apply_to(&mut store.memory)?;
//!         *store.disk.lock() = Some(store.memory.clone());
//!         Ok(())
//!     }
//!
//!     fn save_snapshot(&self, store: &mut MyStore, snapshot: &Snapshot) -> Result<(), StoreError> {
//!         store.memory.save_snapshot(snapshot.clone())?;
//!         *store.disk.lock() = Some(store.memory.clone());
//!         Ok(())
//!     }
//!
//!     fn compact(&self, store: &mut MyStore, through: LogIndex) -> Result<(), StoreError> {
//!         if through >= store.first_index()? {
//!             store.memory.compact(through)?;
//!             *store.disk.lock() = Some(store.memory.clone());
//!         }
//!         Ok(())
//!     }
//! }
//!
//! match Suite::default().run_all(&MyStoreUnderTest) {
//!     Ok(report) => println!("{report}"),
//!     Err(failures) => panic!("{failures}"),
//! }
//! ```
//!
//! The example uses [`Shared`], a place that is a value in memory. For a store on a disk, you have
//! three choices:
//!
//! * [`SimDisk`] gives the most thorough tests for a store that uses files. The store must access
//!   files through a small layer: a trait with open, read, write, rename and sync. Implement this
//!   layer for `SimDisk` and [`SimFile`]. The suite then simulates a crash at every operation.
//! * [`Directory`] contains real files. Use it if you cannot replace the disk of your store, for
//!   example for a database. [`RamDirectory`] checks the same, and waits for no fsync.
//! * You can implement [`Place`] yourself if your store has its own way to simulate crashes.
//!
//! `harness/tests/storage/` contains a store that is tested on a `SimDisk` and on a `Directory`. It
//! also contains about fifty stores with deliberate faults. For each fault, it names the test case
//! that finds the fault.
//!
//! # The tests
//!
//! * [`Suite::functional`] has one named test case for each rule of the contract.
//! * [`Suite::random`] makes random writes, snapshots, compactions and restarts. After each step,
//!   it compares the store with a simple model. If a sequence fails, the suite searches for a
//!   shorter one, and reports the seed.
//! * [`Suite::crashes`] also simulates a crash at every possible point. After the crash, the last
//!   completed write with `must_sync` and all writes before it must remain. Each later write must
//!   be either complete or lost. If a write is lost, all writes after it must be lost too. A node
//!   must be able to start, and the store must survive further writes and crashes.
//! * [`Suite::errors`] makes reads and writes fail. The store must report these errors, and a node
//!   must stop without damaging data.
//!
//! A log for many groups implements [`SharedLog`](almadia::multi::SharedLog). To test one, implement
//! [`SharedSubject`], and run [`Suite::shared_log`]. It uses the same places.
//!
//! A [`Failure`] contains the test case, the violated rule ([`Clause`]), the expected and the
//! actual result, and all steps. A [`Report`] contains the number of executed tests of each kind.
//! Check these numbers once. If [`Report::crashes_midway`] is zero, your place does not simulate
//! crashes during a write. Then the suite cannot find errors after such a crash.
//!
//! [`CheckedStorage`] checks the results of a store while a node uses it, in tests or in
//! production.

mod checked;
mod clause;
mod compare;
mod crashes;
mod directory;
mod errors;
mod failing;
mod failure;
mod finding;
mod functional;
mod memory;
mod model;
mod node;
mod place;
mod plan;
mod sequence;
mod session;
mod shared_log;
mod sim_disk;
mod suite;

use std::error::Error;

use almadia::{
    ConfState, Entries, HardState, LogIndex, MemStorage, MemStorageError, Ready, Snapshot, Storage,
};

pub(crate) use self::checked::check_acknowledged;
pub use self::checked::{Breach, CheckedStorage};
pub use self::clause::Clause;
pub use self::directory::{Directory, RamDirectory};
pub use self::failing::FailingReads;
pub use self::failure::{Failure, Failures, Report};
pub use self::memory::{MemStore, MemSubject};
pub use self::place::{Crash, Faults, Place, Shared, Unsynced};
pub use self::shared_log::SharedSubject;
pub use self::sim_disk::{SimDisk, SimFile};
pub use self::suite::Suite;

/// The error that a store under test returns.
pub type StoreError = Box<dyn Error + Send + Sync>;

/// The data of one [`Ready`] that must be persisted. It is one atomic write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// A snapshot from the leader, which replaces the stored log. Write the snapshot before
    /// `entries`, because the entries follow it.
    pub snapshot: Option<Snapshot>,
    /// The entries to append, as runs of consecutive entries. They replace all stored entries from
    /// the index of the first new entry on.
    pub entries: Vec<Entries>,
    /// The hard state to store, or `None` if it has not changed.
    pub hard_state: Option<HardState>,
    /// Whether the data must be durable when [`Subject::write`] returns. If `false`, the write
    /// contains at most a new commit index.
    pub must_sync: bool,
}

impl Write {
    /// Copies the data that must be persisted out of a `Ready`.
    #[must_use]
    pub fn of(ready: &Ready) -> Self {
        Self {
            snapshot: ready.snapshot.as_deref().cloned(),
            entries: ready.entries.clone(),
            hard_state: ready.hard_state,
            must_sync: ready.must_sync,
        }
    }

    /// Applies the write to a [`MemStorage`].
    ///
    /// # Errors
    ///
    /// Returns an error if the write does not fit the stored log. A part of the write may already
    /// be applied.
    pub fn apply_to(&self, memory: &mut MemStorage) -> Result<(), MemStorageError> {
        if let Some(snapshot) = &self.snapshot {
            memory.install_snapshot(snapshot.clone())?;
        }
        for run in &self.entries {
            memory.append(run)?;
        }
        if let Some(hard_state) = self.hard_state {
            memory.set_hard_state(hard_state);
        }
        Ok(())
    }
}

/// The operations of a log store under test. Implement this trait to run a [`Suite`] on your store.
///
/// Each method must do the same as your production code. The suite calls these methods in the same
/// order as a node and its run loop. If a method returns an error, the test case fails, unless the
/// suite itself caused the error.
pub trait Subject {
    /// The storage that the node reads.
    type Store: Storage;
    /// The place where the store keeps its data, for example a [`Directory`]. The data remains
    /// after a crash.
    type Place: Place;

    /// Opens the store at this place. Creates an empty log if there is no store, or if a crash has
    /// left only an incomplete store. `members` is the initial membership. It is empty for a node
    /// that will receive its membership in a snapshot.
    ///
    /// When a node starts, the suite restores the state machine from the last snapshot that was
    /// saved or installed. [`Storage::initial_state`] must return `members`, or the membership of
    /// the last installed snapshot if there is one. It may also return that of a later saved one.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot be opened.
    fn open(&self, place: &Self::Place, members: &ConfState) -> Result<Self::Store, StoreError>;

    /// Writes the data of one `Ready`. After this method returns, reads must reflect the write. If
    /// `must_sync` is set, the write must also be durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the write has failed, or if its result is uncertain. After an error, the
    /// suite drops the store without further reads or writes.
    fn write(&self, store: &mut Self::Store, write: &Write) -> Result<(), StoreError>;

    /// Makes several writes before the first one is acknowledged, as an asynchronous disk does.
    /// When this method returns, each write with `must_sync` must be durable. If a crash interrupts
    /// this method, some or all of the writes may be lost. If a write is lost, all writes after it
    /// must be lost too. Override this method if your store combines such writes. The default
    /// implementation makes the writes one by one.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    fn write_many(&self, store: &mut Self::Store, writes: &[Write]) -> Result<(), StoreError> {
        writes.iter().try_for_each(|write| self.write(store, write))
    }

    /// Saves a snapshot of the node's own state machine. The new snapshot is later than the
    /// previous one, and must be durable when the call returns. The log must not change.
    ///
    /// # Errors
    ///
    /// Returns an error if the snapshot was not saved, or if this is uncertain. After an error, the
    /// suite drops the store without further reads or writes.
    fn save_snapshot(&self, store: &mut Self::Store, snapshot: &Snapshot)
    -> Result<(), StoreError>;

    /// Compacts the log up to and including `through`. Does nothing if the log is already compacted
    /// up to that index. Entries that no snapshot covers must stay. If `through` includes such
    /// entries, return an error, or compact only the entries that a snapshot covers. A crash may
    /// undo the compaction.
    ///
    /// # Errors
    ///
    /// Returns an error if the store rejects the request.
    fn compact(&self, store: &mut Self::Store, through: LogIndex) -> Result<(), StoreError>;

    /// Returns whether [`compact`](Self::compact) may keep more entries than necessary, for example
    /// because the store removes only whole files.
    fn compacts_lazily(&self) -> bool {
        false
    }

    /// Returns the files in a [`Directory`] whose last bytes are not synced yet. By default, the
    /// suite assumes that all data is durable.
    fn unsynced(&self, store: &Self::Store) -> Vec<Unsynced> {
        let _ = store;
        Vec::new()
    }

    /// Gives the store time to load data. The suite calls this method when a read has returned
    /// [`StorageError::TemporarilyUnavailable`](almadia::StorageError::TemporarilyUnavailable). You
    /// can also do background work of the store here.
    fn wait(&self, store: &Self::Store) {
        let _ = store;
    }
}
