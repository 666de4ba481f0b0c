//! The state that outlasts a deletion or the recovery of one group, until the dropped replicas have
//! stopped.
//!
//! Invariant: no group takes a name that has a retirement. The command that drops the replicas also
//! begins the retirement, so no other command can come between them, and no caller has to stay.
//!
//! Invariant: the retirement of a deleted group ends only when the hosts that have not confirmed it
//! have no [`Quorum`] of that group, or when an operator forces this.

use serde::{Deserialize, Serialize};

use super::{Amendment, Catalog, CatalogChange, GroupChange};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::placement::record::{Record, hosts_of};
use crate::placement::trailing::serialize_trailing;

/// The hosts that may still use replicas which the catalog has dropped.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Retirement {
    pub(crate) group: GroupId,
    pub(crate) hosts: Vec<HostId>,
    /// The index of the catalog before the retirement. It tells two retirements of one name apart.
    pub(crate) began_after: u64,
    /// `None` after a recovery, and after a deletion before the end of the upgrade to 0.2. Such a
    /// retirement ends after a timeout.
    #[serde(default)]
    quorum: Option<Quorum>,
    /// Whether the hosts have had their time, so that callers no longer wait. `hosts` then has only
    /// those that have not confirmed.
    #[serde(default)]
    pub(crate) is_overdue: bool,
}

serialize_trailing!(Retirement: group, hosts, began_after; quorum, is_overdue);

/// A deleted group can serve calls only while `size` of these hosts still run it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Quorum {
    voters: Vec<HostId>,
    size: usize,
}

impl Retirement {
    /// Returns whether the deleted group can serve calls if only these hosts still run it.
    pub(crate) fn has_quorum(&self, hosts: &[HostId]) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| {
            quorum.voters.iter().filter(|it| hosts.contains(it)).count() >= quorum.size
        })
    }
}

impl Catalog {
    /// Returns whether a command would let a new group serve calls that dropped replicas may still
    /// serve too.
    pub(in crate::placement) fn awaits_retirement(&self, change: &CatalogChange) -> bool {
        let is_retiring = |name: &String| self.retirements.contains_key(name);
        // The child of a split takes over keys of its parent.
        if let CatalogChange::Group(parent, _, GroupChange::Split(..)) = change {
            if self
                .get(*parent)
                .is_some_and(|it| is_retiring(&it.description.name))
            {
                return true;
            }
        }
        change.takes_name(is_retiring)
    }

    /// Returns whether the group with this name is deleted, and its hosts still have time to stop it.
    pub(crate) fn is_stopping(&self, name: &str) -> bool {
        self.retirement_of_deleted(name)
            .is_some_and(|it| !it.is_overdue)
    }

    /// Returns the retirement of the deleted group that has had this name.
    pub(crate) fn retirement_of_deleted(&self, name: &str) -> Option<&Retirement> {
        let retirement = self.retirements.get(name);
        retirement.filter(|_| !self.names.contains_key(name))
    }

    /// Returns the hosts that a group needs to serve calls, whatever its replicas know.
    fn quorum_of(&self, record: &Record) -> Quorum {
        // During a move, the group can have the voters of any target that it was given, and the
        // record keeps only the last one. So even one replica may be enough.
        if record.moving.is_some() || self.retirements.contains_key(&record.description.name) {
            let voters = self.hosts_to_retire(record);
            return Quorum { voters, size: 1 };
        }
        Quorum {
            voters: hosts_of(&record.voters),
            size: record.voters.len() / 2 + 1,
        }
    }

    /// Returns the hosts that have to stop a group if it is deleted now.
    pub(crate) fn hosts_to_retire(&self, record: &Record) -> Vec<HostId> {
        // An adopted group begins on all hosts, and a recovery has dropped replicas on any of them.
        if record.is_adopting || self.retirements.contains_key(&record.description.name) {
            return self.members().keys().copied().collect();
        }
        hosts_of(&record.replicas)
    }

