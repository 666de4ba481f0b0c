//! The wait for the hosts after the catalog has dropped replicas at once: by a deletion, or by the
//! recovery of one group. Without it, these replicas could acknowledge a call that is meant for a
//! new group with their name, or for the recovered group.
//!
//! 1. The command that drops the replicas begins a retirement in the catalog. Meanwhile, no group
//!    takes the name of a deleted one, and a recovered group serves no call.
//! 2. The leader of the catalog asks the hosts. A host answers when it has this catalog durably,
//!    and runs no dropped replica. It then routes no new call to one, and a restart would not open
//!    one again. This needs no work of the group's state machine.
//! 3. When all have answered, or have had `SCATTER_GATHER_TICKS` for it, the leader commits the end
//!    of the retirement. But if the silent members have a quorum of a deleted group, it records
//!    them as overdue, and keeps asking them. A host that has left the cluster no longer counts.
//!
//! A new leader of the catalog repeats the second step. Until an upgrade has ended, the catalog has
//! no retirements, and only the caller asks.

use std::collections::BTreeMap;
use std::mem;

use tokio::sync::oneshot::Sender;

use super::catalog::CatalogChange;
use super::copy::CatalogCopy;
use super::reconciler::{Reconciler, ReconcilerContext};
use super::relay::{Relay, RelayOutbox, RpcId};
use crate::clock::Tick;
use crate::cluster::scatter_gather::ScatterGather;
use crate::event_log::LogLine;
use crate::group::GroupsView;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::membership::{CATALOG, HostId, Liveness};
use crate::small::SortedMap;
use crate::storage::Storage;
use crate::tuning::{ELECTION_TICKS, RETIREMENT_TICKS, SCATTER_GATHER_TICKS};

const UNCONFIRMED: &str =
    "a member has not confirmed a deletion or a recovery, and can still use the old replicas";

pub(crate) struct Retirements {
    /// The requests of this host, each with the group and the index of the catalog.
    calls: ScatterGather<(GroupId, u64), (), (GroupId, RetirementWaiter)>,
    /// The requests of other hosts that this host has not confirmed yet.
    asked: SortedMap<RetireRequest, ReceivedRetirement>,
    /// The retirements in the copy of the catalog, by their names.
    pending: BTreeMap<String, PendingRetirement>,
    /// The names whose hosts this host has to ask, if it leads the catalog.
    due: Vec<String>,
    /// The recovered groups that may serve calls again, since the engine has last taken this list.
    pub(crate) resumed: Vec<GroupId>,
}

/// What waits for the answers of the hosts.
enum RetirementWaiter {
    Caller(Sender<()>),
    /// The retirement of this name that began after this index.
    Catalog(String, u64),
}

struct PendingRetirement {
    group: GroupId,
    /// The tick at which this host has learned of it.
    since: Tick,
    /// Whether a recovered group has to wait. That ends in time even without a leader of the
    /// catalog, which no group needs to work.
    delays_calls: bool,
    next_request: Tick,
    /// Whether the hosts need no further request, because only the lease of a silent one remains.
    awaits_lease: bool,
}

/// A request to stop using the dropped replicas of a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RetireRequest {
    /// The catalog has dropped them before this index.
    index: u64,
    from: HostId,
    rpc_id: RpcId,
}

/// The subject of a received [`RetireRequest`].
struct ReceivedRetirement {
    group: GroupId,
    arrived: Tick,
}

impl Retirements {
    pub(crate) fn new(start: u32) -> Self {
        Self {
            calls: ScatterGather::new(start),
            asked: SortedMap::new(),
            pending: BTreeMap::new(),
            due: Vec::new(),
            resumed: Vec::new(),
        }
    }

    /// Answers the caller when these hosts no longer use the dropped replicas of a group, or have
    /// been silent for some time.
    pub(crate) fn begin(
        &mut self,
        id: GroupId,
        hosts: Vec<HostId>,
        caller: Sender<()>,
        catalog: &CatalogCopy,
        liveness: &Liveness,
        storage: &Storage,
    ) {
        planted!(DeletionUnawaited => let hosts = Vec::new());
        self.ask(
            id,
            hosts,
            RetirementWaiter::Caller(caller),
            catalog,
            liveness,
            storage,
        );
    }

