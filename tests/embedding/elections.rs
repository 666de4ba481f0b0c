//! Elections in networks that are slow or stay broken, after pauses, and after a restart.

use almadia::{Body, Config, MemStorage, Message, RoleKind, VoteResponse};

use crate::common::nodes::*;
use crate::embedding::world::World;

fn start(number: u64, voters: u64, check_quorum: bool) -> Node {
    let settings = Config::builder(id(number)).check_quorum(check_quorum);
    open(settings, MemStorage::with_voters((1..=voters).map(id)))
}

/// Nodes 1 to 3 hear each other. The old leader, 4, is connected only to 3. Node 3 must not keep
/// the others from electing a new leader.
#[test]
fn a_leader_that_reaches_one_voter_does_not_block_a_connected_majority() {
    for check_quorum in [false, true] {
        let mut world = World::new((1..=4).map(|number| start(number, 4, check_quorum)));
        world.node(4).campaign().unwrap();
        world.deliver(|_| true);
        assert_eq!(world.node(4).role(), RoleKind::Leader);
        let stays_connected = |message: &Message| {
            let (low, high) = (message.from.min(message.to), message.from.max(message.to));
            high < id(4) || low == id(3)
        };
        world.ticks(100, stays_connected);
        let leader = world.leader().expect("the majority has a leader");
        assert!(leader < id(4), "{leader}");
        let proposed = world.node(leader.get()).propose("", "x").unwrap();
        world.deliver(stays_connected);
        assert!(world.node(leader.get()).commit_index() >= proposed.index);
    }
}

/// Without quorum checks a voter does not protect its leader, also if pre-votes are enabled.
#[test]
fn without_quorum_checks_a_voter_answers_candidates_though_it_has_a_leader() {
    for (check_quorum, answers) in [(false, 1), (true, 0)] {
        let mut world = World::new((1..=3).map(|number| start(number, 3, check_quorum)));
        world.node(1).campaign().unwrap();
        world.deliver(|_| true);
        world.node(2).campaign().unwrap();
        let requests = settle(world.node(2)).messages;
        let request = requests.into_iter().find(|it| it.to == id(3)).unwrap();
        world.node(3).step(request).unwrap();
        assert_eq!(settle(world.node(3)).messages.len(), answers);
    }
}

/// After a pause of the process a node is told about all missed ticks at once, or one by one before
/// the next `Ready`. One round of requests is enough.
#[test]
fn a_pause_causes_one_round_of_requests() {
    const THREE_DAYS: u32 = 2_592_000;
    for pre_vote in [true, false] {
        for at_once in [true, false] {
            let settings = Config::builder(id(1)).pre_vote(pre_vote);
            let mut node = open(settings, disk(3, &[1]));
            if at_once {
                node.tick_many(THREE_DAYS).unwrap();
            } else {
                (0..1_000).for_each(|_| node.tick().unwrap());
            }
            let ready = take(&mut node);
            let messages = [&*ready.messages, &*ready.messages_after_persist].concat();
            let receivers: Vec<_> = messages.iter().map(|message| message.to).collect();
            assert_eq!(receivers, [id(2), id(3)], "pre_vote: {pre_vote}");
            let newest = node.current_term().0 + u64::from(pre_vote);
            assert!(messages.iter().all(|message| message.term.0 == newest));
        }
    }
}

/// A round trip takes ten ticks or more, as long as an election timeout. The leader must not step
/// down before its first messages can be answered.
#[test]
fn a_leader_survives_its_first_quorum_check_on_a_slow_network() {
    for delay in [5, 6] {
        let mut world = World::new((1..=3).map(|number| start(number, 3, true)));
        world.delay = delay;
        let terms = world.ticks(2_000, |_| true);
        let leader = world.leader().expect("there is a leader").get();
        assert!(world.node(leader).commit_index().0 > 0, "delay {delay}");
        assert!(
            terms.len() <= 5,
            "{} leaders with delay {delay}",
            terms.len()
        );
    }
}

/// Only votes count as activity: a leader that hears nothing at all still steps down.
#[test]
fn a_leader_that_hears_nothing_steps_down_at_the_second_quorum_check() {
    let mut world = World::new((1..=3).map(|number| start(number, 3, true)));
    world.node(1).campaign().unwrap();
    world.deliver(|message| !matches!(message.body, Body::AppendEntries(_) | Body::Heartbeat(_)));
    assert_eq!(world.node(1).role(), RoleKind::Leader);
    world.ticks(19, |_| false);
    assert_eq!(world.node(1).role(), RoleKind::Leader);
    world.ticks(1, |_| false);
    assert_ne!(world.node(1).role(), RoleKind::Leader);
}

/// A leader restarts and campaigns at once. Its voters have just heard from it, but have no reason
/// to protect it from itself. With leases they must: another node may rely on theirs.
#[test]
fn a_restarted_leader_is_elected_again_at_once() {
    for lease_reads in [false, true] {
        let settings = |number| Config::builder(id(number)).lease_reads(lease_reads);
        let voters = || MemStorage::with_voters((1..=3).map(id));
        let mut world = World::new((1..=3).map(|number| open(settings(number), voters())));
        if lease_reads {
            world.ticks(100, |_| true);
        } else {
            world.node(1).campaign().unwrap();
            world.deliver(|_| true);
        }
        let leader = world.leader().expect("there is a leader").get();
        let disk = world.node(leader).clone().into_storage();
        *world.node(leader) = open(settings(leader), disk);
        let campaigned = world.node(leader).campaign();
        world.deliver(|_| true);
        assert_eq!(campaigned.is_ok(), !lease_reads);
        let leads_again = world.node(leader).role() == RoleKind::Leader;
        assert_eq!(leads_again, !lease_reads);
    }
}

/// A node with a high priority that hears from a leader does not campaign. So it must not refuse
/// others for their lower priority: that leader may have lost its quorum.
#[test]
fn a_priority_does_not_protect_a_leader() {
    use crate::common::nodes::{heartbeat, pre_vote, tell};
    use almadia::VoteResponse;

    for hears in [true, false] {
        let settings = Config::builder(id(1)).check_quorum(false).priority(2);
        let mut node = open(settings, disk(3, &[1]));
        if hears {
            tell(&mut node, 3, 1, heartbeat(0));
        }
        let answer = tell(&mut node, 2, 2, pre_vote((1, 1))).messages.remove(0);
        let granted = answer.body == Body::PreVoteResponse(VoteResponse::Granted);
        assert_eq!(granted, hears);
    }
}

#[test]
fn a_priority_counts_from_one_election_timeout_without_the_leader() {
    for (elapsed, is_granted) in [(9, true), (10, false)] {
        let mut node = open(settings(1).priority(1), disk(3, &[1]));
        tell(&mut node, 2, 1, heartbeat(0));
        assert!(node.set_election_clock(elapsed, 15));
        let answers = tell(&mut node, 3, 2, pre_vote((1, 1))).messages;
        let grant = Body::PreVoteResponse(VoteResponse::Granted);
        assert_eq!(answers[0].body == grant, is_granted, "{elapsed}");
    }
}
