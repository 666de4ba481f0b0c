//! What `/health`, `/ready` and `/metrics` show.

use std::path::Path;
use std::time::{Duration, Instant};

use almadia_store::processes::Processes;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::placement::{at_rest, call, cli, damage, fill, nodes};

const PATIENCE: Duration = Duration::from_secs(60);

async fn page(cluster: &Processes, at: usize, path: &str) -> std::io::Result<String> {
    let (mut stream, mut answer) = (
        TcpStream::connect(&cluster.nodes[at].client).await?,
        String::new(),
    );
    let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Waits until a page contains all these texts.
pub(crate) async fn shows(cluster: &Processes, at: usize, path: &str, texts: &[&str]) -> String {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let answer = page(cluster, at, path).await.unwrap_or_default();
        if texts.iter().all(|it| answer.contains(it)) {
            return answer;
        }
        assert!(Instant::now() < deadline, "{texts:?} in {path}: {answer}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn filled(directory: &Path, count: u64, replicas: usize) -> Processes {
    let mut cluster = nodes(directory, count, &[&format!("--replicas={replicas}")]);
    cluster.start_all().await.unwrap();
    fill(&cluster, "a").await;
    at_rest(&cluster, replicas).await;
    cluster
}

#[tokio::test]
async fn nodes_stay_ready_while_single_regions_are_lost() {
    let directory = TempDir::new().unwrap();
    let mut cluster = filled(directory.path(), 3, 1).await;
    shows(&cluster, 0, "/health", &["200 OK"]).await;
    let healthy = [
        "\nalmadia_placed_groups_lacking 0",
        "\nalmadia_store_problems 0",
    ];
    shows(&cluster, 0, "/metrics", &healthy).await;
    cluster.kill(2);
    // After its restart, this node cannot learn the keys of the lost regions.
    cluster.kill(1);
    cluster.start(1).unwrap();
    for at in 0..2 {
        let reasons = [
            "503",
            "has no leader",
            "lack working replicas",
            "node 3 does not answer",
        ];
        shows(&cluster, at, "/health", &reasons).await;
        shows(&cluster, at, "/ready", &["200 OK"]).await;
    }
    let series = [
        "\nalmadia_placed_groups_lacking ",
        "\nalmadia_writes_total{outcome=\"ok\"}",
    ];
    let metrics = shows(&cluster, 0, "/metrics", &series).await;
    assert!(healthy.iter().all(|it| !metrics.contains(it)), "{metrics}");
}

#[tokio::test]
async fn a_node_without_a_majority_is_not_ready() {
    let directory = TempDir::new().unwrap();
    let mut cluster = crate::local::three_nodes(directory.path()).await;
    let start = Instant::now();
    while !cli(&cluster, &["member", "can-stop", "3"]).0 {
        assert!(start.elapsed() < PATIENCE);
    }
    cluster.kill(2);
    shows(&cluster, 0, "/health", &["503", "node 3 does not answer"]).await;
    let (is_safe, said) = cli(&cluster, &["member", "can-stop", "2"]);
    assert!(!is_safe && said.contains("not safe"), "{said}");
    shows(&cluster, 0, "/ready", &["200 OK"]).await;
    cluster.kill(1);
    shows(&cluster, 0, "/ready", &["503", "0 of 1 regions"]).await;
}

#[tokio::test]
async fn removed_files_return_and_verify_names_damaged_ones() {
    let directory = TempDir::new().unwrap();
    let mut cluster = filled(directory.path(), 1, 1).await;
    let folder = cluster.dir(0).join("regions");
    let names = Vec::from_iter(folder.read_dir().unwrap().map(|it| it.unwrap().path()));
    std::fs::remove_dir_all(&folder).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while !names.iter().all(|it| it.exists()) {
        assert!(Instant::now() < deadline, "the files stay away");
        sleep(Duration::from_millis(100)).await;
    }
    cluster.kill(0);
    cluster.start_all().await.unwrap();
    // This also puts all keys into the cache of the node.
    let scan = call(&cluster, 0, "scan", json!({})).await;
    assert_eq!(scan["pairs"].as_array().unwrap().len(), 20);
    at_rest(&cluster, 1).await;
    damage(&cluster, 0, b'v');
    let (is_ok, said) = cli(&cluster, &["verify"]);
    assert!(!is_ok && said.contains(".redb is damaged"), "{said}");
    shows(&cluster, 0, "/health", &["503", ".redb is damaged"]).await;
}

#[tokio::test]
async fn commands_count_after_their_region_has_left() {
    let directory = TempDir::new().unwrap();
    let mut cluster = nodes(directory.path(), 2, &["--replicas=1"]);
    cluster.start_all().await.unwrap();
    let owner = at_rest(&cluster, 1).await[0]["voters"][0].as_u64().unwrap();
    for _ in 0..100 {
        call(&cluster, 0, "put", json!({ "key": "a", "value": "1" })).await;
    }
    let at = owner as usize - 1;
    call(
        &cluster,
        1 - at,
        "cluster.remove_node",
        json!({ "node": owner }),
    )
    .await;
    let metrics = shows(&cluster, at, "/metrics", &["200 OK"]).await;
    let applied = metrics
        .lines()
        .find_map(|it| it.strip_prefix("almadia_store_applied_entries_total "));
    assert!(applied.unwrap().parse::<u64>().unwrap() >= 100, "{metrics}");
}
