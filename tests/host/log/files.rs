//! What the log makes of damaged, missing and foreign files, and of a disk that fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use almadia::{
    ConfState, Entries, EntriesRequest, Entry, HardState, LogId, LogIndex, Payload, Purpose,
    Storage as _, StorageError, Term,
};
use almadia_harness::storage::{Place, SimDisk, SimFile};
use almadia_host::host_engine::GroupStorage;
use almadia_host::log::{Batch, Directory, Files, GroupId, Log, LogError};

use super::subject::options;

const GROUP: GroupId = GroupId(1);

pub(crate) fn entry(term: u64, index: u64) -> Entry {
    Entry {
        id: LogId::new(term, index),
        payload: Payload::Data(format!("command {index}").into()),
        context: Default::default(),
    }
}

pub(crate) fn appended(group: GroupId, term: u64, indexes: std::ops::RangeInclusive<u64>) -> Batch {
    let mut batch = Batch::default();
    let entries: Entries = indexes.map(|index| entry(term, index)).collect();
    batch.append(group, &entries);
    batch
}

/// A log of some files in a real directory.
fn filled(directory: &std::path::Path) -> Vec<std::path::PathBuf> {
    let files = Directory::open(directory).unwrap();
    let mut log = Log::open(files, options()).unwrap();
    for index in 1..=40 {
        log.write(&appended(GROUP, 1, index..=index)).unwrap();
    }
    let mut paths: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path())
        .filter(|it| it.extension().is_some_and(|it| it == "log"))
        .collect();
    paths.sort();
    assert!(paths.len() > 3);
    paths
}

fn reopened(directory: &std::path::Path) -> Result<Log, LogError> {
    Log::open(Directory::open(directory).unwrap(), options())
}

/// Every changed bit is an error that names the file, unless it is in the last batch. That one
/// looks like an interrupted write.
#[test]
fn a_changed_bit_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let paths = filled(directory.path());
    let last = paths.last().unwrap();
    for path in &paths {
        let original = fs::read(path).unwrap();
        for at in (0..original.len()).step_by(7) {
            let mut damaged = original.clone();
            damaged[at] ^= 4;
            fs::write(path, &damaged).unwrap();
            match reopened(directory.path()) {
                Ok(log) => {
                    let last_index = log.group(GROUP).last_index();
                    // Between the frames there are unused bytes.
                    assert!(
                        last_index == LogIndex(40) || path == last && last_index == LogIndex(39)
                    );
                }
                Err(LogError::Damaged { file, .. }) => {
                    assert_eq!(Some(&*file), path.file_name().unwrap().to_str());
                }
                // A damaged version number.
                Err(LogError::Version { .. }) => assert!((12..16).contains(&at)),
                Err(error) => panic!("{error}"),
            }
        }
        fs::write(path, original).unwrap();
    }
    assert_eq!(
        reopened(directory.path())
            .unwrap()
            .group(GROUP)
            .last_index(),
        LogIndex(40)
    );
}

#[test]
fn a_missing_file_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let paths = filled(directory.path());
    for path in &paths {
        let content = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        let Err(LogError::Missing { file }) = reopened(directory.path()) else {
            panic!("{} is not reported as missing", path.display());
        };
        assert_eq!(Some(&*file), path.file_name().unwrap().to_str());
        fs::write(path, content).unwrap();
    }
    assert!(reopened(directory.path()).is_ok());
}

/// A reader finds damage that came after the log was opened.
#[test]
fn damage_is_found_when_entries_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let paths = filled(directory.path());
    let log = reopened(directory.path()).unwrap();
    let mut content = fs::read(&paths[0]).unwrap();
    let text = b"command 1";
    let at = content
        .windows(text.len())
        .position(|it| it == text)
        .unwrap();
    content[at] = b'C';
    fs::write(&paths[0], content).unwrap();
    let request = EntriesRequest::new(LogIndex(1), LogIndex(1), u64::MAX, Purpose::Apply);
    let error = log.group(GROUP).entries(&request).unwrap_err();
    assert!(error.to_string().contains("damaged at byte"), "{error}");
}

