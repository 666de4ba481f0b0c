//! The files that `export` and `backup` write.
//!
//! Owns the rule that only complete content replaces a file, and that the file keeps its mode, its
//! owner and its links.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use almadia_host::log::{File as _, persist};
use tempfile::NamedTempFile;

use crate::Failure;

/// The maximum length of a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// Returns the error message for a file that cannot be read or written.
pub(super) fn about(file: &Path, error: &io::Error) -> Failure {
    format!("{}: {error}", file.display()).into()
}

/// Returns a path, and the targets of the symbolic links at its end. Unlike `canonicalize`, this
/// also finds a file that does not exist yet.
fn chain(path: &Path) -> impl Iterator<Item = PathBuf> {
    let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    std::iter::successors(std::path::absolute(path).ok(), follow).take(MAX_LINKS + 1)
}

/// Returns the number of the open file of this process that a path names, such as `/dev/stdout`.
fn descriptor(path: &Path) -> Option<u32> {
    let is_open_file = |it: &PathBuf| it.starts_with("/dev/fd") || it.starts_with("/proc/self/fd");
    let named = || {
        chain(path)
            .find(is_open_file)?
            .file_name()?
            .to_str()?
            .parse()
            .ok()
    };
    (path == Path::new("-")).then_some(1).or_else(named)
}

/// Returns whether a path names a pipe, a device or an open file, which must not be replaced.
pub(super) fn is_stream(path: &Path) -> bool {
    descriptor(path).is_some() || fs::metadata(path).is_ok_and(|it| !it.is_file())
}

/// Returns whether a path names an open regular file that has content already.
pub(super) fn is_appended(path: &Path) -> bool {
    let found = descriptor(path).and_then(|it| fs::metadata(format!("/dev/fd/{it}")).ok());
    found.is_some_and(|it| it.is_file() && it.len() > 0)
}

pub(super) fn open_stream(path: &Path) -> Result<File, Failure> {
    let opened = match descriptor(path) {
        Some(1) => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        Some(2) => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        _ => File::options().append(true).open(path),
    };
    opened.map_err(|error| about(path, &error))
}

/// Creates a file, or replaces an existing one. `write` fills a temporary file, so its error does
/// not damage an existing file.
pub(super) async fn replace<T>(
    path: &Path,
    write: impl AsyncFnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let replaced = async {
        if is_stream(path) {
            let (mut stream, mut content) = (open_stream(path)?, tempfile::tempfile()?);
            let result = write(&mut content).await?;
            content.rewind()?;
            io::copy(&mut content, &mut stream)?;
            return Ok(result);
        }
        let old = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            old => Some(old?),
        };
        let target = chain(path).last().unwrap_or_default();
        let mut incomplete = temporary(&target)?;
        let result = write(incomplete.as_file_mut()).await?;
        complete(incomplete, &target, old)?;
        Ok(result)
    };
    replaced
        .await
        .map_err(|error: Failure| match error.downcast() {
            Ok(error) => about(path, &error),
            Err(error) => error,
        })
}

fn temporary(target: &Path) -> io::Result<NamedTempFile> {
    let folder = target.parent().unwrap_or(target);
    fs::metadata(folder)?;
    // The successor of an old file gets its mode when it is complete.
    let mode = Permissions::from_mode(0o600);
    let mut builder = tempfile::Builder::new();
    let created = builder
        .suffix(".incomplete")
        .permissions(mode)
        .tempfile_in(folder);
    // The error would name the temporary file.
    created.map_err(|error| error.kind().into())
}

fn complete(mut incomplete: NamedTempFile, target: &Path, old: Option<Metadata>) -> io::Result<()> {
    incomplete.rewind()?;
    incomplete.as_file().sync()?;
    if let Some(old) = old {
        if old.nlink() > 1
            || fchown(incomplete.as_file(), Some(old.uid()), Some(old.gid())).is_err()
        {
            return overwrite(target, incomplete);
        }
        incomplete.as_file().set_permissions(old.permissions())?;
    }
    persist(incomplete, target)
}

/// Copies the content into a file whose other names or whose owner a new file would lose.
fn overwrite(path: &Path, mut content: NamedTempFile) -> io::Result<()> {
    let mut file = File::create(path)?;
    let Err(error) = io::copy(&mut content, &mut file).and_then(|_| file.sync()) else {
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
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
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

    #[test]
    fn the_longest_chain_of_links_ends_at_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = |number: usize| directory.path().join(number.to_string());
        (0..MAX_LINKS).for_each(|it| symlink(path(it + 1), path(it)).unwrap());
        assert_eq!(chain(&path(0)).last(), Some(path(MAX_LINKS)));
    }

    #[test]
    fn the_standard_output_is_never_replaced() {
        for path in ["-", "/dev/stdout", "/dev/fd/1"] {
            assert_eq!(descriptor(Path::new(path)), Some(1), "{path}");
        }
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
