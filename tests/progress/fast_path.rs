//! The fast path for frequent messages has the same results as the general one.

use super::*;
use crate::common::nodes::{self, Node};

#[test]
fn an_acknowledgement_for_an_earlier_term_of_the_same_leader_commits_nothing() {
    let all = [1, 2, 3, 4, 5];
    let mut group = Group::new(&all, &[], &[]);
    for _ in 0..3 {
        group.write(1, "x");
    }
    for message in take(&mut group.sent)
        .into_iter()
        .filter(|it| it.to == id(2))
    {
        group.node(2).step(message).unwrap();
    }
    group.work(2);
    let delayed = take(&mut group.sent);
    // Another leader replaces these entries, and node 1 leads again.
    group.run(&[3, 4, 5], 60);
    group.run(&all, 5);
    let leader = group.leader(&all).unwrap();
    group.node(leader).transfer_leader(id(1)).unwrap();
    group.run(&all, 5);
    let entry = group.write(1, "y");
    group.deliver(|it| among(it, &[1, 3]));
    group.sent = delayed;
    group.deliver(|it| it.to == id(1));
    assert!(group.node(1).commit_index() < entry.index);
}

/// Returns appends and acknowledgements with all values around those of the nodes below.
fn frequent_bodies() -> Vec<Body> {
    let mut bodies = Vec::new();
    for (index, commit) in (0..8).flat_map(|index| [0, 2, 4, 7, u64::MAX].map(|it| (index, it))) {
        bodies.push(Body::AppendEntriesResponse(
            AppendEntriesResponse::Accepted {
                match_index: LogIndex(index),
                commit_index: LogIndex(commit),
            },
        ));
        for terms in [&[][..], &[2], &[3, 3], &[3, 2], &[4]] {
            bodies.extend((1..4).map(|term| nodes::append((term, index), terms, commit)));
        }
    }
    bodies
}

/// Returns nodes of the term 3 in each state that the fast path distinguishes.
fn receivers() -> Vec<Node> {
    let mut leader = nodes::leader(1, 3, &[1, 2]);
    nodes::tell(&mut leader, 2, 3, nodes::accepted(3));
    (0..2).for_each(|_| _ = nodes::propose(&mut leader, "x"));
    nodes::settle(&mut leader);
    let mut follower = nodes::follower(1, 3, &[1, 2]);
    nodes::tell(&mut follower, 2, 3, nodes::append((2, 2), &[3], 1));
    let mut witness = nodes::open(nodes::settings(1).witness(true), nodes::disk(3, &[]));
    nodes::tell(&mut witness, 2, 3, nodes::append((0, 0), &[1, 2], 1));
    let changes: [fn(&mut Node); 8] = [
        |_| {},
        |it| it.set_witness(id(3), true),
        |it| it.report_unreachable(id(2)),
        |it| _ = it.transfer_leader(id(2)),
        |it| _ = it.request_snapshot(),
        |it| _ = it.forget_leader(),
        |it| _ = it.campaign(),
        |it| _ = it.tick_many(5),
    ];
    let variants = |node: Node| {
        changes.map(|change| {
            let mut node = node.clone();
            change(&mut node);
            nodes::settle(&mut node);
            node
        })
    };
    [leader, follower, witness]
        .into_iter()
        .flat_map(variants)
        .collect()
}

#[test]
fn both_paths_do_the_same_with_current_and_outdated_messages() {
    let envelopes = [
        (2, 1, 3),
        (3, 1, 3),
        (4, 1, 3),
        (1, 1, 3),
        (2, 3, 3),
        (2, 1, 0),
        (2, 1, 2),
        (2, 1, 4),
    ];
    let mut commits = 0;
    for node in receivers() {
        for body in frequent_bodies() {
            for (from, to, term) in envelopes {
                let message = nodes::message(from, to, term, body.clone());
                let (mut fast, mut general) = (node.clone(), node.clone());
                assert_eq!(
                    fast.step(message.clone()),
                    general.step_in_full(message.clone()),
                    "{message:?}"
                );
                assert_eq!(fast, general, "{message:?}");
                assert_eq!(fast.has_ready(), general.has_ready(), "{message:?}");
                commits += usize::from(fast.commit_index() > node.commit_index());
            }
        }
    }
    assert!(commits > 100, "{commits}");
}
