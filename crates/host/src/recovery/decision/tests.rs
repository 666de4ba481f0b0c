use super::*;
use crate::recovery::protocol::Lineup;

const GROUP: u64 = 7;

/// Returns an intact replica of a group with the voters 1, 2 and 3. All its entries have this term.
fn copy(host: u64, term: u64, index: u64) -> Stored {
    Stored {
        host,
        replica: host,
        mark: None,
        first_voters: vec![1, 2, 3],
        reach: Reach {
            group: GROUP,
            committed: 1,
            index,
            terms: vec![(1, 1), (term, 2)],
        },
        begins_after: (0, 0),
        era: 0,
        lineups: vec![Lineup {
            voters: vec![1, 2, 3],
            ..Lineup::default()
        }],
        has_log: true,
        has_state: true,
        is_doubtful: false,
        has_disk: false,
        is_running: true,
        is_working: true,
        can_send: true,
        size_bytes: 0,
    }
}

fn fate(copies: impl IntoIterator<Item = Stored>, gatherer: Option<u64>) -> Fate {
    let inventory = |it: Stored| {
        (
            it.host,
            Inventory {
                replicas: vec![it],
                ..Inventory::default()
            },
        )
    };
    let hosts: Inventories = copies.into_iter().map(inventory).collect();
    let catalog = Catalog::default();
    decide(&hosts, &cases(&hosts, &catalog), gatherer)
        .remove(&GROUP)
        .unwrap()
}

/// Returns the hosts of the survivor and of the donor.
fn chosen(copies: impl IntoIterator<Item = Stored>, gatherer: Option<u64>) -> (u64, u64) {
    match fate(copies, gatherer) {
        Fate::Continues(choice) => (choice.survivor.host, choice.donor.host),
        other @ (Fate::Unaffected | Fate::NoCopy(_)) => panic!("{other:?}"),
    }
}

#[test]
fn a_failed_replica_counts_for_the_majority() {
    let failed = Stored {
        is_running: false,
        is_working: false,
        ..copy(2, 2, 9)
    };
    assert!(matches!(
        fate([copy(1, 2, 5), failed], None),
        Fate::Unaffected
    ));
}

#[test]
fn a_joint_membership_needs_both_majorities() {
    let lineups = vec![Lineup {
        voters: vec![1, 2, 3],
        outgoing: vec![1, 4, 5],
        learners: Vec::new(),
    }];
    assert_eq!(
        chosen(
            [
                Stored {
                    lineups,
                    ..copy(1, 2, 9)
                },
                copy(2, 2, 5)
            ],
            None
        ),
        (1, 1)
    );
}

#[test]
fn a_later_term_wins_over_a_longer_log() {
    assert_eq!(chosen([copy(4, 2, 9), copy(5, 3, 4)], None), (5, 5));
}

#[test]
fn a_voter_gets_the_entries_of_a_learner() {
    assert_eq!(chosen([copy(1, 2, 5), copy(4, 2, 9)], None), (1, 4));
}

#[test]
fn an_intact_log_is_combined_with_another_state() {
    let without_state = Stored {
        has_state: false,
        ..copy(2, 2, 9)
    };
    assert_eq!(chosen([copy(1, 2, 5), without_state], None), (1, 2));
}

#[test]
fn a_log_that_no_state_reaches_is_not_used() {
    let reach = Reach {
        group: GROUP,
        committed: 8,
        index: 9,
        terms: vec![(2, 8)],
    };
    let later = Stored {
        has_state: false,
        reach,
        begins_after: (2, 8),
        ..copy(2, 2, 9)
    };
    assert!(later.is_later_than(&copy(1, 2, 5).reach));
    assert_eq!(chosen([copy(1, 2, 5), later], None), (1, 1));
}

#[test]
fn only_damaged_copies_are_reported() {
    let damaged = Stored {
        has_log: false,
        ..copy(1, 2, 9)
    };
    assert!(matches!(fate([damaged], None), Fate::NoCopy(hosts) if hosts == [1]));
}

#[test]
fn a_gatherer_gets_the_latest_log_of_a_group_with_a_majority() {
    assert_eq!(chosen([copy(1, 2, 5), copy(2, 2, 9)], Some(1)), (1, 2));
}

#[test]
fn an_interrupted_recovery_is_completed() {
    let held = Stored {
        era: 1_000_000_000,
        ..copy(1, 2, 5)
    };
    assert_eq!(chosen([held, copy(2, 2, 9)], None), (2, 2));
}
