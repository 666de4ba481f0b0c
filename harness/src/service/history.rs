//! The facts on which all hosts must agree: the commands of each group in their order, and their
//! results.
//!
//! A state is a [`Point`] in this order. The calls are linearizable if each write has one position,
//! and if no call sees less than a call that had ended before it began.
//!
//! Only a recovery or a restore may take a group back. Its order then gets a second branch, which
//! must begin with all commands that the remaining disks could supply.

mod isolation;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia_host::host_engine::{CheckKind, IsSame, NOTHING, REFUSED};
use almadia_host::{Cursor, EffectId, GroupInfo};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::isolation::Transaction;

/// The advice for the author of a state machine, which is shown if two hosts differ.
pub(crate) const ADVICE: &str = "`apply` must depend only on the state and the command, and `snapshot` must contain the whole state. \
    Common causes are the time, random numbers, the order of a `HashMap`, NaN, and a forgotten or skipped field";

/// The record that all state machines of a run share.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<Facts>>);

#[derive(Default)]
pub(crate) struct Facts {
    groups: BTreeMap<u64, Order>,
    /// The placed groups in the backup from which the cluster was restored, by their names. They
    /// get new ids.
    pub(crate) saved: BTreeMap<String, Order>,
    /// The first violation. The host catches the panics of state machines, so the checks have to
    /// report it.
    pub(crate) violation: Option<String>,
    /// The calls of kinds that the checks have not seen yet.
    pub(crate) kind_calls: Vec<KindCall>,
    /// The number of snapshots that state machines have restored.
    pub(crate) restores: u64,
    /// For services: the way to compare their data, and whether their programs have different
    /// versions.
    pub(crate) comparison: Option<(IsSame, bool)>,
    /// The results that the old program of an upgrade has encoded.
    pub(crate) old_results: BTreeSet<Bytes>,
    /// For services: the descriptions of the commands by their numbers, and the extremes of the
    /// timestamps.
    pub(crate) texts: BTreeMap<u64, String>,
    pub(crate) latest_time: u64,
    pub(crate) lowest_version: Option<u32>,
    /// For placed services of a user: the last state of each group, for the old and for the new
    /// program.
    pub(crate) states: BTreeMap<(u64, bool), Box<dyn Any + Send>>,
    pub(crate) has_undeclared_upgrade: bool,
    /// The numbers of the commands of splits.
    pub(crate) splitting: BTreeSet<u64>,
    /// The number of timers that have fired.
    pub(crate) timers_fired: u64,
    /// The id of the command of each effect that a handler has received.
    pub(crate) effects: BTreeMap<EffectId, u64>,
    /// The number of the answers of all watches.
    pub(crate) answers: u64,
    /// What the subscribers have stored, by the name of the group and the filter.
    pub(crate) bookmarks: BTreeMap<(String, u64), Bookmark>,
    pub(crate) events: u64,
    pub(crate) ended_feeds: u64,
    /// The group of each fenced write and the state from which it was computed, by its number.
    pub(crate) fenced: BTreeMap<u64, (u64, Point)>,
    /// Those of them that a recovered group has refused.
    refused: BTreeSet<u64>,
    /// The state from which each fenced split was planned, by the number of the command for the
    /// parent.
    pub(crate) fenced_splits: BTreeMap<u64, Point>,
    /// The transactions that leaders evaluate, by their numbers.
    pub(crate) transactions: BTreeMap<u64, Transaction>,
    /// For the engine of a user: the checksum of each state, by the hash of its commands.
    pub(crate) contents: BTreeMap<u64, u32>,
    /// The number of replicas that have begun with a local snapshot.
    pub(crate) links: u64,
}

/// A state of a group: the number of its commands, and a hash of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) count: u64,
    pub(crate) hash: u64,
}

/// A command that at least one host has applied.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// 0 if the leader has added the command by itself.
    pub(crate) number: u64,
    /// The index of its entry.
    pub(crate) index: u64,
    pub(crate) after: Point,
    result: Bytes,
}

