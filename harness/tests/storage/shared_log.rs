//! The suite for a log of many groups: a correct log passes, and each fault is found by its case.

use std::collections::BTreeMap;

use almadia::multi::{Change, GroupId, Record, SharedLog};
use almadia::{
    Entries, EntriesRequest, Entry, HardState, InitialState, LogId, LogIndex, NodeId, Snapshot,
    Storage, StorageError, Term,
};
use almadia_harness::storage::{Clause, Shared, SharedSubject, StoreError, Suite};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    ShortIds,
    AppendKeepsTail,
    BeginKeepsEntries,
    CompactLosesTerm,
    ClearKeepsVote,
    ClearComesLast,
    FirstRecordStays,
    RecordsOfAllShards,
    OwnsByRemainder,
    CrowdsOthers,
    StartUncounted,
    StartWrittenLate,
    WrittenAtClose,
    ReaderIsACopy,
}

#[derive(Clone, Default)]
struct Group {
    before: LogId,
    entries: BTreeMap<LogIndex, Entry>,
    hard_state: HardState,
    record: Option<Record>,
}

#[derive(Clone, Default)]
struct Data {
    starts: u32,
    groups: BTreeMap<GroupId, Group>,
}

struct Log {
    memory: Shared<Data>,
    disk: Shared<Data>,
}

impl Drop for Log {
    fn drop(&mut self) {
        *self.disk.lock() = self.memory.lock().clone();
    }
}

const SHARDS: usize = 3;

struct Shard(Bug, usize, Shared<Data>);

struct Reader(GroupId, Shared<Data>);

impl Reader {
    fn group(&self) -> Group {
        let data = self.1.lock();
        data.groups.get(&self.0).cloned().unwrap_or_default()
    }
}

impl Storage for Reader {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState {
            hard_state: self.group().hard_state,
            ..InitialState::default()
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let entry = self.group().entries.remove(&request.first);
        Ok([entry.ok_or(StorageError::Compacted)?].into())
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let group = self.group();
        match group.entries.get(&index) {
            Some(entry) => Ok(entry.id.term),
            None if index == group.before.index => Ok(group.before.term),
            None if index < group.before.index => Err(StorageError::Compacted),
            None => Err(StorageError::Unavailable),
        }
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.group().before.index.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        let group = self.group();
        Ok(*group.entries.keys().last().unwrap_or(&group.before.index))
    }

    fn snapshot(&self, _: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        Err(StorageError::TemporarilyUnavailable)
    }
}

impl SharedLog for Shard {
    type Storage = Reader;

    fn start(&self) -> u32 {
        self.2.lock().starts
    }

    fn owns(&self, group: GroupId) -> bool {
        match self.0 == Bug::OwnsByRemainder {
            true => group.0 % SHARDS as u64 == self.1 as u64,
            false => group.shard(SHARDS) == self.1,
        }
    }

    fn records(&self) -> Result<Vec<(GroupId, Record)>, StorageError> {
        let groups = self.2.lock().groups.clone().into_iter();
        let own = groups.filter(|it| self.owns(it.0) || self.0 == Bug::RecordsOfAllShards);
        Ok(own.filter_map(|(id, it)| Some((id, it.record?))).collect())
    }

    fn storage(&self, group: GroupId) -> Reader {
        if self.0 != Bug::ReaderIsACopy {
            return Reader(self.0.key(group), self.2.clone());
        }
        let copy = Shared::<Data>::default();
        *copy.lock() = self.2.lock().clone();
        Reader(group, copy)
    }

    fn take_crowded(&mut self) -> Vec<(GroupId, LogIndex)> {
        Vec::from_iter((self.0 == Bug::CrowdsOthers).then_some((GroupId(1), LogIndex(1))))
    }
}

impl Bug {
    fn key(self, group: GroupId) -> GroupId {
        match self == Self::ShortIds {
            true => GroupId(group.0 & u64::from(u32::MAX)),
            false => group,
        }
    }

