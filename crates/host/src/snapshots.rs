//! Snapshots of state machines, each in its own file.
//!
//! Owns the names and the format of the files. A snapshot can be larger than the memory, so it is
//! always read and written in chunks. Does not interpret the content.
//!
//! A file contains the snapshot, and after it the CRC-32 of the snapshot in little-endian byte
//! order. The file gets its final name only when it is complete and durable.

mod aside;
mod progress;
mod reserve;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher as _, RandomState};
use std::io::{self, BufReader, Read};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use almadia::LogId;
use crc32fast::Hasher;
use parking_lot::Mutex;

use self::progress::ProgressTracker;
use crate::files::{is_disk_full, remove_if_exists};
use crate::log::{Directory, File, Files, GroupId};

/// The file extension of a complete snapshot.
const COMPLETE: &str = ".snapshot";
/// The file extension of a snapshot that is still being written.
const INCOMPLETE: &str = ".incomplete";
/// The file with the list of the groups, which belongs to the positions of a state machine.
pub(crate) const GROUP_FILE: &str = "groups";
/// The name of that file while it is replaced.
pub(crate) const NEW_GROUP_FILE: &str = "groups.incomplete";
/// The name of the spare file: an old snapshot that only reserves disk space. If the disk is full,
/// this file is removed to make room for the next snapshot.
const SPARE: &str = "spare";
/// The size of the checksum, in bytes.
const CHECKSUM_BYTES: usize = 4;
/// A snapshot is read and written in chunks of this size, in bytes.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;
/// A snapshot is made durable in steps of this size, in bytes. A single large fsync would delay
/// those of the log.
pub(crate) const SYNC_BYTES: u64 = 4 << 20;
/// A service with a larger encoding is saved and restored as a stream.
pub(crate) const LARGE_BYTES: u64 = 64 << 20;

/// The snapshots in a directory. All clones use the same directory.
#[derive(Clone, Debug)]
pub struct Snapshots<F: Files = Directory> {
    files: F,
    /// The number in the name of the next incomplete file. The first number is random, so that the
    /// names also differ from those of an earlier process.
    next: Arc<AtomicU64>,
    sync_bytes: u64,
    /// See [`Limits::large_state_bytes`](crate::settings::Limits::large_state_bytes).
    pub(crate) large_bytes: u64,
    /// The number of snapshots that are being written.
    writing: Arc<AtomicUsize>,
    /// The names of the complete files. Listing the directory for each new snapshot would take too
    /// long with many groups.
    complete: Arc<AssertUnwindSafe<Mutex<BTreeSet<String>>>>,
    pub(crate) progress: ProgressTracker,
}

/// The space on the disk of a directory.
#[derive(Clone, Copy)]
pub(crate) struct DiskSpace {
    pub(crate) free_bytes: u64,
    pub(crate) size_bytes: u64,
}

impl<F: Files> Snapshots<F> {
    /// Opens a directory of snapshots. Removes incomplete files that an earlier process has left
    /// there.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read or changed.
    pub fn open(files: F) -> io::Result<Self> {
        let random = RandomState::new().build_hasher().finish();
        Self::open_with(files, random, SYNC_BYTES)
    }

    /// Like [`open`](Self::open). `random` becomes a part of the names of incomplete files. A
    /// growing file is synced after each `sync_bytes`.
    pub(crate) fn open_with(files: F, random: u64, sync_bytes: u64) -> io::Result<Self> {
        let mut complete = BTreeSet::new();
        for name in files.names()? {
            if is_incomplete(&name) || reserve::is_sparse(&files, &name) {
                remove_if_exists(&files, &name)?;
            } else if group_of(&name).is_some() {
                complete.insert(name);
            }
        }
        let next = Arc::new(AtomicU64::new(random));
        Ok(Self {
            files,
            next,
            sync_bytes,
            large_bytes: LARGE_BYTES,
            writing: Arc::default(),
            complete: Arc::new(AssertUnwindSafe(Mutex::new(complete))),
            progress: ProgressTracker::default(),
        })
    }

