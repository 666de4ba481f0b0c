//! The operator: a person or a program that starts hosts, opens groups, changes members, and
//! follows the manual.
//!
//! The operator has only a [`Console`], so it knows only what the handles report, and trusts it.
//! For example, it deletes the directory of a member as soon as `remove_member` has returned. It
//! judges no result, but reports each one to the checks.
//!
//! Four times a second, it [looks](Operator::look) at all hosts, follows the remedies of their
//! problems, and continues its work. The world gives it new [`Task`]s. Some of them are ordinary
//! mistakes.
//!
//! * `groups` opens, closes, deletes and backs up the groups on all hosts. `placed` manages the
//!   placed groups, and `knowledge` remembers them.
//! * `members` changes the members, and `rollout` installs software. `host_queries` asks about
//!   whole hosts.
//! * `procedures` contains the procedures that stop hosts or empty directories, with `recovery`,
//!   `backups` and `restores` for the whole cluster.

mod backups;
mod balance;
mod groups;
mod host_queries;
mod knowledge;
mod members;
mod placed;
mod procedures;
mod recovery;
mod restores;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::{OpenError, Problem, State, Status};

use self::backups::ClusterBackup;
pub(crate) use self::groups::Group;
pub(crate) use self::host_queries::{Listing, compare_all};
use self::knowledge::Placing;
use self::members::Change;
pub(crate) use self::placed::{CATALOG, find_adopted, find_placed};
use self::recovery::Recovery;
use self::restores::Restore;
pub(crate) use self::rollout::Rollout;
use super::cluster::{Application, Console, Handle, Signal};
use super::code::Sort;
use super::history::Point;
use super::plan::Plan;
use super::record::Record;
use super::task::Task;
use super::units::{FIRST, Time, name};
use crate::Dice;

pub(crate) struct Operator {
    dice: Dice,
    tasks: BTreeSet<Task>,
    /// The sorts of the groups. The first group has the first one.
    sorts: Vec<Sort>,
    /// The machines that the operator wants as members.
    pub(crate) members: BTreeSet<usize>,
    /// The members that do not vote.
    pub(crate) learners: BTreeSet<usize>,
    pub(crate) changes: Vec<Change>,
    /// The hosts whose addition has ended while the rollout removed `compatible_with`.
    late_members: BTreeSet<usize>,
    /// The machines whose removal or replacement has begun since the cluster has last healed, even
    /// if it was taken back.
    pub(crate) removed_lately: BTreeSet<usize>,
    /// The further groups on all hosts, and those that were deleted.
    pub(crate) groups: BTreeMap<u64, Group>,
    pub(crate) deleted: BTreeMap<u64, Sort>,
    /// The last backup of each group on all hosts, and the state in it.
    pub(crate) backups: BTreeMap<u64, (Vec<u8>, Point)>,
    pub(crate) cluster_backup: Option<ClusterBackup>,
    /// The content of the file to which the backups of the cluster go.
    pub(crate) scheduled_backup: Vec<u8>,
    pub(crate) placed: Placing,
    pub(crate) rollout: Rollout,
    procedure: Option<Procedure>,
    pub(crate) has_begun_recovery: bool,
    /// The directories that are missing from the inventory of a recovery. It excludes those that
    /// have joined during its call.
    pub(crate) not_in_inventory: BTreeSet<u64>,
    /// Whether closed groups stay closed for their whole time, and failed ones often wait.
    pub(crate) reacts_slowly: bool,
    /// Whether hosts often open their groups late.
    pub(crate) opens_groups_late: bool,
    /// Whether the operator corrects a program that has diverged.
    pub(crate) corrects_programs: bool,
    /// A machine that the operator knows to be broken, and does not call.
    pub(crate) broken: Option<usize>,
}

/// Returns whether an error names a cause that the operator can remove without losing the
/// directory.
pub(crate) fn has_outside_cause(error: &str) -> bool {
    [
        "simulated",
        "no storage space",
        "disk is full",
        "the recovery needs",
        "Install the program",
    ]
    .iter()
    .any(|it| error.contains(it))
}

impl Operator {
    /// Returns the signal with which the operator reacts to a result.
    pub(crate) fn then(react: impl FnOnce(&mut Self, &mut Console<'_, '_>) + 'static) -> Signal {
        Signal::Then(Box::new(|operator, console| {
            react(
                operator.downcast_mut().expect("it is the operator"),
                console,
            );
        }))
    }

