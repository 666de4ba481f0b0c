//! What a running replica does for a split.
//!
//! The steps of a split, after the catalog has reserved the child on the hosts of the parent:
//!
//! 1. The parent freezes. Its state then stays the same, so each host can copy it into its replica
//!    of the child, which is frozen too.
//! 2. When the child has committed an entry, a majority has the copy. The parent applies its
//!    command, and continues.
//! 3. The child applies its command, and continues.
//!
//! Each leader sees the other group on its own host, and has the commands in its copy of the
//! catalog. So no step needs a leader of the catalog. Only the log of the parent decides between
//! step 2 and an abort. Until then, the child serves no call.
//!
//! The command of the parent usually drops data. `children` decides when a host may apply it.

use super::{Reconciler, ReconcilerContext, ReplicaStage};
use crate::group::GroupsView;
use crate::log::GroupId;
use crate::membership::{Directive, Split, SplitStage};
use crate::placement::catalog::GroupChange;
use crate::placement::record::{InitialSource, Record, hosts_of};
use crate::tuning::{LOADING_TICKS, SPLIT_TICKS};

/// Lets a new group begin to serve, when it has its first state from a backup or from its parent.
/// Runs on its leader. A frozen child first completes its split, and then the catalog is informed.
fn begin_group(
    id: GroupId,
    record: &Record,
    split: Option<Split>,
    local: &mut ReconcilerContext<'_>,
) {
    let stage = |split: Option<Split>| split.filter(|it| it.child == id).map(|it| it.stage);
    let is_done = |parent| {
        let parent = local.groups.get(parent);
        parent.is_some_and(|it| stage(it.split()) == Some(SplitStage::Done))
    };
    match (record.initial_source.as_deref(), stage(split)) {
        (Some(InitialSource::Split(parent, [_, command])), Some(SplitStage::Frozen))
            if parent.is_none_or(is_done) =>
        {
            if let Some(group) = local.groups.touch(id) {
                group.complete_split(id, command);
            }
        }
        // The command or the parent is lost, so the group keeps all data.
        (None | Some(InitialSource::LostSplit), Some(SplitStage::Frozen)) => {
            if let Some(group) = local.groups.touch(id) {
                group.direct(&Directive::Abort(id));
            }
        }
        // Without a reserved name, only the source in the record keeps callers from writing to a
        // single copy.
        (Some(InitialSource::Backup(_)), _)
            if !record.is_durable() && !local.catalog.catalog().is_restore_unfinished(record) =>
        {
            planted!(RestoreServesEarly => local.catalog.propose_for(id, GroupChange::Began));
        }
        (Some(InitialSource::Backup(_)), _)
        | (
            Some(InitialSource::Split(None, _) | InitialSource::LostSplit),
            Some(SplitStage::Done | SplitStage::Aborted),
        ) => local.catalog.propose_for(id, GroupChange::Began),
        _ => {}
    }
}

/// Decides whether a parent freezes for this child, or gives the split up. Returns `None` if it has
/// to wait.
fn first_directive(
    id: GroupId,
    record: &Record,
    child: GroupId,
    local: &mut ReconcilerContext<'_>,
) -> Option<Directive> {
    // A service first asks its other replicas about their programs, to learn whether their states
    // can be copied.
    if !local.groups.request_versions(id) {
        return None;
    }
    let group = local.groups.touch(id)?;
    let new = local.catalog.record(child);
    // A recovered parent may have lost an earlier freeze, of which other hosts have a copy.
    let mut is_possible = new.map(|it| hosts_of(&it.founders)) == Some(hosts_of(&record.voters));
    let initial_source = new.and_then(|it| it.initial_source.as_deref());
    // Otherwise a group would refuse its command, and keep both halves.
    if let Some((service, InitialSource::Split(_, commands))) = group.service().zip(initial_source)
    {
        let has_version = commands.iter().all(|it| service.accepts(it));
        // A new service has no time yet, and may still get the version that the commands need.
        let is_new = service.schedule().time == 0 && group.age() < SPLIT_TICKS;
        if !has_version && is_new {
            return None;
        }
        is_possible &= has_version;
    }
    if is_possible && group.can_be_copied() {
        Some(Directive::Freeze(child))
    } else {
        Some(Directive::Abort(child))
    }
}

