//! The ledger of all groups, also of the catalog. It looks at an engine after each of its steps,
//! and checks that
//!
//! * a term has one leader;
//! * an index and a term have one entry;
//! * a recovery has one survivor, so its term follows one log;
//! * a replica that was destroyed does not open again, which it would do with a lower term.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::atomic::Ordering::Relaxed;

use almadia::{EntriesRequest, LogId, LogIndex, Purpose, Term};
use almadia_host::host_engine::AwakeReplica;

use super::View;
use super::decisions::Decisions;
use super::recoveries::recovery_epoch;
use crate::service::cluster::Machine;
use crate::service::operator::CATALOG;
use crate::service::record::CallId;
use crate::service::units::name;

/// The groups by their [clusters and fences](AwakeReplica::cluster_and_fence) and their ids. After
/// a recovery of the cluster, a group without any copy begins again.
#[derive(Default)]
pub(super) struct Ledger(BTreeMap<([u64; 2], u64), GroupLedger>);

#[derive(Default)]
struct GroupLedger {
    leaders: BTreeMap<Term, u64>,
    checksums: BTreeMap<(LogIndex, Term), u32>,
    /// The last entry before each recovery, by the number of that recovery.
    survivors: BTreeMap<u64, LogId>,
    /// The stored term and the last entry of each replica.
    replicas: BTreeMap<u64, (Term, LogId)>,
    decisions: Decisions,
}

impl Ledger {
    /// Returns whether only the `lost` machines have logged the entry that has decided a call
    /// there.
    pub(super) fn is_decision_lost(&self, call: CallId, lost: &BTreeSet<usize>) -> bool {
        let mut ledgers = self.0.iter().filter(|((_, group), _)| *group == call.group);
        ledgers.any(|(_, it)| it.decisions.is_lost(call.number, lost))
    }

    pub(super) fn check(&mut self, view: View<'_, '_>, at: usize) {
        let machine = &view.cluster.machines[at];
        // A damaged or outdated directory can have forgotten anything.
        let running = machine.running.iter().filter(|_| !machine.is_damaged);
        for replica in running.flat_map(|it| it.engine.awake_replicas()) {
            let group = replica.log.id().0;
            if let Err(fault) = self
                .0
                .entry((replica.cluster_and_fence, group))
                .or_default()
                .enter(&replica, view, at)
            {
                panic!("group {group} on {}: {fault}", name(at));
            }
        }
    }
}

impl GroupLedger {
    fn enter(
        &mut self,
        replica: &AwakeReplica,
        view: View<'_, '_>,
        at: usize,
    ) -> Result<(), String> {
        let (id, led_term, log) = (replica.id, replica.led_term, &replica.log);
        let machine = &view.cluster.machines[at];
        if let Some(term) = led_term.filter(|&it| *self.leaders.entry(it).or_insert(id) != id) {
            return Err(format!("{term:?} has two leaders"));
        }
        let id_at = |index| LogId {
            index,
            term: log.term(index).unwrap_or_default(),
        };
        let (term, last) = (log.hard_state().current_term, id_at(log.last_index()));
        let (earlier_term, earlier_last) =
            self.replicas.insert(id, (term, last)).unwrap_or_default();
        if term < earlier_term && !may_begin_again(view, log.id().0, earlier_last) {
            return Err(format!(
                "a destroyed replica opens again: {term:?} follows {earlier_term:?}"
            ));
        }
        if last == earlier_last || !is_readable(machine) {
            return Ok(());
        }
        let is_kept = (log.first_index()..=last.index).contains(&earlier_last.index)
            && id_at(earlier_last.index) == earlier_last;
        let mut previous = if is_kept {
            earlier_last
        } else {
            log.begins_after()
        };
        if previous.index >= last.index {
            return Ok(());
        }
        let read_bytes = machine.injector.read_bytes.load(Relaxed);
        let entries = log.entries(&EntriesRequest::new(
            previous.index.next(),
            last.index,
            u64::MAX,
            Purpose::Scan,
        ));
        machine.injector.read_bytes.store(read_bytes, Relaxed);
        for entry in entries.iter().flatten() {
            let mut hasher = crc32fast::Hasher::new();
            entry.hash(&mut hasher);
            let (checksum, recovery) = (hasher.finalize(), recovery_epoch(entry.id.term));
            if *self
                .checksums
                .entry((entry.id.index, entry.id.term))
                .or_insert(checksum)
                != checksum
            {
                return Err(format!("two entries have the id {:?}", entry.id));
            }
            if recovery > recovery_epoch(previous.term)
                && *self.survivors.entry(recovery).or_insert(previous) != previous
            {
                return Err(format!("recovery {recovery} has two survivors"));
            }
            if view.cluster.config.is_database {
                self.decisions.enter(at, replica, entry);
            }
            previous = entry.id;
        }
        Ok(())
    }
}

/// A recovery of the cluster closes a group on all hosts that has no entries, and the operator
/// opens it again.
fn may_begin_again(view: View<'_, '_>, group: u64, last: LogId) -> bool {
    last.index == LogIndex::ZERO
        && group < CATALOG
        && view.cluster.history.lock().group(group).is_recovering()
}

/// The host must not learn of a fault through a read of the checks.
fn is_readable(machine: &Machine) -> bool {
    !machine.has_damaged_file
        && !machine.injector.reads.load(Relaxed)
        && machine.injector.bad_files().is_empty()
}
