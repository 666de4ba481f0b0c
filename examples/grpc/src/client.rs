//! A client that finds the leader. It never retries a write that may have taken effect.

use std::time::{Duration, Instant};

use tonic::transport::Channel;

use crate::rpc::{Operation, Outcome, Reply, Request, endpoint, store_client::StoreClient};

const RETRY_TIME: Duration = Duration::from_secs(15);

/// Sends a request to these nodes in turn, and to the leader that they name. Returns the last
/// reply if the request has not succeeded in time.
pub async fn call(addresses: &[String], operation: &Operation) -> Reply {
    if let Some(error) = addresses.iter().find_map(|it| endpoint(it).err()) {
        return Reply::failed(Outcome::Invalid, error);
    }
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
        let request = Request::from(operation.clone());
        // gRPC would end a call above 4 MiB like one whose connection has failed.
        if let Err(reply) = request.check() {
            return reply;
        }
        let mut client = match self.connect().await {
            Ok(client) => client,
            Err(reply) => return reply,
        };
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

    async fn connect(&mut self) -> Result<StoreClient<Channel>, Reply> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }
        let endpoint = endpoint(&self.address).map_err(|it| Reply::failed(Outcome::Invalid, it))?;
        match endpoint.timeout(Duration::from_secs(10)).connect().await {
            Ok(channel) => Ok(StoreClient::new(channel)),
            Err(error) => Err(Reply::failed(
                Outcome::Retry,
                format!("{:#}", anyhow::Error::new(error)),
            )),
        }
    }
}
