//! The recovery on a stopped host. It first brings the best copy of every group to this host, so
//! that the others can be emptied.
//!
//! Then it excludes the other hosts too. If they got their votes back, emptying them would cost the
//! cluster its majority again.

mod stopped;

use std::collections::BTreeSet;
use std::io;
use std::iter::successors;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use almadia::{HardState, LogIndex, Snapshot, Term};
use almadia_proto::Decode;

use self::stopped::StoppedHost;
use super::copies::{CHUNK_BYTES, is_last_chunk};
use super::decision::{GroupDecision, case_of};
use super::participants::{DataReply, LostHosts, Participants};
use super::plan::RecoveryOutcome;
use super::procedure::{LogCopy, LogCopyEnd, Recovery, StepsByHost};
use super::protocol::{HostClient, RecoveryAction, RecoveryRequest, SessionId, StoredReplica};
use crate::cluster::Network;
use crate::error::OpenError;
use crate::error::recovery::RecoveryError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupId};
use crate::machine::Machine;
use crate::membership::{CATALOG, FIRST_GROUP, HostId};
use crate::placement::{ReplicaMetadata, write_replica_metadata};
use crate::settings::Settings;
use crate::storage::chunks::ChunkReader;
use crate::storage::group::write;
use crate::storage::{
    RecoveryFreeze, write_acted_index, write_diverged, write_first_voters, write_recovery_freeze,
};

/// The log position at which a group continues after
/// [`HostBuilder::recover`](crate::HostBuilder::recover).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// The id of the group. The first group of a cluster has the id 1.
    pub id: u64,
    /// The index of the last entry that is known to have been committed.
    pub committed: u64,
    /// The index of the last entry in the latest log that any remaining host has. The group
    /// continues after this entry. If it had later entries, they are lost, because only the lost
    /// hosts had them. If this is 0, no remaining host has any data of the group. The cluster does
    /// not have such a group on all hosts until you open it again.
    pub last_entry: u64,
}

/// Returns the action that moves the files of a replica out of the way. `keeps_data` protects the
/// data of a state machine on a disk. A copy of the catalog stays unusable afterwards, until
/// another index is stored.
const fn set_aside(keeps_data: bool) -> RecoveryAction {
    RecoveryAction::SetAside {
        keeps_data,
        usable_from: u64::MAX,
    }
}

/// A file that another host has set aside.
struct RemoteFile {
    host: HostId,
    name: String,
    size_bytes: u64,
}

type Offline<'h, 'n> = Recovery<'h, StoppedHost<'n>>;

/// Runs a future of the shared recovery procedure without an executor. One poll is enough, because
/// a stopped host blocks in each call.
fn run_blocking<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a stopped host never waits"),
    }
}

impl From<RecoveryError> for OpenError {
    fn from(error: RecoveryError) -> Self {
        match error {
            RecoveryError::UnknownMember(name) => Self::UnknownMember(name),
            RecoveryError::StillAnswers(name) => Self::StillRuns(name),
            RecoveryError::DoesNotAnswer(name) => Self::DoesNotAnswer(name),
            RecoveryError::NeedsUpgrade(_)
            | RecoveryError::OutdatedPlan(_)
            | RecoveryError::Superseded
            | RecoveryError::Host(..)
            | RecoveryError::Stopped
            | RecoveryError::TimedOut => Self::Recovery(error),
        }
    }
}

/// Recovers the cluster on a stopped host. See
/// [`HostBuilder::recover`](crate::HostBuilder::recover).
///
/// # Errors
///
/// If the cluster can continue, or if the data of a remaining host cannot be taken over.
pub fn recover<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    (lost, machine): (BTreeSet<String>, M),
    network: &mut dyn Network,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    let mut host = StoppedHost::open(settings, files, machine, network)?;
    let result = run(&mut host, &lost);
    // An error of this host is more exact than its text in a reply.
    host.error.take().map_or(result, Err)
}

