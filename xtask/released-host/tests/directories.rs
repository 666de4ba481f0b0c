//! The directories of three hosts of commit 2f2ccf8, with five groups: the current host opens them, and
//! continues to work on them. A running cluster of that commit is upgraded one host at a time.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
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
const CURRENT: &str = env!("CARGO_BIN_EXE_host-format-1");
const PATIENCE: Duration = Duration::from_secs(90);

/// A process of the released program. It is killed when it is dropped.
struct Host {
    process: Child,
    lines: Receiver<String>,
}

impl Host {
    fn start(program: &str, data: &Path, number: u16) -> Self {
        let mut process = Command::new(program)
            .arg(data.join(number.to_string()))
            .args([number, PORT, 5].map(|it| it.to_string()))
            .env("LOG_BYTES", "1048576")
            .env("COMMAND_BYTES", "8192")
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
fn start_all(program: &str, data: &Path) -> [Host; 3] {
    let deadline = Instant::now() + PATIENCE;
    while !(1..=3).all(|number| TcpListener::bind(("127.0.0.1", PORT + number)).is_ok()) {
        assert!(
            Instant::now() < deadline,
            "the ports after {PORT} are in use"
        );
        thread::sleep(Duration::from_millis(100));
    }
    let hosts = [1, 2, 3].map(|number| Host::start(program, data, number));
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

    let mut hosts = start_all(CURRENT, &data);
    for host in &mut hosts {
        assert_eq!(host.ask("read"), SUM);
    }
    assert_eq!(hosts[0].ask("write"), SUM + ADDED);
    drop(hosts);
    for host in &mut start_all(CURRENT, &data) {
        assert_eq!(host.ask("read"), SUM + ADDED);
    }
}

/// Lets all these hosts write before, while and after `meanwhile` runs. Returns the number of their writes.
fn under_load<'a>(hosts: impl Iterator<Item = &'a mut Host>, meanwhile: impl FnOnce()) -> u64 {
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let write = |host: &'a mut Host| {
            scope.spawn(move || {
                (0..)
                    .take_while(|_| !is_done.load(Relaxed))
                    .inspect(|_| _ = host.ask("write"))
                    .count()
            })
        };
        let writers: Vec<_> = hosts.map(write).collect();
        thread::sleep(Duration::from_secs(1));
        let outcome = catch_unwind(AssertUnwindSafe(meanwhile));
        thread::sleep(Duration::from_secs(1));
        is_done.store(true, Relaxed);
        outcome.unwrap();
        writers
            .into_iter()
            .map(|it| it.join().unwrap() as u64)
            .sum()
    })
}

/// `docs/compatibility.md` shows how to build the released program.
#[test]
#[ignore = "needs the path of this program, built with commit 2f2ccf8, in RELEASED_PROGRAM"]
fn a_released_cluster_is_upgraded_under_load() {
    let released = &*std::env::var("RELEASED_PROGRAM").expect("RELEASED_PROGRAM is set");
    let directory = TempDir::new().unwrap();
    let mut hosts = Vec::from(start_all(released, directory.path()));
    let mut writes = 0;
    // The first two hosts also go back, which is possible until the last one is upgraded.
    let steps = [(0, CURRENT), (1, CURRENT), (0, released), (1, released)];
    for (at, program) in steps.into_iter().chain((0..3).map(|at| (at, CURRENT))) {
        let (old, mut new) = (hosts.remove(at), None);
        writes += under_load(hosts.iter_mut(), || {
            drop(old);
            thread::sleep(Duration::from_secs(2));
            let host = new.insert(Host::start(program, directory.path(), at as u16 + 1));
            assert_eq!(host.answer(), "open");
            host.ask("write");
        }) + 1;
        hosts.insert(at, new.unwrap());
        for host in &mut hosts {
            assert_eq!(host.ask("read"), writes * ADDED);
        }
    }
    println!("{writes} writes to each of 5 groups");
}
