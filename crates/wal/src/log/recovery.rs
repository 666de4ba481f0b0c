//! Opening the log after a restart.
//!
//! Decides which batches are valid after a crash, and whether data is missing.
//!
//! Each batch is stored in one frame, and the frames of all files have consecutive sequence
//! numbers. The file `end` records the files and the last write that are known to be durable.

use std::ops::Range;
use std::sync::Arc;

use super::end::End;
use super::index::Place;
use super::ownership::{self, number_in};
use super::reuse::{Reuse, is_unused};
use super::segment::{FrameReader, HEADER_BYTES, NextFrame, SegmentHeader, VERSION};
use super::{
    ActiveSegment, END_FILE, KEPT, Log, LogError, NEW, NEW_KEPT, NUMBER_BITS, Options, SharedIndex,
    io_error, io_error_of, name_of,
};
use crate::files::{File, Files};
use crate::small::SortedMap;

/// The frame at the end of the log.
struct LastFrame {
    /// Whether the frame may not be durable. It is then written again when the log is opened.
    may_be_lost: bool,
    header: SegmentHeader,
    start: u64,
    frame: Vec<u8>,
    /// The position of the batch in the frame.
    batch: Range<usize>,
}

impl<F: Files> Log<F> {
    /// Opens the log in a directory. If the directory is empty, the log is empty.
    ///
    /// # Errors
    ///
    /// If a file is missing, damaged or unreadable, or if a later release has written it. Also if
    /// a file of another program has a name that the log needs. In all these cases, the log files
    /// stay unchanged.
    pub fn open(files: F, options: Options) -> Result<Self, LogError> {
        Self::open_if(files, options, |_| Ok(()))
    }

    /// Like [`open`](Self::open). `accept` sees the content before anything is written.
    pub(crate) fn open_if<E: From<LogError>>(
        files: F,
        options: Options,
        accept: impl FnOnce(&Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut log = Self {
            files,
            options,
            shared: Arc::new(SharedIndex::new(SortedMap::new())),
            open: None,
            next_number: 1,
            next_sequence: 1,
            buffer: Vec::new(),
            has_reserve: false,
            sizes: SortedMap::new(),
            first_sequences: SortedMap::new(),
            first_number: 1,
            newest_version: VERSION,
            values_bytes: 0,
            grown_bytes: 0,
            end: End::missing(),
            kept: SortedMap::new(),
            kept_loads: 0,
            reuse: Reuse::new(),
        };
        let names = log.files.names().map_err(io_error_of("."))?;
        ownership::check(&log.files, &names)?;
        log.end = End::open(&log.files).map_err(io_error_of(END_FILE))?;
        let headers = log.find_segments(&names)?;
        let mut last = None;
        for (at, &header) in headers.iter().enumerate() {
            let next = headers.get(at + 1).map(|next| next.first_sequence);
            last = log.replay(header, next)?;
        }
        log.check_end(last.as_ref())?;
        log.check_for_gaps()?;
        accept(&log)?;
        // The reserve is a file that keeps space for a full disk. If it is missing and cannot be
        // created, the disk counts as full.
        log.find_reserve().map_err(io_error_of("."))?;
        log.reserve();
        let durable_range = log.end.durable_range;
        // If the file `end` records the last write, that write is durable and need not be repeated.
        let is_recorded = durable_range.is_some_and(|it| it.last_write == log.next_sequence - 1);
        if let Some(last) = last {
            let may_be_lost = last.may_be_lost && !is_recorded;
            if log.is_disk_full() {
                log.continue_after(&last, may_be_lost)?;
            } else if may_be_lost {
                log.repeat(&last)?;
            }
        }
        log.publish_last_write();
        Ok(log)
    }

    /// Opens all log files and reads their headers. Returns the headers in the order of the file
    /// numbers. Also removes temporary files and those that waited for reuse, and loads the kept
    /// files into the index.
    fn find_segments(&mut self, names: &[String]) -> Result<Vec<SegmentHeader>, LogError> {
        // The process may have stopped while it created a file.
        let is_leftover = |&name: &&String| name == NEW || name == NEW_KEPT || is_unused(name);
        for name in names.iter().filter(is_leftover) {
            self.files.remove(name).map_err(io_error_of(name))?;
        }
        let numbers_of = |kind: u64| {
            let mut numbers = Vec::from_iter(names.iter().filter_map(|it| number_in(it, kind)));
            numbers.sort_unstable();
            numbers
        };
        let numbers = numbers_of(0);
        self.check_numbers(&numbers)?;
        self.first_number = numbers.first().copied().unwrap_or(1);
        // The name of the last file may not be durable yet.
        self.files.sync_names().map_err(io_error_of("."))?;
        for number in numbers_of(KEPT) {
            if number < self.first_number {
                self.load_kept(number)?;
            } else {
                // The log file still contains the same entries.
                self.remove_file(KEPT | number)?;
            }
        }
        let open = |number| {
            let (header, file) = self.open_file(number)?;
            let size = file.size_bytes().map_err(io_error(number))?;
            self.sizes.insert(number, size);
            self.first_sequences.insert(number, header.first_sequence);
            self.newest_version = header.version;
            self.shared.segments.write().insert(number, Arc::new(file));
            Ok(header)
        };
        numbers.into_iter().map(open).collect()
    }

    /// Checks that no log file is missing. `numbers` contains the numbers of the existing files in
    /// their order.
    fn check_numbers(&self, numbers: &[u64]) -> Result<(), LogError> {
        if let Some(pair) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
            return Err(LogError::missing(pair[0] + 1));
        }
        let Some(durable_range) = self.end.durable_range else {
            return Ok(());
        };
        match numbers.first().zip(numbers.last()) {
            None => Err(LogError::missing(durable_range.last_file)),
            Some((_, &last)) if last < durable_range.last_file => Err(LogError::missing(last + 1)),
            // If there are newer files, a release that does not update the record may have removed
            // old ones.
            Some((&first, &last))
                if last == durable_range.last_file && first > durable_range.first_file =>
            {
                Err(LogError::missing(first - 1))
            }
            Some(_) => Ok(()),
        }
    }

