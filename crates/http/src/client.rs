//! The client: typed calls to a cluster of which it is no member.
//!
//! `connection` sends one request to one host. This module chooses the host, and repeats the
//! request. `leaders` knows the best host for each group. `releases` lets groups forget keys.
//! `watch` follows a query and `subscription` a feed, both through `events`.

pub(crate) mod connection;
mod events;
mod leaders;
mod releases;
mod subscription;
mod watch;

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use almadia_host::{Placeable, Service};
use bytes::Bytes;
use hyper::Method;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{sleep, timeout};

use self::connection::{Connector, Request, escape, read_all};
use self::leaders::Leaders;
use self::releases::Releases;
pub use self::subscription::RemoteSubscription;
pub use self::watch::RemoteWatch;
use crate::error::{Error, ErrorKind};
use crate::protocol::TIMEOUT;
use crate::protocol::{AGE, HOST_ID, KEY, LEADER, MESSAGE_PACK, RELEASED, to_equal_message_pack};

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The value of `Retry-After`. The client waits up to twice as long, so that its calls do not
/// return together.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(1);

/// A client of a cluster. It changes to another host by itself, and its clones share their
/// connections. It needs the runtime of Tokio.
///
/// A host that forwards a call names the id of the leader in the header `Almadia-Leader`. The
/// client then asks all its URLs for `/id` in the background, and sends further requests for that
/// group to the leader. So expect its connections on each host.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    connector: Connector,
    /// The position of the host that gets the next request for a group without a known leader.
    current: AtomicUsize,
    leaders: Mutex<Leaders>,
    releases: Mutex<Releases>,
    timeout: Duration,
    attempt_timeout: Duration,
}

/// The settings of a [`Client`].
#[derive(Clone)]
#[must_use = "there is no client before `build`"]
pub struct ClientBuilder {
    urls: Vec<String>,
    token: Option<String>,
    authority: Option<PathBuf>,
    is_insecure: bool,
    timeout: Duration,
    attempt_timeout: Duration,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("urls", &self.urls)
            .finish_non_exhaustive()
    }
}

impl ClientBuilder {
    /// Sets the token of the caller. URLs of other machines then need `https`.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Lets the token cross the network without encryption, to URLs with `http`. Use this only in a
    /// network that you trust.
    pub const fn insecure(mut self) -> Self {
        self.is_insecure = true;
        self
    }

    /// Accepts only the certificates that the authority in this PEM file has signed. Default: the
    /// authorities of the system.
    pub fn authority(mut self, file: impl Into<PathBuf>) -> Self {
        self.authority = Some(file.into());
        self
    }

    /// Sets the time after which a call gives up. Default: 30 seconds.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the time after which a call tries the next host. Default: 5 seconds.
    pub const fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// Creates the client. It connects only at its first call.
    ///
    /// # Errors
    ///
    /// If there is no URL, or if a URL, the token or the authority cannot be used. Also if the
    /// token would leave this machine without encryption, unless the client is
    /// [`insecure`](Self::insecure).
    pub fn build(self) -> Result<Client, Error> {
        Ok(Client(Arc::new(Shared {
            connector: Connector::new(
                &self.urls,
                self.token.as_deref(),
                self.authority.as_deref(),
                self.is_insecure,
            )?,
            // So the clients of many processes spread over the hosts.
            current: AtomicUsize::new(rand::random_range(0..self.urls.len())),
            leaders: Mutex::new(Leaders::new(self.urls.len())),
            releases: Mutex::default(),
            timeout: self.timeout,
            attempt_timeout: self.attempt_timeout,
        })))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client")
            .field(&self.0.connector.urls)
            .finish()
    }
}

impl Client {
    /// Creates a client with the default settings, for the hosts with these URLs.
    ///
    /// # Errors
    ///
    /// The same errors as [`ClientBuilder::build`].
    pub fn new(urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder(urls).build()
    }

    /// Returns the default settings of a client for the hosts with these URLs.
    pub fn builder(urls: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder {
            urls: urls.into_iter().map(Into::into).collect(),
            token: None,
            authority: None,
            is_insecure: false,
            timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(5),
        }
    }

    /// Returns the handle of the group with this name. This sends nothing.
    #[must_use]
    pub fn group<S>(&self, name: &str) -> RemoteGroup<S> {
        RemoteGroup {
            client: self.clone(),
            path: format!("/groups/{}", escape(name)),
            service: PhantomData,
        }
    }

    /// Lets the next requests avoid the host at this position.
    fn leave(&self, at: usize) {
        self.0.leaders.lock().set_host(at, None);
        let next = (at + 1) % self.0.connector.urls.len();
        _ = self.0.current.compare_exchange(at, next, Relaxed, Relaxed);
    }

