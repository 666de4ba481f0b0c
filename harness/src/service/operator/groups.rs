//! The groups on all hosts: the operator opens, closes, deletes, compares and backs them up.

use std::collections::BTreeSet;
use std::io::Read;

use almadia_host::host_engine::situation;
use almadia_host::{OpenError, ReplicaError, WriteError};

use super::Operator;
use crate::service::cluster::{Console, Handle, Presence, Signal};
use crate::service::code::Sort;
use crate::service::record::{CallId, Record};
use crate::service::task::Task;
use crate::service::units::{FIRST, SECOND, Time, name};

/// A further group that the operator wants on all hosts.
pub(crate) struct Group {
    pub(super) sort: Sort,
    /// For a derived group, the directories whose hosts have its first state.
    pub(crate) founders: Option<BTreeSet<u64>>,
    pub(crate) is_to_delete: bool,
}

impl Group {
    pub(crate) const fn new(sort: Sort) -> Self {
        Self {
            sort,
            founders: None,
            is_to_delete: false,
        }
    }
}

impl Operator {
    /// Only a cluster whose members are complete can derive a group, because the group depends on
    /// its founders at first.
    pub(crate) fn create_group(&mut self, console: &mut Console<'_, '_>, may_derive: bool) {
        let (id, mut group) = (console.next_number(), Group::new(self.any_sort()));
        if may_derive && self.dice.chance(300) {
            let first = self.members.difference(&self.learners).next();
            let founders = self
                .members
                .iter()
                .filter(|&it| Some(it) == first || self.dice.chance(500));
            group.founders = Some(founders.map(|&at| console.directory(at)).collect());
        }
        console.note(format_args!(
            "group {id} is created: {:?}, founders {:?}",
            group.sort, group.founders
        ));
        self.groups.insert(id, group);
        console.totals().groups_created += 1;
    }

    pub(super) fn open_when_due(&mut self, console: &mut Console<'_, '_>, at: usize, group: u64) {
        let wanted = self.groups.get(&group).filter(|it| !it.is_to_delete);
        let Some((wanted, application)) =
            wanted.zip(console.application(at).filter(|it| !it.is_leaving))
        else {
            return;
        };
        // The file of an adopted group is locked while its placed replica uses it.
        if self.placed.adopting.contains(&group) && console.is_data_in_use(at, group) {
            return;
        }
        let host = application.first.clone();
        match application.groups.get(&group) {
            Some(&Presence::Closed(until)) if console.now() >= until || !self.reacts_slowly => {
                console.totals().groups_reopened += 1
            }
            None if !self.opens_groups_late || self.dice.chance(700) => {}
            Some(_) | None => return,
        }
        let has_state = wanted
            .founders
            .as_ref()
            .map(|it| it.contains(&console.directory(at)));
        let state = console.state_machine(at, group, wanted.sort);
        let opening = async move {
            let opened = match has_state {
                Some(has_state) => host.derived_group(group, state, has_state).await,
                None => host.group(group, state).await,
            };
            Self::after_opening(at, group, opened)
        };
        if self.opens_groups_late && self.has_task(Task::GiveUpOpenings) && self.dice.chance(120) {
            console.note(format_args!("{} gives up opening group {group}", name(at)));
            console.totals().openings_given_up += 1;
            console.set_presence(at, group, Presence::Neglected);
            console.neglect(at, Box::pin(opening));
        } else {
            console.set_presence(at, group, Presence::Opening);
            console.call(at, ("open", group), opening);
        }
    }

    pub(crate) fn after_opening(
        at: usize,
        group: u64,
        result: Result<Handle, OpenError>,
    ) -> Signal {
        Operator::then(move |operator, console| {
            let is_unwanted = operator.groups.get(&group).is_none_or(|it| it.is_to_delete);
            let presence = match result {
                Ok(handle) => Presence::Open(handle),
                Err(OpenError::GroupDeleted(_)) if is_unwanted => Presence::Closed(Time::MAX),
                Err(OpenError::GroupPlaced(_) | OpenError::GroupClosed(_))
                    if operator.placed.adopting.contains(&group) =>
                {
                    operator
                        .placed
                        .closed
                        .extend(operator.groups.remove_entry(&group));
                    Presence::Closed(Time::MAX)
                }
                Err(OpenError::Stopped) => Presence::Closed(console.now() + SECOND),
                // A recovery closes the groups that have no data.
                Err(OpenError::GroupClosed(_)) if operator.has_begun_recovery => {
                    Presence::Closed(console.now() + SECOND)
                }
                Err(error) => {
                    Self::cannot_open(console, at, error);
                    Presence::Closed(console.now() + SECOND / 2)
                }
            };
            console.set_presence(at, group, presence);
        })
    }

    /// The operator opens the group again at the time `until`, or else after a random time.
    pub(crate) fn close_group(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        group: u64,
        until: Option<Time>,
    ) {
        let Some(Presence::Open(handle)) =
            console.application(at).and_then(|it| it.groups.get(&group))
        else {
            return;
        };
        console.set_presence(at, group, Presence::Closing(handle.clone()));
        console.note(format_args!("{} closes group {group}", name(at)));
        console.totals().groups_closed += 1;
        Self::call_close(console, at, group, until);
    }

