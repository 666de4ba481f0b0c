//! What a host takes over from the logs of others before a recovery.

use almadia::{AppendEntries, Entries, Entry, HardState, LogId, LogIndex, Payload, Term};
use tempfile::TempDir;

use super::open_log;
use crate::log::{Batch, Directory, GroupId, Log};
use crate::storage::{LogExtent, take_over};

const GROUP: GroupId = GroupId(2);

/// Returns entries with these terms, from the index 1 on.
fn entries(terms: &[u64]) -> Entries {
    let entry = |(&term, index)| Entry {
        id: LogId::new(term, index),
        payload: Payload::Data(format!("{index}").into()),
        context: Default::default(),
    };
    terms.iter().zip(1..).map(entry).collect()
}

fn written(entries: &Entries, committed: u64) -> Batch {
    let mut batch = Batch::default();
    batch.append(GROUP, entries);
    let hard_state = HardState {
        current_term: entries.last_id().unwrap().term,
        voted_for: None,
        commit_index: LogIndex(committed),
    };
    batch.set_hard_state(GROUP, hard_state);
    batch
}

fn log(folder: &TempDir, terms: &[u64], committed: u64) -> Log<Directory> {
    let mut log = open_log(folder);
    log.write(&written(&entries(terms), committed)).unwrap();
    log
}

/// Returns the last entry of the log that counts, among logs with these terms and commit indexes.
fn latest(logs: &[(&[u64], u64)]) -> LogId {
    let extent = |&(terms, committed): &(&[u64], u64)| {
        let folder = TempDir::new().unwrap();
        LogExtent::of(&log(&folder, terms, committed).group(GROUP)).unwrap()
    };
    let extents = Vec::from_iter(logs.iter().map(extent));
    LogExtent::latest(&extents, |it| it).unwrap().last()
}

#[test]
fn the_later_log_counts() {
    assert_eq!(latest(&[(&[1; 20], 3), (&[1; 10], 3)]), LogId::new(1, 20));
    assert_eq!(
        latest(&[(&[1, 1, 1, 2], 3), (&[1; 30], 3)]),
        LogId::new(2, 4)
    );
}

/// The leader of term 3 has appended an entry, and has lost its leadership. A later leader has
/// committed the entry of term 2.
#[test]
fn a_committed_entry_counts_more_than_a_later_term() {
    let (committed, lost) = (&[1, 1, 1, 2][..], &[1, 1, 1, 3, 3][..]);
    assert_eq!(latest(&[(committed, 3), (lost, 3)]), LogId::new(3, 5));
    assert_eq!(latest(&[(committed, 4), (lost, 3)]), LogId::new(2, 4));
}

/// A crash in the middle must not leave fewer entries than before.
#[test]
fn entries_that_are_the_same_are_not_written_again() {
    let folder = TempDir::new().unwrap();
    let mut own = log(&folder, &[1; 5], 3);
    let all = entries(&[1, 1, 1, 1, 1, 2, 2]);
    let later = AppendEntries {
        prev_log: LogId::new(1, 3),
        entries: all.slice(3, 7),
        leader_commit: LogIndex(3),
    };
    let batch = take_over(&own.group(GROUP), &later).unwrap();
    assert_eq!(
        batch.size_bytes(),
        written(&all.slice(5, 7), 3).size_bytes()
    );
    own.write(&batch).unwrap();
    assert_eq!(own.group(GROUP).last_index(), LogIndex(7));
    assert_eq!(own.group(GROUP).hard_state().current_term, Term(2));
}

/// The entries are only in a snapshot. Without an error, they would be missing in the new cluster.
#[test]
fn a_later_log_without_entries_is_noticed() {
    let folder = TempDir::new().unwrap();
    let later = AppendEntries {
        prev_log: LogId::new(1, 20),
        entries: Entries::empty(),
        leader_commit: LogIndex(20),
    };
    assert!(take_over(&log(&folder, &[1; 10], 3).group(GROUP), &later).is_none());
}
