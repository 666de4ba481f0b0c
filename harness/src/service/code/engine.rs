//! The storage engine of a user, and its data in one run.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use almadia_host::{DiskStateMachine, OnDisk};

use super::subject::Subject;
use crate::Dice;

/// Names the data of one replica, for example the folder `HOST/REPLICA`. It must be empty at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Location {
    /// The simulated host. Only a replica on the same host restores a local snapshot. Each seed has
    /// its own hosts.
    pub host: u64,
    /// The replica on this host. Use it in place of `GroupInfo::id`.
    pub replica: u64,
}

/// A storage engine that [`simulate_engine`](crate::service::simulate_engine) tests.
pub trait Engine: Send + Sync + 'static {
    /// The state machine of one replica.
    type Machine: DiskStateMachine;

    /// Opens or creates a replica, as the function of your kind does.
    ///
    /// # Errors
    ///
    /// An error fails the test.
    fn open(&self, at: Location) -> io::Result<Self::Machine>;

    /// Removes a replica that is closed, or that does not exist.
    ///
    /// # Errors
    ///
    /// An error fails the test.
    fn remove(&self, at: Location) -> io::Result<()>;

    /// Returns a random command.
    fn command(&self, dice: &mut Dice) -> Vec<u8>;

    /// Returns the commands of a random split: for the old group, and for the new one. Default: two
    /// random commands.
    fn split(&self, dice: &mut Dice) -> [Vec<u8>; 2] {
        [self.command(dice), self.command(dice)]
    }

    /// Drops the data of a closed replica that a power failure could lose. For example, put back a
    /// copy that the last `flush` has made. Default: nothing is lost, so `flush` is not tested.
    fn lose_unflushed(&self, _at: Location) {}
}

/// An [`Engine`] without its type.
pub(crate) trait AnyEngine {
    fn open(&self, at: Location) -> io::Result<Box<dyn Subject>>;
    fn remove(&self, at: Location) -> io::Result<()>;
    fn command(&self, dice: &mut Dice) -> Vec<u8>;
    fn split(&self, dice: &mut Dice) -> [Vec<u8>; 2];
    fn lose_unflushed(&self, at: Location);
}

impl<E: Engine> AnyEngine for E {
    fn open(&self, at: Location) -> io::Result<Box<dyn Subject>> {
        Ok(Box::new(OnDisk(Engine::open(self, at)?)))
    }

    fn remove(&self, at: Location) -> io::Result<()> {
        Engine::remove(self, at)
    }

    fn command(&self, dice: &mut Dice) -> Vec<u8> {
        Engine::command(self, dice)
    }

    fn split(&self, dice: &mut Dice) -> [Vec<u8>; 2] {
        Engine::split(self, dice)
    }

    fn lose_unflushed(&self, at: Location) {
        Engine::lose_unflushed(self, at);
    }
}

#[derive(Clone, Copy)]
struct Disk {
    at: Location,
    /// The number of times that it was opened since its last removal.
    openings: u64,
}

/// The replicas of one run, by the numbers of their simulated disks.
pub(crate) struct EngineDisks {
    pub(crate) engine: Arc<dyn AnyEngine + Send + Sync>,
    seed: u64,
    disks: Mutex<BTreeMap<u64, Disk>>,
}

impl EngineDisks {
    pub(crate) fn new(engine: Arc<dyn AnyEngine + Send + Sync>, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            engine,
            seed,
            disks: Mutex::default(),
        })
    }

    fn disk(&self, machine: usize, number: u64, count: fn(u64) -> u64) -> Disk {
        let mut disks = self.disks.lock().unwrap_or_else(PoisonError::into_inner);
        let at = Location {
            host: self.seed << 32 | machine as u64,
            replica: disks.len() as u64,
        };
        let disk = disks.entry(number).or_insert(Disk { at, openings: 0 });
        disk.openings = count(disk.openings);
        *disk
    }

    pub(super) fn open(&self, machine: usize, number: u64) -> io::Result<Box<dyn Subject>> {
        let Disk { at, openings } = self.disk(machine, number, |it| it + 1);
        if openings > 1 && (at.replica + openings) % 3 > 0 {
            self.engine.lose_unflushed(at);
        }
        self.engine.open(at)
    }

    pub(super) fn remove(&self, machine: usize, number: u64) -> io::Result<()> {
        self.engine.remove(self.disk(machine, number, |_| 0).at)
    }

    /// Frees the space of a run that has passed.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        let disks = self.disks.lock().unwrap_or_else(PoisonError::into_inner);
        disks.values().try_for_each(|it| self.engine.remove(it.at))
    }
}
