//! A cluster on this machine, with one process for each node.
//!
//! Owns the child processes, their addresses and their directories. Dropping the cluster kills the
//! processes.

#![expect(
    clippy::missing_errors_doc,
    reason = "only this crate and its tests use the module"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use almadia_processes::Process;
pub use almadia_processes::free_address;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::time::sleep;

use crate::client::Client;
use crate::tls::ClientTls;

/// One node of a local cluster.
#[derive(Clone, Debug)]
pub struct Node {
    /// The id of the node.
    pub id: u64,
    /// The address at which clients reach the node.
    pub client: String,
    /// The address at which the node listens for other nodes.
    pub peer: String,
    /// The ids and addresses of the cluster's nodes, which this node receives as an option when it
    /// starts.
    pub peers: Vec<(u64, String)>,
    /// Whether the node joins an existing cluster instead of forming a new one.
    pub join: bool,
}

/// A cluster on this machine. Each node runs in its own process.
pub struct Processes {
    program: PathBuf,
    data: PathBuf,
    more: Vec<String>,
    tls: Option<ClientTls>,
    /// The nodes of the cluster. The methods refer to a node by its position in this list.
    pub nodes: Vec<Node>,
    children: Vec<Option<Process>>,
    own: BTreeMap<usize, Vec<String>>,
}

impl Processes {
    /// Creates a cluster with these nodes, without starting them. Each node gets the additional
    /// arguments `more`. Fails if the path of the program that runs in this process cannot be
    /// found.
    pub fn new(data: &Path, nodes: Vec<Node>, more: Vec<String>) -> io::Result<Self> {
        let children = nodes.iter().map(|_| None).collect();
        Ok(Self {
            program: std::env::current_exe()?,
            data: data.to_owned(),
            more,
            tls: None,
            own: BTreeMap::new(),
            nodes,
            children,
        })
    }

    /// Creates a cluster with `count` nodes, without starting them. If `first_port` is given, the
    /// nodes use consecutive ports from this one on. Otherwise they use random free ports. Fails if
    /// no address is free.
    pub fn local(
        data: &Path,
        count: u64,
        first_port: Option<u16>,
        more: Vec<String>,
    ) -> io::Result<Self> {
        let local = |port: u64| format!("127.0.0.1:{port}");
        let addresses = (0..count).map(|at| match first_port.map(u64::from) {
            Some(port) => Ok((local(port + at), local(port + at + 100))),
            None => Ok((free_address()?, free_address()?)),
        });
        let addresses = addresses.collect::<io::Result<Vec<_>>>()?;
        let peers = (1..).zip(addresses.iter().map(|(_, peer)| peer.clone()));
        let peers: Vec<(u64, String)> = peers.collect();
        let nodes = (1..).zip(addresses).map(|(id, (client, peer))| Node {
            id,
            client,
            peer,
            peers: peers.clone(),
            join: false,
        });
        Self::new(data, nodes.collect(), more)
    }

    /// Makes the nodes run this program. By default, they run the program of the current process,
    /// which can be a test.
    #[must_use]
    pub fn with_program(mut self, program: &Path) -> Self {
        program.clone_into(&mut self.program);
        self
    }

    /// Makes the clients that [`client`](Self::client) returns use TLS.
    #[must_use]
    pub fn secured(mut self, tls: Option<ClientTls>) -> Self {
        self.tls = tls;
        self
    }

    /// Creates a client of a node, which waits for each answer for at most this time.
    #[must_use]
    pub fn client(&self, at: usize, timeout: Duration) -> Client {
        Client::new(self.nodes[at].client.clone(), timeout).secured(self.tls.clone())
    }

    /// Gives one node further arguments, from its next start on.
    pub fn set_arguments(&mut self, at: usize, arguments: &[&str]) {
        self.own
            .insert(at, arguments.iter().map(|&it| it.to_owned()).collect());
    }

    /// Returns the directory of a node.
    #[must_use]
    pub fn dir(&self, at: usize) -> PathBuf {
        self.data.join(self.nodes[at].id.to_string())
    }

