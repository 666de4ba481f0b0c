//! The database as its clients see it. `almadia-store-front` owns HTTP, JSON-RPC and the methods for keys.
//!
//! Owns the methods for operators: their names and parameters. What they do is the service's.

mod status;

use std::sync::Arc;

use almadia::{NodeId, RoleKind};
use almadia_store_front::Database;
use almadia_store_front::api::{RemoveNode, RpcError, Split, Transfer, params};
use almadia_store_front::keys::{Consistency, Outcome, Pair, ServiceError, Session, Write};
use almadia_store_front::metrics::{Metrics, Region};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::region::{Address, KeyRange, RegionId};
use crate::service::Service;

/// What a node shows to its clients.
pub struct Front {
    /// Where requests go.
    pub service: Arc<Service>,
    /// What is counted.
    pub metrics: Arc<Metrics>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddNode {
    node: u64,
    peer: Option<String>,
    client: Option<String>,
}

fn node(id: u64) -> Result<NodeId, RpcError> {
    NodeId::new(id).ok_or_else(|| RpcError::params("nodes have ids from 1"))
}

impl Database for Front {
    const METHODS: &'static [&'static str] = &[
        "cluster.status",
        "cluster.health",
        "cluster.members",
        "cluster.add_node",
        "cluster.remove_node",
        "cluster.transfer_leader",
        "cluster.split",
    ];

    fn node(&self) -> u64 {
        self.service.me.get()
    }

    async fn write(
        &self,
        session: Option<Session>,
        writes: Vec<Write>,
    ) -> Result<Outcome, ServiceError> {
        self.service.write(session, writes).await
    }

    async fn get(
        &self,
        key: &[u8],
        consistency: Consistency,
    ) -> Result<Option<Vec<u8>>, ServiceError> {
        self.service.get(key, consistency).await
    }

    async fn scan(
        self: &Arc<Self>,
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
        let range = KeyRange { start, end };
        self.service.scan(range, limit, consistency).await
    }

    async fn call(&self, method: &str, text: &str) -> Result<Value, RpcError> {
        let service = &self.service;
        match method {
            "cluster.add_node" => {
                let add: AddNode = params(text)?;
                let unknown = "until all nodes are upgraded, a new node needs the parameter `peer`: its address for other nodes";
                let address = Address {
                    peer: add.peer.ok_or_else(|| RpcError::params(unknown))?,
                    client: add.client.unwrap_or_default(),
                };
                let regions = service.add_node(node(add.node)?, &address).await?;
                Ok(json!({ "regions": regions }))
            }
            "cluster.remove_node" => {
                let remove: RemoveNode = params(text)?;
                let regions = service.remove_node(node(remove.node)?).await?;
                Ok(json!({ "regions": regions }))
            }
            "cluster.transfer_leader" => self.transfer(params(text)?).await,
            "cluster.split" => {
                let split: Split = params(text)?;
                let key = split.into_key()?;
                // JSON clients keep all digits of such a number, and it never comes twice.
                let new = RegionId(rand::random::<u64>() >> 11);
                service.split(key, new).await?;
                Ok(json!({ "region": new.0 }))
            }
            "cluster.health" => {
                let problems = self.problems();
                let routes = self.service.routes.all();
                let has_quorum =
                    !routes.is_empty() && routes.values().all(|it| it.leader.is_some());
                Ok(json!({
                    "ready": has_quorum,
                    "has_quorum": has_quorum,
                    "disk_works": self.service.disk.why_full().is_none(),
                    "disk_free_bytes": self.service.disk.free_bytes(),
                    "problems": problems,
                }))
            }
            "cluster.members" => Ok(json!({ "members": status::nodes(self) })),
            _ => Ok(status::status(self)),
        }
    }

    fn problems(&self) -> Vec<String> {
        let routes = self.service.routes.all();
        let leaderless = routes.values().filter(|route| route.leader.is_none());
        let leaderless = leaderless.map(|it| format!("region {} has no leader", it.region));
        let none = routes
            .is_empty()
            .then(|| "this node has no region".to_owned());
        let full = self.service.disk.why_full();
        leaderless.chain(none).chain(full).collect()
    }

    fn regions(&self) -> Vec<Region> {
        let routes = self.service.routes.all();
        let regions = routes.values().map(|route| Region {
            id: route.region.0,
            committed: route.committed,
            applied: route.applied,
            is_leader: route.role == RoleKind::Leader,
            is_idle: route.is_asleep,
        });
        regions.collect()
    }
}

impl Front {
    async fn transfer(&self, transfer: Transfer) -> Result<Value, RpcError> {
        let to = node(transfer.to)?;
        let regions = match transfer.region {
            Some(region) => vec![RegionId(region)],
            None => {
                let routes = self.service.routes.all();
                routes.values().map(|route| route.region).collect()
            }
        };
        for region in &regions {
            self.service.transfer(*region, to).await?;
        }
        Ok(json!({ "regions": regions.len() }))
    }
}
