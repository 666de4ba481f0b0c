//! Which replicas have logged the entry that decides a fenced write or a transaction.
//!
//! The first entry with the id of a request decides it. A recovery may change this outcome only if
//! no remaining host has logged that entry.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{Entry, LogId, Payload};
use almadia_host::host_engine::{AwakeReplica, RequestId, write_id};
use bytes::Bytes;

use super::recoveries::recovery_epoch;
use crate::service::code::contains_command;

/// The requests of one group.
#[derive(Default)]
pub(super) struct Decisions(BTreeMap<RequestId, Request>);

#[derive(Default)]
struct Request {
    /// The data of all its entries.
    copies: BTreeMap<LogId, Bytes>,
    /// Its first entry in each log, by the machine and the replica.
    first: BTreeMap<(usize, u64), LogId>,
}

impl Decisions {
    /// Records a durable entry of a replica on the machine `at`.
    pub(super) fn enter(&mut self, at: usize, replica: &AwakeReplica, entry: &Entry) {
        let Payload::Data(data) = &entry.payload else {
            return;
        };
        let Some(request) = write_id(data).map(|id| self.0.entry(id).or_default()) else {
            return;
        };
        request.copies.insert(entry.id, data.clone());
        let first = request.first.entry((at, replica.id)).or_insert(entry.id);
        let is_overwritten = first.index >= replica.log.first_index()
            && replica.log.term(first.index).ok() != Some(first.term);
        if is_overwritten {
            *first = entry.id;
        }
    }

    /// Returns whether the `lost` machines have decided the call with this number by an entry that
    /// no other machine has logged.
    pub(super) fn is_lost(&self, number: u64, lost: &BTreeSet<usize>) -> bool {
        let is_call = |it: &&Request| it.copies.values().any(|it| contains_command(it, number));
        self.0.values().filter(is_call).any(|it| it.is_lost(lost))
    }
}

impl Request {
    fn is_lost(&self, lost: &BTreeSet<usize>) -> bool {
        let remaining = self.first.iter().filter(|((at, _), _)| !lost.contains(at));
        let kept = BTreeSet::from_iter(remaining.map(|(_, entry)| entry));
        // Between two recoveries, each later leader has a committed entry. So a first entry with a
        // lower term was not committed.
        let is_covered = |it: &LogId| {
            kept.iter().any(|other| {
                recovery_epoch(other.term) == recovery_epoch(it.term) && other.term >= it.term
            })
        };
        self.first.values().any(|it| !is_covered(it))
    }
}

#[cfg(test)]
#[test]
fn a_decision_that_one_remaining_host_has_logged_is_not_lost() {
    use super::recoveries::RECOVERED_TERM;

    let is_lost = |terms: [u64; 3], lost: &[usize]| {
        let entries = terms.map(|it| LogId {
            term: almadia::Term(it),
            index: almadia::LogIndex(5),
        });
        let first = (0..).map(|at| (at, 1)).zip(entries).collect();
        Request {
            first,
            ..Request::default()
        }
        .is_lost(&lost.iter().copied().collect())
    };
    assert!(is_lost([2, 2, 1], &[0, 1]));
    assert!(is_lost([2, 2, RECOVERED_TERM], &[0, 1]));
    assert!(!is_lost([2, 2, RECOVERED_TERM], &[0]));
    assert!(!is_lost([1, 2, 2], &[0, 1]));
}
