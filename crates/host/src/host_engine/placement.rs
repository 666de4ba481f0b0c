//! The connections between the parts that serve placed groups.
//!
//! A placed group (a shard) has replicas on only some hosts. The catalog is the Raft group that records them, and the reconciler makes the
//! local replicas match it. The router sends calls to the leaders as `Relay` messages, and the server answers them there. The meter
//! measures sizes and loads, and a survey asks all hosts for the status of their replicas.

use std::mem;
use std::sync::Arc;

use super::Engine;
use super::event::Destination;
use crate::cluster::OwnRequest;
use crate::group::GroupsView;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::membership::{CATALOG, Features, HostId};
use crate::placement::collector::ResponsePart;
use crate::placement::machine::{decode, encode};
use crate::placement::{
    Announcer, BackupToken, CatalogCopy, Coordinator, Kinds, Leaderships, LocalRead, Meter, Order,
    PlacedReplica, PlacementError, PlacementRequest, Reconciler, ReconcilerContext, Relay,
    RelayOutbox, Retirements, Router, Server, StatusCollector, Transactions, collector,
    local_replicas, read_replica_metadata,
};
use crate::status::published::Published;
use crate::storage::Storage;
use crate::transport::{Transport, report_undecodable};

pub(super) struct PlacementParts {
    pub(super) catalog: CatalogCopy,
    pub(super) coordinator: Coordinator,
    pub(super) reconciler: Reconciler,
    pub(super) router: Router,
    pub(super) server: Server,
    pub(super) transactions: Transactions,
    pub(super) collector: StatusCollector,
    retirements: Retirements,
    pub(super) meter: Meter,
    pub(super) announcer: Announcer,
    pub(super) leaderships: Leaderships,
    /// The messages of these parts. Between two events, it contains only those of this host to itself.
    pub(super) outbox: RelayOutbox,
    loopback: Vec<(GroupId, Relay)>,
}

impl PlacementParts {
    pub(super) fn new(storage: &Storage, published: Arc<Published>) -> Self {
        Self {
            catalog: CatalogCopy::new(storage, published),
            coordinator: Coordinator::default(),
            reconciler: Reconciler::default(),
            router: Router::new(storage.me(), storage.metadata.starts),
            server: Server::default(),
            transactions: Transactions::default(),
            collector: StatusCollector::new(storage.metadata.starts),
            meter: Meter::new(),
            retirements: Retirements::default(),
            announcer: Announcer::default(),
            leaderships: Leaderships::default(),
            outbox: RelayOutbox::new(),
            loopback: Vec::new(),
        }
    }

    /// Returns whether another round is needed, because the router has work or this host has messages for itself.
    pub(super) fn has_work(&self) -> bool {
        self.catalog.is_enabled() && (self.router.has_work() || !self.loopback.is_empty())
    }
}

/// Returns whether the catalog may record sizes and loads for balancing, which every member must understand. A lost member announces no
/// features, so it is enough that the catalog already uses them.
fn may_weigh(catalog: &CatalogCopy, groups: &GroupsView, transport: &Transport) -> bool {
    catalog.catalog().uses_weights() || groups.all_members_have(Features::BALANCE, transport)
}

impl Engine {
    /// Sets the kinds of placed groups. Call this before the engine runs.
    pub fn set_kinds(&mut self, kinds: Kinds) {
        self.placement.reconciler.kinds = kinds;
    }

    pub(crate) fn kinds(&self) -> Kinds {
        self.placement.reconciler.kinds.clone()
    }

    /// Returns the running replica of a placed group, or those of all groups.
    pub fn placed_replicas(&self, of: Option<u64>) -> impl Iterator<Item = PlacedReplica> {
        collector::placed_replicas(
            of.map(GroupId),
            &self.placement.reconciler,
            &self.groups,
            &self.storage,
        )
    }

    /// Returns the placed replica of a group whose data the directory contains, even if it does not run.
    #[must_use]
    pub fn stored_replica(&self, group: u64) -> Option<u64> {
        read_replica_metadata(&self.storage.log(GroupId(group))).map(|it| it.replica.0)
    }

    /// Returns the number of groups for which the log uses memory.
    #[must_use]
    pub fn indexed_groups(&self) -> usize {
        self.storage.log(CATALOG).indexed_groups()
    }

    /// Describes the replica of the catalog, which has no handle.
    #[must_use]
    pub fn describe_catalog(&self) -> Option<String> {
        self.placement.catalog.describe(&self.groups)
    }

    /// Returns how often the catalog has caught up from a snapshot since the start.
    #[must_use]
    pub const fn catalog_snapshots(&self) -> u64 {
        self.placement.catalog.snapshots
    }

