//! Requests that can never work, a full store, a disk that hangs, and the shutdown.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{iter, thread};

use anyhow::Result;
use grpc_store::client::{self, Connection};
use grpc_store::log::{Log, Write};
use grpc_store::rpc::store_client::StoreClient;
use grpc_store::rpc::{Chunk, Operation, Outcome, Put, Reply, Request, endpoint};
use grpc_store::server::{self, Limits};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Code;

use crate::cluster::{Cluster, eventually, put};

/// A node in the process of the test.
pub struct Local {
    log: Arc<Log>,
    address: String,
    /// The node shuts down when this is dropped.
    running: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Local {
    pub fn start(cluster: &Cluster, id: u64, limits: Limits) -> Self {
        let log = Arc::new(Log::open(&cluster.directory(id)).unwrap());
        let (running, ended) = oneshot::channel();
        let shutdown = async move { ended.await.unwrap_or_default() };
        Self {
            task: tokio::spawn(server::serve(log.clone(), limits, shutdown)),
            address: cluster.addresses[&id].clone(),
            log,
            running,
        }
    }

    async fn call(&self, operation: Operation) -> Reply {
        Connection::new(&self.address).call(&operation).await
    }

    async fn stop(self) {
        drop(self.running);
        self.task.await.unwrap().unwrap();
    }

    /// Blocks all writes until the result is dropped. redb allows only one writing transaction.
    pub async fn stall(&self) -> mpsc::Sender<&'static Write> {
        let (release, released) = mpsc::channel();
        let ((report, is_open), log) = (oneshot::channel(), self.log.clone());
        thread::spawn(move || {
            log.write(iter::once_with(|| report.send(())).flat_map(|_| &released))
        });
        is_open.await.unwrap();
        release
    }
}

/// Returns the position of a node that has accepted a write.
async fn leader(nodes: &[Local]) -> usize {
    let mut places = (0..nodes.len()).cycle();
    eventually("a leader", async || {
        let at = places.next()?;
        (nodes[at].call(put("key", "value")).await.outcome() == Outcome::Done).then_some(at)
    })
    .await
}

#[tokio::test]
async fn a_request_that_can_never_work_is_invalid_at_once() {
    let mut cluster = Cluster::create(1);
    cluster.start(1);
    let (good, get) = (cluster.addresses[&1].clone(), Operation::Get("key".into()));
    cluster.succeed(put("key", "value")).await;
    for wrong in [
        "",
        "localhost:7001",
        "127.0.0.1",
        "0.0.0.0:7001",
        "127.0.0.1:0",
    ] {
        let reply = client::call(&[good.clone(), wrong.into()], &get).await;
        assert_eq!(reply.outcome(), Outcome::Invalid, "{wrong}");
        let reply = Connection::new(wrong).call(&get).await;
        assert_eq!(reply.outcome(), Outcome::Invalid, "{wrong}");
    }
    let large = "x".repeat(5 << 20);
    for operation in [put("key", &large), Operation::Get(large)] {
        let reply = Connection::new(&good).call(&operation).await;
        assert_eq!(reply.outcome(), Outcome::Invalid);
    }
    // The server also checks the requests of other clients.
    let mut other = StoreClient::new(endpoint(&good).unwrap().connect().await.unwrap());
    for request in [put("key", &"x".repeat(300_000)).into(), Request::default()] {
        let reply = other.call(request).await.unwrap().into_inner();
        assert_eq!(reply.outcome(), Outcome::Invalid);
    }
}

const SMALL: Limits = Limits {
    max_state_bytes: 1 << 20,
    ..Limits::DEFAULT
};

#[tokio::test]
async fn a_full_store_takes_only_deletions_and_still_sends_its_snapshot() {
    let cluster = Cluster::create(1);
    let value = "x".repeat(250_000);
    let write = async |node: &Local, key| node.call(put(key, &value)).await.outcome();
    let nodes = [Local::start(&cluster, 1, SMALL)];
    leader(&nodes).await;
    let [node] = nodes;
    for key in ["a", "a", "a", "b"] {
        assert_eq!(write(&node, key).await, Outcome::Done);
    }
    // Writes that are in progress count too.
    let outcomes = tokio::join!(write(&node, "c"), write(&node, "d"), write(&node, "e"));
    let done = <[_; 3]>::from(outcomes).map(|it| usize::from(it == Outcome::Done));
    assert!(done.iter().sum::<usize>() <= 2, "{outcomes:?}");
    for key in ["c", "d", "e"] {
        write(&node, key).await;
    }
    assert_eq!(write(&node, "f").await, Outcome::Invalid);

    let learner = Local::start(&cluster, 2, SMALL);
    let added = node.call(Operation::AddLearner(cluster.member(2))).await;
    assert_eq!(added.outcome(), Outcome::Done);
    assert!(cluster.read(2, "b").await.as_ref() == Some(&value));
    learner.stop().await;

    node.stop().await;
    let node = Local::start(&cluster, 1, SMALL);
    cluster.read(1, "key").await;
    assert_eq!(write(&node, "f").await, Outcome::Invalid);
    let key = "a".into();
    let deleted = node.call(Operation::Put(Put { key, value: None })).await;
    assert_eq!(deleted.outcome(), Outcome::Done);
    assert_eq!(write(&node, "f").await, Outcome::Done);
}

