//! Machines that lose their disk and are replaced by new ones, and partitions that last.
//!
//! Owns examples by hand. Random runs do the same in bulk; see `seeds.rs`.

use almadia_harness::{Action, Cluster, MachineAction, Request, Settings};

/// The leader loses its disk. Its successor is a new machine with an empty disk and a new id, which
/// gets everything through a snapshot.
#[test]
fn a_new_machine_replaces_a_leader_that_has_lost_its_disk() {
    let mut cluster = Cluster::new(3, 5);
    assert!(cluster.campaign(1));
    cluster.deliver_all();
    let id = cluster.propose(1, "acknowledged").expect("node 1 leads");
    cluster.settle();
    assert!(cluster.is_committed(id));

    cluster.perform(&MachineAction::LoseDisk.at(1));
    cluster.perform(&Action::Join { node: 4, like: 1 });
    cluster.restart(1);
    assert!(!cluster.is_up(1), "it must not come back under its old id");
    assert!(cluster.node(4).membership().is_empty());

    cluster.perform(&Action::Recover);
    let members: Vec<u64> = cluster
        .node(4)
        .membership()
        .voters()
        .iter()
        .map(|voter| voter.get())
        .collect();
    assert_eq!(members, [2, 3, 4]);
    assert_eq!(cluster.state_machine(4), cluster.state_machine(2));
    assert!(cluster.state_machine(4).applied_index() > id.index);
}

/// What is lost stays within what a quorum can bear.
#[test]
fn a_machine_that_a_quorum_needs_keeps_its_disk() {
    let mut cluster = Cluster::new(3, 5);
    for node in 1..=3 {
        cluster.perform(&MachineAction::LoseDisk.at(node));
    }
    assert!(!cluster.is_up(1));
    assert!(cluster.is_up(2) && cluster.is_up(3));
}

/// An old leader reaches one voter of a connected majority, which elects a leader all the same.
/// With pre-vote alone that works because voters do not protect a leader that never checks its
/// quorum.
#[test]
fn a_leader_that_reaches_one_voter_does_not_stop_the_others() {
    for (pre_vote, check_quorum) in [(true, true), (true, false), (false, true), (false, false)] {
        let settings = Settings {
            pre_vote,
            check_quorum,
            ..Settings::default()
        };
        let mut cluster = Cluster::with_settings(4, 0, 7, settings);
        cluster.perform(&Request::Campaign.of(4));
        cluster.settle();
        assert_eq!(cluster.leader(), Some(4));
        for node in [1, 2] {
            cluster.cut(node, 4);
            cluster.cut(4, node);
        }
        // Panics if the majority makes no progress.
        cluster.perform(&Action::RecoverPartitioned);
        assert_ne!(cluster.leader(), Some(4), "{pre_vote} {check_quorum}");
    }
}
