//! The command `almadia-harness play`: its page, its scenarios, and time that goes backwards.
#![cfg(feature = "cli")]

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use almadia_processes::{Dialogue, Process};
use serde_json::{Value, json};

/// A running program.
struct Play {
    _process: Process,
    address: String,
}

impl Play {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_almadia-harness"));
        let program = Dialogue::start(command.args(["play", "--port", "0"])).unwrap();
        let line = program.receive(Duration::MAX).unwrap();
        let address = line.split("http://").nth(1).unwrap();
        let address = address.split('/').next().unwrap().to_owned();
        Self {
            _process: program.process,
            address,
        }
    }

    /// Sends a request. Returns the status and the body.
    fn send(&self, start: &str, headers: &str, body: &str) -> (String, String) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let length = body.len();
        let request = format!(
            "{start} HTTP/1.1\r\n{headers}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap();
        (status.to_owned(), body.to_owned())
    }

    fn ask(&self, view_request: &Value) -> Value {
        let host = format!("host: {}", self.address);
        let (status, body) = self.send("POST /view", &host, &view_request.to_string());
        assert_eq!(status, "200", "{body}");
        serde_json::from_str(&body).unwrap()
    }

    fn at(&self, time: u32) -> Value {
        self.ask(&json!({ "time": time }))
    }
}

/// Returns the place of the leader, from 0.
fn leader(view: &Value) -> Option<usize> {
    let nodes = view["nodes"].as_array().unwrap();
    nodes.iter().position(|node| node["role"] == "leader")
}

fn log(view: &Value, place: usize) -> Vec<&str> {
    let log = view["nodes"][place]["log"].as_array().unwrap();
    log.iter().map(|it| it["text"].as_str().unwrap()).collect()
}

fn has_note(view: &Value, text: &str) -> bool {
    let notes = view["notes"].as_array().unwrap();
    notes
        .iter()
        .any(|note| note["text"].as_str().unwrap().contains(text))
}

#[test]
fn every_moment_can_be_seen_again() {
    let play = Play::start();
    play.ask(&json!({ "time": 0, "scenario": 0 }));
    let first = leader(&play.at(600)).unwrap();
    let value = json!({ "time": 600, "action": { "do": "propose", "value": "x" } });
    play.ask(&value);
    let stop = json!({ "time": 800, "action": { "do": "stop", "place": first } });
    play.ask(&stop);
    let last = play.at(1600);
    let second = leader(&last).unwrap();
    assert_ne!(first, second);
    assert!(log(&last, second).contains(&"x"));
    assert_eq!(play.at(700), play.at(700));
    assert_eq!(leader(&play.at(700)), Some(first));
    assert_eq!(play.at(1600), last);
    // Another past has another future.
    let wipe = json!({ "time": 700, "action": { "do": "wipe", "place": second } });
    play.ask(&wipe);
    let other = play.at(1600);
    assert_eq!(leader(&other), Some(first));
    assert_eq!(other["nodes"][second]["id"], 6);
    let add = json!({ "do": "members", "add": [6], "remove": [second + 1] });
    play.ask(&json!({ "time": 1600, "action": add }));
    assert_eq!(
        play.at(2400)["nodes"][second]["applied"],
        other_applied(&play)
    );
}

fn other_applied(play: &Play) -> Value {
    let view = play.at(2400);
    let leader = leader(&view).unwrap();
    view["nodes"][leader]["applied"].clone()
}

#[test]
fn the_scenarios_show_what_they_promise() {
    let play = Play::start();
    let begin = |scenario: usize| play.ask(&json!({ "time": 0, "scenario": scenario }));
    begin(1);
    let split = play.at(60);
    assert_eq!(leader(&split), None);
    let why = split["why"].to_string();
    assert!(
        why.contains("yes [1, 2]") && why.contains("yes [4, 5]"),
        "{why}"
    );
    assert!(leader(&play.at(600)).is_some());

    begin(2);
    let before = play.at(315);
    assert_eq!(log(&before, 0), ["", "x"]);
    assert_eq!(before["nodes"][0]["commit"], 1);
    let after = play.at(1000);
    for place in 0..5 {
        assert_eq!(log(&after, place), ["", "x", ""]);
        assert_eq!(after["nodes"][place]["commit"], 3);
    }
    assert!(has_note(&after, "removes y"));

    begin(3);
    let cut = play.at(700);
    assert_eq!(log(&cut, 0), ["", "a", "b"]);
    assert!(leader(&cut).unwrap() > 1);
    let healed = play.at(1400);
    assert_eq!(log(&healed, 0), ["", "a", ""]);

    begin(4);
    let joint = play.at(250);
    assert_eq!(joint["nodes"][0]["old_voters"], json!([1, 2, 3]));
    let done = play.at(1000);
    assert_eq!(done["nodes"][3]["voters"], json!([3, 4, 5]));
    assert!(leader(&done).unwrap() >= 2);
}

#[test]
fn only_the_own_page_is_answered() {
    let play = Play::start();
    let own = format!("host: {}", play.address);
    let view = json!({ "time": 0 }).to_string();
    for headers in [
        "host: other.example".to_owned(),
        format!("{own}\r\norigin: http://other.example"),
    ] {
        assert_eq!(play.send("POST /view", &headers, &view).0, "403");
    }
    assert_eq!(play.send("POST /view", &own, "{}").0, "400");
    let many = json!({ "time": 0, "action": { "do": "stop", "place": 9 } });
    assert!(has_note(&play.ask(&many), "no such node"));
    assert_eq!(play.send("GET /other", &own, "").0, "404");

    let (_, page) = play.send("GET /", &own, "");
    for word in [
        "http:",
        "https:",
        "src=",
        "@import",
        "url(",
        "innerHTML",
        "eval(",
        "{{",
    ] {
        assert!(!page.contains(word), "the page has {word}");
    }
    assert!(page.contains("default-src 'none'; connect-src 'self'"));
    // Every element that the script uses is there.
    let names = |before: &str| -> BTreeSet<&str> {
        let found = page.split(before).skip(1);
        found.filter_map(|rest| rest.split('"').next()).collect()
    };
    let (used, there) = (names("element(\""), names("id=\""));
    assert!(used.len() > 10);
    assert!(used.is_subset(&there), "{used:?}");
}
