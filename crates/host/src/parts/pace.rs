//! The slower clock of idle groups, and the detection of failed hosts.
//!
//! The Raft node of an idle group gets only some of the ticks, so that thousands of idle groups cost little. But then the node
//! would notice the failure of its leader too late. So each host regularly sends a keepalive message to the other hosts. If these
//! messages from the host of a leader stop, the group gets every tick again.
//!
//! This code does not access the Raft nodes.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::placed::known_host;

/// The number of ticks in one election timeout.
pub(crate) const ELECTION_TICKS: u64 = 20;

/// A group becomes idle after this number of ticks without requests and without messages other than heartbeats.
const IDLE_AFTER: u64 = 60;

/// The Raft node of an idle group gets only one of this number of ticks.
const SLOWNESS: u64 = 10;

/// A host may have failed if no message from it has arrived for this number of ticks. A host with several groups sends a
/// keepalive message every [`ALIVE_TICKS`].
const SILENCE: u64 = 7;

/// The number of ticks between two keepalive messages of a host with several groups.
pub const ALIVE_TICKS: u32 = 2;

/// The clock speed of one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    busy_until: u64,
    /// A number that differs between groups, so that the nodes of idle groups get different ticks and do not all work at the same
    /// time.
    offset: u64,
}

impl Pace {
    pub(super) const fn new(offset: u64) -> Self {
        Self {
            busy_until: IDLE_AFTER,
            offset,
        }
    }

    /// Records a request or a message, so that the group is not idle for the next ticks.
    pub(super) const fn wake(&mut self, now: u64) {
        self.busy_until = now + IDLE_AFTER;
    }

    /// Returns whether the group is idle, because it has had no requests and no messages except heartbeats for some time.
    pub(super) const fn is_idle(&self, now: u64) -> bool {
        now > self.busy_until
    }

    /// Returns whether the Raft node of this group receives the current tick. `now` is the number of this tick. An idle group
    /// skips most ticks.
    pub(super) const fn is_due(&self, now: u64) -> bool {
        !self.is_idle(now) || now.wrapping_add(self.offset) % SLOWNESS == 0
    }

    /// Returns the number of ticks until the next one that an idle node receives.
    pub(super) const fn until_due(&self, now: u64) -> u64 {
        SLOWNESS - now.wrapping_add(self.offset) % SLOWNESS
    }
}

/// The information of a host about the other hosts: when the last message from each host arrived, and which disks are full.
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    now: u64,
    heard: BTreeMap<NodeId, u64>,
    /// The hosts whose disks are full.
    full: BTreeSet<NodeId>,
    /// The hosts that must not become leaders, because they are about to stop or their log does not work.
    unfit: BTreeSet<NodeId>,
}

impl Liveness {
    /// Records that a message from this host has arrived.
    pub fn heard(&mut self, host: NodeId) {
        self.heard.insert(host, self.now);
    }

    /// Advances the clock by one tick.
    pub const fn tick(&mut self) {
        self.now += 1;
    }

    /// Records whether the disk of a host is full.
    pub fn set_full(&mut self, host: NodeId, is_full: bool) {
        match is_full {
            true => self.full.insert(host),
            false => self.full.remove(&host),
        };
    }

    pub(crate) fn set_unfit(&mut self, host: NodeId, is_unfit: bool) {
        match is_unfit {
            true => self.unfit.insert(host),
            false => self.unfit.remove(&host),
        };
    }

    /// Forgets which hosts have reported a full disk, or that they must not lead.
    pub(crate) fn forget_conditions(&mut self) {
        self.full.clear();
        self.unfit.clear();
    }

    /// Returns the hosts that have reported something that keeps them from working as leaders.
    pub(crate) fn unable_to_lead(&self) -> impl Iterator<Item = NodeId> {
        self.full.union(&self.unfit).copied()
    }

    /// Returns the hosts that are not [lost](Self::is_lost).
    pub(crate) fn running(&self) -> impl Iterator<Item = NodeId> {
        self.heard.keys().copied().filter(|&it| !self.is_lost(it))
    }

    /// Returns whether a host has been silent for an election timeout, so that its groups need other leaders.
    pub(crate) fn is_lost(&self, host: NodeId) -> bool {
        self.silence(host) >= ELECTION_TICKS
    }

    /// Returns the number of ticks since the last message of a host, or since the start.
    pub(crate) fn silence(&self, host: NodeId) -> u64 {
        self.now - self.heard.get(&self.host_of(host)).unwrap_or(&0)
    }

    fn host_of(&self, replica: NodeId) -> NodeId {
        known_host(replica, |it| self.heard.contains_key(it))
    }

    /// Returns whether the disk of a host is full.
    #[must_use]
    pub fn is_full(&self, host: NodeId) -> bool {
        self.full.contains(&self.host_of(host))
    }

    /// Returns whether a host may have failed, because no message from it has arrived for some time.
    #[must_use]
    pub fn is_silent(&self, host: NodeId) -> bool {
        !self.was_heard(host, SILENCE)
    }

    /// Returns whether a message from this host has arrived within the last `ticks` ticks.
    #[must_use]
    pub fn was_heard(&self, host: NodeId, ticks: u64) -> bool {
        let heard = self.heard.get(&self.host_of(host));
        heard.is_some_and(|heard| self.now - heard < ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_group_gets_few_ticks() {
        let mut pace = Pace::new(3);
        pace.wake(100);
        let due = |from: u64| (from..from + 50).filter(|&now| pace.is_due(now)).count();
        assert_eq!(due(100), 50);
        assert_eq!(due(1000), 5);
    }

    #[test]
    fn a_silent_host_is_noticed() {
        let host = NodeId::new(1).expect("it is not zero");
        let mut liveness = Liveness::default();
        assert!(liveness.is_silent(host));
        liveness.heard(host);
        let ticks = (0..20).take_while(|_| {
            liveness.tick();
            !liveness.is_silent(host)
        });
        assert_eq!(ticks.count() as u64, SILENCE - 1);
    }
}
