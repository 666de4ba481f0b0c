//! Restores of placed regions: on several nodes, after an interruption, and from backups that lack
//! keys.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use almadia_host::BackupSummary;
use almadia_processes::Process;
use almadia_store::processes::Processes;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::placement::{PATIENCE, at_rest, call, cli, content, fill, nodes, until};

type Content = BTreeMap<String, String>;

const LOST_KEYS: &str = "warning: the saved cluster had lost some keys";

/// Returns the file of a backup, its content, and the id and the first key of each region.
async fn backup_with(directory: &Path, prefix: &str) -> (String, Content, Vec<(String, String)>) {
    let mut cluster = nodes(&directory.join(prefix), 1, &["--replicas=1"]);
    cluster.start_all().await.unwrap();
    fill(&cluster, prefix).await;
    let regions = at_rest(&cluster, 1).await.into_iter();
    let regions = regions.map(|it| {
        (
            it["region"].to_string(),
            it["start"].as_str().unwrap().into(),
        )
    });
    let file = format!("{}/{prefix}.backup", directory.display());
    let (is_written, said) = cli(&cluster, &["backup", &file]);
    assert!(is_written, "{said}");
    (file, content(&cluster, 0).await, regions.collect())
}

/// Changes the summary in the last frame of a backup.
fn change_summary(file: &str, change: impl FnOnce(&mut BackupSummary)) {
    let mut bytes = std::fs::read(file).unwrap();
    let (mut last, mut next) = (0, b"almadia cluster backup 1".len());
    while next < bytes.len() {
        last = next;
        next += 8 + u32::from_le_bytes(bytes[last..][..4].try_into().unwrap()) as usize;
    }
    let mut frame: (u64, BTreeMap<String, BackupSummary>) =
        rmp_serde::from_slice(&bytes[last + 8..]).unwrap();
    change(frame.1.get_mut("End").unwrap());
    let frame = rmp_serde::to_vec_named(&frame).unwrap();
    bytes.truncate(last);
    bytes.extend(
        [frame.len() as u32, crc32fast::hash(&frame)]
            .map(u32::to_le_bytes)
            .concat(),
    );
    std::fs::write(file, [bytes, frame].concat()).unwrap();
}

/// Returns a backup without its last region, the remaining content, and the first key of that
/// region.
async fn backup_with_gap(directory: &Path) -> (String, Content, String) {
    let (file, mut saved, mut regions) = backup_with(directory, "m").await;
    let (id, start) = regions.pop().unwrap();
    change_summary(&file, |it| {
        it.groups.retain(|it| it.name.as_ref() != Some(&id))
    });
    assert!(!saved.split_off(&start).is_empty() && !saved.is_empty());
    (file, saved, start)
}

