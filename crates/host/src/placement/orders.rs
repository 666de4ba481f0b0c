//! The calls of users as commands of the catalog. An impossible call ends here, before it has
//! changed anything.

use std::collections::BTreeSet;
use std::ops::Bound::Included;

use bytes::Bytes;

use super::catalog::{Adoption, Amendment, CatalogChange, GroupChange};
use super::choice::HostChooser;
use super::error::{MAX_NAME_BYTES, MAX_SPLIT_BYTES, PlacementError};
use super::record::{BackupToken, Description, Record, hosts_of};
use super::view::ClusterView;
use super::weight::Weight;
use super::{MoveReason, Policy};
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::small::sort_by_key;

const UNUSABLE: &str =
    "cannot take the replica: it must be a running member that knows the kind and has free space";

#[derive(Clone)]
pub(crate) enum Order {
    Create(Description),
    /// Creates a group on this host from the backup with this token.
    Restore(Description, HostId, BackupToken),
    /// Like `Restore`, for a reserved name. The group leaves this host unless it belongs there, and
    /// need not meet its policy.
    RestoreSaved(Description, HostId, BackupToken),
    /// Adopts a group with these first voters, whose current voters are on these hosts.
    Adopt(Description, GroupId, Vec<ReplicaId>, Vec<HostId>),
    Pause(bool),
    Balance(bool),
    /// Records the recovery of a cluster, which has fenced the lost hosts.
    Amend(Amendment),
    /// Records the recovery of one group, whose lost hosts can come back.
    AmendUnfenced(Amendment),
    /// A command that a restore has chosen.
    Decided(CatalogChange),
    /// Changes the group with this name. With an id, a later group with the same name does not
    /// count.
    Group(String, Option<GroupId>, GroupOrder),
}

#[derive(Clone)]
pub(crate) enum GroupOrder {
    /// Deletes the group if its record still has this epoch, from which the caller knows its hosts.
    Delete(u64),
    Policy(Policy),
    /// Moves a replica from the first member to the second one.
    Move(String, String),
    /// Lets the member with this name lead.
    Lead(String),
    Activate,
    Split {
        name: String,
        commands: [Bytes; 2],
        /// The epoch of the record for which the caller has checked its fence.
        epoch: Option<u64>,
    },
}

impl ClusterView {
    /// Looks a group up by its name. Fails if it does not exist, or if an unfinished restore has
    /// reserved the name.
    pub(crate) fn find(&self, name: &str) -> Result<(GroupId, &Record), PlacementError> {
        if self.catalog.reserved.contains_key(name) {
            return Err(PlacementError::Restoring(name.to_owned()));
        }
        let found = self.catalog.named(name);
        found.ok_or_else(|| PlacementError::NoSuchGroup(name.to_owned()))
    }

    /// Returns the last name up to `key` that begins with `prefix`. The new group of a split counts
    /// when its parent has completed the split. A name that a restore has reserved counts too, so
    /// that its keys do not lead to the preceding range.
    pub(crate) fn name_up_to(&self, prefix: &str, key: &str) -> Option<&str> {
        let catalog = &self.catalog;
        let names = (Included(prefix), Included(key));
        let is_split_off = |id| catalog.get(id).is_some_and(|it| it.parent().is_none());
        let listed = catalog
            .names
            .range::<str, _>(names)
            .rfind(|&(_, &id)| is_split_off(id));
        let reserved = catalog.reserved.range::<str, _>(names).next_back();
        listed
            .map(|(name, _)| name.as_str())
            .max(reserved.map(|(name, _)| name.as_str()))
    }

    /// Like [`find`](Self::find), for a group that takes calls.
    pub(crate) fn find_serving(&self, name: &str) -> Result<(GroupId, &Record), PlacementError> {
        let (id, record) = self.find(name)?;
        if record.is_restoring() {
            return Err(PlacementError::Restoring(name.to_owned()));
        }
        Ok((id, record))
    }