#[derive(Clone, Debug, Default)]
struct Branch {
    /// The first state. Only that of a copy contains commands.
    base: Point,
    steps: Vec<Step>,
    /// The position of each command in `steps`, by its number.
    positions: BTreeMap<u64, usize>,
}

/// The commands that the remaining disks could supply when a recovery or a restore began.
#[derive(Clone, Debug)]
pub(crate) struct Floor {
    pub(crate) count: u64,
    /// The description of the disk that had them.
    pub(crate) holder: String,
    /// Its directory, unless it is a backup.
    pub(crate) directory: Option<u64>,
}

#[derive(Clone, Debug)]
struct Recovery {
    floor: Floor,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Running,
    Returned,
    Refused,
}

/// What a call knows at its beginning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Before {
    pub(crate) seen: Point,
    /// The number of commands that a split has promised.
    least: u64,
    /// The numbers of the recoveries whose outcome calls had seen, and of all recoveries.
    closed: usize,
    begun: usize,
    /// Whether no recovery was running.
    pub(crate) is_settled: bool,
}

/// The commands of one group.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    branches: Vec<Branch>,
    /// The latest state that the calls that have ended have seen.
    seen: Point,
    least: u64,
    recoveries: Vec<Recovery>,
    closed: usize,
    /// The number of the recoveries after which the cluster has healed.
    healed: usize,
    /// The length of the longest branch when the cluster has healed after the last of them.
    healed_length: u64,
    /// The end of a branch that the last recovery has truncated, as long as no further command has
    /// begun a new one.
    dropped_tip: Option<Point>,
    pub(crate) is_service: bool,
    /// Whether the group begins with a copy of another one, and the number of commands in this
    /// copy.
    pub(crate) is_copy: bool,
    pub(crate) inherited: Option<u64>,
    /// The states before the first one of a copy. A call can begin at such a state, because two
    /// copies may apply the same timer.
    earlier_bases: Vec<Point>,
}

impl Default for Order {
    fn default() -> Self {
        Self {
            branches: vec![Branch::default()],
            seen: Point::default(),
            least: 0,
            recoveries: Vec::new(),
            closed: 0,
            healed: 0,
            healed_length: 0,
            dropped_tip: None,
            is_service: false,
            is_copy: false,
            inherited: None,
            earlier_bases: Vec::new(),
        }
    }
}

impl History {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Point {
    /// Returns the state after a command with these properties.
    pub(crate) fn after(self, command: [u64; 3]) -> Self {
        let mix = |hash: u64, it: u64| {
            (hash ^ it)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .rotate_left(29)
        };
        Self {
            count: self.count + 1,
            hash: command.into_iter().fold(self.hash, mix),
        }
    }
}

impl Floor {
    pub(crate) fn missing(&self, count: u64) -> String {
        format!(
            "acknowledged writes are missing: the group continues with {count} commands, but {} had {}",
            self.holder, self.count
        )
    }
}

impl Branch {
    fn tip(&self) -> Point {
        self.steps.last().map_or(self.base, |it| it.after)
    }

    /// Returns the command that follows this number of commands.
    fn step(&self, count: u64) -> Option<&Step> {
        self.steps.get(count.checked_sub(self.base.count)? as usize)
    }

    fn has(&self, point: Point) -> bool {
        point == self.base
            || point.count > 0
                && self
                    .step(point.count - 1)
                    .is_some_and(|it| it.after == point)
    }
}

impl Facts {
    pub(crate) fn group(&mut self, id: u64) -> &mut Order {
        self.groups.entry(id).or_default()
    }

    /// Forgets a group that no disk has any more. A new cluster can use its id again.
    pub(crate) fn forget(&mut self, id: u64) {
        self.groups.remove(&id);
    }

    /// Lets a placed group continue the commands of the saved group with its name, if there is one.
    pub(crate) fn inherit(&mut self, id: u64, name: &str) {
        if let Some(order) = self
            .saved
            .get(name)
            .filter(|_| self.groups.get(&id).is_none_or(|it| !it.is_recovered()))
        {
            self.groups.insert(id, order.clone());
        }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.groups.keys().copied().collect()
    }

