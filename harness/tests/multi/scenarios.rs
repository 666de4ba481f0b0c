//! The sleep of groups, their shared links, and the life of their replicas, step by step.

use std::collections::BTreeSet;

use almadia::multi::{Content, Failure, GroupId, Parcel, Settings};
use almadia::{Message, MessageKind};
use almadia_harness::multi::{Call, KEYS, World};

const FIRST: GroupId = GroupId(0);
const SECOND: GroupId = GroupId(1);

/// Returns four machines at rest. The first three have all groups, and machine 1 leads them.
fn world(groups: usize, adjust: impl FnOnce(&mut Settings)) -> World {
    let mut world = World::new(1, 4, adjust);
    let size = KEYS / groups;
    for at in 0..groups {
        world.create(GroupId(at as u64), at * size..(at + 1) * size, &[1, 2, 3]);
    }
    world.settle().unwrap();
    for group in world.groups() {
        let leader = world.leader(group).unwrap();
        world.call(leader, group, Call::Transfer(1));
    }
    world.settle().unwrap();
    for group in world.groups() {
        assert_eq!(world.leader(group), Some(1));
    }
    world
}

fn messages(parcels: &[Parcel]) -> impl Iterator<Item = (GroupId, &Message)> {
    let contents = parcels.iter().flat_map(|it| &it.contents);
    contents.filter_map(|(group, content)| match content {
        Content::Message(message) => Some((*group, message)),
        Content::Signal(_) => None,
    })
}

fn awake(world: &mut World) -> usize {
    (1..=4).filter_map(|it| Some(world.set(it)?.awake())).sum()
}

/// Makes a call on the leader, which must succeed.
fn succeed(world: &mut World, group: GroupId, call: Call) {
    let leader = world.leader(group).expect("the group has a leader");
    let number = world.call(leader, group, call);
    world.run(40).unwrap();
    assert_eq!(world.result(number), Some(Ok(())), "{call:?}");
}

#[test]
fn a_range_is_written_read_split_moved_and_restarted() {
    let mut world = world(1, |_| {});
    succeed(&mut world, FIRST, Call::Write(20, 0));
    succeed(&mut world, FIRST, Call::Split(16));
    let child = world.groups()[1];
    succeed(&mut world, child, Call::Move(1, 4));
    (1..=4).for_each(|it| world.crash(it));
    (1..=4).for_each(|it| world.start(it));
    world.settle().unwrap();
    let (gone, moved) = (Call::Read(20), Call::Read(20));
    let (gone, moved) = (world.call(1, child, gone), world.call(4, child, moved));
    world.settle().unwrap();
    assert_eq!(world.result(gone), Some(Err(Failure::NoReplica)));
    assert_eq!(world.result(moved), Some(Ok(())));
}

#[test]
fn healthy_busy_groups_get_no_ticks_and_send_no_heartbeats() {
    let mut world = world(4, |_| {});
    for _ in 0..100 {
        for group in world.groups() {
            world.call(1, group, Call::Write(group.0 as usize * 8, 0));
        }
        world.run(1).unwrap();
        assert_eq!(awake(&mut world), 0);
    }
    let sent = world.take_sent();
    let count = sent.iter().map(|it| it.contents.len()).sum::<usize>();
    let kinds = [
        MessageKind::AppendEntries,
        MessageKind::AppendEntriesResponse,
    ];
    let appends = messages(&sent).filter(|it| kinds.contains(&it.1.body.kind()));
    assert_eq!(appends.count(), count);
    assert!(count >= 4 * 4 * 99, "{count}");
}

#[test]
fn groups_sleep_while_one_or_two_machines_are_down() {
    let mut world = world(4, |_| {});
    for machine in [1, 2] {
        world.crash(machine);
        world.run(60).unwrap();
        if machine == 1 {
            succeed(&mut world, FIRST, Call::Write(0, 0));
        }
        world.take_sent();
        world.run(100).unwrap();
        assert_eq!((awake(&mut world), world.take_sent()), (0, Vec::new()));
    }
    (1..=2).for_each(|it| world.start(it));
    world.settle().unwrap();
}