    /// Writes the snapshot of a group that ends with the entry `id`. Returns when the file is
    /// durable. Other threads can write other snapshots at the same time.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read or written completely. In this case, no file remains.
    pub fn write(&self, group: GroupId, id: LogId, content: &mut dyn Read) -> io::Result<()> {
        let _writing = self.writing();
        let mut partial = self.begin()?;
        write_checked(&mut self.progress.watch(group, content), |chunk| {
            partial.append(chunk)
        })?;
        partial.finish(group, id)
    }

    /// Creates a file for a snapshot that arrives in chunks.
    pub(crate) fn begin(&self) -> io::Result<Partial<F>> {
        let name = format!("{}{INCOMPLETE}", self.next.fetch_add(1, Ordering::Relaxed));
        Ok(Partial {
            file: self.files.create(&name)?,
            snapshots: self.clone(),
            name: Some(name),
            size_bytes: 0,
            has_reserve: false,
        })
    }

    pub(crate) const fn files(&self) -> &F {
        &self.files
    }

    /// Returns the free space and the size of the disk, or `None` if they are unknown.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        let (free_bytes, size_bytes) = self.files.space_bytes()?;
        Some(DiskSpace {
            free_bytes,
            size_bytes,
        })
    }

    /// Counts a snapshot as being written until the returned guard is dropped.
    pub(crate) fn writing(&self) -> Writing {
        self.writing.fetch_add(1, Ordering::Relaxed);
        Writing(Arc::clone(&self.writing))
    }

    /// Returns whether a snapshot is being written now.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.writing.load(Ordering::Relaxed) > 0
    }

    /// Opens a snapshot for reading. If the file is damaged, the reader returns an error when it
    /// reaches the end.
    ///
    /// # Errors
    ///
    /// If there is no such snapshot, or the file cannot be read.
    pub fn read(&self, group: GroupId, id: LogId) -> io::Result<Checked<impl Read + use<F>>> {
        let (bytes, file) = self.read_raw(group, id)?;
        let name = Some(name_of(group, id));
        Ok(Checked {
            name,
            ..Checked::new(file, bytes)
        })
    }

    /// Like `read`, but returns `None` after an error, and for a snapshot of at most `large_bytes`.
    pub(crate) fn read_if_large(&self, group: GroupId, id: LogId) -> Option<impl Read + use<F>> {
        let is_large = |it: &Checked<_>| it.rest > Some(self.large_bytes);
        self.read(group, id).ok().filter(is_large)
    }

    /// Reads a whole snapshot. Returns its size, or the inner error if it is missing or damaged.
    /// The outer error is any other failure, which another attempt may not have.
    pub(crate) fn check(&self, group: GroupId, id: LogId) -> io::Result<io::Result<u64>> {
        let content = self.read(group, id);
        match content.and_then(|mut it| io::copy(&mut it, &mut io::sink())) {
            Err(error) if is_permanent(&error) || error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(Err(error))
            }
            size => size.map(Ok),
        }
    }

    /// Like [`read`](Self::read), but avoids the cache of the system, and does not count as
    /// progress of the group.
    pub(crate) fn read_from_disk(
        &self,
        group: GroupId,
        id: LogId,
    ) -> io::Result<Checked<impl Read + use<F>>> {
        let (content, file) = self.open_file(group, id)?;
        file.drop_cache();
        Ok(Checked::new(FileReader::new(file, content), content))
    }

    /// Opens the file of a snapshot, to send it to another host. Returns the size of the content,
    /// and a reader for the content and its checksum.
    ///
    /// # Errors
    ///
    /// If there is no such snapshot, or the file cannot be read.
    pub fn read_raw(&self, group: GroupId, id: LogId) -> io::Result<(u64, impl Read + use<F>)> {
        let (content, file) = self.open_file(group, id)?;
        let file = FileReader::new(file, content);
        let capacity = content.min(CHUNK_BYTES as u64) as usize;
        Ok((
            content,
            BufReader::with_capacity(capacity, self.progress.watch(group, file)),
        ))
    }

    /// Returns the size of the content of a snapshot, and its file. An error contains the name of
    /// the file.
    pub(crate) fn open_file(&self, group: GroupId, id: LogId) -> io::Result<(u64, F::File)> {
        let name = name_of(group, id);
        let open = || {
            let file = self.files.open(&name)?;
            let content = file.size_bytes()?.checked_sub(CHECKSUM_BYTES as u64);
            Ok((content.ok_or_else(damaged)?, file))
        };
        open().map_err(|error| named(&name, &error))
    }

    /// Returns the name of any snapshot file in the directory.
    pub(crate) fn any_name(&self) -> io::Result<Option<String>> {
        let names = self.files.names()?;
        Ok(names.into_iter().find(|it| group_of(it).is_some()))
    }

    /// Keeps only the snapshots in this list that have no file.
    pub(crate) fn retain_missing(&self, list: &mut Vec<(GroupId, LogId)>) -> io::Result<()> {
        let names: BTreeSet<String> = self.files.names()?.into_iter().collect();
        list.retain(|&(group, id)| !names.contains(&name_of(group, id)));
        Ok(())
    }

    /// Removes all snapshots of the groups for which `is_deleted` returns true.
    pub(crate) fn remove_groups(&self, is_deleted: impl Fn(GroupId) -> bool) -> io::Result<()> {
        for name in self.files.names()? {
            if group_of(&name).is_some_and(&is_deleted) {
                // The spare file can be an older snapshot of the same group.
                remove_if_exists(&self.files, SPARE)?;
                remove_if_exists(&self.files, &name)?;
                self.complete.lock().remove(&name);
            }
        }
        self.files.sync_names()
    }

    /// Removes the old snapshots of a group. A snapshot is old if its last entry is before the
    /// entry `than`. If `than` is zero, removes nothing.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read or changed.
    pub fn remove_older(&self, group: GroupId, than: LogId) -> io::Result<()> {
        let names = self.files.names()?.into_iter();
        let complete = names.filter(|it| it.ends_with(COMPLETE));
        self.complete.lock().extend(complete);
        self.remove_replaced(group, than)
    }

    /// Removes old snapshots like [`remove_older`](Self::remove_older), but uses the names in
    /// memory, because listing the directory takes too long with many groups. So it misses files
    /// that another program has added since the directory was opened.
    pub(crate) fn remove_replaced(&self, group: GroupId, than: LogId) -> io::Result<()> {
        let older = name_of(group, LogId::ZERO)..name_of(group, than);
        let names: Vec<String> = self.complete.lock().range(older).cloned().collect();
        for name in names {
            // Another thread can write a file with this name again.
            self.complete.lock().remove(&name);
            match self.remove_or_keep_as_spare(&name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    self.complete.lock().insert(name);
                    return Err(error);
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the provisional snapshots of a group in their order. They replace no entries, and
    /// only shorten the next start of a service that must keep its log during an upgrade. The
    /// highest bit of their term is set.
    pub(crate) fn provisional(&self, group: GroupId) -> Vec<LogId> {
        let all = name_of(group, LogId::ZERO)..=name_of(group, LogId::new(u64::MAX, u64::MAX));
        let id = |name: &String| {
            let mut numbers = name
                .split(['-', '.'])
                .skip(1)
                .map(|it| u64::from_str_radix(it, 16).ok());
            let index = numbers.next()??;
            let term = numbers.next()??;
            (term >> 63 == 1).then_some(LogId::new(term, index))
        };
        self.complete.lock().range(all).filter_map(id).collect()
    }

    /// Removes the provisional snapshots of a group, other than `except`.
    pub(crate) fn remove_provisional(
        &self,
        group: GroupId,
        except: Option<LogId>,
    ) -> io::Result<()> {
        for id in self
            .provisional(group)
            .into_iter()
            .filter(|&it| Some(it) != except)
        {
            remove_if_exists(&self.files, &name_of(group, id))?;
            self.complete.lock().remove(&name_of(group, id));
        }
        Ok(())
    }

    /// Removes a snapshot. If it is at least as large as the current spare file, it becomes the new
    /// spare file instead.
    fn remove_or_keep_as_spare(&self, name: &str) -> io::Result<()> {
        let size = |name| self.files.open(name).and_then(|file| file.size_bytes());
        if size(name)? >= size(SPARE).unwrap_or(0) {
            self.files.rename(name, SPARE)
        } else {
            self.files.remove(name)
        }
    }
}

/// Counts a snapshot as being written until it is dropped, also by a panic of the state machine.
pub(crate) struct Writing(Arc<AtomicUsize>);

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A snapshot file that is not complete yet. Dropping it removes the file.
pub(crate) struct Partial<F: Files> {
    snapshots: Snapshots<F>,
    file: F::File,
    /// `None` when the file has its final name.
    name: Option<String>,
    size_bytes: u64,
    has_reserve: bool,
}

impl<F: Files> Partial<F> {
    pub(crate) const fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the number of further bytes after which `append` syncs the file.
    pub(crate) const fn bytes_until_sync(&self) -> u64 {
        self.snapshots.sync_bytes - self.size_bytes % self.snapshots.sync_bytes
    }

    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    /// Appends bytes to the file. If the disk is full, uses the space that is kept for it. After an
    /// error, drop the file. Syncs the file each time its size reaches another multiple of
    /// `sync_bytes`.
    pub(crate) fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        while let Err(error) = self.file.write_at(chunk, self.size_bytes) {
            if !is_disk_full(&error) || !self.make_room() {
                return Err(error);
            }
        }
        let needs_sync = chunk.len() as u64 >= self.bytes_until_sync();
        self.size_bytes += chunk.len() as u64;
        if needs_sync { self.file.sync() } else { Ok(()) }
    }

    /// Makes the file durable under its final name. It must contain the snapshot and its checksum.
    pub(crate) fn finish(mut self, group: GroupId, id: LogId) -> io::Result<()> {
        planted!(SnapshotUnsynced => (), else self.file.sync()?);
        if let Some(name) = &self.name {
            let renamed = self.snapshots.files.rename(name, &name_of(group, id));
            // After an error, the file can have either name.
            self.snapshots.complete.lock().insert(name_of(group, id));
            renamed?;
        }
        self.name = None;
        self.snapshots.files.sync_names()
    }
}

impl<F: Files> Drop for Partial<F> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // The next start tries to remove the file again.
            drop(self.snapshots.files.remove(name));
        }
    }
}

