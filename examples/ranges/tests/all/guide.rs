//! Runs the counter of `docs/many-groups.md`.

use std::process::Command;

use almadia_processes::Dialogue;

use crate::cluster::{Cluster, TIMEOUT, eventually};

#[test]
fn the_guide_shows_the_whole_counter() {
    let code = include_str!("../../src/bin/counter.rs");
    assert!(include_str!("../../../../docs/many-groups.md").contains(code));
    assert!(code.lines().count() <= 300);
}

fn start(cluster: &mut Cluster, machine: u32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_counter"));
    command.arg(machine.to_string());
    command.arg(cluster.directory.path().join(machine.to_string()));
    command.args(cluster.addresses.iter().map(ToString::to_string));
    cluster
        .processes
        .insert(machine, Dialogue::start(&mut command).unwrap());
}

/// Sends a line to one machine after the other, until one does not ask for another attempt.
async fn ask(cluster: &mut Cluster, line: &str) -> String {
    eventually(line, async || {
        cluster.processes.values_mut().find_map(|process| {
            process.send(line).unwrap();
            let reply = process.receive(TIMEOUT).unwrap();
            let is_harmless = !line.starts_with("add") && reply.contains("unknown");
            let has_result =
                reply.contains(" = ") || reply.ends_with("done") || reply.ends_with("no split");
            (has_result || reply.contains("unknown") && !is_harmless).then_some(reply)
        })
    })
    .await
}

#[tokio::test]
async fn counts_survive_a_split_a_move_and_a_crash() {
    let mut cluster = Cluster::new(4);
    (1..=4).for_each(|it| start(&mut cluster, it));
    let mut replies = vec![ask(&mut cluster, "add 7").await];
    ask(&mut cluster, "add 700").await;
    ask(&mut cluster, "split 100").await;
    assert_eq!(ask(&mut cluster, "split 100").await, "100: no split");
    assert_eq!(ask(&mut cluster, "move 700 1 4").await, "700: done");
    replies.push(ask(&mut cluster, "add 700").await);
    (1..=4).for_each(|it| cluster.kill(it));
    [1, 3, 4].into_iter().for_each(|it| start(&mut cluster, it));
    for (line, reply) in ["get 7", "get 700"].into_iter().zip(replies) {
        // On a slow machine, the leader can change during an addition.
        let read = ask(&mut cluster, line).await;
        assert!(
            read == reply || reply.contains("unknown"),
            "{read} after {reply}"
        );
    }
}