    pub(crate) fn new(mut dice: Dice, plan: &Plan) -> Self {
        Self {
            rollout: Rollout::draw(&mut dice, plan),
            dice,
            tasks: plan.tasks.clone(),
            sorts: plan.sorts.clone(),
            members: (0..plan.config.listed).collect(),
            learners: BTreeSet::new(),
            changes: Vec::new(),
            late_members: BTreeSet::new(),
            removed_lately: BTreeSet::new(),
            groups: BTreeMap::new(),
            deleted: BTreeMap::new(),
            backups: BTreeMap::new(),
            cluster_backup: None,
            scheduled_backup: Vec::new(),
            placed: Placing::new(plan),
            procedure: None,
            has_begun_recovery: false,
            not_in_inventory: BTreeSet::new(),
            reacts_slowly: false,
            opens_groups_late: false,
            corrects_programs: false,
            broken: None,
        }
    }

    pub(crate) fn has_task(&self, task: Task) -> bool {
        self.tasks.contains(&task)
    }

    /// Returns whether a change of the members or a procedure is unfinished.
    pub(crate) fn is_busy(&self) -> bool {
        !self.changes.is_empty() || self.procedure.is_some()
    }

    /// Returns whether members are being changed, or lost ones are being replaced.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.is_busy() || !self.placed.lost.is_empty()
    }

    /// Returns whether the deletion of a group on all hosts has begun or has ended.
    pub(crate) fn is_deleting(&self, group: u64) -> bool {
        self.deleted.contains_key(&group)
            || self.groups.get(&group).is_some_and(|it| it.is_to_delete)
    }

    pub(crate) fn voters(&self) -> usize {
        self.members.len() - self.learners.len()
    }

    /// Returns whether a problem only shows the number of voters that the operator has chosen.
    pub(crate) fn accepts(&self, problem: &Problem) -> bool {
        let voters = self.voters();
        matches!(problem, Problem::TooFewVoters { working, .. } if *working == voters)
            && (voters < 3 || voters % 2 == 0)
    }

    /// Returns the ids of all groups on all hosts.
    pub(crate) fn group_ids(&self) -> Vec<u64> {
        [FIRST]
            .into_iter()
            .chain(self.groups.keys().copied())
            .collect()
    }

    pub(crate) fn sort_of(&self, group: u64) -> Option<Sort> {
        let further = || self.groups.get(&group).map(|it| it.sort);
        let placed = self.placed.known.get(&group).map(|it| it.sort);
        placed
            .or_else(further)
            .or((group == FIRST).then_some(self.sorts[0]))
    }

    fn any_sort(&mut self) -> Sort {
        self.sorts[self.dice.position(self.sorts.len())]
    }

    fn any_group(&mut self) -> u64 {
        let ids = self.group_ids();
        ids[self.dice.position(ids.len())]
    }

    /// Returns a random member whose host takes part in the cluster.
    pub(crate) fn any_member(&mut self, console: &Console<'_, '_>) -> Option<usize> {
        let first = self.dice.position(console.machines().end);
        let takes_part = |&at: &usize| {
            let runs =
                |it: &&Application| !it.is_leaving && it.first.status().state == State::Running;
            self.members.contains(&at)
                && self.broken != Some(at)
                && !self.is_excluded(console, at)
                && console.application(at).filter(runs).is_some()
        };
        (first..console.machines().end)
            .chain(0..first)
            .find(takes_part)
    }

    /// Returns the status of each group on each member, if all of them are open.
    pub(crate) fn statuses<'h>(
        &self,
        handle: impl Fn(usize, u64) -> Option<&'h Handle>,
    ) -> Option<Vec<(usize, u64, Status)>> {
        let groups = self.group_ids();
        let all = self
            .members
            .iter()
            .flat_map(|&at| groups.iter().map(move |&group| (at, group)));
        all.map(|(at, group)| Some((at, group, handle(at, group)?.status())))
            .collect()
    }

    /// Begins a task on a random member.
    pub(crate) fn begin(&mut self, console: &mut Console<'_, '_>, task: Task) {
        let (Some(at), group) = (self.any_member(console), self.any_group()) else {
            return;
        };
        match task {
            Task::CreateGroup if self.groups.len() < 2 => self.create_group(console, false),
            Task::CloseGroup if group != FIRST => self.close_group(console, at, group, None),
            Task::DeleteGroup
                if console.handle(at, group).is_some()
                    && !self.placed.adopting.contains(&group) =>
            {
                self.delete_group(group)
            }
            Task::TransferLeader => self.transfer_leader(console, at, group),
            Task::BackUp => self.back_up(console, at, group),
            Task::BackUpCluster => self.back_up_cluster(console, at),
            Task::Verify if self.dice.chance(200) => self.query_host(console, at),
            Task::Verify if console.settings().is_database && self.dice.chance(600) => {
                self.compare_checksums(console, at)
            }
            Task::Verify if console.settings().is_compared || self.dice.chance(100) => {
                Self::verify(console, at, group)
            }
            Task::HandOver => Self::hand_over(console, at),
            Task::AddGhost => Self::add_ghost(console, at),
            Task::ChangeMembers => self.change_members(console, at),
            Task::ChangeRole => self.change_role(console, at),
            Task::RemoveTwo => self.remove_two(console, at),
            Task::Reinstall => self.rollout.reinstall(console, at),
            Task::Create
            | Task::Split
            | Task::Copy
            | Task::Delete
            | Task::SetPolicy
            | Task::Pause
            | Task::Adopt
            | Task::Move
            | Task::RequestLeader
            | Task::Inspect => {
                self.manage_placed(console, at, task);
            }
            Task::ReplaceDirectories => self.replace_directories(console, at),
            Task::Interrupt => self.interrupt(console, at),
            Task::RecoverWithoutNeed => self.recover_without_need(console, at),
            Task::CreateGroup | Task::CloseGroup | Task::DeleteGroup | Task::Verify => {}
            Task::Repeat
            | Task::GiveUpOpenings
            | Task::Rollback
            | Task::RecoverGroup
            | Task::KeepOldHosts => {}
        }
    }

    /// The operator makes the dropped call again on the same host, if it still wants it.
    fn interrupt(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let mut kinds = vec![
            "delete group",
            "transfer",
            "verify",
            "check up",
            "create",
            "split",
            "move",
            "policy",
            "delete",
            "activate",
            "adopt",
            "enable",
            "pause",
            "balancing",
            "request leader",
            "inspect",
            "recover cluster",
            "recover group",
            "back up cluster",
        ];
        kinds.extend(self.changes.iter().map(Change::kind));
        if console.give_up(at, &kinds) {
            console.note(format_args!("{} drops a call", name(at)));
            self.changes.iter_mut().for_each(|it| it.stay_with(at));
        }
    }

    /// Looks at all machines, and does what is due.
    pub(crate) fn look(&mut self, console: &mut Console<'_, '_>) {
        for at in console.machines() {
            if console.application(at).is_some() {
                self.look_at_host(console, at);
            } else if console.starts_at(at).is_some_and(|it| it <= console.now()) {
                self.start(console, at);
            }
        }
        self.continue_deletions(console);
        self.continue_changes(console);
        self.continue_placement(console);
        self.continue_procedure(console);
        self.rollout.proceed(console, &mut self.dice);
    }

    pub(crate) fn start(&mut self, console: &mut Console<'_, '_>, at: usize) {
        self.rollout.install(console, &mut self.dice, at);
        match console.start(at) {
            Ok(()) => {}
            Err(OpenError::IncompleteRestore(_)) => self.repeat_restore(console, at),
            Err(error) => Self::cannot_open(console, at, error),
        }
    }

    fn look_at_host(&mut self, console: &mut Console<'_, '_>, at: usize) {
        self.end_neglected(console, at);
        for group in self.group_ids() {
            let Some(status) = console.handle(at, group).map(Handle::status) else {
                self.open_when_due(console, at, group);
                continue;
            };
            if matches!(&status.state, State::Failed(reason) if has_outside_cause(reason))
                || status.state == State::Closed && self.may_be_forgotten(group)
            {
                self.start_again(console, at, group);
            } else if matches!(status.state, State::Failed(_) | State::Outdated) {
                return Self::give_up_directory(console, at, status.state.to_string());
            } else if group == FIRST {
                if status.leader.is_some() {
                    console.forbid_bootstrap();
                }
                status
                    .problems
                    .iter()
                    .for_each(|it| self.remedy(console, at, it));
            }
        }
    }

    /// Follows the remedy of a problem. The other remedies ask to end a fault, or to upgrade a
    /// host. The world and the rollout do this.
    fn remedy(&mut self, console: &mut Console<'_, '_>, at: usize, problem: &Problem) {
        if let Problem::MajorityLost { group, name, .. } = problem {
            self.recover_group(console, at, *group, name);
        } else if let Problem::AwaitsRecovery { group, .. } = problem {
            if !self.is_excluded(console, at) {
                self.repeat_recovery(console, *group);
            }
        } else if matches!(problem, Problem::RestoreUnfinished { .. }) {
            self.abandon_copy(console, at);
        } else if matches!(problem, Problem::UpgradeEnded { .. })
            && (self.has_begun_recovery
                || self.late_members.contains(&at)
                || self.changes.iter().any(|it| it.add == Some(at)))
            && self.rollout.goal() == Some(true)
        {
            // All members had restarted without the setting. This host was only being added, or a
            // recovery has left only these members.
            console.shut_down(at);
        } else if matches!(problem, Problem::Diverged { .. }) && self.corrects_programs {
            console.totals().divergences += 1;
            Self::give_up_directory(console, at, problem.to_string());
        } else if matches!(problem, Problem::NeedsUpgrade { reason, .. } if reason.contains("its own results"))
            && self.corrects_programs
        {
            console.correct_program(at);
            console.shut_down(at);
        } else if let Problem::GroupFailed {
            group: CATALOG,
            error,
            ..
        } = problem
        {
            match has_outside_cause(error) {
                true => self.start_again(console, at, FIRST),
                false => Self::give_up_directory(console, at, problem.to_string()),
            }
        }
    }

    fn start_again(&mut self, console: &mut Console<'_, '_>, at: usize, group: u64) {
        match group {
            _ if self.reacts_slowly && self.dice.chance(700) => {}
            FIRST => {
                console.shut_down(at);
            }
            _ => self.close_group(console, at, group, None),
        }
    }

    /// Reacts to an error of opening a host or a group. If its cause can end, the operator tries
    /// again later.
    pub(crate) fn cannot_open(console: &mut Console<'_, '_>, at: usize, error: OpenError) {
        if has_outside_cause(&error.to_string()) {
            console.note(format_args!("{} cannot open: {error}", name(at)));
            console.record(Record::CannotOpen(at, error));
        } else {
            Self::give_up_directory(console, at, error.to_string());
        }
    }

    /// Starts a host with an empty directory, because it cannot use its data.
    fn give_up_directory(console: &mut Console<'_, '_>, at: usize, reason: String) {
        console.note(format_args!("{} reports: {reason}", name(at)));
        console.record(Record::GivingUp(at, reason));
        let directory = console.directory(at);
        // The checks first have to see the directory.
        console.signal(Operator::then(move |_, console| {
            if console.directory(at) == directory {
                console.totals().damaged += 1;
                console.totals().replaced += 1;
                console.empty_directory(at);
                console.correct_program(at);
            }
        }));
    }

    fn hand_over(console: &mut Console<'_, '_>, at: usize) {
        if let Some(host) = console.handle(at, FIRST).cloned() {
            console.call(at, ("hand over", 0), async move {
                host.hand_over().await;
                Operator::then(move |_, console| {
                    console.shut_down(at);
                })
            });
        }
    }
}

enum Procedure {
    /// "A majority of the nodes is permanently lost."
    Recovery(Box<Recovery>),
    /// A recovery has excluded these machines with these directories. They get empty ones at this
    /// time, unless they ask earlier.
    Recovered(BTreeMap<usize, u64>, Time),
    RestoreCluster(Box<Restore>),
    /// "You want a new cluster with the data of a backup", on this machine. These further groups
    /// still have to be restored, or only opened if a failed attempt has stored their backup.
    Restore(usize, BTreeMap<u64, (Option<Vec<u8>>, Sort)>),
    /// "Replace a lost directory", for this number of further hosts. The cluster has looked
    /// complete since this time.
    Replacement(usize, Option<Time>),
}
