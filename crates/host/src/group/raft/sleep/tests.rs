//! Groups whose messages and writes the tests pass on by hand.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use almadia::{ConfState, Config, LogIndex, Payload};

use super::*;
use crate::clock::Tick;
use crate::group::raft::Work;
use crate::log::{Batch, Directory, GroupId, Log, Options};
use crate::machine::results::Origin;
use crate::machine::{LogCommand, RequestId, Task, request_id};
use crate::membership::{HostId, ReplicaId};
use crate::storage::group::GroupStorage;

/// A group with a log of its own.
struct Stored {
    group: Group,
    log: Log,
    _directory: tempfile::TempDir,
}

impl Stored {
    /// Takes the output of the group, and writes its changes. Does not report the write.
    fn write_work(&mut self) -> Work {
        let mut batch = Batch::default();
        let work = self.group.work(&mut batch).unwrap();
        self.log.write(&batch).unwrap();
        work
    }
}

impl Deref for Stored {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.group
    }
}

impl DerefMut for Stored {
    fn deref_mut(&mut self) -> &mut Group {
        &mut self.group
    }
}

fn open(me: NodeId, members: ConfState) -> Stored {
    open_as(GroupId(2), me, members)
}

fn open_as(id: GroupId, me: NodeId, members: ConfState) -> Stored {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(
        Directory::open(directory.path()).unwrap(),
        Options::default(),
    )
    .unwrap();
    let storage = GroupStorage::new(log.group(id), members);
    let origin = Origin {
        replica: me.get(),
        start: 1,
    };
    let group = Group::open(
        Config::builder(me).build().unwrap(),
        storage,
        origin,
        Arc::default(),
        100,
        None,
    )
    .unwrap();
    Stored {
        group,
        log,
        _directory: directory,
    }
}

#[test]
fn a_chosen_successor_does_not_split_the_votes() {
    let ids = [1, 2, 3].map(|it| NodeId::new(it).unwrap());
    let [mut chosen, mut rival] = [0, 1].map(|at| open(ids[at], ConfState::of_voters(ids)));
    chosen.sleep.precedence = PRECEDENCE;
    chosen.campaign();
    rival.campaign();
    let sent = |group: &mut Stored, to| {
        let mut messages = group.write_work().messages;
        messages.retain(|it| it.to == to);
        messages
    };
    for _ in 0..2 {
        let (there, back) = (sent(&mut chosen, ids[1]), sent(&mut rival, ids[0]));
        there.into_iter().for_each(|it| rival.step(it).unwrap());
        back.into_iter().for_each(|it| chosen.step(it).unwrap());
    }
    assert_eq!(
        [chosen, rival].map(|it| it.node.role()),
        [RoleKind::Candidate, RoleKind::PreCandidate]
    );
}

#[test]
fn the_groups_of_a_leaving_host_choose_different_successors() {
    let (ids, mut led) = ([1, 2, 3].map(|it| NodeId::new(it).unwrap()), [0; 3]);
    // One of four hosts can lead every fourth group.
    for id in (4..100).step_by(4).map(GroupId) {
        let mut groups = ids.map(|it| open_as(id, it, ConfState::of_voters(ids)));
        groups[0].campaign();
        for from in [0, 1, 2].repeat(12) {
            let work = groups[from].write_work();
            work.written
                .inspect(|&it| groups[from].written(it).unwrap());
            for message in work.messages {
                groups[message.to.get() as usize - 1].step(message).unwrap();
            }
        }
        let members = groups[0].node.membership().clone();
        while !groups[0].peers.are_known() {
            groups[0].peers.tick(&members, LogIndex::ZERO, Tick::START);
        }
        groups[0].leave();
        groups[0].yield_leadership(&Liveness::default());
        let sent = groups[0].write_work().messages;
        let order = sent.iter().find(|it| it.body == Body::TimeoutNow).unwrap();
        led[order.to.get() as usize - 1] += 1;
    }
    assert!(led[1].min(led[2]) >= 6, "{led:?}");
}

