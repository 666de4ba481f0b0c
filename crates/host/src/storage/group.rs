//! The durable state of a group: its log and its last snapshot.
//!
//! Changes of the log and of the snapshot are always written together, so that they match after a
//! crash. After a restart, a state machine in memory is first restored from the snapshot. Then the
//! remaining log entries are applied again.
//!
//! The `write_*` and `read_*` functions access small values that the log stores for each group
//! under one-byte keys. The log cannot delete a single value, so an empty one stands for a removed
//! one.

use std::io;

use almadia::{
    ConfState, Entries, EntriesRequest, HardState, InitialState, LogId, LogIndex, Membership,
    NodeId, Purpose, Snapshot, Storage, StorageError, Term,
};
use almadia_proto::{Decode, Encode};
use bytes::{Buf, Bytes};
use parking_lot::Mutex;

use super::fetches::Fetches;
use crate::log::{Batch, Directory, Files, GroupId, GroupLog, LogError};
use crate::membership::{CATALOG, RESERVED};

/// The key under which the log stores the last snapshot of a group. In addition to the entries, the
/// log can store a few such values for each group.
const SNAPSHOT: u8 = 1;
/// The key of the first voters of the group.
const FIRST: u8 = 2;
/// The key of a flag that a stored log can have from a recovery. The group is recovered when
/// it is next opened.
const RECOVER: u8 = 3;
/// The key of the version of a service (4 bytes). Other state machines have none.
const VERSION: u8 = 4;
/// The key of the two indexes between which this replica has diverged (8 bytes each).
const DIVERGED: u8 = 5;
/// The key of the metadata of a placed replica.
pub(crate) const PLACED: u8 = 6;

/// The key of the [`RecoveryFreeze`] of the last recovery.
pub(super) const RECOVERY_FREEZE: u8 = 7;

/// The key of a position and the members there. Only a state machine on a disk has it, because it
/// has no snapshot with them.
const ON_DISK: u8 = 8;

/// The data of a snapshot that only stands for a stream. The transfer replaces it by the current
/// state, so it never leaves this host.
pub(crate) const PLACEHOLDER: &[u8] = b"stream";

/// An opening reads at most this number of bytes of uncommitted entries in advance.
const TAIL_BYTES: u64 = 1 << 20;

/// A snapshot is recent while the entries after it have at most this number of bytes.
const RECENT_BYTES: u64 = 16 << 10;

/// The storage from which the Raft node of a group reads its log.
#[derive(Clone, Debug)]
pub struct GroupStorage<F: Files = Directory> {
    log: GroupLog<F>,
    /// `None` after [`take_founders`](Self::take_founders).
    first_members: Option<Box<ConfState>>,
    /// The membership that results from all entries that the state machine has applied. `None`
    /// stands for the membership of the snapshot, or for the first one.
    members: Option<Box<ConfState>>,
    /// `None` if the Raft node reads from the disk itself.
    fetches: Option<OwnFetches>,
    /// The followers that catch up at a limited rate, each with the first entry that it must not
    /// get yet.
    pub(crate) ends: Box<[(NodeId, LogIndex)]>,
    /// Whether a replica that was added after the last snapshot gets this one, because no later one
    /// can be written.
    pub(crate) has_final_snapshot: bool,
    /// A snapshot before this index can have the data that a split has dropped.
    pub(crate) last_split: LogIndex,
    /// Whether the state machine wants to send its snapshots as streams, and whether the next
    /// transfer needs a file anyway.
    pub(crate) streams: bool,
    pub(crate) needs_file: bool,
}

/// A clone of the storage has to make its own requests.
#[derive(Debug, Default)]
struct OwnFetches(Mutex<Fetches>);

impl Clone for OwnFetches {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Returns whether this error of the log means that the disk does not work at the moment.
pub(crate) fn is_temporary(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref() {
        // A file that is too short is damaged.
        Some(LogError::Io { error, .. }) => error.kind() != io::ErrorKind::UnexpectedEof,
        Some(_) | None => false,
    }
}

impl<F: Files> GroupStorage<F> {
    /// Creates the storage of a group from its log. `first_members` are the members with which the
    /// group was created.
    pub fn new(log: GroupLog<F>, first_members: ConfState) -> Self {
        Self {
            log,
            first_members: Some(Box::new(first_members)),
            members: None,
            fetches: None,
            ends: Box::default(),
            has_final_snapshot: false,
            last_split: LogIndex::ZERO,
            streams: false,
            needs_file: false,
        }
    }

