//! The commands of `almadia-store`, on three processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use almadia_processes::Process;
use serde_json::{Value, json};

use crate::cluster::free_address;
use crate::floor;
use crate::http::Connection;
use crate::timing::{KIB, median, report, sizes, time_blocking, until};

const VALUE_BYTES: usize = 100;

/// Returns the program that the variable `ALMADIA_STORE` names, or builds it.
fn program() -> PathBuf {
    std::env::var_os("ALMADIA_STORE").map_or_else(build, PathBuf::from)
}

fn build() -> PathBuf {
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--release", "--locked", "-p", "almadia-store"]);
    assert!(build.status().unwrap().success());
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("../release/almadia-store")
}

struct Database {
    program: PathBuf,
    address: String,
    _nodes: Vec<Process>,
    root: tempfile::TempDir,
}

impl Database {
    async fn start() -> Self {
        let (program, root) = (program(), tempfile::tempdir().unwrap());
        let addresses = [1, 2, 3].map(|id| (id, free_address(), free_address()));
        let peers = addresses.each_ref().map(|it| format!("{}={}", it.0, it.2));
        let nodes = addresses.each_ref().map(|(id, client, peer)| {
            let mut command = Command::new(&program);
            command
                .args(["serve", "--id", &id.to_string(), "--listen", client])
                .args([
                    "--listen-peers",
                    peer,
                    "--peers",
                    &peers.join(","),
                    "--data",
                ])
                .arg(root.path().join(id.to_string()))
                .env("HOME", root.path())
                .stderr(Stdio::null());
            Process::start(&mut command).unwrap()
        });
        let database = Self {
            program,
            address: addresses[0].1.clone(),
            _nodes: nodes.into(),
            root,
        };
        until(async || database.try_cli(&["put", "first", "value"])).await;
        database
    }

    fn try_cli(&self, arguments: &[&str]) -> bool {
        let mut command = Command::new(&self.program);
        command
            .args(["cli", "--node", &self.address])
            .args(arguments);
        let root = self.root.path();
        let output = command.current_dir(root).env("HOME", root).output();
        output.unwrap().status.success()
    }

    fn cli(&self, arguments: &[&str]) -> Duration {
        time_blocking(|| assert!(self.try_cli(arguments), "{arguments:?} has failed"))
    }

    /// Returns the median time of a call of JSON-RPC.
    fn call(&self, method: &str, params: &Value) -> Duration {
        let mut connection = Connection::open(&self.address);
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let request = connection.request("POST /rpc", &body.to_string());
        let mut call = || {
            let answer = connection.exchange(&request);
            assert!(answer.contains("\"result\""), "{method}: {answer}");
        };
        median((0..201).map(|_| time_blocking(&mut call)))
    }
}

/// The node of the caller need not lead, so each floor has a further round trip.
fn single_keys(database: &Database) {
    let (commit, trip) = (floor::commit(), floor::round_trip());
    for bytes in [VALUE_BYTES, 64 * KIB] {
        let (value, fetch) = ("v".repeat(bytes), floor::fetch(bytes));
        let write = commit + trip + 3 * fetch;
        let put = json!({"key": "key", "value": value});
        report("store-put", bytes, database.call("put", &put), write);
        let get = database.call("get", &json!({"key": "key"}));
        report("store-get", bytes, get, 2 * trip + fetch);
        let cas = json!({"key": "key", "expected": value, "value": value});
        let ours = database.call("cas", &cas);
        report("store-cas", bytes, ours, write + 3 * fetch);
    }
    let ours = database.call("delete", &json!({"key": "key"}));
    report("store-delete", 1, ours, commit + 2 * trip);
}

/// Each floor starts the program, and stores or fetches the bytes of the file once for each copy.
fn all_keys(database: &Database, keys: usize) {
    let value = "v".repeat(VALUE_BYTES);
    let row = |key| format!("{}\n", json!({"key": format!("{key:09}"), "value": value}));
    let rows = String::from_iter((0..keys).map(row));
    fs::write(database.root.path().join("in.jsonl"), &rows).unwrap();
    let start = database.cli(&["--help"]);
    let (replicated, fetched) = (
        floor::copies(rows.len(), 1, 2),
        floor::copies(rows.len(), 0, 1),
    );
    let ours = database.cli(&["import", "in.jsonl"]);
    report("store-import", keys, ours, start + replicated);
    let ours = database.cli(&["export", "out.jsonl"]);
    report("store-export", keys, ours, start + fetched);
    let ours = database.cli(&["backup", "backup"]);
    report("store-backup", keys, ours, start + fetched);
    let ours = database.cli(&["verify"]);
    report(
        "store-verify",
        keys,
        ours,
        start + 3 * floor::read(rows.len()),
    );
    let ours = database.call("scan", &json!({"limit": 1000}));
    let floor = 2 * floor::round_trip() + floor::fetch(1000 * rows.len() / keys);
    report("store-scan-1000", keys, ours, floor);
}

pub(crate) async fn database() {
    single_keys(&Database::start().await);
    for keys in sizes(&[20_000, 200_000]) {
        all_keys(&Database::start().await, keys);
    }
}
