//! The placed groups: the operator creates, moves, splits, copies, adopts, recovers and deletes
//! them.

use almadia_host::{MoveReason, Placement, PlacementError, PlacementReport, Policy};

use super::Operator;
use super::knowledge::{Known, adopted_name};
use crate::service::cluster::{Console, Either, PlacedHandle, Signal, backup_reader};
use crate::service::code::{COPY, Sort};
use crate::service::record::{Attempt, CallId, Record, Split};
use crate::service::task::Task;
use crate::service::units::{FIRST, SECOND, Time, name};

/// The id of the catalog.
pub(crate) const CATALOG: u64 = 1 << 52;
/// Further groups are not created.
const MAX_GROUPS: usize = 5;

/// Returns the search for the handle of a placed group on a machine. `None` if the group is not
/// known, or the host does not run.
pub(crate) fn find_placed(
    operator: &Operator,
    console: &Console<'_, '_>,
    at: usize,
    id: u64,
) -> Option<impl Future<Output = Result<PlacedHandle, Signal>> + use<>> {
    let (Known { name, sort }, application) = (
        operator.placed.known.get(&id)?.clone(),
        console.application(at)?,
    );
    let (handles, placement) = (application.placed.clone(), application.first.placement());
    Some(async move {
        if let Some(handle) = handles.borrow().get(&id) {
            return Ok(handle.clone());
        }
        match PlacedHandle::find(&placement, &name, sort).await {
            Ok(handle) if handle.id() == id => {
                Ok(handles.borrow_mut().entry(id).or_insert(handle).clone())
            }
            Ok(_) => Err(Signal::Record(Record::OtherGroup(name))),
            Err(error) => Err(Signal::refusal(Attempt::new("find", at, &name), error)),
        }
    })
}

/// Returns the search for a group by the name that its unfinished adoption gives it.
pub(crate) fn find_adopted(
    operator: &Operator,
    console: &Console<'_, '_>,
    at: usize,
    id: u64,
) -> Option<impl Future<Output = Option<PlacedHandle>> + use<>> {
    let sort = operator
        .groups
        .get(&id)
        .filter(|_| operator.placed.adopting.contains(&id))?
        .sort;
    let placement = console.handle(at, FIRST)?.placement();
    Some(async move {
        PlacedHandle::find(&placement, &adopted_name(id), sort)
            .await
            .ok()
    })
}

/// Returns the reaction to a call that changes the catalog.
pub(super) fn on_success<T: 'static>(
    attempt: Attempt,
    result: Result<T, PlacementError>,
    then: impl FnOnce(&mut Operator, &mut Console<'_, '_>, T) + 'static,
) -> Signal {
    Operator::then(move |operator, console| {
        operator.placed.expire_report(console.now());
        match result {
            Ok(value) => then(operator, console, value),
            Err(error) => console.signal(Signal::refusal(attempt, error)),
        }
    })
}

/// Passes on the record of a failed call that has changed the catalog.
fn after_change(record: Record) -> Signal {
    Operator::then(move |operator, console| {
        operator.placed.expire_report(console.now());
        console.record(record);
    })
}

/// Begins a call of `Placement` on a machine.
pub(super) fn ask<F: Future<Output = Signal> + 'static>(
    console: &mut Console<'_, '_>,
    at: usize,
    what: (&'static str, u64),
    call: impl FnOnce(Placement) -> F,
) {
    if let Some(call) = console.handle(at, FIRST).map(|it| call(it.placement())) {
        console.call(at, what, call);
    }
}

impl Operator {
    /// Enables placement, creates the first groups, and asks for reports.
    pub(super) fn continue_placement(&mut self, console: &mut Console<'_, '_>) {
        let is_due =
            self.placed.report_period.is_some() && console.now() >= self.placed.next_report;
        if self.placed.replicas.is_none()
            || self.procedure() == Some("restore cluster")
            || self.placed.is_enabled && self.placed.to_create == 0 && !is_due
        {
            return;
        }
        let Some(at) = self.any_member(console) else {
            return;
        };
        if !self.placed.is_enabled {
            if console.callers(("enable", 0)).all(|it| it != at) {
                ask(console, at, ("enable", 0), |it| async move {
                    on_success(
                        Attempt::new("enable", at, ""),
                        it.enable().await,
                        |operator, _, ()| operator.placed.is_enabled = true,
                    )
                });
            }
        } else if self.placed.to_create > 0 {
            (0..std::mem::take(&mut self.placed.to_create))
                .for_each(|_| self.create_something(console, at));
        } else if console.callers(("report", 0)).all(|it| it != at) {
            self.placed.next_report = console.now() + self.placed.report_period.unwrap_or(SECOND);
            self.ask_for_report(console, at);
        }
    }

