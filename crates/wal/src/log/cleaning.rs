//! The removal of old log files.
//!
//! Decides which files are still needed, and which groups must be compacted before the oldest file
//! can go.
//!
//! A damaged log file has to go even if the log is small, and so do all files before it. Each run
//! of entries has its own checksum, so a copy succeeds unless needed entries are damaged. Then only
//! the compaction of their group helps.
//!
//! The entries of a group that is stuck, and so cannot be compacted now, move from an old log file
//! into a kept file.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;

use super::kept::KeptFileDraft;
use super::{FileId, GroupId, KEPT, Log, LogError, NEW, NeededEntries, io_error, name_of};
use crate::files::Files;
use crate::small::sort_by_key;

/// One cleaning of the log. It is interrupted for each kept file, so that the writers need not wait
/// for the copy.
#[doc(hidden)]
pub struct Cleaning<F: Files> {
    /// Cleaning does not wait for these groups, but moves their entries into kept files.
    pub stuck: BTreeSet<GroupId>,
    /// The files that have to be replaced.
    pub damaged: BTreeSet<FileId>,
    /// Whether entries are copied for this. The last attempt may have failed a moment ago.
    pub copies_damaged: bool,
    /// The limit to which the log has grown, and the size to which it is cleaned.
    pub grown_bytes: u64,
    pub target_bytes: u64,
    /// No further kept file begins after this number of bytes.
    remaining_bytes: u64,
    /// The first log file that has begun during this cleaning.
    first_new: Option<u64>,
    draft: Option<KeptFileDraft<F>>,
}

impl<F: Files> Cleaning<F> {
    /// Begins a cleaning that starts no further kept file after it has moved `max_kept_bytes` of
    /// the `stuck` groups.
    #[doc(hidden)]
    pub const fn new(stuck: BTreeSet<GroupId>, max_kept_bytes: u64) -> Self {
        Self {
            stuck,
            damaged: BTreeSet::new(),
            copies_damaged: true,
            grown_bytes: 0,
            target_bytes: 0,
            remaining_bytes: max_kept_bytes,
            first_new: None,
            draft: None,
        }
    }

    /// Returns whether this log file or a later one is damaged.
    fn has_damage_from(&self, number: u64) -> bool {
        let next = self.damaged.range(FileId(number)..).next();
        next.is_some_and(|it| !it.is_kept())
    }

    /// Returns whether a kept file has to be written before the cleaning can continue.
    #[doc(hidden)]
    pub const fn is_interrupted(&self) -> bool {
        self.draft.is_some()
    }

    /// Writes the kept file for which the cleaning was interrupted.
    #[doc(hidden)]
    pub fn copy(&mut self) {
        self.draft.iter_mut().for_each(KeptFileDraft::prepare);
    }
}

impl<F: Files> Log<F> {
    /// Removes the log files that no group needs.
    ///
    /// If the log is still larger than [`Options::max_bytes`](super::Options::max_bytes), this
    /// method also tries to remove the oldest file. If only a few entries in this file are still
    /// needed, it copies them to the end of the log.
    ///
    /// Returns the groups that must be compacted, because they need too many old entries. The group
    /// with the most data comes first. Create a snapshot of each of these groups, and then
    /// [cut](super::Batch::cut) its log.
    ///
    /// # Errors
    ///
    /// If the disk fails. The log still contains all entries.
    pub fn clean(&mut self) -> Result<Vec<GroupId>, LogError> {
        let mut cleaning = Cleaning::new(BTreeSet::new(), 0);
        let needs = self.clean_to(self.options.max_bytes, &mut cleaning)?;
        Ok(needs.into_iter().map(|need| need.group).collect())
    }

    /// Like [`clean`](Self::clean), with another limit. If the cleaning is interrupted, call
    /// [`Cleaning::copy`], and then this method again.
    #[doc(hidden)]
    pub fn clean_to(
        &mut self,
        max_bytes: u64,
        cleaning: &mut Cleaning<F>,
    ) -> Result<Vec<NeededEntries>, LogError> {
        match cleaning.draft.take() {
            Some(draft) => self.complete_kept_file(draft)?,
            None => self.prune_kept_files()?,
        }
        self.shared.drop_unused();
        let blocking = self.remove_oldest(max_bytes, cleaning)?;
        if cleaning.copies_damaged && !cleaning.is_interrupted() && self.size_bytes() <= max_bytes {
            // A damaged kept file is replaced by a new copy of its needed entries.
            cleaning.draft = self.draft_again(&cleaning.damaged);
        }
        Ok(blocking)
    }