    pub(crate) fn call_close(
        console: &mut Console<'_, '_>,
        at: usize,
        group: u64,
        until: Option<Time>,
    ) {
        let host = console.handle(at, FIRST).cloned().expect("the host runs");
        console.call(at, ("close", group), async move {
            let is_closed = host.close_group(group).await.is_ok();
            Operator::then(move |operator, console| {
                if is_closed && !operator.placed.adopting.contains(&group) {
                    console.record(Record::Closed(at, group));
                }
                let until =
                    until.unwrap_or_else(|| console.now() + operator.dice.below(6 * SECOND));
                console.set_presence(at, group, Presence::Closed(until));
            })
        });
    }

    /// Gives up the openings that no caller waits for, and closes their groups. Some futures are
    /// dropped only after a later opening.
    pub(super) fn end_neglected(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(application) = console.application_mut(at) else {
            return;
        };
        application
            .neglected
            .retain(|_| self.reacts_slowly && self.dice.chance(700));
        let groups = application
            .groups
            .iter()
            .filter(|it| matches!(it.1, Presence::Neglected));
        for group in groups.map(|it| *it.0).collect::<Vec<_>>() {
            console.set_presence(at, group, Presence::Opening);
            Self::call_close(console, at, group, Some(console.now()));
        }
    }

    pub(crate) fn delete_group(&mut self, group: u64) {
        self.groups
            .entry(group)
            .and_modify(|it| it.is_to_delete = true);
    }

    /// Repeats a deletion until it has succeeded.
    pub(super) fn continue_deletions(&mut self, console: &mut Console<'_, '_>) {
        let doomed = self
            .groups
            .iter()
            .find(|it| it.1.is_to_delete)
            .map(|it| *it.0);
        // The call on a broken host may never return.
        let is_given_up = |group| {
            let mut callers = console.callers(("delete group", group));
            self.broken.is_some() && callers.all(|at| Some(at) == self.broken)
        };
        let Some(group) =
            doomed.filter(|&it| !console.is_calling("delete group") || is_given_up(it))
        else {
            return;
        };
        let Some((at, host)) = self.any_host(console) else {
            return;
        };
        console.call(at, ("delete group", group), async move {
            let result = host.delete_group(group).await;
            Operator::then(move |operator, console| {
                console.note(format_args!(
                    "the deletion of group {group} returns {result:?}"
                ));
                // A recovery forgets a group without data.
                if result == Err(WriteError::NoSuchGroup) && operator.has_begun_recovery {
                    // A host that is still opening it creates it again.
                    let is_opening = console.callers(("open", group)).next().is_some();
                    if !situation("a forgotten group is being opened", is_opening) {
                        operator.groups.remove(&group);
                    }
                    return;
                }
                console.record(Record::Deleted(at, result));
                if let Some(deleted) = result.ok().and_then(|()| operator.groups.remove(&group)) {
                    operator.deleted.insert(group, deleted.sort);
                    console.totals().groups_deleted += 1;
                }
            })
        });
    }

    pub(super) fn transfer_leader(&mut self, console: &mut Console<'_, '_>, at: usize, group: u64) {
        let to = self.any_member(console);
        if let Some(to) = to.filter(|_| !console.is_calling("transfer")) {
            Self::transfer(console, at, group, to);
        }
    }

    pub(crate) fn transfer(console: &mut Console<'_, '_>, at: usize, group: u64, to: usize) {
        if let Some(handle) = console.handle(at, group).cloned() {
            console.note(format_args!(
                "{} asks that {} leads group {group}",
                name(at),
                name(to)
            ));
            console.call(at, ("transfer", group), async move {
                let _any = handle.transfer_leader(name(to)).await;
                Signal::Nothing
            });
        }
    }

    pub(crate) fn verify(console: &mut Console<'_, '_>, at: usize, group: u64) {
        if let Some(handle) = console.handle(at, group).cloned() {
            console.call(at, ("verify", group), async move {
                let verified = handle.verify().await;
                verified.map_or(Signal::Nothing, |it| {
                    Signal::Record(Record::Verified(group, it))
                })
            });
        }
    }

    /// Takes a backup, and restores it into a new state machine. The checks treat it like a read.
    pub(crate) fn back_up(&self, console: &mut Console<'_, '_>, at: usize, group: u64) {
        let Some((handle, sort)) = console.handle(at, group).cloned().zip(self.sort_of(group))
        else {
            return;
        };
        let call = CallId {
            number: console.next_number(),
            at,
            group,
        };
        console.record(Record::Began(call));
        console.call(at, ("backup", group), async move {
            let mut content = Vec::new();
            if handle
                .backup_content()
                .await
                .and_then(|mut it| it.read_to_end(&mut content))
                .is_err()
            {
                return Signal::Nothing;
            }
            Operator::then(move |operator, console| {
                match console.test_backup(group, sort, &content) {
                    Ok(point) => {
                        console.record(Record::BackedUp(call, point));
                        console.totals().backups += 1;
                        if operator.procedure.is_none() {
                            operator.backups.insert(group, (content, point));
                        }
                    }
                    // The disk of a simulated state machine is sometimes full.
                    Err(ReplicaError::Disk(_)) => {}
                    Err(error) => console.record(Record::UnreadableBackup(error.to_string())),
                }
            })
        });
    }
}
