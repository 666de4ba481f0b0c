//! Reads the data that a host sends for a recovery or a backup: entries, states, the catalog, and
//! files that were set aside.

use std::io::{self, Read};
use std::sync::Arc;

use almadia::{AppendEntries, Entries, EntriesRequest, LogId, LogIndex, Purpose, Snapshot};
use almadia_proto::{Decode, Encode};
use bytes::Bytes;

use super::inventory::{Disk, last_snapshot};
use super::protocol::{Copied, CopyRequest, EntryRange, Failure, Outcome, Reply, failed};
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};
use crate::machine::{AnyReplica, Replica, ReplicaBackup, StateMachine, replay};
use crate::membership::CATALOG;
use crate::placement::machine::CatalogMachine;
use crate::storage::{EntryId, entries_from};

/// The size of the chunks of states and files.
pub(super) const CHUNK_BYTES: u64 = 4 << 20;

/// Returns whether a chunk ends its data. Only the last one is shorter than `CHUNK_BYTES`, and it
/// can be empty.
pub(crate) const fn is_last_chunk(chunk: &[u8]) -> bool {
    (chunk.len() as u64) < CHUNK_BYTES
}

/// A state that another host fetches in chunks.
pub(super) struct ServedCopy {
    group: GroupId,
    next_chunk: u64,
    position: Bytes,
    content: Box<dyn Read + Send>,
}

type CopiedState = (Snapshot, Box<dyn Read + Send>);

/// Returns a reply with these bytes and an empty header.
fn data(bytes: impl Into<Bytes>) -> Reply {
    Reply::Data(Bytes::new(), bytes.into())
}

impl Disk {
    /// Returns a state that the log continues, with its position: a copy from the open replica, or
    /// else the last snapshot. Returns `None` if there is neither, but the log still begins with
    /// the first entry.
    fn state(
        &self,
        id: GroupId,
        open: Option<Arc<dyn AnyReplica>>,
    ) -> Result<Option<CopiedState>, Failure> {
        let start = self.log.other(id).begins_after();
        let copy = open.map(|it| it.copy());
        let error = match copy {
            // The log begins after a received snapshot, which the state machine has yet to restore.
            Some(Ok((position, _))) if position.last_included.index < start.index => {
                io::Error::other(format!("group {id} is behind its log, and has no snapshot"))
            }
            Some(Ok(copy)) => return Ok(Some(copy)),
            Some(Err(error)) => error,
            None => io::Error::other(format!("group {id} is closed, and has no snapshot")),
        };
        match last_snapshot(&self.log.other(id))? {
            Some(snapshot) => {
                let content = self
                    .snapshots
                    .read(id, snapshot.last_included)
                    .map_err(failed)?;
                Ok(Some((snapshot, Box::new(content))))
            }
            None if start == LogId::ZERO => Ok(None),
            None => Err(failed(error)),
        }
    }

    /// Returns whether the group has no snapshot on this host.
    fn has_only_entries(&self, id: GroupId) -> bool {
        matches!(last_snapshot(&self.log.other(id)), Ok(None))
    }

    /// Returns the chunk of a state with this number. Chunk 0 takes a new copy, which `fetch` keeps
    /// until its last chunk. A request out of order fails with `Superseded`.
    pub(super) fn chunk_of_state(
        &self,
        fetch: &mut Option<ServedCopy>,
        group: GroupId,
        number: u64,
        open: Option<Arc<dyn AnyReplica>>,
    ) -> Outcome {
        let mut current = match (fetch.take(), number) {
            (_, 0) => {
                let state = self.state(group, open)?;
                let (position, content) = state.ok_or_else(|| failed("it has no state"))?;
                ServedCopy {
                    group,
                    next_chunk: 0,
                    position: position.encode(),
                    content,
                }
            }
            (Some(current), _) if current.group == group && current.next_chunk == number => current,
            _ => return Err(Failure::Superseded),
        };
        let mut chunk = Vec::new();
        let mut limited = current.content.by_ref().take(CHUNK_BYTES);
        limited.read_to_end(&mut chunk).map_err(failed)?;
        let position = current.position.clone();
        current.next_chunk += 1;
        if !is_last_chunk(&chunk) {
            *fetch = Some(current);
        }
        Ok(Reply::Data(position, chunk.into()))
    }