/// Runs the offline recovery: fences the lost hosts, copies the best replica of each group to this
/// host, and makes it the only voter. Refuses if the first group needs no recovery, unless this
/// call repeats an earlier one.
fn run(
    host: &mut StoppedHost<'_>,
    lost: &BTreeSet<String>,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    let me = host.me();
    let participants = run_blocking(Participants::of_cluster(host, LostHosts::Named(lost)))?;
    // A call repeats an earlier one if all hosts that the operator lists are fenced already.
    let is_repeated =
        !participants.listed.is_empty() && participants.listed.is_subset(&participants.fenced());
    let is_affected =
        case_of(FIRST_GROUP, &participants.inventories).is_affected(&participants.inventories);
    planted!(RecoveryOfMajority => let is_affected = true);
    if !is_affected && !is_repeated {
        let other = participants.inventories.keys().find(|&&id| id != me);
        return Err(OpenError::StillRuns(
            participants.name(*other.unwrap_or(&me)),
        ));
    }
    let mut recovery = run_blocking(Recovery::of_cluster(participants, Some(me)))?;
    recovery.check_sources()?;
    run_blocking(recovery.check_log_sources())?;
    run_blocking(recovery.fence())?;
    run_blocking(recovery.prepare())?;
    let sources = recovery.remote_survivors();
    for (done, source) in sources.iter().enumerate() {
        tracing::info!(
            group = source.group().0,
            done,
            of = sources.len(),
            "the recovery fetches a group"
        );
        // The other host can compact its log between the state and the entries.
        for attempt in 0..3 {
            let needs_state = attempt > 0;
            if recovery.fetch_replica(source, needs_state)? != LogCopyEnd::Compacted {
                break;
            }
        }
    }
    // The other hosts are excluded next, so new inventories must show all best copies on this host.
    run_blocking(recovery.refresh())?;
    run_blocking(recovery.prepare())?;
    if let Some(source) = recovery.remote_survivors().first() {
        return Err(OpenError::LaterLog(recovery.participants.name(source.host)));
    }
    let plan = recovery.plan();
    recovery.fetch_damaged_files()?;
    recovery.continue_alone()?;
    let groups = plan.groups.iter().map(|group| {
        let (committed, last_entry) = match group.outcome {
            RecoveryOutcome::Continues {
                committed,
                last_entry,
                ..
            } => (committed, last_entry),
            RecoveryOutcome::Unaffected | RecoveryOutcome::NoCopy => (0, 0),
        };
        RecoveredGroup {
            id: group.id,
            committed,
            last_entry,
        }
    });
    Ok(groups.collect())
}

impl Offline<'_, '_> {
    /// Returns the best copies that this host lacks.
    fn remote_survivors(&self) -> Vec<StoredReplica> {
        let survivors = self.choices().map(|(_, choice)| &choice.survivor);
        survivors
            .filter(|survivor| survivor.host != self.participants.me())
            .cloned()
            .collect()
    }