    /// Checks that the log contains all writes and all kept files that were durable. `last` is the
    /// last valid frame of the newest log file.
    fn check_end(&self, last: Option<&LastFrame>) -> Result<(), LogError> {
        let durable_range = self.end.durable_range;
        let is_short = durable_range.is_some_and(|it| it.last_write >= self.next_sequence);
        planted!(DamagedEnd => let is_short = false);
        // A log file has its name only when its first frame is durable.
        let lacks_first_frame = last.is_none() && !self.sizes.is_empty();
        if is_short || lacks_first_frame {
            let end = last.map(|last| last.start + last.frame.len() as u64);
            let offset = end.unwrap_or(HEADER_BYTES as u64);
            return Err(LogError::damaged(self.next_number - 1, offset));
        }
        // The log itself stores the list of the kept files that must exist.
        let mut listed = self.listed_kept(self.first_number);
        let missing = listed.find(|number| !self.kept.contains_key(number));
        missing.map_or(Ok(()), |number| Err(LogError::missing(KEPT | number)))
    }

    /// Opens a log file or a kept file, and reads its header.
    pub(super) fn open_file(&self, number: u64) -> Result<(SegmentHeader, F::File), LogError> {
        let name = name_of(number);
        let file = self.files.open(&name).map_err(io_error(number))?;
        let mut bytes = [0; HEADER_BYTES];
        let damaged = || LogError::damaged(number, 0);
        if file.size_bytes().map_err(io_error(number))? < HEADER_BYTES as u64 {
            return Err(damaged());
        }
        file.read_at(&mut bytes, 0).map_err(io_error(number))?;
        let header = SegmentHeader::read(&bytes).map_err(|version| match version {
            Some(version) => LogError::Version {
                file: name_of(number),
                version,
            },
            None => damaged(),
        })?;
        if header.number != number % (1 << NUMBER_BITS) {
            return Err(damaged());
        }
        Ok((header, file))
    }

