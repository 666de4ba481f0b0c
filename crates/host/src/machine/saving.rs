//! The job that writes a copy of a state into a snapshot file.
//!
//! It works in steps, and returns to the engine after each of them. So the engine sees its progress, and can make it pause.

use std::io::{self, Read};

use almadia::Snapshot;

use super::shared::StateCopy;
use crate::storage::files::AnyFiles;
use crate::storage::log::GroupId;
use crate::storage::snapshots::{PIECE_BYTES, Partial, Snapshots, WithChecksum, Writing};

const FIRST_PIECE_BYTES: u64 = 16 << 10;

/// A copy that is not written completely yet. Dropping it removes its file.
pub(crate) struct Saving {
    snapshot: Snapshot,
    content: WithChecksum<Box<dyn Read + Send>>,
    /// `None` before the first step.
    file: Option<(Partial<AnyFiles>, Writing)>,
}

pub(crate) enum Step {
    Unfinished(Box<Saving>),
    Finished(Snapshot),
}

impl Saving {
    pub(crate) fn new((snapshot, content): StateCopy) -> Box<Self> {
        Box::new(Self {
            snapshot,
            content: WithChecksum::new(content),
            file: None,
        })
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, |it| it.0.size_bytes())
    }

    /// Writes until the next fsync of the file, or until `is_over` returns true after a read.
    pub(crate) fn step(
        mut self: Box<Self>,
        (group, snapshots): (GroupId, &Snapshots<AnyFiles>),
        is_over: &dyn Fn() -> bool,
    ) -> io::Result<Step> {
        let (mut file, writing) = match self.file.take() {
            Some(file) => file,
            None => (snapshots.begin()?, snapshots.writing()),
        };
        let (end, mut piece) = (file.size_bytes() + file.bytes_until_sync(), Vec::new());
        let mut has_ended = false;
        while !has_ended && file.size_bytes() < end {
            // Most snapshots are small.
            let size = (4 * file.size_bytes()).clamp(FIRST_PIECE_BYTES, PIECE_BYTES as u64);
            piece.resize(size.min(file.bytes_until_sync()) as usize, 0);
            let mut length = 0;
            while !has_ended && length < piece.len() {
                match self.content.read(&mut piece[length..]) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    read => length += read?,
                }
                has_ended = self.content.is_finished() || is_over();
            }
            file.append(&piece[..length])?;
        }
        if self.content.is_finished() {
            file.finish(group, self.snapshot.last_included)?;
            return Ok(Step::Finished(self.snapshot));
        }
        self.file = Some((file, writing));
        Ok(Step::Unfinished(self))
    }
}