    /// Returns the command for an order, or `None` if the order has to wait.
    pub(crate) fn decide(&self, mut order: Order) -> Result<Option<CatalogChange>, PlacementError> {
        if let Order::Create(new)
        | Order::Restore(new, ..)
        | Order::RestoreSaved(new, ..)
        | Order::Adopt(new, ..) = &mut order
        {
            if !self.fit(&mut new.policy, &new.kind, &[])? {
                return Ok(None);
            }
        }
        Ok(match order {
            Order::Create(description) => self
                .first_hosts(&description, None, true)?
                .map(|it| CatalogChange::Create(description, it, None)),
            Order::Restore(description, host, token) => {
                // This only validates the name and the policy. A restore then chooses among the
                // working hosts.
                let is_possible = self.first_hosts(&description, Some(host), true)?.is_some();
                let hosts = self.restoring_hosts(&description, Some(host))?;
                if !is_possible {
                    return Ok(None);
                }
                hosts.map(|it| CatalogChange::Create(description, it, Some(token)))
            }
            Order::RestoreSaved(description, host, token) => {
                self.check_not_overdue(&description.name)?;
                self.restoring_hosts(&description, None)?
                    .map(|it| CatalogChange::Restore(description, it, host, token))
            }
            Order::Decided(change) => Some(change),
            Order::Adopt(description, id, founders, voters) => {
                self.decide_adoption(description, id, founders, voters)?
            }
            Order::AmendUnfenced(amendment) if self.records_retirements => {
                Some(CatalogChange::AmendAndRetire(amendment))
            }
            Order::Amend(amendment) | Order::AmendUnfenced(amendment) => {
                Some(CatalogChange::Amend(amendment))
            }
            Order::Pause(is_paused) => Some(CatalogChange::Pause(is_paused)),
            Order::Balance(is_on) => Some(CatalogChange::Balance(is_on)),
            Order::Group(name, known, order) => {
                // No restore replaces a reserved group that has outlasted a recovery. So a user may
                // delete it, although `find` refuses its name.
                let is_kept = self
                    .catalog
                    .reserved
                    .get(&name)
                    .is_some_and(|it| it.is_kept);
                let (id, record) = match self.catalog.named(&name) {
                    Some(found) if is_kept && matches!(order, GroupOrder::Delete(_)) => found,
                    Some(_) | None => self.find(&name)?,
                };
                if known.is_some_and(|it| it != id) {
                    return Err(PlacementError::NoSuchGroup(name));
                }
                self.decide_for(record, order)?.map(|change| {
                    if self.has_safe_defaults && matches!(change, GroupChange::Delete) {
                        return CatalogChange::DeleteAndOutlast(id, record.epoch);
                    }
                    if self.records_retirements && matches!(change, GroupChange::Delete) {
                        return CatalogChange::DeleteAndRetire(id, record.epoch);
                    }
                    CatalogChange::Group(id, Some(record.epoch), change)
                })
            }
        })
    }

    /// Returns the command that turns a group on all hosts into a placed one, or `None` if the
    /// order has to wait.
    fn decide_adoption(
        &self,
        description: Description,
        id: GroupId,
        founders: Vec<ReplicaId>,
        voters: Vec<HostId>,
    ) -> Result<Option<CatalogChange>, PlacementError> {
        if self.catalog.records.contains_key(&id) {
            return Err(PlacementError::Group(id.to_string(), "is placed already"));
        }
        if !voters
            .iter()
            .all(|&it| self.catalog.head.member_list.stays(it))
        {
            let reason = "is changing its members. Try again afterwards";
            return Err(PlacementError::Group(description.name, reason));
        }
        // All voters have to open the group again before it can move.
        if let Some(&host) = voters
            .iter()
            .find(|&&it| self.lacks_kind(it, &description.kind))
        {
            let reason = "votes in the group, so it must register the kind first";
            return Err(PlacementError::Member(self.name(host), reason));
        }
        let Some(target) = self.first_hosts(&description, None, false)? else {
            return Ok(None);
        };
        let adoption = Adoption {
            founders,
            voters,
            target,
        };
        Ok(Some(CatalogChange::Adopt(description, id, adoption)))
    }

