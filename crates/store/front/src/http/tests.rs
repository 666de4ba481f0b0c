//! Large answers, clients that do not read them, requests of web pages, refused connections, and
//! traces.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::{host_of, is_of_this_site, serve_requests, serve_with_files};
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

fn api() -> Api<Large> {
    Api {
        database: Arc::new(Large),
        metrics: Arc::default(),
        host: "a".into(),
    }
}

/// Sends a call to a server, and returns the answer. The server writes the answer into a buffer
/// that is larger than any answer. So the client receives the answer only if the server flushes
/// this buffer.
async fn answer(call: &Value) -> Value {
    let api = api();
    let (mut client, server) = duplex(1 << 20);
    let server = BufWriter::with_capacity(1 << 30, server);
    tokio::spawn(async move { serve_requests(server, None, &api).await });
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
    let api = api();
    let (mut client, server) = duplex(1024);
    let body = r#"{"jsonrpc": "2.0", "id": 1, "method": "get", "params": {"key": "a"}}"#;
    let headers = format!("Content-Length: {}\r\n", body.len());
    client.write_all(&request(&headers, body)).await.unwrap();
    let error = serve_requests(server, None, &api).await.unwrap_err();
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
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(serve_with_files(listener, None, Arc::new(api()), 300));
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.push(TcpStream::connect(&address).await.unwrap());
    }
    let (mut slow, mut answer) = (TcpStream::connect(&address).await.unwrap(), String::new());
    for part in [&*request("Content-Length: 2\r\n", ""), b"{", b"}"] {
        slow.write_all(part).await.unwrap();
        idle.push(TcpStream::connect(&address).await.unwrap());
        sleep(Duration::from_millis(100)).await;
    }
    slow.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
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

#[cfg(feature = "otlp")]
#[tokio::test]
async fn a_failed_call_is_an_error_in_the_trace_of_its_client() {
    use opentelemetry::trace::{Status, TracerProvider as _};
    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
    use tracing_subscriber::layer::SubscriberExt as _;

    #[derive(Debug)]
    struct Spans(std::sync::mpsc::Sender<Vec<SpanData>>);

    impl SpanExporter for Spans {
        async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
            drop(self.0.send(spans));
            Ok(())
        }
    }

    let (sender, spans) = std::sync::mpsc::channel();
    let traces = SdkTracerProvider::builder().with_simple_exporter(Spans(sender));
    let layer = tracing_opentelemetry::layer().with_tracer(traces.build().tracer("test"));
    // Other tests use the same spans at the same time, so a subscriber for only this thread could
    // stay unnoticed.
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer)).unwrap();
    let (trace, parent) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    let body = r#"{"jsonrpc": "2.0", "id": 1, "method": "unknown"}"#;
    let headers = format!(
        "Connection: close\r\nTraceparent: 00-{trace}-{parent}-01\r\nContent-Length: {}\r\n",
        body.len()
    );
    let (mut client, server) = duplex(1024);
    client.write_all(&request(&headers, body)).await.unwrap();
    serve_requests(server, None, &api()).await.unwrap();
    let mut spans = spans.try_iter().flatten();
    let span = spans.find(|it| it.span_context.trace_id().to_string() == trace);
    let span = span.unwrap();
    assert_eq!(span.parent_span_id.to_string(), parent);
    assert!(matches!(span.status, Status::Error { .. }), "{span:?}");
}
