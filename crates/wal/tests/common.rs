//! A simulated disk, and short forms of changes.

use std::io;
use std::sync::{Arc, Mutex};

use almadia::multi::Change;
use almadia::{Bytes, EntriesRequest, Entry, LogId, Payload, Purpose, Storage};
use almadia_harness::storage::{SimDisk, SimFile};
use almadia_wal::log::{File, Files};
use almadia_wal::{GroupId, Options, Wal};

pub(crate) fn limited(max_bytes: u64) -> Options {
    let mut options = Options::default();
    options.max_bytes = max_bytes;
    options
}

pub(crate) fn entry(group: GroupId, index: u64, bytes: usize) -> Entry {
    Entry {
        id: LogId::new(1, index),
        payload: Payload::Data(vec![(group.0 ^ index) as u8; bytes].into()),
        context: Bytes::new(),
    }
}

pub(crate) fn append(group: GroupId, index: u64, bytes: usize) -> (GroupId, Change) {
    (group, Change::Append([entry(group, index, bytes)].into()))
}

/// Checks that a group ends with this entry, and that its entries are those of `append`.
pub(crate) fn assert_log(wal: &Wal, group: GroupId, last: u64, bytes: usize) {
    let log = wal.storage(group);
    let (first, found) = (log.first_index().unwrap(), log.last_index().unwrap());
    assert_eq!(found.0, last, "group {group}");
    if first <= found {
        let all = EntriesRequest::new(first, found, u64::MAX, Purpose::Scan);
        let wanted = (first.0..=last).map(|it| entry(group, it, bytes));
        assert!(
            log.entries(&all).unwrap() == wanted.collect(),
            "group {group}"
        );
    }
}

/// A simulated disk or file. No fsync ends while the test holds the lock. The lock has the number
/// of writes to log files that existed before.
#[derive(Clone, Default)]
pub(crate) struct Disk<T = SimDisk>(pub(crate) T, pub(crate) Arc<Mutex<u64>>, pub(crate) bool);

impl Files for Disk {
    type File = Disk<SimFile>;

    fn names(&self) -> io::Result<Vec<String>> {
        let names = self.0.names()?.into_iter();
        Ok(names.map(|it| it.display().to_string()).collect())
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        Ok(Disk(
            self.0.open(name)?,
            self.1.clone(),
            name.ends_with(".log"),
        ))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        Ok(Disk(self.0.create(name)?, self.1.clone(), false))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_directory()
    }
}

impl File for Disk<SimFile> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.0.read_at(offset, buffer)? == buffer.len() {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.2 {
            *self.1.lock().unwrap() += 1;
        }
        self.0.write_at(offset, bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.0.resize(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.1.lock());
        self.0.sync()
    }
}
