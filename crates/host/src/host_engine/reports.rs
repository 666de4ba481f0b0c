//! The reports of leaders for admission control: their requests, their content and their delivery.

use std::time::Duration;

use super::Engine;
use super::admission::StreamKey;
use super::event::Destination;
use crate::flow::{FlowReport, LeaderTimes, PathTimes, ReportRequest};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, ROUTE};
use crate::transport::Frame;

impl Engine {
    /// Returns the times of the link to a host, or `None` if it is not connected. The own host
    /// takes no time.
    fn link_to(&self, host: HostId) -> Option<PathTimes> {
        if host == self.storage.me() {
            return Some(PathTimes::default());
        }
        let timeout = self.settings.election_timeout;
        let mut link = self.transport.link_times(host)?;
        link.latency = link.latency.min(timeout / 3);
        Some(link)
    }

    /// Returns the times in which a host stores an entry of a leader on this one.
    fn storing_times(&self, host: HostId) -> Option<PathTimes> {
        let (mut times, pace) = (self.link_to(host)?, &self.storage.pace);
        let sync_time = if host == self.storage.me() {
            times.byte_time = pace.byte_time();
            pace.sync_time()
        } else {
            // The disks of the others are probably like the own one.
            times.byte_time.per_mebibyte += pace.byte_time().per_mebibyte;
            self.flow.disks.sync_time(host, pace.sync_time())
        };
        if self.storage.window_room() == 0 {
            times.load = Duration::from_secs(1);
        }
        // The disk can have to finish an earlier write first.
        times.latency += 2 * sync_time.min(self.settings.election_timeout);
        Some(times)
    }

    /// Estimates the latency of a write without a queue, for calls without a report. A write on a
    /// follower needs two round trips, and each disk can have to finish an earlier write first.
    pub(super) fn default_latency(&self) -> Duration {
        let timeout = self.settings.election_timeout;
        let round_trip = self.transport.longest_round_trip();
        let sync_time = self.storage.pace.sync_time();
        2 * round_trip.min(timeout / 3) + 2 * sync_time.max(self.flow.disks.slowest()).min(timeout)
    }

    pub(super) fn ask_for_report(&mut self, id: GroupId, leader: HostId, request: ReportRequest) {
        if leader == self.storage.me() {
            self.answer_report_request(leader, id, request);
        } else {
            let frame = Frame::ReportRequest(id, request);
            self.transport.send(leader, frame);
        }
    }

    /// Reports to a flow on the host `from`, if this host leads the group.
    pub(super) fn answer_report_request(
        &mut self,
        from: HostId,
        id: GroupId,
        request: ReportRequest,
    ) {
        let Some(group) = self.groups.get(id).filter(|it| it.is_leader()) else {
            return;
        };
        let voters = group.members().incoming();
        let hosts = voters.iter().map(|&it| group.host_of(it));
        let running =
            hosts.filter(|&it| it == self.storage.me() || !self.neighbors.hosts.is_lost(it));
        let origin = if group.is_placed() {
            from.replica(ROUTE).0
        } else {
            from.0
        };
        let work = group.applier.times.lock();
        let times = LeaderTimes {
            voters: running.filter_map(|it| self.storing_times(it)).collect(),
            quorum: voters.len() / 2 + 1,
            reply: self.link_to(from).unwrap_or_default(),
            work: &work,
            origin,
            has_commits: group.has_disk,
        };
        let now = self.groups.now();
        let report = self.flow.reporter.report((id, from), request, &times, now);
        drop(work);
        if from == self.storage.me() {
            self.take_report(from, id, &report);
        } else {
            self.transport
                .send(from, Frame::FlowReport(id, Box::new(report)));
        }
    }

    /// Passes the report of a leader to the flows that call its group.
    pub(super) fn take_report(&mut self, leader: HostId, id: GroupId, report: &FlowReport) {
        let link = (leader, self.link_to(leader).unwrap_or_default());
        let control = &mut self.flow.admission.control;
        if report.flow.kind.is_read() {
            return control.take_report(StreamKey::Reads(id), link, report);
        }
        let local = self.groups.get(id).filter(|_| id != FIRST_GROUP);
        let target = local.map(|it| it.key());
        control.take_report(StreamKey::Writes(Destination::Placed(id)), link, report);
        if target.is_some() || id == FIRST_GROUP {
            control.take_report(StreamKey::Writes(Destination::Local(target)), link, report);
        }
    }
}
