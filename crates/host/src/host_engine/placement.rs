//! The connections between the parts that serve placed groups.
//!
//! The parts queue their `Relay` messages in one outbox, which `follow_up_placement` sends.
//! Messages of this host to itself take the same way, and arrive in the next `placement_round`.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot::Sender;

use super::Engine;
use super::admission::{HostCall, StreamKey};
use super::event::Destination;
use crate::cluster::OwnRequest;
use crate::cluster::scatter_gather::RpcId;
use crate::flow::Sender as LinkSender;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::request_id;
use crate::membership::{CATALOG, HostId};
use crate::placement::collector::ResponsePart;
use crate::placement::machine::{decode, encode};
use crate::placement::{
    Announcer, BackupToken, CallAddress, CallId, CatalogCopy, Coordinator, Kinds, Leaderships,
    LocalRead, Meter, PlacedReplica, PlacementError, PlacementRequest, ReadRequest, Reconciler,
    ReconcilerContext, Relay, RelayOutbox, Replies, Retirements, Router, Server, StatusCollector,
    Transactions, collector, local_replicas, read_replica_metadata, sender_of,
};
use crate::status::published::Published;
use crate::storage::Storage;
use crate::transport::report_undecodable;

pub(super) struct PlacementParts {
    pub(super) catalog: CatalogCopy,
    pub(super) coordinator: Coordinator,
    pub(super) reconciler: Reconciler,
    pub(super) router: Router,
    pub(super) server: Server,
    pub(super) replies: Replies,
    pub(super) transactions: Transactions,
    pub(super) collector: StatusCollector,
    retirements: Retirements,
    pub(super) meter: Meter,
    pub(super) announcer: Announcer,
    pub(super) leaderships: Leaderships,
    /// The messages of these parts. Between two events, it contains only those of this host to
    /// itself.
    pub(super) outbox: RelayOutbox,
    loopback: Vec<(GroupId, Relay)>,
}

impl PlacementParts {
    pub(super) fn new(storage: &Storage, published: Arc<Published>) -> Self {
        Self {
            catalog: CatalogCopy::new(storage, published),
            coordinator: Coordinator::default(),
            reconciler: Reconciler::default(),
            router: Router::new(storage.me(), storage.start()),
            server: Server::default(),
            replies: Replies::default(),
            transactions: Transactions::new(storage.event_log.clone()),
            collector: StatusCollector::new(storage.start()),
            meter: Meter::new(),
            retirements: Retirements::new(storage.start()),
            announcer: Announcer::default(),
            leaderships: Leaderships::default(),
            outbox: RelayOutbox::new(),
            loopback: Vec::new(),
        }
    }

    /// Returns whether another round is needed, because the router has work or this host has
    /// messages for itself.
    pub(super) fn has_work(&self) -> bool {
        self.catalog.is_enabled() && (self.router.has_work() || !self.loopback.is_empty())
    }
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

    /// Returns the placed replica of a group whose data the directory contains, even if it does not
    /// run.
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