    /// Returns the size of the records in a snapshot of the catalog, in bytes.
    #[must_use]
    pub fn catalog_bytes(&self) -> usize {
        self.placement.catalog.size_bytes()
    }

    /// Serves a request of a handle about placed groups (shards) or their catalog.
    pub(super) fn serve_placement_request(&mut self, request: PlacementRequest) {
        let (now, groups, parts) = (self.groups.now(), &mut self.groups, &mut self.placement);
        let (catalog, reconciler) = (&mut parts.catalog, &mut parts.reconciler);
        let (router, collector, outbox) =
            (&mut parts.router, &mut parts.collector, &mut parts.outbox);
        match request {
            PlacementRequest::Enable(caller) if groups.wanted().roles().has_placement => {
                reply(caller, Ok(()))
            }
            PlacementRequest::Enable(caller)
                if groups.all_members_have(Features::PLACEMENT, &self.transport) =>
            {
                let refusal = PlacementError::IdsInUse;
                let answer = |is_done: bool| reply(caller, is_done.then_some(()).ok_or(refusal));
                self.members.request(OwnRequest::Enable(Box::new(answer)));
            }
            PlacementRequest::Enable(caller) => reply(caller, Err(PlacementError::NeedsUpgrade)),
            PlacementRequest::Read(reader) => {
                if let Some(group) = groups.touch(CATALOG) {
                    group.read(true, reader);
                }
            }
            PlacementRequest::Watch(watcher) => catalog.watch(watcher, now, groups),
            // Members with an earlier release do not know the field `kept`, so the result of the recovery omits it.
            PlacementRequest::Order(Order::AmendUnfenced(mut amendment), caller)
                if !groups.all_members_have(Features::KEPT_ENTRY, &self.transport) =>
            {
                amendment.groups.iter_mut().for_each(|it| it.kept = None);
                catalog.order(Order::AmendUnfenced(amendment), caller);
            }
            PlacementRequest::Order(Order::Balance(_), caller)
                if !may_weigh(catalog, groups, &self.transport) =>
            {
                reply(caller, Err(PlacementError::NeedsUpgrade))
            }
            PlacementRequest::Order(order, caller) => catalog.order(order, caller),
            PlacementRequest::Restore(order, backup, restorer, caller) => {
                // The backup stays on this host. The catalog records only the ticket, by which the new replica finds it.
                let ticket = BackupToken(self.random.id());
                reconciler.keep_backup(ticket, backup, restorer);
                catalog.order(order(self.storage.me(), ticket), caller);
            }
            PlacementRequest::CanReserve(caller) => reply(
                caller,
                groups.all_members_have(Features::RESTORES, &self.transport),
            ),
            PlacementRequest::Adopt(about, id, caller) => {
                if let Some(group) = groups.get(id) {
                    catalog.adopt(about, group, caller);
                }
            }
            PlacementRequest::Status(of, caller) => {
                let is_known = groups.all_members_have(Features::WATCHES, &self.transport);
                collector.begin((of, is_known, caller), catalog, outbox)
            }
            PlacementRequest::Report(about, caller) => collector.report(about, caller, catalog),
            PlacementRequest::Announce(runner) => parts.announcer.add(runner, reconciler, groups),
            // The caller waits until these hosts no longer use the dropped replicas of a group.
            PlacementRequest::Retire(id, hosts, caller) => parts.retirements.begin(
                (id, hosts, caller),
                catalog,
                &self.neighbors.hosts,
                &self.storage,
            ),
            // A job reads from the backup whether its group runs no timers and no effects.
            PlacementRequest::IsInert(backup, caller) => collector.read_inert_flag(backup, caller),
            // A caller has given up, so the leader need not hold its request any longer.
            PlacementRequest::Cancel(id) => router.cancel(id, now),
            PlacementRequest::Locals(caller) => reply(caller, local_replicas(reconciler, groups)),
            PlacementRequest::Number(caller) => reply(caller, self.random.id()),
            PlacementRequest::Ask(id, question, caller) => {
                router.ask(id, question, caller, catalog, now)
            }
        }
    }

    /// Begins a read of the replica of a placed group on this host, without routing it to another host.
    pub(super) fn read_local(&mut self, read: LocalRead) {
        let (parts, groups) = (&mut self.placement, &mut self.groups);
        if parts.retirements.delays_calls(read.group, &parts.catalog) {
            return read.retry_later();
        }
        // Only a fenced read counts as load. Other local reads would not move with the leader.
        parts
            .meter
            .count_reads(read.group, read.must_lead.into(), groups);
        read.begin(
            self.storage.me(),
            &parts.catalog,
            &parts.reconciler,
            &parts.router,
            groups,
        );
    }

