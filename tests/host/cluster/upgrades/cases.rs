//! Combines each change with the other circumstances of an upgrade. `ALMADIA_UPGRADE_SEEDS=N` runs
//! the seeds below N.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use almadia_harness::Dice;
use almadia_host::{
    CallError, Notice, OpenError, Placed, PlacementError, Policy, Problem, Served, ServiceHandle,
    State, Status,
};
use almadia_host_tests::{TIMEOUT, wait_until};
use pollster::block_on;

use super::programs::{CHANGES, Careless, Change, Command, List, New, Old, Value};
use crate::cluster::MIB;
use crate::cluster::services::Three;

/// A host with any program. Each call goes to the first group, or to the placed one.
trait Node {
    fn call(&self, is_placed: bool, value: Option<(Change, u8)>) -> Result<(), CallError>;
    fn status(&self) -> Status;
    /// Returns the values of the replicas on this host, as text.
    fn values(&self) -> [String; 2];
    fn is_new(&self) -> bool;
}

struct Running<T: Value, const VERSION: u32>(ServiceHandle<List<T, VERSION>>, Duration);

impl<T: Value, const VERSION: u32> Node for Running<T, VERSION> {
    fn call(&self, is_placed: bool, value: Option<(Change, u8)>) -> Result<(), CallError> {
        let command = value.map_or_else(
            || Command::Pad("x".repeat(128 << 10)),
            |it| Command::Put(T::of(it.0, it.1)),
        );
        let host = self.0.with_timeout(self.1);
        if !is_placed {
            return host.call_blocking(command).map(drop);
        }
        let group: Result<Placed<Served<List<T, VERSION>>>, _> =
            block_on(host.placement().group("list"));
        block_on(
            group
                .map_err(|it| CallError::Command(it.to_string()))?
                .call(command),
        )
        .map(drop)
    }

    fn status(&self) -> Status {
        self.0.status()
    }

    fn values(&self) -> [String; 2] {
        let text = |it: &Served<List<T, VERSION>>| format!("{:?}", it.values);
        let placed = block_on(self.0.placement().local_replicas());
        [
            self.0.read_stale(text).ok(),
            placed.first().and_then(|it| it.read_stale(text)),
        ]
        .map(Option::unwrap_or_default)
    }

    fn is_new(&self) -> bool {
        std::any::TypeId::of::<T>() != std::any::TypeId::of::<Old>()
    }
}

#[derive(Debug)]
struct Plan {
    change: Change,
    is_declared: bool,
    /// Whether snapshots are written before the upgrade, and after each of its first steps.
    compacts: [bool; 3],
    order: [usize; 3],
    /// The number of upgraded hosts after which they go back.
    rollback: Option<usize>,
}

struct Case {
    plan: Plan,
    three: Three,
    nodes: [Option<Box<dyn Node>>; 3],
    /// For each group, the values that must exist (true) or may exist, in their order.
    values: [BTreeMap<u8, (New, bool)>; 2],
    next: u8,
}

impl Plan {
    fn draw(seed: u64) -> Self {
        let (mut dice, round) = (Dice::new(seed), seed / CHANGES.len() as u64);
        let mut order = [0, 1, 2];
        order.swap(0, dice.position(3));
        order.swap(1, 1 + dice.position(2));
        Self {
            change: CHANGES[seed as usize % CHANGES.len()],
            is_declared: round % 2 == 0,
            compacts: [(); 3].map(|()| dice.chance(500)),
            order,
            rollback: dice.chance(500).then(|| 1 + dice.position(2)),
        }
    }

    const fn is_mistake(&self) -> bool {
        matches!(
            self.change,
            Change::ForgottenAlias | Change::ForgottenDefault
        )
    }

    /// Returns whether the table promises that no host stops.
    const fn is_smooth(&self) -> bool {
        self.is_declared && !self.is_mistake()
    }
}

impl Case {
    fn serve<T: Value, const VERSION: u32>(
        &self,
        at: usize,
    ) -> Result<Running<T, VERSION>, OpenError> {
        let host = self.three.host(at).max_log_bytes(MIB).min_free_bytes(0);
        let host = host.kind("list", |_| Served::new(List::<T, VERSION>::default()));
        let limit = if self.plan.is_smooth() {
            TIMEOUT
        } else {
            Duration::from_millis(700)
        };
        Ok(Running(host.serve(List::default())?, limit))
    }

    fn install<T: Value, const VERSION: u32>(&mut self, at: usize) {
        self.nodes[at] = None;
        match self.serve::<T, VERSION>(at) {
            Ok(node) => self.nodes[at] = Some(Box::new(node)),
            Err(error) => assert!(
                !self.plan.is_smooth() && error.to_string().contains("cannot use"),
                "{error}"
            ),
        }
    }

    fn upgrade(&mut self, at: usize) {
        match (self.plan.is_mistake(), self.plan.is_declared) {
            (false, true) => self.install::<New, 2>(at),
            (false, false) => self.install::<New, 1>(at),
            (true, true) => self.install::<Careless, 2>(at),
            (true, false) => self.install::<Careless, 1>(at),
        }
    }