/// A reader for some content and then its checksum. [`Checked`] can read the result.
pub(crate) struct WithChecksum<R> {
    content: R,
    hasher: Hasher,
    /// The number of bytes of the checksum that were read. `None` before the end of the content.
    end: Option<usize>,
}

impl<R> WithChecksum<R> {
    pub(crate) fn new(content: R) -> Self {
        Self {
            content,
            hasher: Hasher::new(),
            end: None,
        }
    }

    /// Returns the running checksum. A caller that writes content past this reader has to add that
    /// content to it.
    pub(crate) const fn hasher(&mut self) -> &mut Hasher {
        &mut self.hasher
    }

    /// Returns whether the content and the whole checksum were read.
    pub(crate) fn is_finished(&self) -> bool {
        self.end == Some(CHECKSUM_BYTES)
    }
}

impl<R: Read> Read for WithChecksum<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.end.is_none() {
            let length = self.content.read(buffer)?;
            self.hasher.update(&buffer[..length]);
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
        }
        let checksum = self.hasher.clone().finalize().to_le_bytes();
        let read = self.end.get_or_insert(0);
        let length = (&checksum[*read..]).read(buffer)?;
        *read += length;
        Ok(length)
    }
}

/// Passes content and then its checksum to `write`, in chunks.
pub(crate) fn write_checked(
    content: &mut dyn Read,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut content = WithChecksum::new(content);
    let mut chunk = Vec::new();
    while !content.is_finished() {
        chunk.clear();
        let mut limited = content.by_ref().take(CHUNK_BYTES as u64);
        limited.read_to_end(&mut chunk)?;
        write(&chunk)?;
    }
    Ok(())
}

