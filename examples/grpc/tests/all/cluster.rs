//! The processes of a test. Nothing waits for a fixed time, so a busy machine only slows it down.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_processes::{Process, free_address};
use grpc_store::client::{self, Connection};
use grpc_store::rpc::{Member, Operation, Outcome, Put, Reply};
use tempfile::TempDir;

use crate::PROGRAM;

pub struct Cluster {
    pub processes: BTreeMap<u64, Process>,
    /// The addresses of the founders, and of one more node.
    pub addresses: BTreeMap<u64, String>,
    root: TempDir,
}

pub fn put(key: &str, value: &str) -> Operation {
    Operation::Put(Put {
        key: key.into(),
        value: Some(value.into()),
    })
}

/// Repeats `attempt` until it returns a value.
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Cluster {
    /// Creates the directories of the founders, and of the node after them.
    pub fn create(founders: u64) -> Self {
        let addresses = (1..=founders + 1)
            .map(|id| (id, free_address().unwrap()))
            .collect();
        let root = tempfile::tempdir().unwrap();
        let cluster = Self {
            processes: BTreeMap::new(),
            addresses,
            root,
        };
        let member = |id| format!("{id}={}", cluster.addresses[&id]);
        for id in 1..=founders + 1 {
            let mut command = Command::new(PROGRAM);
            if id <= founders {
                command
                    .arg("init")
                    .arg(cluster.directory(id))
                    .args(["test", &id.to_string()]);
                command.args((1..=founders).map(member));
            } else {
                command
                    .arg("join")
                    .arg(cluster.directory(id))
                    .args(["test", &member(id)]);
            }
            assert!(command.status().unwrap().success());
        }
        cluster
    }

    pub fn directory(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub fn member(&self, id: u64) -> Member {
        Member {
            id,
            address: self.addresses[&id].clone(),
        }
    }

    /// Returns all that the processes of this node have printed.
    pub fn output(&self, id: u64) -> String {
        fs::read_to_string(self.directory(id).with_extension("txt")).unwrap_or_default()
    }

    pub fn start(&mut self, id: u64) {
        let path = self.directory(id).with_extension("txt");
        let output = File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        let mut command = Command::new(PROGRAM);
        command.arg("serve").arg(self.directory(id)).stderr(output);
        self.processes
            .insert(id, Process::start(&mut command).unwrap());
    }

    pub fn kill(&mut self, id: u64) {
        let ended = self.processes.remove(&id).unwrap().try_wait().unwrap();
        assert_eq!(ended, None, "node {id} has ended by itself");
    }

    pub fn signal(&self, id: u64, signal: &str) {
        let line = format!("kill -{signal} {}", self.processes[&id].id());
        assert!(
            Command::new("sh")
                .args(["-c", &line])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Sends a request that may take effect twice, until it is done or invalid.
    pub async fn call(&self, operation: Operation) -> Reply {
        let running = Vec::from_iter(self.processes.keys().map(|id| self.addresses[id].clone()));
        eventually("a result", async || {
            let reply = client::call(&running, &operation).await;
            matches!(reply.outcome(), Outcome::Done | Outcome::Invalid).then_some(reply)
        })
        .await
    }

    pub async fn succeed(&self, operation: Operation) {
        assert_eq!(self.call(operation).await, Reply::done(None));
    }

    pub async fn read(&self, id: u64, key: &str) -> Option<String> {
        let mut connection = Connection::new(&self.addresses[&id]);
        eventually("a read", async || {
            let reply = connection.call(&Operation::Get(key.into())).await;
            (reply.outcome() == Outcome::Done).then_some(reply.text)
        })
        .await
    }

    pub async fn leader(&self) -> u64 {
        let mut ids = self.processes.keys().cycle();
        eventually("a leader", async || {
            let id = ids.next()?;
            let reply = Connection::new(&self.addresses[id])
                .call(&put("leader", ""))
                .await;
            (reply.outcome() == Outcome::Done).then_some(*id)
        })
        .await
    }
}

impl Drop for Cluster {
    /// The test runner shows this output if the test has failed.
    fn drop(&mut self) {
        for &id in self.addresses.keys() {
            println!("--- node {id}\n{}", self.output(id));
        }
    }
}
