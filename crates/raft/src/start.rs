//! The position at which a node continues after a start.

use almadia::{Entries, LogId, StartError, Term};
use slog::Logger;

use crate::config::Config;
use crate::convert::entry_to_native;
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
        check_applied(config.applied, store, &repaired)?;
        if repaired.commit < stored.hard_state.commit {
            slog::warn!(logger, "{}", missing_commits(stored.hard_state.commit, store.last_index()?); "id" => config.id);
        }
        Ok(Self {
            applied,
            skipped,
            is_repaired: repaired != stored.hard_state,
        })
    }
}

/// Checks that the log reaches the stored commit index. raft 0.7 has no such function, but panics
/// without these entries.
///
/// [`RawNode::new`](crate::RawNode::new) only logs a warning, because a program that stores the
/// hard state first can crash before it stores the rest. If your program never stores the hard
/// state first, call this function before each start.
///
/// # Errors
///
/// Returns an error if committed entries or a snapshot are missing. Do not start the node then, but
/// replace it by one with a new id. Also returns the errors of the storage.
pub fn check_commit_index<T: Storage>(store: &T) -> Result<()> {
    let (commit, last) = (
        store.initial_state()?.hard_state.commit,
        store.last_index()?,
    );
    match commit <= last {
        true => Ok(()),
        false => Err(Error::other(missing_commits(commit, last))),
    }
}

fn missing_commits(commit: u64, last: u64) -> String {
    format!(
        "the stored commit index is {commit}, but the log ends at {last}: unless the program stores the hard state first, it has \
         lost entries or a snapshot, and you must replace the node by one with a new id"
    )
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
             the state machine has applied the entries of this log, store {applied} as the commit index"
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
    let entries = store.entries(index, index + 1, None, GetEntriesContext::empty(false))?;
    entries.into_iter().map(entry_to_native).collect()
}