    /// Asks `hosts` to confirm that they no longer use the dropped replicas of the group `id`.
    /// `advance` sends the requests, and informs `waiter` when all hosts have confirmed or the
    /// timeout has passed.
    fn ask(
        &mut self,
        id: GroupId,
        mut hosts: Vec<HostId>,
        waiter: RetirementWaiter,
        catalog: &CatalogCopy,
        liveness: &Liveness,
        storage: &Storage,
    ) {
        // A host that has long been silent is not asked, because it would only delay the waiter
        // until the timeout.
        let may_answer =
            |it| liveness.is_alive(it) || liveness.silence(it) <= 2 * SCATTER_GATHER_TICKS;
        hosts.retain(|&it| it == storage.me() || it.non_zero().is_some_and(may_answer));
        let requests = hosts
            .into_iter()
            .map(|it| (it, (id, catalog.catalog().index())));
        self.calls.begin(requests, (id, waiter));
    }

    /// Returns whether a recovered group must not serve calls yet. The replicas that the recovery
    /// has dropped may still serve other callers, so two histories of the group would be in use at
    /// once.
    pub(crate) fn delays_calls(&self, id: GroupId, catalog: &CatalogCopy) -> bool {
        if self.pending.is_empty() {
            return false;
        }
        let record = catalog.record(id);
        let pending = record.and_then(|it| self.pending.get(&it.description.name));
        pending.is_some_and(|it| it.group == id && it.delays_calls)
    }

    /// Takes the retirements that have begun or ended in the copy of the catalog.
    pub(crate) fn follow(&mut self, catalog: &mut CatalogCopy, now: Tick) {
        for name in mem::take(&mut catalog.view.catalog.changed_retirements) {
            let ended = self.pending.remove(&name);
            let delayed = ended.filter(|it| it.delays_calls);
            self.resumed.extend(delayed.map(|it| it.group));
            if let Some(retirement) = catalog.catalog().retirements.get(&name) {
                let pending = PendingRetirement {
                    group: retirement.group,
                    since: now,
                    delays_calls: catalog.record(retirement.group).is_some(),
                    next_request: now,
                    awaits_lease: false,
                };
                self.pending.insert(name.clone(), pending);
                self.due.push(name);
            }
        }
    }

    /// Asks the hosts of the due retirements, if this host leads the catalog.
    pub(crate) fn lead(&mut self, local: &mut ReconcilerContext<'_>, liveness: &Liveness) {
        let due = mem::take(&mut self.due);
        if due.is_empty() || !local.catalog.is_usable() {
            return;
        }
        if !local.groups.get(CATALOG).is_some_and(|it| it.is_leader()) {
            return;
        }
        let now = local.groups.now();
        for name in due {
            let pending = self.pending.get_mut(&name);
            let pending = pending.filter(|it| now >= it.next_request);
            let retirement = local.catalog.catalog().retirements.get(&name);
            if let Some((pending, retirement)) = pending.zip(retirement) {
                // A recovery of the catalog can lose the command that ends the retirement.
                pending.next_request = now + 2 * RETIREMENT_TICKS;
                if pending.awaits_lease {
                    let end = CatalogChange::Retired(name, retirement.began_after);
                    local.catalog.propose_retirement(end);
                    continue;
                }
                let id = retirement.group;
                let hosts = retirement.hosts.clone();
                let waiter = RetirementWaiter::Catalog(name, retirement.began_after);
                self.ask(id, hosts, waiter, local.catalog, liveness, local.storage);
            }
        }
    }

    /// Ends the retirement of `name` that began after the index `after`, unless the hosts that are
    /// not among the `confirmed` ones can still serve its group. Returns `None` if it has ended
    /// already.
    fn conclude(
        &mut self,
        (name, after): (String, u64),
        confirmed: &[HostId],
        local: &mut ReconcilerContext<'_>,
    ) -> Option<()> {
        let catalog = local.catalog.catalog();
        let retirement = catalog.retirements.get(&name);
        let retirement = retirement.filter(|it| it.began_after == after)?;
        let pending = self.pending.get_mut(&name)?;
        let mut silent = retirement.hosts.clone();
        silent.retain(|it| !confirmed.contains(it) && catalog.members().contains_key(it));
        let has_quorum = retirement.has_quorum(&silent);
        planted!(SilentQuorumIgnored => let has_quorum = false);
        let is_deleted = catalog.get(retirement.group).is_none();
        let soon = local.groups.now() + ELECTION_TICKS;
        let change = if has_quorum {
            if retirement.is_overdue && silent == retirement.hosts {
                pending.next_request = soon;
                return Some(());
            }
            CatalogChange::Overdue(name, after, silent)
        } else if local.groups.settings.has_leases && !silent.is_empty() && is_deleted {
            // A silent leader answers reads until the lease from its stopped followers has expired.
            (pending.awaits_lease, pending.next_request) = (true, soon);
            return Some(());
        } else {
            CatalogChange::Retired(name, after)
        };
        local.catalog.propose_retirement(change);
        Some(())
    }

