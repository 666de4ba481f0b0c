//! The faults of the files and the disk of a node.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::{Faults, Kind, REGION_BYTES, RETURN, regions};
use crate::check::{CheckError, disks};
use crate::client::Client;

/// The timeout for a node to report that its disk does not finish a write.
const NOTICED: Duration = Duration::from_secs(10);

impl Faults {
    /// Makes a member continue with an empty directory, an old copy or a damaged log, depending on
    /// `kind`. All other members must be running, because the member receives the missing data from
    /// them.
    pub(super) async fn replace_directory(
        &mut self,
        kind: Kind,
        time: Duration,
    ) -> Result<(), CheckError> {
        self.wait_for_members(None).await?;
        let members = self.positions().into_iter();
        // An old copy would not fit on the small disk.
        let members: Vec<usize> = members
            .filter(|at| {
                self.disk
                    .as_ref()
                    .is_none_or(|(with_disk, _)| with_disk != at)
            })
            .collect();
        let at = members[self.dice.random_range(0..members.len())];
        let (node, directory) = (self.processes.nodes[at].id, self.processes.dir(at));
        let gone = self.replica_of(node).await;
        let is_replaced = if kind == Kind::OldCopy {
            self.restore_copy(at, &directory, time).await?;
            true
        } else if kind == Kind::DamagedLog {
            self.damage_log(at, &directory).await?
        } else {
            self.last = format!("node {node} lost its directory");
            self.processes.kill(at);
            disks::clear(&directory)?;
            self.processes.start(at)?;
            true
        };
        self.wait_for_members(gone.filter(|_| is_replaced)).await
    }

    async fn restore_copy(
        &mut self,
        at: usize,
        directory: &Path,
        time: Duration,
    ) -> Result<(), CheckError> {
        let node = self.processes.nodes[at].id;
        self.last = format!("node {node} started with an old copy of its directory");
        let copy = self.data.join("copy");
        self.processes.kill(at);
        disks::copy(directory, &copy)?;
        self.processes.start(at)?;
        self.wait_for_members(None).await?;
        // The other nodes can notice the old copy only if they know of this start.
        self.processes.wait_for(at..at + 1).await?;
        sleep(time).await;
        self.processes.kill(at);
        disks::clear(directory)?;
        disks::copy(&copy, directory)?;
        fs::remove_dir_all(copy)?;
        Ok(self.processes.start(at)?)
    }

    /// Changes a byte in the log of a node, and starts the node again. The node refuses to start if
    /// it still needs the data that contain this byte. In this case, starts the node with an empty
    /// directory, and returns true. Otherwise, returns false.
    async fn damage_log(&mut self, at: usize, directory: &Path) -> Result<bool, CheckError> {
        let node = self.processes.nodes[at].id;
        self.last = format!("a byte in the log of node {node} was changed");
        self.processes.kill(at);
        disks::damage_log(directory, &mut self.dice)?;
        self.processes.start(at)?;
        if let Err(error) = self.processes.wait_for(at..at + 1).await {
            self.processes.ended(at)?.ok_or(error)?;
        } else {
            return Ok(false);
        }
        let said = self.processes.last_words(at);
        if !said.contains(".log") {
            let reason =
                format!("a node with a damaged log does not report the damaged file: {said}");
            return Err(CheckError::Unwell(reason));
        }
        self.processes.kill(at);
        disks::clear(directory)?;
        self.processes.start(at)?;
        Ok(true)
    }

    pub(super) async fn fill_disk(&mut self, time: Duration) -> Result<(), CheckError> {
        if let Some((at, disk)) = &self.disk {
            let node = self.processes.nodes[*at].id;
            self.last = format!("the disk of node {node} was full");
            disk.fill()?;
            sleep(time).await;
            disk.make_room()?;
        }
        Ok(())
    }

