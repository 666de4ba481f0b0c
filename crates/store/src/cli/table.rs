//! The status of a cluster as text for a terminal.
//!
//! Owns the layout. Prints nothing itself.

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;

/// The maximum length of a key in the table, in characters. Longer keys are cut.
const MAX_KEY: usize = 28;

/// The result of `cluster.status`.
#[derive(Deserialize)]
pub(super) struct Status {
    node: u64,
    uptime_seconds: f64,
    nodes: Nodes,
    regions: Vec<Region>,
    placement: Option<Placement>,
}

#[derive(Deserialize)]
struct Placement {
    replicas: Option<u64>,
    at_rest: bool,
    paused: bool,
    balancing: Option<bool>,
    unplaced: usize,
    obstacle: Option<String>,
    unknown_regions: Vec<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
struct Move {
    reason: String,
    from: Vec<u64>,
    to: Vec<u64>,
    percent: u8,
    leader: Option<u64>,
}

impl Move {
    fn text(&self) -> String {
        let Self {
            reason,
            from,
            to,
            percent,
            leader,
        } = self;
        match leader.filter(|_| from.is_empty() && to.is_empty()) {
            Some(leader) => format!("the leader moves to {leader} ({reason})"),
            None => format!("moves from {from:?} to {to:?} ({reason}, {percent} %)"),
        }
    }
}

/// The members of a cluster, by their ids.
pub(super) type Nodes = BTreeMap<u64, Node>;

#[derive(Deserialize)]
pub(super) struct Node {
    peer: String,
    client: String,
    reachable: bool,
    #[serde(default)]
    votes: bool,
    #[serde(default)]
    zone: String,
    #[serde(default)]
    draining: bool,
    #[serde(default)]
    nearly_full: bool,
    regions: Option<u64>,
    #[serde(default)]
    bytes: u64,
    #[serde(default)]
    calls_per_second: u64,
}

#[derive(Deserialize)]
struct Region {
    region: u64,
    start: String,
    end: Option<String>,
    role: String,
    leader: Option<u64>,
    term: u64,
    last: u64,
    committed: u64,
    applied: u64,
    uncommitted: u64,
    unapplied: u64,
    asleep: bool,
    voters: Vec<u64>,
    learners: Vec<u64>,
    matched: Vec<Matched>,
    bytes: Option<u64>,
    #[serde(default)]
    calls_per_second: u64,
    #[serde(default)]
    missing: u64,
    #[serde(rename = "move")]
    moving: Option<Move>,
}

#[derive(Deserialize)]
struct Matched {
    node: u64,
    index: Option<u64>,
}

impl Region {
    /// Returns a text that lists the members, and how many log entries each of them lacks.
    fn members(&self) -> String {
        let learners = self.learners.iter().map(|id| (id, "(learner)"));
        let all = self.voters.iter().map(|id| (id, "")).chain(learners);
        let members = all.map(|(id, kind)| {
            let matched = self.matched.iter().find(|matched| matched.node == *id);
            let late = matched
                .and_then(|matched| matched.index)
                .map(|index| self.last.saturating_sub(index));
            let how = match late {
                _ if self.leader == Some(*id) => "leads".to_owned(),
                Some(0) => "ok".to_owned(),
                Some(late) => format!("-{late}"),
                None => "?".to_owned(),
            };
            format!("{id}{kind}:{how}")
        });
        members.collect::<Vec<_>>().join(" ")
    }

