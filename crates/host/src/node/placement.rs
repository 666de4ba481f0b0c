//! The work of a host for placed groups. `crate::placement` contains the decisions about where they live.
//!
//! * `following` keeps the copy of the catalog, and sends commands to it. `coordinator` runs the planner on its leader.
//! * `stays` creates, opens and destroys the replicas that the catalog assigns to this host. `openings` prepares their first states.
//! * `duties` completes the moves and the splits of running replicas.
//! * `calling` routes the calls of this host, and `serving` answers those that reach a replica.
//! * `surveys` asks all hosts about their replicas.

mod calling;
mod coordinator;
mod duties;
mod following;
mod incarnations;
mod openings;
mod serving;
mod surveys;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use almadia::NodeId;

use self::coordinator::Coordinator;
use self::following::Following;
use self::incarnations::Incarnations;
use self::serving::Guests;
use self::surveys::Survey;
use super::Engine;
use super::members::OwnRequest;
use crate::api::problem::Problem;
use crate::jobs::reply;
use crate::membership::features::Features;
use crate::membership::placed::{CATALOG, RESERVED};
use crate::placement::PlacementError;
use crate::placement::kinds::Kinds;
use crate::placement::machine::{decode, encode};
use crate::placement::relay::Relay;
use crate::placement::request::{Outlook, PlacementOutcome, PlacementRequest, Watcher};
use crate::placement::route::Route;
use crate::placement::view::ClusterView;
use crate::storage::log::GroupId;
use crate::transport::wire::Frame;

#[derive(Default)]
pub(super) struct Placement {
    pub(super) is_enabled: bool,
    pub(super) kinds: Kinds,
    pub(super) view: ClusterView,
    following: Following,
    coordinator: Coordinator,
    stays: Incarnations,
    routes: BTreeMap<GroupId, Route>,
    /// The routes that may have messages.
    touched: BTreeSet<GroupId>,
    /// The number of calls and surveys since the start.
    calls: u64,
    guests: BTreeMap<GroupId, Guests>,
    surveys: BTreeMap<u64, Survey>,
    /// Each watcher, with the tick at which it has begun.
    watchers: Vec<(Watcher, u64)>,
    /// The messages of this host to itself.
    loopback: VecDeque<(GroupId, Relay)>,
}

impl Placement {
    /// Returns whether only the catalog may open, close and delete this group.
    pub(super) fn owns(&self, id: GroupId) -> bool {
        self.is_enabled && RESERVED.contains(&id.0)
            || self.stays.all.contains_key(&id)
            || self.stays.adopted.contains(&id)
    }

    pub(super) fn has_work(&self) -> bool {
        !(self.touched.is_empty() && self.loopback.is_empty())
    }
}

impl Engine {
    /// Sets the kinds of placed groups. Call this before the engine runs.
    pub fn set_kinds(&mut self, kinds: Kinds) {
        self.placement.kinds = kinds;
    }

    pub(crate) fn kinds(&self) -> Kinds {
        self.placement.kinds.clone()
    }

    const fn me(&self) -> u64 {
        self.about.identity.replica.0
    }

    pub(super) fn place(&mut self, request: PlacementRequest) {
        match request {
            PlacementRequest::Enable(caller) if self.cluster.roles().has_placement => {
                reply(caller, Ok(()))
            }
            PlacementRequest::Enable(caller) if self.all_members_have(Features::PLACEMENT) => {
                self.request(OwnRequest::Enable(caller))
            }
            PlacementRequest::Enable(caller) => reply(caller, Err(PlacementError::NeedsUpgrade)),
            PlacementRequest::Read(reader) => {
                if let Some(catalog) = self.touch(CATALOG) {
                    catalog.read(true, reader);
                }
            }
            PlacementRequest::Watch(watcher) => self.watch(watcher, self.ticks),
            PlacementRequest::Order(order, caller) => self.order(order, caller),
            PlacementRequest::Restore(about, backup, failure, caller) => {
                self.restore(about, (backup, failure), caller)
            }
            PlacementRequest::Adopt(about, id, caller) => self.adopt(about, id, caller),
            PlacementRequest::Survey(id, caller) => self.begin_survey(id, caller),
            PlacementRequest::Report(sightings, is_current, caller) => {
                self.report(sightings, is_current, caller)
            }
            PlacementRequest::Locals(caller) => reply(caller, self.locals()),
            PlacementRequest::Number(caller) => reply(caller, self.random.id()),
            PlacementRequest::Write(id, command, caller) => self.route_write(id, command, caller),
            PlacementRequest::Ask(id, question, caller) => {
                self.route_question(id, question, caller)
            }
        }
    }

