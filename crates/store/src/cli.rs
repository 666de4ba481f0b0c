//! `almadia-store cli`: the commands with which people and scripts use a cluster.
//!
//! Owns the commands, and the choice of the node that receives a request. If this node does not
//! answer or cannot help, the next one is asked.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use thiserror::Error;

pub(crate) use self::backup::{Backup, open_backup};
use self::files::Transfer;
pub(crate) use self::salvage::Salvage;
use self::table::{Seen, Status, printable};
use crate::Failure;
use crate::client::{CallError, Client};
use crate::tls::ClientTls;

mod backup;
mod files;
mod formats;
mod importer;
mod output;
mod regions;
mod salvage;
mod screen;
mod table;
mod verify;

/// The timeout for an answer. A node gives up a request after five seconds, so no answer comes much
/// later than that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
/// The timeout for a membership change. It is long, because a change ends only when the new node
/// has all data.
const LONG: Duration = Duration::from_secs(130);
/// The timeout for a status. It is short, because a node can return its status immediately.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The JSON-RPC error codes after which another node may succeed: "unavailable", "outcome unknown"
/// and "disk full".
const ANOTHER_MAY: [i64; 3] = [UNAVAILABLE, -32001, -32004];
/// The code of a call that had no effect.
const UNAVAILABLE: i64 = -32000;

/// A node has refused a call, and no other node would accept it.
#[derive(Debug, Error)]
#[error("{message}")]
struct Refused {
    code: i64,
    message: String,
}

/// No node has carried out the command. The list contains the reason of each node.
#[derive(Debug, Error)]
#[error("{}", .0.join("; "))]
struct NoNode(Vec<String>);

/// Read and write keys, and manage a cluster.
#[derive(Args, Debug)]
pub(crate) struct Cli {
    /// The addresses at which nodes accept clients, separated by commas. If one node does not
    /// answer, the next one is asked.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7001",
        global = true
    )]
    node: Vec<String>,
    /// Use TLS, and accept only nodes whose certificate is signed by this authority (PEM).
    #[arg(long, global = true)]
    tls_ca: Option<PathBuf>,
    /// The certificate of this client (PEM), for nodes that accept only clients with a certificate.
    #[arg(long, global = true, requires = "tls_key", requires = "tls_ca")]
    tls_cert: Option<PathBuf>,
    /// The private key of the client's certificate (PEM).
    #[arg(long, global = true, requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args, Debug)]