    pub(crate) fn violate(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    /// Returns whether a copy has reached this state with an entry in its backup. The copy then
    /// begins with this state at the earliest.
    pub(crate) fn inherits(&mut self, group: u64, point: Point) -> bool {
        let order = self.group(group);
        let first = &order.branches[0];
        let (is_later, is_unused) = (point.count > first.base.count, first.steps.is_empty());
        let has_it = |it: &Order| it.branches.iter().any(|it| it.has(point));
        let inherits = order.is_copy
            && (is_unused || !is_later)
            && self.groups.iter().any(|it| *it.0 != group && has_it(it.1));
        if inherits && is_later {
            self.group(group).begin_with(point);
        }
        inherits
    }

    /// Records that a host has applied a command between two states.
    pub(crate) fn applied(
        &mut self,
        group: u64,
        [before, after]: [Point; 2],
        (number, index): (u64, u64),
        result: &Bytes,
    ) {
        let is_refused = self.group(group).is_service && result.first() == Some(&REFUSED);
        if is_refused && self.splitting.contains(&number) {
            self.violate(format!(
                "group {group} has split without applying its command"
            ));
        }
        if self.inherits(group, after) {
            return;
        }
        self.check_fence(group, number, before);
        let known = self.group(group).branches.iter().find(|it| it.has(after));
        let violation = match known
            .and_then(|it| it.step(before.count))
            .map(|it| it.result.clone())
        {
            Some(first) if self.is_same(group, CheckKind::Results, &first, result) => return,
            Some(_) => format!("two hosts have different results for the same command. {ADVICE}"),
            None => match self.group(group).extend(
                before,
                Step {
                    number,
                    index,
                    after,
                    result: result.clone(),
                },
            ) {
                Ok(()) => return self.timers_fired += u64::from(number == 0 && result != NOTHING),
                Err(violation) => violation,
            },
        };
        let commands = self.last_commands(group, after.count);
        self.violate(format!("group {group}: {violation}{commands}"));
    }

    pub(crate) fn is_same(
        &self,
        group: u64,
        evidence: CheckKind,
        first: &[u8],
        second: &[u8],
    ) -> bool {
        let is_service = || self.groups.get(&group).is_some_and(|it| it.is_service);
        let comparison = || self.comparison.as_ref().filter(|_| is_service());
        first == second
            || comparison().is_some_and(|(is_same, flag)| {
                // The comparison expects the bytes of the new program first, so it can be wrong
                // about those of the old one.
                let agrees = |own, other| is_same(evidence, own, other, *flag) != Some(false);
                agrees(first, second) || self.old_results.contains(first) && agrees(second, first)
            })
    }

    /// Describes the last commands of a service among the first `count` ones.
    pub(crate) fn last_commands(&self, group: u64, count: u64) -> String {
        let Some(order) = self.groups.get(&group).filter(|it| it.is_service) else {
            return String::new();
        };
        let steps = &order.current().steps;
        let steps = &steps[..steps.partition_point(|it| it.after.count <= count)];
        let text = |it: &Step| {
            self.texts.get(&it.number).map_or(
                "a timer, the first state, or the rise of the version",
                String::as_str,
            )
        };
        let lines: Vec<&str> = steps[steps.len().saturating_sub(8)..]
            .iter()
            .map(text)
            .collect();
        format!("\n\nThe last commands:\n  {}", lines.join("\n  "))
    }

    /// Checks a write that has returned.
    pub(crate) fn check_write(&mut self, group: u64, number: u64, result: &[u8], before: Before) {
        let steps: Vec<Step> = self.group(group).steps_of(number).cloned().collect();
        assert!(
            !steps.is_empty(),
            "a write has returned, but no host has applied it"
        );
        let is_right = |it: &&Step| self.is_same(group, CheckKind::Results, &it.result, result);
        // A write that was repeated after a recovery is on several branches.
        let step = steps
            .iter()
            .rfind(is_right)
            .expect("a caller received a wrong result");
        let order = self.group(group);
        let is_later = step.after != before.seen
            && step.after.count > before.least
            && order.follows(step.after, before.seen);
        let failure = "a write was applied before a call that had already ended";
        if let Err(failure) =
            order.observe(before, step.after, is_later.then_some(()).ok_or(failure))
        {
            panic!("group {group}: {failure}");
        }
    }

    /// Checks a read that has found this state.
    pub(crate) fn check_read(&mut self, group: u64, point: Point, before: Before) {
        let order = self.group(group);
        let is_later =
            (order.follows(point, before.seen) && point.count >= before.least).then_some(());
        if let Err(failure) = order.observe(
            before,
            point,
            is_later.ok_or("a read returned an old state"),
        ) {
            panic!("group {group}: {failure}");
        }
    }
}

impl Order {
    /// Returns the branch that the calls have seen.
    fn current(&self) -> &Branch {
        let seen = self.branches.iter().rfind(|it| it.has(self.seen));
        seen.unwrap_or(&self.branches[0])
    }

