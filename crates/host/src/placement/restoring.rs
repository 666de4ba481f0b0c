//! The decisions of a restore. They follow from the catalog, so any host can continue the restore
//! of another one.
//!
//! A restore first reserves the names of its groups in the catalog, and each reservation ends when
//! its group is complete.
//!
//! The record of each group keeps its *origin*: the id of the backup, and its own id in there. A
//! reservation has the same origin, so a restore that only continues another one needs no further
//! state.

use std::collections::BTreeSet;

use super::catalog::{CatalogChange, GroupChange};
use super::error::PlacementError;
use super::record::{Description, Record};
use super::view::ClusterView;
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::status::problem::Problem;
use crate::tuning::MAX_NAMED;

pub(crate) const NONE_UNFINISHED: &str = "the cluster has no unfinished restore";

/// What a restore finds under the name of one of its groups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameUse {
    Nothing,
    /// An earlier attempt has reserved the name, or has completed the group.
    Own,
    /// A group that the caller wants to leave alone.
    Skipped,
}

/// The next step for one group whose name was reserved.
pub(crate) enum RestoreStep {
    Create,
    /// The attempt waits for a host that does not work. This command deletes it.
    Discard(CatalogChange),
    Done,
}

/// Returns the error for a group of this restore that the catalog no longer has.
fn vanished(description: &Description) -> PlacementError {
    PlacementError::Group(
        description.name.clone(),
        "was deleted, or its restore was given up",
    )
}

impl ClusterView {
    /// Returns whether the catalog has reserved the name of one of these groups for its backup.
    fn awaits_any(&self, groups: &[Description]) -> bool {
        let reserved = |name| self.catalog.reserved.get(name).map(|it| it.origin);
        groups.iter().any(|it| reserved(&it.name) == it.origin)
    }

    /// Returns why there is no restore of these groups to continue, or `None` if one has begun and
    /// has not ended.
    pub(crate) fn why_not_unfinished(&self, groups: &[Description]) -> Option<String> {
        (!self.awaits_any(groups)).then(|| match self.restore_problem() {
            Some(problem) => format!("{problem}. It needs that backup, and the same options"),
            None => NONE_UNFINISHED.to_owned(),
        })
    }

    /// Checks all groups of a restore before it changes anything, and returns what exists under
    /// each name. With `skips`, an existing group is left alone instead of being an error.
    pub(crate) fn name_uses(
        &self,
        groups: &[Description],
        skips: bool,
    ) -> Result<Vec<NameUse>, PlacementError> {
        let reserved = |description: &Description| {
            self.catalog
                .reserved
                .get(&description.name)
                .map(|it| it.origin)
        };
        if let Some(other) = groups
            .iter()
            .find(|it| reserved(it).is_some() && reserved(it) != it.origin)
        {
            let reason = "belongs to an unfinished restore with another backup or other options. Continue that one, or give it up";
            return Err(PlacementError::Group(other.name.clone(), reason));
        }
        // The groups of a restore that has ended can have any later writes.
        let continues = self.awaits_any(groups);
        let name_use = |description: &Description| {
            let refuse = |reason| Err(PlacementError::Group(description.name.clone(), reason));
            let existing = self.catalog.named(&description.name);
            let has_one_copy = existing.is_some_and(|(_, record)| record.depends_on_founder());
            planted!(RestoreUnfinished => let has_one_copy = false);
            match (reserved(description), existing) {
                (Some(_), _) => Ok(NameUse::Own),
                (None, Some(_)) if has_one_copy => refuse(
                    "is being restored from the backup of one group. Wait for that, or delete it",
                ),
                (None, Some(_)) if skips => Ok(NameUse::Skipped),
                (None, Some((_, it))) if continues && it.description.has_origin_of(description) => {
                    Ok(NameUse::Own)
                }
                (None, _) => {
                    // This fails if the name is invalid, or if another group has it.
                    self.check_name(&description.name)?;
                    self.needed_hosts(description).map(|_| NameUse::Nothing)
                }
            }
        };
        groups.iter().map(name_use).collect()
    }

    /// Returns the number of members that could have a replica of a kind, if all of them worked.
    /// This includes those that are still joining.
    pub(crate) fn members_with(&self, kind: &str) -> usize {
        let member_list = &self.catalog.head.member_list;
        member_list
            .names
            .keys()
            .filter(|&&it| member_list.stays(it) && !self.lacks_kind(it, kind))
            .count()
            + self.joining.len()
    }

