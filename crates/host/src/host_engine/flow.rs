//! The connections of [flow control](crate::flow) to the other parts.

use super::Engine;
use super::admission::AdmissionParts;
use crate::flow::{Bottlenecks, PeerDisks, ReportTable, Resource, Sender};
use crate::settings::Settings;
use crate::status::problem::Bottleneck;
use crate::tuning::ELECTION_TICKS;

pub(super) struct FlowParts {
    pub(super) admission: AdmissionParts,
    pub(super) reporter: ReportTable,
    pub(super) disks: PeerDisks,
    pub(super) bottlenecks: Bottlenecks,
}

impl FlowParts {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            admission: AdmissionParts::new(settings),
            reporter: ReportTable::default(),
            disks: PeerDisks::default(),
            bottlenecks: Bottlenecks::default(),
        }
    }
}

impl Engine {
    /// Lets the next sender that waits for the send budget of a link send its data.
    /// Returns false if no waiting sender can go on.
    pub(super) fn resume_waiting_sender(&mut self) -> bool {
        let Some((host, sender)) = self.transport.begin_turn() else {
            return false;
        };
        match sender {
            // The turn lets this sender pass the queue of the link until `end_turn`. Processing its
            // output sends the data.
            Sender::Replica(id) => {
                let weight = self.flow.reporter.weight(id, self.groups.now());
                self.transport.budget(host).weigh_turn(weight);
                self.process_group(id);
            }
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
            Sender::Answers(_) | Sender::Watches(_) | Sender::Results(_) => {
                (self.placement.replies).take_turn(host, sender, &mut self.transport)
            }
        }
        self.transport.budget(host).end_turn();
        true
    }

    /// Runs admission control, records which resources limit the calls, and compares the disks of
    /// the hosts.
    pub(super) fn tick_flow(&mut self) {
        self.compare_disks();
        let now = self.groups.now();
        if now % ELECTION_TICKS == 0 {
            self.flow.reporter.review(now);
        }
        let latency = self.default_latency();
        (self.flow.admission.control).set_default_latency(latency);
        let leaders = self.tick_admission().into_iter();
        let flow = &mut self.flow;
        let storage = &self.storage;
        let links = self.transport.full_resources(leaders.len() > 0);
        let leaders = leaders.map(|it| Resource {
            bottleneck: Bottleneck::Leader,
            host: Some(it).filter(|&it| it != storage.me()),
        });
        // The own disk is a bottleneck if its queue is full although it works.
        let disk =
            (storage.window_room() == 0 && storage.makes_progress()).then_some(Bottleneck::Disk);
        let answers_queries = |id| self.groups.get(id).is_some_and(|it| it.queries > 0);
        let is_machine_busy = self.groups.has_late_machine
            || flow.reporter.with_waiting_reads(now).any(answers_queries);
        let machine = is_machine_busy.then_some(Bottleneck::StateMachine);
        let own = disk.into_iter().chain(machine);
        let own = own.map(|bottleneck| Resource {
            bottleneck,
            host: None,
        });
        flow.bottlenecks.tick(own.chain(leaders).chain(links));
    }

    /// Updates which peers sync clearly faster or slower than this host. A peer that is no longer
    /// slower is offered its leaderships again.
    fn compare_disks(&mut self) {
        let disks = &mut self.flow.disks;
        let hosts = &mut self.neighbors.hosts;
        let own = self.storage.pace.sync_time();
        // Peers announce a slow disk, so their silence means a fast one.
        let announcing = || hosts.running().collect();
        hosts.faster = disks.faster(own, announcing, self.groups.now());
        for host in std::mem::replace(&mut hosts.slower, disks.slower(own)) {
            if !self.neighbors.hosts.is_host_slower(host) {
                self.offer_leadership(host);
            }
        }
    }
}
