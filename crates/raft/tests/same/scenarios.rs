//! What happens to a cluster, and what the result must be whichever crate it uses.

use crate::cluster::{Cluster, Crate};
use crate::{Change, STYLES, Style};

/// Runs a scenario with each crate and with both, and compares the results.
fn compare(scenario: impl Fn(&mut Cluster) -> String) {
    compare_in(&STYLES, scenario);
}

fn compare_in(styles: &[Style], scenario: impl Fn(&mut Cluster) -> String) {
    for (&style, is_on_disk) in styles.iter().flat_map(|it| [(it, false), (it, true)]) {
        let run = |crates| {
            println!("{style:?} {crates:?}, on disk: {is_on_disk}");
            let mut cluster = Cluster::new(crates, style, is_on_disk);
            cluster.node(1).campaign();
            cluster.run();
            let notes = scenario(&mut cluster);
            cluster.heartbeats();
            format!("{notes}\n{}", cluster.describe())
        };
        let expected = run([Crate::Theirs, Crate::Theirs]);
        for crates in [
            [Crate::Ours, Crate::Ours],
            [Crate::Ours, Crate::Theirs],
            [Crate::Theirs, Crate::Ours],
        ] {
            assert_eq!(run(crates), expected);
        }
    }
}

fn removal(id: u64) -> Change {
    Change {
        removed: vec![id],
        ..Change::default()
    }
}

#[test]
fn commands_are_applied() {
    compare(|cluster| {
        for text in ["a", "b", "c"] {
            cluster.node(1).propose(text).unwrap();
        }
        cluster.run();
        cluster.node(1).propose("d").unwrap();
        String::new()
    });
}

#[test]
fn followers_forward_commands() {
    compare(|cluster| {
        cluster.heartbeats();
        cluster.node(2).propose("from 2").unwrap();
        cluster.run();
        cluster.node(3).propose("from 3").unwrap();
        cluster.run();
        String::new()
    });
}

#[test]
fn without_a_leader_commands_are_dropped() {
    compare(|cluster| {
        cluster.start(4, vec![4, 5]);
        format!("{:?}", cluster.node(4).propose("a"))
    });
}

#[test]
fn reads_are_answered_everywhere() {
    compare(|cluster| {
        cluster.node(1).propose("a").unwrap();
        cluster.run();
        cluster.node(1).read("read of 1");
        cluster.run();
        cluster.node(3).read("read of 3");
        cluster.run();
        String::new()
    });
}

#[test]
fn leadership_is_transferred() {
    compare(|cluster| {
        cluster.node(1).propose("a").unwrap();
        cluster.run();
        cluster.node(1).transfer(2);
        cluster.run();
        cluster.node(2).propose("b").unwrap();
        cluster.run();
        String::new()
    });
}

#[test]
fn members_change_in_one_step() {
    compare(|cluster| {
        cluster.node(1).change(removal(3)).unwrap();
        cluster.run();
        cluster.nodes.remove(&3);
        cluster.node(1).propose("a").unwrap();
        cluster.run();
        String::new()
    });
}

#[test]
fn members_change_in_two_steps() {
    // If an application applies entries after `advance`, a leader of raft 0.7 ends the change
    // twice.
    let styles = [Style::Plain, Style::ApplyLater, Style::PersistLater];
    for is_explicit in [false, true] {
        compare_in(&styles, |cluster| {
            let demotion = Change {
                voters: vec![2],
                learners: vec![3],
                is_explicit,
                ..Change::default()
            };
            cluster.node(1).change(demotion).unwrap();
            cluster.run();
            if is_explicit {
                cluster.node(1).change(Change::default()).unwrap();
                cluster.run();
            }
            String::new()
        });
    }
}

#[test]
fn an_impossible_change_becomes_an_empty_entry() {
    compare(|cluster| {
        cluster.node(1).change(removal(3)).unwrap();
        // The first one is not applied yet.
        cluster.node(1).change(removal(2)).unwrap();
        cluster.run();
        cluster.nodes.remove(&3);
        // It is not joint.
        cluster.node(1).change(Change::default()).unwrap();
        cluster.run();
        String::new()
    });
}

#[test]
fn a_new_member_receives_a_snapshot() {
    compare(|cluster| {
        cluster.node(1).propose("a").unwrap();
        cluster.run();
        cluster.heartbeats();
        for id in 1..=3 {
            cluster.node(id).compact();
        }
        cluster.start(4, vec![]);
        let addition = Change {
            voters: vec![4],
            ..Change::default()
        };
        cluster.node(1).change(addition).unwrap();
        cluster.run();
        cluster.heartbeats();
        cluster.node(1).propose("b").unwrap();
        cluster.run();
        String::new()
    });
}

/// One node after the other gets the other crate, and then the old one again.
#[test]
fn a_running_cluster_changes_the_crate() {
    for style in STYLES {
        let mut cluster = Cluster::new([Crate::Theirs; 2], style, true);
        cluster.node(1).campaign();
        cluster.run();
        let mut expected = Vec::new();
        for with in [Crate::Ours, Crate::Theirs] {
            for id in 1..=3 {
                cluster.restart_with(with, id);
                let leader = cluster.elect();
                cluster.node(leader).propose("a").unwrap();
                cluster.run();
                expected.push("a".to_owned());
                cluster.heartbeats();
                for node in cluster.nodes.values() {
                    assert_eq!(
                        node.list().texts,
                        expected,
                        "{style:?}: {}",
                        cluster.describe()
                    );
                }
            }
        }
    }
}
