//! One host in the process of the test, and requests as bytes.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, process};

use almadia_host::{Host, Machine, Policy, Replicated, Served};
use almadia_http::{Api, ServerConfig};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::tenants::bearer;
use crate::wallet::{Command, Wallet};

pub(crate) const JSON: &str = "content-type: application/json";

/// The home of all servers and tools of the tests, so that they leave that of the user alone.
const HOME: &str = env!("CARGO_TARGET_TMPDIR");

pub(crate) fn at_home(program: impl AsRef<OsStr>) -> process::Command {
    let mut command = process::Command::new(program);
    command.env("HOME", HOME).env("USERPROFILE", HOME);
    command
}

fn own_token_file() -> PathBuf {
    Path::new(HOME).join(".almadia-token")
}

/// Returns the header with the token that the servers have created.
pub(crate) fn as_operator() -> String {
    bearer(fs::read_to_string(own_token_file()).unwrap().trim())
}

pub(crate) fn free_address() -> String {
    almadia_processes::free_address().unwrap()
}

/// A host with the group "acme" of the kind "wallet", and the group "secret" of a kind that the API
/// does not name.
pub(crate) struct Single {
    pub(crate) host: Replicated<Served<Wallet>>,
    at: Address,
    pub(crate) folder: TempDir,
}

/// A server to which a test sends requests.
pub(crate) struct Address {
    pub(crate) address: String,
}

impl std::ops::Deref for Single {
    type Target = Address;

    fn deref(&self) -> &Address {
        &self.at
    }
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{}\n{}", self.head, self.body))
    }
}

impl Single {
    pub(crate) async fn open() -> Self {
        let folder = TempDir::new().unwrap();
        let new = |_: &_| Served::new(Wallet::default());
        let builder = Host::builder(folder.path().join("host")).min_free_bytes(0);
        let builder = builder
            .election_timeout(Duration::from_millis(200))
            .max_log_bytes(0);
        let host = builder
            .kind("wallet", new)
            .kind("hidden", new)
            .serve(Wallet::default())
            .unwrap();
        let placement = host.placement();
        placement.enable().await.unwrap();
        for (kind, name) in [("wallet", "acme"), ("hidden", "secret")] {
            placement
                .create::<Served<Wallet>>(kind, name, Policy::replicas(1))
                .await
                .unwrap();
        }
        let address = free_address();
        Self {
            host,
            at: Address { address },
            folder,
        }
    }

    pub(crate) fn api(&self) -> Api<Served<Wallet>> {
        let api = Api::new(&self.host).kind_with::<Wallet>("wallet", Command::is_public);
        api.service("first", &self.host).admin()
    }

    pub(crate) async fn start(adjust: impl FnOnce(&mut ServerConfig, &TempDir)) -> Self {
        Self::start_with(|it| it, adjust).await
    }

    pub(crate) async fn start_with(
        extend: impl FnOnce(Api<Served<Wallet>>) -> Api<Served<Wallet>>,
        adjust: impl FnOnce(&mut ServerConfig, &TempDir),
    ) -> Self {
        let single = Self::open().await;
        let mut config = ServerConfig::new(&single.address);
        adjust(&mut config, &single.folder);
        single.serve(extend(single.api()), config).await;
        single
    }
}

impl Address {
    /// Returns when the server listens.
    pub(crate) async fn serve(&self, api: Api<impl Machine>, mut config: ServerConfig) {
        config.own_token_file.get_or_insert_with(own_token_file);
        let server = tokio::spawn(api.serve(config));
        while TcpStream::connect(&self.address).await.is_err() {
            assert!(!server.is_finished(), "{:?}", server.await);
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends a request. `line` has its method and its path.
    pub(crate) async fn begin(&self, line: &str, headers: &[&str], body: &[u8]) -> TcpStream {
        let mut head = format!("{line} HTTP/1.1\r\nconnection: close\r\n");
        let defaults = [
            format!("host: {}", self.address),
            format!("content-length: {}", body.len()),
        ];
        let is_given = |it: &&String| {
            headers
                .iter()
                .any(|own| own.split(':').next() == it.split(':').next())
        };
        for header in headers.iter().copied().chain(
            defaults
                .iter()
                .filter(|it| !is_given(it))
                .map(String::as_str),
        ) {
            head += &format!("{header}\r\n");
        }
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        // The server may refuse the request before its end.
        drop(
            stream
                .write_all(&[head.as_bytes(), b"\r\n", body].concat())
                .await,
        );
        stream
    }

    pub(crate) async fn send(&self, line: &str, headers: &[&str], body: &str) -> Response {
        let text = read_until(&mut self.begin(line, headers, body.as_bytes()).await, "\0").await;
        let (head, body) = text
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("{line}: {text:?}"));
        Response {
            status: head[9..12].parse().unwrap(),
            head: head.to_lowercase(),
            body: body.to_owned(),
        }
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Response {
        self.send(&format!("POST {path}"), &[JSON], body).await
    }
}

/// Waits until a condition holds, for at most a minute.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), wait).await.expect(what);
}

/// Reads until this text has arrived, or until the connection ends.
pub(crate) async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let (mut all, mut piece) = (String::new(), [0; 4096]);
    while !all.contains(end) {
        let read = timeout(Duration::from_secs(60), stream.read(&mut piece)).await;
        match read.unwrap_or_else(|_| panic!("{end:?} does not arrive after {all:?}")) {
            Ok(0) | Err(_) => break,
            Ok(length) => all += &String::from_utf8_lossy(&piece[..length]),
        }
    }
    all
}
