//! The messages of the gRPC service that `build.rs` describes.

use std::net::SocketAddr;
use std::time::Duration;

use almadia::{Bytes, LogIndex, ReadDropped};
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use tonic::transport::Endpoint;

include!(concat!(env!("OUT_DIR"), "/store.Store.rs"));

pub const MAX_REQUEST_BYTES: usize = 256 << 10;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    #[prost(oneof = "Operation", tags = "1, 2, 3, 4, 5")]
    pub operation: Option<Operation>,
}

impl Request {
    /// Returns the reply to a request that no node accepts.
    pub fn check(&self) -> Result<(), Reply> {
        match self.operation.is_some() && self.encoded_len() <= MAX_REQUEST_BYTES {
            true => Ok(()),
            false => Err(Reply::failed(
                Outcome::Invalid,
                "the request is empty or too large",
            )),
        }
    }
}

impl From<Operation> for Request {
    fn from(operation: Operation) -> Self {
        let operation = Some(operation);
        Self { operation }
    }
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Operation {
    #[prost(string, tag = 1)]
    Get(String),
    #[prost(message, tag = 2)]
    Put(Put),
    #[prost(message, tag = 3)]
    AddLearner(Member),
    #[prost(uint64, tag = 4)]
    Promote(u64),
    #[prost(uint64, tag = 5)]
    Remove(u64),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Put {
    #[prost(string, tag = 1)]
    pub key: String,
    /// `None` deletes the key.
    #[prost(string, optional, tag = 2)]
    pub value: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Member {
    #[prost(uint64, tag = 1)]
    pub id: u64,
    #[prost(string, tag = 2)]
    pub address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Outcome {
    /// The request may have taken effect, or may do so later.
    Unknown = 0,
    Done = 1,
    /// The request will never take effect, so it is safe to send it again.
    Retry = 2,
    /// The request is wrong, and has no effect.
    Invalid = 3,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Reply {
    #[prost(enumeration = "Outcome", tag = 1)]
    pub outcome: i32,
    /// The value that a read has found, or the reason for an outcome other than `Done`.
    #[prost(string, optional, tag = 2)]
    pub text: Option<String>,
    /// The address of the leader, if the node has refused a proposal and knows the leader.
    #[prost(string, optional, tag = 3)]
    pub leader: Option<String>,
}

impl Reply {
    pub fn done(value: Option<String>) -> Self {
        Self {
            outcome: Outcome::Done.into(),
            text: value,
            leader: None,
        }
    }

    /// Returns this result of a proposal, or the reason why there is none.
    pub fn if_applied(&self, outcome: almadia::Outcome) -> Self {
        use almadia::Outcome::{Applied, Dropped, Unknown};
        match outcome {
            Applied => self.clone(),
            Dropped => Self::failed(Outcome::Retry, "another leader has replaced the entry"),
            Unknown => Self::failed(Outcome::Unknown, "a snapshot has replaced the entry"),
        }
    }

    pub fn of_read(outcome: Result<LogIndex, ReadDropped>, value: Option<&String>) -> Self {
        match outcome {
            Ok(_) => Self::done(value.cloned()),
            Err(dropped) => Self::failed(Outcome::Retry, dropped),
        }
    }

    pub fn failed(outcome: Outcome, reason: impl ToString) -> Self {
        Self {
            outcome: outcome.into(),
            text: Some(reason.to_string()),
            leader: None,
        }
    }
}

/// A part of an encoded Raft message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Chunk {
    #[prost(string, tag = 1)]
    pub cluster: String,
    /// The address of the sender, for a receiver that does not know this member yet.
    #[prost(string, tag = 2)]
    pub sender: String,
    #[prost(bytes = "bytes", tag = 3)]
    pub bytes: Bytes,
    #[prost(bool, tag = 4)]
    pub is_last: bool,
}

pub type Delivered = ();

/// Returns the settings for a connection to an address such as `127.0.0.1:7001`.
pub fn endpoint(address: &str) -> Result<Endpoint> {
    let socket: SocketAddr = address
        .parse()
        .with_context(|| format!("{address:?} is not an IP address with a port"))?;
    let is_reachable = !socket.ip().is_unspecified() && socket.port() != 0;
    ensure!(is_reachable, "no peer can connect to {address}");
    // Without pings, a stream to a machine that has lost its power would stay open for minutes.
    Ok(Endpoint::from_shared(format!("http://{socket}"))?
        .connect_timeout(Duration::from_secs(2))
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(10)))
}
