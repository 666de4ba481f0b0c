//! Snapshots that a run loop has to create in time, and logs that it compacts too early.

use almadia::{
    Body, Config, LogIndex, MemStorage, MemberChange, MembershipChange, Message, Paused,
    ProgressState, Snapshot, SnapshotStatus,
};

use crate::common::nodes::*;
use crate::embedding::world::{World, observed};

/// Replaces the log up to the last applied entry by a snapshot.
fn compact(node: &mut Node) {
    let index = node.last_applied();
    let snapshot = Snapshot {
        last_included: almadia::LogId {
            term: node.term(index).unwrap().unwrap(),
            index,
        },
        conf_state: node.membership().to_conf_state(),
        data: almadia::Bytes::from("the state"),
    };
    node.storage_mut().save_snapshot(snapshot).unwrap();
    node.storage_mut().compact(index).unwrap();
}

fn start(number: u64, storage: MemStorage) -> Node {
    open(Config::builder(id(number)), storage)
}

fn cluster(voters: u64) -> World {
    let disk = || MemStorage::with_voters((1..=voters).map(id));
    let mut world = World::new((1..=voters).map(|number| start(number, disk())));
    world.node(1).campaign().unwrap();
    world.deliver(|_| true);
    world
}

/// The group is idle and its log compacted. The only snapshot was created before the new voter was
/// added, so the run loop has to create another one, and must learn of that.
#[test]
fn a_voter_that_joins_an_idle_group_gets_a_snapshot() {
    for is_compacted in [true, false] {
        let mut world = cluster(3);
        if is_compacted {
            (1..=3).for_each(|number| compact(world.node(number)));
        }
        // The new node knows nothing of the group.
        world.nodes.push(start(4, MemStorage::new()));
        let change = MembershipChange::of([MemberChange::AddVoter(id(4))]);
        let added = world.node(1).propose_conf_change("", change).unwrap().index;
        let mut wanted = None;
        for _ in 0..20 {
            world.nodes.iter_mut().for_each(|node| node.tick().unwrap());
            for _ in 0..20 {
                let mut messages = Vec::new();
                for node in &mut world.nodes {
                    while let Some(mut ready) = node.ready().unwrap() {
                        messages.append(&mut ready.messages);
                        crate::common::nodes::write(node, &ready);
                        messages.append(&mut ready.messages_after_persist);
                        wanted = wanted.max(ready.snapshot_wanted);
                        for entry in ready.committed_entries.iter().flatten() {
                            if let almadia::Payload::Change(change) = &entry.payload {
                                node.apply_conf_change(change).unwrap();
                            }
                        }
                        node.advance(ready).unwrap();
                    }
                }
                for message in messages {
                    drop(world.node(message.to.get()).step(message));
                }
            }
            if let Some(index) = wanted.take() {
                assert!(index <= added, "{index} is beyond what was applied");
                compact(world.node(1));
            }
        }
        let joined = world.node(4);
        assert_eq!(joined.last_applied(), added, "compacted: {is_compacted}");
        assert!(joined.membership().is_voter(id(4)));
    }
}

/// A node that starts without a membership takes no entries, and so applies no change to a
/// membership that it does not know.
#[test]
fn a_joining_node_takes_no_entries_before_it_has_a_snapshot() {
    let mut world = cluster(1);
    world.nodes.push(start(2, MemStorage::new()));
    let change = MembershipChange::of([MemberChange::AddLearner(id(2))]);
    world.node(1).propose_conf_change("", change).unwrap();
    world.ticks(30, |_| true);
    assert_eq!(world.node(2).last_log().index, LogIndex::ZERO);
    compact(world.node(1));
    world.node(1).propose("", "x").unwrap();
    world.ticks(3, |_| true);
    let last = world.node(1).last_log();
    assert_eq!(world.node(2).last_applied(), last.index);
    assert_eq!(world.node(2).membership().learners(), [id(2)]);
}

/// A snapshot takes ten ticks, and the leader compacts its log in every tick. If it keeps the
/// entries that the receiver will need, one snapshot is enough.
#[test]
fn a_log_that_is_kept_as_long_as_needed_takes_one_snapshot() {
    for keeps in [true, false] {
        let mut world = cluster(3);
        world.ticks(3, |message| message.to != id(3));
        world.node(1).propose("", "missed").unwrap();
        world.ticks(3, |message| message.to != id(3));
        compact(world.node(1));
        world.delay = 3;
        let mut snapshots = std::collections::BTreeSet::new();
        let mut reasons = 0;
        for tick in 0..200 {
            let leader = world.node(1);
            leader.propose("", format!("{tick}")).unwrap();
            settle_one(&mut world);
            let leader = world.node(1);
            let progress = leader.progress(id(3)).unwrap();
            if let ProgressState::Snapshot { pending, .. } = progress.state() {
                snapshots.insert(*pending);
            }
            let paused = leader.why_paused(id(3));
            reasons += u32::from(matches!(paused, Some(Paused::SnapshotAgain { .. })));
            let applied = leader.last_applied();
            if !keeps || leader.needed_log_start() > applied {
                compact(leader);
            }
        }
        let lag = world.node(1).last_applied().0 - world.node(3).last_applied().0;
        if keeps {
            assert_eq!(snapshots.len(), 1);
            assert!(lag < 20, "{lag} entries behind");
            assert_eq!(reasons, 0);
        } else {
            assert!(snapshots.len() > 10, "{} snapshots", snapshots.len());
            assert!(reasons > 0, "the reason is given");
        }
    }
}

