//! When a call that changes the members ends.

use almadia::LogIndex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::{PlacedGroups, withdrawal};
use crate::error::{ReadError, WriteError};
use crate::group::{Groups, GroupsView, LifeCycle, RunningGroup};
use crate::log::GroupId;
use crate::machine::Delivery;
use crate::machine::Waiter;
use crate::membership::{CATALOG, FIRST_GROUP, NamesChange, RoleChange, Wanted};
use crate::small::SortedMap;
use crate::status::problem::Obstacle;
use crate::tuning::{ELECTION_TICKS, NEEDED_PERIODS, NO_NEWS_TICKS};

/// A call whose change is in the list of wanted members.
pub(super) struct MemberCall {
    pub(super) change: NamesChange,
    /// Whether the added member does not vote.
    is_learner: bool,
    pub(super) caller: Waiter,
    /// A read of each group. Before it is answered (`None`), this host may still see the members of
    /// an earlier time.
    reads: SortedMap<GroupId, Option<Receiver<Result<Delivery, ReadError>>>>,
    /// The last entry of the first group when it had completed the change. Groups that are created
    /// later have the new members.
    completed_at: Option<LogIndex>,
    /// The number of ticks for which this host has been removed, and has had no news of an
    /// incomplete group.
    ticks_without_news: u64,
    /// The number of election timeouts in a row in which a placed group has needed the removed
    /// member.
    needed_periods: u8,
    pub(super) obstacle: Option<Obstacle>,
}

impl MemberCall {
    pub(super) const fn new(change: NamesChange, is_learner: bool, caller: Waiter) -> Self {
        Self {
            change,
            is_learner,
            caller,
            reads: SortedMap::new(),
            completed_at: None,
            ticks_without_news: 0,
            needed_periods: 0,
            obstacle: None,
        }
    }

    /// Returns the change that takes back a removal that cannot end, for example because a policy
    /// was raised at the same time.
    pub(super) fn withdrawal(
        &mut self,
        groups: &GroupsView,
        placed: &dyn PlacedGroups,
    ) -> Option<RoleChange> {
        // The check runs once in an election timeout, and must succeed `NEEDED_PERIODS` times in a
        // row on an up-to-date first group.
        if groups.now() % ELECTION_TICKS != 0 {
            return None;
        }
        let is_current = groups
            .get(FIRST_GROUP)
            .is_some_and(RunningGroup::is_current);
        let back = withdrawal(&self.change, groups.wanted(), placed);
        if back.is_none() || !is_current {
            self.needed_periods = 0;
            return None;
        }
        self.needed_periods += 1;
        if self.needed_periods >= NEEDED_PERIODS {
            back
        } else {
            None
        }
    }

    /// Returns the result of the call once all groups have completed its change, or it has failed.
    /// Otherwise records the obstacle, and returns `None`. `ticks` have passed since the last call.
    pub(super) fn result(
        &mut self,
        groups: &mut Groups,
        life_cycle: &LifeCycle,
        placed: &dyn PlacedGroups,
        ticks: u64,
    ) -> Option<Result<(), WriteError>> {
        let is_out = |it: &RunningGroup| it.is_paused() || it.is_removed() && !self.is_complete(it);
        if groups.get(FIRST_GROUP).is_none_or(is_out) {
            return Some(Err(WriteError::Stopped));
        }
        if self.is_reversed(groups.wanted()) {
            // Another call for the same removal can have taken it back.
            if self.is_needed(groups.wanted(), placed) {
                return Some(Err(WriteError::TooFewHosts));
            }
            return Some(Err(WriteError::Cancelled));
        }
        // No group can have a replica whose name the cluster has never recorded.
        let mut known = groups.wanted().members.known.values();
        let concerns_groups = self.change.add.is_some()
            || known.any(|it| Some(&it.name) == self.change.remove.as_ref());
        // The list includes the groups that are closed on this host.
        let mut ids = vec![FIRST_GROUP];
        if concerns_groups {
            ids.extend(life_cycle.listed().iter().copied());
        }
        let (mut closed, mut incomplete) = (Vec::new(), Vec::new());
        let mut has_no_news = false;
        for id in ids {
            let Some(group) = groups.get_mut(id) else {
                self.reads.remove(&id);
                planted!(ClosedIgnored => continue);
                closed.push(id.0);
                continue;
            };
            if !self.is_served_by(group) {
                has_no_news |=
                    group.leader().is_none() || group.members().members() == [group.replica()];
                groups.queue_to_wake(id);
                incomplete.push(id.0);
            }
        }
        // A removed host does not learn that such a group was deleted, or that the other hosts have
        // completed the change.
        let lacks_news = groups.first()?.is_removed() && (!closed.is_empty() || has_no_news);
        self.ticks_without_news = if lacks_news {
            self.ticks_without_news + ticks
        } else {
            0
        };
        if self.ticks_without_news > NO_NEWS_TICKS {
            return Some(Err(WriteError::Stopped));
        }
        self.obstacle = Some(match (closed.is_empty(), incomplete.is_empty()) {
            (true, true) if placed.is_ready_for(&self.change, &groups.wanted().members) => {
                return Some(Ok(()));
            }
            // Only placed groups remain.
            (true, true) => Obstacle::Groups(vec![CATALOG.0]),
            (false, _) => Obstacle::ClosedGroups(closed),
            (true, false) => Obstacle::Groups(incomplete),
        });
        None
    }

