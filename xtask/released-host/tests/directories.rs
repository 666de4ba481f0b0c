//! The directories of three hosts of commit 2f2ccf8, with five groups: the current host opens them, and
//! continues to work on them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Host N listens on this port plus N. The directories contain these addresses.
const PORT: u16 = 22400;
/// The sum of all groups in the directories.
const SUM: u64 = 4500;
/// The line `write` adds 1 to the first group, 2 to the second, and so on.
const ADDED: u64 = 1 + 2 + 3 + 4 + 5;
const PATIENCE: Duration = Duration::from_secs(90);

/// A process of the released program. It is killed when it is dropped.
struct Host {
    process: Child,
    lines: Receiver<String>,
}

impl Host {
    fn start(data: &Path, number: u16) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_host-format-1"))
            .arg(data.join(number.to_string()))
            .args([number, PORT, 5].map(|it| it.to_string()))
            .env("LOG_BYTES", "1048576")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|it| sender.send(it))
        });
        Self { process, lines }
    }

    /// Returns the next answer, without the time that precedes it.
    fn answer(&self) -> String {
        let line = self.lines.recv_timeout(PATIENCE).expect("the host answers");
        line.split_once(' ').unwrap().1.to_owned()
    }

    fn ask(&mut self, line: &str) -> u64 {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.answer().parse().unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Starts all hosts as soon as their ports are free. Another run of this test can use them.
fn start_all(data: &Path) -> [Host; 3] {
    let deadline = Instant::now() + PATIENCE;
    while !(1..=3).all(|number| TcpListener::bind(("127.0.0.1", PORT + number)).is_ok()) {
        assert!(
            Instant::now() < deadline,
            "the ports after {PORT} are in use"
        );
        thread::sleep(Duration::from_millis(100));
    }
    let hosts = [1, 2, 3].map(|number| Host::start(data, number));
    for host in &hosts {
        assert_eq!(host.answer(), "open");
    }
    hosts
}

#[test]
fn released_directories_open_and_accept_writes() {
    let directory = TempDir::new().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host-format-1.tar.xz");
    let mut tar = Command::new("tar");
    let unpacked = tar
        .args(["-xJf", archive, "-C"])
        .arg(directory.path())
        .status();
    assert!(unpacked.unwrap().success(), "tar and xz are installed");
    let data = directory.path().join("data");

    let mut hosts = start_all(&data);
    for host in &mut hosts {
        assert_eq!(host.ask("read"), SUM);
    }
    assert_eq!(hosts[0].ask("write"), SUM + ADDED);
    drop(hosts);
    for host in &mut start_all(&data) {
        assert_eq!(host.ask("read"), SUM + ADDED);
    }
}
