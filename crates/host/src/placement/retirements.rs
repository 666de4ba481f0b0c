//! The wait for the hosts after the catalog has dropped replicas at once: by a deletion, or by the recovery of one group. Without it, these
//! replicas could acknowledge a call that is meant for a new group with their name, or for the recovered group.
//!
//! A host answers when it has this catalog durably, and runs no dropped replica. It then routes no new call to one, and a restart would not open
//! one again. This needs no work of the group's state machine.

use tokio::sync::oneshot::Sender;

use super::copy::CatalogCopy;
use super::reconciler::{Local, Reconciler};
use super::relay::{Relay, RelayOutbox, Ticket};
use crate::clock::Tick;
use crate::cluster::roll_calls::RollCalls;
use crate::jobs::reply;
use crate::journal::LogLine;
use crate::log::GroupId;
use crate::membership::{Features, HostId, Liveness};
use crate::small::SortedMap;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::SURVEY_TICKS;

const UNCONFIRMED: &str =
    "a member has not confirmed a deletion or a recovery, and can still use the old replicas";

#[derive(Default)]
pub(crate) struct Retirements {
    /// The requests of this host, each with the group and the index of the catalog. `RollCalls` tracks their answers, retries and
    /// timeouts.
    calls: RollCalls<(GroupId, u64), (), (GroupId, Sender<()>)>,
    /// The requests for this host, each with its group and the tick of its arrival.
    asked: SortedMap<Retirement, (GroupId, Tick)>,
}

/// A request to stop using the dropped replicas of a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Retirement {
    /// The catalog has dropped them before this index.
    index: u64,
    from: HostId,
    ticket: Ticket,
}

impl Retirements {
    /// Answers the caller when these hosts no longer use the dropped replicas of a group, or have been silent for some time.
    pub(crate) fn begin(
        &mut self,
        (id, mut hosts, caller): (GroupId, Vec<HostId>, Sender<()>),
        catalog: &CatalogCopy,
        liveness: &Liveness,
        storage: &Storage,
    ) {
        // A host that has long been silent is not asked, because it would only delay the caller until the timeout.
        let may_answer = |it| liveness.is_alive(it) || liveness.silence(it) <= 2 * SURVEY_TICKS;
        hosts.retain(|&it| it == storage.me() || it.non_zero().is_some_and(may_answer));
        planted!(DeletionUnawaited => hosts.clear());
        let questions = hosts
            .into_iter()
            .map(|it| (it, (id, catalog.catalog().index())));
        // The number of this start of the host keeps the request ids apart from those of earlier processes.
        self.calls
            .begin(storage.about.starts, questions, (id, caller));
    }

    /// Stores the request of a host to confirm that this host no longer uses such replicas. `advance` answers it.
    pub(crate) fn asked(
        &mut self,
        (from, ticket): (HostId, Ticket),
        (id, index): (GroupId, u64),
        now: Tick,
    ) {
        self.asked.insert(
            Retirement {
                index,
                from,
                ticket,
            },
            (id, now),
        );
    }

    /// Records that a host has confirmed the request `ticket`. `advance` answers the caller when all hosts have.
    pub(crate) fn answered(&mut self, ticket: Ticket) {
        self.calls.receive(ticket, (), |_| true);
    }

    /// Retries or ends the unanswered requests of this host, and drops the received ones whose senders have stopped waiting.
    pub(crate) fn tick(&mut self, now: Tick) {
        self.calls.tick();
        self.asked.retain(|_, it| now - it.1 <= SURVEY_TICKS);
    }

    /// Sends the requests of this host, and answers its callers. Confirms each received request if no dropped replica runs or can return
    /// after a restart. Call this after the reconciler has reviewed its replicas.
    pub(crate) fn advance(
        &mut self,
        local: &mut Local<'_>,
        reconciler: &Reconciler,
        transport: &Transport,
        outbox: &mut RelayOutbox,
    ) {
        while let Some((host, ticket, (id, index))) = self.calls.next_question() {
            // A host without this feature does not know the request. It is not asked, so the caller waits until the timeout.
            if transport.all_have(host.non_zero().as_slice(), Features::BOUNDS) {
                outbox.push_back((host, id, Relay::Retire(ticket, index)));
            }
        }
        while let Some(((id, caller), responses)) = self.calls.next_result() {
            for late in responses.iter().filter(|it| !it.is_complete) {
                let line = LogLine::warn(UNCONFIRMED).group(id).host(late.host);
                local.storage.journal.record(line);
            }
            reply(caller, ());
        }
        let Some(&Retirement { index: first, .. }) = self.asked.keys().next() else {
            return;
        };
        // `secure` starts to persist the index of the local catalog, and returns the durable one. No restart acts on an older catalog.
        let durable = local
            .catalog
            .secure(self.asked.keys().map(|it| it.index), local.storage);
        if first <= durable {
            self.asked.retain(
                |&Retirement {
                     index,
                     from,
                     ticket,
                 },
                 &mut (id, _)| {
                    let own = local.catalog.record(id).zip(reconciler.mark_of(id));
                    let is_dropped =
                        own.is_none_or(|(it, own)| !it.replicas.contains(&own.replica));
                    let is_open = local.groups.contains(id)
                        || local.life_cycle.is_opening(id)
                        || local.life_cycle.is_queued(id);
                    let may_serve = index > durable || is_dropped && is_open;
                    outbox.extend((!may_serve).then_some((from, id, Relay::Retired(ticket))));
                    may_serve
                },
            );
        }
    }
}