    /// Returns the first state of the current branch, and its commands.
    pub(crate) fn steps(&self) -> (Point, &[Step]) {
        let branch = self.current();
        let is_truncated = self.dropped_tip == Some(branch.tip());
        let is_kept = |it: &Step| !is_truncated || it.after.count <= self.seen.count;
        (
            branch.base,
            &branch.steps[..branch.steps.partition_point(is_kept)],
        )
    }

    /// Returns the number of commands that at least one host has applied.
    pub(crate) fn len(&self) -> u64 {
        self.current().tip().count
    }

    /// Returns the number of the commands in the longest branch.
    pub(crate) fn longest(&self) -> u64 {
        let tips = self.branches.iter().map(|it| it.tip().count);
        tips.fold(0, u64::max)
    }

    /// Returns the commands of this group that have led to a state.
    pub(crate) fn steps_until(&self, point: Point) -> Option<&[Step]> {
        let branch = self.branches.iter().rfind(|it| it.has(point))?;
        Some(&branch.steps[..(point.count - branch.base.count) as usize])
    }

    fn steps_of(&self, number: u64) -> impl DoubleEndedIterator<Item = &Step> {
        self.branches
            .iter()
            .filter_map(move |it| Some(&it.steps[*it.positions.get(&number)?]))
    }

    pub(crate) fn result(&self, number: u64) -> Option<Bytes> {
        Some(self.steps_of(number).next_back()?.result.clone())
    }

    /// Returns the state after a command.
    pub(crate) fn after(&self, number: u64) -> Option<Point> {
        Some(self.steps_of(number).next_back()?.after)
    }

    /// Returns whether a state contains a command.
    pub(crate) fn contains(&self, state: Point, number: u64) -> bool {
        self.steps_of(number)
            .any(|it| self.follows(state, it.after))
    }

    /// Returns whether a command was applied. If it `may_be_dropped` by a recovery, only the state
    /// that calls have seen counts.
    pub(crate) fn has_applied(&self, number: u64, may_be_dropped: bool) -> bool {
        match may_be_dropped {
            true => self.contains(self.seen, number),
            false => self.after(number).is_some(),
        }
    }

    /// Records that a replica has loaded a state. The first one is the copy.
    pub(crate) fn loaded(&mut self, point: Point) {
        if self.is_copy && self.inherited.is_none() {
            self.begin_with(point);
        }
    }

    fn begin_with(&mut self, point: Point) {
        self.earlier_bases.push(self.branches[0].base);
        (self.inherited, self.seen, self.branches[0].base) = (Some(point.count), point, point);
    }

    pub(crate) fn follows(&self, later: Point, earlier: Point) -> bool {
        let is_before_all = earlier.count == 0 || self.earlier_bases.contains(&earlier);
        let has_both = |it: &Branch| it.has(later) && (is_before_all || it.has(earlier));
        later == earlier || earlier.count <= later.count && self.branches.iter().any(has_both)
    }