    pub(super) async fn stop_disk(&mut self, time: Duration) -> Result<(), CheckError> {
        // The last fault may have restarted the node. Its start writes to the disk before it
        // answers any request.
        if let Some(at) = self
            .disk
            .as_ref()
            .map(|it| it.0)
            .filter(|&it| it != self.spare)
        {
            self.processes.wait_for(at..at + 1).await?;
        }
        if let Some((at, disk)) = &self.disk {
            let node = self.processes.nodes[*at].id;
            self.last = format!("the disk of node {node} did not finish its writes");
            disk.stop()?;
            let reported = self.reports_hanging_disk(*at).await;
            sleep(time).await;
            disk.go_on()?;
            reported.map_err(|last| {
                CheckError::Unwell(format!(
                    "node {node} has not reported that its disk hangs; its last report was {last}"
                ))
            })?;
        }
        Ok(())
    }

    /// Waits until a node reports that its disk does not finish a write. If this takes too long,
    /// returns the last report of the node. Does not wait for the spare node, which writes nothing
    /// and so cannot notice the problem.
    async fn reports_hanging_disk(&self, at: usize) -> Result<(), String> {
        let mut client = Client::new(
            self.processes.nodes[at].client.clone(),
            Duration::from_secs(2),
        );
        let deadline = Instant::now() + NOTICED;
        if at == self.spare {
            return Ok(());
        }
        loop {
            let health = client.call("cluster.health", json!({})).await;
            let health = health.map_or_else(|error| error.to_string(), |it| it.to_string());
            if health.contains("does not finish a write") {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(health);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    pub(super) async fn damage_state(&mut self) -> Result<(), CheckError> {
        self.wait_for_members(None).await?;
        let at = self.any_member();
        self.last = format!(
            "keys in the state of node {} were changed",
            self.processes.nodes[at].id
        );
        self.processes.stop(at).await;
        if !disks::damage_state(&self.processes.dir(at), b"-once-")? {
            // This node has no such keys yet.
            self.owed.push(Kind::DamagedState);
        }
        self.processes.start(at)?;
        self.wait_for_equal_replicas().await?;
        self.wait_for_members(None).await
    }

    /// Makes all replicas read their data, until they agree.
    pub(in crate::check) async fn wait_for_equal_replicas(&mut self) -> Result<(), CheckError> {
        let deadline = Instant::now() + RETURN;
        self.wait_for_members(None).await?;
        for region in regions(&self.status().await) {
            loop {
                let at = self.any_member();
                let result = self
                    .processes
                    .client(at, RETURN)
                    .call("cluster.verify", json!({ "region": region["region"] }))
                    .await;
                let replicas: &[Json] = result
                    .as_ref()
                    .ok()
                    .and_then(|it| it["replicas"].as_array())
                    .map_or(&[], Vec::as_slice);
                let read: Vec<&Json> = replicas
                    .iter()
                    .filter(|it| it["checksum"].is_u64())
                    .collect();
                if let Some(pair) = read
                    .windows(2)
                    .find(|it| it[0]["checksum"] != it[1]["checksum"])
                {
                    return Err(CheckError::Differ(
                        pair[0]["node"].to_string(),
                        pair[1]["node"].to_string(),
                    ));
                }
                if result.is_ok() && read.len() == replicas.len() {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(CheckError::Unwell(format!(
                        "the replicas are {result:?} after {}",
                        self.last
                    )));
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
        self.check_processes()
    }

    pub(super) async fn grow_region(&mut self) -> Result<(), CheckError> {
        self.last = "a region grew until it was split".to_owned();
        self.wait_for_members(None).await?;
        let (before, deadline) = (regions(&self.status().await).len(), Instant::now() + RETURN);
        for key in (0..100).step_by(5) {
            self.ask(
                "put",
                json!({ "key": format!("{key:02}-large"), "value": "x".repeat(REGION_BYTES / 4) }),
            )
            .await;
        }
        while regions(&self.status().await).len() <= before {
            if Instant::now() > deadline {
                return Err(CheckError::Unwell("a large region is not split".to_owned()));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}
