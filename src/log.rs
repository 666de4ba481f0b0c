//! The log of a node: the entries in `Storage`, followed by the recent entries, which are still in
//! memory.
//!
//! Owns the first and the last position of the log, the rules of log matching (Raft 5.3), and the
//! commit index. Also records up to which index the embedder has received entries to persist, and
//! entries to apply. Knows nothing of roles, peers or messages. `raft/durability.rs` records up to
//! which index the log is durable, and callers pass in this index.

mod apply;
mod changes;
mod fetch;
mod incoming;
mod tail;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;

pub(crate) use self::changes::ChangeSearch;
pub(crate) use self::fetch::{Fetched, SCAN_STRIDE_BYTES};
use self::incoming::Incoming;
use self::tail::Tail;
use crate::entry::{Entries, Entry, Payload, Snapshot};
use crate::error::StartError;
use crate::outstanding::Outstanding;
use crate::reports::Reports;
use crate::storage::{Storage, StorageError};
use crate::types::{HardState, LogId, LogIndex, Term};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log<S> {
    storage: S,
    tail: Tail,
    /// The position before the first entry, when the log was opened or last replaced by a snapshot.
    /// Since then, `Storage` may have compacted some entries after this position.
    before_first: LogId,
    last: LogId,
    incoming: Option<Box<Incoming>>,
    commit_index: LogIndex,
    /// The index of the last entry that the embedder has received to persist.
    handed_out: LogIndex,
    /// The index of the last entry that the embedder has received to apply.
    applying: LogIndex,
    /// The entries that the embedder has received to apply, but has not reported as applied.
    outstanding: Outstanding,
    /// The last index that the embedder reported as applied (*lastApplied*).
    last_applied: LogIndex,
    /// Whether `Storage` could not return the next entries to apply. The node asks again after a
    /// tick.
    apply_waits: bool,
    pub(crate) reports: Reports,
    /// Whether this node is a witness. Only the log of a witness may contain entries without
    /// payloads.
    is_of_witness: bool,
}

impl<S: Storage> Log<S> {
    /// Opens the log, and checks its first and last position.
    ///
    /// `applied` is the last entry in the state machine. The stored commit index can be lower,
    /// because entries can be applied before the commit index is persisted. If `unpersisted` is
    /// set, entries can even be applied before they are persisted. Then a crash can leave a log
    /// that ends before `applied`, or has a different entry at that index. If `unpersisted` is not
    /// set, such a log is an error.
    pub(crate) fn open(
        storage: S,
        hard_state: &HardState,
        applied: LogId,
        unpersisted: bool,
        is_of_witness: bool,
    ) -> Result<Self, StartError> {
        let first_index = storage.first_index()?;
        let last_index = storage.last_index()?;
        if first_index.0 == 0 || last_index.next() < first_index || last_index > LogIndex::MAX {
            return Err(StorageError::Contract("first_index and last_index are no bounds").into());
        }
        let id_at = |index| storage.term(index).map(|term| LogId { term, index });
        let before_first = id_at(first_index.previous())?;
        let last = id_at(last_index)?;
        if !before_first.is_position() || !last.is_position() || last.term < before_first.term {
            return Err(StorageError::Contract("the terms at the log's ends make no sense").into());
        }
        let mut commit_index = hard_state.commit_index;
        // Snapshots contain only committed entries. A storage that installs a snapshot cannot raise
        // a commit index that carries the marker of a witness.
        if is_of_witness {
            commit_index = commit_index.max(before_first.index);
        }
        if commit_index < before_first.index || commit_index > last_index {
            return Err(StartError::CommitOutOfRange {
                commit_index,
                snapshot_index: before_first.index,
                last_index,
            });
        }
        if hard_state.current_term < last.term {
            return Err(StartError::TermBehindLog {
                current_term: hard_state.current_term,
                last_log: last,
            });
        }
        // Applied entries are committed, even if the stored commit index is lower. This node may be
        // the only one that still knows that they are committed.
        if applied.index > last_index && !unpersisted {
            return Err(StartError::AppliedBeyondLog {
                applied,
                last_index,
            });
        }
        if (before_first.index..=last_index).contains(&applied.index) {
            let found = id_at(applied.index)?;
            if found == applied {
                commit_index = commit_index.max(applied.index);
            } else if !unpersisted || commit_index >= applied.index {
                return Err(StartError::AppliedDiffers { applied, found });
            }
        }
        let applied = applied.index.max(before_first.index);
        Ok(Self {
            storage,
            tail: Tail::starting_at(last_index.next()),
            before_first,
            last,
            incoming: None,
            commit_index,
            handed_out: last_index,
            applying: applied,
            outstanding: Outstanding::default(),
            last_applied: applied,
            apply_waits: false,
            reports: Reports::default(),
            is_of_witness,
        })
    }

