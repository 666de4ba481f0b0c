//! A backup that was checked, and from which single groups can be read in any order.
//!
//! The file is a sequence of frames. Each group has a `Begin` frame, the chunks of a snapshot
//! (`State`), and then later log entries. `GroupFrames` has the offsets of these frames. The final
//! `End` frame has the summary.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use bytes::Bytes;

use super::format::{ALL_OTHERS, BackupSummary, BackupWriter, GroupFrames, Item, read_item, scan};
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::log::GroupId;
use crate::machine::{Backup, ReplicaBackup};
use crate::small::SortedMap;
use crate::storage::chunks::ChunkReader;

/// The bytes of a backup.
pub trait Source: Read + Seek + Send {}

impl<T: Read + Seek + Send> Source for T {}

type SourceOpener = dyn Fn() -> io::Result<Box<dyn Source>> + Send + Sync;

/// A checked backup of a cluster.
pub struct Archive {
    open: Arc<SourceOpener>,
    pub(crate) summary: BackupSummary,
    groups: SortedMap<GroupId, GroupFrames>,
}

impl Archive {
    /// Reads and checks a backup. `open` returns a new reader for it.
    ///
    /// # Errors
    ///
    /// If the backup cannot be read, is truncated, or is damaged.
    pub fn new(
        open: impl Fn() -> io::Result<Box<dyn Source>> + Send + Sync + 'static,
    ) -> Result<Self, BackupError> {
        let (summary, groups) = scan(&mut BufReader::new(open()?))?;
        let open = Arc::new(open);
        Ok(Self {
            open,
            summary,
            groups,
        })
    }

    /// Returns where the frames of a group are in the file. Fails unless the final summary lists
    /// the group, because the file can also contain abandoned copies.
    pub(super) fn frames(&self, id: GroupId) -> Result<&GroupFrames, BackupError> {
        let is_saved = self
            .summary
            .groups
            .binary_search_by_key(&id, |it| GroupId(it.id))
            .is_ok();
        match self.groups.get(&id) {
            Some(frames) if is_saved => Ok(frames),
            Some(_) | None => Err(BackupError::NoSuchGroup(id.0)),
        }
    }

    /// Returns the data in the frames at these offsets. The file is opened at the first read.
    pub(super) fn chunks(
        &self,
        offsets: Vec<u64>,
    ) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
        let open = Arc::clone(&self.open);
        let mut source = None;
        offsets.into_iter().map(move |offset| {
            let source = match &mut source {
                Some(source) => source,
                none => none.insert(open()?),
            };
            source.seek(SeekFrom::Start(offset))?;
            match read_item(source, offset).map_err(io::Error::other)?.item {
                Item::State(_, data) | Item::Entries(_, _, data) => Ok(data),
                Item::Begin(..) | Item::End(_) => Err(io::Error::other("the backup has changed")),
            }
        })
    }

    /// Returns a reader of the snapshot of a group, which joins its chunks and reads them on
    /// demand.
    pub(super) fn state(&self, frames: &GroupFrames) -> impl Read + Send + use<> {
        ChunkReader::new(self.chunks(frames.state.clone()))
    }

    /// Returns the content of a backup of one group. It has a header with the size of the snapshot,
    /// the snapshot, and then each batch of entries with its length in front.
    pub(crate) fn content(&self, id: GroupId) -> Result<impl Read + Send + use<>, BackupError> {
        let frames = self.frames(id)?;
        let entries = self
            .chunks(frames.entries.clone())
            .map(|it| it.map(|it| ReplicaBackup::entries(&it)));
        let header = io::Cursor::new(ReplicaBackup::header(frames.state_bytes));
        Ok(Read::chain(header, self.state(frames)).chain(ChunkReader::new(entries)))
    }

    /// Writes the backup again. With an id, it has only that group.
    pub(crate) fn copy(
        &self,
        only: Option<GroupId>,
        out: &mut dyn Write,
    ) -> Result<(), BackupError> {
        let mut source = (self.open)()?;
        let mut summary = self.summary.clone();
        if let Some(id) = only {
            // The group must exist. The entry in `missing` marks the copy as a partial backup.
            self.frames(id)?;
            summary.groups.retain(|it| it.id == id.0);
            summary.missing = vec![ALL_OTHERS.to_owned()];
        }
        let mut out = BackupWriter::begin(out)?;
        for group in &summary.groups {
            let frames = self.frames(GroupId(group.id))?;
            for &offset in [&frames.begin]
                .into_iter()
                .chain(&frames.state)
                .chain(&frames.entries)
            {
                source.seek(SeekFrom::Start(offset))?;
                out.write(&read_item(&mut source, offset)?.item)?;
            }
        }
        Ok(out.write(&Item::End(summary))?)
    }

    /// Returns the backup of one group.
    ///
    /// # Errors
    ///
    /// If the backup has no such group.
    pub fn backup(&self, id: u64) -> Result<Backup, BackupError> {
        let content = self.content(GroupId(id))?;
        Ok(Box::new(|| {
            Ok::<Box<dyn Read>, OpenError>(Box::new(content))
        }))
    }
}
