//! The planner: a pure function that returns the next moves. It runs on the leader of the catalog.
//!
//! It repairs, drains, spreads over zones, and relieves nearly full hosts. Then it balances the
//! replicas by size and by number, and the leaders by load and by number. From the zones on, each
//! step improves its own measure without harming an earlier one: only groups without a size or a
//! load move for the numbers. So the planner comes to rest. `weights` has the steps that need
//! measurements.

#[cfg(test)]
mod tests;
mod weights;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::MoveReason;
use super::catalog::{CatalogChange, GroupChange};
use super::choice::{HostChooser, ZonePenalty};
use super::record::{Record, hosts_of};
use super::view::ClusterView;
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::small::{SortedMap, sort_by_key};
use crate::tuning::LEADERS_PER_MOVE;

type Records = Vec<(GroupId, Arc<Record>)>;

/// The measures that moves could clearly improve.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Imbalance {
    pub(super) sizes: bool,
    pub(super) loads: bool,
}

/// What a plan may balance.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct BalanceScope {
    /// False while hosts are joining or away. Only the numbers of leaders are balanced then.
    pub(super) is_stable: bool,
    /// The hosts report at different times, so an imbalance counts only when it has lasted.
    pub(super) lasting: Imbalance,
}

impl BalanceScope {
    pub(super) const ALL: Self = Self {
        is_stable: true,
        lasting: Imbalance {
            sizes: true,
            loads: true,
        },
    };
}

struct Planner {
    view: ClusterView,
    scope: BalanceScope,
    changes: Vec<CatalogChange>,
    uneven: Imbalance,
    /// The bytes that moves are bringing to each host.
    arriving: SortedMap<HostId, u64>,
    /// The number of moves in which each host takes part.
    moves: SortedMap<HostId, usize>,
    max_moves: usize,
    /// The hosts that can receive each kind now.
    candidates: SortedMap<String, Vec<HostId>>,
}

/// Returns the next changes, and the imbalance before them. `max_moves` limits the moves in which
/// one host takes part at a time. While the catalog is paused, the plan only ends stuck moves.
pub(super) fn plan(
    mut view: ClusterView,
    max_moves: usize,
    scope: BalanceScope,
) -> (Vec<CatalogChange>, Imbalance) {
    let mut records = Vec::from_iter(std::mem::take(&mut view.catalog.records));
    records.retain(|(_, it)| !it.is_deleted() && !it.is_splitting());
    let is_paused = view.catalog.head.is_paused;
    let kinds: BTreeSet<&String> = records
        .iter()
        .map(|(_, record)| &record.description.kind)
        .collect();
    let candidates = |kind: &String| {
        let hosts = view
            .usable(kind)
            .filter(|&it| !is_paused && view.is_eligible(it));
        (kind.clone(), hosts.collect())
    };
    let candidates = kinds.into_iter().map(candidates).collect();
    let mut planner = Planner {
        view,
        scope,
        changes: Vec::new(),
        uneven: Imbalance::default(),
        arriving: SortedMap::new(),
        moves: SortedMap::new(),
        max_moves,
        candidates,
    };
    if is_paused {
        planner.decide(&mut records, |planner, id, record| {
            planner.end_stuck_move(id, record)
        });
        return (planner.changes, planner.uneven);
    }
    // A move that does not end must not keep other groups from being repaired.
    let moving = records
        .iter()
        .filter(|(_, record)| record.moving.is_some())
        .cloned();
    let (overdue, recent): (Vec<_>, Vec<_>) =
        moving.partition(|(id, _)| planner.view.health.overdue.contains(id));
    for (_, record) in recent {
        planner.count_move(&record, &hosts_of(record.target()));
    }

    planner.decide(&mut records, |planner, _, record| planner.refit(record));
    planner.step(&mut records, MoveReason::Repair);
    for (_, record) in overdue {
        planner.count_move(&record, &hosts_of(record.target()));
    }
    // Large replicas come first, so that few moves are enough, and small ones fill the gaps.
    sort_by_key(&mut records, |(_, record)| Reverse(record.weight.bytes));
    for reason in [
        MoveReason::Drain,
        MoveReason::Policy,
        MoveReason::Zones,
        MoveReason::Space,
    ] {
        planner.step(&mut records, reason);
    }
    if scope.is_stable && planner.view.catalog.head.is_balancing() {
        planner.step(&mut records, MoveReason::Size);
        // The moves for size will change the numbers.
        if !planner.uneven.sizes || scope.lasting.sizes {
            planner.step(&mut records, MoveReason::Balance);
        }
        planner.even_loads(&mut records);
    }
    let mut changes = std::mem::take(&mut planner.changes);
    let leaders = records.iter().filter_map(|(id, it)| {
        Some(CatalogChange::Group(
            *id,
            Some(it.epoch),
            planner.change_leader(*id, it)?,
        ))
    });
    changes.extend(leaders.take(max_moves.saturating_mul(LEADERS_PER_MOVE)));
    (changes, planner.uneven)
}

