//! Single rules of the store, each with one or two nodes.

use std::time::Duration;

use almadia::{Body, ConfState, LogId, Message, NodeId, Snapshot, Term};
use almadia_proto::Encode;
use grpc_store::client::{self, Connection};
use grpc_store::log::Log;
use grpc_store::rpc::store_client::StoreClient;
use grpc_store::rpc::{Chunk, Member, Operation, Outcome, Put, endpoint};
use grpc_store::server::Limits;
use grpc_store::state::State;
use prost::Message as _;
use tokio::time::timeout;
use tonic::Code;

use crate::cluster::{Cluster, eventually, put};
use crate::limits::Local;
use crate::log::ready;

#[tokio::test]
async fn a_node_starts_from_a_snapshot_that_it_has_stored_but_not_restored() {
    let mut cluster = Cluster::create(1);
    let state = State {
        values: [("key".into(), "value".into())].into(),
        ..State::default()
    };
    let snapshot = Snapshot {
        last_included: LogId::new(1, 9),
        conf_state: ConfState::of_voters(NodeId::new(2)),
        data: state.encode_to_vec().into(),
    };
    let write = ready(Some(snapshot), vec![], 9);
    Log::open(&cluster.directory(2))
        .unwrap()
        .write([&write])
        .unwrap();
    cluster.start(2);
    assert_eq!(cluster.read(2, "key").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn wrong_requests_change_nothing() {
    let mut cluster = Cluster::create(1);
    cluster.start(1);
    let add = |id, address: &str| {
        Operation::AddLearner(Member {
            id,
            address: address.into(),
        })
    };
    let [first, second] = [1, 2].map(|id| cluster.addresses[&id].clone());
    cluster.succeed(add(2, &second)).await;
    for operation in [
        put("key", &"x".repeat(300_000)),
        add(0, &second),
        add(1, &first),
        add(2, &first),
        add(3, "no address"),
        Operation::Promote(3),
        Operation::Remove(3),
        Operation::Remove(1),
    ] {
        assert_eq!(cluster.call(operation).await.outcome(), Outcome::Invalid);
    }
    // The learner has never run. As a voter, it would stop the group.
    let reply = Connection::new(&first).call(&Operation::Promote(2)).await;
    assert_eq!(
        (reply.outcome(), reply.text()),
        (Outcome::Retry, "the node is behind")
    );

    cluster.succeed(Operation::Remove(2)).await;
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(
        cluster.call(add(2, &second)).await.outcome(),
        Outcome::Invalid
    );
    assert_eq!(cluster.read(1, "key").await, None);

    cluster.succeed(put("", "")).await;
    assert_eq!(cluster.read(1, "").await.as_deref(), Some(""));
    cluster.succeed(Operation::Put(Put::default())).await;
    assert_eq!(cluster.read(1, "").await, None);
}

#[tokio::test]
async fn a_node_takes_only_whole_messages_of_its_own_cluster() {
    let mut cluster = Cluster::create(1);
    cluster.start(2);
    let endpoint = endpoint(&cluster.addresses[&2]).unwrap();
    let channel = eventually("the server", async || endpoint.connect().await.ok()).await;
    let [from, to] = [1, 2].map(|id| NodeId::new(id).unwrap());
    for (index, name, is_last, expected) in [
        (7, "other", true, Some(Code::PermissionDenied)),
        (8, "test", false, Some(Code::DataLoss)),
        (5, "test", true, None),
    ] {
        let body = Body::InstallSnapshot(Box::new(Snapshot {
            last_included: LogId::new(1, index),
            conf_state: ConfState::of_voters([from, to]),
            data: State::default().encode_to_vec().into(),
        }));
        let bytes = Message {
            to,
            from,
            term: Term(1),
            body,
        }
        .encode();
        let chunk = Chunk {
            cluster: name.into(),
            sender: cluster.addresses[&1].clone(),
            bytes,
            is_last,
        };
        let result = StoreClient::new(channel.clone())
            .deliver(tokio_stream::iter([chunk]))
            .await;
        assert_eq!(result.err().map(|it| it.code()), expected);
    }
    let is_restored = async || cluster.output(2).contains("restored").then_some(());
    eventually("the snapshot", is_restored).await;
    cluster.kill(2);
    let log = Log::open(&cluster.directory(2)).unwrap();
    assert_eq!(almadia::Storage::last_index(&log), Ok(almadia::LogIndex(5)));
}

#[tokio::test]
async fn a_leader_without_a_quorum_answers_unknown() {
    let mut cluster = Cluster::create(2);
    (1..=2).for_each(|id| cluster.start(id));
    // On a busy machine, the leader can step down before the write arrives.
    let reply = eventually("a write that the leader accepts", async || {
        let leader = cluster.leader().await;
        cluster.kill(3 - leader);
        let reply = Connection::new(&cluster.addresses[&leader])
            .call(&put("key", "value"))
            .await;
        cluster.start(3 - leader);
        Some(reply).filter(|it| it.outcome() != Outcome::Retry)
    })
    .await;
    assert_eq!(reply.outcome(), Outcome::Unknown);
    // Only the old leader has the longest log, so it wins again and commits the write.
    assert_eq!(cluster.read(1, "key").await.as_deref(), Some("value"));
}

/// A killed process keeps what it has written, so only a slow disk shows a missing wait.
#[tokio::test]
async fn a_write_waits_for_the_disks_of_the_leader_and_of_the_follower() {
    let cluster = Cluster::create(2);
    let nodes = [1, 2].map(|id| Local::start(&cluster, id, Limits::DEFAULT));
    let addresses = [1, 2].map(|id| cluster.addresses[&id].clone());
    let write = async || {
        let reply = client::call(&addresses, &put("key", "value")).await;
        (reply.outcome() == Outcome::Done).then_some(())
    };
    for node in &nodes {
        eventually("a write", write).await;
        let release = node.stall().await;
        let result = timeout(Duration::from_secs(1), write()).await;
        assert_ne!(result, Ok(Some(())));
        drop(release);
    }
    eventually("a write", write).await;
}
