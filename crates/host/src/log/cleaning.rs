//! The removal of old log files.
//!
//! Decides which files are still needed, and which groups must be compacted before the oldest file can go.

use std::cmp::Reverse;
use std::io;

use almadia::{EntriesRequest, Purpose};

use super::record::{Batch, RUN_BYTES};
use super::{GroupId, KEPT, Log, LogError, NEW, Need, io_error, name_of};
use crate::files::{Files, remove_if_exists};

/// Entries that are copied out of an old file are written whenever they reach this size, in bytes.
const MOVED_BYTES: usize = 1024 * 1024;

impl<F: Files> Log<F> {
    /// Removes the log files that no group needs.
    ///
    /// If the log is still larger than [`Options::max_bytes`](super::Options::max_bytes), this method also tries to remove the
    /// oldest file. If only a few entries in this file are still needed, it copies them to the end of the log.
    ///
    /// Returns the groups that must be compacted, because they need too many old entries. The group with the most data comes
    /// first. Create a snapshot of each of these groups, and then [cut](Batch::cut) its log.
    ///
    /// # Errors
    ///
    /// If the disk fails. The log still contains all entries.
    pub fn clean(&mut self) -> Result<Vec<GroupId>, LogError> {
        let needs = self.clean_to(self.options.max_bytes, &|_| false, 0)?;
        Ok(needs.into_iter().map(|need| need.group).collect())
    }

    /// Like [`clean`](Self::clean), with another limit. Does not wait for the groups for which `is_stuck` returns true, but moves
    /// their entries into kept files. Begins no further kept file after `max_kept_bytes`.
    pub(crate) fn clean_to(
        &mut self,
        max_bytes: u64,
        is_stuck: &dyn Fn(GroupId) -> bool,
        max_kept_bytes: u64,
    ) -> Result<Vec<Need>, LogError> {
        self.tidy_kept()?;
        // Each entry moves at most once. If that is not enough, the groups need too much space.
        let (first_new, mut kept_bytes) = (self.next_number, 0);
        while let Some((&oldest, _)) = self.sizes.first_key_value() {
            let is_small = self.size_bytes() <= max_bytes;
            if self.sizes.len() == 1 {
                if is_small || oldest >= first_new {
                    break;
                }
                // The file that receives new entries cannot be removed.
                self.roll()?;
            }
            let users = self.users_of(oldest);
            if users.is_empty() {
                self.remove_segment(oldest)?;
                continue;
            }
            if is_small {
                break;
            }
            let (stuck, others): (Vec<Need>, _) = users.iter().partition(|it| is_stuck(it.group));
            let bytes = |needs: &[Need]| needs.iter().map(|it| it.bytes).sum::<u64>();
            let groups = |needs: &[Need]| needs.iter().map(|it| it.group).collect::<Vec<_>>();
            let few_bytes = self.options.segment_bytes / 4;
            if bytes(&others) > few_bytes || oldest >= first_new {
                return Ok(users);
            }
            let moved = if bytes(&users) > few_bytes {
                if kept_bytes >= max_kept_bytes {
                    return Ok(users);
                }
                kept_bytes += bytes(&stuck);
                self.keep(oldest, &groups(&stuck))?;
                others
            } else {
                users
            };
            self.copy_entries(oldest, &groups(&moved), Self::write)?;
        }
        Ok(Vec::new())
    }

    /// Returns the groups that have entries in a log file. The group with the most data comes first.
    fn users_of(&self, number: u64) -> Vec<Need> {
        let mut users = Vec::new();
        for (&group, index) in &*self.shared.groups.read() {
            let index = index.read();
            let runs = index.runs.iter().filter(|run| run.place.segment == number);
            let need = runs.fold(None, |need: Option<Need>, run| {
                let bytes = need.map_or(0, |it| it.bytes) + u64::from(run.length);
                let last = run.last();
                Some(Need { group, last, bytes })
            });
            users.extend(need);
        }
        users.sort_by_key(|need| Reverse(need.bytes));
        users
    }

