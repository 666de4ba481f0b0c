//! The recovery on a stopped host. It first brings the best copy of every group to this host, so that the others can be emptied.
//!
//! Then it excludes the other hosts too. If they got their votes back, emptying them would cost the cluster its majority again.
//!
//! A *survey* collects the inventories, which list the replicas on each host. A *fence* makes the hosts refuse the lost ones. A *hold*
//! freezes a replica in the term of the recovery. The *survivor* of a group is its best copy, and the *donor* has its latest log.
//! `participants.hosts` is this stopped host, through which all requests go.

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
use super::participants::{LostHosts, Participants};
use super::plan::RecoveryOutcome;
use super::procedure::{LogCopy, Recovery, StepsByHost};
use super::protocol::{HostClient, RecoveryAction, RecoveryRequest, SessionId, StoredReplica};
use crate::cluster::Network;
use crate::error::OpenError;
use crate::error::recovery::RecoveryError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupId};
use crate::machine::Machine;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::placement::{ReplicaMetadata, write_replica_metadata};
use crate::settings::Settings;
use crate::storage::chunks::ChunkReader;
use crate::storage::group::write;
use crate::storage::{
    RecoveryFreeze, write_acted_index, write_diverged, write_first_voters, write_recovery_freeze,
};

/// The log position at which a group continues after [`HostBuilder::recover`](crate::HostBuilder::recover).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// The id of the group. The first group of a cluster has the id 1.
    pub id: u64,
    /// The index of the last entry that is known to have been committed.
    pub committed: u64,
    /// The index of the last entry in the latest log that any remaining host has. The group continues after this entry. If it had later
    /// entries, they are lost, because only the lost hosts had them. If this is 0, no remaining host has any data of the group. The
    /// cluster does not have such a group on all hosts until you open it again.
    pub last_entry: u64,
}

/// Returns the action that moves the files of a replica out of the way. `keeps_data` protects the data of a state machine on a disk.
/// A copy of the catalog stays unusable afterwards, until another index is stored.
const fn set_aside(keeps_data: bool) -> RecoveryAction {
    RecoveryAction::SetAside {
        keeps_data,
        usable_from: u64::MAX,
    }
}

type Offline<'h, 'n> = Recovery<'h, StoppedHost<'n>>;

