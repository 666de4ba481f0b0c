mod weights;

use std::collections::BTreeSet;

use super::BalanceScope;
use crate::log::GroupId;
use crate::membership::{HostId, PartialPartitions};
use crate::placement::catalog::{
    CatalogChange, GroupChange, MemberList, MemberListVersion, Profile,
};
use crate::placement::record::{Description, hosts_of};
use crate::placement::view::ClusterView;
use crate::{MoveReason, Policy};

fn plan(view: ClusterView, max_moves: usize, is_stable: bool) -> Vec<CatalogChange> {
    super::plan(
        view,
        max_moves,
        BalanceScope {
            is_stable,
            ..BalanceScope::ALL
        },
    )
    .0
}

/// Returns a cluster with one host for each letter, which is its zone. All groups are on the hosts
/// 1 to 3.
fn cluster(zones: &str, groups: usize) -> ClusterView {
    let mut view = ClusterView::default();
    let names = (1..=zones.len() as u64)
        .map(|it| (HostId(it), it.to_string()))
        .collect();
    let mut changes = vec![CatalogChange::MemberList(MemberList {
        version: MemberListVersion {
            cluster: 1,
            index: 1,
        },
        names,
        ..MemberList::default()
    })];
    for (host, zone) in (1..).zip(zones.chars()) {
        let profile = Profile {
            zone: zone.to_string(),
            kinds: ["kind".to_owned()].into(),
            ..Profile::default()
        };
        changes.push(CatalogChange::Register(HostId(host), profile));
    }
    for name in 0..groups {
        let description = Description {
            name: name.to_string(),
            kind: "kind".to_owned(),
            policy: Policy::replicas(3),
            origin: None,
        };
        changes.push(CatalogChange::Create(
            description,
            [1, 2, 3].map(HostId).to_vec(),
            None,
        ));
    }
    changes
        .into_iter()
        .for_each(|it| _ = view.catalog.apply(it).unwrap());
    view
}

fn lose(view: &mut ClusterView, hosts: &[u64]) {
    view.health.silent.extend(hosts.iter().copied().map(HostId));
    view.health.lost.extend(hosts.iter().copied().map(HostId));
}

/// Carries out all plans, until the planner comes to rest. Returns the reasons of the moves.
fn settle(view: &mut ClusterView, may_balance: bool) -> Vec<MoveReason> {
    let mut reasons = Vec::new();
    for _ in 0..100 {
        let changes = plan(view.for_job(), 4, may_balance);
        if changes.is_empty() {
            return reasons;
        }
        for change in changes {
            let id = view.catalog.apply(change).expect("the plan is valid");
            let Some(moving) = view.catalog.records[&GroupId(id)].moving.clone() else {
                continue;
            };
            reasons.push(moving.reason);
            let lost = view.health.lost.clone();
            for voter in moving
                .target
                .voters
                .into_iter()
                .filter(|&it| !lost.contains(&it.host()))
            {
                let confirm = GroupChange::Confirm(voter, moving.target.epoch);
                view.catalog
                    .apply(CatalogChange::Group(GroupId(id), None, confirm));
            }
        }
    }
    panic!("the planner does not come to rest");
}

#[test]
fn replicas_and_leaders_spread_evenly_but_only_when_the_cluster_is_calm() {
    let mut view = cluster("aaaaaa", 12);
    assert_eq!(settle(&mut view, false), []);
    assert_eq!(settle(&mut view, true), [MoveReason::Balance; 18]);
    for host in 1..=6 {
        let load = view.catalog.loads.of(HostId(host));
        assert!(
            load.replicas == 6 && (1..=3).contains(&load.leaders),
            "{load:?}"
        );
    }
}

#[test]
fn replicas_spread_over_all_zones() {
    let mut view = cluster("aabc", 5);
    assert_eq!(settle(&mut view, false), [MoveReason::Zones; 5]);
    for (_, record) in view.catalog.groups() {
        let zones = BTreeSet::from_iter(record.voters.iter().map(|&it| view.zone(it.host())));
        assert_eq!(zones.len(), 3);
    }
}

#[test]
fn a_lost_host_is_replaced_but_a_silent_one_is_not() {
    let mut view = cluster("abcc", 5);
    view.health.silent.insert(HostId(3));
    assert_eq!(settle(&mut view, false), []);
    lose(&mut view, &[3]);
    assert_eq!(settle(&mut view, false), [MoveReason::Repair; 5]);
    assert!(
        view.catalog
            .groups()
            .all(|it| !hosts_of(&it.1.replicas).contains(&HostId(3)))
    );
}

