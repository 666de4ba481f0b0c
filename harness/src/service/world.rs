//! The world holds the parts of a run together, and lets the time pass.
//!
//! One step lets one thing happen in the cluster. The world then passes the [`Signal`]s of the
//! cluster on: observations go to the checks, and results of calls to the operator. `random`,
//! `permanent_faults`, `disasters`, `network_paths`, `returning_hosts`, `late_hosts`, `name_reuse`
//! and `collisions` decide when clients call, faults begin and the operator gets tasks. `overlaps`
//! counts which of them meet. `offline_tasks` runs the programs that prepare a directory.

mod collisions;
pub(crate) mod copies;
mod disasters;
mod late_hosts;
mod name_reuse;
mod network_paths;
mod offline_tasks;
mod overlaps;
mod permanent_faults;
mod phases;
mod random;
mod readiness;
mod returning_hosts;

use almadia_host::Verification;

pub(crate) use self::collisions::collide;
pub(crate) use self::disasters::{begin_restore, stick_timers};
pub(crate) use self::name_reuse::split_off;
pub(crate) use self::offline_tasks::{Tool, recover, restore};
pub(crate) use self::phases::delay;
pub(crate) use self::random::run;
pub(crate) use self::returning_hosts::{check_set_aside, cut_off};
use super::background_clients;
use super::checks::{self, Checks, View};
use super::clients::Clients;
use super::cluster::{Cluster, Console, Signal};
use super::code::Code;
use super::faults::Faults;
use super::operator::Operator;
use super::pairs::Pairs;
use super::plan::Plan;
use super::record::Record;
use super::totals::Totals;
use super::units::{MILLISECOND, SECOND, Time};
use crate::Dice;

/// The time within which everything has to heal.
const HEALING_TIME: Time = 120 * SECOND;

pub(crate) struct World<'a> {
    pub(crate) plan: Plan,
    pub(crate) dice: Dice,
    pub(crate) cluster: Cluster<'a>,
    pub(crate) faults: Faults,
    pub(crate) operator: Operator,
    pub(crate) clients: Clients,
    pub(crate) checks: Checks,
    pub(crate) pairs: Pairs,
    /// The time at which the operator and the checks look at all hosts.
    pub(crate) next_look: Time,
    /// The time since which the cluster has been [whole](View::is_whole).
    whole_since: Option<Time>,
}

impl<'a> World<'a> {
    pub(crate) fn new(mut dice: Dice, plan: Plan, code: Code<'a>) -> Self {
        let mut own_dice = || Dice::new(dice.below(u64::MAX));
        Self {
            cluster: Cluster::new(own_dice(), plan.config.clone(), plan.machines, code),
            faults: Faults::new(own_dice(), plan.faults.clone()),
            operator: Operator::new(own_dice(), &plan),
            clients: Clients::new(own_dice()),
            checks: Checks::default(),
            pairs: Pairs::default(),
            next_look: 0,
            whole_since: None,
            plan,
            dice,
        }
    }

    pub(crate) const fn now(&self) -> Time {
        self.cluster.now
    }

