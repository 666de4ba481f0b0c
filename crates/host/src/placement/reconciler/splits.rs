//! What a running replica does for a split.
//!
//! The steps of a split, after the catalog has reserved the child on the hosts of the parent:
//!
//! 1. The parent freezes. Its state then stays the same, so each host can copy it into its replica of the child, which is frozen too.
//! 2. When the child has committed an entry, a majority has the copy. The parent applies its command, and continues.
//! 3. The child applies its command, and continues.
//!
//! Each leader sees the other group on its own host, so none of these steps needs the catalog. Only the log of the parent decides between
//! step 2 and an abort. Until then, the child serves no call.
//!
//! The command of the parent usually drops data. So each host applies it only after it has made its own copy, because the hosts with the
//! other copies can get lost.

use super::{Local, Reconciler, Stage};
use crate::group::Groups;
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
        // The command or the parent is lost, so the group keeps all data.
        (None | Some(Seed::LostSplit), Some(SplitStage::Frozen)) => {
            if let Some(group) = local.groups.touch(id) {
                group.raft.direct(&Directive::Abort(id.0));
            }
        }
        (Some(Seed::Backup(_)), _)
        | (
            Some(Seed::Split(None, _) | Seed::LostSplit),
            Some(SplitStage::Done | SplitStage::Aborted),
        ) => local.catalog.propose_for(id, GroupChange::Began),
        _ => {}
    }
}

/// A host without the catalog can create no child. So its parents continue, if other hosts have their data.
pub(super) fn release_parents(groups: &mut Groups) {
    let waiting = groups
        .awake()
        .filter(|it| it.applier.awaits_child() && it.other_leader().is_some());
    let splits = waiting.filter_map(|it| Some((it.id(), it.raft.frozen()?.child)));
    for (id, child) in Vec::from_iter(splits) {
        groups.release_child(id, child);
    }
}

impl Reconciler {
    pub(super) fn advance_split(&mut self, id: GroupId, record: &Record, local: &mut Local<'_>) {
        let Some(group) = local.groups.get(id) else {
            return;
        };
        let (is_leader, split, frozen) =
            (group.is_leader(), group.raft.split(), group.raft.frozen());
        let child = frozen.map(|it| GroupId(it.child)).filter(|&it| it != id);
        if let Some(child) = child.filter(|&it| !self.keeps_state_for(it, id, record, local)) {
            local.groups.release_child(id, child.0);
        }
        if is_leader {
            begin_group(id, record, split, local);
            self.split_group(id, record, split, local);
        }
        let incarnation = self.incarnations.get_mut(&id);
        if let Some(incarnation) = incarnation.filter(|_| frozen.is_none() || !is_leader) {
            incarnation.frozen_since = None;
        }
    }

    /// Returns whether a frozen parent must not apply its command yet, because this host has not copied it for the child.
    fn keeps_state_for(
        &mut self,
        child: GroupId,
        id: GroupId,
        record: &Record,
        local: &mut Local<'_>,
    ) -> bool {
        let Some(group) = local.groups.get(id) else {
            return false;
        };
        let (node, is_due) = (group.raft.node(), group.applier.awaits_child());
        let recovery = local.storage.hold(id).map(|it| it.term);
        let term = node.term(group.applied).ok().flatten().map_or(0, |it| it.0);
        let interruption = recovery.filter(|&it| it > term);
        let has_other_copies = node.leader().is_some() && interruption.is_none();
        let lacks_copy = !local.storage.has_entries(child)
            && match local.catalog.record(child) {
                Some(new) => new.begins_on(local.storage.me()),
                // The catalog may not have reached this host yet.
                None => {
                    !local.catalog.view.catalog.has_issued(child.0)
                        && interruption.is_none_or(|it| it > record.recovery_term())
                }
            };
        // A recovery can commit a freeze that the child has never seen. The command of the split rules this out.
        if lacks_copy && (is_due || recovery.is_none()) {
            self.offer_state(child, id, local);
        }
        let (now, has_failed) = (local.groups.now(), self.failures.contains_key(&child));
        let is_timed = lacks_copy && is_due && has_other_copies;
        let gives_up = self.incarnations.get_mut(&id).is_some_and(|it| {
            it.awaits_child_since = is_timed.then(|| it.awaits_child_since.unwrap_or(now));
            let is_over = |since| has_failed || now - since > SPLIT_TICKS;
            it.awaits_child_since.take_if(|it| is_over(*it)).is_some()
        });
        lacks_copy && !gives_up
    }

    /// Lets a child begin with the state of its parent. If it runs without any data, it is opened again.
    fn offer_state(&mut self, child: GroupId, parent: GroupId, local: &mut Local<'_>) {
        let Some(incarnation) = self.incarnations.get_mut(&child) else {
            return;
        };
        incarnation.parent = Some(parent);
        let running = local.groups.get(child);
        let is_blank = running.is_some_and(|it| it.raft.node().last_log().index.0 == 0);
        if is_blank && matches!(incarnation.stage, Stage::Running) {
            local.life_cycle.close_at_once(child, local.groups);
            incarnation.stage = Stage::Closing;
            self.due.insert(child);
        }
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

    /// Reviews both groups of a split that has reached another stage.
    pub(crate) fn split_changed(&mut self, id: GroupId, groups: &Groups) {
        let split = groups.get(id).and_then(|it| it.raft.split());
        self.due
            .extend(split.map(|it| GroupId(it.child)).into_iter().chain([id]));
    }
}
