//! What only the replicas know: which of them lead, how far their learners are, and where their logs end. Asking wakes no group.

use std::collections::BTreeSet;
use std::sync::Arc;

use almadia::NodeId;
use tokio::sync::oneshot::Sender;

use super::incarnations::Mark;
use crate::group::running::RunningGroup;
use crate::jobs::{Queue, reply};
use crate::membership::placed::CATALOG;
use crate::node::Engine;
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::machine::encode;
use crate::placement::relay::{Relay, Ticket};
use crate::placement::report::PlacementReport;
use crate::placement::request::{Local, PlacedReplica, PlacementOutcome};
use crate::placement::view::Sighting;
use crate::storage::log::GroupId;
use crate::storage::reach::Reach;

const SURVEY_TICKS: u64 = 2 * ELECTION_TICKS;

pub(super) struct Survey {
    awaited: BTreeSet<u64>,
    sightings: Vec<Sighting>,
    since: u64,
    caller: Sender<Vec<Sighting>>,
}

impl Engine {
    pub(super) fn begin_survey(&mut self, id: GroupId, caller: Sender<Vec<Sighting>>) {
        self.placement.calls += 1;
        let (view, number) = (&self.placement.view, self.placement.calls);
        let awaited: BTreeSet<u64> = view
            .catalog
            .head
            .roster
            .names
            .keys()
            .copied()
            .filter(|&it| view.is_running(it))
            .collect();
        for &host in &awaited {
            self.relay(
                host,
                id,
                Relay::Survey((self.transport.start_count(), number)),
            );
        }
        self.placement.surveys.insert(
            number,
            Survey {
                awaited,
                sightings: Vec::new(),
                since: self.ticks,
                caller,
            },
        );
    }

    pub(super) fn surveyed(
        &mut self,
        from: u64,
        (start, number): Ticket,
        sightings: Vec<Sighting>,
    ) {
        if let Some(survey) = self
            .placement
            .surveys
            .get_mut(&number)
            .filter(|_| start == self.transport.start_count())
        {
            survey.awaited.remove(&from);
            survey.sightings.extend(sightings);
            if survey.awaited.is_empty() {
                self.end_survey(number);
            }
        }
    }

    fn end_survey(&mut self, number: u64) {
        if let Some(it) = self.placement.surveys.remove(&number) {
            reply(it.caller, it.sightings);
        }
    }

    pub(super) fn tick_surveys(&mut self) {
        while let Some((&number, _)) = self
            .placement
            .surveys
            .first_key_value()
            .filter(|it| self.ticks - it.1.since > SURVEY_TICKS)
        {
            self.end_survey(number);
        }
    }

    /// Returns the running replica of a group. For the catalog, returns all placed ones.
    fn running_stays(&self, of: GroupId) -> impl Iterator<Item = (GroupId, &Mark, &RunningGroup)> {
        let stays = self.placement.stays.all.range(if of == CATALOG {
            GroupId(0)..=GroupId(u64::MAX)
        } else {
            of..=of
        });
        stays.filter_map(|(id, stay)| Some((*id, &stay.mark, &**self.groups.get(id)?)))
    }

    pub(super) fn answer_survey(&mut self, from: u64, of: GroupId, ticket: Ticket) {
        let replicas = self
            .running_stays(of)
            .filter(|it| of != CATALOG || it.2.is_leader());
        let describe = |(id, mark, hosted): (GroupId, &Mark, &RunningGroup)| {
            (
                self.sighting(id, hosted),
                self.placement.kinds.0.get(&mark.kind).cloned(),
                Arc::clone(&hosted.applier.replica),
            )
        };
        let (replicas, log): (Vec<_>, _) = (replicas.map(describe).collect(), self.log.other(of));
        self.run(Queue::Background, move || {
            let sightings = replicas
                .into_iter()
                .map(|(sighting, kind, replica)| match of {
                    CATALOG => Sighting {
                        size_bytes: kind.and_then(|it| it.size_bytes(&*replica)),
                        ..sighting
                    },
                    _ => Sighting {
                        reach: Reach::of(&log).ok(),
                        ..sighting
                    },
                });
            Some(
                PlacementOutcome::Send(from, of, Relay::Sightings(ticket, sightings.collect()))
                    .into(),
            )
        });
    }

    fn sighting(&self, id: GroupId, hosted: &RunningGroup) -> Sighting {
        let (node, members) = (hosted.group.node(), hosted.group.node().membership());
        let percent = |&learner: &NodeId| {
            let transfer = self
                .transport
                .transfers()
                .find(|it| (it.group, it.replica) == (id.0, learner.get()));
            let entries = (
                node.progress(learner).map_or(0, |it| it.match_index().0),
                node.last_log().index.0,
            );
            let (done, all) = transfer.map_or(entries, |it| (it.done_bytes, it.size_bytes));
            (
                learner.get(),
                (100.0 * done as f64 / all.max(1) as f64) as u8,
            )
        };
        Sighting {
            group: id.0,
            replica: node.id().get(),
            term: node.current_term().0,
            has_leader: node
                .leader()
                .is_some_and(|it| hosted.is_leader() || !self.cluster.hosts.is_lost(it)),
            voters: [members.incoming(), members.outgoing()]
                .map(|it| it.iter().map(|it| it.get()).collect()),
            learners: members.learners().iter().map(percent).collect(),
            size_bytes: None,
            reach: None,
        }
    }

    pub(super) fn report(
        &mut self,
        sightings: Vec<Sighting>,
        is_current: bool,
        caller: Sender<PlacementReport>,
    ) {
        let view = self.copy_view();
        self.run(Queue::Background, move || {
            reply(caller, view.report(sightings, is_current));
            None
        });
    }

    pub(super) fn locals(&self) -> Vec<Local> {
        self.running_stays(CATALOG)
            .map(|(id, mark, it)| {
                (
                    mark.info(id),
                    it.is_leader(),
                    Arc::clone(&it.applier.replica),
                    Arc::clone(&it.status),
                )
            })
            .collect()
    }

    /// Returns the running replica of a placed group, or those of all groups.
    pub fn placed_replicas(&self, of: Option<u64>) -> impl Iterator<Item = PlacedReplica> {
        self.running_stays(of.map_or(CATALOG, GroupId))
            .map(|(id, mark, hosted)| PlacedReplica {
                group: id.0,
                replica: mark.replica,
                host: self.me(),
                is_leader: hosted.is_leader(),
                members: hosted.group.node().membership().to_conf_state(),
                handed: hosted.handed.0,
                hard_state: self.log.other(id).hard_state(),
                last_index: self.log.other(id).last_index().0,
            })
    }

    /// Returns the size of the records in a snapshot of the catalog, in bytes.
    #[must_use]
    pub fn catalog_bytes(&self) -> usize {
        encode(&self.placement.view.catalog.records).len()
    }

    /// Returns the ids of all groups that have data in the log.
    #[must_use]
    pub fn logged_groups(&self) -> Vec<u64> {
        self.log.groups().into_iter().map(|it| it.0).collect()
    }
}