    /// Serves a request of a handle about placed groups or their catalog.
    pub(super) fn serve_placement_request(&mut self, request: PlacementRequest) {
        let now = self.groups.now();
        let hosts = &self.neighbors.hosts;
        let groups = &mut self.groups;
        let parts = &mut self.placement;
        let PlacementParts {
            catalog,
            reconciler,
            collector,
            outbox,
            ..
        } = parts;
        match request {
            PlacementRequest::Enable(caller) => self.request_placement(caller),
            PlacementRequest::Read(reader) => {
                catalog.note_joining(groups);
                if let Some(group) = groups.touch(CATALOG) {
                    let needs_majority = true;
                    group.read(needs_majority, reader);
                }
            }
            PlacementRequest::Watch(watcher) => catalog.watch(watcher, now, groups),
            PlacementRequest::Order(order, caller) => catalog.order(order, caller),
            PlacementRequest::Restore(order, backup, restorer, caller) => {
                // The backup stays on this host. The catalog records only the token, by which the
                // new replica finds it.
                let token = BackupToken(self.random.id());
                reconciler.keep_backup(token, backup, restorer);
                catalog.order(order(self.storage.me(), token), caller);
            }
            PlacementRequest::Adopt(description, id, caller) => {
                if let Some(group) = groups.get(id) {
                    catalog.adopt(description, group, caller);
                }
            }
            PlacementRequest::Status(of, caller) => collector.begin(of, caller, catalog, outbox),
            PlacementRequest::Report(status, caller) => collector.report(status, caller, catalog),
            PlacementRequest::Announce(runner) => parts.announcer.add(runner, reconciler, groups),
            PlacementRequest::Retire(id, asked, caller) => {
                (parts.retirements).begin(id, asked, caller, catalog, hosts, &self.storage)
            }
            PlacementRequest::Run(work) => collector.run(work),
            PlacementRequest::Cancel(id) => parts.router.cancel(id, now),
            PlacementRequest::Locals(caller) => reply(caller, local_replicas(reconciler, groups)),
            PlacementRequest::Number(caller) => reply(caller, self.random.id()),
            PlacementRequest::Ask(id, request, caller) => {
                parts.router.ask(id, request, caller, catalog, hosts, now);
            }
            PlacementRequest::Query(id, query, limit, caller) => {
                self.admit(StreamKey::Reads(id), HostCall::Read(query, limit, caller));
            }
        }
    }

    /// Asks the first group to enable placement, unless it has done so.
    fn request_placement(&mut self, caller: Sender<Result<(), PlacementError>>) {
        if self.groups.wanted().roles().has_placement {
            return reply(caller, Ok(()));
        }
        let answer = |is_done: bool| {
            let result = if is_done {
                Ok(())
            } else {
                Err(PlacementError::IdsInUse)
            };
            reply(caller, result);
        };
        self.members.request(OwnRequest::Enable(Box::new(answer)));
    }

