//! What the catalog stores about one group.
//!
//! The id of a replica consists of its host and an incarnation number, which rises with each new
//! replica there and stays below `ROUTE`.

use almadia::LogId;
use bytes::Bytes;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};

use super::trailing::serialize_trailing;
use super::weight::Weight;
use super::{MoveReason, Policy};
use crate::log::{GroupId, NO_GROUP};
use crate::membership::{HostId, ROUTE, ReplicaId, Target, next_recovery_term, recovery_term_of};
use crate::storage::{EntryId, RecoveryFreeze};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) policy: Policy,
    /// Without an origin, the description needs no finalized upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<RestoreOrigin>,
}

/// The backup from which a group was restored, and its id in there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreOrigin {
    pub(crate) backup: u64,
    pub(crate) group: GroupId,
    /// Whether the group runs no timers and no effects until it is activated.
    pub(crate) is_inert: bool,
}

/// A random number under which a host keeps a backup, until the catalog has created the group for
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct BackupToken(pub(crate) u64);

impl RestoreOrigin {
    /// The origin of an inert group that names no backup.
    pub(crate) const INERT: Self = Self {
        backup: 0,
        group: NO_GROUP,
        is_inert: true,
    };
}

impl Description {
    pub(crate) fn is_inert(&self) -> bool {
        self.origin.is_some_and(|it| it.is_inert)
    }

    /// Returns whether both come from the same group of one backup, even if one was activated since.
    pub(super) fn has_origin_of(&self, other: &Self) -> bool {
        let source = |it: &Self| it.origin.map(|it| (it.backup, it.group));
        source(self) == source(other)
    }

    /// Lets the group run its timers and its effects.
    pub(super) fn activate(&mut self) {
        let origin = self.origin.filter(|it| *it != RestoreOrigin::INERT);
        self.origin = origin.map(|it| RestoreOrigin {
            is_inert: false,
            ..it
        });
    }