    pub(super) fn receive_relay(&mut self, from: HostId, id: GroupId, content: &[u8]) {
        match decode(content) {
            Some(relay) => self.handle_relay(from, id, relay),
            None => report_undecodable("relay", Some(from)),
        }
    }

    /// Handles a message about the placed group `id`, such as routed calls, their results or a status survey. `from` can be this host
    /// itself.
    fn handle_relay(&mut self, from: HostId, id: GroupId, relay: Relay) {
        let (parts, groups, hosts) = (&mut self.placement, &mut self.groups, &self.neighbors.hosts);
        let (reconciler, collector) = (&parts.reconciler, &mut parts.collector);
        let (server, outbox) = (&mut parts.server, &mut parts.outbox);
        // The list of the replicas that make no progress precedes the answer.
        if let Relay::Status(ticket) | Relay::Describe(ticket) = relay {
            let found = reconciler.stalled((id, ticket), &parts.catalog, groups, &self.life_cycle);
            outbox.extend(found.map(|it| (from, id, it)));
        }
        // The answered callers will probably write again, and a round can pause for them. That would delay any other busy group.
        if let (Relay::Results(results), Some(_)) = (&relay, groups.only_busy()) {
            self.linger.answered(results.len(), groups.instant);
        }
        match relay {
            Relay::Calls(replica, commands, questions) => {
                if parts.retirements.delays_calls(id, &parts.catalog)
                    && server.delay((from, id, replica), reconciler, groups)
                {
                    return;
                }
                let reads = questions.iter().filter(|it| it.1.is_query()).count();
                parts.meter.count_reads(id, reads, groups);
                let calls = (commands, questions);
                let requests = server.serve((from, id, replica), calls, reconciler, groups, outbox);
                requests.and_then(|it| parts.transactions.add(id, it, reconciler, groups));
            }
            Relay::Retire(ticket, index) => {
                parts
                    .retirements
                    .asked((from, ticket), (id, index), groups.now())
            }
            Relay::Retired(ticket) => parts.retirements.answered(ticket),
            // The leader keeps large results of writes of this host. The reply lets it drop those that have arrived.
            Relay::Keeps(replica) => {
                outbox.push_back((from, id, parts.router.release_results(id, replica)))
            }
            Relay::Cancel(rpc_ids) => server.cancel((from, id), &rpc_ids),
            Relay::Status(ticket) => {
                let survey = (from, ticket, self.storage.log(id));
                let others = (hosts, &self.transport, &parts.catalog);
                collector.answer(survey, reconciler, groups, others);
            }
            Relay::Describe(ticket) => {
                let others = (hosts, &self.transport, &parts.catalog);
                collector.describe((from, ticket, id), reconciler, groups, others, outbox);
            }
            Relay::Summaries(ticket, summaries) => {
                collector.receive(ticket, ResponsePart::Summaries(summaries), outbox)
            }
            Relay::Stalled(ticket, replicas) => {
                collector.receive(ticket, ResponsePart::Stalled(replicas), outbox)
            }
            Relay::Via(origin, to, content) if to == self.storage.me() => match decode(&content) {
                None | Some(Relay::Via(..)) => report_undecodable("relay", origin.non_zero()),
                Some(relay) => self.handle_relay(origin, id, relay),
            },
            // This host is the third one between two that cannot reach each other. It forwards only what comes directly from its origin.
            Relay::Via(origin, to, _) => {
                if let Some(to) = to.non_zero().filter(|_| origin == from) {
                    self.transport.send(to, relay.to_frame(id));
                }
            }
            Relay::Results(_) => {
                parts.router.receive(id, relay, groups.now());
                self.writes_finished(Destination::Placed(id));
            }
            Relay::Leads(_) | Relay::Dropped(_) | Relay::Answer(..) | Relay::LongPolling(..) => {
                parts.router.receive(id, relay, groups.now())
            }
        }
    }

