//! Starts, asks and kills the processes of a cluster.

use std::io::Write as _;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use almadia_host_tests::sockets;
use almadia_processes::{Process, memory_bytes};
use serde_json::Value;
use tempfile::TempDir;

use super::program::{FAULTY, Request, SETUP, Setup};

const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct HostProcess {
    pub(super) setup: Setup,
    pub(super) is_faulty: bool,
    listener: TcpListener,
    child: Option<Process>,
}

/// The hosts have their positions as names. The first three are voters.
pub(super) struct Cluster {
    pub(super) hosts: Vec<HostProcess>,
    directory: TempDir,
}

impl HostProcess {
    pub(super) fn start(&mut self) {
        self.kill();
        drop(fs::remove_file(&self.setup.socket));
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "cluster::disasters::program::run", "--ignored"]);
        command.env(SETUP, serde_json::to_string(&self.setup).unwrap());
        command.envs(self.is_faulty.then_some((FAULTY, "1")));
        command.stdin(OwnedFd::from(self.listener.try_clone().unwrap()));
        self.child = Some(Process::start(command.stdout(Stdio::null())).unwrap());
    }

    pub(super) fn kill(&mut self) {
        self.child = None;
    }

    /// Renames the directory, and starts the host with an empty one.
    pub(super) fn start_empty(&mut self) {
        self.kill();
        fs::rename(
            &self.setup.directory,
            self.setup.directory.with_extension("old"),
        )
        .unwrap();
        self.start();
    }

    /// Sends a request. Its answer can be read from the stream.
    pub(super) fn send(&self, request: &Request) -> UnixStream {
        let mut stream = soon("a start", || UnixStream::connect(&self.setup.socket).ok());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        writeln!(stream, "{}", serde_json::to_string(request).unwrap()).unwrap();
        stream
    }

    pub(super) fn try_ask(&self, request: &Request) -> Result<Value, String> {
        serde_json::from_reader(std::io::BufReader::new(self.send(request))).unwrap()
    }

    #[track_caller]
    pub(super) fn ask(&self, request: &Request) -> Value {
        self.try_ask(request).unwrap()
    }

    /// Returns the most memory that the process has used since the last call, and the memory that
    /// it uses now, in KiB.
    pub(super) fn memory(&self) -> (u64, u64) {
        let id = self.child.as_ref().unwrap().id();
        let [now, peak] = memory_bytes(id).unwrap().map(|it| it >> 10);
        fs::write(format!("/proc/{id}/clear_refs"), "5").unwrap();
        (peak, now)
    }
}

/// Repeats an attempt until it succeeds.
#[track_caller]
pub(super) fn soon<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(start.elapsed() < TIMEOUT, "the test waits for {what}");
        thread::sleep(Duration::from_millis(200));
    }
}

impl Cluster {
    /// Prepares hosts with short timeouts, but starts none.
    pub(super) fn new(count: usize) -> Self {
        let (directory, (listeners, addresses)) = (TempDir::new().unwrap(), sockets(count));
        let host = |(at, listener): (usize, _)| HostProcess {
            setup: Setup {
                name: at.to_string(),
                directory: directory.path().join(at.to_string()),
                socket: directory.path().join(format!("{at}.socket")),
                cluster: addresses[..count.min(3)].to_vec(),
                joins: at >= 3,
                restore: None,
                replace_after: Duration::from_secs(3),
                election_timeout: Duration::from_millis(500),
            },
            is_faulty: false,
            listener,
            child: None,
        };
        let hosts = listeners.into_iter().enumerate().map(host).collect();
        Self { hosts, directory }
    }

    /// Starts all hosts, and creates accounts.
    pub(super) fn start(mut self, accounts: usize) -> Self {
        self.hosts.iter_mut().for_each(HostProcess::start);
        let learners = (3..self.hosts.len()).map(|it| it.to_string());
        self.hosts[0].ask(&Request::Prepare(learners.collect()));
        self.hosts[0].ask(&Request::Create(accounts));
        self.wait_until_complete(0);
        self
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Waits until a host reports all hosts and all replicas, and nothing moves. Returns the
    /// report.
    #[track_caller]
    pub(super) fn wait_until_complete(&self, at: usize) -> Value {
        let host = &self.hosts[at];
        soon("a complete cluster", || {
            let status = host.ask(&Request::Status);
            let is_healthy = ["pending_changes", "problems"]
                .iter()
                .all(|it| status[it].as_array().unwrap().is_empty());
            let report = is_healthy.then(|| host.ask(&Request::Report))?;
            let has_all = report["groups"]
                .as_array()?
                .iter()
                .all(|it| it["missing"] == 0);
            (has_all && report["is_at_rest"] == true).then_some(report)
        })
    }
}
