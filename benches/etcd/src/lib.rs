//! Three servers of etcd on this machine, and the gRPC calls of their users.
//!
//! The benchmarks of `almadia-host`, `almadia-http` and `almadia-store` compare with them.

#![expect(clippy::missing_errors_doc, reason = "each error ends the benchmark")]

use std::error::Error;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use almadia_processes::Process;
use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::Request;
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::sleep;

/// An election of etcd takes about a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<NewWatch>,
}

#[derive(Clone, PartialEq, Message)]
struct NewWatch {
    #[prost(bytes = "bytes", tag = "1")]
    first: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bool, tag = "4")]
    is_canceled: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    pair: Option<Pair>,
}

#[derive(Clone, PartialEq, Message)]
struct Pair {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

/// The servers. They end when this is dropped.
pub struct Servers(Vec<Server>);

struct Server {
    process: Process,
    address: String,
}

impl Servers {
    /// Starts a server at each of these addresses for clients and for the others. Returns `None` if
    /// etcd is not installed.
    pub fn start(
        directory: &Path,
        addresses: Vec<(String, String)>,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        let advertised = Vec::from_iter(addresses.iter().map(|(_, peer)| peer.clone()));
        Self::start_behind(directory, addresses, &advertised)
    }

    /// Like [`start`](Self::start), but the servers reach each other at the advertised addresses.
    pub fn start_behind(
        directory: &Path,
        addresses: Vec<(String, String)>,
        advertised: &[String],
    ) -> Result<Option<Self>, Box<dyn Error>> {
        if Command::new("etcd").arg("--version").output().is_err() {
            println!("skipped: the program `etcd` is not installed");
            return Ok(None);
        }
        let cluster = advertised.iter().enumerate();
        let cluster = cluster.map(|(at, peer)| format!("{at}=http://{peer}"));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut servers = Vec::new();
        for (at, (client, peer)) in addresses.into_iter().enumerate() {
            let (url, peer) = (format!("http://{client}"), format!("http://{peer}"));
            let mut command = Command::new("etcd");
            command
                .args(["--name", &at.to_string()])
                .arg("--data-dir")
                .arg(directory.join(format!("etcd-{at}")))
                .args(["--listen-client-urls", &url])
                .args(["--advertise-client-urls", &url])
                .args(["--listen-peer-urls", &peer])
                .args([
                    "--initial-advertise-peer-urls",
                    &format!("http://{}", advertised[at]),
                ])
                .args(["--initial-cluster", &cluster])
                // Otherwise the database keeps all old values.
                .args(["--auto-compaction-mode", "revision"])
                .args(["--auto-compaction-retention", "10000"])
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            servers.push(Server {
                process: Process::start(&mut command)?,
                address: client,
            });
        }
        Ok(Some(Self(servers)))
    }

    /// Returns the process ids.
    pub fn ids(&self) -> impl Iterator<Item = u32> + Clone + '_ {
        self.0.iter().map(|server| server.process.id())
    }

