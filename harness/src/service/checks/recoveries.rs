//! The checks of recoveries and restores.
//!
//! When a recovery begins, this module reads the logs on all remaining disks. The history then lets
//! the group go back, but not below the commands that one of these disks has.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{EntriesRequest, LogIndex, Payload, Purpose, Term};
use almadia_host::PlacementError;
use almadia_host::log::{GroupId, GroupLog, Log, Options};

use super::{View, running_replicas};
use crate::service::cluster::Machine;
use crate::service::code::contains_command;
use crate::service::history::{Floor, Order, Point};
use crate::service::operator::CATALOG;
use crate::service::record::CallId;
use crate::service::units::{FIRST, SECOND, Time, name};
use crate::storage::SimDisk;

/// The time within which a host that was declared lost has to notice a remaining one.
const CONTACT_TIME: Time = 3 * SECOND;
/// Only a recovery reaches this term.
pub(super) const RECOVERED_TERM: u64 = 1_000_000_000;

#[derive(Default)]
pub(super) struct Recoveries {
    /// The groups for which an attempt of the running recovery has begun, and the directories that
    /// it has listed as lost.
    groups: BTreeSet<u64>,
    listed: BTreeSet<u64>,
    /// The directories that earlier recoveries have excluded.
    former: BTreeSet<u64>,
    /// The directories that had no entries yet when their recovery began. They can join the
    /// recovered cluster.
    empty: BTreeSet<u64>,
    /// A machine that has remained in the last recovery.
    recovered: Option<usize>,
    /// For each group: an excluded machine and another one that have answered a call since the
    /// recovery.
    servers: BTreeMap<u64, [Option<usize>; 2]>,
    /// The time at which the last recovery has ended.
    fenced_at: Time,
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

/// Returns whether the directory of a machine has never received an entry.
fn has_no_entries(machine: &Machine) -> bool {
    let is_blank = |log: Log<SimDisk>| log.group(GroupId(FIRST)).last_index() == LogIndex::ZERO;
    machine.file_names().is_empty() || log_of(machine).is_some_and(is_blank)
}

/// Returns whether a recovery has begun a new history of any group. If each attempt has failed
/// early or has found no work, no host is excluded.
fn has_reset(view: View<'_, '_>) -> bool {
    let (cluster, groups) = (view.cluster, view.operator.group_ids());
    let of_host = |at| {
        groups
            .iter()
            .filter_map(move |&it| Some(view.handle(at, it)?.status().term))
    };
    let placed = running_replicas(cluster, None)
        .into_iter()
        .map(|it| it.1.hard_state.current_term.0);
    cluster
        .running()
        .flat_map(|it| of_host(it.0))
        .chain(placed)
        .any(|it| it >= RECOVERED_TERM)
}

/// Returns the number of the commands of a group that a log and its snapshot contain. If the
/// history `has_forked`, an index proves nothing: the old majority has used it for another command.
fn supply(log: &GroupLog<SimDisk>, order: &Order, has_forked: bool) -> u64 {
    let committed = match has_forked {
        true => LogIndex::ZERO,
        false => log
            .hard_state()
            .commit_index
            .min(log.last_index())
            .max(log.begins_after().index),
    };
    let contains = |index: LogIndex, number: u64| {
        let request = EntriesRequest::new(index, index, u64::MAX, Purpose::Scan);
        let entries = (index <= log.last_index())
            .then(|| log.entries(&request).ok())
            .flatten();
        let mut payloads = entries.iter().flatten().map(|it| &it.payload);
        payloads.any(|it| matches!(it, Payload::Data(data) if contains_command(data, number)))
    };
    let (base, steps) = order.steps();
    // The commands that leaders add by themselves look the same in each term.
    let stored = steps.iter().take_while(|it| {
        it.index <= committed.0
            || has_forked && it.after.count <= order.before().seen.count
            || it.number != 0 && contains(LogIndex(it.index), it.number)
    });
    stored.last().map_or(base.count, |it| it.after.count)
}

/// Returns the number of the recoveries before a term.
pub(super) const fn recovery_epoch(term: Term) -> u64 {
    term.0 / RECOVERED_TERM
}

/// Returns the number of the recoveries that the entries of a log have gone through.
fn epoch(log: &GroupLog<SimDisk>) -> u64 {
    log.term(log.last_index()).map_or(0, recovery_epoch)
}

/// Lets these groups go back to what the remaining machines have.
fn begin(
    view: View<'_, '_>,
    groups: &[u64],
    returning: &BTreeSet<usize>,
    is_lost: impl Fn(usize) -> bool,
) {
    let machines = view.cluster.machines.iter().enumerate();
    let remaining = machines
        .filter(|(at, it)| !is_lost(*at) && !it.is_damaged && view.operator.members.contains(at));
    let logs: Vec<_> = remaining
        .filter_map(|(at, it)| Some((at, log_of(it)?)))
        .collect();
    let directories =
        BTreeSet::from_iter(logs.iter().map(|it| view.cluster.machines[it.0].directory));
    let mut facts = view.cluster.history.lock();
    for &group in groups {
        let order = facts.group(group);
        let logs = logs
            .iter()
            .map(|(at, log)| (*at, log.group(GroupId(group))));
        // A returning host can have a replica that an earlier recovery has replaced.
        // `check_set_aside` looks for its further writes.
        let newest = logs.clone().map(|it| epoch(&it.1)).max();
        let is_replaced = |at, log: &_| returning.contains(&at) && Some(epoch(log)) < newest;
        let has_forked = !returning.is_empty() && order.is_recovering() && newest > Some(0);
        let best = logs
            .filter(|it| it.1.last_index() > LogIndex::ZERO && !is_replaced(it.0, &it.1))
            .map(|(at, log)| (supply(&log, order, has_forked), at))
            .max();

        let holder = best
            .map(|it| format!("the disk of {}", name(it.1)))
            .unwrap_or_default();
        // Until a call has seen the outcome of an earlier recovery, `supply` may count commands
        // that this one has rightly dropped.
        let earlier = order.open_floor().map_or(u64::MAX, |it| it.count);
        let count = best.map_or(0, |it| it.0).min(earlier);
        order.forget_floors(count, |it| directories.contains(&it));
        let directory = best.map(|it| view.cluster.machines[it.1].directory);
        order.begin_recovery(Floor {
            count,
            holder,
            directory,
        });
    }
}

/// Checks that a group that a host gives up has no data.
fn check_no_data(group: u64, order: &Order, verdict: &str) {
    if let Some(Floor {
        count: count @ 1..,
        holder,
        ..
    }) = order.open_floor()
    {
        panic!(
            "acknowledged writes are missing: {verdict} group {group}, but {holder} had {count} commands"
        );
    }
}

impl Recoveries {
    pub(super) fn is_former(&self, view: View<'_, '_>, at: usize) -> bool {
        let directory = view.cluster.machines[at].directory;
        self.former.contains(&directory) || self.listed.contains(&directory)
    }

