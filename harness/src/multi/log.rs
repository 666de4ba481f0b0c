//! A log for many groups, in memory.
//!
//! Owns the meaning of each [`Change`]. Does not know the simulator.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia::multi::{Change, GroupId, Record, SharedLog};
use almadia::{
    Entries, EntriesRequest, Entry, HardState, InitialState, LogId, LogIndex, NodeId, Snapshot,
    Storage, StorageError, Term,
};

/// A [`SharedLog`] in memory. Its clones share their content: give one to the set, and
/// [`store`](Self::store) each batch in another one.
#[derive(Clone, Debug, Default)]
pub struct MemLog {
    content: Arc<Mutex<Content>>,
    start: u32,
    shard: Option<(usize, usize)>,
}

#[derive(Debug, Default)]
struct Content {
    groups: BTreeMap<GroupId, GroupLog>,
    starts: u32,
    crowded: Vec<(GroupId, LogIndex)>,
}

#[derive(Debug, Default)]
struct GroupLog {
    record: Option<Record>,
    hard_state: HardState,
    before_first: LogId,
    entries: VecDeque<Entry>,
}

impl GroupLog {
    fn last(&self) -> LogId {
        self.entries.back().map_or(self.before_first, |it| it.id)
    }

    /// Returns the number of entries up to and including `index`.
    fn count_through(&self, index: LogIndex) -> Result<usize, StorageError> {
        let count = index.0.checked_sub(self.before_first.index.0);
        let count = usize::try_from(count.ok_or(StorageError::Compacted)?).ok();
        let count = count.filter(|&it| it <= self.entries.len());
        count.ok_or(StorageError::Unavailable)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let at = self.count_through(index)?.checked_sub(1);
        Ok(at.map_or(self.before_first, |at| self.entries[at].id).term)
    }

    fn change(&mut self, change: &Change) -> Result<(), StorageError> {
        match change {
            Change::Append(entries) => {
                if let Some(first) = entries.first() {
                    let kept = self.count_through(first.index().previous())?;
                    self.entries.truncate(kept);
                    self.entries.extend(entries.iter().cloned());
                }
            }
            Change::HardState(hard_state) => self.hard_state = *hard_state,
            Change::BeginAfter(id) => (self.before_first, self.entries) = (*id, VecDeque::new()),
            Change::Compact(id) if id.index <= self.before_first.index => {}
            Change::Compact(id) => {
                if self.term(id.index)? != id.term {
                    return Err(StorageError::Unavailable);
                }
                self.entries.drain(..self.count_through(id.index)?);
                self.before_first = *id;
            }
            Change::Record(record) => self.record = Some(record.clone()),
            Change::Clear => *self = Self::default(),
        }
        Ok(())
    }
}

impl MemLog {
    /// Creates an empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the same log with a higher [`start`](SharedLog::start), for a restart of the set.
    #[must_use]
    pub fn reopened(&self) -> Self {
        let mut content = self.content();
        content.starts += 1;
        Self {
            start: content.starts,
            ..self.clone()
        }
    }

    /// Returns the same log for the set with the number `shard`, of `count` sets.
    #[must_use]
    pub fn shard(&self, shard: usize, count: usize) -> Self {
        Self {
            shard: Some((shard, count)),
            ..self.clone()
        }
    }

    /// Stores the [changes](almadia::multi::Writes::changes) of a batch.
    ///
    /// # Errors
    ///
    /// If a change names an entry that the log does not have. The earlier changes remain.
    pub fn store(&self, changes: &[(GroupId, Change)]) -> Result<(), StorageError> {
        let groups = &mut self.content().groups;
        let mut changes = changes.iter();
        changes.try_for_each(|(group, change)| groups.entry(*group).or_default().change(change))
    }

    /// Asks the set to compact all but the last `kept` entries of a group, at its next tick.
    pub fn crowd(&self, group: GroupId, kept: u64) {
        let last = self.read(group, |it| it.last().index);
        let index = LogIndex(last.0.saturating_sub(kept));
        self.content().crowded.push((group, index));
    }

    /// Returns the record of a group, with its hard state.
    pub(super) fn replica(&self, group: GroupId) -> Option<(Record, HardState)> {
        self.read(group, |it| Some((it.record.clone()?, it.hard_state)))
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read<T>(&self, group: GroupId, read: impl FnOnce(&GroupLog) -> T) -> T {
        read(self.content().groups.entry(group).or_default())
    }
}

impl SharedLog for MemLog {
    type Storage = MemReader;

    fn start(&self) -> u32 {
        self.start
    }

    fn owns(&self, group: GroupId) -> bool {
        self.shard.is_none_or(|(own, all)| group.shard(all) == own)
    }

    fn records(&self) -> Result<Vec<(GroupId, Record)>, StorageError> {
        let content = self.content();
        let own = content.groups.iter().filter(|it| self.owns(*it.0));
        let records = own.filter_map(|(&group, log)| Some((group, log.record.clone()?)));
        Ok(records.collect())
    }

    fn storage(&self, group: GroupId) -> MemReader {
        let log = self.clone();
        MemReader { log, group }
    }

    fn take_crowded(&mut self) -> Vec<(GroupId, LogIndex)> {
        let crowded = &mut self.content().crowded;
        let own;
        (own, *crowded) = take(crowded).into_iter().partition(|it| self.owns(it.0));
        own
    }
}

/// Reads one group of a [`MemLog`].
#[derive(Clone, Debug)]
pub struct MemReader {
    log: MemLog,
    group: GroupId,
}

impl Storage for MemReader {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState {
            hard_state: self.log.read(self.group, |it| it.hard_state),
            ..InitialState::default()
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.log.read(self.group, |log| {
            let start = log.count_through(request.first)?.checked_sub(1);
            let start = start.ok_or(StorageError::Compacted)?;
            let end = log.count_through(request.last)?.max(start);
            let entries = Vec::from_iter(log.entries.range(start..end).cloned());
            Ok(Entries::from(entries).prefix_within(request.max_bytes))
        })
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.read(self.group, |it| it.term(index))
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.log.read(self.group, |it| it.before_first.index.next()))
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.log.read(self.group, |it| it.last().index))
    }

    fn snapshot(&self, _: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        Err(StorageError::TemporarilyUnavailable)
    }
}
