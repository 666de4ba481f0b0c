//! Callers that fill each limit leave room for the log, for probes and for operators.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::access::{CALLER, OPERATOR, with_tokens};
use crate::program::Program;
use crate::single::{JSON, Single, read_until, until};
use crate::tenants::bearer;

const CALL: &str = "POST /groups/acme/call";
const WATCH: &str = "GET /groups/acme/watch?question=%22balance%22";

/// Makes a call on a connection that stays open, and returns its head.
async fn capture(stream: &mut TcpStream, bytes: usize) -> String {
    let body = format!(r#"{{"capture": "{}"}}"#, "x".repeat(bytes));
    let request = format!(
        "{CALL} HTTP/1.1\r\n{JSON}\r\n{}\r\ncontent-length: {}\r\n\r\n{body}",
        bearer(CALLER),
        body.len()
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    read_until(stream, "}").await
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn callers_leave_room_with_1024_files_and_512_mib() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();
    // Linux does not enforce the second limit, so the test measures the memory.
    let shell = "ulimit -n 1024; ulimit -m 524288; export ALMADIA_HTTP_LIMITS_TIMEOUT=1h TOKIO_WORKER_THREADS=2";
    let (program, token) = (Program::start(shell).await, bearer(CALLER));
    assert!(
        program
            .log()
            .contains(r#"connections=448 watches=336 memory="128.0 MiB""#),
        "{}",
        program.log()
    );
    let connect = async || TcpStream::connect(&program.at.address).await.unwrap();
    let (mut early, mut crowd, mut refused) = (connect().await, Vec::new(), 0);
    assert!(capture(&mut early, 1).await.contains("200 OK"));

    for _ in 0..400 {
        let mut watch = program.at.begin(WATCH, &[&token], b"").await;
        match read_until(&mut watch, "}")
            .await
            .contains("too many watches")
        {
            true => refused += 1,
            false => crowd.push(watch),
        }
    }
    assert_eq!(refused, 400 - 336);
    // The log begins new files meanwhile.
    for round in 0..40 {
        for _ in 0..15 {
            crowd.push(connect().await);
            crowd.push(connect().await);
            drop(crowd.last_mut().unwrap().write_all(b"GET /").await);
        }
        assert!(
            capture(&mut early, 500_000).await.contains("200 OK"),
            "{round}"
        );
    }
    assert_eq!(program.status("", "GET /live", "").await, 200);
    assert_eq!(program.status("", "GET /ready", "").await, 200);
    let body = r#"{"kind": "wallet", "replicas": 1}"#;
    assert_eq!(
        program
            .status(OPERATOR, "PUT /admin/groups/new", body)
            .await,
        200
    );
    assert_eq!(program.status(CALLER, CALL, r#"{"deposit": 1}"#).await, 503);

    drop(crowd);
    fill_the_memory(&program, &mut early).await;
    check_the_figures(&program).await;
}

#[cfg(target_os = "linux")]
async fn fill_the_memory(program: &Program, early: &mut TcpStream) {
    let token = bearer(CALLER);
    until("room for callers", async || {
        program.status(CALLER, "GET /id", "").await == 200
    })
    .await;
    let (headers, body) = (
        [JSON, &token, "content-length: 1000001"],
        vec![b' '; 1_000_000],
    );
    let unfinished = (0..400).map(|_| program.at.begin(CALL, &headers, &body));
    let _crowd = futures_util::future::join_all(unfinished).await;
    assert!(capture(early, 1).await.contains("200 OK"));
    assert!(
        capture(early, 500_000)
            .await
            .contains("limits.memory_bytes")
    );
}

#[cfg(target_os = "linux")]
async fn check_the_figures(program: &Program) {
    let metrics = program
        .at
        .send("GET /metrics", &[&bearer(OPERATOR)], "")
        .await
        .body;
    for reason in ["watches", "connections", "memory"] {
        let name = format!("almadia_http_refusals_total{{reason=\"{reason}\"}} ");
        assert!(
            metrics.contains(&name) && !metrics.contains(&format!("{name}0")),
            "{reason}"
        );
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", program.process.id())).unwrap();
    let peak = status
        .split("VmHWM:")
        .nth(1)
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap();
    assert!(peak.parse::<u64>().unwrap() < 256 << 10, "{peak} KiB");
    assert!(!program.log().contains("open files"), "{}", program.log());
}

#[tokio::test]
async fn callers_that_do_nothing_lose_their_connections_at_the_limit() {
    let single = Single::start(|config, _| {
        (config.limits.connections, config.limits.timeout) = (2, Duration::from_secs(2));
    })
    .await;
    let request = "GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n";
    // One response fits into the buffers of the system, and many do not.
    for count in [1, 1000] {
        let mut idle = Vec::new();
        while single.send("GET /id", &[], "").await.status == 200 {
            let mut stream = TcpStream::connect(&single.address).await.unwrap();
            stream
                .write_all(request.repeat(count).as_bytes())
                .await
                .unwrap();
            idle.push(stream);
        }
        until("room for a caller", async || {
            single.send("GET /id", &[], "").await.status == 200
        })
        .await;
    }
}

#[tokio::test]
async fn a_stranger_keeps_no_connection() {
    let single = Single::start(|config, folder| {
        with_tokens(config, folder);
        config.limits.timeout = Duration::from_secs(3600);
    })
    .await;
    for path in ["/id", "/nothing"] {
        let mut stream = TcpStream::connect(&single.address).await.unwrap();
        stream
            .write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes())
            .await
            .unwrap();
        assert!(
            read_until(&mut stream, "\0")
                .await
                .starts_with("HTTP/1.1 40")
        );
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_slow_reader_gets_its_whole_response() {
    use almadia_http::axum::{Router, routing::get};
    use tokio::io::AsyncReadExt;
    const BYTES: usize = 6 << 20;
    let large = Router::new().route("/large", get(async || vec![b'x'; BYTES]));
    let single = Single::start_with(
        |it| it.routes(large),
        |config, _| config.limits.timeout = Duration::from_secs(3),
    )
    .await;
    let (mut stream, mut piece, mut rest) = (
        single.begin("GET /large", &[], b"").await,
        vec![0; 32 << 10],
        Vec::new(),
    );
    for _ in 0..40 {
        stream.read_exact(&mut piece).await.unwrap();
        tokio::time::sleep(Duration::from_millis(120)).await;
    }
    assert!(stream.read_to_end(&mut rest).await.unwrap() + 40 * piece.len() > BYTES);
}
