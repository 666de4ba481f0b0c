//! The checks of recoveries and restores.
//!
//! When a recovery begins, this module reads the logs on all remaining disks. The history then lets the group go back, but not below the
//! commands that one of these disks has.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{EntriesRequest, LogIndex, Payload, Purpose};
use almadia_host::log::{GroupId, GroupLog, Log, Options};
use almadia_host::{PlacementError, RecoveredGroup};

use super::{Ticket, View};
use crate::service::cluster::{Machine, SECOND, Time, name};
use crate::service::code::mark_of;
use crate::service::history::{Floor, Order, Point};
use crate::service::operator::CATALOG;
use crate::storage::SimDisk;

/// The time within which a host that was declared lost has to notice a remaining one.
const CONTACT_TIME: Time = 3 * SECOND;

#[derive(Default)]
pub(super) struct Recoveries {
    /// The machines that the running or the last recovery of the cluster has declared lost.
    lost: BTreeSet<usize>,
    /// The groups of which a remaining disk had a log.
    stored: BTreeSet<u64>,
    /// The directories of former clusters.
    former: BTreeSet<u64>,
    /// The machine with the new cluster.
    recovered: Option<usize>,
    /// For each group: a machine of the former cluster and one of the new cluster that have answered a call since the recovery.
    servers: BTreeMap<u64, [Option<usize>; 2]>,
    has_happened: bool,
}

/// Opens a copy of the log of a machine.
fn log_of(machine: &Machine) -> Option<Log<SimDisk>> {
    let copy = SimDisk::default();
    for name in machine
        .file_names()
        .iter()
        .filter(|it| !it.ends_with(".snapshot"))
    {
        let file = machine.disk.open(name).ok()?;
        let mut bytes = vec![0; file.size_bytes().ok()? as usize];
        file.read_at(0, &mut bytes).ok()?;
        copy.create(name).ok()?.write_at(0, &bytes).ok()?;
    }
    let mut options = Options::default();
    // The defaults would fill a large reserve file.
    (options.segment_bytes, options.max_bytes) = (8 << 10, 32 << 10);
    (options.allocation_bytes, options.salt) = (512, 0);
    Log::open(copy, options).ok()
}

/// Returns the number of the commands of a group that a log and its snapshot contain.
fn supply(log: &GroupLog<SimDisk>, order: &Order) -> u64 {
    let committed = log
        .hard_state()
        .commit_index
        .min(log.last_index())
        .max(log.begins_after().index);
    let contains = |index: LogIndex, number: u64| {
        let request = EntriesRequest::new(index, index, u64::MAX, Purpose::Scan);
        let entries = (index <= log.last_index())
            .then(|| log.entries(&request).ok())
            .flatten();
        let mut payloads = entries.iter().flatten().map(|it| &it.payload);
        payloads.any(|it| matches!(it, Payload::Data(data) if data.windows(8).any(|it| it == mark_of(number))))
    };
    let (base, steps) = order.steps();
    // The commands that leaders add by themselves look the same in each term.
    let stored = steps.iter().take_while(|it| {
        it.index <= committed.0 || it.number != 0 && contains(LogIndex(it.index), it.number)
    });
    stored.last().map_or(base.count, |it| it.after.count)
}

/// Lets these groups go back to what the remaining machines have. Returns the groups of which they have a log.
fn begin(view: View<'_, '_>, groups: &[u64], is_lost: impl Fn(usize) -> bool) -> BTreeSet<u64> {
    let machines = view.cluster.machines.iter().enumerate();
    let remaining = machines
        .filter(|(at, it)| !is_lost(*at) && !it.is_damaged && view.operator.members.contains(at));
    let logs: Vec<_> = remaining
        .filter_map(|(at, it)| Some((at, log_of(it)?)))
        .collect();
    let (mut facts, mut stored) = (view.cluster.history.lock(), BTreeSet::new());
    for &group in groups {
        let order = facts.group(group);
        let logs = logs
            .iter()
            .map(|(at, log)| (*at, log.group(GroupId(group))));
        let best = logs
            .filter(|it| it.1.last_index() > LogIndex::ZERO)
            .map(|(at, log)| (supply(&log, order), at))
            .max();
        stored.extend(best.map(|_| group));
        let holder = best
            .map(|it| format!("the disk of {}", name(it.1)))
            .unwrap_or_default();
        order.begin_recovery(Floor {
            count: best.map_or(0, |it| it.0),
            holder,
        });
    }
    stored
}

