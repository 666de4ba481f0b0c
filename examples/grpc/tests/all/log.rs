//! The storage suite of `almadia-harness`, and the rules of the log that it does not check.

use std::{fs, slice};

use almadia::{
    ConfState, Entry, HardState, LogId, LogIndex, NodeId, Payload, Snapshot, Storage, Term,
};
use almadia_harness::storage::{self, Place, RamDirectory, StoreError, Subject, Suite};
use grpc_store::log::{Log, Write};

struct Redb;

impl Subject for Redb {
    type Store = Log;
    type Place = RamDirectory;

    fn open(&self, place: &RamDirectory, members: &ConfState) -> Result<Log, StoreError> {
        if place.path().read_dir()?.next().is_none() {
            let first = Snapshot {
                last_included: LogId::ZERO,
                conf_state: members.clone(),
                data: "".into(),
            };
            Log::create(place.path(), b"", &first)?;
        }
        Ok(Log::open(place.path())?)
    }

    fn write(&self, log: &mut Log, write: &storage::Write) -> Result<(), StoreError> {
        self.write_many(log, slice::from_ref(write))
    }

    fn write_many(&self, log: &mut Log, writes: &[storage::Write]) -> Result<(), StoreError> {
        let writes = writes.iter().cloned().map(|write| Write::Ready {
            snapshot: write.snapshot,
            entries: write.entries,
            hard_state: write.hard_state,
        });
        Ok(log.write(&Vec::from_iter(writes))?)
    }

    fn save_snapshot(&self, log: &mut Log, snapshot: &Snapshot) -> Result<(), StoreError> {
        Ok(log.write([&Write::Snapshot(snapshot.clone())])?)
    }

    fn compact(&self, log: &mut Log, through: LogIndex) -> Result<(), StoreError> {
        Ok(log.write([&Write::Compact(through)])?)
    }
}

#[test]
fn the_log_passes_the_storage_suite() {
    match Suite::default().run_all(&Redb) {
        Ok(report) => println!("{report}"),
        Err(failures) => panic!("{failures}"),
    }
}

fn snapshot(index: u64) -> Snapshot {
    Snapshot {
        last_included: LogId::new(1, index),
        conf_state: ConfState::of_voters(NodeId::new(1)),
        data: index.to_string().into(),
    }
}

/// Returns the write of a `Ready` in term 1.
pub fn ready(snapshot: Option<Snapshot>, entries: Vec<Entry>, commit: u64) -> Write {
    let hard_state = HardState {
        current_term: Term(1),
        voted_for: None,
        commit_index: LogIndex(commit),
    };
    Write::Ready {
        snapshot,
        entries: vec![entries.into()],
        hard_state: Some(hard_state),
    }
}

#[test]
fn an_own_snapshot_does_not_replace_a_later_one_from_the_leader() {
    let place = RamDirectory::empty().unwrap();
    let log = Redb.open(&place, &ConfState::default()).unwrap();
    log.write(&[
        ready(Some(snapshot(9)), vec![], 9),
        Write::Snapshot(snapshot(5)),
    ])
    .unwrap();
    assert_eq!(
        log.snapshot(LogIndex::ZERO, NodeId::new(2).unwrap()),
        Ok(snapshot(9))
    );
}

#[test]
fn compaction_ends_at_the_stored_commit_index() {
    let place = RamDirectory::empty().unwrap();
    let log = Redb.open(&place, &ConfState::default()).unwrap();
    let entries = (1..=5).map(|index| Entry {
        id: LogId::new(1, index),
        payload: Payload::Data("command".into()),
        context: "".into(),
    });
    let append = ready(None, entries.collect(), 3);
    log.write(&[
        append,
        Write::Snapshot(snapshot(5)),
        Write::Compact(LogIndex(5)),
    ])
    .unwrap();
    assert_eq!(log.first_index(), Ok(LogIndex(4)));
}

#[test]
fn each_start_has_another_number_also_after_a_crash() {
    let place = RamDirectory::empty().unwrap();
    let log = Redb.open(&place, &ConfState::default()).unwrap();
    let crash = place.crash(0, &[]).unwrap();
    assert_eq!(
        Log::open(crash.place.path()).unwrap().starts,
        log.starts + 1
    );
}

/// redb must neither return the changed value, nor go back to the commit before it.
#[test]
fn a_log_with_a_damaged_write_does_not_open() {
    for (damaged, has_crashed) in [
        ("first", true),
        ("last", true),
        ("first", false),
        ("last", false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("log.redb");
        Log::create(directory.path(), b"", &snapshot(1)).unwrap();
        let log = Log::open(directory.path()).unwrap();
        for (index, name) in [(2, "first"), (3, "last")] {
            let entry = Entry {
                id: LogId::new(1, index),
                payload: Payload::Data(format!("{name} command").into()),
                context: "".into(),
            };
            log.write([&ready(None, vec![entry], 1)]).unwrap();
        }
        let at_crash = fs::read(&file).unwrap();
        drop(log);
        let mut bytes = if has_crashed {
            at_crash
        } else {
            fs::read(&file).unwrap()
        };
        fs::write(&file, &bytes).unwrap();
        assert_eq!(
            Log::open(directory.path()).unwrap().last_index(),
            Ok(LogIndex(3))
        );

        let text = format!("{damaged} command");
        while let Some(at) = bytes
            .windows(text.len())
            .position(|it| it == text.as_bytes())
        {
            bytes[at] ^= 1;
        }
        fs::write(&file, &bytes).unwrap();
        let error = Log::open(directory.path())
            .err()
            .expect("the damage is found");
        assert!(error.to_string().contains("corrupted"), "{error}");
    }
}