/// After each failed write or fsync, the same batch is written again, and the node crashes at any
/// point of that.
#[test]
fn a_failed_write_can_be_repeated() {
    for failing in 0..12 {
        let disk = SimDisk::default();
        let mut log = Log::open(disk.clone(), options()).unwrap();
        log.write(&appended(GROUP, 1, 1..=3)).unwrap();
        let faults = disk.faults().unwrap();
        faults.fail_writes_after(failing);
        let next = appended(GROUP, 1, 4..=6);
        let failed = log
            .write(&next)
            .and_then(|()| log.write(&appended(GROUP, 1, 7..=30)));
        faults.end();
        let group = log.group(GROUP);
        let written = group.last_index().0;
        assert_eq!(failed.is_err(), written < 30);
        disk.begin();
        log.write(&appended(GROUP, 2, written + 1..=written + 2))
            .unwrap();
        for number in 0..disk.crashes(&[]) {
            let crash = disk.crash(number, &[]).unwrap();
            let reopened = Log::open(crash.place, options()).unwrap();
            let last = reopened.group(GROUP).last_index().0;
            assert!(last >= written, "{}", crash.what);
            assert!(last == written + 2 || !crash.is_after, "{}", crash.what);
        }
    }
}

#[test]
fn values_survive_when_old_files_are_removed() {
    let disk = SimDisk::default();
    let mut log = Log::open(disk.clone(), options()).unwrap();
    let hard_state = HardState {
        current_term: Term(3),
        voted_for: almadia::NodeId::new(2),
        commit_index: LogIndex(0),
    };
    let mut batch = Batch::default();
    batch.set_hard_state(GroupId(2), hard_state);
    batch.put(GroupId(2), 9, b"value");
    log.write(&batch).unwrap();
    for index in 1..=200 {
        log.write(&appended(GROUP, 1, index..=index)).unwrap();
        if index % 10 == 0 {
            let mut batch = Batch::default();
            batch.cut(GROUP, LogId::new(1, index - 5));
            log.write(&batch).unwrap();
            assert_eq!(log.clean().unwrap(), []);
        }
    }
    assert!(disk.names().unwrap().len() < 6);
    let log = Log::open(disk, options()).unwrap();
    let group = log.group(GroupId(2));
    assert_eq!(group.hard_state(), hard_state);
    assert_eq!(group.value(9).as_deref(), Some(&b"value"[..]));
    assert_eq!(log.group(GROUP).first_index(), LogIndex(196));
    assert_eq!(log.group(GROUP).last_index(), LogIndex(200));
}

#[test]
fn a_reader_follows_a_group_that_is_removed_and_begins_again() {
    let mut log = Log::open(SimDisk::default(), options()).unwrap();
    let group = log.group(GROUP);
    assert_eq!(log.groups(), []);
    log.write(&appended(GROUP, 1, 1..=3)).unwrap();
    assert_eq!(log.groups(), [GROUP]);
    let mut batch = Batch::default();
    batch.remove(GROUP);
    log.write(&batch).unwrap();
    assert_eq!(log.groups(), []);
    assert_eq!(group.last_index(), LogIndex(0));
    log.write(&appended(GROUP, 2, 1..=2)).unwrap();
    assert_eq!(group.last_index(), LogIndex(2));
}

/// A disk whose directory has no room for another name, or cannot remove a name, once.
#[derive(Clone, Default)]
struct Crowded {
    disk: SimDisk,
    is_crowded: Arc<AtomicBool>,
    keeps: Arc<AtomicBool>,
}

impl Files for Crowded {
    type File = SimFile;

    fn names(&self) -> io::Result<Vec<String>> {
        Files::names(&self.disk)
    }

    fn open(&self, name: &str) -> io::Result<SimFile> {
        Files::open(&self.disk, name)
    }

