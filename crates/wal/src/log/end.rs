//! The file `end`, which records the part of the log that is known to be durable.
//!
//! The log files themselves do not show that the newest file is missing, or that their last block
//! is damaged. Both look like a log that ends earlier. The record is a lower bound: the log can be
//! longer, for example after a crash or after a run of a release that does not write this file.
//!
//! The file has two slots, which are overwritten in turn. So an interrupted write leaves the other
//! slot valid, and a full disk prevents no update. A slot contains four integers of 8 bytes and
//! their CRC-32, all little-endian.

use std::io;

use crate::files::{File, Files, remove_if_exists};

#[doc(hidden)]
pub const NAME: &str = "end";
/// The distance between the slots, in bytes. They are in different sectors.
const SLOT_BYTES: u64 = 512;
const CONTENT_BYTES: usize = 32;

/// The part of the log that is known to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DurableRange {
    /// The numbers of the oldest and of the newest log file.
    pub(super) first_file: u64,
    pub(super) last_file: u64,
    /// The sequence number of the last durable write.
    pub(super) last_write: u64,
}

/// The file `end` and its latest content.
pub(super) struct End<F> {
    file: Option<F>,
    /// The number of the latest record, which also selects its slot.
    count: u64,
    pub(super) durable_range: Option<DurableRange>,
}

impl<F: File> End<F> {
    /// Returns the state for a directory without the file. The first write creates it.
    pub(super) const fn missing() -> Self {
        Self {
            file: None,
            count: 0,
            durable_range: None,
        }
    }

    /// Reads the newer one of the valid records. A missing file is not an error: the range is then
    /// unknown.
    pub(super) fn open(files: &impl Files<File = F>) -> io::Result<Self> {
        let file = match files.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::missing()),
            file => file?,
        };
        let records = [read_slot(&file, 0)?, read_slot(&file, 1)?];
        let latest = records
            .into_iter()
            .flatten()
            .max_by_key(|&(count, _)| count);
        Ok(Self {
            file: Some(file),
            count: latest.map_or(0, |(count, _)| count),
            durable_range: latest.map(|(_, range)| range),
        })
    }

    /// Checks that a start would find the latest record.
    pub(super) fn check(&self, files: &impl Files<File = F>) -> io::Result<()> {
        if self.durable_range.is_none() {
            return Ok(());
        }
        let file = files.open(NAME)?;
        // The read has to reach the disk, because the cache of the system would hide damage.
        file.drop_cache();
        let changed = || io::Error::new(io::ErrorKind::InvalidData, "it was changed or cut");
        let record = read_slot(&file, self.count % 2)?.filter(|&(count, _)| count == self.count);
        record.map(drop).ok_or_else(changed)
    }

    /// Records this range durably. Writes nothing if the latest record already has it.
    pub(super) fn record(
        &mut self,
        files: &impl Files<File = F>,
        durable_range: DurableRange,
    ) -> io::Result<()> {
        if self.durable_range == Some(durable_range) {
            Ok(())
        } else {
            self.write(files, durable_range)
        }
    }

    /// Like [`record`](Self::record), but also writes a range that has not changed.
    pub(super) fn write(
        &mut self,
        files: &impl Files<File = F>,
        durable_range: DurableRange,
    ) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = files.create(NAME)?;
                // Both slots get their space now, so that later updates need no free space.
                file.write_at(&[0; 2 * SLOT_BYTES as usize], 0)?;
                files.sync_names()?;
                self.file.insert(file)
            }
        };
        let count = self.count + 1;
        let numbers = [
            count,
            durable_range.first_file,
            durable_range.last_file,
            durable_range.last_write,
        ];
        let mut bytes = numbers.map(u64::to_le_bytes).concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        file.write_at(&bytes, count % 2 * SLOT_BYTES)?;
        file.sync()?;
        self.count = count;
        self.durable_range = Some(durable_range);
        Ok(())
    }

    /// Removes the file, so that an outdated record cannot prevent the next start.
    pub(super) fn remove(&mut self, files: &impl Files<File = F>) -> io::Result<()> {
        *self = Self::missing();
        remove_if_exists(files, NAME)?;
        files.sync_names()
    }
}

/// Returns the number of the record in a slot, and its range. Returns `None` if the file is too
/// short or the checksum is wrong.
fn read_slot(file: &impl File, slot: u64) -> io::Result<Option<(u64, DurableRange)>> {
    let mut bytes = [0; CONTENT_BYTES + 4];
    if file.size_bytes()? < slot * SLOT_BYTES + bytes.len() as u64 {
        return Ok(None);
    }
    file.read_at(&mut bytes, slot * SLOT_BYTES)?;
    let (mut content, checksum) = bytes.split_at(CONTENT_BYTES);
    if checksum != crc32fast::hash(content).to_le_bytes() {
        return Ok(None);
    }
    let mut next = || bytes::Buf::get_u64_le(&mut content);
    let count = next();
    let durable_range = DurableRange {
        first_file: next(),
        last_file: next(),
        last_write: next(),
    };
    Ok(Some((count, durable_range)))
}
