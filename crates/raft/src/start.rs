//! The position at which a node continues after a start.

use almadia::{Entries, LogId, Membership, Payload, StartError, Term};
use slog::Logger;

use crate::config::Config;
use crate::convert::{conf_state_to_native, entry_to_native};
use crate::disk::{first_known, repair, term};
use crate::eraftpb::HardState;
use crate::errors::{Error, Result, StorageError};
use crate::storage::{GetEntriesContext, RaftState, Storage};

pub(crate) struct Start {
    /// The last entry that the `almadia` node counts as applied. Usually, this is the entry at
    /// [`Config::applied`]. But if the log begins after that entry, a snapshot contains all entries
    /// before the log.
    pub(crate) applied: LogId,
    /// The first entry of the log, if the application has not applied it, and the `almadia` node
    /// cannot use it: see [`first_known`].
    pub(crate) skipped: Option<Entries>,
    /// The stored term and commit index if the log ends before that index, and otherwise zero. A
    /// log that is as up-to-date as this position has the missing entries.
    pub(crate) missing: LogId,
    /// Whether the node starts with another hard state than the stored one: see [`repair`].
    pub(crate) is_repaired: bool,
}

impl Start {
    pub(crate) fn of<T: Storage>(config: &Config, store: &T, logger: &Logger) -> Result<Self> {
        check_first_index(config.applied, store)?;
        let start = first_known(store)?.saturating_sub(1);
        let is_skipped = start >= store.first_index()? && config.applied < start;
        let skipped = is_skipped
            .then(|| committed_entry(store, start))
            .transpose()?;
        let index = config.applied.max(start);
        let stored = store.initial_state()?;
        let term = match index > store.last_index()? {
            // The end of the log is missing. The `almadia` node explains that, or waits for these
            // entries.
            true => stored.hard_state.term.max(1),
            false => term(store, index)?.ok_or(StorageError::Compacted)?,
        };
        let applied = LogId::new(term, index);
        check_hard_state(config, store, &stored)?;
        let mut repaired = stored.hard_state.clone();
        repair(&mut repaired, store)?;
        let missing = missing_commit(config.id, store, &stored)?;
        check_applied(config.applied, store, &repaired)?;
        if let Some(commit) = missing {
            repaired.commit = commit;
            slog::warn!(
                logger, "the log ends before the stored commit index, so the node waits for a leader with these entries; unless \
                         the program stores the hard state first, the disk has lost data: replace the node by one with a new id";
                "id" => config.id, "commit" => commit, "last_index" => store.last_index()?,
            );
        }
        Ok(Self {
            applied,
            skipped,
            missing: missing.map_or(LogId::ZERO, |commit| LogId::new(repaired.term, commit)),
            is_repaired: repaired != stored.hard_state,
        })
    }
}

/// Returns the stored commit index if the log ends before it, or an error if no other voter can
/// have these entries.
///
/// A program that stores the hard state first can crash before it has stored these entries. But the
/// disk can also have lost them after their acknowledgement. The node cannot tell which has
/// happened, so it waits for a leader that has them.
fn missing_commit<T: Storage>(id: u64, store: &T, stored: &RaftState) -> Result<Option<u64>> {
    let (commit, last) = (stored.hard_state.commit, store.last_index()?);
    if commit <= last {
        return Ok(None);
    }
    let members = last_members(store, stored)?;
    if members.voters().iter().map(|it| it.get()).eq([id]) {
        return Err(Error::other(format!(
            "the stored commit index is {commit}, but the log of the only voter ends at {last}: restore its disk from a backup, \
             or accept the loss of these entries and store {last} as the commit index"
        )));
    }
    Ok(Some(commit))
}

/// Returns the members after all changes in the log. Some programs do not store the result of an
/// applied change, but apply it again after each start.
fn last_members<T: Storage>(store: &T, stored: &RaftState) -> Result<Membership> {
    let members = Membership::try_from(&conf_state_to_native(&stored.conf_state));
    let mut members = members.map_err(Error::other)?;
    for index in store.first_index()?.max(1)..=store.last_index()? {
        for entry in &entry_at(store, index)? {
            if let Payload::Change(change) = &entry.payload {
                members = members.changed(change).unwrap_or(members);
            }
        }
    }
    Ok(members)
}

/// Returns an error if the state machine lacks entries that the log has removed. With the default
/// of 0, raft 0.7 assumes that the program has restored the snapshot.
fn check_first_index<T: Storage>(applied: u64, store: &T) -> Result<()> {
    let first = store.first_index()?;
    if 0 < applied && applied < first.saturating_sub(1) {
        return Err(Error::other(format!(
            "`Config::applied` is {applied}, but the log begins at {first}: restore the stored snapshot in the state machine, \
             and set `Config::applied` to its index"
        )));
    }
    Ok(())
}

/// Returns an error if the log may have another entry at the index `applied` than the state
/// machine. The node would commit it.
///
/// This happens if the program restores a snapshot, and crashes before it has replaced its log. A
/// node stores the term of a leader before it gets that leader's snapshot. So a log that ends in
/// the stored term agrees with each snapshot that the node has received.
fn check_applied<T: Storage>(applied: u64, store: &T, state: &HardState) -> Result<()> {
    let (commit, last) = (state.commit, store.last_index()?);
    if commit < applied && applied <= last && term(store, last)? < Some(state.term) {
        return Err(Error::other(format!(
            "`Config::applied` is {applied}, but the log is committed only up to {commit}, and its later entries may be outdated: \
             finish storing the snapshot that the state machine has restored, or replace the node by one with a new id; only if \
             the state machine has applied the entries of this log, and the disk has lost nothing, store {applied} as the commit \
             index"
        )));
    }
    Ok(())
}

/// Returns an error if a member has no hard state, and a crash during its first write cannot
/// explain this.
fn check_hard_state<T: Storage>(config: &Config, store: &T, stored: &RaftState) -> Result<()> {
    let (first, last) = (store.first_index()?.max(1), store.last_index()?);
    let voters = &stored.conf_state.voters;
    if stored.hard_state.term != 0 || last < first || voters.is_empty() {
        return Ok(());
    }
    let term_at = |index| term(store, index).map(Option::unwrap_or_default);
    // The first write of a single voter opens the next term. Other nodes can receive entries of any
    // term.
    let has_skipped_terms = *voters == [config.id] && term_at(first)? > term_at(first - 1)? + 1;
    if term_at(last)? > 1 && (config.applied >= first || has_skipped_terms) {
        return Err(Error::other(StartError::TermBehindLog {
            current_term: Term::ZERO,
            last_log: LogId::new(term_at(last)?, last),
        }));
    }
    Ok(())
}

fn committed_entry<T: Storage>(store: &T, index: u64) -> Result<Entries> {
    if store.initial_state()?.hard_state.commit < index {
        return Err(Error::other(format!(
            "the storage does not know the term of entry {}: set `Config::applied` to the last applied entry, or let \
             `Storage::term` return the term of the last entry that was removed",
            index - 1
        )));
    }
    entry_at(store, index)
}

fn entry_at<T: Storage>(store: &T, index: u64) -> Result<Entries> {
    let entries = store.entries(index, index + 1, None, GetEntriesContext::empty(false))?;
    entries.into_iter().map(entry_to_native).collect()
}