impl Planner {
    /// Adds the result of `change` for each group to the plan. Removes these groups from `records`,
    /// because a plan changes each only once.
    fn decide(
        &mut self,
        records: &mut Records,
        mut change: impl FnMut(&mut Self, GroupId, &Record) -> Option<GroupChange>,
    ) {
        records.retain(|(id, record)| {
            let Some(change) = change(self, *id, record) else {
                return true;
            };
            self.changes
                .push(CatalogChange::Group(*id, Some(record.epoch), change));
            false
        });
    }

    /// Lets the policy of a group follow the size of the cluster, if it is one of up to a limit.
    fn refit(&self, record: &Record) -> Option<GroupChange> {
        self.view.refitted(record).map(GroupChange::Policy)
    }

    /// Plans the moves for one reason. For each other group, completes a move that only waits for
    /// an absent voter.
    fn step(&mut self, records: &mut Records, reason: MoveReason) {
        self.decide(records, |planner, id, record| {
            planner
                .retarget(id, record, reason)
                .or_else(|| planner.confirm_for_absent(id, record))
        });
    }

    /// Returns the chooser of hosts for a group. The id of the group breaks ties between equal
    /// hosts.
    fn choice<'a>(&'a self, id: GroupId, record: &'a Record) -> HostChooser<'a> {
        HostChooser {
            view: &self.view,
            policy: &record.description.policy,
            weight: record.weight,
            salt: id.0,
        }
    }

    /// Returns whether a host already takes part in as many moves as it may.
    fn is_busy(&self, host: HostId) -> bool {
        let moves = self.moves.get(&host);
        moves.is_some_and(|&it| it >= self.max_moves)
    }

    /// Returns the running hosts that gain or lose a replica.
    fn involved(&self, record: &Record, target: &[HostId]) -> Vec<HostId> {
        let voters = hosts_of(&record.voters);
        let all = voters.iter().chain(target).copied();
        all.filter(|it| voters.contains(it) != target.contains(it) && self.view.is_running(*it))
            .collect()
    }

    /// Counts a move to `target` against the limits of its hosts. A move that waits for a host does
    /// not count, because it must not keep other groups from being repaired.
    fn count_move(&mut self, record: &Record, target: &[HostId]) {
        if self.view.has_majority(record) && target.iter().all(|&it| self.view.is_running(it)) {
            for host in self.involved(record, target) {
                *self.moves.entry(host).or_default() += 1;
                if target.contains(&host) {
                    *self.arriving.entry(host).or_default() += record.weight.bytes;
                }
            }
        }
    }

    /// Returns the hosts that may be in the next target of a group: healthy hosts for its kind, and
    /// its voters that can stay. Omits the hosts on which its replica is broken, is cut off, or has
    /// failed repeatedly.
    fn candidates(&self, id: GroupId, record: &Record) -> Vec<HostId> {
        let is_possible = |&host: &HostId| match record.replica_on(host) {
            Some(replica) => {
                !record.broken.contains(&replica) && !self.is_cut_off(id, record, replica)
            }
            None => {
                record.next_incarnation(host).is_some()
                    && !self.view.health.barred.contains(&(id, host))
            }
        };
        let mut hosts = self.candidates[&record.description.kind].clone();
        // A voter that was about to leave can stay, even on a nearly full disk.
        let can_stay = |&it: &HostId| {
            self.view.is_eligible(it) && self.view.catalog.head.member_list.stays(it)
        };
        hosts.extend(hosts_of(&record.voters).into_iter().filter(can_stay));
        hosts.retain(is_possible);
        hosts
    }

