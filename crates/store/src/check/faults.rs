//! The cluster of a check, and its faults.
//!
//! Owns the processes of the cluster, the kinds of faults, and their order. Does not know the
//! clients.

mod data;
mod members;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::disks::{self, Disk};
use super::proxy::{Network, Weather};
use super::{CheckError, Plan};
use crate::client::Client;
use crate::processes::{Node, Processes, free_address};

/// The maximum size of the log of each node, in bytes. It is small, so that the nodes often write
/// snapshots.
const LOG_BYTES: u64 = 8 << 20;
/// If a node is silent for this number of seconds, a node with the same id and an empty directory
/// can replace it.
const REPLACE_AFTER: &str = "2";
/// The timeout for all members to take part again after a fault.
const RETURN: Duration = Duration::from_secs(60);

/// With placement, regions split above this size, in bytes.
const REGION_BYTES: usize = 32 << 10;
const ZONES: usize = 3;
/// A cluster that is checked for this time gets each of the [`SLOW`] faults, even if that takes
/// longer.
const THOROUGH: Duration = Duration::from_secs(30);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The process of a node is killed, and started again later.
    Killed,
    /// The processes of all nodes are killed, and started again.
    AllKilled,
    /// The process of a node is suspended for a while.
    Frozen,
    /// A node is killed, and the last write in its log is incomplete.
    TornWrite,
    /// A node is stopped normally, and started again.
    Stopped,
    /// Some connections between nodes are cut, blocked or slow.
    BadLinks,
    /// Leadership is transferred to a random node.
    Transfer,
    /// A region is split.
    Split,
    /// A node joins, and another one leaves.
    Members,
    /// A node loses its directory.
    LostDirectory,
    /// A node starts with an old copy of its directory.
    OldCopy,
    /// A byte in the log of a node has changed.
    DamagedLog,
    /// The disk of a node is full.
    FullDisk,
    /// The disk of a node does not finish its writes.
    HungDisk,
    /// All nodes are started again with new addresses for each other.
    NewAddresses,
    /// Some keys in a file of the state have changed.
    DamagedState,
    /// A node joins. [`Drained`](Self::Drained) follows.
    Joined,
    /// A running node is removed.
    Drained,
    /// A node is lost for good, and another one takes its place.
    LostNode,
    /// All nodes of a zone fail together. If the others can repair this, they also lose their
    /// directories.
    LostZone,
    /// A placed region grows until it splits.
    AutomaticSplit,
}

/// A cluster with placement begins with these faults, and so does a thorough check.
const SLOW: [Kind; 5] = [
    Kind::DamagedState,
    Kind::LostNode,
    Kind::Joined,
    Kind::LostZone,
    Kind::AutomaticSplit,
];

const ALL: [Kind; 15] = [
    Kind::Killed,
    Kind::AllKilled,
    Kind::Frozen,
    Kind::TornWrite,
    Kind::Stopped,
    Kind::BadLinks,
    Kind::Transfer,
    Kind::Split,
    Kind::Members,
    Kind::LostDirectory,
    Kind::OldCopy,
    Kind::DamagedLog,
    Kind::FullDisk,
    Kind::HungDisk,
    Kind::NewAddresses,
];

/// A cluster, and the faults that it has to survive.
pub(super) struct Faults {
    processes: Processes,
    network: Network,
    dice: SmallRng,
    /// The position of the spare node in the list of nodes. This node is not a member of the
    /// cluster.
    spare: usize,
    /// The node that has its own disk, by its position in the list of nodes, and that disk.
    disk: Option<(usize, Disk)>,
    /// The kinds of the next faults. When this list is empty, it is filled again with all kinds of
    /// faults, in random order.
    next: Vec<Kind>,
    /// The slow kinds that have not happened yet.
    owed: Vec<Kind>,
    has_placement: bool,
    /// The number of faults of each kind.
    pub(super) counts: BTreeMap<Kind, u64>,
    /// A description of the last fault, for the output.
    pub(super) last: String,
    data: PathBuf,
}

impl Faults {
    /// Starts a cluster of this size, and a spare node that can join it later.
    pub(super) async fn start(
        data: &Path,
        size: u64,
        plan: &Plan,
        dice: SmallRng,
    ) -> Result<Self, CheckError> {
        let network = Network::default();
        let mut nodes = Vec::new();
        for id in 1..=size + 1 {
            nodes.push(Node {
                id,
                client: free_address()?,
                peer: free_address()?,
                peers: Vec::new(),
                join: id > size,
            });
        }
        connect(&network, &mut nodes).await?;
        let mut more: Vec<String> = ["--replace-after", REPLACE_AFTER, "--max-log-bytes"]
            .map(str::to_owned)
            .into();
        more.push(LOG_BYTES.to_string());
        if let Some(replicas) = plan.replicas {
            more.extend([
                format!("--replicas={replicas}"),
                format!("--region-bytes={REGION_BYTES}"),
            ]);
        }
        if plan.reads == "lease" {
            more.push("--lease-reads".to_owned());
        }
        let mut processes = Processes::new(data, nodes, more)?;
        let disk = Disk::mount(&data.join("disk"), &processes.dir(0));
        if let Err(error) = &disk {
            println!("skipped: faults of disks are not possible here: {error}");
        }
        let spare = processes.nodes.len() - 1;
        let has_placement = plan.replicas.is_some();
        let is_due = |&it: &Kind| {
            size >= 3 && (has_placement || plan.each >= THOROUGH && it != Kind::AutomaticSplit)
        };
        for at in 0..=spare {
            if has_placement {
                processes.set_arguments(at, &["--zone", &(at % ZONES).to_string()]);
            }
            processes.start(at)?;
        }
        processes.wait_for(0..spare).await?;
        Ok(Self {
            processes,
            network,
            dice,
            spare,
            disk: disk.ok().map(|disk| (0, disk)),
            next: Vec::new(),
            owed: SLOW.into_iter().filter(is_due).collect(),
            has_placement,
            counts: BTreeMap::new(),
            last: String::new(),
            data: data.to_owned(),
        })
    }

