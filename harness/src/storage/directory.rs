//! A directory of real files, and its copies after simulated crashes.
//!
//! Owns the directory, and removes it at the end. Must not depend on the stored data.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;

use super::StoreError;
use super::place::{Crash, Faults, Place, Unsynced};

/// A temporary directory for a store that uses real files. It is removed when its last handle is
/// dropped.
///
/// The suite simulates a crash only between two actions. To do this, it copies the files while the
/// store is still open. So the copy does not contain data that exists only in the memory of the
/// store.
///
/// The suite cannot see which data the operating system has not synced. A store can report this
/// data with [`Subject::unsynced`](super::Subject::unsynced). The suite then changes the unsynced
/// ends of the files: it removes them completely or by half, or overwrites them with zeros or other
/// bytes.
///
/// To simulate a crash during a write, use a [`SimDisk`](super::SimDisk) instead.
///
/// The suite can also make reads and writes fail. A `SimDisk` does this automatically. A store on a
/// `Directory` must itself call [`Faults::before_read`] before each read, and
/// [`Faults::before_write`] before each write. The method [`faults`](Place::faults) of the
/// directory returns the `Faults` for these calls.
#[derive(Clone, Debug)]
pub struct Directory {
    folder: Arc<TempDir>,
    faults: Faults,
}

impl Directory {
    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// The effect of a simulated crash on the unsynced ends of files.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Seen,
    Lost,
    Cut,
    Zeros,
    Noise,
}

const FATES: [Fate; 5] = [Fate::Seen, Fate::Lost, Fate::Cut, Fate::Zeros, Fate::Noise];

impl Place for Directory {
    fn empty() -> Result<Self, StoreError> {
        Ok(Self {
            folder: Arc::new(
                tempfile::Builder::new()
                    .prefix("almadia-store-")
                    .tempdir()?,
            ),
            faults: Faults::default(),
        })
    }

    fn crashes(&self, unsynced: &[Unsynced]) -> usize {
        if unsynced.is_empty() { 1 } else { FATES.len() }
    }

    fn crash(&self, number: usize, unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError> {
        let fate = *FATES
            .get(number)
            .ok_or("the number of the crash is too high")?;
        let place = Self::empty()?;
        copy(self.path(), place.path())?;
        for end in unsynced {
            fate.befall(&place.path().join(&end.file), end.synced_bytes)?;
        }
        let what = match fate {
            Fate::Seen => "only the process ends",
            Fate::Lost => "all data without an fsync is lost",
            Fate::Cut => "half of the data without an fsync is lost",
            Fate::Zeros => "all data without an fsync is replaced with zeros",
            Fate::Noise => "all data without an fsync is replaced with random bytes",
        };
        Ok(Crash {
            place,
            what: what.into(),
            is_after: true,
        })
    }

    fn faults(&self) -> Option<&Faults> {
        Some(&self.faults)
    }
}

impl Fate {
    fn befall(self, file: &Path, synced_bytes: u64) -> Result<(), StoreError> {
        let mut content = fs::read(file)?;
        let synced = usize::try_from(synced_bytes)?.min(content.len());
        match self {
            Self::Seen => return Ok(()),
            Self::Lost => content.truncate(synced),
            Self::Cut => content.truncate(synced + (content.len() - synced) / 2),
            Self::Zeros => content[synced..].fill(0),
            Self::Noise => {
                for byte in &mut content[synced..] {
                    *byte = byte.wrapping_mul(31).wrapping_add(17);
                }
            }
        }
        Ok(fs::write(file, content)?)
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), StoreError> {
    let mut entries: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(from)? {
        entries.push(entry?.path());
    }
    for path in entries {
        let Some(name) = path.file_name() else {
            continue;
        };
        let target = to.join(name);
        if path.is_dir() {
            fs::create_dir(&target)?;
            copy(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}
