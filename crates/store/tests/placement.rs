//! Regions that live on a few nodes each.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_store::client::Client;
use almadia_store::processes::Processes;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::sleep;

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

pub(crate) fn nodes(directory: &Path, count: u64, options: &[&str]) -> Processes {
    let options = options
        .iter()
        .chain(&["--region-bytes=8000"])
        .map(|&it| it.to_owned());
    Processes::local(directory, count, None, options.collect())
        .unwrap()
        .with_program(Path::new(PROGRAM))
}

/// Repeats a call until its result meets a condition.
pub(crate) async fn until(
    client: &mut Client,
    method: &str,
    params: Value,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match client.call(method, params.clone()).await {
            Ok(result) if condition(&result) => return result,
            result => assert!(Instant::now() < deadline, "{method}: {result:?}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn call(cluster: &Processes, at: usize, method: &str, params: Value) -> Value {
    until(&mut cluster.client(at, PATIENCE), method, params, |_| true).await
}

/// Returns whether the command has succeeded, and its output.
pub(crate) fn cli(cluster: &Processes, arguments: &[&str]) -> (bool, String) {
    let output = Command::new(PROGRAM)
        .args(["cli", "--node", &cluster.nodes[0].client])
        .args(arguments)
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Waits until nothing moves or splits, and returns the regions.
pub(crate) async fn at_rest(cluster: &Processes, replicas: usize) -> Vec<Value> {
    let is_done = |it: &Value| {
        it["bytes"]
            .as_u64()
            .is_some_and(|it| it <= 8000 || it == (1 << 20) + 3)
            && it["voters"].as_array().unwrap().len() == replicas
    };
    let rests = |it: &Value| {
        it["placement"]["at_rest"] == true && it["regions"].as_array().unwrap().iter().all(is_done)
    };
    until(
        &mut cluster.client(0, PATIENCE),
        "cluster.status",
        json!({}),
        rests,
    )
    .await["regions"]
        .as_array()
        .unwrap()
        .clone()
}

pub(crate) async fn fill(cluster: &Processes, prefix: &str) {
    for number in 0..20 {
        call(
            cluster,
            0,
            "put",
            json!({ "key": format!("{prefix}{number:02}"), "value": "v".repeat(1000) }),
        )
        .await;
    }
}

pub(crate) async fn content(cluster: &Processes, at: usize) -> BTreeMap<String, String> {
    let page = call(cluster, at, "scan", json!({ "limit": 10_000 })).await;
    let text = |it: &Value| it.as_str().unwrap().to_owned();
    page["pairs"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| (text(&it["key"]), text(&it["value"])))
        .collect()
}

#[tokio::test]
async fn a_running_cluster_turns_placement_on_and_drains_a_node() {
    let directory = TempDir::new().unwrap();
    let mut cluster = nodes(directory.path(), 3, &[]);
    cluster.start_all().await.unwrap();
    fill(&cluster, "a").await;
    call(
        &cluster,
        0,
        "put",
        json!({ "key": "a00", "value": "v".repeat(1 << 20) }),
    )
    .await;
    let once = json!({ "key": "once", "value": "1", "client": "c", "sequence": 1 });
    call(&cluster, 0, "cas", once.clone()).await;
    call(&cluster, 0, "cluster.split", json!({ "key": "a05" })).await;
    // A comparison that takes long also shows its progress, on the standard error output.
    let (is_equal, said) = cli(&cluster, &["verify"]);
    let result = "ok: the replicas of all 2 regions are equal\n";
    assert!(is_equal && said.starts_with(result), "{said}");
    cluster.stop(2).await;
    cluster.set_arguments(2, &["--replicas=2"]);
    cluster.start(2).unwrap();
    fill(&cluster, "b").await;
    at_rest(&cluster, 2).await;
    fill(&cluster, "c").await;
    call(
        &cluster,
        1,
        "cluster.split",
        json!({ "key": "k".repeat(4000) }),
    )
    .await;
    let regions = at_rest(&cluster, 2).await;
    assert!(
        regions.len() > 8 && regions.iter().any(|it| it["role"] == "None"),
        "{regions:?}"
    );
    for at in 0..3 {
        assert_eq!(content(&cluster, at).await.len(), 61);
        assert_eq!(call(&cluster, at, "cas", once.clone()).await["done"], true);
    }
    assert!(cli(&cluster, &["pause"]).0);
    call(&cluster, 0, "cluster.transfer_leader", json!({ "to": 2 })).await;
    assert!(
        at_rest(&cluster, 2)
            .await
            .iter()
            .all(|it| it["leader"] == 2 || it["voters"] == json!([1, 3]))
    );
    assert!(cli(&cluster, &["balancing", "off"]).0);
    assert!(cli(&cluster, &["resume"]).0);
    let (is_removed, said) = cli(&cluster, &["member", "remove", "3"]);
    assert!(is_removed && said.contains("draining node 3"), "{said}");
    refuses_as_removed(&cluster, 2).await;
    assert!(
        cli(&cluster, &["member", "remove", "2"])
            .1
            .contains("fewer nodes than replicas")
    );
    (0..3).for_each(|at| cluster.kill(at));
    (0..2).for_each(|at| cluster.start(at).unwrap());
    assert_eq!(content(&cluster, 1).await.len(), 61);
    at_rest(&cluster, 2).await;
    assert!(cli(&cluster, &["status"]).1.contains("balancing is off"));
    assert!(cli(&cluster, &["balancing", "on"]).0);
    assert!(cli(&cluster, &["verify"]).0);
    let shared = std::fs::read(cluster.dir(0).join("state.redb")).unwrap();
    assert!(
        !shared.windows(100).any(|it| it == [b'v'; 100]),
        "the old copy of the data is left"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_shows_one_moment() {
    let directory = TempDir::new().unwrap();
    let mut cluster = nodes(directory.path(), 3, &["--replicas=1"]);
    cluster.start_all().await.unwrap();
    fill(&cluster, "m").await;
    at_rest(&cluster, 1).await;
    let mut client = cluster.client(1, PATIENCE);
    let writer = tokio::spawn(async move {
        for number in 0..u64::MAX {
            for key in ["a", "z"] {
                until(
                    &mut client,
                    "put",
                    json!({ "key": key, "value": number.to_string() }),
                    |_| true,
                )
                .await;
            }
        }
    });
    until(
        &mut cluster.client(0, PATIENCE),
        "get",
        json!({ "key": "z" }),
        |it| it["value"].is_string(),
    )
    .await;
    let file = directory.path().join("backup").display().to_string();
    let (is_written, said) = cli(&cluster, &["backup", &file]);
    assert!(is_written, "{said}");
    writer.abort();
    let mut restored = nodes(&directory.path().join("restored"), 1, &["--zone=a"]);
    assert!(
        restored
            .command(0, &["restore", &file])
            .output()
            .unwrap()
            .status
            .success()
    );
    restored.start_all().await.unwrap();
    at_rest(&restored, 1).await;
    let data = content(&restored, 0).await;
    let [first, last] = ["a", "z"].map(|key| data[key].parse::<u64>().unwrap());
    assert!(
        data.len() == 22 && (first == last || first == last + 1),
        "{first} {last}"
    );
}

#[tokio::test]
async fn lost_regions_are_recovered_from_replicas_and_from_files() {
    let directory = TempDir::new().unwrap();
    let mut cluster = nodes(directory.path(), 3, &["--replicas=2", "--repair-after=600"]);
    cluster.start_all().await.unwrap();
    fill(&cluster, "a").await;
    at_rest(&cluster, 2).await;
    assert!(cli(&cluster, &["pause"]).0);
    let data = content(&cluster, 0).await;
    cluster.kill(2);
    until(
        &mut cluster.client(0, PATIENCE),
        "cluster.health",
        json!({}),
        |it| it["problems"].to_string().contains("cli recover"),
    )
    .await;
    assert!(
        !cli(&cluster, &["recover", "--lost=3"]).0,
        "it is not confirmed"
    );
    assert_eq!(
        call(&cluster, 0, "cluster.recover", json!({ "lost": [3] })).await["lost"],
        json!([])
    );
    assert_eq!(content(&cluster, 1).await, data);
    // The pause has left some regions only on node 2.
    cluster.stop_all().await;
    let output = cluster
        .command(0, &["recover", "--yes", "--lost=2,3"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.start(0).unwrap();
    assert_ne!(
        call(&cluster, 0, "cluster.recover", json!({ "lost": [] })).await["lost"],
        json!([])
    );
    salvage_lost_keys(&cluster, directory.path(), data).await;
}

/// Follows the manual, with the files of the second node.
async fn salvage_lost_keys(
    cluster: &Processes,
    directory: &Path,
    mut data: BTreeMap<String, String>,
) {
    let advice = cli(cluster, &["recover"]).1;
    assert!(advice.contains("`--empty`"), "{advice}");
    let ranges = advice.lines().filter_map(|it| {
        it.split_once("almadia-store salvage --")?
            .1
            .strip_suffix(" FOLDERS")
    });
    let ranges = Vec::from_iter(ranges.map(|it| format!("--{it}")));
    call(
        cluster,
        0,
        "cluster.recover",
        json!({ "lost": [], "empty": true }),
    )
    .await;
    let kept = content(cluster, 0).await;
    assert!(kept.len() < data.len());
    let salvage = |at, range: &str| {
        let folder = cluster.dir(at).join("regions");
        Command::new(PROGRAM)
            .arg("salvage")
            .args(range.split(' '))
            .arg(folder)
            .output()
            .unwrap()
    };
    assert!(!salvage(0, "--start=").status.success(), "this node runs");
    let unlimited = salvage(1, "--base64");
    assert!(!unlimited.status.success() && unlimited.stdout.is_empty());
    // Neither a later deletion nor a later write is undone.
    let deleted = kept.keys().next().unwrap();
    let changed = data
        .keys()
        .find(|it| !kept.contains_key(*it))
        .unwrap()
        .clone();
    call(cluster, 0, "delete", json!({ "key": deleted })).await;
    call(cluster, 0, "put", json!({ "key": changed, "value": "new" })).await;
    data.remove(deleted);
    data.insert(changed, "new".to_owned());
    let file = directory.join("salvaged.jsonl").display().to_string();
    for range in ranges {
        std::fs::write(&file, salvage(1, &range).stdout).unwrap();
        assert!(cli(cluster, &["import", &file]).0);
        assert!(cli(cluster, &["import", "--keep-existing", &file]).0);
    }
    assert_eq!(content(cluster, 0).await, data);
}

async fn refuses_as_removed(cluster: &Processes, at: usize) {
    let (mut removed, deadline) = (cluster.client(at, PATIENCE), Instant::now() + PATIENCE);
    while !format!("{:?}", removed.call("get", json!({ "key": "b" })).await).contains("was removed")
    {
        assert!(Instant::now() < deadline, "a removed node takes requests");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Changes each value of a node that consists of this letter.
pub(crate) fn damage(cluster: &Processes, at: usize, letter: u8) {
    for file in std::fs::read_dir(cluster.dir(at).join("regions")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        for part in bytes.chunks_mut(100).filter(|it| **it == [letter; 100]) {
            part[0] = b'?';
        }
        // A running node must never see a shorter file.
        let mut file = std::fs::File::options().write(true).open(path).unwrap();
        std::io::Write::write_all(&mut file, &bytes).unwrap();
    }
}

/// Reads a key until its node reports `count` damaged files.
async fn find_damage(cluster: &Processes, at: usize, key: &str, count: usize) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let health = call(cluster, at, "cluster.health", json!({})).await;
        if health.to_string().matches("is damaged").count() >= count {
            return;
        }
        assert!(Instant::now() < deadline, "{at}, {key}: {health}");
        let read = json!({ "key": key, "consistency": "stale" });
        let mut client = cluster.client(at, Duration::from_millis(300));
        drop(client.call("get", read).await);
    }
}

/// Returns three stopped nodes and their content. The key `y` is damaged on all of them, and `b` is
/// in another region. The keys around these two let damaged files open.
async fn with_damaged_region(directory: &Path) -> (Processes, BTreeMap<String, String>) {
    let cluster = Processes::local(directory, 3, None, vec!["--replicas=3".to_owned()]);
    let mut cluster = cluster.unwrap().with_program(Path::new(PROGRAM));
    cluster.start_all().await.unwrap();
    at_rest(&cluster, 3).await;
    call(&cluster, 0, "cluster.split", json!({ "key": "m" })).await;
    let is_split = |it: &Value| it["regions"][1].is_object();
    until(
        &mut cluster.client(0, PATIENCE),
        "cluster.status",
        json!({}),
        is_split,
    )
    .await;
    at_rest(&cluster, 3).await;
    for key in ["a", "b", "c", "x", "y", "z"] {
        call(
            &cluster,
            0,
            "put",
            json!({ "key": key, "value": key.repeat(10_000) }),
        )
        .await;
    }
    let data = content(&cluster, 0).await;
    assert!(cli(&cluster, &["verify"]).0);
    cluster.stop_all().await;
    (0..3).for_each(|at| damage(&cluster, at, b'y'));
    (cluster, data)
}

/// The third replica has no command that would stop it, so the first recovery continues with it.
#[tokio::test]
async fn a_recovery_does_not_return_to_replicas_that_it_has_stopped() {
    let directory = TempDir::new().unwrap();
    let (mut cluster, mut data) = with_damaged_region(directory.path()).await;
    (0..2).for_each(|at| cluster.start(at).unwrap());
    for at in 0..2 {
        find_damage(&cluster, at, "y", 1).await;
    }
    // Both replicas stop at this command.
    let put = json!({ "key": "y", "value": "new" });
    drop(
        cluster
            .client(0, Duration::from_secs(2))
            .call("put", put)
            .await,
    );
    let recover = json!({ "lost": [], "empty": true });
    let (mut client, deadline) = (cluster.client(0, PATIENCE), Instant::now() + PATIENCE);
    loop {
        let result = format!(
            "{:?}",
            client.call("cluster.recover", recover.clone()).await
        );
        if result.contains("node 3 does not answer") {
            break;
        }
        assert!(Instant::now() < deadline, "{result}");
    }
    cluster.start(2).unwrap();
    find_damage(&cluster, 2, "y", 1).await;
    call(&cluster, 0, "cluster.recover", recover).await;
    data.split_off("m");
    assert!(content(&cluster, 1).await == data);
}

#[tokio::test]
async fn regions_with_a_damaged_majority_are_salvaged_and_recovered() {
    let directory = TempDir::new().unwrap();
    let (mut cluster, mut data) = with_damaged_region(directory.path()).await;
    (0..2).for_each(|at| damage(&cluster, at, b'b'));
    let folders = [0, 2, 1].map(|at| cluster.dir(at).join("regions"));
    let output = Command::new(PROGRAM)
        .args(["salvage", "--start="])
        .args(folders)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        !output.status.success()
            && text.contains(&data["b"])
            && text.contains(&data["c"])
            && !text.contains('?')
    );
    (0..3).for_each(|at| cluster.start(at).unwrap());
    // The intact replica leads an idle region, and the other two stop at their first command.
    let lead = json!({ "to": 3, "region": 1 });
    call(&cluster, 0, "cluster.set_balancing", json!({ "on": false })).await;
    call(&cluster, 0, "cluster.transfer_leader", lead).await;
    for at in 0..3 {
        find_damage(&cluster, at, "y", 1).await;
    }
    for at in 0..2 {
        find_damage(&cluster, at, "b", 2).await;
    }
    let recover = json!({ "lost": [], "empty": true });
    call(&cluster, 0, "cluster.recover", recover).await;
    data.split_off("m");
    assert!(content(&cluster, 1).await == data);
    until(
        &mut cluster.client(0, PATIENCE),
        "cluster.status",
        json!({}),
        |it| it["placement"]["at_rest"] == true,
    )
    .await;
    assert!(cli(&cluster, &["verify"]).0);
}

/// Other nodes could split a region that `cli verify` would then not compare.
#[tokio::test]
async fn a_node_with_an_outdated_catalog_does_not_claim_to_list_all_regions() {
    let directory = TempDir::new().unwrap();
    let mut cluster = nodes(directory.path(), 3, &["--replicas=3"]);
    cluster.start_all().await.unwrap();
    fill(&cluster, "a").await;
    at_rest(&cluster, 3).await;
    let mut client = cluster.client(0, PATIENCE);
    let claims = |all: bool| move |it: &Value| it["has_all_regions"] == all;
    until(&mut client, "cluster.status", json!({}), claims(true)).await;
    cluster.kill(1);
    cluster.kill(2);
    until(&mut client, "cluster.status", json!({}), claims(false)).await;
}