#[tokio::test]
async fn no_limit_allows_a_snapshot_that_redb_would_reject() {
    let limits = Limits {
        max_state_bytes: 3 << 30,
        ..Limits::DEFAULT
    };
    let cluster = Cluster::create(1);
    let node = Local::start(&cluster, 1, limits);
    let error = node.task.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("max_state_bytes"));
}

#[tokio::test]
async fn a_message_that_is_larger_than_any_snapshot_is_refused() {
    let cluster = Cluster::create(1);
    let node = Local::start(&cluster, 2, SMALL);
    let endpoint = endpoint(&node.address).unwrap();
    let channel = eventually("the server", async || endpoint.connect().await.ok()).await;
    let chunk = Chunk {
        cluster: "test".into(),
        sender: cluster.addresses[&1].clone(),
        bytes: vec![0; 1 << 20].into(),
        is_last: false,
    };
    let chunks = tokio_stream::iter(vec![chunk; 16]);
    let result = StoreClient::new(channel).deliver(chunks).await;
    assert_eq!(result.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_hands_over_and_later_returns() {
    let cluster = Cluster::create(3);
    let mut nodes = Vec::from_iter((1..=3).map(|id| Local::start(&cluster, id, Limits::DEFAULT)));
    let stalled = nodes.remove(leader(&nodes).await);
    let release = stalled.stall().await;
    assert_ne!(stalled.call(put("a", "b")).await.outcome(), Outcome::Done);
    leader(&nodes).await;
    let reply = stalled.call(Operation::Get("key".into())).await;
    assert_eq!(reply.text(), "the disk does not respond");
    assert_eq!(reply.outcome(), Outcome::Retry);
    assert!(!stalled.task.is_finished());
    drop(release);
    eventually("a read", async || {
        let reply = stalled.call(Operation::Get("key".into())).await;
        (reply.outcome() == Outcome::Done).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_stops_if_its_disk_does_not_return() {
    let limits = Limits {
        write_timeout: Duration::from_secs(4),
        ..Limits::DEFAULT
    };
    let cluster = Cluster::create(1);
    let nodes = [Local::start(&cluster, 1, limits)];
    leader(&nodes).await;
    let [node] = nodes;
    let _release = node.stall().await;
    assert_eq!(node.call(put("a", "b")).await.outcome(), Outcome::Unknown);
    let error = node.task.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "the disk does not respond");
}

#[tokio::test]
async fn a_shutdown_finishes_an_accepted_write_and_frees_the_file_and_the_port() {
    let cluster = Cluster::create(1);
    let nodes = [Local::start(&cluster, 1, Limits::DEFAULT)];
    leader(&nodes).await;
    let [node] = nodes;
    let (release, mut connection) = (node.stall().await, Connection::new(&node.address));
    let write = put("last", "value");
    let mut call = Box::pin(connection.call(&write));
    timeout(Duration::from_secs(1), &mut call)
        .await
        .unwrap_err();
    let (reply, (), ()) = tokio::join!(call, node.stop(), async { drop(release) });
    assert_eq!(reply.outcome(), Outcome::Done);
    let _again = Local::start(&cluster, 1, Limits::DEFAULT);
    assert_eq!(cluster.read(1, "last").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn a_signal_makes_a_leader_hand_over_and_exit_with_success() {
    for signal in ["TERM", "INT"] {
        let mut cluster = Cluster::create(3);
        (1..=3).for_each(|id| cluster.start(id));
        let leader = cluster.leader().await;
        cluster.signal(leader, signal);
        let mut process = cluster.processes.remove(&leader).unwrap();
        let status = eventually("the exit", async || process.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
        assert!(cluster.output(leader).contains("TransferEnded"));
        cluster.succeed(put("key", "value")).await;
    }
}
