//! The routes of `almadia-http` on the nodes of the database.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use almadia_store::processes::{Processes, free_address};

const TOKEN: &str = "0123456789abcdef";

/// Returns the whole response, or nothing if the node does not listen.
fn send(address: &str, line: &str, token: &str, body: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(address) {
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}",
            body.len()
        );
        write!(stream, "{head}\r\n\r\n{body}").unwrap();
        stream.read_to_string(&mut response).unwrap();
    }
    response
}

#[tokio::test]
async fn a_node_serves_the_routes_for_operators_that_cannot_harm_its_regions() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address().unwrap());
    let tokens = dir.path().join("tokens");
    std::fs::write(&tokens, TOKEN).unwrap();
    let cluster = Processes::local(dir.path(), 3, None, vec!["--replicas=2".to_owned()]).unwrap();
    let mut cluster = cluster.with_program(Path::new(env!("CARGO_BIN_EXE_almadia-store")));
    let tokens = tokens.to_str().unwrap();
    cluster.set_arguments(0, &["--admin-listen", &address, "--admin-tokens", tokens]);
    cluster.start_all().await.unwrap();
    let wait_for = |line, body, text| {
        let start = Instant::now();
        loop {
            let response = send(&address, line, TOKEN, body);
            if response.contains(text) {
                return;
            }
            assert!(start.elapsed().as_secs() < 120, "{line}: {response}");
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    wait_for("GET /admin/groups", "", r#""kind":"#);
    wait_for("GET /metrics", "", "almadia_log_bytes_total");
    wait_for(
        "POST /admin/members/remove",
        r#"{"name": "3"}"#,
        "is removed",
    );
    wait_for("GET /admin/health", "", r#""problems":[]"#);

    assert!(send(&address, "GET /admin/status", "wrong", "").starts_with("HTTP/1.1 401"));
    for line in ["DELETE /admin/groups/1", "POST /admin/recovery/apply"] {
        assert!(send(&address, line, TOKEN, "").starts_with("HTTP/1.1 403"));
    }
    assert!(send(&address, "GET /admin/backup", TOKEN, "").contains("`almadia-store cli backup`"));
    wait_for("POST /admin/restore/abandon", "{}", r#""abandoned":0"#);
    cluster.stop_all().await;
}

#[test]
fn without_a_file_of_tokens_a_node_creates_one() {
    let dir = tempfile::tempdir().unwrap();
    let [clients, peers, address] = [(); 3].map(|()| free_address().unwrap());
    let mut node = Command::new(env!("CARGO_BIN_EXE_almadia-store"));
    node.args(["serve", "--id=1", "--data=data", "--listen", &clients])
        .args(["--peers", &format!("1={peers}"), "--admin-listen", &address])
        .current_dir(&dir)
        .env("HOME", dir.path())
        .stderr(Stdio::null());
    let _node = almadia_processes::Process::start(&mut node).unwrap();
    let status = |token: &str| send(&address, "GET /admin/status", token.trim(), "");
    let start = Instant::now();
    while status("").is_empty() {
        assert!(start.elapsed().as_secs() < 120, "the node does not listen");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(status("").starts_with("HTTP/1.1 401"));
    let token = std::fs::read_to_string(dir.path().join(".almadia-token")).unwrap();
    assert!(status(&token).starts_with("HTTP/1.1 200"));
}