struct Fresh {
    /// How up to date reads are. `linearizable`: reads see all earlier writes. `lease`: the same,
    /// but recent writes can be missing if clocks run at different speeds or a node was suspended,
    /// like a paused virtual machine. `stale`: reads see only the writes that the asked node has
    /// applied.
    #[arg(long, value_parser = ["linearizable", "lease", "stale"], default_value = "linearizable")]
    consistency: String,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Set a key to a value.
    Put {
        /// The key to set.
        key: String,
        /// The new value of the key.
        value: String,
    },
    /// Print the value of a key, without escaping special characters.
    Get {
        /// The key to read.
        key: String,
        #[command(flatten)]
        fresh: Fresh,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: String,
    },
    /// Print the keys of a range and their values, with a tab between them.
    Scan {
        /// The first key of the range. Default: the first key in the database.
        #[arg(default_value = "")]
        start: String,
        /// The end of the range. This key itself is not printed.
        end: Option<String>,
        /// Print only keys after this one, to continue an earlier scan.
        #[arg(long)]
        after: Option<String>,
        /// The maximum number of keys to print.
        #[arg(long, default_value_t = 100)]
        limit: usize,
        #[command(flatten)]
        fresh: Fresh,
    },
    /// Print the status of the cluster, as one node sees it.
    Status,
    /// Print the status every second, until ctrl-c.
    Watch,
    /// Check whether the cluster has its configured redundancy, as one node sees it. If not, print
    /// the problems and fail.
    Health,
    /// Show or change the members of the cluster.
    #[command(subcommand)]
    Member(Member),
    /// Check the files and compare the replicas of all regions, while the cluster works. Fails
    /// unless all replicas answer, and are intact and equal.
    Verify,
    /// With placement: stop repairing and balancing regions, for example during maintenance.
    Pause,
    /// End a pause.
    Resume,
    /// With placement: turn the balancing of regions on or off. Repairs and removals of nodes
    /// continue.
    Balancing {
        /// The new state.
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Let regions continue that have mostly lost or damaged replicas. Shows the plan first. Writes
    /// that only these replicas had are lost.
    Recover {
        /// The ids of the nodes that are lost forever, separated by commas.
        #[arg(long, value_delimiter = ',')]
        lost: Vec<u64>,
        /// Let keys without any replica begin again without data, and remove their damaged files.
        /// Otherwise they stay unavailable.
        #[arg(long)]
        empty: bool,
        /// Do not ask for confirmation that the lost nodes will stay off.
        #[arg(long)]
        yes: bool,
    },
    /// Give up an unfinished restore. Its complete regions stay, and the keys of the others count
    /// as lost.
    AbandonRestore {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Copy all data into a file, while the cluster works. `almadia-store restore` starts a new
    /// cluster with this file.
    Backup {
        /// The file to write, a pipe, or `-` for the standard output.
        file: PathBuf,
        /// Replace the file even if it has the backup of another cluster, or other content.
        #[arg(long)]
        overwrite: bool,
    },
    /// Write all keys and values into a file, or to the standard output.
    ///
    /// Clients can change keys meanwhile, so use `backup` for a consistent copy. An existing file
    /// is replaced only by a complete export.
    ///
    /// A spreadsheet would run a text such as `=1+1`. So such a row of a table gets apostrophes,
    /// and `quoted` in the column `encoding`, or is written in base64. `import` reverses this.
    Export(Transfer),
    /// Set all keys that a file contains. Files that a spreadsheet program has saved are also
    /// accepted.
    ///
    /// A table needs the columns `key` and `value`, in any order. A row has at most 16 MiB. If a
    /// key occurs more than once, the last value counts, or the first with `--keep-existing`.
    ///
    /// At an invalid line, the import stops with its number, and has written the earlier lines.
    /// After any other error, repeat the whole import.
    Import {
        #[command(flatten)]
        transfer: Transfer,
        /// Set only keys that have no value. The rows of `salvage` never overwrite a value, even
        /// without this option.
        #[arg(long)]
        keep_existing: bool,
    },
}

#[derive(Subcommand, Debug)]
enum Member {
    /// List all members.
    List,
    /// Check whether these nodes can stop now. Fails if a region would lose its working majority.
    CanStop {
        /// The ids of the nodes that would be stopped at the same time.
        #[arg(required = true, value_delimiter = ',')]
        ids: Vec<u64>,
    },
    /// Add a node to the cluster. Start this node with `--join` before this command, or while the
    /// command waits.
    Add {
        /// The id of the new node.
        id: u64,
        /// The address at which the new node listens for other nodes. Needed only if its `--peers`
        /// names no other node.
        #[arg(long)]
        peer: Option<String>,
    },
    /// Replace a node by another one. The number of nodes stays the same during the change.
    Replace {
        /// The id of the old node.
        old: u64,
        /// The id of the new node.
        new: u64,
        /// The address at which the new node listens for other nodes. Needed only if its `--peers`
        /// names no other node.
        #[arg(long)]
        peer: Option<String>,
    },
    /// Remove a node from the cluster. With placement, its regions first move to other nodes. Stop
    /// this node afterwards.
    Remove {
        /// The id of the node.
        id: u64,
    },
}

impl Cli {
    /// Runs the command. Commands that do not end by themselves, such as `watch`, end when `stop`
    /// completes.
    pub(crate) async fn run(self, stop: impl Future<Output = ()>) -> Result<(), Failure> {
        let own = self.tls_cert.as_deref().zip(self.tls_key.as_deref());
        let tls = self
            .tls_ca
            .map(|ca| ClientTls::open(&ca, own))
            .transpose()
            .map_err(|error| format!("TLS: {error}"))?;
        let mut nodes = Nodes::new(self.node, tls, ANSWER_TIMEOUT);
        match self.command {
            Command::Put { key, value } => {
                let params = json!({ "key": encode(&key), "value": encode(&value) });
                nodes.write("put", params).await
            }
            Command::Delete { key } => nodes.write("delete", json!({ "key": encode(&key) })).await,
            Command::Get { key, fresh } => get(nodes, key, fresh.consistency).await,
            Command::Scan {
                start,
                end,
                after,
                limit,
                fresh,
            } => {
                // The next key after `after` is the same key with a zero byte at the end.
                let start = after.map_or(start.clone(), |after| start.max(after + "\0"));
                let params = json!({
                    "start": encode(&start),
                    "end": end.as_deref().map(encode),
                    "limit": limit,
                    "consistency": fresh.consistency,
                    "encoding": "base64",
                });
                print_pairs(&nodes.call("scan", &params).await?)
            }
            Command::Status => {
                let (address, status) = nodes.status().await?;
                print(&Seen::default().lines(&address, &status))
            }
            Command::Watch => {
                let nodes = nodes.again(STATUS_TIMEOUT);
                tokio::select! {
                    result = screen::watch(nodes) => result,
                    () = stop => Ok(()),
                }
            }
            Command::Verify => verify::run(nodes.again(LONG)).await,
            Command::Pause => nodes.call("cluster.pause", &json!({})).await.map(drop),
            Command::Resume => nodes.call("cluster.resume", &json!({})).await.map(drop),
            Command::Balancing { state } => {
                let params = json!({ "on": state == "on" });
                nodes.call("cluster.set_balancing", &params).await.map(drop)
            }
            Command::Recover { lost, empty, yes } => {
                regions::recover(nodes.again(LONG), &lost, empty, yes).await
            }
            Command::AbandonRestore { yes } => regions::abandon_restore(nodes, yes).await,
            Command::Health => health(nodes).await,
            Command::Member(member) => change_members(nodes, member).await,
            Command::Backup { file, overwrite } => {
                until(stop, &file, backup::back_up(nodes, &file, overwrite)).await
            }
            Command::Export(transfer) => {
                until(stop, &transfer.file.clone(), files::export(nodes, transfer)).await
            }
            Command::Import {
                transfer,
                keep_existing,
            } => files::import(nodes, transfer, keep_existing).await,
        }
    }
}

/// Runs work that has to remove its temporary file if the user interrupts it.
async fn until(
    stop: impl Future<Output = ()>,
    file: &Path,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    if output::is_stream(file) {
        // A pipe can block the work, so signals have to end the process.
        return work.await;
    }
    tokio::select! {
        result = work => result,
        () = stop => Err("interrupted".into()),
    }
}

/// Returns a name for numbered writes that no other client has.
fn new_client() -> String {
    format!("cli-{:032x}", rand::random::<u128>())
}

fn encode(text: &str) -> String {
    BASE64.encode(text)
}

fn decode(value: &Value) -> Result<Vec<u8>, Failure> {
    let text = value
        .as_str()
        .ok_or_else(|| unknown(&"a text is missing"))?;
    let decoded = BASE64.decode(text);
    decoded.map_err(|error| unknown(&error))
}

/// Returns a field that a result must have.
fn field<'a>(result: &'a Value, name: &str) -> Result<&'a Value, Failure> {
    result
        .get(name)
        .ok_or_else(|| unknown(&format!("`{name}` is missing")))
}