    fn apply(self, group: &mut Group, change: Change) {
        match change {
            Change::Append(entries) => {
                if self != Self::AppendKeepsTail {
                    group.entries.split_off(&entries[0].id.index);
                }
                let entries = entries.iter().map(|it| (it.id.index, it.clone()));
                group.entries.extend(entries);
            }
            Change::HardState(hard_state) => group.hard_state = hard_state,
            Change::BeginAfter(last) => {
                group.before = last;
                let keeps = self == Self::BeginKeepsEntries;
                group.entries.retain(|&it, _| keeps && it > last.index);
            }
            Change::Compact(last) => {
                group.before = last;
                group.entries.retain(|&it, _| it > last.index);
                if self == Self::CompactLosesTerm {
                    group.before.term = Term(0);
                }
            }
            Change::Record(_) if self == Self::FirstRecordStays && group.record.is_some() => {}
            Change::Record(record) => group.record = Some(record),
            Change::Clear => {
                let old = std::mem::take(group);
                if self == Self::ClearKeepsVote {
                    group.hard_state = old.hard_state;
                }
            }
        }
    }
}

impl SharedSubject for Bug {
    type Log = Log;
    type Shard = Shard;
    type Place = Shared<Data>;

    fn open(&self, disk: &Shared<Data>) -> Result<Log, StoreError> {
        let (memory, disk) = (Shared::<Data>::default(), disk.clone());
        *memory.lock() = disk.lock().clone();
        memory.lock().starts += u32::from(*self != Self::StartUncounted);
        if *self != Self::StartWrittenLate {
            *disk.lock() = memory.lock().clone();
        }
        Ok(Log { memory, disk })
    }

    fn shards(&self, log: &Log) -> Vec<Shard> {
        Vec::from_iter((0..SHARDS).map(|it| Shard(*self, it, log.memory.clone())))
    }

    fn write(&self, log: &mut Log, changes: &[(GroupId, Change)]) -> Result<(), StoreError> {
        let mut changes = changes.to_vec();
        changes.sort_by_key(|it| *self == Self::ClearComesLast && it.1 == Change::Clear);
        let mut data = log.memory.lock();
        for (group, change) in changes {
            self.apply(data.groups.entry(self.key(group)).or_default(), change);
        }
        if *self != Self::WrittenAtClose {
            *log.disk.lock() = data.clone();
        }
        Ok(())
    }
}

const SUITE: Suite = Suite {
    sequences: 3,
    ..Suite::new()
};

#[test]
fn a_correct_shared_log_passes() {
    let report = SUITE.shared_log(&Bug::None);
    let report = report.unwrap_or_else(|it| panic!("{it}"));
    assert_eq!((report.cases, report.sequences), (14, 3));
    assert!(report.crashes > 100);
}

#[test]
fn each_fault_of_a_shared_log_is_found() {
    let faults = [
        (Bug::ShortIds, "groups_are_separate", Clause::Entries),
        (Bug::AppendKeepsTail, "append_replaces", Clause::LastIndex),
        (
            Bug::BeginKeepsEntries,
            "begin_before_the_end",
            Clause::LastIndex,
        ),
        (Bug::CompactLosesTerm, "compact", Clause::Term),
        (Bug::ClearKeepsVote, "clear", Clause::HardState),
        (Bug::ClearComesLast, "a_tombstone", Clause::Records),
        (
            Bug::FirstRecordStays,
            "the_last_record_counts",
            Clause::Records,
        ),
        (
            Bug::RecordsOfAllShards,
            "groups_are_separate",
            Clause::Records,
        ),
        (Bug::OwnsByRemainder, "an_empty_log", Clause::Owns),
        (Bug::CrowdsOthers, "an_empty_log", Clause::Owns),
        (Bug::StartUncounted, "an_empty_log", Clause::Start),
        (Bug::StartWrittenLate, "an_empty_log", Clause::Start),
        (Bug::WrittenAtClose, "append_continues", Clause::Batch),
        (
            Bug::ReaderIsACopy,
            "append_continues",
            Clause::ReflectsWrites,
        ),
    ];
    for (bug, case, clause) in faults {
        let failures = SUITE.shared_log(&bug).expect_err(&format!("{bug:?}"));
        let found = failures.of(case).map(|it| it.clause);
        assert_eq!(found, Some(clause), "{bug:?}: {failures}");
        assert!(failures.of("random").is_some(), "{bug:?}");
    }
}
