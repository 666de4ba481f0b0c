//! The replicated state of a group: the state machine of the user, and the data that the host
//! replicates together with it.
//!
//! Makes sure that each write is applied only once, and that stored data belongs to this group.
//! This code does not access the Raft node.

mod backup;
mod beginning;
mod placed;
mod position;
mod progress;

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

use almadia::{ConfState, Entries, Entry, LogId, LogIndex, NodeId, Payload, Snapshot, Storage};
use almadia_proto::Decode;
use bytes::Bytes;

use super::command::{
    ComparisonCause, Content, Decoded, released_distances, result_of, written_data,
};
use super::fence::Period;
use super::group_file::GroupFile;
use super::group_list::{GroupList, GroupListChanges};
use super::items::Items;
use super::results::{Admission, Origin, RequestId};
use super::state::{Owner, ReplicatedState};
use super::{Command, Machine, Output, Timestamp};
use crate::error::replica::{ReplicaError, is_unknown};
use crate::log::{Files, GroupId};
use crate::membership::{ClusterChange, Members, ReplicaId, SplitStage};
use crate::snapshots::{Snapshots, is_permanent};
use crate::storage::GroupStorage;

pub(crate) use self::backup::ReplicaBackup;
pub(crate) use self::progress::Progress;

/// A task that changes the replicated state of a group.
#[derive(Debug)]
pub enum Task {
    /// Apply these committed entries.
    Apply(Vec<Entries>),
    /// Replace the state with the state in a snapshot.
    Restore(Box<Snapshot>),
}

/// The outcome of a write in a committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The id of the write.
    pub id: RequestId,
    /// The result of the write.
    ///
    /// `None` if the write was not applied. The log can contain the same write twice. The replicas
    /// remember that they have applied a write until its host stops waiting for it. After that,
    /// they apply no entry with this write.
    pub result: Option<Bytes>,
}

/// The replicated state of a group on one host.
#[derive(Debug, Default)]
pub struct Replica<M> {
    machine: M,
    state: ReplicatedState,
    /// Requests whose outcomes were not reported yet. `state` already includes their log entries,
    /// but `machine` may still have to apply their commands.
    pending: Vec<PendingRequest>,
    /// The command that a state machine in memory is applying. It stays here after a panic.
    applying: Option<LogIndex>,
    /// The cluster and the group of this replica. Without an owner, the replica accepts all data.
    owner: Option<Owner>,
    /// The clusters from which this one was recovered. Their data is accepted too.
    former_clusters: Box<[u64]>,
    /// The last entry that the position on the disk of the state machine includes.
    stored: LogId,
    /// The number of entries whose request an earlier entry had already contained.
    repeated: u64,
    /// The results of the applied commands, if they are compared with those of other replicas.
    pub(crate) results: Option<Items>,
    /// The reason why the program does not know the entry after the pending requests.
    unknown: Option<Box<str>>,
    /// The last entry that has requested a comparison of the states.
    pub(crate) verified: Option<(LogIndex, ComparisonCause)>,
    /// Only the running first group has this file, and only if its state machine has a disk.
    pub(crate) group_file: Option<Arc<GroupFile>>,
    unsplit: progress::Unsplit,
}

/// One of the methods with which a state machine reads a snapshot.
type SnapshotLoader<M> = fn(&mut M, &mut dyn Read, &[u8]) -> io::Result<()>;

/// A request from a committed log entry. Its outcome was not reported to the caller yet.
#[derive(Debug)]
struct PendingRequest {
    id: RequestId,
    outcome: RequestOutcome,
}

#[derive(Debug)]
enum RequestOutcome {
    /// The state machine still has to apply the entry with this index and this data.
    Apply(LogIndex, Bytes),
    /// An earlier log entry contains the same request, which is still pending. The state machine
    /// applies the request only once, and both entries get the same result.
    Repeated,
    Known(Option<Bytes>),
}