#[test]
fn a_group_without_a_majority_keeps_its_replicas() {
    let mut view = cluster("aaaaa", 2);
    lose(&mut view, &[2, 3]);
    assert_eq!(settle(&mut view, true), []);
}

#[test]
fn a_host_takes_part_in_a_limited_number_of_moves() {
    let mut view = cluster("aaaa", 20);
    lose(&mut view, &[3]);
    let is_move =
        |it: &CatalogChange| matches!(it, CatalogChange::Group(_, _, GroupChange::Retarget(..)));
    assert_eq!(plan(view, 4, true).into_iter().filter(is_move).count(), 4);
}

#[test]
fn a_sick_host_is_replaced_only_after_the_time_for_repairs_and_only_by_a_spare_host() {
    for (zones, moves) in [("aaaa", 2), ("aaa", 0)] {
        let mut view = cluster(zones, 2);
        view.health.ineligible.insert(HostId(3));
        view.health.unhealthy.insert(HostId(3));
        assert_eq!(settle(&mut view, false), []);
        view.health.given_up.insert(HostId(3));
        assert_eq!(settle(&mut view, false), vec![MoveReason::Repair; moves]);
    }
}

#[test]
fn moves_that_do_not_end_block_no_repair() {
    let mut view = cluster("aaaa", 2);
    lose(&mut view, &[3]);
    let mut carry_out = |is_overdue: bool| {
        view.health.overdue = view.catalog.moving.clone();
        view.health.overdue.retain(|_| is_overdue);
        for change in plan(view.for_job(), 1, false) {
            view.catalog.apply(change).unwrap();
        }
        view.catalog.moving.len()
    };
    assert_eq!([false, false, true].map(&mut carry_out), [1, 1, 2]);
}

#[test]
fn a_host_on_which_replicas_have_failed_is_the_last_choice() {
    let mut view = cluster("aaaaa", 6);
    view.health.avoided.insert(HostId(4));
    lose(&mut view, &[3]);
    settle(&mut view, true);
    assert_eq!(view.replicas(HostId(4)), 0);
    let barred = view.catalog.groups().next().unwrap().0;
    view.health.barred.insert((barred, HostId(4)));
    lose(&mut view, &[5]);
    settle(&mut view, true);
    assert_eq!(view.replicas(HostId(4)), 5);
}

#[test]
fn a_move_ends_without_a_lost_voter_that_a_majority_can_do_without() {
    let mut view = cluster("aaaaaa", 1);
    let id = view.catalog.groups().next().unwrap().0;
    let change =
        |view: &mut ClusterView, it| view.catalog.apply(CatalogChange::Group(id, None, it));
    change(&mut view, GroupChange::Policy(Policy::replicas(5)));
    settle(&mut view, false);
    let hosts = hosts_of(&view.catalog.records[&id].voters);
    lose(&mut view, &[hosts[3].0, hosts[4].0]);
    settle(&mut view, false);
    let record = &view.catalog.records[&id];
    assert!(record.is_at_rest() && record.voters.len() == 4 && view.missing(record, &[]) == 1);
}

#[test]
fn a_move_that_drops_no_replica_keeps_a_lost_voter() {
    let mut view = cluster("aaa", 1);
    let (id, voters) = view
        .catalog
        .groups()
        .next()
        .map(|it| (it.0, it.1.voters.clone()))
        .unwrap();
    lose(&mut view, &[3]);
    let mut change = |it| view.catalog.apply(CatalogChange::Group(id, None, it));
    change(GroupChange::Retarget(
        [2, 1, 3].map(HostId).to_vec(),
        MoveReason::Operator,
    ));
    voters[..2]
        .iter()
        .for_each(|&it| _ = change(GroupChange::Confirm(it, 1)));
    settle(&mut view, false);
    let record = &view.catalog.records[&id];
    assert!(record.is_at_rest() && record.voters.contains(&voters[2]));
}