/// Runs a future of the shared recovery procedure without an executor. One poll is enough, because a stopped host blocks in each call.
fn complete<T>(future: impl Future<Output = T>) -> T {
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

/// Recovers the cluster on a stopped host. See [`HostBuilder::recover`](crate::HostBuilder::recover).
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

/// Runs the offline recovery: fences the lost hosts, copies the best replica of each group to this host, and makes it the only voter.
/// Refuses if the first group needs no recovery, unless this call repeats an earlier one.
fn run(
    host: &mut StoppedHost<'_>,
    lost: &BTreeSet<String>,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    let me = host.me();
    let participants = complete(Participants::of_cluster(host, LostHosts::Named(lost)))?;
    // A call repeats an earlier one if all hosts that the operator lists are fenced already.
    let is_repeated =
        !participants.listed.is_empty() && participants.listed.is_subset(&participants.fenced());
    let is_affected =
        case_of(FIRST_GROUP, &participants.inventories).is_affected(&participants.inventories);
    if !is_affected && !is_repeated && !planted!(RecoveryOfMajority) {
        let other = participants.inventories.keys().find(|&&it| it != me);
        return Err(OpenError::StillRuns(
            participants.name(*other.unwrap_or(&me)),
        ));
    }
    let mut recovery = complete(Recovery::of_cluster(participants, Some(me)))?;
    recovery.check_sources()?;
    // A trial read fails before any change. After the fence, `prepare` freezes the groups and completes the logs of their survivors.
    complete(recovery.check_log_sources())?;
    complete(recovery.fence())?;
    complete(recovery.prepare())?;
    let sources = recovery.sources();
    for (done, source) in sources.iter().enumerate() {
        tracing::info!(
            group = source.group().0,
            done,
            of = sources.len(),
            "the recovery fetches a group"
        );
        // The other host can compact its log between the state and the entries.
        for attempt in 0..3 {
            if recovery.fetch_replica(source, attempt > 0)? {
                break;
            }
        }
    }
    // A new survey must find all best copies on this host.
    complete(recovery.refresh())?;
    complete(recovery.prepare())?;
    if let Some(source) = recovery.sources().first() {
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
    fn sources(&self) -> Vec<StoredReplica> {
        let survivors = self.choices().map(|it| &it.1.survivor);
        survivors
            .filter(|it| it.host != self.participants.hosts.me())
            .cloned()
            .collect()
    }

    /// Refuses before anything has changed, if this host cannot get all data.
    /// That is so if a source cannot send its state, or has a split whose child has no copy yet. It also refuses if the free space is too
    /// small for the sources and the files that other hosts have set aside.
    fn check_sources(&self) -> Result<(), OpenError> {
        let (sources, host) = (self.sources(), &self.participants.hosts);
        // Only the host of a parent can still copy the child of its split.
        let is_uncopied = |id: &GroupId| {
            self.catalog.get(*id).is_some()
                && matches!(self.decisions.get(id), Some(GroupDecision::NoCopy(_)))
        };
        let is_needed = |it: &&StoredReplica| !it.can_send || it.children.iter().any(is_uncopied);
        if let Some(source) = sources.iter().find(is_needed) {
            return Err(OpenError::LaterLog(self.participants.name(source.host)));
        }
        let others = self
            .participants
            .inventories
            .iter()
            .filter(|it| *it.0 != host.me());
        let aside = others.flat_map(|it| &it.1.set_aside).map(|it| it.1);
        let needed: u64 = sources.iter().map(|it| it.size_bytes).chain(aside).sum();
        match host
            .disk
            .snapshots
            .space()
            .map(|it| it.free_bytes)
            .filter(|&it| it < needed)
        {
            Some(free) => {
                let text = format!(
                    "the recovery needs {needed} bytes for the data of the other hosts, but only {free} are free"
                );
                Err(host.file_error(io::Error::new(io::ErrorKind::StorageFull, text)))
            }
            None => Ok(()),
        }
    }

    /// Replaces this host's replica with a copy of `source`. Fetches the state if the source's log is compacted, or if `needs_state` is
    /// set for a retry. Returns false if the source has removed needed entries meanwhile.
    fn fetch_replica(
        &mut self,
        source: &StoredReplica,
        needs_state: bool,
    ) -> Result<bool, OpenError> {
        let (id, me) = (source.group(), self.participants.hosts.me());
        let term = self.term_of(id);
        let own = self.participants.inventories[&me]
            .replicas
            .iter()
            .find(|it| it.group() == id)
            .cloned();
        let record = self.catalog.get(id);
        let is_dropped = own
            .as_ref()
            .zip(record)
            .is_some_and(|(own, it)| it.has_dropped(own.replica));
        // A local replica that is damaged, or that the catalog has dropped, is moved out of the way. A dropped or missing one is then
        // created, frozen like the others.
        if is_dropped || own.as_ref().is_some_and(|it| !it.is_readable()) {
            complete(self.change([(me, vec![self.step(id, set_aside(false))])].into()))?;
        }
        let mut batch = Batch::default();
        if own.is_none() || is_dropped {
            self.create(source, &mut batch);
            write_recovery_freeze(
                &mut batch,
                id,
                &RecoveryFreeze {
                    term,
                    ..RecoveryFreeze::default()
                },
            );
        }
        // A group on all hosts has no mark, and stores its first voters instead.
        if source.name_and_kind.is_none() && !source.first_voters.is_empty() && id != FIRST_GROUP {
            let voters = source.first_voters.iter().flat_map(|it| it.0.to_le_bytes());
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
        // This clears any flag that the replaced state had diverged. The hold is recorded so that it is not requested again.
        write_diverged(&mut batch, id, None);
        self.participants.hosts.write(&batch)?;
        self.freezes.entry(id).or_default().hosts.insert(me);
        Ok(complete(self.copy_entries(LogCopy {
            group: id,
            from: source.host,
            to: me,
            after,
        }))?)
    }

    /// Adds to `batch` the mark (id, name and kind) that gives this host a replica of a placed group.
    /// Does nothing for a group on all hosts.
    fn create(&self, source: &StoredReplica, batch: &mut Batch) {
        let record = self.catalog.get(source.group());
        let known = record.map(|it| (it.description.name.clone(), it.description.kind.clone()));
        if let Some((name, kind)) = known.or_else(|| source.name_and_kind.clone()) {
            let me = self.participants.hosts.me();
            if record.is_none() {
                // This makes the host count as ahead of the catalog. Otherwise a group without a record would count as deleted as soon as
                // the other hosts are excluded.
                write_acted_index(batch, u64::MAX);
            }
            // The replica gets the id that the record has for this host, or else the next unused one.
            let replica = record.map_or(me.replica(1), |it| it.next_replica_on(me));
            write_replica_metadata(
                batch,
                source.group(),
                &ReplicaMetadata {
                    replica,
                    name,
                    kind,
                    is_inert: source.is_inert,
                },
            );
        }
    }

    /// Downloads the state of `source` in chunks into a local snapshot file. Returns the position of this snapshot.
    fn fetch_state(&mut self, source: &StoredReplica) -> Result<Snapshot, OpenError> {
        let (group, host, session) = (
            source.group(),
            source.host,
            SessionId(self.participants.hosts.me().0),
        );
        let (position, first) = complete(
            self.participants
                .read(host, RecoveryRequest::State(session, group, 0)),
        )?;
        let snapshot = Snapshot::decode(position)
            .map_err(|_| RecoveryError::NeedsUpgrade(self.participants.name(host)))?;
        let (snapshots, mut number) = (self.participants.hosts.disk.snapshots.clone(), 0);
        // `ChunkReader` reads the chunks as one stream, which only has I/O errors. `failure` keeps the original error of a request.
        let mut failure = None;
        let mut chunks = ChunkReader::new(successors(Some(Ok(first)), |last| {
            last.as_ref().ok().filter(|it| !is_last_chunk(it))?;
            number += 1;
            let chunk = complete(
                self.participants
                    .read(host, RecoveryRequest::State(session, group, number)),
            );
            let chunk = chunk.map(|it| it.1);
            Some(chunk.map_err(|it| io::Error::other(failure.insert(it).to_string())))
        }));
        let written = snapshots.write(group, snapshot.last_included, &mut chunks);
        failure.map_or(Ok(()), Err)?;
        written.map_err(|it| self.participants.hosts.file_error(it))?;
        Ok(snapshot)
    }

    /// Fences all other hosts, once this one has all data, and lets each group continue with this host as its only voter.
    fn continue_alone(&mut self) -> Result<(), OpenError> {
        let (me, participants) = (self.participants.hosts.me(), &mut self.participants);
        participants
            .lost
            .extend(participants.inventories.keys().filter(|&&it| it != me));
        participants.inventories.retain(|&host, _| host == me);
        complete(self.refresh())?;
        complete(self.fence())?;
        complete(self.prepare())?;
        // This is the last index of the catalog after the recovery: its chosen log, the reset entry, and the commands for the placed
        // groups.
        let acted_index = match self.decisions.get(&CATALOG) {
            Some(GroupDecision::Continues(choice)) => {
                choice.log_source.extent.index + 1 + self.amendments().len() as u64
            }
            Some(GroupDecision::Unaffected | GroupDecision::NoCopy(_)) | None => {
                return Ok(complete(self.finish())?);
            }
        };
        // After its start, the host must not act on the catalog before that contains the recovery.
        self.store_acted(acted_index.max(self.participants.inventories[&me].acted_index))?;
        complete(self.finish())?;
        // The earlier value can be higher, and belongs to a history that has now ended.
        self.store_acted(acted_index)
    }

    /// Persists the index that this host's catalog must reach before the host acts on it.
    fn store_acted(&mut self, index: u64) -> Result<(), OpenError> {
        let mut batch = Batch::default();
        write_acted_index(&mut batch, index);
        self.participants.hosts.write(&batch)
    }

    /// Lets the other hosts set their damaged replicas aside, and copies all such files.
    fn fetch_damaged_files(&mut self) -> Result<(), OpenError> {
        let (me, mut steps) = (self.participants.hosts.me(), StepsByHost::new());
        let all = self
            .participants
            .inventories
            .values()
            .flat_map(|it| &it.replicas);
        for copy in all.filter(|it| {
            it.host != me && !it.is_readable() && self.freezes.contains_key(&it.group())
        }) {
            steps
                .entry(copy.host)
                .or_default()
                .push(self.step(copy.group(), set_aside(true)));
        }
        complete(self.change(steps))?;
        complete(self.participants.refresh())?;
        let own = self.participants.inventories[&self.participants.hosts.me()]
            .set_aside
            .clone();
        let all = self
            .participants
            .inventories
            .iter()
            .flat_map(|(&host, it)| it.set_aside.iter().map(move |file| (host, file.clone())));
        // The names come from other hosts, and must not lead out of the directory.
        let is_plain = |name: &str| {
            name.bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it))
        };
        for (host, (name, size)) in
            Vec::from_iter(all.filter(|it| !own.contains(&it.1) && is_plain(&it.1.0)))
        {
            let snapshots = self.participants.hosts.disk.snapshots.clone();
            let chunks = (0..size).step_by(CHUNK_BYTES as usize).map(|offset| {
                let chunk = complete(
                    self.participants
                        .read(host, RecoveryRequest::File(name.clone(), offset)),
                );
                chunk.map(|it| it.1).map_err(io::Error::other)
            });
            let written = snapshots.write_set_aside(&name, chunks);
            written.map_err(|it| self.participants.hosts.file_error(it))?;
        }
        Ok(())
    }
}
