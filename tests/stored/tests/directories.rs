//! The directories of the hosts of a released commit: the current host opens them, and continues to work on them.
//!
//! Those of commit 2f2ccf8 have five groups, those of 9f77f3f have services in placed groups, those
//! of c0cd8d3b have key ranges on the disk, and those of 220a3bf7 have transactions and the bounds
//! of keys. Those of 09dc7a3e have a retirement and single releases of results.
//!
//! Never change an archive, or the values that a test expects in it. Each archive is opened by the
//! program of the same name, which may follow changes of the API. The test needs `tar` and `xz`.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use almadia_processes::Dialogue;
use tempfile::TempDir;

/// The sum of all groups in the directories of commit 2f2ccf8.
const SUM: u64 = 4500;
/// The line `write` adds 1 to the first group, 2 to the second, and so on.
const ADDED: u64 = 1 + 2 + 3 + 4 + 5;
const PATIENCE: Duration = Duration::from_secs(90);

/// A program that opens the directories of a release.
#[derive(Clone, Copy)]
struct Program<'a> {
    path: &'a str,
    /// Host N listens on this port plus N. The directories contain these addresses.
    port: u16,
    further_arguments: &'a [&'a str],
    /// The line that the program prints when it has opened its groups.
    greeting: Option<&'a str>,
}

const GROUPS: Program = Program {
    path: env!("CARGO_BIN_EXE_host-format-1"),
    port: 22400,
    further_arguments: &["5"],
    greeting: Some("open"),
};

const SERVICES: Program = Program {
    path: env!("CARGO_BIN_EXE_services-format-1"),
    port: 22500,
    further_arguments: &[],
    greeting: None,
};

/// A process of a program. It is killed when it is dropped.
struct Host(Dialogue);

impl Host {
    fn start(program: Program, data: &Path, number: u16) -> Self {
        let mut command = Command::new(program.path);
        command
            .arg(data.join(number.to_string()))
            .args([number, program.port].map(|it| it.to_string()))
            .args(program.further_arguments)
            .env("LOG_BYTES", "1048576")
            .env("COMMAND_BYTES", "8192");
        Self(Dialogue::start(&mut command).unwrap())
    }

    /// Returns the next answer, without the time that precedes it.
    fn answer(&self) -> String {
        let line = self.0.receive(PATIENCE).expect("the host answers");
        line.split_once(' ').unwrap().1.to_owned()
    }

    fn tell(&mut self, line: &str) -> String {
        self.0.send(line).unwrap();
        self.answer()
    }

    fn ask(&mut self, line: &str) -> u64 {
        self.tell(line).parse().unwrap()
    }

    /// Repeats a line until it has this answer.
    fn wait_for(&mut self, line: &str, expected: u64) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = self.ask(line);
            if answer == expected {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{line}: {answer} instead of {expected}"
            );
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Waits until the ports of all hosts are free. Another run of this test can use them.
fn wait_for_ports(first: u16) {
    let deadline = Instant::now() + PATIENCE;
    while !(first..first + 4).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
        assert!(
            Instant::now() < deadline,
            "the ports from {first} on are in use"
        );
        thread::sleep(Duration::from_millis(100));
    }
}

fn start_all(program: Program, data: &Path) -> [Host; 3] {
    wait_for_ports(program.port);
    let hosts = [1, 2, 3].map(|number| Host::start(program, data, number));
    if let Some(greeting) = program.greeting {
        for host in &hosts {
            assert_eq!(host.answer(), greeting);
        }
    }
    hosts
}

/// Unpacks an archive with the directories of the hosts below `data`.
fn unpack(name: &str) -> TempDir {
    let directory = TempDir::new().unwrap();
    let archive = format!("{}/tests/{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    let unpacked = tar
        .args(["-xJf", &archive, "-C"])
        .arg(directory.path())
        .status();
    assert!(unpacked.unwrap().success(), "tar and xz are installed");
    directory
}

/// Lets a program with all its hosts check an archive. Returns its verdict. `ports` has the first
/// port of each cluster.
///
/// The programs do not retry a fenced call when the leader has changed. That is frequent on a busy
/// machine. So the check then begins again.
fn check(archive: &str, program: &str, ports: &[u16]) -> String {
    let mut errors = String::new();
    for _ in 0..5 {
        let directory = unpack(archive);
        let log = directory.path().join("errors.log");
        ports.iter().copied().for_each(wait_for_ports);
        let mut command = Command::new(program);
        command.arg("check").arg(directory.path());
        let program = Dialogue::start(command.stderr(File::create(&log).unwrap())).unwrap();
        if let Ok(verdict) = program.receive(2 * PATIENCE) {
            return verdict;
        }
        errors = fs::read_to_string(log).unwrap();
        if !errors.contains("Error: Fenced") && !errors.contains("OtherLeader") {
            break;
        }
    }
    panic!("the check has failed: {errors}");
}

#[test]
fn released_ranges_and_their_backup_keep_all_fenced_writes() {
    let program = env!("CARGO_BIN_EXE_ranges-format-1");
    let line = check("ranges-format-1", program, &[22700]);
    assert!(line.contains("have all fenced writes"), "{line}");
}

#[test]
fn released_transactions_and_their_backup_keep_all_writes_and_keys() {
    let program = env!("CARGO_BIN_EXE_transactions-format-1");
    let line = check("transactions-format-1", program, &[22800]);
    assert!(line.contains("have all transactions and keys"), "{line}");
}

#[test]
fn released_retirements_and_their_backups_keep_all_values_and_keys() {
    let program = env!("CARGO_BIN_EXE_retirements-format-1");
    let line = check("retirements-format-1", program, &[22900, 22910]);
    assert!(line.contains("have all values and keys"), "{line}");
}

#[test]
fn released_directories_open_and_accept_writes() {
    let directory = unpack("host-format-1");
    let data = directory.path().join("data");

    let mut hosts = start_all(GROUPS, &data);
    for host in &mut hosts {
        assert_eq!(host.ask("read"), SUM);
    }
    assert_eq!(hosts[0].ask("write"), SUM + ADDED);
    drop(hosts);
    for host in &mut start_all(GROUPS, &data) {
        assert_eq!(host.ask("read"), SUM + ADDED);
    }
}

#[test]
fn released_services_keep_their_states_keys_and_timers() {
    /// The notes in the first group.
    const NOTES: u64 = 10_000;
    /// Each of the 12 placed groups has one note. Calls have added 7 and 1 to it, and its timer adds 1000.
    const TOTAL: u64 = 12 * (1 + 7 + 1 + 1000);
    let check = |hosts: &mut [Host; 3], total| {
        for host in hosts {
            assert_eq!(host.ask("size"), NOTES);
            // The key is known, so the call returns its first reply and adds nothing.
            assert_eq!(host.ask("once 12"), 12 * 7);
            assert_eq!(host.ask("read 12"), total);
        }
    };
    let directory = unpack("services-format-1");
    let data = directory.path().join("data");

    let mut hosts = start_all(SERVICES, &data);
    hosts[0].wait_for("read 12", TOTAL);
    check(&mut hosts, TOTAL);
    // It adds 1 to each group. The replies do not count the notes.
    assert_eq!(hosts[0].ask("write 12"), TOTAL);
    drop(hosts);
    check(&mut start_all(SERVICES, &data), TOTAL + 12);
}
