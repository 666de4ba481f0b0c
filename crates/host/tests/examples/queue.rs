//! The example as the tutorial runs it: three processes, which are stopped and upgraded.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_processes::{Dialogue, Process, example, free_ports};
use rustix::process::{Pid, Signal, kill_process};

use super::WAIT_TIMEOUT;

/// Ends all processes with the test, also if it fails.
struct Cluster {
    children: Vec<Process>,
    /// The processes that `--local` has started, until they are stopped.
    first: [Option<Pid>; 3],
    port: u16,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for &process in self.first.iter().flatten() {
            let _ended = kill_process(process, Signal::KILL);
        }
    }
}

impl Cluster {
    fn start(directory: &Path) -> Self {
        let (port, mut command) = (free_ports().unwrap(), Command::new(example("queue")));
        command
            .arg("--local")
            .env("PORT", port.to_string())
            .current_dir(directory);
        let parent = Dialogue::start(&mut command).unwrap();
        let lines = [(); 3].map(|()| parent.receive(WAIT_TIMEOUT));
        let mut cluster = Self {
            children: vec![parent.process],
            first: [None; 3],
            port,
        };
        for line in lines.into_iter().map(Result::unwrap) {
            let mut numbers = line
                .split(|it: char| !it.is_ascii_digit())
                .filter_map(|it| it.parse().ok());
            let host: i32 = numbers.next().unwrap();
            cluster.first[host as usize - 1] = numbers.next().and_then(Pid::from_raw);
        }
        cluster
    }

    /// Returns the whole response, or an empty text if the host does not answer.
    fn request(&self, host: u16, line: &str, headers: &str, body: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port + 1000 + host)) {
            let head = format!(
                "{line} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {}\r\n",
                body.len()
            );
            let sent = stream.write_all(format!("{head}{headers}\r\n{body}").as_bytes());
            drop(sent.and_then(|()| stream.read_to_string(&mut response)));
        }
        response
    }

    fn call(&self, host: u16, body: &str) -> String {
        let response = self.request(host, "POST /", "", body);
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    fn wait_for(&self, host: u16, path: &str, text: &str) {
        let start = Instant::now();
        while !self
            .request(host, &format!("GET {path}"), "", "")
            .contains(text)
        {
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "{}",
                self.request(host, "GET /status", "", "")
            );
            sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn the_queue_is_upgraded_one_host_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path());
    (1..=3).for_each(|host| cluster.wait_for(host, "/ready", "200 OK"));
    let (add, take) = (r#"{"add":{"text":"mail"}}"#, r#"{"take":{"seconds":1}}"#);
    for host in 1..=3 {
        let response = cluster.request(host, "POST /", "idempotency-key: 17\r\n", add);
        assert!(response.ends_with(r#"{"added":{"id":1}}"#), "{response}");
    }
    assert_eq!(
        cluster.call(2, take),
        r#"{"taken":{"id":1,"job":{"text":"mail","attempt":1}}}"#
    );
    // This waits until the lease has ended.
    assert_eq!(
        cluster.call(3, take),
        r#"{"taken":{"id":1,"job":{"text":"mail","attempt":2}}}"#
    );
    assert_eq!(
        cluster.call(1, r#"{"finish":{"id":1,"attempt":1}}"#),
        r#""nothing""#
    );

    let start = |name, host| {
        let mut command = Command::new(example(name));
        command
            .arg(format!("data/{host}.toml"))
            .current_dir(&directory)
            .stdout(Stdio::null());
        command
    };
    let cancel = r#"{"cancel":{"id":1}}"#;
    for host in 1..=3 {
        let process = cluster.first[usize::from(host) - 1].take().unwrap();
        kill_process(process, Signal::TERM).unwrap();
        while !cluster.request(host, "GET /status", "", "").is_empty() {
            sleep(Duration::from_millis(50));
        }
        cluster
            .children
            .push(Process::start(&mut start("queue-2", host)).unwrap());
        cluster.wait_for(host, "/ready", "200 OK");
        assert!(cluster.call(host, add).contains("added"));
        if host < 3 {
            assert!(
                cluster
                    .call(host, cancel)
                    .starts_with("not applied: the command needs version 2")
            );
            cluster.wait_for(3, "/ready", "200 OK");
        }
    }
    assert!(cluster.children[0].wait().unwrap().success());
    (1..=3).for_each(|host| cluster.wait_for(host, "/status", r#""version":2"#));
    assert_eq!(cluster.call(2, cancel), r#""done""#);
    cluster.wait_for(3, "/ready", "200 OK");

    let last = &mut cluster.children[3];
    kill_process(Pid::from_child(last), Signal::TERM).unwrap();
    assert!(last.wait().unwrap().success());
    let refusal = String::from_utf8(start("queue", 3).output().unwrap().stderr).unwrap();
    assert!(refusal.contains("version 2"), "{refusal}");
}
