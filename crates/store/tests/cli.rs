//! The command line for a person, as a person uses it: by the program.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use almadia_store::processes::free_address;
use serde_json::{Value, json};

use crate::local::three_nodes;

const PROGRAM: &str = env!("CARGO_BIN_EXE_almadia-store");

fn cli(nodes: &str, args: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(["cli", "--node", nodes]).args(args);
    command.output().expect("the program runs")
}

/// What it prints, if it succeeds.
fn said(nodes: &str, args: &[&str]) -> String {
    let output = cli(nodes, args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Why it fails.
fn fails(nodes: &str, args: &[&str]) -> String {
    let output = cli(nodes, args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    assert!(output.stdout.is_empty(), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).expect("text")
}

#[tokio::test]
async fn a_person_is_served() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = three_nodes(dir.path()).await;
    let one = cluster.nodes[0].client.clone();
    // Nobody listens at the first address: the next one is asked.
    let nodes = format!("{},{one}", free_address().expect("an address"));

    said(&nodes, &["put", "fruit", "apple"]);
    assert_eq!(said(&nodes, &["get", "fruit"]), "apple\n");
    for consistency in ["linearizable", "stale"] {
        let args = ["get", "fruit", "--consistency", consistency];
        assert_eq!(said(&one, &args), "apple\n");
    }
    said(&one, &["put", "herb", "two\nlines\u{1b}[2J ä"]);
    assert_eq!(said(&one, &["get", "herb"]), "two\nlines\u{1b}[2J ä\n");
    let all = said(&one, &["scan"]);
    assert_eq!(all, "fruit\tapple\nherb\ttwo\\nlines\\u{1b}[2J ä\n");
    assert_eq!(said(&one, &["scan", "a", "g"]), "fruit\tapple\n");
    let output = cli(&one, &["scan", "--limit", "1"]);
    assert_eq!(output.stdout, b"fruit\tapple\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("there is more, from fruit"));
    // No key is between the one shown and the next.
    said(&one, &["put", "fruit2", "pear"]);
    let output = cli(&one, &["scan", "--limit", "1", "--after", "fruit"]);
    assert_eq!(output.stdout, b"fruit2\tpear\n");
    said(&nodes, &["delete", "fruit"]);
    assert!(fails(&nodes, &["get", "fruit"]).contains("error: there is no key \"fruit\""));
    assert!(fails(&one, &["put", "", "x"]).contains("a key has at least one byte"));
    let nobody = free_address().expect("an address");
    assert!(fails(&nobody, &["get", "a"]).contains(&format!("{nobody} does not answer")));

    let status = said(&nodes, &["status"]);
    assert!(
        status.starts_with(&format!("node 1 at {one}, up ")),
        "{status}"
    );
    for word in ["this one", "reachable", "KEYS", "LEADER", ":leads"] {
        assert!(status.contains(word), "no {word} in\n{status}");
    }

    watch_ends_on_ctrl_c(&nodes);
    cluster.stop_all().await;
}

fn watch_ends_on_ctrl_c(nodes: &str) {
    let mut command = Command::new(PROGRAM);
    command.args(["cli", "watch", "--node", nodes]);
    let start = Instant::now();
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut stdout = BufReader::new(child.stdout.take().expect("what it prints"));
    let mut shown = String::new();
    while shown.matches("node 1 at ").count() < 3 {
        assert_ne!(stdout.read_line(&mut shown).expect("text"), 0, "{shown}");
    }
    let pid = i32::try_from(child.id()).expect("a process id");
    let pid = nix::unistd::Pid::from_raw(pid);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).expect("a signal");
    let deadline = Instant::now() + Duration::from_secs(60);
    let status = loop {
        if let Some(status) = child.try_wait().expect("a status") {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().expect("it ends");
            panic!("it does not end on ctrl-c");
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    stdout.read_to_string(&mut shown).expect("text");
    assert!(status.success(), "{status}: {shown}");
    let pictures = shown.matches("node 1 at ").count();
    // A busy machine can only lower the rate.
    let most = start.elapsed().as_secs() + 2;
    assert!(pictures as u64 <= most, "{pictures} pictures: {shown}");
    assert!(!shown.contains('\u{1b}'), "{shown}");
}

/// Listens like a node that hangs: it closes each connection without an answer, and keeps its call.
fn swallow_calls() -> (String, mpsc::Receiver<Value>) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, calls)) = (socket.local_addr().unwrap(), mpsc::channel());
    std::thread::spawn(move || {
        for stream in socket.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut lines = stream.by_ref().lines();
            lines.find(|it| it.as_ref().unwrap().is_empty());
            let mut body = serde_json::Deserializer::from_reader(&mut stream).into_iter();
            drop(sender.send(body.next().unwrap().unwrap()));
        }
    });
    (address.to_string(), calls)
}

