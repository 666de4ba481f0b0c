use std::collections::BTreeSet;

use super::decision::{GroupDecision, Inventories, cases, catalog_founders, decide};
use super::procedure::plan;
use super::protocol::{
    AddressedRequest, Failure, HostClient, Inventory, Outcome, Reply, StoredMembership,
    StoredReplica,
};
use crate::error::recovery::RecoveryError;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, Member, ReplicaId, next_recovery_term};
use crate::placement::{Amendment, Catalog, CatalogChange, Continuation, Description, Policy};
use crate::runtime::block_on;
use crate::storage::{EntryId, LogExtent};

const GROUP: u64 = 7;

/// Returns an intact replica of a group with the voters 1, 2 and 3. All its entries have this term.
fn copy(host: u64, term: u64, index: u64) -> StoredReplica {
    StoredReplica {
        host: HostId(host),
        replica: ReplicaId(host),
        name_and_kind: None,
        is_inert: false,
        first_voters: [1, 2, 3].map(ReplicaId).to_vec(),
        extent: LogExtent {
            group: GROUP,
            committed: 1,
            index,
            terms: vec![(1, 1), (term, 2)],
        },
        begins_after: EntryId::ZERO,
        recovery_term: 0,
        memberships: vec![StoredMembership {
            voters: [1, 2, 3].map(ReplicaId).to_vec(),
            ..StoredMembership::default()
        }],
        children: Vec::new(),
        has_log: true,
        has_state: true,
        is_state_suspect: false,
        has_disk: false,
        is_running: true,
        is_working: true,
        can_send: true,
        size_bytes: 0,
    }
}

fn decision(
    copies: impl IntoIterator<Item = StoredReplica>,
    offline_host: Option<u64>,
) -> GroupDecision {
    decision_in(&Catalog::default(), copies, offline_host)
}

fn decision_in(
    catalog: &Catalog,
    copies: impl IntoIterator<Item = StoredReplica>,
    offline_host: Option<u64>,
) -> GroupDecision {
    let inventory = |it: StoredReplica| {
        (
            it.host,
            Inventory {
                replicas: vec![it],
                ..Inventory::default()
            },
        )
    };
    let hosts: Inventories = copies.into_iter().map(inventory).collect();
    decide(&hosts, &cases(&hosts, catalog), offline_host.map(HostId))
        .remove(&GroupId(GROUP))
        .unwrap()
}

/// Returns the hosts of the survivor and of the log source.
fn chosen(
    copies: impl IntoIterator<Item = StoredReplica>,
    offline_host: Option<u64>,
) -> (u64, u64) {
    match decision(copies, offline_host) {
        GroupDecision::Continues(choice) => (choice.survivor.host.0, choice.log_source.host.0),
        other @ (GroupDecision::Unaffected | GroupDecision::NoCopy(_)) => panic!("{other:?}"),
    }
}

#[test]
fn a_failed_replica_counts_for_the_majority() {
    let failed = StoredReplica {
        is_running: false,
        is_working: false,
        ..copy(2, 2, 9)
    };
    assert!(matches!(
        decision([copy(1, 2, 5), failed], None),
        GroupDecision::Unaffected
    ));
}

