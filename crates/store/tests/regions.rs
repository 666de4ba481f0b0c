//! What regions do: sleep and wake, and get to a new node over a link that breaks.

use std::time::{Duration, Instant};

use almadia_store::client::Client;
use almadia_store::processes::Processes;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::local::three_nodes;

async fn status(address: &str) -> Option<Value> {
    let mut client = Client::new(address.to_owned(), Duration::from_secs(10));
    client.call("cluster.status", json!({})).await.ok()
}

/// Waits until what a node knows of its first region is as it should be.
async fn wait_until(address: &str, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let region = status(address).await;
        let region = region.and_then(|status| status["regions"].get(0).cloned());
        match region {
            Some(region) if is_so(&region) => return region,
            region => assert!(Instant::now() < deadline, "{what}: {region:?}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// A region at rest costs nothing, and is there when somebody wants something: also if its leader
/// has died meanwhile, which nobody has noticed.
#[tokio::test]
async fn a_region_sleeps_and_wakes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = three_nodes(dir.path()).await;
    let address = |cluster: &Processes, at: usize| cluster.nodes[at].client.clone();
    let deadline = Instant::now() + Duration::from_secs(120);
    // A sleeping region holds no elections, unless a busy machine makes a node look dead.
    let leader = loop {
        let mut leader = 0;
        for at in 0..3 {
            let is_asleep = |region: &Value| region["asleep"] == true;
            let region = wait_until(&address(&cluster, at), "it sleeps", is_asleep).await;
            leader = region["leader"].as_u64().expect("it had a leader") as usize - 1;
        }
        let before = wait_until(&address(&cluster, leader), "a term", |_| true).await;
        sleep(Duration::from_secs(4)).await;
        let after = wait_until(&address(&cluster, leader), "a term", |_| true).await;
        if before["term"] == after["term"] && after["asleep"] == true {
            break leader;
        }
        assert!(Instant::now() < deadline, "{before} has become {after}");
    };

    let other = (leader + 1) % 3;
    let mut client = Client::new(address(&cluster, other), Duration::from_secs(10));
    let put = client
        .call("put", json!({ "key": "k", "value": "1" }))
        .await;
    put.expect("it wakes");
    for at in 0..3 {
        let is_asleep = |region: &Value| region["asleep"] == true;
        wait_until(&address(&cluster, at), "it sleeps again", is_asleep).await;
    }
    cluster.kill(leader);
    let begun = Instant::now();
    // It may be on its way to the dead one, so it has a number.
    let put = json!({ "key": "k", "value": "2", "client": "c", "sequence": 1 });
    let put = client.call("put", put).await;
    put.expect("another one leads");
    assert!(
        begun.elapsed() < Duration::from_secs(6),
        "{:?}",
        begun.elapsed()
    );
    cluster.stop_all().await;
}

/// `cli verify` relies on this.
#[tokio::test]
async fn a_starting_node_does_not_claim_to_list_all_regions() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = three_nodes(dir.path()).await;
    let mut client = cluster.client(0, Duration::from_secs(30));
    for key in 10..50 {
        let split = client.call("cluster.split", json!({ "key": key.to_string() }));
        split.await.expect("the region splits");
    }
    cluster.stop(0).await;
    cluster.start(0).expect("the node starts");
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let status = status(&cluster.nodes[0].client).await.unwrap_or_default();
        if status["has_all_regions"] == true {
            let regions = status["regions"].as_array().expect("a list");
            assert!(regions.windows(2).all(|it| it[0]["end"] == it[1]["start"]));
            assert!(regions.last().is_some_and(|it| it["end"].is_null()));
            return;
        }
        assert!(Instant::now() < deadline, "the regions do not open");
        sleep(Duration::from_millis(1)).await;
    }
}