#[tokio::test]
async fn an_import_reaches_all_regions_and_keeps_the_order_of_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(dir.path()).await;
    let (node, file) = (cluster.nodes[0].client.clone(), dir.path().join("keys.csv"));
    let path = file.to_str().unwrap();
    said(&node, &["put", "0000", "first"]);
    let mut client = cluster.client(0, Duration::from_secs(60));
    for key in ["0300", "0301", "0750"] {
        client
            .call("cluster.split", json!({ "key": key }))
            .await
            .unwrap();
    }
    let import = |rows: &[(usize, &str)], options: &[&str]| {
        let rows = rows
            .iter()
            .map(|(key, value)| format!("{key:04},{value}\n"));
        std::fs::write(&file, format!("key,value\n{}", String::from_iter(rows))).unwrap();
        cli(&node, &[&["import", path], options].concat())
    };
    let shuffled = |value| (0..900).map(move |it| (it * 7 % 900, value));
    let thirds = shuffled("old")
        .chain(shuffled("a"))
        .filter(|it| it.0 % 3 == 0);
    assert!(import(&Vec::from_iter(thirds), &[]).status.success());
    let mut rows = Vec::from_iter(shuffled("b").chain(shuffled("late")));
    let kept = import(&rows, &["--keep-existing"]);
    assert!(kept.stderr.ends_with(b"600 keys set\n"), "{kept:?}");
    let expect = |value: &dyn Fn(usize) -> &'static str| {
        let exported = said(&node, &["export", "--format", "jsonl", "-"]);
        let found = exported.lines().map(|it| it.parse::<Value>().unwrap());
        let expected = (0..900).map(|it| json!({ "key": format!("{it:04}"), "value": value(it) }));
        assert!(found.eq(expected), "{exported}");
    };
    expect(&|key| if key % 3 == 0 { "a" } else { "b" });

    let large = "v".repeat(2 << 20);
    rows[1000].1 = &large;
    let reason = String::from_utf8(import(&rows, &[]).stderr).unwrap();
    assert!(
        reason.contains("line 1002: the values are too large"),
        "{reason}"
    );
    expect(&|key| {
        if key % 7 == 0 && key < 700 {
            "late"
        } else {
            "b"
        }
    });
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_late_write_of_an_import_overwrites_no_newer_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(dir.path()).await;
    let (node, file) = (cluster.nodes[0].client.clone(), dir.path().join("keys.csv"));
    // The first value fills a batch.
    let apples = "apple".repeat(50_000);
    std::fs::write(&file, format!("key,value\nfruit,{apples}\nfruit,pear\n")).unwrap();
    let mut client = cluster.client(0, Duration::from_secs(60));
    for has_forgotten_clients in [false, true] {
        if has_forgotten_clients {
            let flood = (0..128).map(|task| {
                let mut client = cluster.client(0, Duration::from_secs(60));
                async move {
                    for number in 0..129 {
                        let name = format!("{task} {number}");
                        let params = json!({ "key": "f", "client": name, "sequence": 1 });
                        while client.call("delete", params.clone()).await.is_err() {}
                    }
                }
            });
            tokio::task::JoinSet::from_iter(flood).join_all().await;
            let stranger = json!({ "key": "f", "client": "new", "sequence": 2 });
            let refusal = client.call("delete", stranger).await.unwrap_err();
            assert!(refusal.to_string().contains("-32003"), "{refusal}");
        }
        said(&node, &["delete", "fruit"]);
        let (hanging, calls) = swallow_calls();
        said(
            &format!("{hanging},{node}"),
            &["import", file.to_str().unwrap()],
        );
        let late = calls.try_recv().unwrap()["params"].take();
        let refusal = client.call("batch", late).await.unwrap_err();
        assert!(refusal.to_string().contains("-32003"), "{refusal}");
        assert_eq!(said(&node, &["get", "fruit"]), "pear\n");
    }
    cluster.stop_all().await;
}