    /// Returns the addresses at which clients reach the nodes.
    pub(super) fn clients(&self) -> Vec<String> {
        let nodes = self.processes.nodes.iter();
        nodes.map(|node| node.client.clone()).collect()
    }

    /// Cuts the first node off from all others, until [`heal`](Self::heal).
    pub(super) fn isolate_first(&self) {
        let nodes = &self.processes.nodes;
        self.network
            .isolate(nodes[0].id, nodes[1..].iter().map(|it| it.id));
    }

    pub(super) fn owes_kinds(&self) -> bool {
        !self.owed.is_empty()
    }

    /// Causes the next fault, and ends it after a short time.
    pub(super) async fn one(&mut self, deadline: Instant) -> Result<(), CheckError> {
        if self.next.is_empty() {
            self.next = ALL.into();
            self.next.shuffle(&mut self.dice);
        }
        let Some(kind) = self.owed.pop().or_else(|| self.next.pop()) else {
            return Ok(());
        };
        let at = self.dice.random_range(0..self.processes.nodes.len());
        let time = Duration::from_millis(self.dice.random_range(100..2_500));
        let time = time.min(deadline.saturating_duration_since(Instant::now()));
        let node = self.processes.nodes[at].id;
        match kind {
            Kind::Killed => {
                self.last = format!("node {node} was killed");
                self.processes.kill(at);
                sleep(time).await;
                self.processes.start(at)?;
            }
            Kind::AllKilled => {
                self.last = "all nodes were killed".to_owned();
                self.restart_all()?;
            }
            Kind::Frozen => {
                self.last = format!("node {node} was paused");
                self.processes.signal(at, Signal::SIGSTOP)?;
                sleep(time).await;
                self.processes.signal(at, Signal::SIGCONT)?;
            }
            Kind::TornWrite => {
                self.last = format!("node {node} was killed during a write");
                self.processes.kill(at);
                disks::tear_log(&self.processes.dir(at), &mut self.dice)?;
                self.processes.start(at)?;
            }
            Kind::Stopped => {
                self.last = format!("node {node} was stopped");
                self.processes.stop(at).await;
                self.processes.start(at)?;
            }
            Kind::BadLinks => self.bad_links(time).await,
            Kind::Transfer => {
                self.last = format!("the leadership was transferred to node {node}");
                self.ask("cluster.transfer_leader", json!({ "to": node }))
                    .await;
            }
            Kind::Split => {
                let key = format!("{:02}", self.dice.random_range(1..100));
                self.last = format!("a region was split at key {key}");
                self.ask("cluster.split", json!({ "key": key })).await;
            }
            Kind::Members | Kind::Joined | Kind::Drained | Kind::LostNode => {
                self.change_members(kind).await?
            }
            Kind::LostZone => self.lose_zone().await?,
            Kind::DamagedState => self.damage_state().await?,
            Kind::AutomaticSplit => self.grow_region().await?,
            Kind::LostDirectory | Kind::OldCopy | Kind::DamagedLog => {
                self.replace_directory(kind, time).await?;
            }
            // No node has a disk that can be filled or stopped.
            Kind::FullDisk | Kind::HungDisk if self.disk.is_none() => return Ok(()),
            Kind::FullDisk => self.fill_disk(time).await?,
            Kind::HungDisk => self.stop_disk(time).await?,
            Kind::NewAddresses => self.move_all().await?,
        }
        *self.counts.entry(kind).or_default() += 1;
        self.check_processes()
    }

    fn restart_all(&mut self) -> Result<(), CheckError> {
        for at in 0..self.processes.nodes.len() {
            self.processes.kill(at);
        }
        for at in 0..self.processes.nodes.len() {
            self.processes.start(at)?;
        }
        Ok(())
    }

    async fn bad_links(&mut self, time: Duration) {
        let weather = match self.dice.random_range(0..3) {
            0 => Weather::Cut,
            1 => Weather::Stopped,
            _ => Weather::Slow(Duration::from_millis(self.dice.random_range(5..100))),
        };
        let dice = &mut self.dice;
        let count = self
            .network
            .set(weather, |_, _| dice.random_range(0..3) == 0);
        self.last = format!("{count} links were {weather:?}");
        sleep(time).await;
        self.network.set(Weather::Fair, |_, _| true);
    }

