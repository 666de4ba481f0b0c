//! Creates and starts a node, and passes the calls of peers and clients to its run loop.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem};

use almadia::{ConfState, LogId, Message, NodeId, Snapshot};
use almadia_proto::Decode;
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Server;
use tonic::{Response, Status, Streaming};

use crate::log::Log;
use crate::node::{Input, Node};
use crate::rpc::store_server::{Store, StoreServer};
use crate::rpc::{Chunk, Delivered, Member, Outcome, Reply, Request, endpoint};
use crate::state::State;

/// A message has either the state with its members, or about 1 MiB of entries.
const EXTRA_MESSAGE_BYTES: u64 = 4 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct Limits {
    /// The leader refuses puts above this size of all keys and values. It also limits the snapshots
    /// that a node receives, so it must be the same on all nodes.
    pub max_state_bytes: u64,
    /// A node stops if no write ends in this time. Otherwise its queues would grow without a limit.
    pub write_timeout: Duration,
}

impl Limits {
    pub const DEFAULT: Self = Self {
        max_state_bytes: 1 << 30,
        write_timeout: Duration::from_secs(60),
    };
}

/// The facts about a node that never change. They are stored in its log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Identity {
    /// A name that no other cluster has.
    #[prost(string, tag = 1)]
    pub cluster: String,
    #[prost(uint64, tag = 2)]
    pub id: u64,
    #[prost(string, tag = 3)]
    pub address: String,
}

pub(crate) fn node_id(id: u64) -> Result<NodeId> {
    NodeId::new(id).context("node ids start at 1")
}

/// Creates the directory of a new node. `serve` never does this: a node that has lost its disk has
/// forgotten its votes, so it must not return under its old id.
///
/// `founders` has the addresses of the first voters, and must be the same on all of them. It is
/// empty for a node that joins later.
pub fn create(
    directory: &Path,
    cluster: &str,
    own: Member,
    founders: &BTreeMap<u64, String>,
) -> Result<()> {
    let Member { id, address } = own;
    let is_founder = founders.get(&id) == Some(&address);
    ensure!(is_founder || founders.is_empty(), "node {id} is no founder");
    node_id(id)?;
    for address in founders.values().chain([&address]) {
        endpoint(address)?;
    }
    let voters: Result<Vec<_>> = founders.keys().copied().map(node_id).collect();
    let state = State {
        addresses: founders.clone(),
        ..State::default()
    };
    let first = Snapshot {
        last_included: LogId::ZERO,
        conf_state: ConfState::of_voters(voters?),
        data: state.encode_to_vec().into(),
    };
    let identity = Identity {
        cluster: cluster.into(),
        id,
        address,
    };
    fs::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    Log::create(directory, &identity.encode_to_vec(), &first)
}

/// Runs a node until it fails, or until `shutdown` ends. The run loop reads from the disk, so await
/// this in `main`, which has a thread of its own.
pub async fn serve(
    log: Arc<Log>,
    limits: Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<()> {
    // redb rejects a value above 3 GiB.
    ensure!(
        limits.max_state_bytes <= 2 << 30,
        "max_state_bytes is above 2 GiB"
    );
    let identity = Arc::new(Identity::decode(log.identity()?)?);
    let (inputs, queue) = mpsc::channel(1024);
    let node = Node::start(log, &identity, limits, inputs.clone())?;
    let address = identity.address.parse()?;
    let service = Service {
        identity,
        inputs: inputs.clone(),
        max_message_bytes: limits.max_state_bytes + EXTRA_MESSAGE_BYTES,
    };
    let has_ended = async move { inputs.closed().await };
    let server = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .serve_with_shutdown(address, StoreServer::new(service), has_ended);
    let mut server = tokio::spawn(server);
    let mut run = pin!(node.run(queue, shutdown));
    let result = tokio::select! {
        result = &mut run => result,
        // The server ends without an error only after the loop has closed its queue.
        result = &mut server => {
            result?.context("cannot listen")?;
            return run.await;
        }
    };
    // The last replies are still on their way.
    drop(tokio::time::timeout(Duration::from_secs(1), &mut server).await);
    server.abort();
    result
}

struct Service {
    identity: Arc<Identity>,
    inputs: mpsc::Sender<Input>,
    max_message_bytes: u64,
}

#[tonic::async_trait]
impl Store for Service {
    async fn call(&self, request: tonic::Request<Request>) -> Result<Response<Reply>, Status> {
        let request = request.into_inner();
        if let Err(reply) = request.check() {
            return Ok(reply.into());
        }
        let operation = request.operation.expect("it is checked");
        let (caller, reply) = oneshot::channel();
        let input = Input::Request(operation, caller);
        if self.inputs.try_send(input).is_err() {
            return Ok(
                Reply::failed(Outcome::Retry, "the node is overloaded or has stopped").into(),
            );
        }
        // A replaced leader may never learn what has become of its entries.
        let reply = match tokio::time::timeout(REQUEST_TIMEOUT, reply).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Reply::failed(Outcome::Unknown, "there was no result in time"),
        };
        Ok(reply.into())
    }

    async fn deliver(
        &self,
        request: tonic::Request<Streaming<Chunk>>,
    ) -> Result<Response<Delivered>, Status> {
        let (mut chunks, mut bytes) = (request.into_inner(), Vec::new());
        let stopped = || Status::unavailable("the node has stopped");
        while let Some(chunk) = tokio::select! {
            chunk = chunks.message() => chunk?,
            () = self.inputs.closed() => return Err(stopped()),
        } {
            if chunk.cluster != self.identity.cluster {
                eprintln!(
                    "{} belongs to the cluster {:?}",
                    chunk.sender, chunk.cluster
                );
                return Err(Status::permission_denied("this is another cluster"));
            }
            if (bytes.len() + chunk.bytes.len()) as u64 > self.max_message_bytes {
                return Err(Status::resource_exhausted(
                    "the message is above max_state_bytes",
                ));
            }
            bytes.extend_from_slice(&chunk.bytes);
            // A stream can end at any point, so only this mark shows that a message is complete.
            if chunk.is_last {
                let message = Message::decode(mem::take(&mut bytes).into())
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                let input = Input::Message(message, chunk.sender);
                let queued = self.inputs.send(input).await;
                queued.map_err(|_| stopped())?;
            }
        }
        match bytes.is_empty() {
            true => Ok(Response::new(())),
            false => Err(Status::data_loss("the last message is incomplete")),
        }
    }
}
