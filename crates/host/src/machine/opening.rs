//! How a group gets its state from the directory.
//!
//! This work reads and writes files, so it runs as a job. Only the first group of a restarted host
//! is opened by the caller, who then receives its errors.

use std::io::{self, Read};
use std::sync::Arc;

use almadia::{ConfState, LogId, LogIndex};

use super::group_file::GroupFile;
use super::history::ServiceHistory;
use super::items::Items;
use super::recovery::{begin_with_state, replace_log, replay};
use super::replica::Replica;
use super::results::Origin;
use super::state::Owner;
use super::{Machine, ServiceHooks};
use crate::error::OpenError;
use crate::error::replica::ReplicaError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupLog};
use crate::membership::{FIRST_GROUP, Members, ReplicaId};
use crate::settings::Divergence;
use crate::snapshots::Snapshots;
use crate::storage::{
    GroupStorage, LogWriter, is_to_recover, read_diverged, read_version, write_durable,
    write_to_recover,
};

/// Opens a backup. The reader returns an error at its end if the backup is damaged.
pub type Backup = Box<dyn FnOnce() -> Result<Box<dyn Read>, OpenError> + Send>;

/// Where the initial state of a group comes from.
pub(crate) enum StateSource {
    /// The group begins empty.
    Empty,
    /// The group begins with a state that no log entries contain. The flag says whether the state
    /// machine of this host has it.
    Derived(bool),
    /// The group begins with the state in a backup.
    Backup(Backup),
    /// The catalog begins empty.
    Catalog,
    Placed(Box<PlacedSource>),
}

/// Opens the state machine of a placed replica.
pub(crate) type Create = Box<dyn FnOnce() -> io::Result<()> + Send>;

pub(crate) struct PlacedSource {
    pub(crate) replica: ReplicaId,
    pub(crate) founders: ConfState,
    pub(crate) create: Create,
    /// The initial state: a backup, or a copy of the parent.
    pub(crate) copy: Option<Backup>,
    pub(crate) is_child: bool,
    pub(crate) campaigns: bool,
    pub(crate) is_inert: bool,
}

impl StateSource {
    pub(crate) fn placed(&self) -> Option<&PlacedSource> {
        let Self::Placed(placed) = self else {
            return None;
        };
        Some(placed)
    }

    /// Returns whether a group of the user begins without a backup, a copy or an existing state.
    /// Returns false for the catalog.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty) || self.placed().is_some_and(|it| it.copy.is_none())
    }
}

/// Everything that is needed to restore the state of one group.
pub(crate) struct Opening {
    pub(crate) beginning: StateSource,
    /// The voters and the members with which the group was created.
    pub(crate) voters: ConfState,
    pub(crate) members: Arc<Members>,
    pub(crate) owner: Owner,
    pub(crate) former_clusters: Vec<u64>,
    pub(crate) origin: Origin,
    pub(crate) log: GroupLog<AnyFiles>,
    pub(crate) snapshots: Arc<Snapshots<AnyFiles>>,
    pub(crate) writer: Arc<LogWriter>,
    pub(crate) group_file: Arc<GroupFile>,
    pub(crate) is_disk_full: bool,
    pub(crate) divergence: Option<Divergence>,
    /// See [`Settings::build`](crate::settings::Settings::build).
    pub(crate) build: fn() -> u64,
}

impl Opening {
    /// Calls the function that opens the state machine of a placed replica, at most once. Other
    /// groups already have their state machine.
    pub(super) fn create_machine(&mut self) -> Result<(), OpenError> {
        let StateSource::Placed(placed) = &mut self.beginning else {
            return Ok(());
        };
        std::mem::replace(&mut placed.create, Box::new(|| Ok(())))()
            .map_err(|error| OpenError::State(ReplicaError::Disk(error)))
    }

    /// Returns the access to the stored snapshot and entries of a service. The service needs them
    /// while its state lacks fields of another program version.
    pub(super) fn history(&self, hooks: &ServiceHooks) -> ServiceHistory {
        ServiceHistory {
            log: self.log.clone(),
            snapshots: Arc::clone(&self.snapshots),
            losses: Arc::clone(&hooks.losses),
            program: hooks.program,
            build: self.build,
        }
    }