    pub(crate) fn ask_for_report(&self, console: &mut Console<'_, '_>, at: usize) {
        let since = console.now();
        ask(console, at, ("report", 0), |it| async move {
            match it.report().await {
                Ok(report) => Operator::then(move |operator, console| {
                    operator.reported(console, at, (report, since))
                }),
                Err(error) => Signal::refusal(Attempt::new("report", at, ""), error),
            }
        });
    }

    fn reported(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        report: (PlacementReport, Time),
    ) {
        count_moves(console, &report.0);
        // The call of an adoption may have ended with its host.
        let listed = report.0.groups.iter();
        self.placed
            .closed
            .extend(listed.filter_map(|it| self.groups.remove_entry(&it.id)));
        // A pause would also keep a member from being drained.
        let is_watching = !self.reacts_slowly && self.placed.report_period.is_some();
        let needs_repair = report.0.groups.iter().any(|it| it.missing > 0);
        if report.0.is_paused && is_watching && (needs_repair || !self.is_maintaining()) {
            Self::set_paused(console, at, false);
        }
        if is_watching && self.changes.is_empty() && !console.is_calling("policy") {
            self.lower_policies(console, at, &report.0);
        }
        if self
            .placed
            .report
            .as_ref()
            .is_none_or(|it| it.1 <= report.1)
        {
            self.placed.report = Some(report);
        }
    }

    /// A policy and a removal at the same time can both succeed, and leave too few hosts. The
    /// manual then asks for a lower policy.
    fn lower_policies(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        report: &PlacementReport,
    ) {
        let hosts = self.members.len();
        for group in report.groups.iter().filter(|it| it.policy.replicas > hosts) {
            let mut policies = self.placed.policies_of(group.id, &group.name);
            policies.retain(|&(_, replicas)| replicas == group.policy.replicas);
            if !policies.is_empty()
                && !self.removed_lately.is_empty()
                && self.placed.known.contains_key(&group.id)
                && self.procedure().is_none()
            {
                console.record(Record::TooFewMembers(policies));
                self.change_policy(console, at, group.id, Policy::replicas(hosts));
            }
        }
    }

