//! The feed of all state machines of the simulator. Its events come from the shared history, so it
//! changes no snapshot.

use std::io;
use std::ops::ControlFlow;

use almadia::LogIndex;
use almadia_host::{EventStore, Feed};

use super::observed::{Observed, Wrapped};
use crate::service::history::{Change, Point, Step};

/// The number of the commands whose events a state machine keeps.
pub(crate) const KEPT_COMMANDS: usize = 100;
/// The error of a state machine with a wrong program, which is ahead of the history.
pub(crate) const UNRECORDED: &str = "the history lacks this state";

/// Returns the events of the command that has led to a state.
pub(crate) fn changes_of(after: Point) -> impl Iterator<Item = Change> {
    (0..=after.hash % 3).rev().map(move |it| (after, it))
}

impl Observed {
    /// Calls `read` with the commands of this state whose events are dropped, and with the others.
    fn with_steps<T>(&self, read: impl FnOnce(&[Step], &[Step]) -> T) -> io::Result<T> {
        let mut facts = self.history.lock();
        let steps = facts.group(self.group).steps_until(self.point);
        let steps = steps.ok_or_else(|| io::Error::other(UNRECORDED))?;
        let (dropped, kept) = steps.split_at(steps.len().saturating_sub(KEPT_COMMANDS));
        Ok(read(dropped, kept))
    }
}

impl EventStore<Change> for Observed {
    fn last_dropped(&self) -> io::Result<LogIndex> {
        self.with_steps(|dropped, _| LogIndex(dropped.last().map_or(0, |it| it.index)))
    }

    fn scan(
        &self,
        first: LogIndex,
        visit: &mut dyn FnMut(LogIndex, &Change) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.with_steps(|_, kept| {
            _ = kept
                .iter()
                .filter(|it| it.index >= first.0)
                .try_for_each(|step| {
                    changes_of(step.after).try_for_each(|it| visit(LogIndex(step.index), &it))
                });
        })
    }

    fn is_recent(&self, first: LogIndex) -> bool {
        let later = |_: &_, kept: &[Step]| kept.iter().filter(|it| it.index >= first.0).count();
        self.with_steps(later)
            .is_ok_and(|it| it < KEPT_COMMANDS / 4)
    }
}

impl<const DISK: bool> Feed for Wrapped<DISK> {
    type Event = Change;
    /// Selects the commands whose position in the history is a multiple of this number.
    type Filter = u64;

    fn events(&self) -> &dyn EventStore<Change> {
        &self.0
    }

    fn matches(step: &u64, (after, _): &Change) -> bool {
        after.count % step == 0
    }
}
