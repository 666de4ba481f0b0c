//! What a running replica does for the moves of its group, and what it reports about its health.

use super::{Local, Reconciler};
use crate::group::RunningGroup;
use crate::membership::RESERVED;
use crate::placement::catalog::GroupChange;
use crate::placement::record::Record;
use crate::storage::log::GroupId;

impl Reconciler {
    /// Returns whether there is more to do.
    pub(super) fn do_duties(
        &mut self,
        id: GroupId,
        record: &Record,
        local: &mut Local<'_>,
    ) -> bool {
        self.pass_version(id, local.groups);
        let Some(group) = local.groups.get_mut(id) else {
            return true;
        };
        // A replica that has missed the end of this recovery would otherwise wait for it forever.
        let era = group.raft.era();
        let is_unrecorded = !RESERVED.contains(&id.0) && era > record.recovery_term();
        if is_unrecorded && group.is_current() {
            local.catalog.propose_for(id, GroupChange::Recovered(era));
        }
        let (is_leader, raft) = (group.is_leader(), &mut group.raft);
        let (own, moving) = (raft.node().id().get(), record.moving.as_deref());
        let is_frozen = raft.frozen().is_some();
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
        self.advance_split(id, record, local);
        is_unrecorded
            || unconfirmed.is_some()
            || is_frozen
            || record.seed.is_some()
            || record.child.is_some()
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
}