    /// Starts a node. Fails if the system does not start the process.
    pub fn start(&mut self, at: usize) -> io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o770)
            .create(self.dir(at))?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.data.join(format!("{}.log", self.nodes[at].id)))?;
        let mut command = self.command(at, &["serve"]);
        command.stdout(Stdio::null()).stderr(log);
        if self.nodes[at].join {
            command.arg("--join");
        }
        self.children[at] = Some(Process::start(&mut command)?);
        Ok(())
    }

    /// Returns a command that runs the program with these arguments, and with the options of a
    /// node.
    #[must_use]
    pub fn command(&self, at: usize, arguments: &[&str]) -> Command {
        let node = &self.nodes[at];
        let peers: Vec<_> = node
            .peers
            .iter()
            .map(|(id, peer)| format!("{id}={peer}"))
            .collect();
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .args(["--id", &node.id.to_string()])
            .arg("--data")
            .arg(self.dir(at))
            .args(["--listen", &node.client, "--listen-peers", &node.peer])
            .args(["--peers", &peers.join(",")])
            .args(&self.more)
            .args(self.own.get(&at).into_iter().flatten())
            .stdin(Stdio::null());
        command
    }

    /// Starts all nodes, and waits until they answer. Fails if that takes longer than half a
    /// minute.
    pub async fn start_all(&mut self) -> io::Result<()> {
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        self.wait_for(0..self.nodes.len()).await
    }

    /// Waits until these nodes answer. Fails if that takes longer than half a minute.
    pub async fn wait_for(&mut self, nodes: Range<usize>) -> io::Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        for at in nodes.clone() {
            let mut client = self.client(at, Duration::from_secs(6));
            loop {
                let answer = client.call("get", json!({ "key": "any" })).await;
                let Err(error) = answer else { break };
                // A new cluster needs all its nodes.
                for other in nodes.clone() {
                    if let Some(status) = self.ended(other)? {
                        return Err(io::Error::other(format!(
                            "a node has ended unexpectedly, {status}: {}",
                            self.last_words(other)
                        )));
                    }
                }
                if Instant::now() > deadline {
                    let said: Vec<_> = (0..self.nodes.len())
                        .map(|it| self.last_words(it))
                        .collect();
                    return Err(io::Error::other(format!(
                        "node {}: {error}; the last messages of the nodes are {said:#?}",
                        self.nodes[at].id
                    )));
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// Returns the last line that a node has logged.
    pub(crate) fn last_words(&self, at: usize) -> String {
        let log = std::fs::read_to_string(self.data.join(format!("{}.log", self.nodes[at].id)))
            .unwrap_or_default();
        log.lines().last().unwrap_or_default().to_owned()
    }

    /// Returns the exit status of a node that has ended by itself. Returns `None` if the node still
    /// runs. Fails if the operating system cannot report the status.
    pub fn ended(&mut self, at: usize) -> io::Result<Option<std::process::ExitStatus>> {
        self.children[at]
            .as_mut()
            .map_or(Ok(None), |it| it.try_wait())
    }

    /// Kills the process of a node.
    pub fn kill(&mut self, at: usize) {
        self.children[at] = None;
    }

    /// Sends a signal to a node. Fails if the node does not run.
    pub fn signal(&self, at: usize, signal: Signal) -> io::Result<()> {
        let child = self.children[at].as_ref();
        let pid = child.and_then(|child| i32::try_from(child.id()).ok());
        let pid = pid.ok_or_else(|| io::Error::other("the node is not running"))?;
        Ok(nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(pid),
            signal,
        )?)
    }

    /// Asks all nodes to stop, and waits until they have stopped.
    pub async fn stop_all(&mut self) {
        for at in 0..self.nodes.len() {
            drop(self.signal(at, Signal::SIGTERM));
        }
        for at in 0..self.nodes.len() {
            self.stop(at).await;
        }
    }

    /// Asks a node to stop, and waits until it has stopped. Kills the node if this takes longer
    /// than ten seconds.
    pub async fn stop(&mut self, at: usize) {
        drop(self.signal(at, Signal::SIGTERM));
        let deadline = Instant::now() + Duration::from_secs(10);
        while self.children[at].is_some()
            && matches!(self.ended(at), Ok(None))
            && Instant::now() < deadline
        {
            sleep(Duration::from_millis(20)).await;
        }
        self.kill(at);
    }
}