/// Checks that a group that a host gives up has no data.
fn check_no_data(group: u64, order: &Order, verdict: &str) {
    if let Some(Floor {
        count: count @ 1..,
        holder,
    }) = order.open_floor()
    {
        panic!(
            "acknowledged writes are missing: {verdict} group {group}, but {holder} had {count} commands"
        );
    }
}

impl Recoveries {
    pub(super) const fn has_happened(&self) -> bool {
        self.has_happened
    }

    pub(super) fn is_former(&self, view: View<'_, '_>, at: usize) -> bool {
        self.former.contains(&view.cluster.machines[at].directory)
    }

    pub(super) fn begin(&mut self, view: View<'_, '_>, lost: BTreeSet<usize>) {
        let groups = view.cluster.history.lock().ids();
        self.stored = begin(view, &groups, |at| lost.contains(&at));
        self.lost = lost;
    }

    /// Returns the groups that no longer exist, if the recovery has succeeded.
    pub(super) fn end(
        &mut self,
        view: View<'_, '_>,
        at: usize,
        result: Result<Vec<RecoveredGroup>, bool>,
    ) -> Option<Vec<u64>> {
        let mut facts = view.cluster.history.lock();
        let groups = facts.ids();
        groups
            .iter()
            .for_each(|&it| facts.group(it).end_recovery(result == Err(true)));
        let continued = result.ok()?;
        for (&group, _) in view.operator.groups.iter().filter(|it| !it.1.is_to_delete) {
            let is_adopted = view.operator.placed.adopting.contains(&group);
            if !is_adopted
                && continued
                    .iter()
                    .all(|it| it.id != group || it.last_entry == 0)
            {
                check_no_data(group, facts.group(group), "the recovery drops");
            }
        }
        let others = view
            .cluster
            .machines
            .iter()
            .enumerate()
            .filter(|it| it.0 != at);
        self.former.extend(others.map(|it| it.1.directory));
        (self.recovered, self.servers, self.has_happened) = (Some(at), BTreeMap::new(), true);
        Some(
            groups
                .into_iter()
                .filter(|it| *it > CATALOG && !self.stored.contains(it))
                .collect(),
        )
    }

    pub(super) fn begin_group(&mut self, view: View<'_, '_>, group: u64) {
        begin(view, &[group], |at| {
            view.operator.placed.lost.contains(&name(at)) || self.is_former(view, at)
        });
    }

    /// Returns the groups that no longer exist.
    pub(super) fn restore(
        &mut self,
        view: View<'_, '_>,
        points: &BTreeMap<u64, Point>,
    ) -> Vec<u64> {
        let mut facts = view.cluster.history.lock();
        for (&group, point) in points {
            facts.group(group).begin_recovery(Floor {
                count: point.count,
                holder: "its backup".to_owned(),
            });
            facts.group(group).end_recovery(false);
        }
        self.has_happened = true;
        facts
            .ids()
            .into_iter()
            .filter(|it| !points.contains_key(it))
            .collect()
    }

    /// Records that a call was answered. `is_former` is true if it began after the recovery, on a host of the former cluster.
    pub(super) fn served(
        &mut self,
        view: View<'_, '_>,
        Ticket { at, group, .. }: Ticket,
        is_former: bool,
    ) {
        let (Some(recovered), cluster) = (self.recovered, view.cluster) else {
            return;
        };
        let is_reachable = |at: usize| {
            let machine = &cluster.machines[at];
            let since = machine
                .running
                .as_ref()
                .map(|it| it.started.max(machine.is_well_from()));
            since
                .is_some_and(|it| it.max(view.faults.connected_from()) + CONTACT_TIME < cluster.now)
        };
        // Nothing can stop lost hosts that reach no remaining one.
        let is_excused =
            is_former && self.lost.contains(&at) && !(is_reachable(at) && is_reachable(recovered));
        if is_excused || !is_former && self.is_former(view, at) {
            return;
        }
        let servers = self.servers.entry(group).or_default();
        servers[usize::from(!is_former)] = Some(at);
        if let [Some(old), Some(new)] = servers.map(|it| it.map(name)) {
            panic!(
                "two sets of hosts serve group {group}: {old} answers for the former cluster, and {new} for the recovered one"
            );
        }
    }
}

pub(super) fn end_group(view: View<'_, '_>, group: u64, result: &Result<(), PlacementError>) {
    let mut facts = view.cluster.history.lock();
    let order = facts.group(group);
    if matches!(result, Err(PlacementError::NoData(_))) {
        check_no_data(group, order, "`Placement::recover` advises to delete");
    }
    order.end_recovery(!matches!(
        result,
        Ok(()) | Err(PlacementError::Stopped | PlacementError::NoData(_))
    ));
}
