//! The interface of a node of `almadia-store` to its clients: HTTP, JSON-RPC, the methods for keys,
//! the dashboard and the metrics.
//!
//! The current server and the server of the first release both use this crate. During an upgrade
//! from the first release, each node changes from the old server to the current one. The interface
//! for clients stays the same. Each server implements [`Database`], and calls [`http::serve`].

pub mod api;
pub mod client;
pub mod disk;
pub mod http;
pub mod keys;
pub mod metrics;
pub mod telemetry;
pub mod tls;

use std::future::Future;
use std::sync::Arc;

use serde_json::Value;

use self::api::RpcError;
use self::keys::{Consistency, Outcome, Pair, ServiceError, Session, Write};
use self::metrics::Region;

/// The database of a node. Each server implements this trait to answer the requests of clients.
pub trait Database: Send + Sync + 'static {
    /// The names of all JSON-RPC methods, except for the methods that read and write keys.
    const METHODS: &'static [&'static str];

    /// Returns the id of this node.
    fn node(&self) -> u64;

    /// Changes keys of one region. Carries out either all writes or none of them.
    fn write(
        &self,
        session: Option<Session>,
        writes: Vec<Write>,
    ) -> impl Future<Output = Result<Outcome, ServiceError>> + Send;

    /// Returns the value of a key.
    fn get(
        &self,
        key: &[u8],
        consistency: Consistency,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, ServiceError>> + Send;

    /// Returns the pairs of a range in order, but at most `limit` of them. The range begins with
    /// the key `start`, and ends before the key `end`. Also returns the key at which the next scan
    /// has to continue.
    fn scan(
        self: &Arc<Self>,
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        limit: usize,
        consistency: Consistency,
    ) -> impl Future<Output = Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError>> + Send;

    /// Calls the method with this name, which is one of [`METHODS`](Self::METHODS). `params`
    /// contains its parameters in JSON.
    fn call(
        &self,
        method: &str,
        params: &str,
    ) -> impl Future<Output = Result<Value, RpcError>> + Send;

    /// Returns the problems that an operator has to solve. The list is empty if the cluster has its
    /// configured redundancy.
    fn problems(&self) -> Vec<String>;

    /// Returns why clients should ask another node. The list is empty if this node can serve.
    fn why_not_ready(&self) -> impl Future<Output = Vec<String>> + Send {
        async { self.problems() }
    }

    /// Returns the regions on this node, for the metrics.
    fn regions(&self) -> Vec<Region>;
}
