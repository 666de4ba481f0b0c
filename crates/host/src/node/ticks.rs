//! Which groups get a tick.
//!
//! The engine does not look at a group whose Raft node sleeps, unless the group has callers, problems or results to compare. An idle
//! group that cannot sleep *rests*: it gets only some of the ticks.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{Membership, NodeId};

use super::Engine;
use super::applying::apply_job;
use crate::api::status::State;
use crate::group::running::{Activity, Line, Rest, RunningGroup};
use crate::group::turns::Turns;
use crate::membership::features::Features;
use crate::membership::key::FIRST_GROUP;
use crate::membership::placed::host_node;
use crate::storage::log::GroupId;
use crate::transport::wire::Frame;

/// A replica that must not lead repeats this to its leader after this number of ticks.
const UNFIT_TICKS: u64 = 10;

#[derive(Default)]
pub(super) struct Timetable {
    awake: BTreeSet<GroupId>,
    /// The resting groups, by their next tick. Some of them may have woken up or ended.
    resting: BTreeMap<u64, Vec<GroupId>>,
    pub(super) turns: Turns,
    /// The groups whose members are not [`Conditions::members`], and the placed groups that move or rely on other hosts.
    irregular: BTreeSet<GroupId>,
    conditions: Conditions,
    /// The other members that were lost at the last tick.
    lost: BTreeSet<NodeId>,
}

/// The facts about this host and its cluster to which all groups react.
#[derive(Default, PartialEq)]
struct Conditions {
    is_removed: bool,
    may_lead: bool,
    member_changes: u64,
    /// The members that each group on all hosts should have. `None` while the members change.
    members: Option<Membership>,
    /// The hosts whose keepalives are watched.
    hosts: Vec<NodeId>,
    /// Whether all members know how groups sleep.
    can_sleep: bool,
}

impl Timetable {
    pub(super) fn wake(&mut self, id: GroupId, hosted: &mut RunningGroup) {
        if std::mem::replace(&mut hosted.activity, Activity::Awake) != Activity::Awake {
            self.awake.insert(id);
        }
    }

    pub(super) fn forget(&mut self, id: GroupId) {
        self.awake.remove(&id);
        self.irregular.remove(&id);
        self.turns.end(id);
    }

    /// Makes a group wait for its turn, unless it is awake.
    pub(super) fn line_up(&mut self, id: GroupId, hosted: &mut RunningGroup, line: Line) {
        match hosted.activity {
            Activity::Awake => {}
            Activity::InLine(earlier) if earlier <= line => {}
            Activity::InLine(_) | Activity::Resting | Activity::Dozing | Activity::Asleep => {
                hosted.activity = Activity::InLine(line);
                self.turns.add(line, id);
            }
        }
    }

    pub(super) fn check_members(&mut self, id: GroupId, hosted: &RunningGroup) {
        let (group, own) = (&hosted.group, hosted.group.node().membership());
        let is_watched = |&it: &NodeId| self.conditions.hosts.contains(&host_node(it));
        let is_regular = match group.is_placed() {
            true => {
                group.is_member()
                    && group.is_complete()
                    && !own.is_joint()
                    && own.incoming().iter().all(is_watched)
            }
            false => Some(own) == self.conditions.members.as_ref(),
        };
        match is_regular {
            true => self.irregular.remove(&id),
            false => self.irregular.insert(id),
        };
    }

    /// Returns whether far more groups are awake than have a turn. Most of them only wait until they can sleep again.
    pub(super) fn is_crowded(&self, turns: usize) -> bool {
        self.awake.len() > 2 * turns
    }

    pub(super) fn is_regular(&self, id: GroupId) -> bool {
        !self.irregular.contains(&id)
    }

    pub(super) fn may_sleep(&self, id: GroupId) -> bool {
        id != FIRST_GROUP && self.conditions.can_sleep && self.is_regular(id)
    }
}

impl Engine {
    /// Returns the groups that get every tick. Only these have problems.
    pub(super) fn awake_groups(&self) -> impl Iterator<Item = &RunningGroup> {
        self.timetable
            .awake
            .iter()
            .filter_map(|id| self.groups.get(id).map(Box::as_ref))
    }

    /// Returns the groups that may have other members than the first group has.
    pub(super) fn irregular_groups(&self) -> impl Iterator<Item = &RunningGroup> {
        let irregular = self.timetable.irregular.iter();
        irregular
            .filter_map(|id| self.groups.get(id).map(Box::as_ref))
            .filter(|it| !it.group.is_placed())
    }

    pub(super) fn is_time_for_all(&self, period: u64) -> bool {
        self.settings
            .limits
            .is_time_for(self.groups.len(), period, self.ticks)
    }

    pub(super) fn wake_groups(&mut self) {
        for (&id, hosted) in &mut self.groups {
            self.timetable.check_members(id, hosted);
            self.timetable.line_up(id, hosted, Line::Host);
        }
    }

    pub(super) fn begin_turns(&mut self) {
        let Timetable { turns, awake, .. } = &mut self.timetable;
        turns.begin(self.settings.limits.turns, self.ticks, |id| {
            let waiting = self.groups.get_mut(&id);
            let Some(hosted) = waiting.filter(|it| matches!(it.activity, Activity::InLine(_)))
            else {
                return false;
            };
            hosted.activity = Activity::Awake;
            awake.insert(id);
            self.touched.insert(id);
            true
        });
    }

