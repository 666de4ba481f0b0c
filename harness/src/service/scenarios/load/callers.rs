//! A cluster with finite resources, and callers that write at a fixed rate, whatever happens to
//! their earlier writes.

use std::cell::Cell;
use std::rc::Rc;

use almadia_host::Policy;

use crate::service::cluster::Signal;
use crate::service::operator::{Operator, find_placed};
use crate::service::record::{CallId, Record};
use crate::service::units::{FIRST, MILLISECOND, SECOND, Time};
use crate::service::world::World;

pub(super) const WRITE_BYTES: u64 = 32 << 10;
pub(super) const TIMEOUT: Time = 5 * SECOND;
/// The numbers of groups, with their round trips.
const CLUSTERS: [(usize, Time); 3] = [
    (20, 50 * MILLISECOND),
    (2, 200 * MILLISECOND),
    (500, MILLISECOND),
];
/// The machines of the callers. The machine 0 leads all groups.
const PLACES: [&[usize]; 3] = [&[0, 1, 2], &[0], &[1]];

/// The beginning of a write, and the time of its success.
pub(super) struct Attempt {
    pub(super) began: Time,
    timeout: Time,
    succeeded: Rc<Cell<Option<Time>>>,
}

impl Attempt {
    /// Returns `None` unless the write has succeeded within its timeout.
    pub(super) fn latency(&self) -> Option<Time> {
        Some(self.succeeded.get()? - self.began).filter(|&it| it <= self.timeout)
    }
}

pub(super) struct Callers<'w, 'a> {
    pub(super) world: &'w mut World<'a>,
    pub(super) groups: Vec<u64>,
    pub(super) round_trip: Time,
    pub(super) machines: Vec<usize>,
    pub(super) timeout: Time,
    clock: Rc<Cell<Time>>,
}

impl<'w, 'a> Callers<'w, 'a> {
    /// Forms the cluster that the seed has chosen.
    pub(super) fn new(world: &'w mut World<'a>) -> Self {
        let variant = world.plan.load_variant as usize;
        let (count, round_trip) = CLUSTERS[variant % CLUSTERS.len()];
        world.prepare_placement(3, 3, 3..=3);
        let config = &mut world.cluster.config;
        (config.is_loaded, config.max_log_bytes, config.repair_after) =
            (true, Some(256 << 20), 300 * SECOND);
        config.snapshot_padding = 0;
        Self::form(world, count, round_trip)
    }

    /// Forms the prepared cluster with this number of groups. The seed chooses the machines of the
    /// callers.
    pub(super) fn form(world: &'w mut World<'a>, count: usize, round_trip: Time) -> Self {
        let variant = world.plan.load_variant as usize;
        let config = &mut world.cluster.config;
        config.job_time = MILLISECOND;
        let (sort, policy) = (
            config.first,
            Policy::replicas(3).leader_zone(config.zone(0)),
        );
        world.cluster.network.latency = round_trip / 2;
        world.begin_placement(3);
        world.pass(3 * SECOND);
        for _ in 0..count {
            world.operate(|_, console| Operator::create_placed(console, 0, sort, policy.clone()));
        }
        world.wait_for_calls("create");
        world.wait_for_repair();
        let groups = Vec::from_iter(world.operator.placed.known.keys().copied());
        assert_eq!(groups.len(), count);
        let machines = PLACES[variant / CLUSTERS.len() % PLACES.len()].to_vec();
        // A program keeps its handles.
        for &at in &machines {
            groups.iter().for_each(|&group| world.read(at, group));
        }
        world.wait_for_calls("read");
        Self {
            world,
            groups,
            round_trip,
            machines,
            timeout: TIMEOUT,
            clock: Rc::default(),
        }
    }

    pub(super) fn write(&mut self, group: u64, bytes: u64) -> Attempt {
        let (at, began) = (
            self.machines[self.world.dice.position(self.machines.len())],
            self.world.now(),
        );
        let timeout = self.timeout;
        let attempt = Attempt {
            began,
            timeout,
            succeeded: Rc::default(),
        };
        let (clock, succeeded) = (Rc::clone(&self.clock), Rc::clone(&attempt.succeeded));
        self.world.operate(|operator, console| {
            let found = find_placed(operator, console, at, group).expect("the host runs");
            let (number, command) = console.numbered(&began.to_le_bytes(), bytes, None);
            let call = CallId { number, at, group };
            console.record(Record::Began(call));
            console.record(Record::Sheddable(call));
            console.call_until(began + timeout, at, ("write", group), async move {
                let result = match found.await {
                    Ok(handle) => handle.with_load_shedding(timeout).write(command).await,
                    Err(refusal) => return refusal,
                };
                succeeded.set(result.is_ok().then(|| clock.get()));
                Signal::Record(Record::Wrote(call, result, false))
            });
        });
        attempt
    }

    pub(super) fn pass(&mut self, time: Time) {
        let end = self.world.now() + time;
        while self.world.step(end) {
            self.clock.set(self.world.now());
        }
        self.clock.set(end);
    }

    /// Begins this number of writes in each second, to random groups.
    pub(super) fn run(&mut self, rate: u64, time: Time) -> Vec<Attempt> {
        let write = |_| {
            let group = self.groups[self.world.dice.position(self.groups.len())];
            let attempt = self.write(group, WRITE_BYTES);
            self.pass(SECOND / rate);
            attempt
        };
        (0..rate * time / SECOND).map(write).collect()
    }

    /// Returns the sum of the terms of all groups.
    pub(super) fn terms(&self) -> u64 {
        let replicas = self.world.cluster.machines[1]
            .running
            .iter()
            .flat_map(|it| it.engine.placed_replicas(None));
        replicas.map(|it| it.hard_state.current_term.0).sum::<u64>()
            + self.world.status(1, FIRST).term
    }

    /// Returns the number of the entries that a machine has stored.
    pub(super) fn stored(&self, at: usize) -> u64 {
        let replicas = self.world.cluster.machines[at]
            .running
            .iter()
            .flat_map(|it| it.engine.placed_replicas(None));
        replicas.map(|it| it.last_index).sum()
    }

    /// Prints a measurement, and checks it.
    pub(super) fn expect(
        &self,
        value: u64,
        allowed: impl std::ops::RangeBounds<u64> + std::fmt::Debug,
        what: &str,
    ) {
        eprintln!(
            "{} groups, callers on {:?}: {value} {what}",
            self.world.operator.placed.known.len(),
            self.machines
        );
        assert!(
            allowed.contains(&value),
            "{value} {what}, but the resources allow {allowed:?}"
        );
    }
}