#[test]
fn a_quick_restart_of_a_leader_leads_to_an_election_before_the_timeout() {
    let mut world = world(8, |_| {});
    world.crash(1);
    world.start(1);
    world.run(8).unwrap();
    for group in world.groups() {
        assert!(world.leader(group).is_some(), "group {group}");
    }
}

#[test]
fn waking_is_paced() {
    let mut world = world(32, |it| it.wakes_per_tick = 1);
    world.crash(1);
    let mut woken = BTreeSet::new();
    for _ in 0..100 {
        let before = woken.len();
        world.run(1).unwrap();
        let contents = world.take_sent().into_iter().flat_map(|it| it.contents);
        woken.extend(contents.map(|it| it.0));
        // Two machines each wake one group, and their output can be late.
        assert!(woken.len() - before <= 4, "{before} to {}", woken.len());
    }
    for group in world.groups() {
        assert!(world.leader(group).is_some(), "group {group}");
    }
}

#[test]
fn groups_take_turns_within_the_budget_of_a_link() {
    let mut world = world(2, |it| it.link_bytes = 1000);
    let bulk = Vec::from_iter((0..200).map(|_| world.call(1, FIRST, Call::Write(0, 300))));
    let small = world.call(1, SECOND, Call::Write(16, 0));
    world.run(4).unwrap();
    assert_eq!(world.result(small), Some(Ok(())));
    assert_eq!(world.result(bulk[50]), None);
    world.run(200).unwrap();
    assert_eq!(world.result(bulk[199]), Some(Ok(())));
    let mut sent = world.take_sent();
    sent.retain(|it| (it.from.get(), it.to.get()) == (1, 2));
    for pair in sent.windows(2) {
        // One entry may exceed the budget.
        assert!(pair[1].sent_bytes - pair[0].sent_bytes < 1400);
    }
}

#[test]
fn a_halted_group_stops_no_other_and_can_move_away() {
    let mut world = world(2, |_| {});
    world.fail(1, FIRST);
    world.call(1, FIRST, Call::Write(0, 0));
    world.run(8).unwrap();
    assert_eq!(Vec::from_iter(world.set(1).unwrap().ids()), [SECOND]);
    assert_eq!(world.leader(SECOND), Some(1));
    succeed(&mut world, SECOND, Call::Write(16, 0));
    succeed(&mut world, FIRST, Call::Move(1, 4));
    world.settle().unwrap();
}

#[test]
fn a_replica_that_was_down_for_its_removal_finds_a_leader_that_it_never_knew() {
    let mut world = world(1, |_| {});
    world.crash(3);
    for call in [Call::Move(3, 4), Call::Remove(2), Call::Remove(1)] {
        succeed(&mut world, FIRST, call);
    }
    (1..=4).for_each(|it| world.crash(it));
    (1..=4).for_each(|it| world.start(it));
    world.settle().unwrap();
    assert_eq!(world.set(3).unwrap().ids().count(), 0);
}

#[test]
fn a_learner_whose_restore_has_failed_gets_no_vote_and_keeps_its_range() {
    let mut world = world(1, |_| {});
    world.fail(4, FIRST);
    let moved = world.call(1, FIRST, Call::Move(3, 4));
    world.run(20).unwrap();
    succeed(&mut world, FIRST, Call::Split(16));
    let child = world.groups()[1];
    assert_eq!(world.result(moved), None);
    assert_eq!(world.set(4).unwrap().machines(child), []);
    world.crash(4);
    world.start(4);
    world.settle().unwrap();
    assert_eq!(world.result(moved), Some(Ok(())));
}