    pub(crate) const fn storage(&self) -> &S {
        &self.storage
    }

    pub(crate) const fn storage_mut(&mut self) -> &mut S {
        &mut self.storage
    }

    pub(crate) fn into_storage(self) -> S {
        self.storage
    }

    /// Returns the log id of the last entry, which may not be persisted yet.
    pub(crate) const fn last(&self) -> LogId {
        self.last
    }

    pub(crate) const fn last_index(&self) -> LogIndex {
        self.last.index
    }

    pub(crate) const fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    pub(crate) const fn last_applied(&self) -> LogIndex {
        self.last_applied
    }

    pub(crate) const fn applying(&self) -> LogIndex {
        self.applying
    }

    /// Returns whether this node has accepted a snapshot from the leader that is not durable yet.
    pub(crate) const fn is_installing_snapshot(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns whether the embedder has yet to receive a snapshot that has replaced the log.
    pub(crate) fn has_waiting_snapshot(&self) -> bool {
        self.incoming.as_ref().is_some_and(|it| !it.is_handed_out())
    }

    /// Returns the last index of the latest received snapshot, or the start of the opened log.
    pub(crate) const fn begins_after(&self) -> LogIndex {
        self.before_first.index
    }

    /// Returns whether the embedder must persist a snapshot before it can report `index` as
    /// applied. Entries that it had received to apply before the snapshot arrived do not depend on
    /// the snapshot.
    pub(crate) fn needs_unpersisted_snapshot(&self, index: LogIndex) -> bool {
        self.incoming
            .as_ref()
            .is_some_and(|incoming| incoming.forbids(index))
    }

    /// Returns the term of the entry at `index`, or `None` if it was compacted or is after the end
    /// of the log.
    pub(crate) fn term(&self, index: LogIndex) -> Result<Option<Term>, StorageError> {
        if index == self.last.index {
            return Ok(Some(self.last.term));
        }
        if index == self.before_first.index {
            return Ok(Some(self.before_first.term));
        }
        if index > self.last.index || index < self.before_first.index {
            return Ok(None);
        }
        if let Some(term) = self.tail.term(index) {
            return Ok(Some(term));
        }
        self.stored_term(index)
    }

    /// Reads the term of an entry that is not in memory.
    #[cold]
    fn stored_term(&self, index: LogIndex) -> Result<Option<Term>, StorageError> {
        match self.storage.term(index) {
            Ok(term) if term > Term::ZERO && term <= self.last.term => Ok(Some(term)),
            Ok(_) => Err(StorageError::Contract("an entry has an impossible term")),
            Err(StorageError::Compacted) => Ok(None),
            Err(StorageError::Unavailable | StorageError::TemporarilyUnavailable) => Err(
                StorageError::Contract("the term of an entry inside the log is not there"),
            ),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the log contains an entry with this index and this term (Raft 5.3).
    pub(crate) fn holds(&self, id: LogId) -> Result<bool, StorageError> {
        Ok(self.term(id.index)? == Some(id.term))
    }

    /// Returns the log id at `index`, or zero if the log has no entry there.
    pub(crate) fn id_or_zero(&self, index: LogIndex) -> Result<LogId, StorageError> {
        Ok(self
            .term(index)?
            .map_or(LogId::ZERO, |term| LogId { term, index }))
    }

    /// Returns the first of the leader's `entries` that differs from a committed entry at the same
    /// index. A correct leader never sends such entries (Leader Completeness, Raft 5.4.3).
    pub(crate) fn conflict_with_committed(
        &self,
        entries: &Entries,
    ) -> Result<Option<LogId>, StorageError> {
        for entry in entries
            .iter()
            .take_while(|entry| entry.index() <= self.commit_index)
        {
            if self
                .term(entry.index())?
                .is_some_and(|term| term != entry.id.term)
            {
                return Ok(Some(entry.id));
            }
        }
        Ok(None)
    }

    /// Returns the last entry whose index and term are at most those of `limit`, or zero if it was
    /// compacted. After a rejected append, the follower passes `prev_log`. The leader passes the
    /// follower's result, and probes at its own result. So one rejection can skip a whole term
    /// (Raft 5.3).
    pub(crate) fn latest_not_after(&self, limit: LogId) -> Result<LogId, StorageError> {
        let mut index = limit.index.min(self.last.index);
        loop {
            match self.term(index)? {
                Some(term) if term <= limit.term => return Ok(LogId { term, index }),
                Some(_) => index = index.previous(),
                None => return Ok(LogId::ZERO),
            }
        }
    }

    /// Appends a proposal to the log of a leader, which never overwrites an entry
    /// (Leader Append-Only). Allocates memory before it calls `proposal`, so the new entry is built
    /// in place and not copied.
    pub(crate) fn append_proposal(
        &mut self,
        term: Term,
        proposal: impl FnOnce() -> (Payload, Bytes),
    ) -> LogId {
        let index = self.last.index.next();
        let id = LogId { term, index };
        self.tail.push(index, || {
            let (payload, context) = proposal();
            Entry {
                id,
                payload,
                context,
            }
        });
        self.last = id;
        id
    }

    /// Combines the latest proposals into one run of entries, so that they can be read.
    pub(crate) fn seal(&mut self) {
        self.tail.seal();
    }

    /// Appends the leader's entries that this log does not contain yet, and leaves `entries` empty.
    /// The log must contain the entry before `entries`.
    ///
    /// If an entry in this log differs from the leader's entry at the same index, removes it and
    /// all later entries, and returns the last index that remains. Otherwise removes nothing. Even
    /// entries after the end of `entries` stay, because the leader's message can be old.
    pub(crate) fn append_from_leader(
        &mut self,
        entries: &mut Entries,
    ) -> Result<Option<LogIndex>, StorageError> {
        let (Some(mut first), Some(last)) = (entries.first_id(), entries.last_id()) else {
            return Ok(None);
        };
        let mut kept = None;
        // Usually all entries are new.
        if first.index <= self.last.index {
            self.drop_known(entries)?;
            first = match entries.first_id() {
                Some(first) => first,
                None => return Ok(None),
            };
            kept = self.truncate_from(first.index);
        }
        self.tail.push_run(first.index, take(entries));
        self.last = last;
        Ok(kept)
    }

    /// Removes the entries at the beginning of `entries` that this log already contains.
    fn drop_known(&self, entries: &mut Entries) -> Result<(), StorageError> {
        let mut known = 0;
        for entry in &*entries {
            if !self.holds(entry.id)? {
                break;
            }
            known += 1;
        }
        entries.narrow(known, entries.len());
        Ok(())
    }

    /// Removes all entries from `index` on. If there were any, returns the last remaining index.
    fn truncate_from(&mut self, index: LogIndex) -> Option<LogIndex> {
        assert!(
            index > self.commit_index,
            "a committed entry must not be removed"
        );
        if index > self.last.index {
            return None;
        }
        let kept = index.previous();
        self.tail.sealed_mut().truncate_from(index);
        self.handed_out = self.handed_out.min(kept);
        Some(kept)
    }

    /// Replaces the whole log with a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        let last = snapshot.last_included;
        assert!(
            last.index >= self.commit_index,
            "a snapshot must contain all committed entries"
        );
        self.tail.sealed_mut().restart_at(last.index.next());
        self.before_first = last;
        self.last = last;
        self.commit_index = last.index;
        self.handed_out = last.index;
        let incoming = Incoming::new(snapshot, self.incoming.as_deref(), self.applying);
        self.incoming = Some(Box::new(incoming));
    }

    /// Raises the commit index to `index`. Never lowers it.
    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        assert!(
            index <= self.last.index,
            "the commit index must be in the log"
        );
        self.commit_index = self.commit_index.max(index);
    }

    /// Returns whether there are entries or a snapshot to persist that the embedder has not
    /// received yet.
    pub(crate) fn has_unpersisted(&self) -> bool {
        self.handed_out < self.last.index
            || self
                .incoming
                .as_ref()
                .is_some_and(|incoming| !incoming.is_handed_out())
    }

    /// Returns the snapshot that the embedder must persist and restore. Returns each snapshot only
    /// once.
    pub(crate) fn take_snapshot(&mut self) -> Option<Box<Snapshot>> {
        let snapshot = self.incoming.as_mut()?.hand_out()?;
        let index = snapshot.last_included.index;
        self.applying = index;
        // If the state machine was ahead of its log, the snapshot sets it back. Entries after the
        // snapshot are applied again once it is restored.
        if self.last_applied > index {
            self.last_applied = index.previous();
        }
        Some(snapshot)
    }

    /// Adds to `out` the entries that the embedder has not received to persist yet. Returns their
    /// last index, or `None` if there are none.
    pub(crate) fn take_unpersisted(&mut self, out: &mut Vec<Entries>) -> Option<LogIndex> {
        if self.handed_out >= self.last.index {
            return None;
        }
        self.tail.seal();
        let runs = self.tail.sealed();
        runs.read(self.handed_out.next(), self.last.index, u64::MAX, out);
        self.handed_out = self.last.index;
        Some(self.last.index)
    }

    /// Notes that the snapshot up to `index` is durable.
    pub(crate) fn snapshot_persisted(&mut self, index: LogIndex) {
        self.incoming.take_if(|incoming| incoming.persisted(index));
    }

    /// Returns whether a starting node can restore a snapshot that ends with `last_included`. The
    /// log must contain this entry, and the entry must not be before `last_applied`.
    pub(crate) fn restores(&self, last_included: LogId) -> Result<bool, StorageError> {
        Ok(last_included.index >= self.last_applied && self.holds(last_included)?)
    }

    /// Notes that a starting node has restored a snapshot up to `index`, which counts as committed.
    pub(crate) fn restored_at_start(&mut self, index: LogIndex) {
        self.commit_to(index);
        self.applying = self.applying.max(index);
    }

    /// Returns whether any entry of the log is in memory.
    pub(crate) const fn is_in_memory(&self) -> bool {
        self.tail.first().0 <= self.last.index.0
    }

    /// Returns whether [`release`](Self::release) may find entries to remove from memory.
    pub(crate) fn may_release(&self, persisted: LogIndex, max_tail_bytes: u64) -> bool {
        self.tail.first() <= persisted.min(self.applying) || self.tail.bytes() > max_tail_bytes
    }

    /// Removes each entry from memory if it is persisted, the embedder has received it to apply,
    /// and no peer needs it (it is before `needed_from`). If more than `max_tail_bytes` remain,
    /// removes all persisted entries. Does nothing while a snapshot from the leader is not durable
    /// yet.
    pub(crate) fn release(
        &mut self,
        persisted: LogIndex,
        needed_from: LogIndex,
        max_tail_bytes: u64,
    ) {
        if self.incoming.is_some() {
            return;
        }
        let unneeded = needed_from.previous().min(self.applying);
        self.tail.release_through(persisted.min(unneeded));
        if self.tail.bytes() > max_tail_bytes {
            self.tail.release_through(persisted);
        }
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        self.outstanding.give_back_buffers();
        self.tail.give_back_buffers();
    }

    /// Returns the size of all uncommitted entries in bytes, or `None` if `Storage` cannot return
    /// them now.
    pub(crate) fn uncommitted_bytes(&self) -> Result<Option<u64>, StorageError> {
        let mut index = self.commit_index.next();
        let mut bytes = 0_u64;
        while index <= self.last.index {
            match self.scan(index)? {
                Fetched::Entries(entries) => {
                    bytes = bytes.saturating_add(entries.size_bytes());
                    index = entries.last_id().map_or(index, |id| id.index).next();
                }
                Fetched::Compacted | Fetched::NotYet => return Ok(None),
            }
        }
        Ok(Some(bytes))
    }

    /// Returns the last index that `Storage` has compacted.
    pub(crate) fn compacted_through(&self) -> Result<LogIndex, StorageError> {
        Ok(self
            .storage
            .first_index()?
            .previous()
            .max(self.before_first.index))
    }

    /// Returns whether all entries after `index` are in memory.
    pub(crate) const fn goes_on_in_memory_from(&self, index: LogIndex) -> bool {
        index.next().0 >= self.tail.first().0
    }

    /// Returns whether the log still contains the entries after `index`. If so, the leader can send
    /// them.
    pub(crate) fn goes_on_from(&self, index: LogIndex) -> Result<bool, StorageError> {
        let is_there = self.goes_on_in_memory_from(index) || index >= self.compacted_through()?;
        Ok(is_there && self.term(index)?.is_some())
    }
}
