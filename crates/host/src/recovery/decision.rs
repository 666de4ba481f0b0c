//! Which groups need a recovery, and with which copy each of them continues. These are pure functions of the inventories.
//!
//! An *inventory* lists the replicas (*copies*) that a host stores. A `Reach` describes a log: its last index, its commit index and its
//! terms. A *lineup* is a Raft membership. Each recovery continues a group in a much higher term, its *era*, and `era_of` rounds a term
//! down to it. A *placed* group runs on some hosts only: the catalog has a *record* of it, and its replicas have a *mark* with its name.
//! A *doubtful* state has diverged, or may depend on a damaged snapshot.

use std::collections::BTreeSet;

use super::protocol::{Inventory, Lineup, StoredReplica};
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, RESERVED, ReplicaId, era_of};
use crate::placement::{Catalog, Record};
use crate::small::SortedMap;
use crate::storage::Reach;

/// The inventory of each remaining host.
pub(super) type Inventories = SortedMap<HostId, Inventory>;

#[derive(Debug)]
pub(super) enum GroupFate {
    Unaffected,
    Continues(Box<ChosenCopy>),
    /// No remaining host has a readable copy. These hosts have damaged ones.
    NoCopy(Vec<HostId>),
}

#[derive(Debug)]
pub(super) struct ChosenCopy {
    /// The replica that becomes the only voter.
    pub(super) survivor: StoredReplica,
    /// The replica with the latest log. The survivor first gets the entries that it lacks.
    pub(super) donor: StoredReplica,
}

/// What a recovery knows about one group.
#[derive(Default)]
pub(super) struct GroupCase<'a> {
    pub(super) copies: Vec<&'a StoredReplica>,
    /// Whether the catalog decides about the replicas, and its record if it still has one.
    pub(super) is_placed: bool,
    pub(super) record: Option<&'a Record>,
    /// Whether the group has data, and waits for the end of a split whose parent has none.
    pub(super) has_lost_parent: bool,
}

/// Returns the replica with the most up-to-date log.
fn latest<'a>(copies: &[&'a StoredReplica]) -> Option<&'a StoredReplica> {
    Reach::latest(copies, |it| &it.reach).copied()
}

impl StoredReplica {
    pub(super) const fn has_data(&self) -> bool {
        self.is_readable() && self.reach.index > 0
    }

    /// Returns whether this log can be completed with the entries of another one.
    /// The donor's log may be compacted. This one must reach its start, with committed entries or with the same entry at that index.
    pub(super) fn can_follow(&self, donor: &Self) -> bool {
        let (reach, start) = (&self.reach, donor.start());
        reach.committed >= start.index.0
            || reach.index >= start.index.0 && reach.id_at(start.index.0) == start
    }

    /// Returns whether this replica may have acknowledged writes that the other log lacks.
    /// This is so if its log is more up to date. It is also so if the other log lacks its last committed entry, and has committed nothing
    /// in a term after the end of this log.
    pub(super) fn is_later_than(&self, other: &Reach) -> bool {
        self.reach.last() > other.last()
            || self.reach.last().term >= other.last_committed().term
                && other.lacks(self.reach.last_committed())
    }
}