/// Returns whether another attempt to read a snapshot would end with this error too.
pub(crate) fn is_permanent(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound};
    matches!(error.kind(), NotFound | InvalidData)
}

fn named(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("file {name}: {error}"))
}

/// Returns the name of a snapshot file. Such names sort by group, and within a group by the last
/// entry of the snapshot.
pub(crate) fn name_of(group: GroupId, id: LogId) -> String {
    let index = id.index.0;
    let term = id.term.0;
    format!("{:016x}-{index:016x}-{term:016x}{COMPLETE}", group.0)
}

/// Returns the group in the name of a snapshot file, or `None` for any other name.
fn group_of(name: &str) -> Option<GroupId> {
    let number = |digits: &str| match digits.len() {
        16 => u64::from_str_radix(digits, 16).ok(),
        _ => None,
    };
    let numbers = Vec::from_iter(name.strip_suffix(COMPLETE)?.split('-').map(number));
    match numbers[..] {
        [Some(group), Some(_), Some(_)] => Some(GroupId(group)),
        _ => None,
    }
}

/// Returns whether this is a name that the host gives to a file which it is still writing.
fn is_incomplete(name: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok_and(|it| it.to_string() == text);
    name == NEW_GROUP_FILE || name.strip_suffix(INCOMPLETE).is_some_and(is_number)
}

