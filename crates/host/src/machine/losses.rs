//! What the state of a service lacks, and when a snapshot of it may replace the stored data.
//!
//! During an upgrade, an older program ignores added fields, and a newer one drops removed fields
//! and writes a format that the older one may not read. So neither replaces the history of its
//! replica: the last snapshot, and the entries after it. Another program then builds its state from
//! the same data, on this host or on one that catches up.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::status::notice::LostValue;

/// Further fields count, but are not listed.
const MAX_VALUES: usize = 256;

/// What a state lacks, compared with the history of its replica.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LossSummary {
    program: u32,
    /// Whether the program has a higher version than the group, so that it can still be rolled
    /// back.
    is_ahead: bool,
    /// Rises with each loss, and with each restored snapshot.
    events: u64,
    /// Whether the program has ignored fields of a newer one, or has dropped fields of an older
    /// one.
    has_ignored: bool,
    has_dropped: bool,
    /// Whether one of these fields was not [blank](LostValue::is_blank).
    has_values: bool,
    /// Whether the history begins with entries, but does not contain the state before them.
    first_state: bool,
    /// The version of the last program whose snapshot has replaced values that it did not know,
    /// or 0.
    pub(crate) dropped_by: u32,
}

/// The reasons for which a snapshot may replace a history early.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplacementReasons {
    /// No host has run a newer program for a long time, so its upgrade was rolled back.
    pub(crate) is_upgrade_undone: bool,
    /// The kept entries of this host have reached their limit.
    pub(crate) is_over_limit: bool,
    /// The snapshot of the history is missing or damaged.
    pub(crate) is_history_lost: bool,
}

impl LossSummary {
    /// Returns whether the last snapshot and the later entries must stay, so that a new snapshot
    /// must not replace them.
    ///
    /// They stay while this program can still be rolled back, or while it has ignored fields of a
    /// newer program whose upgrade continues. They do not stay if their snapshot is lost, or if
    /// they exceed their size limit and no lost field had a value.
    pub(crate) fn keeps_history(self, reasons: ReplacementReasons) -> bool {
        planted!(ServiceHistoryReplaced => return false);
        let is_upgrading = self.is_ahead || self.has_ignored && !reasons.is_upgrade_undone;
        is_upgrading && (self.has_values || !reasons.is_over_limit) && !reasons.is_history_lost
    }

    /// Returns whether a copy of the state lacks values that the group may still need.
    pub(crate) const fn is_incomplete(self) -> bool {
        self.has_ignored || self.has_dropped && self.is_ahead
    }

    /// Returns whether the history has to be copied into a file for the operator before a snapshot
    /// replaces it. A blank value counts too, because the default of its field can be another
    /// value.
    pub(crate) const fn needs_copy(self) -> bool {
        self.has_ignored || self.has_dropped
    }

    /// Returns whether the replica should create a snapshot soon, even if its log is not full. This
    /// is so if the log lacks the initial state, or if this program has ignored fields of a newer
    /// one. Without a snapshot, the replicas could later begin with different data.
    pub(crate) const fn needs_snapshot(self) -> bool {
        self.first_state || self.has_ignored
    }

