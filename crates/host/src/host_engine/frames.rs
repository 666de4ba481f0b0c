//! The reports of the transport, and the frames of other hosts.

use std::time::Duration;

use super::Engine;
use crate::cluster::admission;
use crate::health::announce_blocked;
use crate::log::GroupId;
use crate::membership::HostId;
use crate::status::State;
use crate::storage::{Written, write_fence, write_outdated};
use crate::transport::{Frame, SleepSignal, TransportEvent};

impl Engine {
    /// Returns the next event of the transport. The reconciler decides meanwhile which incoming
    /// snapshots may begin.
    fn next_event(&mut self) -> Option<TransportEvent> {
        let (catalog, reconciler) = (&self.placement.catalog, &mut self.placement.reconciler);
        let (groups, storage) = (&self.groups, &self.storage);
        self.transport
            .next_event(&mut |it| reconciler.accepts_snapshot(it, catalog, groups, storage))
    }

    /// Passes all pending events of the transport to the parts that handle them.
    pub(super) fn handle_transport_events(&mut self) {
        while let Some(report) = self.next_event() {
            let (groups, storage) = (&mut self.groups, &mut self.storage);
            let transport = &mut self.transport;
            match report {
                TransportEvent::Frame(from, frame) => self.receive(from, frame),
                TransportEvent::Greeted(address, greeting) => {
                    transport.review_own_settings(&self.settings);
                    let neighbors = &mut self.neighbors;
                    let now = groups.now();
                    match &mut self.bootstrap {
                        Some(bootstrap) => bootstrap.greeted(&address, *greeting, transport),
                        None => neighbors.greeted(address, greeting.identity, now, transport),
                    }
                    self.advance_bootstrap();
                }
                // A new host asks to join the cluster.
                TransportEvent::Candidate(replica, member) => {
                    admission::asked(replica, &member, groups, storage, transport);
                    self.advise(replica, &member);
                }
                // A peer has reported a new start or other features, which this host must remember
                // after a restart.
                TransportEvent::OthersChanged => {
                    storage.store_peer_records(&transport.starts, &transport.features)
                }
                // A peer has found that the directory of this host is an old copy. Several
                // connections can report this.
                TransportEvent::Outdated if self.life_cycle.failure() != Some(&State::Outdated) => {
                    planted!(OldCopy => continue);
                    planted!(OutdatedForgotten => (), else write_outdated(storage.report(Written::Nothing)));
                    self.life_cycle.fail_all(&State::Outdated, groups);
                }
                TransportEvent::Admitted => {
                    storage.metadata.first_attempt = None;
                    storage.store_metadata(Written::Nothing);
                }
                TransportEvent::Unreachable(host) => groups.unreachable(host),
                TransportEvent::Reachable(host) => {
                    // Frames may have been lost meanwhile, so the router looks again for the
                    // leaders on that host.
                    self.placement.router.suspect(host);
                    groups.reachable(host);
                }
                // Large packets do not reach this peer. The other members then test their paths
                // too.
                TransportEvent::Blocked(host) => {
                    announce_blocked(host, groups.member_ids(), transport)
                }
                TransportEvent::SnapshotSent(outcome) => groups.snapshot_sent(outcome),
                // The stream of a snapshot has kept the state machine of the group from being
                // closed.
                TransportEvent::StreamDropped(id) => groups.unpin(id),
                TransportEvent::SnapshotRefused(id) => groups.snapshot_refused(id, storage),
                // This host has learned the fence of an unsafe recovery from a peer, and must
                // persist it.
                TransportEvent::Fenced => {
                    write_fence(storage.report(Written::Nothing), transport.fence())
                }
                TransportEvent::Asked(link, request) => {
                    self.with_agent(|agent, _, _| agent.asked(link, &request))
                }
                TransportEvent::Replied(link, result) => self.agent.replied(link, result),
                TransportEvent::Outdated => {}
            }
        }
    }

