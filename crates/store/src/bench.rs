//! `almadia-store bench`: measures how fast a cluster writes. If etcd is installed, also measures
//! an etcd cluster for comparison.
//!
//! Owns the load and the results. Each cluster has three nodes on this machine, and uses fsync. The
//! clusters are measured alternately. Each client sends one write at a time to the leader. Clients
//! of `almadia-store` use one HTTP connection each, and clients of etcd use gRPC.

use std::cell::Cell;
use std::error::Error;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use almadia_etcd::{self as etcd, Servers};
use bytes::{Bytes, BytesMut};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

use crate::client::Client;
use crate::processes::{Processes, free_address};

pub(crate) mod options;
pub(crate) mod restart;

/// The settings of the load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// The number of clients. Each client sends one write at a time.
    pub(crate) clients: usize,
    /// The size of each value, in bytes.
    pub(crate) value_size: usize,
    /// The duration of each round.
    pub(crate) round: Duration,
    /// The number of rounds for each cluster.
    pub(crate) rounds: usize,
}

/// The number of different keys to which the clients write.
const KEYS: u64 = 100_000;
/// The number of etcd clients that share one connection.
const CLIENTS_PER_CONNECTION: usize = 64;

/// The durations of all writes during one call of [`measure`], beginning with the shortest one.
type Latencies = Vec<Duration>;

/// Runs the benchmark, and prints the results.
pub(crate) fn run(data: &Path, load: Load, options: Vec<String>) -> Result<(), Box<dyn Error>> {
    // One thread is enough for all clients, and leaves the other processors to the nodes.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, compare(data, load, options))
}

async fn compare(data: &Path, load: Load, options: Vec<String>) -> Result<(), Box<dyn Error>> {
    let mut cluster = Processes::local(&data.join("almadia"), 3, None, options)?;
    cluster.start_all().await?;
    let leader = leader_of(&cluster).await?;
    let addresses = (0..3).map(|_| Ok((free_address()?, free_address()?)));
    let addresses = addresses.collect::<io::Result<_>>()?;
    let others = Servers::start(data, addresses)?;
    println!(
        "{} clients, values of {} bytes, rounds of {} s",
        load.clients,
        load.value_size,
        load.round.as_secs()
    );
    println!(
        "{:<14} {:>10} {:>9} {:>9} {:>9}",
        "", "writes/s", "50 %", "90 %", "99 %"
    );
    let (mut own, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..load.rounds {
        own.push(measure(load, async |_| HttpWriter::connect(&leader, load).await).await?);
        show("almadia-store", &own[own.len() - 1], load);
        if let Some(servers) = &others {
            let leader = servers.leader().await?;
            let mut connection = None;
            let connect = async |number: usize| {
                if number.is_multiple_of(CLIENTS_PER_CONNECTION) {
                    connection = Some(etcd::connect(&leader).await?);
                }
                let client = connection.clone().ok_or("no connection")?;
                let (leader, value) = (leader.clone(), Bytes::from(vec![b'v'; load.value_size]));
                Ok(GrpcWriter {
                    client,
                    leader,
                    value,
                })
            };
            theirs.push(measure(load, connect).await?);
            show("etcd", &theirs[theirs.len() - 1], load);
        }
    }
    println!("medians:");
    show("almadia-store", median(&mut own), load);
    if !theirs.is_empty() {
        show("etcd", median(&mut theirs), load);
        let ratio = median(&mut own).len() as f64 / median(&mut theirs).len() as f64;
        println!("RATIO writes {ratio:.2}");
    }
    cluster.stop_all().await;
    Ok(())
}

fn median(rounds: &mut [Latencies]) -> &Latencies {
    rounds.sort_by_key(Vec::len);
    &rounds[rounds.len() / 2]
}

fn show(name: &str, latencies: &Latencies, load: Load) {
    let within = |percent: usize| {
        let at = latencies.len().saturating_sub(1) * percent / 100;
        latencies.get(at).map_or(0.0, Duration::as_secs_f64) * 1e3
    };
    println!(
        "{name:<14} {:>10.0} {:>6.2} ms {:>6.2} ms {:>6.2} ms",
        latencies.len() as f64 / load.round.as_secs_f64(),
        within(50),
        within(90),
        within(99)
    );
}

/// A client that writes one value at a time.
trait Writer {
    async fn write(&mut self, key: u64) -> Result<(), Box<dyn Error>>;
}

/// Makes all clients write to one cluster for the time [`Load::round`]. Returns the duration of
/// each write, beginning with the shortest one.
async fn measure<W: Writer + 'static>(
    load: Load,
    mut connect: impl AsyncFnMut(usize) -> Result<W, Box<dyn Error>>,
) -> Result<Latencies, Box<dyn Error>> {
    let mut writers = Vec::new();
    for number in 0..load.clients {
        writers.push(connect(number).await?);
    }
    let next = Rc::new(Cell::new(0_u64));
    let end = Instant::now() + load.round;
    let start = |mut writer: W| {
        let next = Rc::clone(&next);
        spawn_local(async move {
            let mut latencies = Latencies::new();
            while Instant::now() < end {
                next.set(next.get() + 1);
                // The writes are spread over all keys.
                let key = next.get().wrapping_mul(2_654_435_761) % KEYS;
                let start = Instant::now();
                if let Err(error) = writer.write(key).await {
                    return Err(error.to_string());
                }
                latencies.push(start.elapsed());
            }
            Ok(latencies)
        })
    };
    let running: Vec<_> = writers.into_iter().map(start).collect();
    let mut latencies = Latencies::new();
    for client in running {
        latencies.extend(client.await??);
    }
    latencies.sort_unstable();
    Ok(latencies)
}

