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

use super::{Local, Reconciler, Stage};
use crate::group::{Groups, RunningGroup};
use crate::membership::{Directive, Split, SplitStage};
use crate::node::tuning::SPLIT_TICKS;
use crate::placement::catalog::GroupChange;
use crate::placement::record::{Record, Seed, hosts_of};
use crate::storage::log::GroupId;

/// Lets a group begin that has its first state from a backup or from its parent.
fn begin_group(id: GroupId, record: &Record, split: Option<Split>, local: &mut Local<'_>) {
    let stage = |split: Option<Split>| split.filter(|it| it.child == id.0).map(|it| it.stage);
    let is_done = |parent| {
        let parent = local.groups.get(GroupId(parent));
        parent.is_some_and(|it| stage(it.raft.split()) == Some(SplitStage::Done))
    };
    match (record.seed.as_deref(), stage(split)) {
        (Some(Seed::Split(parent, [_, command])), Some(SplitStage::Frozen))
            if parent.is_none_or(is_done) =>
        {
            if let Some(group) = local.groups.touch(id) {
                group.raft.thaw(id.0, command);
            }
        }
        (Some(Seed::Backup(_)), _) | (Some(Seed::Split(None, _)), Some(SplitStage::Done)) => {
            local.catalog.propose_for(id, GroupChange::Began)
        }
        _ => {}
    }
}

impl Reconciler {
    /// Returns whether there is more to do.
    pub(super) fn do_duties(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut Local<'_>,
    ) -> bool {
        let Some(group) = local.groups.get_mut(id) else {
            return true;
        };
        let (is_leader, raft) = (group.is_leader(), &mut group.raft);
        let (own, moving) = (raft.node().id().get(), record.moving.as_deref());
        let (split, is_frozen) = (raft.split(), raft.frozen().is_some());
        let unconfirmed =
            moving.filter(|it| it.target.voters.contains(&own) && !it.confirmed.contains(&own));
        if let Some(reached) = unconfirmed.filter(|it| raft.has_reached(&it.target)) {
            local
                .catalog
                .propose_for(id, GroupChange::Confirm(own, reached.target.epoch));
        }
        let leader = record.replica_on(record.leader).unwrap_or(0);
        if raft.set_goal(moving.map(|it| &it.target), leader) && is_leader {
            raft.wake();
            local.groups.line_up(id);
        }
        if is_leader {
            begin_group(id, record, split, local);
            self.split_group(id, record, split, local);
        }
        let incarnation = self.incarnations.get_mut(&id);
        if let Some(incarnation) = incarnation.filter(|_| !is_frozen || !is_leader) {
            incarnation.frozen_since = None;
        }
        unconfirmed.is_some() || is_frozen || record.seed.is_some() || record.child.is_some()
    }

    fn split_group(
        &mut self,
        id: GroupId,
        record: &Record,
        split: Option<Split>,
        local: &mut Local<'_>,
    ) {
        let directive = match (split, record.child) {
            (Some(split), _) if split.stage == SplitStage::Frozen => {
                let gives_up = split.child != id.0 && self.continue_split(id, split, local);
                gives_up.then_some(Directive::Abort(split.child))
            }
            (Some(Split { child, stage, .. }), Some(wanted)) if child == wanted => {
                let ended = GroupChange::SplitEnded(child, stage == SplitStage::Done);
                return local.catalog.propose_for(id, ended);
            }
            (_, Some(child)) if split.is_none_or(|it| it.child < child) => {
                // A recovered parent may have lost an earlier freeze, of which other hosts have a copy.
                let new = local.catalog.record(GroupId(child));
                let founders = new.map(|it| hosts_of(&it.founders));
                Some(match founders == Some(hosts_of(&record.voters)) {
                    true => Directive::Freeze(child),
                    false => Directive::Abort(child),
                })
            }
            _ => None,
        };
        if let Some((directive, group)) =
            directive.and_then(|it| Some((it, local.groups.touch(id)?)))
        {
            group.raft.direct(&directive);
        }
    }

    /// Lets a frozen parent continue if its child has begun. Returns whether it should give up instead.
    fn continue_split(&mut self, id: GroupId, split: Split, local: &mut Local<'_>) -> bool {
        let (child, now) = (GroupId(split.child), local.groups.now());
        let (replica, record) = (local.groups.get(child), local.catalog.record(child));
        let committed = replica.map(|it| it.raft.node().commit_index().0);
        let has_begun =
            committed > Some(split.index) || planted!(PlacedEarlyThaw) && committed.is_some();
        let seed = record.and_then(|it| it.seed.as_deref());
        if let Some(Seed::Split(_, [command, _])) = seed.filter(|_| has_begun) {
            if let Some(group) = local.groups.touch(id) {
                group.raft.thaw(child.0, command);
            }
            return false;
        }
        let stage = self.incarnations.get(&child).map(|it| &it.stage);
        let is_copying =
            matches!(stage, Some(Stage::Opening(_))) && !self.failures.contains_key(&child);
        self.incarnations.get_mut(&id).is_some_and(|it| {
            it.frozen_since.take_if(|_| is_copying);
            now - *it.frozen_since.get_or_insert(now) > SPLIT_TICKS
        })
    }

    /// Reports a replica that has not worked for as long as a lost host, or that works again. Returns whether it has to be watched.
    pub(super) fn report_health(
        &mut self,
        id: GroupId,
        replica: u64,
        record: &Record,
        local: &mut Local<'_>,
    ) -> bool {
        let (group, now) = (local.groups.get(id), local.groups.now());
        let works =
            group.is_some_and(|it| !it.is_broken() && it.is_current() && it.applied >= it.handed);
        if works {
            self.failures.remove(&id);
        }
        let since = self.failures.get(&id).map(|it| it.since);
        let is_reported = record.broken.contains(&replica);
        let has_lasted = since.is_some_and(|it| now - it >= local.groups.settings.repair_ticks());
        let is_broken = has_lasted && group.is_none_or(RunningGroup::is_broken);
        if is_reported && works || !is_reported && is_broken && record.replicas.contains(&replica) {
            local
                .catalog
                .propose_for(id, GroupChange::Broken(replica, is_broken));
        }
        since.is_some() || is_reported
    }

    /// Reviews both groups of a split that has reached another stage.
    pub(crate) fn split_changed(&mut self, id: GroupId, groups: &Groups) {
        let split = groups.get(id).and_then(|it| it.raft.split());
        self.due
            .extend(split.map(|it| GroupId(it.child)).into_iter().chain([id]));
    }
}
