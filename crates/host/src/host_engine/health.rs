//! The connections of the health checks to the other parts.

use super::Engine;
use super::event::CallerRequest;
use crate::event_log::LogLine;
use crate::health::local::Inspector;
use crate::health::serving::Prober;
use crate::health::{self, HealthOutbox, HealthRequest, Message, joining, stopping};
use crate::jobs::reply;
use crate::membership::{HostId, Member, Probation};
use crate::placement::machine::decode;
use crate::transport::report_undecodable;
use crate::tuning::PROBE_TICKS;

impl Engine {
    /// Serves a diagnostic request of an operator, such as whether a host can be stopped safely, or
    /// whether the replicas of a group agree.
    pub(super) fn serve_health_request(&mut self, request: HealthRequest) {
        let groups = &mut self.groups;
        let storage = &self.storage;
        let parts = &mut self.placement;
        let inspector = Inspector {
            life_cycle: &self.life_cycle,
            storage,
            catalog: &parts.catalog,
            reconciler: &parts.reconciler,
        };
        match request {
            // This host is no member. Dropping the request ends the call.
            HealthRequest::CollectReplicas(_)
                if groups.first().is_none_or(|it| it.is_removed())
                    || groups.member_ids().is_empty() => {}
            HealthRequest::CollectReplicas(caller) => {
                let calls = self.health.stop_checks.begin(
                    caller,
                    storage.me(),
                    groups,
                    parts.catalog.catalog().shared(),
                    &self.neighbors.hosts,
                    groups.is_host_eligible(storage),
                );
                health::send(calls, &mut self.transport);
            }
            HealthRequest::Inspect(scope, caller) => {
                reply(caller, inspector.inspect(scope, groups))
            }
            HealthRequest::ProbeStep(sample, last_responder, caller) => {
                let mut prober = Prober {
                    parts: inspector,
                    groups,
                    router: &mut parts.router,
                    hosts: &self.neighbors.hosts,
                    lag: &self.health.lag,
                };
                let sampler = &mut self.health.sampler;
                sampler.last_responder = last_responder.or(sampler.last_responder);
                reply(caller, prober.step(sample, sampler));
            }
            HealthRequest::Verify(id, caller) => {
                if let Some(key) = groups.get(id).map(|it| it.key()) {
                    self.call(CallerRequest::Verify(Some(key), caller));
                }
            }
        }
    }

    /// Handles a message of another host about the health of the cluster: partial partitions,
    /// zones, stop checks or the lag of the catalog.
    pub(super) fn receive_health_message(&mut self, from: HostId, content: &[u8]) {
        let groups = &self.groups;
        let hosts = &self.neighbors.hosts;
        let part = &mut self.health;
        let me = self.storage.me();
        let now = groups.now();
        let mut outbox = HealthOutbox::new();
        match decode(content) {
            Some(Message::Probe(it)) => {
                outbox.extend(part.partitions.probed((from, it), me, hosts, now))
            }
            Some(Message::PartialPartitions(others)) => {
                part.partitions.note_announcement(from, others, now)
            }
            // Large packets get lost between the sender and `other`, so this host tests its own
            // paths to both.
            Some(Message::Blocked(other)) => {
                let ends = other.non_zero().into_iter().chain([from]);
                ends.for_each(|it| self.transport.test_path(it));
            }
            Some(Message::Zone(zone)) => part.voters.note_zone(from, zone),
            Some(Message::ListReplicas(rpc_id)) => {
                let is_host_healthy = groups.is_host_eligible(&self.storage);
                outbox = stopping::answer(from, rpc_id, groups, hosts, is_host_healthy);
            }
            Some(Message::Replicas(rpc_id, replicas, parts)) => {
                outbox = part.stop_checks.receive(rpc_id, replicas, parts)
            }
            // The cluster does not want this new host under its name. See `advise`.
            Some(Message::Vacancies(name, silent)) => {
                self.groups.advice = Some((joining::explain(&name, &silent), now))
            }
            Some(Message::NameTaken(name, address)) => {
                self.groups.advice = Some((joining::explain_taken(&name, &address), now))
            }
            Some(Message::Probation(probation)) => self.accept_probation(from, probation),
            // The sender checks whether its copy of the catalog lags. Only a host that is ahead
            // answers.
            Some(Message::CatalogAt(index)) => {
                let own = self.placement.catalog.catalog().index();
                if own > index {
                    outbox.push((from, Message::CatalogAhead(own)));
                }
            }
            Some(Message::CatalogAhead(index)) => part.lag.note_host_ahead(from, index, now),
            None => report_undecodable("checkup", Some(from)),
        }
        health::send(outbox, &mut self.transport);
    }

