//! The example as a process: its arguments, its variables, its messages and its stop.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use almadia_http::{Client, ErrorKind};
use almadia_processes::{Process, example};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::access::{CALLER, OPERATOR};
use crate::single::{Address, JSON, at_home, free_address, read_until, until};
use crate::tenants::bearer;
use crate::wallet::{Question, Wallet};

const SETTINGS: &str = "[host]\ndirectory = 'data'\nmin_free_bytes = 0\nmax_log_bytes = '16MiB'\n\
                        [http]\ncaller_tokens = 'callers'\noperator_tokens = 'operators'\nopen_probes = true";

/// The wallet on one host, with the group "acme".
pub(crate) struct Program {
    pub(crate) process: Process,
    pub(crate) at: Address,
    folder: TempDir,
}

/// `shell` runs before the program, and can set limits and variables.
fn command(shell: &str, folder: &Path) -> Command {
    let mut command = at_home("sh");
    command
        .args(["-ec", &format!("{shell}\nexec \"$0\" \"$@\"")])
        .arg(example("wallet"));
    command.current_dir(folder).env_remove("RUST_LOG");
    command
}

impl Program {
    fn spawn(shell: &str, folder: TempDir) -> Self {
        for (name, text) in [
            ("host.toml", SETTINGS),
            ("callers", CALLER),
            ("operators", OPERATOR),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let (mut command, address) = (command(shell, folder.path()), free_address());
        command
            .arg("host.toml")
            .env("ALMADIA_HTTP_LISTEN", &address);
        command.stderr(File::create(folder.path().join("log")).unwrap());
        Self {
            process: Process::start(&mut command).unwrap(),
            at: Address { address },
            folder,
        }
    }

    pub(crate) async fn start(shell: &str) -> Self {
        let program = Self::spawn(shell, TempDir::new().unwrap());
        program.wait_for("is listening").await;
        let body = r#"{"kind": "wallet", "replicas": 1}"#;
        assert_eq!(
            program
                .status(OPERATOR, "PUT /admin/groups/acme", body)
                .await,
            200
        );
        program
    }

    pub(crate) async fn status(&self, token: &str, line: &str, body: &str) -> u16 {
        self.at
            .send(line, &[JSON, &bearer(token)], body)
            .await
            .status
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap()
    }

    async fn wait_for(&self, text: &str) {
        until(text, async || self.log().contains(text)).await;
    }
}

#[test]
fn help_succeeds_and_errors_are_sentences() {
    let folder = TempDir::new().unwrap();
    let run = |argument: &str| command("", folder.path()).arg(argument).output().unwrap();
    let help = run("--help");
    assert!(help.status.success() && String::from_utf8_lossy(&help.stdout).contains("--local"));
    let missing = run("missing.toml");
    let expected = "Error: missing.toml: No such file or directory (os error 2)\n";
    assert_eq!(
        (
            missing.status.code(),
            &*String::from_utf8_lossy(&missing.stderr)
        ),
        (Some(1), expected)
    );
}

#[tokio::test]
async fn the_log_shows_the_start_the_state_and_each_change() {
    let program = Program::start("export ALMADIA_HOST_NAME=pod-0").await;
    program.wait_for("this host is running").await;
    let transfer = format!(
        r#"{{"transfer": {{"to": "{}", "amount": 0}}}}"#,
        "x".repeat(100_000)
    );
    assert_eq!(
        program
            .status(CALLER, "POST /groups/acme/call", &transfer)
            .await,
        200
    );
    program.wait_for("an effect has failed").await;
    assert_eq!(
        program
            .status(OPERATOR, "DELETE /admin/groups/acme", "")
            .await,
        200
    );
    assert_eq!(
        program
            .status(OPERATOR, "DELETE /admin/groups/a%0Ab", "")
            .await,
        404
    );
    program
        .wait_for(r#"has failed operation="deleteGroup" group="a\nb""#)
        .await;
    let log = program.log();
    for text in [
        r#"this host is starting name="pod-0""#,
        r#"requested a change operation="deleteGroup" group="acme""#,
        r#"has failed operation="deleteGroup" group="a\nb""#,
    ] {
        assert!(log.contains(text) && log.len() < 50_000, "{text} in {log}");
    }
    let metrics = program
        .at
        .send("GET /metrics", &[&bearer(OPERATOR)], "")
        .await
        .body;
    let page = include_str!("../../host/METRICS.md").lines();
    let counters = page.filter(|it| it.starts_with("| `almadia_") && it.contains("| counter"));
    let names = Vec::from_iter(
        counters
            .flat_map(|it| it.split('`'))
            .filter(|it| it.starts_with("almadia_") && !it.starts_with("almadia_peer_")),
    );
    assert!(names.len() > 10);
    // The recorder would rename a metric whose name is in use for another type.
    for suffix in ["_counter ", "_gauge ", "_histogram "] {
        assert!(!metrics.contains(suffix), "{metrics}");
    }
    assert!(metrics.contains("# HELP almadia_log_bytes The bytes written"));
    assert!(metrics.contains(r#"almadia_http_requests_total{status="404"}"#));
    for name in names
        .into_iter()
        .chain(["almadia_moves_planned", "almadia_http_refusals"])
    {
        assert!(metrics.contains(&format!("\n{name}_total")), "{name}");
    }
}

#[tokio::test]
async fn an_expired_certificate_is_logged() {
    let mut old = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    old.not_after = rcgen::date_time_ymd(2001, 2, 3);
    let (key, folder) = (rcgen::KeyPair::generate().unwrap(), TempDir::new().unwrap());
    fs::write(
        folder.path().join("both"),
        old.self_signed(&key).unwrap().pem() + &key.serialize_pem(),
    )
    .unwrap();
    let program = Program::spawn(
        "export ALMADIA_HTTP_TLS_CERTIFICATE=both ALMADIA_HTTP_TLS_KEY=both",
        folder,
    );
    program.wait_for("has expired at 2001-02-03").await;
}

#[tokio::test]
async fn refused_callers_are_logged_once_for_each_reason() {
    let program = Program::start("export ALMADIA_HTTP_LIMITS_CONNECTIONS=4").await;
    for _ in 0..20 {
        let status = program.status("a-wrong-token", "GET /admin/status", "");
        assert_eq!(status.await, 401);
    }
    // The server can free the place of a closed connection after it has accepted the next ones.
    let (mut idle, mut refusals) = (Vec::new(), 0);
    while refusals < 20 {
        let status = program.status(CALLER, "POST /groups/acme/query", "\"balance\"");
        match status.await {
            503 => refusals += 1,
            200 if idle.len() < 40 => idle.push(TcpStream::connect(&program.at.address).unwrap()),
            status => panic!("{status} beside {} idle connections", idle.len()),
        }
    }
    program.wait_for(r#"reason="connections" count=1"#).await;
    let log = program.log();
    assert!(
        log.contains(r#"reason="unauthorized" count=1 from=127.0.0.1:"#),
        "{log}"
    );
    assert_eq!(log.matches("refuses requests").count(), 2, "{log}");
    assert!(!log.contains("a-wrong-token"), "{log}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_lack_of_files_is_logged_once() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    let program = Program::start("").await;
    let pid = Pid::from_raw(program.process.id().try_into().unwrap());
    let none = Rlimit {
        current: Some(0),
        ..getrlimit(Resource::Nofile)
    };
    prlimit(pid, Resource::Nofile, none).unwrap();
    let _waiting = TcpStream::connect(&program.at.address).unwrap();
    let message = "the HTTP server cannot accept a connection";
    program.wait_for(message).await;
    // The server tries ten times in each second.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(program.log().matches(message).count(), 1);
}

#[tokio::test]
async fn a_tenant_reaches_only_its_own_wallet() {
    // This is the SHA-256 of "abc".
    let own = "tenant-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let program = Program::start("").await;
    let line = format!("PUT /admin/groups/{own}");
    assert_eq!(
        program
            .status(OPERATOR, &line, r#"{"kind": "wallet", "replicas": 1}"#)
            .await,
        200
    );
    for (token, group, is_allowed) in [
        ("abc", own, true),
        ("abd", own, false),
        (CALLER, own, false),
        ("abc", "acme", false),
        (CALLER, "acme", true),
    ] {
        let client = Client::builder([format!("http://{}", program.at.address)]).token(token);
        let answer = client
            .build()
            .unwrap()
            .group::<Wallet>(group)
            .query(Question::Balance)
            .await;
        assert_eq!(
            answer.err().map(|it| it.kind()),
            (!is_allowed).then_some(ErrorKind::Forbidden)
        );
    }
    for (token, name, status) in [
        ("abc", "tenant-1", 403),
        (CALLER, "other", 403),
        (CALLER, "tenant-1", 200),
    ] {
        assert_eq!(
            program
                .status(token, &format!("PUT /groups/{name}"), "")
                .await,
            status
        );
    }
    assert_eq!(program.status("", "GET /terms", "").await, 200);
}

#[tokio::test]
async fn at_sigterm_a_host_is_not_ready_and_finishes_its_calls() {
    use tokio::io::AsyncWriteExt;
    let mut program = Program::start("export ALMADIA_HTTP_STOP_DELAY=5s").await;
    let (call, deposit, token) = (
        "POST /groups/acme/call",
        r#"{"deposit": 5}"#,
        bearer(CALLER),
    );
    let line = "GET /groups/acme/watch?question=%22balance%22";
    let mut watch = program.at.begin(line, &[&token], b"").await;
    read_until(&mut watch, "}}").await;

    let start = Instant::now();
    kill_process(Pid::from_child(&program.process), Signal::TERM).unwrap();
    program.wait_for("no longer ready").await;
    assert_eq!(program.status("", "GET /ready", "").await, 503);
    assert_eq!(program.status(CALLER, call, deposit).await, 200);
    let mut slow = program
        .at
        .begin(call, &[JSON, &token, "content-length: 14"], b"")
        .await;
    assert!(
        read_until(&mut watch, "\0")
            .await
            .contains("this host is stopping")
    );
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(std::net::TcpStream::connect(&program.at.address).is_err());
    slow.write_all(deposit.as_bytes()).await.unwrap();
    assert!(
        read_until(&mut slow, "\0")
            .await
            .ends_with(r#"{"free":10}"#)
    );
    assert!(program.process.wait().unwrap().success());
    assert!((5..27).contains(&start.elapsed().as_secs()));
}
