//! Files that are set aside, because they may contain the last copy of some data: damaged ones, and
//! the data from before a split, a recovery, an upgrade or a faulty encoding. Nothing removes them.

use std::io::{self, Read};

use almadia::LogId;
use bytes::Bytes;

use super::{CHUNK_BYTES, Partial, Snapshots, is_permanent, name_of, write_checked};
use crate::log::{File, Files, GroupId};

const SET_ASIDE: &str = ".set-aside";

impl<F: Files> Snapshots<F> {
    /// Renames all snapshots of a group. The new names begin with `label`.
    pub(crate) fn set_aside(&self, group: GroupId, label: &str) -> io::Result<()> {
        let all = name_of(group, LogId::ZERO)..=name_of(group, LogId::new(u64::MAX, u64::MAX));
        for name in self
            .files
            .names()?
            .into_iter()
            .filter(|it| all.contains(it) && it.ends_with(super::COMPLETE))
        {
            self.files
                .rename(&name, &format!("{label}-{name}{SET_ASIDE}"))?;
            self.complete.lock().remove(&name);
        }
        self.files.sync_names()
    }

    /// Writes a file that is set aside. It gets its name only when it is complete.
    pub(crate) fn write_set_aside(
        &self,
        name: &str,
        mut chunks: impl Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        self.fill_aside(name, |file| chunks.try_for_each(|it| file.append(&it?)))
    }

    /// Lets `fill` write a temporary file. Then makes it durable, and renames it to `name` with the
    /// ending `.set-aside`.
    fn fill_aside(
        &self,
        name: &str,
        fill: impl FnOnce(&mut Partial<F>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut partial = self.begin()?;
        fill(&mut partial)?;
        partial.file.sync()?;
        if let Some(incomplete) = &partial.name {
            self.files
                .rename(incomplete, &format!("{name}{SET_ASIDE}"))?;
        }
        // Otherwise dropping `partial` would try to remove the temporary file.
        partial.name = None;
        self.files.sync_names()
    }

    /// Like `write_set_aside`, but writes `content` and then its CRC-32, which is the format of the
    /// backup of one group. Calls `on_chunk` after each chunk, so that the caller can report
    /// progress.
    pub(crate) fn write_state_aside(
        &self,
        name: &str,
        content: &mut dyn Read,
        on_chunk: &dyn Fn(),
    ) -> io::Result<()> {
        self.fill_aside(name, |file| {
            write_checked(content, |chunk| file.append(chunk).map(|()| on_chunk()))
        })
    }

    /// Copies the file of a damaged snapshot as it is. Does nothing if it is missing or empty.
    pub(crate) fn copy_aside(
        &self,
        (group, id): (GroupId, LogId),
        name: &str,
        on_chunk: &dyn Fn(),
    ) -> io::Result<()> {
        let (_, mut from) = match self.read_raw(group, id) {
            // The file is missing, or too short to contain a checksum.
            Err(error) if is_permanent(&error) => return Ok(()),
            opened => opened?,
        };
        let mut chunk = vec![0; CHUNK_BYTES];
        self.fill_aside(name, |file| {
            while let length @ 1.. = from.read(&mut chunk)? {
                file.append(&chunk[..length])?;
                on_chunk();
            }
            Ok(())
        })
    }

    /// Returns the full name of the file that was written with this name, after making sure that it
    /// is durable.
    pub(crate) fn find_set_aside(&self, name: &str) -> io::Result<Option<String>> {
        let file = format!("{name}{SET_ASIDE}");
        let exists = self.files.names()?.contains(&file);
        exists
            .then(|| self.files.sync_names().map(|()| file))
            .transpose()
    }

    /// Returns whether the name of a file that is set aside begins with `label`.
    pub(crate) fn has_set_aside(&self, label: &str) -> io::Result<bool> {
        let names = self.files.names()?;
        Ok(names
            .iter()
            .any(|it| it.starts_with(label) && it.ends_with(SET_ASIDE)))
    }

    /// Lists the files that are set aside: their names without the ending `.set-aside`, and their
    /// sizes in bytes.
    pub(crate) fn files_set_aside(&self) -> io::Result<Vec<(String, u64)>> {
        let names = self.files.names()?;
        let found = names
            .iter()
            .filter_map(|it| Some((it, it.strip_suffix(SET_ASIDE)?)));
        found
            .map(|(file, name)| Ok((name.to_owned(), self.files.open(file)?.size_bytes()?)))
            .collect()
    }

    /// Reads at most `max_bytes` from `offset` on, from a file that `files_set_aside` lists under
    /// this name.
    pub(crate) fn read_set_aside(
        &self,
        name: &str,
        offset: u64,
        max_bytes: u64,
    ) -> io::Result<Vec<u8>> {
        // The name comes from another host.
        let listed = self
            .files_set_aside()?
            .into_iter()
            .find(|(listed, _)| listed == name);
        let (_, size) = listed.ok_or(io::ErrorKind::NotFound)?;
        let mut chunk = vec![0; size.saturating_sub(offset).min(max_bytes) as usize];
        self.files
            .open(&format!("{name}{SET_ASIDE}"))?
            .read_at(&mut chunk, offset)?;
        Ok(chunk)
    }
}
