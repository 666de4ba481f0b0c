//! What operators do: backups, recovery, other members, other addresses, and files of other
//! programs.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use almadia_store::client::Client;
use almadia_store::processes::{Node, Processes, free_address};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::local::three_nodes;

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
const PATIENCE: Duration = Duration::from_secs(60);

fn cli(node: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(["cli", "--node", node]).args(arguments);
    command.output().unwrap()
}

#[track_caller]
fn succeeds(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

async fn get(client: &mut Client, key: &str) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match client.call("get", json!({ "key": key })).await {
            Ok(answer) => return answer["value"].clone(),
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn put(client: &mut Client, key: &str, value: &str) {
    let put = json!({ "key": key, "value": value });
    client.call("put", put).await.unwrap();
}

/// Waits until the members are these, and all of them vote.
async fn wait_for_members(client: &mut Client, ids: &[&str]) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let members = client.call("cluster.members", json!({})).await;
        let members = members.unwrap_or_default()["members"].clone();
        let members = members.as_object().cloned().unwrap_or_default();
        let works = |node: &Value| node["votes"] == true && node["reachable"] == true;
        if members.keys().eq(ids) && members.values().all(works) {
            return;
        }
        assert!(Instant::now() < deadline, "{members:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Reads a backup that consists of records.
async fn backup_without_stream(client: &mut Client) -> Vec<u8> {
    let backup = client.call("cluster.backup", json!({})).await.unwrap()["backup"].clone();
    let mut file = Vec::new();
    for part in 1.. {
        let params = json!({ "backup": backup, "part": part });
        let result = client.call("cluster.backup_part", params).await.unwrap();
        match result["data"].as_str().unwrap() {
            "" => break,
            data => file.extend(BASE64.decode(data).unwrap()),
        }
    }
    let checksum = crc32fast::hash(&file).to_le_bytes();
    [&file[..], &checksum].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn both_formats_of_a_backup_have_the_regions_that_split_meanwhile() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let (mut client, mut splitter) = (cluster.client(0, PATIENCE), cluster.client(1, PATIENCE));
    let keys = Vec::from_iter((0..12).map(|it| format!("{it:02}")));
    for key in &keys {
        put(&mut client, key, key).await;
    }
    let splits = keys.clone();
    let splits = tokio::spawn(async move {
        for key in splits {
            let split = splitter.call("cluster.split", json!({ "key": key }));
            split.await.unwrap();
        }
    });
    let files = ["stream", "records"].map(|it| directory.path().join(it).display().to_string());
    succeeds(&cli(&cluster.nodes[2].client, &["backup", &files[0]]));
    std::fs::write(&files[1], backup_without_stream(&mut client).await).unwrap();
    splits.await.unwrap();
    // The restores below need both files unchanged.
    let refused = cli(&cluster.nodes[2].client, &["backup", &files[1]]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("another format"));
    let appended = std::fs::File::options().append(true).open(&files[0]);
    let mut backup = std::process::Command::new(PROGRAM);
    backup.args(["cli", "--node", &cluster.nodes[2].client, "backup", "-"]);
    assert!(
        !backup
            .stdout(appended.unwrap())
            .output()
            .unwrap()
            .status
            .success()
    );
    cluster.stop_all().await;

    for file in files {
        let folder = Path::new(&file).with_extension("restored");
        std::fs::create_dir_all(&folder).unwrap();
        let new = Processes::local(&folder, 1, None, Vec::new()).unwrap();
        let mut new = new.with_program(Path::new(PROGRAM));
        succeeds(&new.command(0, &["restore", &file]).output().unwrap());
        new.start_all().await.unwrap();
        let mut client = new.client(0, PATIENCE);
        for key in &keys {
            assert_eq!(get(&mut client, key).await, **key, "{file}");
        }
        new.stop_all().await;
    }
}

#[tokio::test]
async fn a_backup_starts_a_new_cluster() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let mut client = cluster.client(1, PATIENCE);
    for key in ["a", "m", "z"] {
        put(&mut client, key, "1").await;
    }
    let split = json!({ "key": "k" });
    client.call("cluster.split", split).await.unwrap();
    let numbered = json!({ "key": "n", "value": "1", "client": "c", "sequence": 1 });
    client.call("put", numbered.clone()).await.unwrap();
    let file = directory.path().join("backup");
    let path = file.to_str().unwrap();
    succeeds(&cli(&cluster.nodes[2].client, &["backup", path]));
    // Backups on different nodes do not stop writes for long, even if they begin together.
    let start = Instant::now();
    let backups = [0, 1, 2, 0].map(|at| {
        let mut client = cluster.client(at, PATIENCE);
        tokio::spawn(async move { client.call("cluster.backup", json!({})).await })
    });
    let mut complete = 0;
    for backup in backups {
        complete += usize::from(backup.await.unwrap().is_ok());
    }
    put(&mut client, "later", "1").await;
    let seconds = start.elapsed().as_secs();
    assert!(seconds < 30, "{complete} backups, {seconds} s");
    cluster.stop_all().await;

    let new = Processes::local(&directory.path().join("new"), 1, None, Vec::new()).unwrap();
    let mut new = new.with_program(Path::new(PROGRAM));
    std::fs::create_dir_all(directory.path().join("new")).unwrap();
    let mut restore = new.command(0, &["restore", "-"]);
    succeeds(
        &restore
            .stdin(std::fs::File::open(path).unwrap())
            .output()
            .unwrap(),
    );
    // The same directory after a crash during the command.
    let identity = new.dir(0).join("identity.json");
    let content = std::fs::read(&identity).unwrap();
    std::fs::remove_file(&identity).unwrap();
    let refused = new.command(0, &["serve"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("only a part of a backup"));
    std::fs::write(&identity, content).unwrap();
    let again = new.command(0, &["restore", path]).output().unwrap();
    assert!(String::from_utf8_lossy(&again.stderr).contains("already contains data"));
    new.start_all().await.unwrap();
    let mut client = new.client(0, PATIENCE);
    for key in ["a", "m", "z", "n"] {
        assert_eq!(get(&mut client, key).await, "1");
    }
    assert!(get(&mut client, "later").await.is_null());
    put(&mut client, "n", "2").await;
    // It was done before the backup.
    client.call("put", numbered).await.unwrap();
    assert_eq!(get(&mut client, "n").await, "2");
    let refused = cli(&new.nodes[0].client, &["backup", path]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("another cluster"));
    succeeds(&cli(&new.nodes[0].client, &["backup", path, "--overwrite"]));
    new.stop_all().await;

    let mut damaged = std::fs::read(&file).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    std::fs::write(&file, damaged).unwrap();
    let other = Processes::local(&directory.path().join("other"), 1, None, Vec::new()).unwrap();
    let other = other.with_program(Path::new(PROGRAM));
    let refused = other.command(0, &["restore", path]).output().unwrap();
    assert!(!refused.status.success());
}

#[tokio::test]
async fn a_lost_majority_is_recovered() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let mut client = cluster.client(0, PATIENCE);
    put(&mut client, "a", "1").await;
    client
        .call("cluster.split", json!({ "key": "k" }))
        .await
        .unwrap();
    put(&mut client, "z", "1").await;
    assert_eq!(get(&mut cluster.client(2, PATIENCE), "z").await, "1");
    for at in 0..3 {
        cluster.kill(at);
    }
    // The others are not lost, as long as nobody says so.
    let refused = cluster
        .command(2, &["recover", "--yes", "--lost", "1"])
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("does not answer"));
    let recovered = cluster
        .command(2, &["recover", "--yes", "--lost", "1,2"])
        .output();
    let report = succeeds(&recovered.unwrap());
    assert!(report.contains("region 1: all entries up to"), "{report}");
    cluster.start(2).unwrap();
    let mut client = cluster.client(2, PATIENCE);
    assert_eq!(get(&mut client, "a").await, "1");
    assert_eq!(get(&mut client, "z").await, "1");
    for at in 0..2 {
        std::fs::remove_dir_all(cluster.dir(at)).unwrap();
        cluster.start(at).unwrap();
    }
    wait_for_members(&mut client, &["1", "2", "3"]).await;
    put(&mut client, "b", "2").await;
    assert_eq!(get(&mut cluster.client(0, PATIENCE), "b").await, "2");
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_lost_majority_is_recovered_without_a_restart() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let mut client = cluster.client(2, PATIENCE);
    client
        .call("cluster.split", json!({ "key": "k" }))
        .await
        .unwrap();
    put(&mut client, "z", "1").await;
    (0..2).for_each(|at| cluster.kill(at));
    let recover = |lost: &str, rest: &[&str]| {
        let arguments = [
            "cli",
            "--node",
            &cluster.nodes[2].client,
            "recover",
            "--lost",
            lost,
        ];
        let output = Command::new(PROGRAM)
            .args(arguments)
            .args(rest)
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    for (lost, reason) in [
        ("1", "node 2 does not answer"),
        ("1,2,7", "node 7 is no other member"),
        ("1,2", "2 to recover"),
    ] {
        let (is_done, text) = recover(lost, &[]);
        assert!(!is_done && text.contains(reason), "{text}");
    }
    let (is_done, text) = recover("1,2", &["--yes"]);
    assert!(is_done, "{text}");
    assert_eq!(get(&mut client, "z").await, "1");
    put(&mut client, "a", "2").await;
    // The first node has lost its disk, and the second one returns with its old data.
    std::fs::remove_dir_all(cluster.dir(0)).unwrap();
    (0..2).for_each(|at| cluster.start(at).unwrap());
    wait_for_members(&mut client, &["1", "2", "3"]).await;
    for at in 0..2 {
        assert_eq!(get(&mut cluster.client(at, PATIENCE), "a").await, "2");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn members_are_replaced_by_nodes_that_know_no_other() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let mut client = cluster.client(0, PATIENCE);
    put(&mut client, "a", "1").await;
    let (id, peer) = (4, free_address().unwrap());
    let node = Node {
        id,
        client: free_address().unwrap(),
        peer: peer.clone(),
        peers: vec![(id, peer.clone())],
        join: true,
    };
    let new = Processes::new(directory.path(), vec![node], Vec::new()).unwrap();
    let mut new = new.with_program(Path::new(PROGRAM));
    new.start(0).unwrap();
    let node = cluster.nodes[0].client.clone();
    succeeds(&cli(
        &node,
        &["member", "replace", "3", "4", "--peer", &peer],
    ));
    let voters = succeeds(&cli(&node, &["member", "list"]));
    assert!(!voters.contains("not yet"), "{voters}");
    wait_for_members(&mut client, &["1", "2", "4"]).await;
    // This would only remove a member.
    let refused = cli(&node, &["member", "replace", "2", "4"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("already a member"));
    assert_eq!(get(&mut new.client(0, PATIENCE), "a").await, "1");
    cluster.kill(2);
    // The new node announces its address for clients by itself.
    let deadline = Instant::now() + PATIENCE;
    while !succeeds(&cli(&node, &["member", "list"])).contains(&new.nodes[0].client) {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(100)).await;
    }
    succeeds(&cli(&node, &["member", "remove", "4"]));
    wait_for_members(&mut client, &["1", "2"]).await;
    // A second time does no harm.
    succeeds(&cli(&node, &["member", "remove", "4"]));
    succeeds(&cli(&node, &["health"]));
    // A removed node cannot change the cluster any more.
    let removed = new.nodes[0].client.clone();
    let deadline = Instant::now() + PATIENCE;
    while cli(&removed, &["health"]).status.success() {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(100)).await;
    }
    assert!(!cli(&removed, &["member", "add", "5"]).status.success());
    new.stop_all().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_node_with_an_old_copy_of_its_directory_receives_all_data_again() {
    let directory = TempDir::new().unwrap();
    let soon = ["--replace-after", "1"].map(str::to_owned);
    let cluster = Processes::local(directory.path(), 3, None, soon.into()).unwrap();
    let mut cluster = cluster.with_program(Path::new(PROGRAM));
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    put(&mut client, "a", "1").await;
    cluster.stop(2).await;
    let (own, copy) = (cluster.dir(2), directory.path().join("copy"));
    let copied = Command::new("cp").arg("-r").args([&own, &copy]).status();
    assert!(copied.unwrap().success());
    cluster.start(2).unwrap();
    cluster.wait_for(2..3).await.unwrap();
    put(&mut client, "a", "2").await;
    assert_eq!(get(&mut cluster.client(2, PATIENCE), "a").await, "2");
    cluster.kill(2);
    std::fs::remove_dir_all(&own).unwrap();
    std::fs::rename(copy, &own).unwrap();
    cluster.start(2).unwrap();
    wait_for_members(&mut client, &["1", "2", "3"]).await;
    assert_eq!(get(&mut cluster.client(2, PATIENCE), "a").await, "2");
    let files = std::fs::read_dir(&own).unwrap();
    let is_kept = |name: &str| name.starts_with("replaced-");
    let kept = files.filter(|file| is_kept(&file.as_ref().unwrap().file_name().to_string_lossy()));
    assert_eq!(kept.count(), 1);
    cluster.stop_all().await;
}

/// An acknowledged write is on two nodes. One of them loses its directory, and must not vote as if
/// it had never had one.
#[tokio::test]
async fn a_node_without_its_directory_does_not_vote_for_one_that_lacks_data() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster.kill(2);
    let mut client = cluster.client(0, PATIENCE);
    // The leader can have been the third one.
    let numbered = json!({ "key": "a", "value": "1", "client": "c", "sequence": 1 });
    while client.call("put", numbered.clone()).await.is_err() {}
    cluster.kill(0);
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();
    for at in [1, 2] {
        let mut client = cluster.client(at, Duration::from_secs(4));
        while client.call("cluster.health", json!({})).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
        let read = client.call("get", json!({ "key": "a" })).await;
        assert!(read.is_err(), "{read:?}");
        let health = client.call("cluster.health", json!({})).await.unwrap();
        assert_eq!(health["ready"], false);
    }
    let health = cli(&cluster.nodes[2].client, &["health"]);
    assert!(!health.status.success());
    cluster.start(0).unwrap();
    for at in 0..3 {
        assert_eq!(get(&mut cluster.client(at, PATIENCE), "a").await, "1");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn all_addresses_can_change() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    put(&mut cluster.client(0, PATIENCE), "a", "1").await;
    cluster.stop_all().await;
    let peers: Vec<_> = (1..=3).map(|id| (id, free_address().unwrap())).collect();
    for (node, (_, peer)) in cluster.nodes.iter_mut().zip(&peers) {
        node.client = free_address().unwrap();
        node.peer.clone_from(peer);
        node.peers.clone_from(&peers);
    }
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    assert_eq!(get(&mut client, "a").await, "1");
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = client.call("cluster.status", json!({})).await.unwrap();
        let is_known = |node: &Node| {
            let known = &status["nodes"][node.id.to_string()];
            known["peer"] == node.peer && known["client"] == node.client
        };
        if cluster.nodes.iter().all(is_known) {
            break;
        }
        assert!(Instant::now() < deadline, "{status}");
        sleep(Duration::from_millis(100)).await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn files_go_in_and_out() {
    let directory = TempDir::new().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let node = cluster.nodes[0].client.clone();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    // As a spreadsheet saves it.
    let table = "\u{feff}Key;Value\r\nfruit;apple\r\n;\r\nherb;\"a;b\"\r\n";
    // If a key occurs more than once, the last value wins.
    let repeated = "fruit;pear\r\n".repeat(20);
    let table = table.replace("fruit;apple", &(repeated + "fruit;apple"));
    std::fs::write(path("table.csv"), table).unwrap();
    succeeds(&cli(&node, &["import", &path("table.csv")]));
    assert_eq!(succeeds(&cli(&node, &["get", "herb"])), "a;b\n");
    succeeds(&cli(&node, &["export", &path("all.jsonl")]));
    let lines = std::fs::read_to_string(path("all.jsonl")).unwrap();
    assert_eq!(
        lines,
        "{\"key\":\"fruit\",\"value\":\"apple\"}\n{\"key\":\"herb\",\"value\":\"a;b\"}\n"
    );
    std::fs::write(path("bad.csv"), "key,value\nx,1\n,2\n").unwrap();
    let refused = cli(&node, &["import", &path("bad.csv")]);
    let reason = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        reason.contains("line 3: a key has at least one byte"),
        "{reason}"
    );
    cluster.stop_all().await;
}
