//! The status of each group, and the metrics of all groups.

use std::borrow::Cow;
use std::fmt::Display;
use std::mem;

use almadia::{Membership, NodeId};
use metrics::{counter, gauge};

use super::Groups;
use crate::event_log::{HostEventLog, LogLine};
use crate::group::running::{LeaderInTerm, RunningGroup};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, ReplicaId};
use crate::small::SortedMap;
use crate::status::State;
use crate::status::problem::Problem;
use crate::status::published::{self, GroupStatus, Leader};
use crate::tuning::ADVICE_TICKS;

/// The number of groups that this host leads, and the number of their entries that each member
/// lacks.
#[derive(Clone)]
pub(super) struct Leaders {
    led: u32,
    leaderless: u32,
    lags: SortedMap<HostId, u64>,
}

impl Leaders {
    /// Counts a group. If this host leads it, also adds the number of entries that each member
    /// lacks.
    fn add(&mut self, group: &RunningGroup) {
        self.leaderless += u32::from(group.leader().is_none());
        if group.is_leader() {
            let node = group.raft.node();
            let last = group.last_entry().index.0;
            self.led += 1;
            for (&id, lag) in &mut self.lags {
                let progress = node.progress(group.raft.replica_on(id));
                *lag += progress.map_or(0, |it| last.saturating_sub(it.match_index().0));
            }
        }
    }
}

/// Like [`Membership::members`], usually without an allocation.
fn members_of(membership: &Membership) -> Cow<'_, [NodeId]> {
    if membership.is_joint() || !membership.learners().is_empty() {
        membership.members().into()
    } else {
        membership.incoming().into()
    }
}

/// Returns the state that the status shows for a replica. `advice` is a hint from the cluster for a
/// host that waits to be added.
fn state_of(group: &RunningGroup, advice: Option<&String>) -> State {
    let members = group.raft.node().membership();
    let me = group.replica();
    let describe = |it: Problem| format!("{it}. {}", it.remedy());
    match (group.raft.is_removed(), members.contains(me)) {
        (true, _) => State::Removed,
        (false, _) if group.is_paused() => {
            State::Paused(group.worst_problem().map(describe).unwrap_or_default())
        }
        (false, false) => {
            let advice = advice.map(|it| format!(". {it}")).unwrap_or_default();
            State::Waiting(format!("the host has asked its cluster to add it{advice}"))
        }
        // A replica takes part if it votes, or is meant to stay a learner. Any other learner is
        // still catching up.
        (false, true) if group.raft.takes_part(me) => State::Running,
        (false, true) => State::Waiting("the host is receiving the data of its cluster".to_owned()),
    }
}

/// Logs the differences between a group and its last status.
fn log_changes(
    group: &RunningGroup,
    status: &GroupStatus,
    state: &State,
    has_new_voters: bool,
    event_log: &HostEventLog,
) {
    let id = group.id();
    let raft = &group.raft;
    let node = group.raft.node();
    if let Some(leader) = node.leader().filter(|_| !group.shows_leader()) {
        counter!("almadia_leader_changes").increment(1);
        event_log.record_with(
            LogLine::info("the group has a new leader")
                .group(id)
                .peer(leader),
            &format_args!("term {}", node.current_term().0),
        );
    }
    // Without a leader, a restarted replica only applies old changes again.
    if has_new_voters && status.term > 0 && node.leader().is_some() {
        let names: Vec<_> = raft.voters().map(|(name, _)| name).collect();
        event_log.record_with(
            LogLine::info("the members have changed").group(id),
            &names.join(", "),
        );
    }
    if status.state != *state && id == FIRST_GROUP && *state == State::Running {
        tracing::info!("this host takes part in its cluster now");
    } else if status.state != *state && (id == FIRST_GROUP || status.term > 0) {
        // The reason for a pause can quote the state. Its problem is logged without these details.
        let state: &dyn Display = if matches!(state, State::Paused(_)) {
            &"paused"
        } else {
            state
        };
        event_log.record_with(
            LogLine::info("the state of this host has changed").group(id),
            state,
        );
    }
}

