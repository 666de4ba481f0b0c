//! The JSON-RPC methods for operators, for example `cluster.add_node`.
//!
//! Owns their parameters and the form of their results. The module `database` carries out the
//! methods. Each name begins with `cluster.`:
//!
//! | method | parameters | result |
//! |---|---|---|
//! | `status` | | `nodes`, `regions`, and `placement` if it is on |
//! | `health` | | `problems`, `ready`, `why_not_ready`, `has_quorum`, `disk_works`, `disk_free_bytes` |
//! | `can_stop` | `nodes`: a list of ids | `safe`; `text` for people |
//! | `members` | | `members`: by id, `peer`, `client`, `reachable`, `replica`, `votes` |
//! | `add_node` | `node`; `peer`: its address, if it knows no other node | `regions`: a count |
//! | `remove_node` | `node` | `regions` |
//! | `replace_node` | `old`, `new`, `peer` | `regions` |
//! | `transfer_leader` | `to`; `region` (default: all on that node) | `regions` |
//! | `split` | `key`: the first key of the new region; `encoding` | `region`: its id |
//! | `backup` | `stream` | `backup`: an id; `stream` |
//! | `backup_part` | `backup`; `part`, from 1 | `data` in base64, empty at the end; `checksum` |
//! | `end_backup` | `backup` | |
//! | `verify` | `region` | `replicas`: each with `node`, and `checksum` or `error` |
//! | `pause`, `resume` | | |
//! | `set_balancing` | `on` | |
//! | `plan_recovery` | `lost` | `text`, `plan`: null if only single regions can be recovered |
//! | `recover` | `lost`, `empty`, `plan` | counts: `recovered`, `without_replica`; ranges: `lost`, `lost_base64` |
//! | `abandon_restore` | | `abandoned`: the number of incomplete regions |
//!
//! The `checksum` of a part is the CRC-32 of all parts up to this one. With `"stream": true`, the
//! parts together are the file for `restore`, and its point in time lies between the first and the
//! last part. Otherwise the node first saves all data on its disk. The file then consists of the
//! parts and the last `checksum`, in four little-endian bytes.

mod status;

use almadia_host::RecoveryPlan;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::Encoding;
use super::{RpcError, params};
use crate::database::{Database, explain};
use crate::keys::{ServiceError, check_key, invalid};
use crate::region::RegionId;