    /// Sets the members with which the Raft node starts. Pass the membership that results from all
    /// entries that the state machine has applied.
    pub(crate) fn begin_with(&mut self, members: ConfState) {
        self.members = Some(Box::new(members));
    }

    /// Frees both memberships, which the Raft node reads only at its start. Returns the voters with
    /// which the group was created.
    pub(crate) fn take_founders(&mut self) -> Box<[NodeId]> {
        self.members = None;
        self.first_members.take().unwrap_or_default().voters.into()
    }

    /// Leaves all further reads to jobs. First reads the entries after `committed`: a new leader
    /// refuses writes while it does not know their size.
    pub(crate) fn fetch_in_jobs(&mut self, committed: LogIndex) {
        planted!(EngineReadsLog => return);
        let mut fetches = Fetches::default();
        let last = self.log.last_index();
        if committed < last {
            let request = EntriesRequest::new(committed.next(), last, TAIL_BYTES, Purpose::Scan);
            fetches.finish(Purpose::Scan, self.log.entries(&request).ok());
        }
        self.fetches = Some(OwnFetches(Mutex::new(fetches)));
    }

    /// Passes the new read requests of the Raft node to `start`, and drops the fetched entries that
    /// it no longer needs.
    pub(crate) fn take_fetches(&self, applied: LogIndex, start: impl FnMut(EntriesRequest)) {
        if let Some(fetches) = &self.fetches {
            fetches.0.lock().review(applied, start);
        }
    }

    /// Stores the entries that a job has read, for the next request of the Raft node. `None` lets
    /// that request begin another read.
    pub(crate) fn finish_fetch(&self, purpose: Purpose, entries: Option<Entries>) {
        if let Some(fetches) = &self.fetches {
            fetches.0.lock().finish(purpose, entries);
        }
    }

    /// Returns the index of an entry that is about `bytes` bytes after the entry `first`, or `None`
    /// if the log ends earlier.
    pub(crate) fn index_after(&self, first: LogIndex, bytes: u64) -> Option<LogIndex> {
        self.log.index_after(first, bytes)
    }

    /// Returns the index of the last durable entry.
    pub(crate) fn durable_end(&self) -> LogIndex {
        self.log.last_index()
    }

    /// See [`GroupLog::bytes_between`].
    pub(crate) fn bytes_between(&self, after: LogIndex, last: LogIndex) -> u64 {
        self.log.bytes_between(after, last)
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.log.hard_state()
    }

    /// Returns the id of the group.
    #[must_use]
    pub const fn id(&self) -> GroupId {
        self.log.id()
    }

    /// Returns the members with which the group was created.
    #[must_use]
    #[expect(
        clippy::missing_panics_doc,
        reason = "only the engine frees them, in a storage of its own"
    )]
    pub const fn first_members(&self) -> &ConfState {
        self.first_members
            .as_ref()
            .expect("a running node does not read its first members")
    }

    /// Returns the last snapshot of the state machine, if there is one. Its data may be in a
    /// separate file.
    ///
    /// Restore a new state machine from this snapshot before you apply log entries.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be decoded, because a later release has written it.
    pub fn last_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let decode = |bytes| Snapshot::decode(bytes).map_err(StorageError::other);
        let bytes = self.log.value(SNAPSHOT).filter(|bytes| !bytes.is_empty());
        bytes.map(decode).transpose()
    }

    /// Returns whether a new replica can begin with this snapshot, because a later one would hardly
    /// differ. Only a group that was always placed allows this. It never uses the id of a replica
    /// twice, so the later entries leave the receiver a member.
    fn is_recent(&self, snapshot: &Snapshot) -> bool {
        let first = snapshot.last_included.index.next();
        RESERVED.contains(&self.id())
            && self.id() != CATALOG
            && first > self.last_split
            && self.log.index_after(first, RECENT_BYTES).is_none()
    }
}

