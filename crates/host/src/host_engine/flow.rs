//! The connections of [flow control](crate::flow) to the other parts.

use bytes::Bytes;

use super::Engine;
use super::event::Destination;
use super::placement::PlacementParts;
use crate::error::WriteError;
use crate::event_log::LogLine;
use crate::flow::{
    AdmissionControl, Bottlenecks, Deadline, GroupState, PeerDisks, QueuedWrite, Resource, Sender,
    WriteSink,
};
use crate::group::Groups;
use crate::jobs::reply;

use crate::machine::{Caller, WRITE_BYTES};
use crate::membership::{FIRST_GROUP, Features};
use crate::settings::Settings;
use crate::status::problem::Bottleneck;
use crate::tuning::ELECTION_TICKS;

pub(super) struct FlowParts {
    pub(super) admission: AdmissionControl<Destination, CallerWrite>,
    pub(super) disks: PeerDisks,
    pub(super) bottlenecks: Bottlenecks,
}

impl FlowParts {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            admission: AdmissionControl::new(
                settings.limits.window_bytes,
                settings.election_timeout,
            ),
            disks: PeerDisks::default(),
            bottlenecks: Bottlenecks::default(),
        }
    }
}

pub(super) struct CallerWrite {
    command: Bytes,
    caller: Caller,
}

impl QueuedWrite for CallerWrite {
    /// Returns the size of the command, plus a fixed overhead for each write.
    fn cost_bytes(&self) -> u64 {
        (WRITE_BYTES + self.command.len()) as u64
    }

    fn deadline(&self) -> Deadline {
        self.caller.deadline
    }

    fn is_abandoned(&self) -> bool {
        self.caller.result.is_closed()
    }

    fn refuse(self, error: WriteError) {
        reply(self.caller.result, Err(error));
    }
}

/// The parts that take admitted writes.
struct Destinations<'a> {
    groups: &'a mut Groups,
    parts: &'a mut PlacementParts,
}

impl WriteSink<Destination, CallerWrite> for Destinations<'_> {
    /// Gives priority to the first group, which records the members of the cluster.
    fn goes_first(&self, to: Destination) -> bool {
        to.group() == FIRST_GROUP
    }

    /// Returns the leading host of a group, and the number of the oldest unfinished write to it.
    /// `None` if the group refuses writes.
    fn state(&self, to: Destination) -> Option<GroupState> {
        let Self { groups, parts } = self;
        planted!(AllAdmitted => return None);
        match to {
            Destination::Placed(id) => parts.router.state(id, &parts.catalog),
            Destination::Local(target) => {
                let group = groups
                    .get(to.group())
                    .filter(|it| target.is_none_or(|key| it.key() == key))?;
                let leader = group.leader().map(|it| group.host_of(it));
                Some(GroupState {
                    leader,
                    oldest: group.write_numbers()?.start,
                })
            }
        }
    }

    /// Passes an admitted write to the router or to the local replica. Returns the number that the
    /// next write will get.
    fn send(&mut self, to: Destination, CallerWrite { command, caller }: CallerWrite) -> u64 {
        let Self { groups, parts } = self;
        match to {
            Destination::Placed(id) => {
                parts
                    .router
                    .write(id, command, caller, &parts.catalog, groups.now())
            }
            Destination::Local(target) => groups.touch_target(target).map_or(0, |group| {
                group.write(command, caller);
                group.write_numbers().map_or(0, |it| it.end)
            }),
        }
    }
}

impl Engine {
    /// Passes a write to admission control, which sends it now, queues it, or sheds it.
    pub(super) fn admit(&mut self, to: Destination, command: Bytes, caller: Caller) {
        let now = self.groups.instant;
        let sink = &mut Destinations {
            groups: &mut self.groups,
            parts: &mut self.placement,
        };
        self.flow
            .admission
            .add(to, CallerWrite { command, caller }, sink, now);
    }

    /// Reports to admission control that writes to this group have completed, so that queued ones
    /// can follow.
    pub(super) fn writes_finished(&mut self, to: Destination) {
        // The health probes use this as evidence that the host serves writes.
        self.health.sampler.last_write = Some((to.group(), self.groups.now()));
        let now = self.groups.instant;
        let sink = &mut Destinations {
            groups: &mut self.groups,
            parts: &mut self.placement,
        };
        self.flow.admission.finished(to, sink, now);
    }