#[test]
fn a_joint_membership_needs_both_majorities() {
    let memberships = vec![StoredMembership {
        voters: [1, 2, 3].map(ReplicaId).to_vec(),
        outgoing: [1, 4, 5].map(ReplicaId).to_vec(),
        learners: Vec::new(),
    }];
    assert_eq!(
        chosen(
            [
                StoredReplica {
                    memberships,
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
    let without_state = StoredReplica {
        has_state: false,
        ..copy(2, 2, 9)
    };
    assert_eq!(chosen([copy(1, 2, 5), without_state], None), (1, 2));
}

#[test]
fn a_log_that_no_state_reaches_is_not_used() {
    let extent = LogExtent {
        group: GROUP,
        committed: 8,
        index: 9,
        terms: vec![(2, 8)],
    };
    let later = StoredReplica {
        has_state: false,
        extent,
        begins_after: EntryId { term: 2, index: 8 },
        ..copy(2, 2, 9)
    };
    assert!(later.is_later_than(&copy(1, 2, 5).extent));
    assert_eq!(chosen([copy(1, 2, 5), later], None), (1, 1));
}

#[test]
fn only_damaged_copies_are_reported() {
    let damaged = StoredReplica {
        has_log: false,
        ..copy(1, 2, 9)
    };
    assert!(
        matches!(decision([damaged], None), GroupDecision::NoCopy(hosts) if hosts == [HostId(1)])
    );
}

#[test]
fn a_gatherer_gets_the_latest_log_of_a_group_with_a_majority() {
    assert_eq!(chosen([copy(1, 2, 5), copy(2, 2, 9)], Some(1)), (1, 2));
}

#[test]
fn an_interrupted_recovery_is_completed() {
    let frozen = StoredReplica {
        recovery_term: 1_000_000_000,
        ..copy(1, 2, 5)
    };
    assert_eq!(chosen([frozen, copy(2, 2, 9)], None), (2, 2));
}

#[test]
fn a_replica_that_was_given_up_is_used_only_without_another_copy() {
    let mut catalog = Catalog::default();
    let term = next_recovery_term(0);
    let description = Description {
        name: "group".to_owned(),
        kind: "kind".to_owned(),
        policy: Policy::replicas(3),
        origin: None,
    };
    catalog.apply(CatalogChange::Amend(Amendment {
        groups: vec![Continuation {
            id: GroupId(GROUP),
            term,
            description: Some(description),
            target: [1, 2].map(ReplicaId).to_vec(),
            unreadable: Vec::new(),
            barred: Vec::new(),
            kept: None,
            has_lost_parent: false,
        }],
        ..Amendment::default()
    }));
    let survivor = |copies: Vec<StoredReplica>| match decision_in(&catalog, copies, None) {
        GroupDecision::Continues(choice) => choice.survivor.host,
        other @ (GroupDecision::Unaffected | GroupDecision::NoCopy(_)) => panic!("{other:?}"),
    };
    let follower = copy(2, 2, 5);
    let given_up = copy(3, 2, 9);
    assert_eq!(survivor(vec![follower, given_up.clone()]), HostId(2));
    assert_eq!(survivor(vec![given_up]), HostId(3));
}

/// A host that reaches no other one.
struct Alone(Inventory);

impl HostClient for Alone {
    fn me(&self) -> HostId {
        self.0.replicas[0].host
    }

    async fn ask(&mut self, requests: Vec<AddressedRequest>) -> Vec<Outcome> {
        let answer = |it: &AddressedRequest| {
            if it.to == self.me() {
                Ok(Reply::Inventory(Box::new(self.0.clone())))
            } else {
                Err(Failure::Silence)
            }
        };
        requests.iter().map(answer).collect()
    }

    async fn pause(&mut self, _: u64) {}

    async fn amend(&mut self, _: Amendment) -> Result<(), crate::RecoveryError> {
        unreachable!("a plan changes nothing")
    }
}

/// It would continue with its empty log, and exclude the members that it does not know.
#[test]
fn a_host_that_waits_to_join_makes_no_plan() {
    let plan_on = |host: u64, extent: LogExtent| {
        let member = |id: u64| Member {
            name: id.to_string(),
            address: String::new(),
        };
        let mut hosts = Alone(Inventory {
            names: (1..=4).map(|id| (HostId(id), member(id))).collect(),
            replicas: vec![StoredReplica {
                extent,
                ..copy(host, 2, 5)
            }],
            ..Inventory::default()
        });
        let lost = BTreeSet::from(["1", "2", "3"].map(String::from));
        block_on(plan(&mut hosts, &lost)).map(|it| it.is_needed())
    };
    let group = FIRST_GROUP.0;
    let of_learner = LogExtent {
        group,
        ..copy(4, 2, 5).extent
    };
    assert_eq!(plan_on(4, of_learner), Ok(true));
    assert_eq!(
        plan_on(4, LogExtent::nothing(group)),
        Err(RecoveryError::Stopped)
    );
}

#[test]
fn all_members_may_have_founded_a_catalog_that_names_no_voters() {
    let founders = |named: &[u64]| {
        let mut first = copy(1, 2, 9);
        let mut catalog = copy(1, 2, 0);
        first.extent.group = FIRST_GROUP.0;
        catalog.extent.group = CATALOG.0;
        first.memberships[0].voters = [1, 2, 4].map(ReplicaId).to_vec();
        catalog.first_voters = named.iter().copied().map(ReplicaId).collect();
        let inventory = Inventory {
            replicas: vec![first, catalog],
            ..Inventory::default()
        };
        catalog_founders(&Inventories::from_iter([(HostId(1), inventory)]))
    };
    assert_eq!(founders(&[1, 2]), [1, 2].map(HostId).into());
    assert_eq!(founders(&[]), [1, 2, 3, 4].map(HostId).into());
}
