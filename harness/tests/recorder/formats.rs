//! Recordings of released versions, which are still read.

use almadia::Term;

use super::{End, Recording, Replay, replay};

/// A node of version 0.1.0 of which every call was made.
const FORMAT_1: &[u8] = include_bytes!("format-1.recording");

#[test]
fn a_recording_of_format_1_is_replayed() {
    assert_eq!(FORMAT_1[8..12], 1_u32.to_le_bytes());
    assert!(Recording::open(FORMAT_1).is_ok());
    let outcome = replay(FORMAT_1.to_vec()).expect("a known format");
    assert_eq!(outcome.divergence, None);
    assert_eq!(outcome.end, Some(End::Closed));
    let methods = outcome.methods();
    assert!(methods.len() > 50, "{methods:?}");
    for method in ["new", "apply_conf_change", "transfer_leader", "applied"] {
        assert!(methods.contains(&method), "{method}");
    }
    let node = outcome.node.expect("it has started");
    assert!(!node.config().witness());
    // The node multiplies its seed by this factor.
    let seed = node.config().seed().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    assert_eq!(seed, super::SEED);
}

/// Replays the recording of a node of which every call was made.
fn check_recording(format: u32) {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/recorder");
    let recording = std::fs::read(format!("{folder}/format-{format}.recording"));
    let recording = recording.expect("the file is in the repository");
    assert_eq!(recording[8..12], format.to_le_bytes());
    let outcome = replay(recording).expect("a known format");
    assert_eq!(outcome.divergence, None);
    assert_eq!(outcome.end, Some(End::Closed));
    assert!(outcome.methods().len() > 50, "{:?}", outcome.methods());
}

/// Commit 2f2ccf8 has written it.
#[test]
fn a_recording_of_format_3_is_replayed() {
    check_recording(3);
}

/// Commit 9f77f3f has written it.
#[test]
fn a_recording_of_format_4_is_replayed() {
    check_recording(4);
}

/// Commit 39292e2f has written it.
#[test]
fn a_recording_of_format_5_is_replayed() {
    check_recording(5);
}

/// Commit c0cd8d3b has written it.
#[test]
fn a_recording_of_format_6_is_replayed() {
    check_recording(6);
}

/// Commit 220a3bf7 has written it, in a random run.
#[test]
fn a_recording_of_format_7_is_replayed() {
    check_recording(7);
}

/// Commit 09dc7a3e has written it, in a random run.
#[test]
fn a_recording_of_format_8_is_replayed() {
    check_recording(8);
}

/// Commit 09dc7a3e has written it. In several starts, its program makes the calls that a node now
/// refuses, and gets errors from each enum that has grown since.
#[test]
fn the_calls_of_a_lenient_node_keep_their_effects() {
    let recording = include_bytes!("format-8-lenient.recording").to_vec();
    let outcome = replay(recording).expect("a known format");
    assert_eq!(outcome.divergence, None);
    assert_eq!(outcome.end, Some(End::Closed));
    let text: String = outcome.steps.iter().map(ToString::to_string).collect();
    for error in [
        "CommitBeyondLog",
        "ReservedContext",
        "ForcedWithLeases",
        "CommitOutOfRange",
        "Membership(",
        "the log begins after Config::applied",
    ] {
        assert!(text.contains(error), "{error}");
    }
}

/// It has the calls of `make_every_call`, and no hashes of the node.
#[test]
fn a_recording_of_format_9_is_replayed_with_the_current_rules() {
    check_recording(9);
    let recording = &include_bytes!("format-9.recording")[..];
    let mut replay: Replay = Replay::new(Recording::open(recording).expect("a known format"));
    assert!(!replay.has_earlier_rules());
    replay.next_step().expect("the node starts");
    assert!(replay.node().unwrap().config().reads_wait_for_apply());
}

/// Commit 39292e2f has written it. The node wins an election and applies a membership change with
/// `drive`.
#[test]
fn the_earlier_rules_are_translated_only_for_earlier_formats() {
    let mut recording = include_bytes!("format-5-driven.recording").to_vec();
    let outcome = replay(recording.clone()).expect("a known format");
    assert_eq!(outcome.divergence, None);
    assert_eq!(outcome.end, Some(End::Closed));
    let node = outcome.node.expect("it has started");
    assert!(node.membership().contains(super::id(4)));

    // The recording contains no hashes of the node, which would differ first.
    recording[8..12].copy_from_slice(&6_u32.to_le_bytes());
    let outcome = replay(recording).expect("a known format");
    assert_eq!(outcome.divergence.expect("the rules differ").call, "Drive");
}

#[test]
fn a_node_of_an_earlier_format_waits_after_a_split_vote() {
    // In commit c0cd8d3b, a candidate without pre-votes has received the request of a rival, and
    // then nine ticks.
    let mut recording = include_bytes!("format-6-split-vote.recording").to_vec();
    for (format, term) in [(6_u32, 2), (5, 1)] {
        recording[8..12].copy_from_slice(&format.to_le_bytes());
        let outcome = replay(recording.clone()).expect("a known format");
        assert_eq!(outcome.divergence, None);
        assert_eq!(outcome.node.unwrap().current_term(), Term(term));
    }
}