    /// Lets the next leader or route that waits for the send budget of a link send its data.
    /// Returns false if no waiting sender can go on.
    pub(super) fn resume_waiting_sender(&mut self) -> bool {
        let Some((host, sender)) = self.transport.begin_turn() else {
            return false;
        };
        match sender {
            // The turn lets this sender pass the queue of the link until `end_turn`. Processing its
            // output sends the data.
            Sender::Replica(id) => self.process_group(id),
            Sender::Route(id) => {
                let parts = &mut self.placement;
                parts.router.touch(id);
                parts.router.send(
                    &parts.catalog,
                    &self.groups,
                    &mut self.transport,
                    &mut parts.outbox,
                );
                // The router has put its messages into the outbox.
                self.follow_up_placement();
            }
        }
        self.transport.budget(host).end_turn();
        true
    }

    /// Estimates the latency of a write without load, from which admission control sizes its
    /// windows. Records which resources limit the writes. Also compares the disks of the hosts, and
    /// logs delayed writes once in each election timeout.
    pub(super) fn tick_flow(&mut self) {
        self.compare_disks();
        if self.groups.now() % ELECTION_TICKS == 0 {
            self.log_delays();
        }
        let flow = &mut self.flow;
        let storage = &self.storage;
        let timeout = self.settings.election_timeout;
        // A peer with an earlier release has no measured round trip, and counts with a quarter of
        // the timeout.
        let round_trip = self
            .transport
            .longest_round_trip(timeout / 4)
            .min(timeout / 3);
        // A write on a follower needs two round trips. Each disk can have to finish an earlier
        // write first.
        let base_latency = 2 * round_trip
            + 2 * storage
                .pace
                .sync_time()
                .max(flow.disks.slowest())
                .min(timeout);
        let now = self.groups.instant;
        let sink = &mut Destinations {
            groups: &mut self.groups,
            parts: &mut self.placement,
        };
        // These are the hosts of the working leaders for which writes wait.
        let leaders = flow.admission.tick(base_latency, sink, now).into_iter();
        let links = self.transport.full_resources(leaders.len() > 0);
        let leaders = leaders.map(|it| Resource {
            bottleneck: Bottleneck::Leader,
            host: Some(it).filter(|&it| it != storage.me()),
        });
        // The own disk is a bottleneck if its queue is full although it works.
        let disk =
            (storage.window_room() == 0 && storage.makes_progress()).then_some(Bottleneck::Disk);
        let own = disk.into_iter().chain(
            self.groups
                .has_late_machine
                .then_some(Bottleneck::StateMachine),
        );
        let own = own.map(|bottleneck| Resource {
            bottleneck,
            host: None,
        });
        flow.bottlenecks.tick(own.chain(leaders).chain(links));
    }

    /// Logs the groups whose writes admission control has delayed or shed since the last call.
    fn log_delays(&mut self) {
        for it in self.flow.admission.take_delays(self.groups.instant) {
            let line = match it.shed_writes {
                0 => LogLine::info("writers are slowed"),
                _ => LogLine::warn("writes are shed"),
            };
            let reason = match it.leader {
                Some(_) => "they arrive faster than their leader completes them",
                None => "the group has no leader",
            };

            self.settings.event_log.record_with(
                line.group(it.key.group()).host(it.leader).because(reason),
                &format_args!("{} wait, {} were shed", it.waiting_writes, it.shed_writes),
            );
        }
    }

    /// Updates which peers sync clearly faster or slower than this host. A peer that is no longer
    /// slower is offered its leaderships again.
    fn compare_disks(&mut self) {
        let disks = &mut self.flow.disks;
        let hosts = &mut self.neighbors.hosts;
        let own = self.storage.pace.sync_time();
        // Only peers with this feature announce a slow disk, so only their silence means a fast
        // one.
        let announcing = || {
            hosts
                .running()
                .filter(|&it| self.transport.all_have(&[it], Features::FLOW))
                .collect()
        };
        hosts.faster = disks.faster(own, announcing, self.groups.now());
        for host in std::mem::replace(&mut hosts.slower, disks.slower(own)) {
            if !self.neighbors.hosts.is_host_slower(host) {
                self.offer_leadership(host);
            }
        }
    }
}
