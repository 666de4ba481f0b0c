//! Creates and starts a node, and passes the calls of peers and clients to its run loop.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem};

use almadia::{ConfState, LogId, Message, NodeId, Snapshot};
use almadia_proto::Decode;
use anyhow::{Context, Result, bail, ensure};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Server;
use tonic::{Response, Status, Streaming};

use crate::log::Log;
use crate::node::{Input, Node};
use crate::rpc::store_server::{Store, StoreServer};
use crate::rpc::{Chunk, Delivered, Member, Outcome, Reply, Request, endpoint};
use crate::state::State;

const MAX_REQUEST_BYTES: usize = 256 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Runs a node until it fails. The run loop reads from the disk, so await this in `main`, which
/// has a thread of its own.
pub async fn serve(log: Arc<Log>) -> Result<()> {
    let identity = Arc::new(Identity::decode(log.identity()?)?);
    let (inputs, queue) = mpsc::channel(1024);
    let node = Node::start(log, &identity, inputs.clone())?;
    let server = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .serve(
            identity.address.parse()?,
            StoreServer::new(Service { identity, inputs }),
        );
    tokio::select! {
        result = node.run(queue) => result,
        result = tokio::spawn(server) => {
            result?.context("cannot listen")?;
            bail!("the server has ended")
        }
    }
}

struct Service {
    identity: Arc<Identity>,
    inputs: mpsc::Sender<Input>,
}

#[tonic::async_trait]
impl Store for Service {
    async fn call(&self, request: tonic::Request<Request>) -> Result<Response<Reply>, Status> {
        let fits = request.get_ref().encoded_len() <= MAX_REQUEST_BYTES;
        let Some(operation) = request.into_inner().operation.filter(|_| fits) else {
            let reason = "the request is empty or too large";
            return Ok(Reply::failed(Outcome::Invalid, reason).into());
        };
        let (caller, reply) = oneshot::channel();
        let input = Input::Request(operation, caller);
        if self.inputs.try_send(input).is_err() {
            return Ok(Reply::failed(Outcome::Retry, "the node is overloaded").into());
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
        while let Some(chunk) = chunks.message().await? {
            if chunk.cluster != self.identity.cluster {
                eprintln!(
                    "{} belongs to the cluster {:?}",
                    chunk.sender, chunk.cluster
                );
                return Err(Status::permission_denied("this is another cluster"));
            }
            bytes.extend_from_slice(&chunk.bytes);
            // A stream can end at any point, so only this mark shows that a message is complete.
            if chunk.is_last {
                let message = Message::decode(mem::take(&mut bytes).into())
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                let input = Input::Message(message, chunk.sender);
                let queued = self.inputs.send(input).await;
                queued.map_err(|_| Status::unavailable("the node has stopped"))?;
            }
        }
        match bytes.is_empty() {
            true => Ok(Response::new(())),
            false => Err(Status::data_loss("the last message is incomplete")),
        }
    }
}