/// Returns a file that the host would remove or replace, although it has not written it. `names`
/// are the files of a directory that has no log. The host writes all of these after its log.
pub(crate) fn foreign_name(files: &impl Files, names: Vec<String>) -> Option<String> {
    // A snapshot shows that the directory is that of a host, and has lost its log.
    if names.iter().any(|it| group_of(it).is_some()) {
        return None;
    }
    let is_folder =
        |name| (files.open(name)).is_err_and(|it| it.kind() == io::ErrorKind::IsADirectory);
    names.into_iter().find(|name| match name.as_str() {
        SPARE | reserve::RESERVE => true,
        // A program can keep the data of its groups in such a folder, which no file can replace.
        GROUP_FILE => !is_folder(GROUP_FILE),
        name => is_incomplete(name),
    })
}

pub(crate) fn damaged() -> io::Error {
    let text = "the snapshot is damaged: it was changed on the disk or on the network";
    io::Error::new(io::ErrorKind::InvalidData, text)
}

struct FileReader<T> {
    file: T,
    offset: u64,
    size: u64,
}

impl<T> FileReader<T> {
    /// Creates a reader for `content_bytes` and their checksum.
    const fn new(file: T, content_bytes: u64) -> Self {
        Self {
            file,
            offset: 0,
            size: content_bytes + CHECKSUM_BYTES as u64,
        }
    }
}

