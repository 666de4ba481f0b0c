//! What proxies, load balancers and browsers need: headers, names, refusals and idle connections.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::single::{JSON, Single, as_operator, read_until};

const WATCH: &str = "GET /groups/acme/watch?question=%22balance%22";
const EVENTS: &str = "accept: text/html, Text/Event-Stream;q=0.9";

#[tokio::test]
async fn only_an_event_source_gets_a_temporary_failure_as_an_event() {
    let single = Single::start(|config, _| config.limits.watches = 1).await;
    let mut first = single.begin(WATCH, &[], b"").await;
    assert!(
        read_until(&mut first, "data:")
            .await
            .contains("x-accel-buffering: no")
    );

    let refused = single.send(WATCH, &[EVENTS], "").await;
    assert_eq!(refused.status, 200);
    assert!(
        refused.body.starts_with("event: problem\ndata: {")
            && refused.body.contains("too many watches")
    );
    assert_eq!(single.send(WATCH, &[], "").await.status, 503);
    let posted = single.send("POST /groups/acme/watch", &[JSON, EVENTS], r#""balance""#);
    assert_eq!(posted.await.status, 503);
    let foreign = single.send(WATCH, &[EVENTS, "origin: null"], "");
    assert_eq!(foreign.await.status, 403);
}

#[tokio::test]
async fn a_name_that_a_proxy_would_change_is_refused() {
    let single = Single::start(|_, _| {}).await;
    for (name, status) in [
        ("x%2F..%2Facme", 400),
        ("a%5Cb", 400),
        ("a%00b", 400),
        ("%2E%2E", 400),
        ("a..b", 200),
    ] {
        let body = r#"{"kind": "wallet", "replicas": 1}"#;
        let created = single
            .send(
                &format!("PUT /admin/groups/{name}"),
                &[JSON, &as_operator()],
                body,
            )
            .await;
        assert_eq!(created.status, status, "{name}");
    }
}

#[tokio::test]
async fn a_refusal_arrives_after_the_whole_request_is_sent() {
    let single = Single::start(|_, _| {}).await;
    let body = vec![b' '; 16 << 20];
    for (header, status) in [
        (JSON.to_owned(), 413),
        ("origin: null".to_owned(), 403),
        (format!("x: {}", "x".repeat(66_000)), 431),
    ] {
        let head = format!(
            "POST /groups/acme/call HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n{header}\r\n\r\n",
            body.len()
        );
        let (mut stream, mut response) = (
            TcpStream::connect(&single.address).await.unwrap(),
            String::new(),
        );
        stream
            .write_all(&[head.as_bytes(), &body].concat())
            .await
            .unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
    }
    let largest = format!("x: {}", "x".repeat(65_000));
    assert_eq!(single.send("GET /live", &[&largest], "").await.status, 200);
}

#[tokio::test]
async fn an_idle_connection_outlasts_the_time_of_a_request() {
    let single = Single::start(|config, _| {
        (config.limits.timeout, config.limits.idle_timeout) =
            (Duration::from_secs(1), Duration::from_secs(8));
    })
    .await;
    let mut stream = TcpStream::connect(&single.address).await.unwrap();
    for _ in 0..2 {
        stream
            .write_all(b"GET /live HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .unwrap();
        assert!(read_until(&mut stream, "ok\n").await.contains("200 OK"));
        tokio::time::sleep(Duration::from_millis(2500)).await;
    }
    assert_eq!(read_until(&mut stream, "\0").await, "");
}