    pub(super) fn placement_finished(&mut self, outcome: PlacementOutcome) {
        match outcome {
            PlacementOutcome::Space(space) => self.space_measured(space),
            PlacementOutcome::Planned(changes) => self.planned(changes),
            PlacementOutcome::Cleared(results) => self.cleared(results),
            PlacementOutcome::Send(to, id, relay) => self.relay(to, id, relay),
        }
    }

    fn watch(&mut self, mut watcher: Watcher, since: u64) {
        let is_enabled = self.placement.is_enabled;
        let outlook = Outlook {
            view: &self.placement.view,
            is_enabled,
            has_leader: self
                .groups
                .get(&CATALOG)
                .is_some_and(|it| it.group.node().leader().is_some()),
            waited: self.ticks - since,
        };
        let is_done =
            self.has_lost_catalog() || (!is_enabled || self.has_catalog()) && watcher(&outlook);
        if !is_done {
            self.placement.watchers.push((watcher, since));
        }
    }

    fn relay(&mut self, host: u64, id: GroupId, relay: Relay) {
        match NodeId::new(host).filter(|_| host != self.me()) {
            Some(to) => self
                .transport
                .send(to, Frame::Relay(id, encode(&relay).into())),
            None => self.placement.loopback.push_back((id, relay)),
        }
    }

    pub(super) fn receive_relay(&mut self, from: NodeId, id: GroupId, content: &[u8]) {
        if let Some(relay) = decode(content) {
            self.relayed(from.get(), id, relay);
        }
    }

    fn relayed(&mut self, from: u64, id: GroupId, relay: Relay) {
        match relay {
            Relay::Calls(replica, commands, questions) => {
                self.serve(from, (id, replica), commands, questions)
            }
            Relay::Survey(ticket) => self.answer_survey(from, id, ticket),
            Relay::Sightings(ticket, sightings) => self.surveyed(from, ticket, sightings),
            Relay::Leads(_) | Relay::Dropped(_) | Relay::Results(_) | Relay::Answer(..) => {
                self.route_news(id, relay)
            }
        }
    }

    /// The part of a round before the groups work.
    pub(super) fn placement_round(&mut self) {
        self.review_stays();
        self.send_changes();
        self.send_calls();
        while let Some((id, relay)) = self.placement.loopback.pop_front() {
            self.relayed(self.me(), id, relay);
        }
    }

    pub(super) fn tick_placement(&mut self) {
        if self.placement.is_enabled {
            self.open_catalog();
            self.tick_steering();
            self.tick_stays();
            self.tick_routes();
            self.tick_guests();
            self.tick_surveys();
        }
        for (watcher, since) in std::mem::take(&mut self.placement.watchers) {
            self.watch(watcher, since);
        }
    }

    /// Ends all calls, and drops the readers of state machines.
    pub(super) fn stop_placement(&mut self) {
        self.placement = Placement::default();
    }

    pub(super) fn placement_problems(&self) -> impl Iterator<Item = Problem> {
        let Placement {
            following,
            coordinator,
            ..
        } = &self.placement;
        let catalog = following.error.clone().map(|error| Problem::GroupFailed {
            group: CATALOG.0,
            error,
        });
        catalog
            .into_iter()
            .chain(coordinator.problems())
            .chain(self.problems_of_stays())
            .chain(self.problems_of_routes())
    }
}
