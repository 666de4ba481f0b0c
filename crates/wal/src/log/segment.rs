//! The format of a log file, which is also called a segment.
//!
//! A log file consists of a header and frames. Each frame contains one batch.
//!
//! This code decides which frames are valid. If a frame is invalid, its write was interrupted, or
//! the file is damaged. This code finds out which of these has happened. It does not decode the
//! batches.

use std::io;

use crate::files::File;

/// The format version in the header.
pub(super) const VERSION: u32 = 1;
/// The format version of kept files, and of log files that were begun while kept files existed. The
/// layout is the same.
pub(super) const VERSION_WITH_KEPT: u32 = 2;
pub(super) const MAGIC: [u8; 8] = *b"almadlog";

/// The size of the file header in bytes. This is also the offset of the first frame.
pub(super) const HEADER_BYTES: usize = 64;

/// Frames begin at multiples of this number of bytes.
const ALIGNMENT: u64 = 8;

/// The size of the fields before the batch in a frame, in bytes. These fields are the checksum, the
/// length and the sequence number.
pub(super) const FRAME_HEADER_BYTES: usize = 16;

/// The header of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) version: u32,
    /// The number of the log file, which is also its name.
    pub(super) number: u64,
    /// The sequence number of the first frame in this file. If the previous file has frames with
    /// this number or a higher one, the log ignores them. Either the write of such a frame has
    /// failed, or this file contains the same batch. Both files contain a batch if it was possibly
    /// not durable at a restart. The log then wrote it again, into this file.
    pub(super) first_sequence: u64,
    /// A random number that is part of each frame. So user data never looks like a frame, even if
    /// it contains a copy of a log file.
    pub(super) salt: u64,
}

/// The result of the search for the next frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextFrame<'a> {
    /// A valid frame. Contains its batch, and the offset of the batch in the file.
    Frame { batch: &'a [u8], offset: u64 },
    /// The end of the log. Nothing was written here, or a write was interrupted.
    End,
    /// Invalid bytes, followed by a valid frame. Each frame is durable before the next one is
    /// written. So the invalid bytes are a damaged frame, and not an interrupted write.
    Damage,
}

impl SegmentHeader {
    /// Encodes the magic bytes, a CRC-32 of the fields, and the fields in their order, all
    /// little-endian. The rest is zeros.
    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let fields = [self.number, self.first_sequence, self.salt].map(u64::to_le_bytes);
        let content = [&self.version.to_le_bytes()[..], fields.as_flattened()].concat();
        let checksum = crc32fast::hash(&content).to_le_bytes();
        let all = MAGIC.iter().chain(&checksum).chain(&content);
        for (byte, from) in bytes.iter_mut().zip(all) {
            *byte = *from;
        }
        bytes
    }

    /// Decodes a file header.
    ///
    /// Returns `Err(Some(version))` if this release does not know the format version. Returns
    /// `Err(None)` if the bytes are not a valid header.
    pub(super) fn read(bytes: &[u8; HEADER_BYTES]) -> Result<Self, Option<u32>> {
        let u32_at = |at| array_at(bytes, at).map(u32::from_le_bytes).ok_or(None);
        let u64_at = |at| array_at(bytes, at).map(u64::from_le_bytes).ok_or(None);
        if !bytes.starts_with(&MAGIC) {
            return Err(None);
        }
        let version = u32_at(12)?;
        let is_sound = bytes.get(12..40).map(crc32fast::hash) == Some(u32_at(8)?);
        match version {
            VERSION | VERSION_WITH_KEPT if is_sound => Ok(Self {
                version,
                number: u64_at(16)?,
                first_sequence: u64_at(24)?,
                salt: u64_at(32)?,
            }),
            VERSION | VERSION_WITH_KEPT => Err(None),
            _ => Err(Some(version)),
        }
    }

    /// Encodes a frame with this sequence number and this batch, and appends it to `to`.
    pub(super) fn frame(self, sequence: u64, batch: &[u8], to: &mut Vec<u8>) -> io::Result<()> {
        let length = u32::try_from(batch.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        // The salt keeps user data from looking like a frame with this sequence number.
        let salted_sequence = (sequence ^ self.salt).to_le_bytes();
        to.extend(checksum(length, salted_sequence, batch).to_le_bytes());
        to.extend(length.to_le_bytes());
        to.extend(salted_sequence);
        to.extend_from_slice(batch);
        to.resize(to.len().next_multiple_of(ALIGNMENT as usize), 0);
        Ok(())
    }
}

/// Returns the CRC-32 of a frame.
fn checksum(length: u32, salted_sequence: [u8; 8], batch: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(&salted_sequence);
    hasher.update(batch);
    hasher.finalize()
}