    /// Continues the log in a new file.
    pub(super) fn roll(&mut self) -> Result<(), LogError> {
        let old = self.open.take();
        match self.begin_segment(&[]) {
            Ok(open) => self.open = Some(open),
            Err(error) => {
                drop(self.files.remove(NEW));
                // If the new file has its name, further writes to the old file would be ignored at the next start.
                let new = self.files.open(&name_of(self.next_number));
                let is_absent = new.is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
                self.open = old.filter(|_| is_absent);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Removes the oldest log file. The files are removed one after another, so that a crash never leaves an older file without a
    /// later one. After an error, the next call begins with the same file.
    fn remove_segment(&mut self, number: u64) -> Result<(), LogError> {
        self.tidy_kept()?;
        if !self.kept.contains_key(&number) && self.files.open(&name_of(KEPT | number)).is_ok() {
            // An attempt to keep entries has failed after the file had its name.
            self.remove_kept_file(number)?;
        }
        self.first_number = number + 1;
        if self.record_end().is_err() {
            self.end.remove(&self.files).map_err(io_error(number))?;
        }
        self.set_aside(number);
        remove_if_exists(&self.files, &name_of(number))
            .and_then(|()| self.files.sync_names())
            .map_err(io_error(number))?;
        self.shared.segments.write().remove(&number);
        self.sizes.remove(&number);
        Ok(())
    }

    /// Reads the entries that these groups have in the file `from`, and passes them to `write` as batches of moved entries.
    ///
    /// Joins small runs. Each moved run shifts the earlier ones in the index, so the time would grow with the square of their number.
    pub(super) fn copy_entries(
        &mut self,
        from: u64,
        groups: &[GroupId],
        mut write: impl FnMut(&mut Self, &Batch) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let max_bytes = (self.options.segment_bytes / 64).min(RUN_BYTES as u64);
        let mut batch = Batch::default();
        for &id in groups {
            let reader = self.group(id);
            let index = self.shared.group(id);
            let mut runs: Vec<_> = index
                .read()
                .runs
                .iter()
                .filter(|run| run.place.segment == from)
                .copied()
                .collect();
            runs.dedup_by(|next, run| {
                let bytes = u64::from(run.length) + u64::from(next.length);
                let joins = run.last().next() == next.first && bytes <= max_bytes;
                if joins {
                    (run.count, run.length) = (run.count + next.count, bytes as u32);
                }
                joins
            });
            for run in runs {
                let request = EntriesRequest::new(run.first, run.last(), u64::MAX, Purpose::Scan);
                batch.move_entries(id, &reader.read(&request)?);
                if batch.size_bytes() >= MOVED_BYTES {
                    write(self, &batch)?;
                    batch.clear();
                }
            }
        }
        match batch.is_empty() {
            true => Ok(()),
            false => write(self, &batch),
        }
    }
}

#[cfg(test)]
mod tests {
    use almadia::{Entry, LogId, LogIndex, Payload};
    use bytes::Bytes;

    use super::*;
    use crate::log::{Directory, Options};

    #[test]
    fn moved_entries_form_few_runs() {
        const GROUP: GroupId = GroupId(2);
        let entry = |index: u64| Entry {
            id: LogId::new(1 + index / 700, index),
            payload: Payload::Data(index.to_string().into()),
            context: Bytes::new(),
        };
        for is_kept in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let open = || {
                Log::open(
                    Directory::open(directory.path()).unwrap(),
                    Options::default(),
                )
                .unwrap()
            };
            let (mut log, mut batch) = (open(), Batch::default());
            (1..=1000).for_each(|it| batch.append(GROUP, &[entry(it)].into()));
            log.write(&batch).unwrap();
            log.roll().unwrap();
            if is_kept {
                log.keep(1, &[GROUP]).unwrap();
            }
            log.clean_to(0, &|_| false, 0).unwrap();
            drop(log);
            let log = open();
            assert_eq!(log.shared.group(GROUP).read().runs.len(), 2);
            let all = EntriesRequest::new(LogIndex(1), LogIndex(1000), u64::MAX, Purpose::Scan);
            assert_eq!(
                log.group(GROUP).entries(&all).unwrap(),
                (1..=1000).map(entry).collect()
            );
        }
    }

    #[test]
    fn one_cleaning_keeps_a_limited_number_of_bytes() {
        const ENTRY_BYTES: u64 = 64 << 10;
        let directory = tempfile::tempdir().unwrap();
        let options = Options {
            segment_bytes: ENTRY_BYTES,
            ..Options::default()
        };
        let mut log = Log::open(Directory::open(directory.path()).unwrap(), options).unwrap();
        for index in 1..=3 {
            let entry = Entry {
                id: LogId::new(1, index),
                payload: Payload::Data(vec![0; ENTRY_BYTES as usize].into()),
                context: Bytes::new(),
            };
            let mut batch = Batch::default();
            batch.append(GroupId(2), &[entry].into_iter().collect());
            log.write(&batch).unwrap();
        }
        for kept in [2, 3] {
            log.clean_to(1 << 10, &|_| true, 2 * ENTRY_BYTES).unwrap();
            assert_eq!(log.kept.len(), kept);
        }
    }
}