/// A client of `almadia-store`, with its own HTTP connection.
struct HttpWriter {
    stream: TcpStream,
    host: String,
    value: String,
    request: Vec<u8>,
    answer: BytesMut,
}

impl HttpWriter {
    async fn connect(leader: &str, load: Load) -> Result<Self, Box<dyn Error>> {
        let stream = TcpStream::connect(leader).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            host: leader.to_owned(),
            value: "v".repeat(load.value_size),
            request: Vec::new(),
            answer: BytesMut::new(),
        })
    }
}

impl Writer for HttpWriter {
    async fn write(&mut self, key: u64) -> Result<(), Box<dyn Error>> {
        use std::io::Write as _;
        let Self {
            stream,
            host,
            value,
            request,
            answer,
        } = self;
        let body = format!(
            r#"{{"jsonrpc":"2.0","id":1,"method":"put","params":{{"key":"key-{key:08}","value":"{value}"}}}}"#
        );
        request.clear();
        write!(
            request,
            "POST /rpc HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
        stream.write_all(request).await?;
        answer.clear();
        // The answer is short, and ends with the id.
        while !answer.ends_with(b"\"id\":1}") {
            if stream.read_buf(answer).await? == 0 {
                return Err("the node has closed the connection".into());
            }
        }
        let is_done = answer.windows(11).any(|it| it == b"\"done\":true");
        is_done
            .then_some(())
            .ok_or_else(|| String::from_utf8_lossy(answer).into())
    }
}

/// A client of etcd, which uses gRPC.
struct GrpcWriter {
    client: etcd::Connection,
    leader: String,
    value: Bytes,
}

impl Writer for GrpcWriter {
    async fn write(&mut self, key: u64) -> Result<(), Box<dyn Error>> {
        let key = Bytes::from(format!("key-{key:08}"));
        etcd::put(&self.client, &self.leader, key, self.value.clone()).await
    }
}

/// Returns the address of the node that leads the first region.
async fn leader_of(cluster: &Processes) -> io::Result<String> {
    for _ in 0..200 {
        let mut client = Client::new(cluster.nodes[0].client.clone(), Duration::from_secs(5));
        let status = client.call("cluster.status", json!({})).await;
        let leader = status
            .ok()
            .and_then(|it| it["regions"][0]["leader"].as_u64());
        if let Some(node) = cluster.nodes.iter().find(|node| Some(node.id) == leader) {
            return Ok(node.client.clone());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(io::Error::other(
        "the cluster has not elected a leader in time",
    ))
}