    /// Returns the version of the last program that has dropped fields, as a snapshot of this state
    /// would record it. This is the version of this program if it has lost fields itself. Otherwise
    /// [`dropped_by`](Self::dropped_by) stays, which is 0 if no program has dropped any.
    pub(crate) const fn dropped_by_snapshot(self) -> u32 {
        if self.needs_copy() {
            self.program
        } else {
            self.dropped_by
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LossRecord {
    #[serde(rename = "lacks")]
    pub(crate) summary: LossSummary,
    /// The flag is true for the fields of a newer program.
    values: Vec<(LostValue, bool)>,
}

/// The fields that one replica has skipped while it decoded data of another program version. Its
/// state machine adds to it, and its host reads it.
#[derive(Debug, Default)]
pub struct Losses {
    record: Mutex<LossRecord>,
    has_news: AtomicBool,
    /// The fields that the program drops on purpose.
    removed: &'static [&'static str],
}

// `Served` is released as `UnwindSafe`. A panic can at most lose a report.
impl std::panic::RefUnwindSafe for Losses {}

impl Losses {
    /// Creates an empty record for a program with this version. The group counts as version 1 until
    /// its real version is known.
    pub(crate) fn new(program: u32, removed: &'static [&'static str]) -> Self {
        let losses = Self {
            removed,
            ..Self::default()
        };
        losses.record.lock().summary.program = program;
        losses.set_group_version(1);
        losses
    }

    pub(crate) fn summary(&self) -> LossSummary {
        self.record.lock().summary
    }

    /// Returns the fields that the program has lost. The flag is true for a field of a newer
    /// program.
    pub(crate) fn values(&self) -> Vec<(LostValue, bool)> {
        self.record.lock().values.clone()
    }

    /// Returns a field of an older program that the state lacks, although this program has not
    /// declared it as removed.
    pub(crate) fn undeclared(&self) -> Option<LostValue> {
        let LossRecord { summary, values } = &*self.record.lock();
        let mut dropped = values.iter().filter(|it| summary.has_dropped && !it.1);
        let undeclared = dropped.find(|it| !self.removed.contains(&&*it.0.field));
        undeclared.map(|it| it.0.clone())
    }

    pub(crate) fn record(&self) -> LossRecord {
        self.record.lock().clone()
    }

    /// Replaces the record by the one that was stored with a provisional snapshot, and makes
    /// `take_news` return true.
    pub(crate) fn restore(&self, record: LossRecord) {
        *self.record.lock() = record;
        self.has_news.store(true, Ordering::Release);
    }

    /// Returns whether a further field or reason has appeared since the last call.
    pub(crate) fn take_news(&self) -> bool {
        self.has_news.load(Ordering::Relaxed) && self.has_news.swap(false, Ordering::Acquire)
    }

    /// Records the version of the group. A program with a higher version can still be rolled back.
    pub(crate) fn set_group_version(&self, version: u32) {
        let summary = &mut self.record.lock().summary;
        summary.is_ahead = summary.program > version;
    }

    /// Records that a command was applied although the log does not contain the initial state. Only
    /// a snapshot can then store that state.
    pub(crate) fn lack_first_state(&self) {
        self.record.lock().summary.first_state = true;
        self.has_news.store(true, Ordering::Release);
    }

    /// Records that a snapshot has replaced the state, and clears the flags of the earlier losses.
    /// `version` is the version of the group in the snapshot. `dropped_by` is the version of the
    /// last program that has dropped fields from that state, or 0.
    pub(crate) fn reset_for_snapshot(&self, version: u32, dropped_by: u32) {
        let summary = &mut self.record.lock().summary;
        summary.forget(dropped_by);
        summary.events += 1;
        summary.is_ahead = summary.program > version;
    }

    /// Records fields that this program has lost from data of the version `writer`. They count as
    /// ignored if that version is newer, and otherwise as dropped. Only the first loss of each
    /// sort, and a newly listed field, count as news.
    pub(crate) fn add(&self, writer: u32, lost: Vec<LostValue>) {
        let LossRecord { summary, values } = &mut *self.record.lock();
        for value in lost {
            let is_newer = writer > summary.program;
            let flag = if is_newer {
                &mut summary.has_ignored
            } else {
                &mut summary.has_dropped
            };
            let mut is_news = !std::mem::replace(flag, true);
            summary.events += 1;
            summary.has_values |= !value.is_blank;
            let has_room = values.len() < MAX_VALUES;
            match values
                .iter_mut()
                .find(|(known, of_newer)| known.field == value.field && *of_newer == is_newer)
            {
                Some((known, _)) => {
                    known.count += value.count;
                    // The path should lead to an example that had a value.
                    if known.is_blank && !value.is_blank {
                        known.path = value.path;
                        known.is_blank = false;
                    }
                }
                None if has_room => {
                    values.push((value, is_newer));
                    is_news = true;
                }
                None => {}
            }
            self.has_news.fetch_or(is_news, Ordering::Release);
        }
    }

    /// Clears the recorded losses after a snapshot has replaced the history. `saved` describes the
    /// state at the time of its copy.
    pub(crate) fn replaced(&self, saved: LossSummary) {
        let summary = &mut self.record.lock().summary;
        summary.first_state &= !saved.first_state;
        // A state that has lost further values since then still lacks those.
        if summary.events == saved.events {
            let first_state = summary.first_state;
            summary.forget(saved.dropped_by_snapshot());
            summary.first_state = first_state;
        }
    }
}

impl LossSummary {
    /// Clears the flags of all losses, and sets the version of the last program whose snapshot has
    /// dropped values.
    const fn forget(&mut self, dropped_by: u32) {
        self.has_ignored = false;
        self.has_dropped = false;
        self.has_values = false;
        self.first_state = false;
        self.dropped_by = dropped_by;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_lost_value_leaves_the_history_without_a_copy() {
        let over_limit = ReplacementReasons {
            is_over_limit: true,
            ..ReplacementReasons::default()
        };
        for (writer, is_blank) in [(1, false), (1, true), (3, false), (3, true)] {
            let (losses, (field, path)) = (Losses::new(2, &[]), Default::default());
            let value = LostValue {
                field,
                path,
                count: 1,
                is_blank,
            };
            losses.add(writer, vec![value]);
            let summary = losses.summary();
            assert!(summary.keeps_history(ReplacementReasons::default()) && summary.needs_copy());
            assert_eq!(summary.keeps_history(over_limit), !is_blank);
        }
    }
}
