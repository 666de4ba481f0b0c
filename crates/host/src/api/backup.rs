//! The files of backups. That of one group has the format of a snapshot file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::backup::format::{BackupSummary, MAGIC};
use crate::backup::protection::protection_from_group;
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::files::directory::{persist, private_permissions};
use crate::machine::{Backup, BackupHead, has_newer_formats};
use crate::membership::Features;
use crate::snapshots::{Checked, write_checked};

/// The maximum length of a chain of symbolic links.
const MAX_LINKS: usize = 40;

const WHOLE_CLUSTER: &str = "this is the backup of a whole cluster. Call `cluster_restore`, or `BackupFile::extract` for one group";

/// Returns the file that a backup to `path` creates or replaces. A rename would replace a symbolic
/// link or a device itself, so this follows the former, and refuses the latter.
fn target_of(path: &Path) -> io::Result<PathBuf> {
    let refuse = |kind| Err(io::Error::new(kind, "it is no regular file. Name a file"));
    match path.metadata() {
        Ok(found) if found.is_dir() => return refuse(io::ErrorKind::IsADirectory),
        Ok(found) if !found.is_file() => return refuse(io::ErrorKind::InvalidInput),
        // The system refuses to follow some links of other users, which `read_link` would not
        // notice.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let mut target = Path::new(".").join(path);
    for _ in 0..=MAX_LINKS {
        let folder = target.parent().unwrap_or(&target);
        // These links stand for the open files of a process, such as its redirected output.
        if folder
            .canonicalize()
            .is_ok_and(|it| it.starts_with("/proc") || it.starts_with("/dev/fd"))
        {
            break;
        }
        if !target.is_symlink() {
            return Ok(target);
        }
        target = folder.join(target.read_link()?);
    }
    refuse(io::ErrorKind::InvalidInput)
}

/// The file of a backup that is being written. It has a temporary name until it is
/// [complete](Self::complete), so an error does not damage an existing backup. Use it in a tool
/// that receives backups from a host.
#[derive(Debug)]
pub struct NewBackup {
    file: NamedTempFile,
    target: PathBuf,
}

impl NewBackup {
    /// Creates an empty file beside `path`, or beside the target of this symbolic link. It has the
    /// permissions of the file that it replaces.
    ///
    /// # Errors
    ///
    /// If the file cannot be created, or if `path` names a directory, a device, a pipe or an open
    /// file such as `/dev/stdout`.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        let create = |target: PathBuf| {
            let old = target.metadata().map(|it| it.permissions()).ok();
            let mut builder = tempfile::Builder::new();
            builder.prefix("backup.").suffix(".incomplete");
            if let Some(private) = private_permissions() {
                builder.permissions(old.clone().unwrap_or(private));
            }
            let file = builder.tempfile_in(target.parent().unwrap_or(&target))?;
            if let Some(permissions) = old {
                // The umask may have removed some of them. An error is ignored, because some file
                // systems have no permissions.
                drop(file.as_file().set_permissions(permissions));
            }
            Ok(Self { file, target })
        };
        target_of(path.as_ref())
            .and_then(create)
            .map_err(|it| with_path(path.as_ref(), &it))
    }

    /// Returns the file, which can be written and read.
    pub fn file(&mut self) -> &mut File {
        self.file.as_file_mut()
    }

    /// Makes the file durable, and gives it its name. Without this call, the file is removed.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn complete(self) -> io::Result<()> {
        persist(self.file, &self.target)
    }
}

impl BackupSummary {
    /// Checks that this backup may replace the file `path` without a confirmation. This reads the
    /// whole file.
    ///
    /// # Errors
    ///
    /// [`BackupError::Protected`] unless the file is empty, or has a readable backup of the same
    /// cluster. Also if this backup is partial, unless the old one lacks the same groups, and if
    /// the old one is later and has further groups.
    pub fn may_replace(&self, path: impl AsRef<Path>) -> Result<(), BackupError> {
        let path = path.as_ref();
        if !path.is_file() {
            return Ok(());
        }
        match self.protection_of(File::open(path).map_err(|it| with_path(path, &it))?)? {
            Some(content) => Err(BackupError::Protected(format!(
                "{} has {content}",
                path.display()
            ))),
            None => Ok(()),
        }
    }
}

/// Adds the path to the message of an error.
pub(super) fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the backup of one group: `content`, followed by its checksum. The file replaces `path`
/// only when it is complete, and only an earlier backup of the same group.
pub(super) fn write(content: &mut dyn Read, path: &Path) -> io::Result<()> {
    let mut new = NewBackup::create(path)?;
    write_checked(content, |chunk| new.file().write_all(chunk))?;
    if path.is_file() {
        new.file().rewind()?;
        let owner = BackupHead::read(new.file())?.owner;
        let old = File::open(path).map_err(|it| with_path(path, &it))?;
        if let Some(content) = protection_from_group(owner, old)? {
            let text = format!("the file has {content}. Name another one, or move this one away");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
    }
    new.complete()
}

/// Returns a function that opens the backup of one group in the file `path`. It refuses the backup
/// of a cluster, which begins with `MAGIC`. Its reader returns the content, and verifies the
/// checksum at the end of the file.
pub(super) fn reader(path: &Path) -> Backup {
    let path = path.to_path_buf();
    Box::new(move || {
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let opened = opened.and_then(|(size, file)| {
            let mut file = BufReader::new(file);
            if file.fill_buf()?.starts_with(MAGIC) {
                Err(io::Error::other(WHOLE_CLUSTER))
            } else {
                Ok((size, file))
            }
        });
        let (size, file) = opened.map_err(|error| OpenError::Directory { path, error })?;
        let content = size.saturating_sub(Checked::<File>::CHECKSUM_BYTES);
        Ok(Box::new(Checked::new(file, content)))
    })
}

/// Like [`reader`], for a group on all hosts whose only member allows these formats. Refuses a backup
/// with other formats, and that of an inert group.
pub(super) fn cluster_wide_reader(path: &Path, allowed: Features) -> Backup {
    let path = path.to_path_buf();
    Box::new(move || {
        let open = || reader(&path)();
        let unreadable = |error: io::Error| OpenError::State(error.into());
        // The restore reports a beginning that cannot be read.
        if BackupHead::read(&mut open()?).is_ok_and(|it| it.label.is_inert) {
            return Err(OpenError::InertBackup);
        }
        if !allowed.has(Features::SAFE_DEFAULTS)
            && has_newer_formats(open()?).map_err(unreadable)?
        {
            return Err(OpenError::NewerBackup);
        }
        open()
    })
}
