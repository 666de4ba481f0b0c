//! Starts the processes of all tests and benchmarks, and ends them with their owner.
//!
//! `ports` finds their addresses, and `usage` measures what they cost.

#![expect(
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "each failure ends a test or a benchmark"
)]

mod ports;
mod usage;

use std::io::{self, BufRead, BufReader, Write};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;
use std::{env, thread};

pub use self::ports::{free_address, free_ports};
pub use self::usage::{Thread, memory_bytes, thread_seconds, threads};

/// A process that is killed when this is dropped, also if a test fails.
pub struct Process(Child);

impl Process {
    /// Starts a process.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended by itself.
        drop((self.0.kill(), self.0.wait()));
    }
}

/// A process that reads and prints lines.
pub struct Dialogue {
    /// The process.
    pub process: Process,
    lines: Receiver<String>,
}

impl Dialogue {
    /// Starts a process, and takes over its standard input and output.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut process = Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let (sender, lines) = channel();
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|it| sender.send(it))
        });
        Ok(Self { process, lines })
    }

    /// Sends a line.
    pub fn send(&mut self, line: &str) -> io::Result<()> {
        let input = self.process.stdin.as_mut();
        writeln!(input.ok_or(io::ErrorKind::BrokenPipe)?, "{line}")
    }

    /// Returns the next line, unless the process ends or this time passes.
    pub fn receive(&self, limit: Duration) -> Result<String, RecvTimeoutError> {
        self.lines.recv_timeout(limit)
    }
}

/// Returns the program of an example, in the profile of this test.
pub fn example(name: &str) -> PathBuf {
    let test = env::current_exe().expect("a running test has a path");
    let profile = test.ancestors().nth(2).expect("tests are in PROFILE/deps");
    let path = profile.join(format!("examples/{name}{}", env::consts::EXE_SUFFIX));
    assert!(
        path.is_file(),
        "{} is missing. Run `cargo test` without `--test`, which builds the examples",
        path.display()
    );
    path
}

/// Reports that this machine cannot run a test. With `ALMADIA_NO_SKIPS`, which `.ci/run` sets for
/// root on Linux, the test fails.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(
        env::var_os("ALMADIA_NO_SKIPS").is_none(),
        "ALMADIA_NO_SKIPS is set, but {reason}"
    );
    // The test runner would hide `eprintln!`.
    drop(writeln!(io::stderr(), "skipped: {reason}"));
}

/// Returns whether this process has its own mounts. Otherwise runs the test with this full name
/// in such a process, or skips it. So no other test sees these mounts, and they end with the test.
#[track_caller]
pub fn is_in_own_namespace(test: &str) -> bool {
    const MARK: &str = "ALMADIA_OWN_MOUNTS";
    if env::var_os(MARK).is_some() {
        return true;
    }
    let again = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(env::current_exe().expect("a running test has a path"))
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(MARK, "1")
        .output();
    let again = match again {
        Ok(again) => again,
        Err(error) => {
            skip(&format!("there is no `unshare`: {error}"));
            return false;
        }
    };
    let [output, errors] = [&again.stdout, &again.stderr].map(|it| String::from_utf8_lossy(it));
    print!("{output}");
    if again.status.success() {
        assert!(output.contains(" 1 passed"), "{test} is not found");
        let reasons = errors.lines().filter_map(|it| it.strip_prefix("skipped: "));
        reasons.for_each(skip);
    } else {
        assert!(errors.starts_with("unshare:"), "{errors}");
        skip(&errors);
    }
    false
}
