//! The watches that the leader of a placed group keeps open until their answers change.
//!
//! After each batch of commands, a job runs their queries again. A watcher asks again only when it
//! wants the next answer, so nothing piles up for a slow one. A long review takes several jobs,
//! which alternate with those for commands and queries. While commands keep coming, the reviews
//! pause, so that they take only a share of the time.
//!
//! A watch is a long poll: a query with the digest of the last answer. Its host renews it rarely,
//! and sends it again to each new leader. A relayed one is renewed often, because no connection
//! would report a failure of the leader.

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;

use crate::clock::Tick;
use crate::machine::AnyReplica;
use crate::membership::HostId;
use crate::placement::kinds::Kind;
use crate::placement::relay::RpcId;
use crate::service::digest_of;
use crate::small::{SortedMap, sort_by};
use crate::tuning::{RENEWAL_TICKS, REVIEW_SHARE, SLICE_TIME};

/// Identifies a request among those of all calling hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientRpc {
    pub(super) host: HostId,
    pub(super) rpc_id: RpcId,
}

impl ClientRpc {
    /// Returns the lowest value for a host, from which a search finds its requests.
    pub(super) fn first_of(host: HostId) -> Self {
        Self {
            host,
            rpc_id: RpcId::default(),
        }
    }
}

/// A query, and the digest of the answer that its watcher has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WatchedQuery {
    pub(super) query: Bytes,
    pub(super) digest: u64,
}

struct OpenWatch {
    watched: WatchedQuery,
    renewed: Tick,
}

/// A copy of an open watch, for the job that reviews it.
#[derive(Debug, PartialEq)]
pub(super) struct WatchToReview {
    client: ClientRpc,
    watched: WatchedQuery,
}

pub(super) struct ChangedAnswer {
    pub(super) client: ClientRpc,
    /// `None` if the replica has ended.
    pub(super) answer: Option<Result<Bytes, String>>,
}

/// The result of one job of a review.
#[derive(Default)]
pub(super) struct Review {
    changes: Vec<ChangedAnswer>,
    /// The watches for which the job had no time.
    remaining: Vec<WatchToReview>,
    time: Option<Range<Instant>>,
}

#[derive(Default)]
pub(super) struct Watches {
    long_polls: SortedMap<ClientRpc, OpenWatch>,
    /// Whether a job is running, and the watches of the current review that still need one.
    is_reviewing: bool,
    remaining: Vec<WatchToReview>,
    /// Whether the state has changed since the last review was ordered.
    is_outdated: bool,
    /// The time of the last job, until a command follows it. Other jobs have delayed no command.
    last_job: Option<Range<Instant>>,
    /// The instant from which the jobs have had no more than their share of the time.
    paused_until: Option<Instant>,
    /// Whether the state has changed since the last tick of a pause.
    is_busy: bool,
}

/// Returns whether a query has succeeded with the answer that the watcher already has, whose digest
/// is `seen`.
pub(super) fn is_unchanged(answer: &Option<Result<Bytes, String>>, seen: u64) -> bool {
    matches!(answer, Some(Ok(answer)) if digest_of(answer) == seen)
}

/// Looks for the answers that have changed, for about `SLICE_TIME`. Equal queries are answered
/// once.
pub(super) fn review(
    mut watches: Vec<WatchToReview>,
    kind: &Kind,
    replica: &dyn AnyReplica,
    clock: &dyn Fn() -> Instant,
) -> Review {
    let start = clock();
    sort_by(&mut watches, |first, second| {
        first.watched.query.cmp(&second.watched.query)
    });
    let end = start + SLICE_TIME;
    let mut changes = Vec::new();
    while let Some(query) = watches.last().map(|watch| watch.watched.query.clone()) {
        let answer = kind.answer(replica, &query);
        // An error has no digest, so it ends all these watches.
        let digest = match &answer {
            Some(Ok(answer)) => Some(digest_of(answer)),
            Some(Err(_)) | None => None,
        };
        let other = watches.iter().rposition(|it| it.watched.query != query);
        for watch in watches.drain(other.map_or(0, |at| at + 1)..) {
            if Some(watch.watched.digest) != digest {
                changes.push(ChangedAnswer {
                    client: watch.client,
                    answer: answer.clone(),
                });
            }
        }
        if clock() >= end {
            break;
        }
    }
    Review {
        changes,
        remaining: watches,
        time: Some(start..clock()),
    }
}

impl Watches {
    /// Keeps a watch until its answer changes, its caller gives up, or its host stops renewing it.
    pub(super) fn begin_long_poll(&mut self, client: ClientRpc, watched: WatchedQuery, now: Tick) {
        self.long_polls.insert(
            client,
            OpenWatch {
                watched,
                renewed: now,
            },
        );
    }

    /// Keeps a watch from expiring. Returns false if it is not open.
    pub(super) fn renew(&mut self, client: ClientRpc, now: Tick) -> bool {
        let Some(watch) = self.long_polls.get_mut(&client) else {
            return false;
        };
        watch.renewed = now;
        true
    }

    pub(super) fn release(&mut self, client: ClientRpc) {
        self.long_polls.remove(&client);
    }

    pub(super) fn release_all(&mut self) {
        self.long_polls.clear();
        self.remaining.clear();
    }

