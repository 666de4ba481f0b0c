//! Reading the files of an open log again, to find the damage that would prevent the next start.
//!
//! A check opens its file by name, as a start does. It needs no access to the log meanwhile, so the
//! file can be removed, reused or written again. A difference counts as damage only if the log
//! [still has](super::GroupLog::has_file) the file afterwards.

use std::io;

use super::end::{self, End};
use super::segment::{FrameReader, HEADER_BYTES, SegmentHeader};
use super::{KEPT, Log, NUMBER_BITS, name_of};
use crate::files::{File, Files};

/// A log file, or one version of a kept file. Log files come first in the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct FileId(pub(super) u64);

impl FileId {
    #[doc(hidden)]
    pub fn name(self) -> String {
        name_of(self.0)
    }

    pub(super) const fn is_kept(self) -> bool {
        self.0 & KEPT != 0
    }
}

/// The position of the next frame in a file.
#[derive(Clone, Copy)]
struct FrameCursor {
    header: SegmentHeader,
    offset: u64,
    sequence: u64,
}

/// The check of one file, which can take many steps.
#[doc(hidden)]
pub struct FileCheck {
    pub id: FileId,
    /// `None` before the header was read.
    next: Option<FrameCursor>,
    /// The sequence number after the last durable frame. A kept file ends with an empty frame
    /// instead.
    end: Option<u64>,
}

impl FileCheck {
    /// Reads about `max_bytes` further bytes, and adds their number to `read_bytes`. Returns
    /// whether the file has ended. A frame that is invalid or out of sequence causes an error.
    #[doc(hidden)]
    pub fn step(
        &mut self,
        files: &impl Files,
        max_bytes: u64,
        read_bytes: &mut u64,
    ) -> io::Result<bool> {
        let file = files.open(&self.id.name())?;
        let FrameCursor {
            header,
            offset: start,
            mut sequence,
        } = match self.next {
            Some(next) => next,
            None => self.begin(&file)?,
        };
        let mut frames = FrameReader::new(header, &file)?;
        // The second argument limits the read-ahead, so that a step reads little more than
        // `max_bytes`.
        frames.continue_at(start, max_bytes / 16);
        while self.end != Some(sequence) {
            let offset = frames.end;
            self.next = Some(FrameCursor {
                header,
                offset,
                sequence,
            });
            if offset - start >= max_bytes {
                return Ok(false);
            }
            let length = frames.skip(sequence)?.ok_or_else(|| damaged(offset))?;
            *read_bytes += frames.end - offset;
            if length == 0 && self.end.is_none() {
                break;
            }
            sequence += 1;
        }
        Ok(true)
    }

    /// Drops the file from the system's cache, and validates its header. Returns the position of
    /// the first frame.
    fn begin(&self, file: &impl File) -> io::Result<FrameCursor> {
        let mut bytes = [0; HEADER_BYTES];
        file.drop_cache();
        file.read_at(&mut bytes, 0)?;
        let header = SegmentHeader::read(&bytes).ok();
        let header = header.filter(|it| it.number == self.id.0 % (1 << NUMBER_BITS));
        let header = header.ok_or_else(|| damaged(0))?;
        Ok(FrameCursor {
            header,
            offset: HEADER_BYTES as u64,
            sequence: header.first_sequence,
        })
    }
}

fn damaged(offset: u64) -> io::Error {
    let text = format!("it was changed or cut after byte {offset}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl<F: Files> Log<F> {
    /// Begins the check of the first file after this one. It covers the writes that are durable
    /// now.
    #[doc(hidden)]
    pub fn check_after(&self, after: FileId) -> Option<FileCheck> {
        let segments = self.shared.segments.read();
        let (&id, _) = segments.iter_from(&(after.0 + 1)).next()?;
        let successor = self.first_sequences.get(&(id + 1));
        let end = successor.copied().unwrap_or(self.next_sequence);
        Some(FileCheck {
            id: FileId(id),
            next: None,
            end: (!FileId(id).is_kept()).then_some(end),
        })
    }

    /// Returns the names of a few files that exist. If none of them can be read, the cause is not
    /// the damage of one file.
    #[doc(hidden)]
    pub fn some_names(&self) -> [String; 3] {
        let oldest = self.first_number;
        let newest = self.next_number - 1;
        [end::NAME.to_owned(), name_of(oldest), name_of(newest)]
    }

    /// Checks that the file `end` contains the latest record.
    #[doc(hidden)]
    pub fn check_end_file(&self) -> io::Result<()> {
        self.end.check(&self.files)
    }

    /// Creates the file `end` again from memory, to repair a damaged one.
    #[doc(hidden)]
    pub fn replace_end_file(&mut self) -> io::Result<()> {
        self.end = End::missing();
        self.record_end()
    }
}
