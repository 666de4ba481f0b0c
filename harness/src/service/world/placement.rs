//! Runs with learners, zones and placed groups.
//!
//! * `workshop` opens and removes the state machines of the kinds, and `invariants` checks each replica as it comes and goes.
//! * `calls` uses and manages the groups, and `rest` checks where they end up.
//! * `promises` contains the runs with a fixed course, and `large` the loss of a zone in a large cluster.

mod calls;
mod invariants;
mod large;
mod promises;
mod rest;
mod workshop;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use almadia_host::{HostBuilder, Placement, PlacementReport};

use self::calls::{Known, SplitCall};
use self::invariants::Watch;
use self::workshop::Shared;
use super::clients::Outcome;
use super::{FIRST, Machine, World, name};
use crate::service::network::{MILLISECOND, Network, SECOND, Time};

const MAX_HOSTS: usize = 9;

#[derive(Default)]
pub(super) struct Placing {
    /// `None` in a run without placement.
    shared: Option<Arc<Shared>>,
    zones: usize,
    repair_after: Time,
    max_moves: usize,
    /// The lowest and the highest number of replicas in a policy.
    replicas: (usize, usize),
    /// The groups whose creation has returned, by their ids.
    known: BTreeMap<u64, Known>,
    /// The names for which a deletion has begun, and those for which it has returned.
    doomed: BTreeSet<String>,
    deleted: BTreeSet<String>,
    splits: Vec<SplitCall>,
    /// The group on all hosts for which an adoption has begun.
    pub(super) adopting: Option<u64>,
    watch: Watch,
    last_report: Option<PlacementReport>,
}

impl Placing {
    pub(super) const fn is_on(&self) -> bool {
        self.shared.is_some()
    }

    fn zone(&self, at: usize) -> String {
        (at % self.zones).to_string()
    }

    pub(super) fn adjust(&self, at: usize, builder: HostBuilder) -> HostBuilder {
        match self.is_on() {
            true => builder
                .zone(self.zone(at))
                .repair_after(Duration::from_micros(self.repair_after))
                .max_moves(self.max_moves),
            false => builder,
        }
    }
}

