//! The router passes the calls of this host to the leaders of placed groups. `route` keeps the
//! calls to one group.
//!
//! A route sends only as much as the connection to its leader and the budget of flow control allow.
//! The rest waits for the next turn of the route.

mod received;
mod route;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use self::route::SendLimits;
use self::route::{FinishedWrites, ReadNumber, Route};
use super::copy::CatalogCopy;
use super::record::Record;
use super::relay::{Outgoing, ReadRequest, Relay, RelayOutbox};
use super::request::AnswerSender;
use crate::clock::Tick;
use crate::cluster::scatter_gather::RpcId;
use crate::error::WriteError;
use crate::flow::{GroupState, Priority, Sender};
use crate::group::{GroupsView, Writes};
use crate::log::GroupId;
use crate::machine::{Caller, LogCommand, Origin, answer};
use crate::membership::{Features, HostId, Liveness, ROUTE, ReplicaId};
use crate::small::{IdMap, SortedMap};
use crate::status::problem::Problem;
use crate::transport::Transport;
use crate::tuning::{CALL_WAITING_TICKS, MAX_INSPECTED, ROUTE_IDLE_TICKS};

pub(crate) struct Router {
    pub(crate) origin: Origin,
    routes: IdMap<GroupId, Box<Route>>,
    /// The routes that may have messages.
    touched: BTreeSet<GroupId>,
    /// The routes that may have calls, in the order of their next ticks.
    active: VecDeque<GroupId>,
    /// The number of calls since the start.
    calls: u64,
    finished: FinishedWrites,
    /// The bytes that the send queue to each host still takes, during one call of
    /// [`send`](Self::send).
    lane_bytes: SortedMap<HostId, u64>,
}

/// Returns the message that releases single results of a route, if one is due. Before the end of an
/// upgrade, the command is dropped.
fn release(id: GroupId, route: &mut Route, groups: &GroupsView) -> Option<Outgoing> {
    let (leader, command) = route.release(groups.settings.limits.unreleased_bytes)?;
    let formats = groups.wanted().roles().formats;
    let calls = Relay::Calls(leader, vec![command], Vec::new());
    (formats.has(Features::SINGLE_RELEASES)).then_some((leader.host(), id, calls))
}

/// Describes a group for which no call is unfinished. Returns `None` if it cannot be called.
fn state_without_route(id: GroupId, catalog: &CatalogCopy) -> Option<GroupState> {
    let record = catalog.record(id).filter(|_| !catalog.is_lost())?;
    Some(GroupState {
        leader: record.leader.non_zero(),
        oldest: u64::MAX,
        abandoned_end: 0,
        attempt: 0,
    })
}

impl Router {
    /// Creates the router of the host `me`. Its writes name a reserved replica id (`ROUTE`) as
    /// their origin. `start` counts the starts of this host, and separates these writes from those
    /// of earlier processes.
    pub(crate) const fn new(me: HostId, start: u32) -> Self {
        Self {
            origin: Origin::of(me.replica(ROUTE), start),
            routes: IdMap::new(),
            touched: BTreeSet::new(),
            active: VecDeque::new(),
            calls: 0,
            finished: Vec::new(),
            lane_bytes: SortedMap::new(),
        }
    }

    /// Returns the numbers of the unfinished writes and reads.
    pub(crate) fn waiting_callers(&self) -> (usize, usize) {
        let routes = self.active.iter().filter_map(|id| self.routes.get(id));
        routes.fold((0, 0), |(writes, reads), it| {
            (
                writes + it.writes.numbers().count(),
                reads + it.waiting_reads(),
            )
        })
    }