    fn keys(&self) -> String {
        let start = shorten(&self.start);
        let end = self.end.as_deref().map(shorten).unwrap_or_default();
        format!("[{start} .. {end})")
    }
}

/// Values from the status that was shown last. The next status is compared with them, to show how
/// many entries each region applies per second.
#[derive(Default)]
pub(super) struct Seen {
    node: u64,
    uptime: f64,
    applied: HashMap<u64, u64>,
}

impl Seen {
    /// Returns the status as lines of text. `address` is the address of the node that has returned
    /// the status.
    pub(super) fn lines(&mut self, address: &str, status: &Status) -> Vec<String> {
        let seconds = status.uptime_seconds - self.uptime;
        let is_same = self.node == status.node && seconds > 0.0;
        let rate = |region: &Region| {
            let before = self.applied.get(&region.region).filter(|_| is_same)?;
            Some(region.applied.saturating_sub(*before) as f64 / seconds)
        };
        let mut lines = vec![
            format!(
                "node {} at {address}, up {}",
                status.node,
                age(status.uptime_seconds)
            ),
            String::new(),
        ];
        let led = |id, _: &Node| {
            let led = status.regions.iter().filter(|it| it.leader == Some(id));
            led.count().to_string()
        };
        lines.extend(nodes(&status.nodes, Some(status.node), "LEADS", led));
        lines.push(String::new());
        lines.extend(
            status
                .placement
                .as_ref()
                .map_or_else(|| regions(status, rate), |it| placed_regions(status, it)),
        );
        let applied = status.regions.iter();
        self.applied = applied.map(|each| (each.region, each.applied)).collect();
        self.node = status.node;
        self.uptime = status.uptime_seconds;
        lines
    }
}

/// Returns a table of the cluster's members, as lines of text.
pub(super) fn members(members: &Nodes) -> Vec<String> {
    let votes = |_, node: &Node| match node.votes {
        true => "yes".to_owned(),
        false => "not yet".to_owned(),
    };
    nodes(members, None, "VOTES", votes)
}

/// Returns a table of nodes. The third column has the title `title`, and the texts that `about`
/// returns for each node. `own` is the id of the node that has sent the data.
fn nodes(
    nodes: &Nodes,
    own: Option<u64>,
    title: &str,
    about: impl Fn(u64, &Node) -> String,
) -> Vec<String> {
    let head = ["NODE", "STATE", title, "PEER ADDRESS", "CLIENT ADDRESS"];
    let rows = nodes.iter().map(|(&id, node)| {
        let state = match node.reachable {
            _ if Some(id) == own => "this one",
            true => "reachable",
            false => "OUT OF REACH",
        };
        let addresses = [&node.peer, &node.client].map(|it| printable(it));
        let [peer, client] = addresses;
        [
            id.to_string(),
            remarks([
                (true, state.to_owned()),
                (!node.zone.is_empty(), format!("zone {}", node.zone)),
                (
                    node.regions.is_some(),
                    format!("{} regions", node.regions.unwrap_or(0)),
                ),
                (node.bytes > 0, size(node.bytes)),
                load(node.calls_per_second),
                (node.draining, "draining".to_owned()),
                (node.nearly_full, "NEARLY FULL".to_owned()),
            ]),
            about(id, node),
            peer,
            client,
        ]
    });
    table(head, rows)
}

fn regions(status: &Status, rate: impl Fn(&Region) -> Option<f64>) -> Vec<String> {
    let head = [
        "REGION",
        "KEYS",
        "LEADER",
        "TERM",
        "ROLE HERE",
        "COMMITTED",
        "PENDING",
        "ENTRIES/S",
        "MEMBERS AND ENTRIES BEHIND",
    ];
    let rows = status.regions.iter().map(|region| {
        let sleeps = if region.asleep { ", idle" } else { "" };
        let leader = region.leader.map(|leader| leader.to_string());
        [
            region.region.to_string(),
            region.keys(),
            leader.unwrap_or_else(|| "NONE".to_owned()),
            region.term.to_string(),
            format!("{}{sleeps}", printable(&region.role).to_lowercase()),
            region.committed.to_string(),
            (region.uncommitted + region.unapplied).to_string(),
            rate(region).map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}")),
            region.members(),
        ]
    });
    table(head, rows)
}

fn placed_regions(status: &Status, placement: &Placement) -> Vec<String> {
    let rows = status.regions.iter().map(|region| {
        let moving = region.moving.as_ref().map(Move::text);
        [
            region.region.to_string(),
            region.keys(),
            region
                .leader
                .map_or_else(|| "NONE".to_owned(), |it| it.to_string()),
            region.bytes.map_or_else(|| "-".to_owned(), size),
            region.members(),
            remarks([
                (region.missing > 0, format!("{} MISSING", region.missing)),
                (moving.is_some(), moving.unwrap_or_default()),
                load(region.calls_per_second),
            ]),
        ]
    });
    let unknown = placement.unknown_regions.len();
    let summary = remarks([
        (
            true,
            format!(
                "{} regions with up to {} replicas",
                status.regions.len(),
                placement.replicas.unwrap_or(0)
            ),
        ),
        (placement.at_rest, "at rest".to_owned()),
        (placement.paused, "PAUSED".to_owned()),
        (
            placement.balancing == Some(false),
            "balancing is off".to_owned(),
        ),
        (
            placement.unplaced > 0,
            format!("{} still on all nodes", placement.unplaced),
        ),
        (unknown > 0, format!("{unknown} more with unknown keys")),
        (
            placement.obstacle.is_some(),
            placement.obstacle.clone().unwrap_or_default(),
        ),
    ]);
    [
        vec![summary],
        table(
            [
                "REGION",
                "KEYS",
                "LEADER",
                "SIZE",
                "MEMBERS AND ENTRIES BEHIND",
                "REPLICAS",
            ],
            rows,
        ),
    ]
    .concat()
}

