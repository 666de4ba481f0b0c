//! Simulated runs of a [`Service`], and of its upgrade.

use std::any::Any;
use std::fmt::Debug;
use std::ops::Range;

use almadia_host::host_engine::{Key, decode_reply, encode_call};
use almadia_host::{CallError, Served, Service};
use bytes::Bytes;

use super::observed::Subject;
use super::world::{self, Course};
use super::{Totals, run};
use crate::Dice;

/// One version of a service, of any type.
pub(super) trait Program {
    fn version(&self) -> u32;
    fn open(&self) -> Box<dyn Subject>;
    /// Returns a random call for a state of this program, and its description.
    fn call(&self, state: &dyn Any, dice: &mut Dice, key: Option<&Key>) -> (Bytes, String);
    /// Returns the reason why a caller would get no reply from this result.
    fn lacks_reply(&self, result: &[u8]) -> Option<String>;
    /// Returns whether two states are equal. `None` if one of them belongs to another program.
    fn are_equal(&self, first: &dyn Any, second: &dyn Any) -> Option<bool>;
}

impl<S, N, C> Program for (N, C)
where
    S: Service<Command: Debug>,
    N: Fn() -> S,
    C: Fn(&S, &mut Dice) -> S::Command,
{
    fn version(&self) -> u32 {
        S::VERSION
    }

    fn open(&self) -> Box<dyn Subject> {
        Box::new(Served::new(self.0()))
    }

    fn call(&self, state: &dyn Any, dice: &mut Dice, key: Option<&Key>) -> (Bytes, String) {
        let state: &Served<S> = state.downcast_ref().expect("the host runs this program");
        let command = self.1(state, dice);
        let text: String = format!("{command:?}").chars().take(200).collect();
        let bytes =
            encode_call::<S>(&command, key).unwrap_or_else(|error| panic!("{text} is {error}"));
        (bytes, text)
    }

    fn lacks_reply(&self, result: &[u8]) -> Option<String> {
        let error = decode_reply::<S>(result).err()?;
        matches!(error, CallError::Reply(_)).then(|| error.to_string())
    }

    fn are_equal(&self, first: &dyn Any, second: &dyn Any) -> Option<bool> {
        Some(**first.downcast_ref::<Served<S>>()? == **second.downcast_ref::<Served<S>>()?)
    }
}

/// Tests a [`Service`] on simulated hosts, with one random run for each seed.
///
/// `new` creates the first state. `command` creates a random command, and receives the current state of the host that will send it.
///
/// The runs have the faults of [`simulate`](super::simulate). In addition, clients repeat calls with their keys, one clock goes wrong,
/// and all clocks jump ahead by up to ten minutes, so that timers fire. The runs compare the replies and the states with `PartialEq`.
///
/// ```
/// use almadia_harness::service::simulate_service;
/// use almadia_host::{Context, Service};
///
/// #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// impl Service for Counter {
///     type Command = u64;
///     type Reply = u64;
///
///     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
///         self.0 += amount;
///         self.0
///     }
/// }
///
/// simulate_service(0..3, Counter::default, |_, dice| dice.below(10));
/// ```
///
/// # Panics
///
/// Panics if two hosts have different states or replies, or if a timer stays due. The message contains the seed, the last commands and
/// the events of the run. To repeat a run, pass only this seed.
pub fn simulate_service<S: Service<Command: Debug>>(
    seeds: Range<u64>,
    new: impl Fn() -> S,
    command: impl Fn(&S, &mut Dice) -> S::Command,
) -> Totals {
    run_all(seeds, None, &(new, command))
}

/// Tests the rolling upgrade of a [`Service`], with one random run for each seed.
///
/// `old` and `new` each have the two functions of [`simulate_service`]. A run begins with the old program. Hosts then change between
/// the two programs under load and faults, until all have the new one.
///
/// # Panics
///
/// Panics in the same cases as [`simulate_service`]. If the new program has a higher [`VERSION`](Service::VERSION), also panics if a host
/// pauses.
pub fn simulate_upgrade<Old: Service<Command: Debug>, New: Service<Command: Debug>>(
    seeds: Range<u64>,
    (old, old_command): (impl Fn() -> Old, impl Fn(&Old, &mut Dice) -> Old::Command),
    (new, new_command): (impl Fn() -> New, impl Fn(&New, &mut Dice) -> New::Command),
) -> Totals {
    assert!(Old::VERSION <= New::VERSION, "pass the old program first");
    run_all(seeds, Some(&(old, old_command)), &(new, new_command))
}

fn run_all(seeds: Range<u64>, old: Option<&dyn Program>, new: &dyn Program) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds {
        let repetition = format!("pass the seeds {seed}..{}", seed + 1);
        totals.add(run_programs(seed, (old, new), &repetition, Course::Random));
    }
    totals
}

pub(super) fn run_programs(
    seed: u64,
    programs: (Option<&dyn Program>, &dyn Program),
    repetition: &str,
    course: Course,
) -> Totals {
    let service = world::Service {
        new: &|_| programs.1.open(),
        command: &|_| unreachable!("the programs create the commands"),
        programs: Some(programs),
        is_compared: true,
    };
    run::<false>(seed, service, repetition, course)
}