impl Groups {
    /// Updates the status of a group, and logs its changes.
    pub(crate) fn publish(&self, id: GroupId) {
        let Some(group) = self.get(id) else {
            return;
        };
        let raft = &group.raft;
        let node = group.raft.node();

        let needs_host = |it: &RunningGroup| !it.raft.is_removed() && !it.raft.is_placed();
        let is_leaving = id == FIRST_GROUP && raft.is_removed();
        planted!(RemovedEarly => let is_leaving = false);
        let state = if is_leaving && self.all().any(needs_host) {
            State::Waiting(
                "the host is leaving its cluster, but some groups still need it".to_owned(),
            )
        } else {
            let advice = self.advice.as_ref();
            let recent =
                advice.filter(|(_, at)| id == FIRST_GROUP && self.view.now - *at < ADVICE_TICKS);
            state_of(group, recent.map(|(text, _)| text))
        };
        let mut status = group.status.lock();
        let members = members_of(node.membership());
        let membership = node.membership();
        let voters = members.iter().filter(|&&it| membership.is_voter(it));
        let has_new_voters = !voters.map(|&it| ReplicaId::of(it)).eq(status.voters());
        log_changes(
            group,
            &status,
            &state,
            has_new_voters,
            &self.settings.event_log,
        );
        group.shown.set(LeaderInTerm {
            term: node.current_term(),
            leader: node.leader(),
        });
        let has_new_state = mem::replace(&mut status.state, state) != status.state;
        status.leader = match node.why_no_leader() {
            Some(reason) => Leader::Unknown(Box::new(reason)),
            None => Leader::Known(node.leader().map_or(ReplicaId::NONE, ReplicaId::of)),
        };
        status.version = group.service().map(|it| it.schedule().version);
        status.awaited = group.awaited_by_version();
        status.is_leader = group.is_leader();
        status.term = node.current_term().0;
        status.last_applied = group.applied.0;
        status.committed = node.commit_index().0;
        status.last_entry = node.last_log().index.0;
        status.log_entries = status.last_entry.saturating_sub(raft.log_start());
        status.is_idle = raft.is_idle() || raft.is_asleep();
        status.is_disk_hanging = raft.is_disk_hanging();
        status.updated = self.view.instant;
        status.replicas.clear();
        status.replicas.extend(members.iter().map(|&id| {
            published::PublishedReplica {
                id: ReplicaId::of(id),
                is_voter: membership.is_voter(id),
                next_entry: node
                    .progress(id)
                    .and_then(|it| it.match_index().next().0.try_into().ok()),
            }
        }));
        drop(status);
        if has_new_state {
            // Tasks that wait for changes of the replica also have to notice that it has ended.
            group.applier.replica.changes().notify_waiters();
        }
    }

    /// Records the gauges of the groups. The arguments count the callers that wait outside of the
    /// replicas.
    pub(crate) fn record_metrics(&self, mut writes: usize, mut reads: usize) {
        let mut apply_lag = 0;
        for group in self.awake() {
            let node = group.raft.node();
            let waiting = group.waiting_callers();
            apply_lag += node.commit_index().0.saturating_sub(group.applied.0);
            writes += waiting.writes;
            reads += waiting.reads;
        }
        gauge!("almadia_groups").set(self.len() as f64);
        gauge!("almadia_apply_lag_entries").set(apply_lag as f64);
        gauge!("almadia_waiting_writes").set(writes as f64);
        gauge!("almadia_waiting_reads").set(reads as f64);
    }

    /// Invalidates the cached metrics of the leaders. Call this when a group may have changed its
    /// role or its followers.
    pub(super) fn invalidate_leader_metrics(&mut self, id: GroupId) {
        if id != FIRST_GROUP {
            self.further_leaders = None;
        }
    }

    /// Records the numbers of led and of leaderless groups, and the lag of each peer. Sleeping
    /// groups count too, so the sums are cached.
    pub(crate) fn record_leaders(&mut self) {
        let hosts = self.member_ids();
        let known = self
            .further_leaders
            .take()
            .filter(|it| it.lags.keys().eq(&hosts));
        let mut all = known.unwrap_or_else(|| {
            let mut further = Leaders {
                led: 0,
                leaderless: 0,
                lags: hosts.iter().map(|&id| (id, 0)).collect(),
            };
            for (&id, group) in self.view.running.iter() {
                if id != FIRST_GROUP {
                    further.add(group);
                }
            }
            further
        });
        self.further_leaders = Some(all.clone());
        self.get(FIRST_GROUP).into_iter().for_each(|it| all.add(it));
        let Leaders {
            led,
            leaderless,
            lags,
        } = all;
        gauge!("almadia_groups_without_leader").set(leaderless);
        gauge!("almadia_groups_led").set(led);
        let Some(first) = self.first() else {
            return;
        };
        // A gauge cannot be removed, so that of a former member becomes 0.
        let known = self.view.wanted.members.known.values();
        let mut by_name: SortedMap<&str, u64> = known.map(|it| (&*it.name, 0)).collect();
        for (id, lag) in lags {
            let known = first.host_name(id).and_then(|it| by_name.get_mut(&*it));
            known.into_iter().for_each(|it| *it = lag.max(*it));
        }
        first
            .name(first.replica())
            .and_then(|it| by_name.remove(&*it));
        for (name, lag) in by_name {
            gauge!("almadia_peer_lag_entries", "peer" => name.to_owned()).set(lag as f64);
        }
    }
}
