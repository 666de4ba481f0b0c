//! The state machine for tests of `almadia-host` itself. One variant keeps its state in memory, and
//! the other one on a simulated disk.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex, PoisonError};

use almadia_host::{Command, DiskStateMachine, StateMachine};
use bytes::Bytes;

use super::ledger::{PROGRAM_BUG, ProgramBug};
use crate::Dice;

/// A state machine whose state depends on every command, and on the order of the commands.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chain(u64);

impl StateMachine for Chain {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        for &byte in command.data {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
        }
        self.0 ^ u64::from(PROGRAM_BUG.get() == ProgramBug::Reply)
    }

    fn knows(&self, command: &[u8]) -> bool {
        PROGRAM_BUG.get() != ProgramBug::Old || command.first().is_some_and(|it| it % 2 == 0)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.0.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

/// The transactions that a state machine has written to its simulated disk.
#[derive(Debug, Default)]
struct Transactions {
    /// The state and the position after each transaction.
    all: Vec<(Chain, Bytes)>,
    /// The number of durable transactions.
    durable: usize,
    /// The number of times that the disk was opened.
    opened: u64,
}

/// A `Chain` that keeps its state on a simulated disk. A crash loses some of the transactions that
/// are not durable. Sometimes the disk is full.
#[derive(Debug)]
pub(crate) struct StoredChain {
    disk: Arc<Mutex<Transactions>>,
    dice: Dice,
}

/// The simulated disks of a run, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    all: Mutex<BTreeMap<u64, Arc<Mutex<Transactions>>>>,
}

impl Disks {
    pub(crate) fn remove(&self, number: u64) {
        self.all
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&number);
    }

    /// Opens the state machine on the disk with this number. If the disk was open before, this call
    /// simulates a restart after a crash.
    pub(crate) fn open(&self, number: u64) -> StoredChain {
        let mut disks = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let disk = Arc::clone(disks.entry(number).or_default());
        let mut chain = StoredChain {
            dice: Dice::new(number),
            disk,
        };
        let opened = chain.with(|disk| {
            disk.opened += 1;
            let lost = disk.all.len() - disk.durable;
            // The system may have written some or all of the data without an fsync.
            let thirds = if number.wrapping_add(disk.opened) % 3 == 0 {
                3
            } else {
                2
            };
            disk.all.truncate(disk.durable + lost * thirds / 3);
            disk.durable = disk.all.len();
            disk.opened
        });
        // Use different random numbers for each attempt, so that the attempts do not all fail in
        // the same way.
        chain.dice = Dice::new(number.wrapping_add(opened << 40));
        chain
    }
}

impl StoredChain {
    /// The disk is full from time to time, without a fault of its machine.
    fn reserve_space(&mut self) -> io::Result<()> {
        if self.dice.chance(10) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn with<T>(&self, use_it: impl FnOnce(&mut Transactions) -> T) -> T {
        use_it(&mut self.disk.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn state(&self) -> Chain {
        self.with(|disk| disk.all.last().map(|(state, _)| *state))
            .unwrap_or_default()
    }
}

impl DiskStateMachine for StoredChain {
    type Output = u64;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<u64>) -> Bytes,
    ) -> io::Result<()> {
        let mut state = self.state();
        let position = finish(commands.iter().map(|it| state.apply(it)).collect());
        self.reserve_space()?;
        self.with(|disk| disk.all.push((state, position)));
        Ok(())
    }

    fn knows(&self, command: &[u8]) -> bool {
        Chain::default().knows(command)
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.with(|disk| disk.all.last().map(|(_, position)| position.clone())))
    }

    fn flush(&self) -> io::Result<()> {
        self.with(|disk| disk.durable = disk.all.len());
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.state().snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        let mut state = Chain::default();
        state.restore(from)?;
        self.reserve_space()?;
        let position = Bytes::copy_from_slice(position);
        self.with(|disk| disk.all.push((state, position)));
        Ok(())
    }
}