    /// Sets or ends the retirement of a name, and lists the name as changed.
    pub(in crate::placement) fn set_retirement(
        &mut self,
        name: String,
        retirement: Option<Retirement>,
    ) {
        match retirement {
            Some(retirement) => self.retirements.insert(name.clone(), retirement),
            None => self.retirements.remove(&name),
        };
        self.changed_retirements.push(name);
    }

    /// Blocks `name` for new groups until `hosts` have stopped using the dropped replicas of
    /// `group`.
    fn begin_retirement(
        &mut self,
        name: String,
        group: GroupId,
        hosts: Vec<HostId>,
        quorum: Option<Quorum>,
    ) {
        let retirement = Retirement {
            quorum,
            is_overdue: false,
            group,
            hosts,
            began_after: self.head.index,
        };
        self.set_retirement(name, Some(retirement));
    }

    /// Deletes a group, and blocks its name until its hosts have stopped their replicas. Otherwise
    /// the old group and a new one could serve the same name at once. Returns the id of the group,
    /// or `None` if the deletion is refused, for example because the record no longer has this
    /// `epoch`. Without `awaits_quorum`, the retirement ends after a timeout.
    pub(super) fn delete_and_retire(
        &mut self,
        id: GroupId,
        epoch: u64,
        awaits_quorum: bool,
    ) -> Option<u64> {
        let record = self.get(id)?;
        let quorum = awaits_quorum.then(|| self.quorum_of(record));
        let name = record.description.name.clone();
        let hosts = self.hosts_to_retire(record);
        let delete = CatalogChange::Group(id, Some(epoch), GroupChange::Delete);
        let result = self.apply(delete)?;
        planted!(NameFreedEarly => return Some(result));
        self.begin_retirement(name, id, hosts, quorum);
        Some(result)
    }

    /// Records the recovery of single groups. The lost hosts are not fenced, so any member can
    /// still route calls to them. So each newly recovered group begins a retirement, which waits
    /// for all members.
    pub(super) fn amend_and_retire(&mut self, amendment: Amendment) {
        let mut recovered = Vec::from_iter(amendment.groups.iter().map(|it| (it.id, it.term)));
        let is_new = |id, term| self.get(id).is_some_and(|it| it.recovery_term() < term);
        recovered.retain(|&(id, term)| is_new(id, term));
        self.amend(amendment);
        planted!(RecoveredServesEarly => return);
        for (id, _) in recovered {
            if let Some(name) = self.get(id).map(|it| it.description.name.clone()) {
                self.begin_retirement(name, id, self.members().keys().copied().collect(), None);
            }
        }
    }

    /// Records that only the hosts in `silent` have not confirmed a retirement in time. Returns
    /// `None` if the name has no retirement, or a later one.
    pub(super) fn prolong_retirement(
        &mut self,
        name: String,
        began_after: u64,
        silent: &[HostId],
    ) -> Option<()> {
        let current = self.retirements.get(&name);
        let mut retirement = current.filter(|it| it.began_after == began_after)?.clone();
        retirement.hosts.retain(|it| silent.contains(it));
        retirement.is_overdue = true;
        self.set_retirement(name, Some(retirement));
        Some(())
    }

    /// Ends the retirement of `name` that began after the catalog index `began_after`. Returns
    /// `None` if the name has no retirement, or a later one.
    pub(super) fn end_retirement(&mut self, name: String, began_after: u64) -> Option<()> {
        let current = self.retirements.get(&name)?;
        (current.began_after == began_after).then(|| self.set_retirement(name, None))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MemberList, MemberListVersion};
    use super::*;
    use crate::machine::StateMachine;
    use crate::placement::machine::{CatalogMachine, restore_catalog};
    use crate::placement::{Description, Policy, Reservation, ReservationPurpose, RestoreOrigin};