    /// Returns the size of a majority of the replicas that a group can have in this cluster. Fails
    /// if too few hosts can take one.
    fn needed_hosts(&self, description: &Description) -> Result<usize, PlacementError> {
        let wanted = description.policy.replicas;
        let usable = self.suitable(&description.kind).count();
        let needed = wanted.min(self.members_with(&description.kind)) / 2 + 1;
        let unknown = self
            .catalog
            .members()
            .keys()
            .filter(|&&it| self.profile(it).is_none());
        // A member without a profile may still turn out to be suitable.
        let unknown = unknown.count() + self.joining.len();
        let may_suffice = !self.has_profiles() || usable + unknown >= needed;
        if wanted == 0 || !may_suffice {
            return Err(PlacementError::Replicas { wanted, usable });
        }
        Ok(needed)
    }

    /// Returns whether a host answers, and has no lasting fault such as a disk that stores nothing.
    fn can_store(&self, host: HostId) -> bool {
        self.is_running(host) && !self.health.unhealthy.contains(&host)
    }

    /// Chooses working hosts for a restored group. The planner adds the other replicas later.
    /// Returns `None` while no majority works. `first` is a host that has to be among them.
    pub(super) fn restoring_hosts(
        &self,
        description: &Description,
        first: Option<HostId>,
    ) -> Result<Option<Vec<HostId>>, PlacementError> {
        let needed = self.needed_hosts(description)?;
        let mut working = Vec::from_iter(
            self.usable(&description.kind)
                .filter(|&it| self.can_store(it)),
        );
        // Hosts on which a replica of this kind may well fail are used only if the others are no
        // majority.
        let can_open = |&it: &HostId| !self.is_avoided(it, &description.kind);
        if working.iter().copied().filter(can_open).count() >= needed {
            working.retain(can_open);
        }
        let hosts = (working.len() >= needed && self.has_profiles())
            .then(|| self.choose_hosts(description, first, &working));
        Ok(hosts)
    }

    fn has_room(&self, host: HostId) -> bool {
        self.profile(host).is_some_and(|it| !it.is_nearly_full)
    }

    /// Returns whether the attempt to restore a group with a reserved name cannot complete: its
    /// move has ended with too few voters, it has no majority, or it waits for a host that cannot
    /// store it.
    fn is_stuck(&self, record: &Record) -> bool {
        let is_unable = |it: &ReplicaId| {
            !self.can_store(it.host()) || !record.voters.contains(it) && !self.has_room(it.host())
        };
        let mut awaited = record.voters.iter().chain(record.target());
        // A group that has come to rest with enough voters would no longer have its reservation.
        record.is_restored() || !self.has_majority(record) || awaited.any(is_unable)
    }

    /// Returns the group that has the name and the origin of a description.
    fn own_group(&self, description: &Description) -> Option<(GroupId, &Record)> {
        self.catalog
            .named(&description.name)
            .filter(|(_, record)| record.description.has_origin_of(description))
    }

    /// Returns the groups from this backup that have lost their majority since they were complete.
    /// Fails if one of them is gone, or if a recovery has taken back its completion. The groups in
    /// `skipped` were left alone by the restore, so they need not come from this backup.
    pub(crate) fn lost_since(
        &self,
        groups: &[Description],
        skipped: &BTreeSet<String>,
    ) -> Result<Vec<String>, PlacementError> {
        planted!(RestoreUnfinished => return Ok(Vec::new()));
        let mut lost = Vec::new();
        for description in groups {
            match self.own_group(description) {
                Some((_, it)) if self.catalog.is_restore_unfinished(it) => {
                    return Err(PlacementError::Restoring(description.name.clone()));
                }
                Some((_, it)) if self.has_majority(it) => {}
                Some(_) => lost.push(description.name.clone()),
                None if skipped.contains(&description.name) => {}
                None => return Err(vanished(description)),
            }
        }
        Ok(lost)
    }

    /// Returns the next step with which the host `me` restores one group, or `Ok(None)` if it has
    /// to wait.
    pub(crate) fn restore_step(
        &self,
        description: &Description,
        me: HostId,
    ) -> Result<Option<RestoreStep>, PlacementError> {
        let reserved = self
            .catalog
            .reserved
            .get(&description.name)
            .filter(|it| Some(it.origin) == description.origin);
        // A recovery may have brought back a reservation that had ended (`is_kept`). Such a group
        // can have new writes, so it is never discarded.
        match (reserved, self.own_group(description)) {
            (None, Some((_, record))) => {
                Ok((!record.depends_on_founder()).then_some(RestoreStep::Done))
            }
            (None, None) => Err(vanished(description)),
            (Some(_), _) if !self.can_store(me) => Ok(None),
            (Some(_), None) if !self.catalog.head.member_list.stays(me) => {
                Err(PlacementError::Member(
                    self.name(me),
                    "is being removed, so it cannot restore groups",
                ))
            }
            (Some(_), None) => Ok(self
                .restoring_hosts(description, None)?
                .map(|_| RestoreStep::Create)),
            (Some(reservation), Some((_, record)))
                if reservation.is_kept && self.has_lost_majority(record, None) =>
            {
                Err(PlacementError::Group(
                    description.name.clone(),
                    "has lost its majority after a recovery. Recover it, or delete it",
                ))
            }
            (Some(reservation), Some((id, record))) => {
                // The epoch of the record changes when the reservation ends.
                // So this deletion cannot hit a group that has completed meanwhile.
                let discard = || {
                    RestoreStep::Discard(CatalogChange::Group(
                        id,
                        Some(record.epoch),
                        GroupChange::Delete,
                    ))
                };
                Ok((!reservation.is_kept && self.is_stuck(record)).then(discard))
            }
        }
    }

