//! What a [`Wal`](crate::Wal) stores in the log: its keys, and the batch for each kind of write.
//!
//! The keys differ from those of a host. The log itself and the count of starts use values of group
//! 0, so that group is never removed as a whole.

use almadia::multi::{Change, GroupId};
use almadia::{ConfState, Entries, HardState, LogId, LogIndex, Snapshot};
use almadia_proto::{Decode, Encode};

use crate::WalError;
use crate::files::Files;
use crate::log::{Batch, GroupLog, Log};

/// The group that also has the values of the whole log.
pub(crate) const ROOT: GroupId = GroupId(0);

/// The key of the number of starts (4 bytes), in `ROOT`.
const STARTS: u8 = 128;
/// The key of the `Record` of a replica in a set.
pub(crate) const RECORD: u8 = 129;
/// The key of the first members of a single node.
pub(crate) const MEMBERS: u8 = 130;
/// The key of the last snapshot of a single node.
pub(crate) const SNAPSHOT: u8 = 131;
const GROUP_KEYS: [u8; 3] = [RECORD, MEMBERS, SNAPSHOT];

/// At least the size of the headers of a usual change, and of an entry.
const CHANGE_BYTES: usize = 48;
const ENTRY_BYTES: usize = 9;

/// Returns whether a [`Wal`](crate::Wal) has written this log.
#[doc(hidden)]
pub fn is_of_wal<F: Files>(log: &Log<F>) -> bool {
    log.group(ROOT).value(STARTS).is_some()
}

/// Raises the number of starts durably, and returns it.
pub(crate) fn count_start<F: Files>(log: &mut Log<F>) -> Result<u32, WalError> {
    let last = match log.group(ROOT).value(STARTS) {
        Some(bytes) => bytes[..].try_into().ok().map(u32::from_le_bytes),
        None => Some(0),
    };
    let start = last.and_then(|it| it.checked_add(1));
    let start = start.ok_or(WalError::Starts)?;
    let mut batch = Batch::default();
    batch.put(ROOT, STARTS, &start.to_le_bytes());
    log.write(&batch)?;
    Ok(start)
}

fn size_of(entries: &Entries) -> usize {
    let sizes = entries
        .iter()
        .map(|it| it.payload.size_bytes() as usize + it.context.len() + ENTRY_BYTES);
    CHANGE_BYTES + sizes.sum::<usize>()
}

/// Encodes the changes of a set.
pub(crate) fn changes(changes: &[(GroupId, Change)]) -> Batch {
    let sizes = changes.iter().map(|(_, change)| {
        if let Change::Append(entries) = change {
            size_of(entries)
        } else {
            CHANGE_BYTES
        }
    });
    let mut batch = Batch::with_capacity(sizes.sum());
    for &(group, ref change) in changes {
        match change {
            Change::Append(entries) => batch.append(group, entries),
            Change::HardState(hard_state) => batch.set_hard_state(group, *hard_state),
            Change::BeginAfter(last) => batch.begin_after(group, *last),
            Change::Compact(last) => batch.cut(group, *last),
            Change::Record(record) => batch.put(group, RECORD, &record.encode()),
            Change::Clear => clear(&mut batch, group),
        }
    }
    batch
}

/// Removes all data of a group.
pub(crate) fn clear(batch: &mut Batch, group: GroupId) {
    if group != ROOT {
        return batch.remove(group);
    }
    batch.begin_after(group, LogId::ZERO);
    batch.set_hard_state(group, HardState::default());
    for key in GROUP_KEYS {
        batch.put(group, key, &[]);
    }
}

/// Encodes one write of a single node.
pub(crate) fn node_write(
    group: GroupId,
    snapshot: Option<&Snapshot>,
    entries: &[Entries],
    hard_state: Option<HardState>,
) -> Batch {
    let mut batch = Batch::with_capacity(CHANGE_BYTES + entries.iter().map(size_of).sum::<usize>());
    if let Some(snapshot) = snapshot {
        batch.begin_after(group, snapshot.last_included);
        batch.put(group, SNAPSHOT, &snapshot.encode());
    }
    for run in entries {
        batch.append(group, run);
    }
    if let Some(hard_state) = hard_state {
        batch.set_hard_state(group, hard_state);
    }
    batch
}

/// Returns whether a group has data, apart from the values of the whole log.
pub(crate) fn has_data<F: Files>(log: &GroupLog<F>) -> bool {
    GROUP_KEYS.iter().any(|&key| log.value(key).is_some())
        || log.last_index() > LogIndex::ZERO
        || log.hard_state() != HardState::default()
}

/// Stores the first members, unless the node has already begun with others or without any.
pub(crate) fn create<F: Files>(batch: &mut Batch, log: &GroupLog<F>, members: &ConfState) {
    if !has_data(log) && *members != ConfState::default() {
        batch.put(log.id(), MEMBERS, &members.encode());
    }
}

/// Returns the last entry that the stored snapshot contains.
pub(crate) fn snapshot_index<F: Files>(log: &GroupLog<F>) -> LogIndex {
    let snapshot = log.value(SNAPSHOT).and_then(|it| Snapshot::decode(it).ok());
    snapshot.map_or(LogIndex::ZERO, |it| it.last_included.index)
}

/// Removes the entries up to `through` that the stored snapshot contains.
pub(crate) fn compact<F: Files>(batch: &mut Batch, log: &GroupLog<F>, through: LogIndex) {
    let index = through.min(snapshot_index(log)).min(log.last_index());
    let (true, Ok(term)) = (index >= log.first_index(), log.term(index)) else {
        return;
    };
    batch.cut(log.id(), LogId { term, index });
}
