//! The two formats of the backup of one group.
//!
//! The first one is a snapshot. The second one comes from the backup of a cluster or from a
//! [history](crate::machine::history), and continues a snapshot with entries. It consists of
//! [`MAGIC`], the size of the snapshot (8 bytes, possibly 0), the snapshot, and messages of Raft,
//! each after its size (8 bytes).

use std::io::{self, Read};

use almadia::{AppendEntries, Body, Entries, Message, NodeId, Term};
use almadia_proto::{Decode, Encode};
use bytes::Bytes;

use super::Replica;
use crate::error::replica::ReplicaError;
use crate::machine::state::ReplicatedState;
use crate::machine::{FOREIGN_DATA, Machine, is_stateless};

const MAGIC: [u8; 8] = *b"almadia+";

/// The second format.
pub(crate) struct ReplicaBackup;

impl ReplicaBackup {
    /// Returns the beginning of a backup whose snapshot has `state_bytes` bytes.
    pub(crate) fn header(state_bytes: u64) -> Vec<u8> {
        [MAGIC, state_bytes.to_le_bytes()].concat()
    }

    /// Puts the size of an encoded message in front of it, as the backup stores it.
    pub(crate) fn entries(message: &[u8]) -> Bytes {
        [&(message.len() as u64).to_le_bytes(), message]
            .concat()
            .into()
    }

    /// Reverses [`entries`](Self::entries). Returns `None` at the end of the backup.
    pub(crate) fn read_message(from: &mut dyn Read) -> io::Result<Option<Bytes>> {
        let Some(size) = read_word(from)?.map(u64::from_le_bytes) else {
            return Ok(None);
        };
        let mut message = Vec::new();
        from.take(size).read_to_end(&mut message)?;
        Ok(Some(message.into()))
    }

    /// Encodes entries as a Raft message. Its sender, receiver and term are placeholders, which
    /// `decode_entries` ignores.
    pub(crate) fn encode_entries(entries: AppendEntries) -> Bytes {
        let any_node = NodeId::new(1).expect("it is not 0");
        let message = Message {
            from: any_node,
            to: any_node,
            term: Term(1),
            body: Body::AppendEntries(entries),
        };
        message.encode()
    }

    /// Reverses `encode_entries`. Any other message counts as an unknown format.
    pub(crate) fn decode_entries(message: Bytes) -> Result<Entries, ReplicaError> {
        match Message::decode(message).map(|it| it.body) {
            Ok(Body::AppendEntries(it)) => Ok(it.entries),
            Ok(_) | Err(_) => Err(ReplicaError::UnknownSnapshot),
        }
    }
}

/// Returns the next 8 bytes, or `None` at the end.
fn read_word(from: &mut dyn Read) -> io::Result<Option<[u8; 8]>> {
    let mut word = Vec::new();
    match from.take(8).read_to_end(&mut word)? {
        0 => Ok(None),
        _ => word
            .try_into()
            .map(Some)
            .map_err(|_| io::ErrorKind::UnexpectedEof.into()),
    }
}

impl<M: Machine> Replica<M> {
    /// Replaces the state with the data of a backup. The members of the Raft group stay the same,
    /// because a backup does not contain them.
    ///
    /// # Errors
    ///
    /// The same errors as [`restore`](Self::restore).
    pub fn restore_backup(&mut self, mut from: impl Read) -> Result<(), ReplicaError> {
        let replicas = self.state.replicas.clone();
        let (has_entries, mut from) = Self::detect_backup(&mut from)?;
        if has_entries {
            self.load_with_entries(&mut from)?;
        } else {
            self.load(&mut from, &replicas, None, M::load)?;
        }
        self.state.replicas = replicas;
        // The target voters and the split in `directed` belong to the old group.
        self.state.directed = None;
        Ok(())
    }

    /// Returns whether a backup consists of a snapshot and later entries. False means that it is a
    /// plain snapshot. Also returns a reader for the whole backup, including the first bytes that
    /// this call has consumed.
    pub(super) fn detect_backup(from: &mut dyn Read) -> io::Result<(bool, impl Read)> {
        let magic = read_word(from)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((magic == MAGIC, io::Cursor::new(magic).chain(from)))
    }

    /// Restores a backup that begins with `MAGIC`: installs its snapshot, if it has one, and
    /// applies the entries after it.
    pub(super) fn load_with_entries(&mut self, from: &mut dyn Read) -> Result<(), ReplicaError> {
        let _magic = read_word(from)?;
        let size = read_word(from)?
            .map(u64::from_le_bytes)
            .ok_or(ReplicaError::UnknownSnapshot)?;
        if size > 0 {
            // Unlike the restore of a plain snapshot, this keeps all that the host has stored
            // beside the state machine, because the entries may continue a split.
            let mut state = ReplicatedState::default();
            let mut snapshot = (&mut *from).take(size);
            state.read(&mut snapshot)?;
            self.install(state, &mut snapshot, M::load)?;
        } else if is_stateless::<M>() {
            // Each backup of `()` has a snapshot.
            return Err(ReplicaError::NeedsUpgrade(format!(
                "the backup: {FOREIGN_DATA}"
            )));
        }
        while let Some(message) = ReplicaBackup::read_message(from)? {
            self.apply(&[ReplicaBackup::decode_entries(message)?], drop)?;
        }
        Ok(())
    }
}