fn settle_one(world: &mut World) {
    world.ticks(1, |_| true);
    world.nodes.iter_mut().for_each(|node| drop(settle(node)));
}

/// A peer that has a log can forget its request in a restart. The leader may need it to commit what
/// the snapshot is to contain, so entries must flow again.
#[test]
fn a_forgotten_request_for_a_snapshot_does_not_stop_the_entries() {
    use crate::common::nodes::{heartbeat_response, leader, tell};
    use almadia::{AppendEntriesResponse, Body, LogId};

    for (last_log, flows) in [(LogId::new(1, 1), true), (LogId::ZERO, false)] {
        let mut node = leader(1, 3, &[1]);
        let requested = AppendEntriesResponse::SnapshotRequested {
            last_log,
            commit_index: LogIndex::ZERO,
            request_index: LogIndex(1),
        };
        tell(&mut node, 2, 2, Body::AppendEntriesResponse(requested));
        let output = tell(&mut node, 2, 2, heartbeat_response(0));
        assert_eq!(!output.appends_to(2).is_empty(), flows, "{last_log}");
    }
}

/// A peer whose snapshot is lost receives nothing else before the transport says so.
#[test]
fn a_forgotten_report_of_a_snapshot_is_an_event() {
    let mut world = cluster(3);
    let storage = world.nodes.remove(0).into_storage();
    let (node, records) = observed(Config::builder(id(1)), storage);
    world.nodes.insert(0, node);
    world.node(1).campaign().unwrap();
    world.ticks(3, |message| message.to != id(3));
    world.node(1).propose("", "missed").unwrap();
    world.ticks(3, |message| message.to != id(3));
    compact(world.node(1));
    let is_entry = |message: &Message| !matches!(message.body, Body::InstallSnapshot(_));
    let timeout = world.node(1).config().election_timeout_ticks();
    world.ticks(49 * timeout, is_entry);
    assert!(records.of("SnapshotNotReported").is_empty());
    world.ticks(100 * timeout, is_entry);
    let expected = format!("SnapshotNotReported {{ peer: {:?} }}", id(3));
    assert_eq!(records.of("SnapshotNotReported"), [expected]);
    let last = world.node(1).last_applied();
    assert!(world.node(3).last_applied() < last);

    world.node(1).report_snapshot(id(3), SnapshotStatus::Failed);
    world.ticks(3 * timeout, |_| true);
    assert_eq!(world.node(3).last_applied(), last);
}

#[test]
fn a_leader_keeps_the_log_for_a_peer_that_it_probes_again() {
    let mut node = leader(1, 3, &[]);
    tell(&mut node, 3, 1, accepted(1));
    node.report_unreachable(id(3));
    let last = propose(&mut node, "x");
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(last.index.0));
    propose(&mut node, "y");
    settle(&mut node);
    assert_eq!(node.last_applied(), last.index);
    assert_eq!(node.needed_log_start(), last.index);
}

#[test]
fn entries_from_before_a_requested_snapshot_can_be_reported_during_its_write() {
    let mut node = follower(1, 3, &[1, 1]);
    node.step(message(2, 1, 1, heartbeat(2))).unwrap();
    let entries = take(&mut node);
    persist(&mut node, &entries);
    node.request_snapshot().unwrap();
    let received = Body::InstallSnapshot(Box::new(snapshot((1, 10), 3)));
    node.step(message(2, 1, 1, received)).unwrap();
    assert!(take(&mut node).snapshot.is_some());
    assert_eq!(node.applied(LogIndex(2)), Ok(()));
    assert!(node.applied(LogIndex(10)).is_err());
}

/// The leader does not know the members after a change for which it awaits `apply_conf_change`.
#[test]
fn other_members_in_a_snapshot_stop_a_leader_only_before_an_unapplied_change() {
    for (last_included, halts) in [(1, true), (2, false), (3, false)] {
        let mut node = leader(1, 3, &[]);
        tell(&mut node, 2, 1, accepted(1));
        let change = MembershipChange::of([MemberChange::AddVoter(id(4))]);
        node.propose_conf_change("", change).unwrap();
        propose(&mut node, "x");
        settle(&mut node);
        node.step(message(2, 1, 1, accepted(3))).unwrap();
        let applied = take_change(&mut node);
        persist(&mut node, &applied);
        node.applied(LogIndex(3)).unwrap();
        let storage = node.storage_mut();
        storage
            .save_snapshot(snapshot((1, last_included), 4))
            .unwrap();
        storage.compact(LogIndex(last_included)).unwrap();
        node.step(message(3, 1, 1, heartbeat_response(0))).unwrap();
        assert_eq!(node.ready().is_err(), halts, "{last_included}");
    }
}