    /// Returns whether this call only removes a member, and placed groups would have too few hosts
    /// without it.
    fn is_needed(&self, wanted: &Wanted, placed: &dyn PlacedGroups) -> bool {
        let (None, Some(name)) = (&self.change.add, &self.change.remove) else {
            return false;
        };
        let others = wanted.staying().filter(|other| *other != name);
        placed.needs(name, &others.collect())
    }

    /// Returns whether a later change has undone this one: the added member is gone or has another
    /// role, or the removed one is wanted again.
    fn is_reversed(&self, wanted: &Wanted) -> bool {
        let has_role = |name: &String| {
            wanted.stays(name) && wanted.roles().learners.contains(name) == self.is_learner
        };
        !self.change.add.iter().all(has_role)
            || self.change.remove.iter().any(|it| wanted.stays(it))
    }

    /// Returns whether a group has completed the change, as far as this host knows.
    fn is_complete(&self, group: &RunningGroup) -> bool {
        let NamesChange { add, remove } = &self.change;
        let members = group.members();
        if group.is_removed() {
            return remove.is_some() && group.name(group.replica()) == *remove;
        }
        let replicas = if self.is_learner {
            members.learners()
        } else {
            members.incoming()
        };
        let has_name = |id, name| group.name(id).as_ref() == Some(name);
        let is_added = |name| replicas.iter().any(|&id| has_name(id, name));
        let is_other = |id, name: &String| group.name(id).is_some_and(|it| it != *name);
        let is_gone = |name| members.members().into_iter().all(|id| is_other(id, name));
        !members.is_joint() && add.iter().all(is_added) && remove.iter().all(is_gone)
    }

    /// Returns whether the call no longer has to wait for this group. The first group must also
    /// have applied the change. Another group needs a linearizable read, because its local
    /// membership can be stale.
    fn is_served_by(&mut self, group: &mut RunningGroup) -> bool {
        // The others may still need the vote of this replica, until they too know that its removal
        // is committed.
        let is_confirmed = group.is_member() || group.is_removed();
        planted!(RemovalUnconfirmed => let is_confirmed = true);
        let is_complete = self.is_complete(group) && is_confirmed;
        if group.id() != FIRST_GROUP {
            return (group.is_removed() || self.has_read(group)) && is_complete;
        }
        // `handed` is the last entry that the state machine has received.
        self.completed_at = is_complete.then(|| self.completed_at.unwrap_or(group.handed));
        self.completed_at
            .is_some_and(|index| group.applied >= index)
    }

    /// Returns whether a read of the group has ended since the change was requested. If there is no
    /// such read, begins one.
    fn has_read(&mut self, group: &mut RunningGroup) -> bool {
        let id = group.id();
        let read = self.reads.get_mut(&id);
        match read.map(|it| it.as_mut().map(Receiver::try_recv)) {
            Some(None | Some(Ok(Ok(_)))) => return self.reads.insert(id, None).is_some(),
            Some(Some(Err(TryRecvError::Empty))) => {}
            Some(Some(Ok(Err(_)) | Err(TryRecvError::Closed))) | None => {
                let (reader, read) = oneshot::channel();
                // `true` makes a majority confirm the leader, even if it has a lease.
                group.read(true, reader);
                self.reads.insert(id, Some(read));
            }
        }
        false
    }
}