    /// Describes a group that is split off. It inherits the kind and the policy, and is inert if
    /// its parent is. It does not inherit the backup of its parent.
    pub(super) fn of_child(&self, name: String) -> Self {
        let origin = self.is_inert().then_some(RestoreOrigin::INERT);
        Self {
            name,
            origin,
            ..self.clone()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Record {
    #[serde(rename = "about")]
    pub(crate) description: Description,
    /// Rises with each change, so that a decision from an older record is refused.
    pub(crate) epoch: u64,
    /// The voters at the beginning of the log.
    pub(crate) founders: Vec<ReplicaId>,
    /// The voters after the last complete move.
    pub(crate) voters: Vec<ReplicaId>,
    /// All replicas that must exist, at most one on each host. Empty for an adopted group that was
    /// deleted.
    pub(crate) replicas: Vec<ReplicaId>,
    pub(super) broken: Vec<ReplicaId>,
    /// The host that should lead.
    pub(crate) leader: HostId,
    /// The last incarnation on each host.
    incarnations: LiteMap<HostId, u16>,
    pub(crate) moving: Option<Box<Move>>,
    #[serde(rename = "seed")]
    pub(crate) initial_source: Option<Box<InitialSource>>,
    /// The group that is being split off.
    pub(crate) child: Option<GroupId>,
    /// The former id of the only founder, which continues with the data of that replica.
    pub(super) recovered_from: Option<ReplicaId>,
    /// Whether the group was on all hosts before its current move. Any host may then have a voter
    /// with incarnation 0.
    pub(crate) is_adopting: bool,
    #[serde(default)]
    recovery: Option<Recovered>,
    /// A change of this field keeps the epoch, so that it refuses no decision.
    #[serde(default)]
    pub(super) weight: Weight,
}

serialize_trailing!(
    Record: description, epoch, founders, voters, replicas, broken, leader, incarnations, moving, initial_source,
    child, recovered_from, is_adopting; recovery, weight
);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Recovered {
    term: u64,
    /// Whether the group has lacked voters ever since. It then keeps the replicas that leave it, as
    /// spare copies.
    is_short: bool,
    /// See [`Continuation::kept`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept: Option<EntryId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) target: Target,
    pub(crate) reason: MoveReason,
    /// The voters that durably know that the target is reached.
    pub(crate) confirmed: Vec<ReplicaId>,
}

/// The source of the first state of a group that has not begun yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum InitialSource {
    /// The only founder has a backup under this token.
    Backup(BackupToken),
    /// The parent until it has completed the split, and the commands for the parent and for the
    /// child.
    Split(Option<GroupId>, [Bytes; 2]),
    /// A split that cannot end, because its commands or its parent are lost. The child keeps all
    /// data of the parent.
    LostSplit,
}

pub(super) fn hosts_of(replicas: &[ReplicaId]) -> Vec<HostId> {
    replicas.iter().copied().map(ReplicaId::host).collect()
}

impl Record {
    /// Creates the record of a group whose first voters are on these hosts. The first host leads.
    /// `is_adopting` means that the group already runs on all hosts, so that its replicas keep
    /// their ids. Returns `None` if `hosts` is empty.
    pub(super) fn new(
        description: Description,
        hosts: &[HostId],
        is_adopting: bool,
    ) -> Option<Self> {
        let mut record = Self {
            description,
            epoch: 0,
            founders: Vec::new(),
            voters: Vec::new(),
            replicas: Vec::new(),
            broken: Vec::new(),
            leader: HostId::NONE,
            incarnations: LiteMap::new(),
            moving: None,
            initial_source: None,
            child: None,
            recovered_from: None,
            is_adopting,
            recovery: None,
            weight: Weight::default(),
        };
        record.found_on(hosts)?;
        Some(record)
    }

    /// Replaces all replicas by new ones on these hosts, which become the first voters. Returns
    /// `None` without hosts or without free ids.
    pub(super) fn found_on(&mut self, hosts: &[HostId]) -> Option<()> {
        self.replicas = Vec::new();
        self.broken = Vec::new();
        self.moving = None;
        self.voters = self.replicas_on(hosts)?;
        self.founders = self.voters.clone();
        Some(())
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.replicas.is_empty()
    }

    pub(crate) fn replica_on(&self, host: HostId) -> Option<ReplicaId> {
        let mut replicas = self.replicas.iter().copied();
        replicas.find(|&it| it.host() == host)
    }

    /// Returns the voters that the group has, or will have after its move.
    pub(crate) fn target(&self) -> &[ReplicaId] {
        let moving = self.moving.as_ref();
        moving.map_or(&self.voters, |it| &it.target.voters)
    }

    /// Returns the group from which this one is being split off, until the catalog knows that this
    /// parent has completed the split.
    pub(crate) fn parent(&self) -> Option<GroupId> {
        match self.initial_source.as_deref()? {
            InitialSource::Split(parent, _) => *parent,
            InitialSource::Backup(_) | InitialSource::LostSplit => None,
        }
    }

    /// Returns whether this child of a split may have continued without its command, and so with
    /// all data of its parent. That is so if a recovery has lost the split. If the record no longer
    /// has an initial source, any recovery of the child counts, because the record cannot show how
    /// the split has ended.
    pub(crate) fn has_lost_split(&self) -> bool {
        let initial_source = self.initial_source.as_deref();
        initial_source.map_or(self.recovery.is_some(), |it| {
            *it == InitialSource::LostSplit
        })
    }

    /// Returns whether the replica on a host begins with the state that the group had at its
    /// creation.
    pub(super) fn begins_on(&self, host: HostId) -> bool {
        let is_founder = |it| self.founders.contains(&it);
        self.recovery.is_none()
            && self.recovered_from.is_none()
            && self.replica_on(host).is_some_and(is_founder)
    }

    /// Returns whether the group is the parent or the child of a running split. It must not move
    /// then, because both need the same hosts.
    pub(crate) fn is_splitting(&self) -> bool {
        self.child.is_some() || self.parent().is_some()
    }

    /// Returns whether the group may still have to apply its command of a split.
    pub(super) fn has_unfinished_split(&self) -> bool {
        self.child.is_some()
            || matches!(
                self.initial_source.as_deref(),
                Some(InitialSource::Split(..) | InitialSource::LostSplit)
            )
    }

    /// Returns whether the group has its first state, and does not move. For a group from a backup,
    /// all its voters then have the data.
    pub(crate) const fn is_restored(&self) -> bool {
        self.initial_source.is_none() && self.moving.is_none()
    }

    /// Returns whether the group comes from a backup, and must not serve callers yet.
    pub(crate) fn is_restoring(&self) -> bool {
        matches!(
            self.initial_source.as_deref(),
            Some(InitialSource::Backup(_))
        )
    }

    /// Returns whether a majority of the replicas that the policy wants has the data.
    pub(crate) fn is_durable(&self) -> bool {
        self.moving.is_none() && self.voters.len() > self.description.policy.replicas / 2
    }

    /// Returns whether the data of a restored group can still be on its first host only. Its
    /// restore is not complete until this ends.
    pub(super) fn depends_on_founder(&self) -> bool {
        let is_alone = self.voters.len() == 1 && self.voters == self.founders;
        // The move that spreads a restored group is set at its creation, so it has the epoch 0.
        let spreads = self.moving.as_ref().is_some_and(|it| it.target.epoch == 0);
        self.is_restoring() || is_alone && spreads && !self.is_adopting
    }

    /// Returns whether no move, split or restore of the group is in progress.
    pub(crate) const fn is_at_rest(&self) -> bool {
        self.moving.is_none() && self.initial_source.is_none() && self.child.is_none()
    }

    /// Returns 0 if the group never had a replica on the host.
    fn last_incarnation(&self, host: HostId) -> u16 {
        self.incarnations.get(&host).copied().unwrap_or(0)
    }

    /// Returns the number that distinguishes the next replica on a host from its earlier ones, or
    /// `None` if the numbers are used up. During an adoption it is 0, because the existing replicas
    /// keep their ids.
    pub(crate) fn next_incarnation(&self, host: HostId) -> Option<u16> {
        let next = self.last_incarnation(host) + 1;
        (next < ROUTE).then_some(if self.is_adopting { 0 } else { next })
    }

    /// Returns the replicas on these hosts, after creating the missing ones. The first host becomes
    /// the wanted leader.
    fn replicas_on(&mut self, hosts: &[HostId]) -> Option<Vec<ReplicaId>> {
        self.leader = *hosts.first()?;
        for &host in hosts {
            if self.replica_on(host).is_none() {
                let incarnation = self.next_incarnation(host)?;
                planted!(PlacedOldId => None, else self.incarnations.insert(host, incarnation));
                self.replicas.push(host.replica(incarnation));
            }
        }
        hosts.iter().map(|&it| self.replica_on(it)).collect()
    }

    /// Begins a move to these hosts, in place of any current one. Returns `None` without hosts, or
    /// if one has no replica id left.
    pub(super) fn retarget(&mut self, hosts: &[HostId], reason: MoveReason) -> Option<()> {
        let target = Target {
            epoch: self.epoch,
            voters: self.replicas_on(hosts)?,
        };
        self.moving = Some(Box::new(Move {
            target,
            reason,
            confirmed: Vec::new(),
        }));
        Some(())
    }

    /// Records that a voter has reached the target, and completes the move when all have. A voter
    /// that does not know the new members would still need the old ones. Returns `None` if the
    /// group has no move with this epoch.
    pub(super) fn confirm(&mut self, replica: ReplicaId, epoch: u64) -> Option<()> {
        let moving = self.moving.as_mut().filter(|it| it.target.epoch == epoch)?;
        moving.confirmed.push(replica);
        let mut voters = moving.target.voters.iter();
        let is_complete = voters.all(|voter| moving.confirmed.contains(voter));
        planted!(PlacedFirstConfirms => let is_complete = true);
        if is_complete {
            self.voters = self.moving.take()?.target.voters;
            self.is_adopting = false;
            self.drop_spares();
        }
        Some(())
    }

    /// Drops the replicas that do not vote, unless the group moves or still lacks voters after a
    /// recovery. A broken one always makes room for a new incarnation.
    pub(super) fn drop_spares(&mut self) {
        if self.moving.is_some() {
            return;
        }
        let lacks_voters = self.voters.len() < self.description.policy.replicas;
        let recovery = self.recovery.as_mut();
        let is_short = recovery.is_some_and(|it| {
            it.is_short &= lacks_voters;
            it.is_short
        });
        let is_spare =
            |it: &ReplicaId| is_short && !self.voters.contains(it) && !self.broken.contains(it);
        self.replicas = self
            .voters
            .iter()
            .copied()
            .chain(self.replicas.iter().copied().filter(is_spare))
            .collect();
        self.broken.retain(|it| self.voters.contains(it));
    }

    /// Returns whether the group has lacked voters ever since its last recovery.
    pub(crate) fn lacks_voters_since_recovery(&self) -> bool {
        !self.is_deleted() && self.recovery.is_some_and(|it| it.is_short)
    }

    /// Returns the term of the last recovery, or 0.
    pub(crate) fn recovery_term(&self) -> u64 {
        self.recovery.map_or(0, |it| it.term)
    }

    /// Stores the term of a recovery that the catalog has missed. Returns `None` if the record
    /// already has this term or a later one.
    pub(super) fn note_recovery(&mut self, term: u64) -> Option<()> {
        if term <= self.recovery_term() {
            return None;
        }
        self.recovery = Some(Recovered {
            term,
            is_short: false,
            kept: None,
        });
        Some(())
    }

    /// Returns whether the recovery that has frozen a replica has not reached this copy of the
    /// catalog yet. The replica can already have continued.
    pub(super) fn awaits(&self, freeze: Option<RecoveryFreeze>) -> bool {
        !self.is_deleted() && freeze.is_some_and(|it| it.term > self.recovery_term())
    }

    /// Returns whether the group continues as `recovery` has decided, and not as a concurrent
    /// recovery has. Call this before the surviving replica gets its reset entry. Afterwards the
    /// group can move, which changes its voters.
    pub(crate) fn follows(&self, recovery: &Continuation) -> bool {
        self.recovery_term() == recovery.term && self.voters.first() == recovery.target.first()
    }

    /// Returns the entry after which a log that ends with `last` may have writes that a recovery
    /// has dropped. `None` if it has none. `LogId::ZERO` means that any of its entries may be
    /// affected.
    pub(super) fn dropped_after(
        &self,
        last: LogId,
        freeze: Option<RecoveryFreeze>,
    ) -> Option<LogId> {
        let recovery = self.recovery?;
        let has_missed = last.index.0 > 0 && last.term.0 < recovery.term;
        if !has_missed || self.is_deleted() {
            return None;
        }
        match recovery.kept {
            // Raft 5.4.1: a log that is at least as up to date has all entries that the other one
            // has committed.
            Some(kept) if recovery_term_of(kept.term) == recovery_term_of(last.term.0) => {
                Some(kept.log_id()).filter(|&it| it < last)
            }
            // The recovery has compared this log with the one that it has chosen.
            None if next_recovery_term(last.term.0) == recovery.term
                && freeze.is_some_and(|it| it.term == recovery.term) =>
            {
                None
            }
            Some(_) | None => Some(LogId::ZERO),
        }
    }

    /// Returns whether a replica has left the group, so that its host may have begun to destroy it.
    pub(crate) fn has_dropped(&self, replica: ReplicaId) -> bool {
        let last = self.last_incarnation(replica.host());
        !self.is_adopting && !self.replicas.contains(&replica) && replica.incarnation() <= last
    }

    /// Returns the id for a replica that a recovery creates on a host. An existing replica keeps
    /// its id. If the incarnation numbers are used up, the last one is used again.
    pub(crate) fn next_replica_on(&self, host: HostId) -> ReplicaId {
        let next = (self.last_incarnation(host) + 1).min(ROUTE - 1);
        self.replica_on(host).unwrap_or(host.replica(next))
    }

    /// Rewrites the record after an unsafe recovery: the surviving replica is the only voter, and a
    /// move adds the others. Returns `None` if the target is empty.
    pub(super) fn continue_as(&mut self, group: Continuation) -> Option<()> {
        let Continuation {
            term,
            target,
            unreadable,
            barred,
            kept,
            ..
        } = group;
        let survivor = *target.first()?;
        self.replicas = target.iter().chain(&unreadable).copied().collect();
        let incarnations = self
            .replicas
            .iter()
            .map(|&it| (it.host(), it.incarnation()));
        // A barred host gets the last incarnation number, so it can never receive a new replica.
        for (host, used) in incarnations.chain(barred.into_iter().map(|it| (it, ROUTE - 1))) {
            let last = self.last_incarnation(host);
            self.incarnations.insert(host, last.max(used));
        }
        self.voters = vec![survivor];
        self.leader = survivor.host();
        self.broken = unreadable;
        self.epoch = term.max(self.epoch + 1);
        self.recovered_from = None;
        self.is_adopting = false;
        // The founder would delete the group, because it no longer has the backup.
        self.initial_source
            .take_if(|it| matches!(**it, InitialSource::Backup(_)));
        self.recovery = Some(Recovered {
            term,
            is_short: true,
            kept,
        });
        self.moving = Some(Box::new(Move {
            target: Target {
                epoch: term,
                voters: target,
            },
            reason: MoveReason::Repair,
            confirmed: Vec::new(),
        }));
        Some(())
    }
}

/// The replicas of a group after its recovery.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Continuation {
    pub(crate) id: GroupId,
    /// The term of the recovery. It is also the epoch of the target.
    pub(crate) term: u64,
    /// Only for a group that the catalog does not know.
    #[serde(rename = "about")]
    pub(crate) description: Option<Description>,
    /// The first replica is the only voter, and the others follow it.
    pub(crate) target: Vec<ReplicaId>,
    /// The replicas whose files are set aside.
    pub(crate) unreadable: Vec<ReplicaId>,
    /// The hosts that keep the data of a state machine, and so can never get the group again.
    pub(crate) barred: Vec<HostId>,
    /// Whether the group is being split off from one that has no copy.
    pub(crate) has_lost_parent: bool,
    /// The last entry that the recovery of one group has kept. `None` beside members of earlier
    /// releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept: Option<EntryId>,
}
