//! The watches that the leader of a placed group holds until their answers change.
//!
//! After each batch of commands, a job *reviews* them. A watcher asks again only when it wants the next answer, so nothing piles up for
//! a slow one.

use std::mem;

use bytes::Bytes;

use crate::clock::Tick;
use crate::machine::AnyReplica;
use crate::membership::HostId;
use crate::placement::kinds::Kind;
use crate::placement::relay::RpcId;
use crate::service::digest_of;
use crate::small::{SortedMap, sort_by};
use crate::tuning::RENEWAL_TICKS;

/// A host, and its ticket for a question.
pub(super) type Asked = (HostId, RpcId);

/// A question, and the digest of the answer that its watcher has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WatchedQuery {
    pub(super) question: Bytes,
    pub(super) digest: u64,
}

/// The new answers. `None` if the replica has ended.
pub(super) type Changes = Vec<(Asked, Option<Result<Bytes, String>>)>;

#[derive(Default)]
pub(super) struct Watches {
    /// Each watch, with the tick of its last renewal.
    long_polls: SortedMap<Asked, (WatchedQuery, Tick)>,
    is_reviewing: bool,
    /// Whether the state has changed since the last review was ordered.
    is_outdated: bool,
}

/// Returns whether a query has succeeded with the answer that the watcher already has, whose digest is `seen`.
pub(super) fn is_unchanged(answer: &Option<Result<Bytes, String>>, seen: u64) -> bool {
    matches!(answer, Some(Ok(answer)) if digest_of(answer) == seen)
}

/// Returns the answers that have changed. Equal questions are answered once.
pub(super) fn review(
    mut watches: Vec<(Asked, WatchedQuery)>,
    kind: &Kind,
    replica: &dyn AnyReplica,
) -> Changes {
    sort_by(&mut watches, |first, second| {
        first.1.question.cmp(&second.1.question)
    });
    let mut changes = Changes::new();
    for equal in watches.chunk_by(|first, second| first.1.question == second.1.question) {
        let answer = kind.answer(replica, &equal[0].1.question);
        let digest = answer.iter().flatten().map(|it| digest_of(it)).next();
        let changed = equal.iter().filter(|it| Some(it.1.digest) != digest);
        changes.extend(changed.map(|it| (it.0, answer.clone())));
    }
    changes
}

impl Watches {
    /// Keeps a watch until its answer changes, its caller gives up, or its host stops renewing it.
    pub(super) fn begin_long_poll(&mut self, asked: Asked, watched: WatchedQuery, now: Tick) {
        self.long_polls.insert(asked, (watched, now));
    }

    /// Keeps a watch from expiring. Returns false if it is not held.
    pub(super) fn renew(&mut self, asked: Asked, now: Tick) -> bool {
        self.long_polls
            .get_mut(&asked)
            .map(|it| it.1 = now)
            .is_some()
    }

    pub(super) fn release(&mut self, asked: Asked) {
        self.long_polls.remove(&asked);
    }

    pub(super) fn release_all(&mut self) {
        self.long_polls.clear();
    }

    /// Returns whether any held watch belongs to this host.
    pub(super) fn has_host(&self, host: HostId) -> bool {
        let next = self.long_polls.iter_from(&(host, RpcId::default())).next();
        next.is_some_and(|it| it.0.0 == host)
    }

    /// Drops the watches that were not renewed for two periods, because their hosts have stopped.
    /// Returns whether no watch remains and no review is running.
    pub(super) fn expire(&mut self, now: Tick) -> bool {
        self.long_polls
            .retain(|_, it| now - it.1 < 2 * RENEWAL_TICKS);
        self.long_polls.is_empty() && !self.is_reviewing
    }

    /// Records that the state has changed, so that a review is due.
    pub(super) fn note_change(&mut self) {
        self.is_outdated = true;
    }

    /// Returns the watches for a review, if one is due and none is running.
    pub(super) fn begin_review(&mut self) -> Option<Vec<(Asked, WatchedQuery)>> {
        (!self.is_reviewing && mem::take(&mut self.is_outdated)).then_some(())?;
        self.is_reviewing = !self.long_polls.is_empty();
        let all = self
            .long_polls
            .iter()
            .map(|(&asked, it)| (asked, it.0.clone()));
        self.is_reviewing.then(|| all.collect())
    }

    /// Ends a review, and drops the watches that have got new answers.
    pub(super) fn end_review(&mut self, changes: &Changes) {
        self.is_reviewing = false;
        changes.iter().for_each(|it| self.release(it.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RPC_ID: RpcId = RpcId {
        start: 1,
        number: 1,
    };
    const ASKED: [Asked; 2] = [(HostId(1), RPC_ID), (HostId(2), RPC_ID)];

    #[test]
    fn a_change_during_a_review_causes_another_one() {
        let (mut watches, [early, late]) = (Watches::default(), ASKED);
        watches.begin_long_poll(early, WatchedQuery::default(), Tick::START);
        assert_eq!(watches.begin_review(), None);
        watches.note_change();
        assert_eq!(watches.begin_review().unwrap().len(), 1);
        watches.begin_long_poll(late, WatchedQuery::default(), Tick::START);
        watches.note_change();
        assert_eq!(watches.begin_review(), None);
        watches.end_review(&vec![(early, None)]);
        assert_eq!(watches.begin_review().unwrap()[0].0, late);
    }

    #[test]
    fn only_a_renewed_watch_stays() {
        let (mut watches, [renewed, other]) = (Watches::default(), ASKED);
        for asked in [renewed, other] {
            watches.begin_long_poll(asked, WatchedQuery::default(), Tick::START);
        }
        assert!(watches.renew(renewed, Tick::after_start(RENEWAL_TICKS)));
        assert!(!watches.expire(Tick::after_start(2 * RENEWAL_TICKS)));
        assert!(watches.has_host(HostId(1)) && !watches.has_host(HostId(2)));
    }
}
