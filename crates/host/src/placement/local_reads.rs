//! Decides whether the replica on this host serves a read. The handle then runs the closure of its
//! caller.

use std::sync::Arc;

use tokio::sync::oneshot::Sender;

use super::copy::CatalogCopy;
use super::reconciler::Reconciler;
use super::router::Router;
use crate::error::ReadError;
use crate::group::{Groups, RunningGroup};
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{AnyReplica, Delivery, Reader};
use crate::membership::{HostId, ReplicaId};

/// The replica, and the term in which it leads if it has to. `None` if the caller has to ask again.
type ReadableReplica = Option<(Arc<dyn AnyReplica>, Option<u64>)>;

pub(crate) struct LocalRead {
    pub(crate) group: GroupId,
    pub(crate) must_lead: bool,
    /// Receives the replica at once. The caller may read it only after `reader` has its answer.
    pub(crate) finder: Sender<Result<ReadableReplica, ReadError>>,
    /// Receives its answer when the replica is recent enough.
    pub(crate) reader: Reader,
}

impl LocalRead {
    /// Makes the caller ask again at the next tick.
    pub(crate) fn retry_later(self) {
        reply(self.finder, Ok(None));
    }

    /// Starts the read on the local replica, and sends that replica to `finder`. `host` is this
    /// host. If the read needs the leader and this host does not lead, the error names the probable
    /// leader. Any other read has to retry if a voter belongs here but is not open yet, and
    /// otherwise fails without a replica.
    pub(crate) fn begin(
        self,
        host: HostId,
        catalog: &CatalogCopy,
        reconciler: &Reconciler,
        router: &Router,
        groups: &mut Groups,
    ) {
        let id = self.group;
        let record = catalog.record(id);
        let votes_here = record.is_some_and(|it| it.voters.iter().any(|&it| it.host() == host));
        let serves = |it: &&RunningGroup| {
            let own = it.replica();
            let members = it.members();
            // A recovery can have replaced this replica. A new one may need a long transfer before
            // it votes.
            record.is_some_and(|it| it.replicas.contains(&ReplicaId::of(own)))
                && (votes_here || members.is_voter(own))
                && (it.is_leader() || !self.must_lead)
        };
        let key = groups.get(id).filter(serves).map(RunningGroup::key);
        let opens = votes_here && reconciler.error_of(id).is_none() && !catalog.is_lost();
        let found = match key.and_then(|it| groups.touch_target(Some(it))) {
            Some(group) if group.is_broken() && !self.must_lead => Err(ReadError::NO_REPLICA),
            Some(group) => {
                // The leader may rely on its lease.
                let needs_majority = false;
                planted!(LocalReadUnconfirmed => reply(self.reader, Ok(Delivery::default())), else group.read(needs_majority, self.reader));
                let term = self.must_lead.then(|| group.term().0);
                Ok(Some((Arc::clone(&group.applier.replica), term)))
            }
            None if self.must_lead => {
                let leader = groups
                    .get(id)
                    .and_then(RunningGroup::other_leader)
                    .map(ReplicaId::of)
                    .or_else(|| router.leader(id));
                let recorded = record
                    .map(|it| it.leader)
                    .filter(|&it| catalog.view.is_running(it));
                let other = leader
                    .map(ReplicaId::host)
                    .or(recorded)
                    .filter(|&it| it != host);
                Err(ReadError::not_leader(other.and_then(|it| {
                    catalog.catalog().members().get(&it).cloned()
                })))
            }
            None if opens => Ok(None),
            None => Err(ReadError::NO_REPLICA),
        };
        reply(self.finder, found);
    }
}
