//! What a running replica does for the moves of its group, and what it reports about its health.

use super::{
    Reconciler, ReconcilerContext, ReplicaProbation, ReplicaStage, write_replica_metadata,
};
use crate::group::{GroupsView, LifeCycle, RunningGroup};
use crate::log::GroupId;
use crate::membership::{RESERVED, ReplicaId, recovery_term_of};
use crate::placement::catalog::GroupChange;
use crate::placement::copy::CatalogCopy;
use crate::placement::record::Record;
use crate::placement::relay::{Relay, RpcId};
use crate::tuning::{HANGING_TICKS, LOADING_TICKS, STABLE_RUN_TICKS};

/// Returns the timeout in ticks after which a replica counts as broken, if its opening or its
/// removal shows no progress.
fn stall_timeout_ticks(local: &ReconcilerContext<'_>) -> u64 {
    LOADING_TICKS.saturating_add(local.groups.settings.repair_ticks())
}

impl Reconciler {
    /// Passes the decisions of the catalog to a running replica: the version of its kind, its
    /// target voters, its leader, and its split. Reports a reached target or an unrecorded recovery
    /// back. Returns whether the next tick has to review the group again.
    pub(super) fn drive_replica(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) -> bool {
        self.pass_version(id, local.groups);
        if !local.catalog.catalog().is_inert(record) && local.groups.activate(id) {
            self.activated.push(id);
        }
        // A recovery without the catalog takes the flag from the metadata.
        if let Some(metadata) = self.incarnations.get_mut(&id).map(|it| &mut it.metadata) {
            if metadata.is_inert && !record.description.is_inert() {
                metadata.is_inert = false;
                write_replica_metadata(&mut local.storage.batch, id, metadata);
            }
        }
        let Some(group) = local.groups.get_mut(id) else {
            return true;
        };
        // For an adopted group, the catalog may lack the last recovery. A replica that has missed
        // the end of this recovery would then wait for it forever.
        let recovery_term = recovery_term_of(group.term().0);
        let is_unrecorded = !RESERVED.contains(&id) && recovery_term > record.recovery_term();
        if is_unrecorded && group.is_current() {
            local
                .catalog
                .propose_for(id, GroupChange::Recovered(recovery_term));
        }

        let own = group.replica_id();
        let moving = record.moving.as_deref();
        let is_frozen = group.is_frozen();
        let unconfirmed =
            moving.filter(|it| it.target.voters.contains(&own) && !it.confirmed.contains(&own));
        if let Some(reached) = unconfirmed.filter(|it| group.has_reached(&it.target)) {
            local
                .catalog
                .propose_for(id, GroupChange::Confirm(own, reached.target.epoch));
        }
        let leader = record.replica_on(record.leader).unwrap_or(ReplicaId::NONE);
        // A leader with a new goal needs ticks to reach it.
        if group.set_goal(moving.map(|it| &it.target), leader) {
            local.groups.queue_to_wake(id);
        }
        self.advance_split(id, record, local);
        is_unrecorded
            || unconfirmed.is_some()
            || is_frozen
            || record.initial_source.is_some()
            || record.child.is_some()
    }

    /// Reports the local replica to the catalog as broken if it hangs, or has failed for the time
    /// after which a silent host counts as lost. Withdraws the report when the replica works again.
    /// Returns whether the next tick has to review the group again.
    pub(super) fn report_health(
        &mut self,
        id: GroupId,
        replica: ReplicaId,
        record: &Record,
        local: &mut ReconcilerContext<'_>,
    ) -> bool {
        let group = local.groups.get(id);
        let now = local.groups.now();
        let works =
            group.is_some_and(|it| !it.is_broken() && it.is_current() && it.applied >= it.handed);
        // A replica that fails soon after each opening would otherwise never be replaced.
        let ended = if works {
            self.failures.remove(&id)
        } else {
            None
        };
        if let Some(failure) = ended.filter(|it| it.error.is_some()) {
            let probation = ReplicaProbation {
                failed_since: failure.since,
                until: now + STABLE_RUN_TICKS,
            };
            self.on_probation.insert(id, probation);
        }
        let is_on_probation = self.on_probation.get(&id).is_some_and(|it| now < it.until);
        if !is_on_probation {
            self.on_probation.remove(&id);
        }
        let works = works && !is_on_probation;
        let since = self.failures.get(&id).map(|it| it.since);
        let is_reported = record.broken.contains(&replica);
        let has_lasted = since.is_some_and(|it| now - it >= local.groups.settings.repair_ticks());
        let hangs = local.life_cycle.stalled_ticks(id, now) > stall_timeout_ticks(local);
        let is_broken = hangs || has_lasted && group.is_none_or(RunningGroup::is_broken);
        // A disk that hangs stops all replicas. The others judge the host, and keep its voters
        // unless they have a spare one.
        let is_broken = is_broken && !local.storage.is_hanging();
        if is_reported && works || !is_reported && is_broken && record.replicas.contains(&replica) {
            local
                .catalog
                .propose_for(id, GroupChange::Broken(replica, is_broken));
        }
        since.is_some() || is_reported || is_on_probation
    }

    /// Reports a new replica to the catalog as broken if it cannot begin, because the previous
    /// replica of the group on this host does not end. The planner can then replace it. Returns
    /// whether a new replica is still waiting, so that the next tick has to review the group again.
    pub(super) fn report_blocked(
        &mut self,
        id: GroupId,
        local: &mut ReconcilerContext<'_>,
    ) -> bool {
        let Some(old) = self.incarnations.get_mut(&id) else {
            return false;
        };
        let record = local.catalog.record(id).filter(|it| !it.is_adopting);
        let new = record.and_then(|it| {
            let replica = it.replica_on(local.storage.me());
            replica.filter(|new| *new != old.metadata.replica && !it.broken.contains(new))
        });
        // A closed replica does not hang: it waits for a recovery.
        let is_closed = matches!(old.stage, ReplicaStage::Closed);
        let new = if is_closed { None } else { new };
        let Some(new) = new else {
            old.blocks_since = None;
            return false;
        };
        let now = local.groups.now();
        let since = *old.blocks_since.get_or_insert(now);
        let hangs = || local.life_cycle.hanging_ends(now).any(|it| it == id);
        if now - since > stall_timeout_ticks(local) || hangs() {
            local
                .catalog
                .propose_for(id, GroupChange::Broken(new, true));
        }
        true
    }

    /// Returns the message that names the local replica of the group `of`, if it has failed or
    /// makes no progress. If `of` is the catalog, the message names all such placed replicas.
    /// Returns `None` if there are none. `rpc_id` identifies the status request that the message
    /// answers.
    pub(crate) fn stalled(
        &self,
        of: GroupId,
        rpc_id: RpcId,
        catalog: &CatalogCopy,
        groups: &GroupsView,
        life_cycle: &LifeCycle,
    ) -> Option<Relay> {
        let is_stalled = |id| match groups.get(id) {
            Some(group) => {
                let stuck = |it| catalog.view.stuck_in_move(it, Some(group));
                !group.makes_progress() || catalog.record(id).and_then(stuck).is_some()
            }
            None => {
                self.failures.contains_key(&id)
                    || life_cycle.stalled_ticks(id, groups.now()) > HANGING_TICKS
            }
        };
        let all = self.incarnations_of(of).filter(|&(&id, _)| is_stalled(id));
        let all = Vec::from_iter(all.map(|(&id, it)| (id, it.metadata.replica)));
        (!all.is_empty()).then_some(Relay::Stalled(rpc_id, all))
    }
}
