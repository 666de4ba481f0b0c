//! The processes of a test.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_processes::{Dialogue, free_address};
use almadia_ranges::{Client, Failed, init};
use tempfile::TempDir;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-ranges");
/// Only a test that fails waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// It is small, so that the logs are compacted all the time.
const LOG_BYTES: u32 = 64 << 10;

pub(crate) struct Cluster {
    pub(crate) processes: BTreeMap<u32, Dialogue>,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) directory: TempDir,
    split_bytes: u32,
}

impl Cluster {
    pub(crate) fn new(machines: u32) -> Self {
        let addresses = (0..machines).map(|_| free_address().unwrap().parse().unwrap());
        Self {
            processes: BTreeMap::new(),
            addresses: addresses.collect(),
            directory: tempfile::tempdir().unwrap(),
            split_bytes: 0,
        }
    }

    pub(crate) fn running(machines: u32, split_bytes: u32) -> Self {
        let mut cluster = Self::new(machines);
        cluster.split_bytes = split_bytes;
        for machine in 1..=machines {
            init(&cluster.directory.path().join(machine.to_string())).unwrap();
            cluster.start(machine);
        }
        cluster
    }

    pub(crate) fn command(&self, machine: u32) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .arg("serve")
            .arg(self.directory.path().join(machine.to_string()));
        command.args([7, machine, self.split_bytes, LOG_BYTES].map(|it| it.to_string()));
        command.args(self.addresses.iter().map(SocketAddr::to_string));
        command
    }

    pub(crate) fn start(&mut self, machine: u32) {
        let process = Dialogue::start(&mut self.command(machine)).unwrap();
        self.processes.insert(machine, process);
    }

    pub(crate) fn kill(&mut self, machine: u32) {
        let mut killed = self.processes.remove(&machine).unwrap();
        let status = killed.process.try_wait().unwrap();
        assert_eq!(status, None, "machine {machine} has ended by itself");
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(self.addresses.clone())
    }

    /// Takes all new output, and returns the machines that have printed these words.
    pub(crate) fn printed(&self, words: &str) -> Vec<u32> {
        let mut found = Vec::new();
        for (&machine, process) in &self.processes {
            while let Ok(line) = process.receive(Duration::ZERO) {
                println!("machine {machine}: {line}");
                found.extend(line.contains(words).then_some(machine));
            }
        }
        found
    }
}

/// Waits until `check` returns a value.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(began.elapsed() < TIMEOUT, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Repeats a call for which that is harmless.
pub(crate) async fn succeed<T>(mut call: impl AsyncFnMut() -> Result<T, Failed>) -> T {
    eventually("a call", async || call().await.ok()).await
}
