//! The log messages of simulated hosts, as `almadia-harness host --log` prints them.

use std::process::Command;

fn log_of(scenario: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_almadia-harness"));
    let output = command
        .args(["host", "--seeds", "1", "--log", "--scenario", scenario])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn expect(log: &str, parts: &[&str]) {
    assert!(
        log.lines()
            .any(|line| parts.iter().all(|it| line.contains(it))),
        "{parts:?} in {log}"
    );
}

#[test]
fn a_repair_is_explained_in_the_same_way_for_the_same_seed() {
    let [log, again] = ["a_host_with_a_blocked_port_is_replaced"; 2].map(log_of);
    expect(
        &log,
        &["a connection has broken", "peer=", "no longer acknowledges"],
    );
    expect(&log, &["WARN", "cannot connect to it"]);
    expect(&log, &["a move begins", " name=", "a replica is lost"]);
    expect(&log, &["a move has ended"]);
    let is_event = |it: &&str| it.contains("millis=");
    assert!(
        log.lines()
            .filter(is_event)
            .eq(again.lines().filter(is_event))
    );
}

#[test]
fn a_hand_over_names_its_reason() {
    let log = log_of("leaders_leave_a_slow_disk_and_stay_away");
    expect(&log, &["the disk is slow"]);
    expect(
        &log,
        &["this leader hands over", "peer=", "its disk is much slower"],
    );
    expect(&log, &["the group has a new leader", "more="]);
}

#[test]
fn a_pause_is_logged() {
    expect(
        &log_of("a_lease_expires_during_a_pause"),
        &["this host has paused"],
    );
}
