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

/// A connection that stays open. Unlike a library, it adds almost nothing to the times.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    /// `target` has the method and the path.
    pub(crate) fn request(&self, target: &str, body: &str) -> String {
        let (host, length) = (self.0.get_ref().peer_addr().unwrap(), body.len());
        format!(
            "{target} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {TOKEN}\r\n\
             Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    }

    /// Returns the body of the response.
    pub(crate) fn exchange(&mut self, request: &str) -> String {
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let lines = (&mut self.0).lines().map(|it| it.unwrap().to_lowercase());
        let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
        assert!(head[0].contains("200"), "{request}: {}", head[0]);
        let mut lengths = head
            .iter()
            .filter_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; lengths.next().unwrap().parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        String::from_utf8(body).unwrap()
    }
}

/// Returns the median time of a GET.
fn get(address: &str, path: &str) -> Duration {
    let mut connection = Connection::open(address);
    let request = connection.request(&format!("GET {path}"), "");
    median((0..51).map(|_| time_blocking(|| connection.exchange(&request))))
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