    /// Returns whether any open watch belongs to this host.
    pub(super) fn has_host(&self, host: HostId) -> bool {
        let next = self.long_polls.iter_from(&ClientRpc::first_of(host)).next();
        next.is_some_and(|(client, _)| client.host == host)
    }

    /// Drops the watches that were not renewed for two periods, because their hosts have stopped.
    /// Returns whether no watch remains and no review is running. The caller can then drop this
    /// object.
    pub(super) fn expire(&mut self, now: Tick) -> bool {
        self.long_polls
            .retain(|_, watch| now - watch.renewed < 2 * RENEWAL_TICKS);
        self.long_polls.is_empty() && !self.is_reviewing
    }

    /// Records that the state has changed, so that a review is due.
    pub(super) fn note_change(&mut self) {
        (self.is_outdated, self.is_busy) = (true, true);
        if let Some(job) = self.last_job.take() {
            // An idle group saves up time for one slice, so that a few commands cause no pause.
            let saved = job.start.checked_sub(REVIEW_SHARE * SLICE_TIME);
            let start = self.paused_until.max(saved).unwrap_or(job.start);
            self.paused_until = Some(start + REVIEW_SHARE * (job.end - job.start));
        }
    }

    /// Ends a pause if no command has used it since the last tick.
    pub(super) fn tick_pause(&mut self) {
        if !std::mem::take(&mut self.is_busy) {
            self.paused_until = None;
        }
    }

    /// Returns whether the next job has to wait.
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.paused_until > Some(now)
    }

    /// Returns the watches for a review, if one is due and none is running.
    pub(super) fn begin_review(&mut self) -> Option<Vec<WatchToReview>> {
        if !self.remaining.is_empty() {
            self.is_reviewing = true;
            return Some(std::mem::take(&mut self.remaining));
        }
        // A change during a review stays noted, because the running job may have read the state
        // before it.
        if self.is_reviewing || !self.is_outdated {
            return None;
        }
        self.is_outdated = false;
        if self.long_polls.is_empty() {
            return None;
        }
        self.is_reviewing = true;
        let watches = self
            .long_polls
            .iter()
            .map(|(&client, watch)| WatchToReview {
                client,
                watched: watch.watched.clone(),
            });
        Some(watches.collect())
    }

    /// Ends a job of a review. Drops the watches that have got new answers, and returns these.
    pub(super) fn end_review(&mut self, review: Review) -> Vec<ChangedAnswer> {
        self.is_reviewing = false;
        self.remaining = review.remaining;
        self.last_job = review.time;
        for change in &review.changes {
            self.release(change.client);
        }
        review.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RPC_ID: RpcId = RpcId {
        start: 1,
        number: 1,
    };
    const CLIENTS: [ClientRpc; 2] = [
        ClientRpc {
            host: HostId(1),
            rpc_id: RPC_ID,
        },
        ClientRpc {
            host: HostId(2),
            rpc_id: RPC_ID,
        },
    ];

    #[test]
    fn a_change_during_a_review_causes_another_one() {
        let (mut watches, [early, late]) = (Watches::default(), CLIENTS);
        watches.begin_long_poll(early, WatchedQuery::default(), Tick::START);
        assert_eq!(watches.begin_review(), None);
        watches.note_change();
        assert_eq!(watches.begin_review().unwrap().len(), 1);
        watches.begin_long_poll(late, WatchedQuery::default(), Tick::START);
        watches.note_change();
        assert_eq!(watches.begin_review(), None);
        let changes = vec![ChangedAnswer {
            client: early,
            answer: None,
        }];
        watches.end_review(Review {
            changes,
            ..Review::default()
        });
        assert_eq!(watches.begin_review().unwrap()[0].client, late);
    }

    #[test]
    fn reviews_pause_only_beside_frequent_commands() {
        let job = SLICE_TIME / 2;
        for (interval, reviewed) in [(job / 10, 0.2..0.3), (5 * job, 0.19..0.21)] {
            let (mut watches, start) = (Watches::default(), Instant::now());
            let (mut now, mut jobs) = (start, 0);
            for _ in 0..10_000 {
                watches.note_change();
                if !watches.pauses(now) {
                    let time = Some(now..now + job);
                    watches.end_review(Review {
                        time,
                        ..Review::default()
                    });
                    jobs += 1;
                    now += job.saturating_sub(interval);
                }
                now += interval;
            }
            assert!(reviewed.contains(&(jobs * job).div_duration_f64(now - start)));
        }
    }

    #[test]
    fn a_pause_ends_when_the_commands_end() {
        let (mut watches, start) = (Watches::default(), Instant::now());
        let end = start + 500 * SLICE_TIME;
        watches.end_review(Review {
            time: Some(start..end),
            ..Review::default()
        });
        watches.note_change();
        watches.tick_pause();
        assert!(watches.pauses(end));
        watches.tick_pause();
        assert!(!watches.pauses(end));
    }

    #[test]
    fn only_a_renewed_watch_stays() {
        let (mut watches, [renewed, other]) = (Watches::default(), CLIENTS);
        for client in [renewed, other] {
            watches.begin_long_poll(client, WatchedQuery::default(), Tick::START);
        }
        assert!(watches.renew(renewed, Tick::after_start(RENEWAL_TICKS)));
        assert!(!watches.expire(Tick::after_start(2 * RENEWAL_TICKS)));
        assert!(watches.has_host(HostId(1)) && !watches.has_host(HostId(2)));
    }
}
