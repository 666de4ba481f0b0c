//! The messages about the decisions of the engine, for the log of the program.
//!
//! A part records a [`LogLine`] with ids. After each round, the engine adds the names, and passes
//! the lines to `tracing`.
//!
//! Thousands of groups can do the same at once. So in each period, only the first lines with the
//! same text, peer and reason keep their level. The others get the level `DEBUG`, and one summary
//! counts them. No line contains a command, a result or a state.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use almadia::NodeId;
use tracing::Level;

use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, ReplicaId};
use crate::small::SortedMap;

const PERIOD: Duration = Duration::from_secs(10);
const LINES_PER_PERIOD: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub(crate) struct LogLine {
    text: &'static str,
    level: Level,
    reason: Option<&'static str>,
    group: Option<GroupId>,
    /// A replica. A host is stored as its replica in the first group.
    peer: Option<ReplicaId>,
}

impl LogLine {
    const fn new(level: Level, text: &'static str) -> Self {
        Self {
            text,
            level,
            reason: None,
            group: None,
            peer: None,
        }
    }

    pub(crate) const fn debug(text: &'static str) -> Self {
        Self::new(Level::DEBUG, text)
    }

    pub(crate) const fn info(text: &'static str) -> Self {
        Self::new(Level::INFO, text)
    }

    pub(crate) const fn warn(text: &'static str) -> Self {
        Self::new(Level::WARN, text)
    }

    pub(crate) const fn error(text: &'static str) -> Self {
        Self::new(Level::ERROR, text)
    }

    pub(crate) const fn group(self, id: GroupId) -> Self {
        Self {
            group: Some(id),
            ..self
        }
    }

    pub(crate) fn peer(self, id: impl Into<Option<NodeId>>) -> Self {
        Self {
            peer: id.into().map(ReplicaId::of),
            ..self
        }
    }

    /// Names a host as the peer of this line, in place of a replica.
    pub(crate) fn host(self, id: impl Into<Option<HostId>>) -> Self {
        Self {
            peer: id.into().map(HostId::member),
            ..self
        }
    }

    pub(crate) const fn because(self, reason: &'static str) -> Self {
        Self {
            reason: Some(reason),
            ..self
        }
    }

    /// Returns what the lines of one summary have in common. Other groups must not hide the first
    /// group and the catalog.
    fn topic(self) -> Self {
        Self {
            group: self.group.filter(|&it| it == FIRST_GROUP || it == CATALOG),
            peer: self.peer.map(|it| it.host().member()),
            ..self
        }
    }
}

#[derive(Debug)]
struct PendingLine {
    line: LogLine,
    details: Option<String>,
    /// For a summary, the number of its lines.
    more: Option<u64>,
}

#[derive(Debug)]
struct Tally {
    summary: LogLine,
    count: u64,
}

#[derive(Debug, Default)]
struct EventLogState {
    pending: Vec<PendingLine>,
    tallies: SortedMap<LogLine, Tally>,
    period_end: Option<Instant>,
}

#[derive(Debug, Default)]
struct SharedEventLog {
    state: Mutex<EventLogState>,
    /// False if the state is empty. Most rounds then need no lock.
    is_used: AtomicBool,
}

/// All clones belong to one engine.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostEventLog(Arc<SharedEventLog>);

