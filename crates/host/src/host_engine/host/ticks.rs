//! Which groups get a tick.
//!
//! The Raft node of an idle group needs only one of [`SLOWNESS`] ticks. If the group also has no callers and no problems, it rests: the
//! engine does not look at it between these ticks. An event for the group can wake it, and so can a change of any host.

use std::collections::BTreeSet;

use almadia::NodeId;

use super::Engine;
use super::routing::apply_job;
use crate::host_engine::hosted::Hosted;
use crate::host_engine::settings::FIRST_GROUP;
use crate::host_engine::wire::Frame;
use crate::log::GroupId;
use crate::parts::pace::SLOWNESS;
use crate::status::State;

/// A replica that must not lead repeats this to its leader after this number of ticks.
const UNFIT_TICKS: u64 = 10;

/// Both lists can contain groups that no longer run.
#[derive(Default)]
pub(super) struct Timetable {
    awake: BTreeSet<GroupId>,
    /// The resting groups, by the remainder of their next tick. Some of them may have woken up.
    resting: [Vec<GroupId>; SLOWNESS as usize],
    conditions: Conditions,
}

/// The facts about the hosts to which groups react.
#[derive(Default, PartialEq)]
struct Conditions {
    is_removed: bool,
    may_lead: bool,
    member_changes: u64,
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

    fn slot(&mut self, tick: u64) -> &mut Vec<GroupId> {
        &mut self.resting[(tick % SLOWNESS) as usize]
    }
}

impl Engine {
    /// Returns the groups that do not rest. Only these have callers or problems.
    pub(super) fn awake_groups(&self) -> impl Iterator<Item = &Hosted> {
        self.timetable
            .awake
            .iter()
            .filter_map(|id| self.groups.get(id))
    }

    pub(super) fn wake_groups(&mut self) {
        for (&id, hosted) in &mut self.groups {
            self.timetable.wake(id, hosted);
        }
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
        let conditions = Conditions {
            is_removed,
            may_lead: knows_members && !self.storage.state.is_disk_full,
            member_changes: self.cluster.changes,
            running: self.cluster.hosts.running().collect(),
        };
        if conditions != self.timetable.conditions {
            self.timetable.conditions = conditions;
            self.wake_groups();
        }
        self.shown_hosts = self.hash_of_hosts();
        let mut due = std::mem::take(self.timetable.slot(self.ticks));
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
                self.timetable.slot(self.ticks + rest).push(id);
            }
            None => self.timetable.wake(id, hosted),
        }
        if hosted.is_checking {
            self.tick_checks(id);
        }
        if has_work {
            self.touched.insert(id);
            self.publish(id);
        }
    }
}
