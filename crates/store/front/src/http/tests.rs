//! Large answers, clients that do not read them, and requests of web pages.

use std::sync::Arc;

use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};

use super::{host_of, is_of_this_site, serve_requests};
use crate::Database;
use crate::api::{Api, RpcError};
use crate::keys::{Consistency, Outcome, Pair, ServiceError, Session, Write, invalid};
use crate::metrics::Region;

/// A database in which every key has a value of 1 MiB.
struct Large;

impl Database for Large {
    const METHODS: &'static [&'static str] = &[];

    fn node(&self) -> u64 {
        1
    }

    async fn write(&self, _: Option<Session>, _: Vec<Write>) -> Result<Outcome, ServiceError> {
        Ok(Outcome::Done)
    }

    async fn get(&self, _: &[u8], _: Consistency) -> Result<Option<Vec<u8>>, ServiceError> {
        Ok(Some(vec![b'a'; 1 << 20]))
    }

    async fn scan(
        self: &Arc<Self>,
        _: Vec<u8>,
        _: Option<Vec<u8>>,
        _: usize,
        _: Consistency,
    ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
        Err(invalid("no test needs this"))
    }

    async fn call(&self, _: &str, _: &str) -> Result<Value, RpcError> {
        Ok(Value::Null)
    }

    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    fn regions(&self) -> Vec<Region> {
        Vec::new()
    }
}

/// Sends a call to a server, and returns the answer. The server writes the answer into a buffer that is larger than any
/// answer. So the client receives the answer only if the server flushes this buffer.
async fn answer(call: &Value) -> Value {
    let api = Api {
        database: Arc::new(Large),
        metrics: Arc::default(),
        host: "a".into(),
    };
    let (mut client, server) = duplex(1 << 20);
    let server = BufWriter::with_capacity(1 << 30, server);
    tokio::spawn(async move { serve_requests(server, None, Some(&api)).await });
    let body = call.to_string();
    let headers = format!("Connection: close\r\nContent-Length: {}\r\n", body.len());
    client.write_all(&request(&headers, &body)).await.unwrap();
    let mut received = String::new();
    client.read_to_string(&mut received).await.unwrap();
    serde_json::from_str(received.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[tokio::test]
async fn a_long_answer_arrives_completely() {
    let get = json!({ "jsonrpc": "2.0", "id": 1, "method": "get", "params": { "key": "a" } });
    let answer = answer(&get).await;
    assert_eq!(answer["result"]["value"].as_str().unwrap().len(), 1 << 20);
}

#[tokio::test]
async fn the_answers_to_a_batch_have_a_limit() {
    let get = json!({ "jsonrpc": "2.0", "id": 1, "method": "get", "params": { "key": "a" } });
    let answers = answer(&vec![get; 100].into()).await;
    let answers = answers.as_array().unwrap();
    let done = answers.iter().take_while(|it| it["error"].is_null());
    assert_eq!((answers.len(), done.count()), (100, 64));
    assert_eq!(answers[64]["error"]["code"], -32000);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_is_given_up() {
    let api = Api {
        database: Arc::new(Large),
        metrics: Arc::default(),
        host: "a".into(),
    };
    let (mut client, server) = duplex(1024);
    let body = r#"{"jsonrpc": "2.0", "id": 1, "method": "get", "params": {"key": "a"}}"#;
    let headers = format!("Content-Length: {}\r\n", body.len());
    client.write_all(&request(&headers, body)).await.unwrap();
    let error = serve_requests(server, None, Some(&api)).await.unwrap_err();
    let cause = error
        .source()
        .and_then(|it| it.downcast_ref::<std::io::Error>());
    assert_eq!(
        cause.map(std::io::Error::kind),
        Some(std::io::ErrorKind::TimedOut),
        "{error:?}"
    );
}

fn request(headers: &str, body: &str) -> Vec<u8> {
    format!("POST /rpc HTTP/1.1\r\nHost: a\r\n{headers}\r\n{body}").into_bytes()
}

#[test]
fn pages_of_other_sites_are_refused() {
    let is_allowed = |origin: Option<&'static str>, host: &'static str| {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static(host));
        if let Some(origin) = origin {
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
        }
        is_of_this_site(&headers, |it| it.eq_ignore_ascii_case("db1.example"))
    };
    assert!(is_allowed(None, "a"));
    assert!(is_allowed(Some("http://127.0.0.1:7001"), "127.0.0.1:7001"));
    assert!(is_allowed(Some("http://[::1]:7001"), "[::1]:7001"));
    assert!(is_allowed(Some("https://localhost"), "localhost"));
    assert!(is_allowed(
        Some("http://DB1.example:7001"),
        "db1.example:7001"
    ));
    assert!(!is_allowed(Some("http://other.example"), "127.0.0.1:7001"));
    assert!(!is_allowed(Some("null"), "127.0.0.1:7001"));
    // The name of the other site leads to this machine.
    assert!(!is_allowed(
        Some("http://other.example:7001"),
        "other.example:7001"
    ));
}

#[test]
fn hosts_are_found_in_addresses() {
    for (address, host) in [
        ("127.0.0.1:7001", "127.0.0.1"),
        ("[::1]:7001", "::1"),
        ("[::1]", "::1"),
        ("a.example", "a.example"),
    ] {
        assert_eq!(host_of(address), host);
    }
}

#[tokio::test]
async fn a_client_can_read_that_there_are_too_many_connections() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        super::serve_one::<Large>(&mut stream, None, None)
            .await
            .unwrap();
        super::linger(stream).await
    });
    let mut client = crate::client::Client::new(address, super::BODY);
    let error = client
        .call("put", json!({ "value": "a".repeat(1 << 20) }))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("too many connections"),
        "{error}"
    );
}
