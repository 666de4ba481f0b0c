//! Loads groups into the cache of the processor shortly before their use. This changes no result.
//!
//! With thousands of groups, a write spends most of its time waiting for memory, line by line. The processor can load many lines at once.

use super::Groups;
use crate::log::GroupId;
use crate::small::prefetch;

impl Groups {
    /// Loads the fields of a group.
    pub(crate) fn warm(&self, id: Option<GroupId>) {
        let id = id.filter(|_| self.has_several_busy());
        prefetch(id.and_then(|it| self.get(it)));
    }

    /// Loads the fields of the second group, and what those of the first one point to.
    pub(crate) fn warm_next(&self, [first, second]: [Option<GroupId>; 2]) -> Option<()> {
        self.warm(second);
        let group = self.get(first.filter(|_| self.has_several_busy())?)?;
        let rests_soon = group.raft.is_asleep() || group.raft.has_woken_briefly();
        prefetch(group.checks.as_deref());
        prefetch(Some(&*group.applier));
        prefetch(rests_soon.then_some(&*group.status));
        group.raft.warm();
        Some(())
    }

    /// Loads what the result of a state machine needs.
    pub(crate) fn warm_for_result(&self, id: GroupId) -> Option<()> {
        self.warm_next([Some(id); 2])?;
        self.get(id)?.checks.as_ref()?.warm();
        Some(())
    }
}