    /// Stores the request of the host `from` to confirm that this host no longer uses the dropped
    /// replicas of `group`. `index` is an index of the catalog at which they are dropped. `advance`
    /// answers the request.
    pub(crate) fn asked(
        &mut self,
        from: HostId,
        rpc_id: RpcId,
        group: GroupId,
        index: u64,
        now: Tick,
    ) {
        let request = RetireRequest {
            index,
            from,
            rpc_id,
        };
        self.asked.insert(
            request,
            ReceivedRetirement {
                group,
                arrived: now,
            },
        );
    }

    /// Records that a host has confirmed the request `rpc_id`. `advance` ends the wait when all
    /// hosts have.
    pub(crate) fn answered(&mut self, rpc_id: RpcId) {
        self.calls.receive(rpc_id, (), |_| true);
    }

    /// Retries or ends the unanswered requests of this host, and drops the received ones whose
    /// senders have stopped waiting. A new leader of the catalog continues the retirements.
    pub(crate) fn tick(&mut self, groups: &GroupsView) {
        let now = groups.now();
        let leads = groups.get(CATALOG).is_some_and(|it| it.is_leader());
        self.calls.tick();
        self.asked
            .retain(|_, received| now - received.arrived <= SCATTER_GATHER_TICKS);
        for (name, pending) in &mut self.pending {
            if pending.delays_calls && now - pending.since > RETIREMENT_TICKS {
                pending.delays_calls = false;
                self.resumed.push(pending.group);
            }
            if leads && now >= pending.next_request {
                self.due.push(name.clone());
            }
        }
    }

    /// Sends the requests of this host, and answers its callers. Confirms each received request if
    /// no dropped replica runs or can return after a restart. Call this after the reconciler has
    /// reviewed its replicas.
    pub(crate) fn advance(
        &mut self,
        local: &mut ReconcilerContext<'_>,
        reconciler: &Reconciler,
        outbox: &mut RelayOutbox,
    ) {
        while let Some((host, rpc_id, (id, index))) = self.calls.next_request() {
            outbox.push_back((host, id, Relay::Retire(rpc_id, index)));
        }
        while let Some(((id, waiter), responses)) = self.calls.next_result() {
            for late in responses.iter().filter(|it| !it.is_complete) {
                let line = LogLine::warn(UNCONFIRMED).group(id).host(late.host);
                local.storage.event_log.record(line);
            }
            match waiter {
                RetirementWaiter::Caller(caller) => reply(caller, ()),
                RetirementWaiter::Catalog(name, after) => {
                    let complete = responses.iter().filter(|it| it.is_complete);
                    let confirmed = Vec::from_iter(complete.map(|it| it.host));
                    self.conclude((name, after), &confirmed, local);
                }
            }
        }
        let Some(lowest_index) = self.asked.keys().next().map(|request| request.index) else {
            return;
        };
        // Without the durable index, a restart could act on an older catalog, and open a dropped
        // replica again.
        let indexes = self.asked.keys().map(|request| request.index);
        let durable = local.catalog.persist_index(indexes, local.storage);
        if lowest_index > durable {
            return;
        }
        self.asked.retain(|request, received| {
            let id = received.group;
            let own = local.catalog.record(id).zip(reconciler.metadata_of(id));
            let is_dropped =
                own.is_none_or(|(record, own)| !record.replicas.contains(&own.replica));
            let is_open = local.groups.contains(id)
                || local.life_cycle.is_opening(id)
                || local.life_cycle.is_queued(id);
            let may_serve = request.index > durable || is_dropped && is_open;
            if !may_serve {
                outbox.push_back((request.from, id, Relay::Retired(request.rpc_id)));
            }
            may_serve
        });
    }
}