/// The names of the methods.
pub(super) const METHODS: &[&str] = &[
    "cluster.status",
    "cluster.health",
    "cluster.members",
    "cluster.add_node",
    "cluster.remove_node",
    "cluster.replace_node",
    "cluster.transfer_leader",
    "cluster.split",
    "cluster.backup",
    "cluster.backup_part",
    "cluster.end_backup",
    "cluster.verify",
    "cluster.plan_recovery",
    "cluster.recover",
    "cluster.abandon_restore",
    "cluster.pause",
    "cluster.resume",
    "cluster.set_balancing",
    "cluster.can_stop",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Balancing {
    on: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddNode {
    node: u64,
    /// The address at which the new node listens for other nodes. Needed only if the new node was
    /// started without the address of any other node. Such a node waits until a node of the cluster
    /// connects to it.
    peer: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveNode {
    node: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    to: u64,
    /// `None` stands for all regions.
    region: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Split {
    /// The first key of the new region.
    key: String,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplaceNode {
    old: u64,
    new: u64,
    peer: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupPart {
    backup: u64,
    /// Not needed to end a backup.
    #[serde(default)]
    part: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Verify {
    region: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanRecovery {
    lost: Vec<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Recover {
    lost: Vec<u64>,
    #[serde(default)]
    empty: bool,
    /// The result of `cluster.plan_recovery`. The recovery then fails if it would lose more than
    /// this plan says.
    plan: Option<RecoveryPlan>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CanStop {
    nodes: Vec<u64>,
}

fn node(id: u64) -> Result<u64, RpcError> {
    match id {
        0 => Err(RpcError::params("node ids start from 1")),
        id => Ok(id),
    }
}

/// Calls the method with this name, which is one of [`METHODS`]. `text` contains its parameters in
/// JSON.
pub(super) async fn call(database: &Database, method: &str, text: &str) -> Result<Value, RpcError> {
    match method {
        "cluster.status" => Ok(status::status(database).await),
        "cluster.health" => Ok(json!(database.health().await)),
        "cluster.members" => Ok(json!({ "members": status::nodes(database) })),
        "cluster.add_node" => {
            let add: AddNode = params(text)?;
            let peer = add.peer.as_deref();
            let regions = database.change_members(Some(node(add.node)?), None, peer);
            Ok(json!({ "regions": regions.await? }))
        }
        "cluster.remove_node" => {
            let remove: RemoveNode = params(text)?;
            let regions = database.change_members(None, Some(node(remove.node)?), None);
            Ok(json!({ "regions": regions.await? }))
        }
        "cluster.replace_node" => {
            let replace: ReplaceNode = params(text)?;
            let (old, new) = (node(replace.old)?, node(replace.new)?);
            let peer = replace.peer.as_deref();
            let regions = database.change_members(Some(new), Some(old), peer);
            Ok(json!({ "regions": regions.await? }))
        }
        "cluster.transfer_leader" => {
            let transfer: Transfer = params(text)?;
            let region = transfer.region.map(RegionId);
            let regions = database.transfer(region, node(transfer.to)?).await?;
            Ok(json!({ "regions": regions }))
        }
        "cluster.split" => {
            let split: Split = params(text)?;
            let key = split.encoding.read(split.key)?;
            check_key(&key)?;
            Ok(json!({ "region": database.split(key).await?.0 }))
        }
        "cluster.backup" => {
            let stream = params::<Value>(text).is_ok_and(|it| it["stream"] == true);
            Ok(json!({ "backup": database.begin_backup(stream).await?, "stream": stream }))
        }
        "cluster.backup_part" => {
            let BackupPart { backup, part } = params(text)?;
            let (data, checksum) = database.backup_part(backup, part).await?;
            Ok(json!({ "data": BASE64.encode(data), "checksum": checksum }))
        }
        "cluster.verify" => verify(database, params(text)?).await,
        "cluster.plan_recovery" => {
            let plan = database
                .plan_recovery(&params::<PlanRecovery>(text)?.lost)
                .await?;
            Ok(json!({ "text": plan.as_ref().map(ToString::to_string), "plan": plan }))
        }
        "cluster.recover" => {
            let Recover { lost, empty, plan } = params(text)?;
            Ok(json!(database.recover(&lost, plan, empty).await?))
        }
        "cluster.abandon_restore" => Ok(json!({ "abandoned": database.abandon_restore().await? })),
        "cluster.can_stop" => can_stop(database, params(text)?).await,
        "cluster.pause" | "cluster.resume" | "cluster.set_balancing" => {
            steer_planner(database, method, text).await
        }
        _ => {
            let BackupPart { backup, .. } = params(text)?;
            database.end_backup(backup);
            Ok(json!({}))
        }
    }
}

async fn verify(database: &Database, Verify { region }: Verify) -> Result<Value, RpcError> {
    let digests = database.verify(RegionId(region)).await?.into_iter();
    let replicas = digests
        .map(|(node, it)| json!({ "node": node, "checksum": it.as_ref().ok(), "error": it.err() }));
    Ok(json!({ "replicas": replicas.collect::<Value>() }))
}

async fn can_stop(database: &Database, CanStop { nodes }: CanStop) -> Result<Value, RpcError> {
    let check = database.can_stop(&nodes).await?;
    Ok(json!({ "safe": check.is_safe(), "text": check.to_string() }))
}

async fn steer_planner(database: &Database, method: &str, text: &str) -> Result<Value, RpcError> {
    if !database.has_placement() {
        return Err(invalid("this method needs placement; `--replicas` turns it on").into());
    }
    let placement = &database.placing.host;
    let result = match method {
        "cluster.pause" => placement.pause().await,
        "cluster.resume" => placement.resume().await,
        _ => placement.set_balancing(params::<Balancing>(text)?.on).await,
    };
    result.map_err(|it| ServiceError::Unavailable(explain(&it.into())))?;
    Ok(json!({}))
}
