//! What a host takes over from the logs of others before a recovery.

use almadia::{Entries, Entry, HardState, LogId, LogIndex, Payload, Term};
use almadia_harness::storage::SimDisk;
use almadia_host::engine::recovery::{Reach, later_entries, take_over};
use almadia_host::log::{Batch, GroupId, Log, Options};

const GROUP: GroupId = GroupId(2);

/// Creates a log up to `last`. Entries up to `first` have term 1, and later ones `term`. The first
/// three are committed.
fn log(first: u64, term: u64, last: u64) -> Log<SimDisk> {
    let terms = (1..=last).map(|index| if index <= first { 1 } else { term });
    log_of(terms, 3)
}

/// Creates a log whose entries have these terms.
fn log_of(terms: impl IntoIterator<Item = u64>, committed: u64) -> Log<SimDisk> {
    let mut log = Log::open(SimDisk::default(), Options::default()).unwrap();
    let entry = |(term, index)| Entry {
        id: LogId::new(term, index),
        payload: Payload::Data(format!("{index}").into()),
        context: Default::default(),
    };
    let entries: Entries = terms.into_iter().zip(1..).map(entry).collect();
    let mut batch = Batch::default();
    batch.append(GROUP, &entries);
    let hard_state = HardState {
        current_term: entries.last_id().unwrap().term,
        voted_for: None,
        commit_index: LogIndex(committed),
    };
    batch.set_hard_state(GROUP, hard_state);
    log.write(&batch).unwrap();
    log
}

/// Lets a log take over what another one has. Returns its last entry, or `None` if that is
/// impossible.
fn merged(own: &mut Log<SimDisk>, other: &Log<SimDisk>) -> Option<LogId> {
    let reach = Reach::of(&own.group(GROUP)).unwrap();
    let other = other.group(GROUP);
    for later in later_entries(&other, &Reach::of(&other).unwrap(), &reach) {
        let batch = take_over(&own.group(GROUP), &later.unwrap())?;
        own.write(&batch).unwrap();
    }
    Some(Reach::of(&own.group(GROUP)).unwrap().last())
}

#[test]
fn the_later_log_counts() {
    // A longer log of the same term.
    let mut own = log(10, 1, 10);
    assert_eq!(merged(&mut own, &log(20, 1, 20)), Some(LogId::new(1, 20)));
    // A shorter log of a later term.
    assert_eq!(merged(&mut own, &log(5, 2, 8)), Some(LogId::new(2, 8)));
    assert_eq!(own.group(GROUP).hard_state().current_term, Term(2));
    // An earlier one.
    assert_eq!(merged(&mut own, &log(30, 1, 30)), Some(LogId::new(2, 8)));
}

/// The leader of term 3 has appended an entry, and has lost its leadership. A later leader has
/// committed the entry of term 2.
#[test]
fn a_committed_entry_counts_more_than_a_later_term() {
    let (committed, lost) = ([1, 1, 1, 2], [1, 1, 1, 3, 3]);
    let mut own = log_of(committed, 4);
    assert_eq!(merged(&mut own, &log_of(lost, 3)), Some(LogId::new(2, 4)));
    let mut own = log_of(lost, 3);
    assert_eq!(
        merged(&mut own, &log_of(committed, 4)),
        Some(LogId::new(2, 4))
    );
    // This host learns from the second one that its entry is committed, before it asks the third
    // one.
    let mut own = log_of(committed, 3);
    assert_eq!(
        merged(&mut own, &log_of(committed, 4)),
        Some(LogId::new(2, 4))
    );
    assert_eq!(merged(&mut own, &log_of(lost, 3)), Some(LogId::new(2, 4)));
}

/// A crash in the middle must not leave fewer entries than before.
#[test]
fn entries_that_are_the_same_are_not_written_again() {
    let (own, other) = (log(10, 1, 10), log(10, 2, 12).group(GROUP));
    let reach = Reach::of(&own.group(GROUP)).unwrap();
    let later: Vec<_> = later_entries(&other, &Reach::of(&other).unwrap(), &reach).collect();
    let [Ok(later)] = &*later else {
        panic!("{later:?}")
    };
    assert_eq!(later.entries.iter().next().unwrap().id.index, LogIndex(4));
    let batch = take_over(&own.group(GROUP), later).unwrap();
    let mut alone = Log::open(SimDisk::default(), Options::default()).unwrap();
    let mut expected = Batch::default();
    let new = later.entries.slice(7, 9);
    expected.append(GROUP, &new);
    let hard_state = HardState {
        current_term: Term(2),
        voted_for: None,
        commit_index: LogIndex(3),
    };
    expected.set_hard_state(GROUP, hard_state);
    assert_eq!(batch.size_bytes(), expected.size_bytes());
    alone.write(&batch).unwrap();
}

/// Its entries are only in its snapshot. Without an error, they would be missing in the new
/// cluster.
#[test]
fn a_later_log_without_entries_is_noticed() {
    let mut other = log(20, 1, 20);
    let mut batch = Batch::default();
    batch.cut(GROUP, LogId::new(1, 20));
    other.write(&batch).unwrap();
    assert_eq!(merged(&mut log(10, 1, 10), &other), None);
}
