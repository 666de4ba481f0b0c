//! HTTP connections: several requests, and clients that disconnect.

use std::path::Path;
use std::time::{Duration, Instant};

use almadia_store::processes::Processes;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

async fn one_node(directory: &TempDir) -> Processes {
    let node = Processes::local(directory.path(), 1, None, Vec::new()).unwrap();
    let mut node = node.with_program(Path::new(env!("CARGO_BIN_EXE_almadia-store")));
    node.start_all().await.unwrap();
    node
}

#[tokio::test]
async fn a_call_continues_if_its_client_disconnects() {
    let directory = TempDir::new().unwrap();
    let node = one_node(&directory).await;
    let put = |key: u32| json!({ "jsonrpc": "2.0", "method": "put", "params": { "key": key.to_string(), "value": "1" } });
    let body = json!((0..100).map(put).collect::<Vec<_>>()).to_string();
    let request = format!(
        "POST /rpc HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(&node.nodes[0].client).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    drop(stream);
    let (mut client, start) = (node.client(0, Duration::from_secs(10)), Instant::now());
    while client.call("get", json!({ "key": "99" })).await.unwrap()["value"].is_null() {
        assert!(start.elapsed().as_secs() < 30, "the call was cancelled");
    }
}

#[tokio::test]
async fn a_wrong_method_shows_the_right_ones() {
    let directory = TempDir::new().unwrap();
    let node = one_node(&directory).await;
    for (request, allowed) in [
        ("GET /rpc", "allow: POST\r"),
        ("PUT /health", "allow: GET, HEAD\r"),
    ] {
        let (mut stream, mut answer) = (
            TcpStream::connect(&node.nodes[0].client).await.unwrap(),
            String::new(),
        );
        let request = format!("{request} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(
            answer.starts_with("HTTP/1.1 405") && answer.contains(allowed),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn requests_of_all_kinds_on_one_connection() {
    let directory = TempDir::new().unwrap();
    let node = one_node(&directory).await;
    let mut stream = TcpStream::connect(&node.nodes[0].client).await.unwrap();
    let call =
        |id: u64| format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"get","params":{{"key":"a"}}}}"#);
    let plain = |id: u64| {
        let body = call(id);
        let length = body.len();
        format!("POST /rpc HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n{body}")
    };
    let chunked = {
        let body = call(4);
        let length = body.len();
        format!(
            "POST /rpc HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n"
        )
    };
    // One in two pieces, and then several at once.
    let first = plain(1);
    let (start, rest) = first.split_at(first.len() - 5);
    stream.write_all(start.as_bytes()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let rest = [rest, &plain(2), &plain(3), &chunked, &plain(5)].concat();
    stream.write_all(rest.as_bytes()).await.unwrap();
    let mut answers = String::new();
    while answers.matches("\"result\"").count() < 5 {
        let mut bytes = [0; 4096];
        let read = stream.read(&mut bytes).await.unwrap();
        assert_ne!(read, 0, "{answers}");
        answers += std::str::from_utf8(&bytes[..read]).unwrap();
    }
    let ids = answers.split("\"id\":").skip(1).map(|it| &it[..1]);
    assert_eq!(ids.collect::<String>(), "12345");
    assert_eq!(answers.matches("HTTP/1.1 200 OK\r\n").count(), 5);
}