    /// Passes a frame of another host to the part that handles it. Any frame shows that its sender
    /// is alive.
    fn receive(&mut self, from: HostId, frame: Frame) {
        self.neighbors.hosts.note_heard(from);
        // A peer has a new epoch when it has restarted, or has lost frames for this host.
        if let Frame::Epoch(epoch) | Frame::SleepSignal(_, SleepSignal::Sleep(epoch, _)) = frame {
            if self.neighbors.note_epoch(from, epoch) {
                self.suspect(from);
            }
        }
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let (transport, life_cycle) = (&mut self.transport, &mut self.life_cycle);
        let neighbors = &mut self.neighbors;
        match frame {
            // A removed host does not learn from the first group that it no longer needs this one.
            // Without that group, this host does not know who was removed.
            Frame::Message(id, message)
                if life_cycle.is_deleted(id)
                    && groups.first().is_some()
                    && !groups
                        .member_ids()
                        .contains(&HostId::of_member(message.from)) =>
            {
                transport.send_to_replica(message.from, Frame::Removed(id))
            }
            // Elections are ignored while a lease from before the restart may still last.
            Frame::Message(_, message) if self.inherited_lease.forbids(&message) => {}
            Frame::Message(id, message) => {
                // Entries are refused while the log has no room. `step` returns whether to process
                // the output at once.
                let is_accepted = self.compaction.accepts(id, &message, groups, storage);
                if is_accepted && groups.step(id, message, &neighbors.hosts) {
                    self.process_group(id);
                }
            }
            // A follower forwards these writes to its leader.
            Frame::Commands(id, commands) => {
                if let Some(group) = groups.touch(id) {
                    group.forward(commands);
                }
            }
            Frame::Candidate(id, replica, member) => {
                admission::candidate(id, replica, member, groups, transport)
            }
            Frame::Removed(id) => self.note_removal(id),
            Frame::Note(id, note) => self.receive_note(id, from, &note),
            Frame::Notes(notes) => {
                (notes.into_iter()).for_each(|(id, note)| self.receive_note(id, from, &note))
            }
            // The first group has removed this host, but this group still needs its vote.
            Frame::Needed(id, voters) => life_cycle.learn_needed(id, voters),
            Frame::Ineligible(id) => _ = groups.get_mut(id).map(|it| it.note_ineligible(from)),
            Frame::Alive(keepalive) => {
                let can_lead_again = neighbors.note_keepalive(from, keepalive);
                if can_lead_again {
                    self.offer_leadership(from);
                }
            }
            Frame::SleepSignal(id, signal) => {
                if groups.receive_sign((id, from), signal, &neighbors.hosts, transport) {
                    self.process_group(id);
                }
            }
            Frame::Relay(id, content) => self.receive_relay(from, id, &content),
            Frame::HealthCheck(content) => self.receive_health_message(from, &content),
            Frame::Clock(clock) => groups.clocks.note(from, clock, groups.instant),
            // The sender is saving a large state, and accepts only this number of bytes in a tick.
            Frame::Saving(id, bytes) => self.compaction.note_saving(id, from, bytes, groups.now()),
            Frame::SyncTime(micros) => {
                (self.flow.disks).note(from, Duration::from_micros(micros), groups.now())
            }
            // The replica of the sender has many entries to apply, so it should not lead.
            Frame::ApplyLag(id) => _ = groups.get_mut(id).map(|it| it.note_apply_lag(from)),
            Frame::ReportRequest(id, request) => self.answer_report_request(from, id, request),
            Frame::FlowReport(id, report) => self.take_report(from, id, &report),
            Frame::Epoch(_) | Frame::Ping | Frame::AckRequest => {}
        }
    }

    /// Passes a message of the consistency checks to a group. It can complete a verification.
    fn receive_note(&mut self, id: GroupId, from: HostId, note: &[u8]) {
        let (groups, parts) = (&mut self.groups, &mut self.placement);
        let (storage, transport) = (&mut self.storage, &mut self.transport);
        groups.receive_note((id, from), note, &self.neighbors.hosts, storage, transport);
        (parts.server).send_verifications(id, groups, &mut parts.outbox);
    }

    /// Acts on the news that this host is no longer a member of a cluster-wide group.
    fn note_removal(&mut self, id: GroupId) {
        let (groups, life_cycle) = (&mut self.groups, &mut self.life_cycle);
        if let Some(group) = groups.touch(id).filter(|it| !it.is_placed()) {
            group.removed();
        }
        // The group has dropped its requests. The next frame can already add this replica again.
        self.members.send(groups, life_cycle);
        self.placement.catalog.observe(groups, life_cycle);
        self.placement.catalog.send(groups);
    }

    /// Makes the routes and the sleeping groups check again what they assume about a host. Called
    /// when it has fallen silent, has come back, or may have missed frames.
    pub(super) fn suspect(&mut self, host: HostId) {
        self.placement.router.suspect(host);
        let is_lost = self.neighbors.hosts.is_lost(host);
        if !is_lost {
            self.offer_leadership(host);
        }
        self.groups.suspect(host, is_lost);
    }
}