impl HostEventLog {
    /// Locks the state, and marks it as used so that the next flush looks at it.
    fn state(&self) -> MutexGuard<'_, EventLogState> {
        let state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.is_used.store(true, Relaxed);
        state
    }

    pub(crate) fn record(&self, line: LogLine) {
        self.add(line, None);
    }

    /// Like `record`, with a variable text. The details do not affect which lines count as similar.
    pub(crate) fn record_with(&self, line: LogLine, details: &dyn fmt::Display) {
        self.add(line, Some(details));
    }

    /// Queues a line for the next flush. Lowers its level to `DEBUG` if too many similar lines were
    /// logged in this period.
    fn add(&self, mut line: LogLine, details: Option<&dyn fmt::Display>) {
        if line.level != Level::DEBUG && !self.admits(line) {
            line.level = Level::DEBUG;
        }
        if line.level != Level::DEBUG || tracing::enabled!(target: "almadia_host", Level::DEBUG) {
            let details = details.map(ToString::to_string);
            self.state().pending.push(PendingLine {
                line,
                details,
                more: None,
            });
        }
    }

    /// Counts a line for rate limiting. Returns false if too many similar ones were logged in this
    /// period, so that only the summary counts it.
    pub(crate) fn admits(&self, line: LogLine) -> bool {
        let mut state = self.state();
        let tally = state.tallies.entry(line.topic()).or_insert(Tally {
            summary: line,
            count: 0,
        });
        // The summary names a group only if all its lines concern that group.
        if tally.summary.group != line.group {
            tally.summary.group = None;
        }
        tally.count += 1;
        tally.count <= LINES_PER_PERIOD
    }

    /// Returns the new lines, and the summaries if their period has ended. `now` is `None` at the
    /// end of the engine.
    fn take(&self, now: Option<Instant>) -> Vec<PendingLine> {
        if !self.0.is_used.load(Relaxed) {
            return Vec::new();
        }
        let state = &mut *self.state();
        if !state.tallies.is_empty()
            && now.is_none_or(|it| it >= *state.period_end.get_or_insert(it + PERIOD))
        {
            state.period_end = None;
            let suppressed = mem::take(&mut state.tallies)
                .into_values()
                .filter(|it| it.count > LINES_PER_PERIOD);
            state.pending.extend(suppressed.map(|it| PendingLine {
                line: it.summary,
                details: None,
                more: Some(it.count - LINES_PER_PERIOD),
            }));
        }
        self.0.is_used.store(!state.tallies.is_empty(), Relaxed);
        mem::take(&mut state.pending)
    }

    /// Passes the lines to `tracing`. Names are fields with strings, so subscribers escape them.
    /// `now` is `None` at the end of the engine, which emits the pending summaries too.
    pub(crate) fn flush(
        &self,
        now: Option<Instant>,
        group_name: &dyn Fn(GroupId) -> Option<String>,
        host_name: &dyn Fn(HostId) -> Option<String>,
    ) {
        for PendingLine {
            line,
            details,
            more,
        } in self.take(now)
        {
            let LogLine { text, reason, .. } = line;
            let name = line.group.and_then(|id| match id {
                FIRST_GROUP => Some("the first group".to_owned()),
                CATALOG => Some("the catalog".to_owned()),
                _ => group_name(id),
            });
            let peer = line.peer.map(|id| {
                // In a group on all hosts, the id of a replica is that of its host. The id of a
                // placed replica also contains an incarnation.
                host_name(id.member_host())
                    .or_else(|| host_name(id.host()))
                    .unwrap_or_else(|| id.to_string())
            });
            let group = line.group.map(|it| it.0);
            macro_rules! emit {
                ($level:ident) => { tracing::$level!(target: "almadia_host", group, name, peer, reason, details, more, "{text}") };
            }
            match line.level {
                Level::ERROR => emit!(error),
                Level::WARN => emit!(warn),
                Level::INFO => emit!(info),
                _ => emit!(debug),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_groups_get_three_lines_and_one_summary() {
        let event_log = HostEventLog::default();
        let start = Instant::now();
        for id in (100..10_100).map(GroupId).chain([CATALOG]) {
            event_log.record(LogLine::info("elected").group(id));
        }
        let taken = |time| {
            Vec::from_iter(
                event_log
                    .take(Some(start + time))
                    .iter()
                    .map(|it| (it.line.group, it.more)),
            )
        };
        assert_eq!(
            taken(Duration::ZERO),
            [GroupId(100), GroupId(101), GroupId(102), CATALOG].map(|it| (Some(it), None))
        );
        assert_eq!(taken(PERIOD), [(None, Some(9997))]);
        assert_eq!(taken(3 * PERIOD), []);
    }
}