impl Reconciler {
    /// Takes the next step of a split for a running replica. Each replica keeps the data for the
    /// child, and the leader drives the steps.
    pub(super) fn advance_split(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) {
        let Some(group) = local.groups.get(id) else {
            return;
        };
        let is_leader = group.is_leader();
        let split = group.split();
        let is_frozen = group.is_frozen();
        self.copy_for_child(id, record, local);
        if is_leader {
            begin_group(id, record, split, local);
            self.split_group(id, record, split, local);
        }
        // The timeout of a split runs only while this replica is its frozen leader.
        if !is_frozen || !is_leader {
            if let Some(incarnation) = self.incarnations.get_mut(&id) {
                incarnation.frozen_since = None;
            }
        }
    }

    /// Takes the next step on the leader of a parent: freezes it, completes or aborts the split, or
    /// reports the end to the catalog.
    fn split_group(
        &mut self,
        id: GroupId,
        record: &Record,
        split: Option<Split>,
        local: &mut ReconcilerContext<'_>,
    ) {
        let directive = match (split, record.child) {
            (Some(split), _) if split.stage == SplitStage::Frozen => {
                let gives_up = split.child != id && self.continue_split(id, split, local);
                gives_up.then_some(Directive::Abort(split.child))
            }
            (Some(Split { child, stage, .. }), Some(wanted)) if child == wanted => {
                let ended = GroupChange::SplitEnded(child, stage == SplitStage::Done);
                return local.catalog.propose_for(id, ended);
            }
            (_, Some(child)) if split.is_none_or(|it| it.child < child) => {
                first_directive(id, record, child, local)
            }
            _ => None,
        };
        let Some(directive) = directive else {
            return;
        };
        if let Some(group) = local.groups.touch(id) {
            group.direct(&directive);
        }
    }

    /// Lets a frozen parent complete its split if the child has committed an entry of its own.
    /// Returns true if the parent should abort instead, after `SPLIT_TICKS`. That timeout begins
    /// again while this host copies the state.
    fn continue_split(
        &mut self,
        id: GroupId,
        split: Split,
        local: &mut ReconcilerContext<'_>,
    ) -> bool {
        let child = split.child;
        let now = local.groups.now();
        let committed = local.groups.get(child).map(|it| it.committed().0);
        let has_begun = committed > Some(split.index);
        planted!(PlacedEarlyThaw => let has_begun = committed.is_some());
        let source = local
            .catalog
            .record(child)
            .and_then(|it| it.initial_source.as_deref());
        if has_begun {
            if let Some(InitialSource::Split(_, [command, _])) = source {
                if let Some(group) = local.groups.touch(id) {
                    group.complete_split(child, command);
                }
                return false;
            }
        }
        let stage = self.incarnations.get(&child).map(|it| &it.stage);
        let is_copying = matches!(stage, Some(ReplicaStage::Opening(_)))
            && !self.failures.contains_key(&child)
            && local.life_cycle.stalled_ticks(child, now) <= LOADING_TICKS;
        self.incarnations.get_mut(&id).is_some_and(|parent| {
            if is_copying {
                parent.frozen_since = None;
            }
            now - *parent.frozen_since.get_or_insert(now) > SPLIT_TICKS
        })
    }

    /// Reviews both groups of a split that has reached another stage.
    pub(crate) fn split_changed(&mut self, id: GroupId, groups: &GroupsView) {
        let split = groups.get(id).and_then(|it| it.split());
        // The group may now be a frozen parent. If not, the next tick removes this entry.
        self.parents.entry(id).or_default();
        self.due
            .extend(split.map(|it| it.child).into_iter().chain([id]));
    }
}