    /// Returns whether `replica` has to leave the target, because a partial partition at its host
    /// blocks an overdue move.
    ///
    /// A new replica is cut off if its host has a broken link to another replica. A current voter
    /// is cut off only if the group shrinks to voters of which none reaches all others. Its link to
    /// the wanted leader must also be broken.
    fn is_cut_off(&self, id: GroupId, record: &Record, replica: ReplicaId) -> bool {
        let health = &self.view.health;
        let target = record.target();
        let misses = |from, to: &[ReplicaId]| {
            health
                .partitions
                .misses(from, to.iter().map(|it| it.host()))
                > 0
        };
        let cannot_lead = |it: &ReplicaId| record.voters.contains(it) && misses(it.host(), target);
        if !health.overdue.contains(&id) {
            return false;
        }
        if record.voters.contains(&replica) {
            target.iter().all(cannot_lead) && misses(record.leader, &[replica])
        } else {
            misses(replica.host(), &record.replicas)
        }
    }

    /// Returns why a replica has to leave the target. It needs a repair if it is lost, broken or
    /// cut off, or if its host has long been ineligible. So does a new replica on a nearly full
    /// host. Otherwise it is drained if its host is being removed.
    fn fault(&self, id: GroupId, record: &Record, replica: ReplicaId) -> Option<MoveReason> {
        let view = &self.view;
        let host = replica.host();
        let lacks_space = !record.voters.contains(&replica)
            && view.profile(host).is_some_and(|it| it.is_nearly_full);
        if view.is_gone(record, replica)
            || view.health.given_up.contains(&host)
            || lacks_space
            || self.is_cut_off(id, record, replica)
        {
            return Some(MoveReason::Repair);
        }
        (!view.catalog.head.member_list.stays(host)).then_some(MoveReason::Drain)
    }

    /// Plans a move of a group for this reason, and counts it for the further decisions. Returns
    /// `None` if the group needs no such move, or if one of the hosts already takes part in
    /// `max_moves` moves.
    fn retarget(
        &mut self,
        id: GroupId,
        record: &Record,
        reason: MoveReason,
    ) -> Option<GroupChange> {
        let target = record.target();
        let wanted = record.description.policy.replicas;
        let is_faulty = |&replica: &ReplicaId| self.fault(id, record, replica) == Some(reason);
        let mut hosts = match reason {
            MoveReason::Repair if target.len() < wanted => {
                self.repaired_hosts(id, record, reason)?
            }
            MoveReason::Repair | MoveReason::Drain if target.iter().any(is_faulty) => {
                self.repaired_hosts(id, record, reason)?
            }
            MoveReason::Policy if target.len() > wanted => {
                self.repaired_hosts(id, record, reason)?
            }
            MoveReason::Zones | MoveReason::Balance => self.improve(id, record, reason)?,
            MoveReason::Space => self.make_space(id, record)?,
            MoveReason::Size => self.even_sizes(id, record)?,
            MoveReason::Repair
            | MoveReason::Drain
            | MoveReason::Policy
            | MoveReason::Operator
            | MoveReason::Load => {
                return None;
            }
        };
        // A group that moves already has its place in the limits.
        let is_busy = |&host: &HostId| self.is_busy(host);
        if record.moving.is_none() && self.involved(record, &hosts).iter().any(is_busy) {
            return None;
        }
        self.count_move(record, &hosts);
        self.choice(id, record)
            .put_leader_first(&mut hosts, Some(record.leader));
        self.count_change(record, &hosts);
        Some(GroupChange::Retarget(hosts, reason))
    }

    /// Ends a move that waits for a replica with a fault, while the planner is paused. The group
    /// gets no further replica.
    fn end_stuck_move(&self, id: GroupId, record: &Record) -> Option<GroupChange> {
        let is_faulty = |&it: &ReplicaId| self.fault(id, record, it) == Some(MoveReason::Repair);
        let moving = record.moving.as_ref()?;
        let mut awaited = moving
            .target
            .voters
            .iter()
            .filter(|it| !moving.confirmed.contains(it));
        awaited.find(|it| is_faulty(it))?;
        self.confirm_for_absent(id, record).or_else(|| {
            let mut hosts = self.repaired_hosts(id, record, MoveReason::Repair)?;
            self.choice(id, record)
                .put_leader_first(&mut hosts, Some(record.leader));
            // A paused catalog refuses all other reasons.
            Some(GroupChange::Retarget(hosts, MoveReason::Operator))
        })
    }

