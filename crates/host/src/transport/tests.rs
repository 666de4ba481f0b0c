use bytes::Bytes;
use tempfile::TempDir;

use super::net::{ConnectionId, NetAction, NetEvent, PeerCertificate};
use super::wire::{Frame, HelloAnswer, Purpose};
use super::{Transport, TransportEvent};
use crate::log::GroupId;
use crate::membership::{ClusterId, Features, HostFence, HostId, Member, Members};
use crate::testing::directory;
use crate::tuning::MAX_TRANSPORT_TICK;

/// Two transports, and the connections between them.
struct Pair {
    ends: [Transport; 2],
    ids: [HostId; 2],
    /// The id of each connection at both ends.
    connections: Vec<[ConnectionId; 2]>,
    accepted: u64,
    /// The one address for which the certificate of each caller is valid. `None` without TLS.
    certified: Option<&'static str>,
    events: [Vec<TransportEvent>; 2],
    _folders: [TempDir; 2],
}

impl Pair {
    fn new(clusters: [u64; 2], features: [Features; 2]) -> Self {
        let (folders, mut members) = (
            [(); 2].map(|()| TempDir::new().unwrap()),
            Members::default(),
        );
        let mut ends = [0, 1].map(|at| {
            let (mut settings, mut directory) = directory(&folders[at], at as u64);
            let (cluster, address) = (ClusterId(clusters[at]), format!("127.0.0.1:{}", at + 1));
            directory.metadata.identity.plan.as_mut().unwrap().cluster = cluster;
            (settings.advertised, settings.features) = (Some(address.clone()), features[at]);
            members.known.insert(
                directory.metadata.identity.replica,
                Member {
                    name: at.to_string(),
                    address,
                },
            );
            let mut transport = Transport::new(&settings, &directory);
            transport.cluster = Some(cluster);
            transport
        });
        ends.iter_mut().for_each(|it| it.learn(&members));
        Self {
            ids: ends.each_ref().map(|it| it.identity().replica),
            ends,
            connections: Vec::new(),
            accepted: 0,
            certified: None,
            events: Default::default(),
            _folders: folders,
        }
    }

    fn carry_out(&mut self, at: usize, action: NetAction) {
        let other = |id| {
            self.connections
                .iter()
                .find(|it| it[at] == id)
                .map(|it| it[1 - at])
        };
        match action {
            NetAction::Resolve(name) => {
                let addresses = Ok(vec![name.parse().unwrap()]);
                self.ends[at].handle(NetEvent::Resolved(name, addresses));
            }
            NetAction::Connect(id, ..) => {
                self.accepted += 1;
                let mut ids = [ConnectionId::accepted(self.accepted); 2];
                self.ends[1 - at].handle(NetEvent::Accepted(ids[0]));
                if let Some(address) = self.certified {
                    let certificate = PeerCertificate(Box::new(move |it| it == address));
                    self.ends[1 - at].handle(NetEvent::Certified(ids[0], certificate));
                }
                ids[at] = id;
                self.connections.push(ids);
            }
            NetAction::Send(id, bytes, number) => {
                if let Some(to) = other(id) {
                    self.ends[1 - at].handle(NetEvent::Received(to, bytes[..].into()));
                    number
                        .into_iter()
                        .for_each(|it| self.ends[at].handle(NetEvent::Sent(id, it)));
                }
            }
            NetAction::Close(id) => {
                if let Some(to) = other(id) {
                    self.ends[1 - at].handle(NetEvent::Closed(to, None));
                }
            }
            NetAction::Read(..) | NetAction::ReloadCertificates => {}
        }
    }

    fn run(&mut self, ticks: usize) {
        for at in [0, 1].repeat(ticks) {
            self.ends[at].tick(MAX_TRANSPORT_TICK, &|_| true);
            while let Some(event) = self.ends[at].next_event(&mut |_| true) {
                self.events[at].push(event);
            }
            for action in Vec::from_iter(self.ends[at].actions()) {
                self.carry_out(at, action);
            }
            self.ends[at].check_invariants();
        }
    }

    /// Sends frames from the first end, and returns those that arrive.
    fn send(&mut self, frames: &[Frame]) -> Vec<Frame> {
        frames
            .iter()
            .for_each(|it| self.ends[0].send(self.ids[1], it.clone()));
        self.run(8);
        let mut arrived = Vec::new();
        for event in self.events[1].drain(..) {
            if let TransportEvent::Frame(from, frame) = event {
                assert_eq!(from, self.ids[0]);
                arrived.extend(Some(frame).filter(|it| *it != Frame::Ping));
            }
        }
        arrived
    }
}

fn commands() -> Vec<Frame> {
    let frame = |it: usize| Frame::Commands(GroupId(2), vec![Bytes::from(vec![7; 3000 * it])]);
    (1..5).map(frame).collect()
}

#[test]
fn frames_arrive_once_and_in_their_order() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    assert_eq!(pair.send(&commands()), commands());
    assert_eq!(pair.send(&[]), []);
}

#[test]
fn a_host_of_another_cluster_gets_no_frames() {
    let mut pair = Pair::new([1, 2], [Features::ALL; 2]);
    assert_eq!(pair.send(&commands()), []);
    assert!(pair.ends[0].problems().count() > 0);
}

