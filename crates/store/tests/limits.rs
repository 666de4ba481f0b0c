//! What a node needs: room for its log, files for its connections, and time for its start.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_store::processes::Processes;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the space that a directory takes on the disk.
fn size_of(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).unwrap();
    let size = |file: std::io::Result<std::fs::DirEntry>| {
        let file = file.unwrap();
        match file.metadata() {
            Ok(metadata) if metadata.is_dir() => size_of(&file.path()),
            // It may have been removed meanwhile.
            metadata => metadata.map_or(0, |it| it.blocks() * 512),
        }
    };
    files.map(size).sum()
}

#[tokio::test]
async fn the_log_is_bounded_in_bytes() {
    let directory = TempDir::new().unwrap();
    let size = ["--max-log-bytes", "8388608"].map(str::to_owned);
    let cluster = Processes::local(directory.path(), 1, None, size.into()).unwrap();
    let mut cluster = cluster.with_program(Path::new(PROGRAM));
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    let value = "v".repeat(1 << 20);
    let put = json!({ "key": "a", "value": value });
    let log = cluster.dir(0).join("host");
    let mut largest = 0;
    for _ in 0..60 {
        client.call("put", put.clone()).await.unwrap();
        largest = largest.max(size_of(&log));
    }
    assert!(largest < 40 << 20, "{largest}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn idle_connections_take_no_files_from_the_log() {
    let directory = TempDir::new().unwrap();
    let program = directory.path().join("program");
    let limited = format!("#!/bin/sh\nulimit -n 300\nexec '{PROGRAM}' \"$@\"\n");
    let text = program.with_extension("txt");
    std::fs::write(&text, limited).unwrap();
    // A process that another test is starting could inherit the open file, which then cannot run.
    let installed = Command::new("install").args([&text, &program]).status();
    assert!(installed.unwrap().success());
    let size = ["--max-log-bytes", "4194304"].map(str::to_owned);
    let cluster = Processes::local(directory.path(), 1, None, size.into()).unwrap();
    let mut cluster = cluster.with_program(&program);
    cluster.start_all().await.unwrap();
    let mut client = cluster.client(0, PATIENCE);
    client.call("get", json!({ "key": "a" })).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..400 {
        idle.push(TcpStream::connect(&cluster.nodes[0].client).await.unwrap());
    }
    let mut answer = String::new();
    let last = idle.last_mut().unwrap();
    let read = timeout(PATIENCE, last.read_to_string(&mut answer));
    read.await.unwrap().unwrap();
    assert!(answer.contains("503") && answer.contains("too many connections"));
    // The log needs new files meanwhile.
    let put = json!({ "key": "a", "value": "v".repeat(1 << 20) });
    for _ in 0..12 {
        client.call("put", put.clone()).await.unwrap();
    }
    drop(idle);
    let deadline = Instant::now() + PATIENCE;
    let get = json!({ "key": "b" });
    while let Err(error) = cluster.client(0, PATIENCE).call("get", get.clone()).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(50)).await;
    }
    cluster.stop_all().await;
}

/// To check a whole database takes long.
#[tokio::test]
async fn the_database_needs_no_check_after_a_stop_and_after_a_kill() {
    let directory = TempDir::new().unwrap();
    let cluster = Processes::local(directory.path(), 1, None, Vec::new()).unwrap();
    let mut cluster = cluster.with_program(Path::new(PROGRAM));
    for is_killed in [false, true] {
        cluster.start_all().await.unwrap();
        let mut client = cluster.client(0, PATIENCE);
        for number in 0..100 {
            let put = json!({ "key": number.to_string(), "value": "1" });
            client.call("put", put).await.unwrap();
        }
        if is_killed {
            // In the middle of its work: the last changes are written by then.
            sleep(Duration::from_secs(6)).await;
            cluster.kill(0);
        } else {
            cluster.stop(0).await;
        }
        let database = redb::Builder::new()
            .set_repair_callback(|_| panic!("the database is checked"))
            .open(cluster.dir(0).join("state.redb"));
        drop(database.unwrap());
    }
}
