//! The ack requests and the receipts on the data channels, and the [`Budget`] of each peer.
//!
//! The budget limits the bytes that a peer has not yet covered by a receipt. A replica or a route
//! that has used up its allowance waits for its turn.
//!
//! A receipt is one byte in the opposite direction of its connection, where it waits behind no
//! frame. The periodic acknowledgement, which only shows that the link works, is the byte 0.

use std::time::{Duration, Instant};

use almadia::NodeId;

use super::channel::ChannelKind;
use super::{Peer, Role, Transport};
use crate::flow::{Budget, PathTimes, Resource, Sender};
use crate::membership::HostId;
use crate::status::problem::Bottleneck;

const RECEIPT: u8 = 1;
/// A receipt that has waited for the disk.
const LATE_RECEIPT: u8 = 2;

impl Peer {
    /// Adds an ack request to the data channel, if its link is open and one is due.
    /// `takes` is the method of `Budget` that decides whether one is due. Does nothing if the peer
    /// has no budget yet, or if `now` is `None`.
    pub(super) fn request_ack(
        &mut self,
        now: Option<Instant>,
        takes: fn(&mut Budget, Instant) -> bool,
    ) {
        let channel = &mut self.channels[ChannelKind::Data as usize];
        let (Some(budget), Some(now)) = (&mut self.budget, now) else {
            return;
        };
        if channel.is_open() && takes(budget, now) {
            channel.push_ack_request();
        }
    }

    /// Returns the send budget for this peer, and creates it on first use. It limits the senders
    /// only if receipts can be expected. `unit_bytes` is the smallest size of its window.
    fn budget(&mut self, unit_bytes: u64) -> &mut Budget {
        let budget = self.budget.get_or_insert_with(|| Budget::new(unit_bytes));
        budget.is_limited = self.channels[ChannelKind::Data as usize].expects_receipts();
        planted!(UnlimitedLinks => budget.is_limited = false);
        budget
    }
}

impl Transport {
    /// Returns the budget for the host of a replica.
    pub(crate) fn replica_budget(&mut self, to: NodeId) -> &mut Budget {
        self.budget(self.host_of(to))
    }

    /// Returns the send budget for a host, which limits the bytes in flight on its data channel.
    pub(crate) fn budget(&mut self, to: HostId) -> &mut Budget {
        self.peers
            .entry(self.resolve_host(to.member()))
            .or_default()
            .budget(self.connections.limits.window_bytes)
    }

    /// Returns the size of the commands that a sender may send now. Without a budget, only the size
    /// of the channel limits them.
    pub(crate) fn allowance(&mut self, to: HostId, sender: Sender) -> u64 {
        match self.budget(to).allowance(sender) {
            u64::MAX => self.room(to),
            bytes => bytes,
        }
    }

    /// Returns whether commands for a host need no early retry, because an event or a new epoch
    /// would show their loss. This holds for the own host, and for an open data channel.
    pub(crate) fn is_reliable(&self, to: HostId) -> bool {
        let to = self.resolve_host(to.member());
        to == self.identity().replica
            || self
                .peers
                .get(&to)
                .is_some_and(|it| it.channels[ChannelKind::Data as usize].is_open())
    }

    /// Returns a peer whose budget has room, and the sender that has its turn now. The caller lets
    /// it send, and must then call `end_turn` on the budget of that peer.
    pub(crate) fn begin_turn(&mut self) -> Option<(HostId, Sender)> {
        let mut wanted = self
            .peers
            .iter_mut()
            .filter(|(_, it)| it.budget.as_ref().is_some_and(Budget::has_senders));
        wanted.find_map(|(&id, peer)| {
            Some((
                id,
                peer.budget(self.connections.limits.window_bytes)
                    .begin_turn()?,
            ))
        })
    }

