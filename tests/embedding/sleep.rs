//! When `is_quiescent` lets a group stop its ticks.

use almadia::{Body, Config, ConfigBuilder, Message, RoleKind};

use super::world::World;
use crate::common::nodes::*;

/// Three voters without work. Node 1 leads.
fn idle(settings: fn(u64) -> ConfigBuilder) -> World {
    let mut world = World::new((1..=3).map(|it| open(settings(it), disk(3, &[]))));
    world.node(1).campaign().unwrap();
    world.ticks(5, |_| true);
    assert!(world.nodes.iter().all(Node::is_quiescent));
    world
}

fn defaults(number: u64) -> ConfigBuilder {
    Config::builder(id(number)).incarnation(0)
}

fn without(down: u64) -> impl Fn(&Message) -> bool {
    move |it| it.from != id(down) && it.to != id(down)
}

#[test]
fn a_heartbeat_leaves_the_leader_and_the_follower_quiescent() {
    let mut world = idle(defaults);
    let leader = world.node(1);
    leader.tick().unwrap();
    assert!(leader.has_ready() && leader.is_quiescent());
    let heartbeat = settle(leader).to(2)[0].clone();
    let follower = world.node(2);
    follower.step(heartbeat).unwrap();
    assert!(follower.has_ready() && follower.is_quiescent());
}

#[test]
fn a_heartbeat_that_confirms_a_read_is_work() {
    let mut world = idle(defaults);
    let leader = world.node(1);
    leader.read_index("read").unwrap();
    assert!(!leader.is_quiescent());
    let heartbeat = settle(leader).to(2)[0].clone();
    assert!(!leader.is_quiescent());
    let follower = world.node(2);
    follower.step(heartbeat).unwrap();
    assert!(!follower.is_quiescent());
    world.deliver(|_| true);
    assert!(world.nodes.iter().all(Node::is_quiescent));
}

#[test]
fn a_group_can_sleep_while_a_follower_is_down_and_wakes_for_its_answer() {
    let mut world = idle(defaults);
    propose(world.node(1), "x");
    world.ticks(3, without(3));
    assert!(!world.node(1).is_quiescent(), "node 3 may only be slow");
    world.ticks(20, without(3));
    assert!(world.node(1).is_quiescent() && world.node(2).is_quiescent());

    let leader = world.node(1);
    leader
        .step(message(3, 1, 1, heartbeat_response(1)))
        .unwrap();
    assert!(!leader.is_quiescent());
    world.ticks(5, |_| true);
    assert!(world.nodes.iter().all(Node::is_quiescent));
    assert_eq!(world.node(3).last_applied(), index(2));
}

#[test]
fn a_group_can_sleep_while_its_former_leader_is_down() {
    let mut world = idle(defaults);
    world.ticks(100, without(1));
    assert!(world.leader().is_some_and(|it| it != id(1)));
    assert!(world.node(2).is_quiescent() && world.node(3).is_quiescent());
}

/// Without `check_quorum`, this leader does not step down.
#[test]
fn a_leader_without_a_majority_is_not_quiescent() {
    let mut world = idle(settings);
    let leader = world.node(1);
    ticks(leader, 25);
    assert_eq!(leader.role(), RoleKind::Leader);
    assert!(!leader.is_quiescent());
}

#[test]
fn a_peer_that_answers_but_lags_keeps_its_leader_awake() {
    let mut world = idle(defaults);
    propose(world.node(1), "x");
    for _ in 0..60 {
        world.ticks(1, |it| {
            it.to != id(3) || !matches!(it.body, Body::AppendEntries(_))
        });
        assert!(!world.node(1).is_quiescent());
    }
    assert_eq!(world.node(1).commit_index(), index(2));
}
