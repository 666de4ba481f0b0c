//! Sends Raft messages without blocking the run loop. `server.rs` receives them.
//!
//! Each peer has one stream for the usual messages. Each snapshot has a connection of its own, so
//! that heartbeats do not wait behind it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use almadia::{Body, Message, SnapshotStatus};
use almadia_proto::Encode;
use anyhow::Result;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;

use crate::node::Input;
use crate::rpc::{Chunk, endpoint, store_client::StoreClient};
use crate::server::Identity;

/// By default, gRPC refuses messages above 4 MiB.
const CHUNK_BYTES: usize = 1 << 20;

pub struct Transport {
    identity: Arc<Identity>,
    inputs: mpsc::Sender<Input>,
    /// The queue and the task of each stream, by address.
    links: HashMap<String, (mpsc::Sender<Chunk>, JoinHandle<()>)>,
}

impl Transport {
    pub fn new(identity: Arc<Identity>, inputs: mpsc::Sender<Input>) -> Self {
        Self {
            identity,
            inputs,
            links: HashMap::new(),
        }
    }

    /// Returns `false` if the message was dropped, because the peer is slow or unreachable.
    pub fn send(&mut self, address: &str, message: Message) -> bool {
        if matches!(message.body, Body::InstallSnapshot(_)) {
            self.send_snapshot(address.to_owned(), message);
            return true;
        }
        if self
            .links
            .get(address)
            .is_none_or(|(_, task)| task.is_finished())
        {
            let (queue, chunks) = mpsc::channel(1024);
            let to = address.to_owned();
            let task = tokio::spawn(async move {
                // Until this task ends, `send` drops messages and does not connect again.
                drop(deliver(&to, ReceiverStream::new(chunks)).await);
                tokio::time::sleep(Duration::from_millis(100)).await;
            });
            self.links.insert(address.to_owned(), (queue, task));
        }
        // The queue takes all chunks of a message or none, or the receiver would mix two messages.
        let chunks = chunks(&self.identity, &message);
        let Ok(places) = self.links[address].0.try_reserve_many(chunks.len()) else {
            return false;
        };
        places
            .zip(chunks)
            .for_each(|(place, chunk)| place.send(chunk));
        true
    }

    fn send_snapshot(&self, address: String, message: Message) {
        let (identity, inputs) = (self.identity.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let chunks = tokio_stream::iter(chunks(&identity, &message));
            let status = match deliver(&address, chunks).await {
                Ok(()) => SnapshotStatus::Delivered,
                Err(error) => {
                    eprintln!("cannot send a snapshot to {address}: {error:#}");
                    // The leader sends the next one soon after the report.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    SnapshotStatus::Failed
                }
            };
            drop(inputs.send(Input::SnapshotSent(message.to, status)).await);
        });
    }

    /// Closes each stream after its queued messages. The next message opens it again.
    pub fn close_streams(&mut self) {
        self.links.clear();
    }
}

fn chunks(identity: &Identity, message: &Message) -> Vec<Chunk> {
    let (mut rest, mut chunks) = (message.encode(), Vec::new());
    while !rest.is_empty() {
        chunks.push(Chunk {
            cluster: identity.cluster.clone(),
            sender: identity.address.clone(),
            bytes: rest.split_to(rest.len().min(CHUNK_BYTES)),
            is_last: rest.is_empty(),
        });
    }
    chunks
}

async fn deliver(address: &str, chunks: impl Stream<Item = Chunk> + Send + 'static) -> Result<()> {
    StoreClient::new(endpoint(address)?.connect().await?)
        .deliver(chunks)
        .await?;
    Ok(())
}