    /// Returns the groups that have to be compacted after a cleaning has failed with `error`. These
    /// are the groups with entries in the oldest log file, because the cleaning may have been
    /// unable to copy them. The list is empty unless a log file is known to be damaged, or `error`
    /// reports damage while the log exceeds its limit.
    #[doc(hidden)]
    pub fn blocking_after(&self, error: &LogError, cleaning: &Cleaning<F>) -> Vec<NeededEntries> {
        let is_damaged = matches!(error, LogError::Damaged { .. });
        let oldest = self.sizes.keys().next().filter(|&&it| {
            cleaning.has_damage_from(it) || is_damaged && self.size_bytes() > self.max_bytes()
        });
        oldest.map(|&it| self.users_of(it)).unwrap_or_default()
    }

    /// Removes the oldest log files until the log is within `max_bytes` and has no damaged file.
    /// Also removes old files that no group needs.
    ///
    /// If a file has only a few needed entries, copies them to the end of the log. If stuck groups
    /// have more, leaves a draft of a kept file in `cleaning`. Returns the groups whose entries
    /// prevent the next removal.
    fn remove_oldest(
        &mut self,
        max_bytes: u64,
        cleaning: &mut Cleaning<F>,
    ) -> Result<Vec<NeededEntries>, LogError> {
        // Each entry moves at most once. If that is not enough, the groups need too much space.
        let first_new = *cleaning.first_new.get_or_insert(self.next_number);
        while let Some((&oldest, _)) = self.sizes.first_key_value() {
            let is_small = self.size_bytes() <= max_bytes;
            let may_stay = is_small && !cleaning.has_damage_from(oldest);
            if self.sizes.len() == 1 {
                if may_stay || oldest >= first_new {
                    break;
                }
                // The file that receives new entries cannot be removed.
                self.roll()?;
            }
            let users = self.users_of(oldest);
            if users.is_empty() {
                self.remove_segment(oldest, cleaning.damaged.contains(&FileId(oldest)))?;
                continue;
            }
            if may_stay {
                break;
            }
            if is_small && !cleaning.copies_damaged {
                return Ok(users);
            }
            let is_stuck = |it: &&NeededEntries| cleaning.stuck.contains(&it.group);
            let (stuck, others): (Vec<NeededEntries>, _) = users.iter().partition(is_stuck);
            let bytes = |needs: &[NeededEntries]| needs.iter().map(|it| it.bytes).sum::<u64>();

            let few_bytes = self.options.segment_bytes / 4;
            if bytes(&others) > few_bytes || oldest >= first_new {
                return Ok(users);
            }
            if bytes(&users) > few_bytes {
                if cleaning.remaining_bytes > 0 {
                    cleaning.remaining_bytes =
                        cleaning.remaining_bytes.saturating_sub(bytes(&stuck));
                    cleaning.draft = Some(self.draft(oldest, stuck.iter().map(|it| it.group)));
                }
                return Ok(users);
            }
            let entries = self.extract(oldest, users.iter().map(|it| it.group));
            entries.copy(|batch| self.write(batch))?;
        }
        Ok(Vec::new())
    }

    /// Returns the groups that have entries in the oldest log file.
    pub(crate) fn users_of_oldest(&self) -> Vec<NeededEntries> {
        let oldest = self.sizes.keys().next();
        oldest.map(|&it| self.users_of(it)).unwrap_or_default()
    }

    /// Frees the memory that the indexes no longer need after a compaction.
    pub(crate) fn shrink_indexes(&self) {
        for index in self.shared.groups.read().values() {
            let runs = &mut index.write().runs;
            if runs.capacity() / 4 > runs.len() {
                runs.shrink_to(2 * runs.len());
            }
        }
    }

    /// Returns the groups that have entries in a log file. The group with the most data comes
    /// first.
    fn users_of(&self, number: u64) -> Vec<NeededEntries> {
        let mut users = Vec::new();
        for (&group, index) in self.shared.groups.read().iter() {
            let index = index.read();
            let need = index
                .runs_in(number)
                .fold(None, |need: Option<NeededEntries>, run| {
                    let bytes = need.map_or(0, |it| it.bytes) + u64::from(run.length);
                    let last = run.last();
                    Some(NeededEntries { group, last, bytes })
                });
            users.extend(need);
        }
        sort_by_key(&mut users, |need| Reverse(need.bytes));
        users
    }

