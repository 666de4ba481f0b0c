//! The directories, the backup, the routes and the JSON of the wallet of commit 39292e2f still
//! work.
//!
//! The archive has the directories of three hosts that were killed after a recovery, and a backup
//! of their cluster. Eight wallets have snapshots, timers, and a pending transfer of 5 to the group
//! "late". The wallet "t0" knows the key "seven".

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};
use std::{fs, process, thread};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::processes::Cluster;
use crate::single::JSON;

/// The directories contain these addresses. `free_address` never returns them.
const PEERS: [&str; 3] = ["127.0.0.1:22601", "127.0.0.1:22602", "127.0.0.1:22603"];
/// A test listens here while it uses those addresses, so that another run waits for it.
const LOCK: &str = "127.0.0.1:22600";
/// The URL of the first host in the expected fields.
const URL: &str = "http://127.0.0.1:22611";
const COMMANDS: [&str; 8] = [
    "status",
    "health",
    "ready",
    "verify",
    "groups",
    "group show t0",
    "can-stop b",
    "inspect saved.backup",
];
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
struct Expected {
    /// The balance and the feed of each wallet.
    answers: Map<String, Value>,
    /// The routes, and the paths of all fields in the output of the commands.
    interface: BTreeSet<String>,
}

fn unpack() -> (TempDir, Expected) {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wallet-format-1.tar.xz");
    let (folder, mut tar) = (TempDir::new().unwrap(), process::Command::new("tar"));
    let unpacked = tar.args(["-xJf", archive]).current_dir(&folder).status();
    assert!(unpacked.unwrap().success(), "tar and xz are installed");
    let expected = fs::read(folder.path().join("expected.json")).unwrap();
    (folder, serde_json::from_slice(&expected).unwrap())
}

fn retry<T, E: std::fmt::Debug>(attempt: impl Fn() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Sends bytes, because the client would change together with the server.
fn send(cluster: &Cluster, line: &str, headers: &str, body: &str) -> Value {
    let (address, length) = (cluster.urls("a")[0].replace("http://", ""), body.len());
    let head = format!("{line} HTTP/1.0\r\nhost: {address}\r\n{JSON}\r\ncontent-length: {length}");
    retry(|| {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "{head}\r\n{headers}\r\n{body}").unwrap();
        let response = io::read_to_string(stream).unwrap();
        match &response[9..12] {
            "200" => Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()),
            "503" => Err(response),
            _ => panic!("{line}: {response}"),
        }
    })
}

fn collect_paths(value: &Value, path: String, paths: &mut BTreeSet<String>) {
    for (name, inner) in value.as_object().into_iter().flatten() {
        collect_paths(inner, format!("{path}.{name}"), paths);
    }
    for inner in value.as_array().into_iter().flatten() {
        collect_paths(inner, format!("{path}[]"), paths);
    }
    paths.insert(path);
}

fn interface(cluster: &Cluster) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let document = send(cluster, "GET /openapi.json", "", "");
    for (path, methods) in document["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        found.extend(methods.map(|it| format!("{it} {path}")));
    }
    for line in COMMANDS {
        let output = retry(|| match cluster.try_ctl("a", &format!("{line} --json")) {
            (0, output, _) => Ok(output.replace(&cluster.urls("a")[0], URL)),
            failure => Err((line, failure)),
        });
        collect_paths(
            &serde_json::from_str(&output).unwrap(),
            line.to_owned(),
            &mut found,
        );
    }
    found
}

fn check_states_keys_and_effects(cluster: &Cluster, expected: &Expected) {
    let ask = |name: &str, body| send(cluster, &format!("POST /groups/{name}/query"), "", body);
    let key = "idempotency-key: seven\r\n";
    send(cluster, "POST /groups/t0/call", key, r#"{"deposit": 7}"#);
    assert_eq!(expected.answers.len(), 8);
    for (name, answers) in &expected.answers {
        let found = [r#""balance""#, r#"{"feed": {"after": 0}}"#].map(|it| ask(name, it));
        assert_eq!(json!(found), *answers, "{name}");
    }
    cluster.ctl("a", "group create wallet late");
    retry(|| match ask("late", r#""balance""#) {
        answer if answer["balance"]["free"] == 40 => Ok(()),
        answer => Err(answer),
    });
}

#[test]
fn the_directories_open_and_all_routes_and_fields_exist() {
    let (folder, expected) = unpack();
    for name in ["a", "b", "c"] {
        let root = folder.path();
        fs::rename(root.join("data").join(name), root.join(name)).unwrap();
    }
    let _lock = retry(|| TcpListener::bind(LOCK));
    let cluster = Cluster::open(folder, "abc".chars().zip(PEERS.map(str::to_owned)));
    // Some lists are empty until the hosts have heard of each other.
    retry(|| match &expected.interface - &interface(&cluster) {
        missing if missing.is_empty() => Ok(()),
        missing => Err(missing),
    });
    check_states_keys_and_effects(&cluster, &expected);
}

#[test]
fn the_backup_is_restored() {
    let ((folder, expected), cluster) = (unpack(), Cluster::new("abc"));
    fs::copy(
        folder.path().join("saved.backup"),
        cluster.path("saved.backup"),
    )
    .unwrap();
    cluster.ctl("a", "restore saved.backup --yes");
    check_states_keys_and_effects(&cluster, &expected);
}
