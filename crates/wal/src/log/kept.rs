//! Entries that were moved out of the shared log, because their group cannot be compacted.
//!
//! A closed or stuck group would keep the oldest log file, and with it all later files. So the log
//! copies the entries that such groups have in the file `N.log` into the file `N.kept`, and removes
//! `N.log`. Readers notice no difference.
//!
//! A kept file has the format of a log file. It contains only moved entries, and ends with an empty
//! frame. When the log is opened, it reads the kept files first. Later records in the log files
//! then compact or replace these entries as usual.
//!
//! Three rules hold before any log file is removed:
//!
//! 1. No kept file contains entries that Raft has replaced. Otherwise they would return when the
//!    record that has replaced them is gone.
//! 2. The log contains the list of the kept files, so that it notices a missing one.
//! 3. The newest log file has the format version 2. So a release that does not know kept files
//!    refuses the directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use almadia::LogIndex;

use super::extract::Extract;
use super::index::Place;
use super::record::{Batch, LogRecord, read_batch};
use super::segment::{FrameReader, HEADER_BYTES, NextFrame, SegmentHeader, VERSION_WITH_KEPT};
use super::{FileId, GroupId, KEPT, Log, LogError, NEW_KEPT, NUMBER_BITS, NeededEntries, io_error};
use crate::files::{File, Files};
use crate::small::SortedMap;

/// The group and the key of the value that lists the numbers of the kept files.
const LIST_GROUP: GroupId = GroupId(0);
const LIST_KEY: u8 = 255;

/// A kept file is synced after this number of frames. The writes of the log would wait behind one
/// large fsync.
const SYNC_FRAMES: u64 = 4;

/// A kept file.
pub(super) struct KeptFile {
    /// The number under which the index refers to this version of the file. It consists of the flag
    /// `KEPT`, a counter for the version, and the number of the file in the lowest `NUMBER_BITS`
    /// bits.
    id: u64,
    /// The last entry of each group in the file, and the size of the group's entries in bytes.
    groups: SortedMap<GroupId, (LogIndex, u64)>,
}

/// A kept file that does not have its name yet. The log can be written meanwhile, but not cleaned.
pub(super) struct KeptFileDraft<F: Files> {
    files: F,
    header: SegmentHeader,
    entries: Extract<F>,
    written: Option<Result<(), LogError>>,
}

impl<F: Files> KeptFileDraft<F> {
    /// Does the slow part of [`Log::complete_kept_file`], which needs no access to the log.
    pub(super) fn prepare(&mut self) {
        self.written = Some(self.write());
    }

    /// Copies the entries into the temporary file `NEW_KEPT`, and makes its content durable.
    fn write(&self) -> Result<(), LogError> {
        let header = self.header;
        let error = || io_error(KEPT | header.number);
        let file = self.files.create(NEW_KEPT).map_err(error())?;
        file.write_at(&header.to_bytes(), 0).map_err(error())?;
        let mut sequence = 1;
        let mut end = HEADER_BYTES as u64;
        let mut write = |batch: &Batch| {
            let mut frame = Vec::new();
            let framed = header.frame(sequence, &batch.bytes, &mut frame);
            framed.map_err(error())?;
            file.write_at(&frame, end).map_err(error())?;
            if sequence % SYNC_FRAMES == 0 {
                file.sync().map_err(error())?;
            }
            sequence += 1;
            end += frame.len() as u64;
            Ok(())
        };
        self.entries.copy(&mut write)?;
        // The empty frame marks the end of a complete file.
        write(&Batch::default())?;
        planted!(KeptUnsynced => return Ok(()));
        file.sync().map_err(error())
    }
}