    fn conditions(&self, knows_members: bool) -> Conditions {
        let first = self.groups.get(&FIRST_GROUP).map(|it| &it.group);
        let own = first.filter(|it| it.is_member());
        let complete = own.filter(|it| it.is_complete());
        let hosts = if self.placement.is_enabled {
            own
        } else {
            complete
        }
        .map(|it| it.node().membership().members());
        Conditions {
            is_removed: first.is_some_and(|it| it.is_removed()),
            may_lead: knows_members
                && !self.storage.state.is_disk_full
                && !self.storage.is_hanging(),
            member_changes: self.cluster.changes,
            members: complete.map(|it| it.node().membership().clone()),
            can_sleep: hosts
                .as_ref()
                .is_some_and(|it| self.transport.all_have(it, Features::SLEEP)),
            hosts: hosts.unwrap_or_default(),
        }
    }

    pub(super) fn tick_groups(&mut self, ticks: u32) {
        self.cluster.hosts.tick();
        let first = self.groups.get(&FIRST_GROUP);
        let is_removed = first.is_some_and(|it| it.group.is_removed());
        // Without the first group, this host learns of no changes of the members. As a leader, it could not carry them out.
        let knows_members = !is_removed && first.is_some_and(|it| !it.is_machine_stuck());
        let knows_members = knows_members && !self.has_lost_catalog();
        if is_removed {
            // A removed host gets no keepalives, but must still pass its groups to the others.
            self.cluster.hosts.forget_conditions();
        }
        let conditions = self.conditions(knows_members);
        if conditions != self.timetable.conditions {
            self.timetable.conditions = conditions;
            self.wake_groups();
        }
        self.timetable.turns.tick(self.ticks);
        let resting = self.timetable.resting.remove(&self.ticks);
        let is_resting = |id: &GroupId| {
            let hosted = self.groups.get(id);
            hosted.is_some_and(|it| matches!(it.activity, Activity::Resting | Activity::Dozing))
        };
        let mut due: Vec<_> = resting.into_iter().flatten().filter(is_resting).collect();
        due.extend(&self.timetable.awake);
        for id in due {
            self.tick_group(id, ticks, knows_members);
        }
        // This advances the clocks of all groups, so they must have had their tick.
        self.watch_hosts();
        debug_assert!(
            self.groups.len() > 16 || self.groups.iter().all(|(id, it)| self.is_planned(id, it)),
            "a group lacks the ticks that it needs"
        );
    }

    pub(super) fn is_planned(&self, id: &GroupId, hosted: &RunningGroup) -> bool {
        let mut resting = self.timetable.resting.values().flatten();
        match hosted.activity {
            Activity::Awake => self.timetable.awake.contains(id),
            Activity::Resting => resting.any(|it| it == id),
            Activity::Dozing if !resting.any(|it| it == id) => false,
            Activity::Dozing | Activity::Asleep => {
                self.touched.contains(id) || hosted.may_stay_asleep()
            }
            Activity::InLine(_) => true,
        }
    }

    /// Doubts each member that has fallen silent, or has come back.
    fn watch_hosts(&mut self) {
        let (me, hosts) = (self.about.identity.replica.0, &self.cluster.hosts);
        let members = self.timetable.conditions.hosts.iter().copied();
        let lost: BTreeSet<_> = members
            .filter(|&it| it.get() != me && hosts.is_lost(it))
            .collect();
        let earlier = std::mem::replace(&mut self.timetable.lost, lost.clone());
        for &host in lost.symmetric_difference(&earlier) {
            self.doubt(host);
        }
    }

    fn tick_group(&mut self, id: GroupId, ticks: u32, knows_members: bool) {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return;
        };
        if !hosted.begin_tick(self.ticks) {
            return;
        }
        if self.timetable.conditions.is_removed
            && !hosted.group.was_member()
            && !hosted.group.is_placed()
        {
            // A group that has never added this replica would not report its removal.
            hosted.removed();
        }
        hosted.supervise(knows_members && !self.compaction.is_hanging(id, self.ticks));
        self.timetable.check_members(id, hosted);
        let may_sleep = self.timetable.may_sleep(id);
        if !may_sleep && hosted.group.is_asleep() {
            hosted.group.wake();
        }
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
            self.transport.send(leader, Frame::Unfit(id));
        }
        let shows = has_work || hosted.activity == Activity::Awake;
        if hosted.is_checking {
            self.tick_checks(id);
        }
        let has_work = has_work && !(may_sleep && self.try_sleep(id));
        let is_resting = self.plan_next_tick(id);
        if shows {
            self.publish(id);
        }
        if has_work {
            self.collect(id, is_resting);
        }
    }

    /// Returns whether the group does not get the next tick.
    pub(super) fn plan_next_tick(&mut self, id: GroupId) -> bool {
        let Some(hosted) = self.groups.get_mut(&id) else {
            return false;
        };
        let place = match hosted.rest(&self.cluster.hosts) {
            None => {
                self.timetable.wake(id, hosted);
                return false;
            }
            Some(Rest::Ticks(rest)) => {
                let resting = self.timetable.resting.entry(self.ticks + rest);
                resting.or_default().push(id);
                match hosted.group.is_asleep() {
                    true => Activity::Dozing,
                    false => Activity::Resting,
                }
            }
            Some(Rest::Sleep) => {
                hosted.shrink_to_fit();
                Activity::Asleep
            }
        };
        if std::mem::replace(&mut hosted.activity, place) == Activity::Awake {
            self.timetable.awake.remove(&id);
        }
        true
    }
}