    /// Records that the host at this position has passed a call to the leader of a group.
    fn follow(&self, at: usize, group: &str, leader: u64) {
        let (leaders, now) = (&self.0.leaders, Instant::now());
        if leaders.lock().passed_on(at, (group, leader), now) {
            for at in 0..self.0.connector.urls.len() {
                tokio::spawn(timeout(self.0.attempt_timeout, self.clone().identify(at)));
            }
        }
    }

    async fn identify(self, at: usize) -> Result<(), Error> {
        let response = self
            .0
            .connector
            .send(at, Request::new(Method::GET, HOST_ID));
        let id = id_in(&read_all(response.await?).await?);
        self.0.leaders.lock().set_host(at, id);
        Ok(())
    }

    /// Makes attempts on one host after the other, while they are unavailable. `attempt` gets the
    /// position of the host, and whether an earlier attempt may have been applied.
    async fn persist<T, F: Future<Output = Result<T, Error>>>(
        &self,
        group: &str,
        attempt: impl Fn(usize, bool) -> F,
    ) -> Result<T, Error> {
        let (
            Shared {
                connector, current, ..
            },
            start,
        ) = (&*self.0, Instant::now());
        let (hosts, mut pause, mut may_be_applied) = (connector.urls.len(), FIRST_PAUSE, false);
        let leader = self.0.leaders.lock().of(group);
        let (mut at, mut failures) = (leader.unwrap_or(current.load(Relaxed)), 0);
        loop {
            let left = self.0.timeout.saturating_sub(start.elapsed());
            let late =
                || Error::unavailable(format!("{} has not answered in time", connector.urls[at]));
            let mut doubt = Doubt(self, Some(at));
            let result = timeout(
                left.min(self.0.attempt_timeout),
                attempt(at, may_be_applied),
            )
            .await;
            doubt.1 = None;
            let error = match result.unwrap_or_else(|_| Err(late().maybe_applied(true))) {
                Ok(value) => return Ok(value),
                Err(error) => error.maybe_applied(may_be_applied),
            };
            if error.kind() != ErrorKind::Unavailable {
                // The cause can be this host or its proxy, such as another list of tokens.
                if leader == Some(at) && error.kind() != ErrorKind::Invalid {
                    self.leave(at);
                }
                return Err(error);
            }
            may_be_applied = error.may_be_applied();
            // Another host would pass the call to the same leader.
            let wait = if error.is_overloaded {
                OVERLOAD_PAUSE.mul_f64(rand::random_range(1.0..2.0))
            } else {
                self.leave(at);
                (at, failures) = ((at + 1) % hosts, failures + 1);
                if failures % hosts == 0 {
                    pause
                } else {
                    Duration::ZERO
                }
            };
            if start.elapsed() + wait >= self.0.timeout {
                return Err(error);
            }
            sleep(wait).await;
            pause = MAX_PAUSE.min(pause + wait);
        }
    }
}

/// Leaves the host of an attempt that is dropped. Callers with their own short timeout would
/// otherwise stay with a host that hangs.
struct Doubt<'a>(&'a Client, Option<usize>);

impl Drop for Doubt<'_> {
    fn drop(&mut self) {
        if let Some(at) = self.1 {
            self.0.leave(at);
        }
    }
}

/// The handle of one group in a [`Client`]. `S` is the type of its service.
pub struct RemoteGroup<S> {
    client: Client,
    path: String,
    service: PhantomData<fn() -> S>,
}

impl<S> Clone for RemoteGroup<S> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            path: self.path.clone(),
            service: PhantomData,
        }
    }
}

impl<S> fmt::Debug for RemoteGroup<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteGroup").field(&self.path).finish()
    }
}

fn id_in(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A value has at most 128 levels, and a variant with fields takes two levels of the format.
const MAX_LEVELS: usize = 2 * 128 + 4;

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let failed = |it| {
        Error::new(
            ErrorKind::Failed,
            format!("the result cannot be decoded: {it}. Check the type of the service"),
        )
    };
    // rmp-serde limits the levels of enums only if it reads them as maps. Each level needs a byte.
    if bytes.len() >= MAX_LEVELS {
        let mut levels = rmp_serde::Deserializer::from_read_ref(bytes);
        levels.set_max_depth(MAX_LEVELS);
        <IgnoredAny as serde::Deserialize>::deserialize(&mut levels).map_err(failed)?;
    }
    rmp_serde::from_slice(bytes).map_err(failed)
}

/// Encodes a command or a question, unless the server would decode another one.
fn encode<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Result<Bytes, Error> {
    to_equal_message_pack(value, ErrorKind::Invalid).map(Bytes::from)
}