    /// Fails before anything has changed, if this host cannot fetch all data. A source is the best
    /// copy of a group, if that is on another host. The check fails if a source cannot send its
    /// state, or has a split whose child has no copy yet. It also fails if the free space is too
    /// small for the sources and the files that other hosts have set aside.
    fn check_sources(&self) -> Result<(), OpenError> {
        let sources = self.remote_survivors();
        let host = &self.participants.client;
        // Only the host of a parent can still copy the child of its split.
        let is_uncopied = |id: &GroupId| {
            self.catalog.get(*id).is_some()
                && matches!(self.decisions.get(id), Some(GroupDecision::NoCopy(_)))
        };
        let cannot_be_fetched =
            |source: &&StoredReplica| !source.can_send || source.children.iter().any(is_uncopied);
        if let Some(source) = sources.iter().find(cannot_be_fetched) {
            return Err(OpenError::LaterLog(self.participants.name(source.host)));
        }
        let mut needed: u64 = sources.iter().map(|source| source.size_bytes).sum();
        for (&id, inventory) in &self.participants.inventories {
            if id != host.me() {
                needed += inventory
                    .set_aside
                    .iter()
                    .map(|(_, size)| size)
                    .sum::<u64>();
            }
        }
        match host.disk.snapshots.space().map(|space| space.free_bytes) {
            Some(free) if free < needed => {
                let text = format!(
                    "the recovery needs {needed} bytes for the data of the other hosts, but only {free} are free"
                );
                Err(host.file_error(io::Error::new(io::ErrorKind::StorageFull, text)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Replaces this host's replica with a copy of `source`. Fetches the state if the source's log
    /// is compacted, or if `needs_state` is set for a retry.
    fn fetch_replica(
        &mut self,
        source: &StoredReplica,
        needs_state: bool,
    ) -> Result<LogCopyEnd, OpenError> {
        let id = source.group();
        let me = self.participants.me();
        let term = self.term_of(id);
        let own = self.participants.inventories[&me]
            .replicas
            .iter()
            .find(|replica| replica.group() == id)
            .cloned();
        let record = self.catalog.get(id);
        let is_dropped = own
            .as_ref()
            .zip(record)
            .is_some_and(|(own, record)| record.has_dropped(own.replica));
        // A local replica that is damaged, or that the catalog has dropped, is moved out of the
        // way. A dropped or missing one is then created, frozen like the others.
        let is_damaged = own.as_ref().is_some_and(|own| !own.is_readable());
        if is_dropped || is_damaged {
            let step = self.step(id, set_aside(false));
            run_blocking(self.change([(me, vec![step])].into()))?;
        }
        let mut batch = Batch::default();
        if own.is_none() || is_dropped {
            self.create_placed_replica(source, &mut batch);
            let freeze = RecoveryFreeze {
                term,
                ..RecoveryFreeze::default()
            };
            write_recovery_freeze(&mut batch, id, &freeze);
        }
        // A group on all hosts has no replica metadata, and stores its first voters instead.
        if source.name_and_kind.is_none() && !source.first_voters.is_empty() && id != FIRST_GROUP {
            let voters = source
                .first_voters
                .iter()
                .flat_map(|voter| voter.0.to_le_bytes());
            write_first_voters(&mut batch, id, &Vec::from_iter(voters));
        }
        let mut after = LogIndex::ZERO;
        if needs_state || source.start().index.0 > 0 {
            let snapshot = self.fetch_state(source)?;
            let hard_state = HardState {
                current_term: Term(term),
                voted_for: None,
                commit_index: snapshot.last_included.index,
            };
            write(&mut batch, id, Some(&snapshot), &[], Some(hard_state));
            after = snapshot.last_included.index;
        }
        // The replaced state may have diverged, but that does not concern the new one.
        write_diverged(&mut batch, id, None);
        self.participants.client.write(&batch)?;
        // The replica is frozen already, and would refuse a second freeze in this term.
        self.freezes.entry(id).or_default().hosts.insert(me);
        Ok(run_blocking(self.copy_entries(LogCopy {
            group: id,
            from: source.host,
            to: me,
            after,
        }))?)
    }

    /// Adds to `batch` the metadata that gives this host a replica of a placed group.
    /// Does nothing for a group on all hosts.
    fn create_placed_replica(&self, source: &StoredReplica, batch: &mut Batch) {
        let record = self.catalog.get(source.group());
        let recorded = record.map(|record| {
            (
                record.description.name.clone(),
                record.description.kind.clone(),
            )
        });
        let Some((name, kind)) = recorded.or_else(|| source.name_and_kind.clone()) else {
            return;
        };
        let me = self.participants.me();
        let replica = match record {
            Some(record) => record.next_replica_on(me),
            None => {
                // The host must count as ahead of the catalog. Otherwise a group without a record
                // would count as deleted as soon as the other hosts are excluded.
                write_acted_index(batch, u64::MAX);
                me.replica(1)
            }
        };
        let metadata = ReplicaMetadata {
            replica,
            name,
            kind,
            is_inert: source.is_inert,
        };
        write_replica_metadata(batch, source.group(), &metadata);
    }

    /// Requests one chunk of the state of `source`. Chunk 0 makes its host take a new copy.
    fn fetch_chunk(
        &mut self,
        source: &StoredReplica,
        number: u64,
    ) -> Result<DataReply, RecoveryError> {
        let session = SessionId(self.participants.me().0);
        let request = RecoveryRequest::State(session, source.group(), number);
        run_blocking(self.participants.read(source.host, request))
    }

    /// Downloads the state of `source` in chunks into a local snapshot file. Returns the position
    /// of this snapshot.
    fn fetch_state(&mut self, source: &StoredReplica) -> Result<Snapshot, OpenError> {
        let first = self.fetch_chunk(source, 0)?;
        let snapshot = Snapshot::decode(first.header)
            .map_err(|_| RecoveryError::NeedsUpgrade(self.participants.name(source.host)))?;
        let snapshots = self.participants.client.disk.snapshots.clone();
        let mut number = 0;
        // A reader can only return I/O errors, so `failure` keeps the original error of a request.
        let mut failure = None;
        let chunks = successors(Some(Ok(first.data)), |previous| {
            let has_more = previous.as_ref().is_ok_and(|chunk| !is_last_chunk(chunk));
            if !has_more {
                return None;
            }
            number += 1;
            Some(match self.fetch_chunk(source, number) {
                Ok(reply) => Ok(reply.data),
                Err(error) => Err(io::Error::other(failure.insert(error).to_string())),
            })
        });
        let written = snapshots.write(
            source.group(),
            snapshot.last_included,
            &mut ChunkReader::new(chunks),
        );
        if let Some(error) = failure {
            return Err(error.into());
        }
        written.map_err(|error| self.participants.client.file_error(error))?;
        Ok(snapshot)
    }

    /// Fences all other hosts, once this one has all data, and lets each group continue with this
    /// host as its only voter.
    fn continue_alone(&mut self) -> Result<(), OpenError> {
        let me = self.participants.me();
        let participants = &mut self.participants;
        participants
            .lost
            .extend(participants.inventories.keys().filter(|&&host| host != me));
        participants.inventories.retain(|&host, _| host == me);
        run_blocking(self.refresh())?;
        run_blocking(self.fence())?;
        run_blocking(self.prepare())?;
        // After the recovery, the log of the catalog consists of its chosen log, the reset entry,
        // and the commands for the placed groups.
        let acted_index = match self.decisions.get(&CATALOG) {
            Some(GroupDecision::Continues(choice)) => {
                choice.log_source.extent.index + 1 + self.amendments().len() as u64
            }
            Some(GroupDecision::Unaffected | GroupDecision::NoCopy(_)) | None => {
                return Ok(run_blocking(self.finish())?);
            }
        };
        // After its start, the host must not act on the catalog before that contains the recovery.
        self.store_acted_index(acted_index.max(self.participants.inventories[&me].acted_index))?;
        run_blocking(self.finish())?;
        // The earlier value can be higher, and belongs to a history that has now ended.
        self.store_acted_index(acted_index)
    }

    /// Persists the index that this host's catalog must reach before the host acts on it.
    fn store_acted_index(&mut self, index: u64) -> Result<(), OpenError> {
        let mut batch = Batch::default();
        write_acted_index(&mut batch, index);
        self.participants.client.write(&batch)
    }

    /// Lets the other hosts set their damaged replicas aside, and copies all such files.
    fn fetch_damaged_files(&mut self) -> Result<(), OpenError> {
        let me = self.participants.me();
        let mut steps = StepsByHost::new();
        let inventories = self.participants.inventories.values();
        for copy in inventories.flat_map(|inventory| &inventory.replicas) {
            if copy.host != me && !copy.is_readable() && self.freezes.contains_key(&copy.group()) {
                let step = self.step(copy.group(), set_aside(true));
                steps.entry(copy.host).or_default().push(step);
            }
        }
        run_blocking(self.change(steps))?;
        run_blocking(self.participants.refresh())?;
        for file in self.missing_files() {
            self.fetch_file(&file)?;
        }
        Ok(())
    }

    /// Returns the files that other hosts have set aside, and that this host lacks.
    fn missing_files(&self) -> Vec<RemoteFile> {
        let own = &self.participants.inventories[&self.participants.me()].set_aside;
        // The names come from other hosts, and must not lead out of the directory.
        let is_plain = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        };
        let mut missing = Vec::new();
        for (&host, inventory) in &self.participants.inventories {
            for file @ (name, size_bytes) in &inventory.set_aside {
                if !own.contains(file) && is_plain(name) {
                    missing.push(RemoteFile {
                        host,
                        name: name.clone(),
                        size_bytes: *size_bytes,
                    });
                }
            }
        }
        missing
    }

    /// Downloads a file that another host has set aside, and stores it under the same name.
    fn fetch_file(&mut self, file: &RemoteFile) -> Result<(), OpenError> {
        let snapshots = self.participants.client.disk.snapshots.clone();
        let offsets = (0..file.size_bytes).step_by(CHUNK_BYTES as usize);
        let chunks = offsets.map(|offset| {
            let request = RecoveryRequest::File(file.name.clone(), offset);
            let reply = run_blocking(self.participants.read(file.host, request));
            reply.map(|reply| reply.data).map_err(io::Error::other)
        });
        let written = snapshots.write_set_aside(&file.name, chunks);
        written.map_err(|error| self.participants.client.file_error(error))
    }
}