impl<'a> GroupCase<'a> {
    /// Returns the copies whose entries are undamaged. Their states can still be damaged.
    pub(super) fn with_logs(&self) -> Vec<&'a StoredReplica> {
        self.copies
            .iter()
            .copied()
            .filter(|it| it.has_log)
            .collect()
    }

    /// Returns whether the catalog still counts this replica as a part of its group.
    /// All replicas count if the group has no record, or is just being adopted as a placed group.
    pub(super) fn is_wanted(&self, copy: &StoredReplica) -> bool {
        self.record
            .is_none_or(|it| it.is_adopting || it.replicas.contains(&copy.replica))
    }

    /// Returns each membership that may be in effect: those from the commit index of the latest log to its end, preceded by those in the
    /// latest log of a voter. If no log shows a membership, uses the voters and the target in the catalog.
    pub(super) fn lineups(&self) -> Vec<Lineup> {
        let mut known = self.with_logs();
        known.retain(|it| !it.lineups.is_empty());
        let Some(best) = latest(&known) else {
            let lists = self.record.iter().flat_map(|it| [&*it.voters, it.target()]);
            return lists
                .map(|it| Lineup {
                    voters: it.to_vec(),
                    ..Lineup::default()
                })
                .collect();
        };
        // The latest log can be that of a learner, which cannot pass it on. The voters then still use the memberships in their own logs.
        let mut lineups = best.lineups.clone();
        known.retain(|copy| {
            best.lineups
                .iter()
                .any(|it| it.voters.contains(&copy.replica))
        });
        lineups.splice(
            ..0,
            latest(&known).into_iter().flat_map(|it| it.lineups.clone()),
        );
        lineups
    }

    /// Returns whether the remaining hosts have a quorum in each membership that may be in effect.
    /// A replica that is closed, paused or failed counts, because it can vote again. So does one that its host has not created yet.
    fn has_majority(&self, hosts: &Inventories) -> bool {
        let remains =
            |&&replica: &&ReplicaId| match self.copies.iter().find(|it| it.replica == replica) {
                Some(copy) => {
                    copy.is_readable()
                        && (copy.is_running || !copy.is_doubtful)
                        && self.is_wanted(copy)
                }
                None if self.is_placed => {
                    hosts.contains_key(&replica.host())
                        && self.record.is_some_and(|it| it.replicas.contains(&replica))
                }
                None => hosts.contains_key(&replica.member_host()),
            };
        let has = |voters: &[ReplicaId]| {
            voters.is_empty() || voters.iter().filter(remains).count() > voters.len() / 2
        };
        let lineups = self.lineups();
        !lineups.is_empty()
            && lineups
                .iter()
                .all(|it| has(&it.voters) && has(&it.outgoing))
    }

    /// Returns the term of the last recovery that has begun.
    pub(super) fn era(&self) -> u64 {
        let eras = self
            .copies
            .iter()
            .map(|it| it.era.max(era_of(it.reach.last().term.0)));
        eras.chain(self.record.map(Record::recovery_term))
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the group needs a recovery. It does if it lacks a quorum, or if an earlier recovery has begun but not ended.
    /// So does a placed group that the catalog lacks, and the child of a split whose parent has no data.
    pub(super) fn is_affected(&self, hosts: &Inventories) -> bool {
        let ended = latest(&self.with_logs()).map_or(0, |it| era_of(it.reach.last().term.0));
        let is_unknown = self.is_placed && self.record.is_none();
        ended < self.era() || is_unknown || self.has_lost_parent || !self.has_majority(hosts)
    }

    /// Returns whether an earlier recovery has continued without this replica, which therefore belongs to another history.
    fn is_bygone(&self, copy: &StoredReplica) -> bool {
        let era = self.record.map_or(0, Record::recovery_term);
        !self.is_wanted(copy) && copy.reach.last().term.0 < era
    }

    /// Chooses the copy with which the group continues. Replicas that an earlier recovery has left behind are only the last resort.
    /// `may_be_empty` also accepts a log without entries. `gatherer` is the stopped host that collects all data in an offline recovery.
    pub(super) fn choose(&self, may_be_empty: bool, gatherer: Option<HostId>) -> GroupFate {
        let (bygone, current) = self
            .with_logs()
            .into_iter()
            .partition(|it| self.is_bygone(it));
        let choice = [current, bygone]
            .into_iter()
            .find_map(|logs| self.choose_among(logs, may_be_empty, gatherer));
        let damaged = self.copies.iter().filter(|it| !it.is_readable());
        choice.map_or_else(
            || GroupFate::NoCopy(damaged.map(|it| it.host).collect()),
            |it| GroupFate::Continues(Box::new(it)),
        )
    }

    /// Chooses the latest log (the donor), and the best replica whose state can continue with this log (the survivor).
    /// If no state fits, tries the next latest log. Returns `None` if no log is left.
    fn choose_among(
        &self,
        mut logs: Vec<&StoredReplica>,
        may_be_empty: bool,
        gatherer: Option<HostId>,
    ) -> Option<ChosenCopy> {
        if planted!(RecoveryAlone) {
            logs.truncate(1);
        }
        while let Some(donor) = latest(&logs).filter(|it| may_be_empty || it.reach.index > 0) {
            let able = logs
                .iter()
                .filter(|it| it.has_state && it.can_follow(donor));
            if let Some(&survivor) = able.max_by_key(|it| self.rank(it, donor, gatherer)) {
                // A survivor whose log ends with the same entry is its own donor. The donor gets the highest commit index that any copy
                // knows.
                let is_same = survivor.reach.last() == donor.reach.last();
                let mut donor = (if is_same { survivor } else { donor }).clone();
                let committed = logs.iter().map(|it| it.reach.committed).max().unwrap_or(0);
                donor.reach.committed = donor.reach.committed.max(committed.min(donor.reach.index));
                let survivor = survivor.clone();
                return Some(ChosenCopy { survivor, donor });
            }
            logs.retain(|it| it.host != donor.host);
        }
        None
    }

    /// Returns the sort key of a candidate for the new only voter; the highest key wins. A trustworthy state counts most, then the host
    /// that collects all data, then a working voter, and then a log that needs no further entries.
    fn rank(
        &self,
        copy: &StoredReplica,
        donor: &StoredReplica,
        gatherer: Option<HostId>,
    ) -> impl Ord + use<> {
        let is_voter = donor
            .lineups
            .last()
            .is_some_and(|it| it.voters.contains(&copy.replica));
        // Without a preference, the groups spread over the hosts.
        let spread = crc32fast::hash(&(copy.group().0 ^ copy.host.0).to_le_bytes());
        // The host of a closed replica that the catalog has dropped may have begun to destroy it. `can_send` means that another host can
        // fetch the state. The planned leader wins a tie.
        (
            (
                !copy.is_doubtful,
                copy.is_running || self.record.is_none_or(|it| !it.has_dropped(copy.replica)),
                gatherer == Some(copy.host),
                gatherer.is_some() && copy.can_send,
            ),
            (copy.is_working, self.is_wanted(copy), is_voter),
            copy.reach.last() == donor.reach.last(),
            self.record.is_some_and(|it| it.leader == copy.host),
            spread,
        )
    }
}