fn list<'a>(result: &'a Value, name: &str) -> Result<&'a [Value], Failure> {
    let list = field(result, name)?.as_array();
    list.map(Vec::as_slice)
        .ok_or_else(|| unknown(&format!("`{name}` is no list")))
}

/// Returns the pairs in the result of a scan, and the key at which the next scan begins.
fn page_of(result: &Value) -> Result<(&[Value], &Value), Failure> {
    Ok((list(result, "pairs")?, field(result, "next")?))
}

fn is_done(result: &Value) -> Result<(), Failure> {
    (result["done"] == true)
        .then_some(())
        .ok_or_else(|| unknown(&"the write is not confirmed"))
}

/// Returns the error message for an answer that has an unknown form.
fn unknown(error: &dyn std::fmt::Display) -> Failure {
    format!(
        "the node has sent an unknown answer; use the same version for the node and this program: {error}"
    )
    .into()
}

fn print(lines: &[String]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    for line in lines {
        writeln!(out, "{line}")?;
    }
    Ok(())
}

async fn get(mut nodes: Nodes, key: String, consistency: String) -> Result<(), Failure> {
    let params = json!({ "key": encode(&key), "consistency": consistency, "encoding": "base64" });
    let answer = nodes.call("get", &params).await?;
    if field(&answer, "value")?.is_null() {
        return Err(format!("there is no key {key:?}").into());
    }
    let mut value = decode(&answer["value"])?;
    value.push(b'\n');
    Ok(std::io::stdout().write_all(&value)?)
}

fn print_pairs(answer: &Value) -> Result<(), Failure> {
    let show = |value: &Value| -> Result<String, Failure> {
        Ok(printable(&String::from_utf8_lossy(&decode(value)?)))
    };
    let mut lines = Vec::new();
    let (pairs, next) = page_of(answer)?;
    for pair in pairs {
        lines.push(format!(
            "{}\t{}",
            show(&pair["key"])?,
            show(&pair["value"])?
        ));
    }
    print(&lines)?;
    if let Some(last) = pairs.last().filter(|_| !next.is_null()) {
        let (shown, last) = (show(&last["key"])?, decode(&last["key"])?);
        match String::from_utf8(last) {
            Ok(last) if !last.contains(char::is_control) => eprintln!(
                "there is more, from {shown} on; to continue, repeat the command with: --after '{}'",
                last.replace('\'', r"'\''")
            ),
            Ok(_) | Err(_) => {
                eprintln!("there is more, from {shown} on; to read all keys, use `export`");
            }
        }
    }
    Ok(())
}

