//! The storage suites of the harness, on a simulated disk with tiny files.

use almadia::multi::Change;
use almadia::{
    ConfState, Entries, EntriesRequest, InitialState, LogIndex, LogWrite, NodeId, Snapshot,
    Storage, StorageError, Term,
};
use almadia_harness::storage::{SharedSubject, SimDisk, StoreError, Subject, Suite, Write};
use almadia_wal::{GroupId, Pending, Shard, Wal, WalStorage};

use crate::common::{Disk, limited};

fn open(disk: &SimDisk) -> Result<Wal, StoreError> {
    let mut options = limited(2048);
    (options.allocation_bytes, options.salt) = (64, 0x5EED);
    let wal = Wal::open_on(Disk(disk.clone(), Default::default(), false), options)?;
    wal.clean().wait()?;
    Ok(wal)
}

/// Waits for the work, and for its cleaning. So the crashes interrupt both, and nothing else.
fn complete(wal: &Wal, work: Pending) -> Result<(), StoreError> {
    let cleaning = wal.clean();
    work.wait()?;
    Ok(cleaning.wait()?)
}

struct OneNode(GroupId);

struct Store(WalStorage, Wal);

impl Storage for Store {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.0.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.0.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.0.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.0.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.0.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.0.snapshot(request_index, to)
    }
}

impl Subject for OneNode {
    type Store = Store;
    type Place = SimDisk;

    fn open(&self, disk: &SimDisk, members: &ConfState) -> Result<Store, StoreError> {
        let wal = open(disk)?;
        complete(&wal, wal.create(self.0, members))?;
        Ok(Store(wal.storage(self.0), wal))
    }

    fn write(&self, Store(_, wal): &mut Store, write: &Write) -> Result<(), StoreError> {
        let write = LogWrite {
            snapshot: write.snapshot.as_ref(),
            entries: &mut write.entries.clone(),
            hard_state: write.hard_state,
            must_sync: write.must_sync,
        };
        complete(wal, wal.persist(self.0, &write))
    }

    fn save_snapshot(&self, store: &mut Store, snapshot: &Snapshot) -> Result<(), StoreError> {
        complete(&store.1, store.1.save_snapshot(self.0, snapshot))
    }

    fn compact(&self, store: &mut Store, through: LogIndex) -> Result<(), StoreError> {
        complete(&store.1, store.1.compact(self.0, through))
    }
}

#[test]
fn the_storage_of_a_node_passes() {
    let suite = Suite {
        sequences: 2,
        steps: 15,
        ..Suite::default()
    };
    let report = suite.run_all(&OneNode(GroupId(0)));
    let report = report.unwrap_or_else(|it| panic!("{it}"));
    println!("{report}");
    assert!(report.crashes_midway > 100 && report.failed_writes > 0);
}

struct ManyGroups;

impl SharedSubject for ManyGroups {
    type Log = Wal;
    type Shard = Shard;
    type Place = SimDisk;

    fn open(&self, disk: &SimDisk) -> Result<Wal, StoreError> {
        open(disk)
    }

    fn shards(&self, wal: &Wal) -> Vec<Shard> {
        (0..3).map(|it| wal.shard(it, 3)).collect()
    }

    fn write(&self, wal: &mut Wal, changes: &[(GroupId, Change)]) -> Result<(), StoreError> {
        complete(wal, wal.write_changes(changes))
    }
}

#[test]
fn the_shards_pass() {
    let suite = Suite {
        sequences: 4,
        steps: 60,
        ..Suite::default()
    };
    let report = suite.shared_log(&ManyGroups);
    let report = report.unwrap_or_else(|it| panic!("{it}"));
    println!("{report}");
    assert!(report.crashes_midway > 100 && report.failed_writes > 0);
}
