//! The traits that connect your own log store and state machine to the simulator.
//!
//! Owns these traits, and their implementations for the default store and state machine. Must not
//! depend on the order in which the simulator calls the methods.

use std::fmt::{self, Debug};

use almadia::{
    Bytes, ConfState, Entries, HardState, LogId, LogIndex, MemStorage, MemStorageError, Snapshot,
    Storage,
};

use crate::digest::Digest;

/// The log store and the state machine of the nodes in a simulated cluster. Implement this trait to
/// test your own types.
///
/// ```
/// use almadia::{Bytes, LogId, MemStorage};
/// use almadia_harness::{Cluster, Embedder, Machine, Profile, run_with};
///
/// /// A counter of bytes.
/// #[derive(Clone, Debug, Default, PartialEq)]
/// struct Counter(u64);
///
/// impl Machine for Counter {
///     fn apply(&mut self, _: LogId, _: &[u8], data: &[u8]) {
///         self.0 += data.len() as u64;
///     }
///     fn save(&self) -> Bytes {
///         Bytes::from(self.0.to_be_bytes().to_vec())
///     }
///     fn restore(saved: &[u8]) -> Option<Self> {
///         Some(Self(u64::from_be_bytes(saved.try_into().ok()?)))
///     }
/// }
///
/// #[derive(Clone, Copy, Debug)]
/// struct Mine;
///
/// impl Embedder for Mine {
///     type Store = MemStorage;
///     type Machine = Counter;
/// }
///
/// run_with::<Mine>(42, &Profile::faulty("counters", 3)).expect("no promise is broken");
/// ```
pub trait Embedder: Copy + Debug + 'static {
    /// The type of the log store.
    type Store: Store;
    /// The type of the state machine.
    type Machine: Machine;
}

/// A log store that the simulator can use.
///
/// For each node, the simulator keeps a second copy of the store, which receives only durable
/// writes. After a simulated crash, the node starts from this copy. To test how a store with its
/// own files behaves in a crash, use the [storage suite](crate::storage).
pub trait Store: Storage + Clone + Debug + PartialEq {
    /// The error of a failed write.
    type Error: fmt::Display;

    /// Creates an empty log. `conf_state` contains the initial members of the cluster.
    fn of_members(conf_state: ConfState) -> Self;

    /// Replaces the log by the snapshot of a [`Ready`](almadia::Ready). The snapshot comes from the
    /// leader.
    ///
    /// # Errors
    ///
    /// Returns an error if the write fails. In this case, the run also fails.
    fn install_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Self::Error>;

    /// Appends the entries of a [`Ready`](almadia::Ready) to the log. They replace all entries in
    /// the log from the first new index on.
    ///
    /// # Errors
    ///
    /// Returns an error if the write fails. In this case, the run also fails.
    fn append(&mut self, entries: &Entries) -> Result<(), Self::Error>;

    /// Stores the hard state of the node.
    fn set_hard_state(&mut self, hard_state: HardState);

    /// Returns the last stored hard state.
    fn hard_state(&self) -> HardState;

    /// Stores a snapshot that was created from the node's own state machine.
    ///
    /// # Errors
    ///
    /// Returns an error if the write fails. In this case, the run also fails.
    fn save_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Self::Error>;

    /// Removes the entries up to and including `through` from the log.
    ///
    /// # Errors
    ///
    /// Returns an error if the write fails. In this case, the run also fails.
    fn compact(&mut self, through: LogIndex) -> Result<(), Self::Error>;
}

/// A state machine that the simulator can use.
///
/// The state must depend only on the applied commands. To check this, the simulator compares the
/// [`digest`](Self::digest) of nodes that have applied the same commands.
pub trait Machine: Clone + Debug + Default + PartialEq {
    /// Applies a command. `context` and `data` are the fields of the log entry.
    fn apply(&mut self, id: LogId, context: &[u8], data: &[u8]);

    /// Returns the complete state as bytes, for a snapshot.
    fn save(&self) -> Bytes;

    /// Restores the state from the result of [`save`](Self::save). Returns `None` if the bytes are
    /// invalid.
    fn restore(saved: &[u8]) -> Option<Self>;

    /// Returns a hash of the state. Different states should have different hashes. By default, this
    /// is a hash of the result of [`save`](Self::save).
    fn digest(&self) -> u64 {
        Digest::of(&self.save())
    }

    /// Creates a command for random runs, and returns its context and its data. `number` is
    /// different for each command of a run. The command should contain about `padding` additional
    /// bytes, so that commands have different sizes.
    fn command(number: u64, padding: usize) -> (Bytes, Bytes) {
        let mut data = number.to_be_bytes().to_vec();
        data.resize(data.len() + padding, 0);
        (Bytes::from_static(b"write"), data.into())
    }

    /// Returns the value of a register, or `None` if this state machine has no registers. With
    /// registers, the simulator also checks that reads are linearizable. For this check, there must
    /// be four registers. The command with the number `n` must write `n` to the register `n % 4`.
    fn register(&self, register: usize) -> Option<u64> {
        let _ = register;
        None
    }
}

/// The default store and state machine: [`MemStorage`] and [`Registers`].
#[derive(Clone, Copy, Debug)]
pub struct Simulated;

impl Embedder for Simulated {
    type Store = MemStorage;
    type Machine = Registers;
}

impl Store for MemStorage {
    type Error = MemStorageError;

    fn of_members(conf_state: ConfState) -> Self {
        let mut storage = Self::new();
        storage.set_first_members(conf_state);
        storage
    }

    fn install_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Self::Error> {
        self.install_snapshot(snapshot)
    }

    fn append(&mut self, entries: &Entries) -> Result<(), Self::Error> {
        self.append(entries)
    }

    fn set_hard_state(&mut self, hard_state: HardState) {
        self.set_hard_state(hard_state);
    }

    fn hard_state(&self) -> HardState {
        self.hard_state()
    }

    fn save_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Self::Error> {
        self.save_snapshot(snapshot)
    }

    fn compact(&mut self, through: LogIndex) -> Result<(), Self::Error> {
        self.compact(through)
    }
}

/// A state machine with four registers. Each register contains the last number that was written to
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Registers([u64; REGISTERS]);

impl Machine for Registers {
    fn apply(&mut self, _: LogId, context: &[u8], data: &[u8]) {
        if context == b"write" {
            if let Some(number) = data.first_chunk() {
                let number = u64::from_be_bytes(*number);
                self.0[register_of(number)] = number;
            }
        }
    }

    fn save(&self) -> Bytes {
        self.0
            .iter()
            .flat_map(|number| number.to_be_bytes())
            .collect()
    }

    fn restore(saved: &[u8]) -> Option<Self> {
        let numbers = saved.chunks(8).map(|bytes| bytes.try_into().ok());
        let numbers: Option<Vec<u64>> =
            numbers.map(|bytes| bytes.map(u64::from_be_bytes)).collect();
        Some(Self(numbers?.try_into().ok()?))
    }

    fn digest(&self) -> u64 {
        Digest::of(&self.0)
    }

    fn register(&self, register: usize) -> Option<u64> {
        self.0.get(register).copied()
    }
}

/// The number of registers.
pub(crate) const REGISTERS: usize = 4;

/// Returns the register that the write or read with this number uses.
pub(crate) fn register_of(number: u64) -> usize {
    usize::try_from(number % REGISTERS as u64).unwrap_or(0)
}
