//! A directory of real files, and its copies after simulated crashes.
//!
//! Owns the directory, and removes it at the end. Must not depend on the stored data.

use std::fs;
use std::ops::Deref;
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
/// So real fsyncs do not change any result. If they take too long, use a [`RamDirectory`].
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

    fn below(parent: &Path) -> Result<Self, StoreError> {
        let mut builder = tempfile::Builder::new();
        Ok(Self {
            folder: Arc::new(builder.prefix("almadia-store-").tempdir_in(parent)?),
            faults: Faults::default(),
        })
    }
}

/// A [`Directory`] in the memory of the system, where an fsync takes no time. The suite checks the
/// same as in a `Directory`.
///
/// It is below `/dev/shm` on Linux. Elsewhere, and if that folder cannot be used, it is a usual
/// `Directory`. Do not use it for a store that needs direct I/O, or large files: a container can
/// have only 64 MiB there, and the suite keeps up to three copies of a store.
#[derive(Clone, Debug)]
pub struct RamDirectory(Directory);

impl Deref for RamDirectory {
    type Target = Directory;

    fn deref(&self) -> &Directory {
        &self.0
    }
}

impl Place for RamDirectory {
    fn empty() -> Result<Self, StoreError> {
        let in_memory = cfg!(target_os = "linux").then(|| Directory::below(Path::new("/dev/shm")));
        let in_memory = in_memory.and_then(Result::ok);
        in_memory.map_or_else(Directory::empty, Ok).map(Self)
    }

    fn crashes(&self, unsynced: &[Unsynced]) -> usize {
        self.0.crashes(unsynced)
    }

    fn crash(&self, number: usize, unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError> {
        let crash = self.0.crash(number, unsynced)?;
        Ok(Crash {
            place: Self(crash.place),
            what: crash.what,
            is_after: crash.is_after,
        })
    }

    fn faults(&self) -> Option<&Faults> {
        self.0.faults()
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
        Self::below(&tempfile::env::temp_dir())
    }

    fn crashes(&self, unsynced: &[Unsynced]) -> usize {
        if unsynced.is_empty() { 1 } else { FATES.len() }
    }

    fn crash(&self, number: usize, unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError> {
        let fate = *FATES
            .get(number)
            .ok_or("the number of the crash is too high")?;
        let place = Self::below(self.path().parent().ok_or("the directory has no parent")?)?;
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