impl<F: Files> Storage for GroupStorage<F> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let snapshot = self.last_snapshot()?;
        let members = snapshot.map(|snapshot| snapshot.conf_state);
        let members = self.members.as_deref().cloned().or(members);
        Ok(InitialState {
            hard_state: self.log.hard_state(),
            conf_state: members.unwrap_or_else(|| self.first_members().clone()),
        })
    }

    /// Returns entries for the Raft node. Returns `TemporarilyUnavailable` if a job has to read
    /// them first, or if the disk fails. Also does so if `ends` holds back all of them from their
    /// receiver.
    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let mut request = *request;
        let is_receiver = |&&(peer, _): &&(NodeId, _)| request.purpose == Purpose::Send(peer);
        if let Some(&(_, end)) = self.ends.iter().find(is_receiver) {
            if request.first >= end {
                return Err(StorageError::TemporarilyUnavailable);
            }
            request.last = request.last.min(end.previous());
        }
        if let Some(fetches) = &self.fetches {
            return fetches.0.lock().entries(&self.log, request);
        }
        match self.log.entries(&request) {
            // The disk may work again later, so the Raft node has to try again.
            Err(StorageError::Other(error)) if is_temporary(&*error) => {
                Err(StorageError::TemporarilyUnavailable)
            }
            entries => entries,
        }
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.log.first_index())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.log.last_index())
    }

    /// Returns the snapshot to send to the peer `to`. For a state machine that streams its state,
    /// returns only a placeholder. Returns `TemporarilyUnavailable` if no snapshot has reached
    /// `request_index`.
    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        let start = self.log.begins_after();
        if self.streams && !self.needs_file && start.index >= request_index.max(LogIndex(1)) {
            return Ok(Snapshot {
                last_included: start,
                conf_state: ConfState::of_voters([to]),
                data: Bytes::from_static(PLACEHOLDER),
            });
        }
        let mut snapshot = self.last_snapshot()?;
        let lacks_receiver = |it: &&mut Snapshot| {
            Membership::try_from(&it.conf_state).is_ok_and(|it| !it.contains(to))
        };
        let may_amend = |it: &&mut Snapshot| self.has_final_snapshot || self.is_recent(it);
        if let Some(snapshot) = snapshot.as_mut().filter(lacks_receiver).filter(may_amend) {
            // A learner takes part in no quorum, and a later entry adds it on all replicas.
            snapshot.conf_state.learners.push(to);
            snapshot.conf_state.learners.sort_unstable();
        }
        let snapshot = snapshot.filter(|it| it.last_included.index >= request_index);
        snapshot.ok_or(StorageError::TemporarilyUnavailable)
    }

    /// A placeholder names only its receiver, and a final or recent snapshot can name it as a
    /// further learner.
    fn amends_snapshot_members(&self) -> bool {
        true
    }
}

/// Adds the snapshot, the entries and the hard state of a Raft node to `batch`. Returns whether
/// there was anything to add.
///
/// A snapshot replaces the whole log. So it is added first, and then the entries that follow it.
pub fn write(
    batch: &mut Batch,
    group: GroupId,
    snapshot: Option<&Snapshot>,
    entries: &[Entries],
    hard_state: Option<HardState>,
) -> bool {
    let size = batch.size_bytes();
    if let Some(snapshot) = snapshot {
        planted!(SnapshotLog => (), else batch.begin_after(group, snapshot.last_included));
        batch.put(group, SNAPSHOT, &snapshot.encode());
    }
    for run in entries {
        batch.append(group, run);
    }
    planted!(VoteUnwritten => if !entries.is_empty() { return true });
    if let Some(hard_state) = hard_state {
        batch.set_hard_state(group, hard_state);
    }
    batch.size_bytes() > size
}

/// Adds a new snapshot to `batch`. Removes the log entries up to `last_unneeded`, which the
/// snapshot contains.
pub fn write_snapshot(
    batch: &mut Batch,
    group: GroupId,
    snapshot: &Snapshot,
    last_unneeded: LogId,
) {
    batch.put(group, SNAPSHOT, &snapshot.encode());
    batch.cut(group, last_unneeded);
}

/// Removes the last snapshot, and the log entries up to `last_unneeded`. Call this only after the
/// state machine itself has stored the data of the snapshot and the effects of these entries on its
/// disk.
pub(crate) fn write_durable(batch: &mut Batch, group: GroupId, last_unneeded: LogId) {
    batch.put(group, SNAPSHOT, &[]);
    batch.cut(group, last_unneeded);
}

/// Adds the first voters of a group to `batch`. So the host can open the group after a restart
/// without asking the other hosts.
pub(crate) fn write_first_voters(batch: &mut Batch, group: GroupId, voters: &[u8]) {
    batch.put(group, FIRST, voters);
}

/// Returns the first voters of a group, if this host has stored them.
pub(crate) fn read_first_voters<F: Files>(log: &GroupLog<F>) -> Option<Bytes> {
    log.value(FIRST)
}

/// Marks a group that has to be recovered, or removes this flag.
///
/// After the recovery of a cluster, only one host is left, and only its first group is ready. Each
/// other group is recovered when it is opened. It then continues with the data of this host, and
/// with this host as the only member.
pub(crate) fn write_to_recover(batch: &mut Batch, group: GroupId, is_to_recover: bool) {
    let flag: &[u8] = if is_to_recover { &[1] } else { &[] };
    batch.put(group, RECOVER, flag);
}

