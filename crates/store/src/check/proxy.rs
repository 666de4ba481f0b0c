//! The network between the nodes of a check. Each link from one node to another can delay the data,
//! hold them back, or close all connections: see [`Weather`].
//!
//! Owns the proxies through which all connections between nodes pass. A proxy finds the id of the
//! connecting node in the first message of the connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

/// The size of the header before the first message of a connection, in bytes. The header contains
/// the length of the message and a checksum, each in 4 bytes. The message is JSON.
const HEADER_BYTES: usize = 8;
const MAX_GREETING_BYTES: usize = 64 << 10;

/// The state of the link from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weather {
    /// All data pass without delay.
    Fair,
    /// Every chunk of data is delayed by this time.
    Slow(Duration),
    /// No data pass, but connections stay open.
    Stopped,
    /// All connections are closed, and no new ones can be opened.
    Cut,
}

/// The state of each link. The key contains the id of the connecting node, and then the id of the
/// other node.
type Links = BTreeMap<(u64, u64), watch::Sender<Weather>>;

/// The network between the nodes of a cluster.
#[derive(Clone, Default)]
pub(super) struct Network(Arc<Mutex<Links>>);

impl Network {
    /// Creates a proxy for this node, and returns the address of the proxy. The node itself listens
    /// at `target`.
    pub(super) async fn proxy(&self, node: u64, target: String) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let network = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (network, target) = (network.clone(), target.clone());
                tokio::spawn(async move {
                    // The nodes notice the end of a connection.
                    drop(network.carry(stream, node, &target).await);
                });
            }
        });
        Ok(address)
    }

    /// Changes the state of all links for which `choose` returns true. `choose` receives the ids of
    /// both nodes. Returns the number of these links.
    pub(super) fn set(&self, weather: Weather, mut choose: impl FnMut(u64, u64) -> bool) -> usize {
        let mut count = 0;
        for ((from, to), link) in self.0.lock().iter() {
            if choose(*from, *to) {
                link.send_replace(weather);
                count += 1;
            }
        }
        count
    }

    /// Holds back all data from and to a node, also on the links that no connection has used yet.
    pub(super) fn isolate(&self, node: u64, others: impl Iterator<Item = u64>) {
        others.for_each(|it| drop((self.link(node, it), self.link(it, node))));
        self.set(Weather::Stopped, |from, to| from == node || to == node);
    }

    fn link(&self, from: u64, to: u64) -> watch::Receiver<Weather> {
        let mut links = self.0.lock();
        let link = links.entry((from, to));
        link.or_insert_with(|| watch::Sender::new(Weather::Fair))
            .subscribe()
    }

    async fn carry(&self, mut one: TcpStream, to: u64, target: &str) -> io::Result<()> {
        let (greeting, from) = read_greeting(&mut one).await?;
        let mut weather = self.link(from, to);
        if *weather.borrow() == Weather::Cut {
            return Ok(());
        }
        let mut other = TcpStream::connect(target).await?;
        one.set_nodelay(true)?;
        other.set_nodelay(true)?;
        other.write_all(&greeting).await?;
        let (one_reads, one_writes) = one.into_split();
        let (other_reads, other_writes) = other.into_split();
        tokio::select! {
            result = pass(one_reads, other_writes, weather.clone()) => result,
            result = pass(other_reads, one_writes, weather.clone()) => result,
            // The link lives as long as the network.
            _ = weather.wait_for(|weather| *weather == Weather::Cut) => Ok(()),
        }
    }
}

/// Reads the first message of a connection. Returns the bytes of its header and of the message, and
/// the id of the node that has sent the message. If the message contains no id, the returned id
/// is 0.
async fn read_greeting(stream: &mut TcpStream) -> io::Result<(Vec<u8>, u64)> {
    let mut greeting = vec![0; HEADER_BYTES];
    stream.read_exact(&mut greeting).await?;
    let length = greeting.first_chunk().copied().unwrap_or_default();
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_GREETING_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    greeting.resize(HEADER_BYTES + length, 0);
    stream.read_exact(&mut greeting[HEADER_BYTES..]).await?;
    let json: Value = serde_json::from_slice(&greeting[HEADER_BYTES..])?;
    let name = json["name"].as_str().and_then(|name| name.parse().ok());
    Ok((greeting, name.unwrap_or(0)))
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut weather: watch::Receiver<Weather>,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let now = *weather.borrow();
        match now {
            Weather::Fair | Weather::Cut => {}
            Weather::Slow(delay) => sleep(delay).await,
            Weather::Stopped => {
                let passes = weather.wait_for(|weather| *weather != Weather::Stopped);
                passes.await.map_err(io::Error::other)?;
            }
        }
        to.write_all(&buffer[..length]).await?;
    }
}
