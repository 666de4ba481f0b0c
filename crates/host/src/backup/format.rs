//! The stream of a backup.
//!
//! It begins with [`MAGIC`]. Frames with a length and a CRC-32 follow, as on a connection. Each
//! frame contains its number and an [`Item`], as MessagePack with the names of the fields. The last
//! item lists the groups, so a truncated stream is never taken for a complete one.

use std::fmt;
use std::io::{self, Read, Write};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::clock::calendar_time;
use crate::error::backup::BackupError;
use crate::escape::Escaped;
use crate::log::GroupId;
use crate::placement::Policy;
use crate::service::own_types::decode_own_named;
use crate::small::SortedMap;
use crate::storage::EntryId;
use crate::transport::MAX_FRAME_BYTES;
use crate::transport::wire::{read_frame, write_frame};

/// The name of the format, and its version.
pub(crate) const MAGIC: &[u8; 24] = b"almadia cluster backup 1";

/// The beginning of all versions of the format.
const NAME: &[u8] = MAGIC.split_at(MAGIC.len() - 1).0;

const NO_BACKUP: &str =
    "it is no backup of a cluster (it may be empty, compressed, or the backup of one group)";

/// The end of the text for a missing group that a restore has not completed.
pub(super) const UNRESTORED: &str = " (being restored)";
/// What a backup lacks if it does not know which groups exist.
pub(super) const GROUP_LIST: &str = "the list of groups";
/// What the copy of one group from a backup lacks.
pub(super) const ALL_OTHERS: &str = "all other groups";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Item {
    /// The data of a group begins at this position. It replaces all earlier data of the group.
    Begin(GroupId, EntryId),
    /// The next chunk of the state of a group. It has the format of a snapshot.
    State(GroupId, Bytes),
    /// The entries of a group after the first position up to the second one, as a message of Raft.
    Entries(GroupId, [EntryId; 2], Bytes),
    End(BackupSummary),
}

/// What a backup of a cluster contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupSummary {
    /// A random number for this backup.
    pub id: u64,
    /// The id of the cluster.
    pub cluster: u64,
    /// The moment that the backup shows, in milliseconds since 1970.
    pub unix_millis: u64,
    /// Whether the cluster has enabled placement.
    pub has_placement: bool,
    /// The saved groups, by their ids.
    pub groups: Vec<GroupBackup>,
    /// What a partial backup lacks, as texts for people. For a single group, ask
    /// [`group`](Self::group).
    pub missing: Vec<String>,
}

/// One group in a [`BackupSummary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupBackup {
    /// The id of the group in the saved cluster. The first group has the id 1.
    pub id: u64,
    /// The name of a placed group.
    pub name: Option<String>,
    /// The kind of a placed group.
    pub kind: Option<String>,
    /// The policy of a placed group.
    pub policy: Option<Policy>,
    /// The index of the last entry.
    pub last_entry: u64,
    /// The size of the state and of the later entries, in bytes.
    pub size_bytes: u64,
    /// Whether the group is a copy that [runs no timers and no effects](crate::Restore::inert). A
    /// restore keeps this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inert: bool,
}

pub(super) struct BackupWriter<W> {
    out: W,
    frames: u64,
    pub(super) size_bytes: u64,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a stream by writing `MAGIC`.
    pub(super) fn begin(mut out: W) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        let size_bytes = MAGIC.len() as u64;
        Ok(Self {
            out,
            frames: 0,
            size_bytes,
        })
    }

    /// Appends an item as the next numbered frame. `write_frame` adds the length and the checksum.
    /// The last item flushes the output.
    pub(super) fn write(&mut self, item: &Item) -> io::Result<()> {
        let content = rmp_serde::to_vec_named(&(self.frames, item)).map_err(io::Error::other)?;
        let mut frame = BytesMut::new();
        write_frame(&mut frame, |out| out.extend_from_slice(&content));
        self.frames += 1;
        self.size_bytes += frame.len() as u64;
        self.out.write_all(&frame)?;
        match item {
            Item::End(_) => self.out.flush(),
            Item::Begin(..) | Item::State(..) | Item::Entries(..) => Ok(()),
        }
    }
}

/// Reads the first bytes of a stream. Returns whether they begin a backup of any version.
pub(crate) fn read_name(from: &mut dyn Read) -> io::Result<bool> {
    let mut name = Vec::new();
    from.take(NAME.len() as u64).read_to_end(&mut name)?;
    Ok(name == NAME)
}

fn damaged(offset: u64) -> BackupError {
    BackupError::Damaged(format!("it is damaged after byte {offset}"))
}

/// An item as it is in the file.
pub(super) struct BackupFrame {
    number: u64,
    pub(super) item: Item,
    size_bytes: u64,
}