/// Returns the copies of one group on all hosts.
/// The result has nothing from the catalog, so it treats the group as one that runs on all hosts.
pub(super) fn case_of(group: GroupId, hosts: &Inventories) -> GroupCase<'_> {
    let all = hosts.values().flat_map(|it| &it.replicas);
    GroupCase {
        copies: all.filter(|it| it.group() == group).collect(),
        ..GroupCase::default()
    }
}

/// Returns the hosts that can be first voters of the catalog. These are all members, if no copy names them.
/// A catalog that has not opened yet gets them from the state machine of the first group, which does not answer during a change.
pub(super) fn catalog_founders(hosts: &Inventories) -> BTreeSet<HostId> {
    let (catalog, first) = (case_of(CATALOG, hosts), case_of(FIRST_GROUP, hosts));
    let named = catalog.copies.iter().flat_map(|it| &it.first_voters);
    let mut founders = Vec::from_iter(named.copied());
    if founders.is_empty() {
        for copy in first.copies {
            founders.extend(&copy.first_voters);
            founders.extend(copy.lineups.iter().flat_map(Lineup::members));
        }
    }
    founders.into_iter().map(ReplicaId::member_host).collect()
}

/// Returns each group that the catalog or a remaining host knows, unless it is deleted.
pub(super) fn cases<'a>(
    hosts: &'a Inventories,
    catalog: &'a Catalog,
) -> SortedMap<GroupId, GroupCase<'a>> {
    let mut cases: SortedMap<GroupId, GroupCase<'_>> = SortedMap::new();
    for (id, record) in catalog.groups() {
        let case = cases.entry(id).or_default();
        (case.is_placed, case.record) = (true, Some(record));
    }
    let mut deleted = BTreeSet::new();
    for (inventory, copy) in hosts
        .values()
        .flat_map(|host| host.replicas.iter().map(move |it| (host, it)))
    {
        let (id, is_marked) = (copy.group(), copy.mark.is_some());
        let case = cases.entry(id).or_default();
        case.copies.push(copy);
        case.is_placed |= is_marked;
        // A placed replica without a record belongs to a deleted group. The exception is a host that has acted on a later catalog than
        // this one, which may have created the group.
        let is_known =
            catalog.records.contains_key(&id) || is_marked && inventory.acted <= catalog.index();
        deleted.extend((case.record.is_none() && is_known).then_some(id));
    }
    cases.retain(|id, _| !deleted.contains(id));
    // Only the new group of an unfinished split has a parent.
    for (id, parent) in catalog
        .groups()
        .filter_map(|(id, it)| Some((id, it.parent()?)))
    {
        let has_data = |id| {
            cases
                .get(&id)
                .is_some_and(|it| it.copies.iter().any(|it| it.has_data()))
        };
        let has_lost_parent = has_data(id) && !has_data(parent);
        cases.entry(id).or_default().has_lost_parent = has_lost_parent;
    }
    cases
}

