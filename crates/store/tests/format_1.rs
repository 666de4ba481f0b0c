//! `almadia-store convert`, on directories that the server of format 1 has left when it was killed.
//!
//! In the archive `1-stages`, each `expected.json` has what that server returns after a restart:
//!
//! | folder | state of the cluster |
//! |---|---|
//! | `lagging` | Node 3 has missed a split and many writes. The last writes are only in the logs. |
//! | `members` | The same, and node 3 does not know that it was removed. |
//! | `snapshot` | Node 3 has a snapshot in its log, but not in its state. Node 2 is from before its writes. |
//! | `ending` | An online conversion has ended the first region, which has refused later writes. |
//! | `planned` | All nodes have stored its plan, and node 1 has converted its records. |

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use almadia_store::processes::Processes;
use serde_json::json;
use tempfile::TempDir;

use crate::placement::cli;
use crate::upgrade::{check_content, expected, read_all, unpack};

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
const PATIENCE: Duration = Duration::from_secs(90);

/// The unpacked directories of one cluster.
struct Old {
    root: TempDir,
    folder: PathBuf,
}

impl Old {
    fn new(archive: &str, folder: &str) -> Self {
        let root = TempDir::new().unwrap();
        unpack(archive, root.path());
        let folder = root.path().join(folder);
        Self { root, folder }
    }

    fn expected(&self) -> BTreeMap<String, String> {
        serde_json::from_slice(&fs::read(self.folder.join("expected.json")).unwrap()).unwrap()
    }

    fn backup(&self) -> PathBuf {
        self.root.path().join("backup")
    }

    fn command(&self, nodes: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(["convert", "--output"]).arg(self.backup());
        command.args(nodes.chars().map(|it| self.folder.join(it.to_string())));
        command
    }

    /// Checks that the input stays intact, and that only a success leaves a file.
    fn convert(&self, nodes: &str) -> Result<(), String> {
        drop(fs::remove_file(self.backup()));
        let before = files_in(&self.folder);
        let output = self.command(nodes).output().unwrap();
        assert!(files_in(&self.folder) == before, "the input has changed");
        assert_eq!(self.backup().exists(), output.status.success());
        assert!(!self.backup().with_extension("converting").exists());
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    /// Returns a cluster whose first node runs with the backup.
    async fn restore(&self, name: &str, nodes: u64) -> Processes {
        let cluster = Processes::local(&self.root.path().join(name), nodes, None, Vec::new());
        let mut cluster = cluster.unwrap().with_program(Path::new(PROGRAM));
        let restored = cluster.command(0, &["restore"]).arg(self.backup()).output();
        assert!(restored.as_ref().unwrap().status.success(), "{restored:?}");
        cluster.start(0).unwrap();
        cluster.wait_for(0..1).await.unwrap();
        cluster
    }

    async fn check(&self, nodes: &str) -> Processes {
        self.convert(nodes).unwrap();
        let cluster = self.restore(nodes, 1).await;
        let content = read_all(&mut cluster.client(0, PATIENCE)).await.unwrap();
        assert!(content == self.expected(), "the nodes {nodes}");
        cluster
    }
}

/// Returns the checksum of each file.
fn files_in(folder: &Path) -> BTreeMap<PathBuf, u32> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let files = paths.flat_map(|path| match fs::read(&path) {
        Ok(content) => BTreeMap::from([(path, crc32fast::hash(&content))]),
        Err(_) => files_in(&path),
    });
    files.collect()
}

#[tokio::test]
async fn released_data_become_a_new_cluster() {
    let old = Old::new("1", "data");
    old.convert("123").unwrap();
    let mut cluster = old.restore("new", 3).await;
    for (at, id) in [(1, "2"), (2, "3")] {
        cluster.nodes[at].join = true;
        cluster.start(at).unwrap();
        let (is_added, said) = cli(&cluster, &["member", "add", id]);
        assert!(is_added, "{said}");
    }
    check_content(&cluster, &expected(1), 2).await;
}

#[tokio::test]
async fn a_lagging_node_loses_no_write_and_no_client() {
    let old = Old::new("1-stages", "lagging");
    for nodes in ["13", "32"] {
        let cluster = old.check(nodes).await;
        let mut client = cluster.client(0, PATIENCE);
        let status = client.call("cluster.status", json!({})).await.unwrap();
        assert_eq!(status["regions"].as_array().unwrap().len(), 3);
        // A second execution would find another value.
        let swap = json!({ "key": "z31", "expected": "31", "value": "swapped", "client": "swapper", "sequence": 1 });
        assert_eq!(client.call("cas", swap).await.unwrap()["done"], true);
    }
}