    /// Restores the state of the group into `machine`. First completes a pending recovery, and
    /// creates the initial state of a new group. Returns the replica and the storage for its Raft
    /// node. Only a service has a `history`.
    pub(super) fn open<M: Machine>(
        mut self,
        mut machine: M,
        history: Option<&ServiceHistory>,
    ) -> Result<(Replica<M>, GroupStorage<AnyFiles>), OpenError> {
        let beginning = std::mem::replace(&mut self.beginning, StateSource::Empty);
        self.check(&machine).map_err(OpenError::State)?;
        if is_to_recover(&self.log) {
            machine = self.recover(machine)?;
        }
        let mut replica = match beginning {
            StateSource::Empty | StateSource::Catalog => self.replica(machine),
            StateSource::Placed(placed) => self.begin_placed(machine, *placed)?,
            StateSource::Derived(has_state) => self.replica(self.derive(machine, has_state)?),
            StateSource::Backup(open) => {
                let mut replica = self.replica(machine);
                replica
                    .restore_backup(self.watched(open()?))
                    .map_err(OpenError::State)?;
                // This group counts its writes from 0, so the stored results would make them look
                // like duplicates.
                planted!(RestoredResults => (), else replica.forget_results());
                self.replica(self.restart_log(replica)?)
            }
        };
        let mut storage = GroupStorage::new(self.log.clone(), self.voters.clone());
        let opened = replica.open_with(&mut storage, &self.snapshots, Arc::clone(&self.members));
        opened.map_err(OpenError::State)?;
        if let Some(history) = history {
            // A provisional snapshot of the same program saves applying the entries again. It can
            // have later members, with which the Raft node then has to start.
            history
                .restore_provisional(&mut replica)
                .map_err(OpenError::State)?;
            storage.begin_with(replica.replicas().clone());
        }
        if self.is_disk_full {
            // After an error, the group starts with its whole log.
            drop(self.free_log(&replica));
        }
        if M::HAS_DISK && self.log.id() == FIRST_GROUP {
            // A long list of groups goes into this file, instead of into each transaction.
            let file = Arc::clone(&self.group_file);
            replica.use_group_file(file).map_err(OpenError::State)?;
        }
        storage.streams = replica.machine().wants_streams();
        // Results are collected for the consistency checks. A service also keeps their bytes,
        // because it compares decoded values.
        let is_compared = self.divergence != Some(Divergence::Ignore);
        replica.results = is_compared.then(|| Items::new(replica.machine().rules().is_some()));
        Ok((replica, storage))
    }

    /// Removes the entries that a state machine already has on its disk. After further commands,
    /// its flush could need the space that these entries take.
    fn free_log<M: Machine>(&self, replica: &Replica<M>) -> io::Result<()> {
        let id = self.log.id();
        let last = replica.last_applied();
        let is_in_log =
            last.index >= self.log.first_index() && self.log.term(last.index) == Ok(last.term);
        if !is_in_log {
            return Ok(());
        }
        // A state machine in memory has nothing to flush, and still needs its entries.
        let is_durable =
            planted!(FullStartUnflushed => M::HAS_DISK, else replica.flush()?.is_some());
        if !is_durable {
            return Ok(());
        }
        let mut batch = Batch::default();
        let mut hard_state = self.log.hard_state();
        // The log must not begin after the commit index.
        hard_state.commit_index = hard_state.commit_index.max(last.index);
        batch.set_hard_state(id, hard_state);
        // The compacted log refers to no snapshot, so the snapshot files up to `last` can go too.
        write_durable(&mut batch, id, last);
        self.writer.write_now(&batch).map_err(io::Error::other)?;
        self.snapshots
            .remove_replaced(id, LogId::new(0, last.index.next().0))
    }

    /// Refuses a replica that has diverged, and a program that is older than its group.
    fn check(&self, machine: &impl Machine) -> Result<(), ReplicaError> {
        if let Some((first, last)) = read_diverged(&self.log) {
            return Err(ReplicaError::Diverged(first, last));
        }
        // Only a service has a version, and only the log of a service stores one.
        let own = machine.rules().map(|it| it.version);
        let unknown = match (read_version(&self.log), own) {
            (Some(_), None) => {
                "the data of a `Service`, because it runs another kind of state machine".to_owned()
            }
            (Some(version), Some(own)) if version > own => {
                format!("version {version} of the group, because it has version {own}")
            }
            _ => return Ok(()),
        };
        Err(ReplicaError::NeedsUpgrade(unknown))
    }

