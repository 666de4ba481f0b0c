//! What a running replica does for the moves and the splits of its group.
//!
//! The steps of a split, after the catalog has reserved the child on the hosts of the parent:
//!
//! 1. The parent freezes. Its state then stays the same, so each host can copy it into its replica of the child, which is frozen too.
//! 2. When the child has committed an entry, a majority has the copy. The parent applies its command, and continues.
//! 3. The child applies its command, and continues.
//!
//! Each leader sees the other group on its own host, so none of these steps needs the catalog. Only the log of the parent decides between
//! step 2 and an abort. Until then, the child serves no call.

use super::incarnations::Stage;
use crate::group::running::Line;
use crate::membership::placed::{Directive, Split, SplitStage};
use crate::node::Engine;
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::catalog::GroupChange;
use crate::placement::record::{Record, Seed, hosts_of};
use crate::storage::log::GroupId;

/// The leader of a frozen parent waits for this number of ticks for the child, after its own copy is complete.
const SPLIT_TICKS: u64 = 10 * ELECTION_TICKS;

impl Engine {
    /// Returns whether there is more to do.
    pub(super) fn do_duties(&mut self, id: GroupId, record: &Record) -> bool {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return true;
        };
        let (own, moving) = (hosted.group.node().id().get(), record.moving.as_deref());
        if hosted.group.set_goal(
            moving.map(|it| &it.target),
            record.replica_on(record.leader).unwrap_or(0),
        ) && hosted.is_leader()
        {
            hosted.catch_up(self.ticks);
            hosted.group.wake();
            self.timetable.line_up(id, hosted, Line::Host);
        }
        let unconfirmed =
            moving.filter(|it| it.target.voters.contains(&own) && !it.confirmed.contains(&own));
        let (split, is_frozen, is_leader) = (
            hosted.group.split(),
            hosted.group.frozen().is_some(),
            hosted.is_leader(),
        );
        if let Some(reached) = unconfirmed.filter(|it| hosted.group.has_reached(&it.target)) {
            self.propose_for(id, GroupChange::Confirm(own, reached.target.epoch));
        }
        if is_leader {
            self.begin_group(id, record, split);
            self.split_group(id, record, split);
        }
        if let Some(stay) = self
            .placement
            .stays
            .all
            .get_mut(&id)
            .filter(|_| !is_frozen || !is_leader)
        {
            stay.frozen_since = None;
        }
        unconfirmed.is_some() || is_frozen || record.seed.is_some() || record.child.is_some()
    }

    fn begin_group(&mut self, id: GroupId, record: &Record, split: Option<Split>) {
        let stage = |split: Option<Split>| split.filter(|it| it.child == id.0).map(|it| it.stage);
        let is_done = |parent| {
            self.groups
                .get(&GroupId(parent))
                .is_some_and(|it| stage(it.group.split()) == Some(SplitStage::Done))
        };
        match (record.seed.as_deref(), stage(split)) {
            (Some(Seed::Split(parent, [_, command])), Some(SplitStage::Frozen))
                if parent.is_none_or(is_done) =>
            {
                self.touch(id)
                    .into_iter()
                    .for_each(|it| it.group.thaw(id.0, command));
            }
            (Some(Seed::Backup(_)), _) | (Some(Seed::Split(None, _)), Some(SplitStage::Done)) => {
                self.propose_for(id, GroupChange::Began)
            }
            _ => {}
        }
    }

    fn split_group(&mut self, id: GroupId, record: &Record, split: Option<Split>) {
        let directive = match (split, record.child) {
            (
                Some(
                    split @ Split {
                        stage: SplitStage::Frozen,
                        child,
                        ..
                    },
                ),
                _,
            ) => {
                (child != id.0 && self.continue_split(id, split)).then_some(Directive::Abort(child))
            }
            (Some(Split { child, stage, .. }), Some(wanted)) if child == wanted => {
                return self.propose_for(
                    id,
                    GroupChange::SplitEnded(child, stage == SplitStage::Done),
                );
            }
            (_, Some(child)) if split.is_none_or(|it| it.child < child) => {
                // A recovered parent may have lost an earlier freeze, of which other hosts have a copy.
                let is_intact = self
                    .placement
                    .view
                    .catalog
                    .get(child)
                    .is_some_and(|it| hosts_of(&it.founders) == hosts_of(&record.voters));
                Some(if is_intact {
                    Directive::Freeze(child)
                } else {
                    Directive::Abort(child)
                })
            }
            _ => None,
        };
        if let Some(directive) = directive {
            self.touch(id)
                .into_iter()
                .for_each(|it| it.group.direct(&directive));
        }
    }

    /// Lets a frozen parent continue if its child has begun. Returns whether it should give up instead.
    fn continue_split(&mut self, id: GroupId, split: Split) -> bool {
        let (child, stays) = (GroupId(split.child), &mut self.placement.stays.all);
        let has_begun = self
            .groups
            .get(&child)
            .is_some_and(|it| it.group.node().commit_index().0 > split.index);
        let has_begun = has_begun || planted!(PlacedEarlyThaw) && self.groups.contains_key(&child);
        let seed = self
            .placement
            .view
            .catalog
            .get(child.0)
            .and_then(|it| it.seed.clone());
        if let Some(Seed::Split(_, [command, _])) = seed.as_deref().filter(|_| has_begun) {
            self.touch(id)
                .into_iter()
                .for_each(|it| it.group.thaw(child.0, command));
            return false;
        }
        let is_copying = stays
            .get(&child)
            .is_some_and(|it| matches!(it.stage, Stage::Opening(_)))
            && !self.placement.stays.failures.contains_key(&child);
        stays.get_mut(&id).is_some_and(|stay| {
            stay.frozen_since.take_if(|_| is_copying);
            self.ticks - *stay.frozen_since.get_or_insert(self.ticks) > SPLIT_TICKS
        })
    }

    /// Reports a replica that has not worked for as long as a lost host, or that works again. Returns whether it has to be watched.
    pub(super) fn report_health(&mut self, id: GroupId, replica: u64, record: &Record) -> bool {
        let works = self.groups.get(&id).is_some_and(|it| {
            let node = it.group.node();
            !it.is_broken()
                && node.leader().is_some()
                && node
                    .term(it.applied)
                    .is_ok_and(|it| it == Some(node.current_term()))
                && it.applied >= it.handed
        });
        let failures = &mut self.placement.stays.failures;
        if works {
            failures.remove(&id);
        }
        let (since, is_reported) = (
            failures.get(&id).map(|it| it.since),
            record.broken.contains(&replica),
        );
        let is_broken = since.is_some_and(|it| self.ticks - it >= self.settings.repair_ticks())
            && self.groups.get(&id).is_none_or(|it| it.is_broken());
        if is_reported && works || !is_reported && is_broken && record.replicas.contains(&replica) {
            self.propose_for(id, GroupChange::Broken(replica, is_broken));
        }
        since.is_some() || is_reported
    }

    /// Processes a new stage of a split.
    pub(crate) fn split_changed(&mut self, id: GroupId) {
        let child = self
            .groups
            .get(&id)
            .and_then(|it| it.group.split())
            .map(|it| GroupId(it.child));
        self.placement
            .stays
            .due
            .extend(child.into_iter().chain([id]));
        self.dismiss_guests(id);
    }
}