    /// Writes a value to both groups through a host, and then fills the logs if `compacts`.
    fn write(&mut self, at: usize, compacts: bool) {
        let (Some(node), change) = (&self.nodes[at], self.plan.change) else {
            return;
        };
        for is_placed in [false, true] {
            self.next += 1;
            let value = if node.is_new() {
                New::of(change, self.next)
            } else {
                New::of_old(change, self.next)
            };
            let result = node.call(is_placed, Some((change, self.next)));
            let is_refused = result == Err(CallError::NeedsVersion(2)) && value.is_new();
            assert!(
                result.is_ok() || is_refused || !self.plan.is_smooth(),
                "{result:?}"
            );
            if result.as_ref().err().is_none_or(CallError::may_be_applied) {
                self.values[usize::from(is_placed)].insert(self.next, (value, result.is_ok()));
            }
            let is_applied =
                |it: Result<(), CallError>| matches!(it, Ok(()) | Err(CallError::Reply(_)));
            let pads = (0..if compacts { 8 } else { 1 })
                .take_while(|_| is_applied(node.call(is_placed, None)));
            assert!(pads.count() > 0 || !self.plan.is_smooth());
        }
        self.check_alarms();
    }

    fn check_alarms(&self) {
        for problem in self
            .nodes
            .iter()
            .flatten()
            .flat_map(|it| it.status().problems)
        {
            let is_stop = matches!(
                problem,
                Problem::NeedsUpgrade { .. }
                    | Problem::ReplicaFailed { .. }
                    | Problem::MemberDiffers { .. }
            );
            assert!(
                !(matches!(problem, Problem::Diverged { .. }) || is_stop && self.plan.is_smooth()),
                "{problem}"
            );
        }
    }

    /// Returns whether a replica has all confirmed values, and only values that were written.
    fn has_all(&self, group: usize, text: &str) -> bool {
        let mut rest = text.to_owned();
        for (value, is_confirmed) in self.values[group].values() {
            let value = format!("{value:?}");
            if *is_confirmed && !rest.contains(&value) {
                return false;
            }
            rest = rest.replacen(&value, "", 1);
        }
        rest.chars().all(|it| "[], ".contains(it))
    }

    /// The correct program with a declared version repairs every mistake, and has all values on all
    /// replicas.
    fn finish(&mut self) {
        if !self.plan.is_smooth() {
            (0..3).for_each(|at| self.install::<New, 2>(at));
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let nodes = self
                .nodes
                .each_ref()
                .map(|it| it.as_ref().expect("the correct program starts"));
            let (values, states) = (nodes.map(|it| it.values()), nodes.map(|it| it.status()));
            let is_done = |it: &Status| {
                it.state == State::Running && it.version == Some(2) && it.problems.is_empty()
            };
            let are_equal = values.iter().all(|it| *it == values[0]);
            if are_equal
                && (0..2).all(|it| self.has_all(it, &values[0][it]))
                && states.iter().all(is_done)
            {
                return;
            }
            self.check_alarms();
            assert!(
                Instant::now() < deadline,
                "{values:#?} in place of {:?}\n{}",
                self.values,
                states.map(|it| it.to_string()).join("\n")
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn run(seed: u64) {
    let plan = Plan::draw(seed);
    println!("seed {seed}: {plan:?}");
    let (order, compacts, rollback) = (plan.order, plan.compacts, plan.rollback);
    // The operator reads the notice, and does not upgrade the last host. Otherwise the values would
    // be set aside.
    let is_stopped = plan.change == Change::ForgottenAlias && plan.is_declared;
    let mut case = Case {
        plan,
        three: Three::new(),
        nodes: Default::default(),
        values: Default::default(),
        next: 0,
    };
    let hosts = [0, 1, 2].map(|at| case.serve::<Old, 1>(at).unwrap());
    let placement = hosts[0].0.placement().with_timeout(TIMEOUT);
    block_on(placement.enable()).unwrap();
    // On a busy machine, the third host can connect later.
    wait_until(|| {
        let created = placement.create::<Served<List<Old, 1>>>("list", "list", Policy::replicas(3));
        !matches!(block_on(created), Err(PlacementError::Replicas { .. }))
    });
    let group: Placed<Served<List<Old, 1>>> = block_on(placement.group("list")).unwrap();
    block_on(group.call(Command::Pad(String::new()))).unwrap();
    drop((group, placement));
    block_on(hosts[0].0.ready()).unwrap();
    case.nodes = hosts.map(|it| Some(Box::new(it) as Box<dyn Node>));
    case.write(0, compacts[0]);
    for (count, is_trial) in rollback
        .map(|it| (it, true))
        .into_iter()
        .chain([(if is_stopped { 2 } else { 3 }, false)])
    {
        for (step, &at) in order[..count].iter().enumerate() {
            case.upgrade(at);
            case.write(at, compacts.get(step + 1) == Some(&true));
            case.write(order[2], false);
            let is_notice = |it: &Notice| matches!(it, Notice::Drops { .. });
            let status = || case.nodes[at].as_ref().unwrap().status();
            wait_until(|| !is_stopped || status().notices.iter().any(is_notice));
        }
        for &at in order[..count].iter().filter(|_| is_trial) {
            case.install::<Old, 1>(at);
            case.write(at, false);
        }
    }
    case.finish();
}

/// The first ten seeds declare a version for each change, and the next ten do not.
fn run_part(part: u64) {
    let seeds = std::env::var("ALMADIA_UPGRADE_SEEDS").map_or(20, |it| it.parse().unwrap());
    (part..seeds).step_by(4).for_each(run);
}

#[test]
fn each_change_keeps_its_values() {
    std::thread::scope(|scope| (0..4).for_each(|part| drop(scope.spawn(move || run_part(part)))));
}
