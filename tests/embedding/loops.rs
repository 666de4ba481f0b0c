//! `drive`, the loop of `ready` and `advance`, and a loop with tickets have the same results.

use std::collections::VecDeque;

use almadia::{Bytes, Config, Entry, MemStorage, MemberChange, MembershipChange, Message};

use super::drive::driven;
use crate::common::nodes::{Node, disk, id, open, settle};

/// How a cluster does what is due.
type Loop = fn(&mut Node) -> (Vec<Message>, Vec<Entry>);

fn by_drive(node: &mut Node) -> (Vec<Message>, Vec<Entry>) {
    let recorder = driven(node);
    (recorder.messages, recorder.applied)
}

fn by_ready(node: &mut Node) -> (Vec<Message>, Vec<Entry>) {
    let output = settle(node);
    (output.messages, output.applied)
}

fn by_tickets(node: &mut Node) -> (Vec<Message>, Vec<Entry>) {
    let output = super::tickets::settle_with_tickets(node);
    (output.messages, output.applied)
}

/// Delivers the message, or does something else to the node.
pub(super) fn act(
    node: &mut Node,
    message: Option<Message>,
    action: u64,
    (step, number): (u64, u64),
) {
    match (message, action) {
        (Some(message), _) => drop(node.step(message)),
        (None, 0) => drop(node.propose("", Bytes::from(step.to_be_bytes().to_vec()))),
        (None, 1) => drop(node.read_index("")),
        (None, 2) if step % 7 == 0 => {
            let member = id(number);
            let changes = [
                MemberChange::AddVoter(member),
                MemberChange::AddLearner(member),
                MemberChange::Remove(member),
            ];
            let change = changes[(step % 3) as usize];
            drop(node.propose_conf_change("", MembershipChange::of([change])));
        }
        (None, 3) if step % 11 == 0 => drop(node.transfer_leader(id(number))),
        (None, _) => node.tick().unwrap(),
    }
}

/// Returns a generator of numbers below its argument.
pub(super) fn numbers(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed);
    move |below| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % below
    }
}

/// Both loops send the same, apply the same, and leave the same node and disk behind.
#[test]
fn both_run_loops_do_the_same() {
    compare_with_drive(by_ready, |node| node.storage().clone());
}

/// Only the stored commit index can differ, because it waits for the next write.
#[test]
fn a_loop_with_tickets_does_the_same() {
    compare_with_drive(by_tickets, |node| {
        let mut disk = node.storage().clone();
        let mut hard_state = disk.hard_state();
        assert!(hard_state.commit_index <= node.commit_index());
        hard_state.commit_index = node.commit_index();
        disk.set_hard_state(hard_state);
        disk
    });
}

fn compare_with_drive(other: Loop, stored: fn(&Node) -> MemStorage) {
    let mut compared = 0;
    for seed in 1..=60 {
        let mut draw = numbers(seed);
        let start = || {
            let settings = |number| Config::builder(id(number)).seed(seed).incarnation(1);
            (1..=3).map(move |number| open(settings(number), disk(3, &[])))
        };
        let mut clusters: [Vec<Node>; 2] = [start().collect(), start().collect()];
        let mut mail = VecDeque::new();
        for step in 0..600_u64 {
            let at = draw(3) as usize;
            let action = draw(12);
            let number = draw(5) + 1;
            let delivered = match mail.len() {
                0 => None,
                waiting if action > 3 => mail.remove(draw(waiting.min(3) as u64) as usize),
                _ => None,
            };
            let outputs: Vec<_> = [by_drive, other]
                .iter()
                .zip(&mut clusters)
                .map(|(work, nodes)| {
                    let message: Option<Message> = delivered.clone();
                    let at = message.as_ref().map_or(at, |it| it.to.get() as usize - 1);
                    let node = &mut nodes[at];
                    act(node, message, action, (step, number));
                    let output = work(node);
                    let status = node.basic_status();
                    (output, status, stored(node), node.membership().clone())
                })
                .collect();
            let [(one, ..), (other, ..)] = &outputs[..] else {
                panic!("two clusters")
            };
            assert_eq!(
                one, other,
                "seed {seed}, step {step}: what is sent and applied"
            );
            assert_eq!(outputs[0], outputs[1], "seed {seed}, step {step}");
            let sent = outputs.into_iter().next().unwrap().0.0;
            compared += sent.len();
            mail.extend(sent.into_iter().filter(|it| it.to <= id(3)));
        }
    }
    assert!(compared > 10_000, "{compared} messages");
}
