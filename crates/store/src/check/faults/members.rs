//! The faults in which nodes come, go or are lost.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Faults, Kind, RETURN, ZONES};
use crate::check::{CheckError, disks, read_all};
use crate::region::KeyRange;

impl Faults {
    /// Replaces a member by the spare node. The old member becomes the spare node, with an empty
    /// directory.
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

    /// Destroys the data of a majority of the nodes, and recovers the cluster with the data of the
    /// others. The lost members then join the cluster again with empty directories. All replicas
    /// must be equal, and clients must not write while this method runs.
    ///
    /// Returns the ranges of keys that no remaining node had.
    pub(in crate::check) async fn lose_majority(&mut self) -> Result<Vec<KeyRange>, CheckError> {
        self.wait_for_members(None).await?;
        let mut lost = self.positions();
        lost.shuffle(&mut self.dice);
        let left = lost.split_off(lost.len() / 2 + 1);
        let left = if left.is_empty() {
            lost.split_off(lost.len() - 1)
        } else {
            left
        };
        let ids = |positions: &[usize]| {
            Vec::from_iter(positions.iter().map(|at| self.processes.nodes[*at].id))
        };
        let (lost_ids, left_ids) = (ids(&lost), ids(&left));
        let without_replica = ranges_without(&self.status().await, &left_ids);
        let is_offline = self.dice.random();
        let command = if is_offline { "recover" } else { "cli recover" };
        self.last = format!("a majority was lost, and `{command}` recovered the cluster");
        lost.push(self.spare);
        for &at in &lost {
            self.processes.kill(at);
            disks::clear(&self.processes.dir(at))?;
        }
        let mut params = json!({ "lost": lost_ids, "empty": true });
        if is_offline {
            self.recover_offline(&left, &lost_ids)?;
            lost.extend(&left[1..]);
            params["lost"] = json!([]);
        }
        let deadline = Instant::now() + RETURN;
        while (self.has_placement || !is_offline)
            && !self.ask("cluster.recover", params.clone()).await
        {
            if Instant::now() > deadline {
                return Err(CheckError::Unwell("`cluster.recover` fails".to_owned()));
            }
            sleep(Duration::from_millis(200)).await;
        }
        self.processes.wait_for(left[0]..left[0] + 1).await?;
        self.tell_address_of(left[0]);
        // The old members are still wanted in the new cluster.
        for at in lost {
            self.processes.nodes[at].join = true;
            self.processes.start(at)?;
        }
        self.wait_for_members(None).await?;
        Ok(without_replica)
    }

    /// Runs `recover` on the first of the remaining nodes, starts it, and empties the directories
    /// of the others.
    fn recover_offline(&mut self, left: &[usize], lost: &[u64]) -> Result<(), CheckError> {
        self.processes.kill(left[0]);
        let lost = Vec::from_iter(lost.iter().map(u64::to_string)).join(",");
        let output = self
            .processes
            .command(left[0], &["recover", "--yes", "--lost", &lost])
            .output()?;
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(CheckError::Unwell(format!(
                "the recovery has failed: {reason}"
            )));
        }
        for &at in &left[1..] {
            self.processes.kill(at);
            disks::clear(&self.processes.dir(at))?;
        }
        self.processes.nodes[left[0]].join = false;
        Ok(self.processes.start(left[0])?)
    }

    /// Adds the address of this node to the list of addresses that every node receives when it
    /// starts. At the beginning of the check, the list contains only the first members of the
    /// cluster. Without this method, the address of a node that has joined later would be missing.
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

/// Returns the ranges of the regions that have no replica on these nodes.
fn ranges_without(status: &Value, nodes: &[u64]) -> Vec<KeyRange> {
    let is_there = |region: &&Value| {
        let mut voters = region["voters"].as_array().into_iter().flatten();
        voters.any(|it| it.as_u64().is_some_and(|it| nodes.contains(&it)))
    };
    let key = |text: &Value| Some(text.as_str()?.as_bytes().to_vec());
    let regions = status["regions"].as_array().into_iter().flatten();
    let range = |it: &Value| KeyRange {
        start: key(&it["start"]).unwrap_or_default(),
        end: key(&it["end"]),
    };
    regions.filter(|it| !is_there(it)).map(range).collect()
}