impl<S> RemoteGroup<S> {
    fn request(&self, route: &str, body: &Bytes) -> Request {
        Request::new(Method::POST, format!("{}/{route}", self.path))
            .with(MESSAGE_PACK, body.clone())
    }
}

impl<S: Service> RemoteGroup<S> {
    /// Applies a command once, and returns its reply.
    ///
    /// After a failure of a host or of a connection, the call repeats the command under the same
    /// random key. It stops if the group may have forgotten that key. If you drop the future, the
    /// command may still be applied later. To repeat it then, use [`call_once`](Self::call_once).
    ///
    /// # Errors
    ///
    /// [`Error::may_be_applied`] returns whether the command may have had an effect.
    pub async fn call(&self, command: S::Command) -> Result<S::Reply, Error> {
        let key = format!("{:032x}", rand::random::<u128>());
        let was_repeated = AtomicBool::new(false);
        let released = self.client.0.releases.lock().take(&self.path);
        let call = self.call_with_key(&key, command, Some(&released), &was_repeated);
        let reply = call.await?;
        if !was_repeated.into_inner() {
            self.client.0.releases.lock().add(&self.path, key);
        }
        Ok(reply)
    }

    /// Like [`call`](Self::call), with your own key of visible ASCII characters. Later calls with
    /// this key return the first reply, while the group
    /// [keeps](almadia_host::HostBuilder::keep_keys) it. With another command, they return an
    /// error of the kind [`Conflict`](ErrorKind::Conflict).
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call).
    pub async fn call_once(&self, key: &str, command: S::Command) -> Result<S::Reply, Error> {
        self.call_with_key(key, command, None, &AtomicBool::new(false))
            .await
    }

    /// Repeats a command under this key, and notes whether it did so after an attempt that may
    /// still arrive. With `released`, the caller may release this key too.
    async fn call_with_key(
        &self,
        key: &str,
        command: S::Command,
        released: Option<&str>,
        was_repeated: &AtomicBool,
    ) -> Result<S::Reply, Error> {
        let (body, first) = (encode(&command)?, Instant::now());
        let reply = self.client.persist(&self.path, |at, is_retry| {
            was_repeated.fetch_or(is_retry, Relaxed);
            let Shared {
                timeout,
                attempt_timeout,
                ..
            } = *self.client.0;
            let left = timeout.saturating_sub(first.elapsed()).min(attempt_timeout);
            let mut request = self
                .request("call", &body)
                .header(KEY, key)
                .header(TIMEOUT, u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
            let released = released.filter(|_| !is_retry);
            if let Some(keys) = released {
                request = request.header(RELEASED, keys);
            }
            if is_retry {
                request = request.header(AGE, first.elapsed().as_millis() + 1);
            }
            async move {
                let response = self.client.0.connector.send(at, request).await;
                // The group could not tell whether this key was released. A retry says that it was not.
                let response = response.map_err(|error| {
                    match released.is_some() && error.kind() == ErrorKind::KeyForgotten {
                        true => Error::unavailable(error).maybe_applied(true),
                        false => error,
                    }
                })?;
                let leader = response.headers().get(LEADER);
                if let Some(leader) = leader.and_then(|it| id_in(it.as_bytes())) {
                    self.client.follow(at, &self.path, leader);
                }
                read_all(response).await
            }
        });
        decode(&reply.await?).map_err(|it| it.maybe_applied(true))
    }
}

impl<S: Placeable> RemoteGroup<S> {
    /// Returns the answer to a query. The state contains every command whose call had returned
    /// before this one began.
    ///
    /// # Errors
    ///
    /// If there is no such group, if the query is refused, or if no host answers in time.
    pub async fn query(&self, question: S::Question) -> Result<S::Answer, Error> {
        let body = encode(&question)?;
        let answer = self.client.persist(&self.path, |at, _| {
            let request = self.request("query", &body);
            async move { read_all(self.client.0.connector.send(at, request).await?).await }
        });
        decode(&answer.await.map_err(Error::unapplied)?)
    }

    /// Returns a watch for the answer to a query.
    pub fn watch(&self, question: S::Question) -> RemoteWatch<S> {
        RemoteWatch::new(self.clone(), encode(&question))
    }
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[derive(serde::Serialize, serde::Deserialize)]
    enum Filter {
        All,
        Not(Box<Self>),
    }

    #[test]
    fn a_deep_result_is_an_error() {
        let nested = |count| [&b"\x81\xa3Not".repeat(count), &b"\xa3All"[..]].concat();
        assert!(decode::<Filter>(&nested(128)).is_ok());
        assert!(decode::<Filter>(&nested(200_000)).is_err());
    }
}
