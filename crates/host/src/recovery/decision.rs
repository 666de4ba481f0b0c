//! Which groups need a recovery, and with which copy each of them continues. These are pure
//! functions of the inventories.
//!
//! Each recovery continues a group in a much higher term than any election reaches. So the term of
//! a last entry shows which recovery a log has passed.

use std::collections::BTreeSet;

use super::protocol::{Inventory, StoredMembership, StoredReplica};
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, RESERVED, ReplicaId, recovery_term_of};
use crate::placement::{Catalog, Record};
use crate::small::SortedMap;
use crate::storage::LogExtent;

/// The inventory of each remaining host.
pub(super) type Inventories = SortedMap<HostId, Inventory>;

#[derive(Debug)]
pub(super) enum GroupDecision {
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
    pub(super) log_source: StoredReplica,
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
    LogExtent::latest(copies, |it| &it.extent).copied()
}

impl StoredReplica {
    pub(super) const fn has_data(&self) -> bool {
        self.is_readable() && self.extent.index > 0
    }

    /// Returns whether the log of this replica can be completed with the entries of `log_source`,
    /// whose log may be compacted. This replica must have the entry after which that log begins. It
    /// does if it has committed that index, or has an entry with the same id.
    pub(super) fn can_follow(&self, log_source: &Self) -> bool {
        let extent = &self.extent;
        let start = log_source.start();
        extent.committed >= start.index.0
            || extent.index >= start.index.0 && extent.id_at(start.index.0) == start
    }