    fn create() -> CatalogChange {
        let description = Description {
            name: "a".to_owned(),
            kind: "kind".to_owned(),
            policy: Policy::replicas(1),
            origin: None,
        };
        CatalogChange::Create(description, vec![HostId(1)], None)
    }

    /// Creates and deletes the group "a", and returns the command that frees its name.
    fn create_and_delete(catalog: &mut Catalog) -> CatalogChange {
        let id = GroupId(catalog.apply(create()).unwrap());
        catalog.head.index += 1;
        let delete = CatalogChange::DeleteAndRetire(id, 0);
        assert_eq!(catalog.apply(delete), Some(id.0));
        CatalogChange::Retired("a".to_owned(), catalog.retirements["a"].began_after)
    }

    fn with_one_host() -> Catalog {
        let member_list = MemberList {
            version: MemberListVersion {
                cluster: 1,
                index: 1,
            },
            names: [(HostId(1), "1".to_owned())].into(),
            ..MemberList::default()
        };
        let mut catalog = Catalog::default();
        catalog
            .apply(CatalogChange::MemberList(member_list))
            .unwrap();
        catalog
    }

    #[test]
    fn a_name_stays_taken_across_a_snapshot_until_its_group_has_stopped() {
        let mut machine = CatalogMachine {
            catalog: with_one_host(),
            ..CatalogMachine::default()
        };
        let retired = create_and_delete(&mut machine.catalog);
        let mut snapshot = Vec::new();
        std::io::copy(&mut machine.snapshot().unwrap(), &mut snapshot).unwrap();
        let mut catalog = restore_catalog(&snapshot).unwrap();

        let reservation = Reservation::new(RestoreOrigin::INERT, 0, ReservationPurpose::Copy);
        let reserve = CatalogChange::Reserve(vec![("a".to_owned(), reservation)]);
        assert_eq!(catalog.apply(reserve), None);
        assert_eq!(catalog.apply(create()), None);
        catalog.apply(retired).unwrap();
        assert!(catalog.apply(create()).is_some());
    }

    #[test]
    fn any_replica_of_a_moving_group_can_be_its_quorum() {
        let hosts = [1, 2, 3].map(HostId);
        let mut catalog = with_one_host();
        let id = GroupId(catalog.apply(create()).unwrap());
        let mut record = Record::clone(catalog.get(id).unwrap());
        record.found_on(&hosts).unwrap();
        let least = |record: &Record| {
            let mut catalog = catalog.clone();
            catalog.set(id, Some(record.clone().into()));
            catalog
                .apply(CatalogChange::DeleteAndOutlast(id, 0))
                .unwrap();
            (0..=3).find(|&it| catalog.retirements["a"].has_quorum(&hosts[..it]))
        };
        assert_eq!(least(&record), Some(2));
        record
            .retarget(&hosts, crate::MoveReason::Operator)
            .unwrap();
        assert_eq!(least(&record), Some(1));
    }

    #[test]
    fn a_recovered_group_splits_only_after_its_retirement() {
        let mut catalog = with_one_host();
        let id = GroupId(catalog.apply(create()).unwrap());
        catalog.begin_retirement("a".to_owned(), id, vec![HostId(1)], None);
        let split = GroupChange::Split("b".to_owned(), Default::default());
        let split = CatalogChange::Group(id, None, split);
        assert_eq!(catalog.apply(split.clone()), None);
        catalog.end_retirement("a".to_owned(), 0).unwrap();
        assert!(catalog.apply(split).is_some());
    }

    #[test]
    fn a_late_confirmation_does_not_free_the_name_of_a_later_group() {
        let mut catalog = with_one_host();
        let first = create_and_delete(&mut catalog);
        catalog.apply(first.clone()).unwrap();
        create_and_delete(&mut catalog);
        assert_eq!(catalog.apply(first), None);
        assert_eq!(catalog.apply(create()), None);
    }
}