    /// Returns a voter that has to be repaired, if a majority has confirmed the move and it waits
    /// only for such voters.
    fn absent_voter(&self, id: GroupId, record: &Record) -> Option<ReplicaId> {
        let target = record.target();
        let confirmed = &record.moving.as_ref()?.confirmed;
        let awaited = Vec::from_iter(target.iter().copied().filter(|it| !confirmed.contains(it)));
        let is_absent = |&it: &ReplicaId| self.fault(id, record, it) == Some(MoveReason::Repair);
        (2 * awaited.len() < target.len() && awaited.iter().all(is_absent))
            .then_some(*awaited.first()?)
    }

    /// Returns whether the end of a move drops no replica that could still vote. One on a former
    /// member cannot.
    fn keeps_replicas(&self, record: &Record) -> bool {
        let mut leaving = record
            .replicas
            .iter()
            .filter(|it| !record.target().contains(it));
        !record.is_adopting && !leaving.any(|&it| self.view.is_member(it.host()))
    }

    /// Confirms a move in the place of an absent voter. This is possible only if no replica leaves,
    /// because that voter could still need it.
    fn confirm_for_absent(&self, id: GroupId, record: &Record) -> Option<GroupChange> {
        let epoch = record.moving.as_ref()?.target.epoch;
        let absent = self.absent_voter(id, record)?;
        if !self.keeps_replicas(record) {
            return None;
        }
        Some(GroupChange::Confirm(absent, epoch))
    }

    /// Updates the planned totals of the hosts as if the group already were on `hosts`, with the
    /// first one as its leader.
    fn count_change(&mut self, record: &Record, hosts: &[HostId]) {
        self.view
            .planned
            .count(record.target(), record.leader, record.weight, -1);
        self.view.planned.count_hosts(hosts, record.weight, 1);
    }

    /// Returns new hosts for a group, which replace its faulty replicas and correct their number.
    /// Returns `None` if the hosts would stay the same or be too few, or if a move must not begin
    /// now.
    fn repaired_hosts(
        &self,
        id: GroupId,
        record: &Record,
        reason: MoveReason,
    ) -> Option<Vec<HostId>> {
        let view = &self.view;
        let target = record.target();
        // A replica of a suspect group has just failed. If the program is at fault, the others
        // follow, and a move would not help.
        let is_suspect = view.health.suspect.contains(&id);
        if record.moving.is_none() && (is_suspect || !view.has_majority(record)) {
            return None;
        }
        let is_sound = |&&replica: &&ReplicaId| self.fault(id, record, replica).is_none();
        let (sound, mut faulty): (Vec<ReplicaId>, Vec<ReplicaId>) =
            target.iter().partition(is_sound);
        let mut hosts = hosts_of(&sound);
        // A repair does not wait for the emptiest host.
        let cost = |it| {
            let is_new = record.replica_on(it).is_none();
            let is_busy = self.is_busy(it);
            let delays_repair = reason == MoveReason::Repair && is_busy;
            (
                is_new,
                view.is_avoided(it, &record.description.kind),
                delays_repair,
                view.fill_level(it, record.weight.bytes),
                is_busy,
            )
        };
        let mut candidates = self.candidates(id, record);
        planted!(PlacedSpareIgnored => candidates.retain(|_| record.moving.is_none()));
        self.choice(id, record)
            .resize(&mut hosts, &candidates, cost);
        // Without a replacement, a voter stays if it works or may come back. A broken one makes
        // room for a new incarnation on its host.
        let may_return = |it| {
            !record.broken.contains(&it)
                && (view.catalog.head.member_list.stays(it.host()) || !view.is_lost(it.host()))
        };
        let is_leaving = |&&it: &&ReplicaId| !target.contains(&it) && !hosts.contains(&it.host());
        // But the move would never end with a voter that cannot confirm it. Once the target is
        // without faults, no such voter returns.
        let is_stuck = self.absent_voter(id, record).is_some() && !self.keeps_replicas(record);
        let needs_work = is_stuck || faulty.is_empty();
        faulty.extend(record.voters.iter().filter(is_leaving));
        faulty.retain(|&it| may_return(it) && (!needs_work || view.works(record, it)));
        sort_by_key(&mut faulty, |&it| !view.works(record, it));
        hosts.extend(hosts_of(&faulty));
        hosts.truncate(record.description.policy.replicas);
        let is_same =
            hosts.len() == target.len() && target.iter().all(|&it| hosts.contains(&it.host()));
        // The target becomes too small only if the rest is a running majority, or if the group
        // keeps all its voters.
        let wanted = record.description.policy.replicas;
        let is_enough = hosts.len() >= wanted.min(target.len())
            || hosts.len() > wanted / 2 && hosts.iter().all(|&it| view.is_running(it))
            || record.voters.iter().all(|&it| hosts.contains(&it.host()));
        (!is_same && is_enough).then_some(hosts)
    }

