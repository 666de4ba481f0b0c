//! `simulate_engine` accepts a correct engine, and names the duty that each wrong one breaks.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex};

use almadia_harness::Dice;
use almadia_harness::service::{Engine, Location, Totals, simulate_engine};
use almadia_host::{Bytes, Command, DiskStateMachine};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    None,
    NoFlush,
    UnflushedRestore,
    EarlyDelete,
    OldRows,
    EmptyLocalSnapshot,
    NoDataToVerify,
    NoRemoval,
}

#[derive(Clone, Default)]
struct State {
    rows: BTreeMap<u8, u8>,
    position: Option<Bytes>,
}

#[derive(Default)]
struct Disk {
    cached: State,
    durable: State,
    is_restored: bool,
    snapshots: u8,
}

struct Table(Arc<Mutex<Disk>>, Mistake);

impl Table {
    fn rows(&self) -> Box<dyn Read + Send> {
        Box::new(Cursor::new(Vec::from_iter(
            self.0
                .lock()
                .unwrap()
                .cached
                .rows
                .iter()
                .flat_map(|(&key, &value)| [key, value]),
        )))
    }
}

impl DiskStateMachine for Table {
    type Output = Option<u8>;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Option<u8>>) -> Bytes,
    ) -> io::Result<()> {
        let mut disk = self.0.lock().unwrap();
        let results = commands
            .iter()
            .map(|it| disk.cached.rows.insert(it.data[0], it.data[1]))
            .collect();
        (disk.cached.position, disk.is_restored) = (Some(finish(results)), false);
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().unwrap().cached.position.clone())
    }

    fn flush(&self) -> io::Result<()> {
        let mut disk = self.0.lock().unwrap();
        if self.1 != Mistake::NoFlush
            && (self.1, disk.is_restored) != (Mistake::UnflushedRestore, true)
        {
            disk.durable = disk.cached.clone();
        }
        Ok(())
    }

    /// Like copies of files, two snapshots of one state differ.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let (rows, mut disk) = (self.rows(), self.0.lock().unwrap());
        disk.snapshots = disk.snapshots.wrapping_add(1);
        Ok(Box::new(Cursor::new([disk.snapshots]).chain(rows)))
    }

    fn local_snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        if self.1 == Mistake::EmptyLocalSnapshot {
            Ok(Box::new(io::empty()))
        } else {
            self.snapshot()
        }
    }

    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        Ok((self.1 != Mistake::NoDataToVerify).then(|| self.rows()))
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        let (mut disk, mut bytes) = (self.0.lock().unwrap(), Vec::new());
        disk.cached
            .rows
            .retain(|_, _| self.1 != Mistake::EarlyDelete);
        from.read_exact(&mut [0])?;
        from.read_to_end(&mut bytes)?;
        disk.cached.rows.retain(|_, _| self.1 == Mistake::OldRows);
        disk.cached
            .rows
            .extend(bytes.chunks(2).map(|it| (it[0], it[1])));
        (disk.cached.position, disk.is_restored) = (Some(position.to_vec().into()), true);
        Ok(())
    }
}

struct Tables(Mutex<BTreeMap<Location, Arc<Mutex<Disk>>>>, Mistake);

impl Engine for Tables {
    type Machine = Table;

    fn open(&self, at: Location) -> io::Result<Table> {
        let disk = Arc::clone(self.0.lock().unwrap().entry(at).or_default());
        assert_eq!(Arc::strong_count(&disk), 2, "a replica is opened twice");
        Ok(Table(disk, self.1))
    }

    fn remove(&self, at: Location) -> io::Result<()> {
        if self.1 != Mistake::NoRemoval {
            self.0.lock().unwrap().remove(&at);
        }
        Ok(())
    }

    fn command(&self, dice: &mut Dice) -> Vec<u8> {
        vec![dice.below(40) as u8, dice.below(256) as u8]
    }

    fn lose_unflushed(&self, at: Location) {
        let Table(disk, _) = self.open(at).unwrap();
        let mut disk = disk.lock().unwrap();
        disk.cached = disk.durable.clone();
    }
}

fn simulate(mistake: Mistake) -> Totals {
    simulate_engine(0..8, Tables(Mutex::default(), mistake))
}

#[test]
fn an_engine_with_physical_snapshots_passes() {
    let totals = simulate(Mistake::None);
    assert!(
        totals.splits > 0 && totals.replicas_destroyed > 0 && totals.snapshots > 0,
        "{totals}"
    );
}

#[test]
fn a_failure_names_the_broken_duty() {
    for (mistake, duty) in [
        (Mistake::NoFlush, "`flush` must make all"),
        (Mistake::UnflushedRestore, "the last `restore` durable"),
        (Mistake::EarlyDelete, "`restore` must be atomic"),
        (Mistake::OldRows, "keep no old data"),
        (Mistake::EmptyLocalSnapshot, "`local_snapshot`"),
        (Mistake::NoDataToVerify, "`data_to_verify` must"),
        (Mistake::NoRemoval, "`remove` must"),
    ] {
        let message = catch_unwind(|| simulate(mistake))
            .unwrap_err()
            .downcast::<String>()
            .unwrap();
        assert!(message.contains(duty), "{mistake:?}: {message}");
    }
}