    /// Returns whether the member with this name works, and has reported its kinds.
    pub(crate) fn has_joined(&self, name: &str) -> bool {
        let mut members = self.catalog.members().iter();
        members
            .any(|(&host, it)| it == name && self.can_store(host) && self.profile(host).is_some())
    }

    /// Describes the unfinished restore for the status, with the members that cannot store a group.
    /// Returns `None` if no name is reserved.
    pub(super) fn restore_problem(&self) -> Option<Problem> {
        let reserved = &self.catalog.reserved;
        let members = self.catalog.members().iter();
        let absent = members
            .filter(|&(&host, _)| !self.can_store(host) || !self.has_room(host))
            .map(|(_, name)| name);
        Some(Problem::RestoreUnfinished {
            backup_unix_millis: reserved.values().next()?.unix_millis,
            count: reserved.len(),
            names: reserved.keys().take(MAX_NAMED).cloned().collect(),
            absent_members: absent.chain(&self.joining).cloned().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::BackupToken;
    use crate::placement::catalog::MemberList;
    use crate::placement::catalog::MemberListVersion;
    use crate::placement::{Policy, Reservation, ReservationPurpose, RestoreOrigin};

    /// Returns a cluster with one host, which has reserved the name of a group of the backup 7.
    /// Also returns this group.
    fn reserved() -> (ClusterView, Description) {
        let origin = RestoreOrigin {
            backup: 7,
            group: GroupId(1),
            is_inert: false,
        };
        let description = Description {
            name: "a".to_owned(),
            kind: "kind".to_owned(),
            policy: Policy::replicas(1),
            origin: Some(origin),
        };
        let member_list = MemberList {
            version: MemberListVersion {
                cluster: 1,
                index: 1,
            },
            names: [(HostId(1), "1".to_owned())].into(),
            ..MemberList::default()
        };
        let reservation = Reservation::new(origin, 1000, ReservationPurpose::Cluster);
        let mut view = ClusterView::default();
        view.catalog
            .apply(CatalogChange::MemberList(member_list))
            .unwrap();
        let reserve = CatalogChange::Reserve(vec![(description.name.clone(), reservation)]);
        view.catalog.apply(reserve).unwrap();
        (view, description)
    }

    #[test]
    fn a_restore_waits_until_a_new_catalog_knows_its_hosts() {
        let (without_profiles, description) = reserved();
        for view in [ClusterView::default(), without_profiles] {
            assert_eq!(
                view.restoring_hosts(&description, Some(HostId(1))),
                Ok(None)
            );
        }
    }

    /// A recovery can bring back such a catalog after the restore has seen the complete group.
    #[test]
    fn a_group_whose_name_is_still_reserved_is_not_reported() {
        let (mut view, description) = reserved();
        let begin = CatalogChange::Restore(
            description.clone(),
            vec![HostId(1)],
            HostId(1),
            BackupToken(0),
        );
        view.catalog.apply(begin).unwrap();
        let (groups, skipped) = ([description], BTreeSet::new());
        let unfinished = PlacementError::Restoring("a".to_owned());
        assert_eq!(view.lost_since(&groups, &skipped), Err(unfinished));
        view.catalog.set_reservation("a".to_owned(), None);
        assert!(view.lost_since(&groups, &skipped).is_ok());
    }

    #[test]
    fn only_the_id_of_a_backup_identifies_its_restore() {
        let (mut view, own) = reserved();
        let mut other = own.clone();
        other.origin.as_mut().unwrap().backup = 8;
        let (own, other) = ([own], [other]);
        assert_eq!(view.why_not_unfinished(&own), None);
        let refusal = view.why_not_unfinished(&other).unwrap();
        assert!(refusal.contains("needs that backup"), "{refusal}");
        view.catalog.apply(CatalogChange::Abandon).unwrap();
        assert_eq!(view.why_not_unfinished(&own).unwrap(), NONE_UNFINISHED);
    }
}