    /// Begins a read of the replica of a placed group on this host, without routing it to another
    /// host.
    pub(super) fn read_local(&mut self, read: LocalRead) {
        let parts = &mut self.placement;
        let groups = &mut self.groups;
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

    /// Handles a message about the placed group `id`, such as routed calls, their results or a
    /// status request. `from` can be this host itself.
    fn handle_relay(&mut self, from: HostId, id: GroupId, relay: Relay) {
        let groups = &mut self.groups;
        let hosts = &self.neighbors.hosts;
        let parts = &mut self.placement;
        let reconciler = &parts.reconciler;
        let collector = &mut parts.collector;
        let outbox = &mut parts.outbox;
        // The list of the replicas that make no progress precedes the answer.
        if let Relay::Status(rpc_id) | Relay::Describe(rpc_id) = relay {
            let found = reconciler.stalled(id, rpc_id, &parts.catalog, groups, &self.life_cycle);
            outbox.extend(found.map(|it| (from, id, it)));
        }
        // The answered callers will probably write again, and a round can pause for them. That
        // would delay any other busy group.
        if let Relay::Results(results) = &relay {
            if groups.only_busy().is_some() {
                self.linger.answered(results.len(), groups.instant);
            }
        }
        match relay {
            Relay::Calls(replica, commands, requests) => {
                let address = CallAddress {
                    from,
                    group: id,
                    replica,
                };
                self.serve_calls(address, commands, requests);
            }
            Relay::Retire(rpc_id, index) => {
                parts
                    .retirements
                    .asked(from, rpc_id, id, index, groups.now())
            }
            Relay::Retired(rpc_id) => parts.retirements.answered(rpc_id),
            // The leader keeps large results of writes of this host. The reply lets it drop those
            // that have arrived.
            Relay::Keeps(replica) => {
                outbox.push_back((from, id, parts.router.release_results(id, replica)))
            }
            Relay::Evaluating(request) => parts.transactions.hear((id, from), request, groups),
            Relay::Cancel(rpc_ids) => {
                parts.server.cancel(from, id, &rpc_ids, groups.now());
                parts.replies.cancel(from, id, &rpc_ids);
            }
            Relay::Status(rpc_id) => {
                let others = (hosts, &self.transport, &parts.catalog);
                collector.answer((from, rpc_id), reconciler, groups, others);
            }
            Relay::Describe(rpc_id) => {
                let others = (hosts, &self.transport, &parts.catalog);
                collector.describe((from, rpc_id, id), reconciler, groups, others, outbox);
            }
            Relay::Summaries(rpc_id, summaries) => {
                collector.receive(rpc_id, ResponsePart::Summaries(summaries), outbox)
            }
            Relay::Stalled(rpc_id, replicas) => {
                collector.receive(rpc_id, ResponsePart::Stalled(replicas), outbox)
            }
            Relay::Via(origin, to, content) if to == self.storage.me() => match decode(&content) {
                None | Some(Relay::Via(..)) => report_undecodable("relay", origin.non_zero()),
                Some(relay) => self.handle_relay(origin, id, relay),
            },
            // This host is the third one between two that cannot reach each other. It forwards only
            // what comes directly from its origin.
            Relay::Via(origin, to, _) => {
                if let Some(to) = to.non_zero().filter(|_| origin == from) {
                    self.transport.send(to, relay.to_frame(id));
                }
            }
            Relay::Results(_)
            | Relay::Leads(_)
            | Relay::Dropped(_)
            | Relay::Answer(..)
            | Relay::LongPolling(..) => self.receive_reply(id, relay),
        }
    }

    /// Passes the reply of a replica to the router. A result or an answer also frees the share of
    /// its call, even if the caller has left.
    fn receive_reply(&mut self, id: GroupId, relay: Relay) {
        let key = if matches!(relay, Relay::Results(_)) {
            StreamKey::Writes(Destination::Placed(id))
        } else {
            StreamKey::Reads(id)
        };
        let resolve = |number, reply: Option<&Bytes>| self.flow.admission.resolve(number, reply);
        (self.placement.router).receive(id, relay, self.groups.now(), resolve);
        self.calls_finished(key);
    }

    /// Passes routed calls to the local replica, unless it is a recovered one that must not serve
    /// yet.
    fn serve_calls(
        &mut self,
        address: CallAddress,
        mut commands: Vec<Bytes>,
        mut requests: Vec<(RpcId, ReadRequest)>,
    ) {
        let id = address.group;
        let groups = &mut self.groups;
        let parts = &mut self.placement;
        let reconciler = &parts.reconciler;
        if parts.retirements.delays_calls(id, &parts.catalog)
            && parts.server.delay(address, reconciler, groups)
        {
            return;
        }
        // The replies for an unreachable host wait in vain, so its retries get them through another.
        let underway = parts.replies.underway(address.from, &mut self.transport);
        let hosts = &self.neighbors.hosts;
        if let Some(calls) = underway.filter(|_| hosts.relay_for(address.from).is_none()) {
            let count = commands.len() + requests.len();
            requests.retain(|&(rpc_id, _)| !calls.contains(&CallId::Read(rpc_id)));
            commands.retain(|it| {
                request_id(it).is_none_or(|it| !calls.contains(&CallId::Write(id, it.into())))
            });
            if count > 0 && requests.is_empty() && commands.is_empty() {
                return;
            }
        }
        let queries = requests.iter().filter(|(_, request)| request.is_query());
        parts.meter.count_reads(id, queries.count(), groups);
        let outbox = &mut parts.outbox;
        let commands = parts
            .server
            .serve(address, commands, requests, reconciler, groups, outbox);
        if let Some(commands) = commands {
            parts.transactions.submit(id, commands, reconciler, groups);
        }
    }

    /// Passes the changed records of the catalog to the parts that depend on them, and sends the
    /// queued messages.
    pub(super) fn follow_up_placement(&mut self) {
        let placement = &mut self.placement;
        placement.router.deliver_results();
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
        while let Some((host, id, relay)) = self.placement.outbox.pop_front() {
            self.send_relay((host, sender_of(id, &relay)), id, relay);
        }
        while let Some((host, id, relay)) = self.placement.server.watch_answers.pop_front() {
            self.send_relay((host, Some(LinkSender::Watches(id))), id, relay);
        }
    }

    /// Sends a message to a host, within the budget of a sender if it has one. A message for an
    /// unreachable host also goes through a third host, in case of a partial partition.
    fn send_relay(
        &mut self,
        (host, sender): (HostId, Option<LinkSender>),
        id: GroupId,
        relay: Relay,
    ) {
        let me = self.storage.me();
        let Some(to) = host.non_zero().filter(|&to| to != me) else {
            return self.placement.loopback.push((id, relay));
        };
        if let Some(other) = self.neighbors.hosts.relay_for(to) {
            let relay = Relay::Via(me, host, encode(&relay).into());
            self.transport.send(other, relay.to_frame(id));
        } else if let Some(sender) = sender {
            return (self.placement.replies).send((to, sender), id, relay, &mut self.transport);
        }
        self.transport.send(to, relay.to_frame(id));
    }

    /// Matches the local replicas to the catalog, sends routed calls, and delivers the messages of
    /// this host to itself. Runs in each round before the groups work, so that they see the new
    /// requests.
    pub(super) fn placement_round(&mut self) {
        let parts = &mut self.placement;
        let catalog = &mut parts.catalog;
        let reconciler = &mut parts.reconciler;
        let groups = &mut self.groups;
        let local = &mut ReconcilerContext {
            catalog,
            groups,
            life_cycle: &mut self.life_cycle,
            storage: &mut self.storage,
        };
        reconciler.review(local);
        parts.retirements.lead(local, &self.neighbors.hosts);
        parts
            .retirements
            .advance(local, reconciler, &mut parts.outbox);
        // These groups may run effects from now on, so the runners of effects have to learn of
        // them.
        for id in mem::take(&mut reconciler.activated) {
            parts.announcer.applied(id, reconciler, groups);
        }
        for change in reconciler.cluster_changes.drain(..) {
            self.members.request_once(change);
        }
        catalog.send(groups);
        parts
            .router
            .send(catalog, groups, &mut self.transport, &mut parts.outbox);
        self.follow_up();
        for (id, relay) in mem::take(&mut self.placement.loopback) {
            // These messages about dropped replicas can give `retirements.advance` above further
            // work.
            self.needs_round |= matches!(relay, Relay::Retire(..) | Relay::Retired(_));
            self.handle_relay(self.storage.me(), id, relay);
        }
        self.placement.router.deliver_results();
    }

    /// Opens the replica of the catalog, if an attempt is due.
    pub(super) fn open_catalog(&mut self) {
        let catalog = &mut self.placement.catalog;
        if catalog.is_enabled() {
            if let Some(request) = catalog.next_opening(self.groups.now()) {
                (self.life_cycle).open(request, &self.groups, &mut self.storage);
            }
        }
    }

    /// Runs the periodic work of the parts for placed groups. The watchers are calls that wait for
    /// a condition of the catalog. They run even without placement.
    pub(super) fn tick_placement(&mut self) {
        self.open_catalog();
        let parts = &mut self.placement;
        let groups = &mut self.groups;
        let storage = &mut self.storage;
        let catalog = &mut parts.catalog;
        let hosts = &self.neighbors.hosts;
        let now = groups.now();
        if catalog.is_enabled() {
            parts.reconciler.review_versions(catalog, groups, storage);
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
            let is_full = |host: HostId| {
                if host == storage.me() {
                    return storage.is_disk_full();
                }
                host.non_zero().is_some_and(|it| hosts.is_host_full(it))
            };
            parts
                .router
                .tick(catalog, hosts, is_full, &self.transport, now);
            // On a full disk, the catalog needs its reserve for the commands that free the space.
            let may_report = |it: &CatalogCopy| {
                self.settings.limits.has_weights && !it.storing_hosts().any(is_full)
            };
            parts
                .meter
                .tick(may_report, catalog, &parts.reconciler, groups);
            (parts.server).tick(&parts.reconciler, groups, &mut parts.outbox);
            parts.replies.tick(&mut self.transport);
            parts.transactions.tick(hosts, groups, &mut parts.outbox);
            parts.retirements.tick(groups);
            catalog.note_joining(groups);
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
