//! Single cases of hosts that form a cluster. `almadia-harness host` makes random runs.

use std::collections::BTreeMap;

use crate::host_engine::formation::{
    ClusterId, Formation, Greeting, Identity, Member, Next, Plan, ReplicaId, Waiting,
};

fn empty(replica: u64) -> Identity {
    Identity::new(ReplicaId(replica))
}

fn addresses(hosts: usize) -> impl Iterator<Item = String> {
    (0..hosts).map(|at| format!("host-{at}"))
}

fn greeting(identity: Identity, hosts: usize) -> Greeting {
    Greeting::new(identity, addresses(hosts))
}

/// The other host has stored the plan, and then its directory was deleted. Two members need both
/// votes, so this plan can never start.
#[test]
fn a_plan_without_a_majority_is_given_up() {
    let new = |replica| Formation::new(greeting(empty(replica), 2), ClusterId(replica));
    let mut hosts = [new(1), new(2)];
    let exchange = |hosts: &mut [Formation; 2]| {
        for at in [0, 1] {
            let greetings = hosts.each_ref().map(|host| host.greeting().clone());
            for (address, greeting) in addresses(2).zip(greetings) {
                hosts[at].greeted(&address, greeting);
            }
            hosts[at].decide();
        }
    };
    while hosts.iter().any(|host| host.identity().plan.is_none()) {
        exchange(&mut hosts);
    }
    let plan = hosts[0].identity().plan.clone();
    hosts[1] = new(3);
    while !hosts.iter().all(|host| host.identity().has_started) {
        exchange(&mut hosts);
    }
    assert_ne!(hosts[0].identity().plan, plan);
    assert_eq!(hosts[0].identity().plan, hosts[1].identity().plan);
}

#[test]
fn a_host_says_whom_it_waits_for() {
    let mut host = Formation::new(greeting(empty(1), 3), ClusterId(9));
    let missing = |hosts: &[&str]| {
        let hosts = hosts.iter().map(ToString::to_string);
        Next::Wait(Waiting::Unreachable(hosts.collect()))
    };
    assert_eq!(host.decide(), missing(&["host-0", "host-1", "host-2"]));
    for (at, replica) in [(0, 1), (1, 2)] {
        host.greeted(&format!("host-{at}"), greeting(empty(replica), 3));
    }
    assert_eq!(host.decide(), missing(&["host-2"]));

    // It was started with another list.
    host.greeted("host-2", greeting(empty(3), 2));
    let differs = Waiting::ListsDiffer(vec!["host-2".to_owned()]);
    assert_eq!(host.decide(), Next::Wait(differs));

    // A host that answered long ago may be gone.
    (0..=100).for_each(|_| host.tick());
    assert_eq!(host.decide(), missing(&["host-0", "host-1", "host-2"]));
}

#[test]
fn a_host_with_an_empty_directory_joins_the_cluster_that_it_finds() {
    let mut host = Formation::new(greeting(empty(1), 3), ClusterId(9));
    let member = Member {
        name: "host-1".to_owned(),
        address: "host-1".to_owned(),
    };
    let plan = Plan {
        cluster: ClusterId(5),
        members: BTreeMap::from([(ReplicaId(7), member)]),
    };
    let identity = Identity {
        replica: ReplicaId(7),
        plan: Some(plan.clone()),
        has_started: true,
    };
    host.greeted("host-1", greeting(identity, 3));
    assert_eq!(host.decide(), Next::Store);
    assert_eq!(host.identity().plan, Some(plan));
    assert_eq!(host.decide(), Next::Start);
}

#[test]
fn hosts_with_the_same_name_form_no_cluster() {
    let named = |replica| {
        let name = Some("same".to_owned());
        Greeting {
            name,
            ..greeting(empty(replica), 2)
        }
    };
    let mut host = Formation::new(named(1), ClusterId(9));
    host.greeted("host-0", named(1));
    host.greeted("host-1", named(2));
    let same = Waiting::SameName("same".to_owned());
    assert_eq!(host.decide(), Next::Wait(same));
}

/// The host cannot know which cluster is the right one.
#[test]
fn a_host_joins_none_of_two_clusters() {
    let mut host = Formation::new(greeting(empty(1), 3), ClusterId(9));
    for (at, cluster) in [(1, 5), (2, 6)] {
        let address = format!("host-{at}");
        let member = Member {
            name: address.clone(),
            address: address.clone(),
        };
        let replica = ReplicaId(at + 1);
        let identity = Identity {
            replica,
            plan: Some(Plan {
                cluster: ClusterId(cluster),
                members: BTreeMap::from([(replica, member)]),
            }),
            has_started: true,
        };
        host.greeted(&address, greeting(identity, 3));
    }
    let both = ["host-1", "host-2"].map(str::to_owned).to_vec();
    assert_eq!(host.decide(), Next::Wait(Waiting::Clusters(both)));
}

/// One host stores its plan and is cut off. Another one loses its directory, and makes a second
/// plan with the earlier greetings.
#[test]
fn a_host_starts_only_when_all_others_have_stored_the_plan() {
    let new = |replica| Formation::new(greeting(empty(replica), 3), ClusterId(replica));
    let greetings = |hosts: &[Formation; 3]| hosts.each_ref().map(|it| it.greeting().clone());
    let hear = |host: &mut Formation, greetings: [Greeting; 3]| {
        for (address, greeting) in addresses(3).zip(greetings) {
            host.greeted(&address, greeting);
        }
        host.decide();
    };
    let mut hosts = [5, 6, 7].map(new);
    let early = greetings(&hosts);
    hosts[1] = new(1);
    for _ in 0..5 {
        hear(&mut hosts[0], early.clone());
        for at in [1, 2] {
            let [_, second, third] = greetings(&hosts);
            hear(&mut hosts[at], [early[0].clone(), second, third]);
        }
    }
    let cluster = |host: &Formation| host.identity().plan.as_ref().map(|it| it.cluster.0);
    assert_eq!(hosts.each_ref().map(cluster), [5, 1, 1].map(Some));
    assert!(hosts.iter().all(|host| !host.identity().has_started));

    for at in (0..3).cycle().take(15) {
        let current = greetings(&hosts);
        hear(&mut hosts[at], current);
    }
    assert!(hosts.iter().all(|host| host.identity().has_started));
    assert_eq!(hosts.each_ref().map(cluster), [1, 1, 1].map(Some));
}
