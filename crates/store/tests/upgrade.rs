//! Directories and backups that released versions have written: they open completely.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_store::client::{CallError, Client};
use almadia_store::processes::Processes;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::placement::cli;

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data");
const PATIENCE: Duration = Duration::from_secs(90);

/// Unpacks the directories of a cluster, whose nodes were killed while they ran.
pub(crate) fn unpack(format: impl std::fmt::Display, directory: &Path) {
    let archive = format!("{DATA}/store-format-{format}.tar.xz");
    let unpacked = Command::new("tar")
        .arg("-xJf")
        .arg(archive)
        .arg("-C")
        .arg(directory)
        .status();
    assert!(unpacked.unwrap().success(), "tar and xz are installed");
}

/// Returns the keys and values that must be there, in base64.
pub(crate) fn expected(format: u32) -> BTreeMap<String, String> {
    let text = std::fs::read(format!("{DATA}/store-format-{format}.expected.json"));
    serde_json::from_slice(&text.unwrap()).unwrap()
}

pub(crate) async fn read_all(client: &mut Client) -> Result<BTreeMap<String, String>, CallError> {
    let scan = json!({ "limit": 10_000, "encoding": "base64" });
    let answer = client.call("scan", scan).await?;
    assert!(answer["next"].is_null());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let pairs = answer["pairs"].as_array().unwrap().iter();
    Ok(pairs
        .map(|pair| (text(&pair["key"]), text(&pair["value"])))
        .collect())
}

#[test]
fn a_node_refuses_format_1_and_names_the_converter() {
    let directory = TempDir::new().unwrap();
    unpack(1, directory.path());
    let cluster = Processes::local(&directory.path().join("data"), 3, None, Vec::new())
        .unwrap()
        .with_program(Path::new(PROGRAM));
    let files = || {
        ["identity.json", "state.redb"].map(|it| std::fs::read(cluster.dir(0).join(it)).unwrap())
    };
    let before = files();
    let refused = cluster.command(0, &["serve"]).output().unwrap();
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("`almadia-store convert`"));
    assert!(files() == before, "the data stay unchanged");
}

/// The first port of the released clusters. Their directories contain the addresses of their nodes.
const PORT: u16 = 7300;

/// Lets one test at a time use the ports from [`PORT`] on.
static PORTS: Mutex<()> = Mutex::const_new(());

/// Waits until another run of these tests no longer uses the ports of a cluster.
async fn wait_for_ports(cluster: &Processes) {
    let deadline = Instant::now() + PATIENCE;
    let is_free = |address: &str| TcpListener::bind(address).is_ok();
    while !cluster
        .nodes
        .iter()
        .all(|it| is_free(&it.client) && is_free(&it.peer))
    {
        assert!(
            Instant::now() < deadline,
            "the ports from {PORT} on are in use"
        );
        sleep(Duration::from_millis(100)).await;
    }
}

/// Checks that each node returns these keys and values, and that the replicas of all regions are
/// equal.
pub(crate) async fn check_content(
    cluster: &Processes,
    content: &BTreeMap<String, String>,
    regions: usize,
) {
    for at in 0..cluster.nodes.len() {
        let mut client = cluster.client(at, PATIENCE);
        assert_eq!(&read_all(&mut client).await.unwrap(), content);
    }
    let equal = format!("ok: the replicas of all {regions} regions are equal\n");
    let (is_equal, said) = cli(cluster, &["verify"]);
    assert!(is_equal && said.starts_with(&equal), "{said}");
}

/// Checks that the directories of a format open completely, accept a write, and keep it in a crash.
async fn check_directories(format: u32, nodes: u64, regions: usize) {
    let _ports = PORTS.lock().await;
    let directory = TempDir::new().unwrap();
    unpack(format, directory.path());
    let mut cluster = Processes::local(
        &directory.path().join("data"),
        nodes,
        Some(PORT),
        Vec::new(),
    )
    .unwrap()
    .with_program(Path::new(PROGRAM));
    wait_for_ports(&cluster).await;
    cluster.start_all().await.unwrap();
    let mut content = expected(format);
    check_content(&cluster, &content, regions).await;

    let put = json!({ "key": "new", "value": "1" });
    let mut client = cluster.client(0, PATIENCE);
    client.call("put", put).await.unwrap();
    content.insert(BASE64_STANDARD.encode("new"), BASE64_STANDARD.encode("1"));
    (0..cluster.nodes.len()).for_each(|at| cluster.kill(at));
    cluster.start_all().await.unwrap();
    check_content(&cluster, &content, regions).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn directories_of_format_3_open_completely() {
    check_directories(3, 3, 3).await;
}

#[tokio::test]
async fn directories_with_placement_open_completely() {
    check_directories(4, 4, 4).await;
}

#[tokio::test]
async fn a_backup_of_format_3_is_restored() {
    let directory = TempDir::new().unwrap();
    unpack(3, directory.path());
    let new = directory.path().join("new");
    std::fs::create_dir(&new).unwrap();
    let mut cluster = Processes::local(&new, 1, None, Vec::new())
        .unwrap()
        .with_program(Path::new(PROGRAM));
    let backup = directory.path().join("backup");
    let mut restore = cluster.command(0, &["restore", backup.to_str().unwrap()]);
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    assert_eq!(read_all(&mut client).await.unwrap(), expected(3));
    cluster.stop_all().await;
}