    /// Passes the changed records of the catalog to the parts that depend on them, and sends the queued messages. A message for an
    /// unreachable host also goes through a third host, in case of a partial partition.
    pub(super) fn follow_up_placement(&mut self) {
        let placement = &mut self.placement;
        // This passes the received results to their callers.
        placement.router.deliver();
        placement.catalog.observe(&self.groups, &self.life_cycle);
        for id in mem::take(&mut placement.catalog.changed) {
            placement.reconciler.due.insert(id);
            placement.router.touch(id);
            (placement.leaderships).review(id, &placement.catalog, &self.groups);
            placement.meter.changed(id, 0, &self.groups);
            placement
                .coordinator
                .record_changed(id, &placement.catalog, self.groups.now());
        }
        let now = self.groups.now();
        placement.retirements.follow(&mut placement.catalog, now);
        // The hosts that have called meanwhile learn of the leader.
        for id in placement.retirements.resumed.drain(..) {
            (placement.server).make_clients_retry(id, &self.groups, &mut placement.outbox);
        }
        while let Some((host, id, relay)) = placement.outbox.pop_front() {
            let me = self.storage.me();
            let Some(to) = host.non_zero().filter(|_| host != me) else {
                placement.loopback.push((id, relay));
                continue;
            };
            if let Some(other) = self.neighbors.hosts.relay_for(to) {
                let relay = Relay::Via(me, host, encode(&relay).into());
                self.transport.send(other, relay.to_frame(id));
            }
            self.transport.send(to, relay.to_frame(id));
        }
    }

    /// Matches the local replicas to the catalog, sends routed calls, and delivers the messages of this host to itself. Runs in each
    /// round before the groups work, so that they see the new requests.
    pub(super) fn placement_round(&mut self) {
        let parts = &mut self.placement;
        let (catalog, reconciler) = (&mut parts.catalog, &mut parts.reconciler);
        let (groups, life_cycle, storage) =
            (&mut self.groups, &mut self.life_cycle, &mut self.storage);
        let local = &mut ReconcilerContext {
            catalog,
            groups,
            life_cycle,
            storage,
        };
        reconciler.review(local);
        parts.retirements.lead(local, &self.neighbors.hosts);
        parts
            .retirements
            .advance(local, reconciler, &self.transport, &mut parts.outbox);
        // These groups may run effects from now on, so the runners of effects have to learn of them.
        for id in mem::take(&mut reconciler.activated) {
            parts.announcer.applied(id, reconciler, groups);
        }
        // These are commands for the first group, which records adoptions.
        for change in reconciler.requests.drain(..) {
            self.members.request_once(change);
        }
        catalog.send(groups);
        let (transport, outbox) = (&mut self.transport, &mut parts.outbox);
        parts.router.send(catalog, groups, transport, outbox);
        self.follow_up();
        for (id, relay) in mem::take(&mut self.placement.loopback) {
            // These messages about dropped replicas can give `retirements.advance` above further work.
            self.needs_round |= matches!(relay, Relay::Retire(..) | Relay::Retired(_));
            self.handle_relay(self.storage.me(), id, relay);
        }
        self.placement.router.deliver();
    }

    /// Runs the periodic work of the parts for placed groups, and opens the replica of the catalog if that is due. The watchers are calls
    /// that wait for a condition of the catalog. They run even without placement.
    pub(super) fn tick_placement(&mut self) {
        let (parts, groups, storage) = (&mut self.placement, &mut self.groups, &mut self.storage);
        let (catalog, hosts, now) = (&mut parts.catalog, &self.neighbors.hosts, groups.now());
        if catalog.is_enabled() {
            if let Some(request) = catalog.next_opening(now) {
                self.life_cycle.open(request, groups, storage);
            }
            parts.reconciler.review_versions(catalog, groups, storage);
            // The coordinator runs the planner, and returns the commands that end the drains of removed members.
            for change in parts.coordinator.tick(
                catalog,
                &parts.reconciler,
                (hosts, &self.transport),
                groups,
                storage,
            ) {
                self.members.request_once(change);
            }
            parts
                .reconciler
                .tick(groups, storage, &self.transport.arriving());
            let is_full = |host: HostId| match host == storage.me() {
                true => storage.is_disk_full(),
                false => host.non_zero().is_some_and(|it| hosts.is_host_full(it)),
            };
            parts.router.tick(catalog, is_full, &self.transport, now);
            // On a full disk, the catalog needs its reserve for the commands that free the space.
            let may_report = |it: &CatalogCopy| {
                may_weigh(it, groups, &self.transport) && !it.storing_hosts().any(is_full)
            };
            parts
                .meter
                .tick(may_report, catalog, &parts.reconciler, groups);
            // These four ticks mainly enforce the timeouts of their requests.
            parts.server.tick(groups, &mut parts.outbox);
            parts.transactions.tick(groups);
            parts.retirements.tick(groups);
            parts
                .collector
                .tick(&parts.reconciler, groups, &mut parts.outbox);
        }
        catalog.run_watchers(groups);
    }

    /// Wakes the leaders of the groups that a host should lead, because it can do so again.
    pub(super) fn offer_leadership(&mut self, host: HostId) {
        let catalog = &self.placement.catalog;
        if catalog.is_enabled() {
            let is_own = |id| catalog.record(id).is_some_and(|it| it.leader == host);
            self.groups.offer_leadership(host, is_own);
        }
    }
}
