//! The beginning of the backup of one group. It names the owner, and has a label with what only the
//! catalog knows otherwise.
//!
//! A backup is either a plain snapshot, or a header with the size of a snapshot, that snapshot, and
//! entries. A snapshot begins with the data of the host, a `ReplicatedState`, which contains the
//! label. The data of the state machine follows.

use std::io::{self, Cursor, Read};

use super::replica::ReplicaBackup;
use super::state::{BackupLabel, Owner, ReplicatedState};

/// The facts at the beginning of a backup. One without a snapshot has none.
#[derive(Default)]
pub(crate) struct BackupHead {
    pub(crate) owner: Option<Owner>,
    pub(crate) label: BackupLabel,
}

/// Reads the beginning of a backup, up to the data of the state machine. Returns the data of the
/// host. The second value is `None` if the backup is a plain snapshot. For a snapshot that is
/// followed by entries, it is the size of the unread data of the state machine, in bytes.
fn read_head(from: &mut dyn Read) -> io::Result<(ReplicatedState, Option<u64>)> {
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

/// Returns whether a backup begins with a snapshot, and a reader for the whole backup.
fn has_snapshot(mut backup: impl Read) -> io::Result<(bool, impl Read)> {
    let mut first = [0; 16];
    backup.read_exact(&mut first)?;
    Ok((
        first[..] != ReplicaBackup::header(0),
        Cursor::new(first).chain(backup),
    ))
}

impl BackupHead {
    /// Fails if the data is no backup of one group.
    pub(crate) fn read(backup: &mut dyn Read) -> io::Result<Self> {
        let (true, mut backup) = has_snapshot(backup)? else {
            return Ok(Self::default());
        };
        let (ReplicatedState { owner, label, .. }, _) = read_head(&mut backup)?;
        Ok(Self { owner, label })
    }
}

/// Returns the content of a backup with this label. A backup without a snapshot has no place for
/// one.
pub(crate) fn with_label<R: Read>(backup: R, label: BackupLabel) -> io::Result<impl Read + use<R>> {
    let (has_snapshot, mut backup) = has_snapshot(backup)?;
    let mut head = Vec::new();
    if has_snapshot && label != BackupLabel::default() {
        let (mut state, rest) = read_head(&mut backup)?;
        state.label = label;
        head = state.to_bytes();
        // The label changes the size of the snapshot, so a backup with entries needs a new header.
        let header = rest.map(|it| ReplicaBackup::header(it + head.len() as u64));
        head.splice(..0, header.unwrap_or_default());
    }
    Ok(Cursor::new(head).chain(backup))
}