    fn extend(&mut self, before: Point, step: Step) -> Result<(), String> {
        let count = before.count;
        if self.branches.iter().all(|it| it.tip() != before) {
            let parent = self.branches.iter().find(|it| it.has(before));
            let parent = parent.ok_or_else(|| {
                format!("a state contains {count} commands that were never applied")
            })?;
            // The first command after a recovery can come after the healing, and so can the restore
            // of a replica that was set aside.
            let floor = self.lowest_floor(if count <= self.healed_length {
                0
            } else {
                self.healed
            });
            let floor = floor.ok_or_else(|| {
                format!("two hosts have applied different commands after {count} others")
            })?;
            if count < floor.count {
                return Err(floor.missing(count));
            }
            let mut branch = parent.clone();
            let length = (count - branch.base.count) as usize;
            branch.steps.truncate(length);
            branch.positions.retain(|_, it| *it < length);
            self.branches.push(branch);
        }
        let branch = self
            .branches
            .iter_mut()
            .find(|it| it.tip() == before)
            .expect("it was added");
        if step.number != 0
            && branch
                .positions
                .insert(step.number, branch.steps.len())
                .is_some()
        {
            return Err(format!("command {} was applied twice", step.number));
        }
        branch.steps.push(step);
        Ok(())
    }

    pub(crate) fn before(&self) -> Before {
        let last = self
            .recoveries
            .iter()
            .rfind(|it| it.stage != Stage::Refused);
        Before {
            seen: self.seen,
            least: self.least,
            closed: self.closed,
            begun: self.recoveries.len(),
            is_settled: last.is_none_or(|it| it.stage == Stage::Returned),
        }
    }

    /// Returns the floors of the recoveries from this one on.
    fn floors(&self, first: usize) -> impl Iterator<Item = &Floor> {
        let recoveries = self.recoveries.iter().skip(first);
        recoveries
            .filter(|it| it.stage != Stage::Refused)
            .map(|it| &it.floor)
    }

    fn lowest_floor(&self, first: usize) -> Option<&Floor> {
        self.floors(first).min_by_key(|it| it.count)
    }

    /// Returns what the group must continue with, if no call has seen the outcome of its last
    /// recovery yet.
    pub(crate) fn open_floor(&self) -> Option<&Floor> {
        self.floors(self.closed).max_by_key(|it| it.count)
    }

    /// Records that a call has seen a state. `order` is an error if this state lacks something that
    /// earlier calls had seen.
    fn observe(
        &mut self,
        before: Before,
        point: Point,
        order: Result<(), &str>,
    ) -> Result<(), String> {
        let is_first_after = before.is_settled
            && (before.closed, before.begun) == (self.closed, self.recoveries.len());
        if let Some(floor) = self.open_floor().filter(|_| is_first_after) {
            if point.count < floor.count {
                return Err(floor.missing(point.count));
            }
            (self.closed, self.seen, self.least) = (self.recoveries.len(), point, 0);
            self.dropped_tip = Some(self.current().tip());
            return Ok(());
        }
        match (order, self.lowest_floor(before.closed)) {
            (Err(failure), None) => return Err(failure.to_owned()),
            (Err(_), Some(floor)) if point.count < floor.count => {
                return Err(floor.missing(point.count));
            }
            _ => {}
        }
        if before.closed == self.closed && self.follows(point, self.seen) {
            self.seen = point;
        }
        Ok(())
    }

    /// Records that later calls have to see this state.
    pub(crate) fn require(&mut self, point: Point) {
        if self.follows(point, self.seen) {
            self.seen = point;
        }
    }

    /// Records that later calls have to see this number of commands. No host may have applied them
    /// yet.
    pub(crate) fn require_count(&mut self, count: u64) {
        self.least = count;
    }

    /// Lets the group go back, but not below the floor.
    pub(crate) fn begin_recovery(&mut self, floor: Floor) {
        self.recoveries.push(Recovery {
            floor,
            stage: Stage::Running,
        });
    }

    /// Lowers the floors that no call has seen yet to `count`, unless their directories remain.
    pub(crate) fn forget_floors(&mut self, count: u64, remains: impl Fn(u64) -> bool) {
        let floors = self
            .recoveries
            .iter_mut()
            .skip(self.closed)
            .map(|it| &mut it.floor);
        for floor in floors.filter(|it| !it.directory.is_some_and(&remains)) {
            floor.count = floor.count.min(count);
        }
    }

