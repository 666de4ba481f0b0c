//! The expected content of a shared log, and its comparison with the readers.

use std::collections::BTreeMap;
use std::fmt::Debug;

use almadia::multi::{Change, GroupId, Record, SharedLog};
use almadia::{
    EntriesRequest, Entry, HardState, LogId, LogIndex, Purpose, Storage, StorageError, Term,
};

use super::Checked;
use crate::storage::Clause;
use crate::storage::compare::MAX_RETRIES;
use crate::storage::failure::Mismatch;

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) begins_after: LogId,
    pub(super) entries: Vec<Entry>,
    pub(super) hard_state: HardState,
    record: Option<Record>,
}

impl Group {
    pub(super) fn last(&self) -> LogId {
        self.entries.last().map_or(self.begins_after, |it| it.id)
    }

    /// Returns a term that no entry or vote of the group exceeds.
    pub(super) fn term(&self) -> Term {
        let known = self.last().term.max(self.hard_state.current_term);
        known.max(Term(1))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model(BTreeMap<GroupId, Group>);

fn same<T: Debug + PartialEq>(clause: Clause, what: &str, wanted: T, found: T) -> Checked {
    let expected = || format!("{what} is {wanted:?}");
    match wanted == found {
        true => Ok(()),
        false => Err(Mismatch::new(clause, expected(), format!("{found:?}"))),
    }
}

impl Model {
    pub(super) fn group(&self, group: GroupId) -> Group {
        self.0.get(&group).cloned().unwrap_or_default()
    }

    pub(super) fn apply(&mut self, (group, change): &(GroupId, Change)) {
        let group = self.0.entry(*group).or_default();
        match change {
            Change::Append(entries) => {
                let first = entries.first().map_or(LogIndex::MAX, |it| it.id.index);
                group.entries.retain(|it| it.id.index < first);
                group.entries.extend_from_slice(entries);
            }
            Change::HardState(hard_state) => group.hard_state = *hard_state,
            Change::BeginAfter(last) => (group.begins_after, group.entries) = (*last, Vec::new()),
            Change::Compact(last) => {
                group.begins_after = *last;
                group.entries.retain(|it| it.id.index > last.index);
            }
            Change::Record(record) => group.record = Some(record.clone()),
            Change::Clear => *group = Group::default(),
        }
    }

    pub(super) fn check_records(
        &self,
        shard: &impl SharedLog,
        owns: impl Fn(GroupId) -> bool,
    ) -> Checked {
        let own = self.0.iter().filter(|it| owns(*it.0));
        let wanted = own.filter_map(|(&id, group)| Some((id, group.record.clone()?)));
        let mut found = shard.records();
        found.iter_mut().for_each(|it| it.sort_by_key(|it| it.0));
        same(Clause::Records, "records()", Ok(wanted.collect()), found)
    }

    pub(super) fn check_group(&self, id: GroupId, log: &impl Storage, wait: &dyn Fn()) -> Checked {
        let checked = self.group(id).check(log, wait);
        checked.map_err(|it| it.when(&format!("in group {id}")))
    }
}

impl Group {
    fn check(&self, log: &impl Storage, wait: &dyn Fn()) -> Checked {
        let (before, last) = (self.begins_after.index, self.last().index);
        let hard_state = log.initial_state().map(|it| it.hard_state);
        same(
            Clause::HardState,
            "the hard state",
            Ok(self.hard_state),
            hard_state,
        )?;
        same(
            Clause::FirstIndex,
            "first_index()",
            Ok(before.next()),
            log.first_index(),
        )?;
        same(
            Clause::LastIndex,
            "last_index()",
            Ok(last),
            log.last_index(),
        )?;
        let term = |clause, index, wanted| {
            same(clause, &format!("term({index})"), wanted, log.term(index))
        };
        for id in self
            .entries
            .iter()
            .map(|it| it.id)
            .chain([self.begins_after])
        {
            term(Clause::Term, id.index, Ok(id.term))?;
        }
        term(
            Clause::TermUnavailable,
            last.next(),
            Err(StorageError::Unavailable),
        )?;
        if before > LogIndex::ZERO {
            term(
                Clause::TermCompacted,
                before.previous(),
                Err(StorageError::Compacted),
            )?;
        }
        self.check_entries(log, wait)
    }

    fn check_entries(&self, log: &impl Storage, wait: &dyn Fn()) -> Checked {
        let (before, last) = (self.begins_after.index, self.last().index);
        let read = |first, last, max_bytes| {
            let request = EntriesRequest::new(first, last, max_bytes, Purpose::Apply);
            for _ in 0..MAX_RETRIES {
                match log.entries(&request) {
                    Err(StorageError::TemporarilyUnavailable) => wait(),
                    result => return result,
                }
            }
            Err(StorageError::TemporarilyUnavailable)
        };
        if before > LogIndex::ZERO {
            let what = format!("the error of entries() from {before}");
            let found = read(before, last, u64::MAX).err();
            same(
                Clause::EntriesCompacted,
                &what,
                Some(StorageError::Compacted),
                found,
            )?;
        }
        let mut rest = &self.entries[..];
        while let Some(first) = rest.first() {
            let what = format!("entries() from {}", first.id.index);
            let found = read(first.id.index, last, u64::MAX).map(|it| it.to_vec());
            let count = found.as_ref().map_or(1, Vec::len).clamp(1, rest.len());
            same(Clause::Entries, &what, Ok(rest[..count].to_vec()), found)?;
            rest = &rest[count..];
        }
        if let Some(entry) = self.entries.get(self.entries.len() / 2) {
            let what = format!(
                "entries() from {}, with a limit of 0 bytes,",
                entry.id.index
            );
            let found = read(entry.id.index, last, 0).map(|it| it.to_vec());
            same(Clause::MaxBytes, &what, Ok(vec![entry.clone()]), found)?;
        }
        Ok(())
    }
}