    fn create(&self, name: &str) -> io::Result<SimFile> {
        Files::create(&self.disk, name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if to.ends_with(".log") && self.is_crowded.swap(false, Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Files::rename(&self.disk, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if name.ends_with(".log") && self.keeps.swap(false, Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Files::remove(&self.disk, name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.disk.sync_names()
    }
}

#[test]
fn a_log_opens_again_after_a_name_found_no_room() {
    let files = Crowded::default();
    let mut log = Log::open(files.clone(), options()).unwrap();
    for index in 1..=20 {
        files.is_crowded.store(true, Ordering::Relaxed);
        log.write(&appended(GROUP, 1, index..=index)).unwrap();
        log.reserve();
    }
    files.is_crowded.store(false, Ordering::Relaxed);
    let log = Log::open(files, options()).unwrap();
    assert_eq!(log.group(GROUP).last_index(), LogIndex(20));
}

#[test]
fn a_log_opens_again_after_an_old_file_could_not_be_removed() {
    let files = Crowded::default();
    let mut log = Log::open(files.clone(), options()).unwrap();
    for index in 1..=40 {
        log.write(&appended(GROUP, 1, index..=index)).unwrap();
    }
    let mut batch = Batch::default();
    batch.cut(GROUP, LogId::new(1, 38));
    log.write(&batch).unwrap();
    files.keeps.store(true, Ordering::Relaxed);
    assert!(log.clean().is_err());
    log.clean().unwrap();
    let log = Log::open(files, options()).unwrap();
    assert_eq!(log.group(GROUP).last_index(), LogIndex(40));
}

#[test]
fn a_node_asks_again_after_the_disk_could_not_be_read() {
    let disk = SimDisk::default();
    let mut log = Log::open(disk.clone(), options()).unwrap();
    log.write(&appended(GROUP, 1, 1..=5)).unwrap();
    let storage = GroupStorage::new(log.group(GROUP), ConfState::default());
    let request = EntriesRequest::new(LogIndex(1), LogIndex(5), u64::MAX, Purpose::Scan);
    let faults = disk.faults().unwrap();
    faults.fail_reads_after(0);
    let failed = storage.entries(&request);
    assert_eq!(failed, Err(StorageError::TemporarilyUnavailable));
    faults.end();
    assert_eq!(storage.entries(&request).unwrap().len(), 5);
}

fn vote_in(term: u64) -> Batch {
    let mut batch = Batch::default();
    let hard_state = HardState {
        current_term: Term(term),
        ..HardState::default()
    };
    batch.set_hard_state(GROUP, hard_state);
    batch
}

/// The log takes the reserve for a batch that does not fit into it.
#[test]
fn a_full_disk_takes_votes_after_a_large_batch() {
    let disk = SimDisk::default();
    let open = || Log::open(disk.clone(), options()).unwrap();
    let mut log = open();
    log.write(&appended(GROUP, 1, 1..=3)).unwrap();
    assert!(!log.is_disk_full());
    disk.set_capacity(Some(disk.used_bytes()));
    let large = appended(GROUP, 1, 4..=1000);
    assert!(log.write(&large).unwrap_err().is_disk_full());
    for term in 1..=3 {
        assert!(log.is_disk_full());
        log.write(&vote_in(term)).unwrap();
        assert!(log.write(&large).unwrap_err().is_disk_full());
        log = open();
    }
    assert_eq!(log.group(GROUP).hard_state().current_term, Term(3));
    assert_eq!(log.group(GROUP).last_index(), LogIndex(3));
}

/// Votes must become durable, and the log must open again, however often.
#[test]
fn a_full_disk_takes_small_writes() {
    let disk = SimDisk::default();
    let open = || {
        let mut options = options();
        options.segment_bytes = 4096;
        Log::open(disk.clone(), options).unwrap()
    };
    let mut log = open();
    log.write(&appended(GROUP, 1, 1..=10)).unwrap();
    assert!(!log.is_disk_full());
    disk.set_capacity(Some(disk.used_bytes()));
    let mut index = 10;
    while !log.is_disk_full() {
        index += 1;
        log.write(&appended(GROUP, 1, index..=index)).unwrap();
    }
    for start in 1..=5 {
        log = open();
        assert!(log.is_disk_full());
        log.write(&vote_in(start)).unwrap();
    }
    disk.set_capacity(None);
    log.reserve();
    assert!(!log.is_disk_full());
    log.write(&appended(GROUP, 1, index + 1..=index + 100))
        .unwrap();
    let group = open().group(GROUP);
    assert_eq!(group.last_index(), LogIndex(index + 100));
    assert_eq!(group.hard_state().current_term, Term(5));
}
