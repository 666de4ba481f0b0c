//! The moves that follow from measurements: away from nearly full hosts, by size, and by load.
//!
//! A move by size or by load lowers the sum of the squares of the hosts' totals. So these moves end
//! while the weights stay. Each one also needs a margin, so that a small change of a weight does
//! not take it back.

use std::cmp::Reverse;

use super::{Planner, Records};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::placement::MoveReason;
use crate::placement::catalog::GroupChange;
use crate::placement::record::{Record, hosts_of};
use crate::small::sort_by_key;
use crate::tuning::{LEADERS_PER_MOVE, LOAD_MARGIN, SIZE_MARGIN};

/// Returns whether a replica of `bytes` should move between two hosts that store `from` and `to`
/// bytes. The difference must exceed both `from / SIZE_MARGIN` and 4/3 of the replica, so that the
/// move clearly reduces it.
fn evens_sizes(from: i64, to: i64, bytes: i64) -> bool {
    from - to > (bytes + bytes / 3).max(from / SIZE_MARGIN)
}

/// Returns whether a leader with `calls` should move between two hosts that serve `from` and `to`
/// calls in a second. Loads vary more than sizes. So the receiver has to stay below the giver's
/// present load by the margin, and by half of the moved load.
fn evens_loads(from: i64, to: i64, calls: i64) -> bool {
    from - (to + calls) > (calls / 2).max(from / LOAD_MARGIN)
}

impl Planner {
    /// Returns the possible moves of one replica of a healthy group, for the reason `Size` or
    /// `Space`. Each item has the host that gives its replica away, and the hosts of the group
    /// afterwards. Omits the moves that would worsen the spread over the zones.
    fn exchanges(
        &self,
        id: GroupId,
        record: &Record,
        reason: MoveReason,
    ) -> Vec<(HostId, Vec<HostId>)> {
        let view = &self.view;
        let choice = self.choice(id, record);
        let bytes = record.weight.bytes;
        let hosts = hosts_of(&record.voters);
        let receivers = self.receivers(id, record, reason);
        let exchange = |&old: &HostId| {
            let mut others = hosts.clone();
            others.retain(|&it| it != old);
            let new = choice.best(&others, &receivers, |it| view.fill_level(it, bytes))?;
            let is_due = if reason == MoveReason::Space {
                view.needs_space(old)
            } else {
                evens_sizes(view.bytes(old), view.bytes(new), bytes as i64)
            };
            // Otherwise the step for the zones would bring the replica back.
            let fits = choice.zone_penalty(new, &others) <= choice.zone_penalty(old, &others);
            others.push(new);
            (is_due && fits).then_some((old, others))
        };
        hosts.iter().filter_map(exchange).collect()
    }

    /// Takes one replica at a time from a nearly full host, because only its next measurement shows
    /// whether that is enough. Returns the new hosts of the group, or `None` if it does not move.
    pub(super) fn make_space(&self, id: GroupId, record: &Record) -> Option<Vec<HostId>> {
        let may_give = |host| self.view.needs_space(host) && !self.moves.contains_key(&host);
        if !hosts_of(&record.voters).into_iter().any(may_give) || !self.is_healthy(id, record) {
            return None;
        }
        let mut exchanges = self.exchanges(id, record, MoveReason::Space).into_iter();
        let (_, hosts) = exchanges.find(|&(giver, _)| may_give(giver))?;
        Some(hosts)
    }

    /// Returns the hosts of a group after a move that evens out the stored bytes. Until the
    /// imbalance has lasted, it only notes the imbalance, and returns `None`.
    pub(super) fn even_sizes(&mut self, id: GroupId, record: &Record) -> Option<Vec<HostId>> {
        if record.weight.bytes == 0 || !self.is_healthy(id, record) {
            return None;
        }
        let exchanges = self.exchanges(id, record, MoveReason::Size).into_iter();
        let (_, hosts) = exchanges.max_by_key(|&(giver, _)| self.view.bytes(giver))?;
        self.uneven.sizes = true;
        self.scope.lasting.sizes.then_some(hosts)
    }

    /// Moves the leaders of busy groups, and begins with the busiest one. Until the imbalance has
    /// lasted, it only notes the imbalance.
    pub(super) fn even_loads(&mut self, records: &mut Records) {
        sort_by_key(records, |(id, record)| (Reverse(record.weight.calls), *id));
        let mut allowed = self.max_moves.saturating_mul(LEADERS_PER_MOVE);
        self.decide(records, |planner, id, record| {
            let leader = planner.less_busy_leader(id, record)?;
            planner.uneven.loads = true;
            if allowed == 0 || !planner.scope.lasting.loads {
                return None;
            }
            allowed -= 1;
            let mut hosts = hosts_of(&record.voters);
            // The first host becomes the leader.
            sort_by_key(&mut hosts, |&it| it != leader);
            planner.count_change(record, &hosts);
            // Unlike `Lead`, a move without new replicas has a reason.
            Some(GroupChange::Retarget(hosts, MoveReason::Load))
        });
    }

    /// Returns the voter that should lead a busy group instead, if this clearly evens out the calls
    /// of the two hosts.
    fn less_busy_leader(&self, id: GroupId, record: &Record) -> Option<HostId> {
        let view = &self.view;
        let choice = self.choice(id, record);
        let calls = record.weight.calls;
        if calls == 0 || !self.is_healthy(id, record) {
            return None;
        }
        let hosts = hosts_of(&record.voters);
        let cost = |&&it: &&HostId| {
            (
                choice.leader_penalty(it, &hosts),
                view.calls(it),
                view.leaders(it),
            )
        };
        let best = *hosts.iter().min_by_key(cost)?;
        evens_loads(view.calls(record.leader), view.calls(best), calls.into()).then_some(best)
    }
}
