//! The position at which a node continues after a start.

use almadia::{Entries, LogId};

use crate::config::Config;
use crate::convert::entry_to_native;
use crate::disk::{first_known, term};
use crate::errors::{Error, Result, StorageError};
use crate::storage::{GetEntriesContext, Storage};

pub(crate) struct Start {
    /// The last entry that the `almadia` node counts as applied. Usually, this is the entry at [`Config::applied`]. But if the log
    /// begins after that entry, a snapshot contains all entries before the log.
    pub(crate) applied: LogId,
    /// The first entry of the log, if the application has not applied it, and the `almadia` node cannot use it: see
    /// [`first_known`].
    pub(crate) skipped: Option<Entries>,
}

impl Start {
    pub(crate) fn of<T: Storage>(config: &Config, store: &T) -> Result<Self> {
        let start = first_known(store)?.saturating_sub(1);
        let is_skipped = start >= store.first_index()? && config.applied < start;
        let skipped = is_skipped
            .then(|| committed_entry(store, start))
            .transpose()?;
        let index = config.applied.max(start);
        let term = match term(store, index) {
            // The end of the log is missing. The `almadia` node explains that.
            Err(Error::Store(StorageError::Unavailable)) => store.initial_state()?.hard_state.term,
            term => term?.ok_or(StorageError::Compacted)?,
        };
        let applied = LogId::new(term, index);
        Ok(Self { applied, skipped })
    }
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
