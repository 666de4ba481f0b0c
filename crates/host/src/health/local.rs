//! The groups that this host should run, and why some of them are not ready.
//!
//! A replica falls asleep only with the whole log of its leader, so it is ready without any
//! message. Each other one has to complete a read.

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;
use tokio::sync::oneshot::{self, Receiver};

use crate::error::ReadError;
use crate::escape::Escaped;
use crate::group::{Groups, GroupsView, LifeCycle, RunningGroup};
use crate::log::GroupId;
use crate::machine::Delivery;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::placement::{CatalogCopy, Reconciler, Record};
use crate::status::problem::Label;
use crate::status::{State, Verification};
use crate::storage::Storage;
use crate::tuning::MAX_NAMED;

pub(super) const REBUILDING: &str = "the restore of this cluster is unfinished";

/// The error of [`ready_all`](crate::Replicated::ready_all) and of
/// [`can_serve`](crate::Admin::can_serve).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NotReady {
    /// The groups that were not ready. While the first group or the catalog is not ready, this
    /// contains only that one.
    pub groups: Vec<UnreadyGroup>,
}

/// One group in a [`NotReady`] or in a [`HostVerification`], and the error of
/// [`checksums`](crate::Admin::checksums).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UnreadyGroup {
    /// The id of the group.
    pub group: u64,
    /// The name of the group, if it is placed.
    pub group_name: Option<String>,
    /// Why its replica on this host cannot serve.
    pub reason: String,
}

/// The result of [`verify_all`](crate::Replicated::verify_all). `Display` writes it for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HostVerification {
    /// The groups whose replicas were compared.
    pub compared: Vec<GroupVerification>,
    /// The groups that could not be compared, because their replicas on this host do not work.
    pub unready: Vec<UnreadyGroup>,
}

/// One group in a [`HostVerification`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupVerification {
    /// The id of the group.
    pub group: u64,
    /// The name of the group, if it is placed.
    pub group_name: Option<String>,
    /// The result of the comparison.
    pub result: Verification,
}

impl HostVerification {
    /// Returns whether all groups of this host work, and all their replicas have the same states.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.unready.is_empty() && self.compared.iter().all(|it| it.result.is_confirmed())
    }
}

/// Writes the first items, each in a line.
fn write_lines(
    f: &mut fmt::Formatter<'_>,
    mut items: impl Iterator<Item = impl fmt::Display>,
) -> fmt::Result {
    let mut first = items.by_ref().take(MAX_NAMED);
    first.try_for_each(|it| write!(f, "\n{it}"))?;
    match items.count() {
        0 => Ok(()),
        more => write!(f, "\nand {more} more"),
    }
}

impl fmt::Display for UnreadyGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}",
            Label(self.group, &self.group_name),
            Escaped(&self.reason)
        )
    }
}

impl std::error::Error for UnreadyGroup {}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this host is not ready. Wait, or check the problems in its status:")?;
        write_lines(f, self.groups.iter())
    }
}

impl std::error::Error for NotReady {}

impl fmt::Display for HostVerification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let doubtful = || self.compared.iter().filter(|it| !it.result.is_confirmed());
        let confirmed = self.compared.len() - doubtful().count();
        let all = self.compared.len() + self.unready.len();
        write!(f, "{confirmed} of {all} groups of this host are confirmed")?;
        let describe =
            |it: &GroupVerification| format!("{}: {}", Label(it.group, &it.group_name), it.result);
        write_lines(f, doubtful().map(describe))?;
        write_lines(f, self.unready.iter())
    }
}

/// The groups that an inspection returns.
pub(crate) enum InspectionScope {
    /// Those that are not known to be ready, of all groups except the first one and the catalog.
    Further,
    /// The same of these groups. It leaves out those that this host should no longer run.
    Only(Vec<GroupId>),
    /// All groups, without any reads.
    List,
}

/// A group that this host should run.
pub(crate) struct Inspected {
    pub(crate) id: GroupId,
    pub(crate) name: Option<String>,
    pub(crate) reason: Cow<'static, str>,
    /// The group is ready when this read succeeds.
    pub(crate) read: Option<Receiver<Result<Delivery, ReadError>>>,
}

impl Inspected {
    /// Converts this into the public description of a group that is not ready, and drops its read.
    pub(crate) fn unready(self) -> UnreadyGroup {
        UnreadyGroup {
            group: self.id.0,
            group_name: self.name,
            reason: self.reason.into_owned(),
        }
    }
}

/// The parts that an inspection reads.
pub(crate) struct Inspector<'a> {
    pub(crate) life_cycle: &'a LifeCycle,
    pub(crate) storage: &'a Storage,
    pub(crate) catalog: &'a CatalogCopy,
    pub(crate) reconciler: &'a Reconciler,
}

