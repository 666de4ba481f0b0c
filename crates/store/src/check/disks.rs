//! Faults of the disks on which the nodes store their data.
//!
//! Owns a disk that the check can fill, or stop so that all writes have to wait. This disk is a
//! file system in a file, and contains the directory of one node. Only this process and its
//! children can see the mounted disk, because they run in their own mount namespace. If this
//! machine does not allow that, the check cannot fill or stop a disk.

use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rand::RngExt as _;
use rand::rngs::SmallRng;

/// The environment variable that marks a process which runs in its own mount namespace.
const MARK: &str = "ALMADIA_STORE_OWN_MOUNTS";
/// The size of the mounted disk, in bytes.
const DISK_BYTES: u64 = 512 << 20;

fn run(program: &str, arguments: &[&str]) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    let output = command.output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        )),
    }
}

/// Runs this program again in its own mount namespace, and returns the exit code of that run.
/// Returns `None` if this process already has its own mount namespace, or if it cannot get one.
pub(super) fn with_own_mounts() -> Option<i32> {
    if std::env::var_os(MARK).is_some() || run("unshare", &["--mount", "true"]).is_err() {
        return None;
    }
    let status = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe().ok()?)
        .args(std::env::args_os().skip(1))
        .env(MARK, "1")
        .status();
    Some(status.ok()?.code().unwrap_or(1))
}

/// A disk that belongs to one node.
pub(super) struct Disk {
    path: PathBuf,
    filler: PathBuf,
}

impl Disk {
    /// Creates an empty disk in the file `image`, and mounts it at this directory.
    pub(super) fn mount(image: &Path, directory: &Path) -> io::Result<Self> {
        if std::env::var_os(MARK).is_none() {
            return Err(io::Error::other("this user is not allowed to mount disks"));
        }
        fs::create_dir_all(directory)?;
        File::create(image)?.set_len(DISK_BYTES)?;
        let (image, path) = (image.to_string_lossy(), directory.to_string_lossy());
        run("mkfs.ext4", &["-q", "-m", "0", &image])?;
        run("mount", &["-o", "loop", &image, &path])?;
        Ok(Self {
            path: directory.to_owned(),
            filler: directory.join("filler"),
        })
    }

    /// Fills the disk until it has no free space.
    pub(super) fn fill(&self) -> io::Result<()> {
        let mut file = File::create(&self.filler)?;
        for size in [1 << 20, 4096] {
            let chunk = vec![1; size];
            while file.write_all(&chunk).is_ok() {}
        }
        Ok(())
    }

    /// Frees the space that [`fill`](Self::fill) has taken.
    pub(super) fn make_room(&self) -> io::Result<()> {
        fs::remove_file(&self.filler)
    }

    /// Stops the disk, so that all writes have to wait.
    pub(super) fn stop(&self) -> io::Result<()> {
        run("fsfreeze", &["--freeze", &self.path.to_string_lossy()])
    }

    /// Lets the disk work again, so that the waiting writes continue.
    pub(super) fn go_on(&self) -> io::Result<()> {
        run("fsfreeze", &["--unfreeze", &self.path.to_string_lossy()])
    }
}

/// Lets the disk work again, because a process that waits for a stopped disk cannot be killed. Then
/// unmounts the disk.
impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.go_on());
        drop(run("umount", &["--lazy", &self.path.to_string_lossy()]));
    }
}

fn log_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for file in fs::read_dir(directory.join("host"))? {
        files.push(file?.path());
    }
    files.retain(|path| path.extension().is_some_and(|it| it == "log"));
    files.sort();
    Ok(files)
}

/// Returns the end of the frames in a log file, whose format is in `docs/formats.md`. Zeros or
/// frames of an earlier use follow.
fn end_of_data(bytes: &[u8]) -> usize {
    let word = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let (mut end, mut sequence, salt) = (64, word(24).unwrap_or(0), word(32).unwrap_or(0));
    while let Some(head) = word(end).filter(|_| word(end + 8) == Some(sequence ^ salt)) {
        end += (16 + (head >> 32) as usize).next_multiple_of(8);
        sequence += 1;
    }
    end.min(bytes.len())
}

/// Appends random bytes to the log of a node, like an incomplete write after a power failure. When
/// the node starts, it has to ignore these bytes. No acknowledged write is lost in this way,
/// because a node acknowledges a write only when the write is complete.
pub(super) fn tear_log(directory: &Path, dice: &mut SmallRng) -> io::Result<()> {
    let Some(last) = log_files(directory)?.pop() else {
        return Ok(());
    };
    let end = end_of_data(&fs::read(&last)?);
    let length = dice.random_range(1..4_000);
    let garbage: Vec<u8> = (0..length).map(|_| dice.random()).collect();
    let mut file = File::options().write(true).open(last)?;
    // The next record begins at a multiple of 8.
    file.seek(SeekFrom::Start(end.next_multiple_of(8) as u64))?;
    file.write_all(&garbage)
}

/// Changes one byte in the first half of a random log file.
pub(super) fn damage_log(directory: &Path, dice: &mut SmallRng) -> io::Result<()> {
    let files = log_files(directory)?;
    let Some(path) = files.get(dice.random_range(0..files.len().max(1))) else {
        return Ok(());
    };
    let end = end_of_data(&fs::read(path)?);
    let at = dice.random_range(0..end.max(2) / 2) as u64;
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 0x10], at)
}

/// Changes all keys that contain `part`, in one file of the state. Returns false if no file has
/// such a key.
pub(super) fn damage_state(directory: &Path, part: &[u8]) -> io::Result<bool> {
    let placed = fs::read_dir(directory.join(crate::directory::FOLDER))
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    for path in placed
        .filter(|it| it.extension().is_some_and(|it| it == "redb"))
        .chain([directory.join("state.redb")])
    {
        let (bytes, file) = (fs::read(&path)?, File::options().write(true).open(&path)?);
        let found: Vec<u64> = (0..)
            .zip(bytes.windows(part.len()))
            .filter(|it| it.1 == part)
            .map(|it| it.0)
            .collect();
        found
            .iter()
            .try_for_each(|&at| file.write_all_at(&[part[0] ^ 0x10], at))?;
        if !found.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Copies a directory with all its files and subdirectories.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        let target = to.join(file.file_name());
        match file.file_type()?.is_dir() {
            true => copy(&file.path(), &target)?,
            false => drop(fs::copy(file.path(), target)?),
        }
    }
    Ok(())
}

/// Removes everything in a directory, but not the directory itself, because it can be the mount
/// point of a disk.
pub(super) fn clear(directory: &Path) -> io::Result<()> {
    for file in fs::read_dir(directory)? {
        let file = file?;
        if file.file_name() == "lost+found" {
            continue;
        }
        match file.file_type()?.is_dir() {
            true => fs::remove_dir_all(file.path())?,
            false => fs::remove_file(file.path())?,
        }
    }
    Ok(())
}