/// Returns whether a group still has to be recovered, because it was not opened since the recovery
/// of the cluster.
pub(crate) fn is_to_recover<F: Files>(log: &GroupLog<F>) -> bool {
    log.value(RECOVER).is_some_and(|flag| !flag.is_empty())
}

/// Returns whether opening a group may have to read a snapshot, or to apply entries for a recovery.
/// A removed snapshot counts too.
pub(crate) fn has_state<F: Files>(log: &GroupLog<F>) -> bool {
    log.value(SNAPSHOT).is_some() || is_to_recover(log)
}

/// Returns the last entry in the snapshot to which the log refers.
pub(crate) fn snapshot_id<F: Files>(log: &GroupLog<F>) -> Option<LogId> {
    Some(Snapshot::decode(log.value(SNAPSHOT)?).ok()?.last_included)
}

/// Returns whether this is a replica of a placed group, which runs only on some hosts.
pub(crate) fn is_placed<F: Files>(log: &GroupLog<F>) -> bool {
    log.value(PLACED).is_some()
}

pub(crate) fn write_version(batch: &mut Batch, group: GroupId, version: u32) {
    batch.put(group, VERSION, &version.to_le_bytes());
}

pub(crate) fn read_version<F: Files>(log: &GroupLog<F>) -> Option<u32> {
    log.value(VERSION)?.try_get_u32_le().ok()
}

/// Stores the range of indexes in which this replica has diverged, which prevents it from being
/// opened. `None` removes the flag.
pub(crate) fn write_diverged(batch: &mut Batch, group: GroupId, span: Option<(u64, u64)>) {
    let indexes = span.into_iter().flat_map(<[u64; 2]>::from);
    let bytes = Vec::from_iter(indexes.flat_map(u64::to_le_bytes));
    batch.put(group, DIVERGED, &bytes);
}

pub(crate) fn read_diverged<F: Files>(log: &GroupLog<F>) -> Option<(u64, u64)> {
    let mut value = log.value(DIVERGED)?;
    Some((value.try_get_u64_le().ok()?, value.try_get_u64_le().ok()?))
}

/// Records that a state machine stores its state itself, and which members it has at the entry
/// `last`. The value is encoded as a snapshot without data.
pub(crate) fn write_on_disk(batch: &mut Batch, group: GroupId, last: LogId, members: &ConfState) {
    let position = Snapshot {
        last_included: last,
        conf_state: members.clone(),
        data: Bytes::new(),
    };
    batch.put(group, ON_DISK, &position.encode());
}

/// Returns the position and the members from `write_on_disk`, as a snapshot without data.
pub(crate) fn read_on_disk<F: Files>(log: &GroupLog<F>) -> Option<Snapshot> {
    Snapshot::decode(log.value(ON_DISK)?).ok()
}

/// Removes the entries and the snapshot of a replica. It keeps its identity, and continues in this
/// term.
pub(crate) fn write_emptied<F: Files>(batch: &mut Batch, log: &GroupLog<F>, term: Term) {
    // The removal includes all values of the group, so those that identify the replica are stored
    // again.
    batch.remove(log.id());
    for key in [FIRST, VERSION, PLACED] {
        log.value(key).inspect(|it| batch.put(log.id(), key, it));
    }
    let hard_state = HardState {
        current_term: term,
        ..HardState::default()
    };
    batch.set_hard_state(log.id(), hard_state);
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let mut batch = Batch::default();
    let id = GroupId(1);
    write_first_voters(&mut batch, id, &[2; 8]);
    write_to_recover(&mut batch, id, true);
    write_version(&mut batch, id, 3);
    write_diverged(&mut batch, id, Some((4, 5)));
    write_durable(&mut batch, id, LogId::new(6, 7));
    let snapshot = Snapshot {
        last_included: LogId::new(8, 9),
        conf_state: ConfState::of_voters(NodeId::new(10)),
        data: Bytes::new(),
    };
    write(
        &mut batch,
        id,
        Some(&snapshot),
        &[],
        Some(HardState::default()),
    );
    samples::pin_bytes(
        "group-keys",
        &[[
            SNAPSHOT,
            FIRST,
            RECOVER,
            VERSION,
            DIVERGED,
            PLACED,
            RECOVERY_FREEZE,
            ON_DISK,
        ]],
    );
    samples::pin_bytes("group-values", &[batch.bytes()]);
}