#[test]
fn the_successor_of_a_lost_directory_keeps_its_vote_while_it_is_absent() {
    let mut view = cluster("aaaa", 2);
    let id = *view.catalog.records.keys().next().unwrap();
    let moved = GroupChange::Retarget([1, 2, 4].map(HostId).to_vec(), MoveReason::Repair);
    view.catalog
        .apply(CatalogChange::Group(id, None, moved))
        .unwrap();
    let record = view.catalog.records[&id].clone();
    assert!(record.replica_on(HostId(3)).is_some());
    for &voter in record.target().iter().filter(|&&it| it.host() != HostId(4)) {
        view.catalog.apply(CatalogChange::Group(
            id,
            None,
            GroupChange::Confirm(voter, record.epoch),
        ));
    }
    std::sync::Arc::make_mut(&mut view.catalog.head.member_list)
        .names
        .remove(&HostId(3));
    lose(&mut view, &[4]);
    let absent = record.replica_on(HostId(4)).unwrap();
    let is_confirmed = |it: &CatalogChange| matches!(it, CatalogChange::Group(_, _, GroupChange::Confirm(it, _)) if *it == absent);
    assert!(plan(view, 16, false).iter().any(is_confirmed));
}

#[test]
fn the_letter_case_of_a_zone_makes_no_difference() {
    let mut view = cluster("aAbc", 5);
    assert_eq!(settle(&mut view, false), [MoveReason::Zones; 5]);
    let mut view = cluster("aAA", 0);
    let profile = Profile {
        zone: "a ".to_owned(),
        ..Profile::default()
    };
    view.catalog
        .apply(CatalogChange::Register(HostId(3), profile))
        .unwrap();
    assert!((1..=3).all(|it| view.is_in_zone(HostId(it), "a")));
}

#[test]
fn a_paused_planner_ends_moves_without_new_replicas() {
    for (lost, remaining) in [(4, [1, 2, 3]), (2, [1, 3, 4])] {
        let mut view = cluster("aaaaa", 2);
        let id = *view.catalog.records.keys().next().unwrap();
        let moved = GroupChange::Retarget([1, 2, 4].map(HostId).to_vec(), MoveReason::Operator);
        for change in [
            CatalogChange::Pause(true),
            CatalogChange::Group(id, None, moved),
        ] {
            view.catalog.apply(change).unwrap();
        }
        let epoch = view.catalog.records[&id].epoch;
        for voter in view.catalog.records[&id].target().to_vec() {
            let confirm = CatalogChange::Group(id, None, GroupChange::Confirm(voter, epoch));
            (lost == 2 && voter.host() != HostId(2)).then(|| view.catalog.apply(confirm));
        }
        lose(&mut view, &[lost]);
        assert_eq!(settle(&mut view, true), [MoveReason::Operator]);
        let hosts = BTreeSet::from_iter(hosts_of(&view.catalog.records[&id].replicas));
        assert_eq!(hosts, remaining.map(HostId).into());
    }
}

#[test]
fn a_group_does_not_shrink_to_the_ends_of_a_cut() {
    for (ends, is_known_in_time) in [(1, 2), (1, 3), (2, 3)]
        .into_iter()
        .flat_map(|it| [(it, true), (it, false)])
    {
        let mut view = cluster("abc", 1);
        let id = view.catalog.groups().next().unwrap().0;
        let mut change = |it| {
            view.catalog
                .apply(CatalogChange::Group(id, None, it))
                .unwrap()
        };
        change(GroupChange::Policy(Policy::replicas(2)));
        if !is_known_in_time {
            change(GroupChange::Retarget(
                [ends.0, ends.1].map(HostId).to_vec(),
                MoveReason::Policy,
            ));
            view.health.overdue.insert(id);
        }
        view.health.partitions = PartialPartitions::new([(HostId(ends.0), HostId(ends.1))]);
        assert_eq!(settle(&mut view, false).len(), 1);
        let voters = &view.catalog.records[&id].voters;
        assert!(
            voters.len() == 2
                && view
                    .health
                    .partitions
                    .misses(voters[0].host(), [voters[1].host()])
                    == 0
        );
    }
}

#[test]
fn a_creation_waits_for_the_first_profile_of_an_unfit_host() {
    let mut view = cluster("a", 0);
    let description = Description {
        name: "new".to_owned(),
        kind: "kind".to_owned(),
        policy: Policy::replicas(1),
        origin: None,
    };
    view.health.ineligible.insert(HostId(1));
    let profiles = std::mem::take(&mut view.catalog.head.profiles);
    assert!(matches!(
        view.first_hosts(&description, None, false),
        Ok(None)
    ));
    view.catalog.head.profiles = profiles;
    let hosts = view.first_hosts(&description, None, false).unwrap();
    assert_eq!(hosts, Some(vec![HostId(1)]));
}
