//! The file `groups`, which keeps the list of groups out of the transactions of a state machine on a disk.
//!
//! The file is a row of [`Record`]s in JSON, and only grows. A position contains a [`Mark`] instead of the list. A crash can take the
//! state machine back to an earlier position, whose part of the file is still the same.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

use crate::storage::files::{AnyFiles, File, Files};

const NAME: &str = "groups";

/// The beginning of the file that belongs to a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    size_bytes: u64,
    checksum: u32,
}

/// The id of a group, and what has last happened to it.
pub(crate) type Record = (u64, Fate);

#[derive(Serialize, Deserialize)]
pub(crate) enum Fate {
    /// Contains the first voters.
    Created(Vec<u64>),
    Deleted,
    Adopted,
}

#[derive(Debug)]
pub(crate) struct GroupFile {
    files: AnyFiles,
    /// The length of the longest list that stays in the positions.
    max_listed: AtomicUsize,
}

/// The public type `Replica` contains this one, and was released with this trait.
impl std::panic::RefUnwindSafe for GroupFile {}

impl GroupFile {
    pub(crate) const fn new(files: AnyFiles) -> Self {
        Self {
            files,
            max_listed: AtomicUsize::new(usize::MAX),
        }
    }

    /// Allows the file for a list with more than `count` groups. Earlier releases cannot open the state machine afterwards.
    pub(crate) fn allow_above(&self, count: usize) {
        self.max_listed.store(count, Ordering::Relaxed);
    }

    pub(super) fn is_wanted_for(&self, count: usize) -> bool {
        count > self.max_listed.load(Ordering::Relaxed)
    }

    /// Replaces the file by an empty one. No position that can survive a crash may refer to the old one.
    pub(crate) fn create(&self) -> io::Result<Mark> {
        self.files.create(NAME)?;
        self.files.sync_names()?;
        Ok(Mark::default())
    }

    /// Adds records after a mark, and makes them durable.
    pub(crate) fn append(
        &self,
        after: Mark,
        records: impl Iterator<Item = Record>,
    ) -> io::Result<Mark> {
        let mut bytes = Vec::new();
        for record in records {
            serde_json::to_writer(&mut bytes, &record)?;
        }
        let file = self.files.open(NAME)?;
        file.write_at(&bytes, after.size_bytes)?;
        if !planted!(ListUnsynced) {
            file.sync()?;
        }
        let mut checksum = crc32fast::Hasher::new_with_initial(after.checksum);
        checksum.update(&bytes);
        Ok(Mark {
            size_bytes: after.size_bytes + bytes.len() as u64,
            checksum: checksum.finalize(),
        })
    }
}

/// Returns the records up to a mark.
pub(crate) fn read(files: &impl Files, mark: Mark) -> io::Result<Vec<Record>> {
    let file = files.open(NAME)?;
    let mut bytes = vec![0; mark.size_bytes.min(file.size_bytes()?) as usize];
    file.read_at(&mut bytes, 0)?;
    if crc32fast::hash(&bytes) != mark.checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is damaged"));
    }
    let records = serde_json::Deserializer::from_slice(&bytes).into_iter();
    Ok(records.collect::<Result<_, _>>()?)
}
