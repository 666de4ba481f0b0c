//! The paths to other hosts that carry keepalives, but no entries. A wrong MTU has this effect,
//! because only full packets are lost.
//!
//! If one channel to a peer stalls while the other one works, this host tests the path: it sends
//! padding on the data channel. If that channel stalls too, the path is blocked. This host then
//! exchanges no frames with the peer until padding gets through. So all other parts see a silent
//! host, and elect other leaders, route around it and replace its replicas.
//!
//! A snapshot that stalls also begins a test. The padding consists of pings.
//!
//! An idle cluster does not notice a wrong MTU. If all hosts have one, the first large write stops
//! the cluster until the operator corrects it.

use std::mem;
use std::time::Duration;

use super::channel::ChannelKind;
use super::{Peer, Role, Transport, TransportEvent};
use crate::membership::HostId;
use crate::status::problem::Problem;
use crate::tuning::{CONFIRM_TIMEOUT, PROBLEM_TIME};

/// The test of the path to one peer.
pub(super) struct PathTest {
    began: Duration,
    /// The time of the last sign that only small packets pass. A host that has stopped gives none.
    suspected: Duration,
    /// `None` until the path is blocked.
    problem: Option<Problem>,
}

impl Transport {
    /// Begins to test the path to a peer, unless a test runs. Does nothing for an unknown peer.
    /// `pad_if_testing_path` adds the padding with the next frame.
    pub(crate) fn test_path(&mut self, to: HostId) {
        planted!(PathUntested => return);
        if self.peers.contains_key(&to) && !self.path_tests.contains_key(&to) {
            let now = self.connections.now;
            let test = PathTest {
                began: now,
                suspected: now,
                problem: None,
            };
            self.path_tests.insert(to, test);
            self.channel(to, ChannelKind::Data).forget_padding();
        }
    }

    /// Returns whether a test has shown that large packets do not reach this peer.
    pub(super) fn is_blocked(&self, peer: HostId) -> bool {
        self.path_tests
            .get(&peer)
            .is_some_and(|it| it.problem.is_some())
    }

    /// Adds padding to the data channel during a test, once for each link. `send` calls this for
    /// each frame. A former member gets no frames, so its test ends.
    pub(super) fn pad_if_testing_path(&mut self, to: HostId) {
        if self.path_tests.contains_key(&to) {
            let now = self.connections.now;
            self.channel(to, ChannelKind::Data).pad(now);
        }
    }

    /// Records whether a link has ended by stalling while the other channel is open, which hints at
    /// a wrong MTU. Call this before the channel forgets the link. During a test, the stall of an
    /// open link also keeps the test from expiring.
    pub(super) fn note_possible_mtu_stall(&mut self, to: HostId, kind: ChannelKind) {
        let now = self.connections.now;
        let channel = self.channel(to, kind);
        let has_stalled = channel.has_stalled(now);
        let was_open = channel.is_open();
        let other = self.channel(to, kind.other());
        other.has_outlived_other |= has_stalled && other.is_open();
        if has_stalled && was_open {
            if let Some(test) = self.path_tests.get_mut(&to) {
                test.suspected = now;
            }
        }
    }

    /// Handles an acknowledgement on a channel. If the other channel has stalled meanwhile, this
    /// begins a test of the path, or blocks the path during a test. Acknowledged padding ends the
    /// test.
    pub(super) fn note_confirmation(&mut self, to: HostId, kind: ChannelKind) {
        let now = self.connections.now;
        let channel = self.channel(to, kind);
        channel.confirmed();
        let is_alone = mem::take(&mut channel.has_outlived_other);
        let has_passed = channel.has_carried_padding();
        match self.path_tests.get(&to) {
            None if is_alone => self.test_path(to),
            Some(_) if has_passed => self.end_test(to),
            Some(test)
                if is_alone
                    && kind == ChannelKind::Control
                    && now - test.began >= CONFIRM_TIMEOUT =>
            {
                self.block(to)
            }
            Some(_) | None => {}
        }
    }

    /// Marks the path to a peer as losing large packets. Closes the links for frames in both
    /// directions, and reports this to the engine.
    fn block(&mut self, to: HostId) {
        let now = self.connections.now;
        let address = self.address(to).cloned().unwrap_or_default();
        if let Some(test) = self.path_tests.get_mut(&to) {
            test.suspected = now;
            test.problem = Some(Problem::LargePacketsLost {
                address,
                member: None,
            });
        }
        for kind in [ChannelKind::Control, ChannelKind::Data] {
            if let Some(link) = self.channel(to, kind).link {
                self.connections.close(link);
            }
            self.channel(to, kind).failed(now);
            self.note_loss(to, kind);
        }
        self.close_links_from(to);
        self.events.push_back(TransportEvent::Blocked(to));
    }

    /// Ends the test of a path. If the path was blocked, frames flow again, and the peer is made to
    /// notice the loss.
    fn end_test(&mut self, to: HostId) {
        if self
            .path_tests
            .remove(&to)
            .is_some_and(|it| it.problem.is_some())
        {
            self.close_links_from(to);
            if self.channel(to, ChannelKind::Data).is_open() {
                self.note_working(to, ChannelKind::Data);
            }
        }
    }

    /// Closes the links on which a peer sends frames to this host, so that the peer notices that
    /// its frames were lost.
    pub(super) fn close_links_from(&mut self, peer: HostId) {
        for (&link, role) in &self.roles {
            if matches!(role, Role::Inbound(it) if it.from == peer) {
                self.connections.close(link);
            }
        }
    }

    /// Ends the tests that have had no sign of lost packets for `PROBLEM_TIME`, for example because
    /// the peer has stopped.
    pub(super) fn expire_path_tests(&mut self) {
        let now = self.connections.now;
        let old = self
            .path_tests
            .iter()
            .filter(|(_, test)| now - test.suspected > PROBLEM_TIME);
        for to in Vec::from_iter(old.map(|(&to, _)| to)) {
            self.end_test(to);
        }
    }

    /// Returns the peers whose frames this host drops, each with the reason: large packets are
    /// lost, or the peer accepts no connection.
    pub(super) fn blocked_paths(&self) -> impl Iterator<Item = (HostId, &Problem)> {
        // An error of TLS or DNS says more.
        let is_unexplained = |it: &Peer| {
            it.address
                .as_ref()
                .is_none_or(|it| self.connections.problem(it).is_none())
        };
        let one_way = self
            .peers
            .iter()
            .filter(move |(_, peer)| peer.one_way.is_heard && is_unexplained(peer))
            .filter_map(|(&to, peer)| Some((to, peer.one_way.problem.as_ref()?)));
        self.path_tests
            .iter()
            .filter_map(|(&to, it)| Some((to, it.problem.as_ref()?)))
            .chain(one_way)
    }
}
