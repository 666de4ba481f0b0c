//! How `almadiactl` and the client choose a host, and how the tool reports faults on its own
//! machine.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{self, Stdio};

use almadia_http::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::processes::Cluster;
use crate::single::{at_home, free_address};
use crate::wallet::{Command, Question, Wallet};

fn ctl(urls: &[String], line: &str) -> process::Command {
    let mut command = at_home(env!("CARGO_BIN_EXE_almadiactl"));
    command
        .args(line.split(' '))
        .env("ALMADIA_URL", urls.join(","));
    command
}

/// Returns the exit code and the messages.
fn run(command: &mut process::Command) -> (i32, String) {
    let output = command.output().unwrap();
    let messages = String::from_utf8(output.stderr).unwrap();
    (output.status.code().unwrap(), messages)
}

/// A new client begins with a random host.
fn clients_reach(urls: &[String], group: &str) {
    let calls = (0..12).map(|number| async move {
        let group = Client::new(urls).unwrap().group::<Wallet>(group);
        match number % 3 {
            0 => group.call(Command::Deposit(1)).await.map(drop),
            1 => group.query(Question::Balance).await.map(drop),
            _ => group.watch(Question::Balance).next().await.map(drop),
        }
    });
    let results = Runtime::new()
        .unwrap()
        .block_on(futures_util::future::join_all(calls));
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[test]
fn a_first_host_that_waits_to_join_gets_no_command() {
    let mut cluster = Cluster::new("abcd");
    cluster.start('d', false);
    cluster.wait_for_text("d", "status", "waiting");
    cluster.ctl("dabc", "group create wallet acme");
    cluster.ctl("dabc", "group show acme");
    clients_reach(&cluster.urls("da"), "acme");
    cluster.ctl("dabc", "backup saved");
    let (code, _, messages) = cluster.try_ctl("dabc", "member add d");
    assert!(code == 0 && messages.contains("is not ready"), "{messages}");
}

/// Starts a host again at a new address, at which it reaches only the hosts that move with it.
fn cut_off_first(cluster: &mut Cluster) {
    "abc".chars().for_each(|it| cluster.kill(it));
    let settings = |name| fs::read_to_string(cluster.path(&format!("{name}.toml"))).unwrap();
    let [mut a, mut b, mut c] = ['a', 'b', 'c'].map(settings);
    let address = |text: &str| {
        text.split("listen = '")
            .nth(1)?
            .split('\'')
            .next()
            .map(str::to_owned)
    };
    let [old_a, old_b, old_c] = [&a, &b, &c].map(|it| address(it).unwrap());
    a = a.replace(&old_a, &free_address());
    for old in [old_b, old_c] {
        let new = free_address();
        (b, c) = (b.replace(&old, &new), c.replace(&old, &new));
    }
    for (name, text) in [('a', a), ('b', b), ('c', c)] {
        fs::write(cluster.path(&format!("{name}.toml")), text).unwrap();
        cluster.start_with_its_file(name, false);
    }
    cluster.wait_for_each("bc", "ready");
    cluster.wait_for("a", "status");
}

#[test]
fn balancing_is_turned_off_and_on() {
    let cluster = Cluster::new("abc");
    cluster.ctl("a", "group create wallet acme");
    for (line, is_on) in [("balancing off", false), ("balancing on", true)] {
        cluster.ctl("a", line);
        assert_eq!(cluster.json("a", "groups")["is_balancing"], is_on);
    }
    assert_eq!(cluster.try_ctl("a", "balancing maybe").0, 2);
}

#[test]
fn a_first_host_that_is_cut_off_gets_no_command() {
    let mut cluster = Cluster::new("abc");
    cluster.ctl("a", "group create wallet acme");
    cluster.wait_for_each("abc", "ready");
    cut_off_first(&mut cluster);
    // With three replicas, the majority does not depend on which hosts seem to be silent.
    cluster.ctl("abc", "group create wallet late");
    assert_eq!(cluster.json("abc", "group show late")["name"], "late");
    assert_eq!(cluster.json("abc", "groups")["is_current"], true);
    // This also waits for a leader, which a backup does only briefly.
    clients_reach(&cluster.urls("ab"), "late");
    cluster.ctl("abc", "backup saved");

    let (code, _, messages) = cluster.try_ctl("a", "group show late");
    assert!(code == 4 && messages.contains("outdated"), "{messages}");
    assert_eq!(cluster.try_ctl("abc", "group show never").0, 3);
}

#[test]
fn a_dead_host_does_not_hide_a_refusal() {
    let cluster = Cluster::new("a");
    let urls = [
        format!("http://{}", free_address()),
        format!("{}/wrong", cluster.urls("a")[0]),
    ];
    for line in ["health", "groups"] {
        assert_eq!(run(&mut ctl(&urls, line)).0, 3, "{line}");
        assert_eq!(run(&mut ctl(&urls[..1], line)).0, 4, "{line}");
    }
}

#[test]
fn faults_of_this_machine_are_errors_that_name_it() {
    let cluster = Cluster::new("a");
    cluster.ctl("a", "group create wallet acme --replicas 1");
    let urls = cluster.urls("a");
    let (code, _, messages) = cluster.try_ctl("a", "group restore wallet new .");
    assert!(code == 3 && messages.contains("folder"), "{messages}");

    // A socket is a file that cannot be opened.
    let _socket = std::os::unix::net::UnixListener::bind(cluster.path("socket")).unwrap();
    let (code, _, messages) = cluster.try_ctl("aa", "group restore wallet new socket");
    assert!(
        code == 3 && messages.contains("error: socket: "),
        "{messages}"
    );

    if cfg!(target_os = "linux") {
        let full = || File::options().write(true).open("/dev/full").unwrap();
        for (line, text) in [
            ("groups", "cannot be written"),
            ("group show new --json", "no group"),
        ] {
            let (code, messages) = run(ctl(&urls, line).stdout(full()));
            assert!(code == 3 && messages.contains(text), "{messages}");
        }
    }

    // The reader of a pipe may stop early, as `head` does.
    let mut tool = ctl(&urls, "groups").stdout(Stdio::piped()).spawn().unwrap();
    drop(tool.stdout.take());
    assert!(tool.wait().unwrap().success());
}

#[test]
fn a_change_of_a_policy_keeps_the_other_parts() {
    let mut cluster = Cluster::new("abc");
    for (name, zone) in [('a', "east"), ('b', "west"), ('c', "west")] {
        let path = cluster.path(&format!("{name}.toml"));
        let text = fs::read_to_string(&path).unwrap();
        fs::write(
            path,
            text.replace("[host]", &format!("[host]\nzone = '{zone}'")),
        )
        .unwrap();
        cluster.kill(name);
        cluster.start_with_its_file(name, false);
    }
    cluster.wait_for_each("abc", "ready");
    cluster.ctl(
        "a",
        "group create wallet acme --replicas 2 --leader-zone east",
    );
    for (flags, replicas, zone, text) in [
        (
            "--replicas 3",
            3,
            Some("east"),
            "3 replicas, with the leader in the zone \"east\"",
        ),
        ("--leader-zone west", 3, Some("west"), "west"),
        ("--no-leader-zone", 3, None, "any zone"),
        (
            "--replicas 2 --leader-zone east",
            2,
            Some("east"),
            "2 replicas",
        ),
    ] {
        let out = cluster.ctl("a", &format!("group policy acme {flags}"));
        assert!(out.contains(text), "{out}");
        let policy = &cluster.json("a", "group show acme")["policy"];
        assert_eq!(
            policy,
            &json!({ "replicas": replicas, "leader_zone": zone })
        );
    }
    for wrong in ["", " --leader-zone east --no-leader-zone"] {
        assert_eq!(
            cluster.try_ctl("a", &format!("group policy acme{wrong}")).0,
            2
        );
    }
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let (folder, silent) = (
            TempDir::new().unwrap(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let mut tool = ctl(
            &[format!("http://{}", silent.local_addr().unwrap())],
            "backup saved",
        );
        let mut tool = tool.current_dir(&folder).spawn().unwrap();
        let _connection = silent.accept().unwrap();
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        kill_process(Pid::from_child(&tool), signal).unwrap();
        assert_eq!(tool.wait().unwrap().code(), Some(code));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    }
}
