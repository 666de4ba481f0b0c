//! The routes of the calls that this host makes to placed groups.

use almadia::NodeId;
use bytes::Bytes;

use crate::api::error::WriteError;
use crate::api::problem::Problem;
use crate::machine::results::Origin;
use crate::membership::placed::{ROUTE, host_of, replica_id};
use crate::node::Engine;
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::relay::{Question, Relay};
use crate::placement::route::{Asker, Route, Writer};
use crate::storage::log::GroupId;

/// A route without calls remembers its leader for this number of ticks.
const IDLE_TICKS: u64 = 2 * ELECTION_TICKS;
/// Calls that have waited for this number of ticks are a problem.
const WAITING_TICKS: u64 = 2 * ELECTION_TICKS;

impl Engine {
    fn route(&mut self, id: GroupId) -> &mut Route {
        let origin = Origin {
            replica: replica_id(self.me(), ROUTE),
            start: self.transport.start_count(),
        };
        let placement = &mut self.placement;
        placement.calls += 1;
        placement.touched.insert(id);
        placement.routes.entry(id).or_insert_with(|| {
            let record = placement
                .view
                .catalog
                .get(id.0)
                .filter(|it| placement.view.is_running(it.leader));
            let mut first_number = placement.calls;
            planted!(PlacedNumbers => first_number = 0);
            Route::new(
                origin,
                first_number,
                record.and_then(|it| it.replica_on(it.leader)),
                self.ticks,
            )
        })
    }

    pub(super) fn route_write(&mut self, id: GroupId, command: Bytes, caller: Writer) {
        self.route(id).write(command, caller);
    }

    pub(super) fn route_question(&mut self, id: GroupId, question: Question, caller: Asker) {
        let number = self.placement.calls;
        self.route(id).ask(number, question, caller);
    }

    pub(super) fn send_calls(&mut self) {
        while let Some(id) = self.placement.touched.pop_first() {
            let Some(record) = self.placement.view.catalog.get(id.0) else {
                self.placement
                    .routes
                    .remove(&id)
                    .into_iter()
                    .for_each(Route::deleted);
                continue;
            };
            let route = self.placement.routes.get_mut(&id);
            let messages = route.map(|it| {
                it.messages(
                    &record.replicas,
                    self.settings.max_message_bytes(),
                    self.ticks,
                )
            });
            for (to, relay) in messages.into_iter().flatten() {
                self.relay(host_of(to), id, relay);
            }
        }
    }

    pub(super) fn route_news(&mut self, id: GroupId, relay: Relay) {
        let (Some(route), start) = (
            self.placement.routes.get_mut(&id),
            self.transport.start_count(),
        ) else {
            return;
        };
        match relay {
            Relay::Leads(replica) => route.follow(replica, self.ticks),
            Relay::Dropped(replica) => drop(route.leader.take_if(|it| *it == replica)),
            // An earlier process of this host has used the same numbers.
            Relay::Results(results) => {
                for ((_, number), result) in results.into_iter().filter(|it| it.0.0 == start) {
                    route.finish(number, Ok(result));
                }
            }
            Relay::Answer(ticket, answer) if ticket.0 == start => route.answer(ticket.1, answer),
            Relay::Answer(..) | Relay::Calls(..) | Relay::Survey(_) | Relay::Sightings(..) => {}
        }
        if !route.is_empty() {
            self.placement.touched.insert(id);
        }
    }

    /// Looks for the leaders again that are on this host, because frames from it or to it may be lost.
    pub(crate) fn doubt_routes(&mut self, host: NodeId) {
        for (&id, route) in &mut self.placement.routes {
            self.placement.touched.extend(
                route
                    .leader
                    .take_if(|it| host_of(*it) == host.get())
                    .map(|_| id),
            );
        }
    }

    pub(super) fn tick_routes(&mut self) {
        let (me, is_out) = (self.me(), self.has_lost_catalog());
        let is_full = |replica| match host_of(replica) == me {
            true => self.storage.state.is_disk_full,
            false => NodeId::new(replica).is_some_and(|it| self.cluster.hosts.is_full(it)),
        };
        self.placement.routes.retain(|&id, route| {
            route.tick(self.ticks);
            let lacks_space = |voters: &[u64]| {
                voters.iter().filter(|&&it| !is_full(it)).count() <= voters.len() / 2
            };
            if route.waited(self.ticks) > WAITING_TICKS
                && self
                    .placement
                    .view
                    .catalog
                    .get(id.0)
                    .is_some_and(|it| lacks_space(&it.voters))
            {
                route.fail_writes(WriteError::DiskHasFilled);
            }
            self.placement
                .touched
                .extend((!route.is_empty()).then_some(id));
            !is_out && (!route.is_empty() || self.ticks - route.used < IDLE_TICKS)
        });
    }

    pub(super) fn problems_of_routes(&self) -> impl Iterator<Item = Problem> {
        let view = &self.placement.view;
        let waiting = self
            .placement
            .routes
            .iter()
            .filter(|it| it.1.waited(self.ticks) > WAITING_TICKS);
        waiting.filter_map(|(id, _)| {
            let record = view.catalog.get(id.0)?;
            let (working, absent): (Vec<u64>, _) = record
                .voters
                .iter()
                .partition(|&&it| view.works(record, it));
            let members = if absent.is_empty() { working } else { absent }
                .into_iter()
                .map(|it| view.name(host_of(it)))
                .collect();
            Some(Problem::CallsWait {
                group: id.0,
                members,
            })
        })
    }
}