impl<T: File> Read for FileReader<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.size - self.offset).min(buffer.len() as u64) as usize;
        self.file.read_at(&mut buffer[..length], self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

/// A reader for the content of a snapshot, from a file or from a connection. If the checksum at the
/// end does not match, it returns an error.
#[derive(Debug)]
pub struct Checked<R> {
    from: R,
    /// The number of bytes of content that were not read yet. `None` after the checksum was read.
    rest: Option<u64>,
    hasher: Hasher,
    /// The name of the file, for errors.
    name: Option<String>,
}

impl<R: Read> Checked<R> {
    /// The size of the checksum that follows the content, in bytes.
    pub const CHECKSUM_BYTES: u64 = CHECKSUM_BYTES as u64;

    /// Creates a reader for `bytes` bytes of content and the checksum that follows them.
    pub fn new(from: R, bytes: u64) -> Self {
        Self {
            from,
            rest: Some(bytes),
            hasher: Hasher::new(),
            name: None,
        }
    }

    /// Reads further content. After its last byte, verifies the checksum before it reports the end.
    fn read_checked(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(rest) = self.rest else {
            return Ok(0);
        };
        if buffer.is_empty() {
            return Ok(0);
        }
        if rest == 0 {
            let mut checksum = [0; CHECKSUM_BYTES];
            self.from.read_exact(&mut checksum)?;
            if u32::from_le_bytes(checksum) != self.hasher.clone().finalize() {
                return Err(damaged());
            }
            self.rest = None;
            return Ok(0);
        }
        let length = rest.min(buffer.len() as u64) as usize;
        let read = self.from.read(&mut buffer[..length])?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.hasher.update(&buffer[..read]);
        self.rest = Some(rest - read as u64);
        Ok(read)
    }
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_checked(buffer).map_err(|error| match &self.name {
            Some(name) => named(name, &error),
            None => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn open(directory: &tempfile::TempDir) -> Snapshots {
        Snapshots::open(Directory::open(directory.path()).unwrap()).unwrap()
    }

    fn read(snapshots: &Snapshots, id: LogId) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        snapshots.read(GROUP, id)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn a_snapshot_of_any_size_comes_back() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = open(&directory);
        for size in [0, 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 1] {
            let content: Vec<u8> = (0..size).map(|at| at as u8).collect();
            let id = LogId::new(2, size as u64 + 1);
            snapshots.write(GROUP, id, &mut &*content).unwrap();
            assert_eq!(read(&snapshots, id).unwrap(), content);
        }
    }

    #[test]
    fn the_files_of_other_programs_are_no_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["old.snapshot", "7-1-1.snapshot", "download.incomplete"] {
            std::fs::write(directory.path().join(name), "x").unwrap();
        }
        let snapshots = open(&directory);
        assert_eq!(snapshots.any_name().unwrap(), None);
        snapshots.remove_groups(|_| true).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_changed_or_cut_snapshot_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = open(&directory);
        let id = LogId::new(1, 5);
        snapshots.write(GROUP, id, &mut &b"content"[..]).unwrap();
        let path = directory.path().join(name_of(GROUP, id));
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            std::fs::write(&path, changed).unwrap();
            assert!(read(&snapshots, id).is_err(), "byte {at} has changed");
            std::fs::write(&path, &bytes[..at]).unwrap();
            assert!(read(&snapshots, id).is_err(), "only {at} bytes are left");
        }
    }

    #[test]
    fn older_and_incomplete_snapshots_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = open(&directory);
        let ids = [(9, 3), (2, 20), (3, 20), (2, 100)].map(|(term, index)| LogId::new(term, index));
        for id in ids {
            snapshots.write(GROUP, id, &mut io::empty()).unwrap();
        }
        let other = GroupId(6);
        snapshots.write(other, ids[0], &mut io::empty()).unwrap();
        snapshots.remove_older(GROUP, ids[2]).unwrap();
        assert!(ids[..2].iter().all(|&id| read(&snapshots, id).is_err()));
        assert!(ids[2..].iter().all(|&id| read(&snapshots, id).is_ok()));
        assert!(snapshots.read(other, ids[0]).is_ok());

        std::fs::write(directory.path().join("3.incomplete"), "x").unwrap();
        open(&directory);
        assert!(!directory.path().join("3.incomplete").exists());
    }

    #[test]
    fn replaced_snapshots_are_found_without_a_listing() {
        let directory = tempfile::tempdir().unwrap();
        let ids = [1, 2, 3, 4, 5].map(|index| LogId::new(1, index));
        let write = |to: &Snapshots, at: usize| to.write(GROUP, ids[at], &mut io::empty()).unwrap();
        let (earlier, path) = (open(&directory), |at: usize| {
            directory.path().join(name_of(GROUP, ids[at]))
        });
        write(&earlier, 0);
        write(&earlier, 1);
        let snapshots = open(&directory);
        std::fs::remove_file(path(0)).unwrap();
        write(&snapshots, 2);
        write(&earlier, 3);
        write(&snapshots, 4);
        let left = || (0..5).filter(|&at| path(at).exists()).collect::<Vec<_>>();
        snapshots.remove_replaced(GROUP, ids[4]).unwrap();
        assert_eq!(left(), [3, 4]);
        snapshots.remove_older(GROUP, ids[4]).unwrap();
        assert_eq!(left(), [4]);
    }
}