#[test]
fn a_sign_from_before_an_election_does_not_replace_the_winner() {
    let ids = [1, 2, 3].map(|it| NodeId::new(it).unwrap());
    let mut groups = [0, 1].map(|at| open(ids[at], ConfState::of_voters(ids)));
    groups[0].campaign();
    for from in [0, 1].repeat(8) {
        pass(&mut groups, from);
        if groups[1].node.leader().is_some() {
            break;
        }
    }
    let mut hosts = Liveness::default();
    hosts.note_heard(HostId::of_member(ids[0]));
    for expected in [Some(ids[0]), None] {
        assert!(groups[1].replace_leader(ids[0], &hosts));
        assert_eq!(groups[1].node.leader(), expected);
        groups[1].skip(OVERTAKEN_TICKS);
    }
}

/// Its membership is outdated: it has become a voter, and the leader is a replica that it does not
/// know.
#[test]
fn a_replica_that_cannot_campaign_keeps_asking_all_hosts() {
    let [me, former, leader] = [1, 2, 3].map(|it| NodeId::new(it).unwrap());
    let members = ConfState {
        voters: vec![former],
        learners: vec![me],
        ..ConfState::default()
    };
    let mut group = open(me, members);
    let mut hosts = Liveness::default();
    hosts.note_heard(HostId::of_member(leader));
    let mut asked = group.take_awake_recipients(&hosts);
    for _ in 0..2 * SEARCH_TICKS {
        group.tick(1, &hosts).unwrap();
        asked.extend(group.take_awake_recipients(&hosts));
    }
    assert_eq!(asked, [former, leader, leader]);
}

/// Lets a replica work, and passes its messages to the other one. The third replica is absent.
fn pass(groups: &mut [Stored; 2], from: usize) {
    let work = groups[from].write_work();
    let written = work.written.into_iter();
    written.for_each(|it| groups[from].written(it).unwrap());
    let to = groups[1 - from].node.id();
    let messages = work.messages.into_iter().filter(|it| it.to == to);
    messages.for_each(|it| groups[1 - from].step(it).unwrap());
}

fn settle(groups: &mut [Stored; 2]) {
    [0, 1]
        .repeat(12)
        .into_iter()
        .for_each(|it| pass(groups, it));
    let (index, members) = (groups[0].node.commit_index(), Arc::default());
    groups[0].applied(index, Vec::new(), &members).unwrap();
}

fn leader_and_follower() -> [Stored; 2] {
    let ids = [1, 2, 3].map(|it| NodeId::new(it).unwrap());
    let mut groups = [0, 1].map(|at| open(ids[at], ConfState::of_voters(ids)));
    groups[0].campaign();
    settle(&mut groups);
    groups
}

#[test]
fn a_leader_is_occupied_until_it_has_applied_the_entries_of_other_hosts() {
    let mut groups = leader_and_follower();
    assert!(!groups[0].is_occupied());
    groups[0].node.propose_any("".into(), "".into()).unwrap();
    pass(&mut groups, 0);
    assert!(!groups[0].is_busy() && groups[0].is_occupied());
    settle(&mut groups);
    assert!(!groups[0].is_occupied());
}

#[test]
fn a_lull_commits_only_the_log_of_its_leader() {
    let mut groups = leader_and_follower();
    groups[0].node.propose_any("".into(), "".into()).unwrap();
    settle(&mut groups);
    let (leader, sleep_point) = (groups[0].node.id(), groups[0].sleep_point().unwrap());
    let (follower, term, last) = (
        &mut groups[1],
        sleep_point.term.next(),
        sleep_point.last.next(),
    );
    for other in [
        SleepPoint {
            term,
            ..sleep_point
        },
        SleepPoint {
            last,
            ..sleep_point
        },
    ] {
        assert_eq!(follower.heartbeat_in(leader, other), None);
    }
    assert_eq!(
        follower.heartbeat_in(NodeId::new(3).unwrap(), sleep_point),
        None
    );
    let heartbeat = follower.heartbeat_in(leader, sleep_point).unwrap();
    follower.step(heartbeat).unwrap();
    follower.sleep_as_follower(leader, sleep_point);
    assert!(follower.is_asleep());
}

