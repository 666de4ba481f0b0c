//! Kills, pauses and replaces processes under load, and checks that the history is linearizable.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use grpc_store::client::Connection;
use grpc_store::rpc::{Operation, Outcome};

use crate::cluster::{Cluster, eventually, put};
use crate::linearizable::Operation::{Read, Write};
use crate::linearizable::{Event, is_linearizable};

const KEYS: usize = 3;
/// These values together exceed the 4 MiB that gRPC allows in a message.
const LARGE_VALUES: usize = 18;
const LARGE_BYTES: usize = 250_000;

#[derive(Default)]
struct History {
    events: [Vec<Event>; KEYS],
    acknowledged_writes: usize,
    is_over: bool,
}

/// Calls one node until the test is over. Each write has a value of its own.
async fn load(address: String, client: u64, start: Instant, history: Arc<Mutex<History>>) {
    let mut connection = Connection::new(&address);
    for count in 0.. {
        let (key, value) = (count % KEYS, client << 32 | count as u64);
        let is_writer = client.is_multiple_of(2);
        let operation = match is_writer {
            true => put(&key.to_string(), &value.to_string()),
            false => Operation::Get(key.to_string()),
        };
        let began = start.elapsed();
        let reply = connection.call(&operation).await;
        let (outcome, ended) = (reply.outcome(), start.elapsed());
        let event = match (outcome, is_writer) {
            (Outcome::Done, true) => Some((Write(value), Some(ended))),
            (Outcome::Unknown, true) => Some((Write(value), None)),
            (Outcome::Done, false) => {
                Some((Read(reply.text.map(|it| it.parse().unwrap())), Some(ended)))
            }
            // The check fails if a read returns the value of such a write.
            (Outcome::Retry, _) => None,
            (Outcome::Unknown | Outcome::Invalid, _) => panic!("{reply:?}"),
        };
        {
            let mut history = history.lock().unwrap();
            history.events[key].extend(event.map(|(operation, ended)| Event {
                operation,
                began,
                ended,
            }));
            history.acknowledged_writes += usize::from(is_writer && outcome == Outcome::Done);
            if history.is_over {
                return;
            }
        }
        let pause = if outcome == Outcome::Done { 10 } else { 50 };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

fn large_value(number: usize) -> String {
    format!("{number:05}").repeat(LARGE_BYTES / 5)
}

#[tokio::test]
async fn clients_see_one_copy() {
    let mut cluster = Cluster::create(3);
    (1..=3).for_each(|id| cluster.start(id));
    let (start, history) = (Instant::now(), Arc::<Mutex<History>>::default());
    let clients = Vec::from_iter((2..10).map(|client| {
        let address = cluster.addresses[&(client / 2)].clone();
        tokio::spawn(load(address, client, start, history.clone()))
    }));
    let progress = async || {
        let writes = || history.lock().unwrap().acknowledged_writes;
        let goal = writes() + 15;
        eventually("writes", async || (writes() >= goal).then_some(())).await;
    };
    progress().await;

    // The leader is killed. The others compact their logs, so it needs a snapshot.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    for number in 0..LARGE_VALUES {
        cluster
            .succeed(put(&format!("large {number}"), &large_value(number)))
            .await;
    }
    cluster.start(leader);
    cluster.read(leader, "0").await;
    assert!(cluster.output(leader).contains("restored a snapshot"));
    progress().await;

    // A paused leader is replaced, and finds requests in its sockets when it continues.
    let leader = cluster.leader().await;
    cluster.signal(leader, "STOP");
    progress().await;
    cluster.signal(leader, "CONT");
    progress().await;

    // Node 4 replaces the leader. It can start only from a snapshot with all large values, and is
    // killed when this has just arrived.
    const { assert!(LARGE_VALUES * LARGE_BYTES > 4 << 20) };
    cluster.start(4);
    cluster
        .succeed(Operation::AddLearner(cluster.member(4)))
        .await;
    let has_snapshot = async || cluster.output(4).contains("SnapshotAccepted").then_some(());
    eventually("a snapshot", has_snapshot).await;
    cluster.kill(4);
    cluster.start(4);
    cluster.succeed(Operation::Promote(4)).await;
    let mut replaced = cluster.leader().await;
    if replaced == 4 {
        replaced = 1;
    }
    cluster.succeed(Operation::Remove(replaced)).await;
    progress().await;
    cluster.kill(replaced);

    // All processes are killed. Then node 4 is a part of each quorum.
    let members = Vec::from_iter(cluster.processes.keys().copied());
    members.iter().for_each(|&id| cluster.kill(id));
    members[1..].iter().for_each(|&id| cluster.start(id));
    progress().await;
    cluster.start(members[0]);
    for &id in &members {
        for number in 0..LARGE_VALUES {
            let value = cluster.read(id, &format!("large {number}")).await;
            assert!(
                value == Some(large_value(number)),
                "node {id} lacks value {number}"
            );
        }
    }
    progress().await;

    history.lock().unwrap().is_over = true;
    for client in clients {
        client.await.unwrap();
    }
    members.iter().for_each(|&id| cluster.kill(id));
    for events in &history.lock().unwrap().events {
        let reads = events
            .iter()
            .filter(|it| matches!(it.operation, Read(Some(_))));
        assert!(reads.count() > 10);
        assert!(is_linearizable(events));
        println!("{} operations are linearizable", events.len());

        // The same history with one stale read shows that the check can fail.
        let (operation, now) = (Read(None), start.elapsed());
        let stale = Event {
            operation,
            began: now,
            ended: Some(now),
        };
        assert!(!is_linearizable(&[events, &[stale][..]].concat()));
    }
}