impl<F: Files> Log<F> {
    /// Begins to move the entries of these groups from the file `from` into the kept file with the
    /// same number.
    pub(super) fn draft(
        &self,
        from: u64,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> KeptFileDraft<F> {
        KeptFileDraft {
            files: self.files.clone(),
            header: SegmentHeader {
                version: VERSION_WITH_KEPT,
                number: from % (1 << NUMBER_BITS),
                first_sequence: 1,
                salt: self.options.salt,
            },
            entries: self.extract(from, groups),
            written: None,
        }
    }

    /// Begins a new version of the first of these files that is a kept file. Cleaning passes the
    /// damaged files. The new version gets only the entries that are still needed.
    pub(super) fn draft_again(&self, files: &BTreeSet<FileId>) -> Option<KeptFileDraft<F>> {
        let kept = self
            .kept
            .values()
            .find(|it| files.contains(&FileId(it.id)))?;
        let (users, _) = self.users_of_kept(kept);
        Some(self.draft(kept.id, users.iter().map(|it| it.group)))
    }

    /// Writes the draft unless `prepare` has done so, gives the file its final name durably, and
    /// makes the index refer to it. Copies the entries again if some were replaced since the draft
    /// began.
    pub(super) fn complete_kept_file(
        &mut self,
        mut draft: KeptFileDraft<F>,
    ) -> Result<(), LogError> {
        let from = draft.entries.from;
        let number = draft.header.number;
        let is_replaced = |(group, last)| self.shared.group(group).read().is_replaced(last, from);
        let is_outdated = draft.entries.groups().any(is_replaced);
        planted!(CopyOutdated => let is_outdated = false);
        if is_outdated {
            // The index must not refer to these entries again.
            draft = self.draft(from, draft.entries.groups().map(|(group, _)| group));
        }
        let written = draft.written.take().unwrap_or_else(|| draft.write());
        let named = written.and_then(|()| self.give_name(NEW_KEPT, KEPT | number));
        if named.is_err() {
            // The incomplete file takes space. The next start also removes it.
            drop(self.files.remove(NEW_KEPT));
        }
        named.and_then(|()| self.load_kept(number))
    }

    /// Reads a kept file, and makes the index refer to it.
    pub(super) fn load_kept(&mut self, number: u64) -> Result<(), LogError> {
        // A reader may still use the previous version of the file, in which the entries have other
        // offsets.
        self.kept_loads += 1;
        let id = KEPT | self.kept_loads << NUMBER_BITS | number;
        let (header, file) = self.open_file(id)?;
        let mut frames = FrameReader::new(header, &file).map_err(io_error(id))?;
        let mut records = Vec::new();
        let mut groups = SortedMap::new();
        for sequence in 1.. {
            let damaged = LogError::damaged(id, frames.end);
            let NextFrame::Frame { batch, offset } = frames.next(sequence).map_err(io_error(id))?
            else {
                return Err(damaged);
            };
            if batch.is_empty() {
                break;
            }
            let place = Place::new(id, offset);
            read_batch(batch, |group, record| records.push((group, record, place)))
                .ok_or(damaged)?;
        }
        self.shared.segments.write().insert(id, Arc::new(file));
        for (group, record, place) in records {
            if let LogRecord::Moved { run, .. } = record {
                // The runs of a group are in the order of their indexes, so the last one remains in
                // `last`.
                let (last, bytes) = groups.entry(group).or_insert((LogIndex(0), 0));
                *last = LogIndex(run.first.0 + u64::from(run.count) - 1);
                *bytes += u64::from(run.length);
            }
            self.shared.group(group).write().apply(record, place);
        }
        if let Some(old) = self.kept.insert(number, KeptFile { id, groups }) {
            self.shared.segments.write().remove(&old.id);
        }
        Ok(())
    }

    /// Returns the groups that still have entries in a kept file, and whether the file contains
    /// replaced entries.
    fn users_of_kept(&self, kept: &KeptFile) -> (Vec<NeededEntries>, bool) {
        let mut users = Vec::new();
        let mut has_replaced = false;
        for (&group, &(last, bytes)) in &kept.groups {
            let index = self.shared.group(group);
            let index = index.read();
            // Compaction has removed all entries that this group has in the file.
            if last <= index.begins_after.index {
                continue;
            }
            let is_whole = !index.is_replaced(last, kept.id);
            has_replaced |= !is_whole;
            if is_whole || index.runs_in(kept.id).next().is_some() {
                users.push(NeededEntries { group, last, bytes });
            }
        }
        (users, has_replaced)
    }

    /// Returns the groups that have entries outside the shared log, once for each kept file.
    #[doc(hidden)]
    pub fn kept_needs(&self) -> Vec<NeededEntries> {
        let all = self.kept.values().map(|kept| self.users_of_kept(kept));
        all.flat_map(|(users, _)| users).collect()
    }

    /// Removes the kept files that no group needs. Also prepares for the removal of a log file in
    /// three steps. It rewrites each kept file that contains replaced entries, and stores the list
    /// of the needed kept files in the log. If kept files remain, it makes sure that the newest log
    /// file has the format version `VERSION_WITH_KEPT`.
    pub(super) fn prune_kept_files(&mut self) -> Result<(), LogError> {
        let mut unneeded = Vec::new();
        for number in self.kept.keys().copied().collect::<Vec<_>>() {
            let kept = &self.kept[&number];
            let (users, has_replaced) = self.users_of_kept(kept);
            if users.is_empty() {
                unneeded.push(number);
            } else if has_replaced {
                self.complete_kept_file(self.draft(kept.id, users.iter().map(|it| it.group)))?;
            }
        }
        let needed = self.kept.keys().filter(|it| !unneeded.contains(it));
        let list: Vec<u8> = needed.flat_map(|it| it.to_le_bytes()).collect();
        if self.group(LIST_GROUP).value(LIST_KEY).unwrap_or_default() != list {
            let mut batch = Batch::default();
            batch.put(LIST_GROUP, LIST_KEY, &list);
            self.write(&batch)?;
        }
        for number in unneeded {
            self.remove_file(KEPT | number)?;
            if let Some(kept) = self.kept.remove(&number) {
                self.shared.segments.write().remove(&kept.id);
            }
        }
        if !self.kept.is_empty() && self.newest_version != VERSION_WITH_KEPT {
            // A new log file gets version 2 because kept files exist.
            self.roll()?;
        }
        Ok(())
    }

    /// Returns the numbers of the kept files that must exist. `oldest` is the number of the oldest
    /// log file. A kept file is not needed while the log file with the same number exists.
    pub(super) fn listed_kept(&self, oldest: u64) -> impl Iterator<Item = u64> + use<F> {
        let mut list = self.group(LIST_GROUP).value(LIST_KEY).unwrap_or_default();
        let numbers = std::iter::from_fn(move || bytes::Buf::try_get_u64_le(&mut list).ok());
        numbers.filter(move |&number| number < oldest)
    }
}
