//! Takes the steps of a change of the members as soon as they are possible.
//!
//! Each step has the same conditions as at a tick, which repeats all of them. So these calls only
//! save time. They examine nothing while the members stay the same.

use super::Engine;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::tuning::{ELECTION_TICKS, FEW_GROUPS};

impl Engine {
    /// Notes that the first group has recorded other members, roles or features.
    pub(super) fn members_changed(&mut self) {
        self.expects_members_until = self.groups.now() + ELECTION_TICKS;
        self.open_catalog();
    }

    /// Lets a new replica ask the leader of its group for admission. In a new cluster, this also
    /// tells the others that this host can vote. Further groups ask together, at a tick.
    pub(super) fn ask_for_admission(&mut self, id: GroupId) {
        let group = self
            .groups
            .get(id)
            .filter(|_| id == FIRST_GROUP || id == CATALOG);
        if group.is_some_and(|it| it.asks_for_admission() && it.term().0 <= 1) {
            self.transport.greet_with_news();
        }
    }

    /// Continues a change of the members after progress in the first group or in the catalog.
    pub(super) fn continue_member_change(&mut self) {
        let (parts, groups) = (&mut self.placement, &self.groups);
        if groups.now() < self.expects_members_until && parts.catalog.is_enabled() {
            let (catalog, reconciler) = (&mut parts.catalog, &parts.reconciler);
            let changes =
                (parts.coordinator).follow_members(catalog, reconciler, groups, &self.storage);
            changes
                .into_iter()
                .for_each(|it| self.members.request_once(it));
        }
        // A review visits all groups on all hosts.
        if self.members.has_calls() && self.life_cycle.listed().len() <= FEW_GROUPS {
            self.review_member_calls(false);
        }
    }

    /// Answers the callers whose changes have ended. The statuses are published first, so that a
    /// caller finds its change in them.
    pub(super) fn review_member_calls(&mut self, is_tick: bool) {
        let (groups, catalog) = (&mut self.groups, &self.placement.catalog);
        let results = (self.members).review(groups, &self.life_cycle, catalog, is_tick);
        if !results.is_empty() {
            groups.all().for_each(|it| groups.publish(it.id()));
            self.publish_hosts();
            self.publish_host();
        }
        results
            .into_iter()
            .for_each(|(caller, result)| reply(caller, result));
    }
}