    /// Returns whether this replica may have acknowledged writes that the other log lacks. This is
    /// so if its log is more up to date. It is also so if the other log lacks its last committed
    /// entry, and has committed nothing in a term after the end of this log.
    pub(super) fn is_later_than(&self, other: &LogExtent) -> bool {
        self.extent.last() > other.last()
            || self.extent.last().term >= other.last_committed().term
                && other.lacks(self.extent.last_committed())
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

    /// Returns each membership that may be in effect: those from the commit index of the latest log
    /// to its end, preceded by those in the latest log of a voter. If no log shows a membership,
    /// uses the voters and the target in the catalog.
    pub(super) fn memberships(&self) -> Vec<StoredMembership> {
        let mut known = self.with_logs();
        known.retain(|it| !it.memberships.is_empty());
        let Some(best) = latest(&known) else {
            let lists = self.record.iter().flat_map(|it| [&*it.voters, it.target()]);
            return lists
                .map(|it| StoredMembership {
                    voters: it.to_vec(),
                    ..StoredMembership::default()
                })
                .collect();
        };
        // The latest log can be that of a learner, which cannot pass it on. The voters then still
        // use the memberships in their own logs.
        let mut memberships = best.memberships.clone();
        known.retain(|copy| {
            best.memberships
                .iter()
                .any(|it| it.voters.contains(&copy.replica))
        });
        memberships.splice(
            ..0,
            latest(&known)
                .into_iter()
                .flat_map(|it| it.memberships.clone()),
        );
        memberships
    }

    /// Returns whether the remaining hosts have a quorum in each membership that may be in effect.
    /// A replica that is closed, paused or failed counts, because it can vote again. So does one
    /// that its host has not created yet.
    fn has_majority(&self, hosts: &Inventories) -> bool {
        let remains =
            |&&replica: &&ReplicaId| match self.copies.iter().find(|it| it.replica == replica) {
                Some(copy) => {
                    copy.is_readable()
                        && (copy.is_running || !copy.is_state_suspect)
                        && self.is_wanted(copy)
                }
                None if self.is_placed => {
                    hosts.contains_key(&replica.host())
                        && self.record.is_some_and(|it| it.replicas.contains(&replica))
                }
                None => hosts.contains_key(&replica.member_host()),
            };
        let has_quorum = |voters: &[ReplicaId]| {
            voters.is_empty() || voters.iter().filter(remains).count() > voters.len() / 2
        };
        let memberships = self.memberships();
        !memberships.is_empty()
            && memberships
                .iter()
                .all(|it| has_quorum(&it.voters) && has_quorum(&it.outgoing))
    }

    /// Returns the term of the last recovery that has begun.
    pub(super) fn recovery_term(&self) -> u64 {
        let terms = self.copies.iter().map(|it| {
            it.recovery_term
                .max(recovery_term_of(it.extent.last().term.0))
        });
        terms
            .chain(self.record.map(Record::recovery_term))
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the group needs a recovery. It does if it lacks a quorum, or if an earlier
    /// recovery has begun but not ended. So does a placed group that the catalog lacks, and the
    /// child of a split whose parent has no data.
    pub(super) fn is_affected(&self, hosts: &Inventories) -> bool {
        let last_completed =
            latest(&self.with_logs()).map_or(0, |it| recovery_term_of(it.extent.last().term.0));
        let is_unknown = self.is_placed && self.record.is_none();
        last_completed < self.recovery_term()
            || is_unknown
            || self.has_lost_parent
            || !self.has_majority(hosts)
    }

    /// Returns whether an earlier recovery has continued without this replica, which therefore
    /// belongs to another history.
    fn is_left_behind(&self, copy: &StoredReplica) -> bool {
        let recovery_term = self.record.map_or(0, Record::recovery_term);
        !self.is_wanted(copy) && copy.extent.last().term.0 < recovery_term
    }

    /// Chooses the copy with which the group continues. Replicas that an earlier recovery has left
    /// behind are only the last resort. `may_be_empty` also accepts a log without entries.
    /// `offline_host` is the stopped host that collects all data in an offline recovery.
    pub(super) fn choose(&self, may_be_empty: bool, offline_host: Option<HostId>) -> GroupDecision {
        let (left_behind, current) = self
            .with_logs()
            .into_iter()
            .partition(|it| self.is_left_behind(it));
        let choice = [current, left_behind]
            .into_iter()
            .find_map(|logs| self.choose_among(logs, may_be_empty, offline_host));
        let damaged = self.copies.iter().filter(|it| !it.is_readable());
        choice.map_or_else(
            || GroupDecision::NoCopy(damaged.map(|it| it.host).collect()),
            |it| GroupDecision::Continues(Box::new(it)),
        )
    }

    /// Chooses the latest log, and as the survivor the best replica whose state can continue with
    /// this log. If no state fits, tries the next latest log. Returns `None` if no log is left.
    fn choose_among(
        &self,
        mut logs: Vec<&StoredReplica>,
        may_be_empty: bool,
        offline_host: Option<HostId>,
    ) -> Option<ChosenCopy> {
        planted!(RecoveryAlone => logs.truncate(1));
        while let Some(log_source) = latest(&logs).filter(|it| may_be_empty || it.extent.index > 0)
        {
            let able = logs
                .iter()
                .filter(|it| it.has_state && it.can_follow(log_source));
            if let Some(&survivor) = able.max_by_key(|it| self.rank(it, log_source, offline_host)) {
                // A survivor whose log ends with the same entry needs no entries from another host.
                let is_same = survivor.extent.last() == log_source.extent.last();
                let mut log_source = (if is_same { survivor } else { log_source }).clone();
                // Another copy can know a higher commit index.
                let committed = logs.iter().map(|it| it.extent.committed).max().unwrap_or(0);
                log_source.extent.committed = log_source
                    .extent
                    .committed
                    .max(committed.min(log_source.extent.index));
                let survivor = survivor.clone();
                return Some(ChosenCopy {
                    survivor,
                    log_source,
                });
            }
            logs.retain(|it| it.host != log_source.host);
        }
        None
    }

    /// Returns the sort key of a candidate for the new only voter; the highest key wins. A
    /// trustworthy state counts most, then the host that collects all data, then a working voter,
    /// and then a log that needs no further entries.
    fn rank(
        &self,
        copy: &StoredReplica,
        log_source: &StoredReplica,
        offline_host: Option<HostId>,
    ) -> impl Ord + use<> {
        let is_voter = log_source
            .memberships
            .last()
            .is_some_and(|it| it.voters.contains(&copy.replica));
        // Without a preference, the groups spread over the hosts.
        let spread = crc32fast::hash(&(copy.group().0 ^ copy.host.0).to_le_bytes());
        // The host of a closed replica that the catalog has dropped may have begun to destroy it.
        // `can_send` means that another host can fetch the state. The planned leader wins a tie.
        (
            (
                !copy.is_state_suspect,
                copy.is_running || self.record.is_none_or(|it| !it.has_dropped(copy.replica)),
                offline_host == Some(copy.host),
                offline_host.is_some() && copy.can_send,
            ),
            (copy.is_working, self.is_wanted(copy), is_voter),
            copy.extent.last() == log_source.extent.last(),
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

/// Returns the hosts that can be first voters of the catalog, which a recovery has to freeze. If no
/// copy of the catalog names its first voters, returns all members that the copies of the first
/// group mention. The state machine of the first group is not asked, because it does not answer
/// during a change.
pub(super) fn catalog_founders(hosts: &Inventories) -> BTreeSet<HostId> {
    let catalog = case_of(CATALOG, hosts);
    let first = case_of(FIRST_GROUP, hosts);
    let named = catalog.copies.iter().flat_map(|it| &it.first_voters);
    let mut founders = Vec::from_iter(named.copied());
    if founders.is_empty() {
        for copy in first.copies {
            founders.extend(&copy.first_voters);
            founders.extend(copy.memberships.iter().flat_map(StoredMembership::members));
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
        case.is_placed = true;
        case.record = Some(record);
    }
    let mut deleted = BTreeSet::new();
    for (inventory, copy) in hosts
        .values()
        .flat_map(|host| host.replicas.iter().map(move |it| (host, it)))
    {
        let id = copy.group();
        let has_metadata = copy.name_and_kind.is_some();
        let case = cases.entry(id).or_default();
        case.copies.push(copy);
        case.is_placed |= has_metadata;
        // A placed replica without a record belongs to a deleted group. The exception is a host
        // that has acted on a later catalog than this one, which may have created the group.
        let is_known = catalog.records.contains_key(&id)
            || has_metadata && inventory.acted_index <= catalog.index();
        if case.record.is_none() && is_known {
            deleted.insert(id);
        }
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

/// Decides for each group whether it needs a recovery, and with which copy it continues.
/// `offline_host` is the stopped host of an offline recovery. If it is given, all groups are
/// recovered, because the other hosts may be emptied.
pub(super) fn decide(
    hosts: &Inventories,
    cases: &SortedMap<GroupId, GroupCase<'_>>,
    offline_host: Option<HostId>,
) -> SortedMap<GroupId, GroupDecision> {
    let decide_group = |id: GroupId, case: &GroupCase<'_>, is_forced: bool| {
        let is_affected = case.is_affected(hosts);
        // With a majority, a group without entries has never committed any.
        // This excludes a group whose first state comes from a backup or a split.
        let is_new =
            case.record.is_some_and(|it| it.initial_source.is_none()) && case.has_majority(hosts);
        if is_affected || is_forced || offline_host.is_some() {
            case.choose(id == FIRST_GROUP || id == CATALOG || is_new, offline_host)
        } else {
            GroupDecision::Unaffected
        }
    };
    let mut decisions: SortedMap<GroupId, GroupDecision> = cases
        .iter()
        .map(|(&id, case)| (id, decide_group(id, case, false)))
        .collect();
    // The first group lists the groups, so it is also recovered if one of them is forgotten. That
    // in turn forces the recovery of the catalog, which contains an index of the first group.
    let mut is_forced = cases
        .iter()
        .any(|(id, case)| is_forgotten(*id, case, &decisions[id]));
    for (id, case) in [FIRST_GROUP, CATALOG]
        .into_iter()
        .filter_map(|id| Some((id, cases.get(&id)?)))
    {
        let decision = match decide_group(id, case, is_forced) {
            GroupDecision::NoCopy(_) if id == CATALOG => empty_catalog(case, offline_host),
            decision @ (GroupDecision::Unaffected
            | GroupDecision::Continues(_)
            | GroupDecision::NoCopy(_)) => decision,
        };
        is_forced = !matches!(decision, GroupDecision::Unaffected);
        decisions.insert(id, decision);
    }
    decisions
}

/// Returns whether the recovery drops a group on all hosts from the cluster, because no host has
/// its data, not even damaged data. Such a group begins empty when the user opens it again.
pub(super) fn is_forgotten(id: GroupId, case: &GroupCase<'_>, decision: &GroupDecision) -> bool {
    !case.is_placed
        && id > FIRST_GROUP
        && !RESERVED.contains(&id)
        && matches!(decision, GroupDecision::NoCopy(damaged) if damaged.is_empty())
}

/// Chooses the survivor for a catalog whose copies are all damaged: one of its replicas with an
/// empty log, preferably that on the `offline_host`. The catalog then begins again with the groups
/// that the hosts have.
fn empty_catalog(case: &GroupCase<'_>, offline_host: Option<HostId>) -> GroupDecision {
    let Some(&copy) = case
        .copies
        .iter()
        .max_by_key(|it| offline_host == Some(it.host))
    else {
        return GroupDecision::NoCopy(Vec::new());
    };
    let empty = StoredReplica {
        extent: LogExtent::nothing(CATALOG.0),
        ..copy.clone()
    };
    GroupDecision::Continues(Box::new(ChosenCopy {
        survivor: empty.clone(),
        log_source: empty,
    }))
}
