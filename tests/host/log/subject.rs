//! A log store with one group, as the storage suite uses it.

use almadia::{
    ConfState, Entries, EntriesRequest, InitialState, LogId, LogIndex, NodeId, Snapshot, Storage,
    StorageError, Term,
};
use almadia_harness::storage::{SimDisk, StoreError, Subject, Write};
use almadia_host::host_engine::{GroupStorage, write_ready, write_snapshot};
use almadia_host::log::{Batch, GroupId, Log, Options};

const GROUP: GroupId = GroupId(7);

/// Small files, so that the log uses many of them.
pub(crate) fn options() -> Options {
    let mut options = Options::default();
    options.segment_bytes = 512;
    options.max_bytes = 2048;
    options.allocation_bytes = 64;
    options.salt = 0x5EED;
    options
}

pub(crate) struct LogSubject;

pub(crate) struct Store {
    log: Log<SimDisk>,
    storage: GroupStorage<SimDisk>,
}

impl Store {
    fn write(&mut self, batch: &Batch) -> Result<(), StoreError> {
        self.log.write(batch)?;
        self.log.clean()?;
        Ok(())
    }
}

impl Storage for Store {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.storage.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.storage.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.storage.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.storage.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.storage.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.storage.snapshot(request_index, to)
    }
}

impl Subject for LogSubject {
    type Store = Store;
    type Place = SimDisk;

    fn open(&self, disk: &SimDisk, members: &ConfState) -> Result<Store, StoreError> {
        let log = Log::open(disk.clone(), options())?;
        let storage = GroupStorage::new(log.group(GROUP), members.clone());
        Ok(Store { log, storage })
    }

    fn write(&self, store: &mut Store, write: &Write) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        let snapshot = write.snapshot.as_ref();
        write_ready(
            &mut batch,
            GROUP,
            snapshot,
            &write.entries,
            write.hard_state,
        );
        store.write(&batch)
    }

    fn save_snapshot(&self, store: &mut Store, snapshot: &Snapshot) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        // Nothing is removed yet.
        let unneeded = store.log.group(GROUP).begins_after();
        write_snapshot(&mut batch, GROUP, snapshot, unneeded);
        store.write(&batch)
    }

    fn compact(&self, store: &mut Store, through: LogIndex) -> Result<(), StoreError> {
        let snapshot = store.storage.last_snapshot()?;
        let covered = snapshot.map_or(LogId::ZERO, |it| it.last_included);
        let index = through.min(covered.index);
        if index < store.first_index()? {
            return Ok(());
        }
        let term = store.term(index)?;
        let mut batch = Batch::default();
        batch.cut(GROUP, LogId { term, index });
        store.write(&batch)
    }
}