/// Returns why an open replica cannot serve, or `None` if it makes progress and knows a leader.
fn obstacle_of_running(group: &RunningGroup) -> Option<Cow<'static, str>> {
    let state = group.status.lock().state.clone();
    Some(match state {
        State::Running if !group.makes_progress() => "its replica makes no progress".into(),
        State::Running if group.leader().is_none() => "it has no leader".into(),
        State::Running => return None,
        State::Waiting(reason) => reason.into(),
        State::Removed | State::Outdated | State::Failed(_) | State::Closed | State::Paused(_) => {
            state.to_string().into()
        }
    })
}

impl Inspector<'_> {
    /// Returns whether this host has a voter of a group that also stays after its move. A replica
    /// that arrives or leaves does not count, because its group works without it.
    pub(super) fn has_voter(&self, record: &Record) -> bool {
        let replica = record.replica_on(self.storage.me());
        replica.is_some_and(|it| record.voters.contains(&it) && record.target().contains(&it))
    }

    /// Returns whether this cluster is new, and still lacks groups of its backup.
    pub(super) fn is_rebuilding(&self) -> bool {
        planted!(ReadyDuringRestore => return false);
        self.catalog.catalog().is_rebuilding()
    }

    /// Returns whether the readiness of this host depends on a group. That holds for a placed group
    /// with a lasting voter here, for the catalog if placement is enabled, and for each group on
    /// all hosts.
    fn should_run(&self, id: GroupId) -> bool {
        match self.catalog.record(id) {
            Some(record) => self.has_voter(record),
            None if id == CATALOG && self.catalog.is_enabled() => true,
            None => id == FIRST_GROUP || self.life_cycle.listed().contains(&id),
        }
    }

    /// Returns all groups except the first one and the catalog.
    fn further_groups(&self) -> Vec<GroupId> {
        let on_all_hosts = self.life_cycle.further_groups(usize::MAX).into_iter();
        let placed = self.catalog.catalog().groups().map(|(id, _)| id);
        on_all_hosts.chain(placed).collect()
    }

    /// Returns why the local replica of a group cannot serve, or `None` if no reason is known
    /// without a read.
    pub(super) fn obstacle(&self, id: GroupId, groups: &GroupsView) -> Option<Cow<'static, str>> {
        let Some(group) = groups.get(id) else {
            // The replica does not run. The reason is the state in which it has ended, or the error
            // of opening or running a placed one.
            let state = self.life_cycle.end_of(id).map(|it| it.to_string());
            return Some(match state.or(self.reconciler.error_of(id).cloned()) {
                Some(reason) => reason.into(),
                None if id == FIRST_GROUP => "this host does not take part in a cluster yet".into(),
                None => "its replica is not open".into(),
            });
        };
        match id {
            FIRST_GROUP if groups.is_leaving() => Some("this host has handed over".into()),
            FIRST_GROUP if !groups.is_host_eligible(self.storage) => {
                Some("the disk of this host stores nothing".into())
            }
            CATALOG if self.is_rebuilding() => Some(REBUILDING.into()),
            _ => obstacle_of_running(group),
        }
    }

    /// Returns the groups in `scope` that this host should run. Unless it only lists them, it omits
    /// the sleeping groups without a known fault, and starts a read on the awake ones to test them.
    pub(crate) fn inspect(&self, scope: InspectionScope, groups: &mut Groups) -> Vec<Inspected> {
        let (ids, is_list) = match scope {
            // The read of the catalog may have brought this news.
            InspectionScope::Further if self.is_rebuilding() => {
                ([vec![CATALOG], self.further_groups()].concat(), false)
            }
            InspectionScope::Further => (self.further_groups(), false),
            InspectionScope::Only(ids) => (ids, false),
            InspectionScope::List => ([vec![FIRST_GROUP], self.further_groups()].concat(), true),
        };
        let inspect = |id| {
            let obstacle = self.obstacle(id, groups);
            let mut read = None;
            if obstacle.is_none() && !is_list {
                // A sleeping replica has the whole log of its leader. It is ready, so `?` leaves it
                // out.
                let awake = groups.get(id).filter(|it| !it.is_asleep_and_applied())?;
                let (reader, result) = oneshot::channel();
                // A read with a lease would keep its leader awake.
                groups.touch_target(Some(awake.key()))?.read(true, reader);
                read = Some(result);
            }
            Some(Inspected {
                id,
                name: self
                    .catalog
                    .record(id)
                    .map(|it| it.description.name.clone()),
                reason: obstacle.unwrap_or("it is catching up, or has no majority".into()),
                read,
            })
        };
        let wanted = ids.into_iter().filter(|&it| self.should_run(it));
        wanted.filter_map(inspect).collect()
    }
}