    /// Returns whether a group may move for an optimization: no move, split or restore runs, and it
    /// has exactly the wanted voters, all working.
    fn is_healthy(&self, id: GroupId, record: &Record) -> bool {
        let works = |&it: &ReplicaId| {
            self.fault(id, record, it).is_none() && self.view.is_eligible(it.host())
        };
        record.is_at_rest()
            && record.voters.len() == record.description.policy.replicas
            && record.voters.iter().all(works)
    }

    /// Returns the further hosts to which a replica of a healthy group can move. Only the zones
    /// matter more than the room. So a move for the zones may go to a host without room for the
    /// replica. Hosts with partial partitions or recent failures never qualify.
    fn receivers(&self, id: GroupId, record: &Record, reason: MoveReason) -> Vec<HostId> {
        let health = &self.view.health;
        let voters = hosts_of(&record.voters);
        let mut hosts = self.candidates(id, record);
        hosts.retain(|it| {
            let bytes = record.weight.bytes + self.arriving.get(it).unwrap_or(&0);
            !voters.contains(it)
                && !health.avoided.contains(it)
                && !health.partitions.touches(*it)
                && (reason == MoveReason::Zones || self.view.has_room_for(*it, bytes))
        });
        hosts
    }

    /// Exchanges one host of a healthy group, for the zones or for the numbers of replicas. Returns
    /// the new hosts, or `None` if no exchange helps. For the numbers, only groups without a
    /// measured size move, and the two hosts must differ by at least two replicas.
    fn improve(&self, id: GroupId, record: &Record, reason: MoveReason) -> Option<Vec<HostId>> {
        let view = &self.view;
        let choice = self.choice(id, record);
        let hosts = hosts_of(&record.voters);
        if !self.is_healthy(id, record) || reason == MoveReason::Balance && record.weight.bytes > 0
        {
            return None;
        }
        let is_for_zones = reason == MoveReason::Zones;
        let fits = |&host: &HostId| choice.zone_penalty(host, &hosts) == ZonePenalty::default();
        if is_for_zones && hosts.iter().all(fits) || hosts.iter().all(|&it| self.is_busy(it)) {
            return None;
        }
        let candidates = self.receivers(id, record, reason);
        let exchange = |&old: &HostId| {
            let mut others = hosts.clone();
            others.retain(|&it| it != old);
            let cost = |it| (view.fill_level(it, record.weight.bytes), self.is_busy(it));
            let new = choice.best(&others, &candidates, cost)?;
            let before = choice.zone_penalty(old, &others);
            let after = choice.zone_penalty(new, &others);
            let gain = view.replicas(old) - view.replicas(new);
            let is_better = if is_for_zones {
                after < before
            } else {
                after == before && gain > 1
            };
            others.push(new);
            is_better.then_some(((gain, Reverse(self.is_busy(old))), others))
        };
        let best = hosts
            .iter()
            .filter_map(exchange)
            .max_by_key(|&(rank, _)| rank);
        best.map(|(_, hosts)| hosts)
    }

    /// Plans a change of the leader, if the group is at rest and another healthy replica is clearly
    /// better.
    fn change_leader(&mut self, id: GroupId, record: &Record) -> Option<GroupChange> {
        let mut hosts = hosts_of(record.target());
        self.choice(id, record)
            .put_leader_first(&mut hosts, Some(record.leader));
        let is_new =
            |&it: &HostId| it != record.leader && record.is_at_rest() && self.view.is_eligible(it);
        let leader = hosts.first().copied().filter(is_new)?;
        self.count_change(record, &hosts);
        Some(GroupChange::Lead(leader))
    }
}