    /// Continues the log in a new file. After an error, the old file stays in use only if the new
    /// one has certainly not got its name.
    pub(super) fn roll(&mut self) -> Result<(), LogError> {
        let old = self.open.take();
        match self.begin_segment(&[]) {
            Ok(open) => self.open = Some(open),
            Err(error) => {
                drop(self.files.remove(NEW));
                // If the new file has its name, further writes to the old file would be ignored at
                // the next start.
                let new = self.files.open(&name_of(self.next_number));
                let is_absent = new.is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
                self.open = if is_absent { old } else { None };
                return Err(error);
            }
        }
        Ok(())
    }

    /// Removes the oldest log file. The files are removed one after another, so that a crash never
    /// leaves an older file without a later one. After an error, the next call begins with the same
    /// file.
    fn remove_segment(&mut self, number: u64, is_damaged: bool) -> Result<(), LogError> {
        self.prune_kept_files()?;
        if !self.kept.contains_key(&number) && self.files.open(&name_of(KEPT | number)).is_ok() {
            // An attempt to keep entries has failed after the file had its name.
            self.remove_file(KEPT | number)?;
        }
        // The file `end` must not name the removed file, or the next start would report it as
        // missing. If it cannot be updated, it is removed.
        self.first_number = number + 1;
        if self.record_end().is_err() {
            self.end.remove(&self.files).map_err(io_error(number))?;
        }
        // A damaged file may have a bad sector, or its name may belong to another file than the
        // open one.
        if !is_damaged {
            self.retain_for_reuse(number);
        }
        self.remove_file(number)?;
        self.shared.segments.write().remove(&number);
        self.sizes.remove(&number);
        self.first_sequences.remove(&number);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use almadia::{EntriesRequest, Entry, LogId, LogIndex, Payload, Purpose};
    use bytes::Bytes;

    use super::*;
    use crate::log::{Batch, Directory, Options};

    const GROUP: GroupId = GroupId(2);

    /// Cleans the log with a stuck group, and writes a batch before each copy.
    fn clean(log: &mut Log, max_bytes: u64, max_kept_bytes: u64, meanwhile: &Batch) {
        let mut cleaning = Cleaning::new([GROUP].into(), max_kept_bytes);
        log.clean_to(max_bytes, &mut cleaning).unwrap();
        while cleaning.is_interrupted() {
            log.write(meanwhile).unwrap();
            cleaning.copy();
            log.clean_to(max_bytes, &mut cleaning).unwrap();
        }
    }

    #[test]
    fn a_kept_file_undoes_no_change_that_was_written_during_the_copy() {
        let entry = |term, index| Entry {
            id: LogId::new(term, index),
            payload: Payload::Data(vec![7; 1000].into()),
            context: Bytes::new(),
        };
        let mut changes: [Batch; 6] = Default::default();
        changes[0].append(GROUP, &[entry(1, 31)].into());
        changes[1].append(GROUP, &[entry(2, 20)].into());
        changes[2].cut(GROUP, LogId::new(1, 20));
        changes[3].cut(GROUP, LogId::new(1, 30));
        changes[4].begin_after(GROUP, LogId::new(2, 20));
        changes[5].remove(GROUP);
        let content = |log: &Log| {
            let group = log.group(GROUP);
            group
                .read(&EntriesRequest::new(
                    group.first_index(),
                    LogIndex(99),
                    u64::MAX,
                    Purpose::Scan,
                ))
                .unwrap()
        };
        let open = |path: &std::path::Path| {
            let options = Options {
                segment_bytes: 64 << 10,
                allocation_bytes: 1,
                ..Options::default()
            };
            Log::open(Directory::open(path).unwrap(), options).unwrap()
        };
        for change in changes {
            let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let [mut log, mut uncleaned] = directories.each_ref().map(|it| {
                let (mut log, mut batch) = (open(it.path()), Batch::default());
                batch.append(GROUP, &(1..=30).map(|it| entry(1, it)).collect());
                log.write(&batch).unwrap();
                log
            });
            uncleaned.write(&change).unwrap();
            clean(&mut log, 0, 1, &change);
            assert!(log.first_number > 1);
            assert_eq!(content(&log), content(&uncleaned));
            drop(log);
            assert_eq!(content(&open(directories[0].path())), content(&uncleaned));
        }
    }

    #[test]
    fn moved_entries_form_few_runs() {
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
                log.complete_kept_file(log.draft(1, [GROUP])).unwrap();
            }
            clean(&mut log, 0, 0, &Batch::default());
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
            batch.append(GROUP, &[entry].into_iter().collect());
            log.write(&batch).unwrap();
        }
        for kept in [2, 3] {
            clean(&mut log, 1 << 10, 2 * ENTRY_BYTES, &Batch::default());
            assert_eq!(log.kept.len(), kept);
        }
    }
}