#[test]
fn the_output_of_a_follower_whose_disk_hangs_stops_growing() {
    let (mut groups, hosts) = (leader_and_follower(), Liveness::default());
    // The window of one leader is smaller, but each new leader and each probe adds output.
    let window = almadia::Window {
        messages: usize::MAX,
        bytes: u64::MAX,
    };
    let follower = groups[1].node.id();
    assert!(groups[0].node.set_window(follower, Some(window)));
    let mut unwritten = Vec::new();
    for _ in 0..2000 {
        groups[0].node.propose_any("".into(), "".into()).unwrap();
        groups[0].node.ping();
        pass(&mut groups, 0);
        groups[1].tick(1, &hosts).unwrap();
        unwritten.extend(groups[1].write_work().written);
    }
    assert!(
        (1000..1100).contains(&unwritten.len()),
        "{}",
        unwritten.len()
    );
    groups[1].written(unwritten.pop().unwrap()).unwrap();
    assert!(!groups[1].awaits_disk());
}

#[test]
fn a_single_read_needs_no_tick() {
    let (mut groups, mut hosts) = (leader_and_follower(), Liveness::default());
    (0..ABSENT_TICKS).for_each(|_| hosts.tick());
    hosts.note_heard(HostId::of_member(groups[1].node.id()));
    groups[0].skip(RECENT_TICKS);
    assert!(groups[0].sleep_as_leader(&hosts).is_some());
    groups[0].skip(1);
    groups[0].read();
    assert!(groups[0].sleep_as_leader(&hosts).is_none());
    settle(&mut groups);
    assert!(groups[0].sleep_as_leader(&hosts).is_some());
}

#[test]
fn a_host_gets_its_leaders_back_only_when_it_has_caught_up() {
    let ([mut leader, wanted], mut hosts) = (leader_and_follower(), Liveness::default());
    let wanted = wanted.node.id();
    (0..ABSENT_TICKS).for_each(|_| hosts.tick());
    hosts.note_heard(HostId::of_member(wanted));
    leader.set_goal(None, ReplicaId::of(wanted));
    for is_behind in [true, false] {
        assert_eq!(
            hosts.set_behind(HostId::of_node(wanted), is_behind),
            !is_behind
        );
        leader.wake();
        leader.skip(2);
        assert_eq!(leader.sleep_as_leader(&hosts).is_some(), is_behind);
    }
}

#[test]
fn forwarded_writes_keep_their_order_while_the_disk_is_full_for_a_moment() {
    let me = NodeId::new(1).unwrap();
    let mut group = open(me, ConfState::of_voters([me]));
    group.campaign();
    let mut committed = Vec::new();
    for (number, is_full) in (0..).zip([false, false, false, true, true, false, false]) {
        let origin = Origin {
            replica: 2,
            start: 1,
        };
        let (id, chunk) = (RequestId { origin, number }, &mut bytes::BytesMut::new());
        group.set_disk_full(is_full);
        group.forward(vec![LogCommand::write_in(None, chunk, id, 0, b"x")]);
        let work = group.write_work();
        for task in work.tasks {
            let Task::Apply(runs) = task else { continue };
            let data = runs.iter().flatten().filter_map(|it| match &it.payload {
                Payload::Data(data) => request_id(data),
                Payload::Change(_) => None,
            });
            committed.extend(data.map(|it| it.number));
        }
        work.written
            .into_iter()
            .for_each(|it| drop(group.written(it)));
    }
    assert!(committed.ends_with(&[2, 3, 4, 5]), "{committed:?}");
}
