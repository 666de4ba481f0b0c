//! A client that finds the leader. It never retries a write that may have taken effect.

use std::time::{Duration, Instant};

use anyhow::Result;
use tonic::transport::Channel;

use crate::rpc::{Operation, Outcome, Reply, Request, endpoint, store_client::StoreClient};

const RETRY_TIME: Duration = Duration::from_secs(15);

/// Sends a request to these nodes in turn, and to the leader that they name. Returns the last
/// reply if the request has not succeeded in time.
pub async fn call(addresses: &[String], operation: &Operation) -> Reply {
    let deadline = Instant::now() + RETRY_TIME;
    for address in addresses.iter().cycle() {
        let mut reply = Connection::new(address).call(operation).await;
        if let (Outcome::Retry, Some(leader)) = (reply.outcome(), &reply.leader) {
            reply = Connection::new(leader).call(operation).await;
        }
        if reply.outcome() != Outcome::Retry || Instant::now() > deadline {
            return reply;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Reply::failed(Outcome::Invalid, "no address was given")
}

/// A connection to one node, which is opened when it is needed.
pub struct Connection {
    address: String,
    client: Option<StoreClient<Channel>>,
}

impl Connection {
    pub fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            client: None,
        }
    }

    /// Sends a request once.
    pub async fn call(&mut self, operation: &Operation) -> Reply {
        let mut client = match self.connect().await {
            Ok(client) => client,
            Err(error) => return Reply::failed(Outcome::Retry, format!("{error:#}")),
        };
        let request = Request::from(operation.clone());
        let mut reply = match client.call(request).await {
            Ok(reply) => {
                self.client = Some(client);
                reply.into_inner()
            }
            // The request may have reached the node before the connection failed.
            Err(status) => Reply::failed(Outcome::Unknown, status),
        };
        if reply.outcome() == Outcome::Unknown && matches!(operation, Operation::Get(_)) {
            reply.set_outcome(Outcome::Retry);
        }
        reply
    }

    async fn connect(&mut self) -> Result<StoreClient<Channel>> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }
        let endpoint = endpoint(&self.address)?.timeout(Duration::from_secs(10));
        Ok(StoreClient::new(endpoint.connect().await?))
    }
}
