//! The short form of `almadia-store check`, and that it notices what it looks for.

use std::process::{Command, Output};

use almadia_processes::skip;

fn check(more: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_almadia-store"))
        .arg("check")
        .args(more)
        .output()
        .expect("the program starts")
}

fn last_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().last().unwrap_or_default().to_owned()
}

/// Processes are killed, stand still and are cut off, logs are torn, members change: nothing is
/// lost.
#[test]
fn clients_see_one_copy() {
    let output = check(&["--seconds", "15", "--nodes", "3"]);
    let last = last_line(&output);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        last.starts_with("ok: ") && last.ends_with("0 lost, linearizable"),
        "{last}\n{said}"
    );
    let text = String::from_utf8_lossy(&output.stdout);
    if let Some(line) = text
        .lines()
        .find(|it| it.starts_with("skipped: faults of disks"))
    {
        skip(line);
    }
}

/// Without any random fault, the check reads from a node that has missed a write.
#[test]
fn stale_reads_are_noticed() {
    let output = check(&["--seconds", "0", "--nodes", "3", "--reads", "stale"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains("key 00 is not linearizable"),
        "{output:?}"
    );
}

#[test]
fn placed_regions_survive_each_of_their_faults() {
    let output = check(&[
        "--seconds",
        "2",
        "--nodes",
        "3",
        "--replicas",
        "3",
        "--seed",
        "1",
    ]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        last_line(&output).ends_with("0 lost, linearizable"),
        "{output:?}"
    );
    for kind in [
        "AutomaticSplit",
        "DamagedState",
        "Drained",
        "Joined",
        "LostNode",
        "LostZone",
    ] {
        assert!(text.contains(kind), "{text}");
    }
}
