//! The run loop of a simulated machine.
//!
//! Owns [`Process`], whose default methods are the correct loop, and what a process can do.

use std::error::Error;

use almadia::Bytes;
use almadia::multi::{Engine, GroupId, Groups, MachineId, Parcel, Settings, Writes};

use super::engine::{Caller, Ranges};
use super::log::MemLog;

/// The set of a simulated machine.
pub type Set = Groups<Ranges, MemLog>;

/// The result of a step of a [`Process`]. An error is a violation.
pub type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The run loop of one machine, from its start to its crash. Replace the methods in which your loop
/// differs, and pass your type to [`run_with`](super::run_with).
///
/// This loop has at most one batch on its way to the log:
///
/// ```
/// use almadia::multi::{Groups, Settings, Writes};
/// use almadia_harness::multi::{Io, MemLog, Outcome, Process, Ranges, Set, run_with};
/// use std::collections::VecDeque;
///
/// struct OneBatch {
///     set: Set,
///     waiting: VecDeque<Writes>,
///     is_writing: bool,
/// }
///
/// impl Process for OneBatch {
///     fn start(settings: Settings, engine: Ranges, log: MemLog) -> Outcome<Self> {
///         let set = Groups::open(settings, engine, log)?;
///         Ok(Self { set, waiting: VecDeque::new(), is_writing: false })
///     }
///
///     fn set(&mut self) -> &mut Set {
///         &mut self.set
///     }
///
///     fn written(&mut self, writes: Writes, _: &mut Io) -> Outcome {
///         self.is_writing = false;
///         Ok(self.set.written(writes)?)
///     }
///
///     fn idle(&mut self, io: &mut Io) -> Outcome {
///         self.waiting.extend(self.set.work(|parcel| io.send(parcel))?);
///         if let Some(writes) = (!self.is_writing).then(|| self.waiting.pop_front()).flatten() {
///             self.is_writing = true;
///             io.store(writes);
///         }
///         Ok(())
///     }
/// }
///
/// for seed in 0..3 {
///     run_with::<OneBatch>(seed)?;
/// }
/// # Ok::<(), almadia_harness::multi::Violation>(())
/// ```
#[allow(clippy::missing_errors_doc, reason = "`Outcome` explains all errors")]
pub trait Process: Sized {
    /// Starts from the disk of the machine.
    fn start(settings: Settings, engine: Ranges, log: MemLog) -> Outcome<Self>;

    /// Returns the set. The checks only read it.
    fn set(&mut self) -> &mut Set;

    /// The timer has fired.
    fn tick(&mut self, io: &mut Io) -> Outcome {
        let _ = io;
        self.set().tick();
        Ok(())
    }

    /// A parcel has arrived.
    fn parcel(&mut self, parcel: Parcel, io: &mut Io) -> Outcome {
        let _ = io;
        Ok(self.set().receive(parcel)?)
    }

    /// The log has stored a batch of [`Io::store`].
    fn written(&mut self, writes: Writes, io: &mut Io) -> Outcome {
        let _ = io;
        Ok(self.set().written(writes)?)
    }

    /// A client or an operator asks for something.
    fn request(&mut self, request: Request, io: &mut Io) -> Outcome {
        let _ = io;
        request.submit(self.set())
    }

    /// No further input waits. This follows the start, and each series of the other calls.
    fn idle(&mut self, io: &mut Io) -> Outcome {
        if let Some(writes) = self.set().work(|parcel| io.send(parcel))? {
            io.store(writes);
        }
        Ok(())
    }
}

/// The process that replaces no method.
#[derive(Debug)]
pub struct StandardLoop(Set);

impl Process for StandardLoop {
    fn start(settings: Settings, engine: Ranges, log: MemLog) -> Outcome<Self> {
        Ok(Self(Groups::open(settings, engine, log)?))
    }

    fn set(&mut self) -> &mut Set {
        &mut self.0
    }
}

/// The network and the log of a process.
#[derive(Debug, Default)]
pub struct Io {
    pub(super) parcels: Vec<Parcel>,
    pub(super) batches: Vec<Writes>,
}

impl Io {
    /// Sends a parcel.
    pub fn send(&mut self, parcel: Parcel) {
        self.parcels.push(parcel);
    }

    /// Stores a batch in the background, after the earlier ones. It returns in
    /// [`Process::written`].
    pub fn store(&mut self, writes: Writes) {
        self.batches.push(writes);
    }
}

/// The arguments for one method of [`Groups`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Request {
    /// For [`Groups::create`]. It comes again after each start.
    Create(GroupId, Vec<MachineId>, Bytes),
    /// For [`Groups::propose`].
    Propose(GroupId, Bytes, Caller),
    /// For [`Groups::read`].
    Read(GroupId, Caller),
    /// For [`Groups::split`].
    Split(GroupId, Bytes, Caller),
    /// For [`Groups::move_replica`].
    Move(GroupId, MachineId, MachineId, Caller),
    /// For [`Groups::add_replica`].
    Add(GroupId, MachineId, Caller),
    /// For [`Groups::remove_replica`].
    Remove(GroupId, MachineId, Caller),
    /// For [`Groups::transfer_leader`]. Pass its result to [`Engine::finish`].
    Transfer(GroupId, MachineId, Caller),
}

impl Request {
    /// Calls the method.
    ///
    /// # Errors
    ///
    /// If a group cannot be created.
    pub fn submit(self, set: &mut Set) -> Outcome {
        match self {
            Self::Create(group, machines, data) => set.create(group, &machines, data)?,
            Self::Propose(group, command, caller) => set.propose(group, command, caller),
            Self::Read(group, caller) => set.read(group, caller),
            Self::Split(group, command, caller) => set.split(group, command, caller),
            Self::Move(group, from, to, caller) => set.move_replica(group, from, to, caller),
            Self::Add(group, machine, caller) => set.add_replica(group, machine, caller),
            Self::Remove(group, machine, caller) => set.remove_replica(group, machine, caller),
            Self::Transfer(group, to, caller) => {
                let result = set.transfer_leader(group, to);
                set.engine_mut().finish(caller, result);
            }
        }
        Ok(())
    }
}
