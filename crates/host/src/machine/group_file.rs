//! The file `groups`, which keeps the list of groups out of the transactions of a state machine on
//! a disk.
//!
//! The file is a row of [`GroupFileRecord`]s in JSON, and only grows. A position contains a
//! [`FilePrefix`] instead of the list. A crash can take the state machine back to an earlier
//! position, whose part of the file is still the same.
//!
//! The host keeps the content in memory too, so that it can replace a damaged file by one that fits
//! all these positions.

use std::io;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::files::{AnyFiles, File, Files};
use crate::log::GroupId;
use crate::membership::ReplicaId;
use crate::snapshots::{GROUP_FILE, NEW_GROUP_FILE};

/// The beginning of the file that belongs to a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct FilePrefix {
    size_bytes: u64,
    checksum: u32,
}

/// The id of a group, and what has last happened to it.
pub(crate) type GroupFileRecord = (GroupId, ListedState);

#[derive(Serialize, Deserialize)]
pub(crate) enum ListedState {
    /// Contains the first voters.
    Created(Vec<ReplicaId>),
    Deleted,
    Adopted,
}

#[derive(Debug)]
pub(crate) struct GroupFile {
    files: AnyFiles,
    /// The length of the longest list that stays in the positions.
    max_listed: usize,
    /// The beginning of the file that positions can need.
    content: Mutex<Vec<u8>>,
}

impl GroupFile {
    pub(crate) const NAME: &str = GROUP_FILE;

    /// Creates the handle without touching the disk.
    pub(crate) const fn new(files: AnyFiles, max_listed: usize) -> Self {
        Self {
            files,
            max_listed,
            content: Mutex::new(Vec::new()),
        }
    }

    /// Returns whether a list of `count` groups is too long to be stored with each position, and
    /// belongs in this file.
    pub(super) fn is_wanted_for(&self, count: usize) -> bool {
        count > self.max_listed
    }

    /// Replaces the file by an empty one, and returns its empty prefix. The state machine stores a
    /// position with each transaction, which can refer to this file. Call this only if no such
    /// position can come back after a crash.
    pub(crate) fn create(&self) -> io::Result<FilePrefix> {
        let mut content = self.content.lock();
        content.clear();
        self.files.create(GROUP_FILE)?;
        self.files.sync_names()?;
        Ok(FilePrefix::default())
    }

    /// Adds records after a prefix of the file, and makes them durable. Overwrites any bytes that
    /// follow it. Returns the prefix that includes the new records.
    pub(crate) fn append(
        &self,
        after: FilePrefix,
        records: impl Iterator<Item = GroupFileRecord>,
    ) -> io::Result<FilePrefix> {
        let mut bytes = Vec::new();
        for record in records {
            serde_json::to_writer(&mut bytes, &record)?;
        }
        let mut content = self.content.lock();
        let file = self.files.open(GROUP_FILE)?;
        file.write_at(&bytes, after.size_bytes)?;
        planted!(ListUnsynced => (), else file.sync()?);
        content.truncate(after.size_bytes as usize);
        content.extend_from_slice(&bytes);
        let mut checksum = crc32fast::Hasher::new_with_initial(after.checksum);
        checksum.update(&bytes);
        Ok(FilePrefix {
            size_bytes: after.size_bytes + bytes.len() as u64,
            checksum: checksum.finalize(),
        })
    }

    /// Continues with the file that a stored position refers to. Loads `prefix` into memory, and
    /// verifies its checksum.
    pub(super) fn resume(&self, prefix: FilePrefix) -> io::Result<()> {
        *self.content.lock() = read_bytes(&self.files, prefix)?;
        Ok(())
    }

    /// Compares the file with its content in memory. Returns its size.
    pub(crate) fn check(&self) -> io::Result<u64> {
        let content = self.content.lock();
        let mut bytes = vec![0; content.len()];
        if !bytes.is_empty() {
            let file = self.files.open(GROUP_FILE)?;
            file.drop_cache();
            file.read_at(&mut bytes, 0)?;
        }
        if bytes != *content {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it was changed"));
        }
        Ok(bytes.len() as u64)
    }

    /// Repairs the file from its content in memory. The rename of a durable temporary file makes
    /// this atomic.
    pub(crate) fn replace(&self) -> io::Result<()> {
        let content = self.content.lock();
        let file = self.files.create(NEW_GROUP_FILE)?;
        file.write_at(&content, 0)?;
        file.sync()?;
        self.files.rename(NEW_GROUP_FILE, GROUP_FILE)?;
        self.files.sync_names()
    }
}

/// Reads a prefix of the file, and verifies its checksum.
fn read_bytes(files: &impl Files, prefix: FilePrefix) -> io::Result<Vec<u8>> {
    let file = files.open(GROUP_FILE)?;
    let mut bytes = vec![0; prefix.size_bytes.min(file.size_bytes()?) as usize];
    file.read_at(&mut bytes, 0)?;
    if crc32fast::hash(&bytes) != prefix.checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is damaged"));
    }
    Ok(bytes)
}

/// Returns the records in a prefix of the file.
pub(crate) fn read(files: &impl Files, prefix: FilePrefix) -> io::Result<Vec<GroupFileRecord>> {
    let bytes = read_bytes(files, prefix)?;
    let records = serde_json::Deserializer::from_slice(&bytes).into_iter();
    Ok(records.collect::<Result<_, _>>()?)
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_json::<GroupFileRecord>("group-file");
}