    /// Answers a host that asks to join under an unwanted name with the names of the silent
    /// members, which it may be meant to replace. Also informs one whose name a running member has.
    pub(super) fn advise(&mut self, host: HostId, member: &Member) {
        let (groups, hosts, transport) = (&self.groups, &self.neighbors.hosts, &self.transport);
        let duplicates = &mut self.health.duplicate_names;
        let taken = duplicates.note_request(host, member, groups, hosts, transport);
        let advice = taken.or_else(|| joining::advice(member, groups, hosts, transport));
        let message = host.non_zero().zip(advice);
        health::send(Vec::from_iter(message), &mut self.transport);
    }

    /// Counts the failures of the other members, and informs those on probation. Gives the leaders
    /// back to those whose probation has ended.
    pub(super) fn review_probations(&mut self) {
        let mut others = self.groups.member_ids();
        // Only members get keepalives. To any other host, all members would seem to flap.
        let is_member = self.groups.first().is_some_and(|it| it.is_member());
        others.retain(|&it| is_member && it != self.storage.me());
        let hosts = &mut self.neighbors.hosts;
        let max_ticks = self.settings.limits.probation_ticks;
        let released = hosts.review_probations(&others, &self.transport.starts, max_ticks);
        let now = hosts.now();
        let mut outbox = HealthOutbox::new();
        // The message is repeated, because it can get lost, and a restart forgets it.
        if now % PROBE_TICKS == 0 {
            for (host, probation) in hosts.probations.others(now) {
                outbox.push((host, Message::Probation(probation)));
            }
        }
        health::send(outbox, &mut self.transport);
        for host in released {
            self.offer_leadership(host);
        }
    }

    /// Records that `judge` has put this host on probation. Ignores a judge that is no member, such
    /// as a host that has missed its removal.
    fn accept_probation(&mut self, judge: HostId, probation: Probation) {
        if !self.groups.member_ids().contains(&judge) {
            return;
        }
        let now = self.neighbors.hosts.now();
        let probations = &mut self.neighbors.hosts.probations;
        let is_new = !probations.has_own();
        probations.note_own(probation, self.settings.limits.probation_ticks, now);
        if is_new {
            let line = LogLine::warn("this host gets no leaders for a while")
                .host(judge)
                .because("the peer has seen it fail repeatedly");
            let details = format!("{} failures", probation.failures);
            self.settings.event_log.record_with(line, &details);
            self.groups.begin_probation(&self.neighbors.hosts);
        }
    }

    /// Advances the running stop checks. Every `PROBE_TICKS`, also looks for partial partitions, a
    /// lagging catalog and a wrong number of voters.
    pub(super) fn tick_health_checks(&mut self) {
        let groups = &mut self.groups;
        let hosts = &mut self.neighbors.hosts;
        let part = &mut self.health;
        let me = self.storage.me();
        let now = groups.now();
        health::send(part.stop_checks.tick(), &mut self.transport);
        if now % PROBE_TICKS != 0 {
            return;
        }
        part.duplicate_names.expire(now);
        let earlier = hosts.partitions().clone();
        let mut others = groups.member_ids();
        others.retain(|&it| it != me);
        let mut outbox = part.partitions.tick(me, &others, hosts, now);
        // With other partitions, another replica may be the better leader, and a sleeping leader
        // would not notice.
        if *hosts.partitions() != earlier {
            groups.wake_leaders(|_| true);
        }
        let copy = &mut self.placement.catalog;
        part.lag.tick(copy, groups, hosts, &mut outbox);
        let is_host_healthy = groups.is_host_eligible(&self.storage);
        if let Some(change) = part
            .voters
            .tick(groups, hosts, is_host_healthy, &mut outbox)
        {
            self.members.request_once(change);
        }
        health::send(outbox, &mut self.transport);
    }
}
