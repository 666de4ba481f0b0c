//! The size of the log, while threads write to it.

use std::path::Path;
use std::thread;

use almadia::LogId;
use almadia::multi::{Change, SharedLog};
use almadia_harness::storage::{Place, RamDirectory};
use almadia_wal::{GroupId, Shard, Wal};

use crate::common::{append, assert_log, limited};

const MAX_BYTES: u64 = 128 << 10;
const ENTRY_BYTES: usize = 500;
const ROUNDS: u64 = 400;
const GROUPS: u64 = 8;
/// The threads meet after this number of rounds. One that has ended early would compact nothing.
const STEP: u64 = 5;

fn files(path: &Path, kind: &str) -> usize {
    let names = std::fs::read_dir(path)
        .unwrap()
        .map(|it| it.unwrap().path());
    names
        .filter(|it| it.extension().is_some_and(|it| it == kind))
        .count()
}

/// Four threads write about 13 times the limit, and compact some groups when they are asked.
fn fill(wal: &Wal, compacts: fn(GroupId) -> bool) {
    let work = |shard: &mut Shard, first: u64| {
        let own = Vec::from_iter((0..GROUPS).map(GroupId).filter(|&it| shard.owns(it)));
        for round in first..first + STEP {
            let mut changes = Vec::from_iter(own.iter().map(|&it| append(it, round, ENTRY_BYTES)));
            for (group, last) in shard.take_crowded() {
                assert!(own.contains(&group) && last.0 < round);
                let change = Change::Compact(LogId::new(1, last.0));
                changes.extend(compacts(group).then_some((group, change)));
            }
            wal.write_changes(&changes).wait().unwrap();
            let status = wal.status();
            assert!(status.size_bytes <= 2 * MAX_BYTES, "{status:?}");
            assert!(status.cleaning_failure.is_none(), "{status:?}");
            // This reads while files are copied and removed.
            if round % 20 == 0 {
                assert_log(wal, own[0], round, ENTRY_BYTES);
            }
        }
    };
    let mut shards = [0, 1, 2, 3].map(|index| wal.shard(index, 4));
    for first in (0..ROUNDS / STEP).map(|it| 1 + it * STEP) {
        thread::scope(|scope| {
            for shard in &mut shards {
                scope.spawn(move || work(shard, first));
            }
        });
    }
}

#[test]
fn groups_that_compact_keep_the_log_small() {
    let directory = RamDirectory::empty().unwrap();
    let open = || Wal::open_with(directory.path(), limited(MAX_BYTES)).unwrap();
    let wal = open();
    fill(&wal, |_| true);
    wal.clean().wait().unwrap();
    assert!(files(directory.path(), "log") + files(directory.path(), "kept") <= 8);
    drop(wal);
    let wal = open();
    (0..GROUPS).for_each(|it| assert_log(&wal, GroupId(it), ROUNDS, ENTRY_BYTES));
}

#[test]
fn groups_that_never_compact_move_into_kept_files() {
    let directory = RamDirectory::empty().unwrap();
    let open = || Wal::open_with(directory.path(), limited(MAX_BYTES)).unwrap();
    fill(&open(), |group| group.0 > 3);
    let wal = open();
    wal.clean().wait().unwrap();
    assert!(wal.status().size_bytes <= MAX_BYTES && wal.status().kept_files > 5);
    (0..GROUPS).for_each(|it| assert_log(&wal, GroupId(it), ROUNDS, ENTRY_BYTES));

    // They are still asked, once for each cleaning.
    let mut shard = wal.shard(0, 1);
    assert_eq!(shard.take_crowded()[0].0, GroupId(0));
    assert_eq!(shard.take_crowded(), []);

    // The list of the kept files and the count of starts outlast the removal of group 0.
    wal.remove(GroupId(0)).wait().unwrap();
    drop(wal);
    let wal = open();
    assert_eq!((wal.start(), wal.groups().len() as u64), (3, GROUPS - 1));
    assert_log(&wal, GroupId(0), 0, ENTRY_BYTES);
    assert_log(&wal, GroupId(1), ROUNDS, ENTRY_BYTES);

    let compact = |it| (GroupId(it), Change::Compact(LogId::new(1, ROUNDS)));
    drop(wal.write_changes(&Vec::from_iter((1..GROUPS).map(compact))));
    wal.clean().wait().unwrap();
    assert_eq!(
        (files(directory.path(), "kept"), wal.crowded()),
        (0, vec![])
    );
}
