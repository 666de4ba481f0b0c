//! The start of a set.
//!
//! Owns how the records of the log and the states of the engine are matched. It completes each step
//! of `life.rs` that a crash has interrupted, and refuses what no crash explains.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use thiserror::Error;

use super::engine::{Admission, Engine};
use super::ids::{GroupId, MachineId};
use super::life::CREATED;
use super::links::Links;
use super::log::{Phase, Record, SharedLog, Writes};
use super::replica::halt;
use super::settings::Settings;
use super::snapshots::Transfers;
use super::table::Table;
use super::{Groups, Shared};
use crate::applied::Applied;
use crate::entry::Snapshot;
use crate::membership::{ConfState, Membership};
use crate::ready::{Origin, ReadyPool};
use crate::storage::{Storage, StorageError};
use crate::types::NodeId;

const STATE_LOST: StorageError = StorageError::RunLoop(
    "the engine lacks a state that it has flushed; put it back, or move the replica to another machine",
);
const NOT_ADMITTED: StorageError = StorageError::RunLoop(
    "the engine no longer admits a snapshot that it has accepted; move the replica to another machine",
);

/// The reason why a set does not start, or does not create a group.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenError {
    /// The log or the engine has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A set cannot work with the value of this setting.
    #[error("a set of groups cannot work with this value of {0}; use the default")]
    Setting(&'static str),
    /// The data belongs to this other machine.
    #[error("the data belongs to machine {0}; use that id, or another directory")]
    OtherMachine(MachineId),
    /// The engine has a state of this group, but the log has lost its votes and its entries.
    #[error(
        "the engine has group {0}, but the log has not; put the log back, or start with an empty \
         directory and a new machine id, and move the replicas there"
    )]
    LogLost(GroupId),
    /// [`Groups::create`] cannot use this id.
    #[error("the id {0} is not below 2^63, or belongs to another thread; see GroupId::shard")]
    GroupId(GroupId),
    /// The engine has not accepted the first state of this group, or a snapshot has to be restored
    /// first.
    #[error(
        "the first state of group {0} is not admitted now; give it a range of its own, or try again after the current snapshot"
    )]
    NotAdmitted(GroupId),
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Starts all replicas that the log and the engine contain. One that cannot start is reported
    /// through [`Engine::halted`].
    ///
    /// # Errors
    ///
    /// If a setting is not supported, if the log or the engine cannot be read, or if they do not
    /// belong together or to this machine.
    pub fn open(settings: Settings, mut engine: E, log: L) -> Result<Self, OpenError> {
        settings
            .unsupported()
            .map_or(Ok(()), |it| Err(OpenError::Setting(it)))?;
        let records = BTreeMap::from_iter(log.records()?);
        let mut states = BTreeMap::from_iter(engine.groups()?);
        states.retain(|&group, _| log.owns(group));
        check(settings.machine, &records, &states)?;
        let mut groups = Self {
            running: Table::new(),
            absent: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            shared: Shared::new(settings, engine, log.start()),
            log,
        };
        for (group, record) in records {
            groups.resume(group, record, states.remove(&group))?;
        }
        for (group, applied) in states {
            let own = member_on(groups.shared.settings.machine, &applied)
                .ok_or(OpenError::LogLost(group))?;
            groups.begin_with(group, own, (applied, Default::default()), false);
        }
        Ok(groups)
    }

    /// Continues the life of a replica. `state` is the position of the engine.
    fn resume(
        &mut self,
        group: GroupId,
        Record { id, phase }: Record,
        state: Option<Applied>,
    ) -> Result<(), StorageError> {
        match (phase, state) {
            (Phase::Removed, state) => {
                self.tombstones.insert(group, id);
                if state.is_some() {
                    self.shared.engine.remove(group)?;
                    self.shared.needs_flush = true;
                }
            }
            (Phase::Empty, None) => self.start(group, id, Applied::empty(ConfState::default())),
            (Phase::Empty, Some(applied)) => {
                let voted = self.log.storage(group).initial_state()?.hard_state;
                self.begin_with(group, id, (applied, voted), false);
            }
            (Phase::Restoring(snapshot), state) => {
                let has_state = state.is_some();
                match self.complete_restore(group, &snapshot, state) {
                    Ok(applied) => {
                        self.shared.note_restored(group, id);
                        self.start(group, id, applied);
                    }
                    Err(error) => {
                        if !has_state {
                            self.shared.transfers.unrestored.insert(group);
                        }
                        self.note_halted(group, id, &halt(error));
                    }
                }
            }
            (Phase::Running, Some(applied)) => self.start(group, id, applied),
            (Phase::Running, None) => self.note_halted(group, id, &halt(STATE_LOST)),
        }
        Ok(())
    }

    /// Restores the snapshot with which a log begins, unless the engine has it. Returns the position.
    fn complete_restore(
        &mut self,
        group: GroupId,
        snapshot: &Snapshot,
        state: Option<Applied>,
    ) -> Result<Applied, StorageError> {
        if let Some(applied) = state.filter(|it| it.index() >= snapshot.last_included.index) {
            return Ok(applied);
        }
        let Shared {
            engine, settings, ..
        } = &mut self.shared;
        if engine.admit(group, snapshot, settings.machine) != Admission::Accept {
            return Err(NOT_ADMITTED);
        }
        engine.restore(group, snapshot)?;
        Ok(snapshot.applied())
    }
}

/// Checks that the data belongs to this machine, and that each state without a log is a first one.
fn check(
    machine: MachineId,
    records: &BTreeMap<GroupId, Record>,
    states: &BTreeMap<GroupId, Applied>,
) -> Result<(), OpenError> {
    if let Some(other) = records
        .values()
        .map(|it| MachineId::of(it.id))
        .find(|&it| it != machine)
    {
        return Err(OpenError::OtherMachine(other));
    }
    for (&group, applied) in states {
        let is_first = || {
            applied.id() == CREATED || records.keys().any(|it| it.child(applied.index()) == group)
        };
        if records
            .get(&group)
            .is_none_or(|it| it.phase == Phase::Empty)
            && !is_first()
        {
            return Err(OpenError::LogLost(group));
        }
    }
    Ok(())
}

fn member_on(machine: MachineId, applied: &Applied) -> Option<NodeId> {
    let members = Membership::try_from(applied.conf_state()).ok()?;
    members.iter().find(|&it| MachineId::of(it) == machine)
}

impl<E: Engine> Shared<E> {
    fn new(settings: Settings, engine: E, start: u32) -> Self {
        Self {
            engine,
            now: 0,
            links: Links::new(&settings, start),
            settings,
            writes: Writes::new(Origin::new()),
            spare_writes: None,
            written: 0,
            unwritten_ticks: 0,
            needs_flush: false,
            halted: None,
            touched: Vec::new(),
            awake: Vec::new(),
            waking: VecDeque::new(),
            reviews: VecDeque::new(),
            moves: BTreeMap::new(),
            transfers: Transfers::default(),
            started: None,
            pool: ReadyPool::default(),
            messages: Vec::new(),
        }
    }
}