    async fn move_all(&mut self) -> Result<(), CheckError> {
        self.last = "all nodes got new addresses".to_owned();
        for at in 0..self.processes.nodes.len() {
            self.processes.kill(at);
            self.processes.nodes[at].peer = free_address()?;
        }
        connect(&self.network, &mut self.processes.nodes).await?;
        self.restart_all()
    }

    /// Waits until the cluster has all its members, and all of them are reachable and can vote. If
    /// `gone` contains the id of a replica, also waits until this replica is no longer a member.
    async fn wait_for_members(&mut self, gone: Option<u64>) -> Result<(), CheckError> {
        self.wait_for_count(self.processes.nodes.len() - 1, gone)
            .await
    }

    async fn wait_for_count(&mut self, count: usize, gone: Option<u64>) -> Result<(), CheckError> {
        let deadline = Instant::now() + RETURN;
        loop {
            let members = self.members().await;
            let is_there = |(works, replica): &(bool, u64)| *works && Some(*replica) != gone;
            let are_there = members.len() == count && members.values().all(is_there);
            if are_there
                && (!self.has_placement || self.status().await["placement"]["at_rest"] == true)
            {
                return Ok(());
            }
            self.check_processes()?;
            if Instant::now() > deadline {
                let reason = format!(
                    "the members are {members:?} after {}; the regions are {}",
                    self.last,
                    self.status().await["regions"]
                );
                return Err(CheckError::Unwell(reason));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the id of a member's replica.
    async fn replica_of(&self, node: u64) -> Option<u64> {
        self.members().await.get(&node).map(|(_, replica)| *replica)
    }

    /// Returns two values for each member: whether the member is reachable and can vote, and the id
    /// of its replica. The values come from the first node that knows the current members.
    async fn members(&self) -> BTreeMap<u64, (bool, u64)> {
        let describe = |(id, node): (&String, &Json)| {
            (
                id.parse().unwrap_or_default(),
                (
                    node["reachable"] == true && node["votes"] == true,
                    node["replica"].as_u64().unwrap_or_default(),
                ),
            )
        };
        self.status().await["nodes"]
            .as_object()
            .into_iter()
            .flatten()
            .map(describe)
            .collect()
    }

    async fn status(&self) -> Json {
        for at in self.positions() {
            let status = self
                .processes
                .client(at, Duration::from_secs(2))
                .call("cluster.status", json!({}))
                .await
                .unwrap_or_default();
            // A removed node does not know the current members.
            if status["state"] == "running" && status["nodes"] != json!({}) {
                return status;
            }
        }
        Json::Null
    }

    /// Returns the positions of the members in the list of nodes.
    fn positions(&self) -> Vec<usize> {
        (0..self.processes.nodes.len())
            .filter(|at| *at != self.spare)
            .collect()
    }

    fn any_member(&mut self) -> usize {
        self.positions()[self.dice.random_range(0..self.processes.nodes.len() - 1)]
    }

    /// Sends a request to one member after another, until one of them has carried it out. Returns
    /// whether this has succeeded.
    async fn ask(&mut self, method: &str, params: Json) -> bool {
        for at in self.positions() {
            let address = self.processes.nodes[at].client.clone();
            let mut client = Client::new(address, Duration::from_secs(15));
            if client.call(method, params.clone()).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Returns an error if the process of any node has ended by itself.
    fn check_processes(&mut self) -> Result<(), CheckError> {
        for at in 0..self.processes.nodes.len() {
            if let Some(status) = self.processes.ended(at)? {
                return Err(CheckError::Ended {
                    node: self.processes.nodes[at].id,
                    status: status.to_string(),
                    said: self.processes.last_words(at),
                });
            }
        }
        Ok(())
    }

    /// Ends all faults of the network, and waits until all members take part.
    pub(super) async fn heal(&mut self) -> Result<(), CheckError> {
        self.network.set(Weather::Fair, |_, _| true);
        self.wait_for_members(None).await
    }

    /// Stops all nodes.
    pub(super) async fn stop(&mut self) -> Result<(), CheckError> {
        self.check_processes()?;
        self.processes.stop_all().await;
        Ok(())
    }
}

fn regions(status: &Json) -> &[Json] {
    status["regions"].as_array().map_or(&[], Vec::as_slice)
}

/// Creates a proxy for each node, and makes the nodes connect to each other only through these
/// proxies.
async fn connect(network: &Network, nodes: &mut [Node]) -> Result<(), CheckError> {
    let mut peers = Vec::new();
    for node in &*nodes {
        peers.push((node.id, network.proxy(node.id, node.peer.clone()).await?));
    }
    // The first members have to agree on a list. The node that joins later is not in this list.
    let first: Vec<_> = peers[..peers.len() - 1].to_vec();
    for (node, own) in nodes.iter_mut().zip(peers) {
        node.peers.clone_from(&first);
        if !first.contains(&own) {
            node.peers.push(own);
        }
    }
    Ok(())
}