    /// The first attempt for a group decides what it has to keep. If a later one lists further
    /// machines, that can only become less.
    pub(super) fn begin(
        &mut self,
        view: View<'_, '_>,
        lost: &BTreeSet<usize>,
        groups: Option<Vec<u64>>,
    ) {
        let count = self.listed.len();
        self.listed
            .extend(lost.iter().map(|&it| view.cluster.machines[it].directory));
        let all = view.cluster.history.lock().ids();
        // The catalog may lack a group that only the lost hosts have.
        let is_unknown = |id: &u64| *id > CATALOG && !view.operator.placed.known.contains_key(id);
        let mut groups = groups.map_or(all.clone(), |it| {
            it.into_iter()
                .chain(all.into_iter().filter(is_unknown))
                .collect()
        });
        if self.listed.len() > count {
            let mut facts = view.cluster.history.lock();
            self.groups
                .iter()
                .for_each(|&it| facts.group(it).lower_recovery());
            groups.extend(std::mem::take(&mut self.groups));
        }
        let machines = view.cluster.machines.iter();
        let empty = machines.filter(|it| has_no_entries(it));
        self.empty.retain(|it| self.former.contains(it));
        self.empty.extend(empty.map(|it| it.directory));
        groups.retain(|&it| self.groups.insert(it));
        begin(view, &groups, &BTreeSet::new(), |at| {
            self.is_former(view, at)
        });
    }

    pub(super) fn give_up(&mut self, view: View<'_, '_>) {
        let mut facts = view.cluster.history.lock();
        std::mem::take(&mut self.groups)
            .into_iter()
            .for_each(|it| facts.group(it).end_recovery(true));
        self.listed.clear();
    }

