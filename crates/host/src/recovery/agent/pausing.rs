//! The log positions of the groups for a backup, and its pauses. A backup first delays new splits.
//! Then it pauses all writes while it collects the commit indexes, so that these show one point in
//! time.

use std::time::Instant;

use almadia::{LogId, Term};

use crate::clock::Tick;
use crate::group::{GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::{HostId, Liveness};
use crate::recovery::protocol::{LeaderPosition, PauseRequest, ReplicaPosition, SessionId};
use crate::small::SortedMap;
use crate::tuning::{BACKUP_SPLIT_TICKS, MAX_WRITE_PAUSE, SPLIT_DELAY_TICKS};

struct WritePause {
    /// The time at which the pause ends by itself.
    until: Instant,
    /// The groups that this host led when the pause began, with their terms.
    led_terms: SortedMap<GroupId, Term>,
}

/// The pauses, by the sessions of their backups.
#[derive(Default)]
pub(crate) struct Pauses {
    writes: SortedMap<SessionId, WritePause>,
    /// Each has the tick at which it ends by itself.
    splits: SortedMap<SessionId, Tick>,
    /// The last tick at which no backup has delayed the splits.
    splits_free_at: Tick,
}

/// Reports the term of a replica to a backup, and the commit index if it leads. `led` has the
/// groups that this host led when the write pause began, with their terms. The same term now shows
/// that the leader has not changed.
fn position(group: &RunningGroup, led: Option<&SortedMap<GroupId, Term>>) -> ReplicaPosition {
    let term = group.term();
    let commit = group.committed();
    // Before its first commit, a leader may not know those of earlier terms.
    let is_informed = || group.term_at(commit) == Some(term);
    ReplicaPosition {
        group: group.id(),
        replica: group.replica_id(),
        term: term.0,
        lead: (group.is_leader() && is_informed()).then(|| LeaderPosition {
            commit: LogId {
                term,
                index: commit,
            }
            .into(),
            voters: group.voter_sets(),
            led_throughout_pause: led.is_some_and(|it| it.get(&group.id()) == Some(&term)),
        }),
    }
}

/// Returns the names of the members that this host does not consider lost.
pub(super) fn running_members(groups: &GroupsView, hosts: &Liveness) -> SortedMap<HostId, String> {
    let name = |id: HostId| {
        groups
            .first()
            .and_then(|it| it.host_name(id))
            .unwrap_or_default()
    };
    let running = groups
        .member_ids()
        .into_iter()
        .filter(|&it| !hosts.is_lost(it));
    running.map(|id| (id, name(id))).collect()
}

impl Pauses {
    /// Serves the request of a backup: begins or ends a pause of writes or splits, as `pausing`
    /// demands. Returns the positions of all local replicas for `No` and `End`, and an empty list
    /// otherwise.
    pub(super) fn answer(
        &mut self,
        pausing: PauseRequest,
        groups: &GroupsView,
    ) -> Vec<ReplicaPosition> {
        let positions = |led| groups.all().map(|it| position(it, led)).collect();
        match pausing {
            PauseRequest::OnlyMembers => Vec::new(),
            PauseRequest::No => positions(None),
            PauseRequest::Begin(session) => {
                let led = groups.all().filter(|it| it.is_leader());
                let led_terms = led.map(|it| (it.id(), it.term())).collect();
                // Backups that follow each other must not add up their pauses. So a new pause ends
                // with the earliest running one. `slowness` scales the limit with the configured
                // timeouts.
                let until = self
                    .writes
                    .values()
                    .map(|pause| pause.until)
                    .min()
                    .unwrap_or(
                        groups.instant + MAX_WRITE_PAUSE.mul_f64(groups.settings.timeout_factor()),
                    );
                self.writes.insert(session, WritePause { until, led_terms });
                Vec::new()
            }
            PauseRequest::End(session) => {
                let replicas = positions(self.writes.get(&session).map(|pause| &pause.led_terms));
                self.writes.remove(&session);
                replicas
            }
            PauseRequest::Splits(session, waits) => {
                if waits {
                    self.splits
                        .insert(session, groups.now() + SPLIT_DELAY_TICKS);
                } else {
                    self.splits.remove(&session);
                }
                Vec::new()
            }
        }
    }

    /// Returns whether the leaders on this host must append no writes, because a backup is choosing
    /// its point in time.
    pub(crate) fn stops_writes(&self) -> bool {
        planted!(CutUnpaused => return false);
        !self.writes.is_empty()
    }

    /// Returns whether new splits must wait for a backup. The delay is limited, so that overlapping
    /// backups cannot block splits forever.
    pub(crate) fn delays_splits(&self, now: Tick) -> bool {
        !self.splits.is_empty() && now - self.splits_free_at <= BACKUP_SPLIT_TICKS
    }

    /// Ends the expired pauses, so that a backup whose caller has disappeared blocks neither writes
    /// nor splits.
    pub(super) fn tick(&mut self, groups: &GroupsView) {
        let now = groups.now();
        self.writes.retain(|_, pause| pause.until > groups.instant);
        self.splits.retain(|_, until| *until > now);
        if self.splits.is_empty() {
            self.splits_free_at = now;
        }
    }
}
