//! Calls and the routes of operators over HTTP, and `almadiactl`.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use almadia_http::{Api, Client, ServerConfig};

use crate::cluster::{Cluster, KIND, free_address};
use crate::floor;
use crate::store::{Order, Question, Store};
use crate::timing::{median, median_of, report, time_blocking, until};

const CALLER_TOKEN: &str = "the-token-of-the-caller-in-this-benchmark";
const TOKEN: &str = "the-token-of-the-operator-in-this-benchmark";

/// Returns the median time of a GET on a connection that stays open.
fn get(address: &str, path: &str) -> Duration {
    let mut stream = BufReader::new(TcpStream::connect(address).unwrap());
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
    let mut exchange = || {
        stream.get_mut().write_all(request.as_bytes()).unwrap();
        let lines = (&mut stream).lines().map(|it| it.unwrap().to_lowercase());
        let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
        assert!(head[0].contains("200"), "{path}: {}", head[0]);
        let length = head
            .iter()
            .find_map(|it| it.strip_prefix("content-length: "))
            .unwrap();
        stream
            .read_exact(&mut vec![0; length.parse().unwrap()])
            .unwrap();
    };
    median((0..51).map(|_| time_blocking(&mut exchange)))
}

/// The floor of a request is one to a route that does nothing, plus the work of the group.
pub(crate) async fn http(cluster: &Cluster, groups: usize) {
    let (commit, trip, address) = (floor::commit(), floor::round_trip(), free_address());
    let nothing = axum::Router::new().route("/nothing", axum::routing::get(async || "ok"));
    let api = Api::new(&cluster[0])
        .kind::<Store>(KIND)
        .open_routes(nothing)
        .admin();
    let token_file = cluster.root.path().join("token");
    fs::write(&token_file, TOKEN).unwrap();
    let caller_file = cluster.root.path().join("caller-token");
    fs::write(&caller_file, CALLER_TOKEN).unwrap();
    let mut config = ServerConfig::new(&address);
    config.caller_tokens = Some(caller_file);
    config.operator_tokens = Some(token_file.clone());
    let server = tokio::spawn(api.serve_until(config, std::future::pending::<()>()));
    until(async || TcpStream::connect(&address).is_ok()).await;
    let (url, empty) = (format!("http://{address}"), get(&address, "/nothing"));

    let remote = Client::builder([&url])
        .token(CALLER_TOKEN)
        .build()
        .unwrap()
        .group::<Store>("group-0");
    let ours = median_of(301, async |_| remote.call(Order::Count).await.unwrap()).await;
    report("http-call", groups, ours, empty + commit);
    let ours = median_of(301, async |_| remote.query(Question::Count).await.unwrap()).await;
    report("http-query", groups, ours, empty + trip);
    for path in ["/ready", "/metrics", "/admin/status", "/admin/health", "/"] {
        report(
            &format!("http-get{path}"),
            groups,
            get(&address, path),
            empty,
        );
    }
    let list = empty + floor::fetch(100 * groups);
    report(
        "http-get/admin/groups",
        groups,
        get(&address, "/admin/groups"),
        list,
    );
    if let Some(program) = std::env::var_os("ALMADIACTL") {
        let run = |arguments: &[&str]| {
            let mut command = Command::new(&program);
            command
                .arg("--token-file")
                .arg(&token_file)
                .args(arguments)
                .env("ALMADIA_URL", &url)
                .stdout(Stdio::null());
            median((0..5).map(|_| time_blocking(|| command.status().unwrap())))
        };
        let floor = run(&["--help"]) + empty;
        report("almadiactl-status", groups, run(&["status"]), floor);
        report("almadiactl-health", groups, run(&["health"]), floor);
    }
    server.abort();
}
