//! The log stays near its limit, whatever its groups do.

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use almadia_host::{Command, StateMachine};
use tempfile::TempDir;

use super::{Counter, MIB, alone, files, fill, wait_until};

/// A counter whose snapshots take as long as those of a large state.
#[derive(Default)]
struct Large(Counter);

struct Pause;

impl Read for Pause {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        std::thread::sleep(Duration::from_millis(200));
        Ok(0)
    }
}

impl StateMachine for Large {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.apply(command)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(self.0.snapshot()?.chain(Pause)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }
}

fn log_bytes(directory: &Path) -> u64 {
    let sizes = files(directory, "log")
        .into_iter()
        .filter_map(|it| it.metadata().ok());
    sizes.map(|it| it.len()).sum()
}

#[test]
fn writers_wait_for_compaction_and_the_log_shrinks_without_them() {
    const COMMAND_BYTES: u64 = 128 << 10;
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Large::default()).unwrap();
    for _ in 0..64 {
        host.write_blocking(vec![1; COMMAND_BYTES as usize])
            .unwrap();
        let bytes = log_bytes(directory.path());
        assert!(bytes <= 2 * MIB + COMMAND_BYTES, "{bytes}");
    }
    wait_until(|| log_bytes(directory.path()) <= MIB);
}

/// A counter whose snapshots have 8 MiB, and take four election timeouts.
#[derive(Default)]
struct Huge(Counter);

impl StateMachine for Huge {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.apply(command)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let all: Box<dyn Read + Send> = Box::new(io::repeat(0).take(8 * MIB));
        Ok((0..10).fold(all, |all, _| Box::new(all.chain(Pause).chain(&[0][..]))))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        unreachable!("the host starts only once")
    }
}

#[test]
fn the_log_waits_for_a_large_snapshot_instead_of_moving_its_entries() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Huge::default()).unwrap();
    wait_until(|| {
        if files(&directory, "incomplete").is_empty() {
            host.write_blocking(vec![1; 64 << 10]).unwrap();
        }
        assert!(files(&directory, "kept").is_empty());
        !files(&directory, "snapshot").is_empty()
    });
}

#[test]
fn a_closed_group_keeps_its_entries_outside_the_shared_log() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    fill(&host.group_blocking(2, Counter::default()).unwrap(), 1);
    host.shutdown_blocking();

    let host = alone(&directory).open(Counter::default()).unwrap();
    fill(&host, 6);
    wait_until(|| log_bytes(directory.path()) <= MIB);
    host.shutdown_blocking();

    let host = alone(&directory).open(Counter::default()).unwrap();
    let group = host.group_blocking(2, Counter::default()).unwrap();
    assert_eq!(group.read_blocking(|it| it.0), Ok(MIB));
    wait_until(|| files(&directory, "kept").is_empty());
}

/// A counter whose snapshots fail until it has applied 49 commands of 32 KiB. These are more than
/// one and a half times the limit.
#[derive(Default)]
struct Curable(Counter);

impl StateMachine for Curable {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.apply(command)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        match self.0.0 > 3 * MIB / 2 {
            true => self.0.snapshot(),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }
}

#[test]
fn a_write_can_still_cure_failing_snapshots() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Curable::default()).unwrap();
    let writer =
        std::thread::spawn(move || (0..64).all(|_| host.write_blocking(vec![1; 32 << 10]).is_ok()));
    wait_until(|| writer.is_finished());
    assert!(writer.join().unwrap());
}
