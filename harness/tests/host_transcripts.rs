//! The transcripts of a move, a split and a recovery, in `harness/tests/host_transcripts`.
//!
//! Each is an extract of `almadia-harness host --log` for one scenario. It has one line for each
//! event, in the order of the first occurrences, with all hosts that log this event. So it depends
//! neither on the order among these hosts nor on retries.
//!
//! `ALMADIA_BLESS=1` rewrites the lines below `----`. Review the changes before you commit them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::{env, fs, mem};

/// The names of the hosts, in the order of their numbers in a transcript.
struct Hosts<'a>(Vec<&'a str>);

impl Hosts<'_> {
    fn number(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|it| *it == name).map(|at| at + 1)
    }

    /// Replaces each list of names in a text by the sorted numbers.
    fn in_text(&self, text: &str) -> String {
        let mut words = Vec::new();
        let mut list = BTreeSet::new();
        for word in text.split(' ') {
            let Some(number) = self.number(word.trim_end_matches(',')) else {
                words.push(word.to_owned());
                continue;
            };
            list.insert(number);
            if !word.ends_with(',') {
                words.push(joined(&mem::take(&mut list)));
            }
        }
        words.join(" ")
    }
}

fn joined(numbers: &BTreeSet<usize>) -> String {
    Vec::from_iter(numbers.iter().map(ToString::to_string)).join(",")
}

fn field<'a>(fields: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = fields.split_once(&format!(" {name}=\""))?;
    rest.split('"').next()
}

/// Returns the host and the event in a line of the log, if its message begins with a text in
/// `shown`.
fn event(line: &str, hosts: &Hosts<'_>, shown: &[&str]) -> Option<(usize, String)> {
    let (source, rest) = line.split_once(": ")?;
    let (host, message) = match source.split_once("host{name=") {
        Some((_, span)) => (span.split(' ').next()?, rest),
        // A note of the simulator about a host begins with its name.
        None => rest.split_once(": ")?,
    };
    if !shown.iter().any(|it| message.starts_with(it)) {
        return None;
    }
    let (text, _) = message.split_once('=')?.0.rsplit_once(' ')?;
    let mut event = match field(message, "name") {
        Some("the first group" | "the catalog") => return None,
        // The names of groups end with a random number.
        Some(name) => format!("[{}] {text}", name.split(' ').next()?),
        None => text.to_owned(),
    };
    // Details with digits contain ids, terms or counts.
    let details = field(message, "details").filter(|it| !it.contains(char::is_numeric));
    if let Some(details) = details.filter(|it| !it.is_empty()) {
        event += &format!(": {}", hosts.in_text(details));
    }
    // The winner of an election depends on the timing.
    if let Some(peer) = field(message, "peer").filter(|_| !text.ends_with("new leader")) {
        event += &format!(" (peer {})", hosts.in_text(peer));
    }
    Some((hosts.number(host)?, event))
}

fn transcript(scenario: &str, shown: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_almadia-harness"))
        .args(["host", "--seeds", "1", "--scenario", scenario])
        // A host lowers the level of frequent messages.
        .args(["--log", "debug"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let log = String::from_utf8(output.stderr).unwrap();
    let (_, log) = log.split_once("simulator: transcript of ").unwrap();
    let (log, _) = log.split_once("simulator: end of the transcript").unwrap();
    let (names, log) = log.split_once(" millis=").unwrap();
    let hosts = Hosts(names.split(' ').collect());

    let mut events: Vec<(String, BTreeSet<usize>)> = Vec::new();
    for (host, event) in log.lines().filter_map(|line| event(line, &hosts, shown)) {
        match events.iter_mut().find(|(known, _)| *known == event) {
            Some((_, hosts)) => hosts.extend([host]),
            None => events.push((event, BTreeSet::from([host]))),
        }
    }
    let lines = events
        .iter()
        .map(|(event, hosts)| format!("{:9}{event}\n", joined(hosts)));
    lines.collect()
}

fn check(operation: &str, shown: &[&str]) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/host_transcripts");
    let path = folder.join(format!("{operation}.txt"));
    let text = fs::read_to_string(&path).unwrap();
    let (introduction, expected) = text.split_once("----\n").unwrap();
    let actual = transcript(&format!("transcript_of_a_{operation}"), shown);
    if env::var_os("ALMADIA_BLESS").is_some_and(|value| value == "1") {
        fs::write(path, format!("{introduction}----\n{actual}")).unwrap();
    } else {
        assert!(
            actual == expected,
            "expected:\n{expected}\nactual:\n{actual}"
        );
    }
}

#[test]
fn a_move_follows_its_transcript() {
    let shown = [
        "the operator calls",
        "a move begins",
        "this host opens a replica",
        "this replica leads",
        "a follower needs a snapshot",
        "this replica has installed a snapshot",
        "a move has ended",
        "this host has destroyed its replica",
    ];
    check("move", &shown);
}

#[test]
fn a_split_follows_its_transcript() {
    let shown = [
        "the operator calls",
        "a split begins",
        "the group is created",
        "this replica stores",
        "this host opens a replica",
        "the group has a new leader",
        "a split has ended",
        "the group has its first state",
    ];
    check("split", &shown);
}

#[test]
fn a_recovery_follows_its_transcript() {
    let shown = [
        "the operator calls",
        "the recovery stops the affected groups",
        "this replica enters the term of the recovery",
        "the group continues after a recovery",
        "a move begins",
        "a move has ended",
        "this replica leads",
    ];
    check("recovery", &shown);
}