/// Decides about all groups. With a `gatherer`, all of them continue on this host, because the others may be emptied.
pub(super) fn decide(
    hosts: &Inventories,
    cases: &SortedMap<GroupId, GroupCase<'_>>,
    gatherer: Option<HostId>,
) -> SortedMap<GroupId, GroupFate> {
    let judge = |id: GroupId, case: &GroupCase<'_>, is_forced: bool| {
        let is_affected = case.is_affected(hosts);
        // With a majority, a group without entries has never committed any.
        // This excludes a group with a seed, whose first state comes from a backup or a split.
        let is_new = case.record.is_some_and(|it| it.seed.is_none()) && case.has_majority(hosts);
        match is_affected || is_forced || gatherer.is_some() {
            true => case.choose(id == FIRST_GROUP || id == CATALOG || is_new, gatherer),
            false => GroupFate::Unaffected,
        }
    };
    let mut fates: SortedMap<GroupId, GroupFate> = cases
        .iter()
        .map(|(&id, case)| (id, judge(id, case, false)))
        .collect();
    // The first group lists the groups, so it is also recovered if one of them is forgotten. That in turn forces the recovery of the
    // catalog, which contains an index of the first group.
    let mut is_forced = cases
        .iter()
        .any(|(id, case)| is_forgotten(*id, case, &fates[id]));
    for (id, case) in [FIRST_GROUP, CATALOG]
        .into_iter()
        .filter_map(|id| Some((id, cases.get(&id)?)))
    {
        let fate = match judge(id, case, is_forced) {
            GroupFate::NoCopy(_) if id == CATALOG => empty_catalog(case, gatherer),
            fate @ (GroupFate::Unaffected | GroupFate::Continues(_) | GroupFate::NoCopy(_)) => fate,
        };
        is_forced = !matches!(fate, GroupFate::Unaffected);
        fates.insert(id, fate);
    }
    fates
}

/// Returns whether the recovery drops a group on all hosts from the cluster, because no host has its data, not even damaged data.
/// Such a group begins empty when the user opens it again.
pub(super) fn is_forgotten(id: GroupId, case: &GroupCase<'_>, fate: &GroupFate) -> bool {
    !case.is_placed
        && id > FIRST_GROUP
        && !RESERVED.contains(&id)
        && matches!(fate, GroupFate::NoCopy(damaged) if damaged.is_empty())
}

/// If all copies of the catalog are damaged, it begins again with the groups that the hosts have.
/// Returns one of its replicas with an empty log as the survivor, preferably that on the `gatherer`.
fn empty_catalog(case: &GroupCase<'_>, gatherer: Option<HostId>) -> GroupFate {
    let Some(&copy) = case
        .copies
        .iter()
        .max_by_key(|it| gatherer == Some(it.host))
    else {
        return GroupFate::NoCopy(Vec::new());
    };
    let blank = StoredReplica {
        reach: Reach::nothing(CATALOG.0),
        ..copy.clone()
    };
    GroupFate::Continues(Box::new(ChosenCopy {
        survivor: blank.clone(),
        donor: blank,
    }))
}
