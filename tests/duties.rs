//! Each duty that the proof assumes is in the documentation of the call that it concerns.
//!
//! Owns the list of these places. `spec/Almadia/Embedder.lean` numbers the duties.

use std::collections::BTreeSet;
use std::fs;

/// The number of a duty, a file in `src`, an item in it, and the words of its documentation.
#[rustfmt::skip]
const PLACES: &[(u32, &str, &str, &str)] = &[
    (1, "raw_node.rs", "pub fn new(", "begin with the same membership"),
    (1, "storage/memory.rs", "pub fn with_snapshot(", "each first member the same snapshot"),
    (2, "config.rs", "pub(crate) membership_from_log:", "propose its own addition first"),
    (3, "raw_node/members.rs", "pub fn apply_conf_change(", "must reject the same changes"),
    (4, "raw_node.rs", "pub fn new(", "in the same write as the state machine"),
    (4, "raw_node.rs", "pub fn request_snapshot(", "replace the state with an empty one"),
    (4, "duties.rs", "fn restore(", "Store [`Snapshot::applied`]"),
    (4, "storage.rs", "fn snapshot(", "the membership as of its last entry"),
    (5, "duties.rs", "fn persist(", "one atomic write"),
    (5, "duties.rs", "pub must_sync:", "unless a later write is durable"),
    (5, "ready.rs", "pub struct Ready ", "reach the disk in the order"),
    (6, "duties.rs", "fn create_snapshot(", "exactly the entries up to this position"),
    (6, "raw_node.rs", "pub fn request_snapshot(", "neither requests nor sends a snapshot"),
    (7, "raw_node.rs", "pub fn persisted(", "only after the fsync"),
    (7, "ready.rs", "pub struct Ready ", "must already contain it durably"),
    (7, "ready.rs", "pub struct Ready ", "waits until all writes with `must_sync` are durable"),
    (8, "raw_node.rs", "pub fn storage_mut(", "Compact only applied entries"),
    (8, "raw_node.rs", "pub fn ready(", "the log begins after [`Config::applied`]"),
    (9, "raw_node.rs", "pub fn new(", "An id belongs to one disk"),
    (9, "config.rs", "pub const fn incarnation(", "different at each start"),
    (10, "raw_node.rs", "pub fn step(", "that a node of this group has sent"),
    (11, "config.rs", "  witness: bool,", "same value at each start. Fewer than half"),
    (12, "config.rs", "    checks_conf_changes: bool,", "Overlapping changes are unsafe"),
    (13, "raw_node.rs", "pub fn read_index(", "only after the state machine has applied"),
];

fn read(path: &str) -> String {
    fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn each_duty_is_documented_at_its_call() {
    let list = read("spec/Almadia/Embedder.lean");
    let duties: BTreeSet<u32> = list
        .lines()
        .filter_map(|it| it.split_once(". ")?.0.parse().ok())
        .collect();
    assert_eq!(duties, PLACES.iter().map(|it| it.0).collect());
    for (duty, file, item, words) in PLACES {
        let source = read(&format!("src/{file}"));
        let before = source.split_once(item).expect(item).0.trim_end();
        let lines = before
            .lines()
            .rev()
            .map(str::trim)
            .filter(|it| !it.starts_with("#["));
        let text = lines
            .map_while(|it| it.strip_prefix("///"))
            .fold(String::new(), |later, it| it.to_owned() + &later);
        assert!(text.contains(words), "duty {duty} is missing at {item}");
    }
}