#[tokio::test]
async fn a_received_snapshot_counts_unless_it_is_damaged() {
    let old = Old::new("1-stages", "snapshot");
    old.check("23").await;
    for file in fs::read_dir(old.folder.join("3/snapshots")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        bytes[8] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    assert!(old.convert("23").unwrap_err().contains("is damaged"));
}

#[tokio::test]
async fn an_interrupted_online_conversion_loses_nothing_and_adds_nothing() {
    Old::new("1-stages", "ending").check("123").await;
    let old = Old::new("1-stages", "planned");
    for nodes in ["12", "23"] {
        old.check(nodes).await;
    }
}

#[test]
fn a_minority_is_refused() {
    for (stage, nodes) in [("lagging", "1"), ("lagging", "33"), ("planned", "1")] {
        let error = Old::new("1-stages", stage).convert(nodes).unwrap_err();
        assert!(error.contains("no majority of its 3 voters"), "{error}");
    }
}

#[tokio::test]
async fn the_majority_is_that_of_the_latest_members() {
    let old = Old::new("1-stages", "members");
    let error = old.convert("13").unwrap_err();
    assert!(
        error.contains("2 voters; add further ones of the nodes 2"),
        "{error}"
    );
    old.check("123").await;
}

#[test]
fn an_incomplete_copy_does_not_count() {
    for (lost, reason) in [
        ("state", "do not fit"),
        ("log", "do not fit"),
        ("state and log", "no majority"),
    ] {
        let old = Old::new("1-stages", "lagging");
        if lost.contains("state") {
            fs::write(old.folder.join("1/state.redb"), "").unwrap();
        }
        if lost.contains("log") {
            fs::remove_dir_all(old.folder.join("1/log")).unwrap();
            fs::create_dir(old.folder.join("1/log")).unwrap();
        }
        let error = old.convert("13").unwrap_err();
        assert!(error.contains(reason), "{lost}: {error}");
    }
}

#[tokio::test]
async fn a_log_that_ends_within_a_record_does_not_count() {
    let old = Old::new("1-stages", "lagging");
    let log = old.folder.join("1/log/0000000000000001.raftlog");
    let bytes = fs::read(&log).unwrap();
    let last = bytes.iter().rposition(|&it| it != 0).unwrap();
    fs::write(&log, &bytes[..last]).unwrap();
    let error = old.convert("13").unwrap_err();
    assert!(
        error.contains("ends within a record") && error.contains("no majority"),
        "{error}"
    );
    old.check("123").await;
    // A recycled file has old records after the end of the log.
    fs::write(&log, [&bytes[..=last], &bytes[100..last]].concat()).unwrap();
    old.check("13").await;
}

#[test]
fn other_files_in_the_folder_for_the_copies_stay() {
    let mut old = Old::new("1-stages", "lagging");
    let folder = old.backup().with_extension("converting");
    fs::rename(std::mem::replace(&mut old.folder, folder.clone()), folder).unwrap();
    let before = files_in(&old.folder);
    assert!(old.command("13").output().unwrap().status.success());
    assert!(files_in(&old.folder) == before);
}

#[test]
fn running_nodes_newer_data_and_existing_files_are_refused() {
    let old = Old::new("1-stages", "lagging");
    let lock = fs::File::open(old.folder.join("1/lock")).unwrap();
    lock.lock().unwrap();
    assert!(old.convert("123").unwrap_err().contains("stop all nodes"));
    let converted = json!({ "version": 3, "cluster": "almadia", "node": 3 });
    fs::write(old.folder.join("3/identity.json"), converted.to_string()).unwrap();
    assert!(old.convert("23").unwrap_err().contains("newer data"));
    fs::write(old.backup(), "mine").unwrap();
    let error = old.command("2").output().unwrap().stderr;
    assert!(String::from_utf8(error).unwrap().contains("exists already"));
    assert_eq!(fs::read(old.backup()).unwrap(), b"mine");
}

#[test]
fn a_killed_conversion_leaves_the_whole_backup_or_none() {
    let (old, start) = (Old::new("1-stages", "lagging"), Instant::now());
    assert!(old.command("13").output().unwrap().status.success());
    let (time, before) = (start.elapsed(), files_in(&old.folder));
    let whole = fs::read(old.backup()).unwrap();
    for step in 0..20 {
        drop(fs::remove_file(old.backup()));
        let mut command = old.command("13");
        let mut child = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(time * step / 16);
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(fs::read(old.backup()).map_or(true, |it| it == whole));
    }
    assert!(files_in(&old.folder) == before);
    old.convert("13").unwrap();
    assert!(fs::read(old.backup()).unwrap() == whole);
}