fn array_at<const LENGTH: usize>(bytes: &[u8], at: usize) -> Option<[u8; LENGTH]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Returns the size of a frame in bytes. `batch` is the size of the batch in this frame.
pub(super) const fn frame_bytes(batch: usize) -> u64 {
    (FRAME_HEADER_BYTES as u64 + batch as u64).next_multiple_of(ALIGNMENT)
}

/// Reads the frames of a log file in their order.
pub(super) struct FrameReader<'a, F> {
    header: SegmentHeader,
    file: &'a F,
    size_bytes: u64,
    /// The offset of the next frame.
    pub(super) end: u64,
    /// The bytes of the file from `buffered_at` on.
    buffer: Vec<u8>,
    buffered_at: u64,
    buffer_bytes: u64,
}

/// By default, the file is read in chunks of this size.
const BUFFER_BYTES: u64 = 1024 * 1024;

impl<'a, F: File> FrameReader<'a, F> {
    pub(super) fn new(header: SegmentHeader, file: &'a F) -> io::Result<Self> {
        Ok(Self {
            header,
            file,
            size_bytes: file.size_bytes()?,
            end: HEADER_BYTES as u64,
            buffer: Vec::new(),
            buffered_at: 0,
            buffer_bytes: BUFFER_BYTES,
        })
    }

    /// Continues with the frame at `offset`, and reads at most `buffer_bytes` ahead.
    pub(super) fn continue_at(&mut self, offset: u64, buffer_bytes: u64) {
        self.end = offset;
        self.buffer_bytes = buffer_bytes.min(BUFFER_BYTES);
    }

    /// Moves past the next frame, if it is valid and has this sequence number. Returns the length
    /// of its batch.
    pub(super) fn skip(&mut self, sequence: u64) -> io::Result<Option<usize>> {
        let length = self.find(self.end, |found| found == sequence)?;
        self.end += length.map_or(0, frame_bytes);
        Ok(length)
    }

    /// Reads the next frame, which begins at the offset `end`. If the frame is valid and has this
    /// sequence number, sets `end` to the offset after the frame. Otherwise searches the rest of
    /// the file for a later frame, to distinguish damage from the end of the log.
    pub(super) fn next(&mut self, sequence: u64) -> io::Result<NextFrame<'_>> {
        let offset = self.end + FRAME_HEADER_BYTES as u64;
        if let Some(length) = self.skip(sequence)? {
            let batch = self.read(offset, length)?;
            return Ok(NextFrame::Frame { batch, offset });
        }
        // Each frame is durable before the next one is written. So if there is a later frame, this
        // one was durable.
        let last = sequence + self.size_bytes / ALIGNMENT;
        // `last` is an upper bound for the sequence numbers in a file of this size. It rules out
        // most random bytes without a checksum.
        let mut at = self.end + ALIGNMENT;
        while at < self.size_bytes {
            let is_later = |found| found > sequence && found <= last;
            if self.find(at, is_later)?.is_some() {
                return Ok(NextFrame::Damage);
            }
            at += ALIGNMENT;
        }
        Ok(NextFrame::End)
    }

    /// Returns the length of the batch in the frame at `offset`. Returns `None` if there is no
    /// valid frame, or if `is_wanted` returns false for its sequence number.
    fn find(&mut self, offset: u64, is_wanted: impl Fn(u64) -> bool) -> io::Result<Option<usize>> {
        let header = self.read(offset, FRAME_HEADER_BYTES)?;
        let u32_at = |at| array_at(header, at).map(u32::from_le_bytes);
        let (Some(expected), Some(length), Some(salted_sequence)) =
            (u32_at(0), u32_at(4), array_at(header, 8))
        else {
            return Ok(None);
        };
        if !is_wanted(u64::from_le_bytes(salted_sequence) ^ self.header.salt) {
            return Ok(None);
        }
        let batch = self.read(offset + FRAME_HEADER_BYTES as u64, length as usize)?;
        let is_sound =
            batch.len() == length as usize && checksum(length, salted_sequence, batch) == expected;
        Ok(is_sound.then_some(length as usize))
    }

    /// Returns `length` bytes of the file from `offset` on. Returns fewer bytes if the file ends
    /// before that.
    fn read(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let end = self.size_bytes.min(offset + length as u64);
        let offset = offset.min(end);
        let buffered_to = self.buffered_at + self.buffer.len() as u64;
        if offset < self.buffered_at || end > buffered_to {
            let until = end.max(self.size_bytes.min(offset + self.buffer_bytes));
            self.buffer.resize((until - offset) as usize, 0);
            self.buffered_at = offset;
            self.file.read_at(&mut self.buffer, offset)?;
        }
        let start = (offset - self.buffered_at) as usize;
        let end = (end - self.buffered_at) as usize;
        Ok(self.buffer.get(start..end).unwrap_or_default())
    }
}