#[test]
fn a_removed_replica_whose_old_peers_are_gone_asks_again() {
    let mut world = world(1, |_| {});
    world.crash(3);
    for call in [Call::Move(3, 4), Call::Remove(2), Call::Remove(1)] {
        succeed(&mut world, FIRST, call);
    }
    (1..=2).for_each(|it| world.crash(it));
    // Machine 3 does not notice that its first questions are lost.
    world.cut(3, 4, true);
    world.start(3);
    world.run(50).unwrap();
    world.cut(3, 4, false);
    world.run(2000).unwrap();
    assert_eq!(world.set(3).unwrap().ids().count(), 0);
}

#[test]
fn a_move_never_changes_the_number_of_voters() {
    let mut world = world(1, |_| {});
    succeed(&mut world, FIRST, Call::Move(3, 4));
    // The repetition of a complete move succeeds.
    succeed(&mut world, FIRST, Call::Move(3, 4));
    for call in [Call::Move(2, 4), Call::Move(5, 3)] {
        let number = world.call(1, FIRST, call);
        world.settle().unwrap();
        assert_eq!(world.result(number), Some(Err(Failure::Misplaced)));
        assert_eq!(world.set(1).unwrap().machines(FIRST).len(), 3);
    }
}

/// Machine 3 is still a voter for the leader, but the next one commits its removal.
#[test]
fn a_change_does_not_succeed_behind_an_undecided_one() {
    let mut world = world(1, |_| {});
    (2..=3).for_each(|it| world.cut(it, 1, true));
    let calls = [Call::Remove(3), Call::Add(3)].map(|it| world.call(1, FIRST, it));
    world.run(100).unwrap();
    assert_eq!(
        calls.map(|it| world.result(it)),
        [(); 2].map(|()| Some(Err(Failure::Unknown)))
    );
}

#[test]
fn snapshots_keep_to_the_budget_of_their_link() {
    let mut world = world(8, |it| it.link_bytes = 1);
    let calls = Vec::from_iter(
        world
            .groups()
            .into_iter()
            .map(|it| world.call(1, it, Call::Add(4))),
    );
    world.run(400).unwrap();
    assert!(calls.iter().all(|&it| world.result(it) == Some(Ok(()))));
    let snapshots = |parcel: &Parcel| {
        let all = messages(std::slice::from_ref(parcel));
        all.filter(|it| it.1.body.kind() == MessageKind::InstallSnapshot)
            .count()
    };
    assert_eq!(world.take_sent().iter().map(snapshots).max(), Some(1));
}

#[test]
fn a_leader_keeps_the_entries_after_a_recent_snapshot() {
    let mut world = world(1, |_| {});
    for expected in [1, 0] {
        world.cut(1, 3, true);
        (0..3).for_each(|_| succeed(&mut world, FIRST, Call::Write(0, 0)));
        world.crowd(1, FIRST, 0);
        world.run(5).unwrap();
        world.take_sent();
        world.cut(1, 3, false);
        world.run(40).unwrap();
        let sent = world.take_sent();
        let snapshots =
            messages(&sent).filter(|it| it.1.body.kind() == MessageKind::InstallSnapshot);
        assert_eq!(snapshots.count(), expected);
    }
}

#[test]
fn a_machine_whose_log_hangs_refuses_calls_and_loses_its_leaderships() {
    let mut world = world(2, |_| {});
    world.stall(1, 300);
    let first = world.call(1, FIRST, Call::Write(0, 0));
    world.run(100).unwrap();
    let refused = world.call(1, SECOND, Call::Write(16, 0));
    for (group, key) in [(FIRST, 0), (SECOND, 16)] {
        assert_ne!(world.leader(group), Some(1));
        succeed(&mut world, group, Call::Write(key, 0));
    }
    assert_eq!(world.result(refused), Some(Err(Failure::LogHangs)));
    world.run(200).unwrap();
    let read = world.call(1, SECOND, Call::Read(16));
    world.settle().unwrap();
    assert!(world.result(first).is_some());
    assert_eq!(world.result(read), Some(Ok(())));
}