    /// Fails unless a new group can take this name.
    pub(super) fn check_name(&self, name: &str) -> Result<(), PlacementError> {
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(PlacementError::Name);
        }
        self.check_not_overdue(name)?;
        match self.find(name) {
            Ok(_) => Err(PlacementError::Exists(name.to_owned())),
            Err(PlacementError::NoSuchGroup(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Fails if silent hosts may still serve a deleted group with this name.
    fn check_not_overdue(&self, name: &str) -> Result<(), PlacementError> {
        let retirement = self.catalog.retirement_of_deleted(name);
        if let Some(overdue) = retirement.filter(|it| it.is_overdue) {
            let members = overdue.hosts.iter().filter(|&&it| self.is_member(it));
            let hosts = Vec::from_iter(members.map(|&it| self.name(it)));
            // Without members, the retirement is about to end.
            if !hosts.is_empty() {
                let name = name.to_owned();
                return Err(PlacementError::MayStillServe { name, hosts });
            }
        }
        Ok(())
    }

    /// Fails unless the `usable` number of hosts can store the replicas of a policy, and some host
    /// is in its leader zone.
    fn check_policy(&self, policy: &Policy, usable: usize) -> Result<(), PlacementError> {
        if !(1..=usable).contains(&policy.replicas) {
            return Err(PlacementError::Replicas {
                wanted: policy.replicas,
                usable,
            });
        }
        match &policy.leader_zone {
            Some(zone) if !self.has_zone(zone) => Err(PlacementError::UnknownZone(zone.clone())),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks the name and the policy of a new group, and returns the hosts for its replicas, with
    /// the leader first.
    ///
    /// `first` is a host that must get a replica and lead, such as the host that has the backup for
    /// a restore. With `may_lack`, lost members fill the remaining places if the usable hosts are a
    /// majority of the wanted replicas. So a group can be created while a host is lost.
    ///
    /// Returns `Ok(None)` if the caller must retry later: the known hosts do not suffice, but some
    /// members have not reported their profiles yet.
    pub(super) fn first_hosts(
        &self,
        description: &Description,
        first: Option<HostId>,
        may_lack: bool,
    ) -> Result<Option<Vec<HostId>>, PlacementError> {
        self.check_name(&description.name)?;
        let mut usable: Vec<HostId> = self.usable(&description.kind).collect();
        let wanted = description.policy.replicas;
        if may_lack && (wanted / 2 + 1..wanted).contains(&usable.len()) {
            // The group begins like one whose host was lost afterwards.
            let lost = self
                .suitable(&description.kind)
                .filter(|&it| self.is_lost(it));
            let lost = Vec::from_iter(lost.take(wanted - usable.len()));
            if usable.len() + lost.len() == wanted {
                usable.extend(lost);
            }
        }
        let checked = match first.filter(|it| !usable.contains(it)) {
            Some(host) => Err(PlacementError::Member(self.name(host), UNUSABLE)),
            None => self.check_policy(&description.policy, usable.len()),
        };
        if checked.is_err() && !self.has_profiles() {
            return Ok(None);
        }
        checked.map(|()| Some(self.choose_hosts(description, first, &usable)))
    }

    /// Chooses the hosts of a new group among the `usable` ones, with its leader first. That is
    /// `first`, if it is given.
    pub(super) fn choose_hosts(
        &self,
        description: &Description,
        first: Option<HostId>,
        usable: &[HostId],
    ) -> Vec<HostId> {
        let choice = HostChooser {
            view: self,
            policy: &description.policy,
            weight: Weight::default(),
            salt: crc32fast::hash(description.name.as_bytes()).into(),
        };
        choice.founders(&description.kind, first, usable)
    }

    /// Returns the change for an order about one group. Returns `Ok(None)` if the order has to
    /// wait, for example for a move or a split.
    fn decide_for(
        &self,
        record: &Record,
        order: GroupOrder,
    ) -> Result<Option<GroupChange>, PlacementError> {
        let refuse = |reason| {
            Err(PlacementError::Group(
                record.description.name.clone(),
                reason,
            ))
        };
        Ok(match order {
            GroupOrder::Delete(_) if record.child.is_some() => {
                let reason = "is being split. Try again afterwards. If it has no copy, recover the new group first, which may have its data";
                return refuse(reason);
            }
            // The parent may already have decided to drop its half. If it works, it ends the split
            // by itself.
            GroupOrder::Delete(_)
                if record
                    .parent()
                    .and_then(|it| self.catalog.get(it))
                    .is_some_and(|it| self.has_majority(it)) =>
            {
                return refuse("is being split off. Try again afterwards");
            }
            GroupOrder::Delete(epoch) => (epoch == record.epoch).then_some(GroupChange::Delete),
            GroupOrder::Activate if !self.has_safe_defaults => {
                return refuse(
                    "can be activated only when the upgrade is finalized. Upgrade all hosts, and remove `compatible_with`",
                );
            }
            // The child of a running split has already inherited the flag.
            GroupOrder::Activate => (!record.is_splitting()).then_some(GroupChange::Activate),
            GroupOrder::Policy(policy) => self.change_policy(record, policy)?,
            GroupOrder::Move(from, to) => {
                let change = self.move_replica(record, from, to)?;
                (!record.is_splitting()).then_some(change)
            }
            GroupOrder::Lead(to) => {
                let change = self.move_leader(record, to)?;
                record.is_at_rest().then_some(change)
            }
            // The record has changed since the caller has checked its fence, so the caller has to
            // check again.
            GroupOrder::Split {
                epoch: Some(epoch), ..
            } if epoch != record.epoch => None,
            GroupOrder::Split { name, commands, .. } => {
                self.check_name(&name)?;
                if commands.iter().any(|it| it.len() > MAX_SPLIT_BYTES) {
                    return Err(PlacementError::TooLarge);
                }
                record
                    .is_at_rest()
                    .then_some(GroupChange::Split(name, commands))
            }
        })
    }

    /// Returns the change that gives a group another policy, or `None` if it has to wait.
    fn change_policy(
        &self,
        record: &Record,
        mut policy: Policy,
    ) -> Result<Option<GroupChange>, PlacementError> {
        let (mut hosts, kind) = (hosts_of(record.target()), &record.description.kind);
        hosts.retain(|&it| self.catalog.head.member_list.stays(it));
        if !self.fit(&mut policy, kind, &hosts)? {
            return Ok(None);
        }
        let usable = BTreeSet::from_iter(self.usable(kind).chain(hosts));
        self.check_policy(&policy, usable.len())?;
        Ok(Some(GroupChange::Policy(policy)))
    }

    /// Returns the change that makes the member `to` the wanted leader. Fails unless `to` has a
    /// working replica.
    ///
    /// A paused catalog refuses `Lead`, but accepts the moves of an operator. The result is then a
    /// move to the same hosts, with `to` first.
    fn move_leader(&self, record: &Record, to: String) -> Result<GroupChange, PlacementError> {
        let is_wanted = |&it: &ReplicaId| self.name(it.host()) == to && self.works(record, it);
        let Some(at) = record.target().iter().position(is_wanted) else {
            let reason = "has no running replica of the group";
            return Err(PlacementError::Member(to, reason));
        };
        let mut hosts = hosts_of(record.target());
        hosts.swap(0, at);
        if self.catalog.head.is_paused {
            return Ok(GroupChange::Retarget(hosts, MoveReason::Operator));
        }
        Ok(GroupChange::Lead(hosts[0]))
    }

    /// Returns the change that moves a replica from the member `from` to the member `to`. If `from`
    /// leads, `to` becomes the leader.
    fn move_replica(
        &self,
        record: &Record,
        from: String,
        to: String,
    ) -> Result<GroupChange, PlacementError> {
        let mut hosts = hosts_of(record.target());
        // The first host of a new target is the wanted leader.
        sort_by_key(&mut hosts, |&it| it != record.leader);
        if hosts.iter().any(|&it| self.name(it) == to) {
            let reason = "already has a replica of the group";
            return Err(PlacementError::Member(to, reason));
        }
        let old = hosts.iter().position(|&it| self.name(it) == from);
        let old = old.ok_or(PlacementError::Member(from, "has no replica of the group"))?;
        let mut usable = self.usable(&record.description.kind);
        // Each new replica on a host needs an unused incarnation number.
        let new = usable.find(|&it| {
            self.name(it) == to && self.is_eligible(it) && record.next_incarnation(it).is_some()
        });
        hosts[old] = new.ok_or(PlacementError::Member(to, UNUSABLE))?;
        Ok(GroupChange::Retarget(hosts, MoveReason::Operator))
    }
}
