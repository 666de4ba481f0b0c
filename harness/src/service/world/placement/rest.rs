//! The checks that placement comes to rest when the faults end, and that each group is then where it should be.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::log::Files;
use almadia_host::{GroupReport, PlacementReport};

use super::calls::SplitCall;
use crate::service::network::SECOND;
use crate::service::world::{FIRST, World, name};

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn report(&mut self, at: usize) -> PlacementReport {
        let report = self
            .complete(at, |it| async move { it.report().await })
            .expect("a running member has a report");
        self.placing.last_report.insert(report).clone()
    }

    pub(super) fn come_to_rest(&mut self) {
        self.end_faults();
        let limit = self.now + 120 * SECOND;
        let mut changes = self.catalog_changes();
        let report = loop {
            // A pause would also keep a member from being drained.
            if let Some(at) = self.any_member().filter(|_| !self.is_calling("report")) {
                let call = |it: almadia_host::Placement| async move {
                    let report = it.report().await.ok()?;
                    if report.is_paused {
                        it.resume().await.ok()?;
                    }
                    Some(report)
                };
                self.placing.last_report = None;
                changes = self.catalog_changes();
                self.ask(at, "report", call, |world, report| {
                    world.placing.last_report = report
                });
            }
            self.pass(SECOND / 2);
            // A report need not show the calls that have returned after its beginning.
            let report = self
                .placing
                .last_report
                .as_ref()
                .filter(|_| changes == self.catalog_changes());
            match report
                .map_or(Some("there is no report".to_owned()), |it| self.unrest(it))
                .or_else(|| self.illness())
            {
                None => break report.cloned().expect("it was checked"),
                Some(unrest) => assert!(
                    self.now < limit,
                    "placement does not come to rest: {unrest}\n{}",
                    self.describe()
                ),
            }
        };
        self.heal();
        self.check_rest(&report);
        for call in std::mem::take(&mut self.placing.splits) {
            self.check_split(&call, &report);
        }
        let at = *self.members.first().expect("there is a member");
        for id in report
            .groups
            .iter()
            .map(|it| it.id)
            .filter(|id| self.placing.known.contains_key(id))
            .collect::<Vec<_>>()
        {
            self.query_placed(at, id);
        }
        self.wait_for_calls("read");
    }

    fn catalog_changes(&self) -> (usize, usize) {
        (self.placing.known.len(), self.placing.deleted.len())
    }

    fn unrest(&self, report: &PlacementReport) -> Option<String> {
        let are_well = report.hosts.len() == self.members.len()
            && report
                .hosts
                .iter()
                .all(|it| it.is_reachable && !it.is_nearly_full && !it.is_draining);
        if !report.is_at_rest || report.is_paused || !report.is_current || !are_well {
            return Some("the planner or a host is not done".to_owned());
        }
        if let Some(group) = report
            .groups
            .iter()
            .find(|it| it.missing > 0 || it.leader.is_none())
        {
            return Some(format!("{group:?}"));
        }
        let machine = |host: &String| (0..self.machines.len()).find(|&at| name(at) == *host);
        let wanted: BTreeSet<_> = report
            .groups
            .iter()
            .flat_map(|group| {
                group
                    .replicas
                    .iter()
                    .filter_map(|it| Some((group.id, machine(it)?)))
            })
            .collect();
        let (replicas, mut ends) = (self.replicas(None), BTreeMap::new());
        if let Some(it) = replicas
            .iter()
            .find(|(_, it)| *ends.entry(it.group).or_insert(it.last_index) != it.handed)
        {
            return Some(format!("a replica does not catch up: {it:?}"));
        }
        let mut files = BTreeSet::new();
        for running in self.machines.iter().filter_map(|it| it.running.as_ref()) {
            let names =
                Files::names(&self.machines[running.id.machine].disk).expect("reads do not fail");
            let snapshots = names
                .iter()
                .filter_map(|it| u64::from_str_radix(it.split_once('-')?.0, 16).ok());
            let placed = snapshots
                .chain(running.engine.logged_groups())
                .filter(|id| *id > FIRST && self.placing.watch.names.contains_key(id));
            files.extend(placed.map(|id| (id, running.id.machine)));
        }
        let all = [
            (
                "replicas",
                replicas.iter().map(|(at, it)| (it.group, *at)).collect(),
            ),
            ("state machines", self.existing_data()),
            ("files", files),
        ];
        all.into_iter()
            .find(|it| it.1 != wanted)
            .map(|(what, found)| {
                format!(
                    "the {what} differ from the catalog in {:?}",
                    &found ^ &wanted
                )
            })
    }

    pub(super) fn check_rest(&self, report: &PlacementReport) {
        let names: BTreeSet<&String> = report.groups.iter().map(|it| &it.name).collect();
        let mut lasting = self
            .placing
            .known
            .values()
            .filter(|it| !self.placing.doomed.contains(&it.name));
        assert!(
            lasting.all(|it| names.contains(&it.name)),
            "a group has vanished"
        );
        assert!(
            self.placing.deleted.iter().all(|it| !names.contains(it)),
            "a deleted group is back"
        );
        let hosts: Vec<_> = report.hosts.iter().filter(|it| it.is_reachable).collect();
        let zones: BTreeMap<&String, &String> =
            hosts.iter().map(|it| (&it.name, &it.zone)).collect();
        report.groups.iter().for_each(|it| check_zones(it, &zones));
        for (first, second) in hosts
            .iter()
            .flat_map(|first| hosts.iter().map(move |second| (first, second)))
        {
            assert!(
                first.zone != second.zone || first.replicas <= second.replicas + 1,
                "the hosts of a zone are not balanced\n{report}"
            );
        }
    }

    /// Checks that both commands of a split were applied to the same state, or none.
    fn check_split(
        &self,
        SplitCall {
            parent,
            name,
            numbers,
        }: &SplitCall,
        report: &PlacementReport,
    ) {
        let exists = |id| report.groups.iter().any(|it| it.id == id);
        let child = self
            .placing
            .watch
            .names
            .iter()
            .find(|it| it.1 == name)
            .map(|it| *it.0);
        let mut facts = self.history.lock();
        let (own, new) = (
            facts.group(*parent).position(numbers[0]),
            child.and_then(|it| facts.group(it).position(numbers[1])),
        );
        if !self.placing.doomed.contains(name) {
            assert_eq!(
                own, new,
                "the commands of the split into {name} have seen different states"
            );
            assert_eq!(
                own.is_some(),
                child.is_some_and(exists),
                "the split into {name} is half done"
            );
        }
    }
}

fn check_zones(group: &GroupReport, zones: &BTreeMap<&String, &String>) {
    assert_eq!(group.replicas.len(), group.policy.replicas, "{group:?}");
    let count = |zone: &String| group.replicas.iter().filter(|it| zones[it] == zone).count();
    let most = group
        .replicas
        .iter()
        .map(|it| count(zones[it]))
        .max()
        .unwrap_or(0);
    // So no zone has a majority, unless the other zones have too few hosts.
    let mut free = zones.iter().filter(|it| !group.replicas.contains(it.0));
    assert!(
        free.all(|it| count(it.1) + 1 >= most),
        "the replicas are not spread over the zones: {group:?}"
    );
    if let Some(zone) = group
        .policy
        .leader_zone
        .as_ref()
        .filter(|zone| zones.values().any(|it| it == zone))
    {
        assert_eq!(
            group.leader.as_ref().map(|it| zones[it]),
            Some(zone),
            "the leader is in another zone: {group:?}"
        );
    }
}