    pub(crate) const fn view(&self) -> View<'_, 'a> {
        View {
            cluster: &self.cluster,
            faults: &self.faults,
            operator: &self.operator,
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut totals = self.cluster.totals_with_facts();
        totals.add(self.checks.totals);
        totals
    }

    /// Lets the operator do something.
    pub(crate) fn operate<T>(
        &mut self,
        action: impl FnOnce(&mut Operator, &mut Console<'_, '_>) -> T,
    ) -> T {
        let result = action(&mut self.operator, &mut Console::new(&mut self.cluster));
        self.settle();
        result
    }

    /// Lets the clients do something.
    pub(crate) fn use_clients(
        &mut self,
        action: impl FnOnce(&mut Clients, &Operator, &mut Console<'_, '_>),
    ) {
        action(
            &mut self.clients,
            &self.operator,
            &mut Console::new(&mut self.cluster),
        );
        self.settle();
    }

    pub(crate) fn check<T>(&mut self, check: impl FnOnce(&mut Checks, View<'_, '_>) -> T) -> T {
        check(
            &mut self.checks,
            View {
                cluster: &self.cluster,
                faults: &self.faults,
                operator: &self.operator,
            },
        )
    }

    pub(crate) fn write(&mut self, at: usize, group: u64, padding: u64) {
        self.use_clients(|clients, operator, console| {
            clients.write(operator, console, (at, group), padding)
        });
    }

    pub(crate) fn read(&mut self, at: usize, group: u64) {
        self.use_clients(|clients, operator, console| clients.read(operator, console, (at, group)));
    }

    pub(crate) fn is_calling(&self, kind: &str) -> bool {
        self.cluster.is_calling(kind)
    }

    pub(crate) fn any_member(&mut self) -> Option<usize> {
        self.operate(|operator, console| operator.any_member(console))
    }

    /// Lets this time pass.
    pub(crate) fn pass(&mut self, duration: Time) {
        let end = self.now() + duration;
        self.settle();
        while self.step(end) {}
    }

    /// Lets the next thing happen, unless this is after the time `end`. Returns false if the world
    /// has reached `end`.
    pub(crate) fn step(&mut self, end: Time) -> bool {
        if !self.cluster.step(end.min(self.next_look)) {
            if end < self.next_look {
                return false;
            }
            self.next_look = self.now() + 250 * MILLISECOND;
            self.look();
        }
        self.settle();
        true
    }

    pub(crate) fn look(&mut self) {
        self.cluster.repair();
        self.check(|checks, view| checks.look(view));
        self.operate(Operator::look);
        if self.plan.has_fixed_rate_clients
            && (self.cluster.is_in_fault_phase || self.operator.is_busy())
        {
            self.use_clients(Clients::call_something);
        }
        if self.cluster.config.has_background_clients {
            self.operate(|operator, console| background_clients::start(operator, console));
        }
        self.whole_since = self
            .view()
            .is_whole()
            .then(|| self.whole_since.unwrap_or(self.now()));
        self.count_pairs();
    }

    /// Passes on the signals and the events of the network.
    pub(crate) fn settle(&mut self) {
        while let Some(signal) = self.cluster.signals.pop_front() {
            match signal {
                Signal::Record(Record::Called(kind, group)) => self.count_pairs_of(kind, group),
                Signal::Record(Record::Wiped) => {
                    self.whole_since = None;
                    self.faults.drop_old_copy();
                    self.check(|checks, view| checks.process(view, Record::Wiped));
                }
                Signal::Record(record) => self.check(|checks, view| checks.process(view, record)),
                Signal::Then(then) => {
                    then(&mut self.operator, &mut Console::new(&mut self.cluster))
                }
                Signal::OfflineTask(at, task) => offline_tasks::run(self, at, task),
                Signal::Nothing => {}
            }
        }
        self.cluster.settle_network();
    }

    /// Lets time pass until the condition holds.
    pub(crate) fn wait_until(
        &mut self,
        failure: &str,
        limit: Time,
        condition: impl Fn(&Self) -> bool,
    ) {
        let limit = self.now() + limit;
        self.settle();
        while !condition(self) {
            assert!(
                self.now() < limit,
                "{failure}{}",
                checks::describe(self.view())
            );
            self.pass(SECOND / 10);
        }
    }

    pub(crate) fn wait_for_calls(&mut self, kind: &str) {
        self.wait_until(
            &format!("`{kind}` does not return"),
            HEALING_TIME,
            |world| !world.is_calling(kind),
        );
    }

    /// Compares the states through a call, and returns its result.
    pub(crate) fn try_to_verify(&mut self, at: usize, group: u64) -> Option<Verification> {
        self.checks.hosts.last_verification = None;
        self.operate(|_, console| Operator::verify(console, at, group));
        self.wait_until("`verify` does not return", 30 * SECOND, |it| {
            !it.is_calling("verify")
        });
        self.checks.hosts.last_verification.take()
    }

    /// Lets time pass until `remaining` names nothing.
    fn wait_for_end(&mut self, failure: &str, remaining: impl Fn(&Self) -> Option<String>) {
        let limit = self.now() + HEALING_TIME;
        while let Some(remaining) = remaining(self) {
            assert!(
                self.now() < limit,
                "{failure}: {remaining}{}",
                checks::describe(self.view())
            );
            self.pass(SECOND / 4);
        }
    }

    /// Lets the operator do everything at once from now on, and ask for reports.
    fn end_operator_delays(&mut self) {
        let (now, operator) = (self.now(), &mut self.operator);
        (operator.reacts_slowly, operator.opens_groups_late) = (false, false);
        operator.placed.report_period = Some(SECOND / 2);
        operator.placed.expire_report(now);
        self.clients.forget_keys();
    }

    /// Ends the faults, and waits until everything has healed. Sends no further writes, and
    /// restarts no host that works.
    pub(crate) fn heal(&mut self) {
        self.faults.end_all(&mut self.cluster);
        self.end_operator_delays();
        self.settle();
        self.wait_for_end("the cluster does not heal", |world| {
            checks::find_unhealed(world.view())
                .or_else(|| checks::find_unsettled(world.view(), &world.checks.replicas))
        });
        self.operator.placed.report_period = None;
        self.check(|checks, view| {
            checks.check_history(view);
            checks.check_refused(view);
            view.operator
                .group_ids()
                .into_iter()
                .for_each(|it| checks::check_states(view, it));
            if let Some(report) = view.operator.placed.current_report() {
                checks::check_rest(view, checks, report);
            }
        });
        self.read_changed_groups();
        self.end_excuses();
    }

    /// From now on, no earlier fault or call explains an error.
    fn end_excuses(&mut self) {
        (self.cluster.healed_at, self.faults.has_struck) = (self.now(), false);
        self.check(Checks::note_healing);
        self.operator.removed_lately.clear();
        self.operator.placed.forget_calls();
    }

    /// Reads the groups that may have moved, or gone back.
    fn read_changed_groups(&mut self) {
        let placed = &self.operator.placed;
        let known = placed
            .known
            .iter()
            .filter(|it| !placed.doomed.contains(&it.1.name));
        let mut groups: Vec<u64> = known.map(|it| *it.0).collect();
        let mut facts = self.cluster.history.lock();
        groups.extend(
            self.operator
                .group_ids()
                .into_iter()
                .filter(|&it| facts.group(it).is_recovered()),
        );
        groups
            .iter()
            .for_each(|&it| facts.group(it).end_recoveries());
        drop(facts);
        if let Some(&at) = self.operator.members.first() {
            groups.into_iter().for_each(|group| self.read(at, group));
            self.wait_for_calls("read");
        }
        // No client reads a group whose creation has ended with its host, or whose deletion has
        // begun.
        let (placed, mut facts) = (&self.operator.placed, self.cluster.history.lock());
        let is_doomed = |id: &u64| {
            placed
                .known
                .get(id)
                .is_some_and(|it| placed.doomed.contains(&it.name))
        };
        let mut unread = facts.ids();
        unread.retain(|it| self.operator.sort_of(*it).is_none() || is_doomed(it));
        for group in unread {
            facts.group(group).skip_outcome();
        }
    }
}
