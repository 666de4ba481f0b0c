//! How sleeping groups learn of failures.
//!
//! A sleeping replica relies on other hosts. Each of them sends [`Sign::NotLeading`] when one of its replicas ends. That news fails
//! to arrive only if the host falls silent, restarts or loses frames. The last two change its *epoch*, which each keepalive contains.
//! So this host doubts another one whenever that falls silent, comes back, or shows another epoch.

use almadia::NodeId;

use super::Engine;
use crate::group::running::{Line, RunningGroup};
use crate::storage::log::GroupId;
use crate::transport::wire::{Frame, Sign};

impl Engine {
    pub(super) fn receive_sign(&mut self, from: NodeId, id: GroupId, sign: Sign) {
        if let Sign::Sleep(epoch, _) = sign {
            self.note_epoch(from, epoch);
        }
        let not_leading = Frame::Sign(id, Sign::NotLeading);
        let Some(hosted) = self.groups.get_mut(&id) else {
            if sign == Sign::Awake {
                self.transport.send(from, not_leading);
            }
            return;
        };
        hosted.catch_up(self.ticks);
        let (may_sleep, hosts) = (self.timetable.may_sleep(id), &self.cluster.hosts);
        let (is_leader, group) = (hosted.is_leader(), &mut hosted.group);
        let from = group.replica_on(from);
        let has_work = match sign {
            Sign::Sleep(_, lull) => {
                if may_sleep {
                    group.sleep_as_follower(from, lull);
                }
                false
            }
            Sign::Awake => {
                if !is_leader {
                    self.transport.send(from, not_leading);
                }
                // A leader never sends this sign.
                group.answer_awake(from)
                    || group.replace_leader(from, hosts)
                    || may_sleep && group.replace_lost_leader(hosts)
            }
            Sign::NotLeading => group.replace_leader(from, hosts) || group.doubt(from),
        };
        if has_work {
            self.touched.insert(id);
        }
    }

    pub(super) fn note_epoch(&mut self, host: NodeId, epoch: u64) {
        if self.cluster.epochs.insert(host, epoch) != Some(epoch) {
            self.doubt(host);
        }
    }

    /// Wakes the groups that cannot sleep without this host, or that have results to compare with it.
    pub(super) fn doubt(&mut self, host: NodeId) {
        self.doubt_routes(host);
        let is_lost = self.cluster.hosts.is_lost(host);
        if self.placement.is_enabled && !is_lost {
            self.offer_leadership(host);
        }
        for (&id, hosted) in &mut self.groups {
            hosted.catch_up(self.ticks);
            let host = hosted.group.replica_on(host);
            let open = hosted
                .checks
                .as_mut()
                .filter(|it| !is_lost && it.is_open(host));
            let compares = open.is_some_and(|it| it.ask_once(hosted.is_checking));
            hosted.is_checking |= compares;
            if hosted.group.doubt(host) || compares {
                self.timetable.line_up(id, hosted, Line::Host);
            }
        }
    }

    /// Wakes the leaders of the groups that a host should lead, because it can do so again.
    pub(super) fn offer_leadership(&mut self, host: NodeId) {
        for (&id, hosted) in self.groups.iter_mut().filter(|it| it.1.is_leader()) {
            if self
                .placement
                .view
                .catalog
                .get(id.0)
                .is_some_and(|it| it.leader == host.get())
            {
                hosted.catch_up(self.ticks);
                hosted.group.wake();
                self.timetable.line_up(id, hosted, Line::Host);
            }
        }
    }

    /// Lets a leader sleep if it can, and tells its supporters. Returns whether it has done so.
    pub(super) fn try_sleep(&mut self, id: GroupId) -> bool {
        let hosted = self.groups.get_mut(&id).filter(|it| !it.is_retaining());
        let Some(lull) = hosted.and_then(|it| it.group.sleep_as_leader(&self.cluster.hosts)) else {
            return false;
        };
        self.work_of(id);
        for &to in self
            .groups
            .get(&id)
            .map_or(&[][..], |it| it.group.supporters())
        {
            let sign = Sign::Sleep(self.transport.epoch(to), lull);
            self.transport.send(to, Frame::Sign(id, sign));
        }
        true
    }

    /// Tells the other replicas of a group that this one has ended.
    pub(super) fn announce_end(&mut self, hosted: &RunningGroup) {
        let (id, node) = (hosted.key().group, hosted.group.node());
        for to in node.membership().members() {
            if to != node.id() {
                self.transport.send(to, Frame::Sign(id, Sign::NotLeading));
            }
        }
    }
}