/// Returns whether the command has succeeded, and its errors and warnings.
fn restore(cluster: &Processes, at: usize, arguments: &[&str]) -> (bool, String) {
    let mut command = cluster.command(at, &[&["restore"], arguments].concat());
    let output = command.output().unwrap();
    (
        output.status.success(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

/// Returns when the restore waits for these hosts.
fn begin_waiting(restore: &mut Command, hosts: &str) -> Process {
    let mut process = Process::start(restore.stderr(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(process.stderr.as_mut().unwrap()).lines();
    let text = format!("waits for the hosts {hosts}");
    assert!(lines.any(|it| it.unwrap().contains(&text)));
    process
}

fn start_joining(cluster: &mut Processes) {
    for at in 1..3 {
        cluster.nodes[at].join = true;
        cluster.start(at).unwrap();
    }
}

/// Returns a cluster whose first node was killed before it has restored a region. The nodes 2 and 3
/// run.
async fn interrupted(directory: &Path, file: &str) -> Processes {
    let mut new = nodes(&directory.join("new"), 3, &[]);
    start_joining(&mut new);
    // Three of these six nodes are no majority, so the restore waits without a limit.
    let mut command = new.command(
        0,
        &[
            "restore",
            file,
            "--members=2,3,4,5,6",
            "--accept-missing-groups",
        ],
    );
    let first = begin_waiting(&mut command, r#"["4", "5", "6"]"#);
    let mut client = new.client(1, PATIENCE);
    let first_node = json!({ "nodes": [1] });
    until(&mut client, "cluster.can_stop", first_node, |it| {
        it["safe"] == true
    })
    .await;
    let (identity, deadline) = (new.dir(1).join("identity.json"), Instant::now() + PATIENCE);
    let format = || serde_json::from_slice::<serde_json::Value>(&std::fs::read(&identity).unwrap());
    while format().unwrap()["version"] != 4 {
        assert!(
            Instant::now() < deadline,
            "node 2 does not notice placement"
        );
        sleep(Duration::from_millis(50)).await;
    }
    drop(first);
    for node in [5, 6] {
        call(&new, 1, "cluster.remove_node", json!({ "node": node })).await;
    }
    new
}

#[tokio::test]
async fn another_node_continues_a_restore_only_with_its_backup() {
    let directory = TempDir::new().unwrap();
    let (file, saved, _) = backup_with(directory.path(), "m").await;
    let (other, ..) = backup_with(directory.path(), "o").await;
    // Only its id shows that this is another backup.
    let mut time = 0;
    change_summary(&file, |it| time = it.unix_millis);
    change_summary(&other, |it| {
        it.unix_millis = time;
        it.groups.retain(|it| it.name.as_deref() != Some("1"));
    });
    let mut new = interrupted(directory.path(), &file).await;
    new.stop(1).await;
    for (file, succeeds, text) in [
        (&other, false, "needs that backup"),
        (&file, true, "node 4 has not joined"),
        (&file, false, "no unfinished restore"),
    ] {
        let (has_succeeded, said) = restore(&new, 1, &[file, "--members=2,3,4"]);
        assert!(has_succeeded == succeeds && said.contains(text), "{said}");
        assert!(!said.contains(LOST_KEYS), "{said}");
    }
    new.start(1).unwrap();
    assert_eq!(content(&new, 2).await, saved);
    // The first node needs no backup to return.
    new.start(0).unwrap();
    assert_eq!(content(&new, 0).await, saved);
}

#[tokio::test]
async fn a_partial_backup_needs_a_flag_and_its_continued_restore_warns() {
    let directory = TempDir::new().unwrap();
    let (file, ..) = backup_with_gap(directory.path()).await;
    change_summary(&file, |it| it.missing = vec!["the last one".to_owned()]);
    let refusing = nodes(&directory.path().join("refusing"), 3, &[]);
    for arguments in [&[&*file][..], &[&file, "--members=2,3"]] {
        let (is_restored, said) = restore(&refusing, 0, arguments);
        assert!(
            !is_restored && said.contains("--accept-missing-groups"),
            "{said}"
        );
    }
    let mut new = interrupted(directory.path(), &file).await;
    new.stop(1).await;
    let (is_restored, said) = restore(&new, 1, &[&file, "--members=2,3,4"]);
    let texts = ["the backup is partial", "the last one", LOST_KEYS];
    assert!(
        is_restored && texts.iter().all(|it| said.contains(it)),
        "{said}"
    );
}

#[tokio::test]
async fn a_restore_on_several_nodes_names_the_keys_without_a_region() {
    let directory = TempDir::new().unwrap();
    let (file, saved, start) = backup_with_gap(directory.path()).await;
    let mut new = nodes(&directory.path().join("new"), 3, &[]);
    start_joining(&mut new);
    let (is_restored, said) = restore(&new, 0, &[&file, "--members=2,3"]);
    let range = format!("the keys from {start:?} to the end");
    assert!(
        is_restored && said.contains(LOST_KEYS) && said.contains(&range),
        "{said}"
    );
    new.start(0).unwrap();
    let recovered = call(
        &new,
        0,
        "cluster.recover",
        json!({ "lost": [], "empty": true }),
    )
    .await;
    assert_eq!(recovered["lost"], json!([[start, null]]));
    assert_eq!(content(&new, 1).await, saved);
}

#[tokio::test]
async fn lost_keys_begin_again_on_one_node_whose_options_decide_about_placement() {
    let directory = TempDir::new().unwrap();
    let (file, saved, _) = backup_with_gap(directory.path()).await;
    // The saved cluster was larger.
    change_summary(&file, |it| {
        let policies = it.groups.iter_mut().flat_map(|it| &mut it.policy);
        policies.for_each(|it| it.replicas = 3);
    });
    for (name, options) in [("placed", &["--zone=a"][..]), ("converted", &[])] {
        let mut new = nodes(&directory.path().join(name), 1, options);
        let (is_restored, said) = restore(&new, 0, &[&file]);
        assert!(is_restored && said.contains(LOST_KEYS), "{said}");
        assert_eq!(new.dir(0).join("regions").exists(), name == "placed");
        new.start_all().await.unwrap();
        assert_eq!(content(&new, 0).await, saved);
        call(&new, 0, "put", json!({ "key": "z", "value": "1" })).await;
        let status = call(&new, 0, "cluster.status", json!({})).await;
        let replicas = (name == "placed").then_some(3);
        assert_eq!(status["placement"]["replicas"].as_u64(), replicas);
    }
}

#[tokio::test]
async fn a_recovery_leaves_the_keys_of_a_restore_alone_until_it_is_given_up() {
    let directory = TempDir::new().unwrap();
    let (file, ..) = backup_with(directory.path(), "m").await;
    let mut new = interrupted(directory.path(), &file).await;
    new.kill(2);
    // The commands ask the first node in this list.
    new.nodes[0].client = new.nodes[1].client.clone();
    let (is_done, said) = cli(&new, &["recover", "--lost=1,3", "--empty", "--yes"]);
    let texts = ["nodes 1, 3 are excluded", "`cli abandon-restore`"];
    assert!(
        !is_done && texts.iter().all(|it| said.contains(it)),
        "{said}"
    );
    assert!(!said.contains("not done"), "{said}");

    assert!(!cli(&new, &["abandon-restore"]).0, "it is not confirmed");
    let (is_done, said) = cli(&new, &["abandon-restore", "--yes"]);
    assert!(is_done && said.contains("`cli recover --empty`"), "{said}");
    let names_remedy =
        |it: &serde_json::Value| it["problems"].to_string().contains("`cli recover` lists");
    until(
        &mut new.client(1, PATIENCE),
        "cluster.health",
        json!({}),
        names_remedy,
    )
    .await;
    let recovered = call(
        &new,
        1,
        "cluster.recover",
        json!({ "lost": [], "empty": true }),
    )
    .await;
    assert_eq!(recovered["lost"], json!([["", null]]));
    call(&new, 1, "put", json!({ "key": "m00", "value": "new" })).await;
    assert_eq!(content(&new, 1).await.len(), 1);
}

#[tokio::test]
async fn an_interrupted_restore_spreads_the_regions_over_its_members() {
    let directory = TempDir::new().unwrap();
    let (file, saved, regions) = backup_with(directory.path(), "m").await;
    let mut new = nodes(&directory.path().join("new"), 3, &[]);
    let mut restore = new.command(0, &["restore", &file, "--members=2,3"]);
    drop(begin_waiting(&mut restore, r#"["2", "3"]"#));
    assert!(
        !new.command(0, &["serve"])
            .output()
            .unwrap()
            .status
            .success()
    );
    start_joining(&mut new);
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for at in 1..3 {
        assert!(
            new.dir(at)
                .join("regions")
                .read_dir()
                .unwrap()
                .next()
                .is_some()
        );
    }
    assert!(!restore.output().unwrap().status.success());
    new.start(0).unwrap();
    assert_eq!(content(&new, 1).await, saved);
    assert_eq!(at_rest(&new, 1).await.len(), regions.len());
    fill(&new, "n").await;
}