    /// Serves the requests of a backup in order, until the answers have about the size of one
    /// chunk. So the result can be shorter than `wanted`. A request without an open replica gets
    /// `NotNow`.
    pub(super) fn copies(
        &self,
        fetch: &mut Option<ServedCopy>,
        wanted: Vec<(CopyRequest, Option<Arc<dyn AnyReplica>>)>,
    ) -> Vec<Copied> {
        let mut copies = Vec::new();
        let mut bytes = 0;
        for (CopyRequest { group, entries }, open) in wanted {
            let copied = open.and_then(|open| match entries {
                Some(EntryRange { after, until }) => {
                    self.committed(group, after.log_id(), LogIndex(until))
                }
                // The state lacks values that another version of the program has stored. So the
                // backup gets an empty state, and then fetches the whole log.
                None if !open.is_complete() && self.has_only_entries(group) => {
                    Some(Copied::State(EntryId::ZERO, Bytes::new()))
                }
                None => match self.chunk_of_state(fetch, group, 0, Some(open)) {
                    Ok(Reply::Data(position, chunk)) => {
                        let last = Snapshot::decode(position).ok()?.last_included;
                        Some(Copied::State(last.into(), chunk))
                    }
                    Ok(_) | Err(_) => None,
                },
            });
            if let Some(Copied::State(_, data) | Copied::Entries(_, data)) = &copied {
                bytes += data.len() as u64;
            }
            copies.push(copied.unwrap_or(Copied::NotNow));
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        copies
    }

    /// Reads the committed entries from `after` (exclusive) to `until` for a backup, up to about
    /// one chunk. Returns `Gone` if the log was compacted or does not continue `after`, and `None`
    /// if the entries cannot be read yet.
    fn committed(&self, id: GroupId, after: LogId, until: LogIndex) -> Option<Copied> {
        let log = self.log.other(id);
        // An entry that is not durable yet can still replace the one in the files. One of the
        // current term is not replaced.
        let is_stored =
            log.term(until).is_ok() && log.hard_state().current_term == log.term(until).ok()?;
        let request = EntriesRequest::new(after.index.next(), until, CHUNK_BYTES, Purpose::Scan);
        let entries = (is_stored && after.index < until).then(|| log.entries(&request));
        if after.index < log.begins_after().index
            || is_stored && (after.index >= until || log.term(after.index) != Ok(after.term))
        {
            return Some(Copied::Gone);
        }
        let entries = entries?.ok()?;
        let last = entries.last_id()?;
        let leader_commit = until;
        let message = ReplicaBackup::encode_entries(AppendEntries {
            prev_log: after,
            leader_commit,
            entries,
        });
        Some(Copied::Entries(last.into(), message))
    }

    /// Returns one chunk of a file that a recovery has set aside.
    pub(super) fn chunk_of_file(&self, name: &str, offset: u64) -> Outcome {
        let chunk = self.snapshots.read_set_aside(name, offset, CHUNK_BYTES);
        chunk.map(data).map_err(failed)
    }

    /// Returns the next entries after an index, or [`Reply::Done`] if the replica has removed them
    /// meanwhile.
    pub(super) fn entries(&self, id: GroupId, after: LogIndex) -> Outcome {
        let log = self.log.other(id);
        match Self::read_entries(&log, after) {
            Err(_) if after < log.begins_after().index => Ok(Reply::Done),
            outcome => outcome,
        }
    }

    /// Encodes the next batch of entries after an index as a Raft message, which commits nothing.
    /// At the end of the log, it has no entries.
    fn read_entries(log: &GroupLog<AnyFiles>, after: LogIndex) -> Outcome {
        let entries = entries_from(log, after.next())
            .next()
            .transpose()
            .map_err(failed)?;
        Ok(data(ReplicaBackup::encode_entries(AppendEntries {
            prev_log: LogId::new(log.term(after).map_err(failed)?.0, after.0),
            // The recovery may still choose another log.
            leader_commit: LogIndex::ZERO,
            entries: entries.unwrap_or_else(Entries::empty),
        })))
    }

    /// Returns the snapshot that the catalog would have after its whole log.
    pub(super) fn catalog(&self, open: Option<&Arc<dyn AnyReplica>>) -> Outcome {
        // A working catalog can remove entries after its state was copied, so this tries three
        // times.
        let read = || self.read_catalog(open.cloned());
        read().or_else(|_| read()).or_else(|_| read())
    }

    /// Restores a temporary catalog from the local state, replays the log into it, and returns its
    /// snapshot.
    fn read_catalog(&self, open: Option<Arc<dyn AnyReplica>>) -> Outcome {
        let mut replica = Replica::new(CatalogMachine::default());
        if let Some((_, content)) = self.state(CATALOG, open)? {
            replica.restore_backup(content).map_err(failed)?;
        }
        replay(&mut replica, &self.log.other(CATALOG)).map_err(failed)?;
        let mut bytes = Vec::new();
        let content = replica.machine().snapshot();
        content
            .and_then(|mut it| it.read_to_end(&mut bytes))
            .map_err(failed)?;
        Ok(data(bytes))
    }
}