impl<M: Machine> Replica<M> {
    /// Creates the state of a group that has not applied any entries yet.
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            state: ReplicatedState::default(),
            pending: Vec::new(),
            applying: None,
            owner: None,
            former_clusters: Box::default(),
            stored: LogId::ZERO,
            repeated: 0,
            results: None,
            unknown: None,
            verified: None,
            group_file: None,
            unsplit: progress::Unsplit::default(),
        }
    }

    /// Makes this replica write its owner into positions and snapshots, and refuse those of other
    /// owners.
    pub(crate) fn set_owner(&mut self, owner: Owner, former_clusters: &[u64]) {
        self.owner = Some(owner);
        self.state.owner = self.owner;
        self.former_clusters = former_clusters.into();
    }

    /// Checks the owner that stored data names. Data without one is accepted.
    fn check_owner(&self, named: Option<Owner>) -> Result<(), ReplicaError> {
        let Some((own, Owner { cluster, group })) = self.owner.zip(named) else {
            return Ok(());
        };
        let is_cluster = cluster == own.cluster || self.former_clusters.contains(&cluster);
        planted!(OtherOwner => return Ok(()));
        if is_cluster && group == own.group {
            return Ok(());
        }
        Err(ReplicaError::OtherOwner {
            cluster,
            group: group.0,
        })
    }

    /// Restores the state that this host had before it stopped. A new group begins with `members`.
    ///
    /// A state machine with its own disk continues at the position that it has stored. A state
    /// machine in memory is restored from the last snapshot.
    ///
    /// # Errors
    ///
    /// If the disk cannot be read, or if the data of the state machine does not match the log.
    pub fn open<F: Files>(
        &mut self,
        storage: &mut GroupStorage<F>,
        snapshots: &Snapshots<F>,
        members: Members,
    ) -> Result<(), ReplicaError> {
        self.open_with(storage, snapshots, Arc::new(members))
    }

    /// Like [`open`](Self::open), with members that other groups share.
    pub(crate) fn open_with<F: Files>(
        &mut self,
        storage: &mut GroupStorage<F>,
        snapshots: &Snapshots<F>,
        members: Arc<Members>,
    ) -> Result<(), ReplicaError> {
        if self.last_applied() == LogId::ZERO {
            self.state.replicas.clone_from(storage.first_members());
            self.state.members = members;
        }
        // A position can refer to a prefix of the file `groups`, instead of listing the groups.
        let mut prefix = None;
        if let Some(position) = self.stored_position()? {
            prefix = self.state.read_position(&mut &*position.data)?;
            self.check_owner(self.state.owner)?;
            self.state.owner = self.owner;
            self.state.replicas = position.conf_state;
            self.stored = self.state.last_applied;
        }
        let snapshot = storage.last_snapshot()?;
        if let Some(snapshot) = snapshot.filter(|it| it.last_included > self.last_applied()) {
            self.restore_file(&snapshot, (storage.id(), snapshots), ReplicaError::Io)?;
            prefix = None;
        }
        let LogId { index, .. } = self.last_applied();
        // The log must continue the state without a gap, and must not end before it.
        if index.next() < storage.first_index()? || index > storage.last_index()? {
            return Err(ReplicaError::OtherDirectory(self.last_applied()));
        }
        if let Some(prefix) = prefix {
            self.state.groups =
                GroupList::read_file(snapshots.files(), prefix).map_err(ReplicaError::GroupFile)?;
        }
        // The Raft node starts with the members of the applied state.
        storage.begin_with(self.state.replicas.clone());
        Ok(())
    }

    /// Returns the [wanted](Members::wanted) members, and the names of all replicas. This data
    /// changes only when an entry is applied or a snapshot is restored.
    pub const fn members(&self) -> &Arc<Members> {
        &self.state.members
    }

    /// Returns the state machine, to read from it.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the state machine, and drops the other data.
    pub fn into_machine(self) -> M {
        self.machine
    }

    /// Returns the ids of the other groups that the cluster has created.
    pub fn groups(&self) -> impl Iterator<Item = u64> {
        self.group_ids().map(|it| it.0)
    }

    pub(crate) fn group_ids(&self) -> impl Iterator<Item = GroupId> {
        self.state.groups.ids().created.keys().copied()
    }

    /// Returns the result that a request to create this group would have, if the group exists. That
    /// result lists the ids of its first voters, 8 bytes each.
    pub(crate) fn first_voters_of(&self, group: GroupId) -> Option<Bytes> {
        self.state.first_voters(group)
    }

    /// Returns the writes of one run of a host whose results the state still contains.
    pub(super) fn results_of(&self, origin: Origin) -> Vec<Applied> {
        let results = self.state.requests.results_of(origin);
        let applied = |(id, result): (_, &Bytes)| {
            let result = Some(result.clone());
            Applied { id, result }
        };
        results.map(applied).collect()
    }

    /// Returns whether this write was applied, and its result is still stored.
    pub(super) fn has_result(&self, id: RequestId) -> bool {
        self.state.requests.result(id).is_some()
    }

    /// Returns the senders whose stored results are large. A state machine on a disk writes these
    /// results with each transaction. The list is empty for a state machine in memory.
    pub(super) fn large_origins(&self) -> Vec<ReplicaId> {
        if M::HAS_DISK {
            self.state.requests.large_origins()
        } else {
            Vec::new()
        }
    }

    /// Returns the number of entries that were skipped as duplicates or as outdated requests.
    pub(crate) const fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Returns the ids of the groups that the cluster has deleted.
    pub(crate) fn deleted_groups(&self) -> &BTreeSet<GroupId> {
        &self.state.groups.ids().deleted
    }

    /// Returns how the list of groups has changed since the last call. `replica` is the id of this
    /// replica.
    pub(super) fn take_group_changes(&mut self, replica: ReplicaId) -> GroupListChanges {
        self.state.groups.take_changes(replica)
    }

    /// Returns the indexes of the first and of the last command that the state machine is applying.
    pub(super) fn pending_commands(&self) -> Option<(LogIndex, LogIndex)> {
        let mut indexes = self.pending.iter().filter_map(|it| match it.outcome {
            RequestOutcome::Apply(index, _) => Some(index),
            RequestOutcome::Repeated | RequestOutcome::Known(_) => None,
        });
        let first = self.applying.or_else(|| indexes.next())?;
        Some((first, indexes.next_back().unwrap_or(first)))
    }

    /// Returns the current members of the Raft group, by their replica ids.
    pub const fn replicas(&self) -> &ConfState {
        &self.state.replicas
    }

    /// Returns the term and the index of the last applied entry.
    pub const fn last_applied(&self) -> LogId {
        self.state.last_applied
    }

    /// Carries out a task of the group. Calls `report` with the outcome of each write, in the order
    /// of the log.
    ///
    /// # Errors
    ///
    /// If this release does not know an entry, or if a snapshot cannot be read.
    ///
    /// [`ReplicaError::Disk`] if the disk of the state machine fails or is full. To continue after
    /// [`Task::Apply`], call [`complete`](Self::complete) until it succeeds. To continue after
    /// [`Task::Restore`], perform the same task again.
    pub fn perform<F: Files>(
        &mut self,
        task: &Task,
        (group, snapshots): (GroupId, &Snapshots<F>),
        report: impl FnMut(Applied),
    ) -> Result<(), ReplicaError> {
        match task {
            Task::Apply(runs) => self.apply(runs, report),
            Task::Restore(snapshot) => {
                self.restore_file(snapshot, (group, snapshots), ReplicaError::Disk)
            }
        }
    }

    /// Applies committed entries. Calls `report` with the outcome of each write, in the order of
    /// the log.
    ///
    /// # Errors
    ///
    /// The same errors as [`perform`](Self::perform). If this release does not know an entry, all
    /// entries before it are applied.
    pub fn apply(
        &mut self,
        runs: &[Entries],
        mut report: impl FnMut(Applied),
    ) -> Result<(), ReplicaError> {
        if let Some(results) = &mut self.results {
            results.reserve(runs.iter().map(Entries::len).sum());
        }
        let mut entries = runs.iter().flatten();
        let mut known = entries.try_for_each(|entry| self.take(entry, &mut report));
        if let Err(ReplicaError::NeedsUpgrade(reason)) = known {
            // The disk can fail first. The call that completes the earlier commands then has to
            // return this error.
            self.unknown = Some(reason.into());
            known = Ok(());
        }
        self.complete(report).and(known)
    }

    /// Processes the next committed entry. After an error, the entry does not count as applied.
    fn take(
        &mut self,
        entry: &Entry,
        report: &mut impl FnMut(Applied),
    ) -> Result<(), ReplicaError> {
        if entry.id.index != self.state.last_applied.index.next() {
            return Err(ReplicaError::Gap(self.state.last_applied, entry.id));
        }
        match &entry.payload {
            Payload::Data(data) if data.is_empty() => {}
            Payload::Data(data) => self.take_command(entry, data, report)?,
            Payload::Change(change) => self.state.change(change),
        }
        self.state.last_applied = entry.id;
        Ok(())
    }

    /// Processes the command `data` of an entry, and skips duplicate requests and the writes during
    /// a split. A state machine in memory applies the command at once. A transaction on a disk has
    /// a fixed cost, so there the command waits until `complete` applies all of them.
    #[inline]
    fn take_command(
        &mut self,
        entry: &Entry,
        data: &Bytes,
        report: &mut impl FnMut(Applied),
    ) -> Result<(), ReplicaError> {
        let command = Decoded::of(data).ok_or(ReplicaError::UnknownCommand(entry.id))?;
        let id = command.id;
        if matches!(command.content, Content::Release) {
            // It has the id of the oldest unfinished write, which must get no result from it.
            self.state.requests.release(id, released_distances(data));
            return Ok(());
        }
        let frozen = self.state.frozen();
        let is_write = matches!(command.content, Content::Write | Content::FencedWrite(_));
        let completes_split = matches!(command.content, Content::CompleteSplit);
        // The host of such a write sends it again after the split.
        let is_during_split = is_write && frozen.is_some();
        planted!(PlacedFrozenWrites => let is_during_split = false);
        // That split was completed or aborted by an earlier entry.
        let is_outdated =
            completes_split && frozen.is_none_or(|split| split.child != GroupId(id.number));
        if is_during_split || is_outdated {
            return Ok(());
        }
        if is_write || completes_split {
            let write = Command::new(entry.id.index, written_data(data));
            self.prepare(&write, &entry.context)?;
        }
        if let (true, Some(mut split)) = (completes_split, frozen) {
            split.stage = SplitStage::Done;
            self.state.directed_mut().split = Some(split);
        }
        // These commands have no origin, so they bypass the detection of duplicates.
        let has_no_caller = matches!(
            command.content,
            Content::CompleteSplit
                | Content::Directive(_)
                | Content::Reset(_)
                | Content::ChangeCluster(ClusterChange::BeginFormats(_))
        );
        let admission = if has_no_caller {
            Admission::New
        } else {
            self.state.requests.admit(id, command.oldest)
        };
        self.repeated += u64::from(admission != Admission::New);
        planted!(FenceRepetition => let admission = if self.refuses(entry.id, &command.content) {
            Admission::Applied(Bytes::new())
        } else {
            admission.clone()
        });
        let outcome = match admission {
            Admission::New => self.execute(id, entry.id, data, command.content),
            Admission::Pending => RequestOutcome::Repeated,
            Admission::Applied(result) => RequestOutcome::Known(Some(result)),
            Admission::Forgotten => RequestOutcome::Known(None),
        };
        // On a disk, even a known outcome waits, so that all outcomes are reported in the order of
        // the log.
        match outcome {
            RequestOutcome::Known(result) if !M::HAS_DISK => report(Applied { id, result }),
            RequestOutcome::Known(_) | RequestOutcome::Apply(..) | RequestOutcome::Repeated => {
                self.pending.push(PendingRequest { id, outcome });
            }
        }
        Ok(())
    }

    /// Passes a write to the state machine before it is applied, with the timestamp and the initial
    /// state from the context of its entry. Returns `NeedsUpgrade` if the program does not know the
    /// command or that state.
    #[inline]
    fn prepare(&mut self, write: &Command<'_>, context: &[u8]) -> Result<(), ReplicaError> {
        if let Some(first) = Timestamp::first_state_in(context) {
            let unknown = |why| ReplicaError::NeedsUpgrade(format!("the first state: {why}"));
            self.machine.begin_with(first).map_err(unknown)?;
        }
        let unknown = |why| {
            ReplicaError::NeedsUpgrade(format!("the command with index {}: {why}", write.index.0))
        };
        self.machine
            .prepare(write, Timestamp::decode(context))
            .map_err(unknown)
    }

    /// Returns whether an entry is a fenced write that must be refused, because the term or the
    /// split has changed since its read.
    fn refuses(&self, entry: LogId, content: &Content) -> bool {
        let &(Content::FencedWrite(fence) | Content::Response(fence)) = content else {
            return false;
        };
        !Period::new(entry.term, self.state.split()).admits(fence)
    }

    /// Carries out a new request, and returns the result. A write on a disk is left for later.
    /// Stores the result for later duplicates. A refused fenced write gets an empty result.
    fn execute(
        &mut self,
        id: RequestId,
        entry: LogId,
        data: &Bytes,
        content: Content,
    ) -> RequestOutcome {
        let index = entry.index;
        let result = match content {
            _ if self.refuses(entry, &content) => Bytes::new(),
            Content::Write | Content::FencedWrite(_) | Content::CompleteSplit => {
                self.applying = Some(index);
                let command = Command::new(index, written_data(data));
                let result = self.machine.apply_now(&command).map(Output::into_bytes);
                self.applying = None;
                let Some(result) = result else {
                    return RequestOutcome::Apply(index, data.clone());
                };
                if let Some(results) = &mut self.results {
                    results.push(index.0, &result);
                }
                // A fenced write gets a leading byte that marks it as applied. A transaction
                // returns the response in its entry.
                result_of(data, result)
            }
            // This transaction has no command for the state machine.
            Content::Response(_) => result_of(data, Bytes::new()),
            Content::ChangeNames(change) => self.state.change_names(change, index.0).into_bytes(),
            Content::ChangeCluster(change) => self.state.change_cluster(change).into_bytes(),
            Content::Directive(directive) => {
                self.apply_directive(directive, index.0);
                Bytes::new()
            }
            Content::Reset(reset) => {
                self.state.reset(*reset, index.0);
                Bytes::new()
            }
            Content::Release => unreachable!("`take_command` has applied it"),
            Content::CreateGroup(group) => self.state.create_group(group),
            Content::DeleteGroup(group) => self.state.delete_group(group).into_bytes(),
            Content::Verify(cause) => {
                // After this task, the state is copied for the comparison with the other replicas.
                self.verified = Some((index, cause));
                index.0.into_bytes()
            }
        };
        self.state.requests.applied(id, result.clone());
        RequestOutcome::Known(Some(result))
    }

    /// Makes the state machine apply all pending requests. Calls `report` with the outcome of each
    /// request.
    ///
    /// # Errors
    ///
    /// [`ReplicaError::Disk`] if the disk of the state machine fails or is full. The requests then
    /// remain pending. [`ReplicaError::Results`] if the state machine returns a wrong number of
    /// results.
    pub fn complete(&mut self, mut report: impl FnMut(Applied)) -> Result<(), ReplicaError> {
        if self.pending_commands().is_some() {
            self.shorten_position();
        }
        let state = &mut self.state;
        let pending = &mut self.pending;
        let mut commands = Vec::with_capacity(pending.len());
        for request in &*pending {
            if let RequestOutcome::Apply(index, data) = &request.outcome {
                commands.push(Command::new(*index, written_data(data)));
            }
        }
        let mut results = Vec::new();
        if !commands.is_empty() {
            // The position contains the results, so they are recorded before it is encoded.
            let finish = |outputs: Vec<M::Output>| {
                results = outputs.into_iter().map(Output::into_bytes).collect();
                let writes = pending.iter().filter_map(|it| match &it.outcome {
                    RequestOutcome::Apply(_, data) => Some((it.id, data)),
                    RequestOutcome::Repeated | RequestOutcome::Known(_) => None,
                });
                for ((id, data), output) in writes.zip(&results) {
                    state.requests.applied(id, result_of(data, output.clone()));
                }
                state.position()
            };
            let applied = self.machine.apply_all(&commands, finish);
            applied.map_err(ReplicaError::Disk)?;
            if results.len() != commands.len() {
                return Err(ReplicaError::Results(commands.len(), results.len()));
            }
            self.stored = state.last_applied;
            if let Some(recorded) = &mut self.results {
                for (command, result) in commands.iter().zip(&results) {
                    recorded.push(command.index.0, result);
                }
            }
        }
        let mut results = results.into_iter();
        for PendingRequest { id, outcome } in pending.drain(..) {
            let result = match outcome {
                RequestOutcome::Apply(_, data) => results.next().map(|it| result_of(&data, it)),
                RequestOutcome::Repeated => state.requests.result(id).cloned(),
                RequestOutcome::Known(result) => result,
            };
            report(Applied { id, result });
        }
        // `apply` has stopped at an unknown entry, and has left that error until the earlier
        // commands are complete.
        let unknown = self.unknown.take();
        unknown.map_or(Ok(()), |it| Err(ReplicaError::NeedsUpgrade(it.into())))
    }

    /// Makes all applied changes durable, if the state machine has its own disk. Returns the
    /// position of the last change. The log entries up to this position are no longer needed.
    ///
    /// Returns `None` if the state machine keeps its state in memory. In this case, only a snapshot
    /// can replace log entries.
    ///
    /// # Errors
    ///
    /// If the disk fails. No change is lost, because the log still contains the commands.
    pub fn flush(&self) -> io::Result<Option<Snapshot>> {
        if !M::HAS_DISK {
            return Ok(None);
        }
        planted!(NotDurable => (), else self.machine.make_durable()?);
        let position = self.machine.stored_position()?;
        let position = position.map(Snapshot::decode).transpose();
        position.map_err(io::Error::other)
    }

    /// Returns a snapshot of the current state in two parts.
    ///
    /// The first part contains only the position in the log and the members. The second part is a
    /// reader for the data of the snapshot, which another thread can use.
    ///
    /// # Errors
    ///
    /// If the state machine cannot create a snapshot now.
    pub fn snapshot(&self) -> io::Result<(Snapshot, impl Read + Send + use<M>)> {
        self.snapshot_by(|it| it.save_inspected(Arc::default()))
    }

    /// Like [`snapshot`](Self::snapshot). `save` returns the part of the state machine. Fails while
    /// commands are pending, because the state machine is then behind the data of the host.
    pub(super) fn snapshot_by(
        &self,
        save: impl FnOnce(&M) -> io::Result<Box<dyn Read + Send>>,
    ) -> io::Result<(Snapshot, Box<dyn Read + Send>)> {
        if !self.pending.is_empty() {
            let reason = "the state machine is waiting for its disk";
            return Err(io::Error::other(reason));
        }
        let machine = save(&self.machine)?;
        let snapshot = Snapshot {
            last_included: self.state.last_applied,
            conf_state: self.state.replicas.clone(),
            data: Bytes::new(),
        };
        let header = io::Cursor::new(self.state.to_bytes());
        Ok((snapshot, Box::new(header.chain(machine))))
    }

    /// Replaces the whole state with the state in a snapshot. Reads the data of the snapshot from
    /// `from`.
    ///
    /// # Errors
    ///
    /// If the data cannot be read. The state may then be incomplete, and must not be used.
    ///
    /// [`ReplicaError::Disk`] if the disk of the state machine fails or is full. In this case, the
    /// old state is unchanged.
    pub fn restore(
        &mut self,
        snapshot: &Snapshot,
        mut from: impl Read,
    ) -> Result<(), ReplicaError> {
        self.load(
            &mut from,
            &snapshot.conf_state,
            Some(snapshot.last_included),
            M::load,
        )
    }

    /// Restores a snapshot from its file. `unreadable` makes the error if the state is unchanged,
    /// and another attempt can succeed.
    fn restore_file<F: Files>(
        &mut self,
        snapshot: &Snapshot,
        (group, snapshots): (GroupId, &Snapshots<F>),
        unreadable: fn(io::Error) -> ReplicaError,
    ) -> Result<(), ReplicaError> {
        let check = || snapshots.check(group, snapshot.last_included);
        if M::HAS_DISK {
            // The checksum is at the end. A state machine that does not read that far would commit
            // damaged data.
            check()
                .map_err(unreadable)?
                .map_err(ReplicaError::of_lost_state)?;
        }
        let last = snapshot.last_included;
        // A service first tries to decode a large snapshot as a stream, which needs less memory.
        // After an error, it uses the normal way.
        let large_file = if M::IS_TYPED {
            snapshots.read_if_large(group, last)
        } else {
            None
        };
        if let Some(mut file) = large_file {
            let streamed = self.load(&mut file, &snapshot.conf_state, Some(last), M::load_stream);
            if streamed.is_ok() {
                return streamed;
            }
        }
        // The first read happens before the state changes, so that its error still allows another
        // attempt.
        let open = || {
            let mut file = BufReader::new(snapshots.read(group, last)?);
            file.fill_buf()?;
            io::Result::Ok(file)
        };
        let file = match open() {
            Ok(file) => file,
            Err(error) if is_permanent(&error) => return Err(ReplicaError::of_lost_state(error)),
            Err(error) => return Err(unreadable(error)),
        };
        let restored = self.restore(snapshot, file);
        if restored.is_err() && !M::HAS_DISK {
            // Damage can look like another format, another owner, or a failing state machine.
            if let Ok(Err(damage)) = check() {
                return Err(ReplicaError::of_lost_state(damage));
            }
        }
        restored
    }

    /// Reads the data of the host from a snapshot, validates it, and replaces the whole state.
    /// `last` is the entry at which the snapshot must end. It is `None` for a backup, which may
    /// come from another cluster.
    fn load(
        &mut self,
        from: &mut dyn Read,
        replicas: &ConfState,
        last: Option<LogId>,
        load: SnapshotLoader<M>,
    ) -> Result<(), ReplicaError> {
        let mut state = ReplicatedState {
            replicas: replicas.clone(),
            ..ReplicatedState::default()
        };
        state.read(from)?;
        if last.is_some_and(|last| last != state.last_applied) {
            return Err(ReplicaError::UnknownSnapshot);
        }
        if last.is_some() {
            // Only a backup can move to another cluster.
            self.check_owner(state.owner)?;
        } else {
            // The target voters and the split in a backup belong to the old group.
            state.directed = None;
        }
        self.install(state, from, load)
    }

    /// Replaces the whole state. `from` contains the data of the state machine. `state` is the data
    /// of the host, and `load` is the method with which the state machine reads its part.
    fn install(
        &mut self,
        mut state: ReplicatedState,
        from: &mut dyn Read,
        load: SnapshotLoader<M>,
    ) -> Result<(), ReplicaError> {
        state.owner = self.owner;
        // Only a backup has a label. For a running group, the catalog has these facts.
        state.label = super::state::BackupLabel::default();
        let loaded = load(&mut self.machine, from, &state.position());
        loaded.map_err(|error| {
            if is_unknown(&error) {
                ReplicaError::NeedsUpgrade(format!("the snapshot: {error}"))
            } else if M::HAS_DISK {
                // A disk can be full for a while. In that case, the old state is still there.
                ReplicaError::Disk(error)
            } else {
                ReplicaError::Io(error)
            }
        })?;
        // Reading to the end of a file shows whether the file has changed.
        io::copy(from, &mut io::sink())?;
        self.stored = state.last_applied;
        state.groups.report_missing_from(&self.state.groups);
        self.state = state;
        self.pending.clear();
        self.applying = None;
        Ok(())
    }
}

/// Decodes the result of [`Content::CreateGroup`](super::command::Content::CreateGroup), which
/// contains the first voters of the group.
#[must_use]
pub(crate) fn first_voters(result: &[u8]) -> ConfState {
    let ids = result.chunks_exact(8);
    let ids = ids.filter_map(|id| NodeId::new(u64::from_le_bytes(id.try_into().ok()?)));
    ConfState::of_voters(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_reports_the_groups_that_a_recovery_has_forgotten() {
        let [mut ahead, mut behind] = [(); 2].map(|()| {
            let mut replica = Replica::new(());
            replica.state.replicas = ConfState::of_voters(NodeId::new(1));
            (2..4).for_each(|id| drop(replica.state.create_group(GroupId(id))));
            replica.take_group_changes(ReplicaId(1));
            replica
        });
        ahead.state.groups.forget(GroupId(2));
        let (snapshot, content) = ahead.snapshot().unwrap();
        behind.restore(&snapshot, content).unwrap();
        assert_eq!(
            behind.take_group_changes(ReplicaId(1)).forgotten,
            [GroupId(2)]
        );
    }
}