    /// Gives up the floor of the running recovery, because further hosts are lost. Another one has
    /// to begin.
    pub(crate) fn lower_recovery(&mut self) {
        if let Some(last) = self
            .recoveries
            .last_mut()
            .filter(|it| it.stage == Stage::Running)
        {
            (last.floor.count, last.stage) = (0, Stage::Returned);
        }
    }

    /// Records the end of the last recovery. `is_refused` is true if it has certainly changed
    /// nothing.
    pub(crate) fn end_recovery(&mut self, is_refused: bool) {
        if let Some(last) = self
            .recoveries
            .last_mut()
            .filter(|it| it.stage == Stage::Running)
        {
            last.stage = if is_refused {
                Stage::Refused
            } else {
                Stage::Returned
            };
        }
    }

    /// Ends all recoveries whose calls have ended with their hosts.
    pub(crate) fn end_recoveries(&mut self) {
        let running = self
            .recoveries
            .iter_mut()
            .filter(|it| it.stage == Stage::Running);
        running.for_each(|it| it.stage = Stage::Returned);
    }

    /// Ends the wait for a call that shows the outcome of the recoveries. A later loss then has a
    /// floor of its own.
    pub(crate) fn close_recoveries(&mut self) {
        if self.open_floor().is_some() {
            self.least = 0;
        }
        self.closed = self.recoveries.len();
    }

    /// Like [`close_recoveries`](Self::close_recoveries), if the group may continue. Later calls
    /// then have to see only the floor.
    pub(crate) fn skip_outcome(&mut self) {
        let floor = self.lowest_floor(self.closed).map(|it| it.count);
        if let Some(floor) = floor.filter(|&it| it < self.seen.count) {
            let branch = self.current();
            let last = floor.checked_sub(1).and_then(|it| branch.step(it));
            self.seen = last.map_or(branch.base, |it| it.after);
        }
        self.close_recoveries();
    }

    /// Returns the number of commands that a call has to see. Only a recovery that overlaps the
    /// call lowers it.
    pub(crate) fn least_for(&self, before: Before) -> u64 {
        self.floors(before.closed)
            .map(|it| it.count)
            .fold(before.seen.count, u64::min)
    }

    /// Returns whether the group may have gone back since the cluster has last healed.
    pub(crate) fn is_recovering(&self) -> bool {
        self.lowest_floor(self.healed).is_some()
    }

    /// Returns whether no remaining disk had a command of the group in such a recovery.
    pub(crate) fn may_lack_copy(&self) -> bool {
        self.lowest_floor(self.healed)
            .is_some_and(|it| it.count == 0)
    }

    pub(crate) fn heal(&mut self) {
        if self.is_recovering() {
            self.healed_length = self.longest();
        }
        self.healed = self.recoveries.len();
    }

    /// Returns the number of the recoveries after which the cluster has healed.
    pub(crate) const fn settled_recoveries(&self) -> usize {
        self.healed
    }

    pub(crate) fn is_recovered_since(&self, settled: usize) -> bool {
        self.lowest_floor(settled).is_some()
    }

    /// Returns whether a recovery or a restore has begun, even one that was refused.
    pub(crate) fn has_seen_recovery(&self) -> bool {
        !self.recoveries.is_empty()
    }

    /// Returns whether the group may have gone back at some time.
    pub(crate) fn is_recovered(&self) -> bool {
        self.lowest_floor(0).is_some()
    }
}

/// A call of a kind.
pub(crate) struct KindCall {
    pub(crate) machine: usize,
    pub(crate) directory: u64,
    pub(crate) group: GroupInfo,
    pub(crate) is_removal: bool,
}

/// What a subscriber has stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bookmark {
    pub(super) group: u64,
    pub(super) cursor: Cursor,
    /// The last event, or the state of the first query.
    pub(super) last: Change,
}

/// The state after a command, and the number of the later events of this command.
pub(crate) type Change = (Point, u64);