    /// Reads all batches of a log file, and updates the index. Returns the last batch, if there is
    /// no newer log file.
    ///
    /// If there is a newer log file, `next` is the sequence number of the first batch in the newer
    /// file. This method stops before the batch with this number, even if the older file contains
    /// further batches. These batches are not needed: either their write has failed, or the newer
    /// file contains them too.
    fn replay(
        &mut self,
        header: SegmentHeader,
        next: Option<u64>,
    ) -> Result<Option<LastFrame>, LogError> {
        let number = header.number;
        let Some(file) = self.shared.file(number) else {
            return Ok(None);
        };
        let mut frames = FrameReader::new(header, &*file).map_err(io_error(number))?;
        let mut sequence = header.first_sequence;
        let mut last = None;
        while next != Some(sequence) {
            let start = frames.end;
            let is_damaged = match frames.next(sequence).map_err(io_error(number))? {
                NextFrame::Frame { batch, offset } => {
                    let place = Place::new(number, offset);
                    // The first batch of a file is durable before the file gets its name.
                    let may_be_lost = sequence > header.first_sequence;
                    last = Some((may_be_lost, start, offset, batch.len()));
                    self.shared.apply(batch, place).is_none()
                }
                NextFrame::End if next.is_none() => break,
                NextFrame::End | NextFrame::Damage => true,
            };
            if is_damaged {
                return Err(LogError::damaged(number, start));
            }
            sequence += 1;
        }
        self.next_number = number + 1;
        self.next_sequence = sequence;
        if next.is_some() {
            return Ok(None);
        }
        let end = frames.end;
        let read = |(may_be_lost, start, offset, length)| {
            let batch = (offset - start) as usize..(offset - start) as usize + length;
            // The file can end before the zeros after the batch.
            let mut frame = vec![0; batch.end];
            file.read_at(&mut frame, start).map_err(io_error(number))?;
            frame.resize((end - start) as usize, 0);
            Ok(LastFrame {
                may_be_lost,
                header,
                start,
                frame,
                batch,
            })
        };
        last.map(read).transpose()
    }

    /// Writes the last batch again, as the first batch of a new file, because it may not be
    /// durable.
    ///
    /// This is the case if the process ended before the fsync of the batch, or after this fsync had
    /// failed. After a failed fsync, another fsync of the same data is not enough: a system can
    /// report success without writing anything.
    ///
    /// The old copy of the batch stays unchanged, because a crash during another write could
    /// destroy it.
    fn repeat(&mut self, last: &LastFrame) -> Result<(), LogError> {
        // The new file begins at the sequence number of the old copy, so the next start ignores
        // that copy.
        self.next_sequence -= 1;
        let batch = last.frame.get(last.batch.clone()).unwrap_or_default();
        self.open = Some(self.begin_segment(batch)?);
        Ok(())
    }

    /// Lets later writes continue in the last file, because a full disk has no space for a new one.
    ///
    /// A frame that may be lost is written again at its old position. A durable one stays untouched,
    /// because a write that fails or is interrupted could destroy it.
    fn continue_after(&mut self, last: &LastFrame, may_be_lost: bool) -> Result<(), LogError> {
        let number = last.header.number;
        let Some(file) = self.shared.file(number) else {
            return Ok(());
        };
        if may_be_lost {
            file.write_at(&last.frame, last.start)
                .and_then(|()| file.sync())
                .map_err(io_error(number))?;
        }
        self.open = Some(ActiveSegment {
            header: last.header,
            end: last.start + last.frame.len() as u64,
            allocated: file.size_bytes().map_err(io_error(number))?,
            file,
        });
        Ok(())
    }

    /// Fails if a group lacks an entry between the start of its log and its last entry.
    fn check_for_gaps(&self) -> Result<(), LogError> {
        for (&group, index) in self.shared.groups.read().iter() {
            if let Some(index) = index.read().gap() {
                return Err(LogError::Incomplete { group, index });
            }
        }
        Ok(())
    }
}
