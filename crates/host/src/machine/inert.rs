//! The beginning of the backup of one group. It names the owner, and has a flag if the group is
//! inert. Only the catalog knows otherwise that the group must run no timers and no effects.
//!
//! A backup is either a plain snapshot, or a header with the size of a snapshot, that snapshot, and
//! entries. A snapshot begins with the data of the host, a `ReplicatedState`, which contains the
//! flag. The data of the state machine follows.

use std::io::{self, Cursor, Read};

use super::replica::ReplicaBackup;
use super::state::{Owner, ReplicatedState};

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

/// Returns the cluster and the group that a backup names. Fails if the data is no backup of a group.
pub(crate) fn owner_of(backup: &mut dyn Read) -> io::Result<Option<Owner>> {
    let mut first = [0; 16];
    backup.read_exact(&mut first)?;
    if first[..] == ReplicaBackup::header(0) {
        return Ok(None);
    }
    Ok(read_head(&mut first.as_slice().chain(backup))?.0.owner)
}

/// Returns the content of a backup. If `is_inert`, rewrites its header to record that the group
/// must run no timers and no effects.
pub(crate) fn with_inert_flag(mut backup: impl Read, is_inert: bool) -> io::Result<impl Read> {
    let mut head = Vec::new();
    if is_inert {
        let (mut state, rest) = read_head(&mut backup)?;
        state.is_inert = true;
        head = state.to_bytes();
        // The flag changes the size of the snapshot, so a backup with entries needs a new header.
        let header = rest.map(|it| ReplicaBackup::header(it + head.len() as u64));
        head.splice(..0, header.unwrap_or_default());
    }
    Ok(Cursor::new(head).chain(backup))
}

/// Returns whether a backup marks its group as running no timers and no effects. Returns false for
/// a damaged backup, because its restore reports the cause.
pub(crate) fn is_inert(mut backup: Box<dyn Read>) -> bool {
    read_head(&mut backup).is_ok_and(|(state, _)| state.is_inert)
}
