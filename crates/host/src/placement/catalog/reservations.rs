//! The state of unfinished restores: the names that the catalog has reserved for the groups of a
//! backup.
//!
//! Invariant: a group whose name is reserved has the origin of that reservation. It has served no
//! caller, and has run no timer and no effect. So it can be deleted and restored again without a
//! loss. The reservation ends when a majority of the replicas has the data.

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::log::GroupId;
use crate::placement::record::{Description, Record, RestoreOrigin};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReservationPurpose {
    /// A group under another name. The cluster lacks nothing without it.
    Copy,
    /// Groups for a cluster that serves others meanwhile.
    Groups,
    /// All groups of a new cluster.
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub(crate) origin: RestoreOrigin,
    /// The moment that the backup shows, by which an operator finds its file.
    pub(crate) unix_millis: u64,
    pub(crate) purpose: ReservationPurpose,
    /// The number of voters with which the group counts as restored.
    least_voters: usize,
    /// The exception to the invariant: a recovery may have brought back a reservation that had
    /// ended. No restore deletes such a group.
    pub(crate) is_kept: bool,
}

impl Reservation {
    pub(crate) const fn new(
        origin: RestoreOrigin,
        unix_millis: u64,
        purpose: ReservationPurpose,
    ) -> Self {
        Self {
            origin,
            unix_millis,
            purpose,
            least_voters: 1,
            is_kept: false,
        }
    }
}

impl Catalog {
    pub(crate) fn named(&self, name: &str) -> Option<(GroupId, &Record)> {
        let id = *self.names.get(name)?;
        Some((id, self.get(id)?))
    }

    /// Returns whether a group comes from a backup, and its restore has not completed, so that its
    /// name is still reserved.
    pub(crate) fn is_restore_unfinished(&self, record: &Record) -> bool {
        record.description.origin.is_some() && self.reserved.contains_key(&record.description.name)
    }

    /// Returns whether a group must run no timers and no effects now.
    pub(crate) fn is_inert(&self, record: &Record) -> bool {
        record.description.is_inert() || record.is_restoring() || self.is_restore_unfinished(record)
    }

    /// Returns whether the cluster is new, and still lacks groups of its backup.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.reserved
            .values()
            .any(|it| it.purpose == ReservationPurpose::Cluster)
    }

    /// Returns the names of the groups that a restore has yet to complete. A backup that is taken
    /// now would lack their data. Renamed copies do not count, because the cluster lacks nothing
    /// without them.
    pub(crate) fn unrestored(&self) -> Vec<String> {
        let needed = self
            .reserved
            .iter()
            .filter(|(_, reservation)| reservation.purpose != ReservationPurpose::Copy);
        needed.map(|(name, _)| name.clone()).collect()
    }

    /// Sets or ends the reservation of a name. Lists the name and its group as changed, so that the
    /// copy of the engine follows.
    pub(in crate::placement) fn set_reservation(
        &mut self,
        name: String,
        reservation: Option<Reservation>,
    ) {
        match reservation {
            Some(reservation) => self.reserved.insert(name.clone(), reservation),
            None => self.reserved.remove(&name),
        };
        self.changed.extend(self.names.get(&name));
        self.changed_names.push(name);
    }

    /// Reserves all of these names for a restore. Returns `None`, and reserves no name, if one of
    /// them belongs to a group or is already reserved.
    pub(super) fn reserve(&mut self, names: Vec<(String, Reservation)>) -> Option<()> {
        let is_free = |name| !self.names.contains_key(name) && !self.reserved.contains_key(name);
        if !names.iter().all(|(name, _)| is_free(name)) {
            return None;
        }
        for (name, reservation) in names {
            self.set_reservation(name, Some(reservation));
        }
        Some(())
    }

    /// Returns whether a new group may take its name. A group from a backup needs its reservation.
    /// `RestoreOrigin::INERT` names no backup, so such a group needs an unreserved name, like an
    /// ordinary one.
    pub(super) fn may_take_name(&self, description: &Description) -> bool {
        let reserved = self.reserved.get(&description.name).map(|it| it.origin);
        !self.names.contains_key(&description.name)
            && reserved == description.origin.filter(|it| *it != RestoreOrigin::INERT)
    }

    /// Replaces the reservation of a group by the result of `change`, where `None` ends it. Returns
    /// `None` if nothing has changed.
    fn change_reservation(
        &mut self,
        id: GroupId,
        change: impl FnOnce(Reservation, &Record) -> Option<Reservation>,
    ) -> Option<()> {
        let record = self.get(id)?;
        let (name, old) = self.reserved.get_key_value(&record.description.name)?;
        let new = change(*old, record);
        if new == Some(*old) {
            return None;
        }
        self.set_reservation(name.clone(), new);
        Some(())
    }

    /// Stores how many voters need the data of a newly created group before its restore counts as
    /// complete. That is a majority of the replicas in the policy, but at most the voters of the
    /// current target.
    pub(super) fn set_least_voters(&mut self, id: GroupId) {
        self.change_reservation(id, |reservation, record| {
            planted!(RestoreUnfinished => return None);
            let majority = record.description.policy.replicas / 2 + 1;
            Some(Reservation {
                least_voters: record.target().len().min(majority),
                is_kept: false,
                ..reservation
            })
        });
    }

    /// Ends the reservation of a group that has its data on enough voters.
    pub(super) fn end_reservation_if_restored(&mut self, id: GroupId) {
        self.change_reservation(id, |reservation, record| {
            let is_complete =
                record.is_restored() && record.voters.len() >= reservation.least_voters;
            if is_complete { None } else { Some(reservation) }
        });
    }

    /// Marks the reservation of a recovered group as kept, so that no restore deletes the group. If
    /// the recovery has lost the record, the origin of the group is unknown, and the reservation
    /// ends.
    pub(super) fn protect_from_restores(&mut self, id: GroupId) {
        self.change_reservation(id, |it, record| {
            (record.description.origin == Some(it.origin)).then_some(Reservation {
                least_voters: 1,
                is_kept: true,
                ..it
            })
        });
    }

    /// Ends all reservations, and deletes their groups, except the kept ones. Returns the number of
    /// the reservations.
    pub(super) fn abandon(&mut self) -> u64 {
        let all = self.reserved.clone();
        for (name, reservation) in &all {
            if !reservation.is_kept {
                if let Some(&id) = self.names.get(name) {
                    self.set(id, None);
                }
            }
            self.set_reservation(name.clone(), None);
        }
        all.len() as u64
    }
}