    /// Wraps a reader, so that each read counts as progress of this opening.
    fn watched(&self, state: Box<dyn Read>) -> impl Read + use<> {
        io::BufReader::new(self.snapshots.progress.watch(self.log.id(), state))
    }

    /// Wraps a state machine in a replica that refuses the stored data of other groups and
    /// clusters.
    fn replica<M: Machine>(&self, machine: M) -> Replica<M> {
        let mut replica = Replica::new(machine);
        replica.set_owner(self.owner, &self.former_clusters);
        replica
    }

    /// Makes an empty log begin after the state that `machine` already contains. `has_state` is
    /// true if the state machine of this host has that state. `begins` also detects an attempt that
    /// a crash has interrupted.
    fn derive<M: Machine>(&self, machine: M, has_state: bool) -> Result<M, OpenError> {
        let mut replica = self.replica(machine);
        replica.set_members(Members::clone(&self.members));
        // The state gets the log index 1, so that a replica with an empty log has to fetch it as a
        // snapshot.
        replica.continue_with(self.voters.clone());
        if self.log.last_index() == LogIndex(0)
            && replica.begins(has_state).map_err(OpenError::State)?
        {
            let batch = begin_with_state(&mut replica, &self.log, &self.snapshots);
            self.writer.write_now(&batch.map_err(OpenError::State)?)?;
        }
        Ok(replica.into_machine())
    }

    /// Loads the initial state of a placed replica from a backup or from the parent of a split.
    /// Then makes the log begin after that state. Does nothing if the replica begins empty.
    fn begin_placed<M: Machine>(
        &self,
        machine: M,
        placed: PlacedSource,
    ) -> Result<Replica<M>, OpenError> {
        let mut replica = self.replica(machine);
        let Some(copy) = placed.copy else {
            return Ok(replica);
        };
        let child = placed.is_child.then_some(self.log.id());
        let state = self.watched(copy()?);
        let has_entries = replica.begin_with_copy(state, self.voters.clone(), child);
        let has_entries = has_entries.map_err(OpenError::State)?;
        let batch = begin_with_state(&mut replica, &self.log, &self.snapshots);
        self.writer.write_now(&batch.map_err(OpenError::State)?)?;
        // The other replicas begin with the new snapshot. This one has to read it too, unless it
        // has just read the same state, and has understood all of it.
        let hooks = replica.machine().rules();
        let has_losses = hooks.is_some_and(|it| it.losses.summary().needs_copy());
        if M::HAS_DISK || has_entries || has_losses {
            replica = self.replica(replica.into_machine());
        }
        Ok(replica)
    }

    /// Continues a group after the recovery of its cluster. Its state then contains all entries in
    /// the log of this host, even if they were not known to be committed.
    fn recover<M: Machine>(&self, machine: M) -> Result<M, OpenError> {
        if self.log.last_index() == LogIndex(0) {
            // The log is empty, so only the flag that demands the recovery has to be removed.
            let mut batch = Batch::default();
            write_to_recover(&mut batch, self.log.id(), false);
            self.writer.write_now(&batch)?;
            return Ok(machine);
        }
        let mut replica = self.replica(machine);
        let mut storage = GroupStorage::new(self.log.clone(), self.voters.clone());
        let opened = replica.open(&mut storage, &self.snapshots, Members::default());
        opened.map_err(OpenError::State)?;
        replay(&mut replica, &self.log).map_err(OpenError::State)?;
        self.restart_log(replica)
    }

    /// Replaces the whole log by a snapshot of the current state. From now on, the group has its
    /// new first voters. Also advances the state by one index, and removes the flag that demands a
    /// recovery.
    fn restart_log<M: Machine>(&self, mut replica: Replica<M>) -> Result<M, OpenError> {
        replica.continue_with(self.voters.clone());
        let mut batch =
            replace_log(&replica, &self.log, &self.snapshots).map_err(OpenError::State)?;
        write_to_recover(&mut batch, self.log.id(), false);
        self.writer.write_now(&batch)?;
        Ok(replica.into_machine())
    }
}