#[test]
fn a_host_that_a_recovery_has_excluded_is_refused_and_learns_it() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    assert_eq!(pair.send(&commands()), commands());
    pair.ends[1].set_fence(HostFence {
        id: 7,
        earlier: [].into(),
        remaining: [pair.ids[1]].into(),
        lost: [pair.ids[0]].into(),
    });
    // Without an address, the remaining host cannot pass its fence on.
    pair.ends[1].peers.clear();
    pair.run(4);
    pair.events[1].clear();
    assert_eq!(pair.send(&commands()), []);
    assert!(
        pair.events[0]
            .iter()
            .any(|it| matches!(it, TransportEvent::Outdated))
    );
    assert!(
        pair.ends[1].address(pair.ids[0]).is_none(),
        "it was admitted"
    );
}

#[test]
fn a_new_directory_stays_blank_if_another_new_one_calls() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    for end in &mut pair.ends {
        end.greeting.identity.plan.as_mut().unwrap().members.clear();
    }
    assert_eq!(pair.send(&commands()), []);
    assert!(pair.ends.iter().all(|it| it.fence_status().has_no_history));
}

#[test]
fn a_release_before_0_1_4_is_refused_in_both_directions() {
    let mut pair = Pair::new([1, 1], [Features::ALL, Features::OF_0_1_4]);
    assert_eq!(pair.send(&commands()), commands());
    let of_0_1_3 = serde_json::from_str("8388607").unwrap();
    for old in [Features::NONE, of_0_1_3] {
        for features in [[Features::ALL, old], [old, Features::ALL]] {
            let mut pair = Pair::new([1, 1], features);
            assert_eq!(pair.send(&commands()), []);
            let problem = pair.ends[0].problems().next().unwrap().to_string();
            assert!(problem.contains("Upgrade all hosts to 0.1.4"), "{problem}");
        }
    }
}

#[test]
fn a_release_before_0_1_4_gets_a_greeting_but_cannot_join() {
    for (features, may_join) in [(Features::OF_0_1_4, true), (Features::NONE, false)] {
        let mut pair = Pair::new([1, 1], [features, Features::ALL]);
        pair.ends[0].call("127.0.0.1:2".to_owned());
        pair.run(8);
        assert!(matches!(pair.events[0][..], [TransportEvent::Greeted(..)]));
        let mut events = pair.events[1].iter();
        assert_eq!(
            events.any(|it| matches!(it, TransportEvent::Candidate(..))),
            may_join
        );
    }
}

#[test]
fn a_late_greeting_of_an_earlier_run_changes_no_features() {
    for (earlier, current) in [
        (Features::OF_0_1_4, Features::ALL),
        (Features::ALL, Features::OF_0_1_4),
    ] {
        let mut pair = Pair::new([1, 1], [current, Features::ALL]);
        let mut late = pair.ends[0].hello(Purpose::Greet);
        late.features = earlier;
        pair.ends[0].start.count += 1;
        assert_eq!(pair.send(&commands()), commands());
        pair.ends[1].was_greeted(&late);
        assert_eq!(pair.ends[1].features.get(&pair.ids[0]), Some(&current));
    }
}

#[test]
fn a_lost_connection_is_reported_changes_the_epoch_and_is_replaced() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    pair.send(&commands());
    let (peer, epoch) = (pair.ids[1], pair.ends[0].epoch(pair.ids[1]));
    for ids in pair.connections.drain(..) {
        (0..2).for_each(|at| pair.ends[at].handle(NetEvent::Closed(ids[at], None)));
    }
    pair.run(4);
    assert!(
        pair.events[0]
            .iter()
            .any(|it| matches!(it, TransportEvent::Unreachable(id) if *id == peer))
    );
    assert_ne!(pair.ends[0].epoch(peer), epoch);

    assert_eq!(pair.send(&commands()), commands());
    assert!(
        pair.events[0]
            .iter()
            .any(|it| matches!(it, TransportEvent::Reachable(id) if *id == peer))
    );
}

#[test]
fn a_certificate_has_to_name_the_address_of_its_caller() {
    for (name, expected) in [("127.0.0.1:1", commands()), ("client:1", Vec::new())] {
        let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
        pair.certified = Some(name);
        assert_eq!(pair.send(&commands()), expected);
        let is_explained = pair.ends[0]
            .problems()
            .any(|it| it.to_string().contains("`advertise`"));
        assert_eq!(is_explained, expected.is_empty());
    }
}

#[test]
fn silent_connections_keep_no_member_out() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    while pair.accepted < 2 * pair.ends[1].connections.limits.accepted as u64 {
        pair.accepted += 1;
        pair.ends[1].handle(NetEvent::Accepted(ConnectionId::accepted(pair.accepted)));
    }
    assert_eq!(pair.send(&commands()), commands());
}

#[test]
fn a_misrouted_greeting_does_not_replace_the_advertised_address() {
    let mut pair = Pair::new([1, 1], [Features::ALL; 2]);
    let (end, other) = (&mut pair.ends[0], "127.0.0.1:2".to_owned());
    end.call(other.clone());
    let link = *end.roles.keys().next().unwrap();
    end.answered(link, other, HelloAnswer::Greeting(end.greeting.clone()));
    assert_eq!(end.hello(Purpose::Greet).address.unwrap(), "127.0.0.1:1");
}
