//! Starts, locks, and directories that a `Wal` must refuse.

use std::fs;
use std::path::Path;

use almadia_wal::log::{Batch, Directory, Log, LogError};
use almadia_wal::{GroupId, Wal, WalError};

use crate::common::{append, assert_log, limited};

fn open(path: &Path) -> Result<Wal, WalError> {
    Wal::open_with(path, limited(1 << 20))
}

#[test]
fn a_directory_is_in_use_until_the_last_clone_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("not/there/yet");
    let first = open(&path).unwrap();
    let (clone, _shard) = (first.clone(), first.shard(0, 1));
    drop(first);
    assert!(matches!(open(&path), Err(WalError::InUse(_))));
    // Only the drop waits for this write.
    drop(clone.write_changes(&[append(GroupId(1), 1, 5)]));
    drop(clone);
    let second = open(&path).unwrap();
    assert_eq!((second.start(), second.groups()), (2, vec![GroupId(1)]));
    assert_log(&second, GroupId(1), 1, 5);
}

#[test]
fn the_log_of_a_host_is_refused_and_stays_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let files = Directory::open(directory.path()).unwrap();
    let mut options = limited(1 << 20);
    (options.segment_bytes, options.allocation_bytes) = (4096, 64);
    let mut batch = Batch::default();
    batch.put(GroupId(0), 1, b"the metadata of a host");
    Log::open(files, options).unwrap().write(&batch).unwrap();
    fs::write(directory.path().join("lock"), "").unwrap();
    let content = || {
        let paths = fs::read_dir(directory.path())
            .unwrap()
            .map(|it| it.unwrap().path());
        std::collections::BTreeMap::from_iter(paths.map(|it| (it.clone(), fs::read(it).unwrap())))
    };
    let before = content();
    assert!(matches!(open(directory.path()), Err(WalError::OtherLog)));
    assert!(content() == before);
}

#[test]
fn a_file_is_no_directory() {
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(open(file.path()), Err(WalError::Directory { .. })));
}

#[test]
fn damage_of_the_last_write_is_noticed_after_a_normal_end() {
    let directory = tempfile::tempdir().unwrap();
    let wal = open(directory.path()).unwrap();
    wal.write_changes(&[append(GroupId(0), 1, 99)])
        .wait()
        .unwrap();
    drop(wal);
    let path = directory.path().join("0000000000000001.log");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(99).position(|it| it == [1; 99]).unwrap();
    bytes[at] = 2;
    fs::write(path, bytes).unwrap();
    let error = open(directory.path()).unwrap_err();
    assert!(matches!(error, WalError::Log(it) if matches!(*it, LogError::Damaged { .. })));
}

/// A later release must find its values under these keys.
#[test]
fn the_keys_stay() {
    use almadia::multi::{Change, Phase, Record};
    use almadia::{Applied, ConfState, NodeId};

    let directory = tempfile::tempdir().unwrap();
    let (wal, id) = (open(directory.path()).unwrap(), NodeId::new(9).unwrap());
    let record = Change::Record(Record {
        id,
        phase: Phase::Removed,
    });
    let members = ConfState::of_voters([id]);
    drop(wal.write_changes(&[(GroupId(1), record)]));
    drop(wal.create(GroupId(2), &members));
    drop(wal.save_snapshot(GroupId(3), &Applied::empty(members).snapshot("s")));
    drop(wal);
    let log = Log::open(Directory::open(directory.path()).unwrap(), limited(0)).unwrap();
    let values = [(0, 128), (1, 129), (2, 130), (3, 131)];
    let values = values.map(|(group, key)| log.group(GroupId(group)).value(key).unwrap().to_vec());
    let wanted: [&[u8]; 4] = [
        &[1, 0, 0, 0],
        &[8, 9, 16, 4],
        &[10, 1, 9],
        &[18, 5, 10, 3, 10, 1, 9, 10, 1, 115],
    ];
    assert_eq!(values, wanted);
}
