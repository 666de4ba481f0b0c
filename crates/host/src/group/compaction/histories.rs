//! The services that keep their entries although the log is full, and what the host reports about
//! this.
//!
//! A replica keeps its [history](crate::machine::LossSummary) during an upgrade. It also keeps its
//! entries while its state cannot be encoded, so that the command that corrects the state gets
//! through. The log moves such entries into kept files, where they take no room from writers.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::Compaction;
use crate::group::groups::{Groups, GroupsView};
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::machine::{ReplacementReasons, SaveReason};
use crate::small::SortedMap;
use crate::status::notice::Notice;
use crate::status::problem::Problem;
use crate::tuning::{ELECTION_TICKS, KEPT_LOGS, MAX_GROUP_PROBLEMS};

#[derive(Default)]
pub(super) struct Histories {
    /// The groups that keep their entries, each with their size at its last provisional snapshot.
    pub(super) keeping: SortedMap<GroupId, u64>,
    bytes: u64,
    /// The groups that write a snapshot as soon as they may.
    waiting: BTreeSet<GroupId>,
    /// The first notice about each field. The flag is true if a newer program has written it.
    notices: SortedMap<(String, bool), Notice>,
}

impl Compaction {
    /// Returns whether the entries that no snapshot may replace yet exceed their limit, which is a
    /// multiple of `max_log_bytes`.
    pub(super) fn is_over_limit(&self) -> bool {
        self.histories.bytes > self.settings.max_log_bytes.saturating_mul(KEPT_LOGS)
    }

    /// Returns the reasons that can permit a snapshot to replace the entries of a group before its
    /// upgrade has ended.
    pub(super) fn replacement_reasons(&self, group: &RunningGroup) -> ReplacementReasons {
        let is_undone = group
            .service()
            .is_some_and(|it| it.is_upgrade_undone(group.raft.current_tick()));
        ReplacementReasons {
            is_upgrade_undone: is_undone,
            is_over_limit: self.is_over_limit(),
            is_history_lost: group.saving.has_bad_snapshot,
        }
    }

    /// Returns whether no snapshot can replace the entries of a group now.
    pub(super) fn keeps_entries(&self, group: &RunningGroup) -> bool {
        let keeps = group
            .loss_summary()
            .is_some_and(|it| it.keeps_history(self.replacement_reasons(group)));
        keeps || group.saving.is_unsavable
    }

    /// Estimates the part of its kept history that a leader has not committed. Without a limit on
    /// that, it would outrun its followers.
    pub(super) fn uncommitted_history(
        &self,
        id: GroupId,
        kept_bytes: u64,
        groups: &GroupsView,
    ) -> u64 {
        let is_keeping = self.histories.keeping.contains_key(&id);
        let Some(leader) = groups.get(id).filter(|it| is_keeping && it.is_leader()) else {
            return 0;
        };
        let node = leader.raft.node();
        let start = leader.raft.log_start();
        let last = node.last_log().index.0;
        kept_bytes / last.saturating_sub(start).max(1) * (last - node.commit_index().0)
    }

    /// Finds the groups with old entries that no snapshot may replace yet, and sums their sizes.
    /// Such a group still saves its state whenever these entries have grown by an eighth of the log
    /// limit, so that it can restart quickly.
    pub(super) fn review_histories(&mut self, groups: &GroupsView) {
        let earlier = mem::take(&mut self.histories.keeping);
        let mut bytes = 0;
        let demands = self.demands.iter().map(|(&id, it)| (id, it.kept_bytes));
        for (id, kept_bytes) in Vec::from_iter(demands) {
            let Some(group) = groups.get(id).filter(|it| self.keeps_entries(it)) else {
                continue;
            };
            let mut saved_at = earlier.get(&id).map_or(0, |&it| it.min(kept_bytes));
            if kept_bytes - saved_at > self.settings.max_log_bytes / 8 {
                saved_at = kept_bytes;
                self.request_save(group, SaveReason::Log);
            }
            self.histories.keeping.insert(id, saved_at);
            self.demands
                .entry(id)
                // Retained bytes do not count against the room of the group for writes.
                .and_modify(|it| it.retained_bytes = kept_bytes);
            bytes += kept_bytes;
        }
        self.histories.bytes = bytes;
    }

    /// Reports the fields that services have ignored or dropped during an upgrade. Requests a
    /// snapshot for each such group that needs one, as soon as it may replace the entries.
    pub(super) fn tick_histories(&mut self, groups: &mut Groups) {
        for id in mem::take(&mut groups.with_losses) {
            let values = groups
                .get(id)
                .and_then(|it| Some(it.service()?.losses()?.values()));
            for (value, is_newer) in values.unwrap_or_default() {
                self.histories.note(id, (value.field, is_newer), value.path);
            }
            self.histories.waiting.insert(id);
        }
        // The period grows with the number of the waiting groups.
        let limits = &self.settings.limits;
        if !limits.is_time_for(
            self.histories.waiting.len(),
            ELECTION_TICKS / 2,
            groups.now(),
        ) {
            return;
        }
        for id in mem::take(&mut self.histories.waiting) {
            let needs_snapshot =
                |it: &&RunningGroup| it.loss_summary().is_some_and(|it| it.needs_snapshot());
            if let Some(group) = groups.get(id).filter(needs_snapshot) {
                if !self.keeps_entries(group) {
                    self.request_save(group, SaveReason::Log);
                }
                self.histories.waiting.insert(id);
            }
        }
    }

    /// Returns the notices for the status: the fields that services have ignored or dropped, and
    /// the size of the kept entries, if any.
    pub(crate) fn notices(&self) -> impl Iterator<Item = Notice> {
        let groups = self.histories.keeping.len();
        let bytes = self.histories.bytes;
        let keeps = (bytes > 0).then_some(Notice::KeepsEntries { groups, bytes });
        self.histories.notices.values().cloned().chain(keeps)
    }

    /// Returns a problem if the kept entries exceed their limit. It names at most 16 of the groups.
    pub(super) fn problem_of_histories(&self) -> Option<Problem> {
        let groups = || {
            self.histories
                .keeping
                .keys()
                .take(16)
                .map(|it| it.0)
                .collect()
        };
        let bytes = self.histories.bytes;
        self.is_over_limit().then(|| Problem::EntriesPileUp {
            groups: groups(),
            bytes,
            group_names: BTreeMap::new(),
        })
    }
}

impl Histories {
    /// Logs and stores a notice about a lost field, once for each field. The flag in `field` is
    /// true if a newer program has written it.
    fn note(&mut self, id: GroupId, field: (String, bool), path: String) {
        if self.notices.len() < MAX_GROUP_PROBLEMS && !self.notices.contains_key(&field) {
            let (_, is_from_newer_program) = field;
            let notice = if is_from_newer_program {
                Notice::Ignores {
                    group: id.0,
                    group_name: None,
                    path,
                }
            } else {
                Notice::Drops {
                    group: id.0,
                    group_name: None,
                    path,
                }
            };
            if is_from_newer_program {
                tracing::info!("{notice}")
            } else {
                tracing::warn!("{notice}")
            }
            self.notices.insert(field, notice);
        }
    }
}