    pub(super) fn manage_placed(&mut self, console: &mut Console<'_, '_>, at: usize, task: Task) {
        if !self.placed.is_enabled {
            return;
        }
        let known = &self.placed.known;
        let may_add = known.len() < MAX_GROUPS;
        let Some(&id) = known.keys().nth(self.dice.position(known.len())) else {
            return self.create_something(console, at);
        };
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the other tasks do not concern placement"
        )]
        match task {
            Task::Create if may_add => self.create_something(console, at),
            Task::Split if may_add => self.split_placed(console, at, id),
            Task::Copy if may_add && self.restore_copy(console, at, id) => {}
            Task::Copy if may_add => self.copy_placed(console, at, id),
            Task::Delete => {
                self.delete_placed(console, at, id, self.placed.known[&id].name.clone())
            }
            Task::SetPolicy => {
                let policy = self.any_policy(console);
                self.change_policy(console, at, id, policy);
            }
            Task::Pause => Self::set_paused(console, at, self.dice.chance(700)),
            Task::Adopt => self.adopt(console, at),
            Task::Move | Task::RequestLeader => self.place_by_hand(console, at, id, task),
            Task::Inspect => ask(console, at, ("inspect", 0), |it| async move {
                it.local_replicas()
                    .await
                    .iter()
                    .for_each(|it| drop(it.status()));
                it.names().await.map_or_else(
                    |error| Signal::refusal(Attempt::new("inspect", at, ""), error),
                    |_| Signal::Nothing,
                )
            }),
            _ => {}
        }
    }

    fn any_policy(&mut self, console: &Console<'_, '_>) -> Policy {
        let (least, most) = self.placed.replicas.unwrap_or((1, 1));
        let policy = Policy::replicas(least + self.dice.position(1 + most - least));
        match self.dice.chance(200) {
            true => policy.leader_zone(console.settings().zone(self.dice.position(3))),
            false => policy,
        }
    }

    pub(crate) fn remember(
        &mut self,
        console: &mut Console<'_, '_>,
        group: &PlacedHandle,
        sort: Sort,
    ) {
        let (id, name) = (group.id(), group.name().to_owned());
        console.note(format_args!("{name} exists with the id {id}: {sort:?}"));
        self.placed.known.insert(id, Known { name, sort });
    }

    /// Writes a call into the events, and returns the name of its group.
    fn announce(
        &self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
        what: impl std::fmt::Display,
    ) -> String {
        let group = self.placed.known[&id].name.clone();
        console.note(format_args!("{} asks for {group}: {what}", name(at)));
        group
    }

    fn create_something(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let (sort, policy) = (self.any_sort(), self.any_policy(console));
        Self::create_placed(console, at, sort, policy);
    }

    pub(crate) fn create_placed(
        console: &mut Console<'_, '_>,
        at: usize,
        sort: Sort,
        policy: Policy,
    ) {
        let name = format!("group {}", console.next_number());
        Self::create_named(console, at, (sort, name), policy);
    }

    pub(crate) fn create_named(
        console: &mut Console<'_, '_>,
        at: usize,
        (sort, name): (Sort, String),
        policy: Policy,
    ) {
        ask(console, at, ("create", 0), |it| async move {
            let created = PlacedHandle::create(&it, &name, sort, policy).await;
            on_success(
                Attempt::new("create", at, &name),
                created,
                move |operator, console, group| {
                    operator.remember(console, &group, sort);
                    console.totals().groups_created += 1;
                },
            )
        });
    }

    pub(crate) fn set_paused(console: &mut Console<'_, '_>, at: usize, is_paused: bool) {
        console.note(format_args!(
            "{} asks that the planner is paused: {is_paused}",
            name(at)
        ));
        ask(console, at, ("pause", 0), |it| async move {
            let result = if is_paused {
                it.pause().await
            } else {
                it.resume().await
            };
            on_success(Attempt::new("pause", at, ""), result, |_, _, ()| {})
        });
    }

    /// Chooses the hosts by the last report, which may be outdated.
    fn place_by_hand(&mut self, console: &mut Console<'_, '_>, at: usize, id: u64, task: Task) {
        let groups = self.placed.report.iter().flat_map(|it| &it.0.groups);
        let replicas: Vec<&String> = groups
            .filter(|it| it.id == id)
            .flat_map(|it| &it.replicas)
            .collect();
        let (hosts, others): (Vec<usize>, _) = self
            .members
            .iter()
            .partition(|&&it| replicas.contains(&&name(it)));
        match [hosts, others].map(|it| it.get(self.dice.position(it.len())).copied()) {
            [Some(from), Some(to)] if task == Task::Move => {
                self.move_placed(console, at, id, [from, to])
            }
            [Some(to), _] if task == Task::RequestLeader => {
                let group = self.announce(console, at, id, format_args!("the leader {}", name(to)));
                ask(console, at, ("request leader", id), |it| async move {
                    let result = it.request_leader(&group, &name(to)).await;
                    on_success(
                        Attempt::new("request leader", at, &group),
                        result,
                        |_, _, ()| {},
                    )
                });
            }
            _ => {}
        }
    }

    pub(crate) fn move_placed(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
        hosts: [usize; 2],
    ) {
        let [from, to] = hosts.map(name);
        let group = self.announce(console, at, id, format_args!("a move from {from} to {to}"));
        self.placed.note_call("move", &group);
        ask(console, at, ("move", id), |it| async move {
            let result = it.move_replica(&group, &from, &to).await;
            on_success(
                Attempt::new("move", at, &group),
                result,
                |_, console, ()| console.totals().manual_moves += 1,
            )
        });
    }

    pub(crate) fn change_policy(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
        policy: Policy,
    ) {
        let group = self.announce(console, at, id, format_args!("{policy:?}"));
        self.placed.recent_policies.insert((id, policy.replicas));
        console.record(Record::SettingPolicy(id, policy.replicas));
        ask(console, at, ("policy", id), |it| async move {
            let result = it.set_policy(&group, policy).await;
            on_success(
                Attempt::new("policy", at, &group),
                result,
                |_, console, ()| console.totals().policies_changed += 1,
            )
        });
    }

    pub(crate) fn delete_placed(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
        group: String,
    ) {
        console.note(format_args!("{} asks for {group}: its deletion", name(at)));
        self.placed.doomed.insert(group.clone());
        *self.placed.deletions.entry(group.clone()).or_default() += 1;
        ask(console, at, ("delete", id), |it| async move {
            let result = it.delete(&group).await;
            if let Err(error @ PlacementError::Group(..)) = result {
                return Operator::then(move |operator, console| {
                    operator.placed.note_refused_deletion(&group);
                    console.record(Record::Refused(Attempt::new("delete", at, &group), error));
                });
            }
            on_success(
                Attempt::new("delete", at, &group),
                result,
                move |operator, console, ()| {
                    operator.placed.known.remove(&id);
                    operator.placed.deleted.insert(group);
                    console.totals().groups_deleted += 1;
                },
            )
        });
    }

    fn split_commands(
        &mut self,
        console: &mut Console<'_, '_>,
        (at, id): (usize, u64),
        sort: Sort,
    ) -> [(u64, Vec<u8>); 2] {
        let chosen = console.split_commands(&mut self.dice);
        [0, 1].map(|half| {
            if let Some(chosen) = &chosen {
                return console.numbered(&chosen[half], 0, None);
            }
            let typed = (sort == Sort::Service)
                .then(|| console.typed_command((at, id), None, &mut self.dice, None));
            match typed.flatten() {
                Some((command, text)) => console.numbered(&command, 0, Some(text)),
                None => console.numbered(&console.plain_command(&mut self.dice), 0, None),
            }
        })
    }

    pub(crate) fn split_placed(&mut self, console: &mut Console<'_, '_>, at: usize, id: u64) {
        let (sort, child) = (
            self.placed.known[&id].sort,
            format!("{COPY} {}", console.next_number()),
        );
        self.placed.note_origin(&child, id);
        let parent = self.announce(console, at, id, format_args!("a split into {child}"));
        let [own, new] = self.split_commands(console, (at, id), sort);
        let Some(found) = find_placed(self, console, at, id) else {
            return;
        };
        console.record(Record::Splitting(
            at,
            Split {
                parent: id,
                name: child.clone(),
                numbers: [own.0, new.0],
                is_aborted: false,
            },
        ));
        let history = console
            .settings()
            .is_database
            .then(|| console.history().clone());
        console.call(at, ("split", id), async move {
            let result = match found.await {
                Ok(group) => {
                    let read = if history.is_some() {
                        group.read_fenced().await.ok()
                    } else {
                        None
                    };
                    if let Some((history, (point, _))) = history.zip(read) {
                        history.lock().fenced_splits.insert(own.0, point);
                    }
                    group
                        .split(read.map(|(_, fence)| fence), &child, [own.1, new.1])
                        .await
                }
                Err(refusal) => return refusal,
            };
            if matches!(result, Err(PlacementError::Fenced)) {
                return Signal::Record(Record::Declined(
                    CallId {
                        number: own.0,
                        at,
                        group: id,
                    },
                    None,
                ));
            }
            if matches!(result, Err(PlacementError::SplitAborted)) {
                return after_change(Record::SplitAborted(child));
            }
            if matches!(result, Err(PlacementError::Superseded)) {
                return after_change(Record::SplitInDoubt(at, own.0, parent));
            }
            on_success(
                Attempt::new("split", at, &parent),
                result,
                move |operator, console, child| {
                    console.record(Record::Split([id, child.id()], own.0));
                    operator.remember(console, &child, sort);
                    console.totals().splits += 1;
                },
            )
        });
    }

    /// Remembers a restored copy, and usually activates it.
    pub(super) fn remember_copy(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        group: &PlacedHandle,
        sort: Sort,
    ) {
        self.remember(console, group, sort);
        if self.dice.chance(750) {
            let copy = group.name().to_owned();
            ask(console, at, ("activate", group.id()), |it| async move {
                on_success(
                    Attempt::new("activate", at, &copy),
                    it.activate(&copy).await,
                    |_, _, ()| {},
                )
            });
        }
    }

    /// Takes a backup, and restores it under another name.
    pub(crate) fn copy_placed(&mut self, console: &mut Console<'_, '_>, at: usize, id: u64) {
        let (sort, policy) = (self.placed.known[&id].sort, self.any_policy(console));
        let call = CallId {
            number: console.next_number(),
            at,
            group: id,
        };
        let copy = format!("{COPY} {}", call.number);
        let original = self.announce(console, at, id, format_args!("a backup for {copy}"));
        let Some(found) = find_placed(self, console, at, id) else {
            return;
        };
        console.record(Record::Began(call));
        console.call(at, ("backup", id), async move {
            let content = match found.await {
                Ok(group) => group.backup_content().await,
                Err(refusal) => return refusal,
            };
            on_success(
                Attempt::new("backup", at, &original),
                content,
                move |_, console, content| {
                    console.totals().backups += 1;
                    // The new group begins with one voter, whose clock no other one corrects.
                    console.synchronize_clocks();
                    ask(console, at, ("restore", id), |it| async move {
                        let backup = || backup_reader(content.clone());
                        let restored = match sort {
                            Sort::Disk => it
                                .restore_from(sort.kind(), &copy, policy, backup)
                                .await
                                .map(Either::Disk),
                            Sort::Memory | Sort::Service => it
                                .restore_from(sort.kind(), &copy, policy, backup)
                                .await
                                .map(Either::Memory),
                        };
                        on_success(
                            Attempt::new("restore", at, &copy),
                            restored,
                            move |operator, console, group: PlacedHandle| {
                                console.record(Record::Copied(call, group.id()));
                                operator.remember_copy(console, at, &group, sort);
                                console.totals().groups_restored += 1;
                            },
                        )
                    });
                },
            )
        });
    }

    /// Adopts a further group on all hosts.
    pub(crate) fn adopt(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let mut groups = self.groups.iter().filter(|it| !it.1.is_to_delete);
        let Some((id, sort, group)) =
            groups.find_map(|(&id, it)| Some((id, it.sort, console.handle(at, id)?.clone())))
        else {
            return;
        };
        let (policy, adopted) = (self.any_policy(console), adopted_name(id));
        console.note(format_args!(
            "{} adopts group {id} with {policy:?}",
            name(at)
        ));
        self.placed.adopting.insert(id);
        self.placed.note_call("adopt", &adopted);
        ask(console, at, ("adopt", id), |it| async move {
            let result = match &group {
                Either::Memory(group) => it
                    .adopt(sort.kind(), &adopted, policy, group)
                    .await
                    .map(Either::Memory),
                Either::Disk(group) => it
                    .adopt(sort.kind(), &adopted, policy, group)
                    .await
                    .map(Either::Disk),
            };
            on_success(
                Attempt::new("adopt", at, &adopted),
                result,
                move |operator, console, group| {
                    operator.groups.remove(&id);
                    operator.remember(console, &group, sort);
                    console.totals().adoptions += 1;
                },
            )
        });
    }

    /// Follows the remedy of `Problem::MajorityLost`.
    pub(super) fn recover_group(
        &mut self,
        console: &mut Console<'_, '_>,
        at: usize,
        id: u64,
        group: &str,
    ) {
        let may_call = self.has_task(Task::RecoverGroup)
            && self.may_recover_groups_on(console, at)
            && !console.is_calling("recover group");
        if !may_call || self.dice.chance(500) {
            return;
        }
        let (group, lost) = (group.to_owned(), self.placed.lost.clone());
        console.note(format_args!(
            "{} recovers {group} without {lost:?}",
            name(at)
        ));
        self.placed.listed.extend(lost.iter().cloned());
        console.record(Record::RecoveringGroup(id));
        let Some(admin) = console.handle(at, FIRST).map(|it| it.admin()) else {
            return;
        };
        console.call(at, ("recover group", id), async move {
            let result = admin.recover_group(&group, lost).await;
            Operator::then(move |operator, console| {
                console.note(format_args!("the recovery of {group} returns {result:?}"));
                console.record(Record::RecoveredGroup(at, id, result.clone()));
                operator.placed.expire_report(console.now());
                match result {
                    Ok(()) => console.totals().groups_recovered += 1,
                    Err(PlacementError::NoData(_)) => operator.delete_lost(console, at, id, group),
                    Err(PlacementError::Group(_, reason)) if reason.contains("only damaged") => {
                        operator.delete_lost(console, at, id, group)
                    }
                    // This host has come back with an empty directory.
                    Err(PlacementError::Member(member, _)) => {
                        operator.placed.lost.retain(|it| *it != member)
                    }
                    Err(_) => {}
                }
            })
        });
    }

    /// Deletes a group without a usable copy. During a split, the refusal asks to recover the new
    /// group first, which can have no problem.
    fn delete_lost(&mut self, console: &mut Console<'_, '_>, at: usize, id: u64, group: String) {
        self.delete_placed(console, at, id, group);
        if !console.listings(id).any(|it| it.is_splitting) {
            return;
        }
        ask(console, at, ("find child", id), |it| async move {
            let groups = it.report().await.map(|it| it.groups).unwrap_or_default();
            Operator::then(move |operator, console| {
                let mut splitting = groups.iter().filter(|it| it.is_splitting);
                let child = splitting.find(|it| operator.placed.origin(&it.name) == Some(id));
                if let Some(child) = child {
                    operator.recover_group(console, at, child.id, &child.name);
                }
            })
        });
    }
}

fn count_moves(console: &mut Console<'_, '_>, report: &PlacementReport) {
    let totals = console.totals();
    for moving in report.groups.iter().filter_map(|it| it.moving.as_ref()) {
        totals.size_moves += u64::from(moving.reason == MoveReason::Size);
        totals.load_moves += u64::from(moving.reason == MoveReason::Load);
        totals.space_moves += u64::from(moving.reason == MoveReason::Space);
    }
}