fn load(calls_per_second: u64) -> (bool, String) {
    (calls_per_second > 0, format!("{calls_per_second} calls/s"))
}

/// Joins the texts whose conditions are met.
fn remarks<const N: usize>(all: [(bool, String); N]) -> String {
    all.iter()
        .filter(|it| it.0)
        .map(|it| printable(&it.1))
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}

/// Returns a table as lines of text. Each column is as wide as its longest cell.
fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
    let mut all = vec![head.map(str::to_owned)];
    all.extend(rows);
    let width = |at: usize| all.iter().map(|row| row[at].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|at| width(at).unwrap_or_default());
    let lines = all.iter().map(|row| {
        let cells = row.iter().zip(widths);
        let line: Vec<_> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        line.join("  ").trim_end().to_owned()
    });
    lines.collect()
}

fn age(seconds: f64) -> String {
    let seconds = seconds as u64;
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {} min", minutes % 60),
        (_, _, _) => format!("{days} d {} h", hours % 24),
    }
}

/// Returns the text with a visible escape, such as `\n`, in place of each control character. A
/// terminal obeys control characters, so they could for example clear the screen.
pub(super) fn printable(text: &str) -> String {
    let show = |char: char| match char.is_control() {
        true => char.escape_default().to_string(),
        false => char.to_string(),
    };
    text.chars().map(show).collect()
}

fn shorten(key: &str) -> String {
    let key = printable(key);
    match key.char_indices().nth(MAX_KEY) {
        Some((at, _)) => format!("{}…", &key[..at]),
        None => key,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Seen, Status, age, printable, shorten};

    fn status(uptime: f64, applied: u64) -> Status {
        let status = json!({
            "node": 1,
            "uptime_seconds": uptime,
            "nodes": {
                "1": { "peer": "a:1", "client": "", "reachable": true },
                "2": { "peer": "b:1", "client": "b:2", "reachable": false },
            },
            "regions": [{
                "region": 1, "start": "", "end": "m\u{1b}[2J", "role": "Leader", "leader": 1,
                "term": 3, "last": 20, "committed": 18, "applied": applied, "uncommitted": 2,
                "unapplied": 1, "asleep": false, "voters": [1, 2], "learners": [3],
                "matched": [{ "node": 2, "index": 15 }, { "node": 3, "index": null }],
            }],
        });
        serde_json::from_value(status).expect("a status")
    }

    #[test]
    fn a_status_is_a_table() {
        let mut seen = Seen::default();
        let lines = seen.lines("a:2", &status(61.0, 17));
        assert_eq!(lines[0], "node 1 at a:2, up 1 min 1 s");
        assert!(lines[3].contains("this one"), "{lines:?}");
        assert!(lines[4].contains("OUT OF REACH"), "{lines:?}");
        let region = lines.last().expect("a line");
        assert!(region.contains("[ .. m\\u{1b}[2J)"), "{region}");
        assert!(region.contains("1:leads 2:-5 3(learner):?"), "{region}");
        assert!(region.contains(" -  "), "no rate yet: {region}");
        let lines = seen.lines("a:2", &status(63.0, 117));
        let region = lines.last().expect("a line");
        assert!(region.contains(" 50  "), "{region}");
    }

    #[test]
    fn texts_are_fit_for_a_terminal() {
        assert_eq!(printable("a\tb\u{7}ä"), "a\\tb\\u{7}ä");
        assert_eq!(shorten(&"ä".repeat(29)), format!("{}…", "ä".repeat(28)));
        assert_eq!(age(59.9), "59 s");
        assert_eq!(age(3_700.0), "1 h 1 min");
        assert_eq!(age(90_000.0), "1 d 1 h");
    }
}