    /// Answers the ack requests that have arrived, unless their senders have to wait for the disk
    /// of this host. Delaying the receipts slows the senders down. A delayed receipt is marked as
    /// late, so that it is not taken for a slow link.
    pub(crate) fn send_receipts(&mut self, is_disk_busy: bool) {
        self.unanswered_links.retain(|link| {
            let Some(Role::Inbound(inbound)) = self.roles.get_mut(link) else {
                return false;
            };
            let receipt = if std::mem::replace(&mut inbound.has_waited, is_disk_busy) {
                LATE_RECEIPT
            } else {
                RECEIPT
            };
            if !is_disk_busy {
                self.connections.send(
                    *link,
                    vec![receipt; std::mem::take(&mut inbound.ack_requests)].into(),
                );
            }
            is_disk_busy
        });
    }

    /// Frees a part of the budget for each receipt among the bytes that a peer has sent back. The
    /// receipt for a probe (an ack request on an empty link) also measures the round trip, unless
    /// it has waited for the disk.
    pub(super) fn take_receipts(&mut self, from: HostId, answers: &[u8]) {
        let Some(now) = self.instant else {
            return;
        };
        for &answer in answers
            .iter()
            .filter(|&&it| it == RECEIPT || it == LATE_RECEIPT)
        {
            if let (Some(took), RECEIPT) = (self.budget(from).probe_time(now), answer) {
                self.note_round_trip(from, took);
            }
            self.budget(from).receive(answer == LATE_RECEIPT, now);
        }
    }

    /// Ticks the budget of each peer, and gives the snapshot transfers to this peer their share of
    /// the link. `Budget::tick` returns that share in bytes only while writes wait for the link.
    /// Otherwise the transfers are not limited by it.
    pub(super) fn tick_budgets(&mut self, tick: Duration) {
        for (&id, peer) in &mut self.peers {
            if let Some((budget, now)) = peer.budget.as_mut().zip(self.instant) {
                budget.release_carried(now + tick);
            }
            self.sending
                .share_link(id, peer.budget.as_mut().and_then(Budget::tick));
        }
    }

    /// Returns whether `snapshot_bytes_per_second` holds back the snapshots that this host sends.
    pub(crate) const fn is_at_snapshot_rate(&self) -> bool {
        self.sending.is_at_rate_limit()
    }

    fn budgets(&self) -> impl Iterator<Item = (HostId, &Budget)> {
        self.peers
            .iter()
            .filter_map(|(&id, it)| Some((id, it.budget.as_ref()?)))
    }

    /// Returns the round trip and the speed of the link to a peer, or `None` if it is not
    /// connected.
    pub(crate) fn link_times(&self, to: HostId) -> Option<PathTimes> {
        let peer = self.peers.get(&self.resolve_host(to.member()))?;
        let budget = peer.budget.as_ref()?;
        let latency = budget.round_trip().unwrap_or_default();
        let is_open = peer.channels[ChannelKind::Data as usize].is_open();
        is_open.then(|| PathTimes {
            latency,
            residual_time: budget.residual_time(),
            load: budget.busy_time(),
            byte_time: budget.byte_time(),
        })
    }

    /// Returns the longest round trip of [`link_times`](Self::link_times), or zero without a
    /// connected peer.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let links = self.peers.keys().filter_map(|&id| self.link_times(id));
        links.map(|it| it.latency).max().unwrap_or_default()
    }

    /// Returns the links and the disks of peers that are bottlenecks now, because senders wait for
    /// their budgets. With `do_callers_wait`, writes are waiting for admission on this host. A link
    /// whose latency shows a queue then counts too.
    pub(crate) fn full_resources(&self, do_callers_wait: bool) -> impl Iterator<Item = Resource> {
        self.budgets()
            .filter(move |(_, it)| it.is_full(do_callers_wait))
            .map(|(id, it)| Resource {
                bottleneck: if it.waits_for_disk() {
                    Bottleneck::Disk
                } else {
                    Bottleneck::Link
                },
                host: Some(id),
            })
    }
}
