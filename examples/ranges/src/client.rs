//! Finds the machine for a request, and retries only when that is safe.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::Bound::{Included, Unbounded};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::protocol::{
    Action, CLIENT, MAX_PAIR_BYTES, Reply, Request, Route, TIMEOUT, address, connect, exchange,
};
use crate::random;

/// A call begins no further attempt after this time.
const DEADLINE: Duration = Duration::from_secs(30);

/// The reason why a call has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failed {
    /// The call may have had its effect, or may still have it.
    #[error("the outcome is unknown; a second write could undo a later one of another client")]
    Unknown,
    /// The call had no effect.
    #[error("the range is unavailable; try again")]
    Unavailable,
    /// The call can never succeed.
    #[error("the request is invalid: {0}")]
    Invalid(String),
}

/// A client with one call at a time. Each call can end with [`Failed`].
#[derive(Debug, Default)]
pub struct Client {
    addresses: Vec<SocketAddr>,
    /// The idle connections, with the time of their last use.
    connections: HashMap<u32, (TcpStream, Instant)>,
    /// The known routes by their first keys. They do not overlap.
    routes: BTreeMap<String, Route>,
}

#[expect(clippy::missing_errors_doc, reason = "`Failed` describes them")]
impl Client {
    /// Returns a client for the machines 1, 2, 3 and so on.
    #[must_use]
    pub fn new(addresses: Vec<SocketAddr>) -> Self {
        Self {
            addresses,
            ..Self::default()
        }
    }

    /// Reads a key linearizably, on any replica of its range.
    pub async fn get(&mut self, key: &str) -> Result<Option<String>, Failed> {
        let Reply::Value(value) = self.call(key, Action::Get).await? else {
            return Err(Failed::Unknown);
        };
        Ok(value)
    }

    /// Writes a key, or deletes it. The key and the value may have 64 KiB together.
    pub async fn put(&mut self, key: &str, value: Option<&str>) -> Result<(), Failed> {
        self.call(key, Action::Put(value.map(Into::into)))
            .await
            .map(drop)
    }

    /// Asks the leader of the range of a key for its route.
    pub async fn locate(&mut self, key: &str) -> Result<Route, Failed> {
        let Reply::Route(route) = self.call(key, Action::Locate).await? else {
            return Err(Failed::Unknown);
        };
        Ok(route)
    }

    /// Moves a replica of the range of a key. A second call continues an interrupted move.
    pub async fn move_range(&mut self, key: &str, from: u32, to: u32) -> Result<(), Failed> {
        self.call(key, Action::Move { from, to }).await.map(drop)
    }

    async fn call(&mut self, key: &str, action: Action) -> Result<Reply, Failed> {
        let value = if let Action::Put(Some(it)) = &action {
            it.len()
        } else {
            0
        };
        if key.len() + value > MAX_PAIR_BYTES {
            return Err(Failed::Invalid(
                "the key and the value exceed 64 KiB".into(),
            ));
        }
        let (is_read, is_write) = (
            matches!(action, Action::Get),
            matches!(action, Action::Put(_)),
        );
        let mut request = Request {
            key: key.into(),
            epoch: 0,
            action,
        };
        let (began, mut backoff, mut failed) = (Instant::now(), 0, Failed::Unavailable);
        while began.elapsed() < DEADLINE {
            let route = self.route(key);
            request.epoch = route.as_ref().map_or(0, |it| it.range.epoch);
            match self.send(self.choose(route, is_read), &request).await {
                Reply::Retry(Some(route)) => self.learn(route),
                Reply::Retry(None) => self.forget(key),
                // The first attempt can still commit, so a retry could write twice.
                Reply::Unknown if is_write => {
                    self.forget(key);
                    return Err(Failed::Unknown);
                }
                Reply::Unknown => {
                    self.forget(key);
                    failed = Failed::Unknown;
                }
                Reply::Invalid(reason) => return Err(Failed::Invalid(reason)),
                reply @ (Reply::Done | Reply::Value(_) | Reply::Route(_) | Reply::Chunk(_)) => {
                    return Ok(reply);
                }
            }
            sleep(Duration::from_millis(backoff)).await;
            backoff = (2 * backoff + 1).min(100);
        }
        Err(failed)
    }

    fn route(&self, key: &str) -> Option<&Route> {
        let mut earlier = self.routes.range::<str, _>((Unbounded, Included(key)));
        earlier
            .next_back()
            .map(|it| it.1)
            .filter(|it| it.range.contains(key))
    }

    fn choose(&self, route: Option<&Route>, is_read: bool) -> u32 {
        let any = |count: usize| random() as usize % count.max(1);
        let leader = route.and_then(|it| it.leader).filter(|_| !is_read);
        let replica = route.and_then(|it| it.machines.get(any(it.machines.len())).copied());
        leader
            .or(replica)
            .unwrap_or(any(self.addresses.len()) as u32 + 1)
    }

    /// Keeps a route, unless a lagging replica has sent one from before a known split.
    fn learn(&mut self, new: Route) {
        let mut is_stale = false;
        for old in self.routes.values_mut() {
            if old.range.overlaps(&new.range) && old.range.epoch > new.range.epoch {
                (is_stale, old.leader) = (true, None);
            }
        }
        if !is_stale {
            self.routes.retain(|_, old| !old.range.overlaps(&new.range));
            self.routes.insert(new.range.start.clone(), new);
        }
    }

    fn forget(&mut self, key: &str) {
        self.routes.retain(|_, it| !it.range.contains(key));
    }

    async fn send(&mut self, machine: u32, request: &Request) -> Reply {
        // On a connection that the server has closed, a write would end as unknown.
        let is_open = |(stream, used): &(TcpStream, Instant)| {
            let read = stream.try_read(&mut [0]);
            used.elapsed() < TIMEOUT / 2 && read.is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
        };
        let stream = match self.connections.remove(&machine).filter(is_open) {
            Some((stream, _)) => Ok(stream),
            None => async { connect(address(&self.addresses, machine)?, CLIENT).await }.await,
        };
        let Ok(mut stream) = stream else {
            return Reply::Retry(None);
        };
        let Ok(reply) = exchange(&mut stream, request).await else {
            return Reply::Unknown;
        };
        self.connections.insert(machine, (stream, Instant::now()));
        reply
    }
}