impl<const DISK: bool> World<'_, DISK> {
    /// Replaces the machines of a new world. The first `hosts` ones will form the cluster.
    fn prepare_placement(
        &mut self,
        hosts: usize,
        machines: usize,
        replicas: RangeInclusive<usize>,
    ) {
        self.machines = (0..machines)
            .map(|at| Machine::new(at, at < hosts, 980 + self.dice.below(41)))
            .collect();
        self.network = Network::new(machines, self.network.latency);
        (self.members, self.climate.listed, self.counter) =
            ((0..hosts).collect(), hosts, machines as u64 + 1);
        self.placing = Placing {
            shared: Some(Shared::new(&self.history)),
            zones: 3,
            repair_after: 3 * SECOND,
            max_moves: 16,
            replicas: replicas.into_inner(),
            ..Placing::default()
        };
    }

    /// Forms the cluster, and enables placement. All members after the first `voters` become learners.
    fn begin_placement(&mut self, voters: usize) {
        self.wait_until("the cluster does not form", 30 * SECOND, |world| {
            world.leader().is_some()
        });
        // This host may not have heard all members yet.
        while self.complete(0, |it| async move { it.enable().await })
            == Err(almadia_host::PlacementError::NeedsUpgrade)
        {
            self.pass(SECOND / 10);
        }
        for at in voters..self.members.len() {
            let host = self.handle(0, FIRST).cloned().expect("the host runs");
            self.learners.insert(at);
            self.ask(
                0,
                "demote",
                |_| async move { host.demote_member(name(at)).await },
                |_, result| result.expect("a voter is demoted"),
            );
        }
    }

    fn wait_for_calls(&mut self, kind: &str) {
        self.wait_until(
            &format!("`{kind}` does not return"),
            120 * SECOND,
            |world| !world.is_calling(kind),
        );
    }

    /// Begins a call on a machine. `then` receives its result, unless the host ends first.
    fn ask<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        at: usize,
        what: &'static str,
        call: impl FnOnce(Placement) -> F,
        then: impl FnOnce(&mut World<'_, DISK>, T) + 'static,
    ) {
        if let Some(call) = self.handle(at, FIRST).map(|it| call(it.placement())) {
            self.call(at, (what, 0), async move {
                let result = call.await;
                Outcome::Then(Box::new(|world| then(world, result)))
            });
        }
    }

    /// Makes a call on a running host, and lets the time pass until it returns.
    fn complete<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        at: usize,
        call: impl FnOnce(Placement) -> F,
    ) -> T {
        let (result, limit) = (Rc::new(Cell::new(None)), self.now + 120 * SECOND);
        let slot = Rc::clone(&result);
        self.ask(at, "complete", call, move |_, it| slot.set(Some(it)));
        loop {
            match result.take() {
                Some(result) => return result,
                None => assert!(
                    self.step(limit),
                    "a call on {} does not return\n{}",
                    name(at),
                    self.describe()
                ),
            }
        }
    }

    pub(in crate::service) fn run_placement(&mut self) {
        let hosts = [1, 2, 3, 3, 3, 3, 4, 4, 4, 4, 4, 5, 5, 5, 6, 8][self.dice.position(16)];
        // Only groups with at least three replicas can bear losses.
        let least = if hosts >= 3 && self.dice.chance(600) {
            3
        } else {
            1
        };
        let most = (3 + self.dice.position(5) / 2).min(hosts);
        self.prepare_placement(hosts, MAX_HOSTS.min(hosts + 2), least..=most);
        self.placing.zones = [1, 2, 3, 3][self.dice.position(4)];
        // With the shortest time, the planner takes many running hosts for lost.
        self.placing.repair_after = [1, 2, 4][self.dice.position(3)] * SECOND;
        self.placing.max_moves = [1, 2, 16][self.dice.position(3)];
        self.climate.snapshot_padding = self.climate.snapshot_padding.min(12 << 10);
        if self.dice.chance(200) {
            self.lower_limits();
        }
        if self.dice.chance(200) {
            self.create_group();
        }
        let voters = [3, 3, 5][self.dice.position(3)];
        self.begin_placement(voters);
        (0..=self.dice.below(3)).for_each(|_| self.create_something(0));
        self.wait_for_calls("create");
        self.wait_for_calls("demote");
        self.placement_storm(5 * SECOND);
        self.come_to_rest();
    }

    fn placement_storm(&mut self, duration: Time) {
        (self.is_stormy, self.is_patient) = (true, true);
        let (end, fault_chance) = (self.now + duration, [20, 50, 120][self.dice.position(3)]);
        while self.now < end {
            let pause = self.dice.below(200 * MILLISECOND);
            self.pass(pause);
            self.call_placed();
            match self.dice.below(30) {
                0..7 => self.manage_placed(),
                7..11 if self.whole_since.is_some() && self.is_whole() => self.change_hosts(),
                11 | 12 => self.call_something(),
                _ => {}
            }
            if self.dice.chance(2 * fault_chance) {
                self.break_placement();
            }
        }
    }

    fn break_placement(&mut self) {
        let (at, until) = (
            self.dice.position(self.machines.len()),
            self.now + self.dice.below(6 * SECOND),
        );
        let breakdown = Arc::clone(&self.machines[at].breakdown);
        let (flag, fault) = match self.dice.below(16) {
            0 => {
                self.totals.nearly_full += 1;
                (&breakdown.is_nearly_full, "is nearly full")
            }
            1 => (&breakdown.kinds, "cannot open or remove state machines"),
            2 => {
                self.totals.panics += 1;
                (&breakdown.apply_panic, "has a state machine that panics")
            }
            _ => return self.break_something(),
        };
        flag.store(true, Relaxed);
        self.machines[at].broken_until = until;
        self.note(format_args!(
            "{} {fault}, until {:.3} s",
            name(at),
            until as f64 / SECOND as f64
        ));
    }

    fn change_hosts(&mut self) {
        let Some(at) = self.any_member() else {
            return;
        };
        let unused = self.machines.iter().position(|it| it.starts_at.is_none());
        let (is_learner, voters) = (
            self.learners.contains(&at),
            self.members.len() - self.learners.len(),
        );
        let may_lose = (is_learner || voters > 2) && self.can_bear_loss();
        match (self.dice.below(7), unused) {
            (0 | 1, Some(new)) => {
                let is_learner = self.dice.chance(500);
                self.begin_role(new, is_learner);
            }
            (2, _) if is_learner || voters > 1 => {
                self.totals.roles_changed += 1;
                self.begin_role(at, !is_learner);
            }
            (3, _) if may_lose => {
                self.totals.replaced += 1;
                self.wipe(at);
            }
            (kind @ 4.., _) => {
                let may_shrink =
                    self.members.len() > self.placing.replicas.1 && (is_learner || voters > 1);
                let add = unused.filter(|_| kind == 4 || !may_shrink);
                if add.is_some() || may_shrink {
                    self.begin_change(add, Some(at));
                    if may_lose && self.dice.chance(400) {
                        self.retire(at);
                    }
                }
            }
            _ => {}
        }
    }
}
