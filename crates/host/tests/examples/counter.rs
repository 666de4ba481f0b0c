//! The example `counter`, as a user runs it: three processes that are killed and lose their directories.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use almadia_processes::{Dialogue, example, free_ports};
use rustix::process::{Pid, Signal, kill_process};

use super::{HOSTS, WAIT_TIMEOUT};

/// Ends all processes with the test, also if it fails.
struct Example {
    parent: Dialogue,
    processes: [i32; HOSTS as usize],

    first_port: u16,
}

impl Example {
    fn start(directory: &Path) -> Self {
        let first_port = free_ports().unwrap();
        let mut command = Command::new(example("counter"));
        command
            .args(["--local", &HOSTS.to_string()])
            .env("PORT", first_port.to_string())
            .current_dir(directory);
        let mut example = Self {
            parent: Dialogue::start(&mut command).unwrap(),
            processes: [0; HOSTS as usize],
            first_port,
        };
        (0..HOSTS).for_each(|_| example.wait_for_start());
        example
    }

    fn wait_for_start(&mut self) {
        let line = self.parent.receive(WAIT_TIMEOUT).unwrap();
        let mut numbers = line
            .split([' ', ':', ','])
            .filter_map(|it| it.parse::<i32>().ok());
        let started = numbers.next().zip(numbers.next());
        let (host, process) = started.expect("`host 1: process 123, ...`");
        self.processes[host as usize - 1] = process;
    }

    /// Kills the process of a host, and waits until it runs again.
    fn kill(&mut self, host: usize) {
        kill(self.processes[host]);
        self.wait_for_start();
    }

    /// Sends a request until there is an answer.
    fn request(&self, host: usize, request: &str) -> u64 {
        let start = Instant::now();
        loop {
            match self.try_request(host, request) {
                Ok(value) => return value,
                Err(error) => assert!(start.elapsed() < WAIT_TIMEOUT, "{error}"),
            }
        }
    }

    fn try_request(&self, host: usize, request: &str) -> io::Result<u64> {
        let port = self.first_port + 1001 + host as u16;
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "{request} HTTP/1.1\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let value = answer
            .split_once("\r\n\r\n")
            .map(|(_, value)| value.trim().parse());
        value
            .and_then(Result::ok)
            .ok_or_else(|| io::Error::other(answer))
    }
}

fn kill(process: i32) {
    let process = Pid::from_raw(process).expect("it was started");
    // It may have ended.
    let _ = kill_process(process, Signal::KILL);
}

impl Drop for Example {
    fn drop(&mut self) {
        // First, because it starts the others again.
        drop(self.parent.process.kill());
        drop(self.parent.process.wait());
        for process in self.processes {
            kill(process);
        }
    }
}

#[test]
fn the_counter_survives_the_loss_of_any_host() {
    let directory = tempfile::tempdir().unwrap();
    let mut example = Example::start(directory.path());
    let mut expected = 0;
    for host in 0..HOSTS as usize {
        expected += 5;
        assert_eq!(example.request(host, "POST /5"), expected);
        example.kill(host);
        assert_eq!(example.request(host, "GET /"), expected);
    }
    fs::remove_dir_all(directory.path().join("data/1")).unwrap();
    example.kill(0);
    expected += 5;
    assert_eq!(example.request(1, "POST /5"), expected);
    // It receives all data again.
    assert_eq!(example.request(0, "GET /"), expected);
}