async fn health(mut nodes: Nodes) -> Result<(), Failure> {
    let health = nodes.call("cluster.health", &json!({})).await?;
    let problems = list(&health, "problems")?.iter();
    let problems = problems.map(|it| it.as_str().unwrap_or_default().to_owned());
    let problems: Vec<String> = problems.collect();
    if !problems.is_empty() {
        return Err(problems.join("; ").into());
    }
    if health["ready"] != true {
        return Err("the node is not ready".into());
    }
    let free = health["disk_free_bytes"].as_u64().unwrap_or_default();
    print(&[format!("ok, {} MiB of disk space are free", free >> 20)])
}

async fn change_members(nodes: Nodes, member: Member) -> Result<(), Failure> {
    let mut nodes = nodes.again(LONG);
    let (method, params) = match member {
        Member::List => {
            let members = nodes.call("cluster.members", &json!({})).await?;
            let members = serde_json::from_value(field(&members, "members")?.clone());
            return print(&table::members(&members.map_err(|error| unknown(&error))?));
        }
        Member::CanStop { ids } => {
            let check = nodes
                .call("cluster.can_stop", &json!({ "nodes": ids }))
                .await?;
            let text = field(&check, "text")?.as_str().unwrap_or_default();
            let lines: Vec<String> = text.lines().map(printable).collect();
            return match check["safe"] == true {
                true => print(&lines),
                false => Err(lines.join("\n").into()),
            };
        }
        Member::Add { id, peer } => ("cluster.add_node", json!({ "node": id, "peer": peer })),
        Member::Replace { old, new, peer } => {
            let params = json!({ "old": old, "new": new, "peer": peer });
            ("cluster.replace_node", params)
        }
        Member::Remove { id } => {
            let members = nodes.call("cluster.members", &json!({})).await?;
            if members["members"][id.to_string()].is_null() {
                eprintln!(
                    "node {id} is not a member; if it was about to be added, this is cancelled"
                );
            }
            ("cluster.remove_node", json!({ "node": id }))
        }
    };
    eprintln!("this can take a long time, because the cluster may have to copy all data");
    let regions = regions::with_progress(nodes, method, &params).await?["regions"].as_u64();
    regions
        .map(drop)
        .ok_or_else(|| unknown(&"the change is not confirmed"))
}

/// The connections to the given nodes. Each request first goes to one node. If this node does not
/// answer, or answers with an error in [`ANOTHER_MAY`], the next node receives the request.
pub(crate) struct Nodes {
    clients: Vec<Client>,
    tls: Option<ClientTls>,
    /// The position of the node that has answered last. The next request goes to the same node.
    at: usize,
}

impl Nodes {
    fn new(addresses: Vec<String>, tls: Option<ClientTls>, timeout: Duration) -> Self {
        let clients = addresses.into_iter();
        let clients = clients.map(|address| Client::new(address, timeout).secured(tls.clone()));
        Self {
            clients: clients.collect(),
            tls,
            at: 0,
        }
    }

    /// Returns new connections to the same nodes. `timeout` applies to each answer.
    pub(crate) fn again(&self, timeout: Duration) -> Self {
        let addresses = self
            .clients
            .iter()
            .map(|client| client.address().to_owned());
        Self::new(addresses.collect(), self.tls.clone(), timeout)
    }

    /// Sends a write with a sequence number. Because of this number, the write is applied only
    /// once, even if several nodes receive it.
    pub(crate) async fn write(&mut self, method: &str, mut params: Value) -> Result<(), Failure> {
        params["encoding"] = "base64".into();
        params["client"] = new_client().into();
        params["sequence"] = 1.into();
        is_done(&self.call(method, &params).await?)
    }

    pub(crate) async fn call(&mut self, method: &str, params: &Value) -> Result<Value, Failure> {
        self.call_with(method, params, &ANOTHER_MAY).await
    }

    /// Asks the next node only after the errors with these codes.
    async fn call_with(
        &mut self,
        method: &str,
        params: &Value,
        codes: &[i64],
    ) -> Result<Value, Failure> {
        let mut reasons = Vec::new();
        for _ in 0..self.clients.len() {
            let client = &mut self.clients[self.at];
            match client.call(method, params.clone()).await {
                Ok(result) => return Ok(result),
                Err(CallError::Refused { code, message }) if codes.contains(&code) => {
                    reasons.push(format!("{}: {message}", client.address()));
                }
                Err(CallError::Refused { code, message }) => {
                    return Err(Refused { code, message }.into());
                }
                Err(error @ CallError::Unanswered(..)) => reasons.push(error.to_string()),
            }
            self.at = (self.at + 1) % self.clients.len();
        }
        Err(NoNode(reasons).into())
    }

    /// Returns the status, and the address of the node that has answered.
    async fn status(&mut self) -> Result<(String, Status), Failure> {
        let status = self.call("cluster.status", &json!({})).await?;
        let status = serde_json::from_value(status);
        let status = status.map_err(|error| unknown(&error))?;
        Ok((self.clients[self.at].address().to_owned(), status))
    }
}
