//! Ranges, requests and their frames.
//!
//! The first byte of a connection is [`CLIENT`], or the number of the thread whose parcels follow.
//! Each frame then has a length of four bytes. A client sends one request at a time.

use std::net::SocketAddr;
use std::ops::Bound;
use std::time::Duration;

use bytes::Buf;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Result;

/// The first key of each thread. A split stays on its thread, so these borders are permanent.
pub(crate) const FIRST_KEYS: [&str; 2] = ["", "n"];
pub(crate) const CLIENT: u8 = u8::MAX;
/// The limit for a key and its value together.
pub(crate) const MAX_PAIR_BYTES: usize = 64 << 10;
/// The limit for parcels and replies. It must be well above `Settings::link_bytes`.
pub(crate) const MAX_FRAME_BYTES: usize = 16 << 20;
/// The timeout for a connection, a frame or a reply.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The keys of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The first key. It never changes, because a split gives away the upper part.
    pub start: String,
    /// The first key of the next range, if there is one.
    pub end: Option<String>,
    /// Rises in both parts at each split. Of two ranges that overlap, the higher epoch is newer.
    pub epoch: u64,
}

impl Range {
    pub(crate) fn contains(&self, key: &str) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }

    pub(crate) fn keys(&self) -> (Bound<&str>, Bound<&str>) {
        let end = self.end.as_deref();
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(&self.start), end)
    }
}

/// The place of a range, as far as one machine knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Route {
    /// The range.
    pub range: Range,
    /// The machines with a replica.
    pub machines: Vec<u32>,
    /// The machine that leads.
    pub leader: Option<u32>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) key: String,
    /// The epoch that the sender expects in the range of this key, or 0 to ask for the route.
    pub(crate) epoch: u64,
    pub(crate) action: Action,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Action {
    Get,
    /// `None` deletes the key.
    Put(Option<String>),
    Locate,
    Move {
        from: u32,
        to: u32,
    },
    /// Reads the snapshot with this name, from the key on.
    Chunk(u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Value(Option<String>),
    Route(Route),
    /// An empty chunk ends the snapshot.
    Chunk(Vec<(String, String)>),
    /// The request had no effect. A route shows where to send it.
    Retry(Option<Route>),
    /// The request may have had its effect, or may still have it.
    Unknown,
    Invalid(String),
}

/// Returns the address of a machine. Their numbers begin with 1.
pub(crate) fn address(addresses: &[SocketAddr], machine: u32) -> Result<SocketAddr> {
    let address = addresses.get((machine as usize).wrapping_sub(1));
    Ok(*address.ok_or_else(|| format!("machine {machine} has no address"))?)
}

pub(crate) async fn connect(address: SocketAddr, first_byte: u8) -> Result<TcpStream> {
    let mut stream = timeout(TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    stream.write_u8(first_byte).await?;
    Ok(stream)
}

pub(crate) async fn write_frame(stream: &mut TcpStream, body: &[u8]) -> Result {
    let length = u32::try_from(body.len())?.to_be_bytes();
    let mut frame = Buf::chain(&length[..], body);
    Ok(timeout(TIMEOUT, stream.write_all_buf(&mut frame)).await??)
}

pub(crate) async fn read_frame(stream: &mut TcpStream, limit: usize) -> Result<Vec<u8>> {
    let read = async {
        let length = stream.read_u32().await? as usize;
        if length > limit {
            return Err(format!("a frame has {length} bytes, but the limit is {limit}").into());
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        Ok(body)
    };
    timeout(TIMEOUT, read).await?
}

/// Sends a request, and returns its reply. After an error, the stream is useless.
pub(crate) async fn exchange(stream: &mut TcpStream, request: &Request) -> Result<Reply> {
    write_frame(stream, &rmp_serde::to_vec(request)?).await?;
    let reply = read_frame(stream, MAX_FRAME_BYTES).await?;
    Ok(rmp_serde::from_slice(&reply)?)
}
