//! A damaged file of the state is never served, backed up or copied.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_store::client::Client;
use almadia_store::processes::Processes;
use redb::{Database, ReadableTable as _, TableDefinition};
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster, and then changes one stored value of its first node. The records around this
/// value keep the node from reading it when it starts.
async fn damaged(directory: &Path, nodes: u64, program: &Path) -> Processes {
    let options = ["--replace-after", "1"].map(str::to_owned).to_vec();
    let mut cluster = Processes::local(directory, nodes, None, options)
        .unwrap()
        .with_program(program);
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    let large = "x".repeat(10_000);
    for (key, value) in [
        ("a", "1"),
        ("b", &large),
        ("c", &large),
        ("d", "balance=100"),
        ("e", &large),
        ("f", &large),
    ] {
        client
            .call("put", json!({ "key": key, "value": value }))
            .await
            .unwrap();
    }
    cluster.stop(0).await;
    let file = cluster.dir(0).join("state.redb");
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes
        .windows(11)
        .position(|it| it == b"balance=100")
        .unwrap();
    bytes[at + 8] = b'9';
    std::fs::write(file, bytes).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_for(0..1).await.unwrap();
    cluster
}

async fn value_of(client: &mut Client, key: &str) -> Result<String, String> {
    let value = client.call("get", json!({ "key": key })).await;
    value
        .map(|it| it["value"].to_string())
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_node_gets_a_new_copy_even_if_its_program_was_replaced() {
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = directory.path().join("program");
    std::fs::hard_link(PROGRAM, &program).unwrap();
    let cluster = damaged(directory.path(), 3, &program).await;
    std::fs::remove_file(&program).unwrap();
    std::fs::hard_link(PROGRAM, &program).unwrap();
    let (mut client, deadline) = (cluster.client(0, PATIENCE), Instant::now() + PATIENCE);
    let error = value_of(&mut client, "d").await.unwrap_err();
    assert!(
        error.contains("state.redb is damaged") && error.contains("-32000"),
        "{error}"
    );
    let value = loop {
        match value_of(&mut client, "d").await {
            Ok(value) => break value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(Duration::from_millis(100)).await;
    };
    assert_eq!(value, "\"balance=100\"");
}

#[tokio::test]
async fn a_node_without_data_answers_no_stale_read() {
    let directory = TempDir::new().unwrap();
    let cluster = Processes::local(directory.path(), 3, None, Vec::new()).unwrap();
    let mut cluster = cluster.with_program(Path::new(PROGRAM));
    cluster.start(0).unwrap();
    let (mut client, deadline) = (cluster.client(0, PATIENCE), Instant::now() + PATIENCE);
    loop {
        let read = client
            .call("get", json!({ "key": "a", "consistency": "stale" }))
            .await;
        let error = read.unwrap_err().to_string();
        if error.contains("has not received") {
            break;
        }
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_single_node_reports_the_damage_and_keeps_its_other_data() {
    let directory = TempDir::new().unwrap();
    let mut cluster = damaged(directory.path(), 1, Path::new(PROGRAM)).await;
    let backup = directory.path().join("backup");
    let mut command = Command::new(PROGRAM);
    let output = command
        .args(["cli", "--node", &cluster.nodes[0].client, "backup"])
        .arg(&backup)
        .output()
        .unwrap();
    // The log still has all commands, so the backup does not need the damaged file.
    assert!(output.status.success(), "{output:?}");
    let folder = TempDir::new().unwrap();
    let new = Processes::local(folder.path(), 1, None, Vec::new()).unwrap();
    let mut new = new.with_program(Path::new(PROGRAM));
    let mut restore = new.command(0, &["restore", backup.to_str().unwrap()]);
    assert!(restore.output().unwrap().status.success());
    new.start_all().await.unwrap();
    let value = value_of(&mut new.client(0, PATIENCE), "d").await;
    assert_eq!(value.unwrap(), "\"balance=100\"");
    new.stop_all().await;

    let mut client = cluster.client(0, PATIENCE);
    let health = client.call("cluster.health", json!({})).await.unwrap();
    assert!(
        health["problems"].to_string().contains("restore a backup"),
        "{health}"
    );
    cluster.wait_for(0..1).await.unwrap();
    assert_eq!(value_of(&mut client, "a").await.unwrap(), "\"1\"");
    assert!(value_of(&mut client, "d").await.is_err());
    // A directory of an earlier release has no checksums.
    cluster.kill(0);
    std::fs::remove_file(cluster.dir(0).join("state.sums")).unwrap();
    let error = cluster.start_all().await.unwrap_err().to_string();
    assert!(error.contains("state.redb is damaged"), "{error}");
}

/// Another program changes a value, so the file itself is intact.
#[tokio::test]
async fn verify_names_a_replica_with_other_data() {
    let directory = TempDir::new().unwrap();
    let mut cluster = Processes::local(directory.path(), 3, None, Vec::new())
        .unwrap()
        .with_program(Path::new(PROGRAM));
    cluster.start_all().await.unwrap();
    let put = json!({ "key": "a", "value": "balance=100" });
    cluster.client(2, PATIENCE).call("put", put).await.unwrap();
    cluster.stop(2).await;
    {
        let database = Database::open(cluster.dir(2).join("state.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        let mut table = transaction
            .open_table(TableDefinition::<&[u8], &[u8]>::new("state"))
            .unwrap();
        let key = table
            .iter()
            .unwrap()
            .flatten()
            .find(|it| it.1.value() == b"balance=100")
            .unwrap()
            .0
            .value()
            .to_vec();
        table.insert(&*key, &b"balance=900"[..]).unwrap();
        drop(table);
        transaction.commit().unwrap();
    }
    cluster.start(2).unwrap();
    cluster.wait_for(0..3).await.unwrap();
    let output = Command::new(PROGRAM)
        .args(["cli", "--node", &cluster.nodes[2].client, "verify"])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        !output.status.success()
            && text.contains("region 1: the data differs")
            && text.contains("node 1 and 2"),
        "{output:?}"
    );
}