    /// Returns the addresses for clients.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|server| &*server.address)
    }

    /// Returns the address of the server that leads.
    pub async fn leader(&self) -> Result<String, Box<dyn Error>> {
        let start = Instant::now();
        while start.elapsed() < LEADER_TIMEOUT {
            for server in &self.0 {
                let status = async {
                    let client = connect(&server.address).await?;
                    status(&client, &server.address).await
                };
                let leads = |it: &Status| {
                    let header = it.header.as_ref();
                    it.leader > 0 && header.is_some_and(|header| header.member == it.leader)
                };
                if status.await.is_ok_and(|it| leads(&it)) {
                    return Ok(server.address.clone());
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err("etcd has no leader".into())
    }
}

/// A connection to a server.
pub type Connection = SendRequest<Bytes>;

/// Connects to a server. Many callers can share the connection.
pub async fn connect(address: &str) -> Result<Connection, Box<dyn Error>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    // The library limits the answers that wait by the size of the window.
    let (client, connection) = h2::client::Builder::new()
        .initial_connection_window_size(64 << 20)
        .handshake(stream)
        .await?;
    // It ends with the client.
    tokio::spawn(connection);
    Ok(client)
}

async fn status(client: &Connection, address: &str) -> Result<Status, Box<dyn Error>> {
    let method = "etcdserverpb.Maintenance/Status";
    let status = call(client, address, method, &Status::default()).await?;
    Ok(Status::decode(status)?)
}

/// Returns the revision of the last write.
pub async fn revision(client: &Connection, address: &str) -> Result<i64, Box<dyn Error>> {
    let header = status(client, address).await?.header;
    Ok(header.ok_or("the status has no header")?.revision)
}

/// Sets a key to a value.
pub async fn put(
    client: &Connection,
    address: &str,
    key: Bytes,
    value: Bytes,
) -> Result<(), Box<dyn Error>> {
    let put = Put { key, value };
    call(client, address, "etcdserverpb.KV/Put", &put)
        .await
        .map(drop)
}

/// The changes of a range of keys.
pub struct Watch {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl Watch {
    /// Returns when the server watches the keys from `first` to before `end`. The revision 0 stands
    /// for the next one.
    pub async fn begin(
        client: &Connection,
        address: &str,
        (first, end): (Bytes, Bytes),
        revision: i64,
    ) -> Result<Self, Box<dyn Error>> {
        let request = WatchRequest {
            create: Some(NewWatch {
                first,
                end,
                revision,
            }),
        };
        let (method, is_last) = ("etcdserverpb.Watch/Watch", false);
        let (_requests, responses) = send(client, address, method, &request, is_last).await?;
        let mut watch = Self {
            _requests,
            responses,
            buffer: BytesMut::new(),
        };
        watch.next().await?;
        Ok(watch)
    }

    /// Returns the keys and the values in the next message.
    pub async fn next(&mut self) -> Result<Vec<(Bytes, Bytes)>, Box<dyn Error>> {
        let size = |it: &[u8]| Some(5 + u32::from_be_bytes(*it.get(1..)?.first_chunk()?) as usize);
        loop {
            if let Some(size) = size(&self.buffer).filter(|&it| it <= self.buffer.len()) {
                let message = self.buffer.split_to(size).freeze();
                let response = WatchResponse::decode(message.slice(5..))?;
                if response.is_canceled {
                    return Err("etcd has ended a watch".into());
                }
                let pairs = response.events.into_iter().filter_map(|it| it.pair);
                return Ok(pairs.map(|it| (it.key, it.value)).collect());
            }
            let data = self.responses.data().await.ok_or("the watch has ended")??;
            self.responses.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

/// Sends the first message of a call, and returns its two streams.
async fn send(
    client: &Connection,
    address: &str,
    method: &str,
    message: &impl Message,
    is_last: bool,
) -> Result<(SendStream<Bytes>, RecvStream), Box<dyn Error>> {
    let request = Request::post(format!("http://{address}/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    // A message follows a flag and its length.
    let mut framed = vec![0; 5];
    message.encode(&mut framed)?;
    let length = framed.len() as u32 - 5;
    framed[1..5].copy_from_slice(&length.to_be_bytes());
    let mut client = client.clone().ready().await?;
    let (response, mut body) = client.send_request(request, false)?;
    body.send_data(framed.into(), is_last)?;
    Ok((body, response.await?.into_body()))
}

/// Calls a method, and returns its answer.
async fn call(
    client: &Connection,
    address: &str,
    method: &str,
    message: &impl Message,
) -> Result<Bytes, Box<dyn Error>> {
    let is_last = true;
    let (_, mut response) = send(client, address, method, message, is_last).await?;
    let mut answer = Vec::new();
    while let Some(data) = response.data().await {
        let data = data?;
        response.flow_control().release_capacity(data.len())?;
        answer.extend_from_slice(&data);
    }
    let trailers = response.trailers().await?.ok_or("no status")?;
    match trailers.get("grpc-status").map(|it| it.as_bytes()) {
        Some(b"0") => Ok(answer.split_off(5).into()),
        status => Err(format!("gRPC status {status:?}").into()),
    }
}
