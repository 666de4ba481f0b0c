//! The beginning of the backup of one group. It names the owner, and has a label with what only the
//! catalog knows otherwise.
//!
//! A backup is either a plain snapshot, or a header with the size of a snapshot, that snapshot, and
//! entries. A snapshot begins with the data of the host, a `ReplicatedState`, which contains the
//! label. The data of the state machine follows.
//!
//! A backup without a snapshot has no owner. Its label is in a first message without entries, in a
//! field that the decoder of messages skips.

use std::io::{self, Cursor, Read};

use almadia::{AppendEntries, Entries, LogId, LogIndex};

use super::replica::ReplicaBackup;
use super::state::{BackupLabel, Owner, ReplicatedState};

/// The tag of the protobuf field 1000, with bytes. The size follows as a varint of 2 bytes, then a
/// byte that is 1 for an inert group, and then the name, if there is one.
const LABEL_FIELD: [u8; 2] = [0xc2, 0x3e];

/// The facts at the beginning of a backup.
#[derive(Default)]
pub(crate) struct BackupHead {
    pub(crate) owner: Option<Owner>,
    pub(crate) label: BackupLabel,
}

/// Reads the beginning of a backup, up to the data of the state machine. Returns the data of the
/// host. The second value is `None` if the backup is a plain snapshot. For a snapshot that is
/// followed by entries, it is the size of the unread data of the state machine, in bytes.
pub(super) fn read_head(from: &mut dyn Read) -> io::Result<(ReplicatedState, Option<u64>)> {
    let mut state = ReplicatedState::default();
    // In a backup with entries, these are the magic bytes and the size of the snapshot.
    let mut first = [[0; 8]; 2];
    from.read_exact(first.as_flattened_mut())?;
    let size = u64::from_le_bytes(first[1]);
    if first.as_flattened() != ReplicaBackup::header(size) {
        state
            .read(&mut first.as_flattened().chain(from))
            .map_err(io::Error::other)?;
        return Ok((state, None));
    }
    let mut snapshot = from.take(size);
    state.read(&mut snapshot).map_err(io::Error::other)?;
    Ok((state, Some(snapshot.limit())))
}

/// Returns whether a backup begins with a snapshot, and a reader for the whole backup. Without a
/// snapshot, the reader begins after the header, with the first message.
pub(super) fn has_snapshot(mut backup: impl Read) -> io::Result<(bool, impl Read)> {
    let mut first = vec![0; 16];
    backup.read_exact(&mut first)?;
    let has_snapshot = first != ReplicaBackup::header(0);
    if !has_snapshot {
        first.clear();
    }
    Ok((has_snapshot, Cursor::new(first).chain(backup)))
}

impl BackupLabel {
    /// Returns the message that carries this label in a backup without a snapshot.
    fn to_message(&self) -> Vec<u8> {
        let name = self.name.as_deref().unwrap_or_default().as_bytes();
        let size = 1 + name.len();
        let size = [size as u8 | 0x80, (size >> 7) as u8];
        let empty = ReplicaBackup::encode_entries(AppendEntries {
            prev_log: LogId::ZERO,
            leader_commit: LogIndex::ZERO,
            entries: Entries::empty(),
        });
        [
            &LABEL_FIELD[..],
            &size,
            &[self.is_inert.into()],
            name,
            &empty,
        ]
        .concat()
    }

    /// Reverses `to_message`. Returns `None` for another message.
    fn of_message(message: &[u8]) -> Option<Self> {
        let (&[low, high], field) = message.strip_prefix(&LABEL_FIELD)?.split_first_chunk()?;
        let size = usize::from(low & 0x7f) | usize::from(high) << 7;
        let (&is_inert, name) = field.get(..size)?.split_first()?;
        Some(Self {
            name: String::from_utf8(name.to_vec())
                .ok()
                .filter(|it| !it.is_empty()),
            is_inert: is_inert == 1,
        })
    }
}

impl BackupHead {
    /// Fails if the data is no backup of one group.
    pub(crate) fn read(backup: &mut dyn Read) -> io::Result<Self> {
        let (has_snapshot, mut backup) = has_snapshot(backup)?;
        if !has_snapshot {
            let first = ReplicaBackup::read_message(&mut backup)?.unwrap_or_default();
            let label = BackupLabel::of_message(&first).unwrap_or_default();
            return Ok(Self { owner: None, label });
        }
        let (ReplicatedState { owner, label, .. }, _) = read_head(&mut backup)?;
        Ok(Self { owner, label })
    }
}

/// Returns the content of a backup with this label.
pub(crate) fn with_label<R: Read>(backup: R, label: BackupLabel) -> io::Result<impl Read + use<R>> {
    let (has_snapshot, mut backup) = has_snapshot(backup)?;
    let has_label = label != BackupLabel::default();
    let mut head = Vec::new();
    if !has_snapshot {
        head = ReplicaBackup::header(0);
        if has_label {
            head.extend(ReplicaBackup::entries(&label.to_message()));
        }
    } else if has_label {
        let (mut state, rest) = read_head(&mut backup)?;
        state.label = label;
        head = state.to_bytes();
        // The label changes the size of the snapshot, so a backup with entries needs a new header.
        let header = rest.map(|it| ReplicaBackup::header(it + head.len() as u64));
        head.splice(..0, header.unwrap_or_default());
    }
    Ok(Cursor::new(head).chain(backup))
}

#[cfg(test)]
#[test]
fn a_backup_without_a_snapshot_keeps_its_label() {
    for (name, is_inert) in [(None, false), (None, true), (Some("x".repeat(255)), false)] {
        let label = BackupLabel { name, is_inert };
        let backup = || with_label(Cursor::new(ReplicaBackup::header(0)), label.clone()).unwrap();
        assert_eq!(BackupHead::read(&mut backup()).unwrap().label, label);
        let entries = ReplicaBackup::decode_entries(label.to_message().into());
        assert!(entries.unwrap().is_empty());
    }
}
