//! The files that `export` and `backup` write.
//!
//! Owns the rule that only complete content replaces a file, and that the file keeps its mode, its owner and its links.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Seek as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use almadia_host::log::sync_name;
use tempfile::NamedTempFile;

use crate::Failure;

/// The maximum length of a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// Returns the error message for a file that cannot be read or written.
pub(super) fn about(file: &Path, error: &io::Error) -> Failure {
    format!("{}: {error}", file.display()).into()
}

/// Returns whether a path names a pipe or a device, which must not be replaced.
pub(super) fn is_stream(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|it| !it.is_file())
}

/// Creates a file, or replaces an existing one. `write` fills a temporary file, so its error does not damage an existing file.
pub(super) async fn replace<T>(
    path: &Path,
    write: impl AsyncFnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let replaced = async {
        let output = Output::open(path)?;
        let mut incomplete = output.incomplete()?;
        let result = write(incomplete.as_file_mut()).await?;
        output.complete(incomplete)?;
        Ok(result)
    };
    replaced
        .await
        .map_err(|error: Failure| match error.downcast() {
            Ok(error) => about(path, &error),
            Err(error) => error,
        })
}

enum Output {
    Stream(File),
    /// The path without symbolic links at its end, and the file that is there.
    File(PathBuf, Option<Metadata>),
}

impl Output {
    fn open(path: &Path) -> io::Result<Self> {
        if is_stream(path) {
            return File::create(path).map(Self::Stream);
        }
        let old = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            old => Some(old?),
        };
        // Unlike `canonicalize`, this also follows a link to a file that does not exist yet.
        let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
        let chain = std::iter::successors(Some(std::path::absolute(path)?), follow);
        Ok(Self::File(
            chain.take(MAX_LINKS).last().unwrap_or_default(),
            old,
        ))
    }

    fn incomplete(&self) -> io::Result<NamedTempFile> {
        let Self::File(path, old) = self else {
            return NamedTempFile::new();
        };
        // The umask applies to a new file. An old one may be secret, so its successor begins as a private file.
        let mode = Permissions::from_mode(if old.is_some() { 0o600 } else { 0o666 });
        let mut builder = tempfile::Builder::new();
        let created = builder
            .suffix(".incomplete")
            .permissions(mode)
            .tempfile_in(path.parent().unwrap_or(path));
        // The error would name the temporary file.
        created.map_err(|error| error.kind().into())
    }

    fn complete(self, mut incomplete: NamedTempFile) -> io::Result<()> {
        incomplete.rewind()?;
        let (path, old) = match self {
            Self::Stream(mut stream) => return io::copy(&mut incomplete, &mut stream).map(drop),
            Self::File(path, old) => (path, old),
        };
        incomplete.as_file().sync_all()?;
        if let Some(old) = old {
            if old.nlink() > 1
                || fchown(incomplete.as_file(), Some(old.uid()), Some(old.gid())).is_err()
            {
                return overwrite(&path, incomplete);
            }
            incomplete.as_file().set_permissions(old.permissions())?;
        }
        incomplete.persist(&path)?;
        sync_name(&path)
    }
}

/// Copies the content into a file whose other names or whose owner a new file would lose.
fn overwrite(path: &Path, mut content: NamedTempFile) -> io::Result<()> {
    let mut file = File::create(path)?;
    let Err(error) = io::copy(&mut content, &mut file).and_then(|_| file.sync_all()) else {
        return Ok(());
    };
    let (_, kept) = content.keep()?;
    Err(io::Error::other(format!(
        "{error}; the complete content is in {}",
        kept.display()
    )))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::symlink;

    use super::*;

    async fn write(path: &Path, text: &str) -> Result<(), Failure> {
        replace(path, async |file| Ok(file.write_all(text.as_bytes())?)).await
    }

    #[tokio::test]
    async fn modes_and_links_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link, other] = ["file", "link", "other"].map(|it| directory.path().join(it));
        let read = |path| fs::read_to_string(path).unwrap();
        symlink("file", &link).unwrap();
        write(&link, "new").await.unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        write(&link, "replaced").await.unwrap();
        assert_eq!(
            (read(&file), link.is_symlink()),
            ("replaced".to_owned(), true)
        );
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        fs::hard_link(&file, &other).unwrap();
        write(&file, "both").await.unwrap();
        assert_eq!(read(&other), "both");
        let fail = async |file: &mut File| {
            file.write_all(b"a part")
                .map_err(Failure::from)
                .and(Err::<(), _>("no".into()))
        };
        assert!(replace(&file, fail).await.is_err());
        assert_eq!(read(&file), "both");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3);
    }

    #[tokio::test]
    async fn a_pipe_stays_a_pipe() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let path = pipe.clone();
        let reader = std::thread::spawn(|| fs::read_to_string(path).unwrap());
        write(&pipe, "content").await.unwrap();
        assert_eq!(
            (reader.join().unwrap(), is_stream(&pipe)),
            ("content".to_owned(), true)
        );
    }
}
