//! The faults in which nodes come, go or are lost.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::sleep;

use super::{Faults, Kind, RETURN, ZONES};
use crate::check::{CheckError, disks, read_all};

impl Faults {
    /// Replaces a member by the spare node. The old member becomes the spare node, with an empty directory.
    pub(super) async fn change_members(&mut self, kind: Kind) -> Result<(), CheckError> {
        let leaving = self.any_member();
        let [new, old] = [self.spare, leaving].map(|at| self.processes.nodes[at].id);
        self.last = format!("node {new} replaced node {old}");
        self.wait_for_members(None).await?;
        let gone = self.replica_of(old).await;
        if kind == Kind::LostNode {
            self.last += ", which was lost";
            self.processes.kill(leaving);
        }
        // If a request takes long, the change goes on.
        if kind == Kind::Joined {
            self.last = format!("node {new} joined, and then node {old} was drained");
            self.ask("cluster.add_node", json!({ "node": new })).await;
            self.wait_for_count(self.processes.nodes.len(), None)
                .await?;
            self.ask("cluster.remove_node", json!({ "node": old }))
                .await;
            *self.counts.entry(Kind::Drained).or_default() += 1;
        } else {
            self.ask("cluster.replace_node", json!({ "old": old, "new": new }))
                .await;
        }
        self.wait_for_members(gone).await?;
        self.processes.kill(leaving);
        disks::clear(&self.processes.dir(leaving))?;
        self.processes.nodes[self.spare].join = false;
        self.processes.nodes[leaving].join = true;
        self.spare = leaving;
        Ok(self.processes.start(leaving)?)
    }

    pub(super) async fn lose_zone(&mut self) -> Result<(), CheckError> {
        self.wait_for_members(None).await?;
        let (members, zone) = (self.positions(), self.any_member() % ZONES);
        let lost: Vec<usize> = members
            .iter()
            .copied()
            .filter(|at| at % ZONES == zone)
            .collect();
        let zones: BTreeSet<usize> = members.iter().map(|at| at % ZONES).collect();
        let is_bearable = zones.len() == ZONES && 2 * lost.len() < members.len();
        self.last = format!(
            "zone {zone} with {} nodes was {}",
            lost.len(),
            if is_bearable { "lost" } else { "down" }
        );
        let mut gone = Vec::new();
        for &at in lost.iter().filter(|_| is_bearable) {
            gone.push(self.replica_of(self.processes.nodes[at].id).await);
        }
        lost.iter().for_each(|&at| self.processes.kill(at));
        sleep(Duration::from_secs(1)).await;
        if is_bearable {
            read_all(&self.clients(), "linearizable").await?;
            lost.iter()
                .try_for_each(|&at| disks::clear(&self.processes.dir(at)))?;
        }
        lost.iter().try_for_each(|&at| self.processes.start(at))?;
        for replica in gone {
            self.wait_for_members(replica).await?;
        }
        Ok(())
    }

    /// Destroys the data of all nodes except one, and recovers the cluster with the data of the remaining node. The other old
    /// members then join the cluster again with empty directories. Clients must not write while this method runs.
    pub(in crate::check) async fn lose_majority(&mut self) -> Result<(), CheckError> {
        self.last = "a majority was lost, and the cluster was recovered".to_owned();
        let (members, left) = (self.positions(), self.any_member());
        for at in 0..self.processes.nodes.len() {
            self.processes.kill(at);
        }
        let lost: Vec<String> = members
            .iter()
            .filter(|at| **at != left)
            .map(|at| self.processes.nodes[*at].id.to_string())
            .collect();
        let recover = ["recover", "--yes", "--lost", &lost.join(",")];
        let output = self.processes.command(left, &recover).output()?;
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(CheckError::Unwell(format!(
                "the recovery has failed: {reason}"
            )));
        }
        for at in 0..self.processes.nodes.len() {
            if at != left {
                disks::clear(&self.processes.dir(at))?;
            }
            self.processes.nodes[at].join = at != left;
        }
        self.processes.start(left)?;
        let deadline = Instant::now() + RETURN;
        while self.has_placement
            && Instant::now() < deadline
            && !self
                .ask("cluster.recover", json!({ "lost": [], "empty": true }))
                .await
        {
            sleep(Duration::from_millis(200)).await;
        }
        self.processes.wait_for(left..left + 1).await?;
        self.tell_address_of(left);
        // The old members are still wanted in the new cluster.
        for at in members.into_iter().filter(|at| *at != left) {
            self.processes.start(at)?;
        }
        self.processes.start(self.spare)?;
        self.wait_for_members(None).await
    }

    /// Adds the address of this node to the list of addresses that every node receives when it starts. At the beginning of the
    /// check, the list contains only the first members of the cluster. Without this method, the address of a node that has joined
    /// later would be missing.
    fn tell_address_of(&mut self, at: usize) {
        let node = &self.processes.nodes[at];
        let own = node.peers.iter().find(|(id, _)| *id == node.id).cloned();
        for node in &mut self.processes.nodes {
            node.peers.extend(own.clone());
            node.peers.sort();
            node.peers.dedup();
        }
    }
}
