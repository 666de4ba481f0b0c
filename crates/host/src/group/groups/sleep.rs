//! How sleeping groups learn of failures.
//!
//! A sleeping replica relies on other hosts. Each of them sends [`SleepSignal::NotLeading`] when
//! one of its replicas ends. That news fails to arrive only if the host falls silent, restarts or
//! loses frames. The last two change its epoch, which each keepalive contains. So this host
//! suspects another one whenever that falls silent, comes back, or shows another epoch.

use super::{Groups, current};
use crate::group::running::{RunningGroup, WakeReason};
use crate::log::GroupId;
use crate::membership::{HostId, Liveness};
use crate::transport::{Frame, SleepPoint, SleepSignal, Transport};

impl Groups {
    /// Processes a message of the sleep protocol: the leader falls asleep, another replica looks
    /// for a leader, or the sender does not lead. Returns whether to run the Ready loop at once, as
    /// `step` does.
    pub(crate) fn receive_sign(
        &mut self,
        (id, from): (GroupId, HostId),
        signal: SleepSignal,
        hosts: &Liveness,
        transport: &mut Transport,
    ) -> bool {
        if signal == SleepSignal::Awake && !self.get(id).is_some_and(RunningGroup::is_leader) {
            transport.send(from, Frame::SleepSignal(id, SleepSignal::NotLeading));
        }
        let Some(RunningGroup { raft, .. }) = current(&mut self.view.running, id, self.view.now)
        else {
            return false;
        };
        let may_sleep = self.scheduler.may_sleep(id);
        let from = raft.replica_on(from);
        let has_work = match signal {
            SleepSignal::Sleep(_, sleep_point) => {
                // The sleep point replaces the heartbeat that commits the last entries.
                let heartbeat = raft.heartbeat_in(from, sleep_point);
                let pool = &mut self.buffers.pool;
                let stepped = heartbeat.map(|it| raft.with_buffers(pool, |raft| raft.step(it)));
                if may_sleep {
                    raft.sleep_as_follower(from, sleep_point);
                }
                stepped.is_some_and(|it| self.check(id, it).is_some())
            }
            // A leader never sends this signal.
            SleepSignal::Awake => {
                raft.answer_awake(from)
                    || raft.replace_leader(from, hosts)
                    || may_sleep && raft.replace_lost_leader(hosts)
            }
            // If the sender was the leader, this replica looks for a new one. A sleeping leader
            // wakes if it has no quorum without the sender.
            SleepSignal::NotLeading => raft.replace_leader(from, hosts) || raft.suspect(from),
        };
        if matches!(signal, SleepSignal::Sleep(..)) {
            self.offer_results(id, transport);
            return has_work;
        }
        if has_work {
            self.touched.insert(id);
        }
        false
    }

    /// Wakes the sleeping groups that rely on `host`, because messages from this host may have been
    /// lost.
    ///
    /// `is_lost` means that the host is silent. If the host still answers, this also wakes the
    /// groups whose comparison of results with its replica is unfinished.
    pub(crate) fn suspect(&mut self, host: HostId, is_lost: bool) {
        for group in self.view.running.values_mut() {
            group.catch_up(self.view.now);
            let replica = group.raft.replica_on(host);
            let checks = group.checks.as_mut();
            // `is_open` means that a comparison with this replica is unfinished. `ask_once` plans
            // one report, unless one is due soon.
            let open = checks.filter(|it| !is_lost && it.is_open(replica));
            let compares = open.is_some_and(|it| it.ask_once(group.is_checking));
            group.is_checking |= compares;
            if group.raft.suspect(replica) || compares {
                self.scheduler.queue_to_wake(group, WakeReason::Host);
            }
        }
    }

    /// Wakes those groups that this host leads, and that another host should lead.
    pub(crate) fn wake_leaders(&mut self, has_successor: impl Fn(&RunningGroup) -> bool) {
        let leaders = self.view.running.values_mut().filter(|it| it.is_leader());
        for group in leaders.filter(|it| has_successor(it)) {
            group.catch_up(self.view.now);
            group.raft.wake();
            self.scheduler.queue_to_wake(group, WakeReason::Host);
        }
    }

    /// Wakes the leaders that have to hand over because this host is on probation.
    pub(crate) fn begin_probation(&mut self, hosts: &Liveness) {
        self.wake_leaders(|group| !group.raft.successors_for_probation(hosts).is_empty());
    }

    /// Wakes the local leaders of the groups that the host `to` should lead, so that they hand
    /// over. `is_wanted` selects these groups.
    ///
    /// A leader sleeps on if the replica on `to` lacks entries. That replica wakes the leader by
    /// itself, as soon as it is open.
    pub(crate) fn offer_leadership(&mut self, to: HostId, is_wanted: impl Fn(GroupId) -> bool) {
        self.wake_leaders(|group| {
            let node = group.raft.node();
            let replica = group.raft.replica_on(to);
            let lacks_entries = node
                .progress(replica)
                .is_some_and(|it| it.match_index() < node.last_log().index);
            !(lacks_entries && group.raft.is_asleep()) && is_wanted(group.id())
        });
    }

    /// Announces the term and the last index at which a leader sleeps, to the followers that sleep
    /// with it. This must follow its last heartbeats.
    pub(crate) fn announce_sleep(
        &self,
        id: GroupId,
        sleep_point: SleepPoint,
        transport: &mut Transport,
    ) {
        for &to in self
            .get(id)
            .map_or(&[][..], |it| it.raft.sleeping_followers())
        {
            transport.send_to_replica(
                to,
                Frame::SleepSignal(
                    id,
                    SleepSignal::Sleep(transport.epoch(transport.host_of(to)), sleep_point),
                ),
            );
        }
    }
}
