//! How the Raft node continues when a job has read entries for it.

use almadia::{Entries, EntriesRequest, Purpose, RoleKind};

use super::Group;
use crate::log::Files;

impl<F: Files> Group<F> {
    /// Leaves all further reads of log entries to jobs, so that the Raft node never waits for the
    /// disk. The storage reads the uncommitted entries at once, because a new leader refuses writes
    /// until it knows their size.
    pub(crate) fn fetch_in_jobs(&mut self) {
        let committed = self.node.commit_index();
        self.node.storage_mut().fetch_in_jobs(committed);
    }

    /// Passes on the result of a fetch. `None` stands for entries that the log no longer contains.
    /// Starts the election that has waited for these entries, unless there is a leader by now.
    pub(crate) fn fetched(&mut self, request: EntriesRequest, entries: Option<Entries>) {
        let last = entries.as_ref().and_then(Entries::last_id);
        let needed = request.last.min(self.node.commit_index());
        self.node.storage().finish_fetch(request.purpose, entries);
        self.node.on_entries_fetched(request.purpose);
        // The node had to search these entries for a change of the members before it could
        // campaign. A status causes searches too.
        let is_searched =
            request.purpose == Purpose::Scan && last.is_none_or(|it| it.index >= needed);
        let is_wanted = is_searched && std::mem::take(&mut self.eligibility.awaits_scan);
        if is_wanted && self.node.role() == RoleKind::Follower && self.node.leader().is_none() {
            self.campaign();
        }
    }

    /// Records that the disk does not work at the moment. The node asks again at a later tick.
    pub(crate) fn fetch_failed(&self, request: EntriesRequest) {
        self.node.storage().finish_fetch(request.purpose, None);
    }
}