    /// Checks that no remaining disk had data of the groups that a recovery has given up.
    pub(super) fn check_missed(&self, view: View<'_, '_>, missed: &BTreeSet<u64>) {
        let mut facts = view.cluster.history.lock();
        for &group in missed.intersection(&self.groups) {
            check_no_data(group, facts.group(group), "the recovery drops");
        }
    }

    pub(super) fn end(
        &mut self,
        view: View<'_, '_>,
        (at, lost): (usize, &BTreeSet<usize>),
        kept: &BTreeSet<u64>,
    ) {
        // Without a group to recover, the operator gives up the lost hosts only now.
        let dropped = view
            .cluster
            .history
            .lock()
            .ids()
            .into_iter()
            .filter(|it| !kept.contains(it) && !self.groups.contains(it));
        let dropped = Vec::from_iter(dropped);
        begin(view, &dropped, &BTreeSet::new(), |it| {
            lost.contains(&it) || self.is_former(view, it)
        });
        let mut facts = view.cluster.history.lock();
        for group in std::mem::take(&mut self.groups).into_iter().chain(dropped) {
            facts.group(group).end_recovery(false);
        }
        self.listed.clear();
        self.fenced_at = view.cluster.now;
        // An excluded host can have got its empty directory just now.
        let machines = lost.iter().map(|&it| &view.cluster.machines[it]);
        let old = machines.filter(|it| !it.file_names().is_empty());
        self.former.extend(old.map(|it| it.directory));
        (self.recovered, self.servers) = (Some(at), BTreeMap::new());
    }

    pub(super) fn begin_group(
        &mut self,
        view: View<'_, '_>,
        group: u64,
        returning: &BTreeSet<usize>,
    ) {
        begin(view, &[group], returning, |at| {
            view.operator.placed.lost.contains(&name(at)) || self.is_former(view, at)
        });
    }

    /// Returns the groups that no longer exist.
    pub(super) fn restore(
        &mut self,
        view: View<'_, '_>,
        points: Vec<(u64, Option<String>, Point)>,
    ) -> Vec<u64> {
        let mut facts = view.cluster.history.lock();
        let mut gone = BTreeSet::from_iter(facts.ids());
        for (group, name, point) in points {
            let order = facts.group(group);
            order.close_recoveries();
            order.begin_recovery(Floor {
                count: point.count,
                holder: "its backup".to_owned(),
                directory: None,
            });
            order.end_recovery(false);
            let order = order.clone();
            match name {
                Some(name) => drop(facts.saved.insert(name, order)),
                None => drop(gone.remove(&group)),
            }
        }
        gone.into_iter().collect()
    }

    /// Records that a call was answered. `is_former` is true if it began after the recovery, on a
    /// host of the former cluster.
    pub(super) fn served(
        &mut self,
        view: View<'_, '_>,
        CallId { at, group, .. }: CallId,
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
        let directory = cluster.machines[at].directory;
        let is_final = self.former.contains(&directory) && !self.empty.contains(&directory);
        let is_excused = is_former
            && !(is_final
                && is_reachable(at)
                && is_reachable(recovered)
                && has_reset(view)
                && self.fenced_at + CONTACT_TIME < cluster.now);
        if is_excused || !is_former && self.is_former(view, at) {
            return;
        }
        let servers = self.servers.entry(group).or_default();
        servers[usize::from(!is_former)] = Some(at);
        if let [Some(old), Some(new)] = servers.map(|it| it.map(name)) {
            panic!(
                "two sets of hosts serve group {group}: {old} answers although a recovery has excluded it, and so does {new}"
            );
        }
    }
}

pub(super) fn end_group(view: View<'_, '_>, group: u64, result: &Result<(), PlacementError>) {
    let mut facts = view.cluster.history.lock();
    let order = facts.group(group);
    // A deletion can remove the replicas during the call.
    if matches!(result, Err(PlacementError::NoData(name)) if !view.operator.placed.doomed.contains(name))
    {
        check_no_data(group, order, "`Placement::recover` advises to delete");
    }
    if matches!(result, Err(PlacementError::Group(_, reason)) if reason.contains("only damaged")) {
        check_no_data(group, order, "`Placement::recover` finds no intact copy of");
    }
    order.end_recovery(!matches!(
        result,
        Ok(())
            | Err(PlacementError::Stopped
                | PlacementError::NoData(_)
                | PlacementError::Recovery(_))
    ));
}