    /// Returns the replica to which this host sends the calls of a group.
    /// Returns `None` without a route, or during a search for the leader.
    pub(crate) fn leader(&self, id: GroupId) -> Option<ReplicaId> {
        self.routes.get(&id)?.leader
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Returns the route for a new call, and schedules it for sending and for ticks. A new route
    /// begins with the leader from the catalog, unless its host is lost. Its writes are numbered
    /// from the count of all calls, so it never reuses a number of an earlier route.
    fn route(
        &mut self,
        id: GroupId,
        catalog: &CatalogCopy,
        hosts: &Liveness,
        now: Tick,
    ) -> &mut Route {
        self.calls += 1;
        self.touched.insert(id);
        let route = self.routes.get_or_insert_with(id, || {
            // The view notices a loss a tick after `suspect`, which is called only once.
            let me = self.origin.replica_id().host();
            let is_alive = |host| host == me || hosts.is_alive(host);
            let is_led = |it: &&Record| catalog.view.is_running(it.leader) && is_alive(it.leader);
            let record = catalog.record(id).filter(is_led);
            let leader = record.and_then(|it| it.replica_on(it.leader));
            let first = self.calls;
            planted!(PlacedNumbers => let first = 0);
            Box::new(Route::new(Writes::new(self.origin, first), leader, now))
        });
        if route.resume(now) {
            // The route has just become active. Its timeout begins later if many other routes are
            // active.
            route.queue_behind(self.active.len(), now);
            self.active.push_back(id);
        }
        route
    }

    /// Queues a write for the leader of a group. Returns its number.
    pub(crate) fn write(
        &mut self,
        id: GroupId,
        command: Bytes,
        caller: Caller,
        catalog: &CatalogCopy,
        hosts: &Liveness,
        now: Tick,
    ) -> u64 {
        let writes = &mut self.route(id, catalog, hosts, now).writes;
        writes.push((command, caller), now);
        writes.numbers().end - 1
    }

    /// Describes the writes to a group for admission control. Returns `None` if they fail.
    pub(crate) fn state_of_writes(&self, id: GroupId, catalog: &CatalogCopy) -> Option<GroupState> {
        match self.routes.get(&id) {
            Some(route) if route.has_failed => None,
            Some(route) => Some(route.state_of_writes()),
            None => state_without_route(id, catalog),
        }
    }

    /// Like [`state_of_writes`](Self::state_of_writes), for the read requests.
    pub(crate) fn state_of_reads(&self, id: GroupId, catalog: &CatalogCopy) -> Option<GroupState> {
        match self.routes.get(&id) {
            // Then `tick` ends the watches, and has to see all of them.
            Some(route) if route.leader.is_none() && catalog.is_outdated => None,
            Some(route) => Some(route.state_of_reads()),
            None => state_without_route(id, catalog),
        }
    }

    /// Queues a read request for the leader of a group. Returns its number.
    pub(crate) fn ask(
        &mut self,
        id: GroupId,
        request: ReadRequest,
        caller: AnswerSender,
        catalog: &CatalogCopy,
        hosts: &Liveness,
        now: Tick,
    ) -> u64 {
        let number = ReadNumber(self.calls);
        self.route(id, catalog, hosts, now)
            .ask(number, request, caller);
        number.0
    }

    /// Returns the message that lets a group drop the results that this host has received.
    pub(crate) fn release_results(&self, id: GroupId, leader: ReplicaId) -> Relay {
        // Without a route, all writes have ended, and no later one gets a number below `calls + 1`.
        let oldest = self
            .routes
            .get(&id)
            .map_or(self.calls + 1, |it| it.writes.numbers().start);
        Relay::Calls(
            leader,
            vec![LogCommand::release(self.origin, oldest)],
            Vec::new(),
        )
    }

    /// Notes that the caller of a read request has given up. A later tick cancels the requests
    /// without a caller.
    pub(crate) fn cancel(&mut self, id: GroupId, now: Tick) {
        let has_reads =
            |route: &&mut Box<Route>| route.has_long_polls() || route.waiting_reads() > 0;
        if let Some(route) = self.routes.get_mut(&id).filter(has_reads) {
            route.has_abandoned_reads = true;
            self.active.extend(route.resume(now).then_some(id));
        }
    }

    /// Makes the next `send` visit the route of a group, if it has one. Call this when its record
    /// has changed, or its turn has come.
    pub(crate) fn touch(&mut self, id: GroupId) {
        self.touched
            .extend(self.routes.contains_key(&id).then_some(id));
    }

    /// Passes the due messages of the touched routes to `outbox`, and fails the calls to deleted
    /// groups.
    ///
    /// Sends only what the connections have room for. An overflow would lose a frame, after which
    /// all routes send their calls again in the same order. The calls of a group that does not
    /// answer could then displace those of the later groups forever.
    pub(crate) fn send(
        &mut self,
        catalog: &CatalogCopy,
        groups: &GroupsView,
        transport: &mut Transport,
        outbox: &mut RelayOutbox,
    ) {
        let message_bytes = groups.settings.max_message_bytes();
        let now = groups.now();
        let me = self.origin.replica_id().host();
        self.lane_bytes.clear();
        while let Some(id) = self.touched.pop_first() {
            let Some(record) = catalog.record(id) else {
                if let Some(route) = self.routes.remove(&id) {
                    route.deleted();
                }
                continue;
            };
            if let Some(route) = self.routes.get_mut(&id) {
                outbox.extend(release(id, route, groups));
                let send = |to: ReplicaId, relay| outbox.push_back((to.host(), id, relay));
                // Only a known leader on another host limits the messages. Each route gets the room
                // that the earlier ones have left in the send queue.
                let other = route.leader.map(ReplicaId::host).filter(|&it| it != me);
                let other = other.and_then(HostId::non_zero);
                let sender = Sender::Route(id);
                let mut room = SendLimits {
                    message_bytes,
                    lane_bytes: other.map_or(u64::MAX, |it| {
                        *self
                            .lane_bytes
                            .entry(it)
                            .or_insert_with(|| transport.room(it))
                    }),
                    allowance: other.map_or(u64::MAX, |it| transport.budget(it).allowance(sender)),
                    spent: 0,
                };
                route.send(&record.replicas, &mut room, now, send);
                if let Some(host) = other {
                    self.lane_bytes.insert(host, room.lane_bytes);
                    transport.budget(host).spend(room.spent);
                    // The rest of the writes waits for a turn, which touches this route again.
                    if room.spent >= room.allowance && route.writes.has_unsent() {
                        transport.budget(host).wait(sender, Priority::Quorum);
                    }
                }
                // Long polls may have become ordinary reads, or wait for their renewal.
                if route.needs_ticks() && route.resume(now) {
                    self.active.push_back(id);
                }
            }
        }
    }

    /// Passes a message from a replica to the route of its group: news about the leader, results of
    /// writes, or answers to reads. `on_reply` gets the number and the reply of each call for which
    /// the message ends the wait, even if the caller has left.
    pub(crate) fn receive(
        &mut self,
        id: GroupId,
        mut relay: Relay,
        now: Tick,
        mut on_reply: impl FnMut(u64, Option<&Bytes>),
    ) {
        // An earlier process of this host has used the same numbers.
        let is_own = |rpc_id: &RpcId| rpc_id.start == self.origin.start;
        if let Relay::Results(results) = &mut relay {
            results.retain(|(rpc_id, _)| is_own(rpc_id));
        } else if relay.replies().any(|(rpc_id, _)| !is_own(&rpc_id)) {
            return;
        }
        for (rpc_id, reply) in relay.replies() {
            on_reply(rpc_id.number, reply);
        }
        let Some(route) = self.routes.get_mut(&id) else {
            return;
        };
        match relay {
            Relay::Leads(replica) => route.follow(replica, now),
            Relay::Dropped(replica) => drop(route.leader.take_if(|it| *it == replica)),
            Relay::Results(results) => {
                let numbered = (results.into_iter()).map(|(id, result)| (id.number, result));
                route.finish(numbered, &mut self.finished);
            }
            Relay::Answer(rpc_id, answer) => route.answer(ReadNumber(rpc_id.number), answer),
            Relay::LongPolling(replica, rpc_id) => {
                route.begin_long_poll(replica, ReadNumber(rpc_id.number), now)
            }
            Relay::Cancel(_)
            | Relay::Describe(_)
            | Relay::Retire(..)
            | Relay::Retired(_)
            | Relay::Keeps(_)
            | Relay::Evaluating(_)
            | Relay::Calls(..)
            | Relay::Status(_)
            | Relay::Summaries(..)
            | Relay::Stalled(..)
            | Relay::Via(..) => {}
        }
        self.touched.extend(route.may_send().then_some(id));
    }

    /// Passes the received results to their callers. Doing so for many groups at once wakes the
    /// thread of the callers less often. Each caller also gets the host that was the leader when
    /// its result arrived.
    pub(crate) fn deliver_results(&mut self) {
        answer(std::mem::take(&mut self.finished), Caller::deliver_from);
    }

    /// Makes each route whose leader is on `host` search for the leader again, and then retry its
    /// calls. Call this when frames from or to `host` may have been lost.
    pub(crate) fn suspect(&mut self, host: HostId) {
        for (&id, route) in self.routes.iter_mut() {
            if route.leader.take_if(|it| it.host() == host).is_some() {
                self.touched.insert(id);
            }
        }
    }

    /// Checks the timeouts of the active routes, fails the writes that wait for full disks, and
    /// drops idle routes. `is_full` returns whether the disk of a host is full.
    pub(crate) fn tick(
        &mut self,
        catalog: &CatalogCopy,
        hosts: &Liveness,
        is_full: impl Fn(HostId) -> bool,
        transport: &Transport,
        now: Tick,
    ) {
        let lacks_space = |it: &Record| {
            let with_space = it.voters.iter().filter(|&&it| !is_full(it.host()));
            with_space.count() <= it.voters.len() / 2
        };
        // With a tick for each of very many routes, no time would be left for their calls.
        for id in Vec::from_iter(self.active.drain(..self.active.len().min(MAX_INSPECTED))) {
            let Some(route) = self.routes.get_mut(&id) else {
                continue;
            };
            // A leader of release 0.1 drops commands without a sign while its disk is full.
            let leader = route
                .leader
                .map(ReplicaId::host)
                .filter(|&it| !is_full(it))
                .and_then(HostId::non_zero);
            route.tick(now, leader.is_some_and(|it| transport.is_reliable(it)));
            if route.waited(now) > CALL_WAITING_TICKS && catalog.record(id).is_some_and(lacks_space)
            {
                route.fail_writes(WriteError::DiskHasFilled);
            }
            // If the local catalog is outdated, the search may ask the wrong replicas forever. So
            // the watches without a leader end.
            let is_outdated = catalog.is_outdated;
            planted!(WatchWithOldCatalog => let is_outdated = false);
            if is_outdated {
                route.end_lost_watches(now);
            }
            route.is_active = route.needs_ticks();
            self.touched.extend(route.may_send().then_some(id));
            self.active.extend(route.is_active.then_some(id));
        }
        // If the catalog has stopped for good on this host, all routes are dropped, which ends
        // their calls. The same pass renews the long polls, because their routes get no ticks.
        if catalog.is_lost() || now % ROUTE_IDLE_TICKS == 0 {
            let me = self.origin.replica_id().host();
            let is_relayed = |it: ReplicaId| it.host() != me && hosts.is_lost(it.host());
            self.routes.retain(|&id, it| {
                let is_used = it.is_active || it.may_send() || now - it.used < ROUTE_IDLE_TICKS;
                let has_work = it.renew(now, it.leader.is_some_and(is_relayed));
                self.touched.extend(has_work.then_some(id));
                is_used && !catalog.is_lost()
            });
        }
    }

    /// Returns a problem for each group whose calls have waited too long: a slow split, or the
    /// members for which the calls wait.
    pub(crate) fn problems(
        &self,
        catalog: &CatalogCopy,
        now: Tick,
    ) -> impl Iterator<Item = Problem> {
        let routes = self
            .active
            .iter()
            .filter_map(|id| self.routes.get_key_value(id));
        let waiting =
            routes.filter(move |(_, it)| !it.is_empty() && it.waited(now) > CALL_WAITING_TICKS);
        waiting.filter_map(|(&id, _)| {
            let record = catalog.record(id)?;
            let view = &catalog.view;
            let voters = record.voters.iter();
            let (working, absent): (Vec<ReplicaId>, _) =
                voters.partition(|&&it| view.works(record, it));
            if working.len() > absent.len() && record.has_unfinished_split() {
                return Some(Problem::SlowSplit {
                    group: id.0,
                    group_name: None,
                });
            }
            // If all voters seem to work, the problem names them all.
            let awaited = if absent.is_empty() { working } else { absent };
            let names = awaited.into_iter().map(|it| view.name(it.host()));
            Some(Problem::CallsWait {
                group: id.0,
                members: names.collect(),
                group_name: None,
            })
        })
    }

    /// Asserts that a later route to the same group cannot use the number of a write again.
    pub(crate) fn check_invariants(&self) {
        let end = self.routes.values().map(|it| it.writes.numbers().end).max();
        assert!(end <= Some(self.calls + 1), "a number can be used twice");
    }
}
