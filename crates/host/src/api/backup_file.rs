//! The stored backup of a cluster, and the calls that read single groups from it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use super::backup;
use crate::backup::archive::Archive;
use crate::backup::format::{BackupSummary, MAGIC, read_name};
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::files::directory::read_at;
use crate::log::GroupId;
use crate::machine::{Backup, BackupLabel, Machine, Replica, guarded, while_opening, with_label};
use crate::service::{Served, Service};
use crate::status::notice::LostValue;

/// The file of a [backup of a cluster](crate::Admin::backup), which is complete and undamaged.
pub struct BackupFile {
    pub(super) archive: Archive,
}

/// A reader with a position of its own. The file stays the same, even if a later backup takes its
/// name.
struct SharedFileReader {
    file: Arc<File>,
    offset: u64,
}

impl Read for SharedFileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = read_at(&self.file, buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

impl Seek for SharedFileReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(offset) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.offset = offset;
        Ok(offset)
    }
}

#[doc(hidden)]
impl From<Archive> for BackupFile {
    fn from(archive: Archive) -> Self {
        Self { archive }
    }
}

impl fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupFile({})", self.archive.summary)
    }
}

impl BackupFile {
    /// Reads and checks the whole file. This needs no cluster. A pipe, and `-` for the standard
    /// input, are [stored](Self::store) first.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, is truncated, or is damaged.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, BackupError> {
        let path = path.as_ref();
        if path == Path::new("-") && !path.exists() {
            return Self::store(io::stdin().lock());
        }
        let named = |it| backup::with_path(path, &it);
        let file = File::open(path).map_err(named)?;
        match file.metadata().map_err(named)? {
            found if found.is_dir() => Err(named(io::ErrorKind::IsADirectory.into()).into()),
            found if found.is_file() => Self::scan(file),
            _ => Self::store(file),
        }
    }

    /// Copies a stream into a temporary file without a name, and checks it. The folder in the
    /// variable `TMPDIR` needs room for it.
    ///
    /// # Errors
    ///
    /// If the stream cannot be read or stored, is truncated, or is damaged.
    pub fn store(mut stream: impl Read) -> Result<Self, BackupError> {
        let mut first = Vec::new();
        stream
            .by_ref()
            .take(MAGIC.len() as u64)
            .read_to_end(&mut first)?;
        // A stream that is not a backup may never end, so only its first bytes are copied.
        let rest = stream.take(if first == MAGIC { u64::MAX } else { 0 });
        let stored = tempfile::tempfile()
            .and_then(|mut it| io::copy(&mut first.chain(rest), &mut it).map(|_| it));
        let advise = |it: io::Error| {
            io::Error::new(
                it.kind(),
                format!(
                    "it was not copied into a temporary file: {it}. Check its source, and TMPDIR"
                ),
            )
        };
        Self::scan(stored.map_err(advise)?)
    }

    /// Returns whether a file begins like the backup of a cluster, of any release. This reads only
    /// its first bytes, so it finds no damage.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub fn recognizes(path: impl AsRef<Path>) -> io::Result<bool> {
        read_name(&mut File::open(path)?)
    }

    /// Checks the whole backup in `file`, and keeps the file open for reading its groups.
    fn scan(file: File) -> Result<Self, BackupError> {
        let file = Arc::new(file);
        Archive::new(move || {
            Ok(Box::new(SharedFileReader {
                file: Arc::clone(&file),
                offset: 0,
            }))
        })
        .map(Self::from)
    }

    /// Writes the backup into a stream. With the [id](crate::GroupBackup::id) of a group, writes a
    /// partial backup with only this group.
    ///
    /// # Errors
    ///
    /// If the backup has no such group, if the file cannot be read, or if `out` fails.
    pub fn copy_to(&self, only: Option<u64>, mut out: impl Write) -> Result<(), BackupError> {
        self.archive.copy(only.map(GroupId), &mut out)
    }

    /// Returns the content for the simulator. This is not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub const fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Returns what the backup contains.
    #[must_use]
    pub const fn summary(&self) -> &BackupSummary {
        &self.archive.summary
    }

    /// Writes the group with this [id](crate::GroupBackup::id) into a file of its own.
    /// [`Placement::restore`](crate::Placement::restore) creates a group from that file, under any
    /// name and in any cluster.
    ///
    /// # Errors
    ///
    /// If the backup has no such group, if a file cannot be read or written, or if `path` has
    /// other content than a backup of only this group. A group that was created again or restored
    /// counts as another one.
    pub fn extract(&self, id: u64, path: impl AsRef<Path>) -> Result<(), BackupError> {
        // Only the summary has these facts, and the extracted file has no summary.
        let group = self.summary().groups.iter().find(|it| it.id == id);
        let label = BackupLabel {
            name: group.and_then(|it| it.name.clone()),
            is_inert: group.is_some_and(|it| it.is_inert),
        };
        Ok(backup::write(
            &mut with_label(self.archive.content(GroupId(id))?, label)?,
            path.as_ref(),
        )?)
    }

    /// Gives an empty state machine the saved state of the group with this
    /// [id](crate::GroupBackup::id), and returns it. This needs no cluster. Use it to look into a
    /// backup, or to check that your program can read it.
    ///
    /// # Errors
    ///
    /// If the backup has no such group, if the file cannot be read, or if the state machine refuses
    /// the data.
    pub fn load<M: Machine>(&self, id: u64, machine: M) -> Result<M, BackupError> {
        let content = self.archive.content(GroupId(id))?;
        let mut replica = Replica::new(machine);
        while_opening(|| replica.restore_backup(content).map_err(OpenError::State))?;
        Ok(replica.into_machine())
    }

    /// Opens the group with this [id](crate::GroupBackup::id) with a new program, and lists the
    /// values that it would lose or change. Pass the first state of the service. Run this before an
    /// upgrade: a renamed field whose alias was forgotten looks like a removed one.
    ///
    /// # Errors
    ///
    /// The same errors as [`load`](Self::load). Also if the program cannot save the state again.
    pub fn check<S: Service>(
        &self,
        id: u64,
        first_state: S,
    ) -> Result<Vec<LostValue>, BackupError> {
        check(self.archive.backup(id)?, first_state)
    }
}

/// Like [`BackupFile::check`], for the backup of [one group](crate::Replicated::backup), or for a
/// file that a host has set aside.
///
/// # Errors
///
/// If the file cannot be read, if the program refuses its data, or if it cannot save the state
/// again.
pub fn check_backup<S: Service>(
    path: impl AsRef<Path>,
    first_state: S,
) -> Result<Vec<LostValue>, BackupError> {
    check(backup::reader(path.as_ref()), first_state)
}

/// Restores the backup of one group into a temporary service, and returns the stored values that
/// this program would drop or change.
fn check<S: Service>(backup: Backup, first_state: S) -> Result<Vec<LostValue>, BackupError> {
    let mut replica = Replica::new(Served::new(first_state));
    while_opening(|| replica.restore_backup(backup()?).map_err(OpenError::State))?;
    Ok(guarded(|| replica.machine().lost_values())?)
}
