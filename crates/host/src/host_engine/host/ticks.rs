//! Which groups get a tick.
//!
//! The Raft node of an idle group needs only some of the ticks. If the group also has no callers and no problems, it *rests*: the engine
//! does not look at it between these ticks. An event for the group can wake it, and so can a change of any host.
//!
//! While all hosts are well, a resting group *sleeps*, and gets even fewer ticks. A service never sleeps, because of its timers.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::Engine;
use super::routing::apply_job;
use crate::host_engine::hosted::Hosted;
use crate::host_engine::settings::{ELECTION_TICKS, FIRST_GROUP};
use crate::host_engine::wire::{Features, Frame};
use crate::log::GroupId;
use crate::status::State;

/// A replica that must not lead repeats this to its leader after this number of ticks.
const UNFIT_TICKS: u64 = 10;
/// No group sleeps for this number of ticks after a change of a host.
const ALERT_TICKS: u64 = 5 * ELECTION_TICKS;

/// Both lists can contain groups that no longer run.
#[derive(Default)]
pub(super) struct Timetable {
    awake: BTreeSet<GroupId>,
    /// The resting groups, by their next tick. Some of them may have woken up.
    resting: BTreeMap<u64, Vec<GroupId>>,
    /// The tick from which groups may sleep.
    sleeps_from: u64,
    conditions: Conditions,
}

/// The facts about the hosts to which groups react.
#[derive(Default, PartialEq)]
struct Conditions {
    is_removed: bool,
    may_lead: bool,
    member_changes: u64,
    shown_hosts: u64,
    running: Vec<NodeId>,
}

impl Timetable {
    pub(super) fn add(&mut self, id: GroupId) {
        self.awake.insert(id);
    }

    pub(super) fn wake(&mut self, id: GroupId, hosted: &mut Hosted) {
        if std::mem::take(&mut hosted.is_resting) {
            self.awake.insert(id);
        }
    }
}

impl Engine {
    /// Returns the groups that do not rest. Only these have callers or problems.
    pub(super) fn awake_groups(&self) -> impl Iterator<Item = &Hosted> {
        self.timetable
            .awake
            .iter()
            .filter_map(|id| self.groups.get(id).map(Box::as_ref))
    }

    pub(super) fn wake_groups(&mut self) {
        for (&id, hosted) in &mut self.groups {
            self.timetable.wake(id, hosted);
        }
    }

    /// Keeps all groups from sleeping for some time, for example because a replica waits for a heartbeat.
    pub(super) fn end_sleep(&mut self) {
        if self.ticks
            >= std::mem::replace(&mut self.timetable.sleeps_from, self.ticks + ALERT_TICKS)
        {
            self.wake_groups();
        }
    }

    /// Returns whether all other members run. None of them may have the first release, which elects a new leader if a sleeping one pauses.
    fn are_hosts_well(&self) -> bool {
        let members = self.member_ids();
        let is_there = |&id: &NodeId| {
            id.get() == self.about.identity.replica.0 || !self.cluster.hosts.is_silent(id)
        };
        members.iter().all(is_there) && self.links.all_have(&members, Features::SUPERVISION)
    }

    pub(super) fn tick_groups(&mut self, ticks: u32) {
        self.cluster.hosts.tick();
        let first = self.groups.get(&FIRST_GROUP);
        let is_removed = first.is_some_and(|it| it.group.is_removed());
        // Without the first group, this host learns of no changes of the members. As a leader, it could not carry them out.
        let knows_members = !is_removed && first.is_some_and(|it| !it.is_machine_stuck());
        if is_removed {
            // A removed host gets no keepalives, but must still pass its groups to the others.
            self.cluster.hosts.forget_conditions();
        }
        self.shown_hosts = self.hash_of_hosts();
        let conditions = Conditions {
            is_removed,
            may_lead: knows_members
                && !self.storage.state.is_disk_full
                && !self.storage.is_hanging(),
            member_changes: self.cluster.changes,
            shown_hosts: self.shown_hosts,
            running: self.cluster.hosts.running().collect(),
        };
        if conditions != self.timetable.conditions {
            self.timetable.conditions = conditions;
            self.timetable.sleeps_from = self.ticks + ALERT_TICKS;
            self.wake_groups();
        } else if self.groups.len() > 1 && !self.are_hosts_well() {
            self.end_sleep();
        }
        let mut due = self
            .timetable
            .resting
            .remove(&self.ticks)
            .unwrap_or_default();
        due.extend(&self.timetable.awake);
        for id in due {
            self.tick_group(id, ticks, knows_members);
        }
    }

    fn tick_group(&mut self, id: GroupId, ticks: u32, knows_members: bool) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            self.timetable.awake.remove(&id);
            return;
        };
        if !hosted.begin_tick(self.ticks) {
            return;
        }
        if self.timetable.conditions.is_removed && !hosted.group.was_member() {
            // A group that has never added this replica would not report its removal.
            hosted.removed();
        }
        hosted.supervise(knows_members && !self.compaction.is_hanging(id, self.ticks));
        let may_sleep = self.ticks >= self.timetable.sleeps_from && !hosted.is_checking;
        hosted.group.set_sleeping(may_sleep && hosted.is_resting);
        let has_work = match hosted.group.tick(ticks, &self.cluster.hosts) {
            Ok(has_work) => has_work,
            Err(error) => return self.fail(id, State::Failed(error.to_string())),
        };
        if hosted.takes_retry() {
            self.jobs.push(apply_job(&hosted.applier, true));
        }
        if let Some(purpose) = hosted.unsaved() {
            self.compaction.want(hosted, purpose);
        }
        let declines = self.ticks % UNFIT_TICKS == 0 && hosted.group.declines_leadership();
        if let Some(leader) = declines.then(|| hosted.other_leader()).flatten() {
            self.links.send(leader, Frame::Unfit(id));
        }
        match hosted.rest(&self.cluster.hosts) {
            Some(rest) => {
                if !std::mem::replace(&mut hosted.is_resting, true) {
                    self.timetable.awake.remove(&id);
                }
                self.timetable
                    .resting
                    .entry(self.ticks + rest)
                    .or_default()
                    .push(id);
            }
            None => self.timetable.wake(id, hosted),
        }
        let is_resting = hosted.is_resting;
        if hosted.is_checking {
            self.tick_checks(id);
        }
        if has_work {
            self.publish(id);
            self.collect(id, is_resting);
        }
    }
}