/// Reads the next frame, verifies its checksum, and decodes it. It does not seek: `offset` is the
/// position of `from`, for error messages.
pub(super) fn read_item(from: &mut dyn Read, offset: u64) -> Result<BackupFrame, BackupError> {
    let mut frame = Vec::new();
    let mut read = |frame: &mut Vec<u8>, length: u64| {
        let read_bytes = from.take(length).read_to_end(frame)?;
        if read_bytes as u64 == length {
            return Ok(());
        }
        Err(BackupError::Damaged(format!(
            "it is incomplete after byte {offset}"
        )))
    };
    // The header has the length and the CRC-32, in 4 bytes each.
    read(&mut frame, 8)?;
    let length = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]);
    if length as usize > MAX_FRAME_BYTES {
        return Err(damaged(offset));
    }
    read(&mut frame, length.into())?;
    let content = read_frame(&mut Bytes::from(frame).into(), MAX_FRAME_BYTES)
        .ok()
        .flatten();
    let (number, item) = content
        .and_then(|it| decode_own_named(&it).ok())
        .ok_or_else(|| damaged(offset))?;
    Ok(BackupFrame {
        number,
        item,
        size_bytes: 8 + u64::from(length),
    })
}

/// The offsets of the frames of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupFrames {
    pub(super) begin: u64,
    pub(super) state: Vec<u64>,
    pub(super) state_bytes: u64,
    pub(super) entries: Vec<u64>,
    last: EntryId,
    size_bytes: u64,
}

/// Reads and checks a whole backup: checksums, frame numbers, gaps between entries, and the final
/// summary. Returns this summary, and the offsets of the frames of each group.
pub(super) fn scan(
    from: &mut dyn Read,
) -> Result<(BackupSummary, SortedMap<GroupId, GroupFrames>), BackupError> {
    let mut magic = Vec::new();
    from.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
    if magic != MAGIC {
        let fault = if magic.starts_with(NAME) && magic.len() == MAGIC.len() {
            "a later release has written it"
        } else {
            NO_BACKUP
        };
        return Err(BackupError::Damaged(fault.to_owned()));
    }
    let mut groups = SortedMap::<GroupId, GroupFrames>::new();
    let mut offset = MAGIC.len() as u64;
    for expected in 0.. {
        let BackupFrame {
            number,
            item,
            size_bytes,
        } = read_item(from, offset)?;
        match item {
            _ if number != expected => break,
            Item::Begin(group, last) => drop(groups.insert(
                group,
                GroupFrames {
                    begin: offset,
                    last,
                    ..GroupFrames::default()
                },
            )),
            Item::State(group, chunk) => {
                let frames = groups.get_mut(&group).ok_or_else(|| damaged(offset))?;
                frames.state.push(offset);
                frames.state_bytes += chunk.len() as u64;
                frames.size_bytes += chunk.len() as u64;
            }
            Item::Entries(group, [after, last], entries) => {
                let frames = groups
                    .get_mut(&group)
                    .filter(|it| it.last == after)
                    .ok_or_else(|| damaged(offset))?;
                frames.entries.push(offset);
                frames.last = last;
                frames.size_bytes += entries.len() as u64;
            }
            Item::End(summary) => {
                let is_there = |it: &GroupBackup| {
                    groups.get(&GroupId(it.id)).is_some_and(|frames| {
                        (frames.last.index, frames.size_bytes) == (it.last_entry, it.size_bytes)
                    })
                };
                if summary.groups.iter().all(is_there) && from.read(&mut [0])? == 0 {
                    return Ok((summary, groups));
                }
                break;
            }
        }
        offset += size_bytes;
    }
    Err(damaged(offset))
}

impl BackupSummary {
    /// Reads a whole backup, and checks that it is complete and undamaged. This needs no cluster.
    ///
    /// # Errors
    ///
    /// If the backup cannot be read, is truncated, or is damaged.
    pub fn check(backup: impl Read) -> Result<Self, BackupError> {
        scan(&mut io::BufReader::new(backup)).map(|(summary, _)| summary)
    }

    /// Returns the placed group with this name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&GroupBackup> {
        self.groups
            .iter()
            .find(|it| it.name.as_deref() == Some(name))
    }
}

impl fmt::Display for BackupSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.groups.len();
        let bytes = self
            .groups
            .iter()
            .fold(0u64, |sum, it| sum.saturating_add(it.size_bytes));
        write!(
            f,
            "{groups} groups with {bytes} bytes, at {}",
            calendar_time(self.unix_millis)
        )?;
        match &self.missing[..] {
            [] => Ok(()),
            missing => write!(f, "; MISSING: {}", Escaped(missing.join(", "))),
        }
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin::<(u64, Item)>(
        "backup",
        |it| rmp_serde::to_vec_named(it).unwrap(),
        |it| decode_own_named(it).ok(),
    );
}
